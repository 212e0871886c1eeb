//! What a change loses by stopping tasks, according to `stopLoses` in `package.json`.

use std::collections::BTreeMap;

use proffer_types::AgentId;

use crate::plan::installation::Goal;
use crate::plan::records::State;
use crate::plan::survey::Drift;
use crate::plan::{Actual, Installation, PodId, Survey};

impl Installation {
    fn stop_loses(&self, id: &PodId) -> Option<&str> {
        let own = self.releases[&self.pods[id].release].package.about();
        // The package of release 0.5 lacks the key.
        let released = match (&*own.name, &*own.version, &*id.kind) {
            ("flink", "2.3.0", "jobmanager") => "all running jobs and their state",
            ("flink", "2.3.0", "taskmanager") => "the running jobs that have no checkpoints",
            _ => "",
        };
        Some(own.stop_loses.get(&id.kind).map_or(released, String::as_str)).filter(|what| !what.is_empty())
    }

    /// One sentence for each thing that is lost with the tasks that `before` keeps and this installation stops.
    pub fn losses(&self, before: &Self, actual: &Actual, now: u64) -> Vec<String> {
        let placed = self.clone().with_places(self.release());
        let (old, new) = (Survey::new(before, actual, now), Survey::new(&placed, actual, now));
        let stops = |id: &PodId| {
            let (was, Some(pod)) = (&before.pods[id], placed.pods.get(id)) else { return true };
            let leader = self.leaders.get(&id.kind).filter(|it| Some(*it) != before.leaders.get(&id.kind));
            self.state != State::Installed
                || pod.goal != Goal::Run
                || (pod.epoch, pod.replacing) != (was.epoch, was.replacing)
                || leader.is_some_and(|it| it.index == id.index && it.successor.is_some())
                || (new.drift(id, pod) == Drift::Restart
                    && (self.target != before.target || old.drift(id, was) != Drift::Restart))
        };
        let mut lost: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (id, _) in before.present().filter(|(id, pod)| pod.goal == Goal::Run && old.task(id).is_some()) {
            if let Some(what) =
                before.stop_loses(id).filter(|_| before.state == State::Installed && stops(id))
            {
                lost.entry(what).or_default().push(id.to_string());
            }
        }
        lost.into_iter().map(|(what, pods)| format!("stopping {} loses {what}", pods.join(", "))).collect()
    }
}

impl Survey<'_> {
    pub(crate) fn drain_losses(
        &self,
        agent_text: &dyn Fn(AgentId) -> String,
    ) -> BTreeMap<String, Vec<String>> {
        let (mut lost, name) = (BTreeMap::<_, Vec<_>>::new(), &self.installation.name);
        for (id, _) in self.installation.present() {
            if let Some(((_, task), what)) = self.task(id).zip(self.installation.stop_loses(id)) {
                lost.entry(agent_text(task.agent))
                    .or_default()
                    .push(format!("stopping {id} of {name} loses {what}"));
            }
        }
        lost
    }
}
