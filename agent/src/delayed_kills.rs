//! The shutdown delay: clients keep connecting to a task until its withdrawal has reached them.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_types::{LaunchId, Reason};
use tokio::time::Instant;

use crate::core::{Core, Phase};
use crate::discovery::Discovery;

/// How often the endpoint table is checked for the withdrawal.
const POLL: Duration = Duration::from_millis(50);

struct Kill {
    check_at: Instant,
    due: Instant,
    grace_ms: u64,
}

#[derive(Default)]
pub(crate) struct DelayedKills(BTreeMap<LaunchId, Kill>);

impl DelayedKills {
    /// Returns whether the kill is delayed. A repeated kill is not, nor is one with a deadline, such as a preemption.
    pub(crate) fn delay(&mut self, core: &Core, launch: LaunchId, grace_ms: u64) -> bool {
        let requested = core.launch(launch).filter(|it| {
            it.phase == Phase::Running && it.kill.is_some_and(|kill| kill.reason == Reason::KillRequested)
        });
        let delay_ms = requested.and_then(|it| it.order).map_or(0, |it| it.spec.traffic.shutdown_delay_ms);
        let is_delayed = self.0.remove(&launch).is_none() && delay_ms > 0 && grace_ms > 0;
        if is_delayed {
            let now = Instant::now();
            self.0
                .insert(launch, Kill { check_at: now, due: now + Duration::from_millis(delay_ms), grace_ms });
        }
        is_delayed
    }

    pub(crate) fn forget(&mut self, launch: LaunchId) {
        self.0.remove(&launch);
    }

    pub(crate) fn deadlines(&self) -> impl Iterator<Item = Instant> {
        self.0.values().map(|kill| kill.check_at.min(kill.due))
    }

    /// The launches to kill now, with their grace periods. Without a substitute, a delay would only prolong the outage.
    pub(crate) fn take_due(&mut self, core: &Core, discovery: &Discovery) -> Vec<(LaunchId, u64)> {
        let (now, mut due) = (Instant::now(), Vec::new());
        self.0.retain(|launch, kill| {
            if kill.check_at <= now {
                match core.launch(*launch).and_then(|it| discovery.has_substitute(it.order?)) {
                    None => kill.check_at = now + POLL,
                    Some(true) => kill.check_at = kill.due,
                    Some(false) => kill.due = now,
                }
            }
            due.extend((kill.due <= now).then_some((*launch, kill.grace_ms)));
            kill.due > now
        });
        due
    }
}
