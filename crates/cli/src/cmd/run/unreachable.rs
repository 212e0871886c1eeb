//! Tasks on unreachable agents. With `--retries` or `--give-up-after` they are given up as those of jobs are.

use std::time::Duration;

use proffer_client::AdminClient;
use proffer_types::container::VolumeSource;
use proffer_types::settings::{Defaults, Name};
use proffer_types::{Reason, Source, Status, TaskId, TaskState};
use tokio::time::Instant;

use super::Run;

const GIVE_UP: Duration = Duration::from_millis(proffer_jobs::GIVE_UP_MS);

impl Run<'_> {
    pub(super) fn note_reachability(&mut self, task: &TaskId, status: &Status) {
        if status.state != TaskState::Unreachable {
            self.unreachable.remove(task);
        } else if self.plan.live().any(|it| it == task) && !self.unreachable.contains_key(task) {
            let container = &self.spec.container;
            let mut written = container.volumes.iter().filter(|it| it.writable && !it.is_from_sandbox());
            let may_overlap = self.plan.retries() > 0
                && container.persistent.is_empty()
                && !written.any(|it| matches!(it.source, VolumeSource::Host(_)));
            let wait = self.give_up_after.or_else(|| may_overlap.then_some(GIVE_UP));
            self.unreachable.insert(task.clone(), wait.and_then(|it| Instant::now().checked_add(it)));
            self.explain(
                "waiting for tasks on an unreachable agent; `proffer agent gone AGENT` ends them".into(),
            );
        }
    }

    pub(super) fn next_give_up(&self) -> Option<Instant> {
        // Without a leader, their statuses may be outdated.
        self.unreachable.values().flatten().min().copied().filter(|_| self.lost_since.is_none())
    }

    pub(super) async fn give_up(&mut self) {
        let is_allowed = self.give_up_after.is_some()
            || Box::pin(defaults(&self.cluster.admin)).await >= Some(Defaults::V0_6);
        let now = Instant::now();
        let due = self.unreachable.iter().filter(|(_, at)| at.is_some_and(|at| at <= now));
        for task in Vec::from_iter(due.map(|(task, _)| task.clone())) {
            if is_allowed {
                let message = "its agent is unreachable, so it was given up; it may still run".into();
                self.on_status(
                    &task,
                    &Status {
                        message,
                        ..Status::new(TaskState::Failed, Reason::AgentUnreachable, Source::Master)
                    },
                );
                self.given_up.send_modify(|all| _ = all.insert(task.clone()));
                self.kill(task);
            } else {
                self.unreachable.insert(task, Some(now + GIVE_UP));
            }
        }
    }
}

async fn defaults(admin: &AdminClient) -> Option<Defaults> {
    let settings = admin.clone().with_deadline(super::PATIENCE).settings().await.ok()?;
    Defaults::from_name(&settings.into_iter().find(|it| it.name == Name::Defaults.name())?.set?)
}
