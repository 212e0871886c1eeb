//! Marathon's launch queue: what waits, and why offers were not used.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_cluster::Short;
use proffer_marathon::Service;

use crate::assess::assess;
use crate::{Actual, AgentId, Desired, Offer};

/// For how many agents a waiting service keeps the last unused offer.
const UNUSED_MAX: usize = 128;

/// Why an offer was not used. The order is that of Marathon's summaries, which also list reasons that never occur here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rejection {
    /// The service does not accept the role of the resources.
    UnfulfilledRole,
    /// A constraint does not hold, or the agent lacks a feature.
    UnfulfilledConstraint,
    /// The reservation of a persistent volume is elsewhere.
    NoCorrespondingReservationFound,
    /// The agent takes no tasks.
    AgentMaintenance,
    /// Too few CPUs.
    InsufficientCpus,
    /// Too little memory.
    InsufficientMemory,
    /// Too little disk space.
    InsufficientDisk,
    /// Too few GPUs.
    InsufficientGpus,
    /// Too few ports, or not the required ones.
    InsufficientPorts,
    /// The agent is kept for services that need its GPUs.
    DeclinedScarceResources,
}

impl Rejection {
    const ALL: [(Self, &'static str); 10] = [
        (Self::UnfulfilledRole, "UnfulfilledRole"),
        (Self::UnfulfilledConstraint, "UnfulfilledConstraint"),
        (Self::NoCorrespondingReservationFound, "NoCorrespondingReservationFound"),
        (Self::AgentMaintenance, "AgentMaintenance"),
        (Self::InsufficientCpus, "InsufficientCpus"),
        (Self::InsufficientMemory, "InsufficientMemory"),
        (Self::InsufficientDisk, "InsufficientDisk"),
        (Self::InsufficientGpus, "InsufficientGpus"),
        (Self::InsufficientPorts, "InsufficientPorts"),
        (Self::DeclinedScarceResources, "DeclinedScarceResources"),
    ];

    /// The name in JSON.
    pub fn name(self) -> &'static str {
        Self::ALL[self as usize].1
    }

    pub(crate) fn all_of(shorts: &[Short]) -> Vec<Self> {
        let reason = |short: &Short| match short {
            Short::Role => Self::UnfulfilledRole,
            Short::Value(_) | Short::Spread(_) | Short::Feature(_) | Short::Consent(_) | Short::Mount(_) => {
                Self::UnfulfilledConstraint
            }
            Short::Unreachable | Short::Maintenance | Short::Unable => Self::AgentMaintenance,
            Short::Scalar(0) => Self::InsufficientCpus,
            Short::Scalar(1) => Self::InsufficientMemory,
            Short::Scalar(3) => Self::InsufficientGpus,
            Short::Scalar(_) | Short::Volume(_) => Self::InsufficientDisk,
            Short::Port(_) | Short::DynamicPorts => Self::InsufficientPorts,
        };
        let mut reasons: Vec<Self> = shorts.iter().map(reason).collect();
        reasons.dedup();
        reasons
    }
}

/// An offer that a service did not use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unused {
    /// The offer.
    pub offer: Arc<Offer>,
    /// All reasons, in order.
    pub reasons: Vec<Rejection>,
    /// When it was refused.
    pub at_ms: u64,
}

/// The offers that a service has seen since it began to wait.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OfferStats {
    /// How many it has seen.
    pub processed: u64,
    /// How many of them it did not use.
    pub unused: u64,
    /// When it last used one.
    pub last_used_ms: Option<u64>,
    /// When it last refused one.
    pub last_unused_ms: Option<u64>,
    /// The last offer of each agent if it was not used, for at most 128 agents.
    pub last_unused: BTreeMap<AgentId, Unused>,
    /// Refusals by their first reason.
    refusals: [u64; 10],
}

impl OfferStats {
    pub(crate) fn accept(&mut self, agent: AgentId, now: u64) {
        self.processed += 1;
        self.last_used_ms = Some(now);
        self.last_unused.remove(&agent);
    }

    pub(crate) fn refuse(&mut self, offer: &Arc<Offer>, reasons: Vec<Rejection>, now: u64) {
        self.processed += 1;
        self.unused += 1;
        self.last_unused_ms = Some(now);
        self.refusals[reasons[0] as usize] += 1;
        if self.last_unused.len() < UNUSED_MAX || self.last_unused.contains_key(&offer.agent) {
            self.last_unused.insert(offer.agent, Unused { offer: offer.clone(), reasons, at_ms: now });
        }
    }

    /// For the last offer of each agent: each reason, how many offers it declined, and how many got that far.
    pub fn last_offers(&self) -> Vec<(Rejection, u64, u64)> {
        let mut refusals = [0; 10];
        self.last_unused.values().for_each(|unused| refusals[unused.reasons[0] as usize] += 1);
        funnel(refusals, self.last_unused.len() as u64)
    }

    /// The same as [`last_offers`](Self::last_offers), for all offers.
    pub fn launch_attempt(&self) -> Vec<(Rejection, u64, u64)> {
        funnel(self.refusals, self.processed)
    }
}

fn funnel(refusals: [u64; 10], mut left: u64) -> Vec<(Rejection, u64, u64)> {
    let stage = |((reason, _), declined): ((Rejection, &str), u64)| {
        left -= declined;
        (reason, declined, left + declined)
    };
    Rejection::ALL.into_iter().zip(refusals).map(stage).collect()
}

/// Instances that wait for offers or for their backoff.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Queued {
    /// Their definition.
    pub service: Arc<Service>,
    /// How many.
    pub count: u32,
    /// Since when they wait.
    pub since_ms: u64,
    /// The rest of the backoff.
    pub delay_left_ms: u64,
    /// The offers that they have seen.
    pub offers: OfferStats,
}

/// Everything that waits to be launched.
pub fn queue(desired: &Desired, actual: &Actual, now: u64) -> Vec<Queued> {
    let mut queue = Vec::new();
    for id in desired.tree.services().keys() {
        let service = assess(desired, actual, id, now);
        for want in service.wants {
            let waiting = actual.waiting.get(&want.key());
            let since_ms = waiting.map_or(now, |waiting| waiting.since_ms);
            let offers = waiting.map(|waiting| waiting.offers.clone()).unwrap_or_default();
            queue.push(Queued {
                service: want.service,
                count: want.count,
                since_ms,
                delay_left_ms: 0,
                offers,
            });
        }
        queue.extend(service.delayed.into_iter().map(|(want, delay)| Queued {
            service: want.service,
            count: want.count,
            since_ms: desired.last_failure(id).map_or(now, |failure| failure.at_ms),
            delay_left_ms: delay.until_ms - now,
            offers: OfferStats::default(),
        }));
    }
    queue
}
