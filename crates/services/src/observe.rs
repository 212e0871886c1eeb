//! Reads the masters' agents, reservations and volumes into the model that services and packages share.

use std::collections::BTreeMap;

use proffer_client::rows::{AgentRow, TaskFilter};
use proffer_client::volumes::{Reservation, Volume, VolumeFilter, VolumeMove};
use proffer_client::{AdminClient, RefusedKind, admin};
use proffer_cluster::{Agent, Cluster, DrainStage, Holder, VolumeState, pools};
use proffer_packages::plan::TaskName;
use proffer_types::agent::Contact;
use proffer_types::resources::milli;
use proffer_types::settings::{Defaults, Name};
use proffer_types::states::{MaintenanceState, Reachability};
use proffer_types::{AgentId, AttributeValue, Quantities, Resources, Role, TaskState, legacy, volume};
use proffer_wire::from_proto::reserved_amounts;

/// The cluster, and the volumes with their labels.
pub(crate) async fn list(admin: &AdminClient) -> Result<(Cluster, Vec<Volume>), admin::Error> {
    let all = VolumeFilter::default();
    let (agents, reservations, volumes, defaults) = tokio::try_join!(
        admin.agents_with_contact(),
        admin.reservations(&all),
        admin.volumes_with_moves(&all),
        defaults(admin)
    )?;
    let (volumes, modeled): (Vec<_>, Vec<_>) = volumes
        .into_iter()
        .map(|(row, moves)| {
            let modeled = volume(&row, moves);
            (row, modeled)
        })
        .unzip();
    let mut claims: BTreeMap<u64, (Vec<&Reservation>, Vec<&Volume>)> = BTreeMap::new();
    for reservation in reservations.iter().filter(|it| it.dynamic && it.disk.is_empty()) {
        claims.entry(reservation.agent_id).or_default().0.push(reservation);
    }
    volumes.iter().for_each(|volume| claims.entry(volume.agent_id).or_default().1.push(volume));
    let stages = futures_util::future::join_all(
        agents.iter().filter(|(row, _)| row.drain.is_some()).map(|(row, _)| drain_stage(admin, row)),
    );
    let stages = BTreeMap::from_iter(stages.await.into_iter().flatten());
    let agents = agents.into_iter().map(|(row, contact)| {
        let (reservations, volumes) = claims.remove(&row.id.0).unwrap_or_default();
        let drain_stage = stages.get(&row.id).copied().unwrap_or_default();
        Agent { drain_stage, ..agent(row, contact, &reservations, &volumes) }
    });
    Ok((Cluster { defaults, ..Cluster::new(agents, modeled) }, volumes))
}

/// The cluster setting `defaults`.
pub(crate) async fn defaults(admin: &AdminClient) -> Result<Defaults, admin::Error> {
    let settings = match admin.settings().await {
        Err(error) if error.refused().is_some_and(|it| it.kind == RefusedKind::Unimplemented) => Vec::new(),
        listed => listed?,
    };
    let value = settings.into_iter().find(|it| it.name == Name::Defaults.name()).and_then(|it| it.set);
    Ok(value.as_deref().and_then(Defaults::from_name).unwrap_or_default())
}

/// `None` while its drain waits for other work, or if that is not known.
async fn drain_stage(admin: &AdminClient, row: &AgentRow) -> Option<(AgentId, DrainStage)> {
    // Users expect no outage before an announced window.
    row.drain.filter(|drain| drain.returns_ms.is_none() && row.live_tasks > 0)?;
    let states = TaskState::ALL.iter().copied().filter(|state| !state.is_terminal()).collect();
    let tasks =
        admin.tasks(&TaskFilter { agent: Some(row.id), states, ..TaskFilter::default() }).await.ok()?;
    let stages = tasks.iter().map(|task| match task.task_id.as_str() {
        id if id.parse::<proffer_deployments::TaskId>().is_ok() => DrainStage::Services,
        id if TaskName::parse(id).is_some() || crate::edge::is_router(&task.task_id) => DrainStage::Packages,
        _ => DrainStage::Others,
    });
    // This account may not see all tasks.
    Some((row.id, stages.min().filter(|_| tasks.len() as u64 >= row.live_tasks)?))
}

fn agent(row: AgentRow, contact: Contact, reservations: &[&Reservation], volumes: &[&Volume]) -> Agent {
    let (total, free) = as_offered(&row, reservations, volumes);
    let plain = |all: &Resources| all.unreserved_part().cloned().unwrap_or_default();
    let amounts = |list: &Vec<_>| plain(&reserved_amounts(list.clone()).unwrap_or_default().flattened());
    let held = |it: &&Reservation| {
        Some((Holder::of(Role::new(&it.role).ok()?, &it.labels)?, amounts(&it.resources)))
    };
    let conditions = legacy::agent::conditions(&row.attributes);
    Agent {
        id: row.id,
        address: row.address.map_or_else(|| row.hostname.clone(), |address| address.to_string()),
        host: row.hostname,
        attributes: attributes(&row.attributes),
        problem: conditions.cannot_start_tasks,
        isolated: conditions.isolated,
        consents: legacy::agent::consents(&row.features),
        features: Some(row.features),
        uncontained: !row.isolation.starts_with("linux"),
        total: pools(&total),
        free: pools(&free),
        storage: (&free).into(),
        reserved: reservations.iter().filter_map(held).collect(),
        // A row has what tasks use of dynamic reservations among its unreserved amounts.
        lent: reservations.iter().fold(plain(&row.used), |rest, it| rest.without(&amounts(&it.used))),
        volumes: Default::default(),
        disconnected: !row.connected,
        // In whole seconds, because the wall time of a window differs a little from one list to the next.
        maintenance_ms: row
            .windows
            .first()
            .map(|it| it.begins_ms.saturating_sub(it.notice_ms) / 1_000 * 1_000),
        contact,
        unreachable: row.state == Reachability::Unreachable,
        draining: row.drain.is_some(),
        overdue: row.drain.as_ref().is_some_and(|drain| drain.remaining_ms == 0),
        drain_stage: DrainStage::Others,
        closed: row.service == MaintenanceState::Deactivated,
    }
}

fn volume(row: &Volume, moves: Option<VolumeMove>) -> proffer_cluster::Volume {
    let given = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    proffer_cluster::Volume {
        name: row.name.clone(),
        origin: row.labels.get(proffer_marathon::VolumeMount::ORIGIN).cloned(),
        uid: moves.map_or(row.uid, |it| it.first_uid),
        moving: moves.is_some_and(|it| it.copy_uid != 0),
        agent: AgentId(row.agent_id),
        host: row.hostname.clone(),
        disk: given(&row.disk),
        bytes: row.size_bytes,
        used_percent: row.used_bytes.unwrap_or(0) / (row.size_bytes / 100).max(1),
        free_bytes: row
            .used_bytes
            .filter(|_| row.size_enforced == Some(true))
            .map(|used| row.size_bytes.saturating_sub(used)),
        full: given(&row.message).filter(|it| volume::is_full(it)),
        state: VolumeState::named(&row.state),
        problem: given(&row.message).filter(|_| row.state == volume::VolumeState::Creating),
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

pub(crate) fn attributes(attributes: &BTreeMap<String, AttributeValue>) -> BTreeMap<String, String> {
    let text = |value: &AttributeValue| match value {
        AttributeValue::Text(text) => text.clone(),
        AttributeValue::Milli(number) => {
            format!("{}{}", if *number < 0 { "-" } else { "" }, milli(number.unsigned_abs()))
        }
    };
    attributes.iter().map(|(name, value)| (name.clone(), text(value))).collect()
}
