//! Pods on full disks.
//!
//! A leader without room cannot shut down cleanly, and may not start again. Its end therefore counts as a crash, after which
//! a current follower leads without `before_switchover`.

use std::collections::BTreeMap;

use proffer_cluster::Cluster;
use proffer_types::volume::is_full;

use crate::plan::format::HookKind;
use crate::plan::{Actual, Error, Installation, PodId, Survey, TaskName};

/// How long a leader's volume is full before the lead moves. Agents scan every 5 s, so a second scan has confirmed it, and a
/// follower that the same data has filled has reported too.
const CONFIRM_MS: u64 = 7_000;
/// How long a volume that was full has room before the lead moves to it without an order.
const STEADY_MS: u64 = 30_000;
/// A successor needs a tenth of its volume free, up to this much. That is twice the room below which it is full.
const MARGIN_BYTES: u64 = 128 << 20;

/// When each volume was first and last seen full, until it has had room for [`STEADY_MS`].
#[derive(Clone, Debug, Default)]
pub(crate) struct FullPeriods(BTreeMap<String, (u64, u64)>);

impl FullPeriods {
    pub(crate) fn observe(&mut self, before: &Cluster, cluster: &Cluster, now: u64) {
        for name in cluster.volumes.iter().filter(|(_, it)| it.full.is_some()).map(|(name, _)| name) {
            let continues = before.volumes.get(name).is_some_and(|it| it.full.is_some());
            let first = self.0.get(name).filter(|_| continues).map_or(now, |(first, _)| *first);
            self.0.insert(name.clone(), (first, now));
        }
        self.0.retain(|_, (_, last)| now < *last + STEADY_MS);
    }
}

impl Installation {
    /// Refuses an order to move the lead from a pod with room to one without.
    ///
    /// # Errors
    /// There is such an order, which `before` lacks.
    pub fn check_successors(&self, before: &Self, actual: &Actual, now: u64) -> Result<(), Error> {
        let survey = Survey::new(self, actual, now);
        for (kind, leader) in &self.leaders {
            let earlier = before.leaders.get(kind).and_then(|it| it.successor);
            let Some(index) = leader.successor.filter(|it| Some(*it) != earlier) else { continue };
            let id = PodId { kind: kind.clone(), index };
            if let Some(why) = survey.why_not_writing(&id).filter(|_| survey.yields_for_room(&id)) {
                return Err(Error::Conflict(format!("{id} cannot lead, because {why}")));
            }
        }
        Ok(())
    }
}

impl Survey<'_> {
    fn full_disk(&self, id: &PodId) -> Option<&String> {
        self.installation.pods.get(id)?;
        let volume = self.volume(id);
        // This covers pods without a volume, and agents of release 0.5, which report nothing else.
        let machine = self.agent(id)?.problem.as_ref().filter(|it| is_full(it));
        let machine = machine.filter(|_| volume.is_none_or(|it| it.disk.is_none()));
        volume.and_then(|it| it.full.as_ref()).or(machine)
    }

    pub(crate) fn is_full(&self, id: &PodId) -> bool {
        self.full_disk(id).is_some()
    }

    /// The cause and the remedy, if the pod's disk is full.
    pub(crate) fn why_not_writing(&self, id: &PodId) -> Option<String> {
        let (why, host, name) = (self.full_disk(id)?, &self.agent(id)?.host, &self.installation.name);
        let other_way = match self.volume(id) {
            None => String::new(),
            Some(_) if self.lacks_margin(id) => {
                format!(", or raise the volume's size with `proffer package upgrade {name}`")
            }
            Some(volume) => format!(", or run `proffer volume move {} --to AGENT`", volume.name),
        };
        Some(format!("it has no room to write on {host} ({why}); free space there{other_way}"))
    }

    fn lacks_margin(&self, id: &PodId) -> bool {
        self.volume(id)
            .is_some_and(|it| it.free_bytes.is_some_and(|free| free < (it.bytes / 10).min(MARGIN_BYTES)))
    }

    /// Whether the pod is full, and a peer with room and all writes can be expected to lead.
    pub(crate) fn yields_for_room(&self, id: &PodId) -> bool {
        self.is_full(id)
            && self.installation.peers(id).any(|(other, pod)| {
                let works = match self.task(other) {
                    Some((name, task)) => {
                        !self.is_silent(task)
                            && !self.is_lost(name)
                            && self.failures(other, HookKind::Health) == 0
                    }
                    None => self.obstacle(other).is_none() && self.keeps_failing(other).is_none(),
                };
                self.may_lead(other, pod) && !pod.unreachable && !self.is_full(other) && works
            })
    }

    /// Whether the type's last leader is full, and can be replaced as after a crash.
    pub(crate) fn has_full_leader(&self, kind: &str) -> bool {
        let Some(leader) = self.installation.leaders.get(kind) else { return false };
        let id = PodId { kind: kind.to_owned(), index: leader.index };
        self.is_full(&id)
            && self.installation.is_synchronous(kind)
            && self
                .installation
                .peers(&id)
                .any(|(other, pod)| self.may_lead(other, pod) && !self.is_full(other))
    }

    /// When this follower takes over from a leader on a full disk without an order.
    pub(crate) fn takeover_at(&self, id: &PodId) -> Option<u64> {
        let (TaskName { pod: leader, .. }, _) = self.leader(&id.kind)?;
        let periods = &self.actual.full_periods.0;
        let is_fit = self.has_full_leader(&id.kind)
            && self.installation.fails_over(&id.kind)
            && !self.is_full(id)
            && self.may_succeed(id, &self.installation.pods[id])
            && self.task(id).is_some_and(|(_, task)| !self.is_silent(task))
            && !self.lacks_margin(id)
            && self.volume(leader)?.full.is_some();
        is_fit.then_some(())?;
        let steady_ms = periods.get(&self.claim(id)).map_or(0, |(_, last)| last + STEADY_MS);
        Some(steady_ms.max(periods.get(&self.claim(leader))?.0 + CONFIRM_MS))
    }

    /// The hook that a follower must pass before its leader stops for it. `caught_up` may have to write in the leader.
    pub(crate) fn successor_check(&self, kind: &str) -> HookKind {
        if self.has_full_leader(kind) { HookKind::Health } else { HookKind::Follows }
    }
}
