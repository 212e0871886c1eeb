//! All agents: as the machines they are, or as a table.

use askama::Template;
use proffer_records::{Agent, AgentCounts};
use proffer_types::states::{MaintenanceState, Reachability, ScalingState};

use crate::columns::{Column, columns};
use crate::data::{Agents, Amount, Frame};
use crate::floor::{Block, blocks};
use crate::format::{NONE, bytes, count, cpus, things};
use crate::frame::{Place, Top, agents as number};
use crate::look::{self, Palette, State};
use crate::meter::Meter;
use crate::page::Page;
use crate::tasks::{Choice, Pager, choices};
use crate::tiles::{Group, UNGROUPED, groups, legend};
use crate::url;
use crate::words::Word;

/// Up to this many agents the whole list is one live part; above it, each agent is one.
const WHOLE_MAX: usize = 100;
/// Above this many agents a tile for each says less than a column for each.
const TILES_MAX: usize = 500;

#[derive(Template)]
#[template(path = "agents.html")]
struct View<'a> {
    top: Top<'a>,
    title: String,
    sub: String,
    data: &'a Agents,
    /// Whether the reader can scale the cluster.
    scales: bool,
    /// The scaling operation, in words.
    goal: String,
    /// The addresses of the two views.
    topology: String,
    table: String,
    states: Vec<Choice>,
    attributes: Vec<Choice>,
    /// Whether the whole list is a live part.
    whole: bool,
    shown: Shown,
    columns: Vec<Column>,
    pager: Pager,
}

/// One of the ways to show agents.
enum Shown {
    Nothing,
    Tiles { legend: Vec<(look::Role, String)>, groups: Vec<Group> },
    Floor { legend: Vec<(look::Role, String)>, blocks: Vec<Block> },
    Table(Vec<Row>),
}

struct Row {
    id: String,
    state: State,
    host: Word,
    tasks: String,
    cpus: Held,
    memory: Held,
    gpus: String,
    attributes: String,
    joined: Word,
}

/// What tasks hold of one resource.
struct Held {
    meter: Meter,
    used: String,
    total: String,
}

/// `/ui/agents`.
pub fn agents(frame: &Frame, data: &Agents) -> Page {
    let view = |view: &str| {
        let values = [("view", view), ("q", &data.q), ("state", &data.state), ("group", &data.group)];
        url::query("/ui/agents", &values)
    };
    let all = number(frame);
    let rows = data.page.rows.max(data.agents.len() as u64);
    let title = match (rows, data.total) {
        (0, 0) => "No agents yet".into(),
        (0, _) => "No agent matches".into(),
        (rows, total) if rows < total => format!("{} of {}", count(rows), things(total, "agent")),
        (_, total) => things(total, "agent"),
    };
    let states = [
        (Reachability::Reachable.name(), "Reachable"),
        (Reachability::Unreachable.name(), "Unreachable"),
        (MaintenanceState::Deactivated.name(), "Deactivated"),
        (MaintenanceState::Draining.name(), "Draining"),
        (MaintenanceState::Drained.name(), "Drained"),
    ];
    let states = states.into_iter().map(|(value, text)| (value.to_owned(), text.to_owned()));
    let nothing = (UNGROUPED.to_owned(), "None".to_owned());
    let attributes = data.attributes.iter().map(|name| (name.clone(), name.clone())).chain([nothing]);
    let colours = Palette::new(frame);
    let shown = match data.agents.len() {
        0 => Shown::Nothing,
        _ if data.table => Shown::Table(data.agents.iter().map(|agent| row(agent, frame.now_ms)).collect()),
        1..=TILES_MAX => Shown::Tiles { legend: legend(data, &colours), groups: groups(data, &colours) },
        _ => Shown::Floor { legend: legend(data, &colours), blocks: blocks(data, &colours) },
    };
    let mut sub = standing(&frame.agents, all);
    sub.push_str(match shown {
        Shown::Tiles { .. } => " The thick bar shows CPUs, the thin one memory.",
        Shown::Floor { .. } => " Each column is one agent; its height shows the allocated CPUs.",
        _ => "",
    });
    let headers = [
        ("State", "w-st", "state"),
        ("Host", "", "name"),
        ("Tasks", "num p2 w-n", "-tasks"),
        ("CPUs", "w-l", "-cpus"),
        ("Memory", "p2 w-l", "-memory"),
        ("GPUs", "num p3 w-n", "-gpus"),
        ("Attributes", "p4 w-l", ""),
        ("Registered", "num p4 w-n", "-created"),
    ];
    let headers = headers.into_iter().filter(|(title, ..)| frame.has_gpus || *title != "GPUs");
    Page::of(&View {
        columns: columns(&frame.sort, "name", headers),
        top: Top::new(frame, Place::Agents, "Agents"),
        title,
        sub: sub.trim().to_owned(),
        scales: frame.may_act
            && !data.scaling.state.is_empty()
            && data.scaling.state != ScalingState::NoProvider,
        goal: match data.scaling.target {
            Some(target) => format!("Scaling to {}", things(target, "agent")),
            None => "Removing drained machines".into(),
        },
        topology: view(""),
        table: view("table"),
        states: choices(states, &data.state),
        attributes: choices(attributes, &data.group),
        whole: data.agents.len() <= WHOLE_MAX,
        shown,
        pager: Pager::new(&data.page, data.agents.len()),
        data,
    })
}

/// How many agents take tasks, and what the others do.
fn standing(agents: &AgentCounts, all: u64) -> String {
    let out = [
        (agents.draining, "draining"),
        (agents.drained, "drained"),
        (agents.deactivated, "deactivated"),
        (agents.unreachable, "unreachable"),
    ];
    let some = |(number, what): (u32, &str)| match number {
        0 => None,
        1 => Some(format!("1 is {what}")),
        number => Some(format!("{} are {what}", count(number.into()))),
    };
    let out: Vec<String> = out.into_iter().filter_map(some).collect();
    match out.split_last() {
        None if all > 1 => "All are accepting tasks.".into(),
        None => String::new(),
        Some((last, [])) => format!("{} accepting tasks; {last}.", count(agents.active.into())),
        Some((last, others)) => {
            format!("{} accepting tasks; {} and {last}.", count(agents.active.into()), others.join(", "))
        }
    }
}

fn row(agent: &Agent, now_ms: u64) -> Row {
    let [total, used, offered] = [&agent.row.total, &agent.row.used, &agent.row.offered].map(Amount::from);
    let held = |of: fn(&Amount) -> u64, text: fn(u64) -> String, what: &str| {
        let label = format!("{} of {} {what} allocated", text(of(&used)), text(of(&total)));
        let meter = Meter::new(label, of(&total), &[("u", of(&used)), ("o", of(&offered))]);
        Held { meter, used: text(of(&used)), total: text(of(&total)) }
    };
    Row {
        id: url::segment(&agent.agent_id),
        state: look::agent(agent),
        host: Word::link(agent.hostname.clone(), url::agent(&agent.agent_id)),
        tasks: count(agent.live_tasks),
        cpus: held(|amount| amount.cpus_milli, cpus, "CPUs"),
        memory: held(|amount| amount.memory_bytes, bytes, "of memory"),
        gpus: match total.gpus_milli {
            0 => NONE.into(),
            gpus => format!("{}/{}", cpus(used.gpus_milli), cpus(gpus)),
        },
        attributes: attributes(agent)
            .into_iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect::<Vec<_>>()
            .join(", "),
        joined: Word::age(&agent.registered_at, now_ms),
    }
}

/// Names and values.
pub(crate) fn attributes(agent: &Agent) -> Vec<(String, String)> {
    let text = |(name, _): (&String, _)| (name.clone(), attribute(agent, name));
    agent.attributes.iter().map(text).collect()
}

/// The value of an attribute; empty if the agent does not have it.
pub(crate) fn attribute(agent: &Agent, name: &str) -> String {
    let value = agent.attributes.get(name);
    value.map_or_else(String::new, |value| value.as_str().map_or_else(|| value.to_string(), str::to_owned))
}
