//! The records of volumes and reservations that a reader may view.

use proffer_types::resources::Entry;
use proffer_types::volume::PersistentVolume;
use proffer_types::{Action, Agent, AgentId, FrameworkId, Object, Resources, Role};
use proffer_wire::admin::v1 as pb;
use proffer_wire::to_proto;

use crate::View;

/// Tasks that a volume's record lists. Any number may use a shared volume.
const USERS_MAX: usize = 100;

/// Which volumes or reservations are wanted.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// Only of this role and its sub-roles.
    pub role: Option<Role>,
    pub agent: Option<AgentId>,
    /// Only those that this framework created.
    pub framework: Option<FrameworkId>,
    /// Only on later agents than this one.
    pub after: AgentId,
}

/// Volume labels with this prefix are hidden from viewers. They may be in plain text, from before the cluster was secured.
const SECRET_LABELS: &str = "proffer.secret.";

impl Filter {
    fn passes(&self, role: &Role, agent: AgentId, creator: Option<FrameworkId>) -> bool {
        agent > self.after
            && self.role.as_ref().is_none_or(|wanted| role.is_within(wanted))
            && self.agent.is_none_or(|wanted| agent == wanted)
            && self.framework.is_none_or(|wanted| creator == Some(wanted))
    }
}

/// All volumes, by name.
pub fn volumes(view: &View) -> Vec<pb::Volume> {
    view.registry.volumes().map(|found| volume(view, found)).collect()
}

/// The volumes that pass a filter, by agent and name.
pub fn volumes_by_agent<'a>(view: &'a View, filter: &Filter) -> impl Iterator<Item = pb::Volume> + use<'a> {
    let passes =
        |volume: &&PersistentVolume| filter.passes(volume.info.name.role(), volume.agent, volume.creator);
    let mut found: Vec<&PersistentVolume> = view.registry.volumes().filter(passes).collect();
    found.sort_by_key(|volume| volume.agent);
    found.into_iter().map(|found| volume(view, found))
}

/// The record of a volume.
pub fn volume(view: &View, volume: &PersistentVolume) -> pb::Volume {
    let (registry, info) = (&view.registry, &volume.info);
    let reports = view.volume_reports.get(&volume.agent);
    let report = reports.and_then(|reports| reports.iter().find(|report| report.info.key() == info.key()));
    // An agent that does not have the data cannot have measured it.
    let measured = report.filter(|report| report.condition == proffer_types::volume::VolumeCondition::Ready);
    let hostname = registry.agent(volume.agent).map(|agent| &agent.info.hostname);
    let hostname = hostname.or_else(|| registry.gone_agent(volume.agent).map(|gone| &gone.hostname));
    let (in_use, users) = registry.volume_users(volume);
    let users = users.take(USERS_MAX);
    let role = Object::Role { role: info.name.role(), own: true, user: None };
    let is_trusted = registry.sight().rights().allow(Action::ChangeVolumes, role);
    let is_shown = |(key, _): &(&String, &String)| is_trusted || !key.starts_with(SECRET_LABELS);
    let moving = registry.volume_move(&info.name).filter(|it| it.source_uid == info.uid);
    let moving = moving.and_then(|it| registry.agent(it.copy.agent));
    let moving = moving
        .map(|to| format!("it is being moved to {}; no task can start on it meanwhile", to.info.hostname));
    pb::Volume {
        name: info.name.to_string(),
        uid: info.uid,
        role: info.name.role().to_string(),
        agent_id: volume.agent.0,
        hostname: hostname.cloned().unwrap_or_default(),
        agent_connected: view.connected.contains(&volume.agent),
        state: volume.state.name().into(),
        message: moving.or_else(|| report.map(|report| report.problem.clone())).unwrap_or_default(),
        size_bytes: info.bytes,
        used_bytes: measured.and_then(|report| report.used_bytes),
        size_enforced: measured.map(|report| report.enforced),
        shared: info.shared,
        disk: info.disk.clone(),
        labels: info
            .labels
            .iter()
            .filter(is_shown)
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect(),
        framework_id: volume.creator.unwrap_or_default().0,
        framework_name: name_of(view, volume.creator),
        orphan: registry.is_orphan(volume.creator),
        in_use,
        users: users
            .map(|task| pb::VolumeUser { framework_id: task.framework.0, task_id: task.task_id.to_string() })
            .collect(),
        created_ms: volume.created_wall_ms,
    }
}

/// The uid and the moves of a volume, if it was or is being moved.
pub fn moves(view: &View, row: &pb::Volume) -> Option<(u64, pb::VolumeMove)> {
    let first = view.registry.agent(AgentId(row.agent_id))?.claims.first_uids.get(&row.uid);
    let current = view.registry.volume_move(&row.name.parse().ok()?).filter(|it| it.source_uid == row.uid);
    let mut moves = pb::VolumeMove::default();
    moves.first_uid = first.copied().or_else(|| current.map(|it| it.source_uid))?;
    (moves.copy_uid, moves.copied) =
        current.map(|it| (it.copy.info.uid, it.copy.is_usable())).unwrap_or_default();
    Some((row.uid, moves))
}

/// All reservations, by agent and role.
pub fn reservations(view: &View) -> Vec<pb::Reservation> {
    reservations_by_agent(view, &Filter::default()).collect()
}

/// The reservations that pass a filter, by agent and role.
pub fn reservations_by_agent<'a>(
    view: &'a View,
    filter: &'a Filter,
) -> impl Iterator<Item = pb::Reservation> + 'a {
    view.registry.agents().flat_map(move |agent| {
        let total = agent.total();
        total.entries().iter().filter_map(|entry| reservation(view, filter, agent, entry)).collect::<Vec<_>>()
    })
}

fn reservation(view: &View, filter: &Filter, agent: &Agent, entry: &Entry) -> Option<pb::Reservation> {
    let attribution = &entry.attribution;
    let role = attribution
        .role()
        .filter(|role| !attribution.is_volume() && view.registry.sight().sees_volumes(role))?;
    let creator = agent.claims.reservations.get(attribution).and_then(|reservation| reservation.creator);
    let used = Resources::from(agent.used.part(attribution));
    filter.passes(role, agent.id, creator).then(|| pb::Reservation {
        agent_id: agent.id.0,
        hostname: agent.info.hostname.clone(),
        role: role.to_string(),
        dynamic: attribution.is_dynamic(),
        labels: attribution.labels().cloned().unwrap_or_default(),
        disk: attribution.disk_name().into(),
        resources: to_proto::resources(&entry.quantities.clone().into()),
        used: to_proto::resources(&used),
        idle: used.is_empty(),
        framework_id: creator.unwrap_or_default().0,
        framework_name: name_of(view, creator),
        orphan: view.registry.is_orphan(creator),
    })
}

fn name_of(view: &View, creator: Option<FrameworkId>) -> String {
    let framework = creator.and_then(|id| view.registry.framework(id));
    framework.map(|framework| framework.info.name.clone()).unwrap_or_default()
}
