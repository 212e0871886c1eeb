//! Agents: the agent's core on a simulated host. Containers survive the agent's process, but not the host.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proffer_agent::core::{Config, Core, Effect, Identity, Need, Record};
use proffer_lifecycle::{Event, Input, InstanceId, Size};
use proffer_simulate::Rng;
use proffer_types::call::{Call, ConnectionId};
use proffer_types::event::{AgentOrder, AgentReport};
use proffer_types::{AgentId, AgentInfo, BootId, Epoch, LaunchId, RequestId, Resources, features};
use proffer_wire::agent::v1 as pb;
use proffer_wire::{from_proto, to_proto};
use prost::Message;

use super::containers::Payload;
use super::devices::Gpus;
use super::executors::Program;
use super::host::{Host, Machine};
use super::links::{Client, Up};
use super::makers::Things;
use super::masters::master_at;
use super::networks::Attachments;
use super::volumes::{DiskEvent, Disks};
use super::world::{Happening, World};

/// How long an executor may stay disconnected (milliseconds).
const REGISTRATION_MS: u64 = 3_000;

pub(crate) struct AgentNode {
    pub(crate) live: Option<LiveAgent>,
    /// Counts starts of the agent's process.
    pub(crate) life: u64,
    /// Counts boots of the host.
    pub(crate) boot: u64,
    boot_id: BootId,
    resources: Resources,
    /// How often its host got another name.
    renamed: u64,
    identity: Option<Identity>,
    /// It has joined with its key, and from then on never comes without.
    pub(crate) has_joined: bool,
    pub(crate) records: Vec<Record>,
    pub(crate) host: Host,
    /// When the host will be looked at.
    pub(crate) alarms: BTreeSet<u64>,
    pub(crate) payloads: BTreeMap<LaunchId, Payload>,
    /// What was made for launches before they start.
    pub(crate) things: Things,
    pub(crate) disks: Disks,
    pub(crate) gpus: Gpus,
    pub(crate) attachments: Attachments,
    /// The programs of executors, by launch.
    pub(crate) programs: BTreeMap<LaunchId, Program>,
    /// Recent messages of masters, to be delivered again.
    heard: VecDeque<(Epoch, AgentOrder)>,
}

pub(crate) struct LiveAgent {
    pub(crate) core: Core,
    /// Connected executors.
    pub(crate) listens: BTreeSet<LaunchId>,
    /// What is being made for launches.
    pub(crate) making: BTreeSet<(LaunchId, Need)>,
    link: Option<u64>,
    /// The process crashes before it has performed this many more effects.
    dies_after: Option<u64>,
    hint: Option<usize>,
    seeking: bool,
    time_at: Option<u64>,
    /// The highest epoch whose orders were followed.
    epoch: Epoch,
}

impl AgentNode {
    pub(crate) fn new(rng: &mut Rng) -> Self {
        Self {
            live: None,
            life: 0,
            boot: 0,
            boot_id: BootId(rng.wide()),
            resources: some_resources(rng),
            renamed: 0,
            identity: None,
            has_joined: false,
            records: Vec::new(),
            host: Host::new(rng.draw()),
            alarms: BTreeSet::new(),
            payloads: BTreeMap::new(),
            things: Things::default(),
            disks: Disks::default(),
            gpus: Gpus::default(),
            attachments: Attachments::new(),
            programs: BTreeMap::new(),
            heard: VecDeque::new(),
        }
    }

    /// Whether the launch runs on the host, by itself or in an executor.
    pub(crate) fn runs(&self, launch: LaunchId) -> bool {
        self.host.machine.runs(launch) || self.programs.values().any(|program| program.runs(launch))
    }

    /// The identity that the agent uses now.
    fn said_as(&self) -> Option<AgentId> {
        self.live.as_ref().and_then(|live| live.core.identity().agent)
    }

    pub(crate) fn agent_id(&self) -> Option<AgentId> {
        self.identity.as_ref().and_then(|identity| identity.agent)
    }
}

impl World {
    pub(crate) fn start_agent(&mut self, n: usize) {
        if self.agents[n].live.is_some() {
            return;
        }
        let instance = RequestId(self.rng.wide());
        if self.rng.percent(15) {
            self.agents[n].resources = some_resources(&mut self.rng);
            self.agents[n].renamed += 1;
        }
        let node = &mut self.agents[n];
        node.life += 1;
        let mut info = AgentInfo {
            hostname: format!("host{n}.{}", node.renamed),
            address: Some([10, 0, n as u8, node.renamed as u8].into()),
            resources: node.resources.clone(),
            isolation: "linux".into(),
            features: [
                features::TASK_GROUP,
                features::EXECUTOR,
                features::STATUS_BACKLOG,
                features::CHECKS,
                features::CONTAINMENT,
                features::IMAGES,
                features::VOLUMES,
                features::NAMED_NETWORKS,
                features::GROUP_NETWORK,
            ]
            .map(str::to_owned)
            .into(),
            ..AgentInfo::default()
        };
        self.declare_disks(n, &mut info);
        self.declare_revocable(n, &mut info);
        let node = &mut self.agents[n];
        let config = Config { info, boot_id: node.boot_id, registration_ms: REGISTRATION_MS };
        let mut core = Core::recover(config, node.identity.clone(), node.records.clone(), instance);
        core.on_devices(node.gpus.inventory());
        // Sometimes the checkpoint is compacted, as a real agent does when it starts.
        node.records = core.records();
        let epoch = core.identity().epoch;
        let listens = BTreeSet::new();
        node.live = Some(LiveAgent {
            core,
            listens,
            making: BTreeSet::new(),
            link: None,
            dies_after: None,
            hint: None,
            seeking: false,
            time_at: None,
            epoch,
        });
        self.flush_agent(n);
    }

    pub(crate) fn crash_agent(&mut self, n: usize, reboot: bool) {
        if self.calm {
            return;
        }
        if !reboot && self.agents[n].live.is_some() && self.rng.percent(50) {
            if let Some(link) =
                self.agents[n].live.as_ref().and_then(|live| live.link).filter(|link| link % 3 == 0)
            {
                self.send_up(
                    link,
                    Up::Call(Box::new(Call::AgentStopping { connection: ConnectionId(link) })),
                );
            }
            // It crashes between two effects: of the node's core, or of its own.
            let after = self.rng.below(8);
            if self.rng.percent(50) {
                self.agents[n].host.machine.dies_after = Some(after);
            } else if let Some(live) = &mut self.agents[n].live {
                live.dies_after = Some(after);
            }
            return;
        }
        self.end_agent(n);
        if reboot {
            self.checker.counts.reboots += 1;
            let boot_id = BootId(self.rng.wide());
            let node = &mut self.agents[n];
            node.boot += 1;
            node.boot_id = boot_id;
            node.disks.is_unmounted = boot_id.0.is_multiple_of(3);
            node.host.reboot();
            node.programs.clear();
            node.records.clear();
            node.heard.clear();
        }
    }

    /// Cancels a crash that was planned, and ends the faults of its host.
    pub(crate) fn spare_agent(&mut self, n: usize) {
        if let Some(live) = &mut self.agents[n].live {
            live.dies_after = None;
        }
        self.agents[n].host.machine.dies_after = None;
        self.on_host(n, Machine::calm_down);
    }

    /// Its process has crashed, and is started again after a while.
    pub(crate) fn restart_agent(&mut self, n: usize) {
        self.end_agent(n);
        let later = 300 + self.rng.below(4_000);
        self.at(later, Happening::StartAgent(n));
    }

    fn end_agent(&mut self, n: usize) {
        if self.agents[n].live.take().is_none() {
            return;
        }
        self.checker.counts.agent_crashes += 1;
        self.agents[n].host.end_agent();
        self.agents[n].programs.values_mut().for_each(Program::hang_up);
        self.break_links(|link| matches!(link.client, Client::Agent { agent, .. } if agent == n));
        for link in self.links.values_mut() {
            if matches!(link.client, Client::Agent { agent, .. } if agent == n) {
                link.client_open = false;
            }
        }
    }

    fn agent_live(&mut self, n: usize, life: u64) -> Option<&mut LiveAgent> {
        let node = &mut self.agents[n];
        node.live.as_mut().filter(|_| node.life == life)
    }

    pub(crate) fn seek_agent(&mut self, n: usize, life: u64) {
        let masters = self.masters.len();
        let any = self.rng.below(masters as u64) as usize;
        let fresh = RequestId(self.rng.wide());
        let Some(live) = self.agent_live(n, life) else { return };
        live.seeking = false;
        if !live.core.wants_session() {
            return;
        }
        let master = live.hint.take().filter(|m| *m < masters).unwrap_or(any);
        let here = super::world::Place::Agent(n);
        let there = super::world::Place::Master(master);
        let reachable = self.masters[master].is_up()
            && !self.blocked.contains(&(here, there))
            && !self.blocked.contains(&(there, here));
        // One that does not know the key yet has it try the others.
        if !reachable || !self.lets_in(master, n) {
            return self.seek_later(n);
        }
        let link = self.open_link(Client::Agent { agent: n, life }, master).0;
        let live = self.agents[n].live.as_mut().expect("it seeks");
        live.link = Some(link);
        live.core.on_connected(fresh);
        self.flush_agent(n);
    }

    fn seek_later(&mut self, n: usize) {
        let delay = 30 + self.rng.below(400);
        let life = self.agents[n].life;
        if let Some(live) = &mut self.agents[n].live
            && !live.seeking
        {
            live.seeking = true;
            self.at(delay, Happening::SeekAgent { agent: n, life });
        }
    }

    pub(crate) fn agent_time(&mut self, n: usize, life: u64) {
        let now = self.now;
        if let Some(live) = self.agent_live(n, life).filter(|live| live.time_at == Some(now)) {
            live.time_at = None;
            live.core.on_time(now, 1_000_000 + now);
            self.flush_agent(n);
        }
    }

    /// Delivers orders.
    pub(crate) fn agent_orders(&mut self, client: Client, epoch: Epoch, orders: Vec<AgentOrder>) {
        let Client::Agent { agent: n, life } = client else { return };
        let now = self.now;
        let Some(live) = self.agent_live(n, life) else { return };
        live.core.on_time(now, 1_000_000 + now);
        live.core.on_orders(epoch, orders.clone());
        let followed = live.core.session_epoch();
        live.epoch = live.epoch.max(followed.unwrap_or_default());
        let heard = &mut self.agents[n].heard;
        // Messages have no repetition: each is delivered at most once.
        let orders = orders.into_iter().filter(|order| !matches!(order, AgentOrder::Message { .. }));
        heard.extend(orders.map(|order| (epoch, order)));
        while heard.len() > 30 {
            heard.pop_front();
        }
        self.measure_usage(n);
        self.flush_agent(n);
    }

    /// Delivers an old message again. It must be ignored if its epoch is old, and harmless otherwise.
    pub(crate) fn replay(&mut self, n: usize) {
        let delay = 500 + self.rng.below(3_000);
        self.at(delay, Happening::Replay { agent: n });
        let pick = self.rng.draw();
        let node = &mut self.agents[n];
        if node.heard.is_empty() {
            return;
        }
        let (epoch, order) = node.heard[pick as usize % node.heard.len()].clone();
        let Some(live) = &mut node.live else { return };
        let stale = epoch < live.epoch;
        // Without a session, or for the answer to its opening, a repetition cannot happen. Nor does a leader send an
        // old list of volumes after a newer one.
        if live.core.session_epoch().is_none()
            || matches!(order, AgentOrder::Welcome { .. } | AgentOrder::Refused(_))
            || !stale && matches!(order, AgentOrder::Volumes(_))
        {
            return;
        }
        live.core.on_orders(epoch, vec![order.clone()]);
        if stale {
            let greatest = live.epoch;
            for effect in live.core.take_effects(&mut |_| InstanceId(0)) {
                let harmless = matches!(effect, Effect::Reconnect(_));
                assert!(harmless, "agent {n} of {greatest:?} follows {order:?} of {epoch:?}: {effect:?}");
                self.agent_effect(n, effect);
            }
        }
        self.checker.counts.replays += 1;
        self.flush_agent(n);
    }

    /// The agent's connection has ended.
    pub(crate) fn agent_lost(&mut self, client: Client, leader: Option<String>) {
        let Client::Agent { agent: n, life } = client else { return };
        let Some(live) = self.agent_live(n, life) else { return };
        live.link = None;
        live.hint = leader.as_deref().and_then(master_at);
        live.core.on_session_lost();
        self.flush_agent(n);
    }

    pub(crate) fn container_event(&mut self, n: usize, life: u64, event: Event) {
        let now = self.now;
        if let Some(live) = self.agent_live(n, life) {
            live.core.on_time(now, 1_000_000 + now);
            live.core.on_container_event(event);
            self.flush_agent(n);
        }
    }

    /// Performs the core's effects in order, until there are none or the agent crashes.
    pub(crate) fn flush_agent(&mut self, n: usize) {
        loop {
            let node = &mut self.agents[n];
            let Some(live) = &mut node.live else { return };
            let effects = live.core.take_effects(&mut |framework| node.host.machine.assign(framework));
            if effects.is_empty() {
                break;
            }
            let mut reports = Vec::new();
            for effect in effects {
                if let Some(left) = self.agents[n].live.as_mut().and_then(|live| live.dies_after.as_mut()) {
                    if *left == 0 {
                        return self.restart_agent(n);
                    }
                    *left -= 1;
                }
                match effect {
                    Effect::Send(report) => reports.push(report),
                    effect => {
                        self.send_reports(n, std::mem::take(&mut reports));
                        self.agent_effect(n, effect);
                    }
                }
            }
            self.send_reports(n, reports);
        }
        let life = self.agents[n].life;
        let Some(live) = &mut self.agents[n].live else { return };
        let wants = live.core.wants_session() && live.link.is_none();
        if let Some(delay) = Self::advance_timer(&mut live.time_at, live.core.deadline_ms(), self.now) {
            self.at(delay, Happening::AgentTime { agent: n, life });
        }
        if wants {
            self.seek_later(n);
        }
    }

    fn send_reports(&mut self, n: usize, reports: Vec<AgentReport>) {
        if reports.is_empty() {
            return;
        }
        let Some(link) = self.agents[n].live.as_ref().and_then(|live| live.link) else { return };
        let connection = ConnectionId(link);
        let mut statuses = Vec::new();
        for report in through_the_wire(self.agents[n].said_as(), &reports) {
            let call = match report {
                AgentReport::Status { launch, status } => {
                    statuses.push((launch, status));
                    continue;
                }
                AgentReport::Hello(hello) => Call::AgentHello { connection, hello },
                AgentReport::Listing(held) => Call::AgentListing { connection, held },
                AgentReport::ListingPart(_) => unreachable!("only the daemon's shell divides a listing"),
                AgentReport::Pong { n } => Call::AgentAlive { connection, ping: n },
                AgentReport::Volumes(volumes) => Call::AgentVolumes { connection, volumes },
                AgentReport::Revocable { cpus_milli, memory_bytes } => {
                    Call::AgentRevocable { connection, cpus_milli, memory_bytes }
                }
                AgentReport::Cleaned(launches) => Call::AgentCleaned { connection, launches },
                AgentReport::Message { launch, data } => Call::AgentMessage { connection, launch, data },
            };
            if !statuses.is_empty() {
                let statuses = std::mem::take(&mut statuses);
                self.send_up(link, Up::Call(Box::new(Call::AgentStatuses { connection, statuses })));
            }
            self.send_up(link, Up::Call(Box::new(call)));
        }
        if !statuses.is_empty() {
            self.send_up(link, Up::Call(Box::new(Call::AgentStatuses { connection, statuses })));
        }
    }

    fn agent_effect(&mut self, n: usize, effect: Effect) {
        match effect {
            Effect::PersistIdentity(identity) => {
                if identity.agent.is_none() {
                    // Orders come on the stream of the agent that they are for, and never on that of its successor.
                    self.agents[n].heard.clear();
                }
                self.agents[n].identity = Some(identity);
            }
            Effect::Checkpoint(record) => self.agents[n].records.push(record),
            Effect::Send(_) => unreachable!("sent in batches"),
            Effect::Recover { known, living } => {
                self.agents[n].things.keep(&living);
                self.agents[n].host.start_agent(self.now, known);
                self.hear_host(n);
            }
            Effect::Make { launch, need } => self.make(n, launch, need),
            Effect::Unmake(launch) => self.unmake(n, launch),
            Effect::Launch { order, instance } => {
                assert!(order.group.is_none(), "agent {n} starts {:?} without its group", order.launch);
                self.launch_containers(n, instance, &[*order]);
            }
            Effect::LaunchGroup { orders, instance } => {
                let group = orders[0].group.expect("a group");
                let launches = orders.iter().map(|order| order.launch);
                assert!(launches.eq(group.launches()), "agent {n} starts a part of {group:?}");
                self.checker.counts.groups += 1;
                self.launch_containers(n, instance, &orders);
            }
            Effect::Listen(executor) => {
                let live = self.agents[n].live.as_mut().expect("it acts");
                live.listens.insert(executor);
            }
            Effect::EndListening(executor) => {
                let live = self.agents[n].live.as_mut().expect("it acts");
                live.listens.remove(&executor);
            }
            Effect::Hand { executor, orders } => self.hand_to_executor(n, executor, orders),
            Effect::ToExecutor { executor, event } => self.tell_executor(n, executor, event),
            Effect::Resize { launch, cpus_milli, memory_bytes } => {
                self.command(n, Input::Resize { launch, size: Size { cpus_milli, memory_bytes } });
            }
            Effect::Kill { launch, grace_ms } => self.command(n, Input::Kill { launch, grace_ms }),
            Effect::Forget(launch) => self.command(n, Input::Forget(launch)),
            Effect::Volumes(job) => self.disk_soon(n, DiskEvent::Work(job)),
            Effect::OpenData { .. } | Effect::Metadata(_) => {}
            Effect::Reconnect(_) => {
                let live = self.agents[n].live.as_mut().expect("it acts");
                if let Some(link) = live.link.take() {
                    live.core.on_session_lost();
                    self.client_closes(link);
                }
            }
            Effect::Stop(fatal) => panic!("agent {n} stops: {fatal}"),
        }
    }
}

/// What a node has. It may return with something else.
fn some_resources(rng: &mut Rng) -> Resources {
    let cpus = 2 + rng.below(7);
    let first_port = rng.below(3);
    // Larger nodes reserve all but two CPUs for one of the frameworks' roles.
    let (reserved, role) = (if cpus > 5 { cpus - 2 } else { 0 }, first_port % 2);
    let mut text = format!(
        "cpus:{};mem:{}GiB;ports:[{}-31009]",
        cpus - reserved,
        (cpus - reserved) * 2,
        31_000 + first_port
    );
    if reserved > 0 {
        text.push_str(&format!(";cpus(role{role}):{reserved};mem(role{role}):{}GiB", reserved * 2));
    }
    Resources::parse(&text).unwrap_or_else(|error| panic!("{text}: {error}"))
}

/// Reports as the master receives them: encoded and decoded again.
fn through_the_wire(agent: Option<AgentId>, reports: &[AgentReport]) -> Vec<AgentReport> {
    let bytes = to_proto::agent_message(agent, None, reports).encode_to_vec();
    let message = pb::AgentMessage::decode(&bytes[..]).expect("our own messages are good");
    from_proto::agent_message(message).expect("our own messages are good").reports
}
