//! Chooses agents and ports, and says what is missing where nothing fits.

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use proffer_cluster::{
    Accepts, Cluster, Fit, Holder, NewVolume, Pools, Requirement, Short, allot, port_ranges, quantities,
    space_for,
};
use proffer_marathon::{Claim, DiskType, Persistent};
use proffer_types::demand::Shape;
use proffer_types::resources::{ScalarKind, milli};
use proffer_types::text::size;
use proffer_types::{AgentId, Quantities, Ranges, Role};
use sha2::{Digest, Sha256};

use crate::plan::copies::Replication;
use crate::plan::installation::Pod;
use crate::plan::{Agent, AgentState, Operation, PodId, Step, Survey, Volume, VolumeState, release};

const HOLDER_PREFIX: &str = "package:";
/// Lower ports need privileges.
const FIRST_PORT: u64 = 1_024;

/// Names the reservation of a claim, `ROLE/CLAIM`.
pub fn holder(claim: &str) -> Holder {
    let (role, name) = claim.rsplit_once('/').unwrap_or_default();
    Holder { role: Role::new(role).unwrap_or_default(), name: format!("{HOLDER_PREFIX}{name}") }
}

pub(crate) fn claim_of(holder: &Holder) -> Option<String> {
    Some(format!("{}/{}", holder.role, holder.name.strip_prefix(HOLDER_PREFIX)?))
}

/// What a pod's reservation and volume must hold: enough for its own release and for the target.
#[derive(Debug, Default)]
pub(crate) struct Want<'a> {
    cpus_milli: u64,
    mem_bytes: u64,
    gpus_milli: u64,
    pub disk_bytes: u64,
    pub ports: Vec<&'a String>,
}

impl Want<'_> {
    /// The reservation, with the ports that are assigned so far.
    pub(crate) fn held(&self, pod: &Pod) -> Quantities {
        let ports =
            pod.place.iter().flat_map(|place| self.ports.iter().filter_map(|name| place.ports.get(*name)));
        Quantities::scalars(self.cpus_milli, self.mem_bytes, 0, self.gpus_milli)
            .with_ports(port_ranges(ports.copied()))
    }

    fn unassigned(&self, pod: &Pod) -> u64 {
        let is_assigned =
            |name: &String| pod.place.as_ref().is_some_and(|place| place.ports.contains_key(name));
        self.ports.iter().filter(|name| !is_assigned(name)).count() as u64
    }
}

impl<'a> Survey<'a> {
    pub(crate) fn want(&self, id: &PodId) -> Want<'a> {
        let (installation, mut want) = (self.installation, Want::default());
        let pod = &installation.pods[id];
        for number in
            [Some(pod.release), pod.is_member().then_some(installation.target)].into_iter().flatten()
        {
            let release = &installation.releases[&number];
            let shape = &release.shapes[&id.kind];
            want.cpus_milli = want.cpus_milli.max(shape.cpus_milli);
            want.mem_bytes = want.mem_bytes.max(shape.mem_bytes);
            want.gpus_milli = want.gpus_milli.max(shape.gpus_milli);
            want.disk_bytes = want.disk_bytes.max(shape.disk_bytes);
            for port in &release.plan.pod[&id.kind].ports {
                if !want.ports.contains(&port) {
                    want.ports.push(port);
                }
            }
        }
        want
    }

    pub(crate) fn claim(&self, id: &PodId) -> String {
        self.installation.claim(id, self.installation.pods[id].incarnation)
    }

    pub(crate) fn volume(&self, id: &PodId) -> Option<&'a Volume> {
        self.actual.cluster.volumes.get(&self.claim(id))
    }

    pub(crate) fn agent(&self, id: &PodId) -> Option<&'a Agent> {
        self.actual.cluster.agent(self.installation.pods[id].place.as_ref()?.agent)
    }

    pub(crate) fn reserved(&self, id: &PodId) -> Quantities {
        self.agent(id)
            .and_then(|agent| agent.reserved.get(&holder(&self.claim(id))))
            .cloned()
            .unwrap_or_default()
    }

    /// Whether its address and ports are known, and will not change before its first start.
    pub(crate) fn has_addresses(&self, id: &PodId, pod: &Pod) -> bool {
        // A pod with data whose agent is out of service must not keep the others from returning.
        let is_stuck = || pod.data.exists() && self.obstacle(id).is_some();
        pod.place.is_some()
            && self.want(id).unassigned(pod) == 0
            && (pod.started || self.has_room(id) || is_stuck())
    }

    /// Whether it could run the target release as soon as its task has ended.
    pub(crate) fn has_room(&self, id: &PodId) -> bool {
        let (want, Some(agent)) = (self.want(id), self.agent(id)) else { return false };
        let fits = |volume: &Volume| {
            want.disk_bytes.saturating_sub(volume.bytes) <= agent.space(volume.disk.as_deref())
        };
        self.reserved(id).contains(&want.held(&self.installation.pods[id]))
            && (want.disk_bytes == 0 || self.volume(id).is_some_and(fits))
    }

    /// Whether `proffer volume adopt` would give the pod its volume back.
    pub(crate) fn is_adoptable(&self, id: &PodId) -> bool {
        let (claim, record) = (self.claim(id), self.volume(id));
        let mut all = record.into_iter().chain(&*self.actual.cluster.copies);
        record.is_none_or(|it| !it.is_usable() && it.state != VolumeState::Restoring)
            && all.any(|it| it.name == claim && it.state == VolumeState::Unclaimed)
    }

    /// Why the pod cannot run in its place, whatever is free there.
    pub(crate) fn obstacle(&self, id: &PodId) -> Option<String> {
        let pod = &self.installation.pods[id];
        let (claim, needs_volume) = (self.claim(id), self.want(id).disk_bytes > 0 && pod.has_volume);
        let advice = "restore it with `proffer backup restore` or `proffer volume restore`, or replace the pod to start with an empty one";
        pod.place.as_ref()?;
        if needs_volume && self.is_adoptable(id) {
            return Some(format!(
                "an agent has its volume as UNCLAIMED; run `proffer volume adopt {claim}` to recover the data"
            ));
        }
        let Some(agent @ Agent { host, .. }) = self.agent(id) else {
            return Some(format!(
                "the agent with the volume {claim} is gone; rejoin its node and run `proffer volume adopt {claim}`, {advice}"
            ));
        };
        let volume = match agent.state() {
            AgentState::Away => return Some(format!("its agent {host} is not connected")),
            _ if self.is_moving(id) => return Some(format!("its volume {claim} is being moved")),
            AgentState::Open if let Some(why) = &agent.problem => {
                return Some(format!("its agent {host} cannot start tasks: {why}"));
            }
            AgentState::Open if needs_volume => self.volume(id),
            AgentState::Open => return None,
            _ if needs_volume => {
                return Some(format!(
                    "its agent {host} is drained or deactivated; reactivate it, or run `proffer volume move {claim} --to AGENT`"
                ));
            }
            _ => return Some(format!("its agent {host} is drained or deactivated")),
        };
        let why = match volume.map(|volume| volume.state) {
            None | Some(VolumeState::Destroying) => format!("no longer exists; {advice}"),
            Some(VolumeState::Ready) => format!("cannot be created: {}", volume?.problem.as_ref()?),
            Some(VolumeState::Restoring) => "is being restored".to_owned(),
            Some(state) => format!("is {}; {advice}", state.name().to_lowercase()),
        };
        Some(format!("its volume {claim} {why}"))
    }

    /// The ports that the pod has had, if they are free on this agent or held by one of its earlier incarnations.
    fn former_ports(&self, id: &PodId, agent: &Agent) -> Option<Ranges> {
        let installation = self.installation;
        let ports = port_ranges(installation.ports.get(id)?.iter().copied());
        let earlier = (0..installation.pods[id].incarnation)
            .filter_map(|it| agent.reserved.get(&holder(&installation.claim(id, it))));
        let available = earlier.fold(agent.unreserved().ports().clone(), |all, it| all.union(it.ports()));
        available.contains(&ports).then_some(ports)
    }

    /// The images of the pod that has this volume.
    pub fn images_for(&self, volume: &str) -> Vec<String> {
        let pod = self.installation.present().find(|(id, _)| self.claim(id) == volume);
        let shape = pod.map(|(id, _)| self.installation.definition(id).1);
        let images = shape.into_iter().flat_map(|it| {
            [self.installation.pinned(&it.image)].into_iter().chain(it.mounts.values().cloned())
        });
        images.filter(|it| !it.is_empty()).collect()
    }

    /// Why the pod that has this volume may not run on an agent.
    pub fn objection_to_move(&self, volume: &str, to: &Agent) -> Option<String> {
        let (id, _) = self.installation.present().find(|(id, _)| self.claim(id) == volume)?;
        let placer = Placer::new(self);
        let (fit, peers) = (placer.fit(id), |agent: &Agent| placer.load(id, agent).0);
        let obstacle = |agent: &Agent| {
            let lacks =
                shortfall(&agent.unreserved(), &self.want(id).held(&Pod::default()), fit.dynamic_ports);
            placer
                .violation(id, &fit, agent)
                .or_else(|| (!lacks.is_empty()).then(|| format!("lacks {}", lacks.join(" and "))))
        };
        let is_exposed = peers(to) > 0 && self.installation.replication(&id.kind) != Replication::None;
        let mut better =
            self.actual.cluster.agents().filter(|it| is_exposed && it.takes_tasks() && peers(it) == 0);
        obstacle(to).or_else(|| {
            let other = better.find(|it| obstacle(it).is_none())?;
            Some(format!("already has a {} pod, while {} has none", id.kind, other.host))
        })
    }

    /// The release that decides where a pod goes. It is the target, so that an upgrade can correct a constraint.
    fn rules(&self, id: &PodId) -> &'a release::Shape {
        let installation = self.installation;
        installation.release().shapes.get(&id.kind).unwrap_or_else(|| installation.definition(id).1)
    }

    /// The space that a new volume of the pod needs on an extra disk.
    fn extra_space(&self, id: &PodId) -> Option<Persistent> {
        let (constraints, size) = (vec![self.rules(id).disk.clone()?], self.want(id).disk_bytes >> 20);
        Some(Persistent { kind: DiskType::Path, size, constraints, ..Persistent::default() })
    }
}

/// Places pods one after the other, each on what the earlier ones have left.
pub(crate) struct Placer<'a, 'b> {
    survey: &'b Survey<'a>,
    /// Without what the earlier pods take.
    cluster: Cluster,
    neighbors: BTreeMap<AgentId, Vec<&'a PodId>>,
    features: OnceCell<BTreeMap<String, Vec<Requirement>>>,
    /// The pods for which there was no room.
    pub(crate) lacking: Vec<Shape>,
    /// What all pods have yet to reserve, whether it fits or not.
    pub(crate) needed: Quantities,
}

impl<'a, 'b> Placer<'a, 'b> {
    pub(crate) fn new(survey: &'b Survey<'a>) -> Self {
        let mut neighbors: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (id, pod) in survey.installation.present() {
            pod.place.iter().for_each(|place| neighbors.entry(place.agent).or_default().push(id));
        }
        let (features, lacking, needed) = Default::default();
        Self { survey, cluster: survey.actual.cluster.clone(), neighbors, features, lacking, needed }
    }

    /// What each pod still has to reserve, or why it cannot. The largest go first, because small ones fit the gaps.
    pub(crate) fn place_all(&mut self) -> BTreeMap<&'a PodId, Result<Step, String>> {
        let survey = self.survey;
        let pods = survey.installation.pods.iter();
        let mut pods =
            Vec::from_iter(pods.filter(|(_, pod)| pod.runs() || (pod.is_member() && pod.place.is_some())));
        pods.sort_by_cached_key(|(id, pod)| (pod.place.is_none(), Reverse(survey.want(id).mem_bytes)));
        pods.into_iter().filter_map(|(id, pod)| Some((id, self.place(id, pod).transpose()?))).collect()
    }

    fn place(&mut self, id: &'a PodId, pod: &Pod) -> Result<Option<Step>, String> {
        let (survey, want) = (self.survey, self.survey.want(id));
        let (claim, volume) = (survey.claim(id), survey.volume(id));
        // It keeps its place until there is another, which nobody makes unless it asks.
        if pod.runs() && pod.place.as_ref().is_some_and(|it| survey.wants_to_leave(id, pod, it.agent)) {
            self.note_lack(id);
        }
        let create = (want.disk_bytes > 0 && volume.is_none() && !pod.has_volume).then_some(want.disk_bytes);
        let growth = volume.map(|volume| want.disk_bytes.saturating_sub(volume.bytes));
        let bytes = create.or(growth).unwrap_or(0);
        let (amount, count) = (want.held(pod).without(&survey.reserved(id)), want.unassigned(pod));
        let mut needed = amount.saturating_add(&quantities([0, 0, bytes, 0]));
        if needed.is_empty() && count == 0 {
            return Ok(None);
        }
        self.needed = self.needed.saturating_add(&needed.only_scalars());
        let home = match &pod.place {
            None => {
                let agent = self.choose(id).inspect_err(|_| self.note_lack(id))?;
                self.neighbors.entry(agent).or_default().push(id);
                agent
            }
            Some(place) => survey.obstacle(id).map_or(Ok(place.agent), Err)?,
        };
        let mut agent = Agent::clone(&self.cluster.agents[&home]);
        let disk = match create {
            Some(_) => {
                self.extra_disk(id, &agent).map_err(|why| format!("its agent {} {why}", agent.host))?
            }
            None => volume.and_then(|volume| volume.disk.clone()),
        };
        if let Some(name) = &disk {
            if let missing @ 1.. = bytes.saturating_sub(agent.space(Some(name))) {
                return Err(format!("its agent {} lacks {} on the disk {name}", agent.host, size(missing)));
            }
            take(agent.storage.disks.entry(name.clone()).or_default(), quantities([0, 0, bytes, 0]));
            needed.clone_from(&amount);
        }
        let lacks = shortfall(&agent.unreserved(), &needed, count);
        if !lacks.is_empty() {
            self.lacking.push(Shape {
                ports: count as u32,
                agent: Some(home),
                ..Shape::new(needed.into(), 1)
            });
            return Err(format!("its agent {} lacks {}", agent.host, lacks.join(" and ")));
        }
        let free = usable_ports(&agent.unreserved()).without(amount.ports());
        let ports = match survey.former_ports(id, &agent).filter(|ports| ports.count() == count) {
            Some(ports) if free.contains(&ports) => ports,
            Some(_) => return Err("waiting for the release of its ports".into()),
            None => pick_ports(&free, count, &claim),
        };
        let ports = Quantities::default().with_ports(ports);
        take(&mut agent.free, needed.saturating_add(&ports));
        self.cluster.set_agent(agent);
        let amount = amount.saturating_add(&ports);
        let create =
            create.map(|bytes| NewVolume { name: claim.clone(), bytes, disk, ..NewVolume::default() });
        let is_due = !amount.is_empty() || create.is_some();
        Ok(is_due.then_some(Step { agent: home, claim, operation: Operation::Reserve { amount, create } }))
    }

    /// The agent with room that has no GPUs to waste, then the fewest pods of the type, also in its zone, then the pod's former ports,
    /// then the fewest pods of the package, then the most memory.
    pub(crate) fn choose(&self, id: &PodId) -> Result<AgentId, String> {
        let fit = self.fit(id);
        let (mut best, mut closest, mut excluded) = (None, None, BTreeSet::new());
        for agent in self.cluster.agents() {
            if agent.state() != AgentState::Open {
                excluded.insert("is drained, deactivated or not connected".to_owned());
            } else if let Some(why) = self.exclusion(id, &fit, agent) {
                excluded.insert(why);
            } else {
                let free = agent.unreserved();
                let lacks = shortfall(&free, &quantities(fit.wanted), fit.dynamic_ports);
                let memory = Reverse(free.scalar(ScalarKind::Memory));
                if lacks.is_empty() {
                    let ((peers, pods), changes_ports) =
                        (self.load(id, agent), self.survey.former_ports(id, agent).is_none());
                    best = best
                        .into_iter()
                        .chain([(
                            fit.wastes_gpus(agent),
                            peers,
                            self.zone_load(id, agent),
                            changes_ports,
                            pods,
                            memory,
                            agent.id,
                        )])
                        .min();
                } else {
                    closest = closest.into_iter().chain([(lacks.len(), memory, lacks, &agent.host)]).min();
                }
            }
        }
        match (best, closest) {
            (Some((.., agent)), _) => Ok(agent),
            (_, Some((.., lacks, host))) => {
                Err(format!("no agent has room; the closest, {host}, lacks {}", lacks.join(" and ")))
            }
            _ if excluded.is_empty() => Err("the cluster has no agent".into()),
            _ => Err(format!("every agent {}", Vec::from_iter(excluded).join(", or "))),
        }
    }

    /// Whether an agent other than `home` could take the pod, if it were empty and in service.
    pub(crate) fn could_leave(&self, id: &PodId, home: AgentId) -> bool {
        let fit = self.fit(id);
        self.cluster
            .agents()
            .any(|it| it.id != home && fit.could_use(it) && self.violation(id, &fit, it).is_none())
    }

    /// What a pod without a place needs, apart from an extra disk.
    fn fit(&self, id: &PodId) -> Fit<'_> {
        let (installation, want, rules) =
            (self.survey.installation, self.survey.want(id), self.survey.rules(id));
        let features = self.features.get_or_init(|| installation.features()).get(&id.kind);
        let wanted = [
            want.cpus_milli,
            want.mem_bytes,
            if rules.disk.is_some() { 0 } else { want.disk_bytes },
            want.gpus_milli,
        ];
        let is_peer =
            |other: &PodId| other.kind == id.kind && other != id && installation.pods[other].is_member();
        let all = self.neighbors.iter().flat_map(|(agent, pods)| pods.iter().map(|pod| (*agent, pod)));
        let placed = Vec::from_iter(all.filter(|(_, pod)| is_peer(pod)).map(|(agent, _)| agent));
        let size = installation.of_kind(&id.kind).filter(|(_, pod)| pod.is_member()).count();
        let space = self.survey.extra_space(id);
        let claim = space.as_ref().map(|persistent| Claim { path: "", persistent });
        Fit::new(wanted, want.ports.len() as u64, &rules.constraints, features.map_or(&[], Vec::as_slice))
            .among(size as u32, claim.as_slice(), &self.cluster, &placed)
    }

    /// How many pods of the type an agent has, and how many of the package.
    fn load(&self, id: &PodId, agent: &Agent) -> (usize, usize) {
        let pods = self.neighbors.get(&agent.id).map_or(&[][..], Vec::as_slice);
        (pods.iter().filter(|other| other.kind == id.kind).count(), pods.len())
    }

    fn zone_load(&self, id: &PodId, agent: &Agent) -> usize {
        let used = self
            .neighbors
            .keys()
            .filter(|_| self.survey.installation.by_zone)
            .filter_map(|it| self.cluster.agent(*it));
        used.filter(|it| it.value("@zone") == agent.value("@zone")).map(|it| self.load(id, it).0).sum()
    }

    /// Why a pod cannot go to an agent, even if tasks were preempted there.
    fn exclusion(&self, id: &PodId, fit: &Fit, agent: &Agent) -> Option<String> {
        self.violation(id, fit, agent).or_else(|| self.extra_disk(id, agent).err())
    }

    fn violation(&self, id: &PodId, fit: &Fit, agent: &Agent) -> Option<String> {
        match fit.violations(agent).first() {
            Some(Short::Feature(feature)) => {
                Some(format!("lacks the feature `{feature}`{}", agent.why_missing(feature)))
            }
            Some(Short::Value(it) | Short::Spread(it)) => Some(format!("is excluded by the constraint {it}")),
            _ if self.survey.installation.definition(id).1.unique && self.load(id, agent).0 > 0 => {
                Some(format!("already has a {} pod", id.kind))
            }
            _ => None,
        }
    }

    /// The extra disk for a new volume of the pod, if it needs one.
    fn extra_disk(&self, id: &PodId, agent: &Agent) -> Result<Option<String>, String> {
        let Some(persistent) = &self.survey.extra_space(id) else { return Ok(None) };
        let claim = Claim { path: "", persistent };
        let found = allot(Accepts::UNRESERVED, claim, &mut Pools::new(), &mut agent.storage.disks.clone());
        Ok(found.ok_or_else(|| format!("lacks {}", space_for(claim)))?.0)
    }

    /// Records a pod for which [`choose`](Self::choose) found no agent.
    fn note_lack(&mut self, id: &PodId) {
        let fit = self.fit(id);
        let unfit = self.cluster.agents().filter(|agent| self.exclusion(id, &fit, agent).is_some());
        let mut shape = fit.shape(1, unfit.map(|agent| agent.id).collect());
        shape.one_per_agent |= self.survey.installation.definition(id).1.unique;
        match self.lacking.iter_mut().find(|known| **known == Shape { count: known.count, ..shape.clone() }) {
            Some(known) => known.count += 1,
            None => self.lacking.push(shape),
        }
    }
}

fn take(free: &mut Pools, amount: Quantities) {
    Accepts::UNRESERVED.take(free, amount, &mut Pools::new());
}

fn usable_ports(free: &Quantities) -> Ranges {
    free.ports().intersection(&Ranges::new("ports", [(FIRST_PORT, u16::MAX.into())]).unwrap_or_default())
}

/// What `free` lacks for `needed` and any `ports` more.
fn shortfall(free: &Quantities, needed: &Quantities, ports: u64) -> Vec<String> {
    let (missing, mut lacks) = (needed.without(free), Vec::new());
    for (kind, noun) in [
        (ScalarKind::Memory, "of memory"),
        (ScalarKind::Cpus, "CPUs"),
        (ScalarKind::Disk, "of disk"),
        (ScalarKind::Gpus, "GPUs"),
    ] {
        let text = |of: &Quantities| {
            if matches!(kind, ScalarKind::Cpus | ScalarKind::Gpus) {
                milli(of.scalar(kind))
            } else {
                size(of.scalar(kind))
            }
        };
        if missing.scalar(kind) > 0 {
            lacks.push(format!("{} {noun} ({} needed, {} free)", text(&missing), text(needed), text(free)));
        }
    }
    lacks.extend(missing.ports().values().map(|port| format!("the port {port}")));
    if ports > 0
        && usable_ports(free).without(needed.ports()).iter().all(|(first, last)| last - first + 1 < ports)
    {
        lacks.push(if ports == 1 { "a free port".into() } else { format!("{ports} consecutive free ports") });
    }
    lacks
}

/// Consecutive ports at a position that depends on `claim`. Other tasks take the lowest ports, and would often win the race.
fn pick_ports(free: &Ranges, count: u64, claim: &str) -> Ranges {
    let Some((first, last)) = free.iter().max_by_key(|(first, last)| last - first).filter(|_| count > 0)
    else {
        return Ranges::default();
    };
    let digest = Sha256::digest(claim);
    let slot = u64::from(u16::from_be_bytes([digest[0], digest[1]])) % ((last - first + 1) / count).max(1);
    Ranges::new("ports", [(first + slot * count, first + slot * count + count - 1)]).unwrap_or_default()
}
