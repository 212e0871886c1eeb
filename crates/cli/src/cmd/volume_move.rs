//! `proffer volume move`. The masters fence the volume and exchange it for its copy; this command carries the data.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_client::backups::BackupPiece;
use proffer_client::volumes::{Volume, VolumeFilter, VolumeMove};
use proffer_marathon::Claim;
use proffer_packages::plan::records::PodState;
use proffer_types::claim::{MOVE_LEASE_MS, MoveStep};
use proffer_types::framework::SERVICES_NAME;
use proffer_types::volume::VolumeState;
use proffer_types::{AgentId, ErrorReason, Resources, Role};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep};

use super::pod_volume::{self, Waits};
use super::{Cluster, image, volume};
use crate::args::Format;
use crate::args::volume::MoveArgs;
use crate::fail::{Code, Failure};
use crate::render::{Out, tell, text};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// For an agent to reconnect or to report, and for a task to be launched on the moved volume.
const PATIENCE: Duration = Duration::from_secs(45);
const START_TIMEOUT: Duration = Duration::from_secs(600);
/// A change of the leader or an agent's restart aborts a transfer.
const ATTEMPTS: u32 = 3;

pub(super) async fn run(cluster: &Cluster, args: &MoveArgs, out: &Out) -> Result<(), Failure> {
    let (groups, mut names, mut left) = (select(cluster, args).await?, Vec::new(), Vec::new());
    let to = match &args.to {
        Some(given) => Some(volume::agent(cluster, given).await?),
        None => None,
    };
    let listen = |kind| {
        signal(kind).map_err(|error| Failure::new(Code::Failed, format!("cannot handle signals: {error}")))
    };
    let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    let mut signalled = async || {
        tokio::select! {
            _ = interrupt.recv() => Failure::new(Code::Failed, "interrupted"),
            _ = terminate.recv() => Failure::new(Code::Failed, "terminated"),
        }
    };
    for group in &groups {
        names.extend(group.iter().map(|it| &it.name));
        let mut mover = Mover { cluster, started: Vec::new() };
        let Some(to) = to else {
            mover.cancel(group).await?;
            continue;
        };
        let result = tokio::select! {
            result = mover.run(group, to, args) => result,
            failure = signalled() => Err(failure),
        };
        let Err(failure) = result else { continue };
        let failure = mover.undo(failure).await;
        if failure.code != Code::Conflict || groups.len() == 1 {
            return Err(failure);
        }
        tell!("{failure}");
        left.push(group[0].name.as_str());
    }
    if !left.is_empty() {
        return Err(Failure::new(
            Code::Conflict,
            format!("these volumes were not moved: {}", left.join(", ")),
        ));
    }
    // Only now, because a pod may need another one of the same machine.
    for volume in groups.iter().map(|group| &group[0]).filter(|_| to.is_some() && !args.force) {
        let mover = Mover { cluster, started: Vec::new() };
        tokio::select! {
            result = mover.await_restart(volume) => result?,
            failure = signalled() => return Err(failure.next("the move itself is complete")),
        }
    }
    if out.format() == Format::Table {
        return Ok(());
    }
    let mut volumes = volume::list(cluster, &VolumeFilter::default()).await?;
    volumes.retain(|it| names.contains(&&it.name) && it.state != VolumeState::Destroying);
    out.list(&volumes)
}

/// The volumes to move, grouped by the workloads that need them on one agent.
async fn select(cluster: &Cluster, args: &MoveArgs) -> Result<Vec<Vec<Volume>>, Failure> {
    let shared: BTreeMap<String, Vec<Vec<String>>> =
        pod_volume::get(cluster, "volume-groups").await.unwrap_or_default();
    let first = BTreeMap::from_iter(
        shared.values().flatten().flat_map(|group| group.iter().map(move |name| (name, &group[0]))),
    );
    let key = |it: &Volume| {
        if let Some(&first) = first.get(&it.name) {
            return (it.role.clone(), Err(first.clone()));
        }
        let owner = it.name.rsplit('/').next().and_then(Claim::owner);
        (it.role.clone(), owner.ok_or_else(|| it.name.clone()))
    };
    let (mut filter, mut named) = (VolumeFilter::default(), None);
    if let Some(name) = &args.volume {
        pod_volume::check(cluster, name, true).await?;
        (filter.role, named) = (Some(name.role().clone()), Some(volume::read(cluster, name).await?.row));
    } else if let Some(from) = &args.from {
        filter.agent = Some(volume::agent(cluster, from).await?);
    }
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for row in cluster.admin.volumes(&filter).await? {
        let is_ready = row.state == VolumeState::Ready;
        if named.as_ref().map_or(is_ready, |it| it.uid == row.uid || (is_ready && key(it) == key(&row))) {
            groups.entry(key(&row)).or_default().push(row);
        } else if named.is_none() && row.state != VolumeState::Destroying {
            tell!("warning: volume {} stays, because it is {}", row.name, row.state);
        }
    }
    if groups.is_empty() && !cluster.quiet {
        tell!("there is no volume to move");
    }
    Ok(groups.into_values().collect())
}

struct Mover<'a> {
    cluster: &'a Cluster,
    /// The moves that are not committed: the original, and the uid of its copy.
    started: Vec<(&'a Volume, u64)>,
}

impl<'a> Mover<'a> {
    fn say(&self, line: &str) {
        if !self.cluster.quiet {
            tell!("{}", text::clean(line));
        }
    }

    async fn step(&self, volume: &Volume, step: MoveStep) -> Result<(), Failure> {
        self.cluster.admin.move_volume(&volume.name, &step).await.map_err(|error| {
            match volume::refusal(error) {
                // The general advice is for creating and destroying volumes.
                failure if matches!(failure.code, Code::Conflict | Code::NotFound) => failure.next(""),
                failure => failure,
            }
        })
    }

    /// The volume's present record, if it is being moved.
    async fn progress(&self, volume: &Volume) -> Result<Option<(Volume, VolumeMove)>, Failure> {
        let filter = VolumeFilter { agent: Some(AgentId(volume.agent_id)), ..VolumeFilter::default() };
        let found = self
            .cluster
            .admin
            .volumes_with_moves(&filter)
            .await?
            .into_iter()
            .find(|it| it.0.uid == volume.uid);
        Ok(found.and_then(|(row, moves)| Some((row, moves.filter(|it| it.copy_uid != 0)?))))
    }

    async fn moving(&self, volume: &Volume) -> Result<(Volume, VolumeMove), Failure> {
        let ended = || {
            Failure::new(
                Code::Conflict,
                format!("the move of volume {} was cancelled, or has expired", volume.name),
            )
        };
        self.progress(volume).await?.ok_or_else(ended)
    }

    async fn cancel(&self, group: &[Volume]) -> Result<(), Failure> {
        for volume in group {
            match self.progress(volume).await? {
                Some((_, moves)) => {
                    self.step(volume, MoveStep::Cancel(Some(moves.copy_uid))).await?;
                    self.say(&format!("volume {} stays on {}", volume.name, volume.hostname));
                }
                None => self.say(&format!("volume {} is not being moved", volume.name)),
            }
        }
        Ok(())
    }

    async fn undo(&self, failure: Failure) -> Failure {
        for (volume @ Volume { name, hostname, .. }, copy) in &self.started {
            match self.step(volume, MoveStep::Cancel(Some(*copy))).await {
                Ok(()) => self.say(&format!("volume {name} stays on {hostname}")),
                Err(_) => self.say(&format!(
                    "see `proffer volume show {name}`; an unfinished move expires within a minute"
                )),
            }
        }
        failure
    }

    /// Finds what the masters cannot know, before a task is stopped.
    async fn check(&self, volume: &Volume, to: AgentId, force: bool) -> Result<(), Failure> {
        let name = &volume.name;
        let refusal = |why: String| {
            Failure::new(Code::Conflict, text::clean(&format!("cannot move volume {name}: {why}")))
        };
        if volume.agent_id == to.0 {
            return Err(refusal("an agent holds only one copy of it".into())
                .next("to change its disk, move it to another agent and back"));
        } else if let Some(used) = volume.used_bytes.filter(|used| *used > volume.size_bytes) {
            let why = format!("it holds {}, more than its size", text::size(used));
            return Err(
                refusal(why).next(format!("raise that with `proffer volume grow {name} --size SIZE`"))
            );
        } else if force {
            return Ok(());
        }
        let route = format!("volume-move?volume={name}&agent={}", to.text(self.cluster.cell()));
        let Some(answer) = pod_volume::get::<serde_json::Value>(self.cluster, &route).await else {
            if volume.framework_name == SERVICES_NAME {
                tell!(
                    "warning: proffer-services has not checked the constraints and images for volume {name}"
                );
            }
            return Ok(());
        };
        let unfit =
            |why: &str| refusal(format!("the new agent {why}")).next("choose another one, or add --force");
        if let Some(why) = answer["missing"][0].as_str() {
            return Err(refusal(format!("its task would not start again, because {why}"))
                .next("--force moves it regardless"));
        } else if let Some(why) = answer["objection"].as_str() {
            return Err(unfit(why));
        }
        for image in answer["images"].as_array().into_iter().flatten().filter_map(|it| it.as_str()) {
            match image::pull_one(self.cluster, to, image).await.map_err(Failure::from) {
                Ok(_) => {}
                Err(failure) if failure.code == Code::Denied => {
                    self.say(&format!("you may not pull {image} in advance, so its task will pull it"));
                }
                Err(failure) => return Err(unfit(&format!("cannot pull {image}: {}", failure.what))),
            }
        }
        Ok(())
    }

    async fn run(&mut self, group: &'a [Volume], to: AgentId, args: &MoveArgs) -> Result<(), Failure> {
        for volume in group {
            let disk = args.disk.clone().unwrap_or_else(|| volume.disk.clone());
            if (volume.agent_id, &volume.disk) == (to.0, &disk) {
                self.say(&format!(
                    "volume {} is on {}{} already",
                    volume.name,
                    volume.hostname,
                    args.disk.as_ref().map_or("", |_| " and that disk")
                ));
                continue;
            }
            self.check(volume, to, args.force).await?;
            let hint = if disk.is_empty() {
                String::new()
            } else {
                format!("it needs the extra disk {disk}; --disk chooses another")
            };
            self.step(volume, MoveStep::Start { to, disk: Some(disk), force: args.force }).await.map_err(
                |failure| {
                    if failure.next.is_empty() { failure.next(hint) } else { failure }
                },
            )?;
            let (_, moves) = self.moving(volume).await?;
            self.started.push((volume, moves.copy_uid));
        }
        let moved = self.started.clone();
        let transfers = async {
            for (volume, uid) in &moved {
                self.transfer(volume, &Volume { uid: *uid, ..Volume::clone(volume) }).await?;
            }
            Ok(())
        };
        tokio::select! {
            result = transfers => result,
            failure = self.renew() => Err(failure),
        }?;
        for (volume, copy) in &moved {
            self.step(volume, MoveStep::Commit(*copy)).await?;
            self.started.remove(0);
            self.say(&format!("moved volume {} to {}", volume.name, args.to.as_deref().unwrap_or_default()));
        }
        if let Some((volume, _)) = moved.first() {
            self.release(volume).await;
        }
        Ok(())
    }

    async fn renew(&self) -> Failure {
        loop {
            sleep(Duration::from_millis(MOVE_LEASE_MS / 4)).await;
            for (volume, copy) in &self.started {
                match self.step(volume, MoveStep::Renew(*copy)).await {
                    Err(failure) if failure.code != Code::Unavailable => return failure,
                    _ => {}
                }
            }
        }
    }

    async fn transfer(&self, source: &Volume, copy: &Volume) -> Result<(), Failure> {
        let (name, mut waits) = (&source.name, Waits::default());
        if source.in_use {
            self.say(&format!("waiting for the tasks that use volume {name} to stop"));
        }
        while self.moving(source).await?.0.in_use {
            waits.report(self.cluster, |pod| pod.volume.as_ref() == Some(name)).await;
            sleep(POLL_INTERVAL).await;
        }
        for attempt in 1.. {
            match self.copy(source, copy).await {
                Ok(()) => break,
                Err(failure) if attempt == ATTEMPTS => {
                    let what = format!(
                        "the transfer of volume {name} was interrupted {ATTEMPTS} times: {}",
                        failure.what
                    );
                    return Err(
                        Failure::new(failure.code, what).next("check both agents with `proffer agent list`")
                    );
                }
                Err(failure) if failure.code != Code::Unavailable => {
                    return Err(failure);
                }
                Err(failure) => self.say(&format!("{}; trying again", failure.what)),
            }
            sleep(Duration::from_secs(3) * attempt).await;
        }
        Ok(())
    }

    async fn copy(&self, source: &Volume, copy: &Volume) -> Result<(), Failure> {
        let (admin, name) = (&self.cluster.admin, &source.name);
        if !self.moving(source).await?.1.copied {
            self.say(&format!("copying volume {name}"));
            let mut reader = admin.back_up_volume(source, false).await?;
            let writer = admin.restore_volume(copy).await?;
            while let BackupPiece::Data(data) = reader.next().await?
                && writer.send(data).await
            {}
            writer.finish().await.map_err(|error| {
                let is_full = error.refused().is_some_and(|it| it.reason == ErrorReason::VolumeFull);
                let next = format!(
                    "free space on the new agent's disk, or run `proffer volume grow {name} --size SIZE`"
                );
                if is_full { Failure::from(error).next(next) } else { error.into() }
            })?;
        }
        let deadline = Instant::now() + PATIENCE;
        while !self.moving(source).await?.1.copied {
            if Instant::now() > deadline {
                return Err(Failure::new(
                    Code::Unavailable,
                    format!("the new agent has not reported volume {name}"),
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
        self.say(&format!("verifying the copy of {name}"));
        let (mut original, mut copied) =
            tokio::try_join!(admin.volume_manifest(source), admin.volume_manifest(copy))?;
        loop {
            match tokio::try_join!(original.next(), copied.next())? {
                (one, other) if one != other => {
                    return Err(Failure::new(
                        Code::Failed,
                        format!("the copy of volume {name} differs from the original"),
                    )
                    .next("check the new agent's disk, and that both agents have this version of proffer"));
                }
                (BackupPiece::End(_), _) => return Ok(()),
                _ => {}
            }
        }
    }

    /// A service returns a reservation only with an offer, so on a drained agent that would keep counting against its limit.
    async fn release(&self, old: &Volume) -> Option<()> {
        let (role, name) = old.name.rsplit_once('/')?;
        let (service, number) = Claim::owner(name)?;
        let labels = [("proffer-owner".to_owned(), format!("service:{}.{number}", service.safe()))].into();
        self.cluster
            .admin
            .unreserve(AgentId(old.agent_id), &Role::new(role).ok()?, &Resources::new(), labels)
            .await
            .ok()
    }

    /// Other work can take the room, and another replica can fail meanwhile.
    async fn await_restart(&self, old: &Volume) -> Result<(), Failure> {
        let (name, began, mut said) = (&old.name, Instant::now(), String::new());
        let is_resident = name.rsplit('/').next().and_then(Claim::owner).is_some();
        loop {
            let in_use = self.cluster.admin.volume(name).await?.in_use;
            let pods =
                pod_volume::installation(self.cluster, &old.role).await.into_iter().flat_map(|it| it.pods);
            let (why, is_starting) = match pods.into_iter().find(|pod| pod.volume.as_ref() == Some(name)) {
                Some(pod) if pod.state == PodState::Stopped || (pod.serves && in_use) => return Ok(()),
                Some(pod) => (pod.waiting.unwrap_or_default(), in_use && pod.state == PodState::Starting),
                None if in_use || !(is_resident && old.in_use) => return Ok(()),
                None => ("its task has not started".to_owned(), false),
            };
            if began.elapsed() > if is_starting { START_TIMEOUT } else { PATIENCE } {
                let next = format!(
                    "`proffer service list` shows its progress; `proffer volume move {name} --to {}` moves it back",
                    old.hostname
                );
                return Err(Failure::new(
                    Code::Failed,
                    text::clean(&format!("volume {name} was moved, but {why}")),
                )
                .next(text::clean(&next)));
            } else if why != said && began.elapsed() > Duration::from_secs(3) {
                self.say(&format!("{name}: {why}"));
                said = why;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
