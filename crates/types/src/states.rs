//! States that the API sends as strings.
//!
//! Rows keep the string, because a newer master may send a name that this version must still display. Compare it with
//! a value, as in `row.standing == Standing::Voter`, or match on `from_name`.

word_enum!(
    /// An [`AgentState`](crate::AgentState) without its data.
    Reachability {
        Reachable = "REACHABLE",
        Unreachable = "UNREACHABLE",
    }
);

word_enum!(
    /// An [`AgentService`](crate::AgentService) without its data.
    MaintenanceState {
        Active = "ACTIVE",
        Deactivated = "DEACTIVATED",
        Draining = "DRAINING",
        Drained = "DRAINED",
    }
);

word_enum!(
    /// A [`FrameworkState`](crate::FrameworkState) without its data.
    FrameworkPhase {
        Connected = "CONNECTED",
        Disconnected = "DISCONNECTED",
        Completed = "COMPLETED",
    }
);

word_enum!(
    /// A master's role in Raft; `Unknown` if it does not respond.
    MasterRole {
        Leader = "leader",
        Follower = "follower",
        Candidate = "candidate",
        Unknown = "unknown",
    }
);

word_enum!(
    /// A master's membership in the cluster.
    Standing {
        Voter = "voter",
        Learner = "learner",
        Leaving = "leaving",
    }
);

word_enum!(
    /// The state of the leader's current or last scaling operation.
    ScalingState {
        NoProvider = "NO_PROVIDER",
        Idle = "IDLE",
        Scaling = "SCALING",
        Done = "DONE",
        Failed = "FAILED",
    }
);

word_enum!(
    /// The state of a provider's machine or, from `HasVolumes` on, why it was not deleted.
    MachineState {
        Creating = "CREATING",
        Joining = "JOINING",
        Ready = "READY",
        Draining = "DRAINING",
        Deleting = "DELETING",
        HasVolumes = "HAS_VOLUMES",
        Maintenance = "MAINTENANCE",
        Unreported = "UNREPORTED",
        Unknown = "UNKNOWN",
        AgentGone = "AGENT_GONE",
        OtherHostname = "OTHER_HOSTNAME",
    }
);

word_enum!(
    /// The states that a service reports for its volumes besides a [`VolumeState`](crate::volume::VolumeState).
    VolumeUse {
        Attached = "ATTACHED",
        Detached = "DETACHED",
        Wiping = "WIPING",
    }
);

word_enum!(
    /// The displayed state of a job, of a run, or of a scheduled time without a run.
    JobState {
        Paused = "PAUSED",
        Overdue = "OVERDUE",
        Active = "ACTIVE",
        Scheduled = "SCHEDULED",
        Idle = "IDLE",
        Waiting = "WAITING",
        Starting = "STARTING",
        Stopping = "STOPPING",
        Succeeded = "SUCCEEDED",
        Failed = "FAILED",
        Missed = "MISSED",
        Skipped = "SKIPPED",
        Held = "HELD",
        Blocked = "BLOCKED",
    }
);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TaskState;

    #[test]
    fn a_string_equals_only_the_value_that_it_names() {
        let sent = String::from(Standing::Voter);
        assert_eq!(sent, "voter");
        assert!(sent == Standing::Voter && sent != Standing::Learner);
        assert_eq!(Standing::from_name(&sent), Some(Standing::Voter));
        assert_eq!(TaskState::from_name("GONE_BY_OPERATOR"), Some(TaskState::GoneByOperator));
    }

    #[test]
    fn an_unknown_name_equals_no_value() {
        for sent in ["witness", "VOTER", ""] {
            assert_eq!(Standing::from_name(sent), None);
            assert!(Standing::ALL.iter().all(|standing| sent != *standing));
        }
    }
}
