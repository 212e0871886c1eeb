//! `#[non_exhaustive]` successors of the types that are frozen, because programs build them with literals or match them
//! exhaustively. Each converts from and to its predecessor with [`From`].
//!
//! | Frozen | Successor |
//! |---|---|
//! | [`TaskSpec`] | [`TaskDefinition`] |
//! | [`Container`] | [`ContainerOptions`] |
//! | [`Status`] | [`TaskStatus`] |
//! | [`Action`](crate::Action) | [`Permission`] |

use core::net::Ipv4Addr;
use std::collections::{BTreeMap, BTreeSet};

pub use crate::access::Permission;
use crate::checks::CheckResult;
use crate::container::*;
use crate::discovery::Discovery;
use crate::host_access::HostAccess;
use crate::network::Membership;
use crate::preemption::Reclaim;
use crate::volume::Mount;
use crate::{Ranges, Reason, Resources, Source, Status, TaskSpec, TaskState, record};

/// Declares a struct with all fields of `$old`. Those after the semicolon come from `$old`'s methods of the same name. The
/// conversion back ignores them, unless there is a private `$hidden` field and a function `$finish`.
macro_rules! successor {
    (
        $(#[$doc:meta])* $new:ident($old:ident) { $($field:ident: $kind:ty),*; $($method:ident: $result:ty),* }
        $($hidden:ident: $state:ident, $finish:ident($($part:ident),*))?
    ) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct $new {
            $(#[doc = concat!("See [`", stringify!($old), "::", stringify!($field), "`].")] pub $field: $kind,)*
            $(#[doc = concat!("See [`", stringify!($old), "::", stringify!($method), "`].")] pub $method: $result,)*
            $($hidden: $state,)?
        }

        impl From<$old> for $new {
            fn from(old: $old) -> Self {
                Self { $($hidden: $state::of(&old),)? $($method: old.$method(),)* $($field: old.$field.into(),)* }
            }
        }

        impl From<$new> for $old {
            fn from(new: $new) -> Self {
                let old = Self { $($field: new.$field.into(),)* };
                $(let old = new.$hidden.$finish(old, $(new.$part),*);)?
                old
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
        membership: Option<Membership>, host_access: HostAccess
    }
    initial: Initial, apply_changes(membership, host_access)
}

/// The fields of a definition when it was created. Programs written for 0.4 edit labels instead, and that counts as long as
/// the field is unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Initial(Option<Membership>, HostAccess);

impl Initial {
    fn of(spec: &TaskSpec) -> Self {
        let spec = record::TaskSpec::from_frozen(spec);
        Self(spec.membership, spec.host_access)
    }

    fn apply_changes(self, spec: TaskSpec, membership: Option<Membership>, access: HostAccess) -> TaskSpec {
        let mut spec = record::TaskSpec::from_frozen(&spec);
        match &membership {
            unchanged if *unchanged == self.0 => {}
            Some(membership) => spec.join_network(membership),
            None => spec.membership = None,
        }
        if access != self.1 {
            spec.set_host_access(&access);
        }
        spec.to_frozen()
    }
}

impl TaskDefinition {
    /// A command with the default settings.
    pub fn new(argv: Vec<String>, resources: Resources) -> Self {
        TaskSpec { argv, resources, ..TaskSpec::default() }.into()
    }

    /// The record that the SDK sends. A field that [`TaskSpec`] cannot encode must be copied here.
    #[doc(hidden)]
    pub fn into_record(self) -> record::TaskSpec {
        record::TaskSpec::from_frozen(&self.into())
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
    /// The status of a task. A conversion back to [`Status`] ignores changes to `checks`, `reclaim`, `network_address` and
    /// `devices`.
    TaskStatus(Status) {
        master_seq: u32, task_seq: u32, state: TaskState, reason: Reason, source: Source, message: String,
        exit_code: Option<i32>, signal: Option<i32>, memory_peak_bytes: Option<u64>, isolation: Option<String>,
        wall_ms: u64, healthy: Option<bool>, ready: Option<bool>, output_dropped_bytes: Option<u64>, data: Vec<u8>,
        image: Option<[u8; 32]>;
        checks: Vec<CheckResult>, reclaim: Option<Reclaim>, network_address: Option<Ipv4Addr>, devices: Vec<String>
    }
}
