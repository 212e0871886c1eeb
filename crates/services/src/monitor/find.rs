//! The problems of services, packages, jobs, certificates and the edge proxy. No I/O.
//!
//! A cause can leave the cluster in a notification. Statuses and checks carry no output of a task, but a package's hooks do.

use std::collections::{BTreeMap, VecDeque};

use proffer_cluster::Agent;
use proffer_deployments::{Action, TaskId, explain, summary};
use proffer_jobs::{Entry, Report, Trouble};
use proffer_marathon::Service;
use proffer_marathon::status::{self, Cause, CertificateState, Status};
use proffer_packages::plan::records::{Detail, PodData, PodState};
use proffer_records::problem::{Problem, Severity, kind};
use proffer_records::text::second;
use proffer_types::team::CLUSTER_ROLE;

use super::notes::Note;
use super::stalls::Stall;
use crate::View;
use crate::packages::OUTPUT;

/// A change that takes longer is listed, and one that has its service down for longer is reported.
const SLOW_MS: u64 = 2 * 60_000;
/// A change that takes longer is reported.
const STUCK_MS: u64 = 15 * 60_000;
/// This many failures within that time are a problem, even if each restart is quick.
const FAILURES_MAX: usize = 3;
const FAILURES_MS: u64 = 10 * 60_000;
const CALM_MS: u64 = 60_000;
const EXPIRY_MS: u64 = 14 * 24 * 3_600_000;

#[derive(Debug)]
struct Failure {
    at_ms: u64,
    task: String,
    text: String,
}

/// The newest failures of each service and package.
#[derive(Debug, Default)]
pub(super) struct Failures(BTreeMap<String, VecDeque<Failure>>);

impl Failures {
    pub(super) fn add(&mut self, Note { item, is_own_failure }: &Note) {
        let entry = &item.entry;
        let Some(task) = entry.task.as_ref().filter(|_| *is_own_failure && entry.subject != "job") else {
            return;
        };
        let own = self.0.entry(entry.object.clone()).or_default();
        if own.iter().all(|it| it.task != *task) {
            let at = own.partition_point(|it| it.at_ms <= entry.at_ms);
            own.insert(at, Failure { at_ms: entry.at_ms, task: task.clone(), text: entry.message.clone() });
            own.drain(..own.len().saturating_sub(FAILURES_MAX));
        }
    }

    /// The last one stays longer than any back-off.
    pub(super) fn forget(&mut self, now: u64) {
        self.0.retain(|_, own| own.back().is_some_and(|it| now < it.at_ms + 12 * FAILURES_MS));
    }

    fn of(&self, object: &str) -> impl DoubleEndedIterator<Item = &Failure> {
        self.0.get(object).into_iter().flatten()
    }
}

pub(super) struct Finder<'a> {
    view: &'a View,
    /// The agents that have failed or are in maintenance, by host name.
    absent: BTreeMap<&'a str, &'a Agent>,
    now: u64,
}

fn has_failed(agent: &Agent) -> bool {
    (agent.is_silent() || agent.problem.is_some()) && !agent.draining
}

fn keeps_failing(failures: &[&Failure], now: u64) -> Option<String> {
    let is_frequent = failures.iter().filter(|it| now < it.at_ms + FAILURES_MS).count() >= FAILURES_MAX;
    // It is over once it has run for much longer than between those failures.
    let first_ms = failures.first()?.at_ms;
    let last = failures
        .last()
        .filter(|it| is_frequent && now < it.at_ms + (2 * (it.at_ms - first_ms)).max(CALM_MS))?;
    Some(format!(
        "It has failed at least {FAILURES_MAX} times in {} minutes. {}",
        FAILURES_MS / 60_000,
        last.text
    ))
}

impl<'a> Finder<'a> {
    pub(super) fn new(view: &'a View, now: u64) -> Self {
        let absent = view.actual.agents().filter(|it| has_failed(it) || it.draining || it.is_restarting());
        Self { view, absent: absent.map(|it| (it.host.as_str(), it)).collect(), now }
    }

    /// The absent machine that an explanation names.
    fn named(&self, text: &str) -> Option<&'a Agent> {
        let words = text.split([' ', ',', ';', ':', '(', ')']).map(|it| it.trim_end_matches('.'));
        words.filter_map(|it| self.absent.get(it).copied()).max_by_key(|it| has_failed(it))
    }

    /// The absent machine that a constraint ties a service to.
    fn required(&self, service: &Service) -> Option<&'a Agent> {
        let named =
            service.spec.constraints().iter().filter(|it| it.field() == "@hostname" && it.allows(it.value()));
        named.filter_map(|it| self.absent.get(it.value()?).copied()).max_by_key(|it| has_failed(it))
    }

    pub(super) fn service(&self, service: &Service, failures: &Failures) -> Option<Problem> {
        let (View { desired, actual, .. }, id, now) = (self.view, service.id(), self.now);
        let row = summary(desired, actual, id, now)?;
        let is_current = |it: &&Failure| {
            it.task
                .parse::<TaskId>()
                .is_ok_and(|task| task.instance.config() == service.last_config_change_at)
        };
        let failures = Vec::from_iter(failures.of(id.as_str()).filter(is_current));
        let problem = |kind, severity, state: &str| {
            Problem::new(kind, id.as_str(), severity, format!("{id} {state}")).of(&row.role)
        };
        let history = format!(
            "`proffer history {id}` shows its failures, and `proffer logs {id} --since 1h` the output"
        );
        if row.waiting.is_some()
            && let Some(found) = self.short_service(service, &row, failures.last().copied(), &history)
            && (found.severity > Severity::Notice || keeps_failing(&failures, now).is_none())
        {
            return Some(found);
        }
        if let Some(cause) = keeps_failing(&failures, now).filter(|_| row.instances > 0) {
            return Some(
                problem(kind::SERVICE_UNHEALTHY, Severity::Warning, "is unstable").because(&cause, &history),
            );
        }
        if let Some(cause) = proffer_deployments::overlap(service, actual) {
            let remedy = "Switch that machine off, and run `proffer agent gone`. With the unreachableStrategy `disabled`, a service waits for that";
            return Some(
                problem(kind::SERVICE_MAY_OVERLAP, Severity::Warning, "may run twice")
                    .because(&cause, remedy),
            );
        }
        let cause = format!("All {} instances are on {}", row.instances, row.only_host.as_ref()?);
        let problem = problem(kind::SERVICE_NOT_SPREAD, Severity::Notice, "runs on one machine");
        Some(problem.because(&cause, &format!("`proffer service restart {id}` spreads them")))
    }

    /// A service that is not at its target.
    fn short_service(
        &self,
        service: &Service,
        row: &status::Service,
        last: Option<&Failure>,
        history: &str,
    ) -> Option<Problem> {
        let (View { desired, actual, .. }, id, now) = (self.view, service.id(), self.now);
        let why = explain(desired, actual, id, now);
        let serves = |it: &std::sync::Arc<proffer_deployments::Instance>| {
            !it.silent && it.serves(&desired.configuration(id, it.id.config()).map_or(service, |it| it).spec)
        };
        // An instance that is joining the edge proxy has passed its checks.
        let is_down = row.instances > 0
            && (row.healthy == 0 || (why.cause == Cause::NotReady && !actual.instances(id).any(serves)));
        let is_short = is_down || row.healthy < row.instances;
        let deployment = desired.deployment_of(id);
        let is_new =
            deployment.and_then(|it| it.changes.get(id)).is_some_and(|it| it.action == Action::Start);
        let age_ms = deployment.map(|it| now.saturating_sub(it.started_ms));
        let last = last.filter(|it| why.cause == Cause::Backoff || (is_short && now < it.at_ms + SLOW_MS));
        let hosts = actual
            .instances(id)
            .filter_map(|it| self.absent.get(actual.agent(it.agent)?.host.as_str()).copied());
        let machine = hosts
            .chain(self.named(&why.message).filter(|_| why.cause == Cause::Volume))
            .chain(self.required(service).filter(|_| why.cause == Cause::NoAgentFits))
            .max_by_key(|it| has_failed(it));
        let is_own_fault = row.status == Status::Delayed || row.unhealthy > 0 || last.is_some();
        let machine = machine.filter(|_| !is_own_fault);
        let is_lost = is_short && machine.is_some_and(has_failed);
        let (state, is_planned) = match age_ms {
            _ if row.never_fits && !is_lost => ("can never fit", false),
            _ if row.unhealthy > 0 => ("is unhealthy", false),
            _ if is_own_fault => ("is failing", false),
            _ if is_lost => ("has lost a machine", false),
            _ if row.status == Status::Waiting => {
                ("is waiting", !is_down && machine.is_some() && why.cause != Cause::NoAgentFits)
            }
            _ if why.cause == Cause::Held => ("has a deployment that did not complete", false),
            _ if matches!(why.cause, Cause::Paused | Cause::Promotion) => {
                ("waits for a decision", !is_down || is_new)
            }
            Some(..SLOW_MS) => return None,
            Some(age_ms) => ("is still deploying", age_ms < STUCK_MS && (!is_down || is_new)),
            None if is_short => ("lacks healthy instances", !is_down && machine.is_some()),
            None => return None,
        };
        let severity = match () {
            () if is_planned => Severity::Notice,
            () if is_down && !is_new => Severity::Critical,
            () => Severity::Warning,
        };
        let counted = if row.has_health_checks { "healthy" } else { "running" };
        let reason = match last {
            Some(last) if why.cause == Cause::Backoff => last.text.clone(),
            Some(last) => format!("{}. {}", last.text, why.message),
            None => why.message.clone(),
        };
        let remedy = match (&why.would_help, machine) {
            _ if is_own_fault => history.to_owned(),
            (Some(help), _) => format!("What would help: {help}"),
            (None, _) => format!("`proffer service explain {id}` shows what it waits for"),
        };
        let title = format!("{}{id} {state}", if severity == Severity::Critical { "Down: " } else { "" });
        let lost = machine
            .filter(|it| is_lost && !reason.contains(&it.host))
            .map(|it| format!("{} has failed. ", it.host));
        let cause =
            format!("{} of {} {counted}. {}{reason}", row.healthy, row.instances, lost.unwrap_or_default());
        let problem =
            Problem::new(kind::SERVICE_UNHEALTHY, id.as_str(), severity, title).because(&cause, &remedy);
        Some(problem.of(&row.role).on(machine.map(|it| it.host.as_str())))
    }

    pub(super) fn package(
        &self,
        Detail { summary: it, pods, endpoints, .. }: &Detail,
        failures: &Failures,
    ) -> Option<Problem> {
        let (name, now) = (&it.name, self.now);
        let problem = |severity, state: &str| {
            let down = if severity == Severity::Critical { "Down: " } else { "" };
            Problem::new(kind::PACKAGE_UNHEALTHY, name, severity, format!("{down}Package {name} {state}"))
                .of(&it.role)
        };
        let failures = Vec::from_iter(failures.of(name).filter(|failure| failure.at_ms > it.changed_ms));
        let history = format!(
            "`proffer history {name}` shows its failures, and `proffer logs {name} --since 1h` the output"
        );
        let show = format!("`proffer package show {name}` shows each pod, and what it needs");
        let host_of =
            |pod: &proffer_packages::plan::records::Pod| self.absent.get(pod.host.as_deref()?).copied();
        if let Some(full) = it.cannot_write.first() {
            let host = pods.iter().find(|pod| pod.cannot_write.is_some()).and_then(|pod| pod.host.as_deref());
            let stops = it.healthy == 0 || pods.iter().any(|pod| pod.leads && pod.cannot_write.is_some());
            let severity = if stops { Severity::Critical } else { Severity::Warning };
            return Some(
                problem(severity, "cannot write").because(&format!("{name}, {full}"), &show).on(host),
            );
        }
        let unstable = keeps_failing(&failures, now).filter(|_| it.instances > 0);
        let unstable =
            unstable.map(|cause| problem(Severity::Warning, "is unstable").because(&cause, &history));
        if it.instances == 0
            || matches!(it.status, Status::Running | Status::Idle | Status::Suspended)
                && it.healthy >= it.instances
        {
            return unstable;
        }
        let has_leader = |pod: &str| pods.iter().any(|it| it.name == pod && it.leads);
        let mut led = endpoints.iter().filter(|it| it.leader_vip.is_some()).peekable();
        let lacks_leader = led.peek().is_some() && !led.any(|it| it.healthy && has_leader(&it.pod));
        let is_down = it.healthy == 0 || it.needs_decision || lacks_leader;
        let is_short = it.healthy < it.instances;
        let last = failures.last().filter(|last| it.status == Status::Delayed || now < last.at_ms + SLOW_MS);
        let machine = pods
            .iter()
            .filter(|pod| pod.state != PodState::Stopped)
            .filter_map(host_of)
            .max_by_key(|it| has_failed(it));
        let is_own_fault = it.status == Status::Delayed || last.is_some();
        let (is_lost, age_ms) = (machine.is_some_and(has_failed), now.saturating_sub(it.changed_ms));
        // No update is left that could explain it.
        let has_stale_follower = pods.iter().all(|it| it.current)
            && pods.iter().any(|it| it.leads)
            && pods.iter().any(|it| it.data == Some(PodData::Stale));
        let (state, is_planned) = match () {
            () if it.needs_decision => ("needs a decision", false),
            () if is_lost => ("has lost a machine", false),
            () if is_own_fault => ("is failing", false),
            () if machine.is_some() => ("waits for a machine in maintenance", !is_down),
            () if it.status == Status::Waiting => ("is waiting", false),
            () if age_ms < SLOW_MS || !is_short && age_ms < STUCK_MS => return unstable,
            () if has_stale_follower => ("has lost its redundancy", false),
            () if age_ms < STUCK_MS => ("is still changing", !is_down || it.revision <= 1),
            () => ("lacks healthy pods", false),
        };
        let severity = match () {
            () if is_planned => Severity::Notice,
            () if is_down => Severity::Critical,
            () => Severity::Warning,
        };
        let waiting = it.waiting.as_deref().and_then(|text| text.split(OUTPUT).next()).unwrap_or_default();
        let reason = match (machine, last) {
            // What its pods wait for can include advice that only a failure justifies.
            (Some(agent), None) if !is_lost && !it.needs_decision => {
                format!("{} is drained or restarts", agent.host)
            }
            (Some(agent), _) if is_lost && !waiting.contains(&agent.host) => {
                format!("{} has failed. {waiting}", agent.host)
            }
            (None, Some(last)) if it.status != Status::Delayed => format!("{}. {waiting}", last.text),
            _ => waiting.to_owned(),
        };
        let remedy = match machine {
            _ if is_own_fault && !is_lost => history,
            Some(agent) if agent.draining => {
                format!("`proffer agent reactivate {}` ends the maintenance", agent.host)
            }
            _ => show,
        };
        let problem = problem(severity, state)
            .because(&format!("{} of {} pods are healthy. {reason}", it.healthy, it.instances), &remedy);
        Some(problem.on(machine.filter(|_| is_lost || !is_own_fault).map(|it| it.host.as_str())))
    }

    pub(super) fn job(&self, report: &Report<'_>, entry: &Entry, stall: Option<Stall>) -> Option<Problem> {
        // A run may wait for room while a machine is in maintenance.
        let is_planned = !self.absent.is_empty() && !self.absent.values().any(|it| has_failed(it));
        let stall = stall.map(|it| (it.trouble, is_planned && !it.is_quota));
        let (stall, planned) = (stall.clone().filter(|it| !it.1), stall);
        let other = |trouble| (trouble, false);
        let (Trouble { state, cause, remedy }, is_planned) = report
            .obstacle(entry)
            .map(other)
            .or(stall)
            .or_else(|| report.failure(entry).map(other))
            .or(planned)?;
        let machine = self.named(&cause).map(|it| it.host.as_str());
        let problem = Problem::new(
            kind::JOB_FAILING,
            entry.id(),
            if is_planned { Severity::Notice } else { Severity::Warning },
            format!("Job {} {state}", entry.id()),
        );
        Some(problem.because(&cause, &remedy).of(entry.role().as_str()).on(machine))
    }

    pub(super) fn projects(&self) -> impl Iterator<Item = Problem> {
        // A set's refusal can quote any of its roles.
        self.view.projects.all().filter(|(_, it)| it.set.is_none()).filter_map(|(group, revision)| {
            let (why, status) = (revision.interruption()?, &revision.status);
            let title = format!("The project {group} is only partly deployed");
            let cause = format!("Step {} of {} was refused: {why}", status.done + 1, status.steps);
            let problem = Problem::new(kind::PROJECT_INCOMPLETE, group.as_str(), Severity::Warning, title);
            Some(problem.because(&cause, "add the project again").of(group.top().name()))
        })
    }

    pub(super) fn certificates(&self) -> impl Iterator<Item = Problem> {
        self.view.edge.certificates().values().filter_map(|it| {
            let (name, is_automatic) = (&it.name, it.secret.is_none());
            let is_near = it.expires_ms.is_some_and(|at| at < self.now + EXPIRY_MS);
            let (severity, state) = match it.state {
                CertificateState::Failed if it.expires_ms.is_some() => {
                    (Severity::Critical, "has no valid certificate")
                }
                CertificateState::Failed => (Severity::Warning, "has no valid certificate"),
                CertificateState::Valid if is_near && (!is_automatic || it.reason.is_some()) => {
                    (Severity::Warning, "has a certificate that expires soon")
                }
                CertificateState::Valid if is_automatic && it.reason.is_some() => {
                    (Severity::Notice, "has a certificate that was not renewed")
                }
                _ => return None,
            };
            let expiry = it.expires_ms.map(|at| format!("Its validity ends at {}", second(at)));
            let reason = it.reason.as_ref().map(|why| format!("The cause: {why}"));
            let cause = Vec::from_iter(expiry.into_iter().chain(reason)).join(". ");
            let remedy = match &it.secret {
                Some(secret) if secret.split('/').next() == Some(CLUSTER_ROLE) => {
                    format!("An administrator can store a new one with `proffer secret put {secret} < FILE`")
                }
                Some(secret) => format!("Store a new one with `proffer secret put {secret} < FILE`"),
                None => format!("Correct that, then run `proffer certificate retry {name}`"),
            };
            Some(
                Problem::new(kind::CERTIFICATE_INVALID, name, severity, format!("{name} {state}"))
                    .because(&cause, &remedy)
                    .of(&it.role),
            )
        })
    }

    /// Whether this is about a proxy whose state is unknown.
    pub(super) fn is_absent_proxy(&self, problem: &Problem) -> bool {
        problem.kind == kind::EDGE_UNAVAILABLE && self.absent.contains_key(problem.object.as_str())
    }

    pub(super) fn edge(&self) -> impl Iterator<Item = Problem> {
        // The problem of its machine says enough.
        let faults = self.view.edge.faults().filter(|(host, ..)| !self.absent.contains_key(host));
        faults.map(|(host, is_serving, cause)| {
            let severity = if is_serving { Severity::Warning } else { Severity::Critical };
            let state = if is_serving { "has a fault" } else { "does not serve" };
            let remedy = "`proffer service show ID` of an exposed service shows its routes, and `proffer ps` the proxies";
            Problem::new(kind::EDGE_UNAVAILABLE, host, severity, format!("The edge proxy on {host} {state}"))
                .because(&format!("The cause: {cause}"), remedy)
                .on(Some(host))
        })
    }
}
