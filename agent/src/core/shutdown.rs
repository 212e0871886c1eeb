//! The machine's shutdown: traffic leaves, then tasks get their stop signal and grace period.
//!
//! Every task becomes KILLING at once, which withdraws it from DNS, VIPs and edge proxies. No step waits for a master
//! without a deadline, because the masters may be shutting down too.

use std::collections::BTreeSet;

use proffer_types::record::Status;
use proffer_types::task::KillOrder;
use proffer_types::{LaunchId, Reason, TaskState};

use super::task::Task;
use super::{Core, Effect, Phase, Record};

/// The time for a committed withdrawal to reach clients, unless a task has a longer shutdown delay.
const TRAFFIC_MIN_MS: u64 = 2_000;
/// After this time tasks are stopped, whether or not a master has withdrawn them.
const TRAFFIC_MAX_MS: u64 = 10_000;
/// systemd forces a shutdown after 30 minutes, without unmounting the disks in order.
const GRACE_MAX_MS: u64 = 25 * 60_000;
/// How long processes may survive SIGKILL, or a supervisor be unresponsive.
const STUCK_MS: u64 = 30_000;
/// How long the last statuses wait for a master. Otherwise it learns of the reboot from the next boot id.
const REPORT_MS: u64 = 3_000;
const MESSAGE: &str = "the machine is shutting down";

/// A shutdown in progress. Only its kill orders are checkpointed.
#[derive(Clone, Debug)]
pub(super) struct Shutdown {
    /// Launches that keep running while traffic leaves, each with all that would end together with it.
    serving: BTreeSet<LaunchId>,
    stop_at_ms: u64,
    exit_at_ms: u64,
}

impl Core {
    /// The machine is shutting down. The agent offers and starts nothing from now on, and stops every task.
    pub fn on_shutdown(&mut self) {
        if self.is_shutting_down() {
            return;
        }
        let unit =
            |launch, task: &Task| task.executor().or_else(|| Some(task.group()?.first)).unwrap_or(launch);
        let units = self.living().filter(|(_, task)| task.traffic_ms().is_some());
        let units: BTreeSet<LaunchId> = units.map(|(launch, task)| unit(launch, task)).collect();
        let serving = self.living().filter(|(launch, task)| units.contains(&unit(*launch, task)));
        let serving = serving.map(|(launch, _)| launch).collect();
        let stop_at_ms = self.now_ms + TRAFFIC_MAX_MS;
        let grace_ms = self.living().map(|(_, task)| task.grace_ms()).max().unwrap_or(0);
        self.shutdown = Some(Shutdown { serving, stop_at_ms, exit_at_ms: stop_at_ms + grace_ms + STUCK_MS });
        self.problem = Some(MESSAGE.to_owned());
        self.renew_offer();
    }

    /// Whether [`Core::on_shutdown`] was called.
    pub fn is_shutting_down(&self) -> bool {
        self.shutdown.is_some()
    }

    /// Whether the shutdown has nothing more to wait for.
    pub fn has_shut_down(&self) -> bool {
        let is_reported = self.held.is_empty() && self.session_epoch().is_some();
        self.shutdown.as_ref().is_some_and(|it| is_reported || it.exit_at_ms <= self.now_ms)
    }

    pub(super) fn shutdown_deadline_ms(&self) -> Option<u64> {
        self.shutdown.as_ref().map(|it| if it.serving.is_empty() { it.exit_at_ms } else { it.stop_at_ms })
    }

    /// Whether a kill has to wait until traffic has left.
    pub(super) fn awaits_traffic(&self, launch: LaunchId, kill: KillOrder) -> bool {
        kill.reason == Reason::HostRebooted
            && self.shutdown.as_ref().is_some_and(|it| it.serving.contains(&launch))
    }

    /// Takes the steps that are due. Must precede the release of staged launches.
    pub(super) fn tend_shutdown(&mut self) {
        if !self.is_shutting_down() {
            return;
        }
        // A task that has exited while the agent was down keeps its own result.
        let known = self.living().filter(|(_, task)| self.recovered || task.phase != Phase::Recovering);
        // An executor has the lowest id, and is stopped after its tasks.
        for launch in known.map(|(launch, _)| launch).rev().collect::<Vec<_>>() {
            self.order_stop(launch);
        }
        let delays = self.living().filter_map(|(_, task)| {
            let is_withdrawn = task.kill.is_some() && task.updates.is_confirmed();
            task.traffic_ms().map(|ms| if is_withdrawn { ms } else { TRAFFIC_MAX_MS })
        });
        let (delay_ms, is_idle) = (delays.max().unwrap_or(0), self.living().next().is_none());
        let Some(shutdown) = &mut self.shutdown else { return };
        shutdown.stop_at_ms = shutdown.stop_at_ms.min(self.now_ms + delay_ms);
        if is_idle {
            shutdown.exit_at_ms = shutdown.exit_at_ms.min(self.now_ms + REPORT_MS);
        }
        if shutdown.stop_at_ms <= self.now_ms {
            // This repeats earlier kills too, which ends their shutdown delay.
            for launch in std::mem::take(&mut shutdown.serving).into_iter().rev() {
                self.enforce_kill(launch);
            }
        }
    }

    fn order_stop(&mut self, launch: LaunchId) {
        let with_tasks = self.tasks_of.get(&launch).into_iter().flatten().chain([&launch]);
        let grace_ms = with_tasks.filter_map(|it| self.held.get(it)).map(Task::grace_ms).max().unwrap_or(0);
        let Some(task) = self.held.get_mut(&launch) else { return };
        let agent_seq = task.kill.map_or(0, |kill| kill.agent_seq);
        if let Some(order) = task.accept_kill(KillOrder { grace_ms, agent_seq, reason: Reason::HostRebooted })
        {
            self.effects.push(Effect::Checkpoint(Record::Kill { launch, order }));
            self.enforce_kill(launch);
        }
    }

    fn living(&self) -> impl DoubleEndedIterator<Item = (LaunchId, &Task)> {
        self.held.iter().filter(|(_, task)| task.phase != Phase::Ended).map(|(launch, task)| (*launch, task))
    }
}

impl Task {
    /// How long clients may still come after its withdrawal; `None` if it has none.
    fn traffic_ms(&self) -> Option<u64> {
        let spec = &self.order.as_ref().filter(|_| self.updates.has_started())?.spec;
        let delay_ms = spec.traffic.shutdown_delay_ms;
        (delay_ms > 0 || !spec.discovery.names.is_empty()).then(|| delay_ms.max(TRAFFIC_MIN_MS))
    }

    fn grace_ms(&self) -> u64 {
        let own = self.order.as_ref().map_or(0, |order| order.spec.kill_grace_ms);
        self.kill.map_or(own, |kill| kill.grace_ms).min(GRACE_MAX_MS)
    }

    pub(super) fn is_stopped_by_shutdown(&self) -> bool {
        self.kill.is_some_and(|kill| kill.reason == Reason::HostRebooted)
    }

    /// Makes the machine the cause of a terminal status, if a shutdown was stopping this task.
    pub(super) fn blame_shutdown(&self, status: &mut Status) {
        // A container is FINISHED only if it got no signal. An executor may call an interrupted task that.
        let has_completed =
            status.state == TaskState::Finished && self.executor().is_none() && !self.is_executor();
        if self.is_stopped_by_shutdown() && status.state.is_terminal() && !has_completed {
            status.state = if self.phase == Phase::Staged { TaskState::Dropped } else { TaskState::Failed };
            (status.reason, status.message) = (Reason::HostRebooted, MESSAGE.to_owned());
        }
    }
}
