//! Joins the agents to their hosts, and plays the programs that run there.

use proffer_agent::core::Record;
use proffer_lifecycle::{CheckKind, CheckResult, Input, InstanceId};
use proffer_types::LaunchId;
use proffer_types::event::LaunchKind;
use proffer_types::record::LaunchOrder;

use super::host::{Machine, News};
use super::world::{Happening, World};

/// What runs in a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Payload {
    Executor,
    Task { is_checked: bool },
}

impl World {
    /// Does something on a host, and takes up what comes of it.
    pub(crate) fn on_host(&mut self, n: usize, act: impl FnOnce(&mut Machine)) {
        act(self.agents[n].host.at(self.now));
        self.hear_host(n);
    }

    pub(crate) fn command(&mut self, n: usize, input: Input) {
        self.on_host(n, |machine| machine.command(input));
    }

    /// One launch, or all of a group.
    pub(crate) fn launch_containers(&mut self, n: usize, instance: InstanceId, orders: &[LaunchOrder]) {
        for order in orders {
            self.mount_volumes(n, order);
            self.give_gpus(n, order);
            self.attach(n, order);
        }
        let node = &mut self.agents[n];
        for order in orders {
            node.things.check(order);
            let assigned = Record::Assigned { launch: order.launch, instance };
            let is_recorded = node.records.iter().rev().any(|record| *record == assigned);
            assert!(is_recorded, "things are made for {:?}, which is not on record", order.launch);
            let payload = match order.kind {
                LaunchKind::Executor(_) => Payload::Executor,
                _ => Payload::Task { is_checked: order.spec.health.is_some() },
            };
            node.payloads.insert(order.launch, payload);
        }
        let batch: Vec<LaunchId> = orders.iter().map(|order| order.launch).collect();
        self.on_host(n, |machine| machine.launch(orders[0].framework, instance, &batch));
    }

    pub(crate) fn host_time(&mut self, n: usize) {
        self.agents[n].alarms.remove(&self.now);
        self.agents[n].host.advance(self.now);
        self.hear_host(n);
    }

    pub(crate) fn hear_host(&mut self, n: usize) {
        for news in std::mem::take(&mut self.agents[n].host.machine.news) {
            match news {
                News::Told(event) => {
                    let life = self.agents[n].life;
                    self.at(1, Happening::ContainerEvent { agent: n, life, event: Box::new(event) });
                }
                News::Started(launch) => self.container_started(n, launch),
                News::Ended(launch, code) => {
                    self.end_program(n, launch);
                    self.checker.on_ended(launch, code);
                }
                News::Crashed => self.restart_agent(n),
            }
        }
        if let Some(at) = self.agents[n].host.deadline().map(|at| at.max(self.now))
            && self.agents[n].alarms.insert(at)
        {
            self.at(at - self.now, Happening::HostTime(n));
        }
    }

    fn container_started(&mut self, n: usize, launch: LaunchId) {
        self.checker.on_started(launch);
        self.check_volume_users(n, launch);
        self.check_gpu_users(n, launch);
        self.check_address_users(n, launch);
        let Payload::Task { is_checked } = self.agents[n].payloads[&launch] else {
            return self.begin_program(n, launch);
        };
        let runs_for = if self.rng.percent(30) { self.rng.below(50) } else { self.rng.below(8_000) };
        // Nothing is preempted unless the cluster is full.
        let runs_for = if self.is_sharing() && !self.calm { 4 * runs_for } else { runs_for };
        self.at(runs_for, Happening::ProgramExits { agent: n, launch });
        if is_checked {
            self.at(20, Happening::CheckSays { agent: n, launch });
        }
    }

    /// A check whose result changes at random.
    pub(crate) fn check_says(&mut self, n: usize, launch: LaunchId) {
        if !self.agents[n].runs(launch) {
            return;
        }
        let kind = if self.rng.percent(20) { CheckKind::Readiness } else { CheckKind::Health };
        let (ok, delay) = (self.rng.percent(50), 20 + self.rng.below(200));
        let result = CheckResult {
            kind,
            ok,
            consecutive_failures: u32::from(!ok),
            message: String::new(),
            details: Vec::new(),
        };
        self.checker.counts.checks += 1;
        self.on_host(n, |machine| machine.check_says(launch, result));
        self.at(delay, Happening::CheckSays { agent: n, launch });
    }

    pub(crate) fn program_exits(&mut self, n: usize, launch: LaunchId) {
        let code = if self.rng.percent(20) { 7 } else { 0 };
        self.on_host(n, |machine| machine.end_program(launch, Some(code)));
    }

    /// What an agent has forgotten leaves its host.
    pub(crate) fn check_hosts(&mut self) {
        let strays = |world: &Self| -> Vec<LaunchId> {
            let strays = world.agents.iter().flat_map(|agent| {
                let core = &agent.live.as_ref().expect("all agents live").core;
                agent.host.machine.traces().into_iter().filter(|launch| core.launch(*launch).is_none())
            });
            strays.collect()
        };
        let before = strays(self);
        self.run_until(self.now + 1_000);
        for launch in strays(self) {
            assert!(!before.contains(&launch), "something is left of {launch:?}\n{}", self.glance());
        }
    }
}
