//! Parses the labels that only jobs have, together with the restart settings.

use proffer_marathon::labels::{
    ARRAY, GANG, GANG_SUCCESS, MAX_FAILURES, PARALLELISM, PRIORITY, REPLACE, RETRIES, REVOCABLE, ROLE,
    TIMEOUT,
};
use proffer_marathon::{Invalid, duration_ms};
use proffer_types::Role;
use proffer_types::text::quoted;

use crate::definition::RestartPolicy;
use crate::{Job, Layout, limits};

/// What the labels and the restart settings ask for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    pub layout: Layout,
    /// The time limit of an attempt.
    pub timeout_ms: Option<u64>,
    /// `None` if nothing is retried, not even a preempted task.
    pub(crate) retries: Option<u32>,
    pub(crate) deadline_ms: Option<u64>,
    /// How long a task on an unreachable agent is waited for, if the job says so; `u64::MAX` for no limit.
    pub(crate) give_up_ms: Option<u64>,
    pub(crate) delay_max_ms: u64,
    pub(crate) parallelism: u32,
    pub(crate) replaces: bool,
    /// Whether the exit of rank 0 ends a gang.
    pub(crate) leader_decides: bool,
    pub(crate) priority: i32,
    pub(crate) max_failures: Option<u32>,
    pub is_revocable: bool,
}

impl Job {
    fn label<T>(
        &self,
        key: &str,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, Invalid> {
        let read = |text: &String| {
            let message = || format!("got {}, expected {expected}", quoted(text));
            parse(&text.trim().to_lowercase())
                .ok_or_else(|| Invalid::rule(format!("/labels/{key}"), message()))
        };
        self.labels.get(key).map(read).transpose()
    }

    /// The role that it asks for.
    pub fn role(&self) -> Result<Option<Role>, Invalid> {
        let parse = |text: &String| {
            Role::new(text.trim())
                .map_err(|error| Invalid::rule(format!("/labels/{ROLE}"), error.to_string()))
        };
        self.labels.get(ROLE).map(parse).transpose()
    }

    pub(crate) fn policy(&self) -> Result<Policy, Invalid> {
        let number = |key, least: u32, most: u32| {
            let parse = |text: &str| text.parse().ok().filter(|number| (least..=most).contains(number));
            self.label(key, &format!("a number from {least} to {most}"), parse)
        };
        let layout = match (number(ARRAY, 1, limits::ARRAY)?, number(GANG, 1, limits::GANG)?) {
            (Some(_), Some(_)) => {
                return Err(Invalid::rule(
                    format!("/labels/{GANG}"),
                    format!("cannot be combined with {ARRAY}"),
                ));
            }
            (Some(size), None) => Layout::Array(size),
            (None, size) => size.map_or(Layout::Single, Layout::Gang),
        };
        for (key, needed) in [(PARALLELISM, ARRAY), (MAX_FAILURES, ARRAY), (GANG_SUCCESS, GANG)] {
            if self.labels.contains_key(key) && !self.labels.contains_key(needed) {
                return Err(Invalid::rule(format!("/labels/{key}"), format!("needs the label {needed}")));
            }
        }
        let is_revocable = self.label(REVOCABLE, "true or false", |text| text.parse().ok())?.unwrap_or(false);
        let restart = &self.run.restart;
        let unlimited = (restart.policy == RestartPolicy::OnFailure).then_some(u32::MAX);
        let is_leader = |text: &str| ["all", "leader"].contains(&text).then_some(text == "leader");
        Ok(Policy {
            layout,
            timeout_ms: self
                .label(TIMEOUT, "a duration such as 1h30m", |it| duration_ms(it).filter(|ms| *ms > 0))?,
            is_revocable,
            max_failures: number(MAX_FAILURES, 1, limits::ARRAY)?,
            priority: self
                .label(PRIORITY, "a number from -1000 to 1000", |it| {
                    it.parse().ok().filter(|it| (-1_000..=1_000).contains(it))
                })?
                .unwrap_or(0),
            // An eviction is the usual end of a revocable task.
            retries: number(RETRIES, 0, 1_000_000)?
                .or(unlimited)
                .or_else(|| (is_revocable || restart.requeue).then_some(0)),
            give_up_ms: restart.give_up_after.as_deref().map(give_up_ms).transpose()?,
            deadline_ms: restart.active_deadline_seconds.map(|seconds| u64::from(seconds) * 1_000),
            delay_max_ms: u64::from(self.run.max_launch_delay) * 1_000,
            parallelism: number(PARALLELISM, 1, limits::ARRAY)?.unwrap_or(u32::MAX).min(limits::OPEN_INDEXES),
            replaces: self.label(REPLACE, "true or false", |text| text.parse().ok())?.unwrap_or(false),
            leader_decides: self.label(GANG_SUCCESS, "all or leader", is_leader)?.unwrap_or(false),
        })
    }
}

fn give_up_ms(text: &str) -> Result<u64, Invalid> {
    let word = text.trim().to_lowercase();
    (word == "never").then_some(u64::MAX).or_else(|| duration_ms(&word)).ok_or_else(|| {
        let message = format!("got {}, expected a duration such as 10m, or never", quoted(text));
        Invalid::rule("/run/restart/giveUpAfter", message)
    })
}
