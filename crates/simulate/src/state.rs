//! What a test can read of a simulated cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use proffer_registry::Registry;
use proffer_types::volume::PersistentVolume;
use proffer_types::{Task, TaskId, TaskState};

/// One start of a task, as its host saw it. The masters may never learn how it ended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Run {
    /// The task's id.
    pub task: TaskId,
    /// The agent's host name.
    pub host: String,
    /// Whether it still runs.
    pub running: bool,
    /// Its exit code, unless it runs or was killed.
    pub exit_code: Option<i32>,
}

/// The cluster at one moment.
#[derive(Clone, Debug)]
pub struct State {
    pub(crate) registry: Registry,
    pub(crate) runs: Vec<Run>,
    /// The live tasks as the SDK presents them, converted on first use.
    pub(crate) tasks: OnceLock<Vec<Task>>,
}

impl State {
    /// The tasks of all frameworks that are not terminal.
    pub fn tasks(&self) -> impl Iterator<Item = &Task> {
        let mut specs = BTreeMap::new();
        let live = self.registry.tasks().filter(|task| !task.is_terminal()).map(|task| {
            task.to_frozen(
                specs.entry(task.digest).or_insert_with(|| Arc::new(task.spec.to_frozen())).clone(),
            )
        });
        self.tasks.get_or_init(|| live.collect()).iter()
    }

    /// The tasks in the state `RUNNING`.
    pub fn running(&self) -> impl Iterator<Item = &Task> {
        self.tasks().filter(|task| task.status.state == TaskState::Running)
    }

    /// Every start of a task since the cluster began.
    pub fn runs(&self) -> &[Run] {
        &self.runs
    }

    /// The persistent volumes.
    pub fn volumes(&self) -> impl Iterator<Item = &PersistentVolume> {
        self.registry.volumes()
    }

    /// The value of a key in the state store of the newest framework that has it.
    pub fn stored(&self, key: &str) -> Option<Vec<u8>> {
        let value = |id| self.registry.store(id).get(key).map(|entry| entry.value.clone());
        self.registry.frameworks().filter_map(|framework| value(framework.id)).last()
    }
}
