//! Tasks, executors, frameworks and agents as messages of the operator API.

use std::collections::BTreeMap;

use proffer_mesos_wire::v1::master::{self as pb, drain_info};
use proffer_mesos_wire::{VERSION, v1};
use proffer_queries::rows::offered_by_agent;
use proffer_types::maintenance::AfterDrain;
use proffer_types::record::{Status, Task};
use proffer_types::{
    Agent, AgentId, AgentService, Framework, FrameworkState, Offer, Reason, Resources, Role, Source,
    TaskState,
};

use super::document::Document;
use super::snapshot::{Held, Phase, Snapshot, earlier_start, newest_status};
use super::tasks::{executor_id, name, state};
use crate::convert::resources::{self, Format};
use crate::convert::{ms_to_nanos, status, task};

/// A part of the state, with its field in `GetState`.
#[derive(Clone, Copy)]
pub(super) enum Part {
    Tasks = 1,
    Executors = 2,
    Frameworks = 3,
    Agents = 4,
}

impl Part {
    pub(super) fn name(self) -> &'static str {
        ["get_tasks", "get_executors", "get_frameworks", "get_agents"][self as usize - 1]
    }

    /// Writes the members of its message.
    pub(super) fn write(self, snapshot: &Snapshot, document: &mut Document) {
        match self {
            Self::Tasks => {
                for ((phase, list), tag) in Phase::ALL.into_iter().zip([2, 5, 3]) {
                    let tasks = snapshot.tasks(None).filter(|one| Phase::of(one) == phase);
                    document.list((list, tag), tasks.map(|one| task(snapshot, one)));
                }
            }
            Self::Executors => {
                let live = snapshot.view.registry.executors().filter(|one| !one.is_terminal());
                document.list(("executors", 1), live.map(|one| executor(snapshot, one)));
            }
            Self::Frameworks => {
                let mut held = snapshot.held(|framework, _| framework);
                for (completed, field) in [(false, ("frameworks", 1)), (true, ("completed_frameworks", 2))] {
                    let message =
                        |one: &Framework| framework(snapshot, one, &held.remove(&one.id).unwrap_or_default());
                    document.list(field, snapshot.frameworks(completed).map(message));
                }
            }
            Self::Agents => {
                let offered = offered_by_agent(&snapshot.view);
                document.list(("agents", 1), snapshot.agents().map(|one| agent(snapshot, one, &offered)));
            }
        }
    }
}

/// Writes the members of `GetState`.
pub(super) fn write_state(snapshot: &Snapshot, document: &mut Document) {
    for part in [Part::Tasks, Part::Executors, Part::Frameworks, Part::Agents] {
        document.message((part.name(), part as u32), |document| part.write(snapshot, document));
    }
}

pub(super) fn version() -> pb::VersionInfo {
    let build_user = Some(concat!("proffer ", env!("CARGO_PKG_VERSION")).into());
    // Builds are reproducible, and so have no date.
    pb::VersionInfo {
        version: VERSION.into(),
        build_date: Some("1970-01-01 00:00:00".into()),
        build_time: Some(0.0),
        build_user,
    }
}

fn amounts(snapshot: &Snapshot, resources: &Resources, role: Option<&Role>) -> Vec<v1::Resource> {
    resources::to_mesos(resources, Format { role, refined: true, seen: Some(&snapshot.view.registry) })
}

pub(super) fn task_status(snapshot: &Snapshot, task: &Task, status: &Status) -> v1::TaskStatus {
    // The data is for the framework only.
    v1::TaskStatus { data: None, ..status::to_mesos(&snapshot.view.registry, task, status, true) }
}

pub(super) fn task(snapshot: &Snapshot, task: &Task) -> pb::Task {
    let running = |wall_ms| Status { wall_ms, ..Status::new(TaskState::Running, Reason::None, Source::Task) };
    let started = earlier_start(task).map(running);
    let statuses = started.iter().chain(newest_status(task));
    pb::Task {
        name: name(task).into(),
        task_id: task.task_id.as_str().into(),
        framework_id: snapshot.framework_id(task.framework).into(),
        executor_id: executor_id(&task.spec).map(Into::into),
        agent_id: task.agent.text(snapshot.cell).into(),
        state: state(&task.status).into(),
        resources: amounts(snapshot, &task.resources, Some(&task.role)),
        statuses: statuses.map(|status| task_status(snapshot, task, status)).collect(),
        labels: task::labels(&task.spec),
        discovery: task::discovery(&task.spec),
        user: Some(task.spec.user.clone()).filter(|user| !user.is_empty()),
    }
}

fn executor(snapshot: &Snapshot, executor: &Task) -> pb::Executor {
    let arguments = executor.spec.argv.clone();
    let command = v1::CommandInfo {
        shell: Some(false),
        value: arguments.first().cloned(),
        arguments,
        ..Default::default()
    };
    let executor_info = v1::ExecutorInfo {
        r#type: Some(v1::executor_info::Type::Custom.into()),
        executor_id: executor.task_id.as_str().into(),
        framework_id: Some(snapshot.framework_id(executor.framework).into()),
        command: Some(command),
        resources: amounts(snapshot, &executor.resources, Some(&executor.role)),
        ..Default::default()
    };
    pb::Executor { executor_info, agent_id: executor.agent.text(snapshot.cell).into() }
}

pub(super) fn framework(snapshot: &Snapshot, record: &Framework, held: &Held<'_>) -> pb::Framework {
    let offer = |offer: &Offer| v1::Offer {
        id: offer.id.text(snapshot.cell).into(),
        framework_id: snapshot.framework_id(record.id).into(),
        agent_id: offer.agent.text(snapshot.cell).into(),
        hostname: snapshot
            .view
            .registry
            .agent(offer.agent)
            .map(|agent| agent.info.hostname.clone())
            .unwrap_or_default(),
        resources: amounts(snapshot, &offer.resources, Some(&offer.role)),
        allocation_info: Some(v1::AllocationInfo { role: Some(offer.role.to_string()) }),
        ..Default::default()
    };
    let connected = record.state == FrameworkState::Connected;
    pb::Framework {
        framework_info: snapshot.framework_info(record),
        active: connected,
        connected,
        recovered: false,
        registered_time: Some(ms_to_nanos(record.registered_wall_ms)),
        unregistered_time: snapshot.unregistered(record).map(|seconds| ms_to_nanos((seconds * 1e3) as u64)),
        offers: held.offers.iter().copied().map(offer).collect(),
        allocated_resources: amounts(snapshot, &held.used.resources(), None),
        offered_resources: amounts(snapshot, &held.offered.resources(), None),
    }
}

pub(super) fn agent(snapshot: &Snapshot, agent: &Agent, offered: &BTreeMap<AgentId, Resources>) -> pb::Agent {
    let drain_info = agent.service.drain().map(|drain| {
        let is_done = matches!(agent.service, AgentService::Drained(_));
        let state = if is_done { drain_info::State::Drained } else { drain_info::State::Draining };
        let mark_gone = Some(drain.then == AfterDrain::Remove);
        let config = drain_info::Config { max_grace_period: drain.grace_max_ms.map(ms_to_nanos), mark_gone };
        pb::DrainInfo { state: state.into(), config }
    });
    pb::Agent {
        agent_info: v1::AgentInfo {
            hostname: agent.info.hostname.clone(),
            resources: amounts(snapshot, &agent.info.resources, None),
            attributes: resources::attributes(&agent.info),
            id: Some(agent.id.text(snapshot.cell).into()),
            port: Some(snapshot.port().into()),
        },
        active: snapshot.is_active(agent),
        deactivated: Some(!agent.takes_tasks()),
        version: VERSION.into(),
        pid: Some(snapshot.pid(agent.id)),
        registered_time: Some(ms_to_nanos(agent.registered_wall_ms)),
        total_resources: amounts(snapshot, &snapshot.visible(&agent.total()), None),
        allocated_resources: amounts(snapshot, &snapshot.visible(&agent.used), None),
        offered_resources: offered
            .get(&agent.id)
            .map(|offered| amounts(snapshot, offered, None))
            .unwrap_or_default(),
        drain_info,
    }
}
