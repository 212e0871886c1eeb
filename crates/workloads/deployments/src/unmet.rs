//! What services are waiting for room for, so that the masters can make some.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_marathon::Operator;

use crate::fit::Fit;
use crate::reserve::room;
use crate::resident::Vacancy;
use crate::resources::Usable;
use crate::{Actual, Agent, AgentId, Owner, Plan, Want};

/// Each want is compared with each agent at every turn. Above this many pairs, nothing is reported for a role.
const PAIRS_MAX: usize = 50_000;
/// The masters make no offer with less than this many thousandths of a CPU and bytes of memory.
const OFFER_MIN: (u64, u64) = (10, 32 << 20);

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
    /// The agent with its volumes.
    pub agent: Option<AgentId>,
}

/// The wants of each role in which all of them lack room.
///
/// Other roles need whole offers for a moment: [`place`](crate::place) chooses among agents and ports, and chores need
/// particular reservations.
pub fn unmet(plan: &Plan, actual: &Actual) -> BTreeMap<String, Vec<Unmet>> {
    let mut by_role: BTreeMap<&str, Vec<&Want>> = BTreeMap::new();
    for (role, want) in plan.wants.iter().filter_map(|want| Some((want.own_role()?, want))) {
        by_role.entry(role).or_default().push(want);
    }
    plan.chores.iter().for_each(|chore| drop(by_role.remove(chore.owner.role.as_str())));
    by_role.retain(|_, wants| wants.len() * actual.agents.len() <= PAIRS_MAX);
    let all =
        |wants: Vec<&Want>| wants.into_iter().map(|want| describe(want, actual)).collect::<Option<Vec<_>>>();
    by_role.into_iter().filter_map(|(role, wants)| Some((role.to_owned(), all(wants)?.concat()))).collect()
}

/// `None` if the want needs whole offers.
fn describe(want: &Want, actual: &Actual) -> Option<Vec<Unmet>> {
    let spec = &want.service.spec;
    let features = actual.needs(spec.id(), want.service.last_config_change_at);
    let fit = Fit::new(spec, features, &actual.agents, &want.placed);
    let (usable, useless): (Vec<&Agent>, Vec<&Agent>) = actual
        .agents
        .values()
        .map(|agent| &**agent)
        .partition(|agent| fit.lacks(agent, &agent.total).is_empty());
    // The launch queue shows why offers were declined, so a service that fits nowhere sees some first, if there are any.
    let has_seen_offers = actual.waiting.get(&want.key()).is_some_and(|waiting| waiting.offers.processed > 0);
    let is_offered = |agent: &&Agent| {
        let is_enough =
            |free: &crate::Amounts| free.milli_cpus >= OFFER_MIN.0 || free.mem_bytes >= OFFER_MIN.1;
        actual.takes_tasks(agent.id) && agent.free.get("*").is_some_and(is_enough)
    };
    if usable.is_empty() && !has_seen_offers && useless.iter().any(is_offered) {
        return None;
    }
    let any = Unmet {
        scalars: fit.wanted,
        fixed_ports: fit.fixed_ports.clone(),
        dynamic_ports: fit.dynamic_ports,
        count: want.count,
        one_per_agent: spec.constraints().iter().any(|it| it.operator() == Operator::Unique),
        avoid: useless.iter().map(|agent| agent.id).collect(),
        agent: None,
    };
    if !want.vacancies.is_empty() {
        return residents(&fit, actual, &want.vacancies, any);
    }
    let most = if any.one_per_agent || !fit.fixed_ports.is_empty() { 1 } else { u64::from(want.count) };
    let room = usable.iter().filter(|agent| fit.lacks(agent, &agent.free).is_empty()).map(|agent| {
        let amounts = Usable(spec, &agent.free).scalars().into_iter().zip(fit.wanted);
        amounts.filter_map(|(free, each)| free.checked_div(each)).fold(most, u64::min)
    });
    (room.sum::<u64>() < want.count.into()).then(|| vec![any])
}

/// What resident instances need besides their reservations and volumes; `None` if one of them fits.
fn residents(fit: &Fit, actual: &Actual, vacancies: &[Vacancy], mut new: Unmet) -> Option<Vec<Unmet>> {
    let spec = fit.spec;
    let fits =
        |vacancy, agent: &Agent| room(fit, actual, vacancy, agent, (&agent.free, &agent.storage)).is_ok();
    let mut all = Vec::new();
    for (vacancy, agent) in vacancies.iter().filter_map(|it| Some((*it, actual.agent(it.home?)?))) {
        if fits(vacancy, agent) {
            return None;
        }
        let mut one = Unmet { count: 1, avoid: BTreeSet::new(), agent: Some(agent.id), ..new.clone() };
        if let Some(held) = agent.storage.reserved.get(&Owner::new(spec, vacancy.number)) {
            let held = Usable(spec, held);
            one.scalars
                .iter_mut()
                .zip(held.scalars())
                .for_each(|(own, held)| *own = own.saturating_sub(held));
            one.dynamic_ports = one.dynamic_ports.saturating_sub(held.dynamic_ports(&one.fixed_ports));
            one.fixed_ports.retain(|port| !held.has_port(*port));
        }
        // A shape must have some amount.
        one.scalars[0] = one.scalars[0].max(1);
        all.push(one);
    }
    let homeless = || vacancies.iter().filter(|vacancy| vacancy.home.is_none());
    if let Some(first) = homeless().next() {
        if actual.agents.values().any(|agent| fits(*first, agent)) {
            return None;
        }
        // Preemption frees no space on an extra disk.
        let is_useless =
            |agent: &&Arc<Agent>| room(fit, actual, *first, agent, (&agent.total, &agent.storage)).is_err();
        new.avoid.extend(actual.agents.values().filter(is_useless).map(|agent| agent.id));
        let has_extra_disks = actual.agents.values().any(|agent| !agent.storage.disks.is_empty());
        let on_work_disk = spec.claims().filter(|claim| claim.allows(None) && !has_extra_disks);
        new.scalars[2] += on_work_disk.map(|claim| claim.bytes()).sum::<u64>();
        all.push(Unmet { count: homeless().count() as u32, ..new });
    }
    Some(all)
}
