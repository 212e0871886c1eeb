//! What services and packages have used in the last hour. The leader measures, and keeps the results in memory.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proffer_marathon::InstanceName;
use proffer_pages::{UsageHistory, UsagePoint};
use proffer_queries::seen::Seen;
use proffer_records::text::now_ms;
use proffer_types::{AgentId, FrameworkId, Sight, TaskState};
use proffer_wire::admin::v1 as pb;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::proxy::MARATHON;
use super::{Connection, Web, api, background, ids};

const PERIOD: Duration = Duration::from_secs(20);
const KEPT_MS: u64 = 60 * 60_000;
/// Agents that one round measures. Each opens a connection for it, which costs the leader a TLS handshake.
const AGENTS_MAX: usize = 256;
const AT_ONCE: usize = 16;
const AGENT_TIMEOUT: Duration = Duration::from_secs(3);

/// The framework, and a service's id or a package's role. Only ids begin with a slash.
type Key = (FrameworkId, String);
/// The running tasks of each service: their agents, their launches, and when they started.
type Running = BTreeMap<Key, Vec<(AgentId, u64, u64)>>;
/// The measurements of tasks, by launch.
type Measured = BTreeMap<u64, pb::TaskUsage>;

/// The measurements. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Recorder(Arc<Mutex<BTreeMap<Key, Series>>>);

#[derive(Default)]
struct Series {
    points: VecDeque<UsagePoint>,
    is_too_wide: bool,
    /// When its page was last shown.
    viewed_ms: u64,
}

impl Recorder {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Series>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The history of a service that `proffer-services` has shown to the reader. `name` is its id, or a package's role.
    pub(super) fn history(&self, registry: &Seen, framework: &str, name: &str) -> UsageHistory {
        let Ok(framework) = ids::framework(registry, framework) else { return UsageHistory::default() };
        self.lock().get_mut(&(framework, name.to_owned())).map_or_else(UsageHistory::default, |series| {
            series.viewed_ms = now_ms();
            UsageHistory { points: series.points.iter().copied().collect(), is_too_wide: series.is_too_wide }
        })
    }

    /// Drops old points, and chooses the agents to measure. If not all services fit, those viewed last come first.
    fn choose(&self, running: &mut Running, now_ms: u64) -> BTreeSet<AgentId> {
        let mut all = self.lock();
        all.retain(|key, series| {
            series.points.retain(|point| now_ms.saturating_sub(point.at_ms) <= KEPT_MS);
            !series.points.is_empty() || running.contains_key(key)
        });
        let mut keys = Vec::from_iter(running.keys().cloned());
        keys.sort_by_cached_key(|key| !all.entry(key.clone()).or_default().viewed_ms);
        let mut agents = BTreeSet::new();
        for key in keys {
            let own = BTreeSet::from_iter(running[&key].iter().map(|(agent, ..)| *agent));
            all.entry(key.clone()).or_default().is_too_wide = own.len() > AGENTS_MAX;
            if agents.len() + own.difference(&agents).count() <= AGENTS_MAX {
                agents.extend(own);
            } else {
                running.remove(&key);
            }
        }
        agents
    }
}

/// Measures while this master is the leader. Ends with the driver.
pub(super) async fn record(web: Web) {
    let (itself, mut before) = (web.master.clone().itself(), Measured::new());
    loop {
        sleep(PERIOD).await;
        if web.master.replica().await.is_none() {
            return;
        }
        let registry = web.master.seen(Sight::master()).await.ok();
        let recorder = web.usage.clone();
        let choose = move || {
            let mut running = registry.as_ref().map(running).unwrap_or_default();
            (recorder.choose(&mut running, now_ms()), running)
        };
        let Ok((agents, running)) = background::run(choose).await else { continue };
        let (answered, now) = measure(&web, &itself, agents).await;
        let (at_ms, mut all) = (now_ms(), web.usage.lock());
        // A sum without some agent would look like a drop in use.
        for (key, tasks) in
            running.iter().filter(|(_, tasks)| tasks.iter().all(|task| answered.contains(&task.0)))
        {
            all.entry(key.clone()).or_default().points.extend(point(tasks, &before, &now, at_ms));
        }
        before = now;
    }
}

fn running(registry: &Seen) -> Running {
    let mut running = Running::new();
    for framework in registry.frameworks().filter(|framework| framework.info.name == MARATHON) {
        for task in
            registry.tasks_of_framework(framework.id).filter(|task| task.status.state == TaskState::Running)
        {
            let service = InstanceName::of(task.task_id.as_str()).map(|name| name.service.to_string());
            let key = (framework.id, service.unwrap_or_else(|| task.role.to_string()));
            running.entry(key).or_default().push((
                task.agent,
                task.launch_id.0,
                task.started_wall_ms.unwrap_or(0),
            ));
        }
    }
    running
}

/// The agents that answered, and what their tasks use.
async fn measure(web: &Web, itself: &Connection, agents: BTreeSet<AgentId>) -> (BTreeSet<AgentId>, Measured) {
    let (mut answered, mut measured, mut calls) = (BTreeSet::new(), Measured::new(), JoinSet::new());
    let mut agents = agents.into_iter();
    loop {
        for agent in agents.by_ref().take(AT_ONCE - calls.len()) {
            let request = api::request(pb::WatchUsageRequest { agent_id: agent.0, interval_ms: 0 }, itself);
            let mut admin = web.admin();
            calls.spawn(timeout(AGENT_TIMEOUT, async move {
                let mut parts = admin.watch_usage(request).await.ok()?.into_inner();
                Some((agent, super::sample(&mut parts).await.ok()??.1))
            }));
        }
        match calls.join_next().await {
            Some(Ok(Ok(Some((agent, tasks))))) => {
                answered.insert(agent);
                measured.extend(tasks.into_iter().map(|task| (task.launch_id, task)));
            }
            Some(_) => {}
            None => return (answered, measured),
        }
    }
}

/// The sum of these tasks. `None` if one has run for long and was not measured before, so that its current use is unknown.
fn point(tasks: &[(AgentId, u64, u64)], before: &Measured, now: &Measured, at_ms: u64) -> Option<UsagePoint> {
    let add = |sum: (u64, u64), used: u64, allocated: u64| {
        (sum.0.saturating_add(used), sum.1.saturating_add(allocated))
    };
    let mut sum = None;
    for (task, started_ms) in
        tasks.iter().filter_map(|(_, launch, started_ms)| Some((now.get(launch)?, started_ms)))
    {
        let age_ms = at_ms.saturating_sub(*started_ms);
        let (usec, over_ms) = match before.get(&task.launch_id) {
            Some(old) => {
                (task.cpu_usec.saturating_sub(old.cpu_usec), task.at_usec.saturating_sub(old.at_usec) / 1_000)
            }
            None if Duration::from_millis(age_ms) <= 2 * PERIOD => (task.cpu_usec, age_ms.max(1_000)),
            None => return None,
        };
        let point = sum.get_or_insert_with(|| UsagePoint { at_ms, ..UsagePoint::default() });
        point.cpus_milli = add(point.cpus_milli, usec / over_ms.max(1), task.cpus_milli);
        point.memory_bytes = add(point.memory_bytes, task.memory_bytes, task.memory_limit_bytes);
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_are_added_up_only_if_each_rate_is_known() {
        let usage = |launch_id, at_usec, cpu_usec| {
            (
                launch_id,
                pb::TaskUsage {
                    launch_id,
                    at_usec,
                    cpu_usec,
                    memory_bytes: 5,
                    cpus_milli: 1_000,
                    ..Default::default()
                },
            )
        };
        let before = Measured::from([usage(1, 0, 9_000_000)]);
        let now = Measured::from([usage(1, 20_000_000, 19_000_000), usage(2, 7, 1_000_000)]);
        let sum =
            |started_ms| point(&[(AgentId(1), 1, 0), (AgentId(1), 2, started_ms)], &before, &now, 100_000);
        assert_eq!(
            sum(90_000),
            Some(UsagePoint { at_ms: 100_000, cpus_milli: (600, 2_000), memory_bytes: (10, 0) })
        );
        assert_eq!(sum(0), None);
    }

    #[test]
    fn viewed_services_are_measured_first() {
        let key = |name: &str| (FrameworkId(1), name.to_owned());
        let on = |name, agents: std::ops::Range<u64>| {
            (key(name), Vec::from_iter(agents.map(|id| (AgentId(id), id, 0))))
        };
        let mut running = Running::from([on("/a", 0..200), on("/b", 200..400), on("/wide", 0..300)]);
        let recorder = Recorder::default();
        recorder.lock().entry(key("/b")).or_default().viewed_ms = 1;
        assert_eq!(recorder.choose(&mut running, 2).len(), 200);
        assert_eq!(Vec::from_iter(running.into_keys()), [key("/b")]);
        assert_eq!(Vec::from_iter(recorder.lock().values().map(|it| it.is_too_wide)), [false, false, true]);
    }
}
