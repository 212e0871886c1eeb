//! Planned moves of the lead. The successor is checked before the leader stops, and again before it is promoted.

use crate::plan::format::HookKind;
use crate::plan::{Installation, PodId, Survey, TaskName, TaskState};

/// The first failure may be that of the connection to the agent.
const ATTEMPTS: u32 = 2;
/// With `failover`. These take 15 s, in which the leader's agent can report a full disk as the cause.
const FAILOVER_ATTEMPTS: u32 = 7;

impl Installation {
    /// Whether the leader has left, and its follower has yet to show that it has the last writes.
    pub(crate) fn awaits_switchover(&self, kind: &str) -> bool {
        let stopped = self.leaders.get(kind).filter(|leader| leader.stopped && !self.has_shared_log(kind));
        stopped.is_some_and(|leader| {
            self.of_kind(kind).any(|(_, pod)| pod.is_safe_copy())
                && !self.of_kind(kind).any(|(id, pod)| id.index == leader.index && pod.is_safe_copy())
        })
    }
}

impl<'a> Survey<'a> {
    /// Records which leaders are stopped on purpose. An order for one that cannot be reached does not prevent a failover.
    pub(crate) fn planned_stops(&self, next: &mut Installation) {
        for (kind, leader) in &mut next.leaders {
            let Some(name) = TaskName::parse(&leader.task) else { continue };
            let Some(pod) = self.installation.pods.get(&name.pod) else { continue };
            let is_ordered = pod.epoch != name.epoch || !pod.runs() || self.actual.shutdowns.contains(&name);
            let is_drained = self.must_vacate(&name.pod);
            let task = self.leader(kind).map(|(name, _)| &self.actual.tasks[name]);
            let is_reachable = match task {
                Some(task) => !self.is_away(task),
                None => pod.data.is_current() && !pod.lost && !pod.unreachable,
            };
            // A drain can be cancelled.
            let continues =
                !is_ordered && task.is_some_and(|it| matches!(it.state, TaskState::Running { .. }));
            leader.stopped = (leader.stopped && !continues) || (is_reachable && (is_ordered || is_drained));
            leader.stopped &= !self.is_lost(&name) && !self.is_given_up(&name) && !self.has_full_leader(kind);
        }
    }

    fn is_handing_over(&self, leader: &PodId) -> bool {
        self.installation.leaders[&leader.kind].successor.is_some() || self.is_leaving(leader)
    }

    /// Why this leader keeps the lead for now, although it is to hand it over.
    pub(crate) fn why_not_switched(&self, id: &PodId) -> Option<String> {
        self.leader(&id.kind)
            .filter(|(task, _)| task.pod == *id && self.is_handing_over(id) && self.is_led(&id.kind))?;
        let has_vip = self.installation.release().plan.endpoints.values().any(|it| it.leader_vip.is_some());
        let why = self.outdated_clients().filter(|_| has_vip || self.installation.network.is_some())?;
        Some(format!("its switchover waits, because {why}"))
    }

    /// The follower for which the running leader is to stop.
    pub(crate) fn successor(&self, kind: &str) -> Option<&'a TaskName> {
        let (leader, _) = self.leader(kind)?;
        self.task(&leader.pod).filter(|(own, _)| *own == leader)?;
        let named = self.installation.leaders[kind].successor;
        let able = self.installation.peers(&leader.pod).filter(|(id, pod)| self.may_succeed(id, pod));
        let tasks = able.filter_map(|(id, _)| match named {
            Some(index) if index != id.index => None,
            Some(_) if !self.is_led(kind) => self.electable(id),
            _ if self.takeover_at(id).is_some_and(|at_ms| at_ms <= self.now) => self.electable(id),
            _ => self.ready(id).filter(|_| {
                self.is_handing_over(&leader.pod) && self.why_not_switched(&leader.pod).is_none()
            }),
        });
        tasks.min_by_key(|task| self.failures(&task.pod, HookKind::Follows))
    }

    /// The masters list a follower as ready for a while after its machine or its replication has failed, so it has to pass a
    /// hook. That needs a working leader, and must not keep a broken one in place.
    pub(crate) fn may_stop_for(&self, leader: &PodId, successor: &TaskName) -> bool {
        let is_named = self.installation.leaders[&leader.kind].successor.is_some();
        self.is_done(&successor.pod, self.successor_check(&leader.kind), Some(successor))
            || (is_named && !self.is_led(&leader.kind))
            || self.failures(leader, HookKind::Lead) > 0
    }

    /// Whether a leader takes requests.
    pub(crate) fn is_led(&self, kind: &str) -> bool {
        self.leader(kind).is_some_and(|(task, confirmed)| confirmed && self.ready(&task.pod) == Some(task))
    }

    /// The hook that a follower must pass once its leader has ended.
    pub(crate) fn probe(&self, id: &PodId) -> HookKind {
        let is_planned = self.installation.leaders.get(&id.kind).is_some_and(|leader| leader.stopped);
        let has_hook = self.installation.definition(id).0.hook(HookKind::BeforeSwitchover).is_some();
        if is_planned && has_hook { HookKind::BeforeSwitchover } else { HookKind::Health }
    }

    /// Whether a follower has failed to show that it has the last writes of its stopped leader.
    pub(crate) fn fails_switchover(&self, id: &PodId) -> bool {
        let most = if self.installation.fails_over(&id.kind) { FAILOVER_ATTEMPTS } else { ATTEMPTS };
        self.failures(id, HookKind::BeforeSwitchover) >= most && !self.has_full_leader(&id.kind)
    }

    /// Whether a follower still retries that. Choosing the former leader would demote it.
    pub(crate) fn retries_switchover(&self, id: &PodId) -> bool {
        self.installation.fails_over(&id.kind)
            && !self.installation.has_shared_log(&id.kind)
            && !self.fails_switchover(id)
            && self.probe(id) == HookKind::BeforeSwitchover
    }

    /// Whether a synchronous follower leaves the lead to a leader that only restarts: with `keep_lead`, or without a hook to show that.
    pub(crate) fn awaits_restart(&self, id: &PodId) -> bool {
        let installation = self.installation;
        let Some(leader) = installation.leaders.get(&id.kind) else { return false };
        leader.stopped
            && leader.successor.is_none()
            && installation.definition(id).0.synchronous
            && !installation.has_shared_log(&id.kind)
            && (self.probe(id) == HookKind::Health || installation.definition(id).0.keep_lead)
            && installation.peers(id).any(|(other, pod)| {
                other.index == leader.index
                    && self.may_succeed(other, pod)
                    && self.obstacle(other).is_none()
                    && self.crash(other).is_none_or(|crash| crash.task.to_string() == leader.task)
            })
    }

    /// Whether followers must catch up again after their leader's restart. Otherwise `before_switchover` could take the end of
    /// one task for that of the next.
    pub(crate) fn must_resync(&self, id: &PodId) -> bool {
        let installation = self.installation;
        installation.peers(id).any(|(other, pod)| {
            self.task(other).is_some_and(|(task, _)| {
                installation.definition(other).0.hook(HookKind::BeforeSwitchover).is_some()
                    && (pod.data.is_current() || self.hook(other, HookKind::CaughtUp, task).1.is_some())
            })
        }) && !installation.has_shared_log(&id.kind)
    }
}
