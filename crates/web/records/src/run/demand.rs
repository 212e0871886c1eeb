//! Which agents a run accepts, and the demand that it states. No I/O.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

use proffer_types::AttributeValue;
use proffer_types::constraint::Constraint;
use proffer_types::demand::{COUNT_MAX, Demand, Shape};
use proffer_types::host_access::Consent;
use proffer_types::record::TaskSpec;

use super::Request;
use super::plan::Plan;

/// The shape of a run's tasks, and how many of them the leader knows of.
#[derive(Clone, Debug)]
pub struct Placement {
    shape: Shape,
    /// A task with persistent volumes waits for the offer that has them, which a shape does not describe.
    needs_whole_offers: bool,
    /// The leader counts launches itself, and has been told of this many in all.
    stated: u64,
}

impl Placement {
    pub fn new(request: &Request, spec: &TaskSpec) -> Self {
        let (ports, constraints) = (request.free_ports().into(), request.constraints.clone());
        let shape = Shape { ports, constraints, ..Shape::new(spec.resources.clone(), 0) };
        Self { shape, needs_whole_offers: !spec.container.persistent.is_empty(), stated: 0 }
    }

    /// Avoids the agents that do not allow the task's shared devices or privileges in `role`. To be called before the first
    /// [`update`](Self::update).
    ///
    /// # Errors
    /// There are agents, and none allows them.
    pub fn require_consent(
        &mut self,
        spec: &TaskSpec,
        role: &proffer_types::Role,
        agents: impl Iterator<Item = (proffer_types::AgentId, impl Borrow<BTreeSet<Consent>>)>,
    ) -> Result<(), String> {
        let consents = spec.host_access.consents(role);
        let (mut lack, mut is_allowed) = (None, false);
        for (agent, given) in agents.take_while(|_| !consents.is_empty()) {
            match consents.iter().find(|consent| !consent.is_given(given.borrow())) {
                Some(consent) => {
                    self.shape.avoid.insert(agent);
                    lack = Some(consent);
                }
                None => is_allowed = true,
            }
        }
        let refusal =
            |it: &Consent| format!("no agent is set up to {}; on one, run `{}`", it.lack(), it.command());
        lack.filter(|_| !is_allowed).map(refusal).map_or(Ok(()), Err)
    }

    /// The demand to state, if the plan needs more launches than the leader knows of.
    pub fn update(&mut self, plan: &Plan) -> Option<Demand> {
        let (left, all) = plan.launches();
        if self.needs_whole_offers || all <= self.stated || left == 0 {
            return None;
        }
        let count = left.min(COUNT_MAX);
        self.stated = all - u64::from(left - count);
        Some(Demand { shapes: vec![Shape { count, ..self.shape.clone() }], gang: false })
    }

    /// Makes the next update state the demand again. After a reconnect the plan knows better than the SDK what was launched.
    pub fn forget(&mut self) {
        self.stated = 0;
    }

    /// Whether an agent meets the constraints. Older masters offer any agent.
    pub fn allows(&self, hostname: &str, attributes: &BTreeMap<String, AttributeValue>) -> bool {
        self.shape.constraints.iter().all(|constraint| constraint.allows(hostname, attributes))
    }

    /// Why none of these agents is acceptable; `None` if one is, or there are none.
    pub fn mismatch<'a>(
        &self,
        mut agents: impl Iterator<Item = (&'a str, &'a BTreeMap<String, AttributeValue>)> + Clone,
    ) -> Option<String> {
        agents.clone().next()?;
        let constraints = &self.shape.constraints;
        let fails = |it: &&Constraint| !agents.clone().any(|(host, attributes)| it.allows(host, attributes));
        if let Some(constraint) = constraints.iter().find(fails) {
            return Some(format!("no agent meets the constraint {constraint}"));
        }
        let all: Vec<String> = constraints.iter().map(ToString::to_string).collect();
        let is_met = agents.any(|(host, attributes)| self.allows(host, attributes));
        (!is_met).then(|| format!("no agent meets all of the constraints {}", all.join(", ")))
    }
}
