//! Injects the faults of a round and heals them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{ErrorKind, Seek, SeekFrom, Write};
use std::path::Path;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proffer_client::admin::DrainOptions;
use proffer_identity::keyring::{Keyring, dir_of};
use proffer_types::{AgentId, MasterId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Result;
use super::host::{self, Host};
use super::schedule::{Fault, Kind, Target};
use super::testbed::{Testbed, WAIT_LIMIT, add_master, retry};
use super::workload::Workload;
use crate::cluster::net::{HOST, Loss};
use crate::cluster::{Daemon, audit};

const PACKET_LOSS_PERCENT: u8 = 30;
/// How long a frozen leader runs before it can reach the other masters again.
const THAW: Duration = Duration::from_secs(1);
const DRAIN_DEADLINE_MS: u64 = 1_000;
const FILLER: &str = "filler";
const DISK_FULL: &str = "No space left on device";

/// A resolved [`Target`]. The first masters' machines also run `proffer-services`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Machine {
    Master(usize),
    Agent(usize),
    Clients,
}

/// The state of one round.
pub(super) struct Round<'a> {
    pub(super) testbed: &'a mut Testbed,
    workload: &'a Workload,
    /// The `proffer-services` that was active when the round started.
    services: usize,
    /// Obtained in advance, because a join needs a quorum.
    new_master: Option<Keyring>,
    replaced: Option<MasterId>,
    losses: BTreeMap<Kind, Vec<Loss>>,
    /// The machines whose disk was full in this round.
    filled: BTreeSet<Machine>,
    drained: Option<AgentId>,
    /// Operators' calls, which may have to wait until other faults have healed.
    orders: JoinSet<Result<()>>,
}

impl<'a> Round<'a> {
    pub(super) fn new(testbed: &'a mut Testbed, workload: &'a Workload) -> Self {
        let (services, new_master, replaced, losses, filled, drained, orders) = Default::default();
        Self { testbed, workload, services, new_master, replaced, losses, filled, drained, orders }
    }

    /// Runs the faults. Returns the time at which the last one healed.
    pub(super) async fn run(&mut self, faults: &[Fault]) -> Result<Instant> {
        self.services = retry("find the active services", async || self.active_services().await).await?;
        if faults.iter().any(|fault| fault.kind == Kind::ReplaceMaster) {
            self.new_master = Some(self.testbed.new_master_keys().await?);
        }
        let mut steps: Vec<(u64, usize)> = faults
            .iter()
            .enumerate()
            .flat_map(|(n, fault)| [(fault.start_ms, n), (fault.end_ms, n)])
            .collect();
        steps.sort_unstable();
        let start = Instant::now();
        let mut active: BTreeMap<usize, Vec<Machine>> = BTreeMap::new();
        for (at_ms, n) in steps {
            sleep_until(start + Duration::from_millis(at_ms)).await;
            self.reap();
            let kind = faults[n].kind;
            if let Some(machines) = active.remove(&n) {
                self.workload.note(&format!("heal {} {machines:?}", kind.name()));
                self.heal(kind, &machines).await?;
                continue;
            }
            let machines: Vec<Machine> = faults[n].targets.iter().map(|it| self.resolve(*it)).collect();
            self.workload.note(&format!("inject {} {machines:?}", kind.name()));
            if self.inject(kind, &machines, faults[n].amount).await? {
                self.workload.record(|history| *history.faults.entry(kind).or_default() += 1);
            }
            active.insert(n, machines);
        }
        let healed = Instant::now();
        while !self.orders.is_empty() {
            self.restart_exited();
            if let Ok(Some(result)) = timeout(Duration::from_secs(1), self.orders.join_next()).await {
                result??;
            }
        }
        // Only now is it certain that the drain cannot be committed after the reactivation.
        if let Some(agent) = self.drained {
            retry("reactivate an agent", async || {
                self.restart_exited();
                Ok(self.testbed.admin.reactivate_agent(agent, false).await?)
            })
            .await?;
        }
        Ok(healed)
    }

    /// Starts the daemons that are not running, as a service manager would.
    pub(super) fn restart_exited(&mut self) {
        self.reap();
        let cluster = &mut self.testbed.cluster;
        cluster.masters.iter_mut().chain(&mut cluster.agents).chain(&mut cluster.services).for_each(restart);
    }

    /// Collects daemons that exited by themselves. That is a violation, unless their disk was full.
    pub(super) fn reap(&mut self) {
        let cluster = &mut self.testbed.cluster;
        let masters = cluster.masters.iter_mut().enumerate().map(|(n, it)| (Some(Machine::Master(n)), it));
        let agents = cluster.agents.iter_mut().enumerate().map(|(n, it)| (Some(Machine::Agent(n)), it));
        for (machine, daemon) in masters.chain(agents).chain(cluster.services.iter_mut().map(|it| (None, it)))
        {
            let Some(status) = daemon.reap() else { continue };
            let log = daemon.log_text();
            let was_full = machine.is_some_and(|machine| self.filled.contains(&machine));
            let exit = format!("{} exited with {status}: {}", daemon.name, log.lines().last().unwrap_or(""));
            if was_full && log.lines().rev().take(5).any(|line| line.contains(DISK_FULL)) {
                self.workload.note(&exit);
            } else {
                self.workload.violation(exit);
            }
        }
    }

    fn resolve(&self, target: Target) -> Machine {
        match target {
            Target::Leader => Machine::Master(self.workload.leader()),
            Target::Master(index) => Machine::Master(index),
            Target::Agent(index) => Machine::Agent(index),
            Target::DatabaseAgent => Machine::Agent(self.workload.database_agent),
            Target::Clients => Machine::Clients,
        }
    }

    /// Returns whether the fault had an effect: another one may have killed its target.
    async fn inject(&mut self, kind: Kind, machines: &[Machine], amount: i64) -> Result<bool> {
        use Kind::*;
        Ok(match (kind, machines) {
            (KillMaster | KillAllMasters | KillAgent | KillServices, _) => {
                self.each_daemon(machines, Daemon::kill)
            }
            (PauseMaster | PauseAgent | PauseServices, _) => self.signal(machines, Signal::SIGSTOP),
            // Paused first: installing the rules takes longer than the leader needs to notice them and step down.
            (FreezeLeader, _) => {
                self.signal(machines, Signal::SIGSTOP) & self.drop_packets(kind, machines)?
            }
            (Partition | PartialPartition | OneWayInbound | OneWayOutbound | PacketLoss, _) => {
                self.drop_packets(kind, machines)?
            }
            (KillSupervisors, &[Machine::Agent(agent)]) => kill_all(self.testbed.cluster.supervisors(agent)),
            (KillTasks, &[Machine::Agent(agent)]) => {
                kill_all(audit::contained(&self.testbed.cluster.agents[agent].dir))
            }
            (FillMasterDisk | FillAgentDisk, &[machine]) => {
                self.filled.insert(machine);
                let dir = self.daemon(machine).dir.clone();
                let is_own = !self.testbed.hosts.is_empty() && self.host(machine).0.disk.holds(&dir)?;
                fill(&dir, is_own)?;
                true
            }
            (ReplaceMaster, &[Machine::Master(master)]) => {
                self.each_daemon(machines, Daemon::kill);
                wipe(&self.testbed.cluster.masters[master].dir)?;
                self.replaced = Some(self.testbed.master_ids[master]);
                let keys = self.new_master.take().expect("a round replaces one master");
                self.testbed.configure_master(master, &keys)?;
                true
            }
            (DrainAgent, &[Machine::Agent(agent)]) => {
                let (admin, agent) = (self.testbed.admin.clone(), self.testbed.agent_ids[agent]);
                let drain = DrainOptions {
                    deadline_ms: DRAIN_DEADLINE_MS,
                    grace_max_ms: None,
                    remove: false,
                    window: None,
                };
                self.drained = Some(agent);
                self.orders.spawn(async move {
                    Ok(admin.with_deadline(WAIT_LIMIT).drain_agent(agent, &drain).await?)
                });
                true
            }
            (FrameworkFailover, _) => {
                self.workload.fail_over();
                true
            }
            (PowerLossMaster | PowerLossAllMasters | PowerLossAgent | RebootAgent, _) => {
                self.power_off(machines, kind == RebootAgent).await?
            }
            (SlowMasterDisk | SlowAgentDisk, &[machine]) => {
                let (host, daemon) = self.host(machine);
                host.disk.slow_down(Duration::from_millis(amount.unsigned_abs()));
                daemon.is_running()
            }
            (MasterClockJump | AgentClockJump, &[machine]) => {
                let (host, daemon) = self.host(machine);
                host.set_clock(amount)?;
                host.is_read_by(daemon)
            }
            _ => unreachable!("the schedule never aims {kind:?} at {machines:?}"),
        })
    }

    async fn heal(&mut self, kind: Kind, machines: &[Machine]) -> Result<()> {
        use Kind::*;
        match (kind, machines) {
            (KillServices, _) => restart(&mut self.testbed.cluster.services[self.services]),
            (KillMaster | KillAllMasters | KillAgent, _) => {
                machines.iter().for_each(|machine| restart(self.daemon(*machine)));
            }
            (PowerLossMaster | PowerLossAllMasters | PowerLossAgent | RebootAgent, _) => {
                machines.iter().for_each(|machine| self.on_machine(*machine).for_each(restart));
            }
            (SlowMasterDisk | SlowAgentDisk, &[machine]) => self.host(machine).0.disk.speed_up()?,
            (MasterClockJump | AgentClockJump, &[machine]) => self.host(machine).0.set_clock(0)?,
            (PauseMaster | PauseAgent | PauseServices, _) => _ = self.signal(machines, Signal::SIGCONT),
            (FreezeLeader, _) => {
                self.signal(machines, Signal::SIGCONT);
                sleep(THAW).await;
            }
            (FillMasterDisk | FillAgentDisk, &[machine]) => {
                match fs::remove_file(self.daemon(machine).dir.join(FILLER)) {
                    // The master was replaced meanwhile.
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    result => result?,
                }
                // Or a power loss would bring it back.
                File::open(&self.daemon(machine).dir)?.sync_all()?;
            }
            (ReplaceMaster, &[Machine::Master(master)]) => {
                restart(&mut self.testbed.cluster.masters[master]);
                let (admin, id) = (self.testbed.admin.clone(), self.testbed.master_ids[master]);
                self.orders.spawn(add_master(admin, id, self.replaced));
            }
            _ => {}
        }
        if self.losses.remove(&kind).is_some() {
            self.apply_losses()?;
        }
        Ok(())
    }

    /// Kills all processes of the machines, and has their disks lose what was not synced. Returns whether a daemon was running
    /// and, unless the shutdown `is_clean`, whether data was lost.
    async fn power_off(&mut self, machines: &[Machine], is_clean: bool) -> Result<bool> {
        // All at once: no master must see another one fail.
        let was_running = self.signal(machines, Signal::SIGSTOP);
        let mut has_lost = false;
        for &machine in machines {
            self.on_machine(machine).filter(|daemon| daemon.is_running()).for_each(Daemon::kill);
            if let Machine::Agent(agent) = machine {
                // First, so that they record no exit of a task.
                kill_all(self.testbed.cluster.supervisors(agent));
                let agent = &self.testbed.cluster.agents[agent];
                retry("kill a machine's processes", async || match kill_all(host::processes(agent)) {
                    true => Err("some still run".into()),
                    false => Ok(()),
                })
                .await?;
            }
            let (host, daemon) = self.host(machine);
            if is_clean {
                host.disk.sync()?;
            }
            has_lost |= host.disk.lose_power()?;
            if matches!(machine, Machine::Agent(_)) {
                host.boot(daemon)?;
            }
        }
        Ok(was_running && (is_clean || has_lost))
    }

    fn host(&mut self, machine: Machine) -> (&mut Host, &mut Daemon) {
        let Testbed { hosts, cluster, .. } = &mut *self.testbed;
        match machine {
            Machine::Master(index) => (&mut hosts[index], &mut cluster.masters[index]),
            Machine::Agent(index) => (&mut hosts[cluster.masters.len() + index], &mut cluster.agents[index]),
            Machine::Clients => unreachable!("only network faults apply to the clients"),
        }
    }

    /// A machine's master or agent, and its `proffer-services` if it has one.
    fn on_machine(&mut self, machine: Machine) -> impl Iterator<Item = &mut Daemon> {
        let cluster = &mut self.testbed.cluster;
        let daemons = match machine {
            Machine::Master(index) => [cluster.masters.get_mut(index), cluster.services.get_mut(index)],
            Machine::Agent(index) => [cluster.agents.get_mut(index), None],
            Machine::Clients => [None, None],
        };
        daemons.into_iter().flatten()
    }

    fn daemon(&mut self, machine: Machine) -> &mut Daemon {
        match machine {
            Machine::Master(index) => &mut self.testbed.cluster.masters[index],
            Machine::Agent(index) => &mut self.testbed.cluster.agents[index],
            Machine::Clients => unreachable!("only network faults apply to the clients"),
        }
    }

    /// Applies `action` to the running daemons of `machines`, or without any to the active `proffer-services`. Returns
    /// whether one was running.
    fn each_daemon(&mut self, machines: &[Machine], action: impl Fn(&mut Daemon)) -> bool {
        let apply = |daemon: &mut Daemon| daemon.is_running().then(|| action(daemon)).is_some();
        if machines.is_empty() {
            return apply(&mut self.testbed.cluster.services[self.services]);
        }
        machines.iter().filter(|machine| apply(self.daemon(**machine))).count() > 0
    }

    fn signal(&mut self, machines: &[Machine], signal: Signal) -> bool {
        self.each_daemon(machines, |daemon| daemon.signal(signal))
    }

    fn drop_packets(&mut self, kind: Kind, machines: &[Machine]) -> Result<bool> {
        let cluster = &self.testbed.cluster;
        let node = |machine: &Machine| match *machine {
            Machine::Master(index) => cluster.master_node(index),
            Machine::Agent(index) => cluster.agent_node(index),
            Machine::Clients => HOST,
        };
        let targets: Vec<u8> = machines.iter().map(node).collect();
        let nodes: Vec<u8> = (1..=cluster.agent_node(cluster.agents.len() - 1)).chain([HOST]).collect();
        let first = targets[0];
        let is_affected = |from: u8, to: u8| match kind {
            Kind::Partition => targets.contains(&from) != targets.contains(&to),
            Kind::PartialPartition => {
                [from, to].contains(&first) && targets.contains(&from) && targets.contains(&to)
            }
            Kind::OneWayInbound => to == first && from != HOST,
            Kind::OneWayOutbound => from == first && to != HOST,
            Kind::FreezeLeader => [from, to].contains(&first) && ![from, to].contains(&HOST),
            _ => [from, to].contains(&first),
        };
        let percent = if kind == Kind::PacketLoss { PACKET_LOSS_PERCENT } else { 100 };
        let links = nodes.iter().flat_map(|&from| nodes.iter().map(move |&to| Loss { from, to, percent }));
        let losses: Vec<Loss> = links.filter(|it| it.from != it.to && is_affected(it.from, it.to)).collect();
        let has_effect = !losses.is_empty();
        self.losses.insert(kind, losses);
        self.apply_losses()?;
        Ok(has_effect)
    }

    fn apply_losses(&mut self) -> Result<()> {
        let losses: Vec<Loss> = self.losses.values().flatten().copied().collect();
        Ok(self.testbed.cluster.net().set_losses(&losses)?)
    }

    async fn active_services(&self) -> Result<usize> {
        for (index, daemon) in self.testbed.cluster.services.iter().enumerate() {
            let mut metrics = String::new();
            let scrape = async {
                let mut stream = TcpStream::connect(&daemon.address).await?;
                stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
                stream.read_to_string(&mut metrics).await
            };
            timeout(Duration::from_secs(10), scrape).await??;
            if metrics.contains("\nproffer_services_active 1") {
                return Ok(index);
            }
        }
        Err("none is active".into())
    }
}

fn restart(daemon: &mut Daemon) {
    if !daemon.is_running() {
        daemon.start();
    }
}

/// Returns whether there was a process to kill.
fn kill_all(pids: impl IntoIterator<Item = audit::RawPid>) -> bool {
    pids.into_iter().filter(|pid| kill(Pid::from_raw(*pid), Signal::SIGKILL).is_ok()).count() > 0
}

/// Fills the file system at `dir`, which must be a tmpfs or a [`Host`]'s disk.
fn fill(dir: &Path, is_hosts_disk: bool) -> Result<()> {
    if !is_hosts_disk && nix::sys::statfs::statfs(dir)?.filesystem_type() != nix::sys::statfs::TMPFS_MAGIC {
        return Err(format!("refusing to fill {}: it is not a disk of this test", dir.display()).into());
    }
    let (mut file, block) = (File::create(dir.join(FILLER))?, vec![0; 1 << 20]);
    if is_hosts_disk {
        // ext4 keeps the blocks that it could allocate, and they cost the image no memory.
        let _ = rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, 1 << 30);
        file.seek(SeekFrom::End(0))?;
    }
    loop {
        match file.write_all(&block) {
            Err(error) if error.kind() == ErrorKind::StorageFull => return Ok(()),
            result => result?,
        }
    }
}

/// Deletes a master's keys and the contents of its data directory, which is a mount point.
fn wipe(data_dir: &Path) -> Result<()> {
    for entry in fs::read_dir(data_dir)? {
        let path = entry?.path();
        if path.is_dir() { fs::remove_dir_all(path)? } else { fs::remove_file(path)? }
    }
    // Or a power loss would bring the data back.
    File::open(data_dir)?.sync_all()?;
    Ok(fs::remove_dir_all(dir_of(data_dir))?)
}
