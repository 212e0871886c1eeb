//! Plans restores. The plan is stored, and [continues](crate::backups) without its client.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_client::volumes::{Volume, VolumeFilter};
use proffer_cluster::{AgentId, Cluster};
use proffer_marathon::{PathId, VolumeMount};
use proffer_packages::plan::{PodId, PodVolume};
use proffer_records::backup::{CLUSTER, RestoreRequest, Unprotected};
use proffer_records::text::second;
use proffer_restic::{Kind, Record};
use proffer_types::access::Permission;
use proffer_types::volume::{VolumeState, check_labels};
use proffer_types::{Action, VolumeName};
use tracing::info;

use super::super::call::Call;
use super::super::fault::{Fault, Reply, ok};
use super::super::{installations, packages};
use super::catch_up::current_state;
use super::place::place;
use super::{body, edit, require, sees, select, survey};
use crate::backups::jobs::facts;
use crate::backups::state::{Failure, Part, Restore, Sibling, State, role_of};
use crate::backups::world::{World, source_name};

pub(super) struct Planner<'a> {
    call: &'a Call,
    pub(super) request: RestoreRequest,
    pub(super) state: Arc<State>,
    cluster: Cluster,
    pub(super) world: World,
    /// The masters' records, without volumes that are being destroyed.
    pub(super) rows: BTreeMap<String, Volume>,
    pub(super) restore: Restore,
}

pub(super) fn is_lost(row: &Volume) -> bool {
    matches!(
        VolumeState::from_name(&row.state),
        Some(VolumeState::Lost | VolumeState::Missing | VolumeState::Restoring)
    )
}

impl<'a> Planner<'a> {
    pub(super) async fn new(call: &'a Call, request: RestoreRequest) -> Result<Self, Fault> {
        if let Some(at_ms) = request.at_ms.filter(|at| *at > call.now) {
            return Err(Fault::new(
                422,
                format!("{} is in the future; it is {} now", second(at_ms), second(call.now)),
            ));
        }
        let (state, (cluster, world)) = (current_state(call, request.at_ms).await?, survey(call).await?);
        let mut rows = call
            .services
            .jobs
            .admin
            .volumes(&VolumeFilter::default())
            .await
            .map_err(|error| Fault::new(503, error))?;
        rows.retain(|it| it.state != VolumeState::Destroying);
        // The masters' record goes last, and so wins over an old copy.
        rows.sort_by_key(|it| it.state != VolumeState::Unclaimed);
        let rows = rows.into_iter().map(|it| (it.name.clone(), it)).collect();
        let author = call.access.principal();
        let restore =
            Restore { author: Some((author.name, author.kind)), at_ms: request.at_ms, ..Restore::default() };
        Ok(Self { call, request, state, cluster, world, rows, restore })
    }

    pub(super) fn skip(&mut self, name: &str, why: impl Into<String>) {
        self.restore.skipped.push(Unprotected { name: name.into(), why: why.into() });
    }

    /// A part with the chosen backup of a source. The error completes a sentence that starts with its name.
    fn part(&self, source: &str, volume: &str) -> Result<Part, String> {
        let (backup, archive) =
            self.state.items.get(source).ok_or("has no backup")?.choose(self.request.at_ms)?;
        let (mut facts, row) = (backup.record.volume.clone(), self.rows.get(volume));
        facts.size_bytes = facts.size_bytes.max(row.map_or(0, |it| it.size_bytes));
        facts.host = row.map_or(facts.host, |it| it.hostname.clone());
        // Services find the host name that belongs to the data by it.
        if volume != source && facts.pod.is_none() {
            facts.labels.entry(VolumeMount::ORIGIN.into()).or_insert_with(|| source.into());
            _ = check_labels(&facts.labels).map_err(|_| facts.labels.remove(VolumeMount::ORIGIN));
        }
        let until_ms = self.request.at_ms.filter(|_| archive.is_some());
        Ok(Part {
            volume: volume.into(),
            facts,
            backup: Some(backup.clone()),
            archive: archive.cloned(),
            until_ms,
            ..Part::default()
        })
    }

    fn empty(&self, volume: &str) -> Option<Part> {
        Some(Part { volume: volume.into(), facts: facts(self.rows.get(volume)?), ..Part::default() })
    }

    /// Adds a part, unless it would overwrite data unasked.
    fn add(&mut self, mut part: Part) -> Result<(), Fault> {
        let name = &part.volume;
        part.backup.iter().try_for_each(|it| require(self.call, Permission::ReadVolume, &it.record.name))?;
        require(self.call, Permission::ChangeVolumes, name)?;
        if let Some(row) = self.rows.get(name) {
            let on_its_agent = (row.agent_id, row.hostname.clone(), Some(row.uid));
            match VolumeState::from_name(&row.state) {
                Some(VolumeState::Lost | VolumeState::Missing) => {}
                Some(VolumeState::Restoring) => (part.agent, part.host, part.uid) = on_its_agent,
                Some(VolumeState::Unclaimed) => {
                    let advice = format!(
                        "continue with its data by `proffer volume adopt {name}`, or restore with --as NEW"
                    );
                    return Err(Fault::conflict(format!("an agent has an unclaimed volume {name}"), advice));
                }
                _ if !row.agent_connected => {
                    let advice = format!(
                        "if that machine will not return, run `proffer agent gone {}` first",
                        row.hostname
                    );
                    return Err(Fault::conflict(
                        format!("volume {name} is on {}, which is not connected", row.hostname),
                        advice,
                    ));
                }
                _ if !self.request.overwrite => {
                    let advice = "nothing was changed: restore beside it with --as NEW, or stop what uses it and add --overwrite";
                    return Err(Fault::conflict(format!("volume {name} exists"), advice));
                }
                _ if row.in_use => {
                    let stop =
                        "`proffer service scale ID 0 --wait` or `proffer package pod NAME stop TYPE INDEX`";
                    return Err(Fault::conflict(
                        format!("volume {name} is in use"),
                        format!("nothing was changed: stop its tasks first, with {stop}"),
                    ));
                }
                _ => ((part.agent, part.host, part.uid), part.overwrites) = (on_its_agent, true),
            }
        }
        self.restore.parts.push(part);
        Ok(())
    }

    /// Restores existing or lost volumes under their own names. Pods keep the data of their replicas if that is newer.
    pub(super) fn volumes(&mut self, names: &BTreeSet<String>) -> Result<(), Fault> {
        let pods = self.world.pods.clone();
        for name in names {
            let Some((installation, pod)) = pods.get(name) else {
                self.volume(name, name)?;
                continue;
            };
            let peers = || {
                pods.values()
                    .filter(|(other, it)| other == installation && it.pod.kind == pod.pod.kind)
                    .map(|(_, it)| it)
            };
            let is_whole = peers().all(|it| names.contains(&it.volume));
            if !is_whole && (pod.has_safe_copy || (pod.is_leader_only && !pod.leads)) {
                let PodId { kind, index } = &pod.pod;
                self.skip(name, format!("other pods have its data; run `proffer package pod {installation} replace {kind} {index}`"));
            } else if pod.is_leader_only && peers().any(|it| it.leads && it.pod != pod.pod) {
                self.empty(name).map(|part| self.add(part)).transpose()?;
            } else if self.volume(&source_name(name, Some(pod)), name)? && is_whole {
                let has_led = self.restore.parts.last().is_some_and(|it| it.facts.leads);
                self.restore
                    .leaders
                    .entry(installation.clone())
                    .or_default()
                    .extend(has_led.then(|| pod.pod.clone()));
            }
        }
        // Followers must keep their data unless their leader gets some.
        let has_data = |pod: &PodVolume, parts: &[Part]| {
            parts.iter().any(|it| it.backup.is_some() && role_of(&it.volume) == role_of(&pod.volume))
        };
        let parts = self.restore.parts.clone();
        self.restore.parts.retain(|it| {
            pods.get(&it.volume).is_none_or(|(_, pod)| !pod.is_leader_only || has_data(pod, &parts))
        });
        Ok(())
    }

    /// Returns whether it gets a backup.
    fn volume(&mut self, source: &str, volume: &str) -> Result<bool, Fault> {
        let is_excluded = self.state.items.get(source).is_some_and(|it| it.is_excluded);
        match self.part(source, volume) {
            Ok(part) => return self.add(part).map(|()| true),
            Err(_) if is_excluded && self.rows.get(volume).is_some_and(is_lost) => {
                _ = self.empty(volume).map(|part| self.add(part)).transpose()?
            }
            Err(why)
                if self.request.at_ms.is_some()
                    && !is_excluded
                    && self.state.items.get(source).is_some_and(|it| it.good().next().is_some()) =>
            {
                return Err(Fault::conflict(
                    format!("{source} {why}"),
                    format!("nothing was changed: `proffer backup list {source}` shows the times"),
                ));
            }
            Err(why) => self.skip(volume, format!("it {why}")),
        }
        Ok(false)
    }

    /// Keeps only the lost ones of a workload's volumes, if it has such.
    fn prefer_lost(&mut self, mut names: BTreeSet<String>) -> BTreeSet<String> {
        let is_intact = |name: &String| self.rows.get(name).is_some_and(|it| !is_lost(it));
        if !self.request.overwrite && !names.iter().all(is_intact) {
            let intact = Vec::from_iter(names.extract_if(.., is_intact));
            intact.iter().for_each(|name| self.skip(name, "it exists"));
        }
        names
    }

    fn package(&mut self, role: &str, sources: &[String]) -> Result<(), Fault> {
        let snapshot = self.call.services.packages.snapshot();
        let installation = snapshot.installations.values().find(|it| it.role == role);
        let own =
            BTreeSet::from_iter(self.world.pods.keys().filter(|name| role_of(name) == Some(role)).cloned());
        let (parent, short) = role.rsplit_once('/').unwrap_or_default();
        let is_intact =
            !own.is_empty() && own.iter().all(|name| self.rows.get(name).is_some_and(|it| !is_lost(it)));
        let copies = self.request.new_name.is_some() || (is_intact && !self.request.overwrite);
        if !copies && !own.is_empty() {
            let own = self.prefer_lost(own);
            return self.volumes(&own);
        }
        // A replaced pod has had several volumes.
        let (state, mut newest) = (Arc::clone(&self.state), BTreeMap::new());
        for source in sources {
            let Some(record) = state.items.get(source).and_then(|it| it.good().next()).map(|it| &it.record)
            else {
                continue;
            };
            let Some(pod) = &record.volume.pod else { continue };
            let is_leader_only = source.rsplit('/').next().and_then(PodId::of_claim).is_none();
            let pod = if is_leader_only {
                format!("{}-0", source.rsplit('/').next().unwrap_or_default())
            } else {
                pod.clone()
            };
            let entry = newest.entry(pod).or_insert((record, source));
            *entry = std::cmp::max_by_key(*entry, (record, source), |it| it.0.time_ms);
        }
        // Followers copy their leader. Of other types, the newest backup says how many pods had not been removed.
        let (mut newest, mut room) = (Vec::from_iter(newest), BTreeMap::new());
        newest.sort_by_key(|(_, (record, _))| std::cmp::Reverse((record.volume.leads, record.time_ms)));
        newest.retain(|(_, (Record { volume, .. }, _))| {
            let left = room.entry(volume.pod_type()).or_insert_with(|| match self.request.at_ms {
                _ if volume.leads => 1,
                Some(_) => usize::MAX,
                None => volume.peers.max(1),
            });
            left.checked_sub(1).inspect(|rest| *left = *rest).is_some()
        });
        if copies && newest.len() > 1 {
            let advice = "stop its pods and add --overwrite, or restore one volume with --as NEW";
            return Err(Fault::conflict(
                format!(
                    "{short} has several volumes, whose data names its pods, so it cannot be restored beside itself"
                ),
                advice,
            ));
        }
        let new = self.request.new_name.clone().unwrap_or_else(|| format!("{short}-restored"));
        let new = if copies { new.strip_prefix(&format!("{parent}/")).unwrap_or(&new) } else { short };
        if new.contains('/') {
            return Err(Fault::new(
                422,
                format!("a copy of {short} stays in the role {parent}; give --as a name without a slash"),
            ));
        }
        if copies && let Some(original) = installation {
            let (view, access) = (&self.call.view, &self.call.access);
            let taken =
                || Fault::conflict(format!("the name {new} is in use"), "choose another name with --as NEW");
            let default_role = &view.desired.options().default_role;
            let name =
                installations::choose(access, (&snapshot, view.desired.tree()), default_role, (new, parent))
                    .map_err(|_| taken())?;
            (!snapshot.installations.contains_key(&name)).then_some(()).ok_or_else(taken)?;
            access.require_for_tasks(&packages::needs(&original.sibling(
                (&name, parent),
                &snapshot.actual,
                self.call.now,
            )?)?)?;
            self.restore.advice = Some(format!("`proffer package show {name}` shows when it is ready"));
            self.restore.sibling = Some(Sibling { of: original.name.clone(), name, parent: parent.into() });
        } else {
            self.restore.advice = Some(format!(
                "`proffer package install PACKAGE --name {new} --role {parent}` takes over the volumes"
            ));
        }
        for (pod, (_, source)) in newest {
            let volume = format!("{parent}/{new}/{pod}");
            volume
                .parse::<VolumeName>()
                .map_err(|why| Fault::new(422, format!("the volume {volume} {why}")))?;
            self.volume(source, &volume)?;
        }
        Ok(())
    }

    /// The name of a volume in a copy of `id`.
    fn renamed(id: &str, new: &str, source: &str) -> Result<String, Fault> {
        let (role, name) = source.rsplit_once('/').unwrap_or_default();
        let [old_path, new_path] = [id, new].map(|it| it.parse::<PathId>().ok());
        let renamed = match old_path.zip(new_path) {
            _ if id == source && new.contains('/') => Some(new.to_owned()),
            _ if id == source => Some(format!("{role}/{new}")),
            Some((old, new)) => {
                name.strip_prefix(&old.safe()).filter(|rest| rest.starts_with(['_', '.'])).map(|rest| {
                    let role =
                        if old.top().name() == role { new.top().name().to_owned() } else { role.to_owned() };
                    format!("{role}/{}{rest}", new.safe())
                })
            }
            None => None,
        };
        let renamed = renamed.ok_or_else(|| {
            Fault::new(422, format!("{source} is not named after {id}; restore that volume with --as NEW"))
        })?;
        renamed
            .parse::<VolumeName>()
            .map_err(|why| Fault::new(422, format!("the new volume {renamed:?} {why}")))?;
        Ok(renamed)
    }

    fn plan(&mut self) -> Result<(), Fault> {
        let RestoreRequest { id, machine, new_name, .. } = self.request.clone();
        let id = match (id.as_deref().map(|id| id.trim_matches('/')), machine) {
            (Some(CLUSTER), _) => {
                return Err(Fault::conflict(
                    "a running cluster's state is not restored",
                    "run `proffer init --restore` on a new machine",
                ));
            }
            (Some(id), None) => id,
            (None, Some(machine)) if new_name.is_none() && !self.request.overwrite => {
                let there =
                    self.rows.values().filter(|it| it.hostname == machine && sees(self.call, &it.name));
                let is_concerned = |row: &&Volume| {
                    (is_lost(row) || !row.agent_connected)
                        && require(self.call, Permission::ReadVolume, &row.name).is_ok()
                };
                let names = BTreeSet::from_iter(there.filter(is_concerned).map(|it| it.name.clone()));
                if names.is_empty() {
                    return Err(Fault::new(
                        404,
                        format!(
                            "no lost volume that you may restore was on {machine:?}; `proffer volume list` shows their machines"
                        ),
                    ));
                }
                return self.volumes(&names);
            }
            _ => {
                return Err(Fault::new(
                    422,
                    "name a volume, service, project or package, or else only a machine",
                ));
            }
        };
        let mut sources = select::sources(self.call, &self.state, &self.world, self.request.id.as_deref())?;
        sources.retain(|name| {
            self.state.items.get(name).is_none_or(|it| it.listed().all(|it| it.record.kind == Kind::Volume))
        });
        let is_volume = self.rows.contains_key(id)
            || (sources == [id]
                && self.world.sources.get(id).is_none_or(|it| it.volume.as_deref() == Some(id)));
        let of_leader = || role_of(id).filter(|_| sources == [id] && !is_volume).map(str::to_owned);
        match (
            select::package_role(self.call, &self.state, id).filter(|_| !is_volume).or_else(of_leader),
            new_name,
        ) {
            (Some(role), _) => self.package(&role, &sources),
            (_, Some(new)) => sources.iter().try_for_each(|source| {
                let volume =
                    Self::renamed(if is_volume { source } else { id }, new.trim_matches('/'), source)?;
                self.volume(source, &volume).map(drop)
            }),
            _ if is_volume => self.volumes(&[id.to_owned()].into()),
            _ => {
                let replicas = self
                    .world
                    .pods
                    .iter()
                    .filter(|(name, (_, pod))| sources.contains(&source_name(name, Some(pod))));
                let own = sources.iter().filter(|name| {
                    self.world.sources.get(*name).is_none_or(|it| it.volume.as_ref() == Some(name))
                });
                let names = self.prefer_lost(own.chain(replicas.map(|(name, _)| name)).cloned().collect());
                self.volumes(&names)
            }
        }
    }

    /// Settles each part's backup and agent.
    pub(super) fn place(&mut self) -> Result<(), Fault> {
        for volume in self.state.align(&mut self.restore.parts) {
            self.skip(&volume, "its newest backup, which those of the other pods do not match");
        }
        let given = self.request.agent.as_deref().map(|text| {
            let id = AgentId::parse(text).ok().map(|(_, id)| id);
            let found = self.cluster.agents().find(|it| it.host == text || Some(it.id) == id);
            found.ok_or_else(|| {
                Fault::new(404, format!("there is no agent {text:?}; `proffer agent list` shows them"))
            })
        });
        place(self.call, (&self.cluster, &self.world), &mut self.restore.parts, given.transpose()?)
    }

    /// Stores the restore, together with `change`. One that is running already is returned instead.
    pub(super) async fn commit(self, change: impl FnOnce(&mut State)) -> Reply {
        let Self { call, restore, request, .. } = self;
        let volumes = |it: &Restore| {
            BTreeSet::from_iter(it.parts.iter().map(|part| (part.volume.clone(), part.until_ms)))
        };
        let overlaps = |other: &Restore| {
            other
                .parts
                .iter()
                .any(|it| !it.has_ended() && restore.parts.iter().any(|own| own.volume == it.volume))
        };
        let running =
            |state: &State| state.unfinished().find(|(_, it)| overlaps(it)).map(|(id, it)| (*id, it.clone()));
        let (id, restore) = match request.dry_run {
            true => (0, restore),
            false => {
                edit(call, |state| match running(state) {
                    Some((id, other)) if volumes(&restore).is_subset(&volumes(&other)) => Ok((id, other)),
                    Some((id, _)) => Err(Fault::conflict(
                        "another restore fills these volumes",
                        format!("wait for it, or run `proffer backup cancel {id}`"),
                    )),
                    None => {
                        let id = call.now.max(state.restores.get_max().map_or(0, |(id, _)| id + 1));
                        info!(
                            id,
                            author = call.access.author(),
                            volumes = restore.parts.len(),
                            "restore started"
                        );
                        state.restores.insert(id, restore.clone());
                        change(state);
                        Ok((id, restore.clone()))
                    }
                })
                .await??
            }
        };
        ok(&call.services.backups.report(call.now).restore(id, &restore))
    }
}

pub(super) async fn start(call: &Call) -> Reply {
    let mut planner = Planner::new(call, body(call)?).await?;
    planner.plan()?;
    if planner.restore.parts.is_empty() {
        let causes = planner.restore.skipped.iter().map(|it| format!("{}: {}", it.name, it.why));
        return Err(Fault::new(
            409,
            format!("there is nothing to restore. {}", Vec::from_iter(causes).join(". ")).trim_end(),
        ));
    }
    let state = Arc::clone(&planner.state);
    for backup in planner.restore.parts.clone().iter().filter_map(|it| it.backup.as_ref()) {
        let earlier = state.items.get(&backup.record.name).and_then(|it| it.of_earlier_volumes().next());
        if let Some(earlier) =
            earlier.filter(|it| planner.request.at_ms.is_none() && it.record.bytes / 2 > backup.record.bytes)
        {
            let why = format!(
                "an earlier, larger volume with this name, which needs --at {}",
                second(earlier.record.time_ms)
            );
            planner.skip(&backup.record.name, why);
        }
    }
    planner.place()?;
    planner.commit(|_| {}).await
}

pub(super) async fn cancel(call: &Call, id: &str) -> Reply {
    let state = call.services.backups.state();
    let found = state
        .unfinished()
        .find(|(known, it)| known.to_string() == id && it.parts.iter().all(|part| sees(call, &part.volume)));
    let (id, restore) = found.ok_or_else(|| {
        Fault::new(404, format!("no restore {id:?} is running; `proffer backup status` lists them"))
    })?;
    restore.parts.iter().try_for_each(|part| require(call, Permission::ChangeVolumes, &part.volume))?;
    restore.resumes.then(|| call.access.require_for_cluster(Action::ChangeMasters)).transpose()?;
    let cause = crate::backups::state::Cause::new("it was cancelled");
    let cancelled = edit(call, |state| {
        let restore = state.restores.get_mut(id)?;
        (restore.ended_ms, restore.failure) =
            (Some(call.now), Some(Failure::after(None, cause, call.now, call.now)));
        Some(restore.clone())
    });
    ok(&call.services.backups.report(call.now).restore(*id, &cancelled.await?.unwrap_or_default()))
}
