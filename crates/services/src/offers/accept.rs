//! Builds an Accept from items, such as instances or attempts, and reads the result of each from the response.

use std::sync::Arc;
use std::time::Duration;

use proffer_client::{Accepted, CallError, Handle, Offer, Plan, RefusedTask, Step};
use proffer_types::command::Operation;
use proffer_types::command::Refusal::{self as Code, Atomic, Group};
use proffer_types::limits::{ACCEPT_CONVERSIONS_MAX, ACCEPT_TASKS_MAX};
use proffer_types::{ErrorReason, Resources};
use proffer_wire::messages::refusal_code;

use super::Stock;

/// The specs of one draft stay far below the limit of a call.
const BYTES_MAX: u64 = 4 << 20;
/// The tasks and the conversions that one more item may add.
const ITEM_MAX: usize = 200;

/// An item with the numbers of its conversions and tasks.
type Counted<T> = (T, usize, usize);
/// Each item, and why it was refused.
type Results<T> = Vec<(T, Option<Refusal>)>;

/// Operations on the offers of one agent in one role.
#[derive(Debug)]
pub(crate) struct Draft<T> {
    plan: Plan,
    stock: Stock,
    items: Vec<Counted<T>>,
    conversions: usize,
    tasks: usize,
    bytes: u64,
}

impl<T> Draft<T> {
    pub(crate) fn new(offers: &[Offer]) -> Self {
        let offered = offers.iter().try_fold(Resources::new(), |sum, it| sum.checked_add(&it.resources));
        let stock = Stock { role: offers[0].role.clone(), free: offered.unwrap_or_default() };
        let plan = Plan::new(offers.iter().map(|offer| offer.id).collect());
        Self { plan, stock, items: Vec::new(), conversions: 0, tasks: 0, bytes: 0 }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Whether further items should wait for the next offer.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes > BYTES_MAX
            || self.tasks + ITEM_MAX > ACCEPT_TASKS_MAX
            || self.conversions + ITEM_MAX > ACCEPT_CONVERSIONS_MAX
    }

    /// Adds an item with the steps that `build` draws from the stock. An error leaves the draft unchanged.
    pub(crate) fn add<E>(
        &mut self,
        item: T,
        build: impl FnOnce(&mut Stock) -> Result<Vec<Step>, E>,
    ) -> Result<(), E> {
        let (mut left, conversions, tasks) = (self.stock.clone(), self.conversions, self.tasks);
        build(&mut left)?.into_iter().for_each(|step| self.push(step));
        self.stock = left;
        self.items.push((item, self.conversions - conversions, self.tasks - tasks));
        Ok(())
    }

    fn push(&mut self, mut step: Step) {
        self.conversions += usize::from(matches!(step, Step::Convert(_)));
        if let Step::Start(definitions) = &mut step {
            let operation = definitions.record_mut();
            for task in operation.tasks().filter_map(|(_, task)| task.as_ref().ok()) {
                self.tasks += 1;
                self.bytes += task.env.iter().map(|(name, it)| name.len() + it.len()).sum::<usize>() as u64;
            }
            // Tasks that share a spec are one operation, so that the spec is sent once.
            if let Some(Step::Start(last)) = self.plan.steps.last_mut()
                && let (Operation::Launch(last), Operation::Launch(next)) =
                    (last.record_mut(), &mut *operation)
                && Arc::ptr_eq(&last.spec, &next.spec)
            {
                return last.tasks.append(&mut next.tasks);
            }
            self.bytes += operation.specs().map(|spec| spec.plain_bytes()).sum::<u64>();
        }
        self.plan.steps.push(step);
    }

    /// The rest of the offers is withheld for the time of `filter`, unless items may have been left out.
    pub(crate) fn accept(self, is_atomic: bool, filter: Duration) -> Accept<T> {
        let filter = if self.is_full() { Duration::ZERO } else { filter };
        Accept { plans: vec![self.plan], items: self.items, is_atomic, filter }
    }
}

/// One call.
#[derive(Debug)]
pub(crate) struct Accept<T> {
    pub(crate) plans: Vec<Plan>,
    items: Vec<Counted<T>>,
    is_atomic: bool,
    pub(super) filter: Duration,
}

impl<T> Accept<T> {
    /// Adds the operations on another agent.
    pub(crate) fn and(mut self, other: Self) -> Self {
        self.plans.extend(other.plans);
        self.items.extend(other.items);
        self
    }

    /// Makes the call. An error means that its effect is unknown.
    pub(crate) async fn send(mut self, handle: &Handle) -> Result<Results<T>, CallError> {
        let plans = std::mem::take(&mut self.plans);
        let response = handle.accept_plans(plans, self.is_atomic, Some(self.filter)).await;
        self.results(response)
    }

    pub(crate) fn results(self, response: Result<Accepted, CallError>) -> Result<Results<T>, CallError> {
        let (of_all, accepted) = match response {
            Ok(accepted) => (root_cause(accepted.refusals()).filter(|_| self.is_atomic), accepted),
            Err(CallError::Refused(it)) => (Some(Refusal::new(&it.reason, &it.message)), Accepted::default()),
            Err(error) => return Err(error),
        };
        let mut conversions = accepted.conversions.iter().map(|it| it.as_ref().err());
        let mut tasks = accepted.tasks().map(|it| it.as_ref().err());
        let result = |(item, converted, launched): Counted<T>| {
            let before = Vec::from_iter(conversions.by_ref().take(converted).flatten());
            let refused = Vec::from_iter(tasks.by_ref().take(launched).flatten());
            let is_launched = launched > 0 && refused.is_empty();
            let own = root_cause(before.into_iter().chain(refused)).filter(|_| !is_launched);
            (item, of_all.clone().or(own))
        };
        Ok(self.items.into_iter().map(result).collect())
    }
}

/// The first refusal that is not merely the consequence of another.
fn root_cause<'a>(all: impl Iterator<Item = &'a RefusedTask>) -> Option<Refusal> {
    let first = all.min_by_key(|it| [Atomic, Group].map(refusal_code).contains(&it.reason.as_str()))?;
    Some(Refusal::new(&first.reason, &first.message))
}

#[derive(Clone, Debug)]
pub(crate) struct Refusal {
    pub(crate) cause: Cause,
    pub(crate) message: String,
}

/// Each policy decides which of these it retries, and which count as a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    InvalidOffer,
    AgentUnavailable,
    LimitReached,
    /// A volume is not as it was listed.
    VolumeChanged,
    Other,
}

impl Refusal {
    fn new(reason: &str, message: &str) -> Self {
        // The refusal of an atomic call has its cause only in the message.
        let is_atomic = reason == refusal_code(Atomic);
        let is = |code: Code| reason == refusal_code(code) || (is_atomic && message.contains(code.text()));
        let of_volumes = [Code::VolumeExists, Code::VolumeUnclaimed, Code::VolumeUnavailable];
        let cause = match ErrorReason::from_name(reason) {
            Some(ErrorReason::InvalidOffer) => Cause::InvalidOffer,
            _ if is(Code::AgentUnavailable) => Cause::AgentUnavailable,
            _ if is(Code::LimitReached) => Cause::LimitReached,
            _ if of_volumes.into_iter().any(is) => Cause::VolumeChanged,
            _ => Cause::Other,
        };
        Self { cause, message: message.to_owned() }
    }
}
