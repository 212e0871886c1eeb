//! Turns the planner's wants and chores into operations on offers. No I/O.

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_client::{Offer, Step};
use proffer_cluster::{AgentId, pools};
use proffer_deployments::{self as planner, Desired, Plan};
use proffer_marathon::{PathId, Spec, Version};
use proffer_projects::Projects;
use proffer_types::record::TaskSpec;
use proffer_types::{TaskId, TaskLaunch};

use crate::offers::{Cause, Draft, Refusal, Stock};
use crate::task_spec;
use crate::tasks::Tasks;

/// What a service uses an offer for.
#[derive(Debug)]
pub(crate) enum Purpose {
    Instance(AgentId, Vec<planner::TaskId>),
    Chore,
}

#[derive(Debug, Default)]
pub(crate) struct Launcher {
    /// Configurations whose agent features the planner knows.
    described: BTreeSet<(PathId, Version)>,
    /// The number of instances that were last placed.
    pub(crate) placed: usize,
    pub(crate) cluster_version: u32,
}

impl Launcher {
    /// Returns a draft for each offer.
    pub(crate) fn place(
        &mut self,
        held: &[Offer],
        plan: &Plan,
        desired: &Desired,
        projects: &Projects,
        tasks: &mut Tasks,
        now: u64,
    ) -> Vec<Draft<Purpose>> {
        self.describe(plan, tasks);
        let offers: Vec<planner::Offer> = held
            .iter()
            .map(|offer| planner::Offer {
                id: format!("{}-{}", offer.id.epoch.term, offer.id.n),
                agent: offer.agent,
                role: offer.role.clone(),
                resources: pools(&offer.resources),
                storage: (&offer.resources).into(),
                volumes: offer.resources.volumes().map(|(name, _)| name.to_string()).collect(),
            })
            .collect();
        let launches = match held {
            [] => Vec::new(),
            _ => planner::place(&plan.wants, &offers, &mut tasks.actual, now),
        };
        self.placed = launches.len();
        let mut drafts = Vec::from_iter(held.chunks(1).map(Draft::new));
        for mut launch in launches {
            let (offer, draft) = (&held[launch.offer], &mut drafts[launch.offer]);
            if draft.is_full() {
                tasks.actual.forget(&launch.instance);
                continue;
            }
            let name = launch.name_host(desired, &mut tasks.actual);
            let ids = Vec::from_iter(launch.tasks.iter().map(|task| task.id.clone()));
            let purpose = Purpose::Instance(offer.agent, ids.clone());
            // One invalid spec would make the leader refuse the whole call, with the launches of other services.
            if let Err(message) = draft.add(purpose, |stock| {
                steps(offer, &launch, &name, stock, tasks, projects, self.cluster_version)
            }) {
                tasks.refuse(desired, &ids, offer.agent, &message, now);
            } else if let Some(instance) = tasks.actual.instance(&launch.instance).cloned() {
                tasks.announce(desired, &instance);
            }
        }
        for (offer, draft) in held.iter().zip(&mut drafts) {
            for chore in plan.chores.iter().filter(|chore| chore.agent == offer.agent) {
                if !draft.is_full() {
                    _ = draft
                        .add(Purpose::Chore, |stock| stock.tidy(chore).map(|it| vec![it.into()]).ok_or(()));
                }
            }
        }
        drafts
    }

    fn describe(&mut self, plan: &Plan, tasks: &mut Tasks) {
        let earlier = std::mem::take(&mut self.described);
        for service in plan.wants.iter().map(|want| &want.service) {
            let key = (service.id().clone(), service.last_config_change_at);
            if !earlier.contains(&key) {
                tasks.actual.set_needs(&key.0, key.1, task_spec::features(&service.spec));
            }
            self.described.insert(key);
        }
    }
}

/// Fails an instance if the leader would refuse it again. Otherwise it is planned again, as a chore always is.
pub(crate) fn on_refused(purpose: Purpose, refusal: Refusal, desired: &Desired, tasks: &mut Tasks, now: u64) {
    let (Purpose::Instance(agent, ids), Refusal { cause, message }) = (purpose, refusal) else { return };
    let Some(instance) = ids.first().map(|id| &id.instance) else { return };
    tracing::debug!(%instance, ?cause, message, "launch refused");
    match cause {
        Cause::InvalidOffer | Cause::AgentUnavailable | Cause::VolumeChanged => tasks.actual.forget(instance),
        _ => tasks.refuse(desired, &ids, agent, &format!("the launch was refused: {message}"), now),
    }
}

/// A definition keeps the values of its own revision while a newer one is being deployed.
fn use_former_secrets(task: &mut TaskSpec, spec: &Spec, projects: &Projects) {
    let container = &mut task.container;
    let files = container.secrets.iter_mut().map(|it| (&it.role, &mut it.name));
    let variables = container.secret_env.iter_mut().map(|it| (&it.role, &mut it.name));
    for (role, name) in
        files.chain(variables).chain(container.pull_secret.iter_mut().map(|it| (&it.role, &mut it.name)))
    {
        if let Some(copy) = projects.secret_copy(spec, role.as_str(), name) {
            name.clone_from(copy);
        }
    }
}

fn steps(
    offer: &Offer,
    launch: &planner::Launch,
    host_name: &str,
    stock: &mut Stock,
    tasks: &Tasks,
    projects: &Projects,
    cluster_version: u32,
) -> Result<Vec<Step>, String> {
    let chosen = launch.tasks.iter().map(|task| &task.resources);
    let (resources, conversions) = stock.launch(launch.binding.as_ref(), chosen)?;
    let ports: Vec<u16> = launch.tasks.iter().flat_map(|task| &task.ports).copied().collect();
    let number = launch.instance.number().unwrap_or(0);
    let agent = tasks.actual.agent(offer.agent);
    let specs = task_spec::build(&launch.service, number, &ports, agent.is_none_or(|it| !it.uncontained));
    let specs = specs.map_err(|invalid| invalid.to_string())?;
    let host = agent.map_or(&offer.hostname, |agent| &agent.address);
    let mut members = Vec::new();
    for ((mut spec, placed), resources) in specs.into_iter().zip(&launch.tasks).zip(resources) {
        spec.resources = resources;
        use_former_secrets(&mut spec, &launch.service.spec, projects);
        if cluster_version >= proffer_types::level::V0_5 {
            spec.lifetime = proffer_types::record::Lifetime::Service;
            spec.traffic = task_spec::traffic(&launch.service.spec);
            spec.options.tolerated_failures = task_spec::tolerated_failures(&launch.service.spec);
        }
        if launch.service.spec.is_bridge() && spec.container.hostname.is_empty() {
            // With the node's name, the container could not resolve that name to the node.
            host_name.clone_into(&mut spec.container.hostname);
        }
        if let Some(digest) = tasks.digests.of(&launch.service, &placed.id) {
            spec.container.image += &format!("@{digest}");
        }
        let id = placed.id.to_string();
        let segments: Vec<&str> = launch.service.id().segments().rev().collect();
        let task = TaskLaunch {
            task_id: TaskId::new(&id).map_err(|error| format!("invalid task id: {error}"))?,
            name: placed.id.container.as_deref().into_iter().chain(segments).collect::<Vec<_>>().join("."),
            env: task_spec::launch_env(&spec, launch.service.spec.labels(), &id, host),
            array: None,
        };
        members.push((spec, task));
    }
    let start = match (&launch.service.spec, members.pop()) {
        (Spec::App(_), Some((spec, task))) => Step::of_spec(Arc::new(spec), vec![task]),
        (_, last) => Step::of_group(members.into_iter().chain(last)),
    };
    Ok(conversions.into_iter().map(Step::from).chain([start]).collect())
}
