//! Reservations and persistent volumes as causes. A caller learns only of the volumes and labels of roles that it may see.

use std::collections::BTreeMap;

use proffer_pages::format::readable;
use proffer_records::{Cause, Explanation, text};
use proffer_types::record::Task;
use proffer_types::resources::Attribution;
use proffer_types::text::size;
use proffer_types::volume::{PersistentVolume, VolumeName, VolumeState};
use proffer_types::{Agent, AgentId, Framework, Resources};

use super::{cause, name_of, other, out_of_service};
use crate::View;

/// The label in which a framework may name the volumes that its next task needs, separated by commas.
pub const WANTS_VOLUMES: &str = "wants_volumes";

/// The most volumes or reservations that one explanation lists.
const LISTED_MAX: usize = 10;

/// Why a volume cannot be used now.
struct Obstacle {
    cause: Cause,
    advice: String,
}

impl Obstacle {
    fn new(kind: &str, title: String, text: &str, advice: impl Into<String>) -> Self {
        Self { cause: cause(kind, None, &title, text), advice: advice.into() }
    }
}

/// The agent with the volumes that a framework wants; `None` if it names none.
///
/// # Errors
/// The explanation, if it cannot be offered them.
pub(super) fn wanted_agent(view: &View, framework: &Framework) -> Result<Option<AgentId>, Explanation> {
    let wanted = framework.info.labels.get(WANTS_VOLUMES).into_iter().flat_map(|names| names.split(','));
    let mut obstacles = Vec::new();
    let mut first: Option<&PersistentVolume> = None;
    for name in wanted.filter_map(|name| name.trim().parse::<VolumeName>().ok()).take(LISTED_MAX) {
        if !framework.info.roles.contains(name.role()) {
            let (title, role) = (format!("Volume {name} belongs to another role"), name.role());
            let text = format!("It is offered only in the role {role}.");
            obstacles.push(Obstacle::new("volume_other_role", title, &text, format!("use the role {role}")));
            continue;
        }
        let Some(volume) = view.registry.volume(&name) else {
            let (title, text) =
                (format!("Volume {name} is not known"), "It does not exist, or you may not see it.");
            obstacles.push(Obstacle::new("volume_unknown", title, text, "see `proffer volume list`"));
            continue;
        };
        let first = *first.get_or_insert(volume);
        obstacles.extend(obstacle(view, volume).or_else(|| {
            let title = format!("Volumes {} and {name} are on different agents", first.info.name);
            let advice = "move one with `proffer volume backup` and `proffer volume restore`";
            let text = "A task can use only the volumes of its own agent.";
            (first.agent != volume.agent).then(|| Obstacle::new("volumes_apart", title, text, advice))
        }));
    }
    let Some(advice) = obstacles.first().map(|obstacle| obstacle.advice.clone()) else {
        return Ok(first.map(|volume| volume.agent));
    };
    Err(Explanation {
        summary: format!("{} waits for a volume.", name_of(framework)),
        causes: obstacles.into_iter().map(|obstacle| obstacle.cause).collect(),
        advice: Some(advice),
    })
}

/// For a framework that names no volumes: those of its roles that it cannot be offered, unless it uses them itself.
pub(super) fn withheld(view: &View, framework: &Framework) -> Vec<Cause> {
    let is_own = |volume| view.registry.volume_users(volume).1.any(|task| task.framework == framework.id);
    let volumes =
        view.registry.volumes().filter(|volume| framework.info.roles.contains(volume.info.name.role()));
    let obstacles = volumes.filter(|volume| !is_own(volume)).filter_map(|volume| obstacle(view, volume));
    obstacles.map(|obstacle| obstacle.cause).take(LISTED_MAX).collect()
}

fn obstacle(view: &View, volume: &PersistentVolume) -> Option<Obstacle> {
    let name = &volume.info.name;
    let agent = view.registry.agent(volume.agent);
    let host = agent.map_or_else(|| "its agent".to_owned(), |agent| text::clean(&agent.info.hostname));
    let restore = || format!("run `proffer backup restore {name}` or `proffer volume restore {name} FILE`");
    let unusable = match volume.state {
        VolumeState::Creating | VolumeState::Ready => None,
        VolumeState::Restoring => Some((format!("It waits on {host} for the data of a backup."), restore())),
        VolumeState::Missing => {
            Some((format!("Its data is not on {host}."), format!("see `proffer volume show {name}`")))
        }
        VolumeState::Lost => Some(("Its agent was removed.".into(), restore())),
        VolumeState::Destroying => {
            Some((format!("It is being deleted on {host}."), "create another volume".into()))
        }
        VolumeState::Unclaimed => Some((
            format!("The masters have no record of it, but {host} has it."),
            format!("run `proffer volume adopt {name}`"),
        )),
    };
    if let Some((text, advice)) = unusable {
        let title = format!("Volume {name} is {}", volume.state.name().to_lowercase());
        return Some(Obstacle::new("volume_unavailable", title, &text, advice));
    }
    let agent = agent?;
    let away = |why: &str, advice: &str| {
        let title = format!("The agent of volume {name} is away");
        Some(Obstacle::new("volume_agent_away", title, &format!("It is on {host}, which {why}."), advice))
    };
    if !view.connected.contains(&agent.id) {
        return away("is not connected", "check the node, its network and its agent");
    }
    if !agent.takes_tasks() {
        return away(
            &out_of_service(agent),
            "wait, or give the agent tasks again with `proffer agent reactivate`",
        );
    }
    let (is_used, mut users) = view.registry.volume_users(volume);
    if volume.info.shared || !is_used {
        return None;
    }
    let text = match users.next() {
        Some(task) => format!("{} uses it on {host}, and is {}.", user_name(view, task), task.status.state),
        None => format!("A task uses it on {host}."),
    };
    let title = format!("Volume {name} is in use");
    Some(Obstacle::new("volume_in_use", title, &text, "wait until that task has ended, or kill it"))
}

fn user_name(view: &View, task: &Task) -> String {
    format!("Task {} of {}", text::clean(task.task_id.as_str()), other(view, task.framework))
}

/// For whom something is reserved, with labels or the volume's name.
fn holder(view: &View, attribution: &Attribution) -> Option<String> {
    let role = attribution.role()?;
    if attribution.is_static() {
        return Some(role.to_string());
    }
    if !view.registry.sight().sees_volumes(role) {
        return Some("another role".into());
    }
    Some(match (attribution.volume_name(), attribution.labels()) {
        (Some(name), _) => format!("volume {name}"),
        (None, Some(labels)) => {
            let labels: Vec<String> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
            format!("{role} ({})", text::clean(&labels.join(", ")))
        }
        (None, None) => role.to_string(),
    })
}

/// The reserved parts of `resources`, as in `2 CPUs for db; 1 GiB disk for volume db/pg`.
pub(super) fn reserved(view: &View, resources: &Resources) -> String {
    let mut parts: BTreeMap<String, Resources> = BTreeMap::new();
    for entry in resources.entries() {
        let Some(holder) = holder(view, &entry.attribution) else { continue };
        let part = parts.entry(holder).or_default();
        *part = part.checked_add(&entry.quantities.clone().into()).unwrap_or_default();
    }
    let mut parts: Vec<String> =
        parts.iter().map(|(holder, part)| format!("{} for {holder}", readable(part))).collect();
    if parts.len() > LISTED_MAX {
        let more = parts.len() - LISTED_MAX;
        parts.splice(LISTED_MAX.., [format!("and {more} more")]);
    }
    parts.join("; ")
}

/// An agent's dynamic reservations and volumes.
pub(super) fn of_agent(view: &View, agent: &Agent) -> Vec<Cause> {
    let mut causes = Vec::new();
    let dynamic = agent.total().filter(|given| given.is_dynamic() && !given.is_volume());
    if !dynamic.is_empty() {
        let text = format!("It reserves {}. See `proffer reservation list`.", reserved(view, &dynamic));
        causes.push(cause("reserved", None, "It has dynamic reservations", &text));
    }
    let volumes = agent.claims.volumes.iter().filter(|volume| volume.state.holds_disk());
    let seen = volumes.filter(|volume| view.registry.sight().sees_volumes(volume.info.name.role()));
    causes.extend(seen.take(LISTED_MAX).map(|volume| match obstacle(view, volume) {
        Some(obstacle) => obstacle.cause,
        None => {
            let title = format!("Volume {} takes {}", volume.info.name, size(volume.info.bytes));
            cause(
                "volume",
                None,
                &title,
                &format!("It is offered only in the role {}.", volume.info.name.role()),
            )
        }
    }));
    causes
}

/// The exclusive volumes that a task keeps from others although it no longer serves.
pub(super) fn held_by(view: &View, task: &Task) -> Vec<Cause> {
    let names = task.resources.volumes().map(|(name, _)| name);
    let seen = names.filter(|name| view.registry.sight().sees_volumes(name.role()));
    let text = "No other task can use it until this one has ended.";
    seen.map(|name| cause("volume_in_use", None, &format!("It holds volume {name}"), text)).collect()
}
