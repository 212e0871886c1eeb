//! Compatibility of stored records with earlier releases.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::plan::copies::{Data, Replication};
use crate::plan::format::{Generated, HookKind, PodType};
use crate::plan::installation::Goal;
use crate::plan::records::State;
use crate::plan::{Installation, PodId};

/// Version 0 does not say what the volumes contain, or which pods an uninstall has ended.
pub(crate) const VERSION: u32 = 1;

impl Serialize for Installation {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, to)
    }
}

impl<'de> Deserialize<'de> for Installation {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let stored = Self::deserialize(from)?;
        Ok(if stored.version == 0 { stored.migrated() } else { stored })
    }
}

impl Installation {
    /// Names a feature in use that earlier releases must not find in a record, and the cluster version that rules them out.
    pub fn newest_feature(&self) -> Option<(&'static str, u32)> {
        if self.releases.values().map(|release| &release.plan).any(|plan| {
            !plan.keep_options.is_empty()
                || !plan.fixed.is_empty()
                || !plan.sizes.is_empty()
                || plan.pod.values().any(|it| it.health_grace.is_some())
                || plan.generate.values().any(|kind| *kind == Generated::Certificate)
        }) {
            return Some((
                "plans with `keep_options`, `fixed`, `sizes`, `health_grace` or a certificate",
                proffer_types::level::V0_6,
            ));
        }
        let mut types = self.releases.values().flat_map(|release| release.plan.pod.values());
        match types.any(|it| {
            !it.follower_env.is_empty()
                || it.backup_dir.is_some()
                || it.backup_after.is_some()
                || it.ready_while_following
        }) {
            true => Some((
                "plans with `follower_env`, `ready_while_following`, `backup` or `backup_after`",
                proffer_types::level::V0_6,
            )),
            false => Some((self.unknown_to_0_4()?, proffer_types::level::V0_5)),
        }
    }

    /// Names a feature in use that release 0.4 must not find in a record. It fails to start on a plan with an unknown key, and
    /// would forget a hand-over while keeping the order to delete the volume.
    pub(crate) fn unknown_to_0_4(&self) -> Option<&'static str> {
        let mut types = self.releases.values().flat_map(|release| release.plan.pod.values());
        let hooks = [HookKind::BeforeReplace, HookKind::BeforeSwitchover];
        if types.any(|it| it.shared_log.is_some() || hooks.iter().any(|hook| it.hook(*hook).is_some())) {
            return Some("plans with `before_replace`, `before_switchover` or `shared_log`");
        }
        let is_newer = |it: &PodType| {
            it.failover.is_some()
                || it.keep_lead
                || it.keep_ports
                || [HookKind::BeforeUpdate, HookKind::CleanUp, HookKind::Refresh]
                    .iter()
                    .any(|hook| it.hook(*hook).is_some())
        };
        if self.releases.values().map(|release| &release.plan).any(|plan| {
            plan.auto_rollback
                || !plan.upgrade_defaults.is_empty()
                || !plan.install_defaults.is_empty()
                || plan.pod.values().any(is_newer)
                || plan.endpoints.values().any(|it| it.leader_vip.is_some() || it.vip.is_some())
        }) {
            return Some("plan settings that are new in release 0.5, such as `failover` or `auto_rollback`");
        }
        self.pods
            .values()
            .any(|pod| pod.replacing)
            .then_some("replacing a pod that has to hand over its data")
    }

    fn migrated(&self) -> Self {
        let mut next = Self { version: VERSION, ..self.clone() };
        for (id, pod) in next.pods.iter_mut().filter(|(_, pod)| pod.has_volume) {
            let (is_gone, leader) = (pod.goal == Goal::Gone, self.leaders.get(&id.kind).map(|it| it.index));
            pod.data = match self.replication(&id.kind) {
                _ if !pod.started && !is_gone && leader != Some(id.index) => Data::New,
                Replication::Leader if leader.or_else(|| self.leader_index(&id.kind)) != Some(id.index) => {
                    Data::Stale
                }
                // The pod that led last was replaced, and nothing has led since.
                Replication::Leader if !pod.proven && pod.replaces.is_some() => Data::Unknown,
                _ => Data::Current,
            };
            if is_gone && self.state != State::Installed && !pod.emptied && self.was_member(id) {
                pod.kept = Some(Goal::Run);
            }
        }
        next
    }

    /// Guesses whether a pod was running until the uninstall. One with `before_remove` was, or it would have been emptied.
    fn was_member(&self, id: &PodId) -> bool {
        self.has_hook(&id.kind, HookKind::BeforeRemove)
            || self.leaders.get(&id.kind).is_some_and(|leader| leader.index == id.index)
            || self.release().shapes.get(&id.kind).is_some_and(|shape| id.index < shape.count)
    }
}
