//! The seeded schedule of faults and operator commands, and their execution.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::{HOSTS, disks, encryption, workload};
use crate::operator::Operator;
use crate::site::{Machine, Site};

/// How long a machine stays away. This exceeds the masters' timeout for agents.
const ABSENCE: Duration = Duration::from_secs(90);
/// How long daemons stay stopped.
const PAUSE: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Deployment,
    Rollback,
    Certificate,
    Drain,
    AgentRestart,
    AllMasters,
    Reboot,
    PowerCut,
    Partition,
    /// An orderly reboot without a drain. `Reboot` is a reset.
    Shutdown,
    FullDisk,
    /// A `Shutdown` of the machine that has all instances of a service.
    ShutdownOfAllInstances,
    /// It stays on for the following rounds.
    Encryption,
}

impl Kind {
    pub(super) const ALL: [Self; 12] = [
        Self::Deployment,
        Self::Rollback,
        Self::Certificate,
        Self::Drain,
        Self::AgentRestart,
        Self::AllMasters,
        Self::Reboot,
        Self::PowerCut,
        Self::Partition,
        Self::Shutdown,
        Self::FullDisk,
        Self::Encryption,
    ];

    pub(super) fn loses_machine(self) -> bool {
        matches!(self, Self::Reboot | Self::PowerCut | Self::Partition | Self::ShutdownOfAllInstances)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    pub(super) number: usize,
    pub(super) kind: Kind,
    pub(super) machine: usize,
    /// An operator's command during the fault, and its delay.
    pub(super) overlap: Option<(Kind, Duration)>,
}

/// Every kind occurs once before any is repeated.
pub(super) fn schedule(seed: u64) -> impl Iterator<Item = Round> {
    let random = move |purpose: &str, n: usize| {
        BuildHasherDefault::<DefaultHasher>::new().hash_one((seed, purpose, n))
    };
    let decks = (0..).flat_map(move |deck| {
        let mut kinds = Kind::ALL;
        kinds.sort_by_key(|kind| random("order", deck * Kind::ALL.len() + *kind as usize));
        kinds
    });
    decks.zip(1..).map(move |(kind, number)| {
        let can_overlap = kind.loses_machine() || matches!(kind, Kind::Drain | Kind::AgentRestart);
        let command = [Kind::Deployment, Kind::Rollback].get(random("command", number) as usize % 4).copied();
        let overlap =
            command.filter(|_| can_overlap).map(|it| (it, Duration::from_secs(random("delay", number) % 10)));
        Round { number, kind, machine: random("machine", number) as usize % HOSTS.len(), overlap }
    })
}

impl Round {
    /// Returns how long the services lacked instances while a machine was away.
    pub(super) fn run(self, site: &Site, operator: &Operator) -> Duration {
        scope(|scope| {
            if let Some((kind, delay)) = self.overlap {
                scope.spawn(move || {
                    sleep(delay);
                    Self { kind, ..self }.perform(site, operator);
                });
            }
            self.perform(site, operator)
        })
    }

    fn perform(self, site: &Site, operator: &Operator) -> Duration {
        let (machine, other) = (&site.machines[self.machine], HOSTS[(self.machine + 1) % HOSTS.len()]);
        let pause = |hosts: &[&str], unit: &str| {
            hosts.iter().for_each(|host| drop(operator.on(host, &format!("systemctl stop {unit}"))));
            sleep(PAUSE);
            scope(|scope| {
                for host in hosts {
                    scope.spawn(move || operator.on(host, &format!("systemctl start {unit}")));
                }
            });
        };
        match self.kind {
            Kind::Deployment => workload::deploy(operator, other, self.number + 1),
            Kind::Rollback => workload::roll_back(operator, other),
            Kind::Certificate => workload::change_certificate(operator),
            Kind::Drain => {
                let id = format!("$(proffer agent list | awk '/{}/ {{print $1}}')", machine.name);
                operator.on(
                    other,
                    &format!("proffer agent drain {id} --deadline 1m --wait; proffer agent reactivate {id}"),
                );
            }
            Kind::AgentRestart => pause(&[machine.name], "proffer-agent"),
            Kind::AllMasters => pause(&HOSTS, "proffer-master"),
            Kind::Shutdown | Kind::ShutdownOfAllInstances => {
                let has_database = workload::database_machine(operator) == self.machine;
                let before = workload::clean_exits(operator, machine.name);
                operator.on(machine.name, "systemctl poweroff");
                let is_clean = !has_database || workload::clean_exits(operator, machine.name) > before;
                assert!(is_clean, "the database did not get its stop signal\n{}", machine.logs());
                without_machine(site, operator, machine, true, || sleep(PAUSE));
            }
            Kind::Encryption => encryption::switch_on(site, operator),
            Kind::FullDisk => disks::fill(operator, machine),
            Kind::Reboot | Kind::PowerCut | Kind::Partition => {
                return self.lose_machine(site, operator, other);
            }
        }
        Duration::ZERO
    }

    fn lose_machine(self, site: &Site, operator: &Operator, other: &str) -> Duration {
        let (machine, start) = (&site.machines[self.machine], Instant::now());
        let mut short_for = Duration::ZERO;
        without_machine(site, operator, machine, self.kind != Kind::Partition, || {
            while self.kind != Kind::Reboot && start.elapsed() < ABSENCE {
                if !workload::has_full_size_without(operator, other, machine.name) {
                    short_for = start.elapsed();
                }
                sleep(Duration::from_secs(1));
            }
        });
        short_for
    }
}

pub(crate) fn without_machine(
    site: &Site,
    operator: &Operator,
    machine: &Machine,
    loses_power: bool,
    meanwhile: impl FnOnce(),
) {
    // First, so that its peers get no TCP resets.
    site.net.cut(machine.node);
    if loses_power {
        machine.end();
    }
    meanwhile();
    site.net.heal(machine.node);
    if loses_power {
        machine.boot();
        operator.on(
            machine.name,
            "mkdir -p /run/proffer /run/systemd/system; systemctl start proffer-master proffer-agent",
        );
    }
}
