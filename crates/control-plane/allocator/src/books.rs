//! Keeping the books: what each event changes.

use proffer_types::resources::Attribution;
use proffer_types::{AgentId, ResourceError, Resources};

use crate::filters::refusal_ends_ms;
use crate::matches::Facts;
use crate::{Agent, Allocator, Event, Grant, Holding, Reach, Refused};

/// Which of a client's two columns on an agent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Column {
    Offered,
    Used,
}

impl Allocator {
    /// Takes note of an event. `now_ms` is cluster time; an earlier one than before counts as the latest.
    /// An event that contradicts earlier ones is refused and changes nothing.
    pub fn apply(&mut self, now_ms: u64, event: &Event) -> Result<(), Refused> {
        self.pass_time(now_ms);
        self.take_event(event)?;
        self.stuck.clear();
        self.holds.is_stale = true;
        Ok(())
    }

    fn take_event(&mut self, event: &Event) -> Result<(), Refused> {
        match event {
            Event::Returned(grant)
            | Event::Rescinded(grant)
            | Event::Expired(grant)
            | Event::Declined { grant, .. }
                if grant.allotment.is_some() =>
            {
                self.end_queued_offer(grant, event)
            }
            Event::QueueStated { framework, role, entries, is_trusted } => {
                self.state_queue(*framework, role, entries, *is_trusted)
            }
            Event::Vacated(grant) => self.agent_number(grant.agent).map(|at| self.vacate(at, grant)),
            Event::AgentAdded { agent, total } => self.add_agent(*agent, total),
            Event::AgentChanged { agent, total } => self.change_agent(*agent, total),
            Event::AgentPaused { agent } => self.set_reach(*agent, Reach::Paused),
            Event::AgentLost { agent } => self.set_reach(*agent, Reach::Lost),
            Event::AgentResumed { agent } => self.set_reach(*agent, Reach::Ready),
            Event::AgentRemoved { agent } => self.remove_agent(*agent),
            Event::FrameworkAdded { framework, roles, suppressed } => {
                if self.frameworks.get(framework).is_some_and(|f| f.known) {
                    return Err(Refused::FrameworkKnown(*framework));
                }
                self.set_roles(*framework, roles, suppressed)
            }
            Event::FrameworkChanged { framework, roles, suppressed } => {
                self.known(*framework)?;
                self.set_roles(*framework, roles, suppressed)
            }
            Event::FrameworkActivated { framework } => self.set_connected(*framework, true),
            Event::FrameworkDeactivated { framework } => self.set_connected(*framework, false),
            Event::FrameworkRemoved { framework } => self.remove_framework(*framework),
            Event::ServiceChanged { framework, service } => self.change_service(*framework, *service),
            Event::Suppressed { framework, roles } => self.suppress(*framework, roles),
            Event::Revived { framework, roles } => self.revive(*framework, roles),
            Event::Launched(grant) => self.launch(grant),
            Event::Used(grant) => self.use_free(grant),
            Event::Returned(grant) => self.release(Column::Used, grant).map(drop),
            Event::Rescinded(grant) => self.release(Column::Offered, grant).map(drop),
            Event::Declined { grant, filter_ms } => {
                self.refuse(grant, *filter_ms)?;
                self.note_answer(grant);
                Ok(())
            }
            Event::Expired(grant) => self.refuse(grant, 0),
            Event::WeightSet { role, weight_milli } => {
                if *weight_milli == 0 {
                    return Err(Refused::ZeroWeight(role.clone()));
                }
                self.sorter.set_weight(role, *weight_milli);
                Ok(())
            }
            Event::QuotasSet(quotas) => {
                self.set_quotas(quotas);
                Ok(())
            }
            Event::AgentDescribed { agent, hostname, attributes } => self
                .describe_agent(*agent, Facts { hostname: hostname.clone(), attributes: attributes.clone() }),
            Event::DemandStated { framework, role, demand } => {
                self.state_demand(*framework, role, demand.as_ref())
            }
            Event::Earmarked { agent, role, amount, until_ms } => {
                self.agent_number(*agent).map(|at| self.set_earmark(at, role, amount, *until_ms))
            }
        }
    }

    // Agents.

    fn add_agent(&mut self, id: AgentId, total: &Resources) -> Result<(), Refused> {
        if self.agent_numbers.contains_key(&id) {
            return Err(Refused::AgentKnown(id));
        }
        let agent = Some(Agent {
            id,
            total: total.clone(),
            free: total.clone(),
            overcommitted: false,
            reach: Reach::Ready,
            holdings: Vec::new(),
            layers: Default::default(),
            saving: None,
            facts: Box::default(),
            earmarks: Vec::new(),
            vacancies: Vec::new(),
            idle: Default::default(),
        });
        let at = match self.agents_vacant.pop() {
            Some(at) => {
                self.agents[at as usize] = agent;
                at
            }
            None => {
                self.agents.push(agent);
                self.agents.len() as u32 - 1
            }
        };
        self.agent_numbers.insert(id, at);
        self.matches.describe(at, &Facts::default());
        self.replace_total(at, &Resources::new(), total);
        self.look_again(at);
        self.parts_changed();
        Ok(())
    }

    fn change_agent(&mut self, id: AgentId, total: &Resources) -> Result<(), Refused> {
        let at = self.agent_number(id)?;
        let agent = self.agent_mut(at);
        let counted = agent.reach != Reach::Lost;
        let old = std::mem::replace(&mut agent.total, total.clone());
        if old == *total {
            return Ok(());
        }
        if counted {
            self.replace_total(at, &old, total);
        }
        self.lift_filters(at, total, |attribution| {
            attribution.role().is_some() && !old.contains(&total.filter(|given| given == attribution))
        });
        self.refit(at);
        Ok(())
    }

    fn describe_agent(&mut self, id: AgentId, facts: Facts) -> Result<(), Refused> {
        let at = self.agent_number(id)?;
        if *self.agent(at).facts != facts {
            self.matches.describe(at, &facts);
            *self.agent_mut(at).facts = facts;
            self.demand += 1;
            self.look_again(at);
        }
        Ok(())
    }

    fn set_reach(&mut self, id: AgentId, reach: Reach) -> Result<(), Refused> {
        let at = self.agent_number(id)?;
        let agent = self.agent_mut(at);
        let (was_lost, is_lost) =
            (std::mem::replace(&mut agent.reach, reach) == Reach::Lost, reach == Reach::Lost);
        if was_lost != is_lost {
            let (total, holdings) = (agent.total.clone(), agent.holdings.clone());
            if is_lost {
                self.replace_total(at, &total, &Resources::new());
                holdings.iter().for_each(|(client, held)| self.discharge(*client, &held.used));
            } else {
                self.replace_total(at, &Resources::new(), &total);
                holdings.iter().for_each(|(client, held)| self.charge(*client, &held.used, false));
            }
        }
        self.look_again(at);
        Ok(())
    }

    fn remove_agent(&mut self, id: AgentId) -> Result<(), Refused> {
        // That takes its total and its tasks out of all sums.
        self.set_reach(id, Reach::Lost)?;
        let at = self.agent_number(id)?;
        self.end_vacancies(at, u64::MAX);
        self.holds.all.iter_mut().for_each(|hold| drop(hold.places.remove(&at)));
        let layers = std::mem::take(&mut self.agent_mut(at).layers);
        for layer in layers.iter() {
            layer.who.for_each(|client| self.client_mut(client).filters -= 1);
        }
        for (client, held) in std::mem::take(&mut self.agent_mut(at).holdings) {
            for (allotment, _) in self.client(client).queue.offers.get(&at).cloned().unwrap_or_default() {
                self.end_allotment(client, at, &allotment, false);
            }
            if !held.offered.is_empty() {
                self.count_offer_out(client);
                self.discharge(client, &held.offered);
                self.offers_shrank(client, at, None);
            }
            self.client_mut(client).holdings -= 1;
            self.drop_if_done(client);
        }
        self.agents[at as usize] = None;
        self.agent_numbers.remove(&id);
        self.agents_vacant.push(at);
        self.parts_changed();
        Ok(())
    }

    fn agent_number(&self, id: AgentId) -> Result<u32, Refused> {
        self.agent_numbers.get(&id).copied().ok_or(Refused::UnknownAgent(id))
    }

    /// Computes what is free from what there is and what is held.
    fn refit(&mut self, at: u32) {
        let agent = self.agent_mut(at);
        let mut left = Some(agent.total.clone());
        for (_, held) in &agent.holdings {
            left = left.and_then(|left| left.checked_sub(&held.offered).ok()?.checked_sub(&held.used).ok());
        }
        agent.overcommitted = left.is_none();
        agent.free = left.unwrap_or_default();
        self.look_again(at);
    }

    /// What is free on an agent, or whether it may be offered, has changed.
    pub(crate) fn look_again(&mut self, at: u32) {
        self.count_idle(at);
        let agent = self.agent(at);
        let open = agent.reach == Reach::Ready && self.policy.is_enough(&agent.free);
        self.open.set(at, open);
        self.dirty.set(at, open);
    }

    /// Lets the parts of `resources` that `which` selects pass all filters on an agent: a framework that declined them
    /// earlier may be waiting for them now.
    fn lift_filters(&mut self, at: u32, resources: &Resources, which: impl Fn(&Attribution) -> bool) {
        let agent = self.agents[at as usize].as_mut().expect("its number is known");
        let attributions = resources.entries().iter().map(|entry| &entry.attribution);
        for attribution in attributions.filter(|attribution| which(attribution)) {
            self.demand += 1;
            agent.layers.lift(attribution, |client| {
                self.clients[client as usize].as_mut().expect("layers are of live clients").filters -= 1;
            });
        }
    }

    // Who holds what.

    /// From free to offered.
    pub(crate) fn give(&mut self, at: u32, client: u32, resources: &Resources, is_queued: bool) {
        let first = !is_queued && self.offered(at, client).is_none();
        self.add_to(at, client, if is_queued { Column::Used } else { Column::Offered }, resources)
            .expect("what is free adds up with what is held");
        self.charge_grant(client, resources);
        if !is_queued {
            self.pending.insert(client);
        }
        self.grants += 1;
        let (grants, now_ms) = (self.grants, self.now_ms);
        let client = self.client_mut(client);
        client.offers += u64::from(first);
        client.grants += 1;
        (client.last_grant, client.last_grant_ms) = (grants, Some(now_ms));
    }

    fn use_free(&mut self, grant: &Grant) -> Result<(), Refused> {
        let at = self.agent_number(grant.agent)?;
        if grant.resources.is_empty() {
            return Ok(());
        }
        let client = self.client_number(grant.framework, &grant.role);
        if let Err(source) = self.add_to(at, client, Column::Used, &grant.resources) {
            self.drop_if_done(client);
            return Err(Refused::Sum { agent: grant.agent, source });
        }
        if self.agent(at).reach != Reach::Lost {
            self.charge(client, &grant.resources, true);
        }
        match self.agent_mut(at).free.sub(&grant.resources) {
            Ok(()) => self.look_again(at),
            Err(_) => self.refit(at),
        }
        Ok(())
    }

    fn launch(&mut self, grant: &Grant) -> Result<(), Refused> {
        let Some((at, client)) = self.take_from(Column::Offered, grant)? else { return Ok(()) };
        self.add_to(at, client, Column::Used, &grant.resources)
            .expect("what was held adds up with what is held");
        if self.offered(at, client).is_none() {
            self.count_offer_out(client);
        }
        self.offers_shrank(client, at, Some(&grant.resources));
        self.use_earmarks(at, &grant.role, &grant.resources);
        self.fill_vacancies(at, grant);
        self.settle_holding(at, client);
        if self.agent(at).reach == Reach::Lost {
            self.discharge(client, &grant.resources);
        }
        self.client_mut(client).floors.clear();
        self.note_answer(grant);
        Ok(())
    }

    /// From offered or used to free; `None` if it is nothing, else the agent and the client, if it is still there.
    fn release(&mut self, column: Column, grant: &Grant) -> Result<Option<(u32, u32)>, Refused> {
        let Some((at, client)) = self.take_from(column, grant)? else { return Ok(None) };
        if column == Column::Offered {
            if self.offered(at, client).is_none() {
                self.count_offer_out(client);
            }
            self.offers_shrank(client, at, None);
        }
        self.settle_holding(at, client);
        self.holds.on_freed(at, &grant.resources);
        if column == Column::Used {
            self.lift_filters(at, &grant.resources, Attribution::is_volume);
        }
        if column == Column::Offered || self.agent(at).reach != Reach::Lost {
            self.discharge(client, &grant.resources);
        }
        let agent = self.agent_mut(at);
        if agent.overcommitted {
            self.refit(at);
        } else {
            agent.free.add(&grant.resources).expect("what was part of the total adds up");
            self.look_again(at);
        }
        self.drop_if_done(client);
        Ok(Some((at, client)))
    }

    fn end_queued_offer(&mut self, grant: &Grant, event: &Event) -> Result<(), Refused> {
        let held =
            self.release(Column::Used, grant)?.filter(|(_, client)| self.clients[*client as usize].is_some());
        let Some(((at, client), allotment)) = held.zip(grant.allotment.as_deref()) else { return Ok(()) };
        self.end_allotment(client, at, allotment, matches!(event, Event::Returned(_)));
        match event {
            Event::Returned(_) => self.use_earmarks(at, &grant.role, &grant.resources),
            Event::Declined { filter_ms, .. } => self.filter_allotment(client, at, grant, *filter_ms),
            Event::Expired(_) => self.filter_allotment(client, at, grant, 0),
            _ => {}
        }
        Ok(())
    }

    fn refuse(&mut self, grant: &Grant, filter_ms: u64) -> Result<(), Refused> {
        let Some((at, number)) = self.release(Column::Offered, grant)? else { return Ok(()) };
        self.refusals += 1;
        let connected = self.frameworks.get(&grant.framework).is_some_and(|f| f.known && f.connected);
        let Some(client) = self.clients[number as usize].as_mut().filter(|c| c.subscribed && connected)
        else {
            // Filters of who is gone or disconnected are forgotten.
            return Ok(());
        };
        let floor_ms = client.floors.refuse(&self.policy, self.now_ms, &grant.resources);
        let until_ms = refusal_ends_ms(self.now_ms, filter_ms.max(floor_ms));
        let agent = self.agents[at as usize].as_mut().expect("its number is known");
        let clients = &mut self.clients;
        let changed = |client: u32, by: i64| {
            let client = clients[client as usize].as_mut().expect("layers are of live clients");
            client.filters = client.filters.checked_add_signed(by).expect("filters are counted");
        };
        let new = agent.layers.refuse(number, &grant.resources, until_ms, self.policy.layers_max, changed);
        if let Some(until_ms) = new {
            self.wheel.entry(until_ms).or_default().insert(at);
        }
        Ok(())
    }

    /// What a client is offered of an agent, if anything.
    pub(crate) fn offered(&self, at: u32, client: u32) -> Option<&Resources> {
        let holdings = &self.agent(at).holdings;
        let found = holdings.binary_search_by_key(&client, |h| h.0).ok()?;
        Some(&holdings[found].1.offered).filter(|offered| !offered.is_empty())
    }

    /// A client holds no offer of some agent any more.
    fn count_offer_out(&mut self, client: u32) {
        let offers = &mut self.client_mut(client).offers;
        *offers -= 1;
        if *offers == 0 && self.pending.remove(client) {
            self.demand += 1;
        }
        if self.limited.contains(client) {
            self.dirty.add_all(&self.open);
        }
    }

    /// A client used an offer or declined it: it wants others if there are any.
    fn note_answer(&mut self, grant: &Grant) {
        let client = self.frameworks.get(&grant.framework).and_then(|f| f.clients.get(&grant.role));
        if let Some(client) = client
            && self.pending.remove(*client)
        {
            self.demand += 1;
        }
    }

    /// Adds to a column of the holding, which is made if there is none; on error nothing has changed.
    fn add_to(
        &mut self,
        at: u32,
        client: u32,
        column: Column,
        more: &Resources,
    ) -> Result<(), ResourceError> {
        let holdings = &mut self.agent_mut(at).holdings;
        match holdings.binary_search_by_key(&client, |h| h.0) {
            Ok(found) => holdings[found].1.column(column).add(more),
            Err(place) => {
                let mut holding = Holding::default();
                *holding.column(column) = more.clone();
                if holdings.capacity() == 0 {
                    // Instead of room for four, which most agents never use.
                    holdings.reserve_exact(1);
                }
                holdings.insert(place, (client, holding));
                self.client_mut(client).holdings += 1;
                Ok(())
            }
        }
    }

    /// Takes out of a column of the holding; `None` if it is nothing. On error nothing has changed.
    fn take_from(&mut self, column: Column, grant: &Grant) -> Result<Option<(u32, u32)>, Refused> {
        let at = self.agent_number(grant.agent)?;
        if grant.resources.is_empty() {
            return Ok(None);
        }
        let not_held = |source| Refused::NotHeld {
            what: if column == Column::Offered { "offered" } else { "used" },
            framework: grant.framework,
            role: grant.role.clone(),
            agent: grant.agent,
            source,
        };
        let client = self.frameworks.get(&grant.framework).and_then(|f| f.clients.get(&grant.role)).copied();
        let holdings = &mut self.agents[at as usize].as_mut().expect("its number is known").holdings;
        let found = client.and_then(|c| Some((c, holdings.binary_search_by_key(&c, |h| h.0).ok()?)));
        let Some((client, found)) = found else {
            let none =
                Resources::new().sub(&grant.resources).expect_err("nothing does not contain something");
            return Err(not_held(none));
        };
        holdings[found].1.column(column).sub(&grant.resources).map_err(not_held)?;
        Ok(Some((at, client)))
    }

    /// Removes a holding in which nothing is left.
    fn settle_holding(&mut self, at: u32, client: u32) {
        let holdings = &mut self.agent_mut(at).holdings;
        let found = holdings.binary_search_by_key(&client, |h| h.0).expect("it was just changed");
        if holdings[found].1.offered.is_empty() && holdings[found].1.used.is_empty() {
            holdings.remove(found);
            self.client_mut(client).holdings -= 1;
        }
    }
}

impl Holding {
    fn column(&mut self, column: Column) -> &mut Resources {
        match column {
            Column::Offered => &mut self.offered,
            Column::Used => &mut self.used,
        }
    }
}
