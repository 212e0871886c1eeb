//! When to tick.

use std::time::{Duration, Instant};

/// Ticks at a fixed interval, but never makes up for those it missed: a node that was starved would otherwise
/// take its own starvation for the leader's silence, and stand for election after every pause of its machine.
#[derive(Debug)]
pub(super) struct Ticker {
    interval: Duration,
    next: Instant,
    worst_lateness: Duration,
}

impl Ticker {
    pub(super) fn new(now: Instant, interval: Duration) -> Ticker {
        Ticker { interval, next: now + interval, worst_lateness: Duration::ZERO }
    }

    /// The time of the first tick after `deferred` ones.
    pub(super) fn after(&self, deferred: u32) -> Instant {
        self.next + self.interval * deferred
    }

    /// Takes those of the `deferred` ticks that are due, and returns their number.
    pub(super) fn catch_up(&mut self, now: Instant, deferred: u32) -> u32 {
        let due = (0..deferred).find(|ticks| self.after(*ticks) > now).unwrap_or(deferred);
        self.next = self.after(due);
        due
    }

    /// Whether to tick now, once.
    pub(super) fn is_due(&mut self, now: Instant) -> bool {
        let Some(lateness) = now.checked_duration_since(self.next) else { return false };
        self.worst_lateness = self.worst_lateness.max(lateness);
        self.next = if lateness > self.interval { now } else { self.next } + self.interval;
        true
    }

    pub(super) fn worst_lateness(&self) -> Duration {
        self.worst_lateness
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missed_ticks_are_dropped() {
        let start = Instant::now();
        let ms = |n| start + Duration::from_millis(n);
        let mut ticker = Ticker::new(start, Duration::from_millis(10));
        assert!(!ticker.is_due(ms(9)));
        assert!(ticker.is_due(ms(12)));
        assert_eq!(ticker.after(0), ms(20), "a little late: the rhythm stays");
        assert!(ticker.is_due(ms(520)));
        assert!(!ticker.is_due(ms(520)) && !ticker.is_due(ms(529)), "fifty ticks late is one tick");
        assert!(ticker.is_due(ms(530)));
        assert_eq!(ticker.worst_lateness(), Duration::from_millis(500));
    }

    #[test]
    fn only_deferred_ticks_are_made_up_for() {
        let start = Instant::now();
        let ms = |n| start + Duration::from_millis(n);
        let mut ticker = Ticker::new(start, Duration::from_millis(10));
        assert_eq!(ticker.after(4), ms(50));
        assert_eq!((ticker.catch_up(ms(31), 4), ticker.is_due(ms(31))), (3, false));
        assert_eq!((ticker.catch_up(ms(60), 2), ticker.is_due(ms(60))), (2, true));
        assert_eq!(ticker.worst_lateness(), Duration::ZERO);
        assert_eq!((ticker.catch_up(ms(900), 4), ticker.is_due(ms(900))), (4, true));
        assert_eq!(ticker.after(0), ms(910));
    }
}
