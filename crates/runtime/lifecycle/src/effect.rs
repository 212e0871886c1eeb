//! What the node has its host do.

use proffer_types::{FrameworkId, LaunchId};

use crate::{Event, InstanceId, Need, Size};

/// Effects are performed in their order. The agent may die between any two.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// A cgroup or a sandbox may be there from an earlier attempt, and is then opened again.
    Make {
        launch: LaunchId,
        need: Need,
    },
    /// A launch is not sent for now: stop the work for it, and close what is open for it.
    Cancel(LaunchId),
    /// What is not there counts as released.
    Release {
        launch: LaunchId,
        need: Need,
    },
    /// Send SIGKILL to all processes of a container, once.
    KillProcesses(LaunchId),
    Resize {
        launch: LaunchId,
        size: Size,
    },

    /// Start a supervisor, and keep connecting to it while it lives.
    StartSupervisor {
        instance: InstanceId,
        framework: FrameworkId,
    },
    /// Send launches with all that was made for them. If the connection does not take the first, none is sent.
    Deliver {
        instance: InstanceId,
        launches: Vec<LaunchId>,
    },
    /// Orders arrive in their order, or are lost with the connection.
    Send {
        instance: InstanceId,
        order: Order,
    },
    /// Assign no more launches to it.
    Unassign(InstanceId),
    KillSupervisor(InstanceId),
    /// Remove a launch from the journal of a dead supervisor.
    RemoveRecord {
        instance: InstanceId,
        launch: LaunchId,
    },
    /// Remove all files of a dead supervisor.
    RemoveSupervisor(InstanceId),
    /// A framework has no supervisor any more: remove what is kept ready for it.
    RemoveSpares(FrameworkId),

    /// Remove old sandboxes, because the disk is full.
    MakeRoom,
    /// A launch has failed in a way that may affect every launch.
    CheckHealth,
    Tell(Event),
    Warn(Warning),
}

/// What a supervisor is to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    Kill {
        launch: LaunchId,
        grace_ms: u64,
    },
    Forget(LaunchId),
    /// Anything that it answers at once.
    Ping,
    /// Take no more launches, and end when the last is forgotten.
    Shutdown,
}

/// For the agent's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Warning {
    /// Something is left of a launch that nobody has on record.
    Orphan(LaunchId),
    /// Its supervisor did not end a container in time.
    LateKill(LaunchId),
    SupervisorGone {
        instance: InstanceId,
        launches: usize,
    },
    /// It lives and does not answer. `spared`: it is not killed for that.
    SupervisorSilent {
        instance: InstanceId,
        launches: usize,
        spared: bool,
    },
    SupervisorAnswers(InstanceId),
    /// Recovery waits no longer for its answer.
    RecoveredWithout(InstanceId),
}
