//! Mistakes of schedulers that show in the cluster's state.

use std::collections::BTreeSet;
use std::fmt;

use proffer_types::Task;
use proffer_types::framework::FrameworkState;
use proffer_types::{FrameworkId, Resources};

use crate::cluster::Cluster;
use crate::state::State;

/// An offer that is unanswered for this long is hoarded.
const HOARDED_MS: u64 = 10_000;

/// A kind of mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Kind {
    /// A dynamic reservation that no task uses.
    LeakedReservation,
    /// A task that no scheduler manages.
    OrphanedTask,
    /// An offer that was neither accepted nor declined for 10 s.
    HoardedOffer,
    /// A goal of the test does not hold.
    GoalNotReached,
    /// The scheduler panicked.
    Panic,
}

/// A mistake that was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Its kind.
    pub kind: Kind,
    /// What was seen, for people.
    pub detail: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            Kind::LeakedReservation => "leaked reservation",
            Kind::OrphanedTask => "orphaned task",
            Kind::HoardedOffer => "hoarded offer",
            Kind::GoalNotReached => "goal not reached",
            Kind::Panic => "panic",
        };
        write!(f, "{kind}: {}", self.detail)
    }
}

/// The orphaned tasks and leaked reservations of a cluster that has settled. `wanted` says which tasks may exist.
pub fn leftovers(state: &State, wanted: impl Fn(&Task) -> bool) -> Vec<Finding> {
    let registry = &state.registry;
    let mut findings = Vec::new();
    for task in state.tasks() {
        let Some(framework) = registry.framework(task.framework) else { continue };
        let is_managed = framework.state == FrameworkState::Connected || framework.info.ends_with_tasks;
        let why = match (is_managed, wanted(task)) {
            (false, _) => {
                "no scheduler is connected to its framework. After a restart, take it over as a standby or by its id"
            }
            (true, false) => "the test does not want it",
            (true, true) => continue,
        };
        let detail =
            format!("{} of `{}` is {}, but {why}", task.task_id, framework.info.name, task.status.state);
        findings.push(Finding { kind: Kind::OrphanedTask, detail });
    }
    for agent in registry.agents() {
        for (attribution, reservation) in &agent.claims.reservations {
            if agent.used.part(attribution).is_empty() {
                let resources = Resources::of(attribution.clone(), reservation.quantities.clone());
                let detail = format!("no task uses {resources} on {}. Unreserve it", agent.info.hostname);
                findings.push(Finding { kind: Kind::LeakedReservation, detail });
            }
        }
    }
    findings
}

/// Finds hoarded offers, and reports one per framework.
#[derive(Debug, Default)]
pub struct OfferWatch {
    reported: BTreeSet<FrameworkId>,
}

impl OfferWatch {
    /// Checks the outstanding offers. Call it about once a second.
    pub async fn check(&mut self, cluster: &Cluster) -> Vec<Finding> {
        let is_calm = cluster.0.now_ms() >= cluster.0.lock().disturbed_until_ms + HOARDED_MS;
        let Some(view) = cluster.view().await.filter(|_| is_calm) else { return Vec::new() };
        let old = view.unfiltered_offers.iter().filter(|live| live.made_at + HOARDED_MS <= view.time.0);
        old.filter(|live| self.reported.insert(live.offer.framework))
            .map(|live| {
                let name = view.registry.framework(live.offer.framework).map_or("", |it| &it.info.name);
                let detail = format!(
                    "`{name}` has held {} for {} s, and no other framework can use it. Decline offers that you do not need",
                    live.offer.resources,
                    HOARDED_MS / 1_000
                );
                Finding { kind: Kind::HoardedOffer, detail }
            })
            .collect()
    }
}
