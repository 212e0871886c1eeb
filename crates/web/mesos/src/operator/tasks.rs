//! Tasks as the old endpoints show them. There may be hundreds of thousands, so they borrow what they can.

use std::collections::BTreeMap;
use std::net::IpAddr;

use proffer_mesos_wire::{Media, v1};
use proffer_types::record::{Status, Task, TaskSpec};
use proffer_types::{AgentId, CellTag, FrameworkId};
use serde::Serialize;
use serde_json::{Value, json};

use super::snapshot::{Snapshot, earlier_start, newest_status, seconds};
use super::summary::Summary;
use crate::convert::{status, task};

/// The states for which Mesos has counts.
const STATES: [&str; 13] = [
    "TASK_STAGING",
    "TASK_STARTING",
    "TASK_RUNNING",
    "TASK_KILLING",
    "TASK_FINISHED",
    "TASK_KILLED",
    "TASK_FAILED",
    "TASK_LOST",
    "TASK_ERROR",
    "TASK_UNREACHABLE",
    "TASK_DROPPED",
    "TASK_GONE",
    "TASK_GONE_BY_OPERATOR",
];

pub(super) fn state(status: &Status) -> v1::TaskState {
    status::state(status, true)
}

/// How many tasks are in each of [`STATES`].
pub(super) fn state_counts<'a>(tasks: impl Iterator<Item = &'a Task>) -> BTreeMap<&'static str, u64> {
    let mut counts: BTreeMap<_, _> = STATES.map(|state| (state, 0)).into();
    tasks.for_each(|task| *counts.entry(state(&task.status).as_str_name()).or_default() += 1);
    counts
}

/// A message as JSON.
pub(super) fn value(message: &impl prost::Name) -> Value {
    serde_json::from_slice(&Media::Json.encode(message)).unwrap_or_default()
}

#[derive(Serialize)]
pub(super) struct TaskJson<'a> {
    id: &'a str,
    name: &'a str,
    framework_id: &'a str,
    executor_id: &'a str,
    slave_id: &'a str,
    state: &'static str,
    role: &'a str,
    resources: Summary<'a>,
    statuses: Vec<StatusJson<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    labels: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    discovery: Option<Value>,
}

#[derive(Serialize)]
struct StatusJson<'a> {
    state: &'static str,
    timestamp: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    healthy: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    labels: Option<Value>,
    container_status: ContainerJson<'a>,
}

#[derive(Serialize)]
struct ContainerJson<'a> {
    container_id: IdJson,
    network_infos: &'a [Value],
}

#[derive(Serialize)]
struct IdJson {
    value: String,
}

/// What many tasks have in common.
pub(super) struct Names {
    cell: CellTag,
    frameworks: BTreeMap<FrameworkId, String>,
    /// The id, and the network of the agent's address.
    agents: BTreeMap<AgentId, (String, Vec<Value>)>,
    /// The networks of the tasks that have addresses of their own.
    members: BTreeMap<proffer_types::LaunchId, Vec<Value>>,
}

impl Names {
    pub(super) fn new<'a>(snapshot: &Snapshot, tasks: impl Iterator<Item = &'a Task>) -> Self {
        let mut names = Self {
            cell: snapshot.cell,
            frameworks: BTreeMap::new(),
            agents: BTreeMap::new(),
            members: BTreeMap::new(),
        };
        for task in tasks {
            let own = snapshot.view.registry.network_address(task);
            names.members.extend(own.map(|address| (task.launch_id, vec![network(address.into())])));
            names.frameworks.entry(task.framework).or_insert_with(|| snapshot.framework_id(task.framework));
            names.agents.entry(task.agent).or_insert_with(|| {
                let address = snapshot.view.registry.agent(task.agent).and_then(|agent| agent.info.address);
                (task.agent.text(snapshot.cell), address.into_iter().map(network).collect())
            });
        }
        names
    }

    /// Of one of the tasks that [`Self::new`] was given.
    pub(super) fn task<'a>(&'a self, task: &'a Task) -> TaskJson<'a> {
        let (slave_id, network_infos) = &self.agents[&task.agent];
        let network_infos = self.members.get(&task.launch_id).unwrap_or(network_infos);
        let status = |state: v1::TaskState, wall_ms, healthy| StatusJson {
            state: state.as_str_name(),
            timestamp: seconds(wall_ms),
            healthy,
            labels: None,
            container_status: ContainerJson {
                container_id: IdJson { value: task.launch_id.text(self.cell) },
                network_infos,
            },
        };
        let started = earlier_start(task).map(|wall_ms| status(v1::TaskState::TaskRunning, wall_ms, None));
        let newest = newest_status(task).map(|newest| StatusJson {
            labels: crate::convert::status::details(newest).labels.map(labels),
            ..status(state(newest), newest.wall_ms, newest.healthy)
        });
        TaskJson {
            id: task.task_id.as_str(),
            name: name(task),
            framework_id: &self.frameworks[&task.framework],
            executor_id: executor_id(&task.spec).unwrap_or_default(),
            slave_id,
            state: state(&task.status).as_str_name(),
            role: task.role.as_str(),
            resources: Summary::of(&task.resources),
            statuses: started.into_iter().chain(newest).collect(),
            labels: task::labels(&task.spec).map(labels),
            discovery: task::discovery(&task.spec).as_ref().map(value),
        }
    }
}

pub(super) fn labels(labels: v1::Labels) -> Value {
    let label = |v1::Label { key, value }| {
        Value::from_iter([("key", key)].into_iter().chain(value.map(|value| ("value", value))))
    };
    labels.labels.into_iter().map(label).collect()
}

fn network(address: IpAddr) -> Value {
    let protocol = if address.is_ipv4() { "IPv4" } else { "IPv6" };
    json!({ "ip_addresses": [{ "protocol": protocol, "ip_address": address.to_string() }] })
}

pub(super) fn name(task: &Task) -> &str {
    if task.name.is_empty() { task.task_id.as_str() } else { &task.name }
}

pub(super) fn executor_id(spec: &TaskSpec) -> Option<&str> {
    spec.executor.as_ref().map(|executor| executor.id.as_str())
}
