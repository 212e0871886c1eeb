//! A launched task, as masters and agents hold it.

use core::net::Ipv4Addr;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Status, TaskSpec};
use crate::network::{ADDRESS_VARIABLE, CNI_VARIABLE, ID_VARIABLE};
use crate::preemption::Preemption;
use crate::task::KillOrder;
use crate::{
    AgentId, ClusterTime, FrameworkId, Group, LaunchId, LaunchKind, Resources, Role, SpecDigest, TaskId,
};

/// A task's record, kept until its end is acknowledged. [`crate::Task`] documents the fields that it has too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Task {
    pub launch_id: LaunchId,
    pub task_id: TaskId,
    pub name: String,
    pub framework: FrameworkId,
    pub agent: AgentId,
    pub role: Role,
    pub spec: Arc<TaskSpec>,
    pub digest: SpecDigest,
    pub env: BTreeMap<String, String>,
    pub array: Option<(u32, u32)>,
    pub resources: Resources,
    pub agent_seq: u64,
    pub kill: Option<KillOrder>,
    pub status: Status,
    pub agent_status: AgentStatus,
    pub pending: Vec<Status>,
    pub created_at: ClusterTime,
    pub created_wall_ms: u64,
    pub started_wall_ms: Option<u64>,
    pub finished_wall_ms: Option<u64>,
    pub group: Option<Group>,
    pub kind: LaunchKind,
    pub preemption: Option<Box<Preemption>>,
    /// Its place in a named network. Boxed, because many tasks have none.
    pub assignment: Option<Box<Assignment>>,
}

/// Declares what the record and its frozen counterpart share, for the `Task` and `Status` in scope.
macro_rules! status_accessors {
    () => {
        /// Where a task's record has the newest status from its agent. Usually that is the task's status, which is not stored twice.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub enum AgentStatus {
            /// The agent has reported none.
            #[default]
            None,
            /// It equals [`Task::status`].
            Current,
            /// It differs from [`Task::status`].
            Other(Box<Status>),
        }

        impl AgentStatus {
            /// How a record whose status is `current` stores `from_agent`.
            pub fn beside(current: &Status, from_agent: Option<Status>) -> Self {
                match from_agent {
                    None => Self::None,
                    Some(status) if status == *current => Self::Current,
                    Some(status) => Self::Other(Box::new(status)),
                }
            }
        }

        impl Task {
            /// The newest status from the agent. It is reported again when an unreachable agent returns.
            pub fn agent_status(&self) -> Option<&Status> {
                match &self.agent_status {
                    AgentStatus::None => None,
                    AgentStatus::Current => Some(&self.status),
                    AgentStatus::Other(status) => Some(status),
                }
            }

            /// Replaces the status, and the agent's if there is a new one.
            pub fn set_status(&mut self, status: Status, from_agent: Option<Status>) {
                let from_agent = from_agent.or_else(|| self.agent_status().cloned());
                self.agent_status = AgentStatus::beside(&status, from_agent);
                self.status = status;
            }

            /// Whether it is an executor.
            pub fn is_executor(&self) -> bool {
                matches!(self.kind, LaunchKind::Executor(_))
            }

            /// Whether its state is final.
            pub fn is_terminal(&self) -> bool {
                self.status.state.is_terminal()
            }
        }
    };
}
pub(crate) use status_accessors;

status_accessors!();

impl Task {
    /// The id of its named network, and its address there once that is known.
    pub fn network(&self) -> Option<(u64, Option<Ipv4Addr>)> {
        let assignment = self.assignment.as_ref()?;
        Some((assignment.network, assignment.address().or_else(|| self.agent_status()?.network_address())))
    }
}

/// Everything that an agent needs to start a task. [`crate::event::LaunchOrder`] documents the fields that it has too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LaunchOrder {
    pub agent_seq: u64,
    pub launch: LaunchId,
    pub framework: FrameworkId,
    pub task_id: TaskId,
    pub role: Role,
    pub spec: Arc<TaskSpec>,
    pub framework_user: String,
    pub resources: Resources,
    pub env: BTreeMap<String, String>,
    pub array: Option<(u32, u32)>,
    pub group: Option<Group>,
    pub kind: LaunchKind,
    /// Its place in a named network. Boxed, because many tasks have none.
    pub assignment: Option<Box<Assignment>>,
}

/// A task's place in a named network, which the masters choose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// The network's id.
    pub network: u64,
    pub link: Link,
}

/// How a task is connected to its network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Link {
    /// To the overlay, with this address.
    Overlay(Ipv4Addr),
    /// By the plugins of this CNI configuration, which choose the address.
    Cni(String),
}

impl Assignment {
    /// The address, if the masters have chosen it.
    pub fn address(&self) -> Option<Ipv4Addr> {
        if let Link::Overlay(address) = self.link { Some(address) } else { None }
    }

    /// The variable for an address that CNI plugins have chosen.
    pub fn address_variable(address: Ipv4Addr) -> (String, String) {
        (ADDRESS_VARIABLE.to_owned(), address.to_string())
    }

    /// Sets the variables that tell the task about its assignment, in place of any that its framework gave.
    pub fn export(&self, env: &mut BTreeMap<String, String>) {
        env.insert(ID_VARIABLE.to_owned(), self.network.to_string());
        env.remove(ADDRESS_VARIABLE);
        match &self.link {
            Link::Overlay(address) => env.insert(ADDRESS_VARIABLE.to_owned(), address.to_string()),
            Link::Cni(config) => env.insert(CNI_VARIABLE.to_owned(), config.clone()),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With its reference counts a record fits an allocation of 640 bytes. The next size is a fifth larger.
    #[test]
    fn a_record_stays_small() {
        assert!(size_of::<Task>() <= 624, "{}", size_of::<Task>());
    }
}
