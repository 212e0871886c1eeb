//! Between the daemons' records and the SDK's frozen types.

use std::sync::Arc;

use super::{data, labels, message};
use crate::record::{AgentStatus, ExecutorSpec, LaunchOrder, Status, Task, TaskSpec};

/// A struct literal in which the fields before the semicolon are cloned from `$from`.
macro_rules! copy {
    ($from:ident => $($to:ident)::+ { $($same:ident),*; $($rest:tt)* }) => {
        $($to)::+ { $($same: Clone::clone(&$from.$same),)* $($rest)* }
    };
}

macro_rules! copy_spec {
    ($from:ident => $($to:ident)::+ { $($rest:tt)* }) => {
        copy!($from => $($to)::+ {
            argv, env, user, resources, kill_grace_ms, pids_max, needs, discovery, container, burst, health, readiness,
            max_completion_ms, data, more_health, report_checks; $($rest)*
        })
    };
}

macro_rules! copy_status {
    ($from:ident => $($to:ident)::+ { $($rest:tt)* }) => {
        copy!($from => $($to)::+ {
            master_seq, task_seq, state, reason, source, exit_code, signal, memory_peak_bytes, isolation, wall_ms, healthy,
            ready, output_dropped_bytes, image; $($rest)*
        })
    };
}

impl TaskSpec {
    pub fn from_frozen(frozen: &crate::TaskSpec) -> Self {
        let executor = frozen.executor.as_ref();
        let executor = executor
            .map(|it| ExecutorSpec { id: it.id.clone(), spec: Arc::new(Self::from_frozen(&it.spec)) });
        let mut spec =
            copy_spec!(frozen => Self { executor, labels: frozen.labels.clone(), ..Self::default() });
        labels::decode(&mut spec, labels::Fields::default());
        spec
    }

    pub fn to_frozen(&self) -> crate::TaskSpec {
        let executor = self.executor.as_ref();
        let executor = executor.map(|it| crate::container::ExecutorSpec {
            id: it.id.clone(),
            spec: Arc::new(it.spec.to_frozen()),
        });
        copy_spec!(self => crate::TaskSpec { executor, labels: labels::encode(self).into_owned() })
    }
}

impl Status {
    pub fn from_frozen(frozen: &crate::Status) -> Self {
        let (message, payload) = (frozen.message.clone(), data::decode(&frozen.data));
        let status = copy_status!(frozen => Self { message, payload, reclaim: None });
        Self { reclaim: message::decode(&status).map(Box::new), ..status }
    }

    pub fn to_frozen(&self) -> crate::Status {
        let (message, data) = (message::encode(self).into_owned(), data::encode(&self.payload));
        copy_status!(self => crate::Status { message, data })
    }
}

impl Task {
    /// `spec` is its frozen spec, which many tasks can share.
    pub fn to_frozen(&self, spec: Arc<crate::TaskSpec>) -> crate::Task {
        let status = self.status.to_frozen();
        let agent_status = crate::AgentStatus::beside(&status, self.agent_status().map(Status::to_frozen));
        copy!(self => crate::Task {
            launch_id, task_id, name, framework, agent, role, digest, env, array, resources, agent_seq, kill, created_at,
            created_wall_ms, started_wall_ms, finished_wall_ms, group, kind, preemption;
            spec, status, agent_status, pending: self.pending.iter().map(Status::to_frozen).collect()
        })
    }
}

impl From<&crate::Task> for crate::snapshot::TaskImage {
    fn from(frozen: &crate::Task) -> Self {
        let (spec, status) = (TaskSpec::from_frozen(&frozen.spec), Status::from_frozen(&frozen.status));
        let agent_status = AgentStatus::beside(&status, frozen.agent_status().map(Status::from_frozen));
        Self::from(&copy!(frozen => Task {
            launch_id, task_id, name, framework, agent, role, digest, env, array, resources, agent_seq, kill, created_at,
            created_wall_ms, started_wall_ms, finished_wall_ms, group, kind, preemption;
            assignment: super::assignment(&spec, &frozen.env), spec: Arc::new(spec), status, agent_status,
            pending: frozen.pending.iter().map(Status::from_frozen).collect()
        }))
    }
}

impl LaunchOrder {
    pub fn to_frozen(&self) -> crate::event::LaunchOrder {
        copy!(self => crate::event::LaunchOrder {
            agent_seq, launch, framework, task_id, role, framework_user, resources, env, array, group, kind;
            spec: Arc::new(self.spec.to_frozen())
        })
    }
}
