//! The fault schedule: a pure function of the seed and the size of the cluster.

use std::fmt;

use proffer_simulate::Rng;

/// The faults of a round start within this time, so that most of them overlap.
const START_SPREAD_MS: u64 = 3_000;
/// The longest fault outlasts the five missed heartbeats after which an agent is unreachable.
const LENGTH_MS: (u64, u64) = (500, 8_000);
/// A frozen leader must stay frozen until its successor has committed writes.
const FREEZE_MIN_MS: u64 = 5_000;
/// A slow disk stalls for less than an election timeout, or for several.
const STALL_MS: (u64, u64) = (100, 2_000);
/// Past a heartbeat, past the lifetime of a join token, and past the renewal of a master's certificate.
const JUMPS_S: [i64; 3] = [30, 2 * 3_600, 3 * 86_400];
const FAULTS_PER_ROUND: (u64, u64) = (2, 5);

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    KillMaster,
    KillAllMasters,
    KillAgent,
    /// Kills the active `proffer-services`.
    KillServices,
    KillSupervisors,
    /// Kills every process in an agent's containers.
    KillTasks,
    PauseMaster,
    PauseAgent,
    PauseServices,
    /// Pauses the leader, and resumes it while only clients reach it, so that it does not know of its successor.
    FreezeLeader,
    /// Separates the targets from all other machines.
    Partition,
    /// Separates the first target from the other targets only.
    PartialPartition,
    /// Drops the packets to the target, or from it, except those of the clients.
    OneWayInbound,
    OneWayOutbound,
    PacketLoss,
    FillMasterDisk,
    FillAgentDisk,
    /// Deletes a master's data and keys, and adds a new master on its machine.
    ReplaceMaster,
    DrainAgent,
    /// Subscribes a new instance of the batch framework, which fences the old one.
    FrameworkFailover,
    /// Kills a machine's processes, and discards what its disk has not synced.
    PowerLossMaster,
    PowerLossAllMasters,
    PowerLossAgent,
    /// Kills a machine's processes after a sync.
    RebootAgent,
    SlowMasterDisk,
    SlowAgentDisk,
    /// Sets a machine's wall clock forward or back, and corrects it when the fault heals.
    MasterClockJump,
    AgentClockJump,
}

impl Kind {
    /// Every kind, with its name in reports.
    pub(super) const ALL: [(Self, &str); 28] = [
        (Self::KillMaster, "kill_master"),
        (Self::KillAllMasters, "kill_all_masters"),
        (Self::KillAgent, "kill_agent"),
        (Self::KillServices, "kill_services"),
        (Self::KillSupervisors, "kill_supervisors"),
        (Self::KillTasks, "kill_tasks"),
        (Self::PauseMaster, "pause_master"),
        (Self::PauseAgent, "pause_agent"),
        (Self::PauseServices, "pause_services"),
        (Self::FreezeLeader, "freeze_leader"),
        (Self::Partition, "partition"),
        (Self::PartialPartition, "partial_partition"),
        (Self::OneWayInbound, "one_way_inbound"),
        (Self::OneWayOutbound, "one_way_outbound"),
        (Self::PacketLoss, "packet_loss"),
        (Self::FillMasterDisk, "fill_master_disk"),
        (Self::FillAgentDisk, "fill_agent_disk"),
        (Self::ReplaceMaster, "replace_master"),
        (Self::DrainAgent, "drain_agent"),
        (Self::FrameworkFailover, "framework_failover"),
        (Self::PowerLossMaster, "power_loss_master"),
        (Self::PowerLossAllMasters, "power_loss_all_masters"),
        (Self::PowerLossAgent, "power_loss_agent"),
        (Self::RebootAgent, "reboot_agent"),
        (Self::SlowMasterDisk, "slow_master_disk"),
        (Self::SlowAgentDisk, "slow_agent_disk"),
        (Self::MasterClockJump, "master_clock_jump"),
        (Self::AgentClockJump, "agent_clock_jump"),
    ];

    /// The kinds of a run. The last ones need a [`Host`](super::host::Host) for each machine.
    pub(super) fn of_run(hardware: bool) -> Vec<Self> {
        let all = Self::ALL.into_iter().map(|(kind, _)| kind);
        all.filter(|kind| hardware || *kind < Self::PowerLossMaster).collect()
    }

    pub(super) fn name(self) -> &'static str {
        Self::ALL.iter().find(|(kind, _)| *kind == self).expect("every kind is listed").1
    }
}

/// What a fault applies to. Roles are resolved to machines when the fault starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Leader,
    Master(usize),
    Agent(usize),
    /// The agent that has the database's volume.
    DatabaseAgent,
    /// The workload's clients.
    Clients,
}

/// One fault of a round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    pub(super) targets: Vec<Target>,
    /// Milliseconds from the start of the round.
    pub(super) start_ms: u64,
    pub(super) end_ms: u64,
    /// The milliseconds of a disk's stalls, or the seconds of a clock's jump.
    pub(super) amount: i64,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>5}..{:<5} ms {}", self.start_ms, self.end_ms, self.kind.name())?;
        if self.amount != 0 {
            write!(f, " by {}", self.amount)?;
        }
        self.targets.iter().try_for_each(|target| match target {
            Target::Leader => write!(f, " leader"),
            Target::Master(index) => write!(f, " master-{}", index + 1),
            Target::Agent(index) => write!(f, " agent-{}", index + 1),
            Target::DatabaseAgent => write!(f, " database-agent"),
            Target::Clients => write!(f, " clients"),
        })
    }
}

/// An endless sequence of rounds. Kinds are drawn without replacement, so that a short run has all of them.
#[derive(Debug)]
pub(super) struct Schedule {
    rng: Rng,
    masters: usize,
    agents: usize,
    kinds: Vec<Kind>,
    deck: Vec<Kind>,
}

impl Schedule {
    pub(super) fn new(seed: u64, masters: usize, agents: usize, kinds: Vec<Kind>) -> Self {
        Self { rng: Rng(seed), masters, agents, kinds, deck: Vec::new() }
    }

    /// The next round, sorted by start. No kind occurs twice in it, so at most one master loses its data.
    pub(super) fn round(&mut self) -> Vec<Fault> {
        if self.deck.is_empty() {
            self.deck.clone_from(&self.kinds);
            // A stale read needs a successor that commits writes, which overlapping faults often prevent.
            return vec![self.fault(Kind::FreezeLeader)];
        }
        let count = (self.between(FAULTS_PER_ROUND) as usize).min(self.deck.len());
        let mut round: Vec<Fault> = Vec::new();
        for _ in 0..count {
            let index = self.index(self.deck.len());
            let kind = self.deck.swap_remove(index);
            round.push(self.fault(kind));
        }
        round.sort_by_key(|fault| fault.start_ms);
        round
    }

    fn fault(&mut self, kind: Kind) -> Fault {
        let start_ms = self.rng.below(START_SPREAD_MS);
        let shortest = if kind == Kind::FreezeLeader { FREEZE_MIN_MS } else { LENGTH_MS.0 };
        let end_ms = start_ms + self.between((shortest, LENGTH_MS.1));
        let amount = match kind {
            Kind::SlowMasterDisk | Kind::SlowAgentDisk => self.between(STALL_MS).cast_signed(),
            Kind::MasterClockJump | Kind::AgentClockJump => {
                JUMPS_S[self.index(JUMPS_S.len())] * if self.rng.percent(50) { 1 } else { -1 }
            }
            _ => 0,
        };
        Fault { kind, targets: self.targets(kind), start_ms, end_ms, amount }
    }

    fn targets(&mut self, kind: Kind) -> Vec<Target> {
        use Kind::*;
        match kind {
            KillServices | PauseServices | FrameworkFailover => Vec::new(),
            KillAllMasters | PowerLossAllMasters => (0..self.masters).map(Target::Master).collect(),
            FreezeLeader => vec![Target::Leader],
            KillMaster | PauseMaster | FillMasterDisk | ReplaceMaster | PowerLossMaster | SlowMasterDisk
            | MasterClockJump => vec![self.master()],
            KillAgent | KillSupervisors | KillTasks | PauseAgent | FillAgentDisk | DrainAgent
            | PowerLossAgent | RebootAgent | SlowAgentDisk | AgentClockJump => {
                vec![self.agent()]
            }
            OneWayInbound | OneWayOutbound | PacketLoss => vec![self.machine()],
            Partition | PartialPartition => {
                let mut targets = vec![self.machine()];
                let others = (0..self.masters).map(Target::Master).chain((0..self.agents).map(Target::Agent));
                let share = if kind == Partition { 25 } else { 50 };
                let others = others.chain([Target::Clients]).filter(|other| *other != targets[0]);
                let others: Vec<Target> = others.filter(|_| self.rng.percent(share)).collect();
                targets.extend(others);
                targets
            }
        }
    }

    fn machine(&mut self) -> Target {
        if self.rng.percent(65) { self.master() } else { self.agent() }
    }

    fn master(&mut self) -> Target {
        if self.rng.percent(60) { Target::Leader } else { Target::Master(self.index(self.masters)) }
    }

    fn agent(&mut self) -> Target {
        if self.rng.percent(40) { Target::DatabaseAgent } else { Target::Agent(self.index(self.agents)) }
    }

    fn index(&mut self, count: usize) -> usize {
        self.rng.below(count as u64) as usize
    }

    fn between(&mut self, (low, high): (u64, u64)) -> u64 {
        low + self.rng.below(high - low + 1)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn rounds(seed: u64) -> Vec<Vec<Fault>> {
        let mut schedule = Schedule::new(seed, 5, 5, Kind::of_run(true));
        (0..50).map(|_| schedule.round()).collect()
    }

    #[test]
    fn the_seed_determines_the_schedule() {
        assert_eq!(rounds(7), rounds(7));
        assert_ne!(rounds(7), rounds(8));
    }

    #[test]
    fn every_kind_occurs_early_and_never_twice_in_a_round() {
        for rounds in (0..100).map(rounds) {
            let first = rounds[1..].iter().flatten().take(Kind::ALL.len()).map(|fault| fault.kind);
            assert_eq!(BTreeSet::from_iter(first).len(), Kind::ALL.len());
            for round in rounds {
                assert_eq!(BTreeSet::from_iter(round.iter().map(|fault| fault.kind)).len(), round.len());
            }
        }
    }
}
