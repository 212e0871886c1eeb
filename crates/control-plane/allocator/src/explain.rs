//! Why somebody is offered something, or nothing.

use std::borrow::Cow;

use proffer_types::constraint::Constraint;
use proffer_types::{AgentId, FrameworkId, Resources, Role};

use crate::bits::Bits;
use crate::fitted::Spot;

use crate::round::Decision;
use crate::wants::Wants;
use crate::{Allocator, Reach};

/// Counts since the allocator was made, and gauges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Grants made.
    pub grants: u64,
    /// Agents looked at.
    pub visits: u64,
    /// … of which nobody wanted anything that had not refused it.
    pub visits_unwanted: u64,
    /// Declines and expiries.
    pub refusals: u64,
    /// Gauge: (framework, role) pairs that want offers now.
    pub clients_active: u64,
    /// Gauge: agents with enough left for an offer, reachable and not paused.
    pub agents_open: u64,
    /// Gauge: agents that wait to be looked at.
    pub agents_dirty: u64,
}

/// How one framework stands in one role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standing {
    pub role: Role,
    /// Whether it gets offers at all: connected, in the role, not suppressed.
    pub active: bool,
    /// Since when it is suppressed, if it is.
    pub suppressed_since_ms: Option<u64>,
    /// Its dominant share within the cluster, in millionths (rounded down; decisions use the exact value).
    pub share_millionths: u64,
    /// How many (agent, filter) pairs hold offers back from it now.
    pub filters: u64,
    /// The longest re-offer floor in force, in milliseconds; 0 for none.
    pub floor_ms: u64,
    /// Grants it got.
    pub grants: u64,
    /// When it got the last.
    pub last_grant_ms: Option<u64>,
    /// How many grants others got since.
    pub grants_to_others_since: u64,
}

/// What would happen to one framework in one role on one agent now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It would be offered this.
    Next(Resources),
    /// The framework is not connected.
    Disconnected,
    /// The framework is not in the role.
    NotInRole,
    /// It asked for no offers in this role.
    Suppressed {
        /// Since when.
        since_ms: u64,
    },
    /// The agent is disconnected or cleaning up.
    AgentPaused,
    /// The agent is unreachable.
    AgentLost,
    /// Nothing is free that the role may take.
    NothingFree,
    /// What is free is less than the smallest offer.
    BelowMinimum(Resources),
    /// It refused this, or more, lately.
    Filtered {
        /// What it refused.
        refused: Resources,
        /// Until when.
        until_ms: u64,
    },
    /// It is slow to answer and must answer what it holds first.
    MustAnswer,
    /// It did not answer its last offers, and others want offers who do.
    ServedLast,
    /// Someone with a lower share comes first and takes it.
    Behind { framework: FrameworkId, role: Role },
    /// A limit leaves no room.
    AtLimit {
        /// Whose limit: the client's role, or one above it.
        role: Role,
        /// The kind of resource.
        kind: String,
    },
    /// What is free is kept for guarantees that are not lent.
    Headroom {
        /// The kind of resource.
        kind: String,
    },
    /// The agent does not meet this constraint of its demand.
    Constraint(Constraint),
    /// Its demand names another agent, avoids this one, or has its one instance here.
    AgentExcluded,
    /// Launches and offers cover all of its demand.
    DemandMet,
    /// No shape of its demand fits into what is free.
    NoShapeFits(Resources),
    /// It wants all or nothing, and not all fits.
    GangDoesNotFit {
        /// How many instances fit now.
        placed: u64,
        wanted: u64,
    },
    /// What is free is held for a demand that comes first, or for a service's next instance.
    Held { framework: FrameworkId, role: Role },
    /// What is free was freed for another role.
    Earmarked { role: Role },
    /// There is no such agent.
    UnknownAgent,
}

impl Allocator {
    /// Counts and gauges.
    pub fn counters(&self) -> Counters {
        Counters {
            grants: self.grants,
            visits: self.visits,
            visits_unwanted: self.visits_unwanted,
            refusals: self.refusals,
            clients_active: self.active_count,
            agents_open: self.open.len() as u64,
            agents_dirty: self.dirty.len() as u64,
        }
    }

    /// How a framework stands, one entry per role it is in or holds something in; `None` if it is not known.
    pub fn explain(&self, framework: FrameworkId) -> Option<Vec<Standing>> {
        let clients = &self.frameworks.get(&framework)?.clients;
        let standing = |(role, at): (&Role, &u32)| {
            let client = self.client(*at);
            Standing {
                role: role.clone(),
                active: self.active.contains(*at) || self.last.contains(*at),
                suppressed_since_ms: client.suppressed_since_ms,
                share_millionths: self.sorter.share(*at).millionths(),
                filters: client.filters,
                floor_ms: client.floors.longest_ms(self.now_ms),
                grants: client.grants,
                last_grant_ms: client.last_grant_ms,
                grants_to_others_since: self.grants - client.last_grant,
            }
        };
        Some(clients.iter().map(standing).collect())
    }

    /// Why a framework in a role is, or is not, the next to be offered what is free on an agent: looks at that agent
    /// as a round would.
    pub fn explain_on(&self, now_ms: u64, framework: FrameworkId, role: &Role, agent: AgentId) -> Verdict {
        let Some(known) = self.frameworks.get(&framework).filter(|f| f.known && f.connected) else {
            return Verdict::Disconnected;
        };
        let Some(number) = known.clients.get(role).copied().filter(|at| self.client(*at).subscribed) else {
            return Verdict::NotInRole;
        };
        if let Some(since_ms) = self.client(number).suppressed_since_ms {
            return Verdict::Suppressed { since_ms };
        }
        let client = self.client(number);
        let wants =
            client.queue.waiting().next().filter(|_| !self.wants_offers(client)).or(client.wants.as_deref());
        if wants.is_some_and(|wants| wants.unmet == 0) {
            return Verdict::DemandMet;
        }
        let Some(spot) = self.agent_numbers.get(&agent).map(|at| self.spot(*at, now_ms)) else {
            return Verdict::UnknownAgent;
        };
        let agent = spot.agent;
        match agent.reach {
            Reach::Ready => {}
            Reach::Paused => return Verdict::AgentPaused,
            Reach::Lost => return Verdict::AgentLost,
        }
        if self.last.contains(number) && self.answering() > 0 {
            return Verdict::ServedLast;
        }
        if self.must_answer(number) {
            return Verdict::MustAnswer;
        }
        if let Some(verdict) = wants.and_then(|wants| self.why_ineligible(number, wants, spot)) {
            return verdict;
        }
        let access = self.accesses(number, wants, agent).last().expect("there is always one");
        let offer = self.past_declined_disks(&access, spot).available_to(role);
        if offer.is_empty() {
            return Verdict::NothingFree;
        }
        if !self.policy.is_enough(&offer) {
            return Verdict::BelowMinimum(offer);
        }
        let usable = self.why_unusable(number, wants, spot, offer);
        let gang =
            wants.filter(|wants| wants.is_gang && matches!(usable, Ok(_) | Err(Verdict::NoShapeFits(_))));
        if let Some(wants) = gang {
            let placed = self.place(number, wants).map_or(0, |it| it.placed);
            if placed < wants.unmet {
                return Verdict::GangDoesNotFit { placed, wanted: wants.unmet };
            }
        }
        let usable = match usable {
            Ok(usable) => usable,
            Err(verdict) => return verdict,
        };
        match agent.layers.longest(number, &usable, now_ms).filter(|_| wants.is_none_or(|it| it.tag == 0)) {
            Some(layer) => Verdict::Filtered { refused: layer.shape.clone(), until_ms: layer.until_ms },
            None => self.in_order(number, spot, usable),
        }
    }

    /// Why no unmet shape wants this agent. The shape that comes closest gives the reason.
    fn why_ineligible(&self, client: u32, wants: &Wants, spot: Spot<'_>) -> Option<Verdict> {
        if self.eligible(client, wants, spot).next().is_some() {
            return None;
        }
        let unmet = || wants.items.iter().enumerate().filter(|(_, item)| item.unmet() > 0);
        let mut accepting = unmet().filter(|(at, _)| self.accepts(wants, *at, spot.at));
        if let Some(layer) =
            accepting.find_map(|(_, item)| spot.agent.layers.longest_for(client, &item.shape, spot.now_ms))
        {
            return Some(Verdict::Filtered { refused: layer.shape.clone(), until_ms: layer.until_ms });
        }
        let failed =
            unmet().map(|(_, item)| item.shape.constraints.iter().find(|each| !spot.agent.facts.meet(each)));
        let failed: Option<Vec<&Constraint>> = failed.collect();
        Some(failed.map_or(Verdict::AgentExcluded, |failed| Verdict::Constraint(failed[0].clone())))
    }

    /// What earmarks and quotas leave of `offer`, or why that is of no use to the client.
    fn why_unusable(
        &self,
        number: u32,
        wants: Option<&Wants>,
        spot: Spot<'_>,
        offer: Resources,
    ) -> Result<Resources, Verdict> {
        let client = self.client(number);
        let is_useful = |free: &Resources| match wants {
            Some(wants) => self.fits(number, wants, spot, free),
            // Memory without CPUs runs nothing, and is no answer to why it waits.
            None => self.policy.is_enough(free) && (free.cpus_milli() > 0 || offer.cpus_milli() == 0),
        };
        if !is_useful(&offer) {
            return Err(Verdict::NoShapeFits(offer));
        }
        let room = self.room_on(number, &[spot.at], spot.now_ms);
        let mut unbounded = room.clone();
        unbounded.fill(u64::MAX);
        let unmarked = self.usable(number, spot, &offer, &unbounded);
        let mut others = self.kept(spot.agent, spot.now_ms).filter(|(role, _)| !client.role.is_within(role));
        if let Some((role, _)) = others.next().filter(|_| !is_useful(&unmarked)) {
            return Err(Verdict::Earmarked { role: role.clone() });
        }
        let usable = self.usable(number, spot, &offer, &room).into_owned();
        if is_useful(&usable) {
            let room = self.ledger.under_limits(client.tenant);
            let within = self.ledger.cut_for_tenant(std::borrow::Cow::Borrowed(&usable), &room).into_owned();
            let mut limits =
                self.ledger.bounds(client.tenant).zip(self.ledger.of_tenant(&usable)).enumerate();
            let tightest = limits.find_map(|(kind, (bounds, offered))| {
                let (_, account) = bounds.limit.filter(|(left, _)| *left < offered)?;
                Some(Verdict::AtLimit {
                    role: self.ledger.role_of(account).clone(),
                    kind: self.ledger.name_of(kind).to_owned(),
                })
            });
            return tightest
                .filter(|_| !is_useful(&within))
                .or_else(|| self.why_held(number, wants, spot, is_useful))
                .map_or(Ok(within), Err);
        }
        let is_cause = |kind: &usize| {
            let mut only = unbounded.clone();
            only[*kind] = room[*kind];
            !is_useful(&self.usable(number, spot, &offer, &only))
        };
        let kind = (0..room.len()).find(is_cause).or_else(|| self.ledger.exceeding(&room, &offer));
        let Some(at) = kind else { return Ok(usable) };
        let kind = self.ledger.name_of(at).to_owned();
        Err(match self.ledger.bounds(client.account).nth(at).and_then(|bounds| bounds.limit) {
            Some((left, account)) if left == room[at] => {
                Verdict::AtLimit { role: self.ledger.role_of(account).clone(), kind }
            }
            _ => Verdict::Headroom { kind },
        })
    }

    fn why_held(
        &self,
        client: u32,
        wants: Option<&Wants>,
        spot: Spot<'_>,
        is_useful: impl Fn(&Resources) -> bool,
    ) -> Option<Verdict> {
        let accesses = || self.accesses(client, wants, spot.agent);
        let is_free = accesses().any(|access| is_useful(&self.within_quota(&access, spot, &spot.agent.free)));
        let access = accesses().next().filter(|_| !is_free)?;
        let holder = |at| {
            self.binding(&access, at)
                .next()
                .map(|it| self.client(it.client))
                .map(|it| (it.framework, it.role.clone()))
        };
        let (framework, role) = holder(Some(spot.at))
            .or_else(|| Some(spot.agent.vacancies.first()?.owner.clone()))
            .or_else(|| holder(None))?;
        Some(Verdict::Held { framework, role })
    }

    /// For a client that may take `offer`: whether somebody else comes first.
    fn in_order(&self, client: u32, spot: Spot<'_>, offer: Resources) -> Verdict {
        let mut order = Cow::Borrowed(&self.sorter);
        if !order.is_settled() {
            order.to_mut().settle();
        }
        let behind = |other: u32| {
            let other = self.client(other);
            Verdict::Behind { framework: other.framework, role: other.role.clone() }
        };
        match self.decide(&order, spot.at, spot.now_ms, &mut Bits::default()) {
            Decision::All(first)
            | Decision::Save(first, _)
            | Decision::One(first, ..)
            | Decision::Queued(first, _)
            | Decision::Gang(first, _)
                if first != client =>
            {
                behind(first)
            }
            Decision::One(_, part, _) => Verdict::Next(part),
            Decision::Parts(parts, _) => match parts.iter().find(|(who, _)| *who == client) {
                Some((_, part)) => Verdict::Next(part.clone()),
                None => behind(parts[0].0),
            },
            _ => Verdict::Next(offer),
        }
    }
}
