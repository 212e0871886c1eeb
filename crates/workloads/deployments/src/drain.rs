//! Ends a drain when only instances that nothing can replace are left.

use std::collections::{BTreeMap, BTreeSet};

use proffer_cluster::DrainStage;
use proffer_marathon::status::Cause;

use crate::assess::{Assessment, Member};
use crate::{Actual, AgentId, Desired, InstanceId};

/// How long a successor waits for its role's limit. The role's jobs are displaced for it meanwhile.
const LIMIT_MS: u64 = 60_000;

/// For each draining agent: its instances, or `None` if one of them has a reason to wait.
#[derive(Default)]
pub(crate) struct Drains(BTreeMap<AgentId, Option<Vec<InstanceId>>>);

impl Drains {
    pub(crate) fn add(&mut self, service: &mut Assessment) {
        let is_limited = service.limited_since().is_some_and(|it| service.is_due(it + LIMIT_MS));
        let leaving = || service.members.iter().filter(|it| it.draining);
        for agent in BTreeSet::from_iter(leaving().map(|it| it.instance.agent)) {
            let here = || leaving().filter(|it| it.instance.agent == agent);
            let entry = self.0.entry(agent).or_insert_with(|| Some(Vec::new()));
            let is_calm = service.victims.is_empty() && service.is_whole_outside(agent);
            match entry {
                Some(all) if is_calm && here().all(|it| service.is_stranded(it)) => {
                    all.extend(here().map(|it| it.instance.id.clone()));
                }
                // Each stop makes room for one successor, so the others keep serving.
                Some(all) if is_calm && is_limited && here().all(|it| !it.ending) => {
                    all.extend(here().min_by_key(|it| it.fitness).map(|it| it.instance.id.clone()));
                }
                _ => *entry = None,
            }
        }
    }

    /// The instances to stop now, before those that they depend on. They are on one agent, because another may have their replicas.
    pub(crate) fn due(self, desired: &Desired, actual: &Actual) -> Vec<InstanceId> {
        let is_due = |id| actual.agent(id).is_some_and(|it| it.is_drained_to(DrainStage::Services));
        let mut all = self.0.into_iter().find_map(|(id, all)| all.filter(|_| is_due(id))).unwrap_or_default();
        let needed = BTreeSet::from_iter(all.iter().flat_map(|it| desired.tree.dependencies_of(&it.service)));
        all.retain(|it| !needed.contains(&it.service));
        all
    }
}

impl Assessment<'_> {
    /// Whether an instance on a draining agent has its data there, or no other agent could ever take its successor.
    fn is_stranded(&self, member: &Member) -> bool {
        let (actual, instance) = (self.actual, member.instance);
        let config = instance.id.config();
        let mut wants = self.wants.iter().chain(self.delayed.iter().map(|(want, _)| want));
        member.draining
            && !member.ending
            && (self.desired.configuration(self.id, config).is_some_and(|it| it.spec.has_own_data())
                || wants.find(|want| want.service.last_config_change_at == config).is_some_and(|want| {
                    let fit = want.fit(actual);
                    !actual
                        .agents()
                        .any(|it| it.id != instance.agent && want.allows(it.id) && fit.could_use(it))
                }))
    }

    /// Since when the successor of a draining instance has waited, if its role's limit is the cause.
    fn limited_since(&self) -> Option<u64> {
        self.actual.obstacles.get(self.id).filter(|it| it.cause == Cause::Limit)?;
        self.members.iter().find(|it| it.draining)?;
        Some(self.actual.waiting.get(&self.wants.first()?.key())?.since_ms)
    }

    /// Whether all replicas that are not on `agent` serve.
    fn is_whole_outside(&self, agent: AgentId) -> bool {
        let counts = |it: &Member| it.instance.agent == agent || it.is_good();
        self.members.iter().all(|it| counts(it) || it.lost)
            && self.count(counts) + self.succeeded >= self.size()
    }

    /// Tells users when such an instance stops.
    pub(crate) fn drain_note(&self) -> Option<String> {
        let agent = self.members.iter().find(|it| self.is_stranded(it))?.instance.agent;
        let awaited = if self.is_whole_outside(agent) {
            "the other tasks have left"
        } else {
            "the other replicas serve"
        };
        Some(format!(
            "Nothing can replace its instance on {}, so the drain stops that once {awaited}, or at its deadline.",
            self.actual.cluster.host(agent)
        ))
    }
}
