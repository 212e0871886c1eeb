//! Errors, with the status codes that Mesos clients expect.

use axum::response::{IntoResponse, Response};
use http::request::Parts;
use http::{StatusCode, header};
use proffer_mesos_wire::Malformed;
use proffer_types::event::Refused;
use proffer_web::Connection;
use proffer_wire::status::{self, Problem};
use tonic::{Code, Status};

/// Why a request failed.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    Plain {
        status: u16,
        text: String,
    },
    /// Authentication (401) or authorization (403) failed, which is audited.
    Denied {
        status: u16,
        text: String,
    },
    /// The address of the leader.
    Redirect(String),
    /// The call may or may not have taken effect. No status code says that, so the connection is closed.
    OutcomeUnknown,
}

impl Failure {
    pub(crate) fn new(status: u16, text: impl Into<String>) -> Self {
        Self::Plain { status, text: text.into() }
    }

    /// A call that parses, but is not valid.
    pub(crate) fn invalid(why: impl std::fmt::Display) -> Self {
        Self::new(400, format!("Failed to validate the call: {why}"))
    }

    pub(crate) fn denial(&self) -> Option<&str> {
        if let Self::Denied { text, .. } = self { Some(text) } else { None }
    }

    pub(crate) async fn respond(self, parts: &Parts, connection: &Connection) -> Response {
        match self {
            Self::Plain { status, text } | Self::Denied { status, text } => {
                let header = match status {
                    401 => Some([(header::WWW_AUTHENTICATE, "Basic realm=\"proffer\"")]),
                    405 => Some([(header::ALLOW, "POST")]),
                    503 => Some([(header::RETRY_AFTER, "1")]),
                    _ => None,
                };
                (StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_REQUEST), header, text)
                    .into_response()
            }
            Self::Redirect(leader) => {
                let scheme = if connection.is_encrypted() { "https" } else { "http" };
                let path = parts.uri.path_and_query().map_or("", |path| path.as_str());
                // A path may hold UTF-8, which the conversion from a string refuses.
                let location =
                    header::HeaderValue::from_bytes(format!("{scheme}://{leader}{path}").as_bytes());
                let Ok(location) = location else { return StatusCode::BAD_REQUEST.into_response() };
                let location = [(header::LOCATION, location)];
                (StatusCode::TEMPORARY_REDIRECT, location).into_response()
            }
            Self::OutcomeUnknown => {
                connection.hang_up().notify_one();
                std::future::pending().await
            }
        }
    }
}

impl From<Malformed> for Failure {
    fn from(malformed: Malformed) -> Self {
        Self::new(400, malformed.0)
    }
}

impl From<Refused> for Failure {
    fn from(refused: Refused) -> Self {
        status::refused(&refused).into()
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        match Problem::from_status(&status) {
            Problem::NotLeader { leader: Some(leader) } if !leader.is_empty() => {
                return Self::Redirect(leader);
            }
            Problem::NotLeader { .. } => return Self::new(503, "No leader elected"),
            Problem::OutcomeUnknown { .. } => return Self::OutcomeUnknown,
            _ => {}
        }
        let text = status.message().to_owned();
        let status = match status.code() {
            Code::Unauthenticated => return Self::Denied { status: 401, text },
            Code::PermissionDenied => return Self::Denied { status: 403, text },
            Code::InvalidArgument | Code::OutOfRange => 400,
            Code::NotFound => 404,
            Code::AlreadyExists | Code::FailedPrecondition | Code::Aborted => 409,
            Code::Unimplemented => 501,
            // Some clients retry only after 307 and 503.
            _ => 503,
        };
        Self::new(status, text)
    }
}
