//! Answers offers, and makes the calls to the leader that launch and kill tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use proffer_client::{Accepted, CallError, Demand, Handle, Offer, Step};
use proffer_cluster::{AgentId, Requests, pools};
use proffer_deployments::{self as planner, Desired, InstanceId, Plan};
use proffer_marathon::{PathId, Spec, Version};
use proffer_types::text::hex;
use proffer_types::{FrameworkInfo, OfferId, Resources, Role, TaskId, TaskLaunch};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use crate::active::Outcome;
use crate::stock::Stock;
use crate::task_spec;
use crate::tasks::Tasks;

/// How long unused resources are withheld. A new want clears it.
const FILTER: Duration = Duration::from_secs(5);
/// The specs of one Accept stay far below the limit of a call.
pub(crate) const ACCEPT_BYTES_MAX: u64 = 4 << 20;
/// For the launches of one Accept, and again for its chores. Together they stay below the limit of a call.
const CONVERSIONS_MAX: usize = 400;
/// The pause before a refused kill or change of roles is tried again.
const RETRY: Duration = Duration::from_secs(1);
/// Above this, the framework leaves the roles that need no offers.
const IDLE_ROLES_MAX: usize = 64;

/// A call to the leader.
#[derive(Debug)]
pub(crate) enum Job {
    /// `instances` has the tasks of each launch; it is empty if the tasks are not instances of services.
    Accept {
        plan: proffer_client::Plan,
        agent: AgentId,
        instances: Vec<Vec<planner::TaskId>>,
        filter: Duration,
    },
    Decline(Vec<OfferId>),
    Kill(planner::TaskId),
    /// Request these offers, and no others.
    Request(Requests),
    /// Tasks were launched without this worker.
    Launched,
}

#[derive(Debug)]
pub(crate) struct Offers {
    /// The offers that arrived since the last turn.
    pub(crate) held: Vec<Offer>,
    jobs: mpsc::UnboundedSender<Job>,
    requested: Requests,
    /// Configurations whose agent features the planner knows.
    described: BTreeSet<(PathId, Version)>,
}

impl Offers {
    pub(crate) fn new(jobs: mpsc::UnboundedSender<Job>) -> Self {
        Self { held: Vec::new(), jobs, requested: Requests::default(), described: BTreeSet::new() }
    }

    pub(crate) fn send(&self, job: Job) {
        // If the caller has stopped, the term is about to end.
        drop(self.jobs.send(job));
    }

    /// Requests offers. Call it after [`respond`](Self::respond), whose filters it may have to clear.
    pub(crate) fn request(&mut self, requests: Requests) {
        if requests != self.requested {
            self.requested = Requests { revive: BTreeSet::new(), ..requests.clone() };
            self.send(Job::Request(requests));
        }
    }

    /// Uses or declines the offers that are held. Unused ones stay held if their role `is_shared` with a job that waits.
    /// Returns the number of instances that were placed.
    pub(crate) fn respond(
        &mut self,
        plan: &Plan,
        desired: &Desired,
        tasks: &mut Tasks,
        is_shared: impl Fn(&Role) -> bool,
        now: u64,
    ) -> usize {
        self.describe(plan, tasks);
        let held = std::mem::take(&mut self.held);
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
        let launches = if held.is_empty() {
            Vec::new()
        } else {
            planner::place(&plan.wants, &offers, &mut tasks.actual, now)
        };
        let mut by_offer = vec![Vec::new(); held.len()];
        launches.iter().for_each(|launch| by_offer[launch.offer].push(launch));
        let mut unused = Vec::new();
        for (offer, launches) in held.into_iter().zip(by_offer) {
            let filter = if is_shared(&offer.role) { Duration::ZERO } else { FILTER };
            match accept(&offer, filter, &launches, plan, desired, tasks, now) {
                Some(job) => self.send(job),
                None if is_shared(&offer.role) => self.held.push(offer),
                None => unused.push(offer.id),
            }
        }
        if !unused.is_empty() {
            self.send(Job::Decline(unused));
        }
        launches.len()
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

/// The Accept of one offer; `None` if it has no use.
fn accept(
    offer: &Offer,
    mut filter: Duration,
    launches: &[&planner::Launch],
    plan: &Plan,
    desired: &Desired,
    tasks: &mut Tasks,
    now: u64,
) -> Option<Job> {
    let (mut steps, mut instances, mut bytes) = (Vec::new(), Vec::new(), 0);
    let mut stock = Stock { role: offer.role.clone(), free: offer.resources.clone() };
    for launch in launches {
        if bytes > ACCEPT_BYTES_MAX || steps.len() - instances.len() > CONVERSIONS_MAX {
            tasks.actual.forget(&launch.instance);
            filter = Duration::ZERO;
            continue;
        }
        let ids: Vec<planner::TaskId> = launch.tasks.iter().map(|task| task.id.clone()).collect();
        // One invalid spec would make the leader refuse the whole call, with the launches of other services.
        let mut left = stock.clone();
        let taken = left.launch(launch.binding.as_ref(), launch.tasks.iter().map(|task| &task.resources));
        match taken.and_then(|(resources, first)| Ok((first, operation(offer, launch, resources, tasks)?))) {
            Ok((conversions, (step, size))) => {
                stock = left;
                bytes += size;
                steps.extend(conversions.into_iter().map(Step::from).chain([step]));
                instances.push(ids);
            }
            Err(message) => tasks.refuse(desired, &ids, offer.agent, &message, now),
        }
    }
    let chores = plan.chores.iter().filter(|chore| chore.agent == offer.agent);
    steps.extend(chores.filter_map(|chore| stock.tidy(chore)).take(CONVERSIONS_MAX).map(Step::from));
    if steps.is_empty() {
        return None;
    }
    for ids in &instances {
        if let Some(instance) = ids.first().and_then(|id| tasks.actual.instance(&id.instance)).cloned() {
            tasks.announce(desired, &instance);
        }
    }
    let mut plan = proffer_client::Plan::new(vec![offer.id]);
    plan.steps = steps;
    Some(Job::Accept { plan, agent: offer.agent, instances, filter })
}

fn operation(
    offer: &Offer,
    launch: &planner::Launch,
    resources: Vec<Resources>,
    tasks: &Tasks,
) -> Result<(Step, u64), String> {
    let ports: Vec<u16> = launch.tasks.iter().flat_map(|task| &task.ports).copied().collect();
    let number = launch.instance.number().unwrap_or(0);
    let agent = tasks.actual.agent(offer.agent);
    let specs = task_spec::build(&launch.service, number, &ports, agent.is_none_or(|it| !it.uncontained));
    let specs = specs.map_err(|invalid| invalid.to_string())?;
    let host = agent.map_or(&offer.hostname, |agent| &agent.address);
    let mut members = Vec::new();
    for (index, ((mut spec, placed), resources)) in
        specs.into_iter().zip(&launch.tasks).zip(resources).enumerate()
    {
        spec.resources = resources;
        if launch.service.spec.is_bridge() && spec.container.hostname.is_empty() {
            // With the node's name, the container could not resolve that name to the node.
            spec.container.hostname = format!("{:012x}", launch.instance.uuid & 0xffff_ffff_ffff);
        }
        let image = &mut spec.container.image;
        let has_tag = !image.is_empty() && !image.contains('@') && !image.contains(":/");
        if let Some(digest) =
            tasks.digest(&placed.id).filter(|_| has_tag && !always_pulls(&launch.service.spec, index))
        {
            *image += &format!("@sha256:{}", hex(digest));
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
    let bytes = members.iter().map(|(spec, _)| spec.plain_bytes()).sum();
    match (&launch.service.spec, members.pop()) {
        (Spec::App(_), Some((spec, task))) => Ok((Step::of_spec(Arc::new(spec), vec![task]), bytes)),
        (_, last) => Ok((Step::of_group(members.into_iter().chain(last)), bytes)),
    }
}

fn always_pulls(spec: &Spec, container: usize) -> bool {
    match spec {
        Spec::App(app) => app.docker().is_some_and(|docker| docker.force_pull_image),
        Spec::Pod(pod) => {
            pod.containers[container].image.as_ref().is_some_and(|image| image.force_pull == Some(true))
        }
    }
}

/// Makes the calls in rounds. A Kill must follow the Accept of its task, and a Revive the Decline whose filter it clears.
pub(crate) async fn call(
    handle: Handle,
    info: FrameworkInfo,
    mut jobs: mpsc::UnboundedReceiver<Job>,
    outcomes: mpsc::UnboundedSender<Outcome>,
) {
    let mut roles = Roles { info, ..Roles::default() };
    let (mut kills, mut round) = (JoinSet::new(), Vec::new());
    loop {
        // The timeout retries a change of roles that was refused.
        if timeout(RETRY * 5, jobs.recv_many(&mut round, 1_024)).await == Ok(0) {
            return;
        }
        let (mut answers, mut doomed) = (Vec::new(), Vec::new());
        for job in round.drain(..) {
            match job {
                Job::Kill(task) => doomed.push(task),
                Job::Request(requests) => roles.requests.update(requests),
                Job::Launched => roles.has_launched = true,
                job @ (Job::Accept { .. } | Job::Decline(_)) => {
                    roles.has_launched |= matches!(job, Job::Accept { .. });
                    answers.push(answer(&handle, job, &outcomes));
                }
            }
        }
        join_all(answers).await;
        while kills.try_join_next().is_some() {}
        for task in doomed {
            kills.spawn(kill(handle.clone(), task, outcomes.clone()));
        }
        if let Err(CallError::Refused(refused)) = roles.update(&handle).await {
            warn!(%refused, "cannot request offers in the roles of the services; retrying");
        }
    }
}

async fn answer(handle: &Handle, job: Job, outcomes: &mpsc::UnboundedSender<Outcome>) {
    match job {
        Job::Accept { plan, agent, instances, filter } => {
            let launches = plan.steps.iter().enumerate().filter(|(_, step)| matches!(step, Step::Start(_)));
            let launches: Vec<usize> = launches.map(|(at, _)| at).collect();
            let converts = launches.len() < plan.steps.len();
            let result = handle.accept_plans(vec![plan], false, Some(filter)).await;
            let mut first = 0;
            for (earlier, (step, tasks)) in launches.into_iter().zip(instances).enumerate() {
                let own = std::mem::replace(&mut first, step - earlier)..step - earlier;
                if let Some(outcome) = refusal(&result, step, own, tasks, agent) {
                    drop(outcomes.send(outcome));
                }
            }
            if converts {
                drop(outcomes.send(Outcome::Converted));
            }
        }
        // An offer that cannot be declined is no longer held.
        Job::Decline(offers) => drop(handle.decline(offers, Some(FILTER)).await),
        Job::Kill(_) | Job::Request(_) | Job::Launched => {}
    }
}

/// What follows for the instance of one operation; `None` if it was launched, or the term is over. `conversions` are
/// those that it depends on.
fn refusal(
    result: &Result<Accepted, CallError>,
    operation: usize,
    conversions: std::ops::Range<usize>,
    tasks: Vec<planner::TaskId>,
    agent: AgentId,
) -> Option<Outcome> {
    let (reason, message) = match result {
        Ok(accepted) => {
            let outcomes = accepted.parts.first()?.get(operation)?;
            let refusals = outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
            let cause = refusals.min_by_key(|refused| refused.reason == "GROUP")?;
            let mut before = accepted.conversions.get(conversions).into_iter().flatten();
            let cause = before.find_map(|outcome| outcome.as_ref().err()).unwrap_or(cause);
            (&cause.reason, &cause.message)
        }
        Err(CallError::Refused(refused)) => (&refused.reason, &refused.message),
        Err(CallError::Ended(_) | CallError::Lost) => return None,
    };
    let instance: InstanceId = tasks.first()?.instance.clone();
    debug!(%instance, reason, message, "launch refused");
    Some(match reason.as_str() {
        "INVALID_OFFER" | "AGENT_UNAVAILABLE" => Outcome::NotLaunched(instance),
        // The list of volumes was not current. With the next one, the planner uses the volume or waits for it.
        "VOLUME_EXISTS" | "VOLUME_UNCLAIMED" | "VOLUME_UNAVAILABLE" => Outcome::Outdated(instance),
        _ => Outcome::Refused { tasks, agent, message: format!("the launch was refused: {message}") },
    })
}

async fn kill(handle: Handle, task: planner::TaskId, outcomes: mpsc::UnboundedSender<Outcome>) {
    let Ok(id) = TaskId::new(&task.to_string()) else { return };
    if let Err(CallError::Refused(refused)) = handle.kill(&id, None).await {
        debug!(%task, %refused, "kill refused");
        sleep(RETRY).await;
        drop(outcomes.send(Outcome::NotKilled(task.instance)));
    }
}

/// The framework's roles, and which of them get offers.
#[derive(Default)]
struct Roles {
    info: FrameworkInfo,
    /// Roles that are not suppressed.
    open: BTreeSet<Role>,
    requests: Requests,
    /// What the leader was last told.
    stated: BTreeMap<Role, Demand>,
    /// Whether the leader has subtracted launches from that since, perhaps from another service with the same amounts.
    has_launched: bool,
}

impl Roles {
    async fn update(&mut self, handle: &Handle) -> Result<(), CallError> {
        let wanted = BTreeSet::from_iter(self.requests.roles.keys().cloned());
        // To these calls an empty list means all roles.
        let idle: Vec<Role> = self.open.difference(&wanted).cloned().collect();
        if !idle.is_empty() {
            handle.suppress(idle).await?;
            self.open.retain(|role| wanted.contains(role));
        }
        self.state_demand(handle).await?;
        let is_due = |role: &&Role| {
            wanted.contains(*role) && (self.requests.revive.contains(*role) || !self.open.contains(*role))
        };
        let due: Vec<Role> = self.info.roles.iter().filter(is_due).cloned().collect();
        if !due.is_empty() {
            handle.revive(due.clone()).await?;
            self.open.extend(due);
        }
        self.requests.revive.clear();
        let new: Vec<Role> = wanted.iter().filter(|role| !self.info.roles.contains(role)).cloned().collect();
        if !new.is_empty() {
            let mut info = self.info.clone();
            if info.roles.len() > IDLE_ROLES_MAX + wanted.len() {
                info.roles.retain(|role| wanted.contains(role));
            }
            info.roles.extend(new.iter().cloned());
            handle.update_framework(info.clone()).await?;
            self.info = info;
            self.open.extend(new);
            self.state_demand(handle).await?;
        }
        Ok(())
    }

    async fn state_demand(&mut self, handle: &Handle) -> Result<(), CallError> {
        self.stated.retain(|role, _| self.info.roles.contains(role));
        for role in &self.info.roles {
            let demand = self.requests.demand(role);
            if demand.as_ref() != self.stated.get(role) || (self.has_launched && demand.is_some()) {
                handle.set_demand(role, demand.clone()).await?;
                self.stated.remove(role);
                self.stated.extend(demand.map(|demand| (role.clone(), demand)));
            }
        }
        self.has_launched = false;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proffer_client::{Refused, RefusedKind, RefusedTask};
    use proffer_deployments::Request;
    use proffer_marathon::parse_app;
    use proffer_types::{CellTag, LaunchId};
    use serde_json::json;

    use super::*;
    use crate::agents::Agents;

    #[test]
    fn a_service_that_cannot_be_launched_fails_alone() {
        let empty = Desired::default();
        let mut edit = empty.edit(1);
        for (id, bytes) in [("good", 1), ("large", 40_000)] {
            let app = json!({"id": id, "cmd": "x", "env": {"A": "a".repeat(bytes), "B": "b".repeat(bytes)}});
            edit.put(parse_app(&app, &PathId::root()).unwrap().0);
        }
        let desired = empty.submit(edit.finish().unwrap(), &Request::default()).unwrap().0;
        let offer = Offer {
            id: OfferId::default(),
            agent: AgentId(4),
            role: Role::new("services").unwrap(),
            resources: Resources::parse("cpus:1;cpus(services):1;mem:1GiB;ports:[31000-31009]").unwrap(),
            hostname: "n4".into(),
            attributes: [].into(),
            unavailability: None,
        };
        let (mut tasks, mut agents) = (Tasks::new(7, CellTag::default()), Agents::default());
        agents.on_offer(&mut tasks.actual, &offer, Some([10, 0, 0, 4].into()));
        let (sender, mut jobs) = mpsc::unbounded_channel();
        let mut offers = Offers::new(sender);
        offers.held.push(offer.clone());
        offers.respond(&planner::plan(&desired, &tasks.actual, 2), &desired, &mut tasks, |_| false, 2);

        let Ok(Job::Accept { plan, .. }) = jobs.try_recv() else { panic!("the offer is accepted") };
        let [Step::Start(operation)] = &plan.steps[..] else { panic!("one launch: {plan:?}") };
        let launched: Vec<_> = operation.0.tasks().collect();
        let [(spec, Ok(task))] = launched[..] else { panic!("one task: {launched:?}") };
        assert_eq!((&*task.name, &*task.env["HOST"]), ("good", "10.0.0.4"));
        assert!(offer.resources.contains(&spec.resources) && spec.resources.cpus_milli() == 1_000);
        let failed: Vec<&str> = tasks.failures.iter().map(|it| it.task.instance.service.as_str()).collect();
        assert_eq!((failed, tasks.actual.all_instances().count()), (vec!["/large"], 1));
    }

    #[test]
    fn only_a_refusal_that_would_repeat_is_a_failure() {
        let task: planner::TaskId = "a.instance-00000000-07d0-7000-8000-000000000001.b.1".parse().unwrap();
        let accepted = |tasks| Ok(Accepted { index: 1, parts: vec![vec![tasks]], ..Accepted::default() });
        let outcome = |result| refusal(&result, 0, 0..0, vec![task.clone()], AgentId(4));
        let refused =
            |reason: &str| Err(RefusedTask { reason: reason.into(), message: reason.to_lowercase() });
        assert!(outcome(accepted(vec![Ok(LaunchId(1))])).is_none());
        let group = outcome(accepted(vec![refused("GROUP"), refused("DENIED")]));
        assert!(matches!(group, Some(Outcome::Refused { message, .. }) if message.ends_with("denied")));
        let group = outcome(accepted(vec![refused("GROUP"), refused("AGENT_UNAVAILABLE")]));
        assert!(matches!(group, Some(Outcome::NotLaunched(_))));
        let (kind, reason, message) = (RefusedKind::Precondition, "INVALID_OFFER".into(), String::new());
        assert!(matches!(
            outcome(Err(Refused { kind, reason, message }.into())),
            Some(Outcome::NotLaunched(_))
        ));
    }
}
