//! Lets a synchronous pair continue on either machine, with the masters as its witness.
//!
//! A leader stops waiting only for a follower that is stored as stale, and only one that is stored as current replaces a lost
//! leader. Both are changes of one record, so at most one of them happens.

use std::collections::BTreeSet;

use proffer_cluster::Agent;
use proffer_types::agent::Contact;

use crate::plan::actual::Task;
use crate::plan::copies::{CUT_OFF_FAILOVER_MS, Data};
use crate::plan::format::HookKind;
use crate::plan::leaders::Leader;
use crate::plan::{Installation, PodId, Survey, TaskName, TaskState};

/// How long a leader's agent may restart if the follower reads a shared log, and so stays ready without the leader.
const SHARED_LOG_RESTART_MS: u64 = 20_000;

impl Installation {
    /// Whether a full disk can move a lead.
    pub fn watches_disks(&self) -> bool {
        self.leaders
            .keys()
            .any(|kind| self.fails_over(kind) && self.of_kind(kind).filter(|(_, pod)| pod.runs()).count() > 1)
    }

    /// Whether the target release and those of all pods of the type allow a failover.
    pub(crate) fn fails_over(&self, kind: &str) -> bool {
        let own = self.of_kind(kind).filter(|(_, pod)| pod.runs()).map(|(_, pod)| pod.release);
        [self.target]
            .into_iter()
            .chain(own)
            .all(|it| self.releases[&it].shapes.get(kind).is_some_and(|it| it.failover))
    }
}

impl<'a> Survey<'a> {
    /// Whether the task's machine may be down.
    pub(crate) fn is_silent(&self, task: &Task) -> bool {
        task.state == TaskState::Unreachable
            || self.actual.cluster.agent(task.agent).is_some_and(|it| it.is_silent())
    }

    /// Whether another pod may lead although this task has not ended.
    pub(crate) fn is_lost(&self, name: &TaskName) -> bool {
        let agent = self.actual.tasks.get(name).and_then(|task| self.actual.cluster.agent(task.agent));
        let is_abandoned = || self.abandoned_at(name).is_some_and(|at_ms| at_ms <= self.now);
        let is_missing = |it: &Agent| it.unreachable || it.contact == Contact::Missing;
        agent.is_some_and(|it| (is_missing(it) && !self.is_followed(name)) || is_abandoned())
            && self.installation.fails_over(&name.pod.kind)
    }

    /// Whether a follower shows that this leader still serves. Replacing it would cut off the clients on its machine, which learn
    /// of no successor without their agent. A planned move waits too, or it would lose asynchronous commits.
    pub(crate) fn is_followed(&self, name: &TaskName) -> bool {
        let installation = self.installation;
        let stays = |it: &Leader| it.confirmed && it.task == name.to_string();
        installation.leaders.get(&name.pod.kind).is_some_and(stays)
            // Clients no longer find a task that is being killed.
            && !self.actual.shutdowns.contains(name)
            && self.actual.tasks.get(name).is_some_and(|it| !it.kill_sent && it.state != TaskState::Killing)
            && installation.peers(&name.pod).any(|(id, pod)| {
                pod.data.is_current()
                    && self.ready(id).is_some()
                    && installation.definition(id).0.ready_while_following
            })
    }

    /// The silent follower that this leader waits for, if no order to continue alone can reach it.
    pub(crate) fn stranded_by(&self, id: &PodId) -> Option<&'a PodId> {
        let (installation, (name, task)) = (self.installation, self.task(id)?);
        let leader = installation
            .leaders
            .get(&id.kind)
            .filter(|it| it.task == name.to_string() && self.is_away(task))?;
        let mut awaited =
            installation.of_kind(&id.kind).map(|(it, _)| it).filter(|it| leader.awaited.contains(&it.index));
        awaited.find(|it| self.task(it).is_some_and(|(_, task)| self.is_silent(task)))
    }

    /// When a leader counts as lost although its agent is not silent: it has announced a restart, as it also does when its machine
    /// shuts down, or the other nodes cannot reach its machine.
    pub(crate) fn abandoned_at(&self, name: &TaskName) -> Option<u64> {
        let (installation, kind) = (self.installation, &name.pod.kind);
        let agent = self.actual.tasks.get(name)?.agent;
        let is_restarting =
            self.actual.cluster.agent(agent).filter(|it| it.is_restarting() || it.isolated)?.is_restarting();
        installation
            .leaders
            .get(kind)
            .filter(|it| it.index == name.pod.index && installation.fails_over(kind))?;
        let followers = installation.peers(&name.pod).filter(|(_, pod)| pod.data.is_current());
        let times = followers.filter_map(|(id, _)| match self.task(id)? {
            (_, task) if !is_restarting && self.actual.cluster.agent(task.agent)?.isolated => None,
            (_, task) if is_restarting && installation.has_shared_log(kind) && !self.is_away(task) => {
                Some(self.actual.away_since_ms.get(&agent)? + SHARED_LOG_RESTART_MS)
            }
            (_, task) => Some(task.unready_since_ms? + CUT_OFF_FAILOVER_MS),
        });
        times.min()
    }

    /// Whether an absent follower stays current. Its leader has failed or fences itself, and may have to be replaced.
    pub(crate) fn may_need_follower(&self, kind: &str) -> bool {
        self.installation.fails_over(kind)
            && self.installation.leaders.get(kind).is_some_and(|leader| !leader.stopped)
            && self
                .leader(kind)
                .is_none_or(|(name, _)| self.is_away(&self.actual.tasks[name]) || self.is_given_up(name))
    }

    /// Whether a leader was replaced while it could not be reached. Its follower then has the only copy.
    pub(crate) fn is_given_up(&self, leader: &TaskName) -> bool {
        self.installation.fails_over(&leader.pod.kind)
            && self.installation.pods.get(&leader.pod).is_some_and(|pod| !pod.data.exists())
    }

    /// The running leader, if `wait_for` tells it whom to wait for.
    fn directed_leader(&self, kind: &str) -> Option<&'a TaskName> {
        let (installation, (task, confirmed)) = (self.installation, self.leader(kind)?);
        self.electable(&task.pod).filter(|own| confirmed && *own == task)?;
        let (definition, shape) = installation.definition(&task.pod);
        definition.hook(HookKind::WaitFor)?;
        (shape.failover || installation.leaders[kind].revision.is_some()).then_some(task)
    }

    /// Decides which followers each leader has to wait for.
    pub(crate) fn awaited_followers(&self, next: &mut Installation) {
        let installation = self.installation;
        for (kind, leader) in &mut next.leaders {
            let Some(TaskName { pod: id, .. }) = self.directed_leader(kind) else { continue };
            let may_follow = |id: &PodId| {
                self.ready(id).is_some_and(|task| !self.is_away(&self.actual.tasks[task]))
                    && !self.yields_for_room(id)
                    && !self.has_double(id)
            };
            let peers = installation.peers(id).filter(|(_, pod)| pod.is_member() || pod.runs());
            let (awaited, released): (Vec<_>, Vec<_>) = peers.partition(|(other, pod)| {
                pod.data.is_current() || may_follow(other) || !installation.definition(id).1.failover
            });
            let awaited = BTreeSet::from_iter(awaited.into_iter().map(|(other, _)| other.index));
            // After a restore of the masters, this leader may have been deposed.
            let is_allowed =
                installation.pods[id].data.is_current() || (released.is_empty() && !awaited.is_empty());
            if is_allowed && (leader.revision.is_none() || awaited != leader.awaited) {
                next.last_epoch += 1;
                (leader.awaited, leader.revision) =
                    (awaited, Some(u64::from(next.generation) << 32 | next.last_epoch));
            }
        }
    }

    /// The leader, if it has yet to confirm whom it waits for.
    pub(crate) fn outdated_leader(&self, kind: &str) -> Option<&'a TaskName> {
        self.installation.leaders.get(kind)?.revision?;
        self.directed_leader(kind).filter(|task| !self.is_done(&task.pod, HookKind::WaitFor, Some(task)))
    }

    /// Whether the leader waits for this follower, and no earlier order can change that.
    pub(crate) fn is_awaited(&self, id: &PodId) -> bool {
        self.directed_leader(&id.kind).is_none()
            || (self.installation.leaders[&id.kind].awaited.contains(&id.index)
                && self.outdated_leader(&id.kind).is_none())
    }

    /// Whether this pod may have replaced the running leader since the masters' backup. Following it disproves that.
    pub(crate) fn may_have_taken_over(&self, id: &PodId) -> bool {
        let pod = &self.installation.pods[id];
        pod.data == Data::Unknown
            && (pod.is_member() || pod.runs())
            && self.installation.has_hook(&id.kind, HookKind::WaitFor)
            && self.leader(&id.kind).is_some_and(|(task, _)| task.pod != *id)
            && self.installation.fails_over(&id.kind)
            && !self.is_done(id, HookKind::Follows, self.ready(id))
    }
}
