//! Which instances a change of services would start, what would stop for them, and where they must be able to run.

use std::collections::BTreeSet;

use proffer_cluster::{Agent, Fit, Miss, Misses, Short};
use proffer_deployments::{Actual, State};
use proffer_marathon::{Service, Sizing, Spec, Tree};
use proffer_types::AgentId;

use super::call::Call;
use super::change::require_network;
use super::fault::Fault;
use super::references::{self, Workload};
use crate::task_spec;

/// Checks the references of the services that `tree` changes. Returns the warnings.
pub(super) async fn check(call: &Call, tree: &Tree) -> Result<Vec<String>, Fault> {
    let (before, ids) = (call.view.desired.tree(), tree.changed_since(call.view.desired.tree()));
    call.access.check_change(before, tree, call.view.desired.options())?;
    let changed =
        Vec::from_iter(ids.iter().filter_map(|id| Some((before.get(id).map(|it| &**it), &**tree.get(id)?))));
    let warnings = new_networks(call, &changed).await?;
    // A renamed service replaces the one that the same change removes.
    let removed =
        ids.iter().filter(|id| tree.get(id).is_none() && call.view.actual.instances(id).next().is_some());
    let vacated = BTreeSet::from_iter(removed.filter_map(|id| Some(before.get(id)?.spec.role())));
    // The same if the client of a dry run will remove it afterwards.
    let prunes = call.is_dry_run() && call.flag("prunes", false)?;
    let (mut all, mut fresh, mut ignored) = (Vec::new(), None, Vec::new());
    for (old, new) in changed {
        ignored.extend(old.and_then(|old| ignored_constraint(&old.spec, &new.spec, &call.view.actual)));
        let restarts = old.is_none_or(|it| it.last_config_change_at != new.last_config_change_at);
        let kept = old.filter(|_| !restarts).map_or(0, |it| it.spec.instances());
        if new.spec.instances() <= kept || (new.spec.settings().project.is_some() && call.has_unknown_plans())
        {
            continue;
        }
        let outdated = call.view.actual.instances(new.id()).filter(|it| {
            restarts && it.state() == State::Running && it.id.config() != new.last_config_change_at
        });
        let hosts = BTreeSet::from_iter(outdated.map(|it| it.agent));
        let replaces = !hosts.is_empty() || (old.is_none() && (prunes || vacated.contains(new.spec.role())));
        let mut workload = Workload { replaces, ..Workload::of(&new.spec) };
        if replaces && old.is_none_or(|old| old.spec.has_own_data() || new.spec.stops_first()) {
            if fresh.is_none() && !workload.volumes.is_empty() {
                fresh = Some(super::projects::observe(call).await?.0);
            }
            place(&mut workload, old, &new.spec, &hosts, fresh.as_ref().unwrap_or(&call.view.actual));
            for image in workload.tasks.iter_mut().map(|it| &mut it.container.image) {
                if let Some(digest) =
                    new.spec.tags().find(|it| it.image == *image).and_then(|it| new.digest(it.container))
                {
                    *image = format!("{image}@{digest}");
                }
            }
        }
        all.push(workload);
    }
    // Such a warning comes from a dry run, which `references` would refuse for the same network.
    if !warnings.is_empty() {
        all.iter_mut().for_each(|it| it.replaces = false);
    }
    let more = references::check(call, &all).await?;
    let more =
        Vec::from_iter(more.into_iter().filter(|it| !warnings.iter().any(|known| it.ends_with(known))));
    Ok([warnings, more, ignored].concat())
}

/// Instances stay with their volumes, as in Marathon, so a new constraint does not move them.
fn ignored_constraint(old: &Spec, new: &Spec, actual: &Actual) -> Option<String> {
    new.claims().next()?;
    new.constraints().iter().filter(|it| !old.constraints().contains(it)).find_map(|constraint| {
        let mut homes = actual.volumes(new.id()).filter_map(|(_, volume)| actual.agent(volume.agent));
        let (id, host) = (new.id(), &homes.find(|agent| !agent.passes(constraint))?.host);
        Some(format!(
            "{id} stays with its volume on {host}, against the constraint {constraint}: `proffer volume move` moves it"
        ))
    })
}

/// Refuses a network that a service newly names and cannot join, even if nothing starts.
async fn new_networks(call: &Call, changed: &[(Option<&Service>, &Service)]) -> Result<Vec<String>, Fault> {
    let named = Vec::from_iter(changed.iter().filter_map(|(old, new)| {
        let name = new.spec.network().filter(|it| old.is_none_or(|old| old.spec.network() != Some(it)))?;
        (!call.plans("network", name)).then(|| (name, new.spec.role()))
    }));
    // Without the list, a missing network is reported by the launches.
    let networks = if named.is_empty() { None } else { call.networks().await };
    match named.iter().find_map(|(name, role)| require_network(networks.as_ref()?, name, role, role).err()) {
        // A client may test its definitions before it creates their network.
        Some(why) if !call.is_dry_run() || call.flag("strict", false)? => {
            Err(Fault::rule("/networks(0)/name", why))
        }
        why => Ok(why.into_iter().collect()),
    }
}

/// Finds the agents for the successors of the instances on `hosts`. Room is the planner's concern.
fn place(
    workload: &mut Workload,
    old: Option<&Service>,
    spec: &Spec,
    hosts: &BTreeSet<AgentId>,
    actual: &Actual,
) {
    const GPUS: usize = 3;
    let (id, required, cluster) = (spec.id(), task_spec::features(spec), actual.cluster());
    let fit = Fit::of(spec, &required);
    let mut homes =
        BTreeSet::from_iter(workload.volumes.iter().filter_map(|it| Some(cluster.volumes.get(it)?.agent)));
    let has_mounts = !homes.is_empty();
    if old.is_some_and(|old| old.spec.claims().any(|claim| spec.claims().any(|it| it == claim))) {
        homes.extend(hosts);
    }
    if has_mounts && homes.len() > 1 {
        let hosts = Vec::from_iter(homes.iter().map(|it| cluster.host(*it))).join(" and ");
        workload.misfit = Some(format!(
            "{id} cannot start, because its volumes are on {hosts}: `proffer volume move` brings them together"
        ));
        return;
    }
    if homes.is_empty() && (spec.is_pinned() || spec.sizing() == Sizing::PerAgent) {
        let matches = |agent: &Agent| spec.constraints().iter().all(|it| agent.passes(it));
        homes.extend(hosts.iter().filter(|it| actual.agent(**it).is_some_and(matches)));
        // The planner refuses to move it away from its directory, with a better reason.
        if homes.is_empty() && spec.is_pinned() && old.is_some_and(|it| it.spec.is_pinned()) {
            return;
        }
    }
    let mut misses = Vec::new();
    for agent in actual.agents().filter(|it| homes.is_empty() || homes.contains(&it.id)) {
        let mut shorts = fit.lacks(agent, &agent.total);
        shorts.retain(|short| match short {
            Short::Feature(_) | Short::Consent(_) | Short::Scalar(GPUS) => true,
            Short::Unable => spec.sizing() != Sizing::PerAgent,
            // These do not apply where the data already is.
            Short::Value(_) | Short::Role | Short::Port(_) => homes.is_empty(),
            _ => false,
        });
        if shorts.is_empty() {
            workload.candidates.push(agent.id)
        } else {
            misses.push(Miss { agent, shorts })
        }
    }
    workload.candidates.sort_by_key(|it| !hosts.contains(it));
    if !misses.is_empty() && (!homes.is_empty() || workload.candidates.is_empty()) {
        workload.misfit =
            Some(format!("{id} has no agent to start on. {}", Misses::new(fit, misses).closest()));
    }
    workload.homes.extend(homes);
}

#[cfg(test)]
mod tests {
    use proffer_cluster::testing::{agent, unreserved};
    use proffer_marathon::{PathId, parse_app};

    use super::*;

    #[test]
    fn nothing_stops_for_a_successor_that_a_full_disk_would_refuse() {
        let app = serde_json::json!({"id": "/db", "cmd": "serve"});
        let spec = Spec::from(parse_app(&app, &PathId::root()).unwrap().0);
        let misfit = |problem: Option<&str>| {
            let mut only = agent(1, unreserved(proffer_cluster::quantities([4_000, 1 << 32, 0, 0])));
            only.problem = problem.map(Into::into);
            let (mut actual, mut workload) = (Actual::new(0), Workload::of(&spec));
            actual.set_agent(only);
            place(&mut workload, None, &spec, &[AgentId(1)].into(), &actual);
            workload.misfit
        };
        assert_eq!(misfit(None), None);
        assert!(misfit(Some("its disk is full")).unwrap().contains("its disk is full"));
    }
}
