//! An agent: the real state machine, between the leader's driver and a simulated host.

use std::sync::Arc;
use std::time::Duration;

use proffer_agent::core::{Config, Core, Effect};
use proffer_lifecycle::InstanceId;
use proffer_master::driver::{AgentStream, Handle};
use proffer_types::call::{Call, ConnectionId};
use proffer_types::command::AdminId;
use proffer_types::event::{AgentOrder, AgentReport, Refused};
use proffer_types::maintenance::ServiceOrder;
use proffer_types::record::Rights;
use proffer_types::{AgentInfo, BootId, Caller, Epoch, RequestId, Sight, features};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::sleep;

use crate::cluster::{Node, Shared};
use crate::host::Host;
use crate::rng::Rng;

/// Everything but executors and secrets, which need real programs and keys.
const FEATURES: [&str; 20] = [
    features::CONTAINMENT,
    features::IMAGES,
    features::DOWNLOADS,
    features::VOLUMES,
    features::DISK_LIMITS,
    features::CHECKS,
    features::MORE_CHECKS,
    features::MAX_COMPLETION,
    features::TASK_GROUP,
    features::NO_INIT,
    features::MOUNTS,
    features::CHECK_RESULTS,
    features::HTTPS_CHECKS,
    features::SHM_SIZE,
    features::DUAL_PORTS,
    features::GROUP_NETWORK,
    features::GROUP_VOLUMES,
    features::LOW_PORTS,
    features::USER_GROUP,
    features::PERSISTENT_VOLUMES,
];
const RETRY_MS: u64 = 100;
/// Bounds a timer, as tasks may be planned to end in the far future.
const SLEEP_MAX_MS: u64 = 3_600_000;

/// A fault of one agent. Times are milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Trouble {
    CrashTask,
    Partition(u64),
    Reboot(u64),
    /// The machine is gone. After this time an operator removes it and adds another one.
    Lose(u64),
}

struct Session {
    master: Handle,
    connection: ConnectionId,
    stream: AgentStream,
    epoch: Epoch,
}

pub(crate) struct Agent {
    shared: Arc<Shared>,
    info: AgentInfo,
    core: Core,
    host: Host,
    session: Option<Session>,
    /// It does not connect before this time.
    away_until_ms: u64,
}

impl Agent {
    pub(crate) fn new(shared: Arc<Shared>, n: usize, node: &Node, rng: Rng) -> Self {
        let info = AgentInfo {
            hostname: format!("agent-{}", n + 1),
            address: Some(std::net::Ipv4Addr::from(0x0a00_0001 + n as u32).into()),
            resources: node.resources.clone(),
            attributes: node.attributes.clone(),
            isolation: "linux".into(),
            version: env!("CARGO_PKG_VERSION").into(),
            features: FEATURES.map(str::to_owned).into(),
            ..AgentInfo::default()
        };
        let mut host = Host::new(Arc::clone(&shared), info.hostname.clone(), rng);
        let core = boot(&info, None, &mut host.rng);
        Self { shared, info, core, host, session: None, away_until_ms: 0 }
    }

    pub(crate) async fn run(mut self, mut troubles: UnboundedReceiver<Trouble>) {
        loop {
            self.core.on_time(self.shared.now_ms(), self.shared.wall_ms());
            self.connect().await;
            self.flush().await;
            while self.host.advance(&mut self.core) {
                self.flush().await;
            }
            let now = self.shared.now_ms();
            let retry = self.session.is_none().then_some(self.away_until_ms.max(now + RETRY_MS));
            let due = [retry, self.core.deadline_ms(), self.host.next_due_ms()].into_iter().flatten().min();
            let pause = due.map_or(SLEEP_MAX_MS, |due| due.saturating_sub(now).clamp(1, SLEEP_MAX_MS));
            tokio::select! {
                biased;
                Some(trouble) = troubles.recv() => self.suffer(trouble).await,
                orders = next_orders(&mut self.session) => match orders {
                    Some((epoch, orders)) => {
                        self.core.on_time(self.shared.now_ms(), self.shared.wall_ms());
                        self.core.on_orders(epoch, orders);
                    }
                    None => self.leave(RETRY_MS),
                },
                () = sleep(Duration::from_millis(pause)) => {}
            }
        }
    }

    async fn connect(&mut self) {
        if self.session.is_some() || !self.core.wants_session() || self.shared.now_ms() < self.away_until_ms {
            return;
        }
        let Some(master) = self.shared.leader() else { return };
        let Ok(state) = master.state().await else { return };
        let (connection, stream) = master.open_agent();
        self.session = Some(Session { master, connection, stream, epoch: state.epoch });
        self.core.on_connected(RequestId(self.host.rng.wide()));
    }

    fn leave(&mut self, length_ms: u64) {
        self.away_until_ms = self.away_until_ms.max(self.shared.now_ms() + length_ms);
        if self.session.take().is_some() {
            self.core.on_session_lost();
        }
    }

    async fn flush(&mut self) {
        loop {
            let effects = self.core.take_effects(&mut |_| InstanceId(1));
            if effects.is_empty() {
                return;
            }
            for effect in effects {
                match effect {
                    Effect::Send(report) => self.send(report).await,
                    Effect::Reconnect(_) => self.leave(RETRY_MS),
                    effect => self.host.perform(effect),
                }
            }
        }
    }

    async fn send(&mut self, report: AgentReport) {
        let Some(Session { master, connection, .. }) = &self.session else { return };
        let connection = *connection;
        let call = match report {
            AgentReport::Hello(hello) => Call::AgentHello { connection, hello },
            AgentReport::Listing(held) => Call::AgentListing { connection, held },
            AgentReport::Status { launch, status } => {
                Call::AgentStatuses { connection, statuses: vec![(launch, status)] }
            }
            AgentReport::Pong { n } => Call::AgentAlive { connection, ping: n },
            AgentReport::Volumes(volumes) => Call::AgentVolumes { connection, volumes },
            AgentReport::Cleaned(launches) => Call::AgentCleaned { connection, launches },
            _ => return,
        };
        drop(master.tell(Sight::new(Caller::anonymous(), Rights::Open), call).await);
    }

    async fn suffer(&mut self, trouble: Trouble) {
        match trouble {
            Trouble::CrashTask => self.host.crash_task(),
            Trouble::Partition(length_ms) => self.leave(length_ms),
            // No scheduler can recover from the loss of a volume, so such a machine returns.
            Trouble::Lose(length_ms) if !self.host.has_volumes() => {
                self.leave(length_ms);
                self.host.power_off();
                sleep(Duration::from_millis(length_ms)).await;
                self.remove().await;
                self.core = boot(&self.info, None, &mut self.host.rng);
            }
            Trouble::Reboot(length_ms) | Trouble::Lose(length_ms) => {
                self.leave(length_ms);
                self.host.power_off();
                self.core = boot(&self.info, Some(&self.core), &mut self.host.rng);
            }
        }
    }

    /// Does what `proffer agent gone` does.
    async fn remove(&mut self) {
        let Some(agent) = self.core.identity().agent else { return };
        let request = RequestId(self.host.rng.wide());
        loop {
            let (master, state) = self.shared.leading().await;
            let call = AdminId { request, time: state.registry.time() };
            let call = Call::OrderService { call, agent, order: ServiceOrder::Remove { with_tasks: true } };
            match master.call(Sight::master(), call).await {
                Err(Refused::NotLeader { .. } | Refused::OutcomeUnknown | Refused::Busy { .. }) => {}
                _ => return self.shared.note(format!("{} is replaced by a new machine", self.host.name)),
            }
            sleep(Duration::from_millis(RETRY_MS)).await;
        }
    }
}

/// The agent after a boot of its host, with the identity of `before`.
fn boot(info: &AgentInfo, before: Option<&Core>, rng: &mut Rng) -> Core {
    let config = Config { info: info.clone(), boot_id: BootId(rng.wide()), registration_ms: 0 };
    Core::recover(config, before.map(|core| core.identity().clone()), [], RequestId(rng.wide()))
}

/// `None` when the session ends.
async fn next_orders(session: &mut Option<Session>) -> Option<(Epoch, Vec<AgentOrder>)> {
    let Some(session) = session else { return std::future::pending().await };
    Some((session.epoch, session.stream.next(1_024).await.ok()?))
}
