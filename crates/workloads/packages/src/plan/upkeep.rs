//! The hooks that follow changes of other pods: `clean_up` and `refresh`.

use sha2::{Digest, Sha256};

use crate::plan::copies::Replication;
use crate::plan::format::HookKind;
use crate::plan::installation::{Goal, Pod};
use crate::plan::{Installation, PodId, Survey, TaskName, TaskState};

/// Stable across versions, and exact in JSON.
pub(crate) fn fingerprint(value: &serde_json::Value) -> u64 {
    Sha256::digest(value.to_string())[..5].iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

fn is_leaving(pod: &Pod) -> bool {
    pod.goal == Goal::Empty || pod.replacing
}

impl Installation {
    fn holders<'a>(&'a self, kind: &str) -> impl Iterator<Item = (&'a PodId, &'a Pod)> + use<'a> {
        self.of_kind(kind).filter(|(_, pod)| pod.runs() || (pod.is_member() && pod.started))
    }

    /// Changes when a pod of the type joins, begins to leave, or has left.
    pub(crate) fn membership(&self, kind: &str) -> u64 {
        fingerprint(
            &self
                .holders(kind)
                .map(|(id, pod)| serde_json::json!([id, pod.incarnation, is_leaving(pod)]))
                .collect(),
        )
    }

    /// The first pod of the type that has not run `clean_up` since then.
    pub(crate) fn uncleaned(&self, kind: &str) -> Option<&PodId> {
        let membership = self.has_hook(kind, HookKind::CleanUp).then(|| self.membership(kind))?;
        let mut due = self.holders(kind).filter(|(_, pod)| pod.cleaned != membership).map(|(id, _)| id);
        due.find(|id| self.definition(id).0.hook(HookKind::CleanUp).is_some())
    }
}

impl<'a> Survey<'a> {
    /// The pod's task, if it is to run `clean_up` now. No data is dropped while another pod may still have to copy it.
    pub(crate) fn cleaning(&self, id: &PodId) -> Option<&'a TaskName> {
        self.installation.uncleaned(&id.kind).filter(|first| *first == id)?;
        self.ready(id).filter(|_| {
            self.installation.holders(&id.kind).all(|(other, pod)| is_leaving(pod) || self.is_reliable(other))
        })
    }

    pub(crate) fn upkeep(&self, next: &mut Installation) {
        for (id, pod) in &mut next.pods {
            if self.cleaning(id).is_some_and(|task| self.is_done(id, HookKind::CleanUp, Some(task))) {
                pod.cleaned = self.installation.membership(&id.kind);
            }
            let is_behind = pod.data.is_behind()
                && pod.data.exists()
                && self.installation.replication(&id.kind) == Replication::Peers;
            pod.behind_since_ms = is_behind.then_some(pod.behind_since_ms.unwrap_or(self.now));
        }
    }

    /// The pod's task, if it has not run `refresh` with the present arguments.
    pub(crate) fn unrefreshed(&self, id: &PodId) -> Option<&'a TaskName> {
        let (name, task) = self.task(id)?;
        let runs = matches!(task.state, TaskState::Running { .. }) && !self.is_away(task);
        (runs && !self.is_done(id, HookKind::Refresh, Some(name))).then_some(name)
    }
}
