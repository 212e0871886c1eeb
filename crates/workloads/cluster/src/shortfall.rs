//! What agents lack for a workload, in words, and the smallest change that helps.

use std::collections::BTreeMap;

use proffer_marathon::status::Shortfall;
use proffer_marathon::{Claim, Constraint, DiskType, Operator};

use crate::fit::counts_instances;
use crate::resources::GPUS;
use crate::{Agent, Cluster, Fit, Short, Usable};

/// How many agents an explanation lists.
const LISTED_MAX: usize = 20;

const SCALARS: [&str; 4] = ["cpus", "mem", "disk", "gpus"];

/// An amount in the unit of definitions, rounded down.
fn amount(kind: usize, value: u64) -> String {
    let (milli, unit) = if matches!(kind, 0 | GPUS) {
        (u128::from(value), "")
    } else {
        ((u128::from(value) * 1000) >> 20, " MiB")
    };
    let text = format!("{}.{:03}", milli / 1000, milli % 1000);
    format!("{}{unit}", text.trim_end_matches('0').trim_end_matches('.'))
}

/// What a volume needs, in words.
pub fn space_for(claim: Claim) -> String {
    let disk = match (claim.persistent.kind, claim.persistent.constraints.is_empty()) {
        (DiskType::Root, _) => "the work directory's disk",
        (_, true) => "an extra disk",
        (_, false) => "a matching extra disk",
    };
    format!("{} free on {disk}", amount(2, claim.bytes()))
}

/// An agent on which an instance does not fit.
pub struct Miss<'a> {
    pub agent: &'a Agent,
    pub shorts: Vec<Short<'a>>,
}

/// Why an instance fits on no agent.
pub struct Misses<'a> {
    pub fit: Fit<'a>,
    /// The closest first.
    pub misses: Vec<Miss<'a>>,
}

impl<'a> Misses<'a> {
    pub fn new(fit: Fit<'a>, mut misses: Vec<Miss<'a>>) -> Self {
        misses.sort_by_cached_key(|miss| {
            // What other tasks could free is closer than what the agent does not have.
            let cost = |short: &Short| {
                let busy = is_busy(&fit, miss.agent, short);
                let fraction = match *short {
                    Short::Role => 1 << 40,
                    Short::Scalar(kind) => {
                        let pools = if busy { &miss.agent.free } else { &miss.agent.total };
                        let lacking =
                            fit.wanted[kind].saturating_sub(Usable(fit.accepts, pools).scalars()[kind]);
                        (u128::from(lacking) << 20) / u128::from(fit.wanted[kind])
                    }
                    _ => 1 << 20,
                };
                fraction + (u128::from(!busy) << 30)
            };
            miss.shorts.iter().map(cost).sum::<u128>()
        });
        let mut all = Self { fit, misses };
        if let Some((_, at)) = all.awaited() {
            all.misses[..=at].rotate_right(1);
        }
        all
    }

    /// If only a `GROUP_BY` keeps the instance off an agent with room: that constraint, and the index of the closest
    /// agent in a group that is below its share.
    fn awaited(&self) -> Option<(&'a Constraint, usize)> {
        let constraint = self.misses.iter().find_map(|miss| match miss.shorts[..] {
            [Short::Spread(it)] if it.operator() == Operator::GroupBy => Some(it),
            _ => None,
        })?;
        let excludes = |short: &Short| {
            matches!(
                short,
                Short::Role | Short::Value(_) | Short::Spread(_) | Short::Feature(_) | Short::Consent(_)
            )
        };
        Some((constraint, self.misses.iter().position(|miss| !miss.shorts.iter().any(excludes))?))
    }

    /// The closest agents, and how many others there are.
    pub fn listed(&self) -> (Vec<Shortfall>, u32) {
        let row = |miss: &Miss| Shortfall { host: miss.agent.host.clone(), short: self.describe(miss) };
        (
            self.misses.iter().take(LISTED_MAX).map(row).collect(),
            self.misses.len().saturating_sub(LISTED_MAX) as u32,
        )
    }

    /// The closest agent and what it lacks.
    pub fn closest(&self) -> String {
        let Some(miss) = self.misses.first() else { return "The cluster has no agents".into() };
        let agent = format!("{} ({})", miss.agent.host, self.describe(miss).join("; "));
        match self.awaited() {
            Some((constraint, _)) => format!(
                "The constraint {constraint} waits for {agent}, because the agents with room have their share"
            ),
            None => format!("The closest is {agent}"),
        }
    }

    fn describe(&self, Miss { agent, shorts }: &Miss) -> Vec<String> {
        let fit = &self.fit;
        let (free, total) = (Usable(fit.accepts, &agent.free), Usable(fit.accepts, &agent.total));
        let value = |it: &Constraint| agent.value(it.field()).unwrap_or("the attribute is missing");
        let describe = |short: &Short| match *short {
            Short::Role if agent.total.keys().all(|role| role.as_str() == "*") => {
                "role: it has no resources of a role in acceptedResourceRoles".to_owned()
            }
            Short::Role => {
                format!("role: reserved for {}, which acceptedResourceRoles lacks", reserved(agent))
            }
            Short::Value(it) => format!("constraint {it}: {}", value(it)),
            Short::Spread(it) if it.operator() == Operator::Cluster => {
                format!("constraint {it}: the other instances are not on {}", value(it))
            }
            Short::Spread(it) => format!("constraint {it}: no further instance on {}", value(it)),
            Short::Feature(name) => format!("the agent lacks the feature {name}{}", agent.why_missing(name)),
            Short::Consent(consent) => format!("the agent does not {}", consent.lack()),
            Short::Mount(name) => format!("the agent has no usable volume {name}"),
            Short::Unreachable => "the agent is unreachable".into(),
            Short::Maintenance if agent.draining => "the agent is being drained".into(),
            Short::Maintenance => "the agent takes no new tasks".into(),
            Short::Unable => {
                format!("the agent cannot start tasks: {}", agent.problem.as_deref().unwrap_or_default())
            }
            Short::Scalar(kind) => format!(
                "{}: {} wanted, {} free, {} in all",
                SCALARS[kind],
                amount(kind, fit.wanted[kind]),
                amount(kind, free.scalars()[kind]),
                amount(kind, total.scalars()[kind])
            ),
            Short::Volume(claim) => format!("volume {}: no {}", claim.path, space_for(claim)),
            Short::Port(port) if total.has_port(port) => format!("port {port}: in use"),
            Short::Port(port) => format!("port {port}: not among the agent's ports"),
            Short::DynamicPorts => format!(
                "ports: {} wanted, {} free, {} in all",
                fit.dynamic_ports,
                free.dynamic_ports(&fit.fixed_ports),
                total.dynamic_ports(&fit.fixed_ports)
            ),
        };
        shorts.iter().map(describe).collect()
    }

    /// Whether the closest agent lacks only amounts that other tasks use.
    pub fn is_crowded_out(&self) -> bool {
        self.misses.first().is_some_and(|Miss { agent, shorts }| {
            shorts.iter().all(|it| matches!(it, Short::Scalar(_)) && is_busy(&self.fit, agent, it))
        })
    }

    /// What would make room on the closest agent.
    pub fn would_help(&self) -> String {
        let fit = &self.fit;
        let Some(Miss { agent, shorts }) = self.misses.first() else { return "an agent".into() };
        let (free, total) = (Usable(fit.accepts, &agent.free), Usable(fit.accepts, &agent.total));
        let host = &agent.host;
        let remedy = |short: &Short| match *short {
            Short::Role if agent.total.keys().all(|role| role.as_str() == "*") => {
                let roles = fit.accepts.listed.join(" or ");
                format!("an agent with resources reserved for {roles}, or \"*\" in acceptedResourceRoles")
            }
            Short::Role => {
                format!("an agent with unreserved resources, or {} in acceptedResourceRoles", reserved(agent))
            }
            Short::Value(it) => format!("an agent that satisfies {it}"),
            Short::Spread(it) if it.operator() == Operator::Cluster => {
                format!("room on an agent with the {} of the other instances", it.field())
            }
            Short::Spread(it) => {
                format!("an agent with another {}, or fewer instances", it.field().trim_start_matches('@'))
            }
            Short::Feature(name) => format!("an agent with the feature {name}"),
            Short::Consent(consent) => {
                format!("an agent that is set up to {}, with `{}`", consent.lack(), consent.command())
            }
            Short::Mount(name) => {
                format!("the volume {name}, which `proffer volume list` must show as READY")
            }
            Short::Unreachable => format!("the return of {host}"),
            Short::Maintenance => format!("the reactivation of {host}"),
            Short::Unable => format!("a fix for what keeps {host} from starting tasks"),
            Short::Scalar(kind) if is_busy(fit, agent, short) => {
                format!(
                    "{} {} free on {host}",
                    amount(kind, fit.wanted[kind] - free.scalars()[kind]),
                    SCALARS[kind]
                )
            }
            Short::Scalar(kind) => {
                format!(
                    "{} of at most {}, or a larger agent",
                    SCALARS[kind],
                    amount(kind, total.scalars()[kind])
                )
            }
            Short::Volume(claim) => format!("{} of {host}", space_for(claim)),
            Short::Port(port) if total.has_port(port) => format!("port {port} free on {host}"),
            Short::Port(port) => format!("port {port} in the --resources of {host}, or host port 0"),
            Short::DynamicPorts => {
                format!(
                    "{} more free ports on {host}",
                    fit.dynamic_ports - free.dynamic_ports(&fit.fixed_ports)
                )
            }
        };
        shorts.iter().map(remedy).collect::<Vec<_>>().join(" and ")
    }
}

/// Whether the agent has what is short, and it is only unavailable for now.
fn is_busy(fit: &Fit, agent: &Agent, short: &Short) -> bool {
    let total = Usable(fit.accepts, &agent.total);
    match *short {
        Short::Scalar(kind) => total.scalars()[kind] >= fit.wanted[kind],
        Short::Port(port) => total.has_port(port),
        Short::Unable => true,
        Short::DynamicPorts => total.dynamic_ports(&fit.fixed_ports) >= fit.dynamic_ports,
        _ => false,
    }
}

fn reserved(agent: &Agent) -> String {
    agent
        .total
        .keys()
        .filter(|role| role.as_str() != "*")
        .map(|role| role.as_str())
        .collect::<Vec<_>>()
        .join(" or ")
}

impl Fit<'_> {
    /// Checks that `size` instances of `id` would fit on the present agents if nothing else ran there. Constraints are checked
    /// one at a time, so a workload that passes may still not fit.
    pub fn ever(self, id: &str, size: u64, cluster: &Cluster) -> Result<(), String> {
        let (mut rooms, mut misses) = (Vec::new(), Vec::new());
        for agent in cluster.agents() {
            let mut shorts = self.lacks(agent, &agent.total);
            shorts.retain(|short| !matches!(short, Short::Unreachable | Short::Maintenance | Short::Unable));
            if !shorts.is_empty() {
                misses.push(Miss { agent, shorts });
                continue;
            }
            if agent.problem.is_some() {
                // Its size is unknown.
                rooms.push((agent, size));
                continue;
            }
            let total = Usable(self.accepts, &agent.total);
            let limits = (total.scalars().into_iter().zip(self.wanted))
                .chain([(total.dynamic_ports(&self.fixed_ports), self.dynamic_ports)])
                .filter_map(|(total, wanted)| total.checked_div(wanted));
            rooms.push((agent, limits.fold(if self.fixed_ports.is_empty() { size } else { 1 }, u64::min)));
        }
        if rooms.is_empty() {
            let misses = Misses::new(self, misses);
            return Err(format!(
                "{id} can never fit on the present agents. {}. It needs {}",
                misses.closest(),
                misses.would_help()
            ));
        }
        let limit =
            if self.fixed_ports.is_empty() { "the agents' resources" } else { "its fixed host ports" };
        let mut most = (rooms.iter().map(|(_, room)| room).sum::<u64>(), limit.to_owned());
        for constraint in self.constraints.iter().filter(|it| counts_instances(it)) {
            let allowed = allowed_by(constraint, &rooms, size);
            if allowed < most.0 {
                most = (allowed, format!("the constraint {constraint}"));
            }
        }
        match most {
            (most, _) if most >= size => Ok(()),
            (most, limit) => Err(format!(
                "{id} can never fit on the present agents: there is room for {most} of its {size} instances, because of \
             {limit}. Add agents, or lower the number of instances"
            )),
        }
    }
}

/// An upper bound of the instances that a counting constraint allows, given how many fit on each agent.
fn allowed_by(constraint: &Constraint, rooms: &[(&Agent, u64)], size: u64) -> u64 {
    let mut by_value: BTreeMap<Option<&str>, u64> = BTreeMap::new();
    rooms
        .iter()
        .for_each(|(agent, room)| *by_value.entry(agent.value(constraint.field())).or_default() += room);
    let mut rooms: Vec<u64> = by_value.into_values().collect();
    rooms.sort_unstable_by(|a, b| b.cmp(a));
    let count = constraint.count().map(u64::from);
    match constraint.operator() {
        Operator::Unique => rooms.len() as u64,
        Operator::MaxPer => rooms.iter().map(|room| count.unwrap_or(1).min(*room)).sum(),
        Operator::GroupBy => {
            let groups = count.unwrap_or(rooms.len() as u64).max(1);
            let share = |index| size / groups + u64::from(index < size % groups);
            rooms.iter().zip(0..groups).map(|(room, index)| share(index).min(*room)).sum()
        }
        _ => rooms.first().copied().unwrap_or(0),
    }
}
