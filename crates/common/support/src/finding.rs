//! The results of `proffer doctor`, some of which it gets from `proffer-agent --check`.

use serde::{Deserialize, Serialize};

/// The outcome of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    Ok,
    /// It could not be tried.
    Skipped,
    /// It works, but may cause trouble.
    Warning,
    /// Something will not work.
    Failed,
}

/// What one check found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub check: String,
    pub status: Status,
    /// Whether the daemon cannot start at all.
    pub fatal: bool,
    pub message: String,
    /// `None` only for [`Status::Ok`].
    pub remedy: Option<String>,
}

/// The name of a check, from which its findings are made.
#[derive(Clone, Copy, Debug)]
pub struct Check(pub &'static str);

impl Check {
    pub fn ok(self, message: impl Into<String>) -> Finding {
        Finding {
            check: self.0.into(),
            status: Status::Ok,
            fatal: false,
            message: message.into(),
            remedy: None,
        }
    }

    pub fn skipped(self, message: impl Into<String>, remedy: impl Into<String>) -> Finding {
        Finding { status: Status::Skipped, remedy: Some(remedy.into()), ..self.ok(message) }
    }

    /// `action` was skipped for lack of privileges.
    pub fn needs_root(self, action: &str) -> Finding {
        self.skipped(format!("only root can {action}"), "run `sudo proffer doctor`")
    }

    pub fn warning(self, message: impl Into<String>, remedy: impl Into<String>) -> Finding {
        Finding { status: Status::Warning, ..self.skipped(message, remedy) }
    }

    pub fn failed(self, message: impl Into<String>, remedy: impl Into<String>) -> Finding {
        Finding { status: Status::Failed, ..self.skipped(message, remedy) }
    }

    pub fn fatal(self, message: impl Into<String>, remedy: impl Into<String>) -> Finding {
        Finding { fatal: true, ..self.failed(message, remedy) }
    }
}
