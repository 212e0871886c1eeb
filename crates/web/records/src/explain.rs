//! Why something happens or does not happen.

use proffer_wire::admin::v1 as pb;
use serde::Serialize;
use utoipa::ToSchema;

/// The answer to "why?": the causes, and what would help.
#[derive(Clone, Debug, Default, PartialEq, Serialize, ToSchema)]
pub struct Explanation {
    /// The answer in one sentence.
    pub summary: String,
    /// The one that matters most first.
    pub causes: Vec<Cause>,
    /// The smallest change that would help; absent if none is needed or known.
    pub advice: Option<String>,
}

/// One cause.
#[derive(Clone, Debug, Default, PartialEq, Serialize, ToSchema)]
pub struct Cause {
    /// A word for programs, such as `too_large`.
    pub kind: String,
    /// The agents that it holds for; absent if it does not depend on agents.
    pub agents: Option<u64>,
    /// In a few words.
    pub title: String,
    /// In a sentence.
    pub text: String,
    /// Since when it holds, if that is known.
    pub since: Option<String>,
}

impl From<pb::ExplainResponse> for Explanation {
    fn from(given: pb::ExplainResponse) -> Self {
        let cause = |cause: pb::Cause| Cause {
            kind: cause.kind,
            agents: cause.agents,
            title: cause.title,
            text: cause.text,
            since: Some(cause.since).filter(|since| !since.is_empty()),
        };
        Self {
            summary: given.summary,
            causes: given.causes.into_iter().map(cause).collect(),
            advice: Some(given.advice).filter(|advice| !advice.is_empty()),
        }
    }
}

impl From<Explanation> for pb::ExplainResponse {
    fn from(given: Explanation) -> Self {
        let cause = |cause: Cause| pb::Cause {
            kind: cause.kind,
            agents: cause.agents,
            title: cause.title,
            text: cause.text,
            since: cause.since.unwrap_or_default(),
        };
        Self {
            summary: given.summary,
            causes: given.causes.into_iter().map(cause).collect(),
            advice: given.advice.unwrap_or_default(),
        }
    }
}
