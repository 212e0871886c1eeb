//! Keeps the planner's picture of the agents, their reservations and their volumes current.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proffer_client::rows::AgentRow;
use proffer_client::volumes::{Reservation, Volume, VolumeFilter};
use proffer_client::{AdminClient, Offer};
use proffer_deployments::{Actual, Agent, VolumeState};
use proffer_types::resources::milli;
use proffer_types::{AttributeValue, Quantities, Resources, Role};
use proffer_wire::from_proto::reserved_amounts;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, timeout};

use crate::active::Outcome;
use crate::stock::{pools, storage};

/// No event tells a framework what other frameworks use, or that an agent has joined.
const PERIOD: Duration = Duration::from_secs(2);
/// The shortest time between two lists.
const PAUSE: Duration = Duration::from_millis(50);

/// What the masters know about all agents.
#[derive(Debug)]
pub(crate) struct Listing {
    agents: Vec<AgentRow>,
    pub(crate) reservations: Vec<Reservation>,
    pub(crate) volumes: Vec<Volume>,
}

impl Listing {
    /// Each agent with its total and its free resources.
    pub(crate) fn resources(&self) -> impl Iterator<Item = (&AgentRow, Resources, Resources)> {
        let mut claims: BTreeMap<u64, (Vec<&Reservation>, Vec<&Volume>)> = BTreeMap::new();
        for reservation in self.reservations.iter().filter(|it| it.dynamic && it.disk.is_empty()) {
            claims.entry(reservation.agent_id).or_default().0.push(reservation);
        }
        self.volumes.iter().for_each(|volume| claims.entry(volume.agent_id).or_default().1.push(volume));
        self.agents.iter().map(move |row| {
            let (reservations, volumes) = claims.remove(&row.id.0).unwrap_or_default();
            let (total, free) = as_offered(row, &reservations, &volumes);
            (row, total, free)
        })
    }
}

pub(crate) async fn list(admin: &AdminClient) -> Result<Listing, proffer_client::admin::Error> {
    let all = VolumeFilter::default();
    let (agents, reservations, volumes) =
        tokio::try_join!(admin.agents(), admin.reservations(&all), admin.volumes(&all))?;
    Ok(Listing { agents, reservations, volumes })
}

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
    pub(crate) fn replace(&mut self, actual: &mut Actual, listing: &Listing) -> bool {
        let rows = &listing.agents;
        let mut listed = std::mem::take(&mut self.recent);
        listed.extend(rows.iter().map(|row| row.id.0));
        let gone: Vec<u64> =
            actual.agents().map(|agent| agent.id).filter(|id| !listed.contains(id)).collect();
        let mut changed = actual.set_volumes(listing.volumes.iter().map(volume)) || !gone.is_empty();
        gone.into_iter().for_each(|id| actual.remove_agent(id));
        for (row, total, free) in listing.resources() {
            let agent = agent(row, &total, &free);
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
            Some(known) if known.problem().is_some() => {
                Agent { attributes: attributes(&offer.attributes), ..Agent::clone(known) }
            }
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
        took = match list(&admin).await {
            Ok(listing) => {
                drop(outcomes.send(Outcome::Agents(listing)));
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

fn volume(row: &Volume) -> proffer_deployments::Volume {
    let (name, host, state) = (row.name.clone(), row.hostname.clone(), VolumeState::named(&row.state));
    proffer_deployments::Volume {
        name,
        uid: row.uid,
        agent: row.agent_id,
        host,
        bytes: row.size_bytes,
        state,
    }
}

/// Reserves `amounts` of `resources` as the masters did. Nothing happens if the lists were read at different times
/// and disagree.
fn reserve(resources: &mut Resources, amounts: &Resources, reservation: &Reservation) -> Option<()> {
    let role = Role::new(&reservation.role).ok()?;
    let open = resources.filter(|attribution| attribution.reserve(&role, &reservation.labels).is_some());
    let drawn = open.draw_reserved_first(amounts)?;
    *resources =
        resources.checked_sub(&drawn).ok()?.checked_add(&drawn.reserve(&role, &reservation.labels)?).ok()?;
    Some(())
}

/// A row has its resources as the agent declared them. An offer has them as they are reserved.
fn as_offered(row: &AgentRow, reservations: &[&Reservation], volumes: &[&Volume]) -> (Resources, Resources) {
    // An agent that cannot start tasks may advertise less than they hold.
    let (mut total, mut free) = (row.total.clone(), row.total.checked_sub(&row.used).unwrap_or_default());
    for reservation in reservations {
        let [all, used] = [&reservation.resources, &reservation.used]
            .map(|list| reserved_amounts(list.clone()).unwrap_or_default().flattened());
        reserve(&mut free, &all.checked_sub(&used).unwrap_or_default(), reservation);
        if reservation.labels.is_empty() {
            reserve(&mut total, &all, reservation);
        }
    }
    // A task holds an exclusive volume as one of its resources.
    for volume in volumes.iter().filter(|volume| volume.shared || !volume.in_use) {
        let space = Quantities::scalars(0, 0, volume.size_bytes, 0);
        let role = Role::new(&volume.role).unwrap_or_else(|_| Role::star());
        let unreserved = free.filter(|attribution| !attribution.is_dynamic());
        if let Some(from) = unreserved.disk_for(&role, Some(&volume.disk), volume.size_bytes) {
            free = free.checked_sub(&Resources::of(from, space)).unwrap_or_default();
        }
    }
    (total, free)
}

fn agent(row: &AgentRow, total: &Resources, free: &Resources) -> Agent {
    Agent {
        id: row.id.0,
        host: row.hostname.clone(),
        address: row.address.map_or_else(|| row.hostname.clone(), |address| address.to_string()),
        attributes: attributes(&row.attributes),
        total: pools(total),
        free: pools(free),
        storage: storage(free),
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
