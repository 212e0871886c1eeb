//! Batches statuses on a busy node. On a quiet node they are sent at once.

use std::collections::BTreeSet;

use proffer_types::LaunchId;
use proffer_types::event::AgentReport;
use tokio::time::{Duration, Instant};

/// The longest time that statuses wait for the confirmation of earlier ones.
const PATIENCE: Duration = Duration::from_millis(5);
/// The shortest time between two batches on a busy node.
const GAP: Duration = Duration::from_millis(8);
/// The same while [`BACKLOG`] launches wait for their start. That takes the node longer, so nothing is gained by telling the
/// framework earlier that there is room for more.
const BACKLOG_GAP: Duration = Duration::from_millis(24);
const BACKLOG: usize = 32;
/// The level (see [`Batching`]) falls by one in this time.
const SHARE: Duration = Duration::from_millis(2);
/// Above this level the node is busy, and batches are [`GAP`] apart.
const BUSY: f64 = 16.0;
/// However long a node was busy, it is quiet again an eighth of a second later.
const LEVEL_MAX: f64 = 64.0;
/// Below this level nothing waits: there is nothing to batch.
const QUIET: f64 = 8.0;

/// Holds statuses back while earlier ones are being committed. A status that is sent alone costs the masters a log
/// entry, the framework an update, and its acknowledgement another log entry. A batch costs the same once.
///
/// The level is a leaky bucket: it rises by one with each status sent, and falls over time.
#[derive(Debug, Default)]
pub(crate) struct Batching {
    /// The last status that was sent, and how long others wait for its confirmation.
    on_its_way: Option<(LaunchId, u32, Instant)>,
    /// The time of the last batch.
    last: Option<Instant>,
    /// The level at that time.
    level: f64,
    /// Launches that the containerizer has, and of which no status was sent since.
    starting: BTreeSet<LaunchId>,
}

impl Batching {
    /// Records that the containerizer has a launch.
    pub(crate) fn launched(&mut self, launch: LaunchId) {
        self.starting.insert(launch);
    }

    /// How long `reports` must wait; `None` to send them now. Only statuses wait, and only if there are few.
    pub(crate) fn holds(&self, reports: &[AgentReport], most: usize, now: Instant) -> Option<Instant> {
        let level = self.level_at(now);
        if level < QUIET {
            return None;
        }
        let gap = if self.starting.len() >= BACKLOG { BACKLOG_GAP } else { GAP };
        let apart = self.last.filter(|_| level > BUSY).map(|last| last + gap);
        let until = self.on_its_way.map(|(_, _, until)| until).max(apart).filter(|until| *until > now)?;
        let patient = |report: &AgentReport| matches!(report, AgentReport::Status { .. });
        (!reports.is_empty() && reports.len() < most && reports.iter().all(patient)).then_some(until)
    }

    /// Records that `reports` were sent.
    pub(crate) fn sent(&mut self, reports: &[AgentReport], now: Instant) {
        let mut statuses = reports.iter().filter_map(|report| match report {
            AgentReport::Status { launch, status } => Some((*launch, status.task_seq)),
            _ => None,
        });
        let count = statuses.clone().count();
        for (launch, _) in statuses.clone() {
            self.starting.remove(&launch);
        }
        if let Some((launch, task_seq)) = statuses.next_back() {
            self.on_its_way = Some((launch, task_seq, now + PATIENCE));
            self.level = (self.level_at(now) + count as f64).min(LEVEL_MAX);
            self.last = Some(now);
        }
    }

    fn level_at(&self, now: Instant) -> f64 {
        let quiet = self.last.map_or(Duration::ZERO, |last| now.saturating_duration_since(last));
        (self.level - quiet.as_secs_f64() / SHARE.as_secs_f64()).max(0.0)
    }

    /// Records that statuses of a launch are committed up to a number. Confirmations arrive in order.
    pub(crate) fn confirmed(&mut self, launch: LaunchId, up_to: u32) {
        self.on_its_way.take_if(|(awaited, task_seq, _)| *awaited == launch && *task_seq <= up_to);
    }
}

#[cfg(test)]
mod tests {
    use proffer_types::record::Status;
    use proffer_types::{Reason, Source, TaskState};

    use super::*;

    fn status(launch: u64, task_seq: u32) -> AgentReport {
        let mut status = Status::new(TaskState::Running, Reason::None, Source::Agent);
        status.task_seq = task_seq;
        AgentReport::Status { launch: LaunchId(launch), status }
    }

    #[test]
    fn on_a_quiet_node_nothing_waits() {
        let (mut batching, now) = (Batching::default(), Instant::now());
        // Of a task that is ended: the second comes before the first is confirmed.
        let (killing, killed) = ([status(1, 2)], [status(1, 3)]);
        batching.sent(&killing, now);
        assert_eq!(batching.holds(&killed, 9, now), None);
        batching.sent(&killed, now);
        // Many tasks that end together are another thing.
        let many: Vec<AgentReport> = (2..8).map(|launch| status(launch, 2)).collect();
        batching.sent(&many, now);
        assert_eq!(batching.holds(&killed, 9, now), Some(now + PATIENCE));
        assert_eq!(batching.holds(&killed, 9, now + SHARE), None, "quiet again");
    }

    #[test]
    fn statuses_wait_for_the_confirmation_of_those_before_them() {
        let (mut batching, now) = (Batching::default(), Instant::now());
        let (first, second) = ([status(1, 1), status(2, 4)], [status(1, 2)]);
        for n in 10..18 {
            batching.sent(&[status(n, 1)], now);
            batching.confirmed(LaunchId(n), 1);
        }
        assert_eq!(batching.holds(&first, 9, now), None, "nothing is on its way");
        batching.sent(&first, now);
        assert_eq!(batching.holds(&second, 9, now), Some(now + PATIENCE));
        assert_eq!(batching.holds(&second, 1, now), None, "as many as fit a message");
        assert_eq!(batching.holds(&[], 9, now), None);
        assert_eq!(batching.holds(&[status(1, 2), AgentReport::Pong { n: 1 }], 9, now), None);
        batching.confirmed(LaunchId(1), 9);
        batching.confirmed(LaunchId(2), 3);
        assert!(batching.holds(&second, 9, now).is_some(), "the last one is not confirmed");
        batching.confirmed(LaunchId(2), 4);
        assert_eq!(batching.holds(&second, 9, now), None);
        batching.sent(&second, now);
        assert_eq!(batching.holds(&first, 9, now + PATIENCE), None, "nobody confirms");
    }

    #[test]
    fn a_node_with_a_backlog_sends_less_often_and_recovers_soon() {
        let (mut batching, now) = (Batching::default(), Instant::now());
        (0..10_032).for_each(|n| batching.launched(LaunchId(n)));
        let mut start = |launches: std::ops::Range<u64>| {
            batching.sent(&launches.clone().map(|n| status(n, 1)).collect::<Vec<_>>(), now);
            batching.confirmed(LaunchId(launches.end - 1), 1);
            batching.holds(&[status(0, 2)], 9, now)
        };
        assert_eq!([start(0..10_000), start(10_000..10_001)], [Some(now + BACKLOG_GAP), Some(now + GAP)]);
        let later = now + Duration::from_millis(125);
        batching.sent(&[status(0, 2)], later);
        assert_eq!(batching.holds(&[status(1, 2)], 9, later), None);
    }

    #[test]
    fn messages_of_a_busy_node_are_apart() {
        let (mut batching, mut now) = (Batching::default(), Instant::now());
        for n in 0..20 {
            batching.sent(&[status(n, 1)], now);
            batching.confirmed(LaunchId(n), 1);
        }
        let next = [status(20, 1)];
        assert_eq!(batching.holds(&next, 9, now), Some(now + GAP), "confirmed, and yet");
        now += SHARE * 10;
        batching.sent(&next, now);
        batching.confirmed(LaunchId(20), 1);
        assert_eq!(batching.holds(&next, 9, now), None, "it was quiet for a while");
    }
}
