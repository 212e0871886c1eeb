//! Chooses the agents of restored volumes.
//!
//! Volumes that were on one machine stay together if they fit, and those of different machines stay apart. That keeps what
//! their workloads' constraints had arranged, also while those are suspended.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use proffer_cluster::{Agent, AgentId, Cluster, VolumeState, scalars};
use proffer_marathon::{Claim, Spec};
use proffer_packages::plan::Survey;
use proffer_types::text::size;

use super::super::call::Call;
use super::super::fault::Fault;
use super::super::volumes::{groups, objection};
use crate::backups::restores::size_for;
use crate::backups::state::{Part, role_of};
use crate::backups::world::{World, inability};

/// What must run where a volume is.
struct Users<'a> {
    /// Volumes with the same key must be on one agent.
    key: String,
    specs: Vec<(&'a Spec, u16)>,
}

fn bytes(part: &Part) -> u64 {
    size_for(part.facts.size_bytes, part.backup.as_ref().map_or(0, |it| it.record.bytes))
}

/// Gives an agent to the parts that have none.
pub(super) fn place(
    call: &Call,
    (cluster, world): (&Cluster, &World),
    parts: &mut [Part],
    given: Option<&Agent>,
) -> Result<(), Fault> {
    let (jobs, packages) = (call.services.jobs.snapshot(), call.services.packages.snapshot());
    let groups = groups(call, &jobs.jobs);
    let (mut by_volume, mut by_service) = (BTreeMap::new(), BTreeMap::new());
    for (at, spec) in
        groups.iter().enumerate().flat_map(|(at, group)| group.members().map(move |spec| (at, spec)))
    {
        by_volume.extend(spec.mounts().map(|(name, _)| (name, at)));
        by_service.insert(spec.id(), at);
    }
    let users = |volume: &str, host: &str| {
        let instance = volume.rsplit_once('/').and_then(|(_, name)| Claim::owner(name));
        let group = by_volume.get(volume).or_else(|| by_service.get(&instance.as_ref()?.0));
        match (group, instance, super::select::owner(volume)) {
            (Some(at), ..) => Users {
                key: format!("group {at}"),
                specs: groups[*at].members().map(|spec| (spec, 0)).collect(),
            },
            (_, Some((id, number)), _) => {
                let specs = call.view.desired.tree().get(&id).map(|it| (&it.spec, number));
                Users {
                    key: format!("{:?} {id} {number}", role_of(volume)),
                    specs: specs.into_iter().collect(),
                }
            }
            (.., Some(project)) => Users { key: format!("{project} {host}"), specs: Vec::new() },
            _ => Users { key: volume.into(), specs: Vec::new() },
        }
    };
    let present = cluster.volumes.values().filter(|it| it.state <= VolumeState::Restoring);
    let homes = BTreeMap::from_iter(present.map(|it| (users(&it.name, &it.host).key, it.agent)));
    let mut bundles = BTreeMap::<_, Vec<&mut Part>>::new();
    for part in parts.iter_mut().filter(|it| it.agent == 0) {
        bundles.entry(users(&part.volume, &part.facts.host).key).or_default().push(part);
    }
    let mut bundles = Vec::from_iter(bundles);
    bundles.sort_by_cached_key(|(_, parts)| {
        let has_namesake = cluster.agents().any(|it| it.host == parts[0].facts.host);
        (!has_namesake, Reverse(parts.iter().map(|it| bytes(it)).sum::<u64>()))
    });
    // The CPUs, memory and disk space that earlier bundles take, and the machines that they come from.
    let mut taken = BTreeMap::<AgentId, ([u64; 2], BTreeMap<String, u64>, BTreeSet<String>)>::new();
    for (key, mut parts) in bundles {
        let (volume, host) = (parts[0].volume.clone(), parts[0].facts.host.clone());
        let (specs, pod) = (users(&volume, &host).specs, world.pods.get(&volume));
        let each =
            specs.iter().map(|(spec, _)| scalars(spec.resources())).chain(pod.map(|(_, pod)| pod.needs));
        let needs = each.fold([0, 0], |sum, it| [sum[0] + it[0], sum[1] + it[1]]);
        let disk_of = |agent: &Agent, part: &Part| {
            Some(part.facts.disk.clone())
                .filter(|it| agent.storage.disks.contains_key(it))
                .unwrap_or_default()
        };
        let score = |agent: &Agent| {
            let (used, mut disks, hosts) = taken.get(&agent.id).cloned().unwrap_or_default();
            parts.iter().for_each(|part| *disks.entry(disk_of(agent, part)).or_default() += bytes(part));
            let has_space = disks
                .iter()
                .all(|(disk, bytes)| agent.space(Some(&**disk).filter(|it| !it.is_empty())) >= *bytes);
            let free = agent.unreserved().scalar_array();
            let has_room = (0..2).all(|kind| free[kind] >= used[kind] + needs[kind]);
            let of_pod = pod.and_then(|(name, _)| {
                Survey::new(packages.installations.get(name)?, &packages.actual, call.now)
                    .objection_to_move(&volume, agent)
            });
            let suits = of_pod.is_none()
                && specs.iter().all(|(spec, number)| objection(&call.view, spec, *number, agent).is_none());
            has_space.then(|| {
                (
                    suits,
                    has_room,
                    agent.host == host,
                    hosts.contains(&host),
                    Reverse(hosts.len()),
                    free[1].saturating_sub(used[1]),
                )
            })
        };
        let able = cluster.agents().filter(|it| it.takes_tasks() && inability(it).is_none());
        let best = || {
            able.filter_map(|agent| Some((score(agent)?, agent)))
                .max_by_key(|(score, _)| *score)
                .map(|(_, agent)| agent)
        };
        let agent = given.or_else(|| cluster.agent(*homes.get(&key)?)).or_else(best).ok_or_else(|| {
            let (needed, names) = (
                size(parts.iter().map(|it| bytes(it)).sum()),
                Vec::from_iter(parts.iter().map(|it| &*it.volume)).join(", "),
            );
            Fault::conflict(
                format!("no agent has {needed} of free disk space for {names}"),
                "nothing was changed: add an agent, or free space",
            )
        })?;
        let (used, disks, hosts) = taken.entry(agent.id).or_default();
        *used = [used[0] + needs[0], used[1] + needs[1]];
        hosts.insert(host);
        for part in &mut parts {
            (part.agent, part.host, part.facts.disk) = (agent.id.0, agent.host.clone(), disk_of(agent, part));
            *disks.entry(part.facts.disk.clone()).or_default() += bytes(part);
        }
    }
    Ok(())
}
