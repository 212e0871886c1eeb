//! Compares an installation with the cluster, and decides whose turn it is.

use std::cell::RefCell;
use std::collections::BTreeMap;

use proffer_types::{AgentId, Quantities};

use crate::plan::actual::{Crash, HookState, Task};
use crate::plan::copies::{Data, Replication};
use crate::plan::format::HookKind;
use crate::plan::installation::{Goal, Pod};
use crate::plan::render::{Rendered, Renderer};
use crate::plan::{Actual, AgentState, HookId, Installation, PodId, TaskName, TaskState, Volume};

/// Without a readiness check, a task is ready after this time. A program that exits at once then stops an update.
pub(crate) const UNCHECKED_MS: u64 = 1_000;

/// One installation and the cluster at one moment.
pub struct Survey<'a> {
    pub(crate) installation: &'a Installation,
    pub(crate) actual: &'a Actual,
    pub(crate) now: u64,
    tasks: BTreeMap<&'a PodId, Vec<(&'a TaskName, &'a Task)>>,
    /// By release, and whether they are for hooks.
    renderers: RefCell<BTreeMap<(u32, bool), Renderer<'a>>>,
}

/// How a pod differs from what the target release makes of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Drift {
    None,
    /// Only in the number of its release.
    Silent,
    Restart,
    /// The target cannot be rendered.
    Broken(String),
}

/// Who may start or be updated now.
#[derive(Debug, Default)]
pub(crate) struct Turn<'a> {
    /// These move to the target release; `true` if they need a new task.
    pub go: Vec<(&'a PodId, bool)>,
    /// These start for the first time.
    pub start: Vec<&'a PodId>,
    /// The pod that all others wait for.
    pub blocker: Option<&'a PodId>,
    /// Empty until all pods are placed.
    pub drifts: BTreeMap<&'a PodId, Drift>,
}

impl<'a> Survey<'a> {
    /// Surveys `installation` at the time `now`.
    pub fn new(installation: &'a Installation, actual: &'a Actual, now: u64) -> Self {
        let mut tasks: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (name, task) in actual.tasks.iter().filter(|(name, _)| name.package == installation.name) {
            tasks.entry(&name.pod).or_default().push((name, task));
        }
        Self { installation, actual, now, tasks, renderers: RefCell::default() }
    }

    pub(crate) fn all_tasks(&self) -> impl Iterator<Item = (&'a TaskName, &'a Task)> {
        self.tasks.values().flatten().copied()
    }

    /// The pod's tasks of all epochs.
    pub(crate) fn tasks(&self, id: &PodId) -> &[(&'a TaskName, &'a Task)] {
        self.tasks.get(id).map_or(&[], Vec::as_slice)
    }

    /// The last failure of a task of the pod's current epoch.
    pub(crate) fn crash(&self, id: &PodId) -> Option<&'a Crash> {
        let crash = self.actual.crashes.get(&(self.installation.name.clone(), id.clone()))?;
        (crash.task.epoch == self.installation.pods[id].epoch).then_some(crash)
    }

    /// The agent, name and amount of each reservation in the installation's role.
    pub(crate) fn reservations(&self) -> impl Iterator<Item = (AgentId, String, &'a Quantities)> {
        let all =
            self.actual.cluster.agents().flat_map(|agent| agent.reserved.iter().map(|it| (agent.id, it)));
        let own = all.filter(|(_, (holder, _))| holder.role.as_str() == self.installation.role);
        own.filter_map(|(agent, (holder, held))| Some((agent, super::place::claim_of(holder)?, held)))
    }

    /// The incarnation, name and state of each volume that the pod has had and that still exists.
    pub(crate) fn volumes_of(
        &self,
        id: &PodId,
        pod: &Pod,
    ) -> impl Iterator<Item = (u32, &'a String, &'a Volume)> {
        (0..=pod.incarnation).filter_map(move |incarnation| {
            let (name, volume) =
                self.actual.cluster.volumes.get_key_value(&self.installation.claim(id, incarnation))?;
            Some((incarnation, name, volume))
        })
    }

    /// The task that the pod should keep.
    pub(crate) fn task(&self, id: &PodId) -> Option<(&'a TaskName, &'a Task)> {
        let pod = self.installation.pods.get(id).filter(|pod| pod.runs())?;
        self.tasks(id).iter().copied().find(|(name, _)| name.epoch == pod.epoch)
    }

    /// The pod's task, if it is ready.
    pub(crate) fn ready(&self, id: &PodId) -> Option<&'a TaskName> {
        let (name, task) = self.task(id)?;
        let TaskState::Running { ready, .. } = task.state else { return None };
        let has_lasted = task.running_since_ms.is_some_and(|since| since + UNCHECKED_MS <= self.now);
        ready.unwrap_or_else(|| has_lasted && !self.is_checked(id)).then_some(name)
    }

    pub(crate) fn is_checked(&self, id: &PodId) -> bool {
        let (definition, _) = self.installation.definition(id);
        let has_once = || self.render(id, self.installation.pods[id].release).is_ok_and(|it| it.has_once());
        definition.ready.is_some() || (!definition.once.is_empty() && has_once())
    }

    pub(crate) fn is_good(&self, id: &PodId) -> bool {
        self.installation.pods[id].proven && self.ready(id).is_some()
    }

    pub(crate) fn render(&self, id: &PodId, release: u32) -> Result<Rendered, String> {
        let new = || Renderer::new(self.installation, &self.installation.releases[&release], None);
        self.renderers.borrow_mut().entry((release, false)).or_insert_with(new).task(id)
    }

    /// A hook's command and time limit, if the pod has it.
    pub(crate) fn command(&self, id: &PodId, kind: HookKind) -> Result<Option<(Vec<String>, u64)>, String> {
        let Installation { target, pods, releases, .. } = self.installation;
        let key = (if kind == HookKind::BeforeUpdate { *target } else { pods[id].release }, true);
        if releases[&key.0].plan.pod.get(&id.kind).and_then(|it| it.hook(kind)).is_none() {
            return Ok(None);
        }
        // Finding out what is ready may render too.
        let known = self.renderers.borrow_mut().remove(&key);
        let ready = |id: &PodId| self.ready(id).is_some();
        let mut renderer = known.unwrap_or_else(|| {
            Renderer::new(self.installation, &self.installation.releases[&key.0], Some(&ready))
        });
        let command = renderer.hook(id, kind);
        self.renderers.borrow_mut().insert(key, renderer);
        command
    }

    pub(crate) fn hook(
        &self,
        id: &PodId,
        kind: HookKind,
        task: &TaskName,
    ) -> (HookId, Option<&'a HookState>) {
        let epoch = match kind {
            // Each order needs a check of its own.
            HookKind::Follows => self.installation.changed_ms,
            HookKind::BeforeUpdate => self.installation.target.into(),
            HookKind::CaughtUp | HookKind::WaitFor => {
                self.installation.leaders.get(&id.kind).and_then(|it| it.revision).unwrap_or(0)
            }
            HookKind::CleanUp => self.installation.membership(&id.kind),
            HookKind::Refresh => super::upkeep::fingerprint(&serde_json::json!(self.command(id, kind))),
            _ if task.pod == *id => task.epoch,
            _ => self.installation.pods[id].epoch,
        };
        let hook = HookId { task: task.clone(), kind, epoch };
        let state = self.actual.hooks.get(&hook);
        (hook, state)
    }

    /// Whether the pod has no such hook, or it has succeeded in `task`.
    pub(crate) fn is_done(&self, id: &PodId, kind: HookKind, task: Option<&TaskName>) -> bool {
        let state = task.and_then(|task| self.hook(id, kind, task).1);
        state.is_some_and(|state| state.succeeded) || self.command(id, kind) == Ok(None)
    }

    /// How often in a row a hook has failed in the pod's task.
    pub(crate) fn failures(&self, id: &PodId, kind: HookKind) -> u32 {
        let state = self.task(id).and_then(|(task, _)| self.hook(id, kind, task).1);
        state.and_then(|it| it.failures.as_ref()).map_or(0, |it| it.count)
    }

    pub(crate) fn is_away(&self, task: &Task) -> bool {
        let agent = self.actual.cluster.agent(task.agent);
        task.state == TaskState::Unreachable || agent.is_none_or(|agent| agent.state() == AgentState::Away)
    }

    /// Where the `after_remove` of a pod runs.
    pub(crate) fn heir(&self, id: &PodId) -> Option<&'a TaskName> {
        let others = self.installation.of_kind(&id.kind).filter(|(_, pod)| pod.goal == Goal::Run);
        let ready = others.filter_map(|(other, _)| self.ready(other));
        // It stays where it has begun, even if a pod with a lower index becomes ready.
        ready.min_by_key(|task| self.hook(id, HookKind::AfterRemove, task).1.is_none())
    }

    /// Whether a task was launched with these arguments, variables and watched files. A leader does not need `follower_env`.
    pub(crate) fn is_up_to_date(&self, task: &TaskName, rendered: &Rendered) -> bool {
        task.fingerprint == rendered.fingerprint
            || (rendered.suits_leader(task.fingerprint) && self.leader(&task.pod.kind) == Some((task, true)))
    }

    pub(crate) fn drift(&self, id: &PodId, pod: &Pod) -> Drift {
        let (target, task) = (self.installation.target, self.task(id));
        if pod.place.is_none() && pod.release != target {
            return Drift::Restart;
        } else if pod.release == target && task.is_none() {
            return Drift::None;
        }
        let new = match self.render(id, target) {
            Ok(new) => new,
            Err(_) if !pod.runs() => return Drift::Restart,
            Err(why) => return Drift::Broken(why),
        };
        if task.is_some_and(|(name, _)| !self.is_up_to_date(name, &new)) {
            Drift::Restart
        } else if pod.release == target {
            Drift::None
        } else if self.render(id, pod.release).is_ok_and(|old| old.is_same(&new)) && self.growth(id).is_none()
        {
            Drift::Silent
        } else {
            Drift::Restart
        }
    }

    pub(crate) fn turn(&self) -> Turn<'a> {
        let installation = self.installation;
        let members = || installation.pods.iter().filter(|(_, pod)| pod.is_member());
        // Files name the addresses of other pods, so nothing starts or changes until all are known.
        let unplaced = members().find(|(id, pod)| pod.runs() && !self.has_addresses(id, pod));
        let mut turn = Turn { blocker: unplaced.map(|(id, _)| id), ..Turn::default() };
        if turn.blocker.is_some() {
            return turn;
        }
        for (id, pod) in members() {
            let drift = self.drift(id, pod);
            match drift {
                Drift::Silent => turn.go.push((id, false)),
                // It does not serve, so nothing is lost; and it may need its peers to become ready, or they may need it.
                Drift::Restart
                    if !pod.runs()
                        || ((!pod.proven || self.keeps_failing(id).is_some()) && self.has_room(id)) =>
                {
                    turn.go.push((id, true))
                }
                _ => {}
            }
            turn.drifts.insert(id, drift);
        }
        // Systems with a quorum wait for each other, so pods that have data start together.
        let returning =
            installation.pods.iter().filter(|(_, pod)| pod.runs() && !pod.started && pod.data != Data::New);
        turn.start.extend(returning.filter(|(id, pod)| self.has_addresses(id, pod)).map(|(id, _)| id));
        if let Some(first) = turn.start.first() {
            return Turn { blocker: Some(first), ..turn };
        }
        let mut phases = installation.release().plan.phases();
        turn.blocker = phases.find_map(|(kind, serial)| self.phase(kind, serial, &mut turn));
        turn
    }

    /// Whether a synchronous follower can be expected to catch up. Otherwise its leader may have to restart with its address.
    fn is_rejoining(&self, id: &PodId) -> bool {
        let installation = self.installation;
        let knows_peers = |(task, _): (&TaskName, bool)| {
            self.ready(&task.pod) == Some(task)
                && installation.definition(&task.pod).0.synchronous
                && self
                    .render(&task.pod, installation.pods[&task.pod].release)
                    .is_ok_and(|it| self.is_up_to_date(task, &it))
        };
        installation.pods[id].data == Data::Stale
            && self.can_rejoin(id)
            && !self.yields_for_room(id)
            && self.failures(id, HookKind::CaughtUp) == 0
            && self.leader(&id.kind).is_some_and(knows_peers)
    }

    /// Returns the pod that keeps the phase from being complete.
    fn phase(&self, kind: &str, serial: bool, turn: &mut Turn<'a>) -> Option<&'a PodId> {
        let pods = Vec::from_iter(self.installation.of_kind(kind).filter(|(_, pod)| pod.goal == Goal::Run));
        let (started, fresh): (Vec<_>, Vec<_>) = pods.into_iter().partition(|(_, pod)| pod.started);
        let is_due = |id: &PodId| matches!(turn.drifts[id], Drift::Restart | Drift::Broken(_));
        let is_busy = |id: &PodId, pod: &Pod| !pod.proven || !(is_due(id) || self.is_good(id));
        let busy = started.iter().find(|(id, pod)| is_busy(id, pod)).map(|(id, _)| *id);
        let leader = self.leader(kind);
        let leads = |id: &PodId| leader.is_some_and(|(task, _)| task.pod == *id);
        let is_behind = |id: &PodId| self.installation.pods[id].data.is_behind();
        // One that is down anyway goes first, and the leader last, so that it changes only once.
        let due = started.iter().map(|(id, _)| *id).filter(|id| is_due(id));
        let next = due.min_by_key(|id| (self.is_good(id), !is_behind(id), leads(id)));

        let starts = if serial { usize::from(busy.is_none()) } else { fresh.len() };
        turn.start.extend(fresh.iter().take(starts).map(|(id, _)| *id));
        // A hook that keeps failing may need peers that still have the earlier address of a pod that has moved.
        let is_stuck = |id: &PodId| {
            let failures = if self.is_good(id) { HookKind::CaughtUp } else { HookKind::AfterReady };
            self.ready(id).is_some() && self.failures(id, failures) > 1
        };
        let is_misled = |id: &&'a PodId| {
            self.installation.replication(kind) != Replication::Leader
                && self.installation.pods[*id].release == self.installation.target
                && turn.drifts[id] == Drift::Restart
                && started.iter().any(|(id, _)| is_stuck(id) && !is_due(id))
                && started.iter().all(|(id, _)| is_stuck(id) || (self.is_good(id) && !is_behind(id)))
                && self.obstacle(id).is_none()
        };
        if let Some(id) = next.filter(is_misled) {
            turn.go.push((id, true));
            return next;
        }
        if let Some(blocker) = busy.or_else(|| fresh.first().map(|(id, _)| *id)) {
            return Some(blocker);
        }
        let unled = started.iter().map(|(id, _)| *id).filter(|id| {
            let has_lead = self.installation.definition(id).0.hook(HookKind::Lead).is_some();
            has_lead && leader.is_none_or(|(_, confirmed)| !confirmed)
        });
        let unled = unled.min_by_key(|id| !leads(id));
        // A `lead` that fails must not hold up the update that repairs it.
        let is_failing = |(task, _): (&TaskName, bool)| {
            self.hook(&task.pod, HookKind::Lead, task).1.is_some_and(|it| it.failures.is_some())
        };
        let may_go = |id: &PodId| unled.is_none() || !self.is_good(id) || leader.is_some_and(is_failing);
        let waits = self.installation.replication(kind) != Replication::None
            && self.installation.release().plan.pod.get(kind).is_some_and(|it| !it.synchronous);
        let behind =
            started.iter().map(|(id, _)| *id).find(|id| is_behind(id) && (waits || self.is_rejoining(id)));
        if let Some(behind) = behind.filter(|_| next.is_some_and(|id| self.is_good(id) && !is_behind(id))) {
            return Some(behind);
        }
        let is_prepared = |id: &'a PodId| {
            self.has_room(id)
                && self.why_not_updated(id).is_none()
                && self.pulling(id).is_none()
                && self.unchecked(id).is_none()
                && !self.is_growing(id)
        };
        let go = next.filter(|id| turn.drifts[id] == Drift::Restart && is_prepared(id) && may_go(id));
        turn.go.extend(go.map(|id| (id, true)));
        unled.or(next)
    }
}
