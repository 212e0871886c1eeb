//! Translates refusals into gRPC statuses and back.
//!
//! A status of a master has an ErrorInfo detail with the domain [`DOMAIN`] and a reason that programs can rely on. A
//! status without it was made by a gRPC library or a proxy, and the call may have taken effect all the same.
//!
//! A status travels in HTTP headers. gRPC for C, Python and Java accepts 8 KiB of them, so every text in a status is
//! limited. With the limits below, the message takes at most 1.5 KiB and the details 5.5 KiB.

use std::collections::HashMap;
use std::time::Duration;

use proffer_types::command::{Refusal, Rejection};
use proffer_types::event::{Refused, StreamEnd};
use proffer_types::{Denied, ErrorReason};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, FieldViolation, StatusExt};

use crate::malformed::{InvalidField, Malformed};
use crate::messages::refusal_code;

/// The domain of our ErrorInfo.
pub const DOMAIN: &str = "proffer";
/// The trailer that names the leader, readable without our stubs.
pub const LEADER_TRAILER: &str = "proffer-leader";
/// How long to wait with a call more than a session may have open (milliseconds).
const TOO_MANY_OPEN_RETRY_MS: u64 = 100;
/// How long to wait with a call whose account was changed (milliseconds).
const ACCESS_CHANGED_RETRY_MS: u64 = 10;
/// Longest message, in bytes.
const MESSAGE_BYTES_MAX: usize = 1_024;
/// Longest message as it is sent, with `%20` for a space and nine bytes for a character such as `…`.
const MESSAGE_ENCODED_BYTES_MAX: usize = 1_536;
/// Longest value in an ErrorInfo, in bytes.
const VALUE_BYTES_MAX: usize = 512;
/// Bytes of the listed field violations, with [`VIOLATION_BYTES`] for each. Base64 adds a third.
const VIOLATIONS_BYTES_MAX: usize = 2_700;
/// What a violation takes beside its path and its description: its reason, and the tags and lengths of its fields.
const VIOLATION_BYTES: usize = 24;

/// The status for a message that was not accepted.
pub fn malformed(error: &Malformed) -> Status {
    match error {
        Malformed::Invalid { fields, more } => invalid(fields, *more),
        Malformed::Unsupported { path, what } => status(
            Code::Unimplemented,
            ErrorReason::Unsupported,
            error.to_string(),
            &[("path", path), ("what", what)],
        ),
    }
}

/// The status for a call that is refused or has no answer.
pub fn refused(refused: &Refused) -> Status {
    let text = refused.to_string();
    match refused {
        Refused::NotLeader { leader } => not_leader(leader.as_deref()),
        Refused::OutcomeUnknown => status(Code::Unavailable, ErrorReason::OutcomeUnknown, text, &[]),
        Refused::Busy { retry_ms } => busy(ErrorReason::Busy, text, *retry_ms),
        Refused::InvalidOffer { offer, why } => {
            let id = format!("{}-{}-{}", offer.epoch.generation, offer.epoch.term, offer.n);
            status(Code::FailedPrecondition, ErrorReason::InvalidOffer, text, &[("offer", &id), ("why", why)])
        }
        Refused::Invalid { field, reason } => {
            invalid(&[InvalidField { path: field.clone(), reason: reason.clone() }], 0)
        }
        Refused::NotNow { .. } => status(Code::FailedPrecondition, ErrorReason::NotNow, text, &[]),
        Refused::Rejected(rejection) => rejected(*rejection),
        Refused::Atomic { task, refusal, .. } => {
            let metadata = [("task", task.to_string()), ("refused", refusal_code(*refusal).to_owned())];
            let metadata = metadata.each_ref().map(|(key, value)| (*key, value.as_str()));
            status(Code::FailedPrecondition, ErrorReason::Atomic, text, &metadata)
        }
        Refused::Claim { refusal, .. } => {
            let code = match refusal {
                Refusal::InvalidOperation => Code::InvalidArgument,
                Refusal::UnknownVolume | Refusal::NotReserved | Refusal::UnknownNetwork => Code::NotFound,
                Refusal::VolumeExists | Refusal::VolumeUnclaimed | Refusal::NetworkExists => {
                    Code::AlreadyExists
                }
                _ => Code::FailedPrecondition,
            };
            status(code, refusal_code(*refusal), text, &[])
        }
        Refused::Denied(denied) => self::denied(denied),
        Refused::TaskNotRunning { .. } => {
            status(Code::FailedPrecondition, ErrorReason::TaskNotRunning, text, &[])
        }
        Refused::AgentUnreachable { .. } => {
            status(Code::FailedPrecondition, ErrorReason::AgentUnreachable, text, &[])
        }
        Refused::NotFound { .. } => status(Code::NotFound, ErrorReason::NotFound, text, &[]),
    }
}

/// The status for a caller who may not.
pub fn denied(denied: &Denied) -> Status {
    status(Code::PermissionDenied, ErrorReason::Denied, denied.to_string(), &[])
}

/// The status for a command that the state rejected.
pub fn rejected(rejection: Rejection) -> Status {
    let text = rejection.to_string();
    let (code, reason) = match rejection {
        // The entry is void and nothing happened; the client learns the leader from its next try.
        Rejection::WrongTerm => (Code::Unavailable, ErrorReason::OutcomeUnknown),
        Rejection::UnknownFramework => (Code::NotFound, ErrorReason::UnknownFramework),
        Rejection::FrameworkCompleted => (Code::FailedPrecondition, ErrorReason::FrameworkCompleted),
        Rejection::SessionFenced => (Code::FailedPrecondition, ErrorReason::SessionFenced),
        Rejection::UnknownTask => (Code::NotFound, ErrorReason::UnknownTask),
        Rejection::UnknownAgent => (Code::NotFound, ErrorReason::UnknownAgent),
        Rejection::WrongInstance => (Code::FailedPrecondition, ErrorReason::WrongInstance),
        Rejection::ListingNeeded => (Code::FailedPrecondition, ErrorReason::ListingNeeded),
        Rejection::Stale => (Code::Aborted, ErrorReason::Stale),
        Rejection::ContentDiffers => (Code::InvalidArgument, ErrorReason::ContentDiffers),
        Rejection::TooManyOpen => return busy(ErrorReason::TooManyOpen, text, TOO_MANY_OPEN_RETRY_MS),
        Rejection::TooOld => (Code::FailedPrecondition, ErrorReason::TooOld),
        Rejection::Immutable => (Code::InvalidArgument, ErrorReason::Immutable),
        Rejection::AlreadyFormed => (Code::FailedPrecondition, ErrorReason::AlreadyFormed),
        Rejection::Atomic => (Code::FailedPrecondition, ErrorReason::Atomic),
        Rejection::UnknownExecutor => (Code::NotFound, ErrorReason::UnknownExecutor),
        Rejection::UpgradeUnfinished => (Code::FailedPrecondition, ErrorReason::UpgradeUnfinished),
        Rejection::MasterExists => (Code::AlreadyExists, ErrorReason::MasterExists),
        Rejection::UnknownMaster => (Code::NotFound, ErrorReason::UnknownMaster),
        Rejection::LastMaster => (Code::FailedPrecondition, ErrorReason::LastMaster),
        Rejection::AgentActive => (Code::FailedPrecondition, ErrorReason::AgentActive),
        Rejection::AgentDeactivated => (Code::FailedPrecondition, ErrorReason::AgentDeactivated),
        Rejection::AgentDraining => (Code::FailedPrecondition, ErrorReason::AgentDraining),
        Rejection::AgentDrained => (Code::FailedPrecondition, ErrorReason::AgentDrained),
        Rejection::AgentGone => (Code::NotFound, ErrorReason::AgentGone),
        Rejection::AgentConnected => (Code::FailedPrecondition, ErrorReason::AgentConnected),
        Rejection::AgentHasTasks => (Code::FailedPrecondition, ErrorReason::AgentHasTasks),
        Rejection::WindowPast => (Code::FailedPrecondition, ErrorReason::WindowPast),
        Rejection::WindowOverlaps => (Code::FailedPrecondition, ErrorReason::WindowOverlaps),
        Rejection::TooManyWindows => (Code::FailedPrecondition, ErrorReason::TooManyWindows),
        // Nothing happened. The repeated call is judged by the account's new rights.
        Rejection::AccessChanged => return busy(ErrorReason::Busy, text, ACCESS_CHANGED_RETRY_MS),
        Rejection::FrameworkNotGiven => (Code::FailedPrecondition, ErrorReason::FrameworkNotGiven),
        Rejection::UnknownNode => (Code::NotFound, ErrorReason::UnknownNode),
        Rejection::NodeRevoked => (Code::PermissionDenied, ErrorReason::NodeRevoked),
        Rejection::NodeOfOtherKind => (Code::FailedPrecondition, ErrorReason::NodeOfOtherKind),
        Rejection::UnknownJoinToken => (Code::PermissionDenied, ErrorReason::UnknownJoinToken),
        Rejection::JoinTokenExpired => (Code::PermissionDenied, ErrorReason::JoinTokenExpired),
        Rejection::JoinTokenUsedUp => (Code::PermissionDenied, ErrorReason::JoinTokenUsedUp),
        Rejection::JoinTokenRevoked => (Code::PermissionDenied, ErrorReason::JoinTokenRevoked),
        Rejection::JoinTokenForOther => (Code::FailedPrecondition, ErrorReason::JoinTokenForOther),
        Rejection::TokenExists => (Code::AlreadyExists, ErrorReason::TokenExists),
        Rejection::UnknownToken => (Code::NotFound, ErrorReason::UnknownToken),
        Rejection::UnknownAccount => (Code::NotFound, ErrorReason::UnknownAccount),
        Rejection::UnknownGrant => (Code::NotFound, ErrorReason::UnknownGrant),
        Rejection::UnknownSecret => (Code::NotFound, ErrorReason::UnknownSecret),
        Rejection::NoAuthority => (Code::FailedPrecondition, ErrorReason::NoAuthority),
        Rejection::AuthorityExists => (Code::AlreadyExists, ErrorReason::AuthorityExists),
        Rejection::TooManyAccounts => (Code::FailedPrecondition, ErrorReason::TooManyAccounts),
        Rejection::TooManyGrants => (Code::FailedPrecondition, ErrorReason::TooManyGrants),
        Rejection::TooManyTokens => (Code::FailedPrecondition, ErrorReason::TooManyTokens),
        Rejection::TooManyJoinTokens => (Code::FailedPrecondition, ErrorReason::TooManyJoinTokens),
        Rejection::TooManyNodes => (Code::FailedPrecondition, ErrorReason::TooManyNodes),
        Rejection::SecretTooLarge => (Code::InvalidArgument, ErrorReason::SecretTooLarge),
        Rejection::TooManySecrets => (Code::FailedPrecondition, ErrorReason::TooManySecrets),
        Rejection::MastersChanged => (Code::Aborted, ErrorReason::MastersChanged),
        Rejection::FrameworkActive => (Code::FailedPrecondition, ErrorReason::FrameworkActive),
        Rejection::StateConflict => (Code::Aborted, ErrorReason::StateConflict),
        Rejection::StateFull => (Code::FailedPrecondition, ErrorReason::StateFull),
        Rejection::RolesConflict => (Code::FailedPrecondition, ErrorReason::RolesConflict),
        Rejection::NetworkConflict => (Code::FailedPrecondition, ErrorReason::NetworkConflict),
        Rejection::ClaimRefused => (Code::FailedPrecondition, ErrorReason::ClaimRefused),
    };
    status(code, reason, text, &[])
}

/// The status with which a stream ends. `leader` is told with [`StreamEnd::NotLeader`].
pub fn stream_end(end: StreamEnd, leader: Option<&str>) -> Status {
    match end {
        StreamEnd::NotLeader => not_leader(leader),
        StreamEnd::SessionFenced => rejected(Rejection::SessionFenced),
        StreamEnd::FrameworkCompleted => rejected(Rejection::FrameworkCompleted),
        StreamEnd::Replaced => status(
            Code::Aborted,
            ErrorReason::Replaced,
            "this session was resumed on another connection".into(),
            &[],
        ),
        StreamEnd::Resync => status(
            Code::Aborted,
            ErrorReason::Resync,
            "the reader was too slow, or the state was replaced: subscribe again".into(),
            &[],
        ),
        StreamEnd::Silent => {
            status(Code::Aborted, ErrorReason::Silent, "the connection timed out".into(), &[])
        }
    }
}

/// The status for a call to a master that does not lead.
pub fn not_leader(leader: Option<&str>) -> Status {
    let text = Refused::NotLeader { leader: leader.map(str::to_owned) }.to_string();
    let metadata = leader.map(|leader| ("leader", leader));
    let mut status = status(Code::Unavailable, ErrorReason::NotLeader, text, metadata.as_slice());
    if let Some(value) = leader.and_then(|leader| MetadataValue::try_from(leader).ok()) {
        status.metadata_mut().insert(LEADER_TRAILER, value);
    }
    status
}

/// The status for an RPC, an operation or a field that this version does not serve.
pub fn unsupported(what: &str) -> Status {
    status(Code::Unimplemented, ErrorReason::Unsupported, what.to_owned(), &[("what", what)])
}

/// The status for a message or a body over its limit.
pub fn too_large(text: String) -> Status {
    status(Code::OutOfRange, ErrorReason::TooLarge, text, &[])
}

/// The status for a read that was not answered within its caller's deadline.
pub fn deadline(text: String) -> Status {
    status(Code::DeadlineExceeded, ErrorReason::Deadline, text, &[])
}

/// The status for a caller who must come again later.
pub fn busy(reason: impl Into<String>, text: String, retry_ms: u64) -> Status {
    let mut details = ErrorDetails::with_error_info(reason, DOMAIN, HashMap::new());
    details.set_retry_info(Some(Duration::from_millis(retry_ms)));
    Status::with_error_details(Code::ResourceExhausted, message(text), details)
}

/// The word for what a call met with, such as `INVALID_OFFER`; the gRPC code if the status is not ours.
pub fn reason(status: &Status) -> String {
    let details = status.get_error_details();
    let ours = details.error_info().filter(|info| info.domain == DOMAIN);
    ours.map_or_else(|| format!("{:?}", status.code()), |info| info.reason.clone())
}

/// A status of ours.
pub fn status(code: Code, reason: impl Into<String>, text: String, metadata: &[(&str, &str)]) -> Status {
    let value = |value: &str| cut(value.to_owned(), VALUE_BYTES_MAX, usize::MAX);
    let metadata =
        metadata.iter().map(|(key, text)| ((*key).to_owned(), value(text))).collect::<HashMap<_, _>>();
    let details = ErrorDetails::with_error_info(reason, DOMAIN, metadata);
    Status::with_error_details(code, message(text), details)
}

fn invalid(fields: &[InvalidField], more: usize) -> Status {
    let first = fields.first().map(InvalidField::to_string).unwrap_or_default();
    let others = fields.len().saturating_sub(1) + more;
    let text = if others > 0 { format!("{first} (and {others} more)") } else { first };
    let violation = |path: &str, reason: &str| FieldViolation {
        field: path.into(),
        description: reason.into(),
        // Filled in beside the description: generic clients show one or the other.
        reason: ErrorReason::Invalid.into(),
        localized_message: None,
    };
    let (mut violations, mut bytes) = (Vec::new(), 0);
    for field in fields {
        let text = |text: &str| cut(text.to_owned(), VALUE_BYTES_MAX, usize::MAX);
        let violation = violation(&text(&field.path), &text(&field.reason));
        bytes += violation.field.len() + violation.description.len() + VIOLATION_BYTES;
        if bytes > VIOLATIONS_BYTES_MAX {
            break;
        }
        violations.push(violation);
    }
    let unlisted = fields.len() - violations.len() + more;
    if unlisted > 0 {
        violations.push(violation("", &format!("and {unlisted} more")));
    }
    let mut details = ErrorDetails::with_error_info(ErrorReason::InvalidField, DOMAIN, HashMap::new());
    details.set_bad_request(violations);
    Status::with_error_details(Code::InvalidArgument, message(text), details)
}

fn message(text: String) -> String {
    cut(text, MESSAGE_BYTES_MAX, MESSAGE_ENCODED_BYTES_MAX)
}

/// Ends a text with `…` where it exceeds a limit: on its bytes, or on those of its form in the `grpc-message` header.
fn cut(mut text: String, bytes_max: usize, encoded_bytes_max: usize) -> String {
    const END: char = '…';
    // Every byte that might be escaped as `%XX` counts as three.
    let encoded = |c: char| match c {
        'a'..='z' | 'A'..='Z' | '0'..='9' | '.' | ',' | ':' | ';' | '-' | '_' | '/' | '(' | ')' => 1,
        other => 3 * other.len_utf8(),
    };
    let (mut encoded_bytes, mut fits) = (0, 0);
    for (at, c) in text.char_indices() {
        encoded_bytes += encoded(c);
        let end = at + c.len_utf8();
        if end > bytes_max || encoded_bytes > encoded_bytes_max {
            text.truncate(fits);
            text.push(END);
            return text;
        }
        if end + END.len_utf8() <= bytes_max && encoded_bytes + encoded(END) <= encoded_bytes_max {
            fits = end;
        }
    }
    text
}

/// What a client's call met with.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// This master does not lead.
    #[error("this master is not the leader")]
    NotLeader {
        /// Who does, if it knew.
        leader: Option<String>,
    },
    /// The leader was lost before the outcome was known: repeat with the same seq.
    #[error("{message}")]
    OutcomeUnknown {
        /// For people.
        message: String,
    },
    /// Too much waits.
    #[error("{message}")]
    Busy {
        /// When to try again (milliseconds).
        retry_ms: u64,
        /// For people.
        message: String,
    },
    /// A later session of this framework exists. Final.
    #[error("a newer session of this framework exists")]
    SessionFenced,
    /// The framework is completed. Final.
    #[error("the framework is completed")]
    FrameworkCompleted,
    /// An offer that does not exist any more.
    #[error("{message}")]
    InvalidOffer {
        /// For people.
        message: String,
    },
    /// Fields hold what they must not.
    #[error("{message}")]
    Invalid {
        /// Which, as far as they were listed.
        fields: Vec<InvalidField>,
        /// For people.
        message: String,
    },
    /// The master does not know how to do this.
    #[error("{message}")]
    Unsupported {
        /// For people.
        message: String,
    },
    /// Nothing of this name.
    #[error("{message}")]
    NotFound {
        /// UNKNOWN_FRAMEWORK, UNKNOWN_TASK, UNKNOWN_AGENT, UNKNOWN_EXECUTOR or NOT_FOUND.
        reason: String,
        /// For people.
        message: String,
    },
    /// The caller may not.
    #[error("{message}")]
    Denied {
        /// For people.
        message: String,
    },
    /// The stream ended because its reader was too slow or the state was replaced: subscribe again.
    #[error("{message}")]
    Resync {
        /// For people.
        message: String,
    },
    /// The session was resumed on another connection.
    #[error("this session was resumed on another connection")]
    Replaced,
    /// Any other refusal of ours.
    #[error("{message}")]
    Refused {
        /// The word.
        reason: String,
        /// For people.
        message: String,
    },
    /// Not ours: the connection, a library or a proxy failed. Whether the call took effect is not known.
    #[error("{message}")]
    Transport {
        /// For people.
        message: String,
    },
}

impl Problem {
    /// What a status means.
    pub fn from_status(status: &Status) -> Self {
        let details = status.get_error_details();
        let message = status.message().to_owned();
        let Some(info) = details.error_info().filter(|info| info.domain == DOMAIN) else {
            return match leader(status.metadata()) {
                // Trailers survive a proxy that drops what it does not know.
                leader @ Some(_) if status.code() == Code::Unavailable => Self::NotLeader { leader },
                _ => Self::Transport { message: format!("{:?}: {message}", status.code()) },
            };
        };
        let retry = || details.retry_info().and_then(|retry| retry.retry_delay).unwrap_or_default();
        match ErrorReason::from_name(&info.reason) {
            Some(ErrorReason::NotLeader) => {
                let told = || info.metadata.get("leader").cloned();
                Self::NotLeader { leader: leader(status.metadata()).or_else(told) }
            }
            Some(ErrorReason::OutcomeUnknown) => Self::OutcomeUnknown { message },
            Some(ErrorReason::Busy | ErrorReason::TooManyOpen) => {
                Self::Busy { retry_ms: retry().as_millis() as u64, message }
            }
            Some(ErrorReason::SessionFenced) => Self::SessionFenced,
            Some(ErrorReason::FrameworkCompleted) => Self::FrameworkCompleted,
            Some(ErrorReason::InvalidOffer) => Self::InvalidOffer { message },
            Some(ErrorReason::InvalidField) => {
                let violations =
                    details.bad_request().map(|bad| bad.field_violations.as_slice()).unwrap_or_default();
                let field = |v: &FieldViolation| InvalidField {
                    path: v.field.clone(),
                    reason: v.description.clone(),
                };
                Self::Invalid { fields: violations.iter().map(field).collect(), message }
            }
            Some(ErrorReason::Unsupported) => Self::Unsupported { message },
            Some(
                ErrorReason::UnknownFramework
                | ErrorReason::UnknownTask
                | ErrorReason::UnknownAgent
                | ErrorReason::UnknownExecutor
                | ErrorReason::NotFound,
            ) => Self::NotFound { reason: info.reason.clone(), message },
            Some(ErrorReason::Denied) => Self::Denied { message },
            Some(ErrorReason::Resync) => Self::Resync { message },
            Some(ErrorReason::Replaced) => Self::Replaced,
            _ => Self::Refused { reason: info.reason.clone(), message },
        }
    }

    /// Whether the call may have taken effect although no answer came: repeat it with the same seq.
    pub fn outcome_unknown(&self) -> bool {
        matches!(self, Self::OutcomeUnknown { .. } | Self::Transport { .. })
    }
}

fn leader(metadata: &MetadataMap) -> Option<String> {
    metadata.get(LEADER_TRAILER).and_then(|value| value.to_str().ok()).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::malformed::VIOLATIONS_MAX;
    use proffer_types::{Action, Caller};
    use tonic::codegen::http;

    #[test]
    fn a_client_reads_what_the_master_meant() {
        let refusals = [
            Refused::NotLeader { leader: Some("10.0.0.1:5050".into()) },
            Refused::NotLeader { leader: None },
            Refused::OutcomeUnknown,
            Refused::Busy { retry_ms: 250 },
            Refused::Invalid { field: "parts[0].offer_ids[1]".into(), reason: "is of another agent".into() },
            Refused::Rejected(Rejection::SessionFenced),
            Refused::Rejected(Rejection::UnknownTask),
            Refused::Denied(Denied {
                caller: Caller::anonymous(),
                permission: Action::Maintain.into(),
                object: "x".into(),
                needed: None,
            }),
        ];
        let problems: Vec<_> = refusals.iter().map(|r| Problem::from_status(&refused(r))).collect();
        assert_eq!(problems[0], Problem::NotLeader { leader: Some("10.0.0.1:5050".into()) });
        assert_eq!(problems[1], Problem::NotLeader { leader: None });
        assert!(problems[2].outcome_unknown());
        assert!(matches!(problems[3], Problem::Busy { retry_ms: 250, .. }));
        assert!(
            matches!(&problems[4], Problem::Invalid { fields, .. } if fields[0].path == "parts[0].offer_ids[1]")
        );
        assert_eq!(problems[5], Problem::SessionFenced);
        assert!(matches!(&problems[6], Problem::NotFound { reason, .. } if reason == "UNKNOWN_TASK"));
        assert!(matches!(problems[7], Problem::Denied { .. }));
        assert!(problems.iter().filter(|p| p.outcome_unknown()).count() == 1);
    }

    #[test]
    fn a_foreign_status_says_nothing_of_the_outcome() {
        for code in
            [Code::Unknown, Code::Unavailable, Code::Cancelled, Code::Internal, Code::DeadlineExceeded]
        {
            assert!(
                Problem::from_status(&Status::new(code, "transport error")).outcome_unknown(),
                "{code:?}"
            );
        }
    }

    #[test]
    fn every_rejection_has_a_reason_of_ours() {
        for rejection in Rejection::ALL {
            assert!(
                !matches!(Problem::from_status(&rejected(rejection)), Problem::Transport { .. }),
                "{rejection:?}"
            );
        }
    }

    /// The size of a status as HTTP/2 counts it, with 32 bytes for each header, and with the headers beside it.
    fn header_bytes(status: &Status) -> usize {
        let mut headers = http::HeaderMap::new();
        status.add_header(&mut headers).expect("a status can be sent");
        headers.insert("content-type", http::HeaderValue::from_static("application/grpc"));
        headers.insert("date", http::HeaderValue::from_static("Thu, 01 Jan 1970 00:00:00 GMT"));
        let status_line = ":status".len() + "200".len() + 32;
        status_line
            + headers.iter().map(|(name, value)| name.as_str().len() + value.len() + 32).sum::<usize>()
    }

    #[test]
    fn every_status_fits_into_the_headers_of_other_grpc_stacks() {
        let long = |text: &str| text.repeat(3_000);
        for text in ["x", " ", "ü", "界", "%"].map(long) {
            let field = || InvalidField { path: text.clone(), reason: text.clone() };
            let statuses = [
                malformed(&Malformed::Invalid { fields: vec![field(); VIOLATIONS_MAX], more: 9_980 }),
                malformed(&Malformed::Unsupported { path: text.clone(), what: text.clone() }),
                refused(&Refused::Invalid { field: text.clone(), reason: text.clone() }),
                refused(&Refused::NotFound { what: text.clone() }),
                unsupported(&text),
                busy("BUSY", text.clone(), 1_000),
                not_leader(Some(&format!("{}:5050", "x".repeat(253)))),
            ];
            for status in statuses {
                assert!(header_bytes(&status) <= 8_192, "{} bytes: {status:?}", header_bytes(&status));
            }
        }
    }

    #[test]
    fn violations_that_are_not_listed_are_counted() {
        let field = || InvalidField {
            path: "parts[0].operations[0].launch.spec.env[\"x\"]".repeat(2),
            reason: "r".repeat(120),
        };
        let status = malformed(&Malformed::Invalid { fields: vec![field(); VIOLATIONS_MAX], more: 9_980 });
        assert!(status.message().contains("9999 more"), "{}", status.message());
        let Problem::Invalid { fields, .. } = Problem::from_status(&status) else { panic!("{status:?}") };
        let (last, listed) = fields.split_last().expect("some are listed");
        assert!(listed.len() > 5, "{fields:?}");
        assert_eq!(last.reason, format!("and {} more", 10_000 - listed.len()));
    }

    #[test]
    fn a_text_is_cut_between_characters_and_says_so() {
        assert_eq!(cut("short".into(), 5, 5), "short");
        assert_eq!(cut("a longer text".into(), 10, 100), "a longe…");
        assert_eq!(cut("üüüüüü".into(), 100, 25), "üü…");
    }
}
