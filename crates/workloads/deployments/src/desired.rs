//! What users asked for, and the few facts about it that must survive a failover.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use proffer_cluster::Defaults;
use proffer_marathon::{Edit, Options, PathId, Service, Tree, Version};
use serde::{Deserialize, Serialize};

use crate::directories::Released;
use crate::exits::Exits;
use crate::host_names::HostName;
use crate::pinned::Pin;
use crate::rebalance::Move;
use crate::resident::Residency;
use crate::{AgentId, Change, Deployment, Ended, Failure, InstanceId};

/// How many ended deployments are remembered.
const ENDED_MAX: usize = 200;
/// For how many agents the failures of a service are counted.
const SUSPECTS_MAX: usize = 64;
/// From this many failures on, other agents with as few instances are preferred.
const SUSPECT_FAILURES: u32 = 2;
/// After this many instances in a row have failed on an agent without serving, a further one there would spread nothing.
const UNFIT_STARTS: u32 = 3;
/// Failures on one agent within this time have one cause, and count once.
const INCIDENT_MS: u64 = 500;
/// Failures on an agent are forgotten this long after the last. It exceeds the default grace period and backoff.
const SUSPECT_MS: u64 = 3_600_000;

/// A map that is copied when it is changed.
pub(crate) type Shared<K, V> = Arc<BTreeMap<K, Arc<V>>>;

/// What is stored about a service besides its definition. A service at rest has none of it, unless it has data or
/// was suspended by a teardown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Facts {
    /// Why its last deployment was stopped halfway.
    pub held: Option<String>,
    /// While it is held: whether the deployment was stopped before its turn. It then does not grow either.
    pub before_turn: bool,
    /// During a change: the last version that reached its target.
    pub stable: Option<Version>,
    /// The UUIDs of instances that must stop. The masters' snapshot does not show kill orders, so without this a
    /// standby would count an instance that is about to die as good, and stop another one.
    pub victims: BTreeSet<u128>,
    /// For the progress deadline.
    pub mark: Option<Mark>,
    #[serde(skip_serializing_if = "Residency::is_empty")]
    pub residency: Residency,
    /// Where its instances have written to host directories. A service of n instances uses the first n. They outlive
    /// the service, as the directories do.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pins: Vec<Pin>,
    /// The account that made it a writer of host directories.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub author: String,
    /// Its former host directories, newest first, until another service takes them over.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub released: Vec<Released>,
    /// Its number of instances before a teardown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub suspended: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moving: Option<Move>,
}

impl Facts {
    /// Forgets the last deployment.
    pub(crate) fn release(&mut self, stable: Option<Version>) {
        let Self { victims, residency, pins, author, released, suspended, .. } = std::mem::take(self);
        *self = Self { stable, victims, residency, pins, author, released, suspended, ..Self::default() };
    }
}

/// The most good new instances that a deployment has had, and since when.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub good: u32,
    pub at_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failures {
    pub last: Failure,
    /// By configuration.
    pub delays: BTreeMap<Version, Delay>,
    /// The most recent last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub suspects: Vec<Suspect>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exits: Option<Exits>,
}

/// The recent failures of one configuration on one agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Suspect {
    config: Version,
    #[serde(with = "proffer_cluster::stored::AgentNumber")]
    agent: AgentId,
    pub failures: u32,
    /// How many of the last ones had never served.
    #[serde(default)]
    failed_starts: u32,
    at_ms: u64,
}

impl Suspect {
    /// Whether the configuration cannot start on the agent.
    pub(crate) fn is_unfit(&self) -> bool {
        self.failed_starts >= UNFIT_STARTS
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Delay {
    pub failures: u32,
    pub until_ms: u64,
}

/// The tree of services and the deployments towards it. A clone shares everything.
#[derive(Clone, Debug, Default)]
pub struct Desired {
    pub(crate) tree: Arc<Tree>,
    pub(crate) options: Arc<Options>,
    pub(crate) deployments: Shared<String, Deployment>,
    pub(crate) facts: Shared<PathId, Facts>,
    pub(crate) failures: Shared<PathId, Failures>,
    pub(crate) host_names: Shared<PathId, Vec<HostName>>,
    /// What new services get. It is a setting of the cluster, and is not stored here.
    pub defaults: Defaults,
    /// By version: those that instances still run, and those that a rollback may need.
    pub(crate) earlier: Shared<(PathId, Version), Service>,
    /// The deployment of each locked service. Derived from `deployments`.
    locks: Arc<BTreeMap<PathId, Arc<str>>>,
    pub(crate) ended: Arc<VecDeque<Ended>>,
    pub(crate) ended_count: u64,
}

impl Desired {
    /// No services.
    pub fn new(options: Options) -> Self {
        Self { options: Arc::new(options), ..Self::default() }
    }

    /// The target.
    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    /// The rules for edits of the tree.
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// Begins an edit whose result can be [submitted](Self::submit).
    pub fn edit(&self, now: u64) -> Edit {
        self.tree.edit(Version(now), &self.options)
    }

    /// The running deployments.
    pub fn deployments(&self) -> impl Iterator<Item = &Arc<Deployment>> {
        self.deployments.values()
    }

    /// A running deployment by id.
    pub fn deployment(&self, id: &str) -> Option<&Arc<Deployment>> {
        self.deployments.get(id)
    }

    /// The deployment that locks a service.
    pub fn deployment_of(&self, id: &PathId) -> Option<&Arc<Deployment>> {
        self.deployment(self.locks.get(id)?)
    }

    /// The most recently ended deployments, oldest first. They are not stored.
    pub fn ended(&self) -> impl DoubleEndedIterator<Item = &Ended> {
        self.ended.iter()
    }

    /// Whether a service's deployment was stopped halfway. It is not upgraded until its next change.
    pub fn is_held(&self, id: &PathId) -> bool {
        self.facts.get(id).is_some_and(|facts| facts.held.is_some())
    }

    /// The newest definition with this configuration, if it is current or still in use.
    pub fn configuration(&self, id: &PathId, config: Version) -> Option<&Arc<Service>> {
        let matches = |service: &&Arc<Service>| service.last_config_change_at == config;
        self.tree.get(id).filter(matches).or_else(|| self.earlier_of(id).rfind(matches))
    }

    /// The newest definition of each configuration that is still in use, and is not its service's current one.
    pub fn earlier_configurations(&self) -> impl Iterator<Item = &Service> {
        let is_newest = |service: &&Arc<Service>| {
            let (id, config) = (service.id(), service.last_config_change_at);
            self.tree.get(id).is_none_or(|current| current.last_config_change_at != config)
                && self.configuration(id, config).is_some_and(|newest| Arc::ptr_eq(newest, service))
        };
        self.earlier.values().filter(is_newest).map(Arc::as_ref)
    }

    /// The definition in the tree, or the last one of a service that is being removed.
    pub fn last_known(&self, id: &PathId) -> Option<&Arc<Service>> {
        self.tree.get(id).or_else(|| self.earlier_of(id).next_back())
    }

    /// Whether a service is in the tree or is still being removed. The rest of its deployment may take much longer.
    pub fn exists(&self, id: &PathId) -> bool {
        self.tree.get(id).is_some() || self.unfinished(id).is_some()
    }

    /// The most recent failure of a service.
    pub fn last_failure(&self, id: &PathId) -> Option<&Failure> {
        self.failures.get(id).map(|failures| &failures.last)
    }

    /// When the backoff of a service ends or has ended.
    pub fn delay_until(&self, id: &PathId) -> Option<u64> {
        self.failures.get(id)?.delays.values().map(|delay| delay.until_ms).max()
    }

    /// Records a failure, and delays the next launch of its configuration.
    pub fn record_failure(&mut self, failure: Failure) {
        let (id, config) = (failure.task.instance.service.clone(), failure.task.instance.config());
        let known = self.failures.get(&id);
        // A status is delivered again if a failover prevented its acknowledgement.
        if self.tree.get(&id).is_none() || known.is_some_and(|known| known.last.task == failure.task) {
            return;
        }
        if failure.is_reboot {
            // Clients take a failure during a deployment for the release's, and explanations quote the one that delays a launch.
            let is_delayed = self.delay_until(&id).is_some_and(|until_ms| until_ms > failure.at_ms);
            if self.deployment_of(&id).is_none() && !is_delayed && self.exited(&id).1 == 0 {
                let (delays, suspects, exits) =
                    known.map(|it| (it.delays.clone(), it.suspects.clone(), it.exits)).unwrap_or_default();
                Arc::make_mut(&mut self.failures)
                    .insert(id, Arc::new(Failures { last: failure, delays, suspects, exits }));
            }
            return;
        }
        // Workers of Compose projects often exit on purpose, to be restarted.
        let is_routine = failure.had_settled
            && failure.has_exited
            && self.configuration(&id, config).is_some_and(|it| it.spec.settings().project.is_some());
        let mut delays = known.map(|known| known.delays.clone()).unwrap_or_default();
        delays.retain(|config, _| self.configuration(&id, *config).is_some());
        if let Some(service) = self.configuration(&id, config) {
            let backoff = service.spec.backoff();
            let delay = delays.entry(config).or_default();
            let quiet = is_routine
                || failure.at_ms > delay.until_ms.saturating_add(backoff.max_launch_delay.to_milli());
            delay.failures = if quiet { 1 } else { delay.failures.saturating_add(1) };
            delay.until_ms = failure.at_ms.saturating_add(backoff.delay_ms(delay.failures));
        }
        let (agent, at_ms) = (failure.agent, failure.at_ms);
        let recent =
            known.into_iter().flat_map(|known| &known.suspects).filter(|it| at_ms < it.at_ms + SUSPECT_MS);
        let (same, mut suspects): (Vec<Suspect>, Vec<Suspect>) =
            recent.partition(|it| (it.config, it.agent) == (config, agent));
        let failures = same.first().filter(|_| !is_routine).map_or(1, |it| it.failures.saturating_add(1));
        let failed_starts = if failure.had_served {
            0
        } else {
            same.first().map_or(1, |it| it.failed_starts.saturating_add(1))
        };
        let incident = same.first().copied().filter(|it| at_ms.abs_diff(it.at_ms) < INCIDENT_MS);
        suspects.push(incident.unwrap_or(Suspect { config, agent, failures, failed_starts, at_ms }));
        suspects.drain(..suspects.len().saturating_sub(SUSPECTS_MAX));
        let exits = self.exits_after(&failure);
        Arc::make_mut(&mut self.failures)
            .insert(id, Arc::new(Failures { last: failure, delays, suspects, exits }));
    }

    /// Stores the image that a container of a configuration runs. This is no new version.
    pub fn record_digest(&mut self, id: &PathId, config: Version, container: &str, digest: &str) {
        let updated = |service: &Arc<Service>| {
            let mut service = Service::clone(Some(service).filter(|it| it.last_config_change_at == config)?);
            service.digests.by_container.insert(container.into(), digest.into());
            Some(Arc::new(service))
        };
        if let Some(current) = self.tree.get(id).and_then(updated) {
            Arc::make_mut(&mut self.tree).insert(current);
        }
        for earlier in Vec::from_iter(self.earlier_of(id).filter_map(updated)) {
            Arc::make_mut(&mut self.earlier).insert((id.clone(), earlier.version), earlier);
        }
    }

    /// Whether a deployment has not finished a service, and an instance of its new configuration has failed.
    pub fn is_failing(&self, id: &PathId) -> bool {
        let config = self.tree.get(id).map(|it| it.last_config_change_at);
        self.unfinished(id).zip(self.last_failure(id)).is_some_and(|((deployment, _), failure)| {
            failure.at_ms >= deployment.started_ms && Some(failure.task.instance.config()) == config
        })
    }

    /// Whether a configuration is the new one of a blue-green deployment, and is not promoted yet.
    pub fn is_green(&self, id: &PathId, config: Version) -> bool {
        self.unfinished(id).is_some_and(|(_, change)| change.canaries > 0)
            && self
                .tree
                .get(id)
                .is_some_and(|it| it.last_config_change_at == config && it.spec.policy().blue_green)
    }

    /// Whether the current configuration of a service has yet to reach its target.
    pub fn is_incomplete(&self, id: &PathId) -> bool {
        let [stable, current] =
            [self.stable(id), self.tree.get(id)].map(|it| it.map(|it| it.last_config_change_at));
        (self.is_held(id) || self.unfinished(id).is_some()) && stable != current
    }

    /// Ends the backoff of a service.
    #[must_use]
    pub fn reset_delay(&self, id: &PathId) -> Desired {
        let mut next = self.clone();
        next.clear_delays(id);
        next
    }

    /// Stops instances. They are replaced unless the service is scaled down.
    #[must_use]
    pub fn kill(&self, instances: &[InstanceId]) -> Desired {
        let mut by_service: BTreeMap<&PathId, Vec<u128>> = BTreeMap::new();
        instances.iter().for_each(|id| by_service.entry(&id.service).or_default().push(id.uuid));
        let mut next = self.clone();
        for (id, uuids) in by_service {
            next.change_facts(id, |facts| facts.victims.extend(uuids));
        }
        next
    }

    pub(crate) fn clear_delays(&mut self, id: &PathId) {
        if self.delay_until(id).is_some()
            && let Some(failures) = Arc::make_mut(&mut self.failures).get_mut(id)
        {
            let failures = Arc::make_mut(failures);
            failures.delays.clear();
            failures.suspects.clear();
            failures.exits = None;
        }
    }

    /// A delay that ends later than the longest one could is over: the clock has been set back since it began.
    pub(crate) fn delay(&self, service: &Service, now: u64) -> Option<Delay> {
        let delay = self.failures.get(service.id())?.delays.get(&service.last_config_change_at)?;
        let longest_ms = service.spec.backoff().max_launch_delay.to_milli();
        (delay.until_ms <= now.saturating_add(longest_ms)).then_some(*delay)
    }

    /// The agents on which a configuration has failed repeatedly, and how often. Resident instances cannot move.
    pub(crate) fn avoided(&self, service: &Service, now: u64) -> BTreeMap<AgentId, Suspect> {
        let suspects = self.failures.get(service.id()).into_iter().flat_map(|failures| &failures.suspects);
        let counts = |it: &&Suspect| {
            it.config == service.last_config_change_at
                && it.failures >= SUSPECT_FAILURES
                && now < it.at_ms + SUSPECT_MS
                && !service.spec.is_resident()
        };
        suspects.filter(counts).map(|it| (it.agent, *it)).collect()
    }

    /// Until when a configuration counts as unable to start on an agent.
    pub(crate) fn unfit_until_ms(&self, service: &Service, agent: AgentId) -> u64 {
        self.avoided(service, 0).get(&agent).filter(|it| it.is_unfit()).map_or(0, |it| it.at_ms + SUSPECT_MS)
    }

    /// Oldest first.
    pub(crate) fn earlier_of<'a>(
        &'a self,
        id: &PathId,
    ) -> impl DoubleEndedIterator<Item = &'a Arc<Service>> + use<'a> {
        self.earlier.range((id.clone(), Version(0))..=(id.clone(), Version(u64::MAX))).map(|(_, it)| it)
    }

    pub(crate) fn version(&self, id: &PathId, version: Version) -> Option<&Arc<Service>> {
        let current = self.tree.get(id).filter(|service| service.version == version);
        current.or_else(|| self.earlier.get(&(id.clone(), version)))
    }

    /// The last version of a service that reached its target, while it is being changed or is held.
    pub fn stable(&self, id: &PathId) -> Option<&Arc<Service>> {
        self.version(id, self.facts.get(id)?.stable?)
    }

    /// The change of a service, unless its stage is complete.
    pub(crate) fn unfinished(&self, id: &PathId) -> Option<(&Arc<Deployment>, &Change)> {
        let deployment = self.deployment_of(id)?;
        let change = deployment.changes.get(id).filter(|change| change.stage >= deployment.reached)?;
        Some((deployment, change))
    }

    pub(crate) fn change_facts(&mut self, id: &PathId, change: impl FnOnce(&mut Facts)) {
        let old = self.facts.get(id).cloned().unwrap_or_default();
        let mut new = Facts::clone(&old);
        change(&mut new);
        if new == *old {
            return;
        }
        let facts = Arc::make_mut(&mut self.facts);
        if new == Facts::default() {
            facts.remove(id);
        } else {
            facts.insert(id.clone(), Arc::new(new));
        }
    }

    /// Adds a deployment. One without changes has succeeded at once.
    pub(crate) fn begin(&mut self, deployment: Deployment) -> Arc<Deployment> {
        let deployment = Arc::new(deployment);
        if deployment.changes.is_empty() {
            self.remember(Ended { deployment: deployment.clone(), failure: None });
            return deployment;
        }
        let id: Arc<str> = deployment.id.as_str().into();
        Arc::make_mut(&mut self.locks).extend(deployment.changes.keys().map(|key| (key.clone(), id.clone())));
        Arc::make_mut(&mut self.deployments).insert(deployment.id.clone(), deployment.clone());
        deployment
    }

    /// Ends a deployment, and with it its locks. Services that have not reached their targets keep their stable version.
    pub(crate) fn end(&mut self, id: &str, failure: Option<String>) {
        let Some(deployment) = Arc::make_mut(&mut self.deployments).remove(id) else { return };
        for (service, change) in &deployment.changes {
            Arc::make_mut(&mut self.locks).remove(service);
            let settled = change.stage < deployment.reached;
            self.change_facts(service, |facts| {
                facts.mark = None;
                facts.stable = facts.stable.filter(|_| !settled);
            });
        }
        self.remember(Ended { deployment, failure });
    }

    pub(crate) fn deployment_mut(&mut self, id: &str) -> Option<&mut Deployment> {
        Arc::make_mut(&mut self.deployments).get_mut(id).map(Arc::make_mut)
    }

    fn remember(&mut self, ended: Ended) {
        let list = Arc::make_mut(&mut self.ended);
        if list.len() == ENDED_MAX {
            list.pop_front();
        }
        list.push_back(ended);
        self.ended_count += 1;
    }
}
