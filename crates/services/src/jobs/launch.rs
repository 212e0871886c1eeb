//! Turns placed attempts into Accepts. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proffer_client::{Offer, Step};
use proffer_cluster::{Cluster, Pools, pools, quantities};
use proffer_jobs::{Launch, Layout, Task, TaskName, Want};
use proffer_types::record::{Lifetime, TaskSpec};
use proffer_types::{OfferId, Resources, TaskId, TaskLaunch};

use crate::offers::{Accept, Cause, Draft, Refusal, Stock};
use crate::task_spec;

/// Short, because services of the same role may want what is declined.
pub(super) const FILTER: Duration = Duration::from_millis(100);

type Attempt = (TaskName, Task);

pub(super) struct Answer {
    pub(super) accepts: Vec<Accept<Attempt>>,
    /// Attempts that fail without a call.
    pub(super) invalid: Vec<(Attempt, Option<Refusal>)>,
    pub(super) unused: Vec<OfferId>,
}

pub(super) fn answer(
    wants: &[Want],
    offers: &[Offer],
    cluster: &Cluster,
    tag: impl Fn(&Offer) -> Option<u64>,
    is_upgraded: bool,
) -> Answer {
    let free = |it: &Offer| proffer_jobs::Offer {
        agent: it.agent,
        role: it.role.clone(),
        // An offer that was rescinded meanwhile has no tag.
        tag: tag(it).or_else(|| is_upgraded.then_some(0)),
        free: match cluster.agent(it.agent) {
            // The per-agent services must ask for their room on a new agent first.
            Some(agent) if agent.features.is_none() => Pools::new(),
            _ if it.resources.has_revocable() => {
                pools(&quantities([it.resources.cpus_milli(), it.resources.memory_bytes(), 0, 0]).into())
            }
            _ => pools(&it.resources),
        },
        volumes: it
            .resources
            .volumes()
            .map(|(name, entry)| (name.to_string(), entry.attribution.is_shared()))
            .collect(),
    };
    let launches = proffer_jobs::place(wants, &Vec::from_iter(offers.iter().map(free)), cluster);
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
    let lifetime = if is_upgraded { Lifetime::Job } else { Lifetime::Unknown };
    let mut builder = Builder { lifetime, wants, offers, cluster, specs: BTreeMap::new() };
    let (mut accepts, mut invalid) = (Vec::new(), Vec::new());
    for mut call in calls.into_iter().chain(by_offer.into_values()) {
        call.sort_by_key(|launch| launch.offer);
        let parts = call.chunk_by(|one, next| one.offer == next.offer);
        match parts.map(|own| builder.accept(own, is_gang(own[0]))).collect::<Result<Vec<_>, _>>() {
            Ok(parts) => accepts.extend(parts.into_iter().reduce(Accept::and)),
            Err(message) => {
                let refusal = Refusal { cause: Cause::Other, message };
                let own = call.iter().filter(|launch| launch.want == call[0].want);
                invalid.extend(own.map(|it| (attempt(it, &offers[it.offer]), Some(refusal.clone()))));
            }
        }
    }
    let used = BTreeSet::from_iter(accepts.iter().flat_map(|it| &it.plans).flat_map(|plan| &plan.offers));
    let unused = offers.iter().map(|offer| offer.id).filter(|id| !used.contains(id)).collect();
    Answer { accepts, invalid, unused }
}

fn attempt(launch: &Launch, offer: &Offer) -> Attempt {
    (launch.name.clone(), Task::staged(offer.agent, offer.hostname.clone()))
}

struct Builder<'a> {
    lifetime: Lifetime,
    wants: &'a [Want],
    offers: &'a [Offer],
    cluster: &'a Cluster,
    /// The latest spec of each want, for agents with and without a mount namespace.
    specs: BTreeMap<(usize, bool), Arc<TaskSpec>>,
}

impl Builder<'_> {
    /// `launches` are on one offer. An error concerns the run of the first.
    fn accept(&mut self, launches: &[&Launch], is_gang: bool) -> Result<Accept<Attempt>, String> {
        let offer = &self.offers[launches[0].offer];
        let mut draft = Draft::new(std::slice::from_ref(offer));
        for launch in launches {
            match draft.add(attempt(launch, offer), |stock| self.steps(launch, offer, stock)) {
                Ok(()) if is_gang || !draft.is_full() => {}
                // One job that cannot be launched must not fail the others on its offer.
                Err(message) if is_gang || draft.is_empty() => return Err(message),
                _ => break,
            }
        }
        Ok(draft.accept(is_gang, FILTER))
    }

    fn steps(&mut self, launch: &Launch, offer: &Offer, stock: &mut Stock) -> Result<Vec<Step>, String> {
        let (want, agent) = (&self.wants[launch.want], self.cluster.agent(offer.agent));
        let key = (launch.want, agent.is_none_or(|agent| !agent.uncontained));
        let resources =
            match launch.resources.values().next().filter(|_| want.definition.policy().is_revocable) {
                Some(amounts) => Resources::from(amounts.clone()).as_revocable(),
                None => stock.take(&launch.resources)?,
            };
        let mut spec = match self.specs.remove(&key) {
            Some(spec) if spec.resources == resources => spec,
            Some(spec) => Arc::new(TaskSpec { resources, ..TaskSpec::clone(&spec) }),
            None => {
                let spec =
                    task_spec::of_job(&want.definition, key.1).map_err(|invalid| invalid.to_string())?;
                Arc::new(TaskSpec { resources, lifetime: self.lifetime, ..spec })
            }
        };
        self.specs.insert(key, Arc::clone(&spec));
        if let Some(alias) = &launch.alias
            && let Some(mut membership) = spec.membership.clone()
        {
            membership.aliases.push(alias.clone());
            Arc::make_mut(&mut spec).join_network(&membership);
            // Such names resolve before any member starts.
            Arc::make_mut(&mut spec).traffic.stable_address = self.lifetime == Lifetime::Job;
        }
        let id = launch.name.to_string();
        let mut env = task_spec::launch_env(
            &spec,
            &want.definition.job.labels,
            &id,
            agent.map_or(&offer.hostname, |agent| &agent.address),
        );
        if !task_spec::has_variable(&spec, task_spec::APP_ID) {
            // Metronome makes an app of each run.
            let path = want.definition.job.id.replace('.', "/");
            env.insert(task_spec::APP_ID.into(), format!("/{path}/{}", launch.name.run));
        }
        env.extend(launch.env.iter().map(|(name, value)| ((*name).to_owned(), value.clone())));
        env.extend(want.run.env.clone());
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
        Ok(vec![Step::of_spec(spec, vec![task])])
    }
}
