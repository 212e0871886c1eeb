//! Turns the statuses of tasks into the planner's actual state and into events. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use proffer_client::TaskView;
use proffer_client::rows::TaskRow;
use proffer_deployments::{Actual, Desired, Failure, Instance, Report, State, TaskId, ports_in_order};
use proffer_types::checks::{CheckKind, CheckResult};
use proffer_types::{AgentId, CellTag, LaunchId, Reason, Status};

use crate::event::{About, Event};
use crate::handle::Checks;

#[derive(Debug)]
pub(crate) struct Tasks {
    pub(crate) actual: Actual,
    pub(crate) checks: Checks,
    /// Events that are not published yet.
    pub(crate) events: Vec<Event>,
    /// Failures that are not recorded yet.
    pub(crate) failures: Vec<Failure>,
    pub(crate) digests: crate::digests::Digests,
    /// Launches whose end was in a snapshot, and will be repeated as an update.
    ended: BTreeSet<LaunchId>,
    cell: CellTag,
}

impl Tasks {
    pub(crate) fn new(seed: u128, cell: CellTag) -> Self {
        let (checks, events, failures, digests, ended) = Default::default();
        Self { actual: Actual::new(seed), checks, events, failures, digests, ended, cell }
    }

    /// Takes the first snapshot of a term. `rows` were read after it, and add what it lacks.
    pub(crate) fn restore(&mut self, desired: &Desired, views: &[TaskView], rows: &[TaskRow], now: u64) {
        let rows: BTreeMap<LaunchId, &TaskRow> = rows.iter().map(|row| (row.launch, row)).collect();
        // The members of a pod that have ended go last, so that they find their instance.
        for terminal in [false, true] {
            for view in views.iter().filter(|view| view.status.state.is_terminal() == terminal) {
                let Some(mut report) = snapshot_report(desired, view, now) else { continue };
                let row = rows.get(&view.launch);
                let is_ending = row.is_none_or(|row| row.kill_ordered || row.status.state.is_terminal());
                if is_ending && report.state == State::Running {
                    report.state = State::Killing;
                }
                report.staged_ms = row.map(|row| row.created_ms);
                report.started_ms = row.and_then(|row| row.started_ms);
                self.ended.extend(terminal.then_some(view.launch));
                self.apply(desired, report, Some(&view.status));
            }
            if !terminal {
                self.events.clear();
            }
        }
    }

    /// Takes the differences that a later snapshot has shown.
    pub(crate) fn on_synced(&mut self, desired: &Desired, changed: &[TaskView], gone: &[TaskView], now: u64) {
        for view in changed {
            let Some(report) = snapshot_report(desired, view, now) else { continue };
            if !view.status.state.is_terminal() || self.ended.insert(view.launch) {
                self.apply(desired, report, Some(&view.status));
            }
        }
        for view in gone.iter().filter(|view| !view.status.state.is_terminal()) {
            let Ok(task) = view.task.as_str().parse() else { continue };
            let message = "the cluster no longer has this task".to_owned();
            self.apply(
                desired,
                Report { message, ..Report::new(task, view.agent, State::Dropped, now) },
                None,
            );
        }
        gone.iter().for_each(|view| _ = self.ended.remove(&view.launch));
    }

    /// Takes the newest status of a task.
    pub(crate) fn on_update(&mut self, desired: &Desired, view: &TaskView, now: u64) {
        if self.ended.remove(&view.launch) {
            return;
        }
        if let Some(report) = report(view, now) {
            self.apply(desired, report, Some(&view.status));
        }
    }

    /// Fails the tasks of an instance that could not be launched, so that its service backs off.
    pub(crate) fn refuse(
        &mut self,
        desired: &Desired,
        tasks: &[TaskId],
        agent: AgentId,
        message: &str,
        now: u64,
    ) {
        for task in tasks {
            let report = Report::new(task.clone(), agent, State::Error, now);
            self.apply(desired, Report { message: message.to_owned(), ..report }, None);
        }
    }

    /// Publishes the launch of an instance that the planner has just placed.
    pub(crate) fn announce(&mut self, desired: &Desired, instance: &Instance) {
        let about = self.about(desired, &instance.id, instance.agent);
        for task in &instance.tasks {
            let (state, reason, message) = (State::Staging, Reason::None, String::new());
            let (task, ports) = (task.id.clone(), task.ports.clone());
            self.events.push(Event::Task { about: about.clone(), task, state, reason, message, ports });
        }
        self.events.push(Event::Instance { about, state: State::Staging });
    }

    fn apply(&mut self, desired: &Desired, report: Report, status: Option<&Status>) {
        let (task, state, message) = (report.task.clone(), report.state, report.message.clone());
        let about = self.about(desired, &task.instance, report.agent);
        let before = self.actual.instance(&task.instance).cloned();
        let known = before.as_ref().and_then(|instance| instance.tasks.iter().find(|one| one.id == task));
        let ports = report.ports.clone().or_else(|| known.map(|task| task.ports.clone())).unwrap_or_default();
        self.failures.extend(self.actual.update(report));

        if let Some(status) = status {
            self.learn(&about, &task, status);
            self.digests.learn(desired, &task, status);
        }
        if state.is_terminal() {
            self.checks.remove(&task);
        }
        if known.is_none_or(|known| known.state != state) {
            let reason = status.map_or(Reason::None, |status| status.reason);
            self.events.push(Event::Task {
                about: about.clone(),
                task: task.clone(),
                state,
                reason,
                message,
                ports,
            });
        }
        let after = self.actual.instance(&task.instance);
        let state = after.map_or(state, |instance| instance.state());
        if before.as_ref().is_none_or(|instance| instance.state() != state) {
            self.events.push(Event::Instance { about: about.clone(), state });
        }
        let was_healthy = before.as_ref().and_then(|instance| instance.healthy());
        if let Some(healthy) = after.map(|instance| instance.healthy()).filter(|now| *now != was_healthy) {
            self.events.push(Event::Health { about, healthy });
        }
    }

    /// Keeps the check results of a status.
    fn learn(&mut self, about: &About, task: &TaskId, status: &Status) {
        let results = status.checks();
        if results.is_empty() {
            return;
        }
        let earlier = self.checks.get(task).map_or(&[][..], |results| &results[..]);
        for result in results.iter().filter(|result| result.kind == CheckKind::Health && !result.passing) {
            let same = earlier.iter().find(|other| (other.kind, other.index) == (result.kind, result.index));
            if same.is_none_or(|same| same.last_failure_ms != result.last_failure_ms) {
                let index = result.index as usize;
                self.events.push(Event::CheckFailed { about: about.clone(), task: task.clone(), index });
            }
        }
        self.checks.insert(task.clone(), results.into());
    }

    fn about(&self, desired: &Desired, instance: &proffer_deployments::InstanceId, agent: AgentId) -> About {
        let id = &instance.service;
        About {
            instance: instance.clone(),
            service: desired.configuration(id, instance.config()).or_else(|| desired.last_known(id)).cloned(),
            agent: agent.text(self.cell),
            host: self.actual.agent(agent).map(|agent| agent.address.clone()).unwrap_or_default(),
        }
    }
}

/// The instances that have run, newest first.
pub(crate) fn started(rows: &[TaskRow]) -> impl Iterator<Item = (proffer_deployments::InstanceId, AgentId)> {
    let rows =
        BTreeMap::from_iter(rows.iter().filter(|row| row.started_ms.is_some()).map(|row| (row.launch, row)));
    rows.into_values()
        .rev()
        .filter_map(|row| Some((row.task_id.as_str().parse::<TaskId>().ok()?.instance, row.agent)))
}

/// `None` if the task is not an instance of a service.
fn report(view: &TaskView, at_ms: u64) -> Option<Report> {
    let status = &view.status;
    let has_been_ready = |it: &CheckResult| it.kind == CheckKind::Readiness && it.first_success_ms.is_some();
    Some(Report {
        reason: status.reason_word().to_owned(),
        message: cause(status),
        healthy: status.healthy,
        ready: status.ready,
        address: status.network_address(),
        was_ready: status.ready == Some(false) && status.checks().iter().any(has_been_ready),
        ..Report::new(view.task.as_str().parse().ok()?, view.agent, status.state, at_ms)
    })
}

/// A status's message, or else why its task has ended.
pub(crate) fn cause(status: &Status) -> String {
    match (status.exit_code, status.signal) {
        _ if !status.message.is_empty() || !status.state.is_terminal() => status.message.clone(),
        (Some(code), _) => format!("exited with code {code}"),
        (_, Some(signal)) => format!("terminated by signal {signal}"),
        _ => status.reason_word().replace('_', " "),
    }
}

fn snapshot_report(desired: &Desired, view: &TaskView, now: u64) -> Option<Report> {
    let mut report = report(view, if view.status.wall_ms == 0 { now } else { view.status.wall_ms.min(now) })?;
    if let Some(resources) = &view.resources {
        let held: Vec<u16> = resources.ports().values().filter_map(|port| port.try_into().ok()).collect();
        let TaskId { instance, container, .. } = &report.task;
        report.ports = Some(match desired.configuration(&instance.service, instance.config()) {
            Some(service) => ports_in_order(&service.spec, container.as_deref(), &held),
            None => held,
        });
    }
    Some(report)
}
