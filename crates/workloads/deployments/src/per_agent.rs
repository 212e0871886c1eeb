//! Services with one instance on every matching agent. An instance stops before its successor starts.

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_cluster::{Fit, Short};
use proffer_marathon::{Service, Spec};

use crate::assess::{Assessment, Member, Mode};
use crate::instance::Fitness;
use crate::{Agent, AgentId, Want};

/// Whether the agent should run an instance, whatever is free there.
fn matches(fit: &Fit, agent: &Agent) -> bool {
    let excludes = |short: &Short| matches!(short, Short::Role | Short::Value(_));
    !agent.draining && !fit.lacks(agent, &agent.total).iter().any(excludes)
}

impl<'a> Assessment<'a> {
    /// The matching agents that run an instance or can start one, the former first.
    fn homes(&self, spec: &Spec) -> Vec<AgentId> {
        let fit = Fit::of(spec, &[]);
        let active = self.members.iter().filter(|it| it.is_active());
        let active: BTreeSet<AgentId> = active.map(|it| it.instance.agent).collect();
        let is_home = |agent: &&Agent| {
            let is_open = agent.takes_tasks() && agent.problem.is_none();
            matches(&fit, agent) && !agent.unreachable && (is_open || active.contains(&agent.id))
        };
        let mut homes = Vec::from_iter(self.actual.agents().filter(is_home).map(|agent| agent.id));
        homes.sort_by_key(|id| !active.contains(id));
        homes
    }

    pub(crate) fn converge_per_agent(&mut self, target: &'a Arc<Service>) {
        let is_active = self.mode == Mode::Active;
        let stable = self.desired.stable(self.id).filter(|_| !is_active);
        let base = stable.filter(|it| it.last_config_change_at != target.last_config_change_at);
        let base = base.unwrap_or(target);
        let mut homes = self.homes(&base.spec);
        self.matching = Some(homes.len() as u32);
        // The definition's number is the one that the team's limit allows.
        homes.truncate(target.spec.instances() as usize);
        let mut vacant = BTreeSet::from_iter(homes);
        for member in &self.members {
            vacant.remove(&member.instance.agent);
        }

        let fit = Fit::of(&target.spec, &[]);
        let mut members = Vec::from_iter(self.members.iter().filter(|it| !it.ending));
        members.sort_by_key(|it| (!it.current, !it.is_good()));
        let (mut taken, mut next_old, mut victims) = (BTreeSet::new(), None, Vec::new());
        for member in members {
            let (agent, uuid) = (member.instance.agent, member.instance.id.uuid);
            let is_unwanted = target.spec.instances() == 0
                || self.actual.agent(agent).is_some_and(|agent| !matches(&fit, agent))
                || !taken.insert(agent)
                || (!member.current && member.fitness < Fitness::Recent);
            if member.draining || (is_active && is_unwanted) {
                victims.push(uuid);
            } else if is_active && !member.current {
                next_old = next_old.or(Some(uuid));
            }
        }
        let is_changing = |it: &Member| !it.is_unreachable() && (it.ending || (it.current && !it.is_good()));
        let has_settled = vacant.is_empty() && victims.is_empty() && !self.members.iter().any(is_changing);
        victims.extend(next_old.filter(|_| has_settled));
        self.victims.extend(victims);

        let before_turn =
            self.desired.facts.get(self.id).is_some_and(|it| it.held.is_none() || it.before_turn);
        let may_start = is_active || stable.is_some() || (self.mode == Mode::Held && !before_turn);
        if may_start && !vacant.is_empty() {
            let count = vacant.len() as u32;
            self.request(Want { only: Some(vacant), ..Want::new(base, count) });
        }
    }
}
