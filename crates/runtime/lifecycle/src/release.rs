//! Releases what was made for a launch.
//!
//! Nothing is taken away from under a maker that still works, and a launch stays known until all its makers have answered. So no
//! answer can be mistaken for that to a later attempt.

use proffer_types::LaunchId;

use crate::launch::{Launch, Phase};
use crate::supervisor::NO_INSTANCE;
use crate::timers::{Timer, backoff_ms};
use crate::{Effect, Event, Facts, Need, Node, Order, is_populated};

impl Node {
    /// Puts a launch into a phase in which nothing of it runs or is prepared.
    pub(crate) fn leave_for(&mut self, id: LaunchId, phase: Phase) {
        let Some(launch) = self.launches.get_mut(&id) else { return };
        if matches!(std::mem::replace(&mut launch.phase, phase), Phase::Preparing | Phase::Ready) {
            self.effects.push(Effect::Cancel(id));
        }
        self.release(id);
    }

    /// Releases what a launch does not need in its phase.
    pub(crate) fn release(&mut self, id: LaunchId) {
        let Some(launch) = self.launches.get_mut(&id) else { return };
        if !matches!(launch.phase, Phase::Waiting | Phase::Ended | Phase::Returning | Phase::Releasing { .. })
        {
            return;
        }
        let is_quiet = launch.provision.making.is_empty();
        // The network goes in any case: once the end is told, its ports may be another's.
        let needs: &[Need] =
            if is_quiet { &[Need::Network, Need::Root, Need::Disk] } else { &[Need::Network] };
        let held = needs.iter().filter(|need| launch.provision.held.remove(*need));
        self.effects.extend(held.map(|&need| Effect::Release { launch: id, need }));
        let is_leaving = matches!(launch.phase, Phase::Returning | Phase::Releasing { .. });
        // Ranges of user ids are few, and a launch may be forgotten late.
        if is_quiet && (is_leaving || launch.never_begun && launch.provision.held.remove(&Need::Cgroup)) {
            self.effects.push(Effect::Release { launch: id, need: Need::Cgroup });
        }
    }

    pub(crate) fn on_forget(&mut self, id: LaunchId) {
        // One that went back to the caller has left its sandbox.
        let launch = self.launches.entry(id).or_insert_with(|| Launch::new(NO_INSTANCE, Phase::Ended));
        launch.forget = true;
        match launch.phase {
            Phase::Ended => self.begin_releasing(id),
            _ => self.on_kill(id, 0),
        }
    }

    pub(crate) fn begin_releasing(&mut self, id: LaunchId) {
        let Some(launch) = self.launches.get_mut(&id) else { return };
        // Once more: their makers may have failed to release them, or to list them.
        launch.provision.held.extend([Need::Network, Need::Disk]);
        let instance = launch.instance;
        self.order(instance, Order::Forget(id));
        self.leave_for(id, Phase::Releasing { tries: 0 });
    }

    pub(crate) fn on_cgroup_released(&mut self, id: LaunchId, is_gone: bool, facts: &dyn Facts) {
        let Some(launch) = self.launches.get_mut(&id) else { return };
        let orphan = launch.orphan;
        match &mut launch.phase {
            Phase::Releasing { tries } if !is_gone => {
                *tries += 1;
                let pause = backoff_ms(*tries);
                if is_populated(facts, id) {
                    // On v1 init moves itself: one whose supervisor has died may have come late.
                    self.effects.push(Effect::KillProcesses(id));
                }
                self.arm(Timer::Release(id), pause);
            }
            Phase::Releasing { .. } => {
                self.effects.push(Effect::Release { launch: id, need: Need::Sandbox });
                self.remove(id);
                if let Some(recovering) = self.recovering.as_mut().filter(|_| orphan) {
                    recovering.removed.insert(id);
                }
                self.tell(if orphan {
                    Event::OrphanRemoved { launch: id }
                } else {
                    Event::Gone { launch: id }
                });
            }
            // No process was ever in its cgroup. If that stays all the same, it goes when the launch is forgotten.
            Phase::Returning => {
                self.remove(id);
                self.tell(Event::NotStarted { launch: id });
            }
            _ => {}
        }
    }

    fn remove(&mut self, id: LaunchId) {
        let Some(Launch { instance, .. }) = self.launches.remove(&id) else { return };
        self.timers.cancel_all_of(id);
        if let Some(recovering) = &mut self.recovering {
            recovering.leaving.remove(&id);
        }
        let Some(supervisor) = self.supervisors.get_mut(&instance) else { return };
        supervisor.launches.remove(&id);
        if supervisor.is_dead() {
            self.effects.push(Effect::RemoveRecord { instance, launch: id });
            self.bury(instance);
        } else if supervisor.launches.is_empty() {
            self.arm(Timer::Idle(instance), self.config.supervisor_idle_ms);
        }
    }
}
