//! Persistent volumes and reservations.

use std::collections::BTreeMap;

use proffer_types::volume::VolumeState;
use proffer_types::{AgentId, CellTag, FrameworkId, Resources};
use proffer_wire::admin::v1 as pb;
use proffer_wire::from_proto;
use serde::Serialize;
use utoipa::ToSchema;

use crate::{Amounts, optional, text};

/// Volumes that a warning names one by one.
const NAMED_MAX: usize = 20;

/// A persistent volume.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Volume {
    /// `ROLE/NAME`.
    pub name: String,
    pub role: String,
    pub agent_id: String,
    pub hostname: String,
    pub agent_connected: bool,
    /// `CREATING`, `RESTORING`, `READY`, `MISSING`, `DESTROYING`, `UNCLAIMED` or `LOST`.
    pub state: String,
    /// A problem that its agent reports; empty if there is none.
    pub message: String,
    pub size_bytes: u64,
    /// The size of its files, as last measured by its agent.
    pub used_bytes: Option<u64>,
    /// Whether writes beyond its size fail. Unknown until its agent has reported to the leader.
    pub size_enforced: Option<bool>,
    /// Whether several tasks may use it at once.
    pub shared: bool,
    /// The extra disk that it is on; null for the work directory's.
    pub disk: Option<String>,
    pub labels: BTreeMap<String, String>,
    /// The framework that created it; null for an operator.
    pub framework_id: Option<String>,
    pub framework_name: Option<String>,
    /// Whether that framework is completed.
    pub orphan: bool,
    /// Whether a task mounts it, including one that the caller may not view.
    pub in_use: bool,
    /// Up to 100 of the tasks that mount it.
    pub users: Vec<VolumeUser>,
    pub created_at: String,
    /// The message that it was made from.
    #[serde(skip)]
    #[schema(ignore)]
    pub row: pb::Volume,
}

/// A task that mounts a volume.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct VolumeUser {
    pub framework_id: String,
    pub task_id: String,
}

impl Volume {
    /// `cell` is the tag in the cluster's IDs.
    pub fn new(row: pb::Volume, cell: CellTag) -> Self {
        let user = |user: &pb::VolumeUser| VolumeUser {
            framework_id: FrameworkId(user.framework_id).text(cell),
            task_id: user.task_id.clone(),
        };
        Self {
            name: row.name.clone(),
            role: row.role.clone(),
            agent_id: AgentId(row.agent_id).text(cell),
            hostname: row.hostname.clone(),
            agent_connected: row.agent_connected,
            state: row.state.clone(),
            message: row.message.clone(),
            size_bytes: row.size_bytes,
            used_bytes: row.used_bytes,
            size_enforced: row.size_enforced,
            shared: row.shared,
            disk: optional(&row.disk),
            labels: row.labels.clone(),
            framework_id: creator(row.framework_id, cell),
            framework_name: optional(&row.framework_name),
            orphan: row.orphan,
            in_use: row.in_use,
            users: row.users.iter().map(user).collect(),
            created_at: text::time(row.created_ms),
            row,
        }
    }

    /// Who created it.
    pub fn owner(&self) -> String {
        match VolumeState::from_name(&self.state) {
            Some(VolumeState::Unclaimed) => "-".into(),
            _ => owner(self.framework_id.as_deref(), self.framework_name.as_deref(), self.orphan),
        }
    }

    /// Its state with what qualifies it, such as `READY, in use`.
    pub fn status(&self) -> String {
        let is_away = !self.agent_connected && self.state != VolumeState::Lost;
        let notes = [(true, self.state.as_str()), (self.in_use, "in use"), (is_away, "agent disconnected")];
        notes.iter().filter(|(holds, _)| *holds).map(|(_, note)| *note).collect::<Vec<_>>().join(", ")
    }

    /// Its agent, as `ID (HOST)`.
    pub fn place(&self) -> String {
        match self.hostname.as_str() {
            "" => self.agent_id.clone(),
            host => format!("{} ({host})", self.agent_id),
        }
    }

    /// What its state means and what to do; `None` if nothing needs attention.
    pub fn advice(&self) -> Option<String> {
        let name = &self.name;
        let replace = format!(
            "`proffer backup restore {name}`, `proffer volume restore {name} FILE` or `proffer volume destroy {name}`"
        );
        Some(match VolumeState::from_name(&self.state) {
            Some(VolumeState::Missing) => {
                format!("its agent cannot find the data: put it back or mount its disk, or run {replace}")
            }
            Some(VolumeState::Lost) => {
                format!("its agent was removed: rejoin that node and adopt the volume, or run {replace}")
            }
            Some(VolumeState::Restoring) => {
                format!("its restore has not finished: if it was interrupted, run {replace}")
            }
            Some(VolumeState::Unclaimed) => {
                format!(
                    "its agent has the data, but the masters have no record: run `proffer volume adopt {name}`"
                )
            }
            Some(VolumeState::Destroying) => {
                "it was destroyed, and its agent has not deleted the data yet".into()
            }
            _ => return None,
        })
    }
}

/// Resources of an agent that are reserved for a role. The disk space of volumes is not part of it.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Reservation {
    pub agent_id: String,
    pub hostname: String,
    pub role: String,
    /// False for one in the agent's settings.
    pub dynamic: bool,
    pub labels: BTreeMap<String, String>,
    /// The extra disk that its space is on; null for the work directory's.
    pub disk: Option<String>,
    pub reserved: Amounts,
    /// The part that tasks hold.
    pub used: Amounts,
    /// Whether no task uses any of it.
    pub idle: bool,
    /// The framework that reserved it; null for an operator or a static reservation.
    pub framework_id: Option<String>,
    pub framework_name: Option<String>,
    /// Whether that framework is completed.
    pub orphan: bool,
    /// `reserved`, as resources.
    #[serde(skip)]
    #[schema(ignore)]
    pub resources: Resources,
    /// `used`, as resources.
    #[serde(skip)]
    #[schema(ignore)]
    pub used_resources: Resources,
}

impl Reservation {
    /// `cell` is the tag in the cluster's IDs.
    pub fn new(row: pb::Reservation, cell: CellTag) -> Self {
        let [resources, used] =
            [row.resources, row.used].map(|list| from_proto::reserved_amounts(list).unwrap_or_default());
        Self {
            agent_id: AgentId(row.agent_id).text(cell),
            hostname: row.hostname,
            role: row.role,
            dynamic: row.dynamic,
            labels: row.labels,
            disk: optional(&row.disk),
            reserved: Amounts::from(&resources),
            used: Amounts::from(&used),
            idle: row.idle,
            framework_id: creator(row.framework_id, cell),
            framework_name: optional(&row.framework_name),
            orphan: row.orphan,
            resources,
            used_resources: used,
        }
    }

    /// Who made it.
    pub fn owner(&self) -> String {
        if !self.dynamic {
            return "static".into();
        }
        owner(self.framework_id.as_deref(), self.framework_name.as_deref(), self.orphan)
    }
}

fn creator(framework: u64, cell: CellTag) -> Option<String> {
    (framework > 0).then(|| FrameworkId(framework).text(cell))
}

fn owner(id: Option<&str>, name: Option<&str>, orphan: bool) -> String {
    format!("{}{}", name.or(id).unwrap_or("operator"), if orphan { " (orphan)" } else { "" })
}

/// An action that affects volumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Their agent is drained.
    Drain,
    /// Their agent is removed.
    Gone,
    /// The framework that created them is torn down.
    Teardown,
}

/// What to show before an action that affects these volumes: its consequence, then one line for each. Empty for none.
pub fn affected(volumes: &[Volume], loss: Loss) -> Vec<String> {
    let volumes: Vec<&Volume> =
        volumes.iter().filter(|volume| volume.state != VolumeState::Destroying).collect();
    let count = match volumes.len() {
        0 => return Vec::new(),
        1 => "1 persistent volume".to_owned(),
        count => format!("{count} persistent volumes"),
    };
    let mut lines = vec![match loss {
        Loss::Drain => format!(
            "The agent has {count}. Volumes do not move by themselves: tasks that need one cannot run until the agent is \
             reactivated, or you run `proffer volume move --from AGENT --to AGENT`."
        ),
        Loss::Gone => format!(
            "The agent has {count}, which will be LOST. Tasks that need a lost volume cannot run until you restore a \
             backup, or adopt it from the rejoined node."
        ),
        Loss::Teardown => format!(
            "The framework created {count}. Data and disk space are kept: `proffer volume list --orphans` lists them."
        ),
    }];
    let line = |volume: &&Volume| {
        format!("{} ({}, {})", volume.name, text::size(volume.size_bytes), volume.status())
    };
    lines.extend(volumes.iter().take(NAMED_MAX).map(line));
    lines.extend((volumes.len() > NAMED_MAX).then(|| format!("and {} more", volumes.len() - NAMED_MAX)));
    lines
}
