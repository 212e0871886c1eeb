//! Stated demand: how many instances of each shape are still to be launched, and how many of them offers cover.

use std::collections::BTreeMap;

use proffer_types::demand::{Demand, Purpose, Shape};
use proffer_types::{AgentId, FrameworkId, Quantities, Resources, Role};
use smallvec::SmallVec;

use crate::{Allocator, Refused};

/// Numbers of instances, by the position of their shape; none is 0.
pub(crate) type Instances = SmallVec<(u32, u32), 2>;

/// A client's ordinary demand, or an entry of its queue.
#[derive(Clone, Debug)]
pub(crate) struct Wants {
    /// 0 for the ordinary demand.
    pub(crate) tag: u64,
    pub(crate) purpose: Purpose,
    pub(crate) time_limit_ms: Option<u64>,
    pub(crate) items: Vec<Item>,
    pub(crate) is_gang: bool,
    /// Instances that are neither launched nor covered by an offer.
    pub(crate) unmet: u64,
    /// The agents of which it holds offers.
    pub(crate) places: BTreeMap<u32, Place>,
}

/// One shape of a demand.
#[derive(Clone, Debug)]
pub(crate) struct Item {
    /// Launches lower its count, and add their agent to those that it avoids if it has one instance per agent.
    pub(crate) shape: Shape,
    /// The numbers of its constraints in [`Matches`](crate::matches::Matches).
    pub(crate) constraints: SmallVec<u32, 4>,
    pub(crate) covered: u32,
}

/// What the offers of one agent are meant for.
#[derive(Clone, Debug, Default)]
pub(crate) struct Place {
    pub(crate) instances: Instances,
    /// What was launched from them and does not make a whole instance yet, such as the first tasks of a group.
    launched: Option<Box<Quantities>>,
}

/// The CPUs and the memory of all stated shapes. If an agent has less than the least of them, no shape need be tried.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sizes([BTreeMap<u64, u64>; 2]);

impl Sizes {
    fn count(&mut self, shape: &Shape, by: i64) {
        let sizes = [shape.resources.cpus_milli(), shape.resources.memory_bytes()];
        for (counts, size) in self.0.iter_mut().zip(sizes) {
            let count = counts.entry(size).or_default();
            *count = count.checked_add_signed(by).expect("shapes are counted");
            if *count == 0 {
                counts.remove(&size);
            }
        }
    }

    pub(crate) fn may_fit(&self, free: &Resources) -> bool {
        let mut sizes = self.0.iter().zip([free.cpus_milli(), free.memory_bytes()]);
        sizes.all(|(counts, free)| counts.first_key_value().is_some_and(|(least, _)| *least <= free))
    }
}

impl Item {
    pub(crate) fn unmet(&self) -> u32 {
        self.shape.count - self.covered
    }
}

impl Wants {
    /// Whether an offer of this agent covers an instance of this shape.
    pub(crate) fn is_placed(&self, item: usize, agent: u32) -> bool {
        self.places
            .get(&agent)
            .is_some_and(|place| place.instances.iter().any(|(of, _)| *of as usize == item))
    }

    pub(crate) fn cover(&mut self, agent: u32, more: &[(u32, u32)]) {
        let instances = &mut self.places.entry(agent).or_default().instances;
        for (item, count) in more {
            self.items[*item as usize].covered += count;
            self.unmet -= u64::from(*count);
            match instances.binary_search_by_key(item, |(item, _)| *item) {
                Ok(found) => instances[found].1 += count,
                Err(at) => instances.insert(at, (*item, *count)),
            }
        }
    }

    /// The reverse of [`Self::cover`] for up to `most` instances, which are launched if there is an id. Returns how many.
    pub(crate) fn uncover(
        &mut self,
        agent: u32,
        number: u32,
        most: u32,
        launched_on: Option<AgentId>,
    ) -> u32 {
        let Some(place) = self.places.get_mut(&agent) else { return 0 };
        let Some((_, covered)) = place.instances.iter_mut().find(|(of, _)| *of == number && most > 0) else {
            return 0;
        };
        let (count, item) = (most.min(*covered), &mut self.items[number as usize]);
        (*covered, item.covered) = (*covered - count, item.covered - count);
        place.instances.retain(|(_, count)| *count > 0);
        if place.instances.is_empty() {
            self.places.remove(&agent);
        }
        match launched_on {
            Some(_) => item.shape.count -= count,
            None => self.unmet += u64::from(count),
        }
        item.shape.avoid.extend(launched_on.filter(|_| item.shape.one_per_agent));
        count
    }

    /// Whether both can use the same free resources.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        fn key(wants: &Wants) -> impl Iterator<Item = impl PartialEq> {
            wants.items.iter().map(|item| {
                let Shape { resources, ports, constraints, one_per_agent, agent, avoid, .. } = &item.shape;
                let least = if wants.is_gang { item.unmet() } else { item.unmet().min(1) };
                (
                    resources,
                    ports,
                    constraints,
                    one_per_agent,
                    agent,
                    avoid,
                    least,
                    wants.is_gang,
                    wants.time_limit_ms,
                    wants.purpose,
                )
            })
        }
        key(self).eq(key(other))
    }

    /// Counts launched resources as instances that the agent's offers cover: one of exactly this size, or else the first
    /// ones that fit.
    fn launch(&mut self, agent: u32, id: AgentId, resources: &Resources) {
        let Some(place) = self.places.get_mut(&agent) else { return };
        let mut launched = place.launched.take().unwrap_or_default().saturating_add(&size(resources));
        let one = |items: &[Item], item: u32| size(&items[item as usize].shape.resources);
        let exact =
            place.instances.iter().map(|(item, _)| *item).find(|item| one(&self.items, *item) == launched);
        for (item, count) in
            place.instances.iter_mut().filter(|(item, _)| exact.is_none_or(|exact| exact == *item))
        {
            let made = take_instances(&mut launched, &one(&self.items, *item), *count);
            let Item { shape, covered, .. } = &mut self.items[*item as usize];
            (shape.count, *covered, *count) = (shape.count - made, *covered - made, *count - made);
            if shape.one_per_agent && made > 0 {
                shape.avoid.insert(id);
            }
        }
        place.launched = (!launched.is_empty()).then(|| Box::new(launched));
    }

    /// Keeps only the instances that the offers of an agent still have room for.
    fn trim(&mut self, agent: u32, offered: &Resources) {
        let Some(place) = self.places.get_mut(&agent) else { return };
        let mut left = size(offered);
        if let Some(launched) = place.launched.as_ref().filter(|_| !offered.is_empty()) {
            left = left.saturating_add(launched);
        }
        place.instances.retain_mut(|(item, count)| {
            let item = &mut self.items[*item as usize];
            let kept = take_instances(&mut left, &size(&item.shape.resources), *count);
            let lost = std::mem::replace(count, kept) - kept;
            item.covered -= lost;
            self.unmet += u64::from(lost);
            kept > 0
        });
        if offered.is_empty() {
            self.places.remove(&agent);
        }
    }

    /// Whether `demand` has an instance that this one lacks.
    fn is_exceeded_by(&self, demand: &Demand) -> bool {
        #[allow(
            clippy::mutable_key_type,
            reason = "the order of constraints ignores the cache of their expressions"
        )]
        fn counts<'a>(shapes: impl Iterator<Item = &'a Shape>) -> BTreeMap<impl Ord, u64> {
            let mut counts = BTreeMap::new();
            for Shape { resources, ports, count, constraints, agent, .. } in shapes {
                *counts.entry((resources, ports, constraints, agent)).or_default() += u64::from(*count);
            }
            counts
        }
        let old: Vec<&Shape> = self.items.iter().map(|item| &item.shape).collect();
        let [old, new] = [old, demand.shapes.iter().collect()].map(|shapes| counts(shapes.into_iter()));
        new.iter().any(|(shape, count)| *count > old.get(shape).copied().unwrap_or(0))
    }
}

/// Takes up to `most` instances of the size `one` out of `left`; returns how many.
fn take_instances(left: &mut Quantities, one: &Quantities, most: u32) -> u32 {
    let count = one.amounts().map(|(kind, one)| left.amount(kind) / one).fold(most.into(), u64::min);
    *left = left.without(&one.times(count));
    count as u32
}

/// The scalars of all attributions together.
pub(crate) fn size(resources: &Resources) -> Quantities {
    let scalars = resources.entries().iter().map(|entry| entry.quantities.only_scalars());
    scalars.reduce(|sum, more| sum.saturating_add(&more)).unwrap_or_default()
}

impl Allocator {
    pub(crate) fn state_demand(
        &mut self,
        framework: FrameworkId,
        role: &Role,
        demand: Option<&Demand>,
    ) -> Result<(), Refused> {
        let client = self.subscribed(framework, std::slice::from_ref(role))?[0];
        demand.map(Demand::validate).transpose().map_err(Refused::Demand)?;
        let has_grown = match (&self.client(client).wants, demand) {
            (None, None) => return Ok(()),
            (Some(old), Some(new)) => old.is_exceeded_by(new),
            _ => true,
        };
        let offered = self.agents_offered_to(client);
        // The new constraints first, so that those that stay are not evaluated again.
        let wants = demand.map(|demand| Box::new(self.wants_for(demand)));
        self.forget_demand(client);
        if let Some([first, others @ ..]) = wants.as_ref().map(|wants| &wants.items[..]) {
            let is_common = |number: &u32| others.iter().all(|item| item.constraints.contains(number));
            self.matches.require(client, first.constraints.iter().copied().filter(is_common));
        }
        self.client_mut(client).wants = wants;
        if demand.is_some() {
            offered.into_iter().for_each(|at| self.count_offers(client, at));
        }
        if has_grown {
            self.forget_refusals(client);
        }
        if demand.is_none() && self.queuing.contains(client) {
            self.reconsider();
        }
        self.refresh_active(client);
        self.wake(client);
        Ok(())
    }

    pub(crate) fn wants_for(&mut self, demand: &Demand) -> Wants {
        let mut items = Vec::with_capacity(demand.shapes.len());
        for shape in &demand.shapes {
            let agents =
                || self.agents.iter().zip(0..).filter_map(|(agent, at)| Some((at, &*agent.as_ref()?.facts)));
            let constraints =
                shape.constraints.iter().map(|each| self.matches.acquire(each, agents())).collect();
            self.sizes.count(shape, 1);
            items.push(Item { shape: shape.clone(), constraints, covered: 0 });
        }
        let unmet = demand.shapes.iter().map(|shape| u64::from(shape.count)).sum();
        Wants {
            tag: 0,
            purpose: Purpose::Batch,
            time_limit_ms: None,
            items,
            is_gang: demand.gang,
            unmet,
            places: BTreeMap::new(),
        }
    }

    /// The caller must refresh whether the client is active.
    pub(crate) fn forget_demand(&mut self, client: u32) {
        self.matches.require(client, std::iter::empty());
        if let Some(wants) = self.client_mut(client).wants.take() {
            self.release_shapes(&wants);
        }
    }

    pub(crate) fn release_shapes(&mut self, wants: &Wants) {
        for item in &wants.items {
            item.shape.constraints.iter().for_each(|constraint| self.matches.release(constraint));
            self.sizes.count(&item.shape, -1);
        }
    }

    /// In the order of their ids. O(agents) if it holds offers without having stated demand.
    fn agents_offered_to(&self, client: u32) -> Vec<u32> {
        let mut agents: Vec<u32> = match &self.client(client).wants {
            Some(wants) => wants.places.keys().copied().collect(),
            None if self.client(client).offers == 0 => Vec::new(),
            None => self
                .agent_numbers
                .values()
                .copied()
                .filter(|at| self.offered(*at, client).is_some())
                .collect(),
        };
        agents.sort_by_key(|at| self.agent(*at).id);
        agents
    }

    /// Counts the offers that a client holds of an agent against its new demand.
    fn count_offers(&mut self, client: u32, at: u32) {
        let wants = self.client(client).wants.as_deref().expect("it was just stated");
        let offered = self.offered(at, client).expect("it holds an offer");
        let (instances, _) = pack(wants, offered, |item| self.accepts(wants, item, at));
        self.client_mut(client).wants.as_mut().expect("it was just stated").cover(at, &instances);
    }

    /// Whether a shape may have another instance on an agent.
    pub(crate) fn accepts(&self, wants: &Wants, item: usize, at: u32) -> bool {
        let Item { shape, constraints, .. } = &wants.items[item];
        constraints.iter().all(|constraint| self.matches.allows(*constraint, at))
            && !shape.excludes(self.agent(at).id)
            && !(shape.one_per_agent && wants.is_placed(item, at))
    }

    /// A client holds less of an agent than before, because it launched tasks or because offers ended.
    pub(crate) fn offers_shrank(&mut self, client: u32, at: u32, launched: Option<&Resources>) {
        let Some(mut wants) = self.client_mut(client).wants.take() else { return };
        let before = wants.unmet;
        if let Some(launched) = launched {
            wants.launch(at, self.agent(at).id, launched);
        }
        let nothing = Resources::new();
        wants.trim(at, self.offered(at, client).unwrap_or(&nothing));
        let has_grown = wants.unmet > before;
        self.client_mut(client).wants = Some(wants);
        if has_grown {
            self.refresh_active(client);
            self.wake(client);
        }
    }
}

/// As many unmet instances of the `eligible` shapes as fit into `free`, earlier shapes first, and what they take.
pub(crate) fn pack(
    wants: &Wants,
    free: &Resources,
    eligible: impl Fn(usize) -> bool,
) -> (Instances, Resources) {
    let (mut instances, mut taken) = (Instances::new(), Resources::new());
    let mut left = None;
    for (at, item) in wants.items.iter().enumerate() {
        if item.unmet() == 0 || !eligible(at) {
            continue;
        }
        if left.is_none() && !taken.is_empty() {
            left = Some(free.checked_sub(&taken).expect("it was drawn from what is free"));
        }
        let from = left.as_ref().unwrap_or(free);
        let count = item.shape.fits(from).min(item.unmet().into());
        let Some(drawn) = (count > 0).then(|| item.shape.draw(from, count)).flatten() else { continue };
        instances.push((at as u32, count as u32));
        taken =
            if taken.is_empty() { drawn } else { taken.checked_add(&drawn).expect("parts of what is free") };
        left = None;
    }
    (instances, taken)
}
