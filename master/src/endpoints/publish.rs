//! Keeps the leader's endpoint table current, and feeds it to agents' sessions.
//!
//! The table is derived from a clone of the registry, off the driver's thread. Changes that are committed meanwhile become one
//! change of the table.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proffer_types::Epoch;
use proffer_wire::agent::v1 as pb;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::changes::Tracker;
use super::table::Table;
use crate::driver::{Handle, State};

/// The shortest pause between two updates of the table.
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// The pause is at least this multiple of the time that an update took, which bounds its share of a CPU.
const PAUSE_FACTOR: u32 = 20;
/// The pause after a change is at least this long for each agent, because each gets a message.
const PAUSE_PER_AGENT: Duration = Duration::from_micros(100);
/// The sending time that one record for one agent is charged, about twice its CPU time. A large change for all agents at once
/// would otherwise delay the replies to pings until connections are closed, and their agents need the table again.
const TIME_PER_RECORD: Duration = Duration::from_micros(2);
/// How much sending time is saved up while there is nothing to send.
const BURST: Duration = Duration::from_millis(500);

/// Spreads the messages of all sessions over time.
#[derive(Default)]
struct Pacer {
    free_at: Option<Instant>,
}

impl Pacer {
    /// When a message with this many records may be sent.
    fn reserve(&mut self, records: usize, now: Instant) -> Instant {
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        let due = self.free_at.map_or(earliest, |free_at| free_at.max(earliest));
        self.free_at = Some(due + TIME_PER_RECORD * records as u32);
        due
    }
}

/// The endpoint table of this master. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Publisher {
    table: Arc<Mutex<Table>>,
    pacer: Arc<Mutex<Pacer>>,
    /// The leadership in which the table was last updated. Also marked as changed when the table changes.
    epoch: watch::Receiver<Epoch>,
}

impl Publisher {
    /// Keeps the table current while this master leads, until it stops.
    pub(crate) fn start(handle: Handle) -> Self {
        let (updated, epoch) = watch::channel(Epoch::default());
        let publisher = Self { table: Arc::default(), pacer: Arc::default(), epoch };
        tokio::spawn(publisher.clone().run(handle, updated));
        publisher
    }

    async fn run(self, handle: Handle, updated: watch::Sender<Epoch>) {
        let (mut applied, mut leader) = (handle.feed().changes(), handle.leader());
        let mut tracker = Tracker::default();
        loop {
            if !leader.borrow().is_self {
                tracker.release();
            }
            if leader.wait_for(|leader| leader.is_self).await.is_err() {
                return;
            }
            let mut pause = PAUSE_MIN;
            if let Ok(State { registry, epoch }) = handle.state().await {
                let publisher = self.clone();
                let update = crate::embedded::off_thread(move || {
                    let started = Instant::now();
                    let changes = tracker.advance(&registry);
                    let changed = publisher.table().apply(changes);
                    (tracker, changed, started.elapsed())
                });
                let Ok((advanced, changed, took)) = update.await else { return };
                tracker = advanced;
                updated.send_if_modified(|last| std::mem::replace(last, epoch) != epoch || changed);
                let told = if changed { updated.receiver_count() as u32 } else { 0 };
                pause = pause.max(took * PAUSE_FACTOR).max(PAUSE_PER_AGENT * told);
            }
            tokio::time::sleep(pause).await;
            let woken = tokio::select! {
                biased;
                woken = applied.changed() => woken,
                woken = leader.changed() => woken,
            };
            if woken.is_err() {
                return;
            }
        }
    }

    /// The feed of a session under the leadership `epoch`. It starts when the digest of the agent's table is sent.
    pub(crate) fn subscribe(&self, epoch: Epoch) -> (oneshot::Sender<u64>, Subscription) {
        let (start, hello) = oneshot::channel();
        let (publisher, queue) = (self.clone(), VecDeque::new());
        (start, Subscription { publisher, epoch, hello: Some(hello), digest: None, queue, due: None })
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The changes of the table for one agent.
pub(crate) struct Subscription {
    publisher: Publisher,
    epoch: Epoch,
    hello: Option<oneshot::Receiver<u64>>,
    /// Of the agent's table after `queue`. `None` if the agent wants no table.
    digest: Option<u64>,
    queue: VecDeque<Arc<pb::EndpointTable>>,
    /// When the first of `queue` may be sent.
    due: Option<Instant>,
}

impl Subscription {
    /// The next message; `None` if there will be no more. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<pb::MasterItem> {
        if let Some(hello) = &mut self.hello {
            self.digest = hello.await.ok();
            self.hello = None;
        }
        let digest = self.digest.as_mut()?;
        loop {
            // A table from an earlier leadership of this master may be older than the agent's.
            if self.queue.is_empty() && *self.publisher.epoch.borrow_and_update() == self.epoch {
                let mut table = self.publisher.table();
                self.queue = table.since(*digest).into();
                *digest = table.digest();
            }
            if let Some(part) = self.queue.front() {
                let due = *self.due.get_or_insert_with(|| {
                    let mut pacer = self.publisher.pacer.lock().unwrap_or_else(PoisonError::into_inner);
                    pacer.reserve(part.records.len(), Instant::now())
                });
                if due > Instant::now() {
                    tokio::time::sleep_until(due).await;
                }
                self.due = None;
            }
            if let Some(part) = self.queue.pop_front() {
                let item = pb::master_item::Item::Endpoints(Arc::unwrap_or_clone(part));
                return Some(pb::MasterItem { item: Some(item) });
            }
            self.publisher.epoch.changed().await.ok()?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_changes_are_sent_at_once_and_large_ones_are_spread() {
        let (mut pacer, now) = (Pacer::default(), Instant::now() + BURST);
        assert!((0..10_000).all(|_| pacer.reserve(10, now) <= now));
        let later = now + Duration::from_secs(60);
        let last = (0..=10_000).map(|_| pacer.reserve(1_000, later)).last();
        assert_eq!(last, Some(later + Duration::from_secs(20) - BURST));
    }
}
