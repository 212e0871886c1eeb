//! Translates gRPC statuses into the failures that the core distinguishes.

use std::error::Error as _;

use proffer_types::ErrorReason;
use proffer_wire::InvalidField;
use proffer_wire::status::Problem;
use tonic::{Code, Status};

use crate::channel::reason;
use crate::core::{Failure, Refused, RefusedKind, Request};

/// Pause before a call is repeated if the error does not say how long to wait (milliseconds).
const RETRY_DEFAULT_MS: u64 = 500;

/// The protocol does not say which of these reasons it was.
pub(crate) const COMPLETED: &str =
    "it was torn down, or was disconnected for longer than its failover timeout";

/// The failure of a framework's call.
///
/// gRPC libraries and proxies use RESOURCE_EXHAUSTED for rate limits and for messages that are too large for them,
/// answers included. The connection is fine then, so the call is repeated with the same `seq` after a pause.
pub(crate) fn call_failure(status: &Status, request: &Request) -> Failure {
    let foreign = matches!(Problem::from_status(status), Problem::Transport { .. });
    let repeatable = !matches!(request, Request::SendMessage { .. });
    if foreign && repeatable && status.code() == Code::ResourceExhausted {
        tracing::warn!(error = status.message(), "a library or proxy refused a call; retrying");
        return Failure::Busy { retry_after_ms: RETRY_DEFAULT_MS };
    }
    failure(status)
}

/// The failure of any other call, or of a stream.
pub(crate) fn failure(status: &Status) -> Failure {
    let decided = |kind, reason: &str, message: String| {
        Failure::Refused(Refused { kind, reason: reason.into(), message })
    };
    match Problem::from_status(status) {
        Problem::NotLeader { leader } => {
            Failure::NotLeader { leader: leader.filter(|leader| !leader.is_empty()) }
        }
        Problem::OutcomeUnknown { .. } => Failure::OutcomeUnknown,
        Problem::Busy { retry_ms: 0, .. } => Failure::Busy { retry_after_ms: RETRY_DEFAULT_MS },
        Problem::Busy { retry_ms, .. } => Failure::Busy { retry_after_ms: retry_ms },
        Problem::SessionFenced => Failure::Fenced,
        Problem::FrameworkCompleted => Failure::Completed(COMPLETED.into()),
        Problem::InvalidOffer { message } => {
            decided(RefusedKind::Precondition, ErrorReason::InvalidOffer.name(), message)
        }
        Problem::Invalid { fields, message } => {
            decided(RefusedKind::Invalid, ErrorReason::InvalidField.name(), with_fields(message, fields))
        }
        Problem::Unsupported { message } => {
            decided(RefusedKind::Unimplemented, ErrorReason::Unsupported.name(), message)
        }
        Problem::NotFound { reason, message } => decided(RefusedKind::NotFound, &reason, message),
        Problem::Denied { message } => decided(RefusedKind::Denied, ErrorReason::Denied.name(), message),
        Problem::Resync { .. } => Failure::Resync,
        problem @ Problem::Replaced => Failure::Transport(problem.to_string()),
        Problem::Refused { reason, message } => match kind(status.code()) {
            Some(kind) => decided(kind, &reason, message),
            None => Failure::Transport(message),
        },
        Problem::Transport { .. } => match foreign_kind(status.code()) {
            Some(kind) => decided(kind, "", status.message().into()),
            None => Failure::Transport(transport_text(status)),
        },
    }
}

/// The refusal that a code stands for in an error without our details; `None` if the call may have been executed.
///
/// Libraries and proxies report with the other codes that something failed on the way, perhaps only the answer: an
/// answer that is too large for the client is RESOURCE_EXHAUSTED in most libraries and OUT_OF_RANGE in tonic.
fn foreign_kind(code: Code) -> Option<RefusedKind> {
    match code {
        Code::ResourceExhausted | Code::OutOfRange | Code::Aborted => None,
        code => kind(code),
    }
}

/// The refusal that a code stands for in an error of a master; `None` if the call may have been executed.
fn kind(code: Code) -> Option<RefusedKind> {
    match code {
        Code::InvalidArgument => Some(RefusedKind::Invalid),
        Code::NotFound => Some(RefusedKind::NotFound),
        Code::AlreadyExists => Some(RefusedKind::AlreadyExists),
        Code::FailedPrecondition | Code::Aborted => Some(RefusedKind::Precondition),
        Code::PermissionDenied | Code::Unauthenticated => Some(RefusedKind::Denied),
        Code::Unimplemented => Some(RefusedKind::Unimplemented),
        Code::OutOfRange | Code::ResourceExhausted => Some(RefusedKind::OutOfRange),
        Code::Ok
        | Code::Unknown
        | Code::Unavailable
        | Code::Cancelled
        | Code::Internal
        | Code::DeadlineExceeded
        | Code::DataLoss => None,
    }
}

fn with_fields(mut message: String, fields: Vec<InvalidField>) -> String {
    for field in fields {
        let text = field.to_string();
        if !message.contains(&text) {
            message = format!("{message}; {text}");
        }
    }
    message
}

fn transport_text(status: &Status) -> String {
    match status.source() {
        Some(source) => reason(source),
        None => status.message().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proffer_types::OfferId;

    #[test]
    fn an_error_without_our_details_refuses_nothing_that_may_have_been_executed() {
        let undecided = [
            Code::Cancelled,
            Code::Unknown,
            Code::DeadlineExceeded,
            Code::ResourceExhausted,
            Code::Aborted,
            Code::OutOfRange,
            Code::Internal,
            Code::Unavailable,
            Code::DataLoss,
        ];
        for code in undecided {
            let failure = failure(&Status::new(code, "from a proxy"));
            assert!(matches!(failure, Failure::Transport(_)), "{code:?}: {failure:?}");
        }
        // Nobody answers with these after the call was executed.
        for code in
            [Code::InvalidArgument, Code::Unimplemented, Code::PermissionDenied, Code::Unauthenticated]
        {
            let failure = failure(&Status::new(code, "from a proxy"));
            assert!(matches!(failure, Failure::Refused(_)), "{code:?}: {failure:?}");
        }
    }

    #[test]
    fn a_call_that_a_proxy_throttles_is_repeated_but_no_message_is() {
        let status = Status::resource_exhausted("too many requests");
        let decline = Request::Decline { offers: vec![OfferId::default()], filter_ms: None };
        assert!(matches!(call_failure(&status, &decline), Failure::Busy { .. }));
        let message = Request::SendMessage {
            agent: proffer_types::AgentId(1),
            executor: proffer_types::ExecutorId::new("x").expect("a name"),
            data: Vec::new(),
        };
        assert!(matches!(call_failure(&status, &message), Failure::Transport(_)));
    }
}
