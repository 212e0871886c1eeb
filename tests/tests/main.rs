//! Stories of whole clusters of the real programs: what is promised, seen from outside.
//!
//! Each story starts a cluster of its own and leaves nothing. Containers are used where isolation matters and where
//! there is root; the rest runs plain processes. `cargo xtask test` gives each its own process, network and disk.

#![allow(clippy::print_stdout, reason = "why a test was skipped is told on standard output")]

mod access;
mod array;
mod bad_input;
mod browser;
mod browser_actions;
mod chaos;
mod checks;
mod containers;
mod demand;
mod dev;
mod devices;
mod discovery;
mod disk;
mod ends;
mod escape;
mod executors;
mod explain;
mod faults;
mod files;
mod firewall;
mod first;
mod groups;
mod history;
mod images;
mod interactive;
mod maintenance;
mod masters;
mod mesos;
mod mesos_operator;
mod messages;
mod metrics;
mod networks;
mod nodes;
mod offers;
mod oversubscription;
mod preemption;
mod proxy;
mod python;
mod python_sdk;
mod recovery;
mod refusals;
mod relaunch;
mod rest;
mod role_dirs;
mod scaling;
mod secured;
mod services;
mod signin;
mod simulator;
mod software;
mod sso;
mod standby;
mod start;
mod state_store;
mod systemd;
mod traps;
mod volumes;
mod walk;

use std::time::Duration;

use proffer_tests::cluster::{Ran, until};

/// How long anything may take that should be quick: the machine may be busy, or emulated, or both.
const LIMIT: Duration = Duration::from_secs(300);

/// `linux` where that is possible.
fn best() -> &'static str {
    if nix::unistd::geteuid().is_root() { "linux" } else { "process" }
}

/// How often to try what is tried `most` times: less where `PROFFER_LAUNCHES` asks for little, which is where everything
/// takes its time.
fn rounds(most: usize) -> usize {
    let asked = std::env::var("PROFFER_LAUNCHES").ok().and_then(|text| text.parse::<usize>().ok());
    asked.map_or(most, |launches| (launches / 30).clamp(1, most))
}

/// The standard output of a program that must have ended well.
fn good(ran: Ran) -> String {
    assert_eq!(ran.code, Some(0), "{ran:?}");
    ran.stdout
}

/// The output of a completion, which is empty whenever the cluster has taken more than a second.
async fn completed(complete: impl AsyncFn() -> Ran) -> String {
    until("a completion", LIMIT, async || Some(good(complete().await)).filter(|text| !text.is_empty())).await
}

/// What `-o json` printed.
fn json(ran: Ran) -> serde_json::Value {
    let text = good(ran);
    serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error} in {text}"))
}

/// Says on which cgroups a test ran its containers, if it did.
fn ran_on() {
    if best() != "linux" {
        return;
    }
    let v2 = std::path::Path::new("/sys/fs/cgroup/cgroup.controllers").is_file();
    println!("RAN: cgroup v{}", if v2 { 2 } else { 1 });
}
