//! What services are waiting for room for, so that the masters can make some.

use std::collections::{BTreeMap, BTreeSet};

use proffer_marathon::{Operator, limits};

use crate::fit::Fit;
use crate::resources::Usable;
use crate::{Actual, Agent, AgentId, PUBLIC_ROLE, Plan, Want};

/// Each want is compared with each agent at every turn. Above this many pairs, nothing is reported.
const PAIRS_MAX: usize = 50_000;

/// Instances of one service that do not fit into what is free.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unmet {
    /// Thousandths of a CPU, and bytes of memory and disk, for one instance.
    pub scalars: [u64; 3],
    /// The host ports that it needs by number.
    pub fixed_ports: Vec<u16>,
    /// How many more ports it needs.
    pub dynamic_ports: u64,
    /// The number of instances.
    pub count: u32,
    /// Whether its constraints keep two instances off one agent.
    pub one_per_agent: bool,
    /// Agents that it could not use even if they were empty.
    pub avoid: BTreeSet<AgentId>,
}

/// The wants of each role in which all of them lack room.
///
/// Other roles need whole offers: [`place`](crate::place) chooses among agents and ports, and resident instances and chores
/// need particular reservations.
pub fn unmet(plan: &Plan, actual: &Actual) -> BTreeMap<String, Vec<Unmet>> {
    let mut by_role: BTreeMap<String, Vec<Unmet>> = BTreeMap::new();
    if plan.wants.len() * actual.agents.len() > PAIRS_MAX {
        return by_role;
    }
    let mut whole: BTreeSet<&str> = plan.chores.iter().map(|chore| chore.owner.role.as_str()).collect();
    whole.insert(PUBLIC_ROLE);
    for want in &plan.wants {
        let role = want.service.spec.role();
        match (!whole.contains(role)).then(|| describe(want, actual)).flatten() {
            Some(unmet) => by_role.entry(role.to_owned()).or_default().push(unmet),
            None => whole.extend(want.roles()),
        }
    }
    by_role.retain(|role, _| !whole.contains(role.as_str()));
    by_role
}

/// `None` if the want needs whole offers.
fn describe(want: &Want, actual: &Actual) -> Option<Unmet> {
    let spec = &want.service.spec;
    let features = actual.needs(spec.id(), want.service.last_config_change_at);
    let fit = Fit::new(spec, features, &actual.agents, &want.placed);
    let (usable, useless): (Vec<&Agent>, Vec<&Agent>) = actual
        .agents
        .values()
        .map(|agent| &**agent)
        .partition(|agent| fit.lacks(agent, &agent.total).is_empty());
    // The masters would offer reservations before unreserved resources, and the lowest ports.
    let is_picky = |agent: &&Agent| {
        let has_low_ports = || {
            let mut ranges = agent.total.values().flat_map(|amounts| &amounts.ports);
            ranges.any(|(low, _)| low <= limits::SERVICE_PORTS.end())
        };
        let mut offered = agent.total.keys().filter(|role| *role == "*" || *role == spec.role());
        offered.any(|role| !spec.accepts(role)) || (fit.dynamic_ports > 0 && has_low_ports())
    };
    // The launch queue shows why offers were declined, so a service that fits nowhere sees some first.
    let has_seen_offers = actual.waiting.get(&want.key()).is_some_and(|waiting| waiting.offers.processed > 0);
    if !want.vacancies.is_empty() || usable.iter().any(is_picky) || (usable.is_empty() && !has_seen_offers) {
        return None;
    }
    let one_per_agent = spec.constraints().iter().any(|it| it.operator() == Operator::Unique);
    let most = if one_per_agent || !fit.fixed_ports.is_empty() { 1 } else { u64::from(want.count) };
    let room = usable.iter().filter(|agent| fit.lacks(agent, &agent.free).is_empty()).map(|agent| {
        let amounts = Usable(spec, &agent.free).scalars().into_iter().zip(fit.wanted);
        amounts.filter_map(|(free, each)| free.checked_div(each)).fold(most, u64::min)
    });
    (room.sum::<u64>() < want.count.into()).then(|| Unmet {
        scalars: fit.wanted,
        fixed_ports: fit.fixed_ports.clone(),
        dynamic_ports: fit.dynamic_ports,
        count: want.count,
        one_per_agent,
        avoid: useless.iter().map(|agent| agent.id).collect(),
    })
}
