//! The agent's metrics: sums over its tasks, and figures of the node. Every task of the node can read them, so nothing
//! is said of any single one. The masters get the same with each answer to a ping.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nix::time::ClockId;
use proffer_support::telemetry::metrics::{Catalogue, Counters};
use proffer_types::{LaunchId, Reason, TaskState};
use proffer_wire::admin::v1::NodeUsage;
use proffer_wire::agent::v1::AgentFigures;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{MissedTickBehavior, interval};

use crate::core::{Core, Phase, Record};
use crate::data::{Measured, Wish, measure_node};

/// Between two measurements of all tasks.
const PERIOD: Duration = Duration::from_secs(15);
/// Containers that the driver measures before it looks at anything else: about a millisecond.
const AT_ONCE: usize = 32;

/// What is counted and measured while the agent works.
#[derive(Debug)]
pub(crate) struct Meter {
    catalogue: Catalogue,
    launches: Counters,
    ends: Counters,
    usage: Mutex<Usage>,
}

/// The last measurement.
#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    tasks_cpu_usec: u64,
    tasks_memory_bytes: u64,
    agent_cpu_usec: u64,
    node: NodeUsage,
}

/// What the driver knows when it is asked.
#[derive(Clone, Debug, Default)]
pub(crate) struct Figures {
    /// As masters are told.
    pub(crate) told: AgentFigures,
    /// Whether a session with a master is open.
    pub(crate) in_session: bool,
}

impl Default for Meter {
    fn default() -> Self {
        let mut list = Catalogue::default();
        let meter = Self {
            launches: list.counters(
                "proffer_agent_launches",
                &[],
                "Tasks and executors that the agent was ordered to start",
            ),
            ends: list.counters(
                "proffer_agent_ends",
                &["state", "reason"],
                "Tasks and executors that terminated, by terminal status",
            ),
            usage: Mutex::default(),
            catalogue: list,
        };
        // A burst of failures must be seen to come: a counter that begins with 20 does not grow.
        for reason in Reason::ALL {
            meter.ends.add(&[TaskState::Failed.name(), reason.name()], 0.0);
        }
        meter
    }
}

impl Meter {
    /// The agent writes down what begins and ends, each once.
    pub(crate) fn note(&self, record: &Record) {
        match record {
            Record::Launch(_) => self.launches.add(&[], 1.0),
            Record::Status { status, .. } if status.state.is_terminal() => {
                self.ends.add(&[status.state.name(), status.reason_word()], 1.0);
            }
            _ => {}
        }
    }

    /// What masters are told.
    pub(crate) fn figures(&self, core: &Core) -> AgentFigures {
        let phases = [Phase::Staged, Phase::Recovering, Phase::Launching, Phase::Running, Phase::Ended];
        let mut launches: BTreeMap<String, u64> = phases.map(|phase| (phase.name().to_owned(), 0)).into();
        let mut unconfirmed = 0;
        for held in core.held() {
            if let Some(count) = launches.get_mut(held.phase.name()) {
                *count += 1;
            }
            unconfirmed += held.unconfirmed as u64;
        }
        let usage = *self.lock();
        AgentFigures {
            launches,
            unconfirmed,
            impaired: core.problem().is_some(),
            tasks_cpu_usec: usage.tasks_cpu_usec,
            tasks_memory_bytes: usage.tasks_memory_bytes,
            agent_cpu_usec: usage.agent_cpu_usec,
            node: Some(usage.node),
            evictions: core.evictions(),
        }
    }

    /// Measures again and again until the driver ends. `inherited` is the last launch that an earlier agent process
    /// left: what such tasks had used before is not counted.
    pub(crate) async fn measure(self: Arc<Self>, wishes: mpsc::Sender<Wish>, inherited: LaunchId) {
        let mut ticks = interval(PERIOD);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut tasks = Tasks { inherited, used: BTreeMap::new(), cpu_usec: 0 };
        loop {
            ticks.tick().await;
            let Some(measured) = all(&wishes).await else { return };
            let (tasks_cpu_usec, tasks_memory_bytes) = tasks.add(&measured);
            let Ok(node) = tokio::task::spawn_blocking(measure_node).await else { return };
            let agent_cpu_usec = own_cpu_usec();
            *self.lock() = Usage { tasks_cpu_usec, tasks_memory_bytes, agent_cpu_usec, node };
        }
    }

    /// The text for Prometheus.
    pub(crate) fn text(&self, figures: &Figures) -> String {
        self.catalogue.text() + &catalogue(figures).text()
    }

    fn lock(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Measures all tasks, in steps. `None` if the driver has ended.
pub(crate) async fn all(wishes: &mpsc::Sender<Wish>) -> Option<Vec<Measured>> {
    let (mut next, mut all) = (Some(LaunchId(0)), Vec::new());
    while let Some(after) = next {
        let (reply, answer) = oneshot::channel();
        wishes.send(Wish::Usage { after, max: AT_ONCE, reply }).await.ok()?;
        let (measured, others) = answer.await.ok()?;
        all.extend(measured);
        next = others;
    }
    Some(all)
}

/// What tasks have used, those that have ended included.
struct Tasks {
    inherited: LaunchId,
    /// The processor time of each at the last measurement.
    used: BTreeMap<LaunchId, u64>,
    cpu_usec: u64,
}

impl Tasks {
    /// Processor time since the beginning, and memory now.
    fn add(&mut self, measured: &[Measured]) -> (u64, u64) {
        let mut before = std::mem::take(&mut self.used);
        for Measured { launch, usage, .. } in measured {
            let known = before.remove(launch);
            let since = known.unwrap_or(if *launch <= self.inherited { usage.cpu_usec } else { 0 });
            self.cpu_usec += usage.cpu_usec.saturating_sub(since);
            self.used.insert(*launch, usage.cpu_usec);
        }
        (self.cpu_usec, measured.iter().map(|task| task.usage.memory_bytes).sum())
    }
}

fn own_cpu_usec() -> u64 {
    let used = ClockId::CLOCK_PROCESS_CPUTIME_ID.now();
    used.map_or(0, |used| u64::try_from(Duration::from(used).as_micros()).unwrap_or(u64::MAX))
}

fn catalogue(Figures { told, in_session }: &Figures) -> Catalogue {
    let mut list = Catalogue::default();
    let node = told.node.unwrap_or_default();
    let seconds = |usec: u64| usec as f64 / 1e6;
    let flag = |is: bool| f64::from(u8::from(is));
    let tasks = list.gauges("proffer_agent_tasks", &["phase"], "Tasks and executors that the agent holds");
    told.launches.iter().for_each(|(phase, count)| tasks.set(&[phase], *count as f64));
    let evictions = list.counters(
        "proffer_agent_evictions",
        &["cause"],
        "Revocable tasks and executors that were evicted",
    );
    told.evictions.iter().for_each(|(cause, count)| evictions.add(&[cause], *count as f64));
    for (name, help, value) in [
        ("in_session", "1 if a session with a master is open, else 0", flag(*in_session)),
        ("can_start_tasks", "1 if tasks can be started, else 0", flag(!told.impaired)),
        ("unconfirmed_statuses", "Statuses of tasks that no master has confirmed", told.unconfirmed as f64),
        ("tasks_memory_bytes", "Memory used by all tasks", told.tasks_memory_bytes as f64),
        ("memory_bytes", "Memory used by the agent process", node.agent_memory_bytes as f64),
        ("node_cpus", "CPUs of the node", f64::from(node.cpus)),
        ("node_memory_bytes", "Memory of the node", node.memory_bytes as f64),
        ("node_memory_available_bytes", "Available memory on the node", node.memory_available_bytes as f64),
    ] {
        list.gauges(&format!("proffer_agent_{name}"), &[], help).set(&[], value);
    }
    for (name, help, usec) in [
        ("tasks_cpu_seconds", "CPU time used by all tasks since the agent started", told.tasks_cpu_usec),
        ("cpu_seconds", "CPU time used by the agent process", told.agent_cpu_usec),
        ("node_cpu_seconds", "CPU time used on the node", node.cpu_usec),
    ] {
        list.counters(&format!("proffer_agent_{name}"), &[], help).add(&[], seconds(usec));
    }
    list
}

#[cfg(test)]
mod tests {
    use proffer_types::{FrameworkId, TaskId};

    use super::*;

    fn measured(launch: u64, cpu_usec: u64) -> Measured {
        Measured {
            launch: LaunchId(launch),
            framework: FrameworkId(1),
            task_id: TaskId::new("t").expect("a name"),
            cpus_milli: 0,
            memory_limit_bytes: 0,
            usage: proffer_containerizer::Usage {
                cpu_usec,
                memory_bytes: 10,
                memory_peak_bytes: None,
                pids: 1,
            },
            at_usec: 0,
        }
    }

    #[test]
    fn what_tasks_have_used_only_grows() {
        let mut tasks = Tasks { inherited: LaunchId(5), used: BTreeMap::new(), cpu_usec: 0 };
        assert_eq!(tasks.add(&[measured(5, 1_000), measured(6, 30)]), (30, 20), "5 ran before");
        assert_eq!(tasks.add(&[measured(5, 1_100), measured(6, 40)]), (140, 20));
        assert_eq!(tasks.add(&[measured(5, 1_100)]), (140, 10), "6 has ended");
        assert_eq!(tasks.add(&[]), (140, 0));
        assert!(own_cpu_usec() > 0);
    }

    #[test]
    fn the_manual_lists_every_metric() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/metrics.md");
        let page = std::fs::read_to_string(path).expect("the manual");
        let section = page.split("\n## Agents\n").nth(1).expect("the section");
        let section = section.split("\n## ").next().unwrap_or_default();
        let listed: Vec<&str> = section.lines().filter(|line| line.starts_with("| `proffer_")).collect();
        let mut served = Meter::default().catalogue.rows().to_vec();
        served.extend_from_slice(catalogue(&Figures::default()).rows());
        served.sort();
        assert_eq!(listed, served, "docs/metrics.md should say:\n{}\n", served.join("\n"));
    }
}
