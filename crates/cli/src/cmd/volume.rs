//! `proffer volume` and `proffer reservation`

use std::io::IsTerminal;
use std::time::Duration;

use proffer_client::admin::Error;
use proffer_client::orders::{
    AdoptVolumeRequest, CreateVolumeRequest, DestroyVolumeRequest, GrowVolumeRequest,
};
use proffer_client::volumes::VolumeFilter;
use proffer_records::{Loss, Reservation, Volume, affected};
use proffer_types::volume::{VolumeName, VolumeState};
use proffer_types::{AgentId, ErrorReason, Resources};
use tokio::time::Instant;

use super::{Cluster, confirm, pod_volume};
use crate::args::Format;
use crate::args::volume::{Filter, Named, OneCopy, ReservationVerb, Reserved, VolumeVerb};
use crate::fail::{Code, Failure};
use crate::ids::{self, Use};
use crate::render::{Out, tell, text};

/// How long a command waits for the agent to create or delete the directory.
const AGENT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) async fn volume(cluster: &Cluster, verb: VolumeVerb, out: &Out) -> Result<(), Failure> {
    let admin = &cluster.admin;
    match &verb {
        VolumeVerb::Backup(args) => pod_volume::check(cluster, &args.copy.volume, args.unused).await?,
        VolumeVerb::Restore(args) => pod_volume::check(cluster, &args.volume, args.unused).await?,
        VolumeVerb::Show(Named { volume })
        | VolumeVerb::Grow { named: Named { volume }, .. }
        | VolumeVerb::Create { name: volume, .. }
        | VolumeVerb::Adopt(OneCopy { volume, .. })
        | VolumeVerb::Destroy { copy: OneCopy { volume, .. }, .. } => {
            pod_volume::check(cluster, volume, true).await?
        }
        VolumeVerb::List(_) | VolumeVerb::Move(_) => {}
    }
    match verb {
        VolumeVerb::List(given) => {
            let mut volumes = list(cluster, &filter(cluster, &given).await?).await?;
            volumes.retain(|volume| volume.orphan || !given.orphans);
            out.list(&volumes)?;
            if out.format() == Format::Table && !out.is_quiet() {
                pod_volume::annotate(&volumes);
            }
            Ok(())
        }
        VolumeVerb::Show(named) => out.show(&read(cluster, &named.volume).await?),
        VolumeVerb::Create { name, size, agent, disk, shared, label } => {
            let agent_id = match agent {
                Some(given) => self::agent(cluster, &given).await?.0,
                None => 0,
            };
            let labels = label.into_iter().collect();
            let plain =
                CreateVolumeRequest { name: name.to_string(), size_bytes: size, ..Default::default() };
            admin
                .order(CreateVolumeRequest { agent_id, shared, disk, labels, ..plain })
                .await
                .map_err(refusal)?;
            created(cluster, &name, out).await
        }
        VolumeVerb::Grow { named, size } => {
            admin
                .order(GrowVolumeRequest { call: None, name: named.volume.to_string(), size_bytes: size })
                .await
                .map_err(refusal)?;
            report(out, &read(cluster, &named.volume).await?, "grew")
        }
        VolumeVerb::Backup(args) => {
            super::backup::retried(&args.file, async || super::backup::back_up(cluster, &args, out).await)
                .await
        }
        VolumeVerb::Restore(args) => {
            super::backup::retried(&args.file, async || super::backup::restore(cluster, &args, out).await)
                .await
        }
        VolumeVerb::Move(args) => Box::pin(super::volume_move::run(cluster, &args, out)).await,
        VolumeVerb::Adopt(copy) => {
            let agent_id = match copy.agent {
                Some(_) => choose(cluster, &copy).await?.row.agent_id,
                None => 0,
            };
            admin
                .order(AdoptVolumeRequest { call: None, name: copy.volume.to_string(), agent_id })
                .await
                .map_err(refusal)?;
            report(out, &read(cluster, &copy.volume).await?, "adopted")
        }
        VolumeVerb::Destroy { copy, yes } => destroy(cluster, &copy, yes, out).await,
    }
}

/// A refusal of the masters names the operation itself, so the SDK's name for it is left out.
pub(super) fn refusal(error: Error) -> Failure {
    let own = error.refused().map(ToString::to_string).filter(|text| text.starts_with("cannot "));
    let failure = Failure::from(error);
    Failure { what: own.unwrap_or(failure.what), ..failure }
}

pub(crate) async fn read(cluster: &Cluster, name: &VolumeName) -> Result<Volume, Failure> {
    Ok(Volume::new(cluster.admin.volume(&name.to_string()).await?, cluster.cell()))
}

pub(super) async fn list(cluster: &Cluster, filter: &VolumeFilter) -> Result<Vec<Volume>, Failure> {
    let rows = cluster.admin.volumes(filter).await?;
    Ok(rows.into_iter().map(|row| Volume::new(row, cluster.cell())).collect())
}

async fn filter(cluster: &Cluster, given: &Filter) -> Result<VolumeFilter, Failure> {
    let mut filter = VolumeFilter { role: given.role.clone(), ..VolumeFilter::default() };
    if let Some(agent) = &given.agent {
        filter.agent = Some(ids::agent(cluster, agent, Use::Read).await?);
    }
    if let Some(framework) = &given.framework {
        filter.framework = Some(ids::framework(cluster, framework, Use::Read).await?);
    }
    Ok(filter)
}

/// The agent with exactly this host name, or this id.
pub(crate) async fn agent(cluster: &Cluster, given: &str) -> Result<AgentId, Failure> {
    let failure = match ids::agent(cluster, given, Use::Change).await {
        Ok(id) => return Ok(id),
        Err(failure) => failure,
    };
    // The policy `framework` manages volumes, but does not list agents.
    if let (Code::Denied, Ok((cell, id))) = (failure.code, AgentId::parse(given)) {
        cluster.admin.reservations(&VolumeFilter { agent: Some(id), ..VolumeFilter::default() }).await?;
        return if cell == cluster.cell() { Ok(id) } else { Err(failure) };
    } else if failure.code == Code::Denied {
        return Err(failure
            .next("or name the agent by its full id, as offers and `proffer volume list -o json` show it"));
    } else if !matches!(failure.code, Code::NotFound | Code::Conflict) {
        return Err(failure);
    }
    let agents = cluster.admin.agents().await?;
    match agents.iter().filter(|agent| agent.hostname == given).collect::<Vec<_>>()[..] {
        [one] => Ok(one.id),
        _ => Err(failure),
    }
}

/// The one volume that the arguments name. Its agent may have been removed, so it is matched among the volumes.
pub(super) async fn choose(cluster: &Cluster, copy: &OneCopy) -> Result<Volume, Failure> {
    let name = copy.volume.to_string();
    let filter = VolumeFilter { role: Some(copy.volume.role().clone()), ..VolumeFilter::default() };
    let is_on = |volume: &Volume, given: &String| {
        [&volume.agent_id, &volume.hostname, &format!("{:x}", volume.row.agent_id)].contains(&given)
    };
    let mut found = list(cluster, &filter).await?;
    found
        .retain(|volume| volume.name == name && copy.agent.as_ref().is_none_or(|given| is_on(volume, given)));
    if found.iter().any(|volume| volume.state != VolumeState::Destroying) {
        found.retain(|volume| volume.state != VolumeState::Destroying);
    }
    match &found[..] {
        [] => {
            let place = copy.agent.as_ref().map(|agent| format!(" on agent {}", text::clean(agent)));
            let what = format!("there is no volume {name}{}", place.unwrap_or_default());
            Err(Failure::new(Code::NotFound, what)
                .next(proffer_records::advice(ErrorReason::UnknownVolume.name())))
        }
        [first, rest @ ..] if rest.iter().all(|other| other.agent_id == first.agent_id) => Ok(first.clone()),
        _ => {
            let copies: Vec<String> =
                found.iter().map(|one| format!("{} on {}", one.state, one.place())).collect();
            let what = format!("several agents have a volume {name}: {}", text::clean(&copies.join(", ")));
            Err(Failure::new(Code::Conflict, what).next("choose one with --agent"))
        }
    }
}

/// Waits until the agent has created the directory or cannot.
async fn created(cluster: &Cluster, name: &VolumeName, out: &Out) -> Result<(), Failure> {
    let deadline = Instant::now() + AGENT_TIMEOUT;
    loop {
        let volume = read(cluster, name).await?;
        if volume.state == VolumeState::Ready {
            return report(out, &volume, "created");
        }
        let is_pending = volume.state == VolumeState::Creating && volume.message.is_empty();
        if !is_pending || !volume.agent_connected || Instant::now() > deadline {
            let why =
                if volume.message.is_empty() { "the agent has not confirmed it" } else { &volume.message };
            let what =
                text::clean(&format!("volume {name} is {} on agent {}: {why}", volume.state, volume.place()));
            let next = format!(
                "watch it with `proffer volume show {name}`, or give up with `proffer volume destroy {name}`"
            );
            return Err(Failure::new(Code::Failed, what).next(next));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn destroy(cluster: &Cluster, copy: &OneCopy, yes: bool, out: &Out) -> Result<(), Failure> {
    let volume = choose(cluster, copy).await?;
    let (name, place) = (volume.name.clone(), text::clean(&volume.place()));
    let users = match volume.state == VolumeState::Unclaimed {
        true => Vec::new(),
        false => super::used_by::report(cluster, "volume", &name, false).await?,
    };
    if !yes {
        let used = volume.used_bytes.map(|used| format!(", {} used", text::size(used))).unwrap_or_default();
        let size = text::size(volume.size_bytes);
        confirm(&format!("this deletes volume {name} ({size}{used}) on agent {place} with all its data"))?;
        // The prompt may have been open for a long time.
        if choose(cluster, copy).await?.row.uid != volume.row.uid {
            return Err(Failure::new(
                Code::Conflict,
                format!("volume {name} was replaced meanwhile: nothing was changed"),
            ));
        }
    }
    let agent_id = volume.row.agent_id;
    cluster
        .admin
        .order(DestroyVolumeRequest { call: None, name: name.clone(), agent_id })
        .await
        .map_err(refusal)?;
    let filter = VolumeFilter { agent: Some(AgentId(agent_id)), ..VolumeFilter::default() };
    let deadline = Instant::now() + AGENT_TIMEOUT;
    let left = loop {
        let volumes = list(cluster, &filter).await?;
        match volumes.into_iter().find(|one| one.name == name && one.state == VolumeState::Destroying) {
            Some(left) if left.agent_connected && left.message.is_empty() && Instant::now() < deadline => {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            left => break left,
        }
    };
    if out.format() != Format::Table {
        return out.document(
            &serde_json::json!({ "name": name, "agent_id": volume.agent_id, "deleted": left.is_none(), "used_by": users }),
        );
    }
    let rest = match left {
        None => String::new(),
        Some(left) if left.message.is_empty() => {
            format!("; agent {place} has not deleted the data yet, and will")
        }
        Some(left) => format!("; agent {place} cannot delete the data yet: {}", text::clean(&left.message)),
    };
    if !out.is_quiet() {
        tell!("destroyed volume {name}{rest}");
    }
    Ok(())
}

/// A sentence for people, or the record for programs.
fn report(out: &Out, volume: &Volume, done: &str) -> Result<(), Failure> {
    if out.format() != Format::Table || out.is_quiet() {
        return out.show(volume);
    }
    let (size, place) = (text::size(volume.size_bytes), text::clean(&volume.place()));
    let limit = match volume.size_enforced {
        Some(false) => "; its file system has no project quotas, so the size is not enforced",
        _ => "",
    };
    tell!("{done} volume {}: {size} on agent {place}{limit}", volume.name);
    Ok(())
}

/// Says which volumes an action will affect. With `ask`, a person at a terminal must confirm if there are any; a script
/// is never stopped.
pub(crate) async fn warn(
    cluster: &Cluster,
    filter: VolumeFilter,
    loss: Loss,
    ask: bool,
) -> Result<(), Failure> {
    let lines = match list(cluster, &filter).await {
        Ok(volumes) => affected(&volumes, loss),
        Err(failure) if failure.code == Code::Unavailable => return Err(failure),
        // Masters of an earlier version have no volumes.
        Err(_) => Vec::new(),
    };
    let warning = lines.iter().map(|line| text::clean(line)).collect::<Vec<_>>().join("\n  ");
    if !lines.is_empty() && ask && std::io::stdin().is_terminal() {
        return confirm(&warning);
    }
    if !lines.is_empty() && !cluster.quiet {
        tell!("{warning}");
    }
    Ok(())
}

pub(crate) async fn reservation(cluster: &Cluster, verb: ReservationVerb, out: &Out) -> Result<(), Failure> {
    match verb {
        ReservationVerb::List { filter: given, idle } => {
            let mut found = reservations(cluster, &filter(cluster, &given).await?).await?;
            found.retain(|one| (one.orphan || !given.orphans) && (one.idle || !idle));
            out.list(&found)
        }
        ReservationVerb::Add { reservation, resources } => {
            change(cluster, reservation, &resources, true, out).await
        }
        ReservationVerb::Remove { reservation, resources } => {
            change(cluster, reservation, &resources.unwrap_or_default(), false, out).await
        }
    }
}

async fn reservations(cluster: &Cluster, filter: &VolumeFilter) -> Result<Vec<Reservation>, Failure> {
    let rows = cluster.admin.reservations(filter).await?;
    Ok(rows.into_iter().map(|row| Reservation::new(row, cluster.cell())).collect())
}

/// Reserves or unreserves, and prints what the role has on the agent afterwards.
async fn change(
    cluster: &Cluster,
    given: Reserved,
    resources: &Resources,
    add: bool,
    out: &Out,
) -> Result<(), Failure> {
    let (id, labels) = (agent(cluster, &given.agent).await?, given.label.into_iter().collect());
    if add {
        cluster.admin.reserve(id, &given.role, resources, labels).await.map_err(refusal)?;
    } else {
        cluster.admin.unreserve(id, &given.role, resources, labels).await.map_err(refusal)?;
    }
    let filter = VolumeFilter { role: Some(given.role.clone()), agent: Some(id), framework: None };
    let left = reservations(cluster, &filter).await?;
    match out.format() {
        Format::Table if out.is_quiet() => Ok(()),
        Format::Table if left.is_empty() => {
            tell!("role {} has no reservations left on agent {}", given.role, id.text(cluster.cell()));
            Ok(())
        }
        _ => out.list(&left),
    }
}
