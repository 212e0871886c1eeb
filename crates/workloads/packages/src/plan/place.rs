//! Chooses agents and ports, and says what is missing where nothing fits.

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use proffer_types::demand::Shape;
use proffer_types::resources::{ScalarKind, milli};
use proffer_types::text::size;
use proffer_types::{AgentId, Quantities, Ranges};
use sha2::{Digest, Sha256};

use crate::plan::installation::Pod;
use crate::plan::render::port_ranges;
use crate::plan::{Agent, AgentState, Operation, PodId, Step, Survey, Volume, VolumeState};

/// Lower ports need privileges.
const FIRST_PORT: u64 = 1_024;

/// What a pod's reservation and volume must hold: enough for its own release and for the target.
#[derive(Debug, Default)]
pub(crate) struct Want<'a> {
    cpus_milli: u64,
    mem_bytes: u64,
    pub disk_bytes: u64,
    pub ports: Vec<&'a String>,
}

impl Want<'_> {
    /// The reservation, with the ports that are assigned so far.
    pub(crate) fn held(&self, pod: &Pod) -> Quantities {
        let ports =
            pod.place.iter().flat_map(|place| self.ports.iter().filter_map(|name| place.ports.get(*name)));
        Quantities::scalars(self.cpus_milli, self.mem_bytes, 0, 0).with_ports(port_ranges(ports.copied()))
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
        self.actual.volumes.get(&self.claim(id))
    }

    pub(crate) fn agent(&self, id: &PodId) -> Option<&'a Agent> {
        self.actual.agents.get(&self.installation.pods[id].place.as_ref()?.agent)
    }

    pub(crate) fn reserved(&self, id: &PodId) -> Quantities {
        self.agent(id).and_then(|agent| agent.reserved.get(&self.claim(id))).cloned().unwrap_or_default()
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
        let free_disk = agent.free.scalar(ScalarKind::Disk);
        let fits = |volume: &Volume| want.disk_bytes.saturating_sub(volume.bytes) <= free_disk;
        self.reserved(id).contains(&want.held(&self.installation.pods[id]))
            && (want.disk_bytes == 0 || self.volume(id).is_some_and(fits))
    }

    /// Why the pod cannot run in its place, whatever is free there.
    pub(crate) fn obstacle(&self, id: &PodId) -> Option<String> {
        let pod = &self.installation.pods[id];
        let (claim, needs_volume) = (self.claim(id), self.want(id).disk_bytes > 0 && pod.has_volume);
        let advice =
            "restore it with `proffer volume restore`, or replace the pod to start with an empty one";
        pod.place.as_ref()?;
        let Some(Agent { host, state, .. }) = self.agent(id) else {
            return Some(format!("the agent with the volume {claim} is gone; {advice}"));
        };
        match (state, self.volume(id).map(|volume| &volume.state)) {
            (AgentState::Away, _) => Some(format!("its agent {host} is not connected")),
            (AgentState::Closed | AgentState::Draining, _) => {
                Some(format!("its agent {host} is drained or deactivated"))
            }
            (_, None | Some(VolumeState::Destroying)) if needs_volume => {
                Some(format!("its volume {claim} no longer exists; {advice}"))
            }
            (_, Some(VolumeState::Unusable(why))) if needs_volume => {
                Some(format!("its volume {claim} {why}"))
            }
            _ => None,
        }
    }
}

/// Places pods one after the other, each on what the earlier ones have left.
pub(crate) struct Placer<'a, 'b> {
    survey: &'b Survey<'a>,
    taken: BTreeMap<u64, Quantities>,
    /// The types of the pods on each agent.
    neighbors: BTreeMap<u64, Vec<&'a str>>,
    features: OnceCell<BTreeSet<(String, &'static str)>>,
    /// The pods for which there was no room.
    pub(crate) lacking: Vec<Shape>,
    /// What all pods have yet to reserve, whether it fits or not.
    pub(crate) needed: Quantities,
}

impl<'a, 'b> Placer<'a, 'b> {
    pub(crate) fn new(survey: &'b Survey<'a>) -> Self {
        let mut neighbors: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
        for (id, pod) in survey.installation.present() {
            pod.place.iter().for_each(|place| neighbors.entry(place.agent).or_default().push(&id.kind));
        }
        let (taken, features, lacking, needed) = Default::default();
        Self { survey, taken, neighbors, features, lacking, needed }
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
        let create = (want.disk_bytes > 0 && volume.is_none() && !pod.has_volume).then_some(want.disk_bytes);
        let growth = volume.map(|volume| want.disk_bytes.saturating_sub(volume.bytes));
        let disk = Quantities::scalars(0, 0, create.or(growth).unwrap_or(0), 0);
        let (amount, count) = (want.held(pod).without(&survey.reserved(id)), want.unassigned(pod));
        let needed = amount.saturating_add(&disk);
        if needed.is_empty() && count == 0 {
            return Ok(None);
        }
        self.needed = self.needed.saturating_add(&needed.only_scalars());
        let agent = match &pod.place {
            None => {
                let agent = self.choose(id).inspect_err(|_| self.note_lack(id))?;
                self.neighbors.entry(agent).or_default().push(&id.kind);
                agent
            }
            Some(place) => {
                survey.obstacle(id).map_or(Ok(()), Err)?;
                let lacks = shortfall(&self.free(place.agent), &needed, count);
                if !lacks.is_empty() {
                    let shape = Shape { ports: count as u32, ..Shape::new(needed.into(), 1) };
                    self.lacking.push(Shape { agent: Some(AgentId(place.agent)), ..shape });
                    return Err(format!(
                        "its agent {} lacks {}",
                        survey.actual.host(place.agent),
                        lacks.join(" and ")
                    ));
                }
                place.agent
            }
        };
        let ports = pick_ports(&usable_ports(&self.free(agent)).without(amount.ports()), count, &claim);
        let amount = amount.saturating_add(&Quantities::default().with_ports(ports));
        let taken = self.taken.entry(agent).or_default();
        *taken = taken.saturating_add(&amount).saturating_add(&disk);
        let is_due = !amount.is_empty() || create.is_some();
        Ok(is_due.then_some(Step { agent, claim, operation: Operation::Reserve { amount, create } }))
    }

    /// The agent with room that has the fewest pods of the type, then the fewest of the package, then the most memory.
    pub(crate) fn choose(&self, id: &PodId) -> Result<u64, String> {
        let (survey, want) = (self.survey, self.survey.want(id));
        let needed = Quantities::scalars(want.cpus_milli, want.mem_bytes, want.disk_bytes, 0);
        let (count, unique) = (want.ports.len() as u64, survey.installation.definition(id).1.unique);
        let needs = self.needs(id);

        let (mut best, mut closest, mut excluded) = (None, None, BTreeSet::new());
        for (number, agent) in survey.actual.agents.iter() {
            let neighbors = self.neighbors.get(number).map_or(&[][..], Vec::as_slice);
            let peers = neighbors.iter().filter(|kind| **kind == id.kind).count();
            if agent.state != AgentState::Open {
                excluded.insert("is drained, deactivated or not connected".to_owned());
            } else if let Some(feature) = needs.iter().find(|feature| !agent.features.contains(**feature)) {
                excluded.insert(format!("lacks the feature `{feature}`"));
            } else if unique && peers > 0 {
                excluded.insert(format!("already has a {} pod", id.kind));
            } else {
                let free = self.free(*number);
                let (lacks, memory) =
                    (shortfall(&free, &needed, count), Reverse(free.scalar(ScalarKind::Memory)));
                if lacks.is_empty() {
                    best = best.into_iter().chain([(peers, neighbors.len(), memory, *number)]).min();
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

    /// The agent features that a pod needs.
    fn needs(&self, id: &PodId) -> Vec<&'static str> {
        let all = self.features.get_or_init(|| self.survey.installation.features());
        all.iter().filter(|(kind, _)| *kind == id.kind).map(|(_, it)| *it).collect()
    }

    /// Records a pod for which [`choose`](Self::choose) found no agent.
    fn note_lack(&mut self, id: &PodId) {
        let (survey, want, needs) = (self.survey, self.survey.want(id), self.needs(id));
        let unique = survey.installation.definition(id).1.unique;
        let has_peer =
            |agent| self.neighbors.get(agent).is_some_and(|kinds| kinds.contains(&id.kind.as_str()));
        let unfit = survey.actual.agents.iter().filter(|(number, agent)| {
            (unique && has_peer(*number)) || needs.iter().any(|feature| !agent.features.contains(*feature))
        });
        let shape = Shape {
            ports: want.ports.len() as u32,
            one_per_agent: unique,
            avoid: unfit.map(|(number, _)| AgentId(*number)).collect(),
            ..Shape::new(Quantities::scalars(want.cpus_milli, want.mem_bytes, want.disk_bytes, 0).into(), 1)
        };
        match self.lacking.iter_mut().find(|known| **known == Shape { count: known.count, ..shape.clone() }) {
            Some(known) => known.count += 1,
            None => self.lacking.push(shape),
        }
    }

    fn free(&self, agent: u64) -> Quantities {
        let free = &self.survey.actual.agents[&agent].free;
        self.taken.get(&agent).map_or_else(|| free.clone(), |taken| free.without(taken))
    }
}

fn usable_ports(free: &Quantities) -> Ranges {
    free.ports().intersection(&Ranges::new("ports", [(FIRST_PORT, u16::MAX.into())]).unwrap_or_default())
}

/// What `free` lacks for `needed` and any `ports` more.
fn shortfall(free: &Quantities, needed: &Quantities, ports: u64) -> Vec<String> {
    let (missing, mut lacks) = (needed.without(free), Vec::new());
    for (kind, noun) in
        [(ScalarKind::Memory, "of memory"), (ScalarKind::Cpus, "CPUs"), (ScalarKind::Disk, "of disk")]
    {
        let text = |of: &Quantities| {
            if kind == ScalarKind::Cpus { milli(of.scalar(kind)) } else { size(of.scalar(kind)) }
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
