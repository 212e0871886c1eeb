//! The trace on the real allocator and job policy. Calls between them take no time, and the log, the agents and preemption are left out.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_allocator::{Allocator, Event, Grant, Occupant, Policy};
use proffer_cluster::{Agent, Cluster, pools, quantities, testing};
use proffer_jobs::{
    Definition, Jobs, Offer, Room, Task, TaskName, Tasks, Zones, kills, parse_job, place, requests, wants,
};
use proffer_simulate::Rng;
use proffer_types::quota::Quota;
use proffer_types::{AgentId, FrameworkId, Reason, Resources, Role, TaskState};
use serde_json::json;

use crate::{AGENT_CPUS, Job};

const FRAMEWORK: FrameworkId = FrameworkId(1);
/// With the percentage of the CPUs that each is guaranteed.
const TEAMS: [(&str, u64); 3] = [("ads", 40), ("ml", 30), ("eng", 10)];
/// The time between two faults of machines.
const FAULT_MS: u64 = 3_600_000;
/// Holds expire and tasks are given up without any other event.
const TICK_MS: u64 = 60_000;
/// A run has stalled if it is active after the cluster has been empty for this long.
const STALL_MS: u64 = 3_600_000;

/// Selects the second trace.
#[derive(Clone, Copy)]
pub(crate) struct Faults {
    pub(crate) seed: u64,
    pub(crate) has_0_6_defaults: bool,
}

#[derive(Default)]
pub(crate) struct Played {
    /// The first start of each job.
    pub(crate) starts: Vec<u64>,
    /// Up to the last arrival, including attempts that were lost.
    pub(crate) busy_cpu_ms: u64,
    pub(crate) faults: u64,
    pub(crate) stalled: usize,
    pub(crate) failed: u64,
}

struct Process {
    name: TaskName,
    grant: Grant,
    launched_ms: u64,
    ends_ms: u64,
    limit_ms: u64,
}

struct World<'a> {
    trace: &'a [Job],
    faults: Option<Faults>,
    roles: Vec<Role>,
    allocator: Allocator,
    cluster: Cluster,
    jobs: Jobs,
    tasks: Tasks,
    running: BTreeMap<AgentId, Vec<Process>>,
    played: Played,
    now_ms: u64,
}

pub(crate) fn play(trace: &[Job], agents: u64, faults: Option<Faults>) -> Played {
    let teams = if faults.is_some() { &TEAMS[..] } else { &[("jobs", 0)] };
    let mut world = World {
        trace,
        faults,
        roles: teams.iter().map(|(name, _)| Role::new(name).expect("valid")).collect(),
        allocator: Allocator::new(Policy::default()),
        cluster: Cluster::default(),
        jobs: Jobs::new(Zones::none()),
        tasks: Tasks::default(),
        running: BTreeMap::new(),
        played: Played { starts: vec![u64::MAX; trace.len()], ..Played::default() },
        now_ms: 0,
    };
    (0..agents).for_each(|_| world.add_machine());
    world.tell(&Event::FrameworkAdded {
        framework: FRAMEWORK,
        roles: world.roles.clone(),
        suppressed: Vec::new(),
    });
    let quotas = teams.iter().filter(|(_, percent)| *percent > 0).map(|(_, percent)| Quota {
        guarantee: quantities([agents * AGENT_CPUS * percent * 10, 0, 0, 0]),
        ..Quota::default()
    });
    world.tell(&Event::QuotasSet(world.roles.iter().cloned().zip(quotas).collect()));

    let (mut arrivals, mut random) = (trace.iter().enumerate().peekable(), faults.map(|it| Rng(!it.seed)));
    let mut last_work_ms = 0;
    loop {
        let ends = world.running.values().flatten().map(|it| it.ends_ms);
        let work_ms = ends.chain(arrivals.peek().map(|(_, job)| job.arrival * 1_000)).min();
        last_work_ms = work_ms.unwrap_or(last_work_ms);
        let tick_ms =
            faults.map(|_| (world.now_ms / TICK_MS + 1) * TICK_MS).filter(|it| *it < last_work_ms + STALL_MS);
        let Some(next_ms) = work_ms.into_iter().chain(tick_ms).min() else { break };
        if arrivals.peek().is_some() {
            let busy: u64 =
                world.running.values().flatten().map(|it| it.grant.resources.cpus_milli() / 1_000).sum();
            world.played.busy_cpu_ms += busy * (next_ms - world.now_ms);
        }
        world.now_ms = next_ms;
        if let Some(random) =
            random.as_mut().filter(|_| next_ms.is_multiple_of(FAULT_MS) && arrivals.peek().is_some())
        {
            world.fail_machine(random);
        }
        while world.finish() {}
        while let Some((number, job)) = arrivals.next_if(|(_, job)| job.arrival * 1_000 <= next_ms) {
            world.submit(number, job);
        }
        while world.launch() {}
    }
    assert!(!world.played.starts.contains(&u64::MAX), "jobs wait on an empty cluster");
    Played { stalled: world.jobs.entries.len(), ..world.played }
}

impl World<'_> {
    fn tell(&mut self, event: &Event) {
        self.allocator.apply(self.now_ms, event).expect("a consistent event");
    }

    fn add_machine(&mut self) {
        let total =
            Resources::parse(&format!("cpus:{AGENT_CPUS};mem:64GiB;ports:[31000-31999]")).expect("valid");
        let number = self.cluster.agents.len() as u64 + 1;
        self.cluster.set_agent(testing::agent(number, pools(&total)));
        self.tell(&Event::AgentAdded { agent: AgentId(number), total });
    }

    /// A machine reboots, or never returns and is replaced by a new one.
    fn fail_machine(&mut self, random: &mut Rng) {
        let alive = Vec::from_iter(self.cluster.agents().filter(|it| !it.unreachable));
        let (agent, reboots) = (random.one_of(&alive).clone(), random.percent(50));
        for process in self.running.remove(&agent.id).unwrap_or_default() {
            let mut task = Task::staged(agent.id, String::new());
            (task.status.state, task.status.wall_ms) = (TaskState::Unreachable, self.now_ms);
            if reboots {
                (task.status.state, task.status.reason) = (TaskState::Failed, Reason::HostRebooted);
                self.tell(&Event::Returned(process.grant));
            }
            self.tasks.update(process.name, task);
        }
        if !reboots {
            self.tell(&Event::AgentLost { agent: agent.id });
            self.cluster.set_agent(Agent { unreachable: true, ..agent });
            self.add_machine();
        }
        self.played.faults += 1;
    }

    fn submit(&mut self, number: usize, job: &Job) {
        let labels = match self.faults {
            None => json!({"PROFFER_TIMEOUT": format!("{}s", job.limit)}),
            Some(_) if number.is_multiple_of(2) => json!({"PROFFER_RETRIES": "1"}),
            Some(_) => json!({}),
        };
        let mut value =
            json!({"id": format!("{number:07}"), "labels": labels, "run": {"cmd": "work", "cpus": job.cpus}});
        if job.members > 1 {
            value["labels"]["PROFFER_GANG"] = job.members.to_string().into();
        }
        let role = self.roles[number % self.roles.len()].clone();
        let mut definition =
            Definition::new(parse_job(&value, None, &self.jobs.zones).expect("valid").job, role);
        definition.has_0_6_defaults = self.faults.is_none_or(|it| it.has_0_6_defaults);
        let entry = self
            .jobs
            .define(definition, None, self.now_ms)
            .and_then(|it| self.jobs.start(&it, String::new(), Default::default(), self.now_ms))
            .expect("within the limits");
        self.jobs.set(&entry.id().into(), Some(Arc::new(entry)));
    }

    /// Returns whether an active run has changed, which may have tasks to kill.
    fn finish(&mut self) -> bool {
        let killed = kills(&self.jobs, &self.tasks);
        killed.iter().for_each(|name| self.tasks.killed(name));
        let has_ended = |it: &mut Process| it.ends_ms <= self.now_ms || killed.contains(&it.name);
        for process in Vec::from_iter(self.running.values_mut().flat_map(|all| all.extract_if(.., has_ended)))
        {
            let state = if process.ends_ms <= self.now_ms { TaskState::Finished } else { TaskState::Killed };
            self.tasks.end(&process.name, state, String::new(), self.now_ms);
            self.tell(&Event::Returned(process.grant));
        }
        self.tasks.give_up(&self.jobs, self.now_ms);
        let changed = self.jobs.advance(&self.tasks, self.now_ms, |_| Room::Ample);
        for id in &changed {
            if let Some(entry) = self.jobs.get(id).filter(|it| it.active.is_empty()) {
                self.played.failed += entry.record.failures.count;
                self.jobs.set(id, None);
            }
        }
        self.tasks.settle(&self.jobs);
        changed.iter().any(|id| self.jobs.get(id).is_some())
    }

    /// Returns whether there were offers.
    fn launch(&mut self) -> bool {
        let wants = wants(&self.jobs, &self.tasks, &self.cluster, self.now_ms);
        let requests = requests(&wants, &self.cluster);
        for role in self.roles.clone() {
            let entries = requests.queue(&role);
            self.tell(&Event::QueueStated { framework: FRAMEWORK, role, entries, is_trusted: true });
        }
        let occupants = |agent| {
            self.running
                .get(&agent)
                .into_iter()
                .flatten()
                .map(|it| Occupant {
                    role: &it.grant.role,
                    resources: &it.grant.resources,
                    launched_ms: it.launched_ms,
                    ends_ms: it.limit_ms,
                })
                .collect()
        };
        let grants = self.allocator.next_with_holds(self.now_ms, self.now_ms, usize::MAX, &occupants);
        let offer = |it: &Grant| Offer {
            agent: it.agent,
            role: it.role.clone(),
            free: pools(&it.resources),
            tag: it.allotment.as_ref().map(|it| it.tag),
            volumes: BTreeMap::new(),
        };
        let launches = place(&wants, &Vec::from_iter(grants.iter().map(offer)), &self.cluster);
        assert!(launches.len() >= grants.len(), "an offer is unused");
        grants.iter().for_each(|grant| self.tell(&Event::Returned(grant.clone())));
        for launch in launches {
            let (number, offer): (usize, _) =
                (launch.name.job.parse().expect("a number"), &grants[launch.offer]);
            let grant = Grant {
                resources: launch.resources[&Role::star()].clone().into(),
                allotment: None,
                ..offer.clone()
            };
            self.tell(&Event::Used(grant.clone()));
            self.tasks.update(launch.name.clone(), Task::staged(grant.agent, String::new()));
            self.played.starts[number] = self.played.starts[number].min(self.now_ms / 1_000);
            let (ends_ms, limit_ms) = (
                self.now_ms + self.trace[number].length * 1_000,
                offer.allotment.as_ref().map_or(u64::MAX, |it| it.ends_ms),
            );
            self.running.entry(grant.agent).or_default().push(Process {
                name: launch.name,
                grant,
                launched_ms: self.now_ms,
                ends_ms,
                limit_ms,
            });
        }
        !grants.is_empty()
    }
}
