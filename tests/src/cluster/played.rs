//! A simulated agent that speaks the real protocol. Nothing runs on it: a test scripts its reports, or it pretends to obey.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::fmt;
use std::time::Duration;

use proffer_client::channel::{self, Channel, Habits};
use proffer_client::credentials::Credentials;
use proffer_client::leader::Standby;
use proffer_types::command::Held;
use proffer_types::event::{AgentOrder, AgentReport, Hello};
use proffer_types::record::Status;
use proffer_types::{
    AgentId, AgentInfo, BootId, ClusterId, Epoch, LaunchId, Reason, RequestId, Resources, Source, TaskState,
    features,
};
use proffer_wire::agent::v1 as pb;
use proffer_wire::agent::v1::agent_service_client::AgentServiceClient;
use proffer_wire::agent::v1::master_item::Item;
use proffer_wire::{from_proto, to_proto};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Streaming;

/// Why a session has ended, or was not opened.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// As real agents have them.
pub(crate) const HABITS: Habits =
    Habits { ping_every: Duration::from_secs(10), ping_timeout: Duration::from_secs(5), stream_window: None };

/// A task with this last argument finishes as soon as it runs. All others run until they are killed.
pub(crate) const FINISHES: &str = "true";

/// The code with which a master has refused an agent.
#[derive(Debug)]
pub(crate) struct Refused(&'static str);

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for Refused {}

/// The launches that an agent pretends to run, until the masters confirm their end.
#[derive(Clone, Debug, Default)]
pub struct Holdings {
    last_seq: u64,
    tasks: BTreeMap<LaunchId, Task>,
}

#[derive(Clone, Debug)]
struct Task {
    finishes: bool,
    end: Option<(TaskState, Reason)>,
}

impl Task {
    fn seq(&self) -> u32 {
        1 + u32::from(self.end.is_some())
    }

    fn status(&self) -> Status {
        let (state, reason) = self.end.unwrap_or((TaskState::Running, Reason::None));
        let isolation = Some("linux".to_owned());
        Status { task_seq: self.seq(), isolation, ..Status::new(state, reason, Source::Agent) }
    }

    fn end(&mut self, launch: LaunchId, state: TaskState, reason: Reason) -> AgentReport {
        self.end.get_or_insert((state, reason));
        AgentReport::Status { launch, status: self.status() }
    }
}

impl Holdings {
    fn obey(&mut self, order: AgentOrder) -> Option<AgentReport> {
        match order {
            AgentOrder::Ping { n } => Some(AgentReport::Pong { n }),
            AgentOrder::SendListing => {
                let held =
                    |(launch, task): (&LaunchId, &Task)| Held { launch: *launch, status: task.status() };
                Some(AgentReport::Listing(self.tasks.iter().map(held).collect()))
            }
            AgentOrder::Launch(order) => {
                self.last_seq = order.agent_seq;
                let finishes = order.spec.argv.last().is_some_and(|word| word == FINISHES);
                let task = self.tasks.entry(order.launch).or_insert(Task { finishes, end: None });
                Some(AgentReport::Status { launch: order.launch, status: task.status() })
            }
            AgentOrder::Kill { launch, reason, .. } => {
                Some(self.tasks.get_mut(&launch)?.end(launch, TaskState::Killed, reason))
            }
            AgentOrder::Confirm { launch, task_seq: 1 } => {
                let task = self.tasks.get_mut(&launch).filter(|task| task.finishes)?;
                Some(task.end(launch, TaskState::Finished, Reason::None))
            }
            AgentOrder::Confirm { launch, .. } => {
                self.tasks.remove(&launch);
                None
            }
            AgentOrder::Forget { launch } => {
                self.tasks.remove(&launch);
                Some(AgentReport::Cleaned(vec![launch]))
            }
            _ => None,
        }
    }
}

/// What an agent says of itself.
#[derive(Clone, Debug)]
pub struct Identity {
    pub instance: RequestId,
    pub info: AgentInfo,
    /// Its id, and the cluster that gave it.
    pub known: Option<(AgentId, ClusterId)>,
    pub epoch_seen: Epoch,
    pub holdings: Holdings,
    /// Of its endpoint table; `None` if it wants none.
    pub endpoints_digest: Option<u64>,
}

impl Identity {
    /// An agent that no master has met. `n` tells it from others.
    ///
    /// # Panics
    /// Never.
    pub fn new(n: usize) -> Self {
        let info = AgentInfo {
            hostname: format!("node{n}"),
            resources: Resources::parse("cpus:4;mem:16GiB").expect("resources"),
            features: [features::CONTAINMENT, features::IMAGES].map(str::to_owned).into(),
            isolation: "linux".into(),
            version: env!("CARGO_PKG_VERSION").into(),
            ..AgentInfo::default()
        };
        let (epoch_seen, holdings) = Default::default();
        Self {
            instance: RequestId(n as u128 + 1),
            info,
            known: None,
            epoch_seen,
            holdings,
            endpoints_digest: None,
        }
    }

    fn hello(&self) -> pb::AgentMessage {
        let (agent, cluster) = self.known.unzip();
        let held = self.holdings.tasks.iter().map(|(launch, task)| (*launch, task.seq()));
        let hello = Hello {
            agent,
            instance: self.instance,
            info: self.info.clone(),
            boot_id: BootId(1),
            last_seq: self.holdings.last_seq,
            digest: proffer_types::agent::holdings_digest(held),
            epoch_seen: self.epoch_seen,
            cluster,
        };
        let mut message = to_proto::agent_message(agent, None, &[AgentReport::Hello(Box::new(hello))]);
        if let Some(pb::agent_item::Item::Hello(hello)) = &mut message.items[0].item {
            hello.endpoints_digest = self.endpoints_digest;
        }
        proffer_agent::compact::announce(message)
    }
}

/// An open session.
#[derive(Debug)]
pub struct PlayedAgent {
    pub id: AgentId,
    /// The same connection, for other calls.
    pub channel: Channel,
    /// The time over which the master wants the next reconnect spread.
    pub(crate) spread_ms: u64,
    pub(crate) epoch: Epoch,
    orders: VecDeque<AgentOrder>,
    endpoints: Vec<pb::EndpointTable>,
    /// Boxed, because a channel allocates room for 32 items at once.
    to_master: mpsc::UnboundedSender<Box<pb::AgentMessage>>,
    inbound: Streaming<pb::MasterMessage>,
}

impl PlayedAgent {
    /// Opens the session of an agent, which gets an id if it has none. An insecure cluster needs no credentials.
    ///
    /// # Errors
    /// The master cannot be reached, or refuses it.
    pub async fn open(
        master: &str,
        credentials: impl Into<Option<&Credentials>>,
        me: &mut Identity,
    ) -> Result<Self, Failure> {
        Self::over(channel::connect(master, &HABITS, credentials.into()).await?, None, me).await
    }

    /// Opens a session on a connection that exists.
    ///
    /// # Errors
    /// The master refuses it.
    pub async fn over(
        channel: Channel,
        standby: Option<Box<Standby>>,
        me: &mut Identity,
    ) -> Result<Self, Failure> {
        let (to_master, stream) = mpsc::unbounded_channel();
        to_master.send(Box::new(me.hello()))?;
        let stream = UnboundedReceiverStream::new(stream).map(|message| *message);
        let inbound = match standby {
            Some(standby) => standby.resume(stream),
            None => AgentServiceClient::new(channel.clone()).session(stream).await?.into_inner(),
        };
        let (id, epoch, orders) = (me.known.unzip().0.unwrap_or_default(), Epoch::default(), VecDeque::new());
        let mut agent =
            Self { id, channel, spread_ms: 0, epoch, orders, endpoints: Vec::new(), to_master, inbound };
        loop {
            match agent.order().await? {
                AgentOrder::Welcome { agent: id, cluster, .. } if me.known.is_none() => {
                    (agent.id, me.known) = (id, Some((id, cluster)));
                    agent.to_master.send(Box::new(me.hello()))?;
                }
                AgentOrder::Welcome { agent: id, reattach_spread_ms, .. } => {
                    return Ok(Self { id, spread_ms: reattach_spread_ms, ..agent });
                }
                order => agent.obey(me, [order])?,
            }
        }
    }

    /// Obeys all orders, each of which `observe` sees first.
    ///
    /// # Errors
    /// Why the session has ended.
    pub async fn run(
        &mut self,
        me: &mut Identity,
        observe: impl Fn(&AgentOrder),
    ) -> Result<Infallible, Failure> {
        loop {
            self.step(me, &observe).await?;
        }
    }

    /// Obeys the orders that have arrived. Returns the parts of the endpoint table that came with them, or else waits for the
    /// next message.
    ///
    /// # Errors
    /// The session has ended.
    pub async fn step(
        &mut self,
        me: &mut Identity,
        observe: impl Fn(&AgentOrder),
    ) -> Result<Vec<pb::EndpointTable>, Failure> {
        me.epoch_seen = self.epoch;
        let orders = std::mem::take(&mut self.orders);
        self.obey(me, orders.into_iter().inspect(observe))?;
        if self.endpoints.is_empty() {
            self.receive().await?;
        }
        Ok(std::mem::take(&mut self.endpoints))
    }

    /// Responds to all orders with one message.
    fn obey(&self, me: &mut Identity, orders: impl IntoIterator<Item = AgentOrder>) -> Result<(), Failure> {
        let mut reports = Vec::new();
        for order in orders {
            match order {
                AgentOrder::Refused(refusal) => return Err(Refused(refusal.code()).into()),
                order => reports.extend(me.holdings.obey(order)),
            }
        }
        if reports.is_empty() { Ok(()) } else { self.say(self.id, &reports) }
    }

    /// What the master says next.
    ///
    /// # Errors
    /// The session has ended.
    pub async fn order(&mut self) -> Result<AgentOrder, Failure> {
        loop {
            match self.orders.pop_front() {
                Some(AgentOrder::Ping { n }) => self.say(self.id, &[AgentReport::Pong { n }])?,
                Some(order) => return Ok(order),
                None => self.receive().await?,
            }
        }
    }

    async fn receive(&mut self) -> Result<(), Failure> {
        let mut message = self.inbound.message().await?.ok_or("the master has ended the session")?;
        from_proto::restore_specs(&mut message);
        let is_no_order =
            |it: &mut pb::MasterItem| matches!(it.item, Some(Item::Authorities(_) | Item::Endpoints(_)));
        for item in message.items.extract_if(.., is_no_order) {
            if let Some(Item::Endpoints(part)) = item.item {
                self.endpoints.push(part);
            }
        }
        let (epoch, orders) = from_proto::master_message(message)?;
        (self.epoch, self.orders) = (epoch, orders.into());
        Ok(())
    }

    /// Says something, as the agent with this id.
    ///
    /// # Errors
    /// The session has ended.
    pub fn say(&self, id: AgentId, reports: &[AgentReport]) -> Result<(), Failure> {
        Ok(self.to_master.send(Box::new(to_proto::agent_message(Some(id), Some(self.epoch), reports)))?)
    }
}
