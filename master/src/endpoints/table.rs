//! The endpoint table of a master, and the messages that bring an agent's copy up to date.
//!
//! A table is identified by a digest of its content. All masters commit the same versions, so any of them can continue from
//! the digest that an agent has from another.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use proffer_types::Epoch;
use proffer_types::discovery::Record;
use proffer_wire::agent::v1 as pb;
use proffer_wire::to_proto;
use prost::Message;
use sha2::{Digest, Sha256};

use crate::serve::frames::frame;
use crate::serve::pack::MESSAGE_BYTES;

/// The history names this many records, or as many as the table has. Beyond that, the whole table is no larger than the changes.
const HISTORY_IDS_MIN: usize = 16_384;
const HISTORY_VERSIONS_MAX: usize = 4_096;
/// Encoded updates that are kept. Most agents are at one of the last few versions.
const UPDATES_MAX: usize = 16;
/// Fewer bytes fit into one packet anyway.
const COMPRESSED_BYTES_MIN: usize = 1_024;

/// The gRPC messages of one update, shared by all agents that need it.
pub(super) type Parts = Arc<[Bytes]>;

/// A record of a table.
pub(super) struct Entry {
    hash: u64,
    /// An `EndpointTable` with only this record. Concatenated, they form one with all their records.
    encoded: Box<[u8]>,
}

impl Entry {
    pub(super) fn new(id: u64, record: &Record) -> Self {
        let record = to_proto::endpoint_record(id, record);
        let hash = Sha256::digest(record.encode_to_vec());
        let encoded =
            pb::EndpointTable { records: vec![record], ..Default::default() }.encode_to_vec().into();
        Self { hash: u64::from_le_bytes(hash[..8].try_into().expect("8 of 32 bytes")), encoded }
    }
}

/// Records that may have changed, by the id of the launch or agent. `None` removes one.
pub(super) type Changes = BTreeMap<u64, Option<Entry>>;

/// What the encoding of an update depends on.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) epoch: Epoch,
    /// Of the agent's table.
    pub(crate) digest: u64,
    /// Whether the agent reads compressed records.
    pub(crate) compact: bool,
}

/// The current table and its latest changes.
#[derive(Default)]
pub(super) struct Table {
    entries: BTreeMap<u64, Entry>,
    digest: u64,
    /// Counts the changes, because a digest can recur.
    pub(super) version: u64,
    /// The differences of the next version.
    staged: Changes,
    /// The digests of earlier versions, oldest first, each with the records that changed after it.
    history: VecDeque<(u64, Vec<u64>)>,
    history_ids: usize,
    updates: VecDeque<(Position, Parts)>,
}

impl Table {
    pub(super) fn digest(&self) -> u64 {
        self.digest
    }

    /// Returns whether the next version would differ from this one.
    pub(super) fn stage(&mut self, changes: Changes) -> bool {
        for (id, new) in changes {
            if self.entries.get(&id).map(|it| it.hash) == new.as_ref().map(|it| it.hash) {
                self.staged.remove(&id);
            } else {
                self.staged.insert(id, new);
            }
        }
        !self.staged.is_empty()
    }

    /// Makes a version of these and the staged changes. Returns whether any record differs.
    pub(super) fn apply(&mut self, changes: Changes) -> bool {
        if !self.stage(changes) {
            return false;
        }
        self.history.push_back((self.digest, self.staged.keys().copied().collect()));
        self.history_ids += self.staged.len();
        for (id, new) in std::mem::take(&mut self.staged) {
            let added = new.as_ref().map_or(0, |it| it.hash);
            let old = match new {
                Some(new) => self.entries.insert(id, new),
                None => self.entries.remove(&id),
            };
            self.digest = self.digest.wrapping_add(added).wrapping_sub(old.map_or(0, |it| it.hash));
        }
        while self.history_ids > self.entries.len().max(HISTORY_IDS_MIN)
            || self.history.len() > HISTORY_VERSIONS_MAX
        {
            self.history_ids -= self.history.pop_front().map_or(0, |(_, ids)| ids.len());
        }
        self.updates.clear();
        self.version += 1;
        true
    }

    /// The messages that bring an agent to this version, as one change.
    pub(super) fn since(&mut self, mut position: Position) -> Parts {
        if position.digest == self.digest {
            return Parts::default();
        }
        let first = self.history.iter().rposition(|(digest, _)| *digest == position.digest && *digest != 0);
        if first.is_none() {
            position.digest = 0;
        }
        if let Some((_, parts)) = self.updates.iter().find(|(known, _)| *known == position) {
            return parts.clone();
        }
        let parts = if let Some(first) = first {
            let ids = BTreeSet::from_iter(self.history.range(first..).flat_map(|(_, ids)| ids).copied());
            let removed = ids.iter().copied().filter(|id| !self.entries.contains_key(id)).collect();
            self.encode(
                pb::EndpointTable { removed, ..Default::default() },
                ids.iter().filter_map(|id| self.entries.get(id)),
                position,
            )
        } else {
            self.encode(
                pb::EndpointTable { reset: true, ..Default::default() },
                self.entries.values(),
                position,
            )
        };
        self.updates.push_front((position, parts.clone()));
        self.updates.truncate(UPDATES_MAX);
        parts
    }

    /// Splits records into messages. The first starts as `first`, and the last has the digest.
    fn encode<'a>(
        &self,
        mut first: pb::EndpointTable,
        entries: impl Iterator<Item = &'a Entry>,
        position: Position,
    ) -> Parts {
        let (mut parts, mut records) = (Vec::new(), Vec::new());
        for entry in entries {
            if records.len() + entry.encoded.len() > MESSAGE_BYTES {
                parts.push(message(std::mem::take(&mut first), &records, position));
                records.clear();
            }
            records.extend_from_slice(&entry.encoded);
        }
        parts.push(message(pb::EndpointTable { digest: Some(self.digest), ..first }, &records, position));
        parts.into()
    }
}

fn message(mut part: pb::EndpointTable, records: &[u8], position: Position) -> Bytes {
    if position.compact
        && records.len() >= COMPRESSED_BYTES_MIN
        && let Ok(compressed) = zstd::bulk::compress(records, 1)
    {
        part.compressed_records = compressed.into();
    } else {
        part.merge(records).expect("entries are encoded tables");
    }
    let item = pb::MasterItem { item: Some(pb::master_item::Item::Endpoints(part)) };
    frame(&to_proto::master_message(position.epoch, vec![item]))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// What an agent with this digest receives.
    pub(in crate::endpoints) fn received(
        table: &mut Table,
        digest: u64,
        compact: bool,
    ) -> Vec<pb::EndpointTable> {
        let decode = |frame: &Bytes| {
            let item = pb::MasterMessage::decode(&frame[5..]).unwrap().items.remove(0).item;
            let Some(pb::master_item::Item::Endpoints(mut part)) = item else { panic!("{item:?}") };
            let compressed = std::mem::take(&mut part.compressed_records);
            if compact && !compressed.is_empty() {
                part.merge(&zstd::decode_all(&compressed[..]).unwrap()[..]).unwrap();
            }
            part
        };
        table.since(Position { digest, compact, ..Position::default() }).iter().map(decode).collect()
    }

    fn entry(id: u64, host: u8) -> Entry {
        Entry::new(id, &Record::Agent { hostname: "n".repeat(100), address: [192, 0, 2, host].into() })
    }

    #[test]
    fn the_whole_table_is_encoded_once_for_all_agents_that_need_it() {
        let mut table = Table::default();
        assert!(received(&mut table, 0, true).is_empty());
        table.apply((1..2_001).map(|id| (id, Some(entry(id, 1)))).collect());
        let whole = received(&mut table, 0, false);
        let flags = Vec::from_iter(whole.iter().map(|part| (part.reset, part.digest)));
        assert_eq!(flags, [(true, None), (false, None), (false, None), (false, Some(table.digest()))]);
        assert_eq!(whole.iter().map(|part| part.records.len()).sum::<usize>(), 2_000);
        assert_eq!(received(&mut table, 0, true), whole);
        let [new, stale] =
            [0, 7].map(|digest| table.since(Position { digest, compact: true, ..Position::default() }));
        assert!(Arc::ptr_eq(&new, &stale) && new[0].len() < MESSAGE_BYTES / 10);
    }

    /// The leader also sees the states between two versions, and the follower does not.
    #[test]
    fn any_master_continues_from_any_earlier_version() {
        let (mut tables, mut versions) = ([Table::default(), Table::default()], Vec::new());
        let (mut truth, mut seed) = (BTreeMap::from([(99, 1)]), 1_u64);
        let mut below = |bound: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) % bound
        };
        for _ in 0..300 {
            for _ in 0..below(8) {
                let (id, host) = (below(30), below(3) as u8);
                if host == 0 {
                    truth.remove(&id)
                } else {
                    truth.insert(id, host)
                };
                tables[0].stage([(id, (host > 0).then(|| entry(id, host)))].into());
            }
            tables[0].apply([(99, Some(entry(99, 1)))].into());
            tables[1].apply((0..100).map(|id| (id, truth.get(&id).map(|host| entry(id, *host)))).collect());
            versions.push((tables[0].digest(), truth.clone()));
            let (digest, mut copy) = versions[below(versions.len() as u64) as usize].clone();
            for part in received(&mut tables[below(2) as usize], digest, below(2) == 0) {
                assert!(!part.reset);
                copy.retain(|id, _| !part.removed.contains(id));
                copy.extend(part.records.iter().map(|it| (it.id, it.address[8..].parse::<u8>().unwrap())));
            }
            assert_eq!(copy, truth);
        }
    }
}
