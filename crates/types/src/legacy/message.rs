//! Preemption and eviction as the headline of a status's message. People read it too, so records keep it.

use std::borrow::Cow;

use crate::limits::MESSAGE_BYTES_MAX;
use crate::preemption::Reclaim;
use crate::record::Status;
use crate::{Reason, Role, Source, TaskState};

const EVICTED_PREFIX: &str = "evicted: ";
const NOTICE_PREFIX: &str = "to be preempted for role ";
const PREEMPTED_PREFIX: &str = "preempted for role ";
/// Precedes what the message said before. Roles contain no white space.
const SEPARATOR: &str = " - ";

pub(crate) fn with_headline(reclaim: &Reclaim, why: &str, message: &str) -> String {
    let mut text = match reclaim {
        Reclaim::Notice { role, kill_in_ms } => format!("{NOTICE_PREFIX}{role} in {} s", kill_in_ms / 1_000),
        Reclaim::Preempted { role } => format!("{PREEMPTED_PREFIX}{role}"),
        Reclaim::Evicted => format!("{EVICTED_PREFIX}{why}"),
    };
    if !message.is_empty() {
        text.extend([SEPARATOR, message]);
    }
    text.truncate(text.floor_char_boundary(MESSAGE_BYTES_MAX));
    text
}

pub(crate) fn without_headline(message: &str) -> &str {
    message.split_once(SEPARATOR).map_or("", |(_, rest)| rest)
}

/// What a released program reads from the message.
pub fn decode(status: &Status) -> Option<Reclaim> {
    let head = status.message.split(SEPARATOR).next()?;
    let from_master = status.source == Source::Master;
    if matches!(status.state, TaskState::Killing | TaskState::Killed)
        && status.reason == Reason::KilledByOperator
    {
        if head.starts_with(EVICTED_PREFIX) {
            return Some(Reclaim::Evicted);
        }
        let role = head.strip_prefix(PREEMPTED_PREFIX).filter(|_| from_master)?;
        return Some(Reclaim::Preempted { role: Role::new(role).ok()? });
    }
    let (role, rest) = head.strip_prefix(NOTICE_PREFIX).filter(|_| from_master)?.split_once(" in ")?;
    let seconds: u64 = rest.strip_suffix(" s")?.parse().ok()?;
    Some(Reclaim::Notice { role: Role::new(role).ok()?, kill_in_ms: seconds.saturating_mul(1_000) })
}

/// The message, with a leading space if it is an executor's text that would be taken for a headline.
pub fn encode(status: &Status) -> Cow<'_, str> {
    let text = &status.message;
    match status.reclaim.is_none() && decode(status).is_some() {
        true => format!(" {}", &text[..text.floor_char_boundary(MESSAGE_BYTES_MAX - 1)]).into(),
        false => text.into(),
    }
}
