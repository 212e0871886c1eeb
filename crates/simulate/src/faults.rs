//! Chooses faults from a seed, and causes them.

use std::fmt;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::agent::Trouble;
use crate::cluster::Cluster;
use crate::rng::Rng;

/// How long a fault that is aimed at a scheduler's call waits for one.
const AIM: Duration = Duration::from_secs(3);

/// Something that goes wrong. Agents are numbered from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fault {
    /// The leader fails and another master is elected. A call in progress may or may not be committed.
    LeaderFails,
    /// A task on this agent, if it has one, is killed by a signal.
    TaskCrashes(usize),
    /// An agent is cut off, and its tasks keep running. After 10 s they are `UNREACHABLE`.
    AgentPartitioned(usize, Duration),
    /// An agent's host reboots, which takes this long.
    AgentReboots(usize, Duration),
    /// An agent's host is gone, and is replaced after this time. A host with volumes reboots instead.
    AgentLost(usize, Duration),
    /// All offers are rescinded, because all agents reconnect.
    OffersRescinded,
    /// The connections of a scheduler are closed.
    SchedulerDisconnected,
    /// Nothing passes between a scheduler and the masters for this long. After 3 s a standby takes over.
    SchedulerPartitioned(Duration),
    /// A scheduler is killed, and started again after this time. The cluster only closes its connections.
    SchedulerRestarts(Duration),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::LeaderFails => write!(f, "the leader fails"),
            Self::TaskCrashes(n) => write!(f, "a task on agent-{} crashes, if it has one", n + 1),
            Self::AgentPartitioned(n, length) => write!(f, "agent-{} is cut off for {length:.1?}", n + 1),
            Self::AgentReboots(n, length) => write!(f, "agent-{} reboots for {length:.1?}", n + 1),
            Self::AgentLost(n, length) => write!(f, "agent-{} is lost for {length:.1?}", n + 1),
            Self::OffersRescinded => write!(f, "all offers are rescinded"),
            Self::SchedulerDisconnected => write!(f, "a scheduler's connections are closed"),
            Self::SchedulerPartitioned(length) => write!(f, "a scheduler is cut off for {length:.1?}"),
            Self::SchedulerRestarts(length) => write!(f, "a scheduler is killed for {length:.1?}"),
        }
    }
}

/// An endless sequence of faults.
#[derive(Debug)]
pub struct Chaos {
    rng: Rng,
    /// The last fault was a crash that makes the scheduler act.
    provoked: bool,
}

impl Chaos {
    /// The same seed gives the same faults.
    pub fn new(seed: u64) -> Self {
        let mut rng = Rng(!seed);
        // A scheduler writes most at its start.
        Self { provoked: rng.percent(50), rng }
    }

    /// Waits until the next fault is due. Many come while a scheduler's call is being committed, which is where most
    /// mistakes show.
    pub async fn next(&mut self, cluster: &Cluster) -> Fault {
        let rng = &mut self.rng;
        let agent = rng.below(cluster.0.agents.len() as u64) as usize;
        let (short, long) =
            (Duration::from_millis(rng.below(8_000)), Duration::from_millis(rng.below(25_000)));
        if std::mem::take(&mut self.provoked) {
            drop(timeout(AIM, cluster.0.writing.notified()).await);
        } else {
            sleep(Duration::from_millis(500 + rng.below(4_000))).await;
            self.provoked = rng.percent(50);
        }
        if self.provoked {
            let state = cluster.state().await;
            let hosts: Vec<&str> =
                state.runs.iter().filter(|run| run.running).map(|run| &*run.host).collect();
            let host = hosts.get(rng.below(hosts.len() as u64) as usize);
            let number = host.and_then(|host| host.strip_prefix("agent-")?.parse::<usize>().ok());
            return Fault::TaskCrashes(number.map_or(agent, |number| number - 1));
        }
        rng.one_of(&[
            Fault::LeaderFails,
            Fault::LeaderFails,
            Fault::AgentPartitioned(agent, long),
            Fault::AgentReboots(agent, short),
            Fault::AgentLost(agent, long),
            Fault::OffersRescinded,
            Fault::SchedulerDisconnected,
            Fault::SchedulerPartitioned(short),
            Fault::SchedulerRestarts(short),
            Fault::SchedulerRestarts(Duration::ZERO),
        ])
    }
}

impl Cluster {
    /// Causes a fault. Those of schedulers hit `client`, as given to [`Cluster::attach`].
    pub fn inject(&self, fault: Fault, client: u64) {
        let shared = &self.0;
        shared.note(format!("fault: {fault}"));
        let ms = |length: Duration| length.as_millis() as u64;
        let trouble = |n: usize, trouble| shared.agents.get(n).map(|agent| agent.send(trouble).is_ok());
        match fault {
            Fault::LeaderFails => shared.fail_leader.notify_one(),
            Fault::TaskCrashes(n) => _ = trouble(n, Trouble::CrashTask),
            Fault::AgentPartitioned(n, length) => _ = trouble(n, Trouble::Partition(ms(length))),
            Fault::AgentReboots(n, length) => _ = trouble(n, Trouble::Reboot(ms(length))),
            Fault::AgentLost(n, length) => _ = trouble(n, Trouble::Lose(ms(length))),
            Fault::OffersRescinded => {
                (0..shared.agents.len()).for_each(|n| _ = trouble(n, Trouble::Partition(200)))
            }
            Fault::SchedulerDisconnected | Fault::SchedulerRestarts(_) => self.disconnect(client),
            Fault::SchedulerPartitioned(length) => {
                shared.links.freeze(client, length);
                let mut records = shared.lock();
                records.disturbed_until_ms = records.disturbed_until_ms.max(shared.now_ms() + ms(length));
            }
        }
    }
}
