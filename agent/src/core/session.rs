//! The agent's identity, and its session with the leading master.

use proffer_types::event::{ALL_SEEN, AgentOrder, AgentRefusal, AgentReport, Hello};
use proffer_types::limits::HEARTBEAT_MS;
use proffer_types::{AgentId, BootId, ClusterId, Epoch, LaunchId, RequestId};

use super::{Core, Effect, Phase};

/// How long the answer to a Hello may take (milliseconds). The master must commit an entry first, on a busy cluster
/// behind thousands of others.
const OPENING_MS: u64 = 10_000;

/// Who the agent is. Kept in a durable file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Assigned by the cluster when the agent registers.
    pub agent: Option<AgentId>,
    /// Chosen at random at the first start. The masters recognise a repeated registration by it.
    pub instance: RequestId,
    /// The cluster that the agent registered with.
    pub cluster: Option<ClusterId>,
    /// The greatest leader's epoch that the agent has followed. It refuses orders of lower ones.
    pub epoch: Epoch,
    /// The boot id of the host when the agent last ran.
    pub boot_id: BootId,
}

impl Identity {
    /// The identity of an agent that has not registered yet.
    pub fn new(instance: RequestId, boot_id: BootId) -> Self {
        Self { agent: None, instance, cluster: None, epoch: Epoch::default(), boot_id }
    }
}

/// Why the agent ends a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disconnect {
    /// No message arrived for two and a half ping periods.
    Silent,
    /// The master's epoch is lower than one that the agent has followed.
    OldLeader,
    /// The epoch changed within the stream.
    LeaderChanged,
    /// An order came before the session was open, or was meant for another agent.
    Confused,
    /// The cluster has removed this agent. It ends all tasks, then registers as a new agent.
    UnknownAgent,
    /// The agent's offer has changed since the session was opened.
    OfferChanged,
}

impl std::fmt::Display for Disconnect {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Silent => "no message received from the master for 2.5 ping intervals",
            Self::OldLeader => "the master's term is over: this agent has followed a later leader",
            Self::LeaderChanged => "the leader changed within the session",
            Self::Confused => "the master sent a message that does not fit this session",
            Self::UnknownAgent => "the cluster has no record of this agent",
            Self::OfferChanged => "this agent's resources or conditions have changed",
        })
    }
}

/// Why the agent must end.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fatal {
    /// The masters are of another cluster.
    #[error(
        "this agent belongs to cluster {mine}, and the masters {}: correct --masters. To move this node to the other \
         cluster, stop its tasks first, then run `proffer reset` or remove the file `identity` from the work directory: \
         remaining tasks of the first cluster are then killed, and that cluster is not notified",
        theirs.map_or("to another one".to_owned(), |c| format!("to cluster {c}"))
    )]
    WrongCluster {
        /// The agent's cluster.
        mine: ClusterId,
        /// The master's cluster, if it is known.
        theirs: Option<ClusterId>,
    },
    /// The agent's id belongs to another installation.
    #[error(
        "this agent's ID is registered to another installation: the work directory is a copy of another agent's, \
         or the masters were restored from a backup that is older than this agent. To have it register as a new agent, \
         run `proffer reset` or remove the file `identity` from the work directory: remaining tasks are then killed, and \
         the cluster is not notified"
    )]
    WrongInstance,
    /// Another agent with the same identity is connected and answers.
    #[error(
        "this is a copy of agent {agent}, which is connected and runs on host {host}{}: the machine or the work \
         directory was cloned. That agent and its tasks keep running. To register this one as a separate node, remove the file \
         `identity` from its work directory and start it again; only this copy's record of the other agent's tasks is \
         lost",
        if host == own_host { " (the same host name as this one)" } else { "" }
    )]
    Duplicate {
        /// The id that both have, as shown to people.
        agent: String,
        /// The name of the other agent's host.
        host: String,
        /// The name of this host.
        own_host: String,
    },
}

/// The session with a master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Session {
    Closed,
    /// Hello was sent. The epoch is that of the first answer; `heard_ms` is the time of the last one, or of the Hello.
    Opening {
        epoch: Option<Epoch>,
        heard_ms: u64,
    },
    /// Welcome was received. The session ends if no message comes for `silence_ms`.
    Open {
        epoch: Epoch,
        heard_ms: u64,
        silence_ms: u64,
    },
}

impl Session {
    pub(super) fn deadline_ms(&self) -> Option<u64> {
        match *self {
            Self::Closed => None,
            Self::Opening { heard_ms, .. } => Some(heard_ms.saturating_add(OPENING_MS)),
            Self::Open { heard_ms, silence_ms, .. } => Some(heard_ms.saturating_add(silence_ms)),
        }
    }

    pub(super) fn is_silent(&self, now_ms: u64) -> bool {
        self.deadline_ms().is_some_and(|deadline| now_ms > deadline)
    }

    fn epoch(&self) -> Option<Epoch> {
        match *self {
            Self::Closed => None,
            Self::Opening { epoch, .. } => epoch,
            Self::Open { epoch, .. } => Some(epoch),
        }
    }

    fn heard(&mut self, epoch: Epoch, now_ms: u64) {
        match self {
            Self::Closed => {}
            Self::Opening { epoch: of, heard_ms } => {
                *of = Some(epoch);
                *heard_ms = now_ms;
            }
            Self::Open { heard_ms, .. } => *heard_ms = now_ms,
        }
    }
}

impl Core {
    /// A stream to a master is open. `fresh` is a random number, in case the agent needs a new identity.
    pub fn on_connected(&mut self, fresh: RequestId) {
        if self.starting_anew {
            return;
        }
        self.fresh = fresh;
        self.session = Session::Opening { epoch: None, heard_ms: self.now_ms };
        self.say_hello();
    }

    /// The stream ended.
    pub fn on_session_lost(&mut self) {
        self.session = Session::Closed;
        self.volumes.ledger.on_session_lost();
    }

    /// Follows the orders of one message, if the leader's epoch allows it.
    pub fn on_orders(&mut self, epoch: Epoch, orders: Vec<AgentOrder>) {
        for order in orders {
            let early = matches!(
                order,
                AgentOrder::Welcome { .. }
                    | AgentOrder::SendListing
                    | AgentOrder::Ping { .. }
                    | AgentOrder::Refused(_)
            );
            // The epochs of two clusters cannot be compared, so this refusal counts whatever its epoch is.
            let stranger = order == AgentOrder::Refused(AgentRefusal::WrongCluster);
            let heard = stranger && self.session != Session::Closed;
            if !heard && !self.admits(epoch) {
                return;
            }
            if !early && !matches!(self.session, Session::Open { .. }) {
                return self.disconnect(Disconnect::Confused);
            }
            self.on_order(order);
        }
        // A message without orders proves that the master is alive.
        self.admits(epoch);
    }

    /// Whether the agent follows orders of this epoch now.
    pub(super) fn follows(&mut self, epoch: Epoch) -> bool {
        self.admits(epoch) && matches!(self.session, Session::Open { .. })
    }

    /// Checks the epoch of a message, and ends the session if it is lower than one already followed. A new leader knows
    /// nothing of this session, so a change within the stream ends it too.
    fn admits(&mut self, epoch: Epoch) -> bool {
        if self.session == Session::Closed {
            return false;
        }
        if epoch < self.identity.epoch {
            self.disconnect(Disconnect::OldLeader);
            return false;
        }
        if self.session.epoch().is_some_and(|of| of != epoch) {
            self.disconnect(Disconnect::LeaderChanged);
            return false;
        }
        self.session.heard(epoch, self.now_ms);
        true
    }

    pub(super) fn on_welcome(&mut self, agent: AgentId, cluster: ClusterId, ping_ms: u64, last_seq: u64) {
        let Session::Opening { epoch: Some(epoch), heard_ms } = self.session else { return };
        if let Some(mine) = self.identity.cluster.filter(|mine| *mine != cluster) {
            return self.stop(Fatal::WrongCluster { mine, theirs: Some(cluster) });
        }
        if self.identity.agent.is_some_and(|mine| mine != agent) {
            return self.disconnect(Disconnect::Confused);
        }
        let registered = self.identity.agent.is_none();
        // A disaster recovery may have lost the end of the log. Its order numbers are then used again.
        let recovered = epoch.generation > self.identity.epoch.generation;
        let identity =
            super::Identity { agent: Some(agent), cluster: Some(cluster), epoch, ..self.identity.clone() };
        // Written before the identity: after that, nothing shows that the number is too high.
        if !registered {
            let mine = if recovered || self.last_seq == ALL_SEEN { 0 } else { self.last_seq };
            self.set_seen(last_seq.max(mine));
        }
        if identity != self.identity {
            self.identity = identity;
            self.persist_identity();
        }
        if registered {
            return self.say_hello();
        }
        let ping_ms = if ping_ms == 0 { HEARTBEAT_MS } else { ping_ms };
        let silence_ms = ping_ms.saturating_mul(5) / 2;
        self.session = Session::Open { epoch, heard_ms, silence_ms };
        let unconfirmed: Vec<_> = self
            .held
            .iter()
            .flat_map(|(&launch, task)| task.updates.unconfirmed().map(move |s| (launch, s.clone())))
            .collect();
        for (launch, status) in unconfirmed {
            self.effects.push(Effect::Send(AgentReport::Status { launch, status }));
        }
    }

    pub(super) fn on_refused(&mut self, refusal: AgentRefusal) {
        match refusal {
            AgentRefusal::UnknownAgent => self.start_anew(),
            AgentRefusal::WrongInstance => self.stop(Fatal::WrongInstance),
            AgentRefusal::Duplicate { host } => {
                let cell = self.identity.cluster.map(|cluster| cluster.tag()).unwrap_or_default();
                let agent = self.identity.agent.unwrap_or_default().text(cell);
                self.stop(Fatal::Duplicate { agent, host, own_host: self.info.hostname.clone() });
            }
            AgentRefusal::WrongCluster => {
                let Some(mine) = self.identity.cluster else { return self.disconnect(Disconnect::Confused) };
                self.stop(Fatal::WrongCluster { mine, theirs: None });
            }
        }
    }

    fn stop(&mut self, why: Fatal) {
        self.on_session_lost();
        self.effects.push(Effect::Stop(why));
    }

    /// The cluster has removed this agent, and no longer counts what its tasks use. All of them end before the agent
    /// registers again.
    fn start_anew(&mut self) {
        let Some(epoch) = self.session.epoch() else { return };
        if self.identity.agent.is_none() {
            return self.disconnect(Disconnect::Confused);
        }
        if epoch > self.identity.epoch {
            self.identity.epoch = epoch;
            self.persist_identity();
        }
        self.disconnect(Disconnect::UnknownAgent);
        self.starting_anew = true;
        let held: Vec<LaunchId> = self.held.keys().copied().collect();
        for launch in held {
            if self.held[&launch].phase == Phase::Ended {
                self.drop_launch(launch);
            } else {
                self.end_unsaid(launch);
            }
        }
    }

    /// Takes a new identity once no task is left. After a crash before that, the cluster refuses the old identity
    /// again, and the agent tries once more.
    pub(super) fn finish_starting_anew(&mut self) {
        if !self.starting_anew || !self.held.is_empty() {
            return;
        }
        self.starting_anew = false;
        // First, because a new agent's orders are numbered from 1.
        self.set_seen(0);
        self.identity.agent = None;
        self.identity.instance = self.fresh;
        self.persist_identity();
    }

    pub(super) fn disconnect(&mut self, why: Disconnect) {
        self.on_session_lost();
        self.effects.push(Effect::Reconnect(why));
    }

    fn say_hello(&mut self) {
        self.offered = self.offer();
        let hello = Hello {
            agent: self.identity.agent,
            instance: self.identity.instance,
            info: self.offered.clone(),
            boot_id: self.identity.boot_id,
            last_seq: self.last_seq,
            digest: self.digest(),
            epoch_seen: self.identity.epoch,
            cluster: self.identity.cluster,
        };
        self.effects.push(Effect::Send(AgentReport::Hello(Box::new(hello))));
    }
}
