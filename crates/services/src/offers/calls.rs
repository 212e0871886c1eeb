//! Requests, declines and kills, and the worker that makes the calls of the event loop.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use proffer_client::{CallError, Demand, Handle, QueueEntry, Step};
use proffer_cluster::Requests;
use proffer_types::{FrameworkInfo, OfferId, Role, TaskId};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::{Accept, FILTER};
use crate::active::{Outcome, Term};
use crate::launch::Purpose;

/// The pause before a refused kill or change of roles is tried again.
const RETRY: Duration = Duration::from_secs(1);
/// Above this, the framework leaves the roles that need no offers.
const IDLE_ROLES_MAX: usize = 64;

#[derive(Debug)]
pub(crate) enum Call {
    Accept(Accept<Purpose>),
    Decline(Vec<OfferId>),
    Kill(proffer_deployments::TaskId),
    // `has_launched` reports launches that did not pass through this worker.
    Request { requests: Requests, has_launched: bool },
}

pub(crate) async fn decline(handle: &Handle, offers: Vec<OfferId>, filter: Duration) {
    if !offers.is_empty() {
        // An offer that cannot be declined is no longer held.
        drop(handle.decline(offers, Some(filter)).await);
    }
}

/// Returns whether the leader has accepted the order.
pub(crate) async fn kill(handle: &Handle, task: &impl ToString) -> Result<bool, CallError> {
    let Ok(task) = TaskId::new(&task.to_string()) else { return Ok(false) };
    match handle.kill(&task, None).await.inspect_err(|error| debug!(%task, %error, "kill failed")) {
        Err(CallError::Refused(_)) => Ok(false),
        result => result.map(|()| true),
    }
}

/// Makes the calls in rounds. A Kill must follow the Accept of its task, and a Revive the Decline whose filter it clears.
pub(crate) async fn perform(term: Term, info: FrameworkInfo, mut calls: mpsc::UnboundedReceiver<Call>) {
    let mut roles = Roles { info, ..Roles::default() };
    let (mut kills, mut round) = (JoinSet::new(), Vec::new());
    loop {
        // The timeout retries a change of roles that was refused.
        if timeout(RETRY * 5, calls.recv_many(&mut round, 1_024)).await == Ok(0) {
            return;
        }
        let (mut accepts, mut declines, mut doomed) = (Vec::new(), Vec::new(), Vec::new());
        for call in round.drain(..) {
            match call {
                Call::Accept(call) => accepts.push(accept(&term, call)),
                Call::Decline(offers) => declines.push(decline(&term.handle, offers, FILTER)),
                Call::Kill(task) => doomed.push(task),
                Call::Request { requests, has_launched } => {
                    roles.requests.update(requests);
                    roles.has_launched |= has_launched;
                }
            }
        }
        roles.has_launched |= !accepts.is_empty();
        tokio::join!(join_all(accepts), join_all(declines));
        while kills.try_join_next().is_some() {}
        for task in doomed {
            let term = term.clone();
            kills.spawn(async move {
                if let Ok(false) = kill(&term.handle, &task).await {
                    sleep(RETRY).await;
                    term.report(Outcome::NotKilled(task.instance));
                }
            });
        }
        if let Err(CallError::Refused(refused)) = roles.update(&term.handle).await {
            warn!(%refused, "cannot request offers in the roles of the services; retrying");
        }
    }
}

async fn accept(term: &Term, call: Accept<Purpose>) {
    let converts = call.plans.iter().flat_map(|plan| &plan.steps).any(|it| matches!(it, Step::Convert(_)));
    let results = call.send(&term.handle).await.into_iter().flatten();
    let refused = results.filter_map(|(purpose, refusal)| Some(Outcome::Refused(purpose, refusal?)));
    refused.chain(converts.then_some(Outcome::Converted)).for_each(|outcome| term.report(outcome));
}

/// The framework's roles, and which of them get offers.
#[derive(Default)]
struct Roles {
    info: FrameworkInfo,
    /// Roles that are not suppressed.
    open: BTreeSet<Role>,
    requests: Requests,
    /// What the leader was last told.
    stated: BTreeMap<Role, (Option<Demand>, Vec<QueueEntry>)>,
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
        let nothing = Default::default();
        let all = self
            .info
            .roles
            .iter()
            .map(|role| (role.clone(), (self.requests.demand(role), self.requests.queue(role))));
        let due = Vec::from_iter(all.filter(|(role, new)| {
            new != self.stated.get(role).unwrap_or(&nothing) || (self.has_launched && *new != nothing)
        }));
        let calls =
            due.iter().map(|(role, (demand, queue))| handle.set_queue(role, demand.clone(), queue.clone()));
        let results = join_all(calls).await;
        self.stated.extend(
            due.into_iter().zip(&results).filter(|(_, result)| result.is_ok()).map(|(stated, _)| stated),
        );
        results.into_iter().collect::<Result<(), _>>()?;
        self.has_launched = false;
        Ok(())
    }
}
