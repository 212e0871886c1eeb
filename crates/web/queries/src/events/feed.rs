//! The ring buffer of recent events, and its readers.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use proffer_types::Sight;
use tokio::sync::watch;

use super::{Cursor, Event, are_all_seen};

/// Events that are kept: about 10 MiB.
const KEPT_MAX: usize = 32_768;
/// A reader gets a new cursor after this many hidden events, because its old one would eventually expire.
pub const HIDDEN_MAX: usize = 4_096;

/// The last events. Cheap to clone: clones share them.
#[derive(Clone)]
pub struct Feed {
    ring: Arc<Mutex<Ring>>,
    /// Counts what was done to the ring.
    changed: watch::Sender<u64>,
}

struct Ring {
    events: VecDeque<Arc<Event>>,
    /// Nothing up to here is kept.
    floor: Cursor,
    /// Everything up to this index is in, as far as it is kept.
    applied: u64,
    cell: Option<proffer_types::ClusterId>,
}

/// The events that were asked for are kept no more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("events up to index {} are no longer retained: start after it, or omit the start position", floor.index)]
pub struct Lost {
    /// Where what is kept begins.
    pub floor: Cursor,
}

/// Some events.
#[derive(Debug, Default)]
pub struct Batch {
    /// In order.
    pub events: Vec<Arc<Event>>,
    /// Everything up to here was told.
    pub cursor: Cursor,
    /// How many events were left out because their reader may not see them.
    pub hidden: usize,
    /// The cluster, once it is known.
    pub cluster: Option<proffer_types::ClusterId>,
    /// There are no more at the moment.
    pub last: bool,
}

impl Default for Feed {
    fn default() -> Self {
        let ring = Ring { events: VecDeque::new(), floor: Cursor::default(), applied: 0, cell: None };
        Self { ring: Arc::new(Mutex::new(ring)), changed: watch::Sender::new(0) }
    }
}

impl Feed {
    /// Takes what became true, in order; `applied` is the index that the master has come to.
    pub fn push(&self, applied: u64, cluster: Option<proffer_types::ClusterId>, events: Vec<Event>) {
        let mut ring = self.lock();
        for event in events {
            if ring.events.len() == KEPT_MAX
                && let Some(oldest) = ring.events.pop_front()
            {
                ring.floor = oldest.at;
            }
            ring.events.push_back(Arc::new(event));
        }
        ring.applied = ring.applied.max(applied);
        ring.cell = cluster.or(ring.cell);
        drop(ring);
        self.changed.send_modify(|count| *count += 1);
    }

    /// Changes whenever entries were applied.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// The state was replaced by one that includes `index`: what happened up to there is not known.
    pub fn restored(&self, index: u64, cluster: Option<proffer_types::ClusterId>) {
        let mut ring = self.lock();
        ring.events = VecDeque::new();
        ring.floor = Cursor { index, ordinal: u32::MAX };
        ring.applied = index;
        ring.cell = cluster;
        drop(ring);
        self.changed.send_modify(|count| *count += 1);
    }

    /// At most `max` events after `after`, or from the oldest on. Those that may not be seen are skipped.
    ///
    /// # Errors
    /// They are kept no more.
    pub fn read(&self, sight: &Sight, after: Option<Cursor>, max: usize) -> Result<Batch, Lost> {
        let mut batch = self.read_all(after, max)?;
        if are_all_seen(sight) || max == 0 {
            return Ok(batch);
        }
        let mut seen = Vec::new();
        let mut hidden = 0;
        loop {
            let taken = batch.events.len();
            let before = seen.len();
            seen.extend(std::mem::take(&mut batch.events).into_iter().filter(|event| event.is_seen(sight)));
            hidden += taken - (seen.len() - before);
            if batch.last || seen.len() >= max || hidden >= HIDDEN_MAX {
                return Ok(Batch { events: seen, hidden, ..batch });
            }
            batch = self.read_all(Some(batch.cursor), max - seen.len())?;
        }
    }

    fn read_all(&self, after: Option<Cursor>, max: usize) -> Result<Batch, Lost> {
        let ring = self.lock();
        let after = after.unwrap_or(ring.floor);
        if after < ring.floor {
            return Err(Lost { floor: ring.floor });
        }
        let first = ring.events.partition_point(|event| event.at <= after);
        let events: Vec<_> = ring.events.iter().skip(first).take(max).cloned().collect();
        let last = first + events.len() == ring.events.len();
        let end = match events.last() {
            Some(event) if !last => event.at,
            // The next entry has a higher index.
            _ => Cursor { index: ring.applied, ordinal: u32::MAX },
        };
        Ok(Batch { events, cursor: end.max(after), hidden: 0, cluster: ring.cell, last })
    }

    /// At most `max` events before `before`, the newest first, that may be seen and that `wanted` lets through; whether
    /// there are more; and the cluster.
    pub fn latest(
        &self,
        sight: &Sight,
        before: Option<Cursor>,
        max: usize,
        wanted: impl Fn(&Event) -> bool,
    ) -> (Vec<Arc<Event>>, bool, Option<proffer_types::ClusterId>) {
        let ring = self.lock();
        let end = ring.events.partition_point(|event| before.is_none_or(|before| event.at < before));
        let wanted = |event: &&Arc<Event>| wanted(event) && event.is_seen(sight);
        let mut found = ring.events.range(..end).rev().filter(wanted).cloned();
        let events: Vec<_> = found.by_ref().take(max).collect();
        (events, found.next().is_some(), ring.cell)
    }

    /// Whether what comes after `after` is kept no more.
    pub fn has_lost(&self, after: Cursor) -> bool {
        after < self.lock().floor
    }

    /// Sees what is done to the feed from now on.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    fn lock(&self) -> MutexGuard<'_, Ring> {
        self.ring.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use proffer_types::CallerKind;
    use proffer_types::record::{Grant, Rights};

    use super::super::*;
    use super::*;

    fn event(index: u64, ordinal: u32) -> Event {
        Event {
            at: Cursor { index, ordinal },
            wall_ms: 0,
            cell: CellTag(1),
            subject: None,
            name: String::new(),
            whose: Whose::Clusters,
            fact: Fact::Changed(Change::Formed),
        }
    }

    fn places(batch: &Batch) -> Vec<(u64, u32)> {
        batch.events.iter().map(|event| (event.at.index, event.at.ordinal)).collect()
    }

    #[test]
    fn events_are_read_after_a_place() {
        let feed = Feed::default();
        feed.push(7, None, vec![event(3, 0), event(3, 2), event(5, 0)]);
        let batch = feed.read(&Sight::master(), None, 2).expect("all is kept");
        assert_eq!(
            (places(&batch), batch.cursor, batch.last),
            (vec![(3, 0), (3, 2)], Cursor { index: 3, ordinal: 2 }, false)
        );
        let batch = feed.read(&Sight::master(), Some(batch.cursor), 2).expect("all is kept");
        assert_eq!((places(&batch), batch.last), (vec![(5, 0)], true));
        assert_eq!(batch.cursor, Cursor { index: 7, ordinal: u32::MAX });
        // A place that another master has come to already.
        let ahead = Cursor { index: 9, ordinal: 1 };
        let batch = feed.read(&Sight::master(), Some(ahead), 2).expect("nothing is lost");
        assert_eq!((places(&batch), batch.cursor), (vec![], ahead));
    }

    #[test]
    fn what_is_kept_no_more_is_said() {
        let feed = Feed::default();
        feed.push(1, None, (0..KEPT_MAX as u32 + 10).map(|n| event(1, n)).collect());
        let first = Cursor { index: 1, ordinal: 8 };
        assert_eq!(
            feed.read(&Sight::master(), Some(first), 1).unwrap_err().floor,
            Cursor { index: 1, ordinal: 9 }
        );
        assert!(feed.has_lost(first));
        assert_eq!(
            places(&feed.read(&Sight::master(), Some(Cursor { index: 1, ordinal: 9 }), 1).unwrap()),
            [(1, 10)]
        );
        assert_eq!(places(&feed.read(&Sight::master(), None, 1).unwrap()), [(1, 10)]);
        // A snapshot invalidates all earlier cursors.
        feed.restored(50, None);
        assert!(feed.has_lost(Cursor { index: 49, ordinal: 7 }));
        assert!(feed.read(&Sight::master(), None, 1).unwrap().events.is_empty());
        feed.push(51, None, vec![event(51, 0)]);
        assert_eq!(places(&feed.read(&Sight::master(), None, 9).unwrap()), [(51, 0)]);
    }

    #[test]
    fn the_latest_come_first() {
        let feed = Feed::default();
        feed.push(9, None, (1..=9).map(|index| event(index, 0)).collect());
        let latest = |before: Option<&str>, max| {
            let (events, more, _) =
                feed.latest(&Sight::master(), before.and_then(Cursor::parse), max, |event| {
                    event.at.index % 2 == 1
                });
            (events.iter().map(|event| event.at.index).collect::<Vec<_>>(), more)
        };
        assert_eq!(latest(None, 2), (vec![9, 7], true));
        assert_eq!(latest(Some("7.0"), 2), (vec![5, 3], true));
        assert_eq!(latest(Some("5"), 2), (vec![5, 3], true), "all of that index");
        assert_eq!(latest(Some("0"), 2), (vec![], false));
    }

    #[test]
    fn what_is_hidden_is_skipped_and_the_cursor_moves() {
        let account = |name: &str| Caller { principal: name.into(), kind: CallerKind::Account, revision: 1 };
        let sight = |name, grant| {
            Sight::new(account(name), Rights::Granted([Grant::parse(grant).expect("a grant")].into()))
        };
        let feed = Feed::default();
        let of = |index, role: &str| {
            let (owner, role) = (account("ci"), Role::new(role).expect("a role"));
            Event { whose: Whose::Launch { owner, role }, ..event(index, 0) }
        };
        let roles =
            (1..=9_000).map(|index| of(index, if index % 3_000 == 0 { "eng" } else { "engineering" }));
        feed.push(9_000, None, roles.collect());
        let places = |sight: &Sight| {
            let (mut found, mut after) = (Vec::new(), None);
            loop {
                let batch = feed.read(sight, after, 2).expect("all is kept");
                assert!(batch.events.len() <= 2 && Some(batch.cursor) > after);
                found.extend(batch.events.iter().map(|event| event.at.index));
                after = Some(batch.cursor);
                if batch.last {
                    assert_eq!(batch.cursor, Cursor { index: 9_000, ordinal: u32::MAX });
                    return found;
                }
            }
        };
        assert_eq!(places(&sight("eye", "viewer:eng")), [3_000, 6_000, 9_000]);
        assert_eq!(places(&sight("ci", "framework:eng")), [3_000, 6_000, 9_000]);
        assert_eq!(places(&sight("ci-2", "framework:eng")), [0; 0]);
        assert_eq!(places(&sight("eye", "viewer:/")).len(), 9_000);
        let (latest, more, _) = feed.latest(&sight("eye", "viewer:eng"), None, 2, |_| true);
        assert_eq!((latest[1].at.index, more), (6_000, true));
    }

    #[tokio::test]
    async fn a_watcher_is_woken() {
        let feed = Feed::default();
        let mut watch = feed.watch();
        feed.push(1, None, vec![event(1, 0)]);
        watch.changed().await.expect("the feed is there");
    }
}
