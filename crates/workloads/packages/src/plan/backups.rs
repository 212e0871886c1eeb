//! What backups need to know of an installation's volumes, and how it continues from restored ones.

use std::collections::BTreeMap;

use proffer_cluster::Scalars;

use crate::plan::copies::Replication;
use crate::plan::format::HookKind;
use crate::plan::installation::Goal;
use crate::plan::{Actual, Error, Installation, PodId, Survey};

/// A command to run in a pod's task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupHook {
    pub task: String,
    pub argv: Vec<String>,
    pub timeout_ms: u64,
}

/// The volume of a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodVolume {
    pub pod: PodId,
    /// `ROLE/NAME`. It may be lost.
    pub volume: String,
    pub leads: bool,
    /// Whether only the leader is backed up, because the others copy it.
    pub is_leader_only: bool,
    /// Whether another pod of a replicated type has every acknowledged write.
    pub has_safe_copy: bool,
    /// Whether a backup could be taken now. A hook needs a ready task.
    pub is_ready: bool,
    /// The hook `backup`, with the directory of its archive.
    pub backup: Option<(BackupHook, String)>,
    pub log: Option<BackupHook>,
    /// The pod type whose backups precede its own.
    pub after: Option<String>,
    /// How many pods of its type have volumes, including itself.
    pub peers: usize,
    /// The CPUs and memory that the pod reserves.
    pub needs: Scalars,
}

impl Survey<'_> {
    /// The pods that have, or had, a volume.
    pub fn pod_volumes(&self) -> Vec<PodVolume> {
        let installation = self.installation;
        let pods = installation.pods.iter().filter(|(_, pod)| pod.has_volume);
        let mut counts = BTreeMap::<_, usize>::new();
        pods.clone().for_each(|(id, _)| *counts.entry(&id.kind).or_default() += 1);
        let describe = |(id, pod): (&PodId, &super::installation::Pod)| {
            let release = if pod.goal == Goal::Gone {
                installation.release()
            } else {
                installation.releases.get(&pod.release)?
            };
            let (definition, shape) = (release.plan.pod.get(&id.kind)?, release.shapes.get(&id.kind)?);
            let replication = installation.replication(&id.kind);
            let is_leader_only = replication == Replication::Leader && definition.backup_dir.is_some();
            let leads = installation.leaders.get(&id.kind).is_some_and(|it| it.index == id.index);
            let has_led = |task: &&_| !is_leader_only || self.leader(&id.kind) == Some((*task, true));
            let hook = |kind| {
                let (task, (argv, timeout_ms)) =
                    (self.ready(id).filter(has_led)?, self.command(id, kind).ok()??);
                Some(BackupHook { task: task.to_string(), argv, timeout_ms })
            };
            let backup = hook(HookKind::Backup).zip(definition.backup_dir.clone());
            Some(PodVolume {
                pod: id.clone(),
                volume: self.claim(id),
                leads,
                is_leader_only,
                has_safe_copy: replication != Replication::None
                    && installation.peers(id).any(|(_, it)| it.is_safe_copy()),
                is_ready: backup.is_some() || definition.backup_dir.is_none() || !pod.runs(),
                backup,
                log: hook(HookKind::BackupLog),
                after: definition.backup_after.clone(),
                peers: counts[&id.kind],
                needs: [shape.cpus_milli, shape.mem_bytes, 0, shape.gpus_milli],
            })
        };
        pods.filter_map(describe).collect()
    }
}

impl Installation {
    /// Lets these pods lead with their restored data. The other pods of their types drop theirs.
    #[must_use]
    pub fn continue_from(&self, leaders: &[PodId], actual: &Actual, now: u64) -> Self {
        // The facts about the new volumes come first, or they would undo this.
        let mut next = Survey::new(self, actual, now).settle().unwrap_or_else(|| self.clone());
        for id in leaders.iter().filter(|id| self.pods.contains_key(id)) {
            if next.pods.contains_key(id) && next.replication(&id.kind) == Replication::Leader {
                next.found_on(id);
            }
        }
        next
    }

    /// A second installation with the same package, options, network, images and passwords, for a restored copy of the data.
    ///
    /// # Errors
    /// The name is invalid.
    pub fn sibling(&self, (name, parent): (&str, &str), actual: &Actual, now: u64) -> Result<Self, Error> {
        let new = Self::new((name, parent), self.release().clone(), None, self.seed, (actual, now))?;
        Ok(Self { network: self.network.clone(), digests: self.digests.clone(), ..new })
    }
}
