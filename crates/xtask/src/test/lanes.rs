//! Which tests run at the same time.

use super::STORIES;
use crate::workspace::Built;

/// Packages whose tests use neither a real clock nor another process, without their prefix `proffer-`.
const COMPUTING: [&str; 18] = [
    "allocator",
    "broker",
    "compose",
    "deployments",
    "jobs",
    "lifecycle",
    "marathon",
    "mesos-wire",
    "packages",
    "pages",
    "queries",
    "records",
    "registry",
    "testkit",
    "tests",
    "types",
    "wal",
    "wire",
];

/// Parts of the names of the cluster tests that lock the whole machine. Among the others, each would idle all threads until
/// the longest running test has ended. One that is missing here only costs that time.
const EXCLUSIVE: [&str; 13] = [
    "browser::",
    "browser_actions::",
    "_a_browser",
    "a_local_cluster_leaves_no_trace",
    "bash_completes",
    "dev_says_why_an_older_directory",
    "half_a_cpu_is_half_a_cpu",
    "half_open_handshakes",
    "nobody_pays_for_who_does_not_read",
    "output_is_followed_as_it_comes",
    "python_sdk::",
    "the_first_offer_and_the_first_hello",
    "who_floods_is_told_to_wait",
];

/// A group of test programs that run one after another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    /// No delay can fail these, so they run beside everything else at the lowest priority.
    Background,
    /// The other tests of single crates.
    Crates,
    /// The tests of whole clusters.
    Clusters,
}

impl Lane {
    pub(super) fn of(program: &Built) -> Self {
        if program.package == STORIES && program.kind == "test" {
            Self::Clusters
        } else if COMPUTING.contains(&program.package.trim_start_matches("proffer-")) {
            Self::Background
        } else {
            Self::Crates
        }
    }
}

/// The arguments of each run of a program. Together the runs have every test once.
pub(super) fn runs(program: &Built) -> Vec<Vec<String>> {
    if Lane::of(program) != Lane::Clusters {
        return vec![Vec::new()];
    }
    // They wait more than they work.
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let mut shared = vec![format!("--test-threads={}", cpus + 3)];
    if program.name != "main" {
        return vec![shared];
    }
    shared.extend(EXCLUSIVE.map(|name| format!("--skip={name}")));
    vec![shared, EXCLUSIVE.into_iter().chain(["--test-threads=1"]).map(str::to_owned).collect()]
}
