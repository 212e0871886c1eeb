//! The metrics that monitoring for Mesos reads.

use std::collections::BTreeMap;
use std::fs;

use proffer_queries::rows;
use proffer_types::resources::ScalarKind;
use proffer_types::{Agent, FrameworkState};

use super::snapshot::{Snapshot, now};
use super::tasks::state_counts;
use crate::convert::resources::scalar_to_mesos;

/// All metrics by name. A follower has no snapshot, and reports only itself.
pub(super) fn metrics(snapshot: Option<&Snapshot>, started: f64) -> BTreeMap<String, f64> {
    let mut all = system();
    let mut master = |name: &str, value: f64| all.insert(format!("master/{name}"), value);
    master("elected", u8::from(snapshot.is_some()).into());
    master("uptime_secs", now() - started);
    let Some(snapshot) = snapshot else { return all };
    let (view, registry) = (&snapshot.view, &snapshot.view.registry);

    let (total, used, _) = rows::sums(registry, &[]);
    for kind in ScalarKind::ALL {
        let [total, used] =
            [&total, &used].map(|sum| scalar_to_mesos(kind.name(), sum.scalars[kind as usize]));
        master(&format!("{}_total", kind.name()), total);
        master(&format!("{}_used", kind.name()), used);
        // In spite of its name, a fraction.
        master(&format!("{}_percent", kind.name()), if total > 0.0 { used / total } else { 0.0 });
    }

    let agents = |keep: &dyn Fn(&Agent) -> bool| snapshot.agents().filter(|agent| keep(agent)).count() as f64;
    let (reachable, active) = (agents(&|_| true), agents(&|agent| snapshot.is_active(agent)));
    let connected = agents(&|agent| view.connected.contains(&agent.id));
    master("slaves_active", active);
    master("slaves_inactive", reachable - active);
    master("slaves_connected", connected);
    master("slaves_disconnected", reachable - connected);
    master("slaves_unreachable", registry.agents_len() as f64 - reachable);

    let connected =
        snapshot.frameworks(false).filter(|one| one.state == FrameworkState::Connected).count() as f64;
    let disconnected = snapshot.frameworks(false).count() as f64 - connected;
    master("frameworks_active", connected);
    master("frameworks_connected", connected);
    master("frameworks_inactive", disconnected);
    master("frameworks_disconnected", disconnected);
    master("outstanding_offers", view.offers().count() as f64);

    for (state, count) in state_counts(snapshot.tasks(None)) {
        master(&state.to_ascii_lowercase().replacen("task_", "tasks_", 1), count as f64);
    }
    all
}

fn system() -> BTreeMap<String, f64> {
    let [load, memory] =
        ["/proc/loadavg", "/proc/meminfo"].map(|path| fs::read_to_string(path).unwrap_or_default());
    let word = |text: &str, at| text.split_whitespace().nth(at)?.parse::<f64>().ok();
    let bytes = |name| word(memory.split_once(name)?.1, 0).map(|kib| kib * 1024.0);
    let all = [
        ("cpus_total", std::thread::available_parallelism().ok().map(|cpus| cpus.get() as f64)),
        ("load_1min", word(&load, 0)),
        ("load_5min", word(&load, 1)),
        ("load_15min", word(&load, 2)),
        ("mem_total_bytes", bytes("MemTotal:")),
        ("mem_free_bytes", bytes("MemFree:")),
    ];
    all.into_iter().filter_map(|(name, value)| Some((format!("system/{name}"), value?))).collect()
}
