//! When the results of its parents start a job. With several parents, their successes must be of the same round.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::{Entry, Jobs, Run};

/// A parent with a success that has not started the child yet.
struct Ready<'a> {
    entry: &'a Entry,
    success: &'a Run,
    /// The success that last did.
    consumed: Option<&'a Run>,
}

impl Ready<'_> {
    /// Since when it has had a success for the child.
    fn since_ms(&self) -> Option<u64> {
        let newer = self.entry.history.iter().skip_while(|run| run.id != self.success.id);
        newer
            .take_while(|run| run.failure.is_none() && self.consumed.is_none_or(|it| it.id != run.id))
            .last()?
            .ended_ms
    }

    /// The scheduled time of its success, and the distance to the next one.
    fn slot(&self) -> Option<(u64, u64)> {
        let ([only], Some(time)) = (&self.entry.record.schedules[..], self.success.scheduled_ms) else {
            return None;
        };
        Some((time, only.timetable.as_ref().filter(|_| only.schedule.enabled)?.after(time)? - time))
    }

    /// Whether `other` has missed a round of their common period, and this one's time in the new round is still to come.
    fn is_behind(&self, other: &Self) -> bool {
        let Some(((own, period), (theirs, other_period))) = self.slot().zip(other.slot()) else {
            return false;
        };
        let last = |it: &Self| it.consumed.and_then(|run| run.scheduled_ms);
        let matching = match last(self).zip(last(other)) {
            Some((own_last, their_last)) => own_last + theirs.saturating_sub(their_last),
            None if other
                .entry
                .history
                .iter()
                .any(|run| run.failure.is_some() && run.number + 1 == other.success.number) =>
            {
                theirs
            }
            None => return false,
        };
        // Days differ by an hour when the zone's offset changes.
        let is_same_period = period.abs_diff(other_period) <= period / 8;
        let is_coming = self.entry.active.iter().any(|run| run.scheduled_ms == Some(own + period))
            || self.entry.record.schedules[0].next_ms == Some(own + period);
        is_same_period && matching.abs_diff(own + period) < period / 2 && is_coming && other.has_gap(period)
    }

    /// Whether the time before its success had none.
    fn has_gap(&self, period: u64) -> bool {
        let earlier =
            self.entry.history.iter().filter(|run| run.failure.is_none() && run.number < self.success.number);
        earlier
            .map(|run| run.created_ms)
            .max()
            .is_none_or(|last| last + period * 3 / 2 < self.success.created_ms)
    }
}

impl Jobs {
    /// The id of the parent's newest success, unless a later run has failed or it has started the child already.
    fn fresh_success(&self, child: &Entry, parent: &str) -> Option<Arc<str>> {
        let record = &self.get(parent).filter(|parent| parent.role() == child.role())?.record;
        record.success.clone().filter(|run| child.record.consumed.get(parent) != Some(run))
    }

    /// `None` unless each parent has one.
    pub(crate) fn fresh_successes(&self, entry: &Entry) -> Option<BTreeMap<String, Arc<str>>> {
        let parents = entry.record.definition.job.parents();
        parents.map(|parent| Some((parent.to_owned(), self.fresh_success(entry, parent)?))).collect()
    }

    /// The parents whose next success a job waits for.
    pub(crate) fn awaited<'a>(&'a self, child: &'a Entry) -> Vec<&'a str> {
        let parents = || child.record.definition.job.parents();
        let lacking = Vec::from_iter(parents().filter(|it| self.fresh_success(child, it).is_none()));
        if !lacking.is_empty() {
            return lacking;
        }
        let ready = Vec::from_iter(parents().filter_map(|id| {
            let entry = self.get(id)?;
            let consumed = child.record.consumed.get(id).and_then(|run| entry.run(run)).map(Arc::as_ref);
            Some(Ready { entry, success: entry.run(entry.record.success.as_ref()?)?, consumed })
        }));
        // Only runs from before that time count, or parents that are always busy would hold the child back for ever.
        let complete_ms = ready.iter().filter_map(Ready::since_ms).max();
        let is_outdated =
            |own: &&Ready| {
                own.entry.active.iter().any(|run| {
                    own.success.ended_ms <= Some(run.created_ms) && Some(run.created_ms) < complete_ms
                }) || ready.iter().any(|other| own.is_behind(other))
            };
        ready.iter().filter(is_outdated).map(|it| it.entry.id()).collect()
    }

    /// The runs of the parents that start a job now.
    pub(crate) fn trigger(&self, entry: &Entry) -> Option<BTreeMap<String, Arc<str>>> {
        let is_open = !entry.record.definition.job.dependencies.is_empty()
            && entry.active.is_empty()
            && entry.record.paused.is_none();
        (is_open && self.awaited(entry).is_empty()).then(|| self.fresh_successes(entry))?
    }
}
