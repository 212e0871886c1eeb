//! What preemption may kill.

use proffer_types::event::LaunchKind;
use proffer_types::{LaunchId, Task};

use crate::Registry;

/// The launch that identifies a task's unit: its executor, the first member of its group, or the task itself.
fn unit_id(task: &Task) -> LaunchId {
    match task.kind {
        LaunchKind::TaskOf(executor) => executor,
        LaunchKind::Task | LaunchKind::Executor(_) => task.group.map_or(task.launch_id, |group| group.first),
    }
}

impl Registry {
    /// The live launches that are preempted together with this one, oldest first.
    pub(crate) fn unit_of(&self, task: &Task) -> Vec<&Task> {
        self.launches_on_agent(task.agent).filter(|other| unit_id(other) == unit_id(task)).collect()
    }
}
