//! Errors in HTTP, as in RFC 9457.

use axum::response::{IntoResponse, Response};
use http::{StatusCode, header};
use proffer_types::ErrorReason;
use proffer_wire::status::Problem as Cause;
use serde::Serialize;
use tonic::{Code, Status};
use utoipa::ToSchema;

/// An error.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct Problem {
    /// The HTTP status.
    pub(crate) status: u16,
    /// What the HTTP status means.
    pub(crate) title: String,
    /// What is wrong, in the words of the command line.
    pub(crate) detail: String,
    /// The same for programs, such as `UNKNOWN_TASK`.
    pub(crate) reason: String,
    /// What to do about it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) advice: Option<String>,
    /// Milliseconds after which the request may succeed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) retry_after_ms: Option<u64>,
}

impl Problem {
    pub(crate) fn new(status: u16, reason: impl Into<String>, detail: impl Into<String>) -> Self {
        let title = StatusCode::from_u16(status).ok().and_then(|status| status.canonical_reason());
        Self {
            status,
            title: title.unwrap_or_default().to_owned(),
            detail: detail.into(),
            reason: reason.into(),
            advice: None,
            retry_after_ms: None,
        }
    }

    pub(crate) fn advice(mut self, advice: impl Into<String>) -> Self {
        self.advice = Some(advice.into()).filter(|advice| !advice.is_empty());
        self
    }

    pub(crate) fn response(&self) -> Response {
        let body = serde_json::to_vec(self).expect("text and numbers");
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let challenge = (self.status == 401).then_some([(header::WWW_AUTHENTICATE, "Bearer")]);
        let retry = self.retry_after_ms.map(|ms| [(header::RETRY_AFTER, ms.div_ceil(1_000))]);
        (status, [(header::CONTENT_TYPE, "application/problem+json")], challenge, retry, body).into_response()
    }
}

impl From<Status> for Problem {
    fn from(status: Status) -> Self {
        let number = match status.code() {
            Code::InvalidArgument | Code::OutOfRange => 400,
            Code::Unauthenticated => 401,
            Code::PermissionDenied => 403,
            Code::NotFound => 404,
            Code::AlreadyExists | Code::FailedPrecondition => 409,
            Code::Aborted => 410,
            Code::ResourceExhausted => 429,
            Code::Unimplemented => 501,
            Code::Unavailable => 503,
            Code::DeadlineExceeded => 504,
            _ => 500,
        };
        let (reason, retry) = match Cause::from_status(&status) {
            Cause::NotLeader { .. } => (String::from(ErrorReason::NotLeader), None),
            Cause::OutcomeUnknown { .. } => (ErrorReason::OutcomeUnknown.into(), None),
            Cause::Busy { retry_ms, .. } => (ErrorReason::Busy.into(), Some(retry_ms)),
            Cause::Invalid { .. } => (ErrorReason::InvalidField.into(), None),
            Cause::NotFound { reason, .. } | Cause::Refused { reason, .. } => (reason, None),
            Cause::Denied { .. } => (ErrorReason::Denied.into(), None),
            Cause::Resync { .. } => (ErrorReason::Resync.into(), None),
            Cause::Unsupported { .. } => (ErrorReason::Unsupported.into(), None),
            _ => (String::new(), None),
        };
        let mut problem =
            Self::new(number, reason.as_str(), status.message()).advice(proffer_records::advice(&reason));
        problem.retry_after_ms = retry;
        problem
    }
}
