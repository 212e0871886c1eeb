//! How a verb fails: what, which, why, and what to do next.

use std::fmt;

use proffer_client::admin::Error as AdminError;
use proffer_client::{CallError, ConnectError, Ended, Refused, RefusedKind};
use proffer_types::ErrorReason;

/// The documented exit codes of failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    Failed,
    Usage,
    NotFound,
    Denied,
    Unavailable,
    Conflict,
    Timeout,
    /// `run`: proffer could not start the task.
    NotStarted,
    /// `task exec`: the program could not be executed.
    NotExecutable,
    /// `task exec`: there is no such program.
    NoProgram,
}

impl Code {
    pub(crate) fn number(self) -> u8 {
        match self {
            Self::Failed => 1,
            Self::Usage => 2,
            Self::NotFound => 3,
            Self::Denied => 4,
            Self::Unavailable => 5,
            Self::Conflict => 6,
            Self::Timeout => 124,
            Self::NotStarted => 125,
            Self::NotExecutable => 126,
            Self::NoProgram => 127,
        }
    }
}

/// A failed verb.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) code: Code,
    /// What failed, with the id, and why.
    pub(crate) what: String,
    /// What to do next; may be empty.
    pub(crate) next: String,
}

impl Failure {
    pub(crate) fn new(code: Code, what: impl Into<String>) -> Self {
        Self { code, what: what.into(), next: String::new() }
    }

    pub(crate) fn next(mut self, next: impl Into<String>) -> Self {
        self.next = next.into();
        self
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "proffer: {}", self.what)?;
        if !self.next.is_empty() {
            write!(f, "\n  {}", self.next)?;
        }
        Ok(())
    }
}

const WHERE_ARE_THE_MASTERS: &str = "is the cluster running? Specify its masters with --master or PROFFER_MASTER, or start one with `proffer dev`";

/// The advice when no leader was found. `report` has each master's last error.
fn without_leader(report: &str) -> &'static str {
    match report.contains("knows no leader") {
        true => {
            "the masters need a majority to elect a leader: start those that are down. Running tasks are not affected"
        }
        false => WHERE_ARE_THE_MASTERS,
    }
}

impl From<AdminError> for Failure {
    fn from(error: AdminError) -> Self {
        let what = error.to_string();
        match &error {
            AdminError::Unavailable { what, masters, .. } if masters.iter().any(|(_, why)| why == "busy") => {
                Self::new(Code::Unavailable, format!("{what}: the leader is busy, or cannot reach the agent"))
                    .next("try again; `proffer agent list` shows which agents are connected")
            }
            AdminError::Unavailable { .. } => Self::new(Code::Unavailable, &what).next(without_leader(&what)),
            // gRPC libraries say so, and nothing else, of calls that they have never heard of.
            AdminError::Refused { what, refused }
                if refused.kind == RefusedKind::Unimplemented && refused.message.is_empty() =>
            {
                Self::new(Code::Failed, format!("{what}: the masters' version does not support this"))
                    .next("upgrade them, then run `proffer admin finish-upgrade`")
            }
            AdminError::Refused { refused, .. } => {
                Self::new(code_of(refused), what).next(proffer_records::advice(&refused.reason))
            }
            AdminError::Malformed { .. } => {
                Self::new(Code::Failed, what).next("compare the versions of `proffer` and of the masters")
            }
            AdminError::Random(_) => Self::new(Code::Failed, what),
        }
    }
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        let what = error.to_string();
        match error {
            ConnectError::NoLeader { .. } => Self::new(Code::Unavailable, &what).next(without_leader(&what)),
            ConnectError::NoMasters => Self::new(Code::Usage, what),
            ConnectError::Ended(ended) => ended.into(),
            ConnectError::Random(_) => Self::new(Code::Failed, what),
        }
    }
}

impl From<Ended> for Failure {
    fn from(ended: Ended) -> Self {
        let code = match &ended {
            Ended::Refused(refused) => code_of(refused),
            Ended::Fenced | Ended::Completed(_) | Ended::TornDown => Code::Conflict,
            Ended::Closed => Code::Failed,
        };
        Self::new(code, ended.to_string())
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Refused(refused) => Self::new(code_of(&refused), refused.to_string()),
            CallError::Ended(ended) => ended.into(),
            error @ CallError::Lost => Self::new(Code::Unavailable, error.to_string()),
        }
    }
}

fn code_of(refused: &Refused) -> Code {
    match refused.kind {
        // The call itself is right, and may succeed later.
        _ if matches!(
            ErrorReason::from_name(&refused.reason),
            Some(ErrorReason::AgentUnreachable | ErrorReason::ConnectionLost | ErrorReason::ProviderFailed)
        ) =>
        {
            Code::Unavailable
        }
        RefusedKind::Invalid | RefusedKind::OutOfRange => Code::Usage,
        RefusedKind::NotFound => Code::NotFound,
        RefusedKind::AlreadyExists | RefusedKind::Precondition => Code::Conflict,
        RefusedKind::Denied => Code::Denied,
        RefusedKind::Unimplemented => Code::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn refusals_have_the_documented_codes() {
        let code = |kind| {
            let refused = Refused { kind, reason: String::new(), message: "no".into() };
            Failure::from(AdminError::Refused { what: "x", refused }).code.number()
        };
        assert_eq!(code(RefusedKind::Invalid), 2);
        assert_eq!(code(RefusedKind::NotFound), 3);
        assert_eq!(code(RefusedKind::Denied), 4);
        assert_eq!(code(RefusedKind::AlreadyExists), 6);
        assert_eq!(code(RefusedKind::Precondition), 6);
    }

    #[test]
    fn a_call_that_old_masters_do_not_know_is_explained() {
        let refused =
            Refused { kind: RefusedKind::Unimplemented, reason: String::new(), message: String::new() };
        let text =
            Failure::from(AdminError::Refused { what: "read the access configuration", refused }).to_string();
        assert!(text.contains("version") && text.contains("upgrade"), "{text}");
    }

    #[test]
    fn a_cluster_without_a_quorum_is_not_mistaken_for_a_missing_one() {
        let masters = vec![("a:1".into(), "is not the leader and knows no leader".into())];
        let error = AdminError::Unavailable { what: "list tasks", waited: Duration::from_secs(10), masters };
        let text = Failure::from(error).to_string();
        assert!(text.contains("majority") && !text.contains("proffer dev"), "{text}");
    }

    #[test]
    fn an_unreachable_cluster_is_code_5_and_names_every_master() {
        let error = AdminError::Unavailable {
            what: "list tasks",
            waited: Duration::from_secs(10),
            masters: vec![("a:1".into(), "connection refused".into()), ("b:2".into(), "no answer".into())],
        };
        let failure = Failure::from(error);
        assert_eq!(failure.code.number(), 5);
        let text = failure.to_string();
        for part in ["list tasks", "a:1: connection refused", "b:2: no answer", "--master", "proffer dev"] {
            assert!(text.contains(part), "{text}");
        }
    }
}
