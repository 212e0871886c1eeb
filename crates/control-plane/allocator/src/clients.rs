//! Frameworks and their clients: who exists, and who wants offers.

use proffer_types::demand::Purpose;
use proffer_types::{FrameworkId, Role};

use crate::filters::Floors;
use crate::{Allocator, Client, Framework, Refused, Service};

impl Allocator {
    pub(crate) fn known(&self, id: FrameworkId) -> Result<&Framework, Refused> {
        self.frameworks.get(&id).filter(|f| f.known).ok_or(Refused::UnknownFramework(id))
    }

    pub(crate) fn set_roles(
        &mut self,
        id: FrameworkId,
        roles: &[Role],
        suppressed: &[Role],
    ) -> Result<(), Refused> {
        if let Some(role) = suppressed.iter().find(|role| !roles.contains(role)) {
            return Err(Refused::UnknownRole { framework: id, role: role.clone() });
        }
        self.frameworks.entry(id).or_default().known = true;
        for role in roles {
            let at = self.client_number(id, role);
            let now_ms = self.now_ms;
            let client = self.client_mut(at);
            client.subscribed = true;
            client.suppressed_since_ms =
                suppressed.contains(role).then(|| client.suppressed_since_ms.unwrap_or(now_ms));
            self.refresh_active(at);
        }
        let left: Vec<u32> = self.frameworks[&id]
            .clients
            .iter()
            .filter(|(role, _)| !roles.contains(role))
            .map(|(_, at)| *at)
            .collect();
        left.into_iter().for_each(|at| self.unsubscribe(at));
        Ok(())
    }

    pub(crate) fn set_connected(&mut self, id: FrameworkId, connected: bool) -> Result<(), Refused> {
        self.known(id)?;
        let framework = self.frameworks.get_mut(&id).expect("it is known");
        framework.connected = connected;
        let clients: Vec<u32> = framework.clients.values().copied().collect();
        for at in clients {
            if !connected {
                self.forget_queue(at);
                self.forget_demand(at);
                self.forget_refusals(at);
            }
            self.refresh_active(at);
        }
        Ok(())
    }

    pub(crate) fn remove_framework(&mut self, id: FrameworkId) -> Result<(), Refused> {
        self.known(id)?;
        let framework = self.frameworks.get_mut(&id).expect("it is known");
        (framework.known, framework.connected, framework.service) = (false, false, Service::Full);
        let clients: Vec<u32> = framework.clients.values().copied().collect();
        if clients.is_empty() {
            self.frameworks.remove(&id);
        }
        clients.into_iter().for_each(|at| self.unsubscribe(at));
        Ok(())
    }

    pub(crate) fn change_service(&mut self, id: FrameworkId, service: Service) -> Result<(), Refused> {
        self.known(id)?;
        let framework = self.frameworks.get_mut(&id).expect("it is known");
        framework.service = service;
        let clients: Vec<u32> = framework.clients.values().copied().collect();
        clients.into_iter().for_each(|at| self.refresh_active(at));
        Ok(())
    }

    pub(crate) fn suppress(&mut self, id: FrameworkId, roles: &[Role]) -> Result<(), Refused> {
        let now_ms = self.now_ms;
        for at in self.subscribed(id, roles)? {
            self.client_mut(at).suppressed_since_ms.get_or_insert(now_ms);
            self.refresh_active(at);
        }
        Ok(())
    }

    pub(crate) fn revive(&mut self, id: FrameworkId, roles: &[Role]) -> Result<(), Refused> {
        for at in self.subscribed(id, roles)? {
            self.client_mut(at).suppressed_since_ms = None;
            self.forget_refusals(at);
            if !std::mem::take(&mut self.client_mut(at).queue.filters).is_empty() {
                self.reconsider();
            }
            self.refresh_active(at);
        }
        Ok(())
    }

    /// The clients of a framework in `roles`, all of which must be its own; in all its roles if there are none.
    pub(crate) fn subscribed(&self, id: FrameworkId, roles: &[Role]) -> Result<Vec<u32>, Refused> {
        let clients = &self.known(id)?.clients;
        if roles.is_empty() {
            return Ok(clients.values().copied().filter(|at| self.client(*at).subscribed).collect());
        }
        let own = |role: &Role| {
            let at = clients.get(role).copied().filter(|at| self.client(*at).subscribed);
            at.ok_or_else(|| Refused::UnknownRole { framework: id, role: role.clone() })
        };
        roles.iter().map(own).collect()
    }

    /// The number of a client, which is made if it is new.
    pub(crate) fn client_number(&mut self, framework: FrameworkId, role: &Role) -> u32 {
        if let Some(at) = self.frameworks.get(&framework).and_then(|f| f.clients.get(role)) {
            return *at;
        }
        let client = Some(Client {
            framework,
            role: role.clone(),
            subscribed: false,
            suppressed_since_ms: None,
            service: Service::Full,
            holdings: 0,
            offers: 0,
            filters: 0,
            floors: Floors::default(),
            grants: 0,
            last_grant_ms: None,
            last_grant: self.grants,
            account: None,
            tenant: None,
            wants: None,
            queue: Box::default(),
        });
        let at = match self.clients_vacant.pop() {
            Some(at) => {
                self.clients[at as usize] = client;
                at
            }
            None => {
                self.clients.push(client);
                self.clients.len() as u32 - 1
            }
        };
        self.frameworks.entry(framework).or_default().clients.insert(role.clone(), at);
        self.sorter.add_client(at, role, framework);
        self.enroll(at);
        at
    }

    fn unsubscribe(&mut self, at: u32) {
        let client = self.client_mut(at);
        client.subscribed = false;
        client.suppressed_since_ms = None;
        self.forget_demand(at);
        self.forget_queue(at);
        self.refresh_active(at);
        self.forget_refusals(at);
        self.drop_if_done(at);
    }

    /// Forgets a client that is in no role and holds nothing.
    pub(crate) fn drop_if_done(&mut self, at: u32) {
        let client = self.client(at);
        if client.subscribed || client.holdings > 0 {
            return;
        }
        let client = self.clients[at as usize].take().expect("its number is known");
        self.clients_vacant.push(at);
        self.sorter.remove_client(at);
        for account in self.ledger.chain(client.account).chain(self.ledger.chain(client.tenant)) {
            self.members[account as usize].remove(at);
        }
        let framework = self.frameworks.get_mut(&client.framework).expect("its clients are known");
        framework.clients.remove(&client.role);
        if !framework.known && framework.clients.is_empty() {
            self.frameworks.remove(&client.framework);
        }
    }

    /// Whether it wants ordinary offers.
    pub(crate) fn wants_offers(&self, client: &Client) -> bool {
        let connected = self.frameworks.get(&client.framework).is_some_and(|f| f.known && f.connected);
        let is_met = client.wants.as_ref().is_some_and(|wants| wants.unmet == 0);
        connected && client.subscribed && client.suppressed_since_ms.is_none() && !is_met
    }

    /// Takes note of whether a client wants offers, and of how it is served.
    pub(crate) fn refresh_active(&mut self, at: u32) {
        let wants = self.wants_offers(self.client(at));
        let is_gang = self.client(at).wants.as_ref().map(|wants| wants.is_gang);
        self.stating.set(at, wants && is_gang.is_some());
        let wants = self.refresh_queue(at, wants && is_gang == Some(true)) || wants;
        let service = self.frameworks[&self.client(at).framework].service;
        let is_last = matches!(service, Service::Last { .. });
        let (active, last) = (wants && !is_last, wants && is_last);
        let old = std::mem::replace(&mut self.client_mut(at).service, service);
        let was_active = self.active.contains(at);
        if (was_active, self.last.contains(at)) == (active, last) && (old == service || !wants) {
            return;
        }
        let answered = self.answering() > 0;
        self.trial_count += u64::from(active && service.is_trial());
        self.trial_count -= u64::from(was_active && old.is_trial());
        self.active_count += u64::from(active);
        self.active_count -= u64::from(was_active);
        self.active.set(at, active);
        self.last.set(at, last);
        self.limited.set(at, active && service != Service::Full);
        if active != was_active {
            self.sorter.set_active(at, active);
        }
        let answers = self.answering() > 0;
        // Demand is met and grows again all the time. That concerns other clients only if some get parts.
        if is_gang.is_some() && self.limited.is_empty() && self.last.is_empty() {
            self.wake(at);
        } else if active || answers != answered || !answers {
            self.demand += 1;
            self.dirty.add_all(&self.open);
        } else {
            self.parts_changed();
        }
    }

    /// Ends the holds that a client no longer needs. Returns whether its queue wants offers.
    fn refresh_queue(&mut self, at: u32, has_gang: bool) -> bool {
        let client = self.clients[at as usize].as_ref().expect("its number is known");
        let (queue, is_open) = (&client.queue, client.suppressed_since_ms.is_none());
        let (was_queuing, is_queuing) =
            (self.queuing.contains(at), is_open && queue.waiting().next().is_some());
        self.queuing.set(at, is_queuing);
        self.gangs.set(at, has_gang || (is_open && queue.waiting().any(|it| it.is_gang)));
        self.replacing.set(at, is_open && queue.is_trusted && queue.purpose() == Purpose::Replacement);
        let is_needed = |tag| {
            is_open
                && client.tagged(tag).is_some()
                && !matches!(self.frameworks[&client.framework].service, Service::Last { .. })
        };
        let held = self.holds.all.iter().filter(|it| it.client == at).map(|it| it.tag);
        let expired = self.holds.expired.range((at, 0)..=(at, u64::MAX)).map(|((_, tag), _)| *tag);
        let ended = Vec::from_iter(held.chain(expired).filter(|tag| !is_needed(*tag)));
        ended.iter().for_each(|tag| _ = self.holds.expired.remove(&(at, *tag)));
        self.end_holds(|it| it.client == at && ended.contains(&it.tag));
        if is_queuing && !was_queuing {
            self.client_mut(at).queue.served_ms = self.now_ms;
            self.reconsider();
        }
        is_queuing
    }

    /// How much a part is depends on how many agents there are and how many want offers.
    pub(crate) fn parts_changed(&mut self) {
        // Without clients, registering agents would otherwise take quadratic time.
        if !self.limited.is_empty() || (self.answering() == 0 && !self.last.is_empty()) {
            self.dirty.add_all(&self.open);
        }
    }

    /// Ends everything that holds offers back from a client. O(agents) if there is anything.
    pub(crate) fn forget_refusals(&mut self, at: u32) {
        self.demand += 1;
        let client = self.client_mut(at);
        client.floors.clear();
        let mut left = std::mem::take(&mut client.filters);
        for (number, agent) in self.agents.iter_mut().enumerate() {
            if left == 0 {
                return;
            }
            let Some(agent) = agent else { continue };
            let forgotten = agent.layers.forget(at);
            left -= forgotten;
            if forgotten > 0 && self.open.contains(number as u32) {
                self.dirty.insert(number as u32);
            }
        }
    }
}
