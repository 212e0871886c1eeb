//! Task statuses.

use std::time::{SystemTime, UNIX_EPOCH};

use proffer_mesos_wire::v1::executor::StatusDetails;
use proffer_mesos_wire::v1::{self, Reason as Why, TaskState as State};
use proffer_queries::seen::Seen;
use proffer_types::command::Refusal;
use proffer_types::record::{Payload, Status, Task};
use proffer_types::{AgentId, LaunchId, Quantities, Reason, Source, TaskState};

use super::resources::{self, Format};
use super::{checks, ids, ms_to_nanos, task};

/// The names of signals 1 to 15, as Mesos prints them.
const SIGNALS: [&str; 15] = [
    "Hangup",
    "Interrupt",
    "Quit",
    "Illegal instruction",
    "Trace/breakpoint trap",
    "Aborted",
    "Bus error",
    "Floating point exception",
    "Killed",
    "User defined signal 1",
    "Segmentation fault",
    "User defined signal 2",
    "Broken pipe",
    "Alarm clock",
    "Terminated",
];

/// Frameworks without the capability PARTITION_AWARE know only TASK_LOST for several states.
pub(crate) fn known_state(state: State, partition_aware: bool) -> State {
    use State::{TaskDropped, TaskGone, TaskGoneByOperator, TaskUnknown, TaskUnreachable};
    match state {
        TaskDropped | TaskUnreachable | TaskGone | TaskGoneByOperator | TaskUnknown if !partition_aware => {
            State::TaskLost
        }
        state => state,
    }
}

/// What a custom executor reported beyond the fields of a native status.
pub(crate) fn details(status: &Status) -> StatusDetails {
    if let Payload::MesosDetails(details) = &status.payload
        && let Ok(details) = prost::Message::decode(&**details)
    {
        return details;
    }
    let data = proffer_types::legacy::data::of_executor(&status.payload);
    StatusDetails { data: (!data.is_empty()).then_some(data), ..Default::default() }
}

/// The state that an executor reported, if the native status could only say FAILED.
fn lost_state(status: &Status) -> Option<State> {
    use State::{TaskDropped, TaskGone, TaskGoneByOperator, TaskLost};
    let state = State::try_from(details(status).state?).ok()?;
    matches!(state, TaskLost | TaskDropped | TaskGone | TaskGoneByOperator).then_some(state)
}

pub(crate) fn state(status: &Status, partition_aware: bool) -> State {
    let state = match status.state {
        TaskState::Staging => State::TaskStaging,
        TaskState::Starting => State::TaskStarting,
        TaskState::Running => State::TaskRunning,
        TaskState::Killing => State::TaskKilling,
        TaskState::Unreachable => State::TaskUnreachable,
        TaskState::Finished => State::TaskFinished,
        TaskState::Failed if status.reason == Reason::Unhealthy => State::TaskKilled,
        TaskState::Failed => lost_state(status).unwrap_or(State::TaskFailed),
        TaskState::Killed => State::TaskKilled,
        TaskState::Error => State::TaskError,
        TaskState::Dropped => State::TaskDropped,
        TaskState::GoneByOperator => State::TaskGoneByOperator,
    };
    known_state(state, partition_aware)
}

fn reason(status: &Status) -> Option<Why> {
    Some(match status.reason {
        _ if status.is_reclaimed() => Why::ContainerPreempted,
        Reason::None | Reason::ExitCode | Reason::Signal | Reason::Unhealthy => return None,
        Reason::KillRequested | Reason::KilledByOperator | Reason::GroupEnded => return None,
        Reason::OutOfMemory => Why::ContainerLimitationMemory,
        Reason::LaunchFailed | Reason::ExecFailed | Reason::ContainerRefused | Reason::UserRefused => {
            Why::ContainerLaunchFailed
        }
        Reason::Unsupported | Reason::GroupNotStarted | Reason::ImageFailed | Reason::DownloadFailed => {
            Why::ContainerLaunchFailed
        }
        Reason::LaunchInterrupted | Reason::LaunchLost | Reason::SupervisorLost => Why::ExecutorTerminated,
        Reason::ExecutorEnded | Reason::ExecutorMisbehaved => Why::ExecutorTerminated,
        Reason::ExecutorUnregistered => Why::ExecutorRegistrationTimeout,
        Reason::HostRebooted => Why::AgentRestarted,
        Reason::AgentUnreachable => Why::AgentDisconnected,
        Reason::AgentLost => Why::AgentRemoved,
        Reason::AgentExpired | Reason::AgentGone => Why::AgentRemovedByOperator,
        Reason::AgentReturned => Why::AgentReregistered,
        Reason::AgentDraining => Why::AgentDraining,
        Reason::KilledDuringLaunch => Why::TaskKilledDuringLaunch,
        Reason::FrameworkRemoved => Why::FrameworkRemoved,
        Reason::Reconciliation => Why::Reconciliation,
        Reason::MaxCompletion => Why::MaxCompletionTimeReached,
        Reason::CheckChanged => Why::TaskHealthCheckStatusUpdated,
    })
}

/// Mesos has no field for the exit code, so clients parse this text.
fn message(status: &Status, reason: Option<Why>) -> Option<String> {
    match (status.exit_code, status.signal) {
        _ if reason.is_some() || status.reason == Reason::Unhealthy => None,
        (Some(code), _) => Some(format!("Command exited with status {code}")),
        (_, Some(signal)) => {
            let name = usize::try_from(signal).ok().and_then(|signal| SIGNALS.get(signal.checked_sub(1)?));
            Some(format!(
                "Command terminated with signal {}",
                name.map_or_else(|| signal.to_string(), |name| (*name).into())
            ))
        }
        _ => None,
    }
    .or_else(|| Some(status.message.clone()).filter(|message| !message.is_empty()))
}

/// The status of a process as `waitpid` reports it.
pub(crate) fn wait_status(status: &Status) -> i32 {
    status.signal.unwrap_or_else(|| status.exit_code.unwrap_or(1) << 8)
}

/// A status of a launch, without a uuid. `record` is absent if the state no longer has it.
pub(crate) fn of_launch(
    seen: &Seen,
    (launch, task_id, agent): (LaunchId, &str, AgentId),
    record: Option<&Task>,
    status: &Status,
    partition_aware: bool,
) -> v1::TaskStatus {
    let (cell, spec) = (ids::cell(seen), record.map(|task| &*task.spec));
    let executor = spec.and_then(|spec| spec.executor.as_ref());
    let mut reason = reason(status);
    if status.reason == Reason::CheckChanged && spec.is_some_and(|spec| !checks::is_of_health(spec, status)) {
        reason = Some(Why::TaskCheckStatusUpdated);
    }
    let source = match status.source {
        Source::Master => v1::Source::Master,
        Source::Agent => v1::Source::Agent,
        Source::Task => v1::Source::Executor,
    };
    // Mesos runs a command in an executor that has the task's id.
    let default_executor =
        spec.and_then(|spec| spec.labels.get(task::DEFAULT_EXECUTOR)).map_or(task_id, String::as_str);
    let own = status.network_address().or_else(|| seen.network_address(record?));
    let address =
        own.map(Into::into).or_else(|| seen.agent(agent)?.info.address).map(|ip: std::net::IpAddr| {
            let protocol = if ip.is_ipv4() { v1::Protocol::IPv4 } else { v1::Protocol::IPv6 };
            let address = v1::IpAddress { protocol: Some(protocol.into()), ip_address: Some(ip.to_string()) };
            let name = spec
                .and_then(|spec| spec.membership.as_ref())
                .filter(|_| own.is_some())
                .map(|it| it.network.clone());
            v1::NetworkInfo { ip_addresses: vec![address], name, ..Default::default() }
        });
    let limitation = record.filter(|_| status.reason == Reason::OutOfMemory).map(|task| {
        let memory = Quantities::scalars(0, task.resources.memory_bytes(), 0, 0);
        v1::task_status::Limitation { resources: resources::to_mesos(&memory.into(), Format::default()) }
    });
    let details = executor.map(|_| details(status)).unwrap_or_default();
    v1::TaskStatus {
        task_id: task_id.into(),
        state: state(status, partition_aware).into(),
        data: details.data,
        labels: details.labels,
        message: details.message.or_else(|| message(status, reason)),
        agent_id: Some(agent.text(cell).into()),
        timestamp: Some(status.wall_ms as f64 / 1e3),
        executor_id: Some(executor.map_or(default_executor, |executor| executor.id.as_str()).into()),
        healthy: if status.reason == Reason::Unhealthy { Some(false) } else { status.healthy },
        source: Some(source.into()),
        reason: reason.map(Into::into).or(details.reason),
        container_status: Some(v1::ContainerStatus {
            network_infos: address.into_iter().collect(),
            executor_pid: None,
            container_id: Some(v1::ContainerId { value: launch.text(cell), parent: None }),
        }),
        unreachable_time: (status.state == TaskState::Unreachable).then(|| ms_to_nanos(status.wall_ms)),
        check_status: details.check_status.or_else(|| checks::result(spec?, status)),
        limitation: limitation.or(details.limitation),
        ..Default::default()
    }
}

/// A status of a task, without a uuid.
pub(crate) fn to_mesos(seen: &Seen, task: &Task, status: &Status, partition_aware: bool) -> v1::TaskStatus {
    of_launch(seen, (task.launch_id, task.task_id.as_str(), task.agent), Some(task), status, partition_aware)
}

/// A status for a task that has no record. It is not acknowledged.
pub(crate) fn unrecorded(
    task_id: v1::Id,
    agent_id: Option<v1::Id>,
    (state, reason): (State, Why),
    message: String,
) -> v1::TaskStatus {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    v1::TaskStatus {
        task_id,
        state: state.into(),
        message: Some(message),
        agent_id,
        timestamp: Some(now.as_millis() as f64 / 1e3),
        source: Some(v1::Source::Master.into()),
        reason: Some(reason.into()),
        ..Default::default()
    }
}

/// The response to a reconciliation of an unknown task, which depends on the agent that the framework named.
pub(crate) fn unknown(
    seen: &Seen,
    task_id: v1::Id,
    agent_id: Option<v1::Id>,
    partition_aware: bool,
) -> v1::TaskStatus {
    let agent = agent_id.as_ref().and_then(|id| ids::agent(&id.value, ids::cell(seen)));
    let state = match agent.map(|id| (seen.agent(id), seen.gone_agent(id))) {
        Some((Some(agent), _)) if agent.is_reachable() => State::TaskGone,
        Some((Some(_), _)) => State::TaskUnreachable,
        Some((_, Some(_))) => State::TaskGoneByOperator,
        _ => State::TaskUnknown,
    };
    let outcome = (known_state(state, partition_aware), Why::Reconciliation);
    unrecorded(task_id, agent_id, outcome, "Reconciliation: Task is unknown".into())
}

/// The state and reason for a task that an Accept refused.
pub(crate) fn refused(refusal: Refusal, in_group: bool, partition_aware: bool) -> (State, Why) {
    let dropped = known_state(State::TaskDropped, partition_aware);
    match refusal {
        Refusal::AgentUnavailable => (dropped, Why::AgentDisconnected),
        Refusal::LimitReached => (dropped, Why::InvalidOffers),
        Refusal::Denied if in_group => (State::TaskError, Why::TaskGroupUnauthorized),
        Refusal::Denied => (State::TaskError, Why::TaskUnauthorized),
        _ if in_group => (State::TaskError, Why::TaskGroupInvalid),
        _ => (State::TaskError, Why::TaskInvalid),
    }
}
