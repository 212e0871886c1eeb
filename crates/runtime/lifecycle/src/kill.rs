//! Ends containers: through their supervisor, and past it if it does not act.

use proffer_types::LaunchId;

use crate::launch::Phase;
use crate::outcome::Terminal;
use crate::timers::Timer;
use crate::{Effect, Facts, Node, Order, Recorded, Warning};

/// How long after the end of its grace a container is killed past its supervisor, and how often after that.
const ESCALATE_AFTER_MS: u64 = 5_000;
const ESCALATE_AGAIN_MS: u64 = 500;
/// How long a supervisor may be silent about a container that we emptied past it, before its end is reported without.
/// Longer than it waits for the end of the logs.
const SILENCE_MAX_MS: u64 = 15_000;

impl Node {
    pub(crate) fn on_kill(&mut self, id: LaunchId, grace_ms: u64) {
        if self.launches.get(&id).is_some_and(|launch| launch.is_unsent() || launch.phase == Phase::Returning)
        {
            return self.fail_killed(id);
        }
        let Some(launch) = self.launches.get_mut(&id).filter(|launch| launch.is_open()) else { return };
        let at = self.now.saturating_add(grace_ms);
        if launch.kill_at.is_some_and(|before| before <= at) {
            return;
        }
        launch.kill_at = Some(at);
        let instance = launch.instance;
        self.arm(Timer::Escalate(id), grace_ms.saturating_add(ESCALATE_AFTER_MS));
        self.send_kill(id);
        if self.supervisors.get(&instance).is_some_and(|it| it.silence.is_given_up()) {
            self.tell_unanswered(id);
        }
    }

    /// If the launch is to end: with what is left of its grace.
    pub(crate) fn send_kill(&mut self, id: LaunchId) {
        if let Some(launch) = self.launches.get(&id)
            && let Some(at) = launch.kill_at
        {
            self.order(launch.instance, Order::Kill { launch: id, grace_ms: at.saturating_sub(self.now) });
        }
    }

    /// The grace is over, and the supervisor has not said that the launch has ended.
    pub(crate) fn escalate(&mut self, id: LaunchId, facts: &dyn Facts) {
        let Some(launch) = self.launches.get_mut(&id).filter(|launch| launch.is_open()) else { return };
        let Some(kill_at) = launch.kill_at else { return };
        let supervisor = self.supervisors.get(&launch.instance);
        let given_up = supervisor.is_some_and(|it| it.silence.is_given_up());
        let population = facts.population(id);
        if population != Some(0) {
            // Processes that were not seen prove no beginning.
            launch.killed_past_supervisor |= population.is_some();
            self.warn(Warning::LateKill(id));
            self.effects.push(Effect::KillProcesses(id));
        } else if given_up || self.now >= kill_at + ESCALATE_AFTER_MS + SILENCE_MAX_MS {
            let may_still_begin = launch.phase != Phase::Running
                && !launch.killed_past_supervisor
                && !launch.was_started
                && supervisor.is_some_and(|it| !it.is_dead());
            match facts.recorded(launch.instance, id) {
                Recorded::Ended(outcome) => return self.empty(id, Terminal::Seen(outcome), facts),
                _ if may_still_begin => self.tell_unanswered(id),
                _ => return self.empty(id, Terminal::Killed, facts),
            }
        }
        self.arm(Timer::Escalate(id), ESCALATE_AGAIN_MS);
    }
}
