//! The stored histories: one compressed record for each object. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_records::{Happening, HistoryEntry, Repeats};
use proffer_types::canonical::digest;
use proffer_types::team::team_of;
use proffer_types::text::hex;
use serde::{Deserialize, Serialize};

use crate::store::encode;
use crate::store::side::{pack, unpack};

pub(super) const PREFIX: &str = "history/";
pub(crate) const RETENTION_MS: u64 = 7 * 24 * 3_600_000;
/// A record is rewritten for its expired entries only this much later.
const SLACK_MS: u64 = 24 * 3_600_000;
/// The entries of one class that an object keeps.
pub(super) const CLASS_MAX: usize = 100;
/// The newest of them are never merged, so that their output can be found.
const UNMERGED: usize = 30;
const MESSAGE_CHARS_MAX: usize = 400;
/// Of all histories together.
const BYTES_MAX: usize = 16 << 20;
const RECORDS_MAX: usize = 20_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Item {
    /// An item that is reported again, as after a failover, has the same one.
    pub(crate) id: String,
    pub(crate) entry: HistoryEntry,
    /// The agent and the launch of its task, if that has output.
    pub(crate) output: Option<(u64, u64)>,
}

/// Each class has its own limit, so that a crash loop pushes out no release.
fn class(kind: Happening) -> u8 {
    match kind {
        Happening::Failure => 0,
        Happening::Stop => 1,
        Happening::Problem | Happening::Recovery => 2,
        _ => 3,
    }
}

/// What is known of a record without unpacking it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Head {
    pub(crate) subject: String,
    pub(crate) object: String,
    team: String,
    oldest_ms: u64,
    pub(crate) newest_ms: u64,
}

/// Stored as its head in JSON, a line break, and its packed items.
#[derive(Debug, PartialEq)]
pub(crate) struct Record {
    pub(crate) head: Head,
    packed: Box<[u8]>,
}

impl Record {
    fn new(items: &[Item]) -> Option<Self> {
        let (first, last) = (&items.first()?.entry, &items.last()?.entry);
        let head = Head {
            subject: last.subject.clone(),
            object: last.object.clone(),
            team: last.role.as_deref().map(team_of).unwrap_or_default().into(),
            oldest_ms: first.last_ms(),
            newest_ms: items.iter().map(|it| it.entry.last_ms()).max()?,
        };
        Some(Self { head, packed: pack(&encode(&items)).into() })
    }

    /// The oldest first. A damaged record has none.
    pub(crate) fn items(&self) -> Vec<Item> {
        unpack(PREFIX, &self.packed).ok().and_then(|it| serde_json::from_slice(&it).ok()).unwrap_or_default()
    }
}

/// Makes room in a class. Of two neighbours with one message, the closest in time are merged; without any, the oldest goes.
fn trim(items: &mut Vec<Item>, of: u8, most: usize) {
    loop {
        let own = Vec::from_iter((0..items.len()).filter(|at| class(items[*at].entry.kind) == of));
        if own.len() <= most {
            return;
        }
        let pairs = own[..own.len() - UNMERGED.min(most / 2)].windows(2).map(|it| (it[0], it[1]));
        let equal = pairs.filter(|(a, b)| {
            let [a, b] = [a, b].map(|at| &items[*at].entry);
            (a.kind, &a.message, &a.role, &a.author) == (b.kind, &b.message, &b.role, &b.author)
        });
        match equal.min_by_key(|(a, b)| items[*b].entry.at_ms.saturating_sub(items[*a].entry.last_ms())) {
            Some((first, second)) => {
                let later = items.remove(second).entry;
                let count = |it: &HistoryEntry| it.repeats.map_or(0, |it| it.count);
                let first = &mut items[first].entry;
                let until_ms = first.last_ms().max(later.last_ms());
                first.repeats = Some(Repeats { count: count(first) + 1 + count(&later), until_ms });
            }
            None => drop(items.remove(own[0])),
        }
    }
}

/// Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Histories {
    /// By their keys in the store.
    records: imbl::OrdMap<String, Arc<Record>>,
    bytes: usize,
}

fn key(subject: &str, object: &str) -> String {
    format!("{PREFIX}{:.24}", hex(&digest(&(subject, object))))
}

impl Histories {
    pub(super) fn load(&mut self, key: String, stored: &[u8]) {
        let (head, packed) = stored.split_at(stored.iter().position(|it| *it == b'\n').unwrap_or(0));
        // A damaged one expires.
        let head = serde_json::from_slice(head).unwrap_or_default();
        self.set(key, Some(Record { head, packed: packed.get(1..).unwrap_or_default().into() }));
    }

    /// Empty if there is no such record.
    pub(super) fn stored(&self, key: &str) -> Vec<u8> {
        self.records
            .get(key)
            .map(|it| [&encode(&it.head)[..], b"\n", &it.packed].concat())
            .unwrap_or_default()
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Record> {
        self.records.values().map(Arc::as_ref)
    }

    pub(crate) fn of(&self, subject: &str, object: &str) -> Vec<Item> {
        self.records.get(&key(subject, object)).map(|it| it.items()).unwrap_or_default()
    }

    fn set(&mut self, key: String, record: Option<Record>) {
        self.bytes -= self.records.remove(&key).map_or(0, |it| it.packed.len());
        self.bytes += record.as_ref().map_or(0, |it| it.packed.len());
        self.records.extend(record.map(|it| (key, Arc::new(it))));
    }

    /// Adds items of one object. Returns the key of its record, if that has changed.
    pub(super) fn add(&mut self, new: Vec<Item>, now: u64) -> Option<String> {
        let first = &new.first()?.entry;
        let (key, mut items) = (key(&first.subject, &first.object), self.of(&first.subject, &first.object));
        let (before, mut is_changed) = (Vec::from_iter(items.iter().map(|it| it.entry.clone())), false);
        for mut item in new {
            item.entry.message = item.entry.message.chars().take(MESSAGE_CHARS_MAX).collect();
            let HistoryEntry { at_ms, kind, .. } = item.entry;
            let is_merged = |it: &HistoryEntry| {
                it.repeats.is_some()
                    && it.message == item.entry.message
                    && (it.at_ms..=it.last_ms()).contains(&at_ms)
            };
            if items.iter().any(|it| it.id == item.id) || before.iter().any(is_merged) {
                continue;
            }
            items.insert(items.partition_point(|it| it.entry.at_ms <= at_ms), item);
            trim(&mut items, class(kind), CLASS_MAX);
            is_changed = true;
        }
        items.retain(|it| it.entry.last_ms() + RETENTION_MS > now);
        is_changed.then(|| {
            self.set(key.clone(), Record::new(&items));
            key
        })
    }

    /// Removes what has expired from some records. Returns their keys.
    pub(super) fn expire(&mut self, most: usize, now: u64) -> Vec<String> {
        let due = self.records.iter().filter(|(_, it)| it.head.oldest_ms + RETENTION_MS + SLACK_MS < now);
        let keys = Vec::from_iter(due.take(most).map(|(key, _)| key.clone()));
        for key in &keys {
            let mut items = self.records[key].items();
            items.retain(|it| it.entry.last_ms() + RETENTION_MS > now);
            self.set(key.clone(), Record::new(&items));
        }
        keys
    }

    pub(super) fn shrink(&mut self) -> BTreeSet<String> {
        self.shrink_to(BYTES_MAX, RECORDS_MAX)
    }

    /// The team that has most loses: half of its largest record, or its record that has been quiet longest.
    pub(super) fn shrink_to(&mut self, bytes: usize, records: usize) -> BTreeSet<String> {
        let mut changed = BTreeSet::new();
        while self.bytes > bytes || self.records.len() > records {
            let is_many = self.records.len() > records;
            let mut teams = BTreeMap::<&str, Vec<(&String, &Record)>>::new();
            self.records.iter().for_each(|(key, it)| teams.entry(&it.head.team).or_default().push((key, it)));
            let size = |all: &Vec<(_, &Record)>| {
                if is_many { all.len() } else { all.iter().map(|it| it.1.packed.len()).sum() }
            };
            let mut own = teams.into_values().max_by_key(size).unwrap_or_default();
            own.sort_by_key(
                |(_, it)| if is_many { it.head.newest_ms } else { u64::MAX - it.packed.len() as u64 },
            );
            // Several at once, because finding them takes a pass over all.
            for key in Vec::from_iter(own.iter().take(own.len().div_ceil(100)).map(|it| it.0.clone())) {
                let mut items = if is_many { Vec::new() } else { self.records[&key].items() };
                for of in 0..4 {
                    let most = items.iter().filter(|it| class(it.entry.kind) == of).count() / 2;
                    trim(&mut items, of, most);
                }
                self.set(key.clone(), Record::new(&items));
                changed.insert(key);
            }
        }
        changed
    }
}
