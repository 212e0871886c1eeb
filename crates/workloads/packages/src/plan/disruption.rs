//! When a drain, a move or an update may stop a pod.
//!
//! A stop is stored as a new epoch, in which the pod is not proven. That keeps its peers running, also after a failover.

use proffer_cluster::{Agent, DrainStage};

use crate::plan::copies::{Data, Replication};
use crate::plan::installation::{Goal, Pod};
use crate::plan::place::Placer;
use crate::plan::records::State;
use crate::plan::{AgentState, Installation, PodId, Survey};

impl<'a> Survey<'a> {
    pub(crate) fn is_moving(&self, id: &PodId) -> bool {
        self.volume(id).is_some_and(|volume| volume.moving)
    }

    /// Whether a drain or a move wants the pod's task to end.
    pub(crate) fn must_vacate(&self, id: &PodId) -> bool {
        self.agent(id).is_some_and(|agent| agent.state() == AgentState::Draining) || self.is_moving(id)
    }

    /// The other pods of the type that have taken part in the system.
    fn partners(&self, id: &'a PodId) -> impl Iterator<Item = (&'a PodId, &'a Pod)> {
        let is_replicated = self.installation.replication(&id.kind) != Replication::None;
        self.installation
            .peers(id)
            .filter(move |(_, pod)| is_replicated && pod.is_member() && pod.data != Data::New)
    }

    /// Whether the pod is known to serve with all writes.
    pub(crate) fn is_reliable(&self, id: &PodId) -> bool {
        self.is_good(id)
            && self.installation.pods[id].data.is_current()
            && self.task(id).is_some_and(|(_, task)| !self.is_away(task) && !self.is_silent(task))
    }

    /// Whether commits wait while a follower is absent.
    pub(crate) fn needs_all(&self, id: &PodId) -> bool {
        let installation = self.installation;
        installation.definition(id).0.synchronous
            && !installation.fails_over(&id.kind)
            && !installation.has_shared_log(&id.kind)
    }

    /// Whether the system serves with `left` of the type's pods.
    fn serves_with(&self, id: &'a PodId, left: usize) -> bool {
        match self.installation.replication(&id.kind) {
            Replication::None => false,
            Replication::Leader => left > 0 && !self.needs_all(id),
            Replication::Peers if self.installation.definition(id).0.quorum => {
                left * 2 > self.partners(id).count() + 1
            }
            Replication::Peers => left > 1,
        }
    }

    /// A pod of another type that may depend on this one, because it does not know where a peer has moved.
    fn uninformed(&self, id: &PodId) -> Option<&'a PodId> {
        let installation = self.installation;
        let is_outdated = |id: &PodId| {
            let rendered = self.render(id, installation.pods[id].release).ok();
            self.task(id).zip(rendered).is_some_and(|((task, _), now)| !self.is_up_to_date(task, &now))
        };
        // Restarts are in order, and would wait for this pod.
        if is_outdated(id) || installation.pods[id].release != installation.target {
            return None;
        }
        installation
            .present()
            .map(|(other, _)| other)
            .find(|it| it.kind != id.kind && !self.must_vacate(it) && is_outdated(it))
    }

    /// `Ok` if the pod has to stop now, and otherwise what that waits for. `None` if it does not have to stop.
    pub(crate) fn eviction(&self, id: &'a PodId) -> Option<Result<(), String>> {
        let (installation, agent) = (self.installation, self.agent(id)?);
        self.task(id).filter(|(_, task)| self.must_vacate(id) && !self.is_away(task))?;
        let is_last = agent.is_drained_to(DrainStage::Packages);
        if self.volume(id).is_none() && (!is_last || Placer::new(self).could_leave(id, agent.id)) {
            return None;
        }
        let (pod, is_moving) = (&installation.pods[id], self.is_moving(id));
        let cause = if is_moving {
            "the move of its volume".to_owned()
        } else {
            format!("the drain of {}", agent.host)
        };
        let waits = |what: String| Some(Err(format!("{cause} waits for {what}")));
        let has_leader = installation.replication(&id.kind) == Replication::Leader;
        let leads = has_leader && installation.leader_index(&id.kind) == Some(id.index);
        let is_due = is_moving || agent.overdue;
        // A follower with all writes is not ready between two leaders, and is about to be needed.
        let is_idle = self.ready(id).is_none() && is_due && (!has_leader || leads);
        // Followers cannot catch up from a leader that cannot write, so the move must not wait for them.
        let is_stuck = is_moving && leads && self.is_full(id) && !self.yields_for_room(id);
        if is_idle || is_stuck || (has_leader && !leads && !pod.data.is_current()) {
            return Some(Ok(()));
        } else if pod.goal == Goal::Empty || pod.replacing {
            return waits("its hand-over".into());
        }
        let stays = |other: &&PodId| !agent.draining || self.agent(other).is_none_or(|it| it.id != agent.id);
        let staying = Vec::from_iter(self.partners(id).map(|(other, _)| other).filter(stays));
        if let Some(other) = staying.iter().find(|other| !self.is_reliable(other)) {
            return waits(format!("{other} to be ready and current"));
        } else if has_leader && !staying.is_empty() && (leads || !self.is_led(&id.kind)) {
            return waits(format!("another {} pod to take the lead", id.kind));
        } else if let Some(other) = self.uninformed(id).filter(|_| !staying.is_empty()) {
            return waits(format!("{other} to restart with the present addresses"));
        } else if !is_due && !self.serves_with(id, staying.len()) {
            // A replica that is still joining elsewhere may yet take over.
            let is_alone = installation.replication(&id.kind) == Replication::None
                || !installation.peers(id).any(|(other, pod)| pod.is_member() && stays(&other));
            if !(is_alone && is_last) {
                let others = if is_alone { " or for the other tasks to leave" } else { "" };
                return waits(format!(
                    "its deadline{others}, because {} may not serve without this pod",
                    installation.name
                ));
            }
        }
        let stopping = self.all_tasks().find(|(name, task)| {
            self.task(&name.pod).is_none_or(|(own, _)| own != *name) && !self.is_away(task)
        });
        stopping.map_or(Some(Ok(())), |(name, _)| waits(format!("{} to stop", name.pod)))
    }

    /// Stops one pod. Later phases go first, because they may need the earlier ones to shut down cleanly, and leaders last.
    pub(crate) fn evictions(&self, next: &mut Installation) {
        let installation = self.installation;
        let due = installation.present().map(|(id, _)| id).filter(|id| self.eviction(id) == Some(Ok(())));
        let first = due.max_by_key(|id| {
            let phase = installation.release().plan.phases().position(|(kind, _)| kind == id.kind);
            (phase, installation.leader_index(&id.kind) != Some(id.index))
        });
        if let Some(id) = first.filter(|_| installation.state == State::Installed) {
            next.renew(id);
        }
    }

    /// Names a restarting agent with tasks. They learn of no new address until it is back, so a planned move would cut them off.
    pub(crate) fn outdated_clients(&self) -> Option<String> {
        let has_tasks = |it: &Agent| !(it.draining || (it.lent.is_empty() && it.reserved.is_empty()));
        let host = &self.actual.cluster.agents().find(|it| it.is_restarting() && has_tasks(it))?.host;
        Some(format!("clients on {host} learn no new address until its stopped agent is back or unreachable"))
    }

    /// Why an update leaves this serving pod running, although it is its turn.
    pub(crate) fn why_not_updated(&self, id: &'a PodId) -> Option<String> {
        let installation = self.installation;
        if !self.is_good(id) || installation.forced == Some(installation.target) {
            return None;
        }
        let is_tolerant = installation.replication(&id.kind) == Replication::Peers
            && installation.pods[id].release != installation.target
            && self.serves_with(id, self.partners(id).count());
        let stopped = self.partners(id).find(|(_, pod)| is_tolerant && pod.goal == Goal::Stop);
        let why = self.obstacle(id).or_else(|| Some(format!("{} is stopped", stopped?.0)));
        // The follower's restart would pass for the loss of that leader.
        let why = why.or_else(|| {
            let task =
                &self.actual.tasks[self.leader(&id.kind).filter(|_| installation.fails_over(&id.kind))?.0];
            self.is_away(task)
                .then(|| format!("the leader's agent on {} is away", self.actual.cluster.host(task.agent)))
        });
        // In a named network, each task has another address.
        let why = why.or_else(|| installation.network.as_ref().and_then(|_| self.outdated_clients()))?;
        Some(format!("its update waits, because {why}; `upgrade --force` stops it regardless"))
    }
}
