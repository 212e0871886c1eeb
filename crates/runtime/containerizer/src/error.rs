//! What can go wrong, with the operation and its object.

use std::io;
use std::path::PathBuf;

/// An error's message, followed by those of its causes.
pub fn chain(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}

/// Why the containerizer could not be opened or could not do something.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file system operation failed.
    #[error("{operation} {path}", path = path.display())]
    Path {
        /// What was tried, such as `create directory`.
        operation: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// A system call that has no path failed.
    #[error("{operation}")]
    System {
        /// What was tried.
        operation: &'static str,
        #[source]
        source: io::Error,
    },
    /// The kernel lacks what containers need.
    #[error("{0}")]
    Kernel(String),
    /// A cgroup controller refused a value.
    #[error("set {what} to {value} in cgroup {path}", path = path.display())]
    Limit {
        /// The limit's name.
        what: &'static str,
        /// What it was to become, in the kernel's unit.
        value: u64,
        /// The group's directory.
        path: PathBuf,
        #[source]
        source: cgroups_rs::fs::error::Error,
    },
    /// What a task asks of its container cannot be had on this node.
    #[error("{field}: {why}")]
    Refused {
        /// The field of the task's specification.
        field: String,
        why: String,
    },
    /// A controller that limits need is neither in the v2 tree nor mounted as a v1 hierarchy.
    #[error(
        "cgroup controllers missing: {missing} (neither v1 nor v2 under {root} has all of cpu, memory, pids); {}",
        match missing.as_str() {
            "memory" => "add `cgroup_enable=memory` to the kernel's command line (/boot/firmware/cmdline.txt on Raspberry \
                         Pi OS), remove any `cgroup_disable=memory` from it, and reboot",
            _ => "mount cgroups at /sys/fs/cgroup, and remove `cgroup_disable` from the kernel's command line. A container \
                  needs them delegated, or `--containerizer process`, which does not isolate tasks",
        }
    )]
    Controllers {
        /// Their names.
        missing: String,
        /// Where it was looked.
        root: String,
    },
    /// The groups of tasks cannot be made below that of a systemd unit.
    #[error("the unit {unit}, which should contain the tasks' cgroups, cannot be used: {why}")]
    Unit {
        /// Its name.
        unit: String,
        why: String,
    },
    /// Another agent runs with the same runtime directory.
    #[error(
        "another agent{} uses the runtime directory {}, and two cannot share one. Start this agent with a --runtime-dir \
         of its own; the other agent and its tasks are not affected",
        work.as_ref().map_or(String::new(), |work| format!(", with the work directory {},", work.display())),
        runtime.display()
    )]
    RuntimeInUse {
        /// The runtime directory.
        runtime: PathBuf,
        /// The other agent's work directory, if that is known.
        work: Option<PathBuf>,
    },
    /// Tasks of an agent with another work directory still run under the runtime directory.
    #[error(
        "the runtime directory {runtime} belongs to an agent with the work directory {other}, and {tasks} of its tasks \
         still run; this agent was started with the work directory {own}. To keep those tasks, {keep}. To kill them, run \
         `proffer-agent --clean-up` with the other agent's two directories; the cluster is told that they failed when an \
         agent is started with these again",
        other = other.display(),
        runtime = runtime.display(),
        own = own.display(),
        keep = match other.exists() {
            true => format!("start it with --work-dir {}", other.display()),
            false => "put that directory back where it was, and start the agent with it".to_owned(),
        }
    )]
    OtherWorkDir {
        /// How many there are.
        tasks: usize,
        /// The runtime directory.
        runtime: PathBuf,
        /// The present work directory.
        own: PathBuf,
        /// The one that they were started with.
        other: PathBuf,
    },
    /// Linux containers need root.
    #[error("containers with isolation `linux` need root; `process` does not, but provides no isolation")]
    NotRoot,
    /// An option has a value that cannot be used.
    #[error("{name} is {value:?}: {expected}")]
    Option {
        name: &'static str,
        /// What it was.
        value: String,
        /// What it may be.
        expected: &'static str,
    },
}

impl Error {
    /// Whether a file system has no room for another file.
    pub(crate) fn is_no_room(&self) -> bool {
        let (Self::Path { source, .. } | Self::System { source, .. }) = self else { return false };
        matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    }
}

/// Why logs could not be read.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// There are none of this launch on this node, or none any more.
    #[error("no logs of launch {launch:x} on this node")]
    NotFound { launch: u64 },
    /// Reading failed.
    #[error("{operation} of launch {launch:x}")]
    Io {
        /// What was tried.
        operation: &'static str,
        launch: u64,
        #[source]
        source: io::Error,
    },
}
