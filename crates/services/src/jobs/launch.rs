//! Turns placed attempts into Accepts. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_client::{Offer, Step};
use proffer_cluster::{Cluster, pools};
use proffer_jobs::{Launch, Layout, Task, TaskName, Want};
use proffer_types::command::Refusal;
use proffer_types::limits::ACCEPT_TASKS_MAX;
use proffer_types::record::TaskSpec;
use proffer_types::{OfferId, TaskId, TaskLaunch};

use crate::offers::ACCEPT_BYTES_MAX;
use crate::stock::Stock;
use crate::task_spec;

/// One call.
pub(super) struct Accept {
    /// An error fails its tasks without a call.
    pub(super) parts: Result<Vec<proffer_client::Plan>, String>,
    pub(super) is_atomic: bool,
    /// In the order of the call.
    pub(super) tasks: Vec<(TaskName, Task)>,
}

/// Whether a launch that was refused may succeed on a later offer.
pub(super) fn is_transient((reason, message): &(String, String)) -> bool {
    // The refusal of an atomic call has its cause only in the message.
    let names = |refusal: Refusal| reason == "ATOMIC" && message.contains(refusal.text());
    ["INVALID_OFFER", "AGENT_UNAVAILABLE", "LIMIT_REACHED"].contains(&reason.as_str())
        || names(Refusal::AgentUnavailable)
        || names(Refusal::LimitReached)
}

/// The calls that use the offers, and the offers that are left.
pub(super) fn answer(
    wants: &[Want],
    offers: &[Offer],
    cluster: &Cluster,
    gangs: &[TaskName],
) -> (Vec<Accept>, Vec<OfferId>) {
    let free = |it: &Offer| proffer_jobs::Offer {
        agent: it.agent,
        role: it.role.clone(),
        free: pools(&it.resources),
    };
    let launches = proffer_jobs::place(wants, &Vec::from_iter(offers.iter().map(free)), cluster, gangs);
    // An offer can be in one call only, and a gang's call has nothing else. What is left out waits for the next offer.
    let (mut calls, mut used): (Vec<Vec<&Launch>>, _) = Default::default();
    let mut by_offer: BTreeMap<usize, Vec<&Launch>> = BTreeMap::new();
    let is_gang = |launch: &Launch| matches!(wants[launch.want].run.layout, Layout::Gang(_));
    for own in launches.chunk_by(|one, next| one.want == next.want) {
        if !is_gang(&own[0]) {
            let open = own.iter().filter(|launch| !BTreeSet::contains(&used, &launch.offer));
            open.for_each(|launch| by_offer.entry(launch.offer).or_default().push(launch));
        } else if own.iter().all(|launch| !used.contains(&launch.offer)) {
            used.extend(own.iter().map(|launch| launch.offer));
            calls.push(own.iter().collect());
        }
    }
    let mut builder = Builder { wants, offers, cluster, specs: BTreeMap::new() };
    let mut accepts = Vec::new();
    for mut call in calls.into_iter().chain(by_offer.into_values()) {
        let is_atomic = is_gang(call[0]);
        call.sort_by_key(|launch| launch.offer);
        let parts = builder.parts(&mut call, is_atomic);
        for launch in &call {
            _ = if parts.is_ok() { used.insert(launch.offer) } else { used.remove(&launch.offer) };
        }
        let staged = |Launch { name, offer, .. }: &&Launch| {
            (name.clone(), Task::staged(offers[*offer].agent, offers[*offer].hostname.clone()))
        };
        accepts.push(Accept { parts, is_atomic, tasks: call.iter().map(staged).collect() });
    }
    let unused = offers.iter().enumerate().filter(|(at, _)| !used.contains(at));
    (accepts, unused.map(|(_, offer)| offer.id).collect())
}

struct Builder<'a> {
    wants: &'a [Want],
    offers: &'a [Offer],
    cluster: &'a Cluster,
    /// The latest spec of each want, for agents with and without a mount namespace.
    specs: BTreeMap<(usize, bool), Arc<TaskSpec>>,
}

impl Builder<'_> {
    /// `launches` are sorted by offer. Unless the call is atomic, those that exceed its limits are removed.
    fn parts(
        &mut self,
        launches: &mut Vec<&Launch>,
        is_atomic: bool,
    ) -> Result<Vec<proffer_client::Plan>, String> {
        let (mut parts, mut count, mut bytes) = (Vec::new(), 0, 0);
        for own in launches.clone().chunk_by(|one, next| one.offer == next.offer) {
            let offer = &self.offers[own[0].offer];
            let mut stock = Stock { role: offer.role.clone(), free: offer.resources.clone() };
            let mut operations: Vec<(Arc<TaskSpec>, Vec<TaskLaunch>)> = Vec::new();
            for launch in own {
                if !is_atomic && (bytes > ACCEPT_BYTES_MAX || count == ACCEPT_TASKS_MAX) {
                    break;
                }
                // One job that cannot be launched must not fail the others on its offer.
                let (spec, task) = match self.task(launch, offer, &mut stock) {
                    Ok(built) => built,
                    Err(_) if !is_atomic && count > 0 => break,
                    Err(message) => {
                        launches.retain(|other| other.want == launch.want);
                        return Err(message);
                    }
                };
                count += 1;
                bytes += task.env.iter().map(|(name, value)| (name.len() + value.len()) as u64).sum::<u64>();
                match operations.last_mut().filter(|(last, _)| Arc::ptr_eq(last, &spec)) {
                    Some((_, tasks)) => tasks.push(task),
                    None => {
                        bytes += spec.plain_bytes();
                        operations.push((spec, vec![task]));
                    }
                }
            }
            let steps = operations.into_iter().map(|(spec, tasks)| Step::of_spec(spec, tasks));
            parts.push(steps.fold(proffer_client::Plan::new(vec![offer.id]), proffer_client::Plan::then));
        }
        launches.truncate(count);
        Ok(parts)
    }

    fn task(
        &mut self,
        launch: &Launch,
        offer: &Offer,
        stock: &mut Stock,
    ) -> Result<(Arc<TaskSpec>, TaskLaunch), String> {
        let (want, agent) = (&self.wants[launch.want], self.cluster.agent(offer.agent));
        let key = (launch.want, agent.is_none_or(|agent| !agent.uncontained));
        let resources = stock.take(&launch.resources)?;
        let spec = match self.specs.remove(&key) {
            Some(spec) if spec.resources == resources => spec,
            Some(spec) => Arc::new(TaskSpec { resources, ..TaskSpec::clone(&spec) }),
            None => {
                let spec =
                    task_spec::of_job(&want.definition, key.1).map_err(|invalid| invalid.to_string())?;
                Arc::new(TaskSpec { resources, ..spec })
            }
        };
        self.specs.insert(key, Arc::clone(&spec));
        let id = launch.name.to_string();
        let mut env = task_spec::launch_env(
            &spec,
            &want.definition.job.labels,
            &id,
            agent.map_or(&offer.hostname, |agent| &agent.address),
        );
        env.extend(launch.env.iter().map(|(name, value)| ((*name).to_owned(), value.clone())));
        let task = TaskLaunch {
            task_id: TaskId::new(&id).map_err(|error| format!("invalid task id: {error}"))?,
            name: launch.name.job.to_string(),
            env,
            array: if let Layout::Array(size) = want.run.layout {
                Some((launch.name.index, size))
            } else {
                None
            },
        };
        Ok((spec, task))
    }
}
