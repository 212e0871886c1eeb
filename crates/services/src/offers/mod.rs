//! Offers, for all policies. [`Offers::share`] decides what is requested in a role and which policy gets each offer. The
//! policy puts its choices into a [`Draft`], and an [`Accept`] returns the result of each.

mod accept;
pub(crate) mod calls;
mod stock;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::mem::take;
use std::time::Duration;

use proffer_client::Offer;
use proffer_cluster::{Need, Requests};
use proffer_types::demand::Purpose as Queued;
use tokio::sync::mpsc;

use crate::launch::Purpose;
pub(crate) use accept::{Accept, Cause, Draft, Refusal};
use calls::Call;
pub(crate) use stock::Stock;

/// How long resources that nothing waits for are withheld. A revive clears it.
pub(crate) const FILTER: Duration = Duration::from_secs(5);

/// What a policy with its own loop waits for.
#[derive(Debug)]
pub(crate) enum Request {
    Packages(Requests),
    Jobs { requests: Requests, has_launched: bool },
}

#[derive(Debug)]
pub(crate) struct Offers {
    /// The offers that arrived since the last turn.
    pub(crate) held: Vec<Offer>,
    /// The same for the entries of jobs in the queues.
    pub(crate) queued: Vec<Offer>,
    packages: Requests,
    jobs: Requests,
    has_launched: bool,
    /// What was last requested for all policies together.
    requested: Requests,
    calls: mpsc::UnboundedSender<Call>,
}

impl Offers {
    pub(crate) fn new(calls: mpsc::UnboundedSender<Call>) -> Self {
        let (held, packages, jobs, requested) = Default::default();
        Self { held, queued: Vec::new(), packages, jobs, has_launched: false, requested, calls }
    }

    pub(crate) fn send(&self, call: Call) {
        // If the worker has stopped, the term is about to end.
        drop(self.calls.send(call));
    }

    pub(crate) fn on_request(&mut self, request: Request) {
        match request {
            Request::Packages(requests) => self.packages.update(requests),
            Request::Jobs { requests, has_launched } => {
                self.jobs.update(requests);
                self.has_launched |= has_launched;
            }
        }
    }

    /// What the packages lack room for.
    pub(crate) fn package_needs(&self) -> impl Iterator<Item = Need> {
        self.packages.needs.iter().cloned()
    }

    /// The held offers for services and jobs. Packages choose their ports before they get an offer.
    pub(crate) fn held_for_tasks(&mut self) -> impl Iterator<Item = &mut Offer> {
        self.held
            .iter_mut()
            .filter(|offer| !self.packages.roles.contains_key(&offer.role))
            .chain(&mut self.queued)
    }

    /// Divides the held offers, and requests further ones. Within a role the order is: packages, services, jobs.
    /// `requests` are those of the services, and `place` returns their draft for each offer.
    /// Returns the offers that the packages and the jobs must accept or decline.
    pub(crate) fn share(
        &mut self,
        mut requests: Requests,
        has_queues: bool,
        place: impl FnOnce(&[Offer]) -> Vec<Draft<Purpose>>,
    ) -> [Vec<Offer>; 2] {
        self.packages.roles.iter().for_each(|(role, shapes)| requests.add(role, shapes.as_deref()));
        requests.revive.append(&mut self.packages.revive);
        // An entry without shapes still lets the role's ordinary offers use room that is held for batch work.
        for role in Vec::from_iter(requests.roles.keys().cloned()) {
            requests.hold(
                &role,
                "packages",
                Queued::Service,
                self.package_needs().filter(|it| it.role == role).map(|it| it.shape).collect(),
            );
        }
        for (role, queue) in &self.jobs.queues {
            queue.iter().for_each(|entry| requests.enqueue(role, entry.clone()));
        }
        if !has_queues {
            requests.flatten();
        }

        let (mut held, mut unused) = (take(&mut self.held), Vec::new());
        let packages = held.extract_if(.., |offer| self.packages.roles.contains_key(&offer.role)).collect();
        let mut jobs = take(&mut self.queued);
        for (draft, offer) in place(&held).into_iter().zip(held) {
            match (draft.is_empty(), !has_queues && self.jobs.roles.contains_key(&offer.role)) {
                (true, true) => jobs.push(offer),
                (true, false) => unused.push(offer.id),
                (false, true) => self.send(Call::Accept(draft.accept(false, Duration::ZERO))),
                (false, false) => self.send(Call::Accept(draft.accept(false, FILTER))),
            }
        }
        if !unused.is_empty() {
            self.send(Call::Decline(unused));
        }
        // This comes last, because a revive may have to clear the filters above.
        let has_launched = take(&mut self.has_launched);
        if has_launched || requests != self.requested {
            self.requested = Requests { revive: BTreeSet::new(), ..requests.clone() };
            self.send(Call::Request { requests, has_launched });
        }
        [packages, jobs]
    }
}
