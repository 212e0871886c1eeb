//! An instance and its tasks, as the masters report them.

use proffer_cluster::stored::{AgentNumber, StateName};
use proffer_marathon::Spec;
use serde::{Deserialize, Serialize};

use crate::{AgentId, InstanceId, State, TaskId};

/// A task's status, from an update or a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The task.
    pub task: TaskId,
    /// Its agent.
    pub agent: AgentId,
    /// Its state.
    pub state: State,
    /// The name of the status's reason, such as `unhealthy`.
    pub reason: String,
    /// The status's message.
    pub message: String,
    /// The result of its health checks.
    pub healthy: Option<bool>,
    /// The result of its readiness check.
    pub ready: Option<bool>,
    /// Whether its readiness check has passed at some earlier time.
    pub was_ready: bool,
    /// The current time for an update; the status's time for a snapshot.
    pub at_ms: u64,
    /// Its host ports, in the order of the definition. `None` keeps what is known.
    pub ports: Option<Vec<u16>>,
    /// Its address in a named network. `None` keeps what is known.
    pub address: Option<core::net::Ipv4Addr>,
    /// When it was launched. `None` keeps what is known.
    pub staged_ms: Option<u64>,
    /// When it started. `None` keeps what is known.
    pub started_ms: Option<u64>,
}

impl Report {
    /// A report of only a state.
    pub fn new(task: TaskId, agent: AgentId, state: State, at_ms: u64) -> Self {
        Self {
            task,
            agent,
            state,
            reason: String::new(),
            message: String::new(),
            healthy: None,
            ready: None,
            was_ready: false,
            at_ms,
            ports: None,
            address: None,
            staged_ms: None,
            started_ms: None,
        }
    }
}

/// A task of an instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Task {
    /// Its id.
    pub id: TaskId,
    /// Its state.
    pub state: State,
    /// The message of its last status.
    pub message: String,
    /// The result of its health checks.
    pub healthy: Option<bool>,
    /// The last result of its readiness check.
    pub ready: Option<bool>,
    /// Whether its readiness check has ever passed, which is what deployments wait for.
    pub was_ready: bool,
    /// Its host ports, in the order of the definition.
    pub ports: Vec<u16>,
    /// Its address in a named network, once its agent has reported it.
    pub address: Option<core::net::Ipv4Addr>,
    /// When it was launched.
    pub staged_ms: u64,
    /// When it started.
    pub started_ms: Option<u64>,
    /// Since when it is in this state.
    pub since_ms: u64,
    /// When `healthy` last changed.
    pub healthy_ms: Option<u64>,
    /// When `state`, `healthy` or `was_ready` last changed.
    pub(crate) changed_ms: u64,
    /// Whether its health checks have ever passed.
    pub(crate) was_healthy: bool,
    /// Whether it ended without being the cause of its pod's failure.
    pub(crate) bystander: bool,
}

impl Task {
    pub(crate) fn staging(id: TaskId, ports: Vec<u16>, now: u64) -> Self {
        Self {
            id,
            state: State::Staging,
            message: String::new(),
            healthy: None,
            ready: None,
            was_ready: false,
            ports,
            staged_ms: now,
            started_ms: None,
            since_ms: now,
            healthy_ms: None,
            changed_ms: now,
            address: None,
            bystander: false,
            was_healthy: false,
        }
    }

    pub(crate) fn update(&mut self, report: Report) {
        let before = (self.state, self.healthy, self.was_ready);
        if self.state != report.state {
            self.since_ms = report.at_ms;
        }
        if self.healthy != report.healthy {
            self.healthy_ms = Some(report.at_ms);
        }
        (self.state, self.healthy, self.ready) = (report.state, report.healthy, report.ready);
        self.was_healthy |= report.healthy == Some(true);
        self.was_ready |= report.was_ready || report.ready == Some(true);
        if before != (self.state, self.healthy, self.was_ready) {
            self.changed_ms = report.at_ms;
        }
        self.message = report.message;
        if let Some(ports) = report.ports {
            self.ports = ports;
        }
        self.address = report.address.or(self.address);
        self.staged_ms = report.staged_ms.unwrap_or(self.staged_ms);
        let running = (self.state == State::Running).then_some(report.at_ms);
        self.started_ms = report.started_ms.or(self.started_ms).or(running);
    }

    /// `spec` is `None` if the task's configuration is no longer known.
    pub(crate) fn fitness(&self, spec: Option<&Spec>) -> Fitness {
        let checked = || match spec {
            Some(Spec::Pod(pod)) => {
                let name = self.id.container.as_ref();
                pod.containers.iter().any(|it| Some(&it.name) == name && it.health_check.is_some())
            }
            spec => spec.is_some_and(Spec::has_health_checks),
        };
        match self.state {
            State::Staging => Fitness::Staging,
            State::Starting => Fitness::Starting,
            // The other members of a pod keep running after one has finished.
            State::Finished => Fitness::Good,
            State::Running if self.healthy == Some(false) => Fitness::Unhealthy,
            State::Running if self.healthy.is_none() && checked() => Fitness::Unchecked,
            State::Running if !self.was_ready && spec.is_some_and(Spec::has_readiness_checks) => {
                Fitness::NotReady
            }
            State::Running => Fitness::Good,
            _ => Fitness::Unreachable,
        }
    }
}

/// How far an instance is from serving. Instances are stopped in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fitness {
    /// Or being killed.
    Unreachable,
    Staging,
    Starting,
    Unhealthy,
    /// Its health checks have no result yet.
    Unchecked,
    NotReady,
    /// Healthy for less than its service's minimum healthy time.
    Recent,
    /// The edge proxy has not confirmed it.
    Joining,
    Good,
}

/// Whether the edge proxy sends requests to an instance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Route {
    /// Its service is not routed.
    #[default]
    NotRouted,
    /// Not every proxy has it yet, so it does not count as good.
    Joining,
    /// Every proxy has it.
    In,
    /// It was withdrawn, and may still have requests.
    Leaving,
    /// It was withdrawn, and can be killed.
    Out,
}

/// How far the stop of an instance is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// It is being removed from the edge proxy.
    Withdrawn,
    /// Its kill was ordered.
    Killed,
}

/// One task of an app, or the tasks of a pod on one agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Instance {
    /// Its id.
    pub id: InstanceId,
    /// Its agent.
    pub agent: AgentId,
    /// Its tasks. At least one is not terminal.
    pub tasks: Vec<Task>,
    /// Its state in the edge proxy.
    pub route: Route,
    /// What was done to stop it.
    pub stop: Option<Stop>,
    /// Whether its agent is suspect, so that its health is unknown.
    pub silent: bool,
}

impl Instance {
    /// The state of the task that is furthest from running.
    pub fn state(&self) -> State {
        let states = self.tasks.iter().map(|task| match task.state {
            State::Unreachable => (0, State::Unreachable),
            State::Staging => (2, State::Staging),
            State::Starting => (3, State::Starting),
            State::Running | State::Finished => (4, State::Running),
            _ => (1, State::Killing),
        });
        states.min_by_key(|(rank, _)| *rank).map_or(State::Killing, |(_, state)| state)
    }

    /// Whether it is being withdrawn or killed, or a member of its pod has failed.
    pub fn is_ending(&self) -> bool {
        self.stop.is_some() || self.is_broken() || self.tasks.iter().any(|task| task.state == State::Killing)
    }

    pub(crate) fn has_started(&self) -> bool {
        self.tasks.iter().any(|task| task.started_ms.is_some())
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.tasks.iter().any(|task| task.state.is_terminal() && task.state != State::Finished)
    }

    /// False if any task is unhealthy; `None` if no task has a current result.
    pub fn healthy(&self) -> Option<bool> {
        let known = self.tasks.iter().filter(|task| !self.silent && !task.state.is_terminal());
        known.filter_map(|task| task.healthy).min()
    }

    /// Whether it should get requests: it runs, passes the checks of `spec` and is not ending.
    pub fn serves(&self, spec: &Spec) -> bool {
        !self.is_ending() && self.fitness(Some(spec)) == Fitness::Good
    }

    /// Whether it may still be serving on a silent agent. It gets requests if no other instance can.
    pub fn is_last_resort(&self) -> bool {
        (self.silent || self.unreachable_ms().is_some())
            && !self.is_ending()
            && self.tasks.iter().all(|task| task.started_ms.is_some() && task.healthy != Some(false))
    }

    pub(crate) fn fitness(&self, spec: Option<&Spec>) -> Fitness {
        self.tasks
            .iter()
            .map(|task| task.fitness(spec))
            .min()
            .filter(|_| !self.silent)
            .unwrap_or(Fitness::Unreachable)
    }

    /// Since when its fitness is what it is.
    pub(crate) fn changed_ms(&self) -> u64 {
        let live = self.tasks.iter().filter(|task| !task.state.is_terminal());
        live.map(|task| task.changed_ms).max().unwrap_or(0)
    }

    pub(crate) fn unreachable_ms(&self) -> Option<u64> {
        self.tasks.iter().filter(|task| task.state == State::Unreachable).map(|task| task.since_ms).min()
    }

    pub(crate) fn born_ms(&self) -> u64 {
        self.tasks.iter().map(|task| task.started_ms.unwrap_or(task.staged_ms)).min().unwrap_or(0)
    }
}

/// An instance that ended without being asked to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The task that ended it.
    pub task: TaskId,
    /// Its agent.
    #[serde(with = "AgentNumber")]
    pub agent: AgentId,
    /// The agent's host name.
    pub host: String,
    /// The task's terminal state.
    #[serde(with = "StateName")]
    pub state: State,
    /// Why it ended.
    pub message: String,
    /// When it ended.
    pub at_ms: u64,
    /// Whether its own process has ended, as opposed to its launch or its node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_exited: bool,
    /// Whether it ran for 10 s, after which Docker resets its delay.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) had_settled: bool,
    /// Whether it had become healthy, or had settled without a failing check.
    #[serde(skip)]
    pub(crate) had_served: bool,
    /// Whether its machine has shut down or rebooted, which is shown but not counted.
    #[serde(skip)]
    pub is_reboot: bool,
}
