//! Whether the books are right: everything that is kept up to date is computed again.

use std::collections::BTreeMap;

use proffer_types::Resources;

use crate::amounts::Amounts;
use crate::bits::Bits;
use crate::limit::Turn;
use crate::round::Decision;
use crate::{Agent, Allocator, Reach, Service};

/// What [`Allocator::check`] found wrong: a bug in this crate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the allocator contradicts itself: {0}")]
pub struct Violation(pub String);

impl Allocator {
    /// Computes everything again from what is held where, and compares: per agent total = free + offered + used,
    /// shares, order, filters, counts. O(everything): for tests and simulation.
    pub fn check(&self) -> Result<(), Violation> {
        let mut amounts: BTreeMap<u32, Amounts> = BTreeMap::new();
        let mut total = Amounts::default();
        let mut filters: BTreeMap<u32, u64> = BTreeMap::new();
        let mut holdings: BTreeMap<u32, u64> = BTreeMap::new();
        let agents = self.agents.iter().enumerate().filter_map(|(at, a)| Some((at as u32, a.as_ref()?)));
        for (at, agent) in agents {
            self.check_agent(at, agent)?;
            if agent.reach != Reach::Lost {
                total.add(&agent.total);
            }
            for (client, held) in &agent.holdings {
                *holdings.entry(*client).or_default() += 1;
                let sum = amounts.entry(*client).or_default();
                sum.add(&held.offered);
                if agent.reach != Reach::Lost {
                    sum.add(&held.used);
                }
            }
            agent
                .layers
                .iter()
                .for_each(|l| l.who.for_each(|client| *filters.entry(client).or_default() += 1));
        }
        self.holds.all.iter().for_each(|hold| amounts.entry(hold.client).or_default().add(&hold.total));
        self.sorter.check(&amounts, &total).map_err(Violation)?;
        self.check_quota()?;
        self.check_demand()?;
        self.check_clients(&holdings, &filters)
    }

    fn check_quota(&self) -> Result<(), Violation> {
        if let Some(role) = &self.overdrawn {
            return Err(Violation(format!("a grant took role {role} over its limit")));
        }
        let ledger = self.ledger_for(self.ledger.quotas());
        if ledger != self.ledger {
            return Err(Violation(format!("the ledger {:?} should be {ledger:?}", self.ledger)));
        }
        Ok(())
    }

    fn check_demand(&self) -> Result<(), Violation> {
        let mut constraints = 0;
        for (client, number) in
            self.clients.iter().zip(0..).filter_map(|(client, at)| Some((client.as_ref()?, at)))
        {
            let wrong =
                |why: &str| Err(Violation(format!("{:?} in {}: {why}", client.framework, client.role)));
            let wants_offers = self.wants_offers(client);
            constraints += client
                .queue
                .entries
                .iter()
                .flat_map(|it| &it.items)
                .map(|it| it.constraints.len() as u64)
                .sum::<u64>();
            let has_queued_gang =
                self.queuing.contains(number) && client.queue.waiting().any(|it| it.is_gang);
            let is_gang = client.wants.as_ref().map(|wants| wants.is_gang).filter(|_| wants_offers);
            if (self.stating.contains(number), self.gangs.contains(number))
                != (is_gang.is_some(), is_gang == Some(true) || has_queued_gang)
            {
                return wrong("is miscounted among those that state demand");
            }
            let Some(wants) = &client.wants else { continue };
            if wants.places.len() as u64 != client.offers
                || wants.places.keys().any(|at| self.offered(*at, number).is_none())
            {
                return wrong("its demand is not counted against its offers");
            }
            let mut covered = vec![0; wants.items.len()];
            let instances = wants.places.values().flat_map(|place| &place.instances);
            instances.for_each(|(item, count)| covered[*item as usize] += count);
            if wants
                .items
                .iter()
                .zip(covered)
                .any(|(item, covered)| item.covered != covered || covered > item.shape.count)
            {
                return wrong("is offered more than it wants, or its offers are miscounted");
            }
            if wants.unmet != wants.items.iter().map(|item| u64::from(item.unmet())).sum() {
                return wrong("its unmet demand is miscounted");
            }
            constraints += wants.items.iter().map(|item| item.constraints.len() as u64).sum::<u64>();
        }
        if constraints != self.matches.users()
            || self.holds.all.iter().any(|hold| self.client(hold.client).tagged(hold.tag).is_none())
        {
            return Err(Violation("a constraint or a hold is kept for nobody".into()));
        }
        Ok(())
    }

    fn check_agent(&self, at: u32, agent: &Agent) -> Result<(), Violation> {
        let wrong = |why: String| Err(Violation(format!("agent {:?}: {why}", agent.id)));
        if self.agent_numbers.get(&agent.id) != Some(&at) {
            return wrong(format!("has not the number {at}"));
        }
        let mut columns = agent.holdings.iter().flat_map(|(_, h)| [&h.offered, &h.used]);
        let held = columns.try_fold(Resources::new(), |sum, more| sum.checked_add(more).ok());
        let left = held.as_ref().and_then(|held| agent.total.checked_sub(held).ok());
        if agent.overcommitted != left.is_none() || agent.free != left.unwrap_or_default() {
            return wrong(format!(
                "{} free, {:?} held of {}",
                agent.free,
                held.map(|h| h.to_string()),
                agent.total
            ));
        }
        if !agent.holdings.is_sorted_by(|a, b| a.0 < b.0) {
            return wrong("holdings are not sorted".into());
        }
        if agent.holdings.iter().any(|(_, h)| h.offered.is_empty() && h.used.is_empty()) {
            return wrong("an empty holding is kept".into());
        }
        if self.open.contains(at) != (agent.reach == Reach::Ready && self.policy.is_enough(&agent.free)) {
            return wrong("open or not is wrong".into());
        }
        if self.dirty.contains(at) && !self.open.contains(at) {
            return wrong("waits to be looked at though nothing can be offered".into());
        }
        let unwatched =
            agent.layers.iter().find(|l| !self.wheel.get(&l.until_ms).is_some_and(|a| a.contains(at)));
        if let Some(layer) = unwatched {
            return wrong(format!("nothing wakes it at {}", layer.until_ms));
        }
        if agent.layers.iter().any(|l| l.who.is_empty() || l.shape.is_empty()) {
            return wrong("an empty layer is kept".into());
        }
        self.check_nobody_waits(at, agent)
    }

    /// An open agent that nobody is to look at is one that nobody would be given anything of.
    fn check_nobody_waits(&self, at: u32, agent: &Agent) -> Result<(), Violation> {
        if self.dirty.contains(at) || !self.open.contains(at) {
            return Ok(());
        }
        if let Some(saving) = agent.saving {
            let wakes = self.wheel.get(&saving.until_ms).is_some_and(|agents| agents.contains(at));
            let why = || Violation(format!("nothing ends the saving on {:?}", agent.id));
            return if wakes { Ok(()) } else { Err(why()) };
        }
        let mut next = self.active.clone();
        if self.answering() == 0 {
            next.add_all(&self.last);
        }
        // What ended before the latest event is told of at the next round.
        if self.wheel.first_key_value().is_some_and(|(until_ms, _)| *until_ms <= self.now_ms) {
            return Ok(());
        }
        let waits = |client: u32| {
            let (framework, role) = (self.client(client).framework, &self.client(client).role);
            Err(Violation(format!("{framework:?} in {role} waits for {:?}", agent.id)))
        };
        next.remove_all(&self.woken);
        if !self.is_plain(agent) {
            let takes = |client: &u32| {
                matches!(
                    self.take(*client, self.spot(at, self.now_ms)),
                    Some(Decision::One(..) | Decision::Queued(..))
                )
            };
            return next.iter().filter(|_| self.holds.all.is_empty()).find(takes).map_or(Ok(()), waits);
        }
        for client in next.iter().filter(|client| !self.must_answer(*client)) {
            let all = agent.free.available_to(&self.client(client).role);
            let offer = if self.is_limited(client) {
                match self.turn_of(client, agent, &all) {
                    Turn::Useless => continue,
                    Turn::Take(part) | Turn::Save(part, _) => part,
                }
            } else {
                self.part_for(client, agent, &all).unwrap_or(all)
            };
            if self.policy.is_enough(&offer) && agent.layers.longest(client, &offer, 0).is_none() {
                return waits(client);
            }
        }
        Ok(())
    }

    fn check_clients(
        &self,
        holdings: &BTreeMap<u32, u64>,
        filters: &BTreeMap<u32, u64>,
    ) -> Result<(), Violation> {
        let (mut active, mut last, mut limited) = (Bits::default(), Bits::default(), Bits::default());
        let mut trials = 0;
        let mut listed = 0;
        for (id, framework) in &self.frameworks {
            if !framework.known && framework.clients.is_empty() {
                return Err(Violation(format!("framework {id:?} is kept for nothing")));
            }
            for (role, at) in &framework.clients {
                listed += 1;
                let client = self.client(*at);
                let wrong = |why: &str| Err(Violation(format!("{id:?} in {role}: {why}")));
                let counted = |counts: &BTreeMap<u32, u64>| counts.get(at).copied().unwrap_or(0);
                if (&client.framework, &client.role) != (id, role) {
                    return wrong("has somebody else's number");
                }
                if client.holdings != counted(holdings) {
                    return wrong("holdings are miscounted");
                }
                let holds = |a: &&Agent| a.holdings.iter().any(|(of, h)| of == at && !h.offered.is_empty());
                if client.offers != self.agents.iter().flatten().filter(holds).count() as u64 {
                    return wrong("offers are miscounted");
                }
                if client.offers == 0 && self.pending.contains(*at) {
                    return wrong("has an offer to answer and holds none");
                }
                if client.filters != counted(filters) {
                    return wrong("filters are miscounted");
                }
                if !client.subscribed && client.holdings == 0 {
                    return wrong("is kept for nothing");
                }
                let is_met = client.wants.as_ref().is_some_and(|wants| wants.unmet == 0);
                let suppressed = client.suppressed_since_ms.is_some() || is_met;
                let is_queuing =
                    client.suppressed_since_ms.is_none() && client.queue.waiting().next().is_some();
                if !(is_queuing || framework.known && framework.connected && client.subscribed && !suppressed)
                {
                    continue;
                }
                match framework.service {
                    Service::Last { .. } => drop(last.insert(*at)),
                    Service::Full => drop(active.insert(*at)),
                    Service::New | Service::Part | Service::Trial { .. } => {
                        active.insert(*at);
                        limited.insert(*at);
                        trials += u64::from(framework.service.is_trial());
                    }
                }
                if client.service != framework.service {
                    return wrong("is served as it was before");
                }
            }
        }
        if listed != self.clients.iter().flatten().count() {
            return Err(Violation("a client is not its framework's".into()));
        }
        let same = |a: &Bits, b: &Bits| a.iter().eq(b.iter());
        if !same(&active, &self.active) || active.len() as u64 != self.active_count {
            return Err(Violation("active clients are miscounted".into()));
        }
        if !same(&last, &self.last) || !same(&limited, &self.limited) || trials != self.trial_count {
            return Err(Violation("clients that are limited or served last are miscounted".into()));
        }
        Ok(())
    }
}
