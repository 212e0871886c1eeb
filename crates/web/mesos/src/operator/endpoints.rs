//! The read-only endpoints from before the operator API: `/state` and its parts.

use std::collections::{BTreeMap, BTreeSet};

use proffer_mesos_wire::{VERSION, v1};
use proffer_queries::rows::offered_by_agent;
use proffer_types::event::LaunchKind;
use proffer_types::record::Task;
use proffer_types::{
    Agent, AgentId, AttributeValue, Framework, FrameworkId, FrameworkState, LaunchId, Offer, Resources,
};
use serde_json::{Map, Value, json};

use super::output::{Gone, Json};
use super::routes::Query;
use super::snapshot::{Held, Phase, Snapshot, seconds};
use super::summary::Summary;
use super::tasks::{Names, labels, name, state_counts, value};
use super::{records, roles};
use crate::Failure;

/// What Mesos's agents declare, as far as it is true here.
const AGENT_CAPABILITIES: [&str; 3] = ["MULTI_ROLE", "HIERARCHICAL_ROLE", "RESERVATION_REFINEMENT"];
const TASKS_DEFAULT: usize = 100;

/// An endpoint with its parameters.
pub(super) enum Endpoint {
    State,
    StateSummary,
    Agents { only: Option<String> },
    Frameworks { only: Option<String> },
    Tasks { framework: Option<String>, task: Option<String>, ascending: bool, offset: usize, limit: usize },
    Roles,
    AgentState(AgentId),
}

impl Endpoint {
    pub(super) fn tasks(query: &Query) -> Result<Self, Failure> {
        // A negative limit is none.
        let count = |name| Ok::<_, Failure>(query.integer(name)?.map(|count| usize::try_from(count).ok()));
        Ok(Self::Tasks {
            framework: query.text("framework_id"),
            task: query.text("task_id"),
            ascending: query.text("order").is_some_and(|order| order == "asc"),
            offset: count("offset")?.flatten().unwrap_or(0),
            limit: count("limit")?.map_or(TASKS_DEFAULT, |limit| limit.unwrap_or(usize::MAX)),
        })
    }

    pub(super) async fn write(
        self,
        snapshot: &Snapshot,
        master: &v1::MasterInfo,
        mut json: Json,
    ) -> Result<(), Gone> {
        let none = || std::iter::empty::<Value>();
        match self {
            Self::State => {
                json.open(&state_head(snapshot, master));
                write_agents(snapshot, None, Pid::Own, &mut json).await?;
                write_frameworks(snapshot, None, &mut json).await?;
                json.list("orphan_tasks", none()).await?;
            }
            Self::StateSummary => {
                json.open(&json!({ "hostname": master.hostname, "cluster": cluster(snapshot) }));
                write_summary(snapshot, &mut json).await?;
            }
            Self::Agents { only } => {
                json.open(&json!({}));
                write_agents(snapshot, only, Pid::Leader, &mut json).await?;
            }
            Self::Frameworks { only } => {
                json.open(&json!({}));
                write_frameworks(snapshot, only, &mut json).await?;
            }
            Self::Tasks { framework, task, ascending, offset, limit } => {
                let is_named = |one: &&Framework| Some(snapshot.framework_id(one.id)) == framework;
                let of = snapshot.view.registry.frameworks().find(is_named).map(|framework| framework.id);
                let is_wanted = |one: &&Task| {
                    of.is_some() == framework.is_some()
                        && task.as_ref().is_none_or(|id| id == one.task_id.as_str())
                };
                let mut tasks: Vec<&Task> = snapshot.tasks(of).filter(is_wanted).collect();
                tasks.sort_by_key(|task| task.launch_id);
                if !ascending {
                    tasks.reverse();
                }
                let page = || tasks.iter().copied().skip(offset).take(limit);
                let names = Names::new(snapshot, page());
                json.open(&json!({}));
                json.list("tasks", page().map(|task| names.task(task))).await?;
            }
            Self::Roles => {
                json.open(&json!({}));
                json.list("roles", roles::all(snapshot).into_iter().map(roles::to_json)).await?;
            }
            Self::AgentState(id) => write_agent_state(snapshot, id, &mut json).await?,
        }
        json.end().await
    }
}

fn cluster(snapshot: &Snapshot) -> String {
    snapshot.view.registry.cluster().unwrap_or_default().to_string()
}

fn merged(mut object: Value, more: Value) -> Value {
    if let (Value::Object(object), Value::Object(more)) = (&mut object, more) {
        object.extend(more);
    }
    object
}

fn state_head(snapshot: &Snapshot, master: &v1::MasterInfo) -> Value {
    let active = snapshot.agents().filter(|agent| snapshot.is_active(agent)).count();
    let unreachable =
        snapshot.view.registry.agents().filter(|agent| snapshot.sees_agents() && !agent.is_reachable());
    let head = json!({
        "id": master.id, "pid": master.pid, "hostname": master.hostname, "cluster": cluster(snapshot),
        "start_time": snapshot.started, "elected_time": snapshot.elected, "leader": master.pid,
        "leader_info": { "id": master.id, "pid": master.pid, "port": master.port, "hostname": master.hostname },
        "flags": {}, "capabilities": [], "activated_slaves": active,
        "deactivated_slaves": snapshot.agents().count() - active, "unreachable_slaves": unreachable.count(),
    });
    merged(value(&records::version()), head)
}

/// The address in an agent's `pid`. No one address suits all tools, because agents serve no API.
#[derive(Clone, Copy)]
enum Pid {
    /// Service discovery, such as Mesos-DNS, reads `/state` and sends the tasks' clients there.
    Own,
    /// `mesos task exec` and `attach` read `/slaves` and send the agent's calls there.
    Leader,
}

fn agent(snapshot: &Snapshot, agent: &Agent, pid: Pid, offered: &BTreeMap<AgentId, Resources>) -> Value {
    let pid = match pid {
        Pid::Own => snapshot.own_pid(agent),
        Pid::Leader => snapshot.pid(agent.id),
    };
    let attribute = |value: &AttributeValue| match value {
        AttributeValue::Text(text) => json!(text),
        AttributeValue::Milli(milli) => json!(*milli as f64 / 1e3),
    };
    let attributes: Map<_, _> = agent
        .info
        .published_attributes()
        .iter()
        .map(|(name, value)| (name.clone(), attribute(value)))
        .collect();
    let total = snapshot.visible(&agent.total());
    let reserved =
        total.reservations().into_iter().map(|(role, all)| (role.to_string(), json!(Summary::of(&all))));
    let nothing = Resources::new();
    json!({
        "id": agent.id.text(snapshot.cell), "hostname": agent.info.hostname, "port": snapshot.port(),
        "pid": pid, "active": snapshot.is_active(agent), "deactivated": !agent.takes_tasks(),
        "version": VERSION, "registered_time": seconds(agent.registered_wall_ms), "attributes": attributes,
        "capabilities": AGENT_CAPABILITIES, "resources": Summary::of(&total), "used_resources": Summary::of(&agent.used),
        "offered_resources": Summary::of(offered.get(&agent.id).unwrap_or(&nothing)),
        "unreserved_resources": Summary::of(&total.filter(|part| part.role().is_none())),
        "reserved_resources": reserved.collect::<Map<_, _>>(),
    })
}

async fn write_agents(
    snapshot: &Snapshot,
    only: Option<String>,
    pid: Pid,
    json: &mut Json,
) -> Result<(), Gone> {
    let offered = offered_by_agent(&snapshot.view);
    let agents =
        snapshot.agents().filter(|agent| only.as_ref().is_none_or(|id| *id == agent.id.text(snapshot.cell)));
    json.list("slaves", agents.map(|one| agent(snapshot, one, pid, &offered))).await?;
    json.list("recovered_slaves", std::iter::empty::<Value>()).await
}

fn framework_head(snapshot: &Snapshot, record: &Framework, held: &Held<'_>) -> Value {
    let info = snapshot.framework_info(record);
    let is_connected = record.state == FrameworkState::Connected;
    let capabilities: Vec<_> = info.capabilities.iter().map(|one| one.r#type().as_str_name()).collect();
    let mut head = json!({
        "id": snapshot.framework_id(record.id), "name": info.name, "user": info.user, "hostname": info.hostname(),
        "webui_url": info.webui_url(), "active": is_connected, "connected": is_connected, "recovered": false,
        "checkpoint": info.checkpoint(), "failover_timeout": info.failover_timeout(), "capabilities": capabilities,
        "registered_time": seconds(record.registered_wall_ms),
        "unregistered_time": snapshot.unregistered(record).unwrap_or(0.0), "resources": Summary::of(&held.sum()),
        "used_resources": Summary::of(&held.used.resources()), "offered_resources": Summary::of(&held.offered.resources()),
    });
    match info.has(v1::capability::Type::MultiRole) {
        true => head["roles"] = json!(info.roles),
        false => head["role"] = json!(info.role()),
    }
    if let Some(principal) = info.principal {
        head["principal"] = principal.into();
    }
    if let Some(given) = info.labels {
        head["labels"] = labels(given);
    }
    head
}

async fn write_frameworks(snapshot: &Snapshot, only: Option<String>, json: &mut Json) -> Result<(), Gone> {
    let mut held = snapshot.held(|framework, _| framework);
    for (completed, list) in [(false, "frameworks"), (true, "completed_frameworks")] {
        json.open_list(list);
        for record in snapshot.frameworks(completed) {
            let id = snapshot.framework_id(record.id);
            if only.as_ref().is_some_and(|only| *only != id) {
                continue;
            }
            let held = held.remove(&record.id).unwrap_or_default();
            json.open(&framework_head(snapshot, record, &held));
            let tasks: Vec<&Task> = snapshot.tasks(Some(record.id)).collect();
            let names = Names::new(snapshot, tasks.iter().copied());
            for (phase, list) in Phase::ALL {
                let tasks = tasks.iter().copied().filter(|task| Phase::of(task) == phase);
                json.list(list, tasks.map(|task| names.task(task))).await?;
            }
            let offer = |offer: &Offer| {
                json!({
                    "id": offer.id.text(snapshot.cell), "framework_id": id, "slave_id": offer.agent.text(snapshot.cell),
                    "allocation_info": { "role": offer.role.as_str() }, "resources": Summary::of(&offer.resources),
                })
            };
            json.list("offers", held.offers.iter().copied().map(offer)).await?;
            let executor = |executor: &Task| {
                json!({
                    "executor_id": executor.task_id.as_str(), "name": name(executor), "framework_id": id,
                    "slave_id": executor.agent.text(snapshot.cell), "role": executor.role.as_str(),
                    "resources": Summary::of(&executor.resources),
                })
            };
            json.list("executors", held.executors.iter().copied().map(executor)).await?;
            json.close(b'}');
        }
        json.close(b']');
    }
    json.list("unregistered_frameworks", std::iter::empty::<Value>()).await
}

async fn write_summary(snapshot: &Snapshot, json: &mut Json) -> Result<(), Gone> {
    let offered = offered_by_agent(&snapshot.view);
    let mut on_agents: BTreeMap<AgentId, Vec<&Task>> = BTreeMap::new();
    snapshot.tasks(None).for_each(|task| on_agents.entry(task.agent).or_default().push(task));
    let of_agent = |one: &Agent| {
        let tasks = || on_agents.get(&one.id).into_iter().flatten().copied();
        let ids: BTreeSet<_> =
            tasks().filter(|task| !task.is_terminal()).map(|task| task.framework).collect();
        let mut more = json!(state_counts(tasks()));
        more["framework_ids"] = ids.into_iter().map(|id| snapshot.framework_id(id)).collect();
        merged(agent(snapshot, one, Pid::Own, &offered), more)
    };
    json.list("slaves", snapshot.agents().map(of_agent)).await?;
    let mut held = snapshot.held(|framework, _| framework);
    let of_framework = |one: &Framework| {
        let tasks = || snapshot.tasks(Some(one.id));
        let ids: BTreeSet<_> = tasks().filter(|task| !task.is_terminal()).map(|task| task.agent).collect();
        let mut more = json!(state_counts(tasks()));
        more["slave_ids"] = ids.into_iter().map(|id| id.text(snapshot.cell)).collect();
        merged(framework_head(snapshot, one, &held.remove(&one.id).unwrap_or_default()), more)
    };
    json.list("frameworks", snapshot.frameworks(false).map(of_framework)).await
}

/// In Mesos each task has an executor, and that has the sandbox.
async fn write_agent_state(snapshot: &Snapshot, id: AgentId, json: &mut Json) -> Result<(), Gone> {
    let record = snapshot.agents().find(|agent| agent.id == id);
    let head = json!({ "id": id.text(snapshot.cell), "pid": snapshot.pid(id), "flags": {}, "completed_frameworks": [] });
    json.open(&merged(
        head,
        record.map(|record| agent(snapshot, record, Pid::Leader, &offered_by_agent(&snapshot.view))).into(),
    ));
    let tasks: Vec<&Task> = snapshot.tasks(None).filter(|task| task.agent == id).collect();
    let names = Names::new(snapshot, tasks.iter().copied());
    let mut frameworks: BTreeMap<FrameworkId, BTreeMap<LaunchId, Vec<&Task>>> = BTreeMap::new();
    for task in tasks {
        let container = if let LaunchKind::TaskOf(executor) = task.kind { executor } else { task.launch_id };
        frameworks.entry(task.framework).or_default().entry(container).or_default().push(task);
    }
    let of_framework = |(framework, containers): (FrameworkId, BTreeMap<LaunchId, Vec<&Task>>)| {
        let id = snapshot.framework_id(framework);
        let (mut live, mut completed) = (Vec::new(), Vec::new());
        for (container, tasks) in containers {
            let of = |ended| {
                Vec::from_iter(
                    tasks.iter().filter(|task| task.is_terminal() == ended).map(|task| names.task(task)),
                )
            };
            let (record, last) = (snapshot.view.registry.task(container), tasks[tasks.len() - 1]);
            let executor = json!({
                "id": record.unwrap_or(last).task_id.as_str(), "name": name(record.unwrap_or(last)), "source": last.task_id.as_str(),
                "container": container.text(snapshot.cell), "directory": format!("/{id}/{}", last.task_id),
                "resources": Summary::of(&record.unwrap_or(last).resources),
                "tasks": of(false), "queued_tasks": [], "completed_tasks": of(true),
            });
            if record.is_some_and(|record| !record.is_terminal()) { &mut live } else { &mut completed }
                .push(executor);
        }
        let name = snapshot.view.registry.framework(framework).map_or("", |record| &record.info.name);
        json!({ "id": id, "name": name, "executors": live, "completed_executors": completed })
    };
    json.list("frameworks", frameworks.into_iter().map(of_framework)).await
}
