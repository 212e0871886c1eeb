//! Tests on a model of the daemon and the masters.

mod histories;
mod input;
mod outcomes;
mod progress;
mod queue;
mod runs;
mod times;
mod trouble;

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_cluster::testing::{Masters, agent, unreserved};
use proffer_cluster::{AgentId, Cluster, Pools, port_ranges, quantities};
use proffer_types::{CellTag, Reason, Role, Source, Status, TaskState};
use serde_json::{Value, json};

use crate::{
    Definition, Entry, Jobs, Offer, Refusal, Report, Room, Task, TaskName, Tasks, Zones, kills, parse_job,
    place, status, wants, writes,
};

/// A time in 2027, as `MM-DD HH:MM` in UTC.
fn at(time: &str) -> u64 {
    format!("2027-{time}Z").parse::<jiff::Timestamp>().unwrap().as_millisecond() as u64
}

/// A job of one CPU, with the keys of `more`. Its command is `SECONDS [FAILING INDEX]`.
fn job(id: &str, command: &str, more: &Value) -> Value {
    let mut job = json!({"id": id, "run": {"cmd": command, "mem": 32}});
    for (key, value) in more.as_object().into_iter().flatten() {
        match key.as_str() {
            "restart" | "volumes" => job["run"][key] = value.clone(),
            _ => job[key] = value.clone(),
        }
    }
    job
}

fn every(cron: &str, policy: &str) -> Value {
    json!([{"id": "s", "cron": cron, "concurrencyPolicy": policy}])
}

/// A task that the masters have accepted.
struct Started {
    name: TaskName,
    at: u64,
    env: BTreeMap<&'static str, String>,
}

/// A task in the masters, which keep it until its end is acknowledged.
struct Process {
    task: Task,
    resources: Pools,
    seconds_left: u64,
    exit_code: i32,
}

struct World {
    now: u64,
    masters: Masters,
    processes: BTreeMap<TaskName, Process>,
    store: BTreeMap<Arc<str>, BTreeMap<String, Vec<u8>>>,
    started: Vec<Started>,
    finished: Vec<TaskName>,
    /// The daemon's memory.
    jobs: Jobs,
    tasks: Tasks,
    /// The daemon crashes after so many more calls.
    crash_after: Option<u64>,
    /// The agent on which every task fails at once.
    broken: Option<u64>,
    crashes: u64,
    has_0_6_defaults: bool,
    guaranteed_cpus: u64,
}

impl World {
    /// Agents with one CPU each.
    fn new(agents: u64) -> Self {
        let mut masters = Masters::default();
        let total = quantities([1_000, 1 << 30, 0, 0]).with_ports(port_ranges(31000..=31099));
        (1..=agents).for_each(|number| masters.join(agent(number, unreserved(total.clone()))));
        Self {
            now: at("01-01 10:00"),
            masters,
            processes: BTreeMap::new(),
            store: BTreeMap::new(),
            started: Vec::new(),
            finished: Vec::new(),
            jobs: Jobs::new(Zones::bundled()),
            tasks: Tasks::default(),
            crash_after: None,
            broken: None,
            crashes: 0,
            has_0_6_defaults: true,
            guaranteed_cpus: agents,
        }
    }

    fn cluster(&self) -> Cluster {
        let alive = self.processes.values().filter(|it| !it.task.has_ended());
        self.masters.observe(alive.map(|it| (it.task.agent, None, it.resources.clone())))
    }

    fn write(&mut self, id: &str, new: Option<Entry>) {
        let values = self.store.entry(id.into()).or_default();
        for (name, value) in writes(self.jobs.get(id), new.as_ref()) {
            _ = match value {
                Some(value) => values.insert(name, value),
                None => values.remove(&name),
            };
        }
        self.store.retain(|_, values| !values.is_empty());
        self.jobs.set(&id.into(), new.map(Arc::new));
    }

    fn define(&mut self, job: &Value) -> Result<(), Refusal> {
        let parsed = parse_job(job, None, &self.jobs.zones)?;
        let mut definition = Definition::new(parsed.job, Role::new("jobs").unwrap());
        definition.has_0_6_defaults = self.has_0_6_defaults;
        let entry = self.jobs.define(definition, Some(parsed.schedules), self.now)?;
        self.write(job["id"].as_str().unwrap(), Some(entry));
        Ok(())
    }

    fn start(&mut self, id: &str) {
        self.start_with(id, status::Start::default()).unwrap();
    }

    fn start_with(&mut self, id: &str, start: status::Start) -> Result<(), Refusal> {
        let entry = self.jobs.start(self.jobs.get(id).unwrap(), "test".into(), start, self.now)?;
        self.write(id, Some(entry));
        Ok(())
    }

    /// Defines a job with labels such as `ARRAY=3 RETRIES=1`, and starts it.
    fn submit(&mut self, id: &str, command: &str, labels: &str) {
        let pairs = labels.split(' ').filter_map(|it| it.split_once('='));
        let labels = Value::from_iter(pairs.map(|(key, value)| (format!("PROFFER_{key}"), value)));
        self.define(&job(id, command, &json!({"labels": labels}))).unwrap();
        self.start(id);
    }

    fn fail_over(&mut self) {
        (self.jobs, self.tasks) = (Jobs::new(Zones::bundled()), Tasks::default());
        for (id, values) in &self.store {
            self.jobs.set(id, Some(Arc::new(Entry::load(values, &self.jobs.zones).unwrap())));
        }
        self.crashes += 1;
    }

    fn end(&mut self, name: &TaskName, state: TaskState) -> &mut Status {
        let status = &mut self.processes.get_mut(name).unwrap().task.status;
        *status = Status { wall_ms: self.now, ..Status::new(state, Reason::None, Source::Agent) };
        status
    }

    /// Cuts a machine's power, or boots it again.
    fn power(&mut self, number: u64, is_on: bool) {
        self.masters.agent(AgentId(number)).unreachable = !is_on;
        for name in self.alive() {
            let process = self.processes.get_mut(&name).unwrap();
            if process.task.agent.0 != number {
                continue;
            }
            process.seconds_left = u64::MAX;
            match is_on {
                true => self.end(&name, TaskState::Failed).reason = Reason::HostRebooted,
                false => _ = self.end(&name, TaskState::Unreachable),
            }
        }
    }

    fn alive(&self) -> Vec<TaskName> {
        self.processes.iter().filter(|(_, it)| !it.task.has_ended()).map(|(name, _)| name.clone()).collect()
    }

    /// A second passes for the tasks.
    fn tick(&mut self) {
        self.now += 1_000;
        self.processes.values_mut().for_each(|it| it.seconds_left = it.seconds_left.saturating_sub(1));
    }

    /// The masters report starts and ends.
    fn observe(&mut self) {
        for name in self.alive() {
            let Process { task, seconds_left, exit_code, .. } = self.processes.get_mut(&name).unwrap();
            if task.status.state == TaskState::Staging {
                (task.status.state, task.status.wall_ms) = (TaskState::Running, self.now);
            }
            if let (0, code) = (*seconds_left, *exit_code) {
                self.finished.extend((code == 0).then(|| name.clone()));
                let state = if code == 0 { TaskState::Finished } else { TaskState::Failed };
                self.end(&name, state).exit_code = Some(code);
            }
        }
        self.processes.iter().for_each(|(name, it)| self.tasks.update(name.clone(), it.task.clone()));
    }

    /// `None` if the daemon crashes after this call.
    fn called(&mut self) -> Option<()> {
        self.crash_after = self.crash_after.and_then(|calls| calls.checked_sub(1));
        (self.crash_after != Some(0)).then_some(())
    }

    /// One turn of the daemon. Returns whether it has made a call.
    fn turn(&mut self) -> Option<bool> {
        self.observe();
        self.tasks.give_up(&self.jobs, self.now);
        let mut draft = self.jobs.clone();
        let changed = draft.advance(&self.tasks, self.now, |_| Room::Ample);
        for id in &changed {
            self.write(id, draft.get(id).cloned());
            self.called()?;
        }
        self.tasks.settle(&self.jobs);
        let settled = self
            .processes
            .iter()
            .filter(|(name, it)| it.task.has_ended() && !self.tasks.by_name.contains_key(*name))
            .map(|(name, _)| name);
        for name in Vec::from_iter(settled.cloned()) {
            self.processes.remove(&name);
            self.called()?;
        }
        let kills = kills(&self.jobs, &self.tasks);
        for name in &kills {
            let cluster = self.cluster();
            match &mut self.processes.get_mut(name).unwrap().task {
                task if cluster.agent(task.agent).is_some_and(|it| it.unreachable) => task.is_killed = true,
                _ => _ = self.end(name, TaskState::Killed),
            }
            self.called()?;
            self.tasks.killed(name);
        }
        Some(self.launch()? || !changed.is_empty() || !kills.is_empty())
    }

    fn launch(&mut self) -> Option<bool> {
        let (cluster, wants) = (self.cluster(), wants(&self.jobs, &self.tasks, &self.cluster(), self.now));
        let role = Role::new("jobs").unwrap();
        let offers = cluster.agents().filter(|it| !it.unreachable).map(|it| Offer {
            agent: it.id,
            role: role.clone(),
            free: it.free.clone(),
            tag: None,
            volumes: Default::default(),
        });
        let offers = Vec::from_iter(offers);
        let launches = place(&wants, &offers, &cluster);
        for accept in launches.chunk_by(|one, next| one.want == next.want) {
            let spec = serde_json::to_value(&wants[accept[0].want].definition.job).unwrap();
            let words = spec["run"]["cmd"].as_str().unwrap().split(' ').map(|word| word.parse().unwrap());
            let words: Vec<u32> = words.collect();
            for launch in accept {
                let (name, agent) = (launch.name.clone(), offers[launch.offer].agent);
                assert!(self.started.iter().all(|it| it.name != name), "{name} starts twice");
                assert!(self.jobs.run_of(&name).unwrap().held_by.is_none(), "{name} is held");
                let process = Process {
                    task: Task::staged(agent, cluster.host(agent).into()),
                    resources: launch.resources.clone(),
                    seconds_left: if self.broken == Some(agent.0) { 0 } else { words[0].into() },
                    exit_code: (words.get(1) == Some(&name.index) || self.broken == Some(agent.0)).into(),
                };
                self.processes.insert(name.clone(), process);
                self.started.push(Started { name, at: self.now, env: launch.env.iter().cloned().collect() });
            }
            self.called()?;
        }
        Some(!launches.is_empty())
    }

    /// Turns until nothing is left to do at this time.
    fn settle(&mut self) {
        for _ in 0..1_000 {
            match self.turn() {
                None => self.fail_over(),
                Some(true) => {}
                Some(false) => return,
            }
        }
        panic!("the daemon never rests");
    }

    fn run_for(&mut self, seconds: u64) {
        self.settle();
        for _ in 0..seconds {
            self.tick();
            self.settle();
        }
    }

    fn report<T>(&self, id: &str, read: impl FnOnce(&Report<'_>, &Entry) -> T) -> T {
        let (jobs, tasks, cluster) = (&self.jobs, &self.tasks, &self.cluster());
        let report = Report { jobs, tasks, cluster, cell: CellTag::default(), framework: "f", now: self.now };
        read(&report, jobs.get(id).unwrap())
    }

    fn runs(&self, id: &str) -> status::Runs {
        self.report(id, |report, entry| report.runs(entry))
    }

    /// When each task started, in seconds since the world began.
    fn starts(&self) -> Vec<u64> {
        self.started.iter().map(|it| (it.at - at("01-01 10:00")) / 1_000).collect()
    }
}
