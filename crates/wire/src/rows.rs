//! What operators see: rows of lists and the cluster at a glance. The master makes them of its records, the tools of
//! what they receive.

mod convert;

use std::collections::{BTreeMap, BTreeSet};

use proffer_types::discovery::Endpoint;
use proffer_types::event::Group;
use proffer_types::ports::PortMapping;
use proffer_types::{
    AgentId, AttributeValue, ClusterId, ClusterTime, FrameworkId, FrameworkInfo, LaunchId, MasterId,
    Resources, Role, Status, TaskId, TaskState,
};

use crate::admin::v1 as pb;
use crate::malformed::Problems;
use convert::{Field, rows};

/// The state that an answer was read from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ViewStamp {
    /// The log index.
    pub index: u64,
    /// The cluster's time.
    pub time: ClusterTime,
    pub cluster: ClusterId,
}

/// How fresh a read must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadOptions {
    /// The state must include this log index.
    pub min_index: u64,
    /// The state must include everything acknowledged before the call.
    pub linearizable: bool,
}

/// Which rows of a list are wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageRequest {
    /// Most rows, at least 1.
    pub size: usize,
    /// Where the page before ended.
    pub after: Option<PageToken>,
}

/// Where a page ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageToken {
    /// The log index of the view it was read from.
    pub index: u64,
    /// The key of its last row.
    pub last: u64,
}

impl PageToken {
    /// The text that clients give back.
    pub fn text(self) -> String {
        format!("{:x}.{:x}", self.index, self.last)
    }

    /// Reads the text.
    pub fn parse(text: &str) -> Option<Self> {
        let (index, last) = text.split_once('.')?;
        let number = |digits: &str| {
            (digits.len() <= 16 && digits.bytes().all(|b| b.is_ascii_hexdigit())).then_some(())?;
            u64::from_str_radix(digits, 16).ok()
        };
        Some(Self { index: number(index)?, last: number(last)? })
    }
}

/// Which tasks are wanted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskFilter {
    /// Only of this framework.
    pub framework: Option<FrameworkId>,
    /// Only on this agent.
    pub agent: Option<AgentId>,
    /// Only in these states; empty for all.
    pub states: BTreeSet<TaskState>,
    /// Only with this id.
    pub task_id: Option<TaskId>,
}

rows! {
    /// A task.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct TaskRow = Task, task_row {
        /// The framework's name for it.
        pub task_id: TaskId,
        pub framework: FrameworkId = framework_id,
        pub agent: AgentId = agent_id,
        /// For display.
        pub name: String,
        pub role: Role,
        /// Its newest status.
        pub status: Status,
        /// What it holds, or held.
        pub resources: Resources,
        /// Wall time of the acceptance (milliseconds since 1970).
        pub created_ms: u64,
        /// Wall time of the first RUNNING.
        pub started_ms: Option<u64>,
        /// Wall time of the end.
        pub finished_ms: Option<u64>,
        /// Unique for ever.
        pub launch: LaunchId = launch_id,
        /// The program and its arguments.
        pub argv: Vec<String>,
        /// The image that it asked for; empty for the node's files.
        pub image: String,
        /// How many of its downloads have no SHA-256.
        pub unverified_downloads: u32,
        /// Where its ports are reached, in the order of `PORT0`, `PORT1` and so on.
        pub endpoints: Vec<Endpoint>,
        /// Whether it has a kill order. A command stays RUNNING until it has exited.
        pub kill_ordered: bool,
        /// The Unix user it was asked to run as; empty for `nobody`.
        pub user: String,
        /// The agent's host.
        pub hostname: String,
        /// The agent's advertised address, if it has one.
        pub agent_address: Option<std::net::IpAddr>,
        /// Whether it is terminal and acknowledged.
        pub retired: bool,
        /// The group it starts and ends with.
        pub group: Option<Group> = group_first group_size,
        /// The executor that runs it; empty if it is a command.
        pub executor: String = executor_id,
        /// Whether it has a terminal.
        pub terminal: bool,
        /// How its ports on `hostname` map to ports of its container; empty unless it uses the bridge network.
        pub published: Vec<PortMapping> = published_ports,
    }

    /// An executor of a framework on an agent.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct ExecutorRow = Executor, executor_row {
        /// The framework's name for it.
        pub executor: String = executor_id,
        pub framework: FrameworkId = framework_id,
        pub agent: AgentId = agent_id,
        /// Unique for ever.
        pub launch: LaunchId = launch_id,
        pub role: Role,
        /// Its newest status.
        pub status: Status,
        /// What it holds, or held, besides its tasks.
        pub resources: Resources,
        /// Wall time of the acceptance (milliseconds since 1970).
        pub created_ms: u64,
        /// Wall time of the first RUNNING.
        pub started_ms: Option<u64>,
        /// Wall time of the end.
        pub finished_ms: Option<u64>,
        /// The program and its arguments.
        pub argv: Vec<String>,
        /// The Unix user it was asked to run as; empty for `nobody`.
        pub user: String,
        /// The agent's host.
        pub hostname: String,
        /// Its tasks that are not terminal.
        pub live_tasks: u64,
    }

    /// An agent.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct AgentRow = Agent, agent_row {
        pub id: AgentId = agent_id,
        /// Its host.
        pub hostname: String,
        /// The address at which its tasks are reached. `None` before version 0.3 of the agent or the cluster.
        pub address: Option<std::net::IpAddr>,
        /// `REACHABLE` or `UNREACHABLE`.
        pub state: String,
        /// Whether it has a session with the leader.
        pub connected: bool,
        /// Everything it has.
        pub total: Resources,
        /// What tasks hold.
        pub used: Resources,
        /// What is held out in offers.
        pub offered: Resources,
        /// Facts about it.
        pub attributes: BTreeMap<String, AttributeValue>,
        /// The isolation it gives.
        pub isolation: String,
        /// The program's version.
        pub version: String,
        /// Wall time of its registration (milliseconds since 1970).
        pub registered_ms: u64,
        /// Its tasks that are not terminal.
        pub live_tasks: u64,
        /// Features it understands.
        pub features: BTreeSet<String>,
        /// Whether it takes tasks: `ACTIVE`, `DEACTIVATED`, `DRAINING` or `DRAINED`.
        pub service: String,
        /// Its drain, if it is one of the last two.
        pub drain: Option<DrainRow>,
        /// Times for which it will be out of service, the next one first.
        pub windows: Vec<WindowRow>,
        /// Its estimate of allocated but idle resources. Not part of `total`.
        pub revocable: Resources,
        /// The revocable resources that tasks hold. Not part of `used`.
        pub revocable_used: Resources,
    }

    /// How an agent is emptied. Wall times are in milliseconds since 1970.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct DrainRow = Drain {
        /// When it began.
        pub since_ms: u64,
        /// When no task may be left.
        pub deadline_ms: u64,
        /// How long until then (milliseconds).
        pub remaining_ms: u64,
        /// When the agent takes tasks again by itself.
        pub returns_ms: Option<u64>,
        /// Whether it is removed when it is drained and out of contact.
        pub remove: bool,
    }

    /// A time for which an agent will be out of service.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct WindowRow = Window {
        /// Wall time (milliseconds since 1970).
        pub begins_ms: u64,
        pub length_ms: u64,
        /// How long before its beginning the drain begins (milliseconds).
        pub notice_ms: u64,
    }

    /// A framework.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct FrameworkRow = Framework, framework_row {
        pub id: FrameworkId = framework_id,
        /// What it says of itself.
        pub info: FrameworkInfo,
        /// `CONNECTED`, `DISCONNECTED` or `COMPLETED`.
        pub state: String,
        /// Who registered it.
        pub principal: String,
        /// Its tasks that are not terminal.
        pub live_tasks: u64,
        /// What they hold.
        pub used: Resources,
        /// What is held out to it.
        pub offered: Resources,
        /// Wall time of its registration (milliseconds since 1970).
        pub registered_ms: u64,
        /// If disconnected: how long until it is completed (milliseconds of cluster time).
        pub remaining_ms: Option<u64>,
        /// If completed: why.
        pub completion_reason: String,
        /// What it has stated as its demand and has neither launched nor been offered.
        pub demand: BTreeMap<Role, proffer_types::demand::Demand>,
    }

    /// An outstanding offer.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct OfferRow = Offer, offer_row {
        /// Its id, as text.
        pub id: String = offer_id,
        pub framework: FrameworkId = framework_id,
        pub agent: AgentId = agent_id,
        pub role: Role,
        pub resources: Resources,
        /// How long it has been out (milliseconds).
        pub age_ms: u64,
    }
}

/// An endpoint with its task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndpointRow {
    pub task_id: String,
    pub framework: FrameworkId,
    pub agent: AgentId,
    pub role: String,
    pub endpoint: Endpoint,
}

/// A master.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MasterRow {
    pub id: MasterId,
    /// Where clients reach it.
    pub addr: String,
    /// `leader`, `follower` or `unknown`.
    pub role: String,
    /// The last log index it is known to have.
    pub index: u64,
    /// `voter`, `learner` or `leaving`; empty from masters of earlier versions.
    pub standing: String,
    /// The highest log level that its program knows; 0 if unknown.
    pub log_level: u32,
}

/// The cluster at a glance.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatusSummary {
    /// The leader's address.
    pub leader: String,
    pub leader_id: MasterId,
    /// The Raft term.
    pub term: u64,
    pub masters: Vec<MasterRow>,
    /// Agents in contact.
    pub agents_reachable: u32,
    /// Agents out of contact.
    pub agents_unreachable: u32,
    /// Agents in contact that take tasks.
    pub agents_active: u32,
    /// Agents that take no tasks: deactivated, draining and drained ones.
    pub agents_out: [u32; 3],
    /// What reachable agents have.
    pub total: Resources,
    /// What tasks hold of it.
    pub used: Resources,
    /// What is held out in offers.
    pub offered: Resources,
    /// What is neither.
    pub free: Resources,
    /// Tasks by the name of their state.
    pub tasks: BTreeMap<String, u64>,
    /// Frameworks by the name of their state.
    pub frameworks: BTreeMap<String, u64>,
}

/// Something became true.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventRow {
    /// The log index at which it did.
    pub index: u64,
    /// Its place among what became true at that index.
    pub ordinal: u32,
    /// What, as a word.
    pub kind: String,
    /// Wall time at the leader (milliseconds since 1970).
    pub wall_ms: u64,
    /// The framework it is about.
    pub framework: Option<FrameworkId>,
    /// The agent it is about.
    pub agent: Option<AgentId>,
    /// The launch it is about.
    pub launch: Option<LaunchId>,
    /// The task it is about; empty for none.
    pub task_id: String,
    /// The executor it is about; empty for none.
    pub executor_id: String,
    /// The new state, as a word; empty if none changed.
    pub state: String,
    /// Why, as a word; empty for no reason.
    pub reason: String,
    /// For people.
    pub text: String,
    /// The exit code, if a task or executor exited.
    pub exit_code: Option<i32>,
    /// The signal that terminated it, if one did.
    pub signal: Option<i32>,
    /// The agent's host name; empty if the event does not have it.
    pub hostname: String,
    /// The framework's name; empty if the event does not have it.
    pub framework_name: String,
}
