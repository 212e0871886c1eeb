//! Builds the records of [`status`].

use proffer_cluster::Cluster;
use proffer_marathon::status::Setup;
use proffer_types::states::JobState;
use proffer_types::{AgentId, CellTag};
use serde_json::json;

use crate::cron::rfc3339;
use crate::run::Attempt;
use crate::state::Omission;
use crate::status::{self, Kind, Status};
use crate::{Entry, Jobs, Layout, Run, TaskName, Tasks, limits, metronome};

/// How many scheduled times are shown.
const NEXT_TIMES: usize = 3;

/// The state of jobs at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Report<'a> {
    pub jobs: &'a Jobs,
    pub tasks: &'a Tasks,
    pub cluster: &'a Cluster,
    pub cell: CellTag,
    /// The framework's id, as text.
    pub framework: &'a str,
    pub now: u64,
}

fn kind(layout: Layout) -> Kind {
    match layout {
        Layout::Single => Kind::Single,
        Layout::Array(_) => Kind::Array,
        Layout::Gang(_) => Kind::Gang,
    }
}

impl Omission {
    pub(crate) fn message(&self) -> &str {
        self.skipped.as_deref().unwrap_or("proffer-services was not active in time")
    }
}

impl Entry {
    pub(crate) fn is_paused(&self) -> bool {
        let schedules = &self.record.schedules;
        self.record.paused.is_some()
            || (!schedules.is_empty() && schedules.iter().all(|it| !it.schedule.enabled))
    }
}

impl Report<'_> {
    pub(crate) fn next_times(&self, entry: &Entry) -> Vec<String> {
        let each = entry.record.schedules.iter().flat_map(|it| it.upcoming(self.now).take(NEXT_TIMES));
        let mut times = Vec::from_iter(each);
        times.sort_unstable();
        times.into_iter().take(NEXT_TIMES).map(rfc3339).collect()
    }

    pub fn job(&self, entry: &Entry) -> status::Job {
        let record = &entry.record;
        let (job, layout) = (&record.definition.job, record.definition.policy().layout);
        let schedules = record.schedules.iter().map(|it| status::Schedule {
            id: it.schedule.id.clone(),
            cron: it.schedule.cron.clone(),
            timezone: it.schedule.timezone.clone(),
            enabled: it.schedule.enabled,
            concurrency_policy: format!("{:?}", it.schedule.concurrency_policy).to_uppercase(),
            next_runs: Vec::from_iter(
                it.upcoming(self.now)
                    .take(NEXT_TIMES)
                    .filter_map(|time| Some(it.timetable.as_ref()?.local(time))),
            ),
        });
        status::Job {
            id: job.id.clone(),
            role: entry.role().to_string(),
            description: job.description.clone().unwrap_or_default(),
            kind: kind(layout),
            size: layout.size(),
            schedules: schedules.collect(),
            dependencies: job.parents().map(str::to_owned).collect(),
            paused: entry.is_paused(),
            overdue: entry.is_overdue(),
            set: job.labels.get(proffer_marathon::labels::SET).cloned(),
            next_run_at: record.schedules.iter().filter_map(|it| it.next_ms).min().map(rfc3339),
            active_runs: entry.active.len() as u32,
            last_run: entry.runs().max_by_key(|run| run.number).map(|run| self.summary(run)),
            success_count: record.successes.count,
            failure_count: record.failures.count,
            last_success_at: record.successes.last_ms.map(rfc3339),
            last_failure_at: record.failures.last_ms.map(rfc3339),
            blocked: self
                .tasks
                .blocked_run(entry, self.now)
                .and_then(|run| self.unreachable(entry, run))
                .map(|it| format!("{}. It needs {}", it.message, it.would_help.unwrap_or_default())),
            misfit: entry
                .active
                .first()
                .and_then(|run| crate::fit_warning(run.definition.as_ref()?, self.cluster)),
        }
    }

    pub fn detail(&self, entry: &Entry, is_editor: bool) -> status::JobDetail {
        let mut definition = metronome::definition(entry, is_editor);
        definition["schedules"] = json!(entry.schedules());
        let meaning = entry.record.definition.meaning();
        status::JobDetail {
            job: self.job(entry),
            setup: meaning.map(|(spec, _)| Setup::of(spec, is_editor)).unwrap_or_default(),
            next_runs: self.next_times(entry),
            labels: entry.record.definition.job.labels.visible(is_editor),
            definition,
            framework: self.framework.to_owned(),
        }
    }

    pub fn runs(&self, entry: &Entry) -> status::Runs {
        let mut runs = Vec::from_iter(entry.runs());
        runs.sort_by_key(|run| std::cmp::Reverse(run.number));
        let omitted = entry.record.omissions.iter().rev().map(|it| status::Omitted {
            schedule: it.schedule.clone(),
            status: if it.skipped.is_some() { JobState::Skipped } else { JobState::Missed }.into(),
            scheduled_at: rfc3339(it.at_ms),
            count: it.count,
            message: it.message().to_owned(),
        });
        status::Runs {
            runs: runs.into_iter().map(|run| self.summary(run)).collect(),
            omitted: omitted.collect(),
        }
    }

    /// The tasks whose result is not stored yet.
    fn open_attempts<'a>(&'a self, run: &'a Run) -> impl Iterator<Item = Attempt> {
        let open = self.tasks.of(&run.job, &run.id).filter(|(name, _)| run.awaits(name));
        open.map(|(name, task)| Attempt::new(name, task))
    }

    /// By index, then by number.
    pub(crate) fn attempts(&self, run: &Run) -> Vec<Attempt> {
        let ended = run.successes.iter().chain(&run.failures).cloned();
        let mut all = Vec::from_iter(ended.chain(self.open_attempts(run).take(limits::ATTEMPTS)));
        all.sort_by_key(|attempt| (attempt.index, attempt.attempt));
        all
    }

    pub(crate) fn status(&self, run: &Run) -> Status {
        match (run.ended_ms, &run.failure) {
            (Some(_), None) => Status::Success,
            (Some(_), Some(_)) => Status::Failed,
            _ if run.started_ms.is_some() => Status::Active,
            _ if run.failures.is_empty() && self.open_attempts(run).next().is_none() => Status::Initial,
            _ => Status::Starting,
        }
    }

    /// A run without its attempts.
    pub fn summary(&self, run: &Run) -> status::Run {
        status::Run {
            id: run.id.to_string(),
            job: run.job.to_string(),
            status: self.status(run),
            stopping: run.ended_ms.is_none() && run.failure.is_some(),
            held_by: run.held_by.clone().filter(|_| run.ended_ms.is_none()),
            message: run.failure.clone(),
            started_by: run.started_by.clone(),
            scheduled_at: run.scheduled_ms.map(rfc3339),
            created_at: rfc3339(run.created_ms),
            started_at: run.started_ms.map(rfc3339),
            completed_at: run.ended_ms.map(rfc3339),
            duration_ms: run.ended_ms.unwrap_or(self.now).saturating_sub(run.created_ms),
            kind: kind(run.layout),
            size: run.layout.size(),
            running: self.tasks.of(&run.job, &run.id).filter(|(_, task)| !task.has_ended()).count() as u32,
            unreachable: self.tasks.unreachable(run).count() as u32,
            succeeded: run.succeeded.count(),
            failed: run.failed.count(),
            failed_indexes: format!("{:.1000}", run.failed),
            last_failure: run.telling_failure().map(|attempt| self.attempt(run, attempt.clone())),
            attempts: Vec::new(),
            framework: self.framework.to_owned(),
        }
    }

    pub fn run(&self, run: &Run) -> status::Run {
        let attempts = self.attempts(run).into_iter().map(|attempt| self.attempt(run, attempt));
        status::Run { attempts: attempts.collect(), ..self.summary(run) }
    }

    fn attempt(&self, run: &Run, attempt: Attempt) -> status::Attempt {
        let name = TaskName { attempt: attempt.attempt, ..run.task(attempt.index) };
        let live = self.tasks.by_name.get(&name).filter(|task| !task.has_ended());
        status::Attempt {
            task: name.to_string(),
            index: attempt.index,
            attempt: attempt.attempt,
            state: attempt.state,
            agent: AgentId(attempt.agent).text(self.cell),
            host: attempt.host,
            network_address: live.and_then(|task| task.status.network_address()).map(|ip| ip.to_string()),
            launch: attempt.launch,
            exit_code: attempt.exit_code,
            reason: attempt.reason,
            message: attempt.message,
            started_at: attempt.started_ms.map(rfc3339),
            completed_at: attempt.ended_ms.map(rfc3339),
        }
    }
}

impl Run {
    /// In an array, the newest failure may be of an index that has succeeded since.
    pub(crate) fn telling_failure(&self) -> Option<&Attempt> {
        let is_final = |attempt: &&Attempt| !self.layout.is_gang() && self.failed.contains(attempt.index);
        self.failures.iter().rev().find(is_final).or(self.last_failure.as_ref())
    }
}

impl Attempt {
    pub(crate) fn task(&self, run: &Run) -> String {
        TaskName { attempt: self.attempt, ..run.task(self.index) }.to_string()
    }
}
