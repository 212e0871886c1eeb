//! Finds resources for clients whose room or demand has grown.
//!
//! Such a client may want agents on which nothing has changed. Marking all of them dirty would make each freed resource
//! cost a visit of every agent. A sweep instead visits open agents only until no woken client can take more.
//! If only the headroom has changed, it visits just the agents that were decided while the headroom was tight.

use proffer_types::{AgentId, Resources};

use crate::Allocator;
use crate::round::shuffled;

impl Allocator {
    pub(crate) fn wake(&mut self, client: u32) {
        if self.active.contains(client) || self.last.contains(client) {
            self.woken.insert(client);
            self.is_sweep_stale = true;
            self.demand += 1;
        }
    }

    pub(crate) fn restart_sweep(&mut self) {
        if std::mem::take(&mut self.is_sweep_stale) {
            self.sweep.copy_from(&self.open);
        }
        if std::mem::take(&mut self.is_withheld_due) {
            self.sweep.add_all(&self.withheld);
        }
    }

    /// The next agent to visit for the woken clients; `None` when none is woken any more.
    pub(crate) fn next_in_sweep(&mut self, seed: u64) -> Option<u32> {
        self.restart_sweep();
        let mut is_cut_short = false;
        while let Some(client) = self.first_woken().filter(|client| !self.may_take_more(*client)) {
            self.woken.remove(client);
            is_cut_short = true;
        }
        if is_cut_short && self.ledger.is_headroom_tight(&self.largest) {
            self.withheld.add_all(&self.sweep);
        }
        if self.woken.is_empty() {
            self.sweep.clear();
            return None;
        }
        while let Some(at) = self.sweep.first_from(shuffled(seed, AgentId(0))) {
            self.sweep.remove(at);
            if self.open.contains(at) {
                return Some(at);
            }
        }
        self.woken.clear();
        None
    }

    fn first_woken(&self) -> Option<u32> {
        self.woken.iter().next()
    }

    /// Whether a client could take something of an agent that is free and unreserved. If it only lacks room, the agents
    /// on which it needs less room become dirty.
    fn may_take_more(&mut self, number: u32) -> bool {
        let is_served = self.active.contains(number) || (self.last.contains(number) && self.answering() == 0);
        if !is_served
            || self.must_answer(number)
            || (self.stuck.contains(&(number, 0)) && !self.queuing.contains(number))
        {
            return false;
        }
        let client = self.clients[number as usize].as_ref().expect("it wants offers");
        let room = self.ledger.room(client.account);
        let fits = |resources: &Resources| self.ledger.exceeding(&room, resources).is_none();
        let mut items =
            client.wants.as_deref().into_iter().chain(client.queue.waiting()).flat_map(|wants| &wants.items);
        if self.ledger.lacking(&room, &Resources::new()).is_none()
            && (client.wants.is_none() || items.any(|item| item.unmet() > 0 && fits(&item.shape.resources)))
        {
            return true;
        }
        self.earmarked
            .retain(|at| self.agents[*at as usize].as_ref().is_some_and(|agent| !agent.earmarks.is_empty()));
        let lineage = (!self.owners.is_empty()).then(|| client.role.lineage()).into_iter().flatten();
        let reserved = lineage.filter_map(|role| self.owners.get(&role)).flatten();
        for at in reserved.chain(&self.earmarked).filter(|at| self.open.contains(**at)) {
            self.dirty.insert(*at);
        }
        false
    }
}
