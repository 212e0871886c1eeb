//! The manifests of `proffer apply`. A set's revision deploys its projects in turn, then its services and its jobs.
//!
//! Each project has its own revision, which is accepted together with the set's and waits for its turn.

use std::collections::{BTreeMap, BTreeSet};

use proffer_jobs::{Job, Schedule};
use proffer_marathon::{PathId, Spec, Version, labels};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::plan::fail;
use crate::{Action, Fact, Observed, Revision, Work};

/// What the revision of a set has besides that of a project.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Set {
    /// `None` for files that were applied without a name.
    pub name: Option<String>,
    /// Those of its members.
    pub roles: BTreeSet<String>,
    /// Whether each stage must work before the next begins.
    pub waits: bool,
    pub prunes: bool,
    /// In order, each with the id of its revision once that is accepted.
    pub projects: Vec<(PathId, u64)>,
    /// Documents in Marathon's JSON. These and the jobs are dropped once the revision has ended.
    pub services: Vec<Value>,
    /// Parents first.
    pub jobs: Vec<(Job, Vec<Schedule>)>,
    /// The departed services whose ports a project takes, each with the stage of that project which removes it.
    pub handovers: BTreeMap<PathId, usize>,
    /// The version of the tree when it was accepted.
    pub basis: Version,
}

impl Set {
    /// Whether its files speak for `role`. Teams may choose the same name for their sets.
    pub fn covers(&self, role: &str) -> bool {
        const DEFAULTS: [&str; 2] = ["services", "jobs"];
        self.roles.contains(role)
            || (DEFAULTS.contains(&role) && DEFAULTS.iter().any(|it| self.roles.contains(*it)))
    }

    /// Whether it has all that `earlier` should have, so that the rest of that one is unwanted.
    pub(crate) fn replaces(&self, earlier: &Self) -> bool {
        self.prunes && self.name == earlier.name && earlier.roles.iter().any(|it| self.covers(it))
    }

    /// Whether a project that has left its files has yet to create members, which nothing would prune.
    pub(crate) fn disowns(&self, project: &Revision) -> bool {
        let is_member =
            |it: &Spec| it.labels().get(labels::SET) == self.name.as_ref() && self.covers(it.role());
        self.prunes && project.pending().any(is_member)
    }

    /// Whether one of its projects is deployed, and whether it works. The error says why it never will.
    fn progress(&self, group: &PathId, observed: &Observed<'_>) -> Result<Progress, String> {
        let own =
            observed.projects.get(group).filter(|it| self.projects.contains(&(group.clone(), it.status.id)));
        let own = own.ok_or_else(|| format!("the project {group} was added again or removed meanwhile"))?;
        if let Some(why) = own.status.error.as_ref().or(own.status.prune_error.as_ref()) {
            return Err(format!("{group}: {why}"));
        }
        match &own.watch {
            _ if own.status.is_active() => Ok(Progress::Deploying),
            _ if own.has_worked && own.status.to_prune.is_empty() => Ok(Progress::Works),
            Some(watch) if awaits_promotion(watch.services.keys(), observed) => Ok(Progress::AwaitsPromotion),
            Some(_) => Ok(Progress::Deployed),
            None => Err(format!("a service of {group} was changed, reverted or removed meanwhile")),
        }
    }

    pub(crate) fn await_project(&self, group: &PathId, observed: &Observed<'_>) -> Option<Action> {
        let needed = if self.waits { Progress::AwaitsPromotion } else { Progress::Deployed };
        match self.progress(group, observed) {
            Ok(progress) => (progress >= needed).then_some(Action::Record(Fact::Complete)),
            Err(why) => Some(fail(why)),
        }
    }

    pub(crate) fn projects_work(&self, observed: &Observed<'_>) -> Result<bool, String> {
        let mut all = self.projects.iter().map(|(group, _)| self.progress(group, observed));
        all.try_fold(true, |all, it| Ok(it? == Progress::Works && all))
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    Deploying,
    /// Its last deployment has started.
    Deployed,
    /// Only a person can continue it, so the rest of the set does not wait. Pruning does.
    AwaitsPromotion,
    Works,
}

pub(crate) fn awaits_promotion<'a>(
    mut ids: impl Iterator<Item = &'a PathId>,
    observed: &Observed<'_>,
) -> bool {
    let Observed { desired, actual, now, .. } = *observed;
    let mut seen = BTreeSet::new();
    ids.any(|id| {
        desired.deployment_of(id).is_some_and(|it| seen.insert(&it.id))
            && desired.awaits_promotion(id, actual, now)
    })
}

/// Lets the project `group` begin once its set has reached it.
pub(crate) fn await_turn(group: &PathId, set: Option<&Revision>) -> Option<Action> {
    let Some(stage) = set.and_then(Revision::stage) else {
        let why = set.and_then(|it| it.status.error.as_deref()).unwrap_or("its record is gone");
        // The set's author may work in other roles, which the project's readers do not see.
        let is_one_team = set.and_then(|it| it.set.as_ref()).is_some_and(|it| it.roles.len() == 1);
        let cause = if is_one_team { format!(": {why}") } else { String::new() };
        return Some(fail(format!("its `proffer apply` has ended before this project{cause}")));
    };
    matches!(&stage.work, Work::Project(own) if own == group).then_some(Action::Record(Fact::Opened))
}

/// The services of a set that the current stage of its project replaces. A write to one of them ends the set, and spares it.
pub(crate) fn handed_over<'a>(
    group: &PathId,
    project: &Revision,
    observed: &Observed<'a>,
) -> Vec<&'a PathId> {
    let own = (group.clone(), project.status.id);
    let of = |revision: &'a Revision| {
        let (set, stage) =
            (revision.set.as_ref().filter(|it| it.projects.contains(&own))?, revision.stage()?);
        let is_due = |id: &&PathId| set.handovers.get(*id) == Some(&project.status.done);
        matches!(&stage.work, Work::Project(it) if it == group)
            .then(|| Vec::from_iter(stage.remove.iter().filter(is_due)))
    };
    observed.projects.all().filter_map(|(_, it)| of(it)).flatten().collect()
}

/// Orders jobs so that each follows its parents. Those in a cycle come last.
pub fn parents_first(mut open: BTreeMap<String, Vec<String>>) -> Vec<String> {
    let mut order = Vec::new();
    loop {
        let ready = open.iter().filter(|(_, parents)| !parents.iter().any(|it| open.contains_key(it)));
        let ready = Vec::from_iter(ready.map(|(id, _)| id.clone()));
        if ready.is_empty() {
            return order.into_iter().chain(open.into_keys()).collect();
        }
        ready.iter().for_each(|id| drop(open.remove(id)));
        order.extend(ready);
    }
}

/// A minimal part of `candidates` whose removal makes room. It is empty if removing all makes none.
pub fn obstacles(candidates: &[PathId], fits_without: impl Fn(&BTreeSet<&PathId>) -> bool) -> Vec<PathId> {
    let mut removed = BTreeSet::from_iter(candidates);
    if candidates.is_empty() || fits_without(&BTreeSet::new()) || !fits_without(&removed) {
        return Vec::new();
    }
    // Each trial costs a pass over all services, so it tries to keep many at once.
    let mut parts = vec![candidates];
    while let Some(part) = parts.pop() {
        let fewer = &removed - &BTreeSet::from_iter(part);
        if fits_without(&fewer) {
            removed = fewer;
        } else if part.len() > 1 {
            parts.extend(<[_; 2]>::from(part.split_at(part.len() / 2)));
        }
    }
    removed.into_iter().cloned().collect()
}
