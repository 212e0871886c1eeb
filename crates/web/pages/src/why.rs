//! Answers to "why?".

use proffer_records::{Cause, Explanation};

use crate::format::{NONE, clock, count, moment};
use crate::look::capital;
use crate::names::in_text;

/// An explanation under its heading.
pub(crate) struct Why {
    pub(crate) title: &'static str,
    pub(crate) summary: String,
    pub(crate) causes: Vec<Reason>,
    pub(crate) advice: String,
}

/// One cause.
pub(crate) struct Reason {
    /// The agents that it holds for.
    pub(crate) agents: String,
    pub(crate) title: String,
    pub(crate) text: String,
}

/// The title of a cause without the number that it begins with, which stands beside it.
fn without_count(cause: &Cause) -> String {
    let rest = cause.agents.and_then(|agents| cause.title.strip_prefix(&format!("{agents} ")));
    rest.unwrap_or(&cause.title).to_owned()
}

impl Why {
    pub(crate) fn new(title: &'static str, given: &Explanation, now_ms: u64) -> Self {
        let reason = |cause: &Cause| Reason {
            agents: cause.agents.map_or_else(|| NONE.into(), count),
            title: without_count(cause),
            text: text(cause, now_ms),
        };
        Self {
            title,
            summary: in_text(&given.summary),
            causes: given.causes.iter().map(reason).collect(),
            advice: given.advice.as_deref().map(capital).unwrap_or_default(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.summary.is_empty() && self.causes.is_empty() && self.advice.is_empty()
    }
}

fn text(cause: &Cause, now_ms: u64) -> String {
    let mut text = in_text(&cause.text);
    if let Some(since) = cause.since.as_deref().and_then(moment) {
        let gap = if cause.text.is_empty() { "" } else { " " };
        text += &format!("{gap}Since {}.", clock(since, now_ms));
    }
    text
}
