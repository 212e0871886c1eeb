//! What services are waiting for room for, so that the masters can make some.

use std::collections::BTreeMap;

use proffer_cluster::{Fit, Need, Requests, Usable, quantities, tag};
use proffer_marathon::Spec;
use proffer_marathon::status::Cause;
use proffer_types::demand::{Purpose, Shape};

use crate::reserve::room;
use crate::resident::Vacancy;
use crate::{Actual, Agent, Owner, Plan, Want};

/// Each want is compared with each agent at every turn. Above this many pairs, nothing is reported for a role.
const PAIRS_MAX: usize = 50_000;
/// The services of one role for which room is held.
const HELD_MAX: usize = 64;
/// The masters make no offer with less than this many thousandths of a CPU and bytes of memory.
const OFFER_MIN: (u64, u64) = (10, 32 << 20);

/// The offers that a plan needs, with the shapes of each role in which all wants lack room.
///
/// Other roles need whole offers for a moment: [`place`](crate::place) chooses among agents and ports, and chores need
/// particular reservations.
pub fn requests(plan: &Plan, actual: &Actual) -> Requests {
    let mut by_role: BTreeMap<&str, Vec<&Want>> = BTreeMap::new();
    for (role, want) in plan.wants.iter().filter_map(|want| Some((want.own_role()?, want))) {
        by_role.entry(role).or_default().push(want);
    }
    plan.chores.iter().for_each(|chore| drop(by_role.remove(chore.owner.role.as_str())));
    by_role.retain(|_, wants| wants.len() * actual.cluster.agents.len() <= PAIRS_MAX);
    let all =
        |wants: Vec<&Want>| wants.into_iter().map(|want| describe(want, actual)).collect::<Option<Vec<_>>>();
    let mut shapes = |role: &str| Some(all(by_role.remove(role)?)?.concat());
    let roles = plan.roles.iter().map(|role| (role.clone(), shapes(role.as_str()))).collect();
    let mut requests = Requests { roles, revive: plan.revive.clone(), ..Requests::default() };
    for (service, shapes) in &plan.growth {
        let (Ok(role), key) =
            (proffer_types::Role::new(service.spec.role()), (service.id().as_str(), shapes[0].agent))
        else {
            continue;
        };
        requests.needs.push(Need {
            role: role.clone(),
            owner: role.clone(),
            tag: tag(key),
            shape: shapes[0].clone(),
            is_at_limit: false,
            lost: 0,
        });
        requests.hold(&role, key, Purpose::Replacement, shapes.clone());
    }
    let is_lost = |want: &Want| {
        want.only.is_some()
            || (!want.vacancies.is_empty() && want.vacancies.iter().all(|it| it.home.is_some()))
            || plan.replacing.contains(want.service.id())
    };
    // An update gives its additional room back, so it need not wait for its role's turn either.
    let purpose = |want: &Want| {
        if want.is_optional {
            Purpose::Service
        } else if is_lost(want)
            || want.placed.len() < want.others.len()
            || (want.crowded().is_some() && !want.others.is_empty())
        {
            Purpose::Replacement
        } else {
            Purpose::Service
        }
    };
    let later = plan.delayed.iter().chain(plan.cramped.values()).map(|it| (it, false));
    let mut wants = Vec::from_iter(plan.wants.iter().map(|it| (it, !it.is_optional)).chain(later));
    wants.sort_by_key(|(want, _)| (purpose(want), want.is_optional));
    let most = (PAIRS_MAX / actual.cluster.agents.len().max(1)).clamp(1, HELD_MAX);
    for (want, is_due) in wants {
        let role = want.own_role().and_then(|role| proffer_types::Role::new(role).ok());
        if let Some(role) = role.filter(|role| requests.queues.get(role).map_or(0, Vec::len) < most) {
            let (id, mut shapes) = (want.service.id(), room_to_hold(want, actual));
            let is_at_limit =
                actual.obstacles.get(id).is_some_and(|it| matches!(it.cause, Cause::Limit | Cause::Headroom));
            requests.needs.extend(shapes.first().filter(|_| is_due).map(|shape| Need {
                role: role.clone(),
                owner: role.clone(),
                tag: tag(id.as_str()),
                shape: shape.clone(),
                is_at_limit,
                lost: plan.lost.get(id).copied().unwrap_or(0),
            }));
            if !is_lost(want) && purpose(want) == Purpose::Replacement {
                shapes.iter_mut().for_each(|shape| shape.count = 1);
            }
            requests.hold(&role, id.as_str(), purpose(want), shapes);
            // If no other room appears, batch work must not have taken the one that it has declined.
            if let Some(agent) = want.crowded() {
                let shape = Shape { agent: Some(agent), ..want.fit(actual).shape(1, [].into()) };
                requests.hold(&role, (id.as_str(), agent), purpose(want), vec![shape]);
            }
        }
    }
    requests
}

/// Unlike the demand, this does not depend on what was free at the last listing, which batch work may have taken since.
fn room_to_hold(want: &Want, actual: &Actual) -> Vec<Shape> {
    let fit = want.fit(actual);
    let is_usable = |agent: &Agent| {
        want.allows(agent.id)
            && want.only.as_ref().is_none_or(|only| only.contains(&agent.id))
            && fit.lacks(agent, &agent.total).is_empty()
    };
    let shape = fit
        .shape(want.count, actual.agents().filter(|agent| !is_usable(agent)).map(|agent| agent.id).collect());
    if !want.vacancies.is_empty() {
        return residents(&want.service.spec, &fit, actual, &want.vacancies, shape, true).unwrap_or_default();
    }
    vec![Shape { one_per_agent: shape.one_per_agent || want.only.is_some(), ..shape }]
}

/// `None` if the want needs whole offers.
fn describe(want: &Want, actual: &Actual) -> Option<Vec<Shape>> {
    let spec = &want.service.spec;
    let fit = want.fit(actual);
    let home = want.affinity.agents.as_deref().filter(|_| want.affinity.unplaced.is_none());
    if let Some(only) = want.only.as_ref().or(home) {
        // Each shape names its agent, so that the masters make room there and add no machine for it.
        let shape = |agent: &Agent| {
            let is_full = !fit.lacks(agent, &agent.free).is_empty();
            is_full.then(|| Shape { agent: Some(agent.id), ..fit.shape(1, [].into()) })
        };
        return only.iter().filter_map(|id| actual.agent(*id)).map(shape).collect();
    }
    let (usable, useless): (Vec<&Agent>, Vec<&Agent>) =
        actual.agents().partition(|agent| want.allows(agent.id) && fit.lacks(agent, &agent.total).is_empty());
    // The launch queue shows why offers were declined, so a service that fits nowhere sees some first, if there are any.
    let has_seen_offers = actual.waiting.get(&want.key()).is_some_and(|waiting| waiting.offers.processed > 0);
    let is_offered = |agent: &&Agent| {
        let [cpus, memory, ..] = agent.unreserved().scalar_array();
        agent.takes_tasks() && (cpus >= OFFER_MIN.0 || memory >= OFFER_MIN.1)
    };
    if usable.is_empty() && !has_seen_offers && useless.iter().any(is_offered) {
        return None;
    }
    let any = fit.shape(want.count, useless.iter().map(|agent| agent.id).collect());
    if !want.vacancies.is_empty() {
        return residents(spec, &fit, actual, &want.vacancies, any, false);
    }
    let most = if any.one_per_agent || !fit.fixed_ports.is_empty() { 1 } else { u64::from(want.count) };
    let room = usable.iter().filter(|agent| fit.lacks(agent, &agent.free).is_empty()).map(|agent| {
        let amounts = Usable(spec.into(), &agent.free).scalars().into_iter().zip(fit.wanted);
        amounts.filter_map(|(free, each)| free.checked_div(each)).fold(most, u64::min)
    });
    (room.sum::<u64>() < want.count.into()).then(|| vec![any])
}

/// What resident instances need besides their reservations and volumes; `None` if one of them fits, unless it is for a hold.
fn residents(
    spec: &Spec,
    fit: &Fit,
    actual: &Actual,
    vacancies: &[Vacancy],
    mut new: Shape,
    is_for_hold: bool,
) -> Option<Vec<Shape>> {
    let fits = |vacancy, agent: &Agent| {
        !is_for_hold && room(spec, fit, actual, vacancy, agent, (&agent.free, &agent.storage)).is_ok()
    };
    let mut all = Vec::new();
    for (vacancy, agent) in vacancies.iter().filter_map(|it| Some((*it, actual.agent(it.home?)?))) {
        if fits(vacancy, agent) {
            return None;
        }
        let mut rest = Fit::of(spec, &[]);
        if let Some(held) = agent.storage.reserved.get(&Owner::new(spec, vacancy.number).holder()) {
            let held = Usable(fit.accepts, held);
            rest.wanted = [0, 1, 2, 3].map(|kind| fit.wanted[kind].saturating_sub(held.scalars()[kind]));
            rest.dynamic_ports = fit.dynamic_ports.saturating_sub(held.dynamic_ports(&fit.fixed_ports));
            rest.fixed_ports.retain(|port| !held.has_port(*port));
        }
        if is_for_hold && rest.wanted == [0; 4] {
            continue;
        }
        // A shape must have some amount.
        rest.wanted[0] = rest.wanted[0].max(1);
        all.push(Shape { agent: Some(agent.id), ..rest.shape(1, [].into()) });
    }
    let homeless = || vacancies.iter().filter(|vacancy| vacancy.home.is_none());
    if let Some(first) = homeless().next() {
        if actual.agents().any(|agent| fits(*first, agent)) {
            return None;
        }
        // Preemption frees no space on an extra disk.
        let is_useless =
            |agent: &&Agent| room(spec, fit, actual, *first, agent, (&agent.total, &agent.storage)).is_err();
        new.avoid.extend(actual.agents().filter(is_useless).map(|agent| agent.id));
        let has_extra_disks = actual.agents().any(|agent| !agent.storage.disks.is_empty());
        let on_work_disk = spec.claims().filter(|claim| claim.allows(None) && !has_extra_disks);
        new.resources
            .add(&quantities([0, 0, on_work_disk.map(|claim| claim.bytes()).sum(), 0]).into())
            .ok()?;
        all.push(Shape { count: homeless().count() as u32, ..new });
    }
    Some(all)
}

impl crate::assess::Assessment<'_> {
    /// How far it is below the size that it had before its present change, and still wants. `None` for a new service.
    pub(crate) fn lost(&self) -> Option<u32> {
        let before =
            self.change.map_or(self.target, |(_, change)| self.desired.version(self.id, change.from?))?;
        let size = self.matching.unwrap_or(before.spec.instances().min(self.target?.spec.instances()));
        let alive = self.members.iter().filter(|it| !it.lost && !it.is_unreachable()).count() as u32;
        Some(size.saturating_sub(alive + self.succeeded))
    }
}
