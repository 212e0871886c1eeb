//! The facts that follow from what the cluster reports.

use std::collections::BTreeSet;

use proffer_types::AgentId;

use crate::plan::format::HookKind;
use crate::plan::installation::{Goal, Place, Pod};
use crate::plan::place::Placer;
use crate::plan::records::State;
use crate::plan::{AgentState, Installation, PodId, Survey, TaskState, VolumeState};

/// A pod without a volume leaves an agent that has been away this long.
pub(crate) const AWAY_MS: u64 = 60_000;
/// Each round takes at least one pod to its next state, and few can follow without an action in the cluster.
const ROUNDS_MAX: usize = 64;

impl Survey<'_> {
    /// The installation with all facts that follow; `None` once nothing is left of it. Store it before acting on it.
    pub fn settle(&self) -> Option<Installation> {
        let mut next = self.round();
        let mut is_changing = next != *self.installation;
        for _ in 0..ROUNDS_MAX {
            if !is_changing {
                break;
            }
            let after = Survey::new(&next, self.actual, self.now).round();
            (is_changing, next) = (after != next, after);
        }
        (!next.is_uninstalled() || !next.pods.is_empty()).then_some(next)
    }

    /// Each part reads the surveyed installation, so the round ends with the first one that changes it.
    fn round(&self) -> Installation {
        let mut next = self.installation.clone();
        // What the volumes contain comes first, because removals and leaders depend on it.
        let contents = [
            Self::recovery,
            Self::volumes,
            Self::planned_stops,
            Self::lapses,
            Self::awaited_followers,
            Self::catch_ups,
        ];
        let pods = [
            Self::removals,
            Self::replacements,
            Self::places,
            Self::origins,
            Self::leaders,
            Self::progress,
            Self::upkeep,
            Self::evictions,
            Self::rollbacks,
            Self::turns,
        ];
        for part in contents.into_iter().chain(pods).chain([Self::releases as fn(&Self, &mut Installation)]) {
            part(self, &mut next);
            if next != *self.installation {
                break;
            }
        }
        next
    }

    fn removals(&self, next: &mut Installation) {
        let (installation, volumes) = (self.installation, &self.actual.cluster.volumes);
        for (id, pod) in &mut next.pods {
            let has_ended = self.tasks(id).is_empty();
            match pod.goal {
                Goal::Gone => {}
                _ if installation.state != State::Installed && !has_ended => {}
                goal if installation.state != State::Installed => {
                    (pod.goal, pod.kept) = (Goal::Gone, Some(goal).filter(|goal| *goal != Goal::Remove));
                }
                Goal::Empty if installation.is_needed(id) || installation.must_pass_lead(id) => {}
                Goal::Empty if pod.place.is_none() && pod.replaces.is_none() && !pod.has_volume => {
                    pod.goal = Goal::Remove;
                }
                Goal::Empty if self.is_done(id, HookKind::BeforeRemove, self.task(id).map(|it| it.0)) => {
                    pod.emptied = self.command(id, HookKind::BeforeRemove) != Ok(None);
                    pod.goal = Goal::Remove;
                }
                Goal::Remove if has_ended => {
                    let is_last = installation.of_kind(&id.kind).all(|(_, other)| other.goal != Goal::Run);
                    if !pod.started || is_last || self.is_done(id, HookKind::AfterRemove, self.heir(id)) {
                        pod.goal = Goal::Gone;
                    }
                }
                _ => {}
            }
            pod.doomed.retain(|incarnation| volumes.contains_key(&installation.claim(id, *incarnation)));
            if installation.state != State::Installed && !self.may_destroy(&id.kind) {
                pod.doomed.clear();
            }
            if pod.goal == Goal::Gone && self.volume(id).is_none() {
                pod.forget_volume();
                (pod.place, pod.kept) = (None, None);
            }
        }
        next.pods.retain(|id, pod| pod.goal != Goal::Gone || self.volumes_of(id, pod).next().is_some());
        if next.state == State::Uninstalling
            && next.pods.values().all(|pod| pod.goal == Goal::Gone && pod.doomed.is_empty())
            && self.all_tasks().next().is_none()
            && self.reservations().next().is_none()
        {
            (next.state, next.stable, next.previous) = (State::Uninstalled, None, None);
        }
    }

    /// A volume that the user has given up may turn out to be the last one with all writes.
    pub(crate) fn may_destroy(&self, kind: &str) -> bool {
        let installation = self.installation;
        installation.deletes_all
            || !(installation.lacks_safe_copy(kind) || installation.awaits_switchover(kind))
    }

    /// Records the reservations and volumes that the masters have made, and gives up places that are lost.
    fn places(&self, next: &mut Installation) {
        let installed = self.installation.state == State::Installed;
        for (id, old) in
            self.installation.pods.iter().filter(|(_, pod)| installed && (pod.runs() || pod.is_member()))
        {
            let (holder, want, cluster) =
                (super::holder(&self.claim(id)), self.want(id), &self.actual.cluster);
            let volume =
                self.volume(id).filter(|it| want.disk_bytes > 0 && it.state != VolumeState::Destroying);
            let reserved = || cluster.agents().find(|it| it.reserved.contains_key(&holder)).map(|it| it.id);
            // The volume decides, because it may have been restored on another agent.
            let home =
                volume.map(|it| it.agent).or_else(|| old.place.as_ref().map(|it| it.agent)).or_else(reserved);
            let Some(home) = home else { continue };
            if self.must_leave(id, old, home) {
                next.renew(id).reincarnate();
                continue;
            }
            if old.place.as_ref().is_some_and(|place| place.agent != home) {
                next.renew(id).place = None;
            }
            let pod = next.pods.entry(id.clone()).or_default();
            pod.has_volume |= volume.is_some();
            let place = pod.place.get_or_insert_with(|| Place { agent: home, ..Place::default() });
            let Some(agent) = cluster.agent(home) else { continue };
            place.address.clone_from(&agent.address);
            place.domain = self.installation.failure_domain(agent);
            if pod.first_domain.is_empty()
                || (!old.has_volume && old.replaces.as_ref().is_none_or(|it| it.agent != home))
            {
                pod.first_domain.clone_from(&place.domain);
            }
            let held = agent.reserved.get(&holder).map(|it| it.ports().clone()).unwrap_or_default();
            let available = held.union(agent.unreserved().ports());
            let is_available =
                |port: u16| available.iter().any(|(first, last)| (first..=last).contains(&port.into()));
            // Peers know the ports of a pod that has started, so it waits for those.
            place
                .ports
                .retain(|name, port| want.ports.contains(&name) && (old.started || is_available(*port)));
            let assigned = BTreeSet::from_iter(place.ports.values().copied());
            let spare =
                held.values().filter_map(|port| u16::try_from(port).ok()).filter(|it| !assigned.contains(it));
            let names = Vec::from_iter(want.ports.iter().filter(|name| !place.ports.contains_key(**name)));
            place.ports.extend(names.into_iter().map(|name| (*name).clone()).zip(spare));
            if self.installation.definition(id).0.keep_ports && place.ports.len() == want.ports.len() {
                let ports = BTreeSet::from_iter(place.ports.values().copied());
                let former =
                    next.ports.insert(id.clone(), ports.clone()).filter(|it| it.len() == ports.len());
                let taken = former.and_then(|former| former.difference(&ports).next().copied());
                pod.notify(taken.map(|port| {
                    format!("its ports have changed, because {port} is not free on {}", agent.host)
                }));
            }
        }
    }

    pub(crate) fn wants_to_leave(&self, id: &PodId, pod: &Pod, home: AgentId) -> bool {
        let is_bound = self.want(id).disk_bytes > 0 && (pod.has_volume || self.volume(id).is_some());
        let Some(agent) = self.actual.cluster.agent(home) else {
            let is_last_copy = pod.data.exists()
                && self.installation.lacks_safe_copy(&id.kind)
                && self.installation.peers(id).any(|(_, other)| other.is_member());
            return !is_bound || (self.installation.definition(id).0.auto_replace && !is_last_copy);
        };
        let is_lost = self.actual.away_since_ms.get(&home).is_some_and(|since| since + AWAY_MS <= self.now);
        let is_closed = agent.state() == AgentState::Closed || agent.problem.is_some();
        let is_shut_out = is_closed && pod.runs() && self.tasks(id).is_empty();
        !is_bound && (is_lost || is_shut_out || agent.state() == AgentState::Draining)
    }

    fn must_leave(&self, id: &PodId, pod: &Pod, home: AgentId) -> bool {
        self.wants_to_leave(id, pod, home)
            && (self.actual.cluster.agent(home).is_none() || Placer::new(self).choose(id).is_ok())
    }

    fn progress(&self, next: &mut Installation) {
        for (id, pod) in next.pods.iter_mut().filter(|(_, pod)| pod.runs()) {
            if let Some(task) = self.ready(id).filter(|_| !pod.proven) {
                pod.proven = self.is_done(id, HookKind::AfterReady, Some(task));
                pod.on_trial.take_if(|_| pod.proven);
                pod.ready_warning =
                    self.hook(id, HookKind::AfterReady, task).1.and_then(|it| it.warning.clone());
            }
            let image = &self.installation.definition(id).1.image;
            match self.task(id).map(|(_, task)| &task.state) {
                Some(TaskState::Running { image: Some(digest), .. })
                    if !image.contains('@') && !image.contains(":/") =>
                {
                    next.digests.entry(image.clone()).or_insert_with(|| digest.clone());
                }
                _ => {}
            }
        }
        // The tag may have moved to an image that reads the data differently, so only a deleted image is given up.
        for (id, _) in self.installation.present().filter(|(id, _)| self.tasks(id).is_empty()) {
            let image = &self.installation.definition(id).1.image;
            let runs_it = |(other, _): (&PodId, &Pod)| {
                self.task(other).is_some() && self.installation.definition(other).1.image == *image
            };
            if self.crash(id).is_some_and(|it| {
                it.image_failed && it.failures.message.contains(proffer_cluster::IMAGE_NOT_FOUND)
            }) && !self.installation.present().any(runs_it)
            {
                next.digests.remove(image);
            }
        }
    }

    fn turns(&self, next: &mut Installation) {
        if next.state != State::Installed {
            return;
        }
        let (turn, target) = (self.turn(), next.target);
        for (id, restart) in &turn.go {
            if *restart {
                let has_served = self.is_good(id) || next.pods[*id].on_trial.is_some();
                next.renew(id).on_trial = has_served.then_some(target);
            }
            next.pods.entry(PodId::clone(id)).and_modify(|pod| pod.release = target);
        }
        for id in turn.start {
            next.pods.entry(id.clone()).and_modify(|pod| (pod.release, pod.started) = (target, true));
        }
        if turn.blocker.is_none() && turn.go.is_empty() && next.stable != Some(target) {
            next.previous = next.stable.replace(target);
        }
    }

    /// Drops the releases that nothing runs and no rollback needs.
    fn releases(&self, next: &mut Installation) {
        let used = self.installation.present().map(|(_, pod)| pod.release);
        let used = BTreeSet::from_iter(used.chain([next.target]).chain(next.stable).chain(next.previous));
        next.releases.retain(|number, _| used.contains(number));
        let images =
            BTreeSet::from_iter(next.releases.values().flat_map(|it| it.shapes.values()).map(|it| &it.image));
        next.digests.retain(|image, _| images.contains(image));
    }
}
