//! What happens before an update stops a pod, and when the update is undone.

use crate::plan::actual::Failures;
use crate::plan::format::HookKind;
use crate::plan::records::State;
use crate::plan::{Installation, PodId, Survey, TaskName};

/// A task can fail once or twice while it races its peers, and a hook while its agent reconnects.
const ATTEMPTS: u32 = 3;
const START_MS: u64 = 600_000;

impl<'a> Survey<'a> {
    /// The failures of a pod that is in a crash loop.
    pub(crate) fn keeps_failing(&self, id: &PodId) -> Option<&'a Failures> {
        self.crash(id).map(|it| &it.failures).filter(|it| it.count >= ATTEMPTS && self.task(id).is_none())
    }

    /// The serving task in which `before_update` has yet to succeed.
    pub(crate) fn unchecked(&self, id: &PodId) -> Option<&'a TaskName> {
        let Installation { pods, target, stable, .. } = self.installation;
        let is_new = pods[id].is_member() && pods[id].release != *target && *stable != Some(*target);
        self.ready(id).filter(|task| {
            is_new
                && !self.is_away(&self.actual.tasks[*task])
                && !self.is_done(id, HookKind::BeforeUpdate, Some(task))
        })
    }

    /// The size to which the pod's volume has to grow.
    pub(crate) fn growth(&self, id: &PodId) -> Option<u64> {
        let bytes = self.want(id).disk_bytes;
        (self.volume(id)?.bytes < bytes).then_some(bytes)
    }

    /// Whether its volume is to grow under its task. If the masters refuse that, it grows before the next launch.
    pub(crate) fn is_growing(&self, id: &PodId) -> bool {
        self.growth(id).is_some()
            && self.task(id).is_some()
            && self.has_room(id)
            && !self.actual.refusals.contains_key(&self.claim(id))
    }

    /// When an update is given up whose pod runs, but has not become ready.
    fn start_deadline(&self, id: &PodId) -> Option<u64> {
        let Installation { pods, target, stable, forced, .. } = self.installation;
        let (_, task) = self.task(id).filter(|(_, task)| self.ready(id).is_none() && !self.is_away(task))?;
        let is_new =
            self.installation.release().plan.auto_rollback && ![stable, forced].contains(&&Some(*target));
        (is_new && pods[id].on_trial == Some(*target)).then_some(task.running_since_ms? + START_MS)
    }

    /// Why the target release does not work in this pod.
    fn objection(&self, id: &PodId) -> Option<String> {
        let installation = self.installation;
        if installation.peers(id).any(|(_, it)| it.runs() && it.proven && it.release == installation.target) {
            return None;
        } else if let Some(task) = self.unchecked(id) {
            let failures = self.hook(id, HookKind::BeforeUpdate, task).1?.failures.as_ref()?;
            return (failures.count >= ATTEMPTS)
                .then(|| format!("its check in {id} failed: {}", failures.message));
        }
        if self.start_deadline(id).is_some_and(|at_ms| at_ms <= self.now) {
            let (minutes, task) = (START_MS / 60_000, self.task(id)?.0);
            return Some(format!(
                "{id} was not ready within {minutes} minutes; see `proffer logs {task}`, or wait longer with --force"
            ));
        }
        let failures =
            self.keeps_failing(id).filter(|_| installation.pods[id].on_trial == Some(installation.target))?;
        Some(format!("{id} did not start: {}; see `proffer logs {}`", failures.message, self.crash(id)?.task))
    }

    pub(crate) fn rollbacks(&self, next: &mut Installation) {
        let installation = self.installation;
        if installation.state == State::Installed
            && installation.release().plan.auto_rollback
            && let Some(stable) = installation.stable.filter(|stable| *stable != installation.target)
            && let Some(why) = installation.present().find_map(|(id, _)| self.objection(id))
        {
            let mut undone = Installation { rolled_back: Some(why), ..installation.clone() };
            if undone.retarget(stable, self.now).is_ok() {
                *next = undone;
            }
        }
    }
}
