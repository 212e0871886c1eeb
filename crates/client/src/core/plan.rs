//! Accepts that reserve resources and manage volumes besides launching tasks.

use std::sync::Arc;

use proffer_types::call::AcceptCallPart;
use proffer_types::claim::Conversion;
use proffer_types::record::TaskSpec;
use proffer_types::{OfferId, TaskLaunch, command};

use super::{Launch, Operation, Part, Request};
use crate::{TaskDefinition, convert};

/// Offers of one agent in one role, and the steps to take with them. It can express everything that a [`Part`] can.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Plan {
    /// The offers. Their resources are added up.
    pub offers: Vec<OfferId>,
    /// Executed in order; each can use what the ones before have left or produced.
    pub steps: Vec<Step>,
}

impl Plan {
    /// A plan without steps.
    pub fn new(offers: Vec<OfferId>) -> Self {
        Self { offers, steps: Vec::new() }
    }

    /// Appends a step.
    #[must_use]
    pub fn then(mut self, step: impl Into<Step>) -> Self {
        self.steps.push(step.into());
        self
    }
}

impl From<Part> for Plan {
    fn from(part: Part) -> Self {
        Self { offers: part.offers, steps: part.operations.into_iter().map(Step::Run).collect() }
    }
}

/// One step of a [`Plan`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// Launch tasks.
    Run(Operation),
    /// Reserve or unreserve resources, or create, grow or destroy a volume.
    Convert(Conversion),
    /// Launch tasks from definitions. See [`Step::launch`] and [`Step::launch_group`].
    Start(Definitions),
}

/// The tasks of a [`Step::Start`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Definitions(pub(crate) command::Operation);

impl Definitions {
    #[doc(hidden)]
    pub fn record(&self) -> &command::Operation {
        &self.0
    }

    #[doc(hidden)]
    pub fn record_mut(&mut self) -> &mut command::Operation {
        &mut self.0
    }
}

impl Step {
    /// Launches tasks that share one definition. Unlike a [`Launch`], this is not limited to the fields of a `TaskSpec`.
    pub fn launch(definition: TaskDefinition, tasks: Vec<TaskLaunch>) -> Self {
        Self::of_spec(Arc::new(definition.into_record()), tasks)
    }

    /// Launches tasks that start together or not at all, and end together.
    pub fn launch_group(members: Vec<(TaskDefinition, TaskLaunch)>) -> Self {
        Self::of_group(members.into_iter().map(|(definition, task)| (definition.into_record(), task)))
    }

    #[doc(hidden)]
    pub fn of_spec(spec: Arc<TaskSpec>, tasks: Vec<TaskLaunch>) -> Self {
        let tasks = tasks.into_iter().map(Ok).collect();
        Self::Start(Definitions(command::Operation::Launch(command::Launch { spec, tasks })))
    }

    #[doc(hidden)]
    pub fn of_group(members: impl IntoIterator<Item = (TaskSpec, TaskLaunch)>) -> Self {
        let member = |(spec, task)| command::Member { spec: Arc::new(spec), task: Ok(task) };
        Self::Start(Definitions(command::Operation::LaunchGroup(members.into_iter().map(member).collect())))
    }

    /// The operation of a [`Step::Run`].
    pub fn operation(&self) -> Option<&Operation> {
        match self {
            Self::Run(operation) => Some(operation),
            Self::Convert(_) | Self::Start(_) => None,
        }
    }
}

impl From<Operation> for Step {
    fn from(operation: Operation) -> Self {
        Self::Run(operation)
    }
}

impl From<Launch> for Step {
    fn from(launch: Launch) -> Self {
        Self::Run(Operation::Launch(launch))
    }
}

impl From<Conversion> for Step {
    fn from(conversion: Conversion) -> Self {
        Self::Convert(conversion)
    }
}

impl Request {
    /// The offers of each part, if this is an Accept of either form.
    pub(crate) fn accepted_offers(&self) -> Vec<&[OfferId]> {
        match self {
            Self::Accept { parts, .. } => parts.iter().map(|part| &part.offers[..]).collect(),
            Self::AcceptPlans { plans, .. } => plans.iter().map(|plan| &plan.offers[..]).collect(),
            _ => Vec::new(),
        }
    }

    /// Those parts as the masters get them.
    pub(super) fn accepted_parts(&self) -> Vec<AcceptCallPart> {
        match self {
            Self::Accept { parts, .. } => convert::parts(parts),
            Self::AcceptPlans { plans, .. } => convert::plans(plans),
            _ => Vec::new(),
        }
    }
}
