//! What users do to pods: the verbs, scaling, uninstalling and reinstalling.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::plan::copies::{Data, Replication};
use crate::plan::format::HookKind;
use crate::plan::installation::{Goal, Pod};
use crate::plan::records::State;
use crate::plan::release::Shape;
use crate::plan::{Error, Installation, PODS_MAX, PodId};

/// An order for one pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Records a new pod.
    Add {
        /// Whether to start it too.
        start: bool,
    },
    /// Starts a stopped pod.
    Start,
    /// Ends its task, and keeps its place.
    Stop,
    /// Gives it a new task in the same place.
    Restart,
    /// Gives it a new place and an empty volume.
    Replace {
        /// Whether to destroy the old volume.
        delete_data: bool,
    },
    /// Makes it the leader of its type.
    Promote,
    /// Removes it.
    Remove {
        /// Whether to destroy its volume.
        delete_data: bool,
        /// Whether to skip the hooks.
        force: bool,
    },
}

impl Installation {
    /// Starts or continues the removal.
    pub fn uninstall(&self, delete_data: bool, now: u64) -> Self {
        let mut next = Self { state: State::Uninstalling, changed_ms: now, ..self.clone() };
        next.pods.values_mut().for_each(Pod::cancel_replacement);
        for pod in next.pods.values_mut() {
            if delete_data {
                pod.doomed.extend(0..=pod.incarnation);
            } else if pod.goal == Goal::Empty && self.state == State::Installed {
                // Its data was to be deleted after a hand-over that will not happen now.
                pod.doomed.remove(&pod.incarnation);
            }
        }
        next.deletes_all = delete_data || (self.deletes_all && self.state == State::Uninstalling);
        next
    }

    /// Applies an order to one pod. `accepts_loss` allows one that may lose acknowledged writes.
    ///
    /// # Errors
    /// There is no such pod, or the order does not apply to it.
    pub fn order(&self, id: &PodId, verb: Verb, accepts_loss: bool, now: u64) -> Result<Self, Error> {
        self.require_installed()?;
        let (name, kind, plan) = (&self.name, &id.kind, &self.release().plan);
        let goal = self.pods.get(id).map_or(Goal::Gone, |pod| pod.goal);
        let is_addable = matches!(verb, Verb::Add { .. }) && self.is_free(id);
        if (goal == Goal::Gone || is_addable) && !plan.pod.contains_key(kind) {
            let kinds = Vec::from_iter(plan.pod.keys().map(String::as_str)).join(", ");
            return Err(Error::Missing(format!("{name} has no pod type {kind:?}; it has {kinds}")));
        }
        let (least, most) = plan.pod.get(kind).map_or((0, 0), |it| (it.min, it.most()));
        let members = self.members(kind).len() as u32;
        let conflict = |why: String| Err(Error::Conflict(why));
        let mut next = Self { changed_ms: now, ..self.clone() };
        match (verb, goal) {
            (Verb::Add { .. }, _) if is_addable && (members >= most || id.index >= PODS_MAX * 100) => {
                let last = PODS_MAX * 100 - 1;
                return conflict(format!(
                    "{name} allows at most {most} {kind} pods, with indexes up to {last}"
                ));
            }
            (Verb::Add { start }, _) if is_addable => {
                next.add(id, if start || goal == Goal::Empty { Goal::Run } else { Goal::Stop });
            }
            (_, Goal::Gone) => return Err(Error::Missing(format!("{name} has no pod {id}; add it first"))),
            (Verb::Remove { .. }, Goal::Run | Goal::Stop) if members <= least && least == most => {
                return conflict(format!(
                    "the number of {kind} pods of {name} is fixed at {least}; to move {id}, use `proffer package pod {name} replace {kind} {}`",
                    id.index
                ));
            }
            (Verb::Remove { .. }, Goal::Run | Goal::Stop) if members <= least => {
                return conflict(format!("{name} needs at least {least} {kind} pods; add another one first"));
            }
            (Verb::Remove { delete_data: true, force: false }, Goal::Remove) if !self.pods[id].emptied => {
                return conflict(format!(
                    "{id} is being removed without a hand-over; add --force to destroy its volume"
                ));
            }
            (Verb::Remove { delete_data, force }, _) => {
                let hands_over = !force
                    && self.has_hook(kind, HookKind::BeforeRemove)
                    && self.replication(kind) != Replication::Leader;
                let is_lossy = !hands_over && goal != Goal::Remove && self.check_discard(id, accepts_loss)?;
                let pod = next.remove(id, force);
                if is_lossy {
                    pod.data = Data::New;
                }
                pod.doomed.remove(&pod.incarnation);
                pod.doomed.extend(delete_data.then_some(pod.incarnation));
            }
            (Verb::Promote, Goal::Empty) if self.is_needed(id) => {
                next.promote(id, accepts_loss).map_err(Error::Conflict)?;
                // It may not know the pods that have to catch up from it.
                next.renew(id);
            }
            (_, Goal::Empty) => {
                return conflict(format!(
                    "{id} is being removed; wait, add it again, or remove it with --force"
                ));
            }
            (_, Goal::Remove) => {
                return conflict(format!("{id} is being removed; wait, or remove it with --force"));
            }
            (Verb::Add { .. }, _) => return conflict(format!("{name} already has the pod {id}")),
            (Verb::Start, Goal::Run) | (Verb::Stop, Goal::Stop) => return Ok(self.clone()),
            (Verb::Restart, Goal::Stop) => return conflict(format!("{id} is stopped; start it instead")),
            (Verb::Start | Verb::Restart | Verb::Stop, _) => {
                let pod = next.renew(id);
                pod.cancel_replacement();
                (pod.notices, pod.warning) = Default::default();
                pod.goal = if verb == Verb::Stop { Goal::Stop } else { Goal::Run };
            }
            (Verb::Promote, _) => next.promote(id, accepts_loss).map_err(Error::Conflict)?,
            (Verb::Replace { delete_data }, _) => next.replace(id, delete_data, accepts_loss)?,
        }
        next.check_hand_overs()?;
        Ok(next)
    }

    /// Whether the other pods may lack writes that only this one has. That is an error unless the user accepts it.
    pub(crate) fn check_discard(&self, id: &PodId, accepts_loss: bool) -> Result<bool, Error> {
        let others = Vec::from_iter(self.peers(id).filter(|(_, pod)| pod.is_member()));
        let (data, has_copy) = (self.pods[id].data, others.iter().any(|(_, pod)| pod.is_safe_copy()));
        let behind = Vec::from_iter(others.iter().filter(|(_, pod)| !pod.is_safe_copy()));
        let is_lossy = match self.replication(&id.kind) {
            Replication::Leader => data.exists() && !has_copy,
            // Each part of the data may be on only some of the pods, so one that is current does not stand in for all.
            Replication::Peers => {
                data != Data::New
                    && (!has_copy || behind.iter().any(|(_, it)| it.data != Data::New || it.started))
            }
            Replication::None => false,
        };
        let has_quorum = self.release().plan.pod.get(&id.kind).is_some_and(|it| it.quorum);
        let has_dependents =
            || self.pods.iter().any(|(it, pod)| it != id && pod.is_member() && pod.data.exists());
        let rival =
            self.peers(id).find(|(_, pod)| pod.data >= Data::Unknown || (pod.runs() && pod.data.exists()));
        let (kind, name) = (&id.kind, &self.name);
        let why = match others.len() {
            0 if is_lossy && let Some((rival, _)) = rival => format!(
                "it is not known whether {id} or {rival} has all writes. Add {rival} again, and promote one of them"
            ),
            0 if is_lossy && has_dependents() => {
                format!(
                    "{id} is the only {kind} pod, and the other pods' data may be useless without its own. Add {kind} pods"
                )
            }
            1.. if is_lossy => {
                let behind = Vec::from_iter(behind.iter().map(|(id, _)| id.to_string())).join(", ");
                format!(
                    "{id} may have writes that no other pod has, because {behind} has not caught up. Start that and wait \
                     until `proffer package show {name}` lists its data as current"
                )
            }
            1 if has_quorum && data != Data::New => {
                format!(
                    "without {id}, the {kind} pods of {name} would never have a majority again. Add a third one"
                )
            }
            _ => return Ok(false),
        };
        if accepts_loss {
            Ok(true)
        } else {
            Err(Error::Conflict(format!("{why}, or add --accept-data-loss")))
        }
    }

    fn promote(&mut self, id: &PodId, accepts_loss: bool) -> Result<(), String> {
        let (pod, kind) = (&self.pods[id], &id.kind);
        let is_current = pod.data.is_current() || self.replication(kind) != Replication::Leader;
        if !self.has_hook(kind, HookKind::Lead) {
            return Err(format!("the {kind} pods of {} have no leader", self.name));
        } else if pod.lost {
            return Err(format!("the volume of {id} is not available; restore it, or promote another pod"));
        } else if pod.goal == Goal::Stop {
            return Err(format!("{id} is stopped; start it first"));
        } else if !is_current && !accepts_loss {
            return Err(format!(
                "{id} may lack acknowledged writes, and the other pods would drop them. Wait until `proffer package \
                 show {}` lists its data as current, or add --accept-data-loss",
                self.name
            ));
        } else if !is_current {
            self.found_on(id);
            return Ok(());
        }
        let Some(leader) = self.leaders.get_mut(kind) else {
            return Err(format!("no {kind} pod has led yet; wait"));
        };
        let former = PodId { kind: kind.clone(), index: leader.index };
        if former != *id && pod.away {
            return Err(format!("the agent of {id} is drained, deactivated or not connected"));
        }
        leader.successor = (former != *id).then_some(id.index);
        Ok(())
    }

    /// Applies the counts that have changed, so that other updates keep the pods that were added or removed by hand.
    pub(crate) fn rescale(&mut self, before: &BTreeMap<String, Shape>) {
        let release = Arc::clone(&self.releases[&self.target]);
        for kind in BTreeSet::from_iter(before.keys().chain(release.shapes.keys())) {
            let count = release.shapes.get(kind).map(|shape| shape.count as usize);
            if count != before.get(kind).map(|shape| shape.count as usize) {
                self.scale(kind, count.unwrap_or(0));
            }
        }
    }

    /// Brings back the pods that the uninstall has ended, so that a lower count removes them with their hand-over.
    pub(crate) fn reinstall(&mut self, before: &BTreeMap<String, Shape>) {
        let release = Arc::clone(&self.releases[&self.target]);
        for (id, pod) in self.pods.clone() {
            self.pods.entry(id.clone()).and_modify(|pod| pod.kept = None);
            if let Some(goal) = pod.kept.filter(|_| pod.has_volume && release.shapes.contains_key(&id.kind)) {
                self.add(&id, if goal == Goal::Empty { Goal::Empty } else { Goal::Run });
            }
        }
        for (kind, shape) in &release.shapes {
            let is_same = before.get(kind).is_some_and(|old| old.count == shape.count);
            let least = if is_same { self.members(kind).len() } else { 0 };
            self.scale(kind, least.max(shape.count as usize));
        }
    }

    fn scale(&mut self, kind: &str, count: usize) {
        let mut members = self.members(kind);
        members.sort_by_key(|id| self.rank(id));
        members.iter().skip(count).for_each(|id| _ = self.remove(id, false));
        let known = self.of_kind(kind).map(|(id, _)| id.index);
        let indexes = BTreeSet::from_iter(known.chain(0..2 * PODS_MAX)).into_iter();
        let mut free = Vec::from_iter(indexes.map(|index| PodId { kind: kind.to_owned(), index }));
        free.retain(|id| self.is_free(id));
        let may_be_current = |id: &PodId| {
            let is_replicated = self.replication(kind) != Replication::None;
            self.pods
                .get(id)
                .is_some_and(|pod| is_replicated && pod.data >= Data::Unknown && !pod.emptied && !pod.lost)
        };
        free.sort_by_key(|id| !may_be_current(id));
        free.iter().take(count.saturating_sub(members.len())).for_each(|id| self.add(id, Goal::Run));
    }

    /// Scaling down keeps the pods that sort first, and otherwise those with the lower index.
    fn rank(&self, id: &PodId) -> Option<impl Ord + use<>> {
        let pod = &self.pods[id];
        let follows = self.leaders.get(&id.kind).is_some_and(|leader| leader.index != id.index);
        let is_by_index = match self.replication(&id.kind) {
            Replication::Leader => false,
            Replication::Peers => self.has_hook(&id.kind, HookKind::BeforeRemove),
            Replication::None => true,
        };
        let data = if pod.lost { Data::New } else { pod.data.min(Data::Founding) };
        (!is_by_index).then_some((Reverse(data), pod.away, pod.goal == Goal::Stop, follows))
    }

    fn members(&self, kind: &str) -> Vec<PodId> {
        self.of_kind(kind).filter(|(_, pod)| pod.is_member()).map(|(id, _)| id.clone()).collect()
    }

    /// Whether the pod can be added. That cancels a removal, unless the system may have forgotten the pod already.
    fn is_free(&self, id: &PodId) -> bool {
        self.pods.get(id).is_none_or(|pod| match pod.goal {
            Goal::Gone | Goal::Empty => true,
            Goal::Remove => !pod.emptied && !self.has_hook(&id.kind, HookKind::AfterRemove),
            Goal::Run | Goal::Stop => false,
        })
    }

    fn add(&mut self, id: &PodId, goal: Goal) {
        let target = self.target;
        // Its volume was spared, because no other one has all writes.
        let is_spared = self.replication(&id.kind) == Replication::Leader && self.lacks_safe_copy(&id.kind);
        let pod = self.renew(id);
        if pod.goal == Goal::Gone {
            if pod.emptied || (pod.doomed.contains(&pod.incarnation) && !(is_spared && pod.data.is_current()))
            {
                pod.reincarnate();
                pod.replaces = None;
            }
            (pod.release, pod.started) = (target, false);
        }
        pod.doomed.remove(&pod.incarnation);
        pod.goal = goal;
    }

    fn remove(&mut self, id: &PodId, force: bool) -> &mut Pod {
        let pod = self.pods.entry(id.clone()).or_default();
        pod.cancel_replacement();
        if force || (!pod.started && pod.data == Data::New) {
            // A pod that never ran has nothing to hand over.
            (pod.goal, pod.started) = (Goal::Remove, false);
        } else if pod.is_member() {
            pod.goal = Goal::Empty;
        }
        pod
    }
}
