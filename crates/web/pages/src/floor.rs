//! Thousands of agents: a column for each, filled as far as it is used.

use std::collections::BTreeMap;

use proffer_records::Agent;
use proffer_types::states::Reachability;

use crate::data::Agents;
use crate::format::percent;
use crate::look::Palette;
use crate::meter::visible;
use crate::tiles::{grouped, sum};
use crate::url;

/// Columns of one drawing: more would be too thin.
const COLUMNS: usize = 40;
const HEIGHT: u64 = 24;

/// Some agents.
pub(crate) struct Block {
    pub(crate) id: String,
    /// The page with these agents only; empty if none has just them.
    pub(crate) href: String,
    pub(crate) label: String,
    pub(crate) width: usize,
    /// The columns, empty.
    pub(crate) cells: String,
    /// What is in them: class and path.
    pub(crate) filled: Vec<(&'static str, String)>,
}

/// All agents, by the attribute that was chosen.
pub(crate) fn blocks(data: &Agents, colours: &Palette<'_>) -> Vec<Block> {
    let mut blocks = Vec::new();
    for (name, agents) in grouped(data) {
        let single = agents.len() <= COLUMNS;
        for (index, some) in agents.chunks(COLUMNS).enumerate() {
            let first = index * COLUMNS + 1;
            let range = format!("{first}–{}", first + some.len() - 1);
            let label = match (name.as_str(), single) {
                ("", _) => range,
                (name, true) => name.to_owned(),
                (name, false) => format!("{name} {range}"),
            };
            let (used, total) = sum(some);
            blocks.push(Block {
                id: format!("block-{}", blocks.len() + 1),
                href: href(data, some),
                label: format!("{label}, {}", percent(used, total)),
                width: some.len() * 4 - 1,
                cells: (0..some.len()).fold(String::new(), |path, index| path + &column(index, HEIGHT)),
                filled: filled(data, some, colours),
            });
        }
    }
    blocks
}

fn href(data: &Agents, some: &[&Agent]) -> String {
    let value = some.first().map(|agent| crate::agents::attribute(agent, &data.group)).unwrap_or_default();
    if value.is_empty() {
        return String::new();
    }
    url::query("/ui/agents", &[("q", &format!("{}={value}", data.group)), ("group", &data.group)])
}

/// Each agent in the colour of the role that holds most of its cpus.
fn filled(data: &Agents, agents: &[&Agent], colours: &Palette<'_>) -> Vec<(&'static str, String)> {
    let mut paths: BTreeMap<&'static str, String> = BTreeMap::new();
    for (index, agent) in agents.iter().enumerate() {
        let roles = data.roles.get(&agent.agent_id);
        let most = roles.and_then(|roles| roles.iter().max_by_key(|(_, held)| held.cpus_milli));
        let (class, height) = if agent.state == Reachability::Reachable {
            let height = visible(agent.row.used.cpus_milli(), agent.row.total.cpus_milli(), HEIGHT, 1);
            (most.map_or("u", |(role, _)| colours.colour(role)), height)
        } else {
            ("fw", HEIGHT)
        };
        if height > 0 {
            paths.entry(class).or_default().push_str(&column(index, height));
        }
    }
    paths.into_iter().collect()
}

fn column(index: usize, height: u64) -> String {
    format!("M{} {}h3v{height}h-3z", index * 4, HEIGHT - height)
}
