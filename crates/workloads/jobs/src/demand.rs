//! The demand that waiting runs state. A role has one demand, which is either a gang or not, so gangs take turns.

use std::collections::{BTreeMap, BTreeSet};

use proffer_cluster::{Cluster, Requests};
use proffer_types::Role;
use proffer_types::demand::{COUNT_MAX, SHAPES_MAX, Shape};

use crate::{Definition, TaskName, Want};

/// A gang has the demand for one turn, and then leaves it to the others for three.
const TURN_MS: u64 = 30_000;
const TURNS: u64 = 4;

/// What jobs ask the masters for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wishes {
    pub requests: Requests,
    /// The first member of each gang in `requests`.
    pub gangs: Vec<TaskName>,
    /// The roles whose gang is stated out of turn, because no other run waits.
    yielding: BTreeSet<Role>,
}

impl Wishes {
    /// Adds these to the requests of services and packages.
    pub fn merge_into(&mut self, all: &mut Requests) {
        for (role, shapes) in &self.requests.gangs {
            if !(self.yielding.contains(role) && all.roles.contains_key(role)) {
                all.gangs.insert(role.clone(), shapes.clone());
            }
        }
        self.requests.roles.iter().for_each(|(role, shapes)| all.add(role, shapes.as_deref()));
        all.revive.append(&mut self.requests.revive);
    }
}

/// `wants` are in order of creation.
pub fn wishes(wants: &[Want], cluster: &Cluster, now: u64) -> Wishes {
    let mut by_role: BTreeMap<&Role, (Vec<&Want>, Vec<&Want>)> = BTreeMap::new();
    for want in wants {
        let (gangs, others) = by_role.entry(&want.definition.role).or_default();
        if want.run.layout.is_gang() { gangs } else { others }.push(want);
    }
    let mut wishes = Wishes::default();
    for (role, (gangs, others)) in by_role {
        wishes.requests.add(role, Some(&shapes(&others, cluster)));
        let Some(oldest) = gangs.first() else { continue };
        let since = oldest.run.created_ms.max(oldest.run.retry(0).due_ms);
        let is_behind = others.first().is_some_and(|other| other.run.created_ms < oldest.run.created_ms);
        let Some(turn) = (now.saturating_sub(since) / TURN_MS).checked_sub(is_behind.into()) else {
            continue;
        };
        if turn % TURNS > 0 && !others.is_empty() {
            continue;
        }
        let gang = gangs[(turn / TURNS + turn % TURNS) as usize % gangs.len()];
        let Some(member) = shapes(&[gang], cluster).pop() else { continue };
        let leader = Shape { ports: 1, count: 1, ..member.clone() };
        let rest = (member.count > 1).then(|| Shape { count: member.count - 1, ..member });
        wishes.requests.gangs.insert(role.clone(), [leader].into_iter().chain(rest).collect());
        wishes.gangs.push(gang.run.task(0));
        wishes.yielding.extend((turn % TURNS > 0).then(|| role.clone()));
    }
    wishes
}

/// One shape for all runs that need the same.
fn shapes(wants: &[&Want], cluster: &Cluster) -> Vec<Shape> {
    let mut kinds: Vec<(&Definition, Shape)> = Vec::new();
    for want in wants {
        let (definition, count) = (&*want.definition, want.indexes.len() as u32);
        let Some(fit) = definition.fit() else { continue };
        let is_full = kinds.len() == SHAPES_MAX;
        match kinds.iter_mut().find(|(other, _)| other.needs() == definition.needs()) {
            Some((_, shape)) => shape.count = (shape.count + count).min(COUNT_MAX),
            None if is_full => break,
            None => {
                let unsuitable = cluster.agents().filter(|agent| !fit.violations(agent).is_empty());
                kinds.push((definition, fit.shape(count, unsuitable.map(|agent| agent.id).collect())));
            }
        }
    }
    for (definition, shape) in &mut kinds {
        let Some(fit) = definition.fit() else { continue };
        let with_gpus =
            Vec::from_iter(cluster.agents().filter(|agent| fit.wastes_gpus(agent)).map(|agent| agent.id));
        if !with_gpus.is_empty() && fit.room_without_gpus(cluster) >= u64::from(shape.count) {
            shape.avoid.extend(with_gpus);
        }
    }
    kinds.into_iter().map(|(_, shape)| shape).collect()
}

impl Definition {
    /// Equal for definitions that fit on the same offers.
    fn needs(&self) -> Option<impl PartialEq> {
        let (spec, _) = self.meaning().ok()?;
        Some((
            proffer_cluster::scalars(spec.resources()),
            spec.constraints(),
            &self.features,
            &spec.settings().mounts,
        ))
    }
}
