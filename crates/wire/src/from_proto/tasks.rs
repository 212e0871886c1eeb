//! What tasks run, and what became of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_types::checks::{CheckKind, CheckResult};
use proffer_types::container::{Burst, Container, UserNamespace};
use proffer_types::features::MESOS_EXECUTOR;
use proffer_types::host_access::HostAccess;
use proffer_types::limits::{
    CHECKS_MAX, KILL_GRACE_MAX_MS, KILL_GRACE_MS, MESOS_STATUS_DATA_BYTES_MAX, MESOS_TASK_DATA_BYTES_MAX,
    MESSAGE_BYTES_MAX, NAME_BYTES_MAX, REPORT_CHECKS_MAX, SPEC_BYTES_MAX, TASK_DATA_BYTES_MAX,
    TASK_ENV_BYTES_MAX, TASK_PIDS_LIMIT,
};
use proffer_types::network::Membership;
use proffer_types::preemption::{EVICTED, PREEMPTED, Reclaim};
use proffer_types::record::{Assignment, ExecutorSpec, Link, Observed, Payload, Status, TaskSpec};
use proffer_types::{ExecutorId, Reason, Role, Source, TaskId, TaskLaunch, TaskState, legacy};
use prost::Message;

use super::resources::{Attributions, resources};
use super::{container, display_name, features, labels, runnable, user};
use crate::common::v1 as pb;
use crate::malformed::{Path, Problems};

/// Parses a spec completely: whoever holds one can run it, as far as the protocol can tell.
pub(crate) fn task_spec(
    spec: Option<pb::TaskSpec>,
    at: &Path<'_>,
    allowed: Attributions,
    problems: &mut Problems,
) -> Option<Arc<TaskSpec>> {
    let Some(mut spec) = spec else { return problems.invalid(*at, "must be given") };
    let fields = typed_fields(spec.membership.take(), spec.host_access.take(), at, problems);
    let files = spec.container.iter().flat_map(|container| &container.files);
    let is_mesos = |spec: &pb::TaskSpec| spec.needs.iter().any(|need| need == MESOS_EXECUTOR);
    let is_mesos_executor = is_mesos(&spec);
    let has_mesos_executor =
        spec.executor.as_ref().and_then(|given| given.spec.as_deref()).is_some_and(is_mesos);
    let (data_max, uncounted) = if has_mesos_executor {
        (MESOS_TASK_DATA_BYTES_MAX, spec.data.len())
    } else {
        (TASK_DATA_BYTES_MAX, 0)
    };
    let bytes = spec.encoded_len() - uncounted - files.map(|file| file.content.len()).sum::<usize>();
    // What a master sends on has its defaults and its user filled in: only what users send is measured.
    if bytes > SPEC_BYTES_MAX && allowed == Attributions::Refused {
        return problems.invalid(*at, format_args!("has {bytes} bytes, the limit is {SPEC_BYTES_MAX}"));
    }
    let executor = match spec.executor {
        None => Some(None),
        Some(given) => executor(*given, &at.field("executor"), allowed, problems).map(Some),
    };
    // What an executor runs is in its data; what is for the cluster's own supervisor must not be there.
    let executed = executor.as_ref().is_none_or(Option::is_some);
    let has_image = spec.container.as_ref().is_some_and(|container| !container.image.is_empty());
    let argv = match (executed || has_image) && spec.argv.is_empty() {
        true => Some(spec.argv),
        false => argv(spec.argv, at, problems),
    };
    let env = env(spec.env, at, problems);
    let user = user_and_group(spec.user, at.field("user"), problems);
    let nothing = spec.resources.is_empty();
    let resources = resources(spec.resources, at, "resources", allowed, problems);
    // A Mesos executor and its tasks share one memory limit, so either may hold the memory.
    let needs_memory = !is_mesos_executor && !has_mesos_executor;
    if nothing && !is_mesos_executor {
        problems.invalid::<()>(at.field("resources"), "a task must hold something");
    } else if needs_memory && resources.as_ref().is_some_and(|held| held.memory_bytes() == 0) {
        // Its limit is what it holds, and nothing runs in no memory.
        problems.invalid::<()>(at.field("resources"), "a task must hold some mem");
    }
    let kill_grace_ms = kill_grace(spec.kill_grace_ms, at.field("kill_grace_ms"), problems);
    let pids_max = match spec.pids_max {
        Some(pids) if !(1..=TASK_PIDS_LIMIT).contains(&pids) => {
            problems.invalid(at.field("pids_max"), format_args!("must be 1 to {TASK_PIDS_LIMIT}"))
        }
        pids => Some(pids.unwrap_or(0)),
    };
    let needs = features(spec.needs, at, "needs", problems);
    let labels = labels(spec.labels, at, problems);
    let discovery = super::discovery::discovery(spec.discovery, &at.field("discovery"), problems);
    let container = container::container(spec.container, &at.field("container"), problems);
    let health = spec.health_check.map(|h| container::health_check(h, &at.field("health_check"), problems));
    let more_health = spec.more_health_checks.into_iter().enumerate();
    let more_health: Option<Vec<_>> = more_health
        .map(|(i, health)| container::health_check(health, &at.item("more_health_checks", i), problems))
        .collect();
    let readiness = spec.readiness_check.map(|c| container::check(c, &at.field("readiness_check"), problems));
    if spec.data.len() > data_max {
        return problems.invalid(at.field("data"), format_args!("is longer than {data_max} bytes"));
    }
    let mut parsed = TaskSpec {
        argv: argv?,
        env: env?,
        user: user?,
        resources: resources?,
        kill_grace_ms: kill_grace_ms?.unwrap_or(KILL_GRACE_MS),
        pids_max: pids_max?,
        needs: needs?.into_iter().collect(),
        labels: labels?,
        discovery: discovery?,
        lifetime: spec.lifetime.into(),
        traffic: super::discovery::traffic(spec.traffic, &at.field("traffic"), problems)?,
        options: super::options::run_options(spec.run_options, at, problems)?,
        container: container?,
        burst: container::burst(spec.burst),
        health: all(health)?,
        readiness: all(readiness)?,
        max_completion_ms: spec.max_completion_ms,
        executor: executor?,
        data: spec.data.into(),
        more_health: more_health?,
        report_checks: container::report_checks(spec.report_checks, at, problems)?,
        ..TaskSpec::default()
    };
    if allowed == Attributions::Refused {
        if let Err((label, why)) = legacy::labels::decode_request(&mut parsed, fields?) {
            return problems.invalid(at.key("labels", label), why);
        }
        super::networks::membership(&mut parsed, at, problems)?;
        host_access(&mut parsed, at, problems)?;
    } else {
        legacy::labels::decode(&mut parsed, fields?);
    }
    container::permitted(&parsed, at, problems)?;
    if allowed == Attributions::Refused {
        container::nothing_hidden(&parsed.container, &at.field("container"), problems)?;
        runnable::check(&parsed, at, problems)?;
        revocable(&parsed, at, problems)?;
    }
    only_for_an_executor(&parsed, at, problems)?;
    parsed.needs.extend(parsed.implied_needs().map(str::to_owned));
    parsed.needs.sort();
    parsed.needs.dedup();
    Some(Arc::new(parsed))
}

/// Parses the fields of a spec that released clients give as labels.
pub(super) fn typed_fields(
    membership: Option<pb::NetworkMembership>,
    access: Option<pb::HostAccess>,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<legacy::labels::Fields> {
    let membership = membership.map(|given| {
        let is_member = given != pb::NetworkMembership::default();
        let pb::NetworkMembership { network, aliases, ports, unpublished } = given;
        // Port 0 is refused.
        let ports = ports.into_iter().map(|port| port.try_into().unwrap_or(0)).collect();
        let membership = crate::message!(Membership { network, aliases, ports, unpublished });
        is_member.then(|| membership.normalized()).transpose()
    });
    let access = access.map(|pb::HostAccess { devices, cap_add, cap_drop, privileged, host_pid }| {
        crate::message!(HostAccess { devices, cap_add, cap_drop, privileged, host_pid }).normalized()
    });
    match (membership.transpose(), access.transpose()) {
        (Ok(membership), Ok(host_access)) => Some(legacy::labels::Fields { membership, host_access }),
        (Err((field, why)), _) => problems.invalid(at.field("membership").field(field), why),
        (_, Err((field, why))) => problems.invalid(at.field("host_access").field(field), why),
    }
}

/// Checks shared devices, capabilities and privileges against the other settings.
fn host_access(spec: &mut TaskSpec, at: &Path<'_>, problems: &mut Problems) -> Option<()> {
    let why = match &spec.host_access {
        access if spec.executor.is_some() && *access != HostAccess::default() => {
            "a task with an executor has that executor's devices and capabilities: ask for them there"
        }
        access if !access.is_elevated() => return Some(()),
        _ if spec.container.users == UserNamespace::Private => {
            "privileges have no effect in a user namespace: do not set `container.users` to PRIVATE"
        }
        _ => {
            spec.container.users = UserNamespace::Host;
            return Some(());
        }
    };
    problems.invalid(at.field("host_access"), why)
}

/// Checks that evicting the task would affect nothing that must not be evicted.
fn revocable(spec: &TaskSpec, at: &Path<'_>, problems: &mut Problems) -> Option<()> {
    let is_revocable = spec.resources.has_revocable();
    let why = match spec.resources.check_revocable() {
        Err(why) => why,
        Ok(()) if is_revocable && !spec.container.persistent.is_empty() => {
            "a task with a persistent volume cannot use revocable resources"
        }
        // They share a container.
        Ok(())
            if spec.executor.as_ref().is_some_and(|it| it.spec.resources.has_revocable() != is_revocable) =>
        {
            "a task and its executor must both use revocable resources, or neither"
        }
        Ok(()) => return Some(()),
    };
    problems.invalid(at.field("resources"), why)
}

/// Parses `USER` or `USER:GROUP`; empty for the default user.
pub(crate) fn user_and_group(text: String, at: Path<'_>, problems: &mut Problems) -> Option<String> {
    let Some((name, group)) = text.split_once(':') else { return user(text, at, problems) };
    if name.is_empty() || group.is_empty() || group.contains(':') {
        return problems.invalid(at, "must be USER or USER:GROUP, each a name or a number");
    }
    user(name.to_owned(), at, problems)?;
    user(group.to_owned(), at, problems)?;
    Some(text)
}

/// Nothing where there was nothing; nothing at all where there was something wrong.
fn all<T>(part: Option<Option<T>>) -> Option<Option<T>> {
    match part {
        None => Some(None),
        Some(part) => part.map(Some),
    }
}

fn executor(
    given: pb::ExecutorSpec,
    at: &Path<'_>,
    allowed: Attributions,
    problems: &mut Problems,
) -> Option<ExecutorSpec> {
    let id = match ExecutorId::new(&given.executor_id) {
        Ok(id) => id,
        Err(error) => return problems.invalid(at.field("executor_id"), error),
    };
    let at = at.field("spec");
    // Here, and not after, because a message may nest them as deep as it likes.
    if given.spec.as_ref().is_some_and(|spec| spec.executor.is_some()) {
        return problems.invalid(at.field("executor"), "an executor has no executor");
    }
    Some(ExecutorSpec { id, spec: task_spec(given.spec.map(|spec| *spec), &at, allowed, problems)? })
}

/// A task that is handed to an executor runs in whatever that makes for it.
fn only_for_an_executor(spec: &TaskSpec, at: &Path<'_>, problems: &mut Problems) -> Option<()> {
    if spec.executor.is_none() {
        return match spec.data.is_empty() {
            true => Some(()),
            false => problems.invalid(at.field("data"), "is only for a task with an executor"),
        };
    }
    let for_the_supervisor = [
        (!spec.argv.is_empty(), "argv"),
        (spec.container != Container::default(), "container"),
        (spec.burst != Burst::default(), "burst"),
        (spec.health.is_some(), "health_check"),
        (!spec.more_health.is_empty(), "more_health_checks"),
        (spec.readiness.is_some(), "readiness_check"),
        (!spec.report_checks.is_empty(), "report_checks"),
        (spec.max_completion_ms > 0, "max_completion_ms"),
        (spec.pids_max > 0, "pids_max"),
    ];
    match for_the_supervisor.into_iter().find(|(used, _)| *used) {
        None => Some(()),
        Some((_, field)) => {
            problems.invalid(at.field(field), "must not be given for a task with an executor")
        }
    }
}

pub(crate) fn argv(argv: Vec<String>, at: &Path<'_>, problems: &mut Problems) -> Option<Vec<String>> {
    if argv.first().is_none_or(String::is_empty) {
        return problems.invalid(at.field("argv"), "must begin with a program");
    }
    match argv.iter().position(|word| word.contains('\0')) {
        Some(i) => problems.invalid(at.item("argv", i), "contains a NUL byte"),
        None => Some(argv),
    }
}

pub(crate) fn env(
    env: BTreeMap<String, String>,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<BTreeMap<String, String>> {
    let mut whole = Some(());
    for (name, value) in &env {
        if name.is_empty() || name.contains(['=', '\0']) {
            whole = problems
                .invalid(at.key("env", name), "a name must not be empty nor contain `=` or a NUL byte");
        }
        if value.contains('\0') {
            whole = problems.invalid(at.key("env", name), "contains a NUL byte");
        }
    }
    whole.map(|()| env)
}

/// Parses one's own or a kill's grace; `None` inside if it is left to the default.
pub(crate) fn kill_grace(
    grace_ms: Option<u64>,
    at: Path<'_>,
    problems: &mut Problems,
) -> Option<Option<u64>> {
    match grace_ms {
        Some(ms) if ms > KILL_GRACE_MAX_MS => {
            problems.invalid(at, format_args!("must be at most {KILL_GRACE_MAX_MS}"))
        }
        grace_ms => Some(grace_ms),
    }
}

pub(crate) fn task_launch(
    task: pb::TaskLaunch,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<TaskLaunch> {
    let bytes: usize = task.env.iter().map(|(name, value)| name.len() + value.len() + 8).sum();
    if bytes > TASK_ENV_BYTES_MAX {
        return problems.invalid(
            at.field("env"),
            format_args!(
                "has {bytes} bytes, the limit per task is {TASK_ENV_BYTES_MAX}: put it into the spec"
            ),
        );
    }
    let task_id = task_id(&task.task_id, at.field("task_id"), problems);
    let name = display_name(task.name, at.field("name"), problems);
    let env = env(task.env, at, problems);
    let array = array(task.array_index, task.array_count, at, problems);
    Some(TaskLaunch { task_id: task_id?, name: name?, env: env?, array: array? })
}

pub(crate) fn array(
    index: u32,
    count: u32,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<Option<(u32, u32)>> {
    match (index, count) {
        (0, 0) => Some(None),
        (index, count) if (1..=count).contains(&index) => Some(Some((index, count))),
        _ => problems.invalid(at.field("array_index"), "must be 1 to array_count, or both 0"),
    }
}

pub(crate) fn task_id(name: &str, at: Path<'_>, problems: &mut Problems) -> Option<TaskId> {
    match TaskId::new(name) {
        Ok(id) => Some(id),
        Err(error) => problems.invalid(at, error),
    }
}

pub(crate) fn executor_id(name: &str, at: Path<'_>, problems: &mut Problems) -> Option<ExecutorId> {
    match ExecutorId::new(name) {
        Ok(id) => Some(id),
        Err(error) => problems.invalid(at, error),
    }
}

/// The state with this number; `None` inside for UNKNOWN, which only answers to a reconciliation say.
pub(crate) fn task_state(number: i32, at: Path<'_>, problems: &mut Problems) -> Option<Option<TaskState>> {
    if number == pb::TaskState::Unknown as i32 {
        return Some(None);
    }
    match TaskState::from_number(number) {
        Some(state) => Some(Some(state)),
        None => problems.invalid(at, format_args!("{number} is not a state")),
    }
}

/// Parses a status; `None` inside if its state is UNKNOWN. What is for people is cut, not refused: a status must not
/// be lost for it.
pub(crate) fn status_or_unknown(
    status: Option<pb::Status>,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<Option<Status>> {
    let Some(status) = status else { return problems.invalid(*at, "must be given") };
    let Some(state) = task_state(status.state, at.field("state"), problems)? else { return Some(None) };
    let source = match Source::from_number(status.source) {
        Some(source) => source,
        None => {
            return problems.invalid(at.field("source"), format_args!("{} is not a source", status.source));
        }
    };
    let mut message = status.message;
    let reason = Reason::from_name(&status.reason).unwrap_or_else(|| {
        if [PREEMPTED, EVICTED].contains(&status.reason.as_str()) {
            return Reason::KilledByOperator;
        }
        // A word of a later version: kept for people.
        message = format!("{}: {message}", status.reason);
        Reason::None
    });
    cut(&mut message, MESSAGE_BYTES_MAX);
    let mut isolation = status.isolation;
    if let Some(isolation) = &mut isolation {
        cut(isolation, NAME_BYTES_MAX);
    }
    let image = match status.image_digest {
        text if text.is_empty() => None,
        text => match text.strip_prefix("sha256:").and_then(proffer_types::text::unhex) {
            Some(digest) => Some(digest),
            None => return problems.invalid(at.field("image_digest"), "must be `sha256:` and 64 digits"),
        },
    };
    let (checks, address) = (check_results(status.checks), status.network_address.parse().ok());
    let payload = match Payload::from(Observed { checks, address, devices: status.devices }) {
        Payload::None => {
            legacy::data::from_executor(&status.data[..status.data.len().min(MESOS_STATUS_DATA_BYTES_MAX)])
        }
        observed => observed,
    };
    Some(Some(Status {
        master_seq: status.master_seq,
        task_seq: status.task_seq,
        state,
        reason,
        source,
        message,
        exit_code: status.exit_code,
        signal: status.signal,
        memory_peak_bytes: status.memory_peak_bytes,
        isolation,
        wall_ms: status.wall_ms,
        healthy: status.healthy,
        ready: status.ready,
        output_dropped_bytes: status.output_dropped_bytes,
        payload,
        image,
        reclaim: reclaim(status.reason == EVICTED, &status.preempted_for, status.preemption_notice_ms),
    }))
}

pub(super) fn reclaim(is_evicted: bool, role: &str, notice_ms: Option<u64>) -> Option<Box<Reclaim>> {
    Some(Box::new(match notice_ms {
        _ if is_evicted => Reclaim::Evicted,
        _ if role.is_empty() => return None,
        Some(kill_in_ms) => Reclaim::Notice { role: Role::new(role).ok()?, kill_in_ms },
        None => Reclaim::Preempted { role: Role::new(role).ok()? },
    }))
}

pub(super) fn assignment(given: Option<pb::NetworkAssignment>) -> Option<Box<Assignment>> {
    let given = given?;
    let link = match given.link? {
        pb::network_assignment::Link::OverlayAddress(address) => Link::Overlay(address.into()),
        pb::network_assignment::Link::CniConfig(config) => Link::Cni(config),
    };
    Some(Box::new(Assignment { network: given.network_id, link }))
}

/// Reads the results of a task's checks, without those of a kind that this version does not know.
pub fn check_results(given: Vec<pb::CheckResult>) -> Vec<CheckResult> {
    let result = |given: pb::CheckResult| {
        Some(CheckResult {
            kind: CheckKind::from_number(given.kind)?,
            index: given.index,
            passing: given.passing,
            consecutive_failures: given.consecutive_failures,
            code: given.code,
            last_failure: given.last_failure,
            first_success_ms: given.first_success_ms,
            last_success_ms: given.last_success_ms,
            last_failure_ms: given.last_failure_ms,
        })
    };
    given.into_iter().filter_map(result).take(CHECKS_MAX + 1 + REPORT_CHECKS_MAX).collect()
}

pub(crate) fn status(status: Option<pb::Status>, at: &Path<'_>, problems: &mut Problems) -> Option<Status> {
    match status_or_unknown(status, at, problems)? {
        Some(status) => Some(status),
        None => problems.invalid(at.field("state"), "must not be UNKNOWN here"),
    }
}

pub(crate) fn cut(text: &mut String, bytes_max: usize) {
    if text.len() > bytes_max {
        let end = (0..=bytes_max).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
        text.truncate(end);
    }
}
