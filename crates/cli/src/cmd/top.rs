//! `proffer top`: what nodes and tasks use. Agents measure it only while somebody watches.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{IsTerminal, Write};
use std::time::Duration;

use proffer_client::interactive::{NodeUsage, TaskUsage};
use proffer_client::rows::AgentRow;
use proffer_records as view;
use proffer_types::AgentId;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use super::Cluster;
use super::interactive::exec::interrupted;
use super::interactive::terminal::{Keys, Signals};
use crate::args::{Format, SortBy, TopArgs};
use crate::fail::{Code, Failure};
use crate::ids;
use crate::render::{Cell, Out, text};

/// Agents that are watched at once: each needs a connection through its master.
const AGENTS_MAX: usize = 32;
/// Pause before an agent that did not answer is asked again.
const PAUSE: Duration = Duration::from_secs(2);
/// Tasks shown if the output is not a terminal.
const TASKS_SHOWN: usize = 50;
/// How long to wait for agents with `--once`, in addition to the time between two measurements.
const PATIENCE: Duration = Duration::from_secs(5);

/// A measurement of an agent, or why there is none.
struct Measurement {
    agent: AgentId,
    measured: Result<(Vec<TaskUsage>, NodeUsage), String>,
}

/// An agent with its last measurements.
struct Agent {
    row: AgentRow,
    node: Option<(NodeUsage, NodeUsage)>,
    /// By launch: the last two measurements.
    tasks: BTreeMap<u64, (TaskUsage, TaskUsage)>,
    measured: u32,
    trouble: Option<String>,
}

pub(crate) async fn top(cluster: &Cluster, args: TopArgs, out: &Out) -> Result<u8, Failure> {
    let mut rows = match &args.agent {
        Some(given) => vec![cluster.admin.agent(ids::agent(cluster, given, ids::Use::Read).await?).await?],
        None => cluster.admin.agents().await?,
    };
    rows.retain(|row| row.connected || args.agent.is_some());
    let left_out = rows.len().saturating_sub(AGENTS_MAX);
    rows.sort_by_key(|row| std::cmp::Reverse((row.used.cpus_milli(), row.live_tasks)));
    rows.truncate(AGENTS_MAX);
    rows.sort_by_key(|row| row.id);
    if rows.is_empty() {
        return Err(Failure::new(Code::Unavailable, "no agent is connected").next("see `proffer agent list`"));
    }
    let live = !args.once && out.format() != Format::Json && std::io::stdout().is_terminal();
    let (told, mut heard) = mpsc::channel(rows.len());
    for row in &rows {
        tokio::spawn(ask(cluster.admin.clone(), row.id, args.interval, told.clone()));
    }
    drop(told);
    let new = |row: AgentRow| {
        (row.id, Agent { row, node: None, tasks: BTreeMap::new(), measured: 0, trouble: None })
    };
    let mut agents: BTreeMap<AgentId, Agent> = rows.into_iter().map(new).collect();
    let patience = PATIENCE + 2 * args.interval;
    // Before the terminal's modes change: they must be restored after a signal, too.
    let mut signals = Signals::new()?;
    let mut keys = live.then(Keys::enter).flatten();
    let mut draw_at = Instant::now() + if live { Duration::from_millis(300) } else { patience };
    loop {
        tokio::select! {
            Some(told) = heard.recv() => take(&mut agents, told),
            () = quit(&mut keys) => return Ok(0),
            code = interrupted(&mut signals) => return Ok(code),
            () = sleep_until(draw_at) => {
                if !draw(cluster, &agents, &args, left_out, live, out)? {
                    return Ok(0);
                }
                if !live && (args.once || out.format() != Format::Jsonl) {
                    return Ok(0);
                }
                draw_at = Instant::now() + args.interval;
            }
        }
        // Usage is a difference: to print once, two measurements of every agent are needed.
        let complete = agents.values().all(|agent| agent.measured >= 2 || agent.trouble.is_some());
        if !live && complete && draw_at > Instant::now() && args.once | (out.format() != Format::Jsonl) {
            draw_at = Instant::now();
        }
    }
}

/// Waits until somebody types `q`.
async fn quit(keys: &mut Option<Keys>) {
    match keys {
        Some(keys) => while !keys.next().await.eq_ignore_ascii_case(&b'q') {},
        None => std::future::pending().await,
    }
}

/// Watches an agent, and connects again after a failure.
async fn ask(
    admin: proffer_client::AdminClient,
    agent: AgentId,
    interval: Duration,
    told: mpsc::Sender<Measurement>,
) {
    loop {
        let trouble = match admin.watch_usage(agent, Some(interval)).await {
            Err(error) => error.to_string(),
            Ok(mut reader) => loop {
                match reader.next().await {
                    Ok(Some(measured)) => {
                        if told.send(Measurement { agent, measured: Ok(measured) }).await.is_err() {
                            return;
                        }
                    }
                    Ok(None) => break "the connection was closed".to_owned(),
                    Err(error) => break error.to_string(),
                }
            },
        };
        if told.send(Measurement { agent, measured: Err(trouble) }).await.is_err() {
            return;
        }
        sleep(PAUSE).await;
    }
}

fn take(agents: &mut BTreeMap<AgentId, Agent>, told: Measurement) {
    let Some(agent) = agents.get_mut(&told.agent) else { return };
    let (tasks, node) = match told.measured {
        Ok(measured) => measured,
        Err(trouble) => {
            agent.trouble = Some(trouble);
            return;
        }
    };
    agent.trouble = None;
    agent.measured += 1;
    agent.node = Some((agent.node.map_or(node, |(_, last)| last), node));
    let mut before = std::mem::take(&mut agent.tasks);
    for task in tasks {
        let last = before.remove(&task.launch_id).map_or_else(|| task.clone(), |(_, last)| last);
        agent.tasks.insert(task.launch_id, (last, task));
    }
}

fn screen(cluster: &Cluster, agents: &BTreeMap<AgentId, Agent>, sort: SortBy) -> view::Usage {
    let cell = cluster.cell();
    let mut screen = view::Usage::default();
    for agent in agents.values() {
        let agent_id = agent.row.id.text(cell);
        let (before, node) = agent.node.unwrap_or_default();
        screen.agents.push(view::NodeUsage {
            hostname: agent.row.hostname.clone(),
            error: agent.trouble.clone(),
            ..view::NodeUsage::between(&before, &node, agent_id.clone(), agent.tasks.len())
        });
        let tasks = agent.tasks.values();
        let used = tasks.map(|(before, task)| view::TaskUsage::between(before, task, agent_id.clone(), cell));
        screen.tasks.extend(used);
    }
    screen.tasks.sort_by(|a, b| {
        let by_cpu = b.cpus_used.total_cmp(&a.cpus_used);
        let by_memory = b.memory_used_bytes.cmp(&a.memory_used_bytes);
        match sort {
            SortBy::Cpu => by_cpu.then(by_memory),
            SortBy::Mem => by_memory.then(by_cpu),
        }
    });
    screen
}

/// Prints the current state; `false` if stdout is closed.
fn draw(
    cluster: &Cluster,
    agents: &BTreeMap<AgentId, Agent>,
    args: &TopArgs,
    left_out: usize,
    live: bool,
    out: &Out,
) -> Result<bool, Failure> {
    let screen = screen(cluster, agents, args.sort);
    match out.format() {
        Format::Table => {}
        Format::Jsonl => return out.line(&screen, |_| String::new()),
        Format::Json => return out.document(&screen).map(|()| true),
    }
    let rows = if live {
        rustix::termios::tcgetwinsize(std::io::stdout()).map_or(24, |size| usize::from(size.ws_row).max(5))
    } else {
        screen.agents.len() + TASKS_SHOWN + 5
    };
    let mut page = String::new();
    if live {
        let (count, cell) = (screen.tasks.len(), cluster.cell().0);
        writeln!(page, "proffer top  {cell:04x}  {} agents, {count} tasks  (q quits)\n", agents.len())
            .expect("a String takes it");
    }
    page.push_str(&nodes_text(&screen, out));
    page.push('\n');
    let used = page.lines().count();
    let shown = rows.saturating_sub(used + 3).max(1);
    page.push_str(&tasks_text(&screen, shown, out));
    let hidden = screen.tasks.len().saturating_sub(shown);
    if hidden > 0 {
        writeln!(page, "and {hidden} more").expect("a String takes it");
    }
    if left_out > 0 {
        writeln!(page, "{left_out} more agents are not shown: select one with --agent")
            .expect("a String takes it");
    }
    show(&page, live).map(|()| true)
}

fn share(used: u64, all: u64) -> String {
    if all == 0 { "-".into() } else { format!("{:.0}%", used as f64 * 100.0 / all as f64) }
}

fn nodes_text(screen: &view::Usage, out: &Out) -> String {
    let titles = ["AGENT", "HOST", "CPUS", "MEM", "MEM%", "TASKS", "AGENT-MEM", "NOTE"];
    let row = |node: &view::NodeUsage| {
        let cells = [
            node.agent_id.clone(),
            text::clean(&node.hostname),
            format!("{:.2}/{}", node.cpus_used, node.cpus),
            format!("{}/{}", text::size(node.memory_used_bytes), text::size(node.memory_bytes)),
            share(node.memory_used_bytes, node.memory_bytes),
            node.tasks.to_string(),
            text::size(node.agent_memory_bytes),
            text::or_dash(text::clean(node.error.as_deref().unwrap_or_default())),
        ];
        cells.map(Cell::from).into()
    };
    out.table(&titles, &["AGENT-MEM", "HOST", "MEM", "TASKS"], screen.agents.iter().map(row).collect())
}

fn tasks_text(screen: &view::Usage, shown: usize, out: &Out) -> String {
    let titles = ["TASK", "AGENT", "CPUS", "HELD", "MEM", "HELD", "MEM%", "PEAK", "PIDS"];
    let row = |task: &view::TaskUsage| {
        let cells = [
            text::clean(&format!("{}/{}", task.framework_id, task.task_id)),
            task.agent_id.clone(),
            format!("{:.2}", task.cpus_used),
            format!("{:.2}", task.cpus),
            text::size(task.memory_used_bytes),
            text::size(task.memory_bytes),
            share(task.memory_used_bytes, task.memory_bytes),
            task.memory_peak_bytes.map_or_else(|| "-".into(), text::size),
            task.pids.to_string(),
        ];
        cells.map(Cell::from).into()
    };
    let optional = ["AGENT", "PIDS", "PEAK", "HELD", "HELD", "MEM%"];
    out.table(&titles, &optional, screen.tasks.iter().take(shown).map(row).collect())
}

/// Writes a page; on a terminal it replaces the one before.
fn show(page: &str, live: bool) -> Result<(), Failure> {
    let mut stdout = std::io::stdout().lock();
    let wrote = if live {
        // Cursor to the top left; each line erases the rest of the old one, and the last erases everything below.
        let page = page.replace('\n', "\u{1b}[K\r\n");
        write!(stdout, "\u{1b}[H{page}\u{1b}[J")
    } else {
        stdout.write_all(page.as_bytes())
    };
    match wrote.and_then(|()| stdout.flush()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(Failure::new(Code::Failed, format!("cannot write to stdout: {error}")))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_per_cent() {
        assert_eq!((share(1, 0), share(1, 4)), ("-".into(), "25%".into()));
    }

    #[test]
    fn a_restarted_task_begins_anew() {
        let row = AgentRow {
            id: AgentId(1),
            revocable: Default::default(),
            revocable_used: Default::default(),
            hostname: String::new(),
            address: None,
            state: String::new(),
            connected: true,
            total: Default::default(),
            used: Default::default(),
            offered: Default::default(),
            attributes: BTreeMap::new(),
            isolation: String::new(),
            version: String::new(),
            registered_ms: 0,
            live_tasks: 0,
            features: Default::default(),
            service: "ACTIVE".into(),
            drain: None,
            windows: Vec::new(),
        };
        let agent = Agent { row, node: None, tasks: BTreeMap::new(), measured: 0, trouble: None };
        let mut agents = BTreeMap::from([(AgentId(1), agent)]);
        let told = |launch_id, cpu_usec| Measurement {
            agent: AgentId(1),
            measured: Ok((
                vec![TaskUsage { launch_id, cpu_usec, ..TaskUsage::default() }],
                NodeUsage::default(),
            )),
        };
        take(&mut agents, told(7, 10));
        take(&mut agents, told(7, 30));
        let (before, now) = agents[&AgentId(1)].tasks[&7].clone();
        assert_eq!((before.cpu_usec, now.cpu_usec), (10, 30));
        take(&mut agents, told(8, 5));
        let agent = &agents[&AgentId(1)];
        assert_eq!((agent.tasks.len(), agent.tasks[&8].0.cpu_usec), (1, 5));
    }
}
