//! `#[non_exhaustive]` successors of the types that are frozen, because programs build them with literals or match them
//! exhaustively. Each converts from and to its predecessor with [`From`].
//!
//! | Frozen | Successor |
//! |---|---|
//! | [`TaskSpec`] | [`TaskDefinition`] |
//! | [`Container`] | [`ContainerOptions`] |
//! | [`Status`] | [`TaskStatus`] |
//! | [`Action`](crate::Action) | [`Permission`] |

use std::collections::{BTreeMap, BTreeSet};

pub use crate::access::Permission;
use crate::checks::CheckResult;
use crate::container::*;
use crate::discovery::Discovery;
use crate::preemption::Reclaim;
use crate::volume::Mount;
use crate::{Ranges, Reason, Resources, Source, Status, TaskSpec, TaskState};

/// Declares a struct with all fields of `$old`. Those after the semicolon come from `$old`'s methods of the same name.
macro_rules! successor {
    ($(#[$doc:meta])* $new:ident($old:ident) { $($field:ident: $kind:ty),*; $($method:ident: $result:ty),* }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct $new {
            $(#[doc = concat!("See [`", stringify!($old), "::", stringify!($field), "`].")] pub $field: $kind,)*
            $(#[doc = concat!("See [`", stringify!($old), "::", stringify!($method), "`].")] pub $method: $result,)*
        }

        impl From<$old> for $new {
            fn from(old: $old) -> Self {
                Self { $($method: old.$method(),)* $($field: old.$field.into(),)* }
            }
        }

        impl From<$new> for $old {
            fn from(new: $new) -> Self {
                Self { $($field: new.$field.into(),)* }
            }
        }
    };
}

successor! {
    /// What to run, and with which resources. Create it with [`TaskDefinition::new`], then assign to its fields.
    TaskDefinition(TaskSpec) {
        argv: Vec<String>, env: BTreeMap<String, String>, user: String, resources: Resources, kill_grace_ms: u64,
        pids_max: u64, needs: Vec<String>, labels: BTreeMap<String, String>, discovery: Discovery,
        container: ContainerOptions, burst: Burst, health: Option<HealthCheck>, readiness: Option<Check>,
        max_completion_ms: u64, executor: Option<ExecutorSpec>, data: Vec<u8>, more_health: Vec<HealthCheck>,
        report_checks: Vec<Check>;
    }
}

impl TaskDefinition {
    /// A command with the default settings.
    pub fn new(argv: Vec<String>, resources: Resources) -> Self {
        TaskSpec { argv, resources, ..TaskSpec::default() }.into()
    }
}

successor! {
    /// How a container differs from the default one.
    #[derive(Default)]
    ContainerOptions(Container) {
        working_directory: String, hostname: String, terminal: bool, seccomp: Seccomp, users: UserNamespace,
        rlimits: BTreeMap<Rlimit, RlimitValue>, cpuset: Ranges, io: Io, hugetlb: BTreeMap<u64, u64>, image: String,
        no_entrypoint: bool, network: Network, ports: Vec<ContainerPort>, stop_signal: u8, files: Vec<File>,
        secrets: Vec<SecretFile>, downloads: Vec<Download>, volumes: Vec<Volume>, no_init: bool,
        secret_env: Vec<SecretVariable>, shm_bytes: u64, dual_ports: BTreeSet<u32>, pull_secret: Option<PullSecret>,
        group_network: bool, group_volumes: Vec<GroupVolume>, persistent: Vec<Mount>;
    }
}

successor! {
    /// The status of a task. `checks` and `reclaim` are decoded from other fields, so a conversion back to [`Status`]
    /// ignores changes to them.
    TaskStatus(Status) {
        master_seq: u32, task_seq: u32, state: TaskState, reason: Reason, source: Source, message: String,
        exit_code: Option<i32>, signal: Option<i32>, memory_peak_bytes: Option<u64>, isolation: Option<String>,
        wall_ms: u64, healthy: Option<bool>, ready: Option<bool>, output_dropped_bytes: Option<u64>, data: Vec<u8>,
        image: Option<[u8; 32]>;
        checks: Vec<CheckResult>, reclaim: Option<Reclaim>
    }
}
