//! Keeps the planner's picture of the agents current.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proffer_client::rows::AgentRow;
use proffer_client::{AdminClient, Offer};
use proffer_planner::{Actual, Agent, Amounts, Pools};
use proffer_types::resources::{ScalarKind, milli};
use proffer_types::{AttributeValue, Resources};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, timeout};

use crate::active::Outcome;

/// No event tells a framework what other frameworks use, or that an agent has joined.
const PERIOD: Duration = Duration::from_secs(2);
/// The shortest time between two lists.
const PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(crate) struct Agents {
    /// Asks for a new list at once.
    pub(crate) refresh: Arc<Notify>,
    /// Agents first seen in an offer, which a list that is being read may lack.
    recent: BTreeSet<u64>,
    /// Agents whose tasks have no mount namespace.
    uncontained: BTreeSet<u64>,
}

impl Agents {
    /// Takes a complete list. Returns whether anything has changed.
    pub(crate) fn replace(&mut self, actual: &mut Actual, rows: &[AgentRow]) -> bool {
        let mut listed = std::mem::take(&mut self.recent);
        listed.extend(rows.iter().map(|row| row.id.0));
        let gone: Vec<u64> =
            actual.agents().map(|agent| agent.id).filter(|id| !listed.contains(id)).collect();
        let mut changed = !gone.is_empty();
        gone.into_iter().for_each(|id| actual.remove_agent(id));
        for agent in rows.iter().map(agent) {
            if actual.agent(agent.id).is_none_or(|known| **known != agent) {
                actual.set_agent(agent);
                changed = true;
            }
        }
        self.uncontained =
            rows.iter().filter(|row| !row.isolation.starts_with("linux")).map(|row| row.id.0).collect();
        changed
    }

    /// An offer proves that its agent takes tasks, whatever the last list said.
    pub(crate) fn on_offer(&mut self, actual: &mut Actual, offer: &Offer, address: Option<std::net::IpAddr>) {
        let id = offer.agent.0;
        let agent = match actual.agent(id) {
            Some(known) if !(known.unreachable || known.draining || known.closed) => return,
            Some(known) => {
                Agent { unreachable: false, draining: false, closed: false, ..Agent::clone(known) }
            }
            None => Agent {
                id,
                host: offer.hostname.clone(),
                address: address.map_or_else(|| offer.hostname.clone(), |address| address.to_string()),
                attributes: attributes(&offer.attributes),
                total: pools(&offer.resources),
                free: pools(&offer.resources),
                ..Agent::default()
            },
        };
        actual.set_agent(agent);
        self.recent.insert(id);
        self.refresh.notify_one();
    }

    pub(crate) fn is_contained(&self, agent: u64) -> bool {
        !self.uncontained.contains(&agent)
    }
}

/// Lists the agents periodically and on request. A large cluster is listed less often. Returns a refusal.
pub(crate) async fn poll(
    admin: AdminClient,
    refresh: Arc<Notify>,
    outcomes: mpsc::UnboundedSender<Outcome>,
) -> proffer_client::admin::Error {
    let mut took = Duration::ZERO;
    loop {
        sleep(PAUSE.max(took)).await;
        drop(timeout((took * 20).clamp(PERIOD, PERIOD * 10), refresh.notified()).await);
        let began = Instant::now();
        took = match admin.agents().await {
            Ok(rows) => {
                drop(outcomes.send(Outcome::Agents(rows)));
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

fn agent(row: &AgentRow) -> Agent {
    Agent {
        id: row.id.0,
        host: row.hostname.clone(),
        address: row.address.map_or_else(|| row.hostname.clone(), |address| address.to_string()),
        attributes: attributes(&row.attributes),
        total: pools(&row.total),
        // An agent that cannot start tasks may advertise less than they hold.
        free: pools(&row.total.checked_sub(&row.used).unwrap_or_default()),
        unreachable: row.state == "UNREACHABLE",
        draining: row.drain.is_some(),
        closed: row.service == "DEACTIVATED",
        features: Some(row.features.clone()),
    }
}

fn attributes(attributes: &BTreeMap<String, AttributeValue>) -> BTreeMap<String, String> {
    let text = |value: &AttributeValue| match value {
        AttributeValue::Text(text) => text.clone(),
        AttributeValue::Milli(number) => {
            format!("{}{}", if *number < 0 { "-" } else { "" }, milli(number.unsigned_abs()))
        }
    };
    attributes.iter().map(|(name, value)| (name.clone(), text(value))).collect()
}

/// Resources by the role that they are reserved for.
pub(crate) fn pools(resources: &Resources) -> Pools {
    let pool = |entry: &proffer_types::resources::Entry| {
        let port = |number: u64| u16::try_from(number).unwrap_or(u16::MAX);
        let amounts = Amounts {
            milli_cpus: entry.quantities.scalar(ScalarKind::Cpus),
            mem_bytes: entry.quantities.scalar(ScalarKind::Memory),
            disk_bytes: entry.quantities.scalar(ScalarKind::Disk),
            ports: entry.quantities.ports().iter().map(|(first, last)| (port(first), port(last))).collect(),
        };
        (entry.attribution.role().map_or("*", |role| role.as_str()).to_owned(), amounts)
    };
    resources.entries().iter().map(pool).collect()
}
