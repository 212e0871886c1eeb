//! Decides which framework is offered which resources.
//!
//! [`Allocator::apply`] takes events about agents, frameworks, used resources and declined offers. [`Allocator::next`]
//! returns grants by dominant resource fairness over the role tree, with weights, quotas, stated demand and filters.
//! It considers only agents on which something has changed. This crate has no clock, no randomness, no offer ids
//! and no IO: the same events, times and seeds give the same grants.
//!
//! | file | decides |
//! |---|---|
//! | `round.rs` | which agents are considered, and who gets their free resources |
//! | `parts.rs` | who gets what if resources are reserved, or a client may get only a part |
//! | `fitted.rs` | who gets what if quotas, stated demand or earmarks apply |
//! | `ledger.rs`, `quota.rs` | how much a role may take, and whether it is below its guarantee |
//! | `wants.rs`, `matches.rs`, `gang.rs` | which stated demand is unmet, and where it fits |
//! | `queue.rs` | which of a client's further demands is next |
//! | `holds`, `vacancy.rs` | what is kept for demands that do not fit yet, and for a service's next instance |
//! | `earmark.rs` | what is kept for a role after a preemption |
//! | `sweep.rs` | where a client looks when its room or its demand has grown |
//! | `sorter.rs`, `amounts.rs` | the order of clients: role tree, shares, ties |
//! | `limit.rs` | how much is offered to frameworks that answer slowly or not at all |
//! | `filters.rs` | which offers are withheld because they were declined |
//! | `books.rs`, `clients.rs` | what each event changes |
//! | `explain.rs`, `roles.rs`, `check.rs` | reasons of decisions; sums by role; invariants |

mod amounts;
mod bits;
mod books;
mod check;
mod clients;
mod earmark;
mod event;
mod explain;
mod filters;
mod fitted;
mod gang;
mod holds;
mod ledger;
mod limit;
mod matches;
mod parts;
mod policy;
mod queue;
mod quota;
mod roles;
mod round;
mod sorter;
mod sweep;
#[cfg(test)]
mod tests;
mod vacancy;
mod wants;

use std::collections::{BTreeMap, BTreeSet};

use proffer_types::{AgentId, FrameworkId, Quantities, Resources, Role};

pub use check::Violation;
pub use event::{Event, Grant, Refused, Service};
pub use explain::{Counters, Standing, Verdict};
pub use holds::{Occupant, Occupants};
pub use policy::Policy;
pub use roles::{RoleStanding, Wanting};

use bits::{Bits, Members};
use earmark::Earmark;
use filters::{Floors, Layers};
use holds::Holds;
use ledger::{Ledger, PerKind};
use matches::{Facts, Matches};
use sorter::Sorter;
use wants::{Sizes, Wants};

/// The allocator. Internally, agents and clients (a framework in a role) have small numbers, which are reused. They
/// affect only the order in which a sweep visits agents.
#[derive(Clone, Debug)]
pub struct Allocator {
    policy: Policy,
    now_ms: u64,
    sorter: Sorter,
    agents: Vec<Option<Agent>>,
    agents_vacant: Vec<u32>,
    agent_numbers: BTreeMap<AgentId, u32>,
    frameworks: BTreeMap<FrameworkId, Framework>,
    clients: Vec<Option<Client>>,
    clients_vacant: Vec<u32>,
    /// Clients that want offers and are not served last.
    active: Bits,
    active_count: u64,
    /// Clients that want offers and are served last.
    last: Bits,
    /// Those of `active` that must answer before they get more than their part.
    limited: Bits,
    /// How many of `limited` are on trial.
    trial_count: u64,
    /// Clients that have answered nothing since their newest offer, and hold one.
    pending: Bits,
    /// Counts what may make somebody want what others hold.
    demand: u64,
    /// Agents of which something may be offered: reachable, not paused, with at least the smallest offer free.
    open: Bits,
    /// Open agents that a round would not find as the last one left them.
    dirty: Bits,
    /// Agents on which a filter layer ends, by when.
    wheel: BTreeMap<u64, Members>,
    ledger: Ledger,
    /// The clients within each account of the ledger.
    members: Vec<Bits>,
    /// At least as much as any agent has, in the ledger's kinds.
    largest: PerKind,
    /// A role that a grant took over its limit, which is a bug.
    overdrawn: Option<Role>,
    /// The agents on which each role has reservations.
    owners: BTreeMap<Role, BTreeSet<u32>>,
    /// Agents that may have earmarks.
    earmarked: BTreeSet<u32>,
    matches: Matches,
    sizes: Sizes,
    /// Clients that want offers for stated demand.
    stating: Bits,
    /// Clients that want offers for their queues.
    queuing: Bits,
    /// Clients that may hold room for replacements out of turn.
    replacing: Bits,
    /// Clients with a gang that waits.
    gangs: Bits,
    /// Gangs that did not fit, with nothing freed since: client and tag.
    stuck: BTreeSet<(u32, u64)>,
    holds: Holds,
    /// The unreserved sums of the agents' vacancies.
    vacant: BTreeMap<(FrameworkId, Role), Quantities>,
    /// Clients whose room or demand has grown, so that they may want agents that are not dirty.
    woken: Bits,
    /// The agents that have not been visited for them.
    sweep: Bits,
    /// Whether the sweep must start again.
    is_sweep_stale: bool,
    /// The agents of which the headroom may have withheld something. More headroom changes nothing on the others.
    withheld: Bits,
    /// Whether the sweep must visit those again.
    is_withheld_due: bool,
    /// The agents in the order of their visits.
    #[cfg(test)]
    visited: Vec<AgentId>,
    /// Scratch space of a round.
    row: Bits,
    grants: u64,
    visits: u64,
    visits_unwanted: u64,
    refusals: u64,
}

#[derive(Clone, Debug)]
struct Agent {
    id: AgentId,
    total: Resources,
    /// What is neither offered nor used; nothing while less is there than is held.
    free: Resources,
    overcommitted: bool,
    reach: Reach,
    /// Who holds something, sorted by the client's number.
    holdings: Vec<(u32, Holding)>,
    layers: Layers,
    saving: Option<Saving>,
    facts: Box<Facts>,
    earmarks: Vec<Earmark>,
    vacancies: Vec<vacancy::Vacancy>,
    /// What the ledger counts as idle here.
    idle: PerKind,
}

/// Nothing of an agent is offered until so much is free, or until then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Saving {
    until_ms: u64,
    cpus_milli: u64,
    memory_bytes: u64,
}

/// Whether an agent is offered and counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reach {
    Ready,
    Paused,
    Lost,
}

/// What one client holds on one agent.
#[derive(Clone, Debug, Default)]
struct Holding {
    offered: Resources,
    used: Resources,
}

#[derive(Clone, Debug, Default)]
struct Framework {
    /// Added and not removed; else only its uses are left.
    known: bool,
    connected: bool,
    service: Service,
    clients: BTreeMap<Role, u32>,
}

#[derive(Clone, Debug)]
struct Client {
    framework: FrameworkId,
    role: Role,
    /// Whether the role is among the framework's; else only what it holds is left.
    subscribed: bool,
    suppressed_since_ms: Option<u64>,
    /// How it is served now, if it wants offers.
    service: Service,
    /// Agents on which it holds something.
    holdings: u64,
    /// Agents of which it holds offers.
    offers: u64,
    /// Filter layers that it is in, over all agents.
    filters: u64,
    floors: Floors,
    grants: u64,
    last_grant_ms: Option<u64>,
    /// How many grants there were in all at its last.
    last_grant: u64,
    /// The account of its role, or of the nearest role above it that has one.
    account: Option<u32>,
    /// The same for its role's tenant.
    tenant: Option<u32>,
    wants: Option<Box<Wants>>,
    queue: Box<queue::Queue>,
}

impl Client {
    fn is(&self, (framework, role): &(FrameworkId, Role)) -> bool {
        self.framework == *framework && self.role == *role
    }

    /// Its position while nobody answers: the oldest grant comes first.
    fn turn(&self) -> (u64, FrameworkId, &Role) {
        (self.last_grant, self.framework, &self.role)
    }
}

impl Allocator {
    /// An allocator that knows of nothing.
    pub fn new(policy: Policy) -> Self {
        Self {
            policy,
            now_ms: 0,
            sorter: Sorter::default(),
            agents: Vec::new(),
            agents_vacant: Vec::new(),
            agent_numbers: BTreeMap::new(),
            frameworks: BTreeMap::new(),
            clients: Vec::new(),
            clients_vacant: Vec::new(),
            active: Bits::default(),
            active_count: 0,
            last: Bits::default(),
            limited: Bits::default(),
            trial_count: 0,
            pending: Bits::default(),
            demand: 0,
            open: Bits::default(),
            dirty: Bits::default(),
            wheel: BTreeMap::new(),
            ledger: Ledger::default(),
            members: Vec::new(),
            largest: PerKind::new(),
            overdrawn: None,
            owners: BTreeMap::new(),
            earmarked: BTreeSet::new(),
            matches: Matches::default(),
            sizes: Sizes::default(),
            stating: Bits::default(),
            gangs: Bits::default(),
            queuing: Bits::default(),
            replacing: Bits::default(),
            stuck: BTreeSet::new(),
            holds: Holds::default(),
            vacant: BTreeMap::new(),
            woken: Bits::default(),
            sweep: Bits::default(),
            is_sweep_stale: false,
            withheld: Bits::default(),
            is_withheld_due: false,
            #[cfg(test)]
            visited: Vec::new(),
            row: Bits::default(),
            grants: 0,
            visits: 0,
            visits_unwanted: 0,
            refusals: 0,
        }
    }

    /// What is free on an agent (neither offered nor used); `None` if there is no such agent.
    pub fn free(&self, agent: AgentId) -> Option<&Resources> {
        self.agent_numbers.get(&agent).map(|at| &self.agent(*at).free)
    }

    /// Any open agent may have a taker now.
    fn reconsider(&mut self) {
        self.demand += 1;
        self.dirty.add_all(&self.open);
    }

    fn agent(&self, at: u32) -> &Agent {
        self.agents[at as usize].as_ref().expect("numbers in the books are of live agents")
    }

    fn agent_mut(&mut self, at: u32) -> &mut Agent {
        self.agents[at as usize].as_mut().expect("numbers in the books are of live agents")
    }

    fn client(&self, at: u32) -> &Client {
        self.clients[at as usize].as_ref().expect("numbers in the books are of live clients")
    }

    fn client_mut(&mut self, at: u32) -> &mut Client {
        self.clients[at as usize].as_mut().expect("numbers in the books are of live clients")
    }
}
