//! Which pod of a type with `lead` is chosen, and when.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::plan::copies::{Data, Recovery, Replication};
use crate::plan::format::HookKind;
use crate::plan::installation::{Goal, Pod};
use crate::plan::records::State;
use crate::plan::{Installation, PodId, Survey, TaskName, TaskState};

/// The task that was chosen to lead. It is stored before `lead` runs, so that a failover cannot choose a second one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Leader {
    pub index: u32,
    /// Empty if only the pod is decided. Any task of an earlier epoch may then still lead.
    pub task: String,
    pub confirmed: bool,
    /// The pod that is to lead next.
    pub successor: Option<u32>,
    /// Its task was stopped on purpose, so not even an asynchronous write may be lost.
    pub stopped: bool,
    /// The followers that its task has to wait for. This applies only with a `revision`.
    pub awaited: BTreeSet<u32>,
    /// Increases with each change of `awaited`, also across a restore of the masters.
    pub revision: Option<u64>,
}

impl Installation {
    /// Declares that the data continues from this pod's volume, whatever the others have.
    pub(crate) fn found_on(&mut self, id: &PodId) {
        let data = self.pods[id].data;
        if data == Data::Joining {
            // Its task has been told to copy.
            self.renew(id);
        }
        let data = if data.exists() { data.max(Data::Current) } else { Data::Founding };
        self.pods.entry(id.clone()).and_modify(|pod| pod.data = data);
        if self.replication(&id.kind) == Replication::Leader {
            self.demote_peers(id, true);
            self.leaders.insert(id.kind.clone(), Leader { index: id.index, ..Leader::default() });
        }
    }

    fn demote_peers(&mut self, id: &PodId, restarts: bool) {
        let peers = self.peers(id).filter(|(_, pod)| pod.data.exists()).map(|(other, _)| other.clone());
        for other in Vec::from_iter(peers) {
            if restarts {
                self.renew(&other);
            }
            self.pods.entry(other).and_modify(|pod| pod.data = Data::Stale);
        }
    }

    /// The pod that leads or led last, or else the first one.
    pub(crate) fn leader_index(&self, kind: &str) -> Option<u32> {
        let known = self.leaders.get(kind).map(|leader| leader.index);
        let candidates = self.of_kind(kind).filter(|(_, pod)| pod.is_member() || pod.runs());
        candidates.min_by_key(|(id, pod)| (Some(id.index) != known, !pod.runs())).map(|(id, _)| id.index)
    }

    /// Whether the pod has to keep its volume until another one leads. Until then its followers can still become stale.
    pub(crate) fn must_pass_lead(&self, id: &PodId) -> bool {
        let pod = &self.pods[id];
        self.replication(&id.kind) == Replication::Leader
            && self.leaders.get(&id.kind).is_some_and(|leader| leader.index == id.index)
            && pod.data.is_current()
            && !pod.lost
            && self.peers(id).any(|(_, other)| other.is_member())
    }

    /// Whether no pod of the type can lead until a person has restored a volume or accepted a loss.
    pub(crate) fn needs_decision(&self, kind: &str) -> bool {
        self.replication(kind) == Replication::Leader
            && self.lacks_safe_copy(kind)
            && !matches!(self.recovery, Some(Recovery::UntilMs(_)))
            && self.of_kind(kind).any(|(_, pod)| pod.is_member() && pod.data != Data::New)
            && !self.of_kind(kind).any(|(_, pod)| pod.runs() && pod.data.is_current() && !pod.lost)
    }
}

impl<'a> Survey<'a> {
    /// The task that is chosen to lead and has neither ended nor been lost, and whether `lead` has succeeded.
    pub(crate) fn leader(&self, kind: &str) -> Option<(&'a TaskName, bool)> {
        let leader = self.installation.leaders.get(kind)?;
        let tasks = self.tasks(&PodId { kind: kind.to_owned(), index: leader.index });
        tasks
            .iter()
            .find(|(name, _)| name.to_string() == leader.task && !self.is_lost(name))
            .map(|(name, _)| (*name, leader.confirmed))
    }

    /// The pod's task, if `lead` can run in it. A follower with `caught_up` may be ready only while another pod leads.
    pub(crate) fn electable(&self, id: &PodId) -> Option<&'a TaskName> {
        let (name, task) = self.task(id).filter(|(name, _)| !self.is_lost(name))?;
        let is_running = matches!(task.state, TaskState::Running { .. });
        let skips_check = self.installation.definition(id).0.hook(HookKind::CaughtUp).is_some();
        if is_running && skips_check { Some(name) } else { self.ready(id) }
    }

    pub(crate) fn may_lead(&self, id: &PodId, pod: &Pod) -> bool {
        let installation = self.installation;
        let is_staying = pod.goal == Goal::Run || (pod.runs() && installation.is_needed(id));
        is_staying
            && installation.definition(id).0.hook(HookKind::Lead).is_some()
            && match installation.definition(id).1.disk_bytes {
                // The others have been told who leads first, so they wait for it.
                0 => {
                    installation.leaders.contains_key(&id.kind)
                        || Some(id.index) == installation.leader_index(&id.kind)
                }
                _ => pod.data.is_current(),
            }
    }

    pub(crate) fn may_succeed(&self, id: &PodId, pod: &Pod) -> bool {
        self.may_lead(id, pod) && !pod.unreachable && !self.is_leaving(id) && !self.yields_for_room(id)
    }

    pub(crate) fn is_leaving(&self, id: &PodId) -> bool {
        let pod = &self.installation.pods[id];
        pod.replacing
            || (pod.goal == Goal::Empty && self.installation.must_pass_lead(id))
            || self.must_vacate(id)
    }

    /// Whether the task is next to lead, once it has passed its probe. The masters list a task as running for a while
    /// after its machine has failed, and choosing it demotes the former leader.
    pub(crate) fn needs_probe(&self, task: &TaskName) -> bool {
        let id = &task.pod;
        self.installation.leaders.get(&id.kind).is_some_and(|leader| leader.index != id.index)
            && self.leader(&id.kind).is_none()
            && self.choose(&id.kind) == Some(task)
            && !self.is_done(id, self.probe(id), Some(task))
    }

    fn choose(&self, kind: &str) -> Option<&'a TaskName> {
        let (installation, known) = (self.installation, self.installation.leaders.get(kind));
        let is_outdated = |name: &TaskName| self.task(&name.pod).is_none_or(|(own, _)| own != name);
        if known.is_some_and(|leader| leader.task.is_empty())
            && self.all_tasks().any(|(name, _)| name.pod.kind == kind && is_outdated(name))
        {
            return None;
        }
        let preferred = known.and_then(|leader| leader.successor).or_else(|| installation.leader_index(kind));
        let candidates = installation.of_kind(kind).filter(|(id, pod)| {
            self.may_lead(id, pod) && !self.awaits_restart(id) && !self.yields_for_room(id)
        });
        // Waiting for a task that is starting spares the others a restart.
        let is_near = |id: &PodId| {
            let is_starting = self
                .task(id)
                .is_some_and(|(name, task)| task.state == TaskState::Starting && !self.is_lost(name));
            self.electable(id).is_some()
                || (is_starting && Some(id.index) == preferred && self.crash(id).is_none())
        };
        let near = candidates.map(|(id, _)| id).filter(|id| is_near(id));
        let is_unhealthy = |id: &PodId| self.failures(id, self.probe(id)) > 0 && !self.retries_switchover(id);
        self.electable(
            near.min_by_key(|id| (is_unhealthy(id), self.is_leaving(id), Some(id.index) != preferred))?,
        )
    }

    pub(crate) fn leaders(&self, next: &mut Installation) {
        let installation = self.installation;
        for kind in installation.release().plan.pod.keys().filter(|_| installation.state == State::Installed)
        {
            if let Some((task, confirmed)) = self.leader(kind) {
                let id = &task.pod;
                if self.task(id).is_none_or(|(own, _)| own != task) {
                    continue;
                }
                let is_done = !confirmed && self.is_done(id, HookKind::Lead, Some(task));
                let is_able = |index: &u32| {
                    installation.peers(id).any(|(it, pod)| it.index == *index && self.may_succeed(it, pod))
                };
                let checked = self.successor(kind).filter(|it| self.may_stop_for(id, it));
                next.leaders.entry(kind.clone()).and_modify(|leader| {
                    leader.confirmed |= is_done;
                    leader.successor =
                        checked.map(|it| it.pod.index).or_else(|| leader.successor.filter(is_able));
                });
                if let Some(task) = checked {
                    if let Some(state) = self.hook(&task.pod, HookKind::Follows, task).1 {
                        next.pods
                            .entry(task.pod.clone())
                            .and_modify(|pod| pod.warning.clone_from(&state.warning));
                    }
                    next.renew(id);
                }
            } else if let Some(task) = self.choose(kind) {
                let id = &task.pod;
                if self.needs_probe(task) {
                    next.leaders.entry(kind.clone()).and_modify(|leader| leader.successor = Some(id.index));
                    continue;
                }
                let leader = Leader { index: id.index, task: task.to_string(), ..Leader::default() };
                let has_moved =
                    next.leaders.insert(kind.clone(), leader).is_some_and(|it| it.index != id.index);
                if has_moved || self.must_resync(id) {
                    // The others may have writes that the new leader lacks, and only a stale pod may drop those.
                    next.demote_peers(id, installation.has_hook(kind, HookKind::CaughtUp));
                }
            }
        }
    }

    /// Why a pod with outdated data does not lead although no other one does, and how to overrule that.
    pub(crate) fn why_not_leading(&self, id: &PodId) -> Option<String> {
        let (installation, PodId { kind, index }) = (self.installation, id);
        let (pod, name) = (&installation.pods[id], &installation.name);
        let source = installation.peers(id).filter(|(_, it)| it.data.exists()).max_by_key(|(_, it)| it.data);
        let is_coming = source.is_some_and(|(other, it)| {
            let restarts = || it.runs() && self.obstacle(other).is_none() && self.crash(other).is_none();
            it.data.is_current()
                && self
                    .task(other)
                    .map_or_else(|| self.is_moving(other) || restarts(), |(_, task)| !self.is_silent(task))
        });
        if installation.replication(kind) != Replication::Leader || pod.data.is_current() || is_coming {
            return None;
        } else if pod.data == Data::Unknown
            && installation.recovery.is_some()
            && !installation.needs_decision(kind)
        {
            return Some("waiting for the agents to report after the restore of the masters".into());
        }
        let reason = match source {
            Some((other, it)) if !pod.data.exists() && it.belongs() => {
                return Some(format!("its volume is empty, so it waits for {other} to lead"));
            }
            Some((other, it)) if it.data.is_current() && (it.belongs() || it.runs()) => {
                format!("only {other} is known to have all writes, so it waits for that pod")
            }
            Some((other, it)) if it.data >= Data::Unknown && !it.belongs() && !it.runs() => {
                format!("the volume of {other} may have later writes; add that pod to use them")
            }
            _ => format!("no {kind} pod is known to have all writes"),
        };
        let command = format!("proffer package pod {name} promote {kind} {index} --accept-data-loss");
        Some(format!("{reason}. To continue with the data of {id}, run `{command}`"))
    }
}
