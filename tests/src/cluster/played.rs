//! An agent as a test plays it: it opens its session, answers pings, and says what it is told to say. Nothing runs on it.

use std::collections::VecDeque;
use std::time::Duration;

use proffer_client::channel::{self, Channel, Habits};
use proffer_client::credentials::Credentials;
use proffer_types::event::{AgentOrder, AgentReport, Hello};
use proffer_types::{AgentId, AgentInfo, BootId, ClusterId, Epoch, RequestId, Resources, features};
use proffer_wire::agent::v1 as pb;
use proffer_wire::agent::v1::agent_service_client::AgentServiceClient;
use proffer_wire::agent::v1::master_item::Item;
use proffer_wire::{from_proto, to_proto};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

/// Why a session has ended, or was not opened.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// As real agents have them.
const HABITS: Habits =
    Habits { ping_every: Duration::from_secs(10), ping_timeout: Duration::from_secs(5), stream_window: None };

/// What an agent says of itself.
#[derive(Clone, Debug)]
pub struct Identity {
    pub instance: RequestId,
    pub info: AgentInfo,
    /// Its id, and the cluster that gave it.
    pub known: Option<(AgentId, ClusterId)>,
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
        Self { instance: RequestId(n as u128 + 1), info, known: None }
    }

    fn hello(&self) -> pb::AgentMessage {
        let (agent, cluster) = self.known.unzip();
        let hello = Hello {
            agent,
            instance: self.instance,
            info: self.info.clone(),
            boot_id: BootId(1),
            last_seq: 0,
            digest: proffer_types::agent::holdings_digest([]),
            epoch_seen: Epoch::default(),
            cluster,
        };
        to_proto::agent_message(agent, None, &[AgentReport::Hello(Box::new(hello))])
    }
}

/// An open session.
#[derive(Debug)]
pub struct PlayedAgent {
    pub id: AgentId,
    /// The same connection, for other calls.
    pub channel: Channel,
    epoch: Epoch,
    orders: VecDeque<AgentOrder>,
    to_master: mpsc::Sender<pb::AgentMessage>,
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
        let channel = channel::connect(master, &HABITS, credentials.into()).await?;
        let (to_master, stream) = mpsc::channel(64);
        to_master.send(me.hello()).await?;
        let stream = ReceiverStream::new(stream);
        let inbound = AgentServiceClient::new(channel.clone()).session(stream).await?.into_inner();
        let (id, epoch, orders) = (AgentId::default(), Epoch::default(), VecDeque::new());
        let mut agent = Self { id, channel, epoch, orders, to_master, inbound };
        loop {
            match agent.order().await? {
                AgentOrder::Welcome { agent: id, cluster, .. } if me.known.is_none() => {
                    me.known = Some((id, cluster));
                    agent.to_master.send(me.hello()).await?;
                }
                AgentOrder::Welcome { agent: id, .. } => return Ok(Self { id, ..agent }),
                AgentOrder::Refused(refusal) => return Err(refusal.code().into()),
                _ => {}
            }
        }
    }

    /// What the master says next.
    ///
    /// # Errors
    /// The session has ended.
    pub async fn order(&mut self) -> Result<AgentOrder, Failure> {
        loop {
            match self.orders.pop_front() {
                Some(AgentOrder::Ping { n }) => self.say(self.id, &[AgentReport::Pong { n }]).await?,
                Some(order) => return Ok(order),
                None => {
                    let mut message =
                        self.inbound.message().await?.ok_or("the master has ended the session")?;
                    // Whose certificates to trust is no order.
                    message.items.retain(|item| !matches!(item.item, Some(Item::Authorities(_))));
                    let (epoch, orders) = from_proto::master_message(message)?;
                    self.epoch = epoch;
                    self.orders.extend(orders);
                }
            }
        }
    }

    /// Says something, as the agent with this id.
    ///
    /// # Errors
    /// The session has ended.
    pub async fn say(&self, id: AgentId, reports: &[AgentReport]) -> Result<(), Failure> {
        Ok(self.to_master.send(to_proto::agent_message(Some(id), Some(self.epoch), reports)).await?)
    }
}
