//! Whether one more instance fits on an agent.

use std::collections::{BTreeMap, BTreeSet};

use proffer_marathon::{Claim, Constraint, Operator, Spec};
use proffer_types::demand::Shape;
use proffer_types::host_access::Consent;

use crate::resources::GPUS;
use crate::{
    Accepts, Agent, AgentId, Cluster, Pools, Requirement, Scalars, Usable, allot, port_ranges, quantities,
    scalars,
};

/// Something that keeps an instance off an agent.
#[derive(Clone, Copy, Debug)]
pub enum Short<'a> {
    /// The service accepts none of the resources.
    Role,
    /// The agent's value does not pass.
    Value(&'a Constraint),
    /// The agent's value passes, but not with the instances that exist.
    Spread(&'a Constraint),
    Feature(&'a str),
    Consent(&'a Consent),
    Unreachable,
    Maintenance,
    /// The agent cannot start tasks.
    Unable,
    /// An index into [`Scalars`].
    Scalar(usize),
    Port(u16),
    DynamicPorts,
    /// No disk has room for a new volume.
    Volume(Claim<'a>),
    /// The agent has no usable volume of this name.
    Mount(&'a str),
}

/// The instances per value of a constraint that counts them.
struct Spread<'a> {
    constraint: &'a Constraint,
    counts: BTreeMap<&'a str, u32>,
    /// For `GROUP_BY`: the instances that each group has, and how many more groups may have one above that.
    share: u32,
    remainder: u32,
}

impl<'a> Spread<'a> {
    fn allows(&self, value: &str) -> bool {
        let count = self.counts.get(value).copied().unwrap_or(0);
        let limit = self.constraint.count();
        match self.constraint.operator() {
            Operator::Unique => count == 0,
            Operator::MaxPer => count < limit.unwrap_or(1),
            Operator::GroupBy
                if count == 0 && limit.is_some_and(|n| self.counts.len() >= n.max(1) as usize) =>
            {
                false
            }
            Operator::GroupBy => count < self.share || (count == self.share && self.remainder > 0),
            _ => count > 0 || self.counts.is_empty(),
        }
    }

    fn add(&mut self, agent: &'a Agent) {
        if let Some(value) = agent.value(self.constraint.field()) {
            let count = self.counts.entry(value).or_default();
            self.remainder = self.remainder.saturating_sub(u32::from(*count == self.share));
            *count += 1;
        }
    }
}

/// Whether a constraint depends on where the other instances run.
pub(crate) fn counts_instances(constraint: &Constraint) -> bool {
    match constraint.operator() {
        Operator::Unique | Operator::MaxPer | Operator::GroupBy => true,
        Operator::Cluster => constraint.value().is_none(),
        Operator::Like | Operator::Unlike | Operator::Is => false,
    }
}

/// What each instance of a workload needs, and where the others are.
#[derive(Default)]
pub struct Fit<'a> {
    pub accepts: Accepts<'a>,
    pub wanted: Scalars,
    pub fixed_ports: Vec<u16>,
    pub dynamic_ports: u64,
    /// The workload whose mounted volumes the agent must have.
    pub mounts_of: Option<&'a Spec>,
    pub(crate) constraints: &'a [Constraint],
    required: &'a [Requirement],
    spreads: Vec<Spread<'a>>,
}

impl<'a> Fit<'a> {
    /// On unreserved resources. Constraints that count instances apply only after [`among`](Self::among).
    pub fn new(
        wanted: Scalars,
        ports: u64,
        constraints: &'a [Constraint],
        required: &'a [Requirement],
    ) -> Self {
        Self { wanted, dynamic_ports: ports, constraints, required, ..Self::default() }
    }

    /// The same for an app or pod.
    pub fn of(spec: &'a Spec, required: &'a [Requirement]) -> Self {
        let (dynamic, fixed_ports): (Vec<_>, _) = spec
            .ports()
            .iter()
            .filter(|port| port.published)
            .map(|port| port.host_port)
            .partition(|port| *port == 0);
        let fit = Self::new(scalars(spec.resources()), dynamic.len() as u64, spec.constraints(), required);
        Self { accepts: spec.into(), fixed_ports, ..fit }
    }

    /// For one of `size` instances that need the volumes `claims`, with another on each of `placed`.
    #[must_use]
    pub fn among(mut self, size: u32, claims: &[Claim], cluster: &'a Cluster, placed: &[AgentId]) -> Self {
        // The totals of extra disks are not known, and the instances' own volumes may have filled them.
        let has_disks = |agent: &&Agent| {
            let has_space = |claim: &Claim| {
                allot(self.accepts, *claim, &mut agent.total.clone(), &mut agent.storage.disks.clone())
                    .is_some()
            };
            claims.iter().all(has_space) || placed.contains(&agent.id)
        };
        let spread = |constraint: &'a Constraint| {
            let groups = match constraint.count() {
                Some(groups) => groups,
                None if constraint.operator() == Operator::GroupBy => {
                    let usable = cluster.agents().filter(|agent| self.lacks(agent, &agent.total).is_empty());
                    usable
                        .filter(has_disks)
                        .filter_map(|agent| agent.value(constraint.field()))
                        .collect::<BTreeSet<_>>()
                        .len() as u32
                }
                None => 1,
            };
            let (size, groups) = (size.max(1), groups.max(1));
            Spread { constraint, counts: BTreeMap::new(), share: size / groups, remainder: size % groups }
        };
        self.spreads = self.constraints.iter().filter(|it| counts_instances(it)).map(spread).collect();
        if !self.spreads.is_empty() {
            placed.iter().filter_map(|id| cluster.agent(*id)).for_each(|agent| self.add(agent));
        }
        self
    }

    /// Counts an instance on `agent`.
    pub fn add(&mut self, agent: &'a Agent) {
        self.spreads.iter_mut().for_each(|spread| spread.add(agent));
    }

    /// The demand for `count` instances.
    pub fn shape(&self, count: u32, avoid: BTreeSet<AgentId>) -> Shape {
        let amounts = quantities(self.wanted).with_ports(port_ranges(self.fixed_ports.iter().copied()));
        let one_per_agent = self.constraints.iter().any(|it| it.operator() == Operator::Unique);
        Shape { ports: self.dynamic_ports as u32, one_per_agent, avoid, ..Shape::new(amounts.into(), count) }
    }

    /// Whether an instance on `agent` would take CPUs and memory that its GPUs need, without using any of them.
    pub fn wastes_gpus(&self, agent: &Agent) -> bool {
        self.wanted[GPUS] == 0 && agent.has_gpus()
    }

    /// For how many instances `pools` have the amounts.
    pub fn room(&self, pools: &Pools) -> u64 {
        let amounts = Usable(self.accepts, pools).scalars().into_iter().zip(self.wanted);
        amounts.filter_map(|(free, each)| free.checked_div(each)).min().unwrap_or(0)
    }

    /// The constraints and requirements that keep the next instance off `agent`, whatever is free there.
    pub fn violations(&self, agent: &Agent) -> Vec<Short<'a>> {
        let mut shorts = Vec::new();
        let failing = self.constraints.iter().filter(|it| !agent.passes(it));
        shorts.extend(failing.map(Short::Value));
        for spread in &self.spreads {
            if agent.value(spread.constraint.field()).is_some_and(|value| !spread.allows(value)) {
                shorts.push(Short::Spread(spread.constraint));
            }
        }
        let absent = self
            .mounts_of
            .into_iter()
            .flat_map(Spec::mounts)
            .filter(|(name, _)| !agent.volumes.contains(name));
        shorts.extend(absent.map(|(_, mount)| Short::Mount(&mount.volume)));
        if let Some(known) = &agent.features {
            shorts.extend(self.required.iter().filter_map(|it| match it {
                Requirement::Feature(name) => (!known.contains(name)).then_some(Short::Feature(name)),
                Requirement::Consent(consent) => {
                    (!consent.is_given(&agent.consents)).then_some(Short::Consent(consent))
                }
            }));
        }
        shorts
    }

    /// Whether the next instance could run on `agent` if that were empty and in service.
    pub fn could_use(&self, agent: &Agent) -> bool {
        let passes = |short: &Short| matches!(short, Short::Unreachable | Short::Maintenance | Short::Unable);
        self.lacks(agent, &agent.total).iter().all(passes)
    }

    /// Everything that keeps the next instance off `agent`, which has `pools` available.
    pub fn lacks(&self, agent: &Agent, pools: &Pools) -> Vec<Short<'a>> {
        let mut shorts = Vec::new();
        let usable = Usable(self.accepts, pools);
        let foreign =
            usable.parts().next().is_none() && Usable(self.accepts, &agent.total).parts().next().is_none();
        // What such an agent advertises says nothing about its roles or its size.
        let is_unable = agent.problem.is_some();
        if foreign && !is_unable {
            shorts.push(Short::Role);
        }
        shorts.append(&mut self.violations(agent));
        if agent.is_silent() {
            shorts.push(Short::Unreachable);
        } else if agent.draining || agent.closed {
            shorts.push(Short::Maintenance);
        } else if is_unable {
            shorts.push(Short::Unable);
        }
        if !foreign && !is_unable {
            let free = usable.scalars();
            shorts.extend((0..free.len()).filter(|&kind| free[kind] < self.wanted[kind]).map(Short::Scalar));
            shorts.extend(
                self.fixed_ports.iter().filter(|&&it| !usable.has_port(it)).map(|&it| Short::Port(it)),
            );
            if self.dynamic_ports > 0 && usable.dynamic_ports(&self.fixed_ports) < self.dynamic_ports {
                shorts.push(Short::DynamicPorts);
            }
        }
        shorts
    }
}
