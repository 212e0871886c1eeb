//! Earmarks: resources of one agent that are kept for a role, because tasks were preempted to free them.

use proffer_types::{AgentId, Quantities, Resources, Role};

use crate::{Agent, Allocator};

#[derive(Clone, Debug)]
pub(crate) struct Earmark {
    pub(crate) role: Role,
    /// Unreserved scalars that the role has yet to launch here.
    pub(crate) amount: Quantities,
    pub(crate) until_ms: u64,
}

impl Allocator {
    /// What is left of the earmarks on an agent.
    pub fn earmarks(&self, agent: AgentId) -> Vec<(Role, Quantities)> {
        let marks = self.agent_numbers.get(&agent).into_iter().flat_map(|at| &self.agent(*at).earmarks);
        let live = marks.filter(|mark| self.now_ms < mark.until_ms);
        live.map(|mark| (mark.role.clone(), mark.amount.clone())).collect()
    }

    pub(crate) fn set_earmark(&mut self, at: u32, role: &Role, amount: &Quantities, until_ms: u64) {
        let (amount, now_ms) = (amount.only_scalars(), self.now_ms);
        let agent = self.agents[at as usize].as_mut().expect("its number is known");
        let old =
            agent.earmarks.iter().position(|mark| mark.role == *role).map(|old| agent.earmarks.remove(old));
        if !amount.is_empty() && now_ms < until_ms {
            // The role may have declined these resources before it knew that more would follow.
            if !old.is_some_and(|old| now_ms < old.until_ms && old.amount.contains(&amount)) {
                for (client, number) in self.clients.iter_mut().zip(0..) {
                    let Some(client) = client.as_mut().filter(|client| client.role.is_within(role)) else {
                        continue;
                    };
                    client.filters -= agent.layers.forget(number);
                }
            }
            agent.earmarks.push(Earmark { role: role.clone(), amount, until_ms });
            agent.saving = None;
            self.earmarked.insert(at);
            self.wheel.entry(until_ms).or_default().insert(at);
        }
        self.demand += 1;
        self.look_again(at);
    }

    /// Takes what a role has launched out of its earmarks.
    pub(crate) fn use_earmarks(&mut self, at: u32, role: &Role, launched: &Resources) {
        let marks = &mut self.agent_mut(at).earmarks;
        let Some(launched) = launched.unreserved_part().filter(|_| !marks.is_empty()) else { return };
        for mark in marks.iter_mut().filter(|mark| role.is_within(&mark.role)) {
            mark.amount = mark.amount.without(launched);
        }
        marks.retain(|mark| !mark.amount.is_empty());
        self.look_again(at);
    }

    /// The live earmarks of an agent, each with the part of it that is not on offer to its role.
    pub(crate) fn kept<'a>(
        &'a self,
        agent: &'a Agent,
        now_ms: u64,
    ) -> impl Iterator<Item = (&'a Role, Quantities)> {
        agent.earmarks.iter().filter(move |mark| now_ms < mark.until_ms).map(move |mark| {
            let own =
                agent.holdings.iter().filter(|(client, _)| self.client(*client).role.is_within(&mark.role));
            let offered = own.filter_map(|(_, held)| held.offered.unreserved_part());
            (&mark.role, offered.fold(mark.amount.clone(), |left, offered| left.without(offered)))
        })
    }
}
