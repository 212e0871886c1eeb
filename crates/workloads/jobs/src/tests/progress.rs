//! Random histories of jobs without time limits, on machines that reboot or never return, beside a service that needs room.
//! `PROFFER_JOB_SEEDS=0..1000` selects other histories.

use proffer_types::{Reason, Role, TaskState};
use serde_json::{Value, json};

use super::histories::{Dice, for_each_seed};
use super::outcomes::need;
use super::{World, job};
use crate::{Displacer, wants};

const MACHINES: u64 = 5;
/// Seconds for which work may wait beside an idle machine, or a service beside its role's jobs.
const WAIT_MAX: u64 = 30;

struct History {
    world: World,
    dice: Dice,
    displacer: Displacer,
    off: Vec<u64>,
    /// For how many seconds a task has waited beside an idle machine.
    idle: u64,
    /// For how many seconds a service has waited beside tasks that it may displace.
    service: Option<u64>,
}

impl History {
    /// The id says what is expected of the job.
    fn submit(&mut self) {
        let array = json!({"PROFFER_ARRAY": "6", "PROFFER_PARALLELISM": "2"});
        let (kind, more) = self.dice.pick(&[
            ("once", json!({})),
            ("once", json!({"labels": array})),
            ("requeued", json!({"labels": array, "restart": {"requeue": true}})),
            ("retried", json!({"labels": {"PROFFER_RETRIES": "1"}})),
            ("gang", json!({"labels": {"PROFFER_RETRIES": "1", "PROFFER_GANG": "2"}})),
        ]);
        let seconds = self.dice.pick(&["5", "40", "200"]);
        self.start(kind, seconds, &more);
    }

    fn start(&mut self, kind: &str, seconds: &str, more: &Value) {
        let id = format!("{kind}.{}", self.world.jobs.entries.len());
        self.world.define(&job(&id, seconds, more)).unwrap();
        self.world.start(&id);
    }

    fn running(&self) -> Vec<crate::TaskName> {
        let mut alive = self.world.alive();
        alive.retain(|name| self.world.processes[name].task.status.state == TaskState::Running);
        alive
    }

    fn event(&mut self) {
        let (machine, running) = (1 + self.dice.below(MACHINES), self.running());
        let victim = (!running.is_empty()).then(|| self.dice.pick(&running));
        match (self.dice.below(12), victim) {
            (0, _) if self.off.len() < 2 && !self.off.contains(&machine) => {
                self.off.push(machine);
                self.world.power(machine, false);
            }
            (1, _) => {
                self.off.retain(|it| *it != machine);
                self.world.power(machine, true);
            }
            (2, Some(name)) => self.world.end(&name, TaskState::Killed).set_preempted(&Role::star()),
            (3, Some(name)) => self.world.end(&name, TaskState::Killed).reason = Reason::AgentDraining,
            (4 | 5, Some(name)) if name.job.starts_with("retried") && name.attempt == 1 => {
                self.world.end(&name, TaskState::Failed).exit_code = Some(1);
            }
            (6, _) => self.world.crash_after = Some(1 + self.dice.below(6)),
            (7, _) => _ = self.service.get_or_insert(0),
            // Single submissions rarely leave a full cluster without a backlog.
            (8, _) => {
                for _ in (self.off.len() + running.len()) as u64..MACHINES {
                    self.start("retried", "200", &json!({"labels": {"PROFFER_RETRIES": "1"}}));
                }
            }
            (9.., _) => self.submit(),
            _ => {}
        }
    }

    fn step(&mut self) {
        self.world.run_for(1);
        let (running, World { jobs, tasks, now, .. }) = (self.running(), &self.world);
        let free = MACHINES - (self.off.len() + running.len()) as u64;
        let waiting = wants(jobs, tasks, &self.world.cluster(), *now);
        self.idle = if waiting.iter().any(|it| it.together() <= free) { self.idle + 1 } else { 0 };
        assert!(self.idle <= WAIT_MAX, "work waits beside an idle machine");

        let may_displace = free == 0 && running.iter().any(|name| !name.job.starts_with("once"));
        self.service = self.service.filter(|_| may_displace).map(|waited| waited + 1);
        let needs = Vec::from_iter(self.service.map(|_| need("jobs", "cpus:1")));
        if self.world.displace(&mut self.displacer, &needs) {
            (self.service, self.displacer) = Default::default();
        }
        assert!(self.service <= Some(WAIT_MAX), "a service waits for its role's jobs");
    }
}

fn run(seed: u64) -> u64 {
    let (world, displacer) = (World::new(MACHINES), Displacer::default());
    let mut history = History { world, dice: Dice(seed), displacer, off: Vec::new(), idle: 0, service: None };
    for _ in 0..400 {
        if history.dice.below(12) == 0 {
            history.event();
        }
        history.step();
    }
    for second in 0.. {
        if history.world.jobs.all().all(|entry| entry.active.is_empty()) {
            break;
        }
        assert!(second < 6_000, "a run has stalled");
        history.step();
    }
    let World { jobs, started, .. } = history.world;
    for run in jobs.all().flat_map(|entry| &entry.history).filter(|run| !run.job.starts_with("once")) {
        assert!(
            run.failure.is_none(),
            "{} has failed through no fault of its own: {:?}",
            run.job,
            run.failure
        );
    }
    let repeated = Vec::from_iter(started.iter().map(|it| &it.name).filter(|name| name.attempt > 1));
    assert!(repeated.iter().all(|name| !name.job.starts_with("once")), "{repeated:?}");
    repeated.len() as u64
}

#[test]
fn histories_with_machine_faults_stall_and_fail_no_run() {
    assert!(for_each_seed(run) > 0);
}
