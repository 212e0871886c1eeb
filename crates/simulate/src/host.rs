//! An agent's machine: tasks that only pretend to run, and the volumes on its disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_agent::core::{Core, Effect, Need};
use proffer_disks::volumes::{Held, Inventory, Job, Step};
use proffer_lifecycle::{End, Event, KillCause, KillSent};
use proffer_types::LaunchId;
use proffer_types::checks::{CheckKind, CheckResult};
use proffer_types::record::{LaunchOrder, TaskSpec};
use proffer_types::volume::{VolumeInfo, VolumeName};

use crate::cluster::Shared;
use crate::program::Program;
use crate::rng::Rng;
use crate::state::Run;

const SIGKILL: i32 = 9;
const SIGTERM: i32 = 15;

enum Due {
    Recovered,
    Made(LaunchId, Need),
    Volumes(Job),
    /// Dropped if its task has ended by then.
    Task(Event),
}

pub(crate) struct Host {
    shared: Arc<Shared>,
    pub(crate) name: String,
    pub(crate) rng: Rng,
    /// The running tasks, each with its position among the cluster's runs.
    running: BTreeMap<LaunchId, usize>,
    volumes: BTreeMap<(VolumeName, u64), VolumeInfo>,
    /// By time, and then in the order in which they were planned.
    agenda: BTreeMap<(u64, u64), Due>,
    planned: u64,
}

impl Host {
    pub(crate) fn new(shared: Arc<Shared>, name: String, rng: Rng) -> Self {
        let (running, volumes, agenda) = Default::default();
        Self { shared, name, rng, running, volumes, agenda, planned: 0 }
    }

    pub(crate) fn has_volumes(&self) -> bool {
        !self.volumes.is_empty()
    }

    pub(crate) fn next_due_ms(&self) -> Option<u64> {
        self.agenda.keys().next().map(|(at, _)| *at)
    }

    /// Performs an effect that concerns the machine. The others need a disk or programs, and are dropped.
    pub(crate) fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::Recover { .. } => self.plan(0, Due::Recovered),
            Effect::Make { launch, need } => {
                let delay = self.rng.below(1_000);
                self.plan(delay, Due::Made(launch, need));
            }
            Effect::Volumes(job) => self.plan(5, Due::Volumes(job)),
            Effect::Launch { order, .. } => self.start(&order),
            Effect::LaunchGroup { orders, .. } => orders.iter().for_each(|order| self.start(order)),
            Effect::Kill { launch, grace_ms } => {
                let (kill_sent, kill_cause) = (KillSent::Term, KillCause::Order);
                let delay = self.rng.below(grace_ms.min(1_000));
                self.end(
                    delay,
                    launch,
                    End { signal: Some(SIGTERM), kill_sent, kill_cause, ..End::default() },
                );
            }
            _ => {}
        }
    }

    /// Tells the agent the next thing that is due. Returns false if there is none.
    pub(crate) fn advance(&mut self, core: &mut Core) -> bool {
        let now = self.shared.now_ms();
        let Some(next) = self.agenda.first_entry().filter(|next| next.key().0 <= now) else { return false };
        match next.remove() {
            Due::Recovered => core.on_container_event(Event::Recovered),
            Due::Made(launch, need) => core.on_made(launch, need),
            Due::Volumes(job) => core.on_volumes(self.work(job)),
            Due::Task(event) if event.launch().is_some_and(|launch| self.running.contains_key(&launch)) => {
                if let Event::Ended { launch, end } = &event {
                    self.finish(*launch, end.exit_code);
                }
                core.on_container_event(event);
            }
            Due::Task(_) => {}
        }
        true
    }

    /// Ends one task with SIGKILL, if any runs.
    pub(crate) fn crash_task(&mut self) {
        let which = self.rng.below(self.running.len() as u64) as usize;
        if let Some(launch) = self.running.keys().nth(which).copied() {
            self.end(0, launch, End { signal: Some(SIGKILL), ..End::default() });
        }
    }

    /// Ends all tasks without a report. The volumes stay.
    pub(crate) fn power_off(&mut self) {
        self.agenda.clear();
        while let Some(launch) = self.running.keys().next().copied() {
            self.finish(launch, None);
        }
    }

    fn start(&mut self, order: &LaunchOrder) {
        let (launch, delay) = (order.launch, 5 + self.rng.below(300));
        let (task, host) = (order.task_id.clone(), self.name.clone());
        self.shared.note(format!("task {task} starts on {host}"));
        let mut records = self.shared.lock();
        self.running.insert(launch, records.runs.len());
        records.runs.push(Run { task, host, running: true, exit_code: None });
        drop(records);
        let started_unix_ms = self.shared.wall_ms() + delay;
        self.plan(delay, Due::Task(Event::Started { launch, isolation: "linux", started_unix_ms }));
        let details = passing_checks(&order.spec, started_unix_ms);
        for kind in details.iter().filter(|check| check.index == 0).map(|check| check.kind) {
            let (message, details) = (String::new(), details.clone());
            let event = Event::Checked { launch, kind, ok: true, consecutive_failures: 0, message, details };
            self.plan(delay + 500, Due::Task(event));
        }
        if let Program::Exit { after, code } = (self.shared.settings.program)(&order.to_frozen()) {
            let after = u64::try_from(after.as_millis()).unwrap_or(u64::MAX);
            self.end(delay.saturating_add(after), launch, End { exit_code: Some(code), ..End::default() });
        }
        if order.spec.max_completion_ms > 0 {
            let (kill_sent, kill_cause) = (KillSent::Term, KillCause::MaxCompletion);
            let end = End { signal: Some(SIGTERM), kill_sent, kill_cause, ..End::default() };
            self.end(delay.saturating_add(order.spec.max_completion_ms), launch, end);
        }
    }

    fn end(&mut self, delay: u64, launch: LaunchId, end: End) {
        let end = End { finished_unix_ms: self.shared.wall_ms().saturating_add(delay), ..end };
        self.plan(delay, Due::Task(Event::Ended { launch, end }));
    }

    fn finish(&mut self, launch: LaunchId, exit_code: Option<i32>) {
        let Some(at) = self.running.remove(&launch) else { return };
        let mut records = self.shared.lock();
        let run = &mut records.runs[at];
        (run.running, run.exit_code) = (false, exit_code);
        let how = exit_code.map_or_else(|| "is killed".into(), |code| format!("exits with {code}"));
        let text = format!("task {} {how}", run.task);
        drop(records);
        self.shared.note(text);
    }

    fn work(&mut self, job: Job) -> Inventory {
        for step in job.steps {
            let key = (step.volume().name.clone(), step.volume().uid);
            match step {
                Step::Create(volume) | Step::Grow(volume) => self.volumes.insert(key, volume),
                Step::Destroy(_) => self.volumes.remove(&key),
            };
        }
        let held = |info: &VolumeInfo| Held { info: info.clone(), used_bytes: None, enforced: true };
        Inventory { held: self.volumes.values().map(held).collect(), ..Inventory::default() }
    }

    fn plan(&mut self, delay: u64, due: Due) {
        self.planned += 1;
        self.agenda.insert((self.shared.now_ms().saturating_add(delay), self.planned), due);
    }
}

fn passing_checks(spec: &TaskSpec, at_ms: u64) -> Vec<CheckResult> {
    let counts = [
        (CheckKind::Health, usize::from(spec.health.is_some()) + spec.more_health.len()),
        (CheckKind::Readiness, usize::from(spec.readiness.is_some())),
        (CheckKind::Report, spec.report_checks.len()),
    ];
    let passing = |kind, index| CheckResult {
        kind,
        index,
        passing: true,
        consecutive_failures: 0,
        code: None,
        last_failure: String::new(),
        first_success_ms: Some(at_ms),
        last_success_ms: Some(at_ms),
        last_failure_ms: None,
    };
    counts.into_iter().flat_map(|(kind, n)| (0..n as u32).map(move |index| passing(kind, index))).collect()
}
