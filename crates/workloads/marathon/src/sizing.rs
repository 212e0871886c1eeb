//! Services whose number of instances is set by the cluster: one per agent, or as many as their use calls for.

use crate::labels::{AUTOSCALE, BLUE_GREEN, CANARY, PER_AGENT, problem};
use crate::validate::is_single_instance;
use crate::{Operator, Problem, Spec};

/// Who sets the number of instances. Zero instances suspend a service of any kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Sizing {
    /// The user.
    #[default]
    Fixed,
    /// It is the number of matching agents.
    PerAgent,
    /// It follows the measured use.
    Auto(Autoscale),
}

/// The autoscaler's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Autoscale {
    /// The fewest instances.
    pub min: u32,
    /// The most instances.
    pub max: u32,
    /// The target use of CPU and of memory, in thousandths of the request.
    pub targets: [Option<u64>; 2],
    /// How long fewer instances must have been enough before the service shrinks.
    pub window_ms: u64,
}

impl Sizing {
    /// Why the service cannot be scaled to a number other than zero, and what to do instead.
    pub(crate) fn refusal(self) -> Option<String> {
        let remedy = match self {
            Self::Fixed => return None,
            Self::PerAgent => {
                format!("{PER_AGENT} sets the number of instances; change the constraints")
            }
            Self::Auto(_) => {
                format!("{AUTOSCALE} sets the number of instances; change its min and max")
            }
        };
        Some(format!("the label {remedy}, or scale to 0 to suspend the service"))
    }
}

impl Spec {
    /// Who sets its number of instances.
    pub fn sizing(&self) -> Sizing {
        self.settings().sizing
    }

    /// What in the rest of the definition contradicts its sizing.
    pub(crate) fn sizing_conflict(&self) -> Option<Problem> {
        let (policy, resources) = (self.policy(), self.resources());
        let spreads = self.constraints().iter().find(|it| match it.operator() {
            Operator::Unique => it.field() != "@hostname",
            Operator::MaxPer | Operator::GroupBy => true,
            Operator::Cluster => it.value().is_none(),
            _ => false,
        });
        let sizing = self.sizing();
        let with = match (sizing, spreads) {
            (Sizing::Fixed, _) => return None,
            _ if self.is_resident() => "persistent volumes".to_owned(),
            _ if is_single_instance(self.labels()) => "MARATHON_SINGLE_INSTANCE_APP".into(),
            (Sizing::PerAgent, _) if policy.blue_green => BLUE_GREEN.into(),
            (Sizing::PerAgent, _) if policy.canary > 0 => CANARY.into(),
            (Sizing::PerAgent, Some(it)) => format!("the constraint {it}, which counts instances"),
            (Sizing::Auto(it), _) if it.targets[0].is_some() && resources.milli_cpus == 0 => {
                "cpus of 0".into()
            }
            (Sizing::Auto(it), _) if it.targets[1].is_some() && resources.mem_bytes == 0 => "mem of 0".into(),
            _ => return None,
        };
        let label = if sizing == Sizing::PerAgent { PER_AGENT } else { AUTOSCALE };
        Some(problem(label, format!("cannot be combined with {with}; remove one of the two")))
    }

    /// Keeps the number that the cluster has chosen for `old`, so that writing a definition again does not reset it.
    pub(crate) fn inherit_size(&mut self, old: Option<&Spec>) {
        let chosen = old.filter(|old| old.sizing() != Sizing::Fixed).map(Spec::instances).filter(|n| *n > 0);
        match self.sizing() {
            _ if self.instances() == 0 => {}
            Sizing::Fixed => {}
            Sizing::PerAgent => self.set_instances(chosen.unwrap_or(1)),
            Sizing::Auto(it) => {
                let running = old.map(Spec::instances).filter(|n| *n > 0);
                self.set_instances(running.unwrap_or_else(|| self.instances()).clamp(it.min, it.max));
            }
        }
    }
}
