//! The leader's state as one caller may see it, with the names that Mesos's tools know its parts by.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use proffer_mesos_wire::v1;
use proffer_queries::View;
use proffer_queries::rows::Totals;
use proffer_types::record::{Status, Task};
use proffer_types::{
    Action, Agent, AgentId, CellTag, Framework, FrameworkId, FrameworkState, Object, Offer, Resources, Role,
    TaskState,
};

use crate::convert::{framework, ids};

pub(super) struct Snapshot {
    pub(super) view: View,
    pub(super) cell: CellTag,
    /// When this master started and when it was elected (seconds since 1970).
    pub(super) started: f64,
    pub(super) elected: f64,
}

/// What is held, by tasks and executors and by offers.
#[derive(Default)]
pub(super) struct Held<'a> {
    pub(super) used: Totals,
    pub(super) offered: Totals,
    pub(super) offers: Vec<&'a Offer>,
    pub(super) executors: Vec<&'a Task>,
}

impl Held<'_> {
    pub(super) fn sum(&self) -> Resources {
        let (mut sum, offered) = (self.used.clone(), self.offered.resources());
        sum.add(&offered);
        sum.resources()
    }
}

impl Snapshot {
    pub(super) fn sees_agents(&self) -> bool {
        self.view.registry.sight().may(Action::ViewAgents, Object::Any)
    }

    /// Mesos lists no unreachable agents.
    pub(super) fn agents(&self) -> impl Iterator<Item = &Agent> {
        let sees = self.sees_agents();
        self.view.registry.agents().filter(move |agent| sees && agent.is_reachable())
    }

    pub(super) fn is_active(&self, agent: &Agent) -> bool {
        agent.takes_tasks() && self.view.connected.contains(&agent.id)
    }

    /// With the agent's own address, which is unknown before version 0.3 of the agent.
    pub(super) fn own_pid(&self, agent: &Agent) -> String {
        match agent.info.address {
            Some(ip) => format!("slave({})@{}", agent.id.0, SocketAddr::new(ip, self.port())),
            None => format!("slave({})@{}:{}", agent.id.0, agent.info.hostname, self.port()),
        }
    }

    /// Tools send their requests for an agent to the address after the `@`. The leader serves them for all agents.
    pub(super) fn pid(&self, agent: AgentId) -> String {
        format!("slave({})@{}", agent.0, self.view.leader)
    }

    pub(super) fn port(&self) -> u16 {
        self.view.leader.rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or_default()
    }

    /// Without the roles that the caller may not know.
    pub(super) fn framework_info(&self, record: &Framework) -> v1::FrameworkInfo {
        let mut info = framework::to_mesos(record, self.cell);
        info.roles.retain(|role| self.view.registry.roles_of(record).any(|seen| seen.as_str() == role));
        info
    }

    pub(super) fn framework_id(&self, id: FrameworkId) -> String {
        let framework = self.view.registry.framework(id);
        framework.map_or_else(|| id.text(self.cell), |framework| ids::framework_text(framework, self.cell))
    }

    pub(super) fn frameworks(&self, completed: bool) -> impl Iterator<Item = &Framework> {
        self.view.registry.frameworks().filter(move |framework| framework.is_completed() == completed)
    }

    /// When a framework was completed (seconds since 1970).
    pub(super) fn unregistered(&self, framework: &Framework) -> Option<f64> {
        let FrameworkState::Completed { at } = framework.state else { return None };
        Some(now() - seconds(self.view.time.since_ms(at)))
    }

    /// Tasks, retired ones included, of one framework or all.
    pub(super) fn tasks(&self, of: Option<FrameworkId>) -> Box<dyn Iterator<Item = &Task> + '_> {
        let registry = &self.view.registry;
        match of {
            Some(id) => Box::new(registry.history_of_framework(id).chain(registry.tasks_of_framework(id))),
            None => Box::new(registry.history().chain(registry.tasks())),
        }
    }

    /// What is held, summed by framework or by role.
    pub(super) fn held<K: Ord>(&self, key: impl Fn(FrameworkId, &Role) -> K) -> BTreeMap<K, Held<'_>> {
        let mut held: BTreeMap<K, Held<'_>> = BTreeMap::new();
        for task in self.view.registry.launches().filter(|task| !task.is_terminal()) {
            let held = held.entry(key(task.framework, &task.role)).or_default();
            held.used.add(&task.resources);
            held.executors.extend(task.is_executor().then_some(task));
        }
        for offer in self.view.offers().map(|live| &live.offer) {
            let held = held.entry(key(offer.framework, &offer.role)).or_default();
            held.offered.add(&offer.resources);
            held.offers.push(offer);
        }
        held
    }

    /// Resources of an agent, without the dynamic reservations and volumes of roles that the caller may not view.
    pub(super) fn visible(&self, resources: &Resources) -> Resources {
        let sight = self.view.registry.sight();
        let seen = resources.filter(|part| part.role().is_none_or(|role| sight.sees_volumes(role)));
        let hidden = resources.checked_sub(&seen).unwrap_or_default();
        seen.checked_add(&hidden.as_declared()).unwrap_or(seen)
    }
}

/// The lists into which Mesos divides tasks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Live,
    Unreachable,
    Completed,
}

impl Phase {
    pub(super) const ALL: [(Self, &str); 3] = [
        (Self::Live, "tasks"),
        (Self::Unreachable, "unreachable_tasks"),
        (Self::Completed, "completed_tasks"),
    ];

    pub(super) fn of(task: &Task) -> Self {
        match task.status.state {
            TaskState::Unreachable => Self::Unreachable,
            state if state.is_terminal() => Self::Completed,
            _ => Self::Live,
        }
    }
}

/// When a task started to run, if that is not its newest status. No other earlier status is kept.
pub(super) fn earlier_start(task: &Task) -> Option<u64> {
    task.started_wall_ms.filter(|_| task.status.state != TaskState::Running)
}

/// Mesos has no status for a task that is staging.
pub(super) fn newest_status(task: &Task) -> Option<&Status> {
    Some(&task.status).filter(|status| status.state != TaskState::Staging)
}

pub(super) fn seconds(ms: u64) -> f64 {
    ms as f64 / 1e3
}

/// Seconds since 1970.
pub(super) fn now() -> f64 {
    seconds(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64)
}
