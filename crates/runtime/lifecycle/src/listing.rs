//! Takes up what a supervisor says of its launches.

use std::collections::BTreeMap;

use proffer_types::LaunchId;

use crate::launch::Phase;
use crate::outcome::Terminal;
use crate::supervisor::Stage;
use crate::timers::Timer;
use crate::{Cause, CheckResult, Event, Facts, InstanceId, Listed, Node, Order};

impl Node {
    /// What was unread on an older connection has been discarded: a launch that is not listed was not begun and will not be.
    pub(crate) fn on_listed(
        &mut self,
        instance: InstanceId,
        mut listed: BTreeMap<LaunchId, Listed>,
        is_outdated: bool,
        facts: &dyn Facts,
    ) {
        let Some(supervisor) = self.supervisors.get_mut(&instance) else { return };
        (supervisor.stage, supervisor.seen_up) = (Stage::Up { is_full: false }, true);
        // The order to end may have been lost with the last connection.
        let retires = is_outdated || supervisor.draining;
        for id in supervisor.launches.clone() {
            match listed.remove(&id) {
                Some(listed) => self.on_listed_launch(id, listed, facts),
                None => self.on_unlisted(id, facts),
            }
        }
        for (id, listed) in listed {
            self.on_stranger(instance, id, &listed);
        }
        if retires {
            self.retire(instance);
        }
        self.arm(Timer::Idle(instance), self.config.supervisor_idle_ms);
        self.heard(instance);
    }

    fn on_listed_launch(&mut self, id: LaunchId, listed: Listed, facts: &dyn Facts) {
        let Some(launch) = self.launches.get(&id) else { return };
        match listed {
            _ if matches!(launch.phase, Phase::Releasing { .. }) => {
                self.order(launch.instance, Order::Forget(id))
            }
            _ if !launch.is_open() => {}
            Listed::Ended(outcome) => self.empty(id, Terminal::Seen(outcome), facts),
            Listed::Running { unix_ms, checks } => {
                self.on_started(id, unix_ms);
                checks.into_iter().for_each(|result| self.on_checked(id, result));
                self.send_kill(id);
            }
            Listed::Starting if launch.phase == Phase::Running => self.send_kill(id),
            Listed::Starting => {
                self.mark_sent(id);
                self.send_kill(id);
            }
        }
    }

    fn on_unlisted(&mut self, id: LaunchId, facts: &dyn Facts) {
        let Some(launch) = self.launches.get(&id) else { return };
        match launch.phase {
            Phase::Sent if launch.batch.is_some() && launch.kill_at.is_none() => {
                // Its root and its network were lost with the message.
                self.leave_for(id, Phase::Waiting);
                self.try_again(id);
            }
            Phase::Sent | Phase::Recovering => self.judge(id, facts),
            Phase::Running => self.empty(id, Terminal::Lost(Cause::SupervisorLost), facts),
            _ => {}
        }
    }

    /// A launch that the supervisor knows, and that we did not know to be its own.
    fn on_stranger(&mut self, instance: InstanceId, id: LaunchId, listed: &Listed) {
        let was_removed = self.recovering.as_ref().is_some_and(|recovering| recovering.removed.contains(&id));
        match self.launches.get(&id) {
            // Found by its cgroup before its supervisor was heard.
            Some(launch) => {
                if matches!(launch.phase, Phase::Releasing { .. }) {
                    self.order(instance, Order::Forget(id));
                }
                self.put_under(instance, id);
            }
            None if matches!(listed, Listed::Ended(_)) => self.order(instance, Order::Forget(id)),
            // It is gone, and its supervisor is about to see that.
            None if was_removed => {}
            None => {
                self.adopt_orphan(id, Phase::Running);
                self.put_under(instance, id);
                self.on_kill(id, 0);
            }
        }
    }

    pub(crate) fn on_started(&mut self, id: LaunchId, started_unix_ms: u64) {
        let Some(launch) = self.launches.get_mut(&id).filter(|launch| launch.is_open()) else { return };
        launch.phase = Phase::Running;
        if launch.started_unix_ms.replace(started_unix_ms).is_none() && !launch.orphan {
            self.tell(Event::Started { launch: id, isolation: self.config.isolation, started_unix_ms });
        }
    }

    pub(crate) fn on_checked(&mut self, launch: LaunchId, result: CheckResult) {
        if self.launches.get(&launch).is_some_and(|it| it.phase == Phase::Running && !it.orphan) {
            let CheckResult { kind, ok, consecutive_failures, message, details } = result;
            self.tell(Event::Checked { launch, kind, ok, consecutive_failures, message, details });
        }
    }
}
