//! Metrics of the cluster's state, summed up when they are asked for.

use std::collections::BTreeMap;

use proffer_support::telemetry::metrics::Catalogue;
use proffer_types::resources::ScalarKind;
use proffer_types::states::{FrameworkPhase, Reachability};
use proffer_types::{AgentId, AgentService, TaskState};

use crate::driver::{Figures, View};
use crate::meter::Meter;
use crate::rows::{self, Totals};
use crate::seen::Seen;

/// What a master knows at one moment.
#[derive(Debug)]
pub(super) struct Snapshot {
    pub(super) figures: Figures,
    pub(super) registry: Seen,
    /// What only the leader knows.
    pub(super) view: Option<View>,
}

/// The kinds of amounts that all nodes have: what they are called, and what one is counted in.
const KINDS: [(ScalarKind, &str, &str, f64); 4] = [
    (ScalarKind::Cpus, "cpus", "CPUs", 1_000.0),
    (ScalarKind::Memory, "memory_bytes", "Memory", 1.0),
    (ScalarKind::Disk, "disk_bytes", "Disk space", 1.0),
    (ScalarKind::Gpus, "gpus", "GPUs", 1_000.0),
];
/// Other kinds are counted in thousandths.
const CUSTOM: f64 = 1_000.0;

/// All of them. They are there whatever the snapshot holds, some of them without a value.
pub(super) fn catalogue(snapshot: &Snapshot, meter: &Meter) -> Catalogue {
    let mut list = Catalogue::default();
    raft(&mut list, &snapshot.figures);
    counts(&mut list, snapshot);
    pool(&mut list, snapshot, meter);
    super::roles::add(&mut list, snapshot.view.as_ref());
    offers(&mut list, &snapshot.figures, meter);
    nodes(&mut list, snapshot, meter);
    list
}

fn raft(list: &mut Catalogue, figures: &Figures) {
    let leader = list.gauges("proffer_raft_leader", &[], "1 if this master is the leader, else 0");
    let term = list.gauges("proffer_raft_term", &[], "Raft term of the leader known to this master");
    let commit =
        list.gauges("proffer_raft_commit_index", &[], "Index of the last log entry known to be committed");
    let applied =
        list.gauges("proffer_raft_applied_index", &[], "Index of the last log entry applied by this master");
    let queues = list.gauges(
        "proffer_queue_length",
        &["queue"],
        "Length of this master's queues: `calls` and `notices` for its main thread, `proposals` for their commit, and messages for slow readers (`framework_streams`, `agent_streams`)",
    );
    leader.set(&[], f64::from(u8::from(figures.allocator.is_some())));
    if let Some(raft) = &figures.raft {
        term.set(&[], raft.role.term as f64);
        commit.set(&[], raft.commit as f64);
        applied.set(&[], raft.applied as f64);
    }
    for (queue, length) in &figures.queues {
        queues.set(&[queue], *length as f64);
    }
}

fn counts(list: &mut Catalogue, Snapshot { registry, view, .. }: &Snapshot) {
    let tasks = list.gauges(
        "proffer_tasks",
        &["state"],
        "Tasks that are not terminal, or whose terminal status is not yet acknowledged",
    );
    let frameworks = list.gauges("proffer_frameworks", &["state"], "Frameworks by state");
    let agents = list.gauges("proffer_agents", &["state"], "Agents by state");
    let connected =
        list.gauges("proffer_agents_connected", &[], "Agents with an open session; 0 on a follower");
    let mut by_state: BTreeMap<&str, u64> = TaskState::ALL.iter().map(|state| (state.name(), 0)).collect();
    registry.tasks().for_each(|task| *by_state.entry(task.status.state.name()).or_default() += 1);
    by_state.iter().for_each(|(state, count)| tasks.set(&[state], *count as f64));
    let mut by_state: BTreeMap<&str, u64> =
        FrameworkPhase::ALL.iter().map(|state| (state.name(), 0)).collect();
    for framework in registry.frameworks() {
        *by_state.entry(rows::framework_state(framework).name()).or_default() += 1;
    }
    by_state.iter().for_each(|(state, count)| frameworks.set(&[state], *count as f64));
    let reachable = registry.agents().filter(|agent| agent.is_reachable()).count();
    agents.set(&[Reachability::Reachable.name()], reachable as f64);
    agents.set(&[Reachability::Unreachable.name()], (registry.agents_len() - reachable) as f64);
    let service = list.gauges(
        "proffer_agents_by_service",
        &["service"],
        "Agents by maintenance state: only ACTIVE ones get new tasks",
    );
    let out = rows::agents_out(registry);
    let active = registry.agents_len() as u32 - out.iter().sum::<u32>();
    for (name, count) in AgentService::NAMES.into_iter().zip([active].into_iter().chain(out)) {
        service.set(&[name], f64::from(count));
    }
    connected.set(&[], view.as_ref().map_or(0, |view| view.connected.len()) as f64);
}

/// What the reachable agents have, and who holds it.
fn pool(list: &mut Catalogue, Snapshot { registry, view, .. }: &Snapshot, meter: &Meter) {
    let offers = view.as_ref().map(View::all_offers).unwrap_or_default();
    let (total, used, offered) = rows::sums(registry, offers);
    let mut parts: BTreeMap<(&str, String), Totals> = BTreeMap::new();
    let reachable = |agent: AgentId| registry.agent(agent).is_some_and(|agent| agent.is_reachable());
    for launch in registry.launches().filter(|launch| !launch.is_terminal() && reachable(launch.agent)) {
        parts.entry(("used", meter.role(&launch.role))).or_default().add(&launch.resources);
    }
    for live in view.iter().flat_map(View::offers) {
        parts.entry(("offered", meter.role(&live.offer.role))).or_default().add(&live.offer.resources);
    }
    // A follower does not know what is offered, and so not what is free.
    if view.is_some() {
        parts.insert(("free", String::new()), total.clone().less(&used).less(&offered));
    }
    for (kind, unit, what, scale) in KINDS {
        let capacity = list.gauges(
            &format!("proffer_pool_capacity_{unit}"),
            &[],
            &format!("{what} of all reachable agents"),
        );
        let held = list.gauges(
            &format!("proffer_pool_{unit}"),
            &["state", "role"],
            &format!("{what} of all reachable agents: `used`, `offered` or `free`; only the leader knows the last two"),
        );
        capacity.set(&[], total.scalars[kind as usize] as f64 / scale);
        for ((state, role), part) in &parts {
            held.set(&[state, role], part.scalars[kind as usize] as f64 / scale);
        }
    }
    let capacity = list.gauges(
        "proffer_pool_capacity_custom",
        &["kind"],
        "Custom resources of all reachable agents, by kind",
    );
    let held = list.gauges(
        "proffer_pool_custom",
        &["kind", "state", "role"],
        "Custom resources of all reachable agents, by kind: `used`, `offered` or `free`",
    );
    total.custom.iter().for_each(|(kind, amount)| capacity.set(&[kind], *amount as f64 / CUSTOM));
    for ((state, role), part) in &parts {
        part.custom.iter().for_each(|(kind, amount)| held.set(&[kind, state, role], *amount as f64 / CUSTOM));
    }
}

fn offers(list: &mut Catalogue, figures: &Figures, meter: &Meter) {
    let wait = list.gauges(
        "proffer_offer_wait_seconds",
        &["role"],
        "Longest current wait for an offer, excluding frameworks that hold an offer or have declined what is available",
    );
    let mut longest: BTreeMap<String, f64> = BTreeMap::new();
    for (role, waited) in &figures.waits {
        let role = longest.entry(meter.role(role)).or_default();
        *role = role.max(waited.as_secs_f64());
    }
    longest.iter().for_each(|(role, seconds)| wait.set(&[role], *seconds));
    let counts = figures.allocator.unwrap_or_default();
    for (name, help, count) in [
        ("grants", "Grants made by the allocator; each becomes an offer", counts.grants),
        ("visits", "Agents examined by the allocator", counts.visits),
        (
            "unwanted_visits",
            "Agents examined by the allocator whose free resources no framework wanted",
            counts.visits_unwanted,
        ),
        ("refusals", "Offers that were declined or expired", counts.refusals),
    ] {
        list.counters(&format!("proffer_allocator_{name}"), &[], help).add(&[], count as f64);
    }
    for (name, help, value) in [
        ("clients", "Framework and role pairs that want offers", counts.clients_active),
        ("open_agents", "Agents with enough free resources for an offer", counts.agents_open),
        ("waiting_agents", "Agents queued for the allocator", counts.agents_dirty),
    ] {
        list.gauges(&format!("proffer_allocator_{name}"), &[], help).set(&[], value as f64);
    }
}

/// What agents told of themselves. Only the leader hears them.
fn nodes(list: &mut Catalogue, Snapshot { registry, view, .. }: &Snapshot, meter: &Meter) {
    const AGENT: &[&str] = &["agent", "hostname"];
    let reachable =
        list.gauges("proffer_node_reachable", AGENT, "1 if the leader can reach the agent, else 0");
    let starts = list.gauges("proffer_node_can_start_tasks", AGENT, "1 if the agent can start tasks, else 0");
    let tasks = list.gauges(
        "proffer_node_tasks",
        &["agent", "hostname", "phase"],
        "Tasks and executors that the agent holds, by phase",
    );
    let unconfirmed = list.gauges(
        "proffer_node_unconfirmed_statuses",
        AGENT,
        "Statuses of tasks that no master has confirmed to the agent",
    );
    let tasks_memory = list.gauges("proffer_node_tasks_memory_bytes", AGENT, "Memory used by all tasks");
    let tasks_cpu = list.counters(
        "proffer_node_tasks_cpu_seconds",
        AGENT,
        "CPU time used by all tasks since the agent started",
    );
    let cpus = list.gauges("proffer_node_cpus", AGENT, "CPUs of the node");
    let cpu = list.counters("proffer_node_cpu_seconds", AGENT, "CPU time used on the node");
    let memory = list.gauges("proffer_node_memory_bytes", AGENT, "Memory of the node");
    let available = list.gauges("proffer_node_memory_available_bytes", AGENT, "Available memory on the node");
    let own_memory =
        list.gauges("proffer_node_agent_memory_bytes", AGENT, "Memory used by the agent process");
    let own_cpu =
        list.counters("proffer_node_agent_cpu_seconds", AGENT, "CPU time used by the agent process");
    const STATE: &[&str] = &["agent", "hostname", "state"];
    let revocable_cpus = list.gauges(
        "proffer_node_revocable_cpus",
        STATE,
        "Revocable CPUs of an agent that oversubscribes: `estimated` or `used`",
    );
    let revocable_memory = list.gauges(
        "proffer_node_revocable_memory_bytes",
        STATE,
        "Revocable memory of an agent that oversubscribes: `estimated` or `used`",
    );
    let evictions = list.counters(
        "proffer_node_evictions",
        AGENT,
        "Revocable tasks and executors that the agent has evicted",
    );
    let Some(view) = view else {
        // Its knowledge ends with the leadership.
        meter.nodes(|_| false);
        return;
    };
    let cell = registry.cluster().unwrap_or_default().tag();
    let told = meter.nodes(|agent| view.connected.contains(&agent));
    for agent in registry.agents() {
        let id = agent.id.text(cell);
        let labels = [id.as_str(), agent.info.hostname.as_str()];
        reachable.set(&labels, f64::from(u8::from(agent.is_reachable())));
        let Some(figures) = told.get(&agent.id) else { continue };
        let node = figures.node.unwrap_or_default();
        let seconds = |usec: u64| usec as f64 / 1e6;
        starts.set(&labels, f64::from(u8::from(!figures.impaired)));
        for (phase, count) in &figures.launches {
            tasks.set(&[labels[0], labels[1], phase], *count as f64);
        }
        if agent.info.features.contains(proffer_types::features::REVOCABLE) {
            let estimated = view.revocable.get(&agent.id).cloned().unwrap_or_default();
            for (state, amount) in [("estimated", estimated), ("used", registry.revocable_used(agent))] {
                revocable_cpus.set(&[labels[0], labels[1], state], amount.cpus_milli() as f64 / 1e3);
                revocable_memory.set(&[labels[0], labels[1], state], amount.memory_bytes() as f64);
            }
            evictions.add(&labels, figures.evictions.values().map(|count| *count as f64).sum());
        }
        unconfirmed.set(&labels, figures.unconfirmed as f64);
        tasks_memory.set(&labels, figures.tasks_memory_bytes as f64);
        tasks_cpu.add(&labels, seconds(figures.tasks_cpu_usec));
        cpus.set(&labels, f64::from(node.cpus));
        cpu.add(&labels, seconds(node.cpu_usec));
        memory.set(&labels, node.memory_bytes as f64);
        available.set(&labels, node.memory_available_bytes as f64);
        own_memory.set(&labels, node.agent_memory_bytes as f64);
        own_cpu.add(&labels, seconds(figures.agent_cpu_usec));
    }
}

#[cfg(test)]
mod tests {
    use proffer_types::Sight;

    use super::*;

    /// The rows of the manual below a heading.
    fn manual(heading: &str) -> Vec<String> {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/metrics.md");
        let page = std::fs::read_to_string(path).expect("the manual");
        let section = page.split(&format!("\n## {heading}\n")).nth(1).expect("the section");
        let section = section.split("\n## ").next().unwrap_or_default();
        section.lines().filter(|line| line.starts_with("| `proffer_")).map(str::to_owned).collect()
    }

    #[test]
    fn the_manual_lists_every_metric() {
        let meter = Meter::default();
        let mut served = meter.catalogue().rows().to_vec();
        let registry = Seen::new(Default::default(), Sight::master());
        let nothing = Snapshot { figures: Figures::default(), registry, view: None };
        served.extend_from_slice(catalogue(&nothing, &meter).rows());
        served.sort();
        assert_eq!(manual("Masters"), served, "docs/metrics.md should say:\n{}\n", served.join("\n"));
    }
}
