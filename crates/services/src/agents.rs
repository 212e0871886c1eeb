//! Keeps the planner's picture of the agents, their reservations and their volumes current.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proffer_client::Offer;
use proffer_cluster::{Agent, AgentId, Cluster, pools};
use proffer_deployments::Actual;
use proffer_types::agent::Contact;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::active::{Outcome, Term};
use crate::observe::{attributes, list};

/// No event tells a framework what other frameworks use, or that an agent has joined.
const PERIOD: Duration = Duration::from_secs(2);
/// The shortest time between two lists.
const PAUSE: Duration = Duration::from_millis(50);

/// The time that services have to ask for an agent that has joined or returned.
const HEAD_START: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Agents {
    /// Asks for a new list at once.
    pub(crate) refresh: Arc<Notify>,
    /// Agents first seen in an offer, which a list that is being read may lack.
    recent: BTreeSet<AgentId>,
    /// When they were first offered, or offered again.
    arrivals: BTreeMap<AgentId, Instant>,
}

impl Agents {
    /// Takes a complete list. Returns whether anything has changed.
    pub(crate) fn replace(&mut self, actual: &mut Actual, mut cluster: Cluster) -> bool {
        self.arrivals.retain(|_, at| at.elapsed() < HEAD_START);
        for agent in std::mem::take(&mut self.recent).into_iter().filter_map(|id| actual.agent(id)) {
            if cluster.agent(agent.id).is_none() {
                cluster.set_agent(agent.clone());
            }
        }
        actual.observe(cluster)
    }

    pub(crate) fn has_just_arrived(&self, agent: AgentId) -> bool {
        self.arrivals.get(&agent).is_some_and(|at| at.elapsed() < HEAD_START)
    }

    /// An offer proves that its agent takes tasks, whatever the last list said.
    pub(crate) fn on_offer(&mut self, actual: &mut Actual, offer: &Offer, address: Option<std::net::IpAddr>) {
        let id = offer.agent;
        let problem = || proffer_types::legacy::agent::conditions(&offer.attributes).cannot_start_tasks;
        let agent = match actual.agent(id) {
            Some(known) if known.problem.is_some() => {
                Agent { attributes: attributes(&offer.attributes), problem: problem(), ..Agent::clone(known) }
            }
            Some(known)
                if known.takes_tasks()
                    && known.maintenance_ms.is_none()
                    && offer.unavailability.is_some() =>
            {
                Agent {
                    maintenance_ms: offer
                        .unavailability
                        .map(|it| crate::now_ms() + it.begins_in.as_millis() as u64),
                    ..Agent::clone(known)
                }
            }
            Some(known) if known.takes_tasks() => return,
            Some(known) => Agent {
                contact: Contact::Normal,
                unreachable: false,
                draining: false,
                closed: false,
                ..Agent::clone(known)
            },
            None => Agent {
                id,
                host: offer.hostname.clone(),
                address: address.map_or_else(|| offer.hostname.clone(), |address| address.to_string()),
                attributes: attributes(&offer.attributes),
                problem: problem(),
                total: pools(&offer.resources),
                free: pools(&offer.resources),
                ..Agent::default()
            },
        };
        actual.set_agent(agent);
        self.recent.insert(id);
        self.arrivals.insert(id, Instant::now());
        self.refresh.notify_one();
    }
}

/// Lists the agents periodically and on request. A large cluster is listed less often. Returns a refusal.
pub(crate) async fn poll(term: Term, refresh: Arc<Notify>) -> proffer_client::admin::Error {
    let mut took = Duration::ZERO;
    loop {
        sleep(PAUSE.max(took)).await;
        drop(timeout((took * 20).clamp(PERIOD, PERIOD * 10), refresh.notified()).await);
        let began = Instant::now();
        took = match list(&term.admin).await {
            Ok((cluster, _)) => {
                term.report(Outcome::Agents(cluster));
                began.elapsed().min(PERIOD)
            }
            Err(error) if error.refused().is_some() => return error,
            Err(error) => {
                tracing::debug!(%error, "cannot list the agents");
                Duration::ZERO
            }
        };
    }
}
