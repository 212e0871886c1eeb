//! Agents as tiles: what each has, and how much of it which role holds.

use std::collections::BTreeMap;

use proffer_records::Agent;
use proffer_types::states::{MaintenanceState, Reachability};

use crate::agents::attribute;
use crate::data::{Agents, Amount};
use crate::format::{amounts, cpus, percent, things};
use crate::look::{self, Palette, Role, State};
use crate::meter::{Part, parts};
use crate::url;

/// Asks for agents in one group: an address without a group means that the master chooses one.
pub(crate) const UNGROUPED: &str = "-";

/// Agents with the same value of an attribute.
pub(crate) struct Group {
    /// The value; empty if agents are not grouped.
    pub(crate) name: String,
    pub(crate) number: String,
    pub(crate) used: String,
    pub(crate) tiles: Vec<Tile>,
}

/// An agent.
pub(crate) struct Tile {
    pub(crate) id: String,
    pub(crate) href: String,
    pub(crate) host: String,
    pub(crate) share: String,
    /// Shown on the agent itself, to those who point at it.
    pub(crate) held: String,
    pub(crate) cpus: Vec<Part>,
    pub(crate) memory: Vec<Part>,
    pub(crate) foot: String,
    /// If it is not in contact.
    pub(crate) away: Option<State>,
}

/// The agents by the value of the attribute that was chosen, in the order of the values; those without it come last.
pub(crate) fn grouped(data: &Agents) -> Vec<(String, Vec<&Agent>)> {
    if data.group.is_empty() || data.group == UNGROUPED {
        return vec![(String::new(), data.agents.iter().collect())];
    }
    let mut groups: BTreeMap<(bool, String), Vec<&Agent>> = BTreeMap::new();
    for agent in &data.agents {
        let value = attribute(agent, &data.group);
        groups.entry((value.is_empty(), value)).or_default().push(agent);
    }
    let name = |missing: bool, value: String| if missing { format!("no {}", data.group) } else { value };
    groups.into_iter().map(|((missing, value), agents)| (name(missing, value), agents)).collect()
}

pub(crate) fn groups(data: &Agents, colours: &Palette<'_>) -> Vec<Group> {
    let group = |(name, agents): (String, Vec<&Agent>)| {
        let (used, total) = sum(&agents);
        Group {
            name,
            number: things(agents.len() as u64, "agent"),
            used: format!("{} of {} CPUs allocated", cpus(used), cpus(total)),
            tiles: agents
                .into_iter()
                .map(|agent| tile(agent, data.roles.get(&agent.agent_id), colours))
                .collect(),
        }
    };
    grouped(data).into_iter().map(group).collect()
}

/// Cpus that are used, and all.
pub(crate) fn sum(agents: &[&Agent]) -> (u64, u64) {
    agents.iter().fold((0, 0), |(used, total): (u64, u64), agent| {
        let add = |sum: u64, resources: &proffer_types::Resources| sum.saturating_add(resources.cpus_milli());
        (add(used, &agent.row.used), add(total, &agent.row.total))
    })
}

fn tile(agent: &Agent, roles: Option<&BTreeMap<String, Amount>>, colours: &Palette<'_>) -> Tile {
    let [total, used, offered] = [&agent.row.total, &agent.row.used, &agent.row.offered].map(Amount::from);
    let lane = |of: fn(&Amount) -> u64| {
        let mut amounts: Vec<(&str, u64)> =
            roles.into_iter().flatten().map(|(role, held)| (colours.colour(role), of(held))).collect();
        // What no role is known for: executors hold something too.
        let known = amounts.iter().fold(0_u64, |sum, (_, amount)| sum.saturating_add(*amount));
        amounts.push(("u", of(&used).saturating_sub(known)));
        amounts.push(("o", of(&offered)));
        parts(of(&total), &amounts)
    };
    let mut foot = match agent.live_tasks {
        0 => "no tasks".into(),
        tasks => things(tasks, "task"),
    };
    if total.gpus_milli > 0 {
        foot.push_str(&format!(" · {}/{} GPUs", cpus(used.gpus_milli), cpus(total.gpus_milli)));
    }
    Tile {
        id: url::segment(&agent.agent_id),
        href: url::agent(&agent.agent_id),
        host: agent.hostname.clone(),
        share: percent(used.cpus_milli, total.cpus_milli),
        held: format!("{} allocated of {}", amounts(&agent.row.used), amounts(&agent.row.total)),
        cpus: lane(|amount| amount.cpus_milli),
        memory: lane(|amount| amount.memory_bytes),
        foot,
        away: (agent.state != Reachability::Reachable || agent.service != MaintenanceState::Active)
            .then(|| look::agent(agent)),
    }
}

/// The roles in the picture with the cpus that they hold there, the largest first.
pub(crate) fn legend(data: &Agents, colours: &Palette<'_>) -> Vec<(Role, String)> {
    let mut held: BTreeMap<&str, u64> = BTreeMap::new();
    for (role, amount) in data.roles.values().flatten() {
        let sum = held.entry(role).or_default();
        *sum = sum.saturating_add(amount.cpus_milli);
    }
    let mut held: Vec<_> = held.into_iter().collect();
    held.sort_by_key(|(_, cpus)| std::cmp::Reverse(*cpus));
    held.into_iter().map(|(role, milli)| (colours.role(role), cpus(milli))).collect()
}
