//! Which volumes have every acknowledged write. When in doubt a volume counts as outdated, which can cost availability but no
//! data.

use serde::{Deserialize, Serialize};

use crate::plan::format::{HookKind, PodType};
use crate::plan::installation::{Goal, Pod};
use crate::plan::records::State;
use crate::plan::{Actual, AgentState, Installation, PodId, Survey, TaskName, TaskState, VolumeState};

/// After a restore of the masters, an agent can be listed as connected before its tasks' states have arrived.
const REPORTS_MS: u64 = 5_000;
/// How long a follower may be unready and stay current. It can reconnect meanwhile, or a failing leader's own check can report.
const CUT_OFF_MS: u64 = 30_000;
/// The same where the leader can then continue alone.
pub(crate) const CUT_OFF_FAILOVER_MS: u64 = 3_000;
/// The same for a follower whose agent has announced a restart, which may be the shutdown of its machine.
const RESTART_MS: u64 = 10_000;

/// What is known about the contents of a pod's volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Data {
    /// No task has used it.
    #[default]
    New,
    /// It was empty when other pods had data, and has not caught up.
    Joining,
    /// Its pod was absent while others could accept writes.
    Stale,
    /// It may be current: it was restored or found, or the order of events is not known.
    Unknown,
    /// It is the first copy, and its pod may not have initialized it yet.
    Founding,
    /// It has every acknowledged write.
    Current,
}

impl Data {
    pub(crate) fn is_current(self) -> bool {
        self >= Self::Founding
    }

    /// Whether it has, or once had, the installation's data.
    pub(crate) fn exists(self) -> bool {
        self >= Self::Stale
    }

    /// Whether its pod has to catch up.
    pub(crate) fn is_behind(self) -> bool {
        self != Self::New && !self.is_current()
    }

    /// The value of `POD_DATA`.
    pub(crate) fn variable(self) -> &'static str {
        match self {
            Self::Founding => "first",
            Self::Current => "current",
            _ => "stale",
        }
    }
}

/// How the volumes of a pod type relate to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replication {
    /// Each has data of its own.
    None,
    /// They are copies of the volume of the pod that the engine has chosen to lead.
    Leader,
    /// The pods replicate among themselves, and `caught_up` tells when one has all that it should.
    Peers,
}

/// The progress of checking the stored facts after the masters were restored from a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Recovery {
    AwaitingAgents,
    UntilMs(u64),
}

impl Pod {
    /// Whether it is a member with every acknowledged write.
    pub(crate) fn is_safe_copy(&self) -> bool {
        self.belongs() && self.data.is_current() && !self.lost
    }
}

impl Installation {
    /// A type as the target release and the releases of its pods define it.
    fn definitions(&self, kind: &str) -> impl Iterator<Item = &PodType> {
        let own = self.of_kind(kind).filter(|(_, pod)| pod.goal != Goal::Gone).map(|(_, pod)| pod.release);
        [self.target].into_iter().chain(own).filter_map(move |it| self.releases[&it].plan.pod.get(kind))
    }

    pub(crate) fn has_hook(&self, kind: &str, hook: HookKind) -> bool {
        self.definitions(kind).next().is_some_and(|definition| definition.hook(hook).is_some())
    }

    pub(crate) fn replication(&self, kind: &str) -> Replication {
        match self.definitions(kind).next().and_then(|definition| definition.volume.as_ref()) {
            Some(_) if self.has_hook(kind, HookKind::Lead) => Replication::Leader,
            Some(_) if self.has_hook(kind, HookKind::CaughtUp) => Replication::Peers,
            _ => Replication::None,
        }
    }

    /// Whether a follower can read all acknowledged writes later, so that it stays current while it is absent.
    pub(crate) fn has_shared_log(&self, kind: &str) -> bool {
        self.definitions(kind).all(|definition| definition.shared_log == Some(true))
    }

    /// The other pods of the same type.
    pub(crate) fn peers(&self, id: &PodId) -> impl Iterator<Item = (&PodId, &Pod)> {
        self.of_kind(&id.kind).filter(move |(other, _)| *other != id)
    }

    pub(crate) fn is_synchronous(&self, kind: &str) -> bool {
        self.definitions(kind).all(|definition| definition.synchronous)
    }

    /// Whether a pod of a replicated type is left, and none of them is known to have all writes.
    pub(crate) fn lacks_safe_copy(&self, kind: &str) -> bool {
        self.replication(kind) != Replication::None
            && self.of_kind(kind).any(|(_, pod)| pod.belongs())
            && !self.of_kind(kind).any(|(_, pod)| pod.is_safe_copy())
    }

    /// Whether a pod that is being removed has to keep running, so that the others can catch up from it.
    pub(crate) fn is_needed(&self, id: &PodId) -> bool {
        let least = match self.replication(&id.kind) {
            Replication::Leader => Data::Unknown,
            // A peer takes part in writes before its hook has said so.
            Replication::Peers if !self.has_hook(&id.kind, HookKind::BeforeRemove) => Data::Joining,
            _ => return false,
        };
        self.pods[id].data >= least && self.lacks_safe_copy(&id.kind)
    }

    /// Records the volumes in the role that no pod has. With `takes_later`, a pod also moves on to a later incarnation.
    pub(crate) fn discover(&mut self, actual: &Actual, takes_later: bool) {
        let prefix = format!("{}/", self.role);
        let own =
            actual.cluster.volumes.range(prefix.clone()..).take_while(|(name, _)| name.starts_with(&prefix));
        for (name, volume) in own.filter(|(_, volume)| volume.state != VolumeState::Destroying) {
            let Some((id, incarnation)) = self.parse_claim(name) else { continue };
            let is_known = self.pods.get(&id).is_some_and(|pod| {
                incarnation < pod.incarnation
                    || (incarnation == pod.incarnation && (pod.has_volume || pod.goal != Goal::Gone))
                    || (pod.goal != Goal::Gone && !takes_later)
                    || pod.doomed.contains(&incarnation)
            });
            if !is_known {
                let pod = self.renew(&id);
                pod.cancel_replacement();
                (pod.incarnation, pod.place, pod.emptied) = (incarnation, None, false);
                (pod.has_volume, pod.data) = (true, Data::Unknown);
                pod.uids.insert(incarnation, volume.uid);
            }
        }
    }

    fn kinds(&self) -> impl Iterator<Item = &str> {
        let kinds = self.pods.keys().map(|id| id.kind.as_str());
        std::collections::BTreeSet::from_iter(kinds).into_iter()
    }
}

impl Survey<'_> {
    /// A backup of the masters has facts from the past: since then, other pods may have led, and removals may have been undone.
    pub(crate) fn recovery(&self, next: &mut Installation) {
        if next.generation != self.actual.generation {
            (next.generation, next.recovery) = (self.actual.generation, Some(Recovery::AwaitingAgents));
            next.leaders
                .values_mut()
                .for_each(|leader| (leader.awaited, leader.revision) = Default::default());
            for (id, pod) in &mut next.pods {
                pod.doomed.clear();
                // It was waiting for a person then, and must not be trusted now for being the only one.
                let is_undecided =
                    pod.data == Data::Stale && pod.belongs() && self.installation.lacks_safe_copy(&id.kind);
                if (self.volume(id).is_some() || pod.has_volume) && !is_undecided {
                    pod.data = Data::Unknown;
                }
            }
        }
        next.discover(self.actual, next.recovery.is_some());
        next.recovery = match next.recovery {
            Some(_) if !self.actual.away_since_ms.is_empty() => Some(Recovery::AwaitingAgents),
            Some(Recovery::AwaitingAgents) => Some(Recovery::UntilMs(self.now + REPORTS_MS)),
            Some(Recovery::UntilMs(at_ms)) if at_ms <= self.now => None,
            other => other,
        };
    }

    /// Records which volume each pod has, and whether it can be reached.
    pub(crate) fn volumes(&self, next: &mut Installation) {
        for (id, pod) in &mut next.pods {
            let volume = self.volume(id).filter(|volume| volume.state != VolumeState::Destroying);
            let is_usable = volume.is_some_and(|volume| volume.is_usable());
            let is_forgotten =
                self.installation.recovery.is_some() && !pod.has_volume && volume.is_some() && !is_usable;
            let known = std::mem::take(&mut pod.uids);
            pod.uids = self.volumes_of(id, pod).map(|(incarnation, _, it)| (incarnation, it.uid)).collect();
            // A volume that is away may return as a restored backup.
            let own = pod.incarnation;
            pod.uids.extend(
                known.get(&own).filter(|_| pod.has_volume && volume.is_none()).map(|uid| (own, *uid)),
            );
            let is_other = |it: &u32| known.get(it).is_some_and(|uid| pod.uids.get(it) != Some(uid));
            // The user has confirmed the deletion of the earlier volume with that name.
            pod.doomed.retain(|incarnation| !is_other(incarnation));
            if is_forgotten || (volume.is_some() && is_other(&own)) {
                (pod.data, pod.emptied) = (Data::Unknown, false);
            }
            let agent = volume.and_then(|volume| self.actual.cluster.agent(volume.agent));
            pod.lost = pod.has_volume && !is_usable;
            pod.adoptable = pod.lost && self.is_adoptable(id);
            pod.away = agent.is_some_and(|agent| agent.state() != AgentState::Open);
            pod.unreachable = agent.is_some_and(|agent| agent.state() == AgentState::Away);
        }
    }

    /// Whether the program runs in a task that the engine can reach.
    fn is_live(&self, id: &PodId) -> bool {
        self.tasks(id).iter().any(|(_, task)| matches!(task.state, TaskState::Running { .. }))
    }

    /// Demotes the volumes that may have missed a write. This is stored before their pods get a new task.
    pub(crate) fn lapses(&self, next: &mut Installation) {
        let installation = self.installation;
        for (id, pod) in &mut next.pods {
            let mut peers = installation.peers(id).filter(|(_, other)| other.belongs() || other.runs());
            pod.data = match (installation.replication(&id.kind), pod.data) {
                (Replication::None, Data::Stale | Data::Unknown) => Data::Current,
                (Replication::Leader, Data::Unknown) if peers.any(|(_, it)| it.data.is_current()) => {
                    Data::Stale
                }
                (Replication::Leader, Data::Current)
                    if self.is_left_behind(id, pod) || self.is_cut_off(id) =>
                {
                    Data::Stale
                }
                (Replication::Peers, Data::Current) if !self.is_live(id) => {
                    let serves = |(id, other): (&PodId, &Pod)| other.data.is_current() && self.is_live(id);
                    let others = installation.peers(id).filter(|(_, it)| it.belongs() || it.runs());
                    match others.map(serves).max() {
                        Some(true) => Data::Stale,
                        Some(false) => Data::Unknown,
                        None => Data::Current,
                    }
                }
                (_, data) => data,
            };
        }
    }

    /// Whether the leader can acknowledge writes without this follower. A synchronous one can too, if a client asks it to.
    fn is_left_behind(&self, id: &PodId, pod: &Pod) -> bool {
        let installation = self.installation;
        let is_follower = installation.leaders.get(&id.kind).is_some_and(|leader| leader.index != id.index);
        let follows =
            self.may_need_follower(&id.kind) || (self.is_live(id) && !self.misses_leaders_end(id, pod));
        let is_listed = pod.belongs() || pod.runs() || pod.kept.is_some();
        is_follower && !(is_listed && (follows || installation.has_shared_log(&id.kind)))
    }

    /// Whether a running follower is cut off when its leader stops. Earlier, the cause could be a lost leader, which it has to
    /// replace.
    fn misses_leaders_end(&self, id: &PodId, pod: &Pod) -> bool {
        let Some((name, _)) = self.leader(&id.kind) else {
            return pod.unreachable || self.fails_switchover(id);
        };
        let task = &self.actual.tasks[name];
        let serves = matches!(task.state, TaskState::Running { ready: Some(true), .. })
            && !task.kill_sent
            && !self.has_full_leader(&id.kind)
            && !self.actual.away_since_ms.contains_key(&task.agent)
            && self.hook(&name.pod, HookKind::BeforeStop, name).1.is_none();
        serves && self.task(&name.pod).is_none_or(|(own, _)| own != name) && self.ready(id).is_none()
    }

    /// When to probe the leader of a current follower that is not ready. The masters list a leader as ready for a while after its
    /// machine has failed, and that follower has to replace it.
    pub(crate) fn leader_probe(&self, id: &PodId) -> Option<(&TaskName, u64)> {
        let installation = self.installation;
        let ((_, task), (leader, _)) =
            (self.task(id)?, self.leader(&id.kind).filter(|(it, _)| it.pod != *id)?);
        let at_ms = match self.installation.definition(id).1.failover {
            true if self.is_silent(task) => 0,
            true if let Some(since) = self.actual.away_since_ms.get(&task.agent) => since + RESTART_MS,
            true => task.unready_since_ms? + CUT_OFF_FAILOVER_MS,
            false => task.unready_since_ms? + CUT_OFF_MS,
        };
        let may_lapse = installation.pods[id].data == Data::Current
            && installation.replication(&id.kind) == Replication::Leader
            && !installation.has_shared_log(&id.kind)
            && self.takeover_at(id).is_none();
        (may_lapse && self.is_led(&id.kind)).then_some((leader, at_ms))
    }

    /// Whether the leader has shown that it works, long after this follower stopped being ready.
    fn is_cut_off(&self, id: &PodId) -> bool {
        self.leader_probe(id).is_some_and(|(leader, at_ms)| {
            at_ms <= self.now
                && self.hook(&leader.pod, HookKind::Health, leader).1.is_some_and(|it| it.succeeded)
        })
    }

    /// Whether the pod should run `caught_up` once it is ready.
    pub(crate) fn may_catch_up(&self, id: &PodId) -> bool {
        self.can_rejoin(id) && self.is_awaited(id)
    }

    /// Whether the pod is behind, and has a source.
    pub(crate) fn can_rejoin(&self, id: &PodId) -> bool {
        let installation = self.installation;
        let has_source = match installation.replication(&id.kind) {
            Replication::Leader => self.leader(&id.kind).is_some_and(|(task, confirmed)| {
                let leader = &task.pod;
                confirmed && self.ready(leader) == Some(task) && installation.pods[leader].data.is_current()
            }),
            _ => true,
        };
        has_source && !self.has_double(id) && installation.pods[id].data.is_behind()
    }

    /// Whether the task of a replaced pod may still acknowledge the leader's writes in the name of the new one.
    pub(crate) fn has_double(&self, id: &PodId) -> bool {
        self.installation.definition(id).0.synchronous && self.tasks(id).len() > 1
    }

    /// Promotes the volumes whose pods have shown that they have all writes.
    pub(crate) fn catch_ups(&self, next: &mut Installation) {
        for (id, pod) in next.pods.iter_mut().filter(|(_, pod)| pod.runs() && pod.data != Data::Current) {
            let task = self.ready(id).filter(|_| pod.proven);
            let is_done = match (self.installation.replication(&id.kind), pod.data) {
                (Replication::Leader, Data::Founding) => {
                    self.leader(&id.kind).is_some_and(|(task, confirmed)| confirmed && task.pod == *id)
                }
                (_, Data::Founding) => task.is_some(),
                _ => task.is_some() && self.may_catch_up(id) && self.is_done(id, HookKind::CaughtUp, task),
            };
            if is_done {
                pod.data = Data::Current;
                let state = task.and_then(|task| self.hook(id, HookKind::CaughtUp, task).1);
                pod.warning = state.and_then(|state| state.warning.clone());
            }
        }
    }

    /// Decides whether pods with empty volumes create the data or copy it, and trusts a found volume that has no rival.
    pub(crate) fn origins(&self, next: &mut Installation) {
        let installation = self.installation;
        for kind in installation.kinds().filter(|_| installation.state == State::Installed) {
            let has_leader = installation.replication(kind) == Replication::Leader;
            let holds_data = |pod: &Pod| match pod.belongs() || pod.runs() {
                true => pod.data.exists(),
                false => has_leader && pod.data >= Data::Unknown,
            };
            let holders = Vec::from_iter(installation.of_kind(kind).filter(|(_, pod)| holds_data(pod)));
            let empty = installation.of_kind(kind).filter(|(id, pod)| {
                pod.runs()
                    && pod.started
                    && !pod.data.exists()
                    && installation.definition(id).1.disk_bytes > 0
            });
            let is_serial = installation.release().plan.phases().any(|phase| phase == (kind, true));
            let mut founders = if has_leader || is_serial { 1 } else { usize::MAX };
            for (id, pod) in empty {
                if holders.is_empty() && founders > 0 && !pod.lost {
                    founders -= 1;
                    next.found_on(id);
                } else {
                    next.pods.entry(id.clone()).and_modify(|pod| pod.data = Data::Joining);
                }
            }
            if has_leader && installation.recovery.is_none() {
                // A task that was chosen to lead and still runs has had no successor, except by a failover.
                let leader = self.leader(kind).filter(|(task, _)| {
                    installation.pods.get(&task.pod).is_some_and(|pod| pod.epoch == task.epoch)
                        && !installation.peers(&task.pod).any(|(id, _)| self.may_have_taken_over(id))
                });
                let only = holders.first().filter(|_| holders.len() == 1).map(|(id, _)| *id);
                let is_unknown = |id: &&PodId| installation.pods[*id].data == Data::Unknown;
                if let Some(id) = leader.map(|(task, _)| &task.pod).filter(is_unknown) {
                    next.pods.entry(id.clone()).and_modify(|pod| pod.data = Data::Current);
                } else if let Some(id) = only.filter(is_unknown).filter(|id| installation.pods[*id].belongs())
                {
                    next.found_on(id);
                }
            }
        }
    }
}
