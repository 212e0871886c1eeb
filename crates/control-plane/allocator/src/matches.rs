//! Which agents meet which constraint. A round only tests bits: each distinct constraint is evaluated when it is first
//! stated, and when an agent's description changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_types::AttributeValue;
use proffer_types::constraint::Constraint;

use crate::bits::Bits;

/// What constraints are tested against.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Facts {
    pub(crate) hostname: String,
    /// Shared with the allocator of revocable resources.
    pub(crate) attributes: Arc<BTreeMap<String, AttributeValue>>,
}

impl Facts {
    pub(crate) fn meet(&self, constraint: &Constraint) -> bool {
        constraint.allows(&self.hostname, &self.attributes)
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Matches {
    /// The number of each constraint, and how often shapes have it.
    numbers: BTreeMap<Constraint, (u32, u64)>,
    agents: Vec<Bits>,
    vacant: Vec<u32>,
    /// For each client, a constraint that all its shapes have. It rules out most agents without a look at the shapes.
    required: Vec<Option<u32>>,
}

impl Matches {
    /// The number of a constraint, which is kept until [`Self::release`]. O(agents) if it is new.
    pub(crate) fn acquire<'a>(
        &mut self,
        constraint: &Constraint,
        agents: impl Iterator<Item = (u32, &'a Facts)>,
    ) -> u32 {
        if let Some((number, users)) = self.numbers.get_mut(constraint) {
            *users += 1;
            return *number;
        }
        let number = self.vacant.pop().unwrap_or_else(|| {
            self.agents.push(Bits::default());
            self.agents.len() as u32 - 1
        });
        agents.for_each(|(at, facts)| self.agents[number as usize].set(at, facts.meet(constraint)));
        self.numbers.insert(constraint.clone(), (number, 1));
        number
    }

    pub(crate) fn release(&mut self, constraint: &Constraint) {
        let (number, users) = self.numbers.get_mut(constraint).expect("it was acquired");
        *users -= 1;
        if *users == 0 {
            self.vacant.push(*number);
            self.numbers.remove(constraint);
        }
    }

    pub(crate) fn describe(&mut self, agent: u32, facts: &Facts) {
        for (constraint, (number, _)) in &self.numbers {
            self.agents[*number as usize].set(agent, facts.meet(constraint));
        }
    }

    pub(crate) fn allows(&self, number: u32, agent: u32) -> bool {
        self.agents[number as usize].contains(agent)
    }

    /// Notes the constraints that all shapes of a client have, and keeps the one that the fewest agents meet.
    pub(crate) fn require(&mut self, client: u32, common: impl Iterator<Item = u32>) {
        self.required.resize(self.required.len().max(client as usize + 1), None);
        self.required[client as usize] = common.min_by_key(|number| self.agents[*number as usize].len());
    }

    /// False only if no shape of the client accepts the agent.
    pub(crate) fn may_allow(&self, client: u32, agent: u32) -> bool {
        self.required.get(client as usize).copied().flatten().is_none_or(|number| self.allows(number, agent))
    }

    /// How often shapes have a constraint, in all.
    pub(crate) fn users(&self) -> u64 {
        self.numbers.values().map(|(_, users)| users).sum()
    }
}
