//! Turns what the masters report into the engine's picture of the cluster. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use proffer_client::Labels;
use proffer_client::rows::AgentRow;
use proffer_client::volumes::{Reservation, Volume as VolumeRow};
use proffer_packages::plan::{Agent, AgentState, Volume, VolumeState};
use proffer_types::text::hex;
use proffer_types::{Quantities, Reason, Resources, Status, TaskState};
use proffer_wire::from_proto::reserved_amounts;

use crate::agents::Listing;
use crate::stock::OWNER;

const PREFIX: &str = "package:";

/// The labels of the reservation of a pod, such as `broker-0`.
pub(super) fn labels(claim: &str) -> Labels {
    [(OWNER.to_owned(), format!("{PREFIX}{claim}"))].into()
}

pub(super) fn agents(listing: &Listing) -> BTreeMap<u64, Agent> {
    let (mut agents, mut dynamic) = (BTreeMap::new(), BTreeMap::<u64, Vec<_>>::new());
    listing
        .reservations
        .iter()
        .filter(|it| it.dynamic)
        .for_each(|it| dynamic.entry(it.agent_id).or_default().push(it));
    for (row, _, free) in listing.resources() {
        let state = match () {
            () if !row.connected || row.state == "UNREACHABLE" => AgentState::Away,
            () if row.drain.is_some() => AgentState::Draining,
            () if row.service == "DEACTIVATED" => AgentState::Closed,
            () => AgentState::Open,
        };
        let agent = Agent {
            host: row.hostname.clone(),
            address: row.address.map_or_else(|| row.hostname.clone(), |address| address.to_string()),
            state,
            features: row.features.clone(),
            free: free.unreserved_part().cloned().unwrap_or_default(),
            lent: lent(row, dynamic.get(&row.id.0).map_or(&[], Vec::as_slice)),
            reserved: BTreeMap::new(),
        };
        agents.insert(row.id.0, agent);
    }
    for row in &listing.reservations {
        let claim = row.labels.get(OWNER).and_then(|owner| owner.strip_prefix(PREFIX));
        let Some(claim) = claim.filter(|_| row.labels.len() == 1 && row.disk.is_empty()) else { continue };
        let amounts = reserved_amounts(row.resources.clone()).unwrap_or_default().flattened();
        if let Some((agent, held)) = agents.get_mut(&row.agent_id).zip(amounts.unreserved_part()) {
            agent.reserved.insert(format!("{}/{claim}", row.role), held.clone());
        }
    }
    agents
}

/// A row has what tasks use of dynamic reservations among its unreserved amounts.
fn lent(agent: &AgentRow, reservations: &[&Reservation]) -> Quantities {
    let used = reservations.iter().filter_map(|row| reserved_amounts(row.used.clone()).ok());
    let unreserved = |all: &Resources| all.unreserved_part().cloned().unwrap_or_default();
    used.fold(unreserved(&agent.used), |rest, used| rest.without(&unreserved(&used.flattened())))
}

pub(super) fn volumes(listing: &Listing) -> BTreeMap<String, Volume> {
    let mut rows = Vec::from_iter(listing.volumes.iter().filter(|row| row.role.contains('/')));
    // A name can also belong to an old copy. The masters' record goes last, and so wins.
    rows.sort_by_key(|row| !matches!(row.state.as_str(), "UNCLAIMED" | "DESTROYING"));
    let volume = |row: &VolumeRow| Volume {
        uid: row.uid,
        agent: row.agent_id,
        bytes: row.size_bytes,
        state: volume_state(row),
    };
    let unclaimed =
        BTreeSet::from_iter(rows.iter().filter(|row| row.state == "UNCLAIMED").map(|row| &row.name));
    let entry = |row: &&VolumeRow| {
        let mut volume = volume(row);
        if matches!(row.state.as_str(), "MISSING" | "LOST") && unclaimed.contains(&row.name) {
            let (state, name) = (row.state.to_lowercase(), &row.name);
            let why =
                format!("is {state}, but an agent has one with its name; run `proffer volume adopt {name}`");
            volume.state = VolumeState::Unusable(why);
        }
        (row.name.clone(), volume)
    };
    rows.iter().map(entry).collect()
}

fn volume_state(row: &VolumeRow) -> VolumeState {
    let restore = "restore it with `proffer volume restore`, or replace the pod to start with an empty one";
    VolumeState::Unusable(match row.state.as_str() {
        "CREATING" if !row.message.is_empty() => format!("cannot be created: {}", row.message),
        "CREATING" | "READY" => return VolumeState::Ready,
        "DESTROYING" => return VolumeState::Destroying,
        "RESTORING" => "is being restored".to_owned(),
        "UNCLAIMED" => format!("is not in the masters' records; run `proffer volume adopt {}`", row.name),
        state => format!("is {}; {restore}", state.to_lowercase()),
    })
}

pub(super) fn task_state(status: &Status) -> proffer_packages::plan::TaskState {
    use proffer_packages::plan::TaskState as Pod;
    match status.state {
        TaskState::Staging | TaskState::Starting => Pod::Starting,
        TaskState::Running => {
            Pod::Running { ready: status.ready, image: status.image.map(|digest| hex(&digest)) }
        }
        TaskState::Killing => Pod::Killing,
        TaskState::Unreachable => Pod::Unreachable,
        TaskState::Finished
        | TaskState::Failed
        | TaskState::Killed
        | TaskState::Error
        | TaskState::Dropped
        | TaskState::GoneByOperator => Pod::Ended {
            message: crate::tasks::cause(status),
            image_failed: status.reason == Reason::ImageFailed,
        },
    }
}
