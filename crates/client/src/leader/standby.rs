//! An agent's watch of a follower, which becomes its session when that master is elected.

use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::stream::{BoxStream, Stream, StreamExt, empty, once};
use proffer_wire::admin::v1::admin_service_client::AdminServiceClient;
use proffer_wire::admin::v1::{WatchLeaderRequest, WatchLeaderResponse};
use proffer_wire::agent::v1::agent_service_client::AgentServiceClient;
use proffer_wire::agent::v1::master_item::Item;
use proffer_wire::agent::v1::{AgentMessage, MasterMessage};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Status, Streaming};

use super::{Connection, Connections, Pool};
use crate::credentials::Credentials;

/// How long an agent waits to be called, plus this many spreads: an election, and a millisecond for each agent.
const PATIENCE: Duration = Duration::from_secs(1);
const PATIENCE_SPREADS: u32 = 8;
/// Half of the time that the master waits for the Hello.
const CALL_VALIDITY: Duration = Duration::from_secs(5);

/// An open stream to a master.
#[doc(hidden)]
pub struct Standby {
    outbound: oneshot::Sender<BoxStream<'static, AgentMessage>>,
    inbound: Streaming<MasterMessage>,
}

impl Standby {
    /// Continues as a session, whose messages begin with a Hello.
    pub fn resume(
        self,
        messages: impl Stream<Item = AgentMessage> + Send + 'static,
    ) -> Streaming<MasterMessage> {
        // If the stream has ended, reading from it says why.
        drop(self.outbound.send(messages.boxed()));
        self.inbound
    }
}

/// A stream whose messages are supplied later.
fn deferred()
-> (oneshot::Sender<BoxStream<'static, AgentMessage>>, impl Stream<Item = AgentMessage> + Send + 'static) {
    let (supply, later) = oneshot::channel();
    (supply, once(async { later.await.unwrap_or_else(|_| empty().boxed()) }).flatten())
}

/// The standby session of a connection.
#[derive(Default)]
pub(super) enum Slot {
    #[default]
    Empty,
    Waiting,
    Called(Box<Standby>, Instant),
}

impl Slot {
    fn is_called(&self) -> bool {
        matches!(self, Self::Called(_, at) if at.elapsed() < CALL_VALIDITY)
    }
}

impl Connection {
    fn slot(&self) -> MutexGuard<'_, Slot> {
        self.standby.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A stream on which a master reports leaders.
pub(super) enum Reports<'a> {
    Watch(Box<Streaming<WatchLeaderResponse>>),
    Standby(Option<Box<Standby>>, &'a Connection, &'a Pool),
}

impl<'a> Reports<'a> {
    pub(super) async fn open(pool: &'a Pool, connection: &'a Connection) -> Result<Self, Status> {
        if pool.is_agent {
            let (outbound, messages) = deferred();
            match AgentServiceClient::new(connection.channel.clone()).standby(messages).await {
                Ok(response) => {
                    let standby = Box::new(Standby { outbound, inbound: response.into_inner() });
                    return Ok(Self::Standby(Some(standby), connection, pool));
                }
                // A master of an earlier release, or one that refuses this agent, still says who leads.
                Err(status) if status.code() != Code::Unavailable => {}
                Err(status) => return Err(status),
            }
        }
        let response =
            AdminServiceClient::new(connection.channel.clone()).watch_leader(WatchLeaderRequest {}).await?;
        Ok(Self::Watch(Box::new(response.into_inner())))
    }

    /// Whether this is a standby session that has not been called.
    pub(super) fn is_standby(&self) -> bool {
        matches!(self, Self::Standby(Some(_), ..))
    }

    /// `None` when the stream has ended. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<WatchLeaderResponse> {
        let (standby, connection) = match self {
            Self::Watch(stream) => return stream.message().await.ok()?,
            Self::Standby(standby, connection, _) => (standby, connection),
        };
        loop {
            match standby.as_mut()?.inbound.message().await.ok()??.items.pop().and_then(|it| it.item) {
                Some(Item::Leader(report)) => {
                    if !report.is_self {
                        *connection.slot() = Slot::Waiting;
                    }
                    return Some(report);
                }
                Some(Item::Resume(report)) => {
                    *connection.slot() = Slot::Called(standby.take()?, Instant::now());
                    return Some(report);
                }
                _ => {}
            }
        }
    }
}

impl Drop for Reports<'_> {
    fn drop(&mut self) {
        if let Self::Standby(_, connection, pool) = self {
            let mut slot = connection.slot();
            if !slot.is_called() {
                *slot = Slot::Empty;
            }
            drop(slot);
            pool.calls.send_replace(());
        }
    }
}

impl Connections {
    /// Until when an agent that has just lost its leader should wait to be called. `None` without a standby session.
    pub fn call_deadline(&self) -> Option<Instant> {
        let is_waiting = self.pool.open().values().any(|it| matches!(*it.slot(), Slot::Waiting));
        is_waiting.then(|| Instant::now() + PATIENCE + self.pool.spread() * PATIENCE_SPREADS)
    }

    /// Returns once a master has called this agent.
    pub async fn called(&self) {
        let mut calls = self.pool.calls.subscribe();
        while !self.pool.open().values().any(|it| it.slot().is_called()) {
            _ = calls.changed().await;
        }
    }

    /// The standby session with these credentials, if its master has called or does so by the deadline. Cancel safe.
    pub async fn standby(
        &self,
        master: &str,
        credentials: Option<&Credentials>,
        deadline: Option<Instant>,
    ) -> Option<Box<Standby>> {
        let (connection, mut calls) = (self.pool.get(master, credentials)?, self.pool.calls.subscribe());
        while matches!(*connection.slot(), Slot::Waiting) {
            timeout_at(deadline?, calls.changed()).await.ok()?.ok()?;
        }
        let mut slot = connection.slot();
        match slot.is_called().then(|| std::mem::take(&mut *slot)) {
            Some(Slot::Called(standby, _)) => Some(standby),
            _ => None,
        }
    }
}
