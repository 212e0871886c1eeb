//! Accepts that reserve resources and manage volumes besides launching tasks.

use proffer_types::OfferId;
use proffer_types::claim::Conversion;

use super::{Launch, Operation, Part, Request};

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
}

impl Step {
    /// The operation, if this step launches tasks.
    pub fn operation(&self) -> Option<&Operation> {
        match self {
            Self::Run(operation) => Some(operation),
            Self::Convert(_) => None,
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
    /// The offers and operations of each part, if this is an Accept of either form. A conversion is `None`.
    pub(super) fn accepts(&self) -> Vec<(&[OfferId], Vec<Option<&Operation>>)> {
        match self {
            Self::Accept { parts, .. } => parts
                .iter()
                .map(|part| (&part.offers[..], part.operations.iter().map(Some).collect()))
                .collect(),
            Self::AcceptPlans { plans, .. } => plans
                .iter()
                .map(|plan| (&plan.offers[..], plan.steps.iter().map(Step::operation).collect()))
                .collect(),
            _ => Vec::new(),
        }
    }
}
