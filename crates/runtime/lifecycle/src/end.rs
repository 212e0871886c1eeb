//! How launches end: seen by their supervisor, lost with it, or never begun.

use proffer_types::{LaunchId, Reason};

use crate::launch::{Emptying, Phase};
use crate::outcome::Terminal;
use crate::timers::{Timer, backoff_ms};
use crate::{Cause, Effect, Event, Facts, InstanceId, Node, Order, Outcome, Recorded, is_populated};

/// How long SIGKILL may take before it is told that it does.
const STUCK_AFTER_MS: u64 = 10_000;
const GROUP_FAILED: &str = "another task of its group could not be started";

impl Node {
    pub(crate) fn on_ended(
        &mut self,
        instance: InstanceId,
        id: LaunchId,
        outcome: Outcome,
        facts: &dyn Facts,
    ) {
        match self.launches.get(&id).map(|launch| &launch.phase) {
            // We let go of it before its supervisor knew its end, and so could not.
            None | Some(Phase::Releasing { .. }) => self.order(instance, Order::Forget(id)),
            Some(_) => self.empty(id, Terminal::Seen(outcome), facts),
        }
    }

    pub(crate) fn on_refused(&mut self, id: LaunchId, message: String) {
        let Some(launch) = self.launches.get(&id).filter(|launch| launch.phase == Phase::Sent) else {
            return;
        };
        if self.supervisors.get(&launch.instance).is_some_and(|supervisor| supervisor.draining) {
            return self.not_started(id);
        }
        let reason = if launch.kill_at.is_some() { Reason::KilledDuringLaunch } else { Reason::LaunchFailed };
        self.fail(id, reason, message);
    }

    /// Decides by what a dead supervisor, or one that does not know the launch, has left of it.
    pub(crate) fn judge(&mut self, id: LaunchId, facts: &dyn Facts) {
        let Some(launch) = self.launches.get(&id) else { return };
        let started = launch.started_unix_ms.is_some() || launch.was_started;
        let terminal = match facts.recorded(launch.instance, id) {
            Recorded::Ended(outcome) => Terminal::Seen(outcome),
            // It has run, whatever became of its record.
            Recorded::Begun | Recorded::Nothing if started => Terminal::Lost(Cause::SupervisorLost),
            Recorded::Begun => Terminal::Lost(Cause::Interrupted),
            // The records were removed by someone else.
            Recorded::Nothing if is_populated(facts, id) => Terminal::Lost(Cause::Interrupted),
            Recorded::Nothing => return self.not_started(id),
        };
        self.empty(id, terminal, facts);
    }

    /// A launch has ended. That is told when none of its processes is left.
    pub(crate) fn empty(&mut self, id: LaunchId, terminal: Terminal, facts: &dyn Facts) {
        let Some(launch) = self.launches.get_mut(&id).filter(|launch| launch.is_open()) else { return };
        let emptying = Emptying { terminal, stuck_at: Some(self.now + STUCK_AFTER_MS), tries: 0 };
        launch.phase = Phase::Emptying(Box::new(emptying));
        self.go_on_emptying(id, facts);
    }

    pub(crate) fn go_on_emptying(&mut self, id: LaunchId, facts: &dyn Facts) {
        let Some(launch) = self.launches.get(&id) else { return };
        let Phase::Emptying(emptying) = &launch.phase else { return };
        let is_seen = matches!(emptying.terminal, Terminal::Seen(_)) && !launch.killed_past_supervisor;
        let processes = if is_seen && self.config.trusts_supervisor { Some(0) } else { facts.population(id) };
        if processes == Some(0) {
            let event = launch.event(id, &emptying.terminal, facts.counters(id), facts.unix_ms());
            return self.end(id, event);
        }
        self.effects.push(Effect::KillProcesses(id));
        let Some(Phase::Emptying(emptying)) = self.launches.get_mut(&id).map(|it| &mut it.phase) else {
            return;
        };
        emptying.tries += 1;
        let pause = backoff_ms(emptying.tries);
        if emptying.stuck_at.take_if(|at| *at <= self.now).is_some() {
            self.tell(Event::StuckKill { launch: id, processes: processes.unwrap_or(1) });
        }
        self.arm(Timer::Empty(id), pause);
    }

    /// Nothing of a launch runs or will run.
    fn end(&mut self, id: LaunchId, event: Event) {
        let Some(launch) = self.launches.get(&id) else { return };
        let (forget, orphan) = (launch.forget, launch.orphan);
        self.leave_for(id, Phase::Ended);
        if !orphan {
            self.tell(event);
        }
        if forget {
            self.begin_releasing(id);
        }
    }

    /// A launch of which nothing was begun cannot be started, and so no other of its group is.
    pub(crate) fn fail(&mut self, id: LaunchId, reason: Reason, message: String) {
        self.end_unbegun(id, reason, message);
        let Some((_, batch)) = self.batch_of(id) else { return };
        for &member in batch.iter() {
            let Some(launch) = self.launches.get_mut(&member) else { continue };
            if launch.is_unsent() || launch.phase == Phase::Returning {
                self.end_unbegun(member, Reason::GroupNotStarted, GROUP_FAILED.into());
            } else if launch.phase == Phase::Sent {
                // Its supervisor holds it back, and waits for the rest.
                launch.group_failed = true;
                self.on_kill(member, 0);
            }
        }
    }

    pub(crate) fn fail_killed(&mut self, id: LaunchId) {
        self.fail(id, Reason::KilledDuringLaunch, "killed before it was started".into());
    }

    fn end_unbegun(&mut self, id: LaunchId, reason: Reason, message: String) {
        let Some(launch) = self.launches.get_mut(&id) else { return };
        launch.never_begun = true;
        let (reason, message) = if launch.group_failed {
            (Reason::GroupNotStarted, GROUP_FAILED.into())
        } else {
            (reason, message)
        };
        self.end(id, Event::LaunchFailed { launch: id, reason, message, exit_code: None });
    }

    /// A launch was not begun, and its supervisor will not begin it.
    pub(crate) fn not_started(&mut self, id: LaunchId) {
        let Some(launch) = self.launches.get(&id).filter(|launch| launch.is_open()) else { return };
        if launch.kill_at.is_some() || launch.forget {
            return self.fail_killed(id);
        }
        if let Some(recovering) = self.recovering.as_mut().filter(|_| launch.batch.is_none()) {
            recovering.leaving.insert(id);
        }
        self.leave_for(id, Phase::Returning);
    }
}
