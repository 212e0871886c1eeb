//! Why a service's instances do not fit.

use std::collections::BTreeMap;

use proffer_cluster::{Agent, Fit, Miss, Misses, Requirement, Short, Usable, scalars};
use proffer_marathon::{Decimal, Sizing, Spec};

use crate::assess::{Assessment, Mode};
use crate::reserve::room;
use crate::{Actual, Desired, Want};

/// The first agent that has room for the next instance of `want`, or else what each lacks.
pub(crate) fn survey<'a>(want: &'a Want, actual: &'a Actual) -> Result<&'a Agent, Box<Misses<'a>>> {
    let spec = &want.service.spec;
    let fit = want.fit(actual);
    let mut misses = Vec::new();
    let vacancy = want.vacancies.first();
    let home = vacancy.and_then(|vacancy| vacancy.home);
    for agent in
        actual.agents().filter(|agent| want.allows(agent.id) && home.is_none_or(|home| home == agent.id))
    {
        let shorts = match vacancy {
            Some(it) => {
                room(spec, &fit, actual, *it, agent, (&agent.free, &agent.storage)).err().unwrap_or_default()
            }
            None => fit.lacks(agent, &agent.free),
        };
        if shorts.is_empty() {
            return Ok(agent);
        }
        misses.push(Miss { agent, shorts });
    }
    Err(Box::new(Misses::new(fit, misses)))
}

/// If only the floor keeps an old instance from making room for a new one: how to lower it.
pub(crate) fn lower_floor(
    misses: &Misses,
    spec: &Spec,
    desired: &Desired,
    service: &Assessment,
) -> Option<String> {
    if service.mode != Mode::Active
        || service.matching.is_some()
        || service.is_pinned()
        || service.members.iter().any(|member| member.ending)
    {
        return None;
    }
    let old = service.members.iter().filter(|member| !member.current && member.is_active());
    let old: BTreeMap<_, _> = old.map(|member| (member.instance.agent, member.instance)).collect();
    let miss = misses.misses.iter().find(|Miss { agent, shorts }| {
        let Some(instance) = old.get(&agent.id) else { return false };
        let Some(earlier) = desired.configuration(service.id, instance.id.config()) else { return false };
        let (freed, free) = (scalars(earlier.spec.resources()), Usable(spec.into(), &agent.free).scalars());
        shorts.iter().all(|short| match *short {
            Short::Scalar(kind) => free[kind].saturating_add(freed[kind]) >= misses.fit.wanted[kind],
            Short::Port(port) => instance.tasks.iter().any(|task| task.ports.contains(&port)),
            _ => false,
        })
    })?;
    let size = service.size().max(1);
    let capacity = Decimal::milli(1000 * (size - 1) / size);
    (capacity < spec.upgrade_strategy().minimum_health_capacity).then(|| {
            format!(
                "a minimumHealthCapacity of {capacity}, so that an old instance stops first and makes room, as on {}",
                miss.agent.host
            )
        })
}

/// Checks that all instances of `spec` would fit on the present agents if nothing else ran there. The error is a warning
/// for the user.
pub fn can_ever_fit(spec: &Spec, actual: &Actual) -> Result<(), String> {
    ever_fits(spec, &[], actual)
}

pub(crate) fn ever_fits(spec: &Spec, features: &[Requirement], actual: &Actual) -> Result<(), String> {
    let size = u64::from(spec.instances().min(if spec.sizing() == Sizing::PerAgent { 1 } else { u32::MAX }));
    if size == 0 {
        return Ok(());
    }
    let mut fit = Fit::of(spec, features);
    let on_root = spec.claims().filter(|claim| claim.allows(None));
    fit.wanted[2] = on_root.fold(fit.wanted[2], |sum, claim| sum.saturating_add(claim.bytes()));
    fit.ever(spec.id().as_str(), size, &actual.cluster)
}
