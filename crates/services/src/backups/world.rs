//! What there is to back up, at one moment. No I/O.

use std::collections::BTreeMap;

use proffer_cluster::{Agent, AgentId, AgentState, Cluster, VolumeState};
use proffer_packages::plan::{PodVolume, Survey};
use proffer_records::backup::{CLUSTER, Unprotected};
use proffer_restic::Kind;
use proffer_types::features::BACKUPS;

use super::state::{image_name, role_of};
use crate::packages::Snapshot;
use crate::pushed::plan::{Catalog, Key};

#[derive(Clone, Debug, Default)]
pub(crate) struct World {
    pub(crate) sources: BTreeMap<String, Source>,
    /// The agents that can run a job.
    pub(crate) agents: Vec<AgentId>,
    /// Those that may return.
    pub(crate) away: Vec<AgentId>,
    /// The pods of packages, by their volumes, each with its installation.
    pub(crate) pods: BTreeMap<String, (String, PodVolume)>,
    pub(crate) unprotected: Vec<Unprotected>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Source {
    pub(crate) kind: Kind,
    pub(crate) volume: Option<String>,
    /// Of its volume, unless replicas take turns.
    pub(crate) uid: Option<u64>,
    /// The agent that has it. Any one can take the cluster's state.
    pub(crate) agent: Option<AgentId>,
    /// Why it cannot be backed up now.
    pub(crate) obstacle: Option<String>,
    /// A pushed image with the files of its blobs, and whether no agent has it any more.
    pub(crate) image: Option<(Key, Vec<String>)>,
    pub(crate) is_lost: bool,
    /// A volume that waits for its data.
    pub(crate) is_restoring: bool,
    /// `ROLE/TYPE` of its pod, and of the pods whose backups precede its own.
    pub(crate) pod_type: Option<String>,
    pub(crate) after: Option<String>,
}

fn is_away(agent: &Agent) -> bool {
    agent.state() == AgentState::Away || agent.contact.is_silent()
}

/// Why an agent cannot run a job.
pub(crate) fn inability(agent: &Agent) -> Option<String> {
    if is_away(agent) {
        return Some(format!("its agent {} is not connected", agent.host));
    }
    let is_able = agent.features.as_ref().is_some_and(|it| it.contains(BACKUPS));
    (!is_able).then(|| format!("its agent {} must be upgraded", agent.host))
}

/// The source that has a volume's data. Replicas of one leader are one source, whichever of them leads.
pub(crate) fn source_name(volume: &str, pod: Option<&PodVolume>) -> String {
    match pod.filter(|it| it.is_leader_only).zip(volume.rsplit_once('/')) {
        Some((pod, (role, _))) => format!("{role}/{}", pod.pod.kind),
        None => volume.into(),
    }
}

impl World {
    pub(crate) fn new(cluster: &Cluster, packages: &Snapshot, images: &Catalog, now: u64) -> Self {
        let agents = cluster.agents().filter(|it| inability(it).is_none()).map(|it| it.id).collect();
        let away = cluster.agents().filter(|it| is_away(it)).map(|it| it.id).collect();
        let mut world = Self { agents, away, ..Self::default() };
        for (name, installation) in &packages.installations {
            let pods = Survey::new(installation, &packages.actual, now).pod_volumes();
            world.pods.extend(pods.into_iter().map(|pod| (pod.volume.clone(), (name.clone(), pod))));
        }
        for volume in cluster.volumes.values() {
            let pod = world.pods.get(&volume.name).map(|(_, pod)| pod);
            let obstacle = match (volume.state, cluster.agent(volume.agent)) {
                (VolumeState::Destroying, _) => continue,
                (VolumeState::Unclaimed, _) => {
                    let why = "it is unclaimed; adopt it".into();
                    world.unprotected.push(Unprotected { name: volume.name.clone(), why });
                    continue;
                }
                _ if pod.is_some_and(|it| it.is_leader_only && !it.leads) => continue,
                (VolumeState::Ready, Some(_)) if volume.moving => Some("it is being moved".into()),
                (VolumeState::Ready, Some(agent)) => inability(agent).or_else(|| {
                    pod.filter(|it| !it.is_ready).map(|it| format!("its pod {} is not ready", it.pod))
                }),
                (state, _) => Some(format!("it is {}", state.name().to_lowercase())),
            };
            let in_role = |kind: &String| format!("{}/{kind}", role_of(&volume.name).unwrap_or_default());
            let source = Source {
                pod_type: pod.map(|it| in_role(&it.pod.kind)),
                after: pod.and_then(|it| it.after.as_ref()).map(in_role),
                volume: Some(volume.name.clone()),
                uid: pod
                    .is_none_or(|it| !it.is_leader_only)
                    .then_some(volume.uid)
                    .filter(|_| volume.state == VolumeState::Ready),
                agent: Some(volume.agent),
                is_restoring: volume.state == VolumeState::Restoring,
                obstacle,
                ..Source::default()
            };
            world.sources.insert(source_name(&volume.name, pod), source);
        }
        for (key, image) in images.0.iter().filter(|(_, it)| !it.blobs.is_empty() && !it.holders.is_empty()) {
            let holders = || image.holders.iter().map(|id| AgentId(*id));
            let agent = holders().find(|id| world.agents.binary_search(id).is_ok());
            let files =
                image.blobs.keys().map(|blob| proffer_types::pushed::file_name(&key.0, blob)).collect();
            let source = Source {
                kind: Kind::Image,
                agent,
                obstacle: agent.is_none().then(|| "no agent that has it is connected".into()),
                image: Some((key.clone(), files)),
                is_lost: holders().all(|id| cluster.agent(id).is_none()),
                ..Source::default()
            };
            world.sources.insert(image_name(&key.0, &key.1), source);
        }
        let obstacle = world.agents.is_empty().then(|| "no agent that can run restic is connected".into());
        world.sources.insert(CLUSTER.into(), Source { kind: Kind::State, obstacle, ..Source::default() });
        world
    }

    pub(crate) fn pod(&self, source: &Source) -> Option<&PodVolume> {
        Some(&self.pods.get(source.volume.as_ref()?)?.1)
    }

    pub(crate) fn has_log(&self, source: &Source) -> bool {
        self.pod(source).is_some_and(|it| it.log.is_some())
    }
}
