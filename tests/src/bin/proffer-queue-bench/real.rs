//! The trace on the real allocator and job policy. Calls between them take no time, and the log and the agents are left out.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_allocator::{Allocator, Event, Grant, Occupant, Policy};
use proffer_cluster::{Cluster, pools, testing};
use proffer_jobs::{
    Definition, Jobs, Offer, Room, Task, TaskName, Tasks, Zones, parse_job, place, requests, wants,
};
use proffer_types::{AgentId, FrameworkId, Resources, Role, TaskState};
use serde_json::json;

use crate::{AGENT_CPUS, Job};

const FRAMEWORK: FrameworkId = FrameworkId(1);

struct Process {
    name: TaskName,
    grant: Grant,
    ends_ms: u64,
    limit_ms: u64,
}

struct World<'a> {
    trace: &'a [Job],
    role: Role,
    allocator: Allocator,
    cluster: Cluster,
    jobs: Jobs,
    tasks: Tasks,
    running: BTreeMap<AgentId, Vec<Process>>,
    starts: Vec<u64>,
    now_ms: u64,
}

/// The start of each job.
pub(crate) fn play(trace: &[Job], agents: u64) -> Vec<u64> {
    let total = Resources::parse(&format!("cpus:{AGENT_CPUS};mem:64GiB;ports:[31000-31999]")).expect("valid");
    let mut world = World {
        trace,
        role: Role::new("jobs").expect("valid"),
        allocator: Allocator::new(Policy::default()),
        cluster: Cluster::new((1..=agents).map(|n| testing::agent(n, pools(&total))), Vec::new()),
        jobs: Jobs::new(Zones::none()),
        tasks: Tasks::default(),
        running: BTreeMap::new(),
        starts: vec![0; trace.len()],
        now_ms: 0,
    };
    (1..=agents).for_each(|n| world.tell(&Event::AgentAdded { agent: AgentId(n), total: total.clone() }));
    world.tell(&Event::FrameworkAdded {
        framework: FRAMEWORK,
        roles: vec![world.role.clone()],
        suppressed: Vec::new(),
    });
    let mut arrivals = trace.iter().enumerate().peekable();
    while let Some(next_ms) = world
        .running
        .values()
        .flatten()
        .map(|it| it.ends_ms)
        .chain(arrivals.peek().map(|(_, job)| job.arrival * 1_000))
        .min()
    {
        world.now_ms = next_ms;
        world.finish();
        while let Some((number, job)) = arrivals.next_if(|(_, job)| job.arrival * 1_000 <= next_ms) {
            world.submit(number, job);
        }
        while world.launch() {}
    }
    assert!(world.jobs.entries.is_empty(), "jobs wait on an empty cluster");
    world.starts
}

impl World<'_> {
    fn tell(&mut self, event: &Event) {
        self.allocator.apply(self.now_ms, event).expect("a consistent event");
    }

    fn submit(&mut self, number: usize, job: &Job) {
        let mut value = json!({"id": format!("{number:07}"), "labels": {"PROFFER_TIMEOUT": format!("{}s", job.limit)}, "run": {"cmd": "work", "cpus": job.cpus}});
        if job.members > 1 {
            value["labels"]["PROFFER_GANG"] = job.members.to_string().into();
        }
        let definition =
            Definition::new(parse_job(&value, None, &self.jobs.zones).expect("valid").job, self.role.clone());
        let entry = self
            .jobs
            .define(definition, None, self.now_ms)
            .and_then(|it| self.jobs.start(&it, String::new(), Default::default(), self.now_ms))
            .expect("within the limits");
        self.jobs.set(&entry.id().into(), Some(Arc::new(entry)));
    }

    fn finish(&mut self) {
        for process in Vec::from_iter(
            self.running.values_mut().flat_map(|all| all.extract_if(.., |it| it.ends_ms <= self.now_ms)),
        ) {
            self.tasks.end(&process.name, TaskState::Finished, String::new(), self.now_ms);
            self.tell(&Event::Returned(process.grant));
        }
        for id in self.jobs.advance(&self.tasks, self.now_ms, |_| Room::Ample) {
            if self.jobs.get(&id).is_some_and(|it| it.active.is_empty()) {
                self.jobs.set(&id, None);
            }
        }
        self.tasks.settle(&self.jobs);
    }

    /// Returns whether there were offers.
    fn launch(&mut self) -> bool {
        let wants = wants(&self.jobs, &self.tasks, &self.cluster, self.now_ms);
        let entries = requests(&wants, &self.cluster).queue(&self.role);
        self.tell(&Event::QueueStated {
            framework: FRAMEWORK,
            role: self.role.clone(),
            entries,
            is_trusted: true,
        });
        let occupants = |agent| {
            self.running
                .get(&agent)
                .into_iter()
                .flatten()
                .map(|it| Occupant {
                    role: &it.grant.role,
                    resources: &it.grant.resources,
                    // It matters only for tasks without a limit.
                    launched_ms: 0,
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
            self.starts[number] = self.now_ms / 1_000;
            let (ends_ms, limit_ms) = (
                self.now_ms + self.trace[number].length * 1_000,
                offer.allotment.as_ref().map_or(u64::MAX, |it| it.ends_ms),
            );
            self.running.entry(grant.agent).or_default().push(Process {
                name: launch.name,
                grant,
                ends_ms,
                limit_ms,
            });
        }
        !grants.is_empty()
    }
}
