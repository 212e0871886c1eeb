//! Deployments: which services a change affects, and in which order.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_marathon::{Group, PathId, Service, Tree, Version};
use serde::{Deserialize, Serialize};

use crate::Desired;

/// What a deployment does to a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    /// Creates it.
    Start,
    /// Changes the number of instances, or a setting that no task can notice.
    Scale,
    /// Replaces its instances.
    Restart,
    /// Removes it.
    Stop,
}

impl Action {
    /// The name in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Scale => "scale",
            Self::Restart => "restart",
            Self::Stop => "stop",
        }
    }
}

/// A deployment's change of one service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The kind of change.
    pub action: Action,
    /// Whether the service is a pod.
    pub pod: bool,
    /// The service's role.
    pub role: String,
    /// The version that a rollback restores; `None` for a new service.
    pub from: Option<Version>,
    /// The length of the longest dependency path below the service.
    pub(crate) depth: u32,
    /// Changes with the same number run side by side, after all with a lower one. Numbers are dense.
    pub(crate) stage: u32,
    /// Dependencies that other deployments are still changing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) after: Vec<PathId>,
    /// For a removal: the services that take over its ports. It keeps serving until they work.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) successors: Vec<PathId>,
    /// It has begun before its stage, because its own dependencies were met.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) early: bool,
    /// How many new instances start before promotion; 0 if it needs none, or has been promoted.
    pub(crate) canaries: u32,
}

/// A change in progress. It locks its services.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deployment {
    /// A UUID.
    pub id: String,
    /// The version of the tree that it created.
    pub version: Version,
    /// Who asked for it.
    pub author: String,
    /// When it began.
    pub started_ms: u64,
    /// The services that it changes.
    pub changes: BTreeMap<PathId, Change>,
    /// Whether a user has paused it.
    pub paused: bool,
    /// The deployment that it takes back. A rollback has no canaries and no deadline.
    pub reverts: Option<String>,
    /// The earlier settings of the groups that it changes; `None` for a new group.
    pub(crate) groups: BTreeMap<PathId, Option<Group>>,
    /// The services of all lower stages have reached their targets. A later failure there does not hold up the rest.
    pub(crate) reached: u32,
    /// When it last advanced, was resumed or was promoted.
    pub(crate) since_ms: u64,
}

/// A deployment that is over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ended {
    /// The deployment as it was last.
    pub deployment: Arc<Deployment>,
    /// Why it did not succeed.
    pub failure: Option<String>,
}

/// Actions that run side by side.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Step {
    /// One for each service.
    pub actions: Vec<StepAction>,
}

/// An action of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepAction {
    /// What happens.
    pub action: Action,
    /// The service.
    pub service: PathId,
    /// Whether the service is a pod.
    pub pod: bool,
}

impl StepAction {
    /// Marathon's name, such as `StartApplication`.
    pub fn name(&self) -> &'static str {
        match (self.action, self.pod) {
            (Action::Start, false) => "StartApplication",
            (Action::Scale, false) => "ScaleApplication",
            (Action::Restart, false) => "RestartApplication",
            (Action::Stop, false) => "StopApplication",
            (Action::Start, true) => "StartPod",
            (Action::Scale, true) => "ScalePod",
            (Action::Restart, true) => "RestartPod",
            (Action::Stop, true) => "StopPod",
        }
    }
}

impl Deployment {
    /// The steps as Marathon shows them. A new service is started in a step that does nothing, and then scaled.
    pub fn steps(&self) -> Vec<Step> {
        let mut steps = vec![Step::default(); self.stages() as usize];
        let mut start = Step::default();
        for (id, change) in &self.changes {
            let mut action = StepAction { action: change.action, service: id.clone(), pod: change.pod };
            if change.action == Action::Start {
                start.actions.push(action.clone());
                action.action = Action::Scale;
            }
            steps[change.stage as usize].actions.push(action);
        }
        if let Some(at) = self.start_step() {
            steps.insert(at, start);
        }
        steps
    }

    /// The index of the running step in [`steps`](Self::steps).
    pub fn current_step(&self) -> usize {
        let reached = self.reached as usize;
        reached + usize::from(self.start_step().is_some_and(|at| at <= reached))
    }

    /// The groups that it creates, removes or changes the settings of.
    pub fn groups(&self) -> impl Iterator<Item = &PathId> {
        self.groups.keys()
    }

    fn start_step(&self) -> Option<usize> {
        let first = self.changes.values().filter(|it| it.action != Action::Stop).map(|it| it.stage).min()?;
        self.changes.values().any(|change| change.action == Action::Start).then_some(first as usize)
    }

    pub(crate) fn step_count(&self) -> usize {
        self.stages() as usize + usize::from(self.start_step().is_some())
    }

    pub(crate) fn stages(&self) -> u32 {
        self.changes.values().map(|change| change.stage + 1).max().unwrap_or(0)
    }

    /// The changes of the running stage.
    pub(crate) fn running(&self) -> impl Iterator<Item = (&PathId, &Change)> {
        self.changes.iter().filter(|(_, change)| change.stage == self.reached)
    }

    /// Whether a removed service still serves in place of its successors.
    pub(crate) fn has_predecessor(&self) -> bool {
        self.changes.values().any(|it| !it.successors.is_empty() && it.stage > self.reached)
    }

    /// Assigns the stages: removals with dependents first, the rest with dependencies first, and removals that have successors.
    pub(crate) fn order(&mut self) {
        let key = |change: &Change| match change.action {
            Action::Stop if change.successors.is_empty() => (0, u32::MAX - change.depth),
            Action::Stop => (2, u32::MAX - change.depth),
            _ => (1, change.depth),
        };
        let mut keys: Vec<_> = self.changes.values().map(key).collect();
        keys.sort_unstable();
        keys.dedup();
        for change in self.changes.values_mut() {
            change.stage = keys.partition_point(|other| *other < key(change)) as u32;
        }
        self.reached = 0;
    }
}

/// The settings in `old` of the groups that differ in `new`.
pub(crate) fn changed_groups(old: &Tree, new: &Tree) -> BTreeMap<PathId, Option<Group>> {
    fn settings<'a>(tree: &'a Tree, id: &PathId) -> Option<(&'a [PathId], bool)> {
        tree.group(id).map(|group| (&group.dependencies[..], group.enforce_role))
    }
    let ids = old.groups().keys().chain(new.groups().keys());
    ids.filter(|id| settings(old, id) != settings(new, id))
        .map(|id| (id.clone(), old.group(id).cloned()))
        .collect()
}

/// Something to publish as an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// A deployment began.
    Started(Arc<Deployment>),
    /// The step with this index began.
    StepStarted(Arc<Deployment>, usize),
    /// The step with this index is complete.
    StepSucceeded(Arc<Deployment>, usize),
    /// All services of a deployment reached their targets.
    Succeeded(Arc<Deployment>),
    /// A deployment was cancelled or has failed, with the reason.
    Failed(Arc<Deployment>, String),
    /// The last instance of a removed service has stopped.
    Removed(Arc<Service>),
}

impl Desired {
    /// What has happened since `old`, an earlier state of this value.
    pub fn notices_since(&self, old: &Desired) -> Vec<Notice> {
        let mut notices = Vec::new();
        let count = self.ended_count.saturating_sub(old.ended_count) as usize;
        for Ended { deployment, failure } in self.ended.iter().skip(self.ended.len().saturating_sub(count)) {
            advance(old, deployment, &mut notices);
            notices.push(match failure {
                Some(reason) => Notice::Failed(deployment.clone(), reason.clone()),
                None => Notice::Succeeded(deployment.clone()),
            });
        }
        for deployment in self.deployments() {
            if !old.deployment(&deployment.id).is_some_and(|old| Arc::ptr_eq(old, deployment)) {
                advance(old, deployment, &mut notices);
            }
        }
        notices
    }
}

/// Adds the notices that lead from the state of `deployment` in `old` to its present one.
fn advance(old: &Desired, deployment: &Arc<Deployment>, notices: &mut Vec<Notice>) {
    let (steps, current) = (deployment.steps(), deployment.current_step());
    let before = old.deployment(&deployment.id).map(|old| old.current_step());
    if before.is_none() {
        notices.push(Notice::Started(deployment.clone()));
    }
    for (index, step) in steps.iter().enumerate().take(current + 1).skip(before.unwrap_or(0)) {
        if before != Some(index) {
            notices.push(Notice::StepStarted(deployment.clone(), index));
        }
        if index < current {
            let stopped = step.actions.iter().filter(|action| action.action == Action::Stop);
            notices
                .extend(stopped.filter_map(|it| old.last_known(&it.service)).cloned().map(Notice::Removed));
            notices.push(Notice::StepSucceeded(deployment.clone(), index));
        }
    }
}
