//! The leader's state machine: sessions, offers, liveness, and retries of updates. Calls go in; proposals and effects
//! come out.
//!
//! A master has a [`Broker`] only while it leads, from the moment its term's first entry is applied. Nothing in it is
//! replicated: each new leader builds its own from the registry. The broker never changes the registry (only applied
//! commands do), knows no wall clock and does no IO.

mod agents;
mod answers;
mod applied;
mod calls;
mod claims;
mod demand;
mod effect;
mod executors;
mod frameworks;
mod holds;
mod maintenance;
mod masters;
mod networks;
mod offers;
pub mod preemption;
mod quota;
mod resume;
mod revocable;
mod rights;
mod roles;
mod settings;
mod standby;
mod suspicion;
mod timers;
pub mod what_if;

pub use agents::reattach_spread_ms;
pub use applied::Lost;
pub use calls::reply_of;
pub use demand::Demands;
pub use effect::{Effect, Tag};
pub use offers::{EndedOffer, LiveOffer, OfferEnd};
pub use proffer_allocator::{Counters, Standing, Verdict, Wanting};

use std::collections::{BTreeMap, BTreeSet};

use proffer_allocator::{Allocator, Event, Grant, Policy};
use proffer_registry::Registry;
use proffer_types::call::{ConnectionId, ReplyId};
use proffer_types::event::{Refused, StreamEnd};
use proffer_types::{
    AgentId, AgentState, Caller, ClusterTime, Epoch, FrameworkId, FrameworkState, LaunchId, OfferId,
    RequestId, Role, SessionId, limits,
};

use agents::AgentSession;
use answers::AnswerBook;
use frameworks::Subscriber;
pub use networks::find_network;
use roles::RoleCalls;
use timers::{Retry, Timer};

/// Timeouts of the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Period of pings to agents and heartbeats to frameworks.
    pub heartbeat_ms: u64,
    /// Unanswered pings after which an agent is unreachable.
    pub pings_missed_max: u32,
    /// An unanswered offer is rescinded after this time, or after a second if others want it.
    pub offer_timeout_ms: u64,
    /// How long a new leader waits for connected frameworks to reconnect before it counts them as disconnected.
    pub reconnect_grace_ms: u64,
    /// An agent that has been unreachable for this long is removed; 0 for never.
    pub agent_expiry_ms: u64,
    pub policy: Policy,
    pub preemption: preemption::Settings,
    pub networks: proffer_types::network::Settings,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            heartbeat_ms: limits::HEARTBEAT_MS,
            pings_missed_max: limits::PINGS_MISSED_MAX,
            offer_timeout_ms: limits::OFFER_TIMEOUT_MS,
            reconnect_grace_ms: limits::RECONNECT_GRACE_MS,
            agent_expiry_ms: limits::AGENT_EXPIRY_MS,
            policy: Policy::default(),
            preemption: preemption::Settings::default(),
            networks: Default::default(),
        }
    }
}

impl Settings {
    /// How long an agent may be silent.
    fn agent_silence_ms(&self) -> u64 {
        self.heartbeat_ms * u64::from(self.pings_missed_max)
    }
}

/// The most proposals that may wait for their commit before new calls are refused. A commit takes a few milliseconds,
/// so a healthy leader stays far below this.
const WAITING_MAX: usize = 16_384;

/// Agents that the allocator considers before the leader handles other events again.
const OFFER_BUDGET: usize = 1_024;

/// The client of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Peer {
    Framework(FrameworkId),
    Agent(AgentId),
}

/// A proposal that is not committed yet.
#[derive(Clone, Debug)]
struct Waiting {
    /// Callers that wait for the answer: several, if the call was repeated.
    replies: Vec<ReplyId>,
    /// What to do when it is applied, apart from answering.
    then: Then,
}

#[derive(Clone, Debug)]
enum Then {
    /// Nothing.
    Answer,
    /// An Accept, which holds these offers until it is applied.
    Accept { offers: Vec<Vec<LiveOffer>>, filter_ms: u64, key: Option<(SessionId, u64)> },
    /// Another call that may be repeated meanwhile.
    Call { key: Option<(SessionId, u64)> },
    /// A Subscribe, whose stream waits. A new framework has no id yet and is found by its origin.
    Subscribe {
        framework: Option<FrameworkId>,
        origin: RequestId,
        connection: ConnectionId,
        suppressed: roles::Suppressed,
    },
    /// Part of an agent's session. If it is rejected or lost, the agent must connect again.
    Agent { connection: ConnectionId },
    /// The Hellos of unchanged agents.
    Resume(resume::Batch),
    /// An agent's report of its volumes. If it is rejected or lost, the agent must connect again.
    Report { connection: ConnectionId },
    /// A proposal of the leader itself. If it is lost, this timer runs again and decides anew.
    Own { again: Timer },
}

/// A call that is not committed yet, to recognise its repetition.
#[derive(Clone, Copy, Debug)]
struct OpenCall {
    tag: Tag,
    content: u64,
}

/// The leader's state machine. See the crate's documentation.
#[derive(Debug)]
pub struct Broker {
    settings: Settings,
    epoch: Epoch,
    now: u64,
    allocator: Allocator,
    revocable: revocable::Pool,
    /// Number of allocation rounds. It seeds the order in which agents are considered.
    rounds: u64,
    subscribers: BTreeMap<FrameworkId, Subscriber>,
    /// Of frameworks whose last stream replaced another of its session: they are not disconnected before this time.
    spared_until: BTreeMap<FrameworkId, u64>,
    /// Of frameworks that subscribed by name.
    leases: BTreeMap<FrameworkId, standby::Lease>,
    role_calls: BTreeMap<FrameworkId, RoleCalls>,
    /// The newest SetDemand in each role since the framework subscribed.
    demand_calls: BTreeMap<FrameworkId, BTreeMap<Role, proffer_types::command::CallId>>,
    agents: BTreeMap<AgentId, AgentSession>,
    reported: BTreeMap<AgentId, claims::Reported>,
    /// What this leader has last sent to agents.
    metadata: Option<std::sync::Arc<proffer_types::metadata::Policy>>,
    peers: BTreeMap<ConnectionId, Peer>,
    /// Agents whose Hello is not applied yet.
    greeting: BTreeMap<ConnectionId, Box<proffer_types::event::Hello>>,
    /// Connections of agents whose description is recorded only in part, because an upgrade is not finished.
    held_back: BTreeSet<ConnectionId>,
    resumes: resume::Resumes,
    offers: BTreeMap<OfferId, LiveOffer>,
    /// An index of `offers` by agent.
    offers_of_agents: BTreeSet<(AgentId, OfferId)>,
    offers_made: u64,
    ended_offers: Vec<EndedOffer>,
    answers: AnswerBook,
    preemptor: preemption::Preemptor,
    waiting: BTreeMap<Tag, Waiting>,
    open_calls: BTreeMap<(SessionId, u64), OpenCall>,
    /// Roles that a proposal gives a limit, or adds to under their limit. An entry is void once that is no longer waiting.
    proposed_limits: Vec<(Tag, Role, proffer_types::Quantities)>,
    tags: u64,
    retries: BTreeMap<LaunchId, Retry>,
    timers: BTreeSet<(u64, Timer)>,
    last_applied_ms: u64,
    /// When most agents were last silent at once.
    mass_silence_at: u64,
    effects: Vec<Effect>,
}

impl Broker {
    /// Creates the broker of a leader that has just applied the first entry of its term. `tags_from` must be higher
    /// than all tags that this process used while it led before.
    pub fn begin(
        settings: Settings,
        epoch: Epoch,
        tags_from: u64,
        now: ClusterTime,
        registry: &Registry,
    ) -> Self {
        let mut broker = Self {
            allocator: Allocator::new(settings.policy.clone()),
            revocable: revocable::Pool::new(settings.policy.clone()),
            settings,
            epoch,
            now: now.0,
            rounds: 0,
            subscribers: BTreeMap::new(),
            spared_until: BTreeMap::new(),
            leases: BTreeMap::new(),
            role_calls: BTreeMap::new(),
            demand_calls: BTreeMap::new(),
            agents: BTreeMap::new(),
            reported: BTreeMap::new(),
            metadata: None,
            peers: BTreeMap::new(),
            greeting: BTreeMap::new(),
            held_back: BTreeSet::new(),
            resumes: resume::Resumes::default(),
            offers: BTreeMap::new(),
            offers_of_agents: BTreeSet::new(),
            offers_made: 0,
            ended_offers: Vec::new(),
            answers: AnswerBook::default(),
            preemptor: preemption::Preemptor::default(),
            waiting: BTreeMap::new(),
            open_calls: BTreeMap::new(),
            proposed_limits: Vec::new(),
            tags: tags_from,
            retries: BTreeMap::new(),
            timers: BTreeSet::new(),
            last_applied_ms: now.0,
            mass_silence_at: now.0,
            effects: Vec::new(),
        };
        broker.load(registry);
        broker
    }

    /// Loads the allocator and the timers from the registry.
    fn load(&mut self, registry: &Registry) {
        registry.roles().for_each(|(role, _)| self.tell_weight(registry, role));
        self.enforce_quotas(registry);
        for agent in registry.agents() {
            self.tell(Event::AgentAdded { agent: agent.id, total: agent.total().into_owned() });
            self.describe(registry, agent.id);
        }
        for framework in registry.frameworks().filter(|f| !f.is_completed()) {
            let roles = framework.info.roles.clone();
            self.tell(Event::FrameworkAdded { framework: framework.id, roles, suppressed: Vec::new() });
            if framework.by_name {
                self.renew_lease(framework.id);
            }
            match framework.state {
                FrameworkState::Connected => {
                    self.at(self.now + self.settings.reconnect_grace_ms, Timer::Reconnect(framework.id));
                }
                FrameworkState::Disconnected { deadline } => {
                    self.at(deadline.0, Timer::Complete(framework.id))
                }
                FrameworkState::Completed { .. } => {}
            }
        }
        for task in registry.launches().filter(|t| !t.is_terminal()) {
            self.tell(Event::Used(grant(task.framework, &task.role, task.agent, &task.resources)));
        }
        for agent in registry.agents() {
            match agent.state {
                AgentState::Reachable => self.tell(Event::AgentPaused { agent: agent.id }),
                AgentState::Unreachable { since } => {
                    self.tell(Event::AgentLost { agent: agent.id });
                    self.arm_expiry(registry, agent.id, since);
                }
            }
            self.agents.insert(agent.id, AgentSession::absent(self.now));
            self.watch(agent.id);
            self.contact_changed(registry, agent.id, agent.contact);
            self.arm_service(registry, agent.id);
        }
        self.load_preemption(registry);
        self.arm_probe();
        self.at(self.now + self.settings.heartbeat_ms, Timer::Heartbeat);
        self.at(self.now + limits::TICK_MS, Timer::Tick);
    }

    /// Takes the effects to perform, in order.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    /// The outstanding offers.
    pub fn offers(&self) -> impl Iterator<Item = &LiveOffer> {
        self.offers.values()
    }

    /// Agents with an open session.
    pub fn connected_agents(&self) -> impl Iterator<Item = AgentId> + '_ {
        self.agents.iter().filter(|(_, session)| session.is_open()).map(|(id, _)| *id)
    }

    /// How a framework stands in its roles; nothing if the allocator does not know it.
    pub fn standings(&self, framework: FrameworkId) -> Vec<Standing> {
        self.allocator.explain(framework).unwrap_or_default()
    }

    /// What would happen to a framework in a role on an agent now. Takes some microseconds.
    pub fn verdict(&self, framework: FrameworkId, role: &Role, agent: AgentId) -> Verdict {
        self.allocator.explain_on(self.now, framework, role, agent)
    }

    /// What the allocator has counted.
    pub fn counters(&self) -> Counters {
        self.allocator.counters()
    }

    /// The connection of an agent's open session.
    pub fn agent_connection(&self, agent: AgentId) -> Option<ConnectionId> {
        self.agents.get(&agent).and_then(AgentSession::open_connection)
    }

    /// The highest tag that was used.
    pub fn tags_end(&self) -> u64 {
        self.tags
    }

    /// Ends the leadership: closes all streams and answers all waiting calls with an unknown outcome.
    pub fn end(mut self) -> Vec<Effect> {
        for connection in self.peers.keys().chain(self.greeting.keys()).copied().collect::<BTreeSet<_>>() {
            self.effects.push(Effect::Close { connection, end: StreamEnd::NotLeader });
        }
        for waiting in std::mem::take(&mut self.waiting).into_values() {
            if let Then::Subscribe { connection, .. } = waiting.then {
                self.effects.push(Effect::Close { connection, end: StreamEnd::NotLeader });
            }
            for reply in waiting.replies {
                self.effects.push(Effect::Answer { reply, result: Err(Refused::OutcomeUnknown) });
            }
        }
        self.effects
    }

    /// Checks the invariants between broker, allocator and registry, for tests: on each agent, used and offered
    /// resources fit into the total, and the allocator knows every offer.
    pub fn check(&self, registry: &Registry) -> Result<(), String> {
        self.allocator.check().map_err(|violation| violation.to_string())?;
        self.revocable.allocator.check().map_err(|violation| format!("revocable pool: {violation}"))?;
        let by_agent: BTreeSet<_> = self.offers.iter().map(|(id, live)| (live.offer.agent, *id)).collect();
        if by_agent != self.offers_of_agents {
            return Err(format!("offers {by_agent:?} are found as {:?}", self.offers_of_agents));
        }
        let mut held: BTreeMap<AgentId, proffer_types::Resources> = BTreeMap::new();
        let outdated: BTreeSet<AgentId> =
            self.in_flight().filter(|live| live.is_outdated).map(|live| live.offer.agent).collect();
        let all = self.offers.values().chain(self.in_flight());
        for offer in all.filter(|live| !outdated.contains(&live.offer.agent)) {
            let sum = held.entry(offer.offer.agent).or_default();
            sum.add(&offer.offer.resources.without_revocable())
                .map_err(|e| format!("offers of {:?}: {e}", offer.offer.agent))?;
        }
        // Deriving a total from reservations and volumes is the most expensive part.
        let totals: BTreeMap<_, _> = registry.agents().map(|agent| (agent.id, agent.total())).collect();
        for (agent, offered) in &held {
            let record = registry.agent(*agent).ok_or_else(|| format!("offer of unknown {agent:?}"))?;
            let sum = record.used.checked_add(offered).map_err(|e| format!("{agent:?}: {e}"))?;
            // An Accept that the registry has applied and the broker has not handled yet would count twice. Callers
            // check only when the broker has handled everything.
            // An agent that came back with less than its tasks use can still have an offer of revocable resources.
            if !offered.is_empty() && !totals[agent].contains(&sum) {
                return Err(format!(
                    "{agent:?}: used {} + offered {offered} > {}",
                    record.used,
                    record.total()
                ));
            }
        }
        for agent in registry.agents().filter(|agent| !outdated.contains(&agent.id)) {
            let free =
                self.allocator.free(agent.id).ok_or_else(|| format!("allocator lacks {:?}", agent.id))?;
            let offered = held.get(&agent.id).cloned().unwrap_or_default();
            let all = free
                .checked_add(&offered)
                .and_then(|s| s.checked_add(&agent.used))
                .map_err(|e| e.to_string())?;
            if all != *totals[&agent.id] && agent.free().is_some_and(|f| f.contains(&offered)) {
                return Err(format!(
                    "{:?}: free {free} + offered {offered} + used {} != total",
                    agent.id, agent.used
                ));
            }
        }
        Ok(())
    }

    fn in_flight(&self) -> impl Iterator<Item = &LiveOffer> {
        self.waiting.values().flat_map(|waiting| match &waiting.then {
            Then::Accept { offers, .. } => offers.iter().flatten().collect::<Vec<_>>(),
            _ => Vec::new(),
        })
    }

    fn tell(&mut self, event: Event) {
        let regular = self.revocable.apply(self.now, event);
        let Some(event) = self.expect_applied(regular).flatten() else { return };
        self.watch_appetite(&event);
        if let Err(refused) = self.allocator.apply(self.now, &event) {
            debug_assert!(false, "allocator refused {event:?}: {refused}");
            self.alarm(format!("allocator refused {event:?}: {refused}"));
        }
    }

    fn alarm(&mut self, message: String) {
        self.effects.push(Effect::Alarm { message });
    }

    fn propose(&mut self, caller: Caller, command: proffer_types::command::Command, waiting: Waiting) -> Tag {
        self.tags += 1;
        let tag = Tag(self.tags);
        self.waiting.insert(tag, waiting);
        self.effects.push(Effect::Propose { tag, caller, command: Box::new(command) });
        tag
    }

    fn answer(&mut self, reply: Option<ReplyId>, result: Result<proffer_types::event::Reply, Refused>) {
        if let Some(reply) = reply {
            self.effects.push(Effect::Answer { reply, result });
        }
    }
}

fn grant(
    framework: FrameworkId,
    role: &proffer_types::Role,
    agent: AgentId,
    resources: &proffer_types::Resources,
) -> Grant {
    Grant { framework, role: role.clone(), agent, resources: resources.clone(), allotment: None }
}
