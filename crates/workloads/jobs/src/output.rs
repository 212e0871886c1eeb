//! Where the output of an ended attempt is, and the last lines that are kept in case that machine is lost.

use std::sync::Arc;

use crate::status::Output;
use crate::{Entry, Run, TaskName, limits};

impl Run {
    /// The failed attempt whose last lines are still to be stored, with its launch.
    pub fn unsaved_failure(&self) -> Option<(TaskName, u64)> {
        let attempt = self
            .telling_failure()
            .filter(|it| it.launch != 0 && !self.last_lines.contains_key(&it.launch))?;
        // The last place is for the failure that ends the run.
        (self.last_lines.len() + usize::from(self.ended_ms.is_none()) < limits::LAST_LINES)
            .then(|| (TaskName { attempt: attempt.attempt, ..self.task(attempt.index) }, attempt.launch))
    }
}

impl Entry {
    #[must_use]
    pub fn with_last_lines(&self, run: &str, launch: u64, lines: [String; 2]) -> Self {
        let mut entry = self.clone();
        if let Some(run) = entry.active.iter_mut().chain(entry.history.iter_mut()).find(|it| &*it.id == run) {
            Arc::make_mut(run).last_lines.insert(launch, lines);
        }
        entry
    }

    /// `None` if the attempt has no record.
    pub fn output(&self, name: &TaskName) -> Option<Output> {
        let run = self.run(&name.run)?;
        let mut attempts = run.failures.iter().chain(&run.successes).chain(&run.last_failure);
        let attempt =
            attempts.find(|it| (it.index, it.attempt) == (name.index, name.attempt) && it.launch != 0)?;
        Some(Output {
            role: self.role().to_string(),
            agent: attempt.agent,
            launch: attempt.launch,
            last_lines: run.last_lines.get(&attempt.launch).cloned(),
        })
    }
}
