//! Keeps a master's endpoint table current, and feeds the leader's to agents' sessions.
//!
//! The table is derived from clones of the registry, off the driver's thread. It gets a new version only at a tick in the log,
//! which the leader commits when it sees a difference. So every master has the same versions.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use proffer_types::call::Call;
use proffer_types::{Epoch, Sight};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use super::changes::Tracker;
use super::table::{Parts, Position, Table};
use crate::driver::{Handle, Progress};

/// The shortest pause between two updates of the table, on a leader and on a follower.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const FOLLOWER_PAUSE: Duration = Duration::from_millis(500);
/// The leader's pause is this multiple of the time that an update took, which bounds its share of a CPU.
const PAUSE_FACTOR: u32 = 10;
/// The cap on that multiple, because the measured time includes any stall of the process.
const SCALED_PAUSE_MAX: Duration = Duration::from_secs(3);
/// The pause after a change is at least this long for each agent, because each gets a message.
const PAUSE_PER_AGENT: Duration = Duration::from_micros(100);
/// The sending time that a message is charged: about twice its CPU time, and its bytes at 1 Gbit/s. A change for all agents at
/// once would otherwise delay frameworks' calls and the replies to pings.
const TIME_PER_MESSAGE: Duration = Duration::from_micros(40);
const TIME_PER_BYTE: Duration = Duration::from_nanos(8);
/// How much sending time is saved up while there is nothing to send.
const BURST: Duration = Duration::from_millis(50);

/// The pause after an update that `took` so long, and was sent to so many agents.
fn leader_pause(took: Duration, agents: u32) -> Duration {
    (took * PAUSE_FACTOR).clamp(PAUSE_MIN, SCALED_PAUSE_MAX).max(PAUSE_PER_AGENT * agents)
}

/// Spreads the messages of all sessions over time.
#[derive(Default)]
struct Pacer {
    free_at: Option<Instant>,
}

impl Pacer {
    /// When a message of this size may be sent.
    fn reserve(&mut self, bytes: usize, now: Instant) -> Instant {
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        let due = self.free_at.map_or(earliest, |free_at| free_at.max(earliest));
        self.free_at = Some(due + TIME_PER_MESSAGE + TIME_PER_BYTE * bytes as u32);
        due
    }
}

/// The endpoint table of this master. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Publisher {
    table: Arc<Mutex<Table>>,
    pacer: Arc<Mutex<Pacer>>,
    /// The leadership in which the table was last current, and the number of its version then.
    version: watch::Receiver<(Epoch, u64)>,
}

/// The result of an update.
struct Update {
    /// `None` on a follower.
    epoch: Option<Epoch>,
    /// Whether the registry has changes that wait for a tick.
    is_behind: bool,
    took: Duration,
}

impl Publisher {
    /// Keeps the table current until the master stops.
    pub(crate) fn start(handle: Handle) -> Self {
        let (published, version) = watch::channel(Default::default());
        let publisher = Self { table: Arc::default(), pacer: Arc::default(), version };
        tokio::spawn(publisher.clone().run(handle, published));
        publisher
    }

    async fn run(self, handle: Handle, published: watch::Sender<(Epoch, u64)>) -> Option<()> {
        let (mut applied, mut leader) = (handle.feed().changes(), handle.leader());
        let mut tracker = Tracker::default();
        loop {
            let led = leader.borrow_and_update().is_self;
            let Update { mut epoch, is_behind, mut took } = self.update(&handle, &mut tracker).await?;
            let needs_tick = is_behind && epoch.is_some();
            if needs_tick {
                let is_committed = handle.call(Sight::master(), Call::Tick).await.is_ok();
                epoch = epoch.filter(|_| is_committed);
                took += self.update(&handle, &mut tracker).await?.took;
            }
            let pause = epoch.map_or(FOLLOWER_PAUSE, |epoch| {
                let version = (epoch, self.table().version);
                let changed = published.send_if_modified(|last| std::mem::replace(last, version) != version);
                let told = if changed { published.receiver_count() as u32 } else { 0 };
                leader_pause(took, told)
            });
            let has_new_role = timeout(pause, leader.wait_for(|it| it.is_self != led)).await.is_ok();
            if !has_new_role && !needs_tick {
                tokio::select! {
                    biased;
                    woken = applied.changed() => woken.ok()?,
                    woken = leader.changed() => woken.ok()?,
                }
            }
        }
    }

    /// Makes a version for each tick, and stages what was applied after the last.
    async fn update(&self, handle: &Handle, tracker: &mut Tracker) -> Option<Update> {
        let Progress { ticks, registry, epoch } = handle.progress().await?;
        let (publisher, mut moved) = (self.clone(), std::mem::take(tracker));
        let work = crate::embedded::off_thread(move || {
            let started = Instant::now();
            for tick in ticks {
                let changes = moved.advance(&tick);
                publisher.table().apply(changes);
            }
            let changes = moved.advance(&registry);
            let is_behind = publisher.table().stage(changes);
            (moved, Update { epoch, is_behind, took: started.elapsed() })
        });
        let update;
        (*tracker, update) = work.await.ok()?;
        Some(update)
    }

    pub(crate) fn subscribe(&self) -> Subscription {
        Subscription { publisher: self.clone(), position: None, parts: Parts::default(), sent: 0, due: None }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The changes of the table for one agent.
pub(crate) struct Subscription {
    publisher: Publisher,
    /// The agent's, after `parts`. `None` if it wants no table.
    pub(crate) position: Option<Position>,
    parts: Parts,
    sent: usize,
    /// When the next part may be sent.
    due: Option<Instant>,
}

impl Subscription {
    /// The next message; `None` if the agent wants none. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<Bytes> {
        let position = self.position.as_mut()?;
        while self.sent == self.parts.len() {
            (self.parts, self.sent) = (Parts::default(), 0);
            // A table from before this leadership may be older than the agent's.
            if self.publisher.version.borrow_and_update().0 == position.epoch {
                let mut table = self.publisher.table();
                (self.parts, position.digest) = (table.since(*position), table.digest());
            }
            if self.parts.is_empty() {
                self.publisher.version.changed().await.ok()?;
            }
        }
        let part = self.parts[self.sent].clone();
        let due = *self.due.get_or_insert_with(|| {
            let mut pacer = self.publisher.pacer.lock().unwrap_or_else(PoisonError::into_inner);
            pacer.reserve(part.len(), Instant::now())
        });
        if due > Instant::now() {
            sleep_until(due).await;
        }
        (self.due, self.sent) = (None, self.sent + 1);
        Some(part)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_during_an_update_does_not_multiply() {
        let pause_ms = |took_ms, agents| leader_pause(Duration::from_millis(took_ms), agents).as_millis();
        assert_eq!(
            [pause_ms(0, 3), pause_ms(100, 3), pause_ms(5_000, 3), pause_ms(0, 50_000)],
            [50, 1_000, 3_000, 5_000]
        );
    }

    #[test]
    fn small_changes_are_sent_at_once_and_large_ones_are_spread() {
        let (mut pacer, now) = (Pacer::default(), Instant::now() + BURST);
        assert!((0..1_000).all(|_| pacer.reserve(1_000, now) <= now));
        let later = now + Duration::from_secs(60);
        let last = (0..=10_000).map(|_| pacer.reserve(20_000, later)).last();
        assert_eq!(last, Some(later + Duration::from_secs(2) - BURST));
    }
}
