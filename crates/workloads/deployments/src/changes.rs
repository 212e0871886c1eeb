//! The changes that users make: a new target, and the control of deployments.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use proffer_cluster::Defaults;
use proffer_marathon::{GroupSettings, Invalid, PathId, Service, Spec, Tree, team_of};

use crate::assess::assess;
use crate::deployment::changed_groups;
use crate::ids::{scramble, uuid_text, with_version};
use crate::order::{is_blocked, successors};
use crate::{Action, Actual, Change, Deployment, Desired, InstanceId, Step};

/// How many deployments of one team can run at once. Removals and rollbacks are always possible.
pub const DEPLOYMENTS_MAX: usize = 100;

/// Who asks for a change, and how.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// The current time.
    pub now: u64,
    /// The caller's name.
    pub author: String,
    /// Whether to cancel the deployments that lock the same services.
    pub force: bool,
    /// Whether pinned services may leave, split or share their data. Unlike `force`, no command implies it.
    pub may_move: bool,
    /// Whether a changed definition resolves its tags even if it equals an earlier one.
    pub pulls: bool,
    /// The services that the request names. Those that are held are deployed even if they do not change.
    pub named: Vec<PathId>,
}

/// Why a change was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Other deployments are changing the same services.
    Locked {
        /// Their ids.
        deployments: Vec<String>,
        /// The services of the request that they lock.
        services: Vec<PathId>,
    },
    /// [`DEPLOYMENTS_MAX`] deployments are running.
    TooMany,
    /// No running deployment has this id.
    UnknownDeployment(String),
    /// The deployment cannot be promoted now, with the reason.
    NotPromotable(String),
    /// A pinned service would leave its data or those that share it, or join an unrelated writer. With the message.
    Moves(String),
    /// The resulting tree would break a rule.
    Invalid(Invalid),
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Locked { deployments, services } => write!(
                f,
                "{} is locked by deployment {}. Wait until it ends, or cancel it by retrying with force=true",
                some_of(services),
                some_of(deployments)
            ),
            Self::TooMany => write!(
                f,
                "{DEPLOYMENTS_MAX} deployments of this team are running, which is the limit. Wait for one to end, or cancel one"
            ),
            Self::UnknownDeployment(id) => write!(f, "Deployment '{id}' does not exist"),
            Self::NotPromotable(reason) => write!(f, "The deployment cannot be promoted: {reason}"),
            Self::Moves(message) => f.write_str(message),
            Self::Invalid(invalid) => invalid.fmt(f),
        }
    }
}

impl std::error::Error for Refusal {}

impl From<Invalid> for Refusal {
    fn from(invalid: Invalid) -> Self {
        Self::Invalid(invalid)
    }
}

/// The first items of a list, for a message.
pub(crate) fn some_of(items: &[impl ToString]) -> String {
    let shown = items.iter().take(3).map(ToString::to_string).collect::<Vec<_>>().join(", ");
    if items.len() > 3 { format!("{shown} and {} more", items.len() - 3) } else { shown }
}

type Submitted = Result<(Desired, Arc<Deployment>), Refusal>;

impl Desired {
    /// Makes `target` the tree, with a deployment for the services that differ.
    ///
    /// A definition that equals an earlier configuration gets that configuration's identity back, so that its
    /// instances stay. With `force`, what the cancelled deployments had left to do for other services continues in
    /// new deployments.
    pub fn submit(&self, mut target: Tree, request: &Request) -> Submitted {
        for id in target.changed_since(&self.tree) {
            let (Some(old), Some(new)) = (self.tree.get(&id), target.get(&id)) else { continue };
            // A restart changes the identity and nothing else, and must keep the new one.
            if new.last_config_change_at == new.version
                && !request.pulls
                && Spec::needs_restart(&old.spec, &new.spec)
                && let Some(same) = self
                    .earlier_of(&id)
                    .rfind(|it| !Spec::needs_restart(&it.spec, &new.spec) && !it.has_other_image(new))
            {
                let last_config_change_at = same.last_config_change_at;
                target.insert(Arc::new(Service {
                    last_config_change_at,
                    digests: same.digests.clone(),
                    ..Service::clone(new)
                }));
            }
        }
        self.deploy(target, request, None)
    }

    /// The steps that a deployment to `target` would have.
    pub fn dry_run(&self, target: &Tree) -> Vec<Step> {
        let changed = target.changed_since(&self.tree);
        self.draft(target, &changed, &Request::default(), None).steps()
    }

    /// Cancels a deployment, and deploys the definitions from before it.
    pub fn roll_back(&self, deployment: &str, request: &Request) -> Submitted {
        self.undo(self.running(deployment)?, format!("rolled back by {}", caller(request)), request)
    }

    fn undo(&self, deployment: &Deployment, reason: String, request: &Request) -> Submitted {
        let mut edit = self.edit(request.now);
        let mut kept: BTreeSet<&PathId> = self.tree.services().keys().collect();
        for (id, change) in &deployment.changes {
            match change.from.and_then(|from| self.version(id, from)) {
                Some(earlier) => {
                    edit.restore(self.rollback_target(earlier));
                    kept.insert(id);
                }
                None => {
                    edit.remove(id);
                    kept.remove(id);
                }
            }
        }
        // A group that the deployment created stays if others have put something into it since.
        let created = |id: &PathId| deployment.groups.get(id).is_some_and(Option::is_none);
        kept.extend(self.tree.groups().keys().filter(|id| !created(id)));
        let occupied: BTreeSet<PathId> = kept.into_iter().flat_map(PathId::ancestors).collect();
        for (id, earlier) in &deployment.groups {
            match earlier {
                Some(group) => edit.set_group(GroupSettings {
                    id: id.clone(),
                    dependencies: Some(group.dependencies.clone()),
                    enforce_role: (id.segments().count() == 1).then_some(group.enforce_role),
                }),
                None if occupied.contains(id) => {}
                None => drop(edit.remove_group(id)),
            }
        }
        self.revert(deployment, edit.finish()?, deployment.changes.keys(), reason, request)
    }

    /// A rollback has no canaries, so it skips a version that needs promotion and has not replaced the stable one.
    fn rollback_target<'a>(&'a self, earlier: &'a Arc<Service>) -> &'a Arc<Service> {
        let is_gated = |stable: &&Arc<Service>| {
            earlier.spec.policy().needs_promotion()
                && stable.last_config_change_at != earlier.last_config_change_at
                && stable.spec.instances().min(earlier.spec.instances()) > 0
        };
        self.stable(earlier.id()).filter(is_gated).unwrap_or(earlier)
    }

    /// Fails a deployment, and returns its services to their stable versions. Those without one are held.
    pub(crate) fn revert_automatically(&self, deployment: &Deployment, reason: &str, now: u64) -> Submitted {
        let request = Request { now, author: deployment.author.clone(), ..Request::default() };
        let outcome = format!("the deployment {reason}, and was reverted");
        // The predecessor can return only if its successor leaves.
        if deployment.has_predecessor() {
            return self.undo(deployment, outcome, &request);
        }
        let mut edit = self.edit(now);
        let mut next = self.clone();
        let mut restored = Vec::new();
        for (id, change) in &deployment.changes {
            match self.stable(id) {
                Some(stable) => {
                    edit.restore(stable);
                    restored.push(id);
                }
                None if change.stage >= deployment.reached => next.hold(id, reason),
                None => {}
            }
        }
        next.revert(deployment, edit.finish()?, restored, outcome, &request)
    }

    fn revert<'a>(
        &self,
        deployment: &Deployment,
        target: Tree,
        services: impl IntoIterator<Item = &'a PathId>,
        reason: String,
        request: &Request,
    ) -> Submitted {
        let mut next = self.clone();
        let named: Vec<PathId> = services.into_iter().cloned().collect();
        // Held for a moment, so that they keep their stable versions and are deployed even if they do not change.
        named.iter().filter(|id| self.unfinished(id).is_some()).for_each(|id| next.hold(id, &reason));
        next.end(&deployment.id, Some(reason));
        next.deploy(target, &Request { named, ..request.clone() }, Some(deployment.id.clone()))
    }

    /// Stops these instances, and lowers the size of their services by as many.
    pub fn kill_and_scale(&self, instances: &[InstanceId], request: &Request) -> Submitted {
        let mut by_service: BTreeMap<&PathId, Vec<&InstanceId>> = BTreeMap::new();
        for id in instances.iter().collect::<BTreeSet<_>>() {
            // One that is stopping already has been replaced or subtracted, so a retry changes nothing.
            if !self.facts.get(&id.service).is_some_and(|facts| facts.victims.contains(&id.uuid)) {
                by_service.entry(&id.service).or_default().push(id);
            }
        }
        let (mut edit, mut next) = (self.edit(request.now), self.kill(instances));
        for (id, named) in by_service {
            if let Some(service) = self.tree.get(id) {
                let size = service.spec.instances().saturating_sub(named.len() as u32);
                edit.scale(id, size);
                next.detach(id, &named, size as usize);
            }
        }
        next.submit(edit.finish()?, request)
    }

    /// Cancels a deployment without a rollback. The services that it has not finished are held.
    pub fn stop_deployment(&self, deployment: &str) -> Result<Desired, Refusal> {
        let mut next = self.clone();
        next.fail(self.running(deployment)?, "was stopped by force");
        Ok(next)
    }

    pub(crate) fn fail(&mut self, deployment: &Deployment, reason: &str) {
        for (id, _) in deployment.changes.iter().filter(|(_, change)| change.stage >= deployment.reached) {
            self.hold(id, reason);
        }
        self.end(&deployment.id, Some(format!("the deployment {reason}")));
    }

    fn hold(&mut self, id: &PathId, reason: &str) {
        let before_turn =
            self.unfinished(id).is_some_and(|(deployment, change)| is_blocked(self, deployment, change));
        self.change_facts(id, |facts| {
            (facts.held, facts.before_turn) = (Some(reason.to_owned()), before_turn)
        });
    }

    /// Lets the running step replace the old instances, once its canaries or green instances are good.
    pub fn promote(&self, deployment: &str, actual: &Actual, now: u64) -> Result<Desired, Refusal> {
        let deployment = self.running(deployment)?;
        let gated = self.promotable(deployment, actual, now).map_err(Refusal::NotPromotable)?;
        let mut next = self.clone();
        gated.iter().for_each(|id| next.change_facts(id, |facts| facts.mark = None));
        let promoted = next.deployment_mut(&deployment.id).expect("it is running");
        promoted.since_ms = now;
        let stage = promoted.changes.values_mut().filter(|change| change.stage == deployment.reached);
        stage.for_each(|change| change.canaries = 0);
        Ok(next)
    }

    /// Whether the deployment of a service waits for nothing but its promotion.
    pub fn awaits_promotion(&self, id: &PathId, actual: &Actual, now: u64) -> bool {
        self.deployment_of(id).is_some_and(|it| self.promotable(it, actual, now).is_ok())
    }

    /// The services that wait for promotion, or why it is too early.
    pub(crate) fn promotable<'a>(
        &self,
        deployment: &'a Deployment,
        actual: &Actual,
        now: u64,
    ) -> Result<Vec<&'a PathId>, String> {
        let mut gated = Vec::new();
        for (id, change) in deployment.running().filter(|(_, change)| change.canaries > 0) {
            let good = assess(self, actual, id, now).good_new;
            if good < change.canaries {
                return Err(format!(
                    "{good} of the {} new instances of {id} pass their checks. Wait for them, or roll back",
                    change.canaries
                ));
            }
            gated.push(id);
        }
        if gated.is_empty() {
            Err("no service of its current step waits for promotion".into())
        } else {
            Ok(gated)
        }
    }

    /// Suspends a deployment and its deadline. Instances that die are replaced by the stable version.
    pub fn pause(&self, deployment: &str) -> Result<Desired, Refusal> {
        self.alter(deployment, |deployment| deployment.paused = true)
    }

    /// Continues a paused deployment.
    pub fn resume(&self, deployment: &str, now: u64) -> Result<Desired, Refusal> {
        self.alter(deployment, |deployment| (deployment.paused, deployment.since_ms) = (false, now))
    }

    fn alter(&self, id: &str, change: impl FnOnce(&mut Deployment)) -> Result<Desired, Refusal> {
        let mut next = self.clone();
        change(next.deployment_mut(id).ok_or_else(|| Refusal::UnknownDeployment(id.to_owned()))?);
        Ok(next)
    }

    fn running(&self, id: &str) -> Result<&Arc<Deployment>, Refusal> {
        self.deployment(id).ok_or_else(|| Refusal::UnknownDeployment(id.to_owned()))
    }

    fn deploy(&self, mut target: Tree, request: &Request, reverts: Option<String>) -> Submitted {
        let mut changed = target.changed_since(&self.tree);
        for id in changed.iter().filter(|id| self.tree.get(id).is_none()) {
            let restored = self.last_known(id).filter(|_| reverts.is_some());
            if restored.map_or(self.defaults >= Defaults::V0_6, |it| it.has_0_6_defaults)
                && let Some(new) = target.get(id)
            {
                target.insert(Arc::new(Service { has_0_6_defaults: true, ..Service::clone(new) }));
            }
        }
        changed.extend(
            request.named.iter().filter(|id| self.is_held(id) && self.last_known(id).is_some()).cloned(),
        );
        let locked = || changed.iter().filter_map(|id| Some((id, self.deployment_of(id)?)));
        let cancelled: BTreeMap<&String, &Arc<Deployment>> = locked().map(|(_, it)| (&it.id, it)).collect();
        if !cancelled.is_empty() && !request.force {
            return Err(Refusal::Locked {
                deployments: cancelled.into_keys().cloned().collect(),
                services: locked().map(|(id, _)| id.clone()).collect(),
            });
        }
        let deployment = self.draft(&target, &changed, request, reverts);
        let mut next = self.clone();
        for old in cancelled.values() {
            next.end(
                &old.id,
                Some(format!("cancelled by deployment {} of {}", deployment.id, caller(request))),
            );
        }
        for id in &changed {
            let (old, new) = (self.tree.get(id), target.get(id));
            let stable = self.stable_after_change(id).map(|stable| stable.version);
            next.change_facts(id, |facts| {
                facts.release(stable);
                facts.suspended.take_if(|_| new.is_none_or(|new| new.spec.instances() > 0));
            });
            if let Some(old) = old {
                Arc::make_mut(&mut next.earlier).insert((id.clone(), old.version), old.clone());
            }
            if new.is_none() && self.failures.contains_key(id) {
                Arc::make_mut(&mut next.failures).remove(id);
            } else if old.map(|it| it.last_config_change_at) != new.map(|it| it.last_config_change_at) {
                next.clear_delays(id);
            }
        }
        if target != *self.tree {
            next.tree = Arc::new(target);
        }
        next.transfer_pins(self, &changed, request)?;
        if !request.may_move {
            // A revert restores what was accepted before, but a removed service may have a successor by now.
            let ids = changed.iter().filter(|id| deployment.reverts.is_none() || self.tree.get(id).is_none());
            next.check_conflicts(self, ids, &request.author)?;
        }
        let exempt =
            deployment.reverts.is_some() || deployment.changes.values().all(|it| it.action == Action::Stop);
        let deployment = next.begin(deployment);
        cancelled.values().for_each(|old| next.continue_rest(old, &changed, request.now));
        let running = |desired: &Desired, team| {
            desired.deployments().filter(|it| it.changes.values().any(|it| team_of(&it.role) == team)).count()
        };
        let teams = BTreeSet::from_iter(deployment.changes.values().map(|it| team_of(&it.role)));
        let is_over = |team| running(&next, team) > DEPLOYMENTS_MAX.max(running(self, team));
        if !exempt && next.deployments.len() > DEPLOYMENTS_MAX && teams.into_iter().any(is_over) {
            return Err(Refusal::TooMany);
        }
        Ok((next, deployment))
    }

    /// Begins a deployment for what `old` had left to do for services other than `taken`.
    fn continue_rest(&mut self, old: &Deployment, taken: &BTreeSet<PathId>, now: u64) {
        let mut rest = Deployment { id: self.new_id(now), groups: BTreeMap::new(), ..old.clone() };
        rest.changes.retain(|id, change| change.stage >= old.reached && !taken.contains(id));
        for (id, change) in &mut rest.changes {
            change.after.extend(self.tree.dependencies_of(id).intersection(taken).cloned());
            change.after.sort();
            change.after.dedup();
            change.early = false;
        }
        if !rest.changes.is_empty() {
            rest.order();
            self.begin(rest);
        }
    }

    /// The version to fall back on while the next change of a service is deployed.
    fn stable_after_change(&self, id: &PathId) -> Option<&Arc<Service>> {
        if self.is_held(id) || self.unfinished(id).is_some() { self.stable(id) } else { self.tree.get(id) }
    }

    fn draft(
        &self,
        target: &Tree,
        changed: &BTreeSet<PathId>,
        request: &Request,
        reverts: Option<String>,
    ) -> Deployment {
        let depths = target.depths();
        let removes = changed.iter().any(|id| target.get(id).is_none());
        let old_depths = if removes { self.tree.depths() } else { BTreeMap::new() };
        let kept = changed.iter().filter(|_| removes && reverts.is_none()).filter_map(|id| target.get(id));
        let started = Vec::from_iter(kept.map(|it| &it.spec));
        let mut changes = BTreeMap::new();
        for id in changed {
            let (old, new) = (self.tree.get(id), target.get(id));
            let Some(service) = new.or_else(|| self.last_known(id)) else { continue };
            let stable = self.stable_after_change(id);
            let replaced = |it: &Arc<Service>| {
                it.last_config_change_at != service.last_config_change_at && it.spec.instances() > 0
            };
            let action = match (old, new) {
                (_, None) => Action::Stop,
                (None, _) => Action::Start,
                _ if service.spec.instances() > 0 && old.into_iter().chain(stable).any(replaced) => {
                    Action::Restart
                }
                _ => Action::Scale,
            };
            // An upgrade that needed no promotion has had none, so canaries that are added to it still count.
            let promoted = old.is_none_or(|old| !replaced(old) && old.spec.policy().needs_promotion())
                && self.unfinished(id).is_some_and(|(_, it)| it.canaries == 0);
            let gated = action == Action::Restart
                && stable.or(old).is_some_and(replaced)
                && reverts.is_none()
                && !promoted;
            let policy = service.spec.policy();
            let canaries = if policy.blue_green { u32::MAX } else { policy.canary };
            let depth = depths.get(id).or_else(|| old_depths.get(id)).copied().unwrap_or(0);
            let mut after = Vec::new();
            if stable.is_none() && depth > 0 && !self.deployments.is_empty() {
                after.extend(target.dependencies_of(id));
                after.retain(|it| !changed.contains(it) && self.unfinished(it).is_some());
            }
            let change = Change {
                action,
                pod: service.spec.as_pod().is_some(),
                role: service.spec.role().to_owned(),
                from: old.map(|old| old.version),
                depth,
                stage: 0,
                after,
                successors: old
                    .filter(|_| new.is_none())
                    .map_or(Vec::new(), |it| successors(&it.spec, &started)),
                early: false,
                canaries: if gated { canaries.min(service.spec.instances()) } else { 0 },
            };
            changes.insert(id.clone(), change);
        }
        let mut deployment = Deployment {
            id: self.new_id(request.now),
            version: target.version(),
            author: request.author.clone(),
            started_ms: request.now,
            changes,
            paused: false,
            reverts,
            groups: changed_groups(&self.tree, target),
            reached: 0,
            since_ms: request.now,
        };
        deployment.order();
        deployment
    }

    fn new_id(&self, now: u64) -> String {
        let taken =
            |id: &String| self.deployments.contains_key(id) || self.ended().any(|it| it.deployment.id == *id);
        let base = scramble(u128::from(now) << 64 | u128::from(self.tree.version().0))
            ^ u128::from(self.ended_count) << 64;
        let mut ids = (0..).map(|attempt: u128| uuid_text(with_version(scramble(base ^ attempt), 4)));
        ids.find(|id| !taken(id)).expect("only finitely many ids are taken")
    }
}

fn caller(request: &Request) -> &str {
    if request.author.is_empty() { "an anonymous user" } else { &request.author }
}
