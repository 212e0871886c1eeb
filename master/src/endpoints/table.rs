//! The endpoint table on the leader, and the messages that bring an agent's copy up to date.
//!
//! A table is identified by a digest of its content. An agent therefore gets nothing from a new leader whose table is the same.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use proffer_types::discovery::Record;
use proffer_wire::agent::v1 as pb;
use proffer_wire::to_proto;
use prost::Message;
use sha2::{Digest, Sha256};

use crate::serve::pack::Packer;

/// Changes that are kept for agents that are behind. One that is further behind gets the whole table.
const CHANGES_KEPT: usize = 64;

/// The messages of one change, shared by all agents.
pub(super) type Parts = Vec<Arc<pb::EndpointTable>>;

/// A record of a table.
pub(super) struct Entry {
    hash: u64,
    record: pb::EndpointRecord,
}

impl Entry {
    pub(super) fn new(id: u64, record: &Record) -> Self {
        let record = to_proto::endpoint_record(id, record);
        let hash = Sha256::digest(record.encode_to_vec());
        Self { hash: u64::from_le_bytes(hash[..8].try_into().expect("8 of 32 bytes")), record }
    }
}

/// Records that may have changed, by the id of the launch or agent. `None` removes one.
pub(super) type Changes = BTreeMap<u64, Option<Entry>>;

/// The current table and its latest changes.
#[derive(Default)]
pub(super) struct Table {
    entries: BTreeMap<u64, Box<Entry>>,
    digest: u64,
    /// Each with the digest of the table to which it applies, oldest first.
    changes: VecDeque<(u64, Parts)>,
    /// The whole table, once an agent has needed it.
    whole: Option<Parts>,
}

impl Table {
    pub(super) fn digest(&self) -> u64 {
        self.digest
    }

    /// Returns whether any record differs.
    pub(super) fn apply(&mut self, mut changes: Changes) -> bool {
        let hash = |entry: Option<&Entry>| entry.map(|entry| entry.hash);
        changes.retain(|id, new| hash(self.entries.get(id).map(Box::as_ref)) != hash(new.as_ref()));
        if changes.is_empty() {
            return false;
        }
        let (mut digest, mut removed, mut changed) = (self.digest, Vec::new(), Vec::new());
        for (id, new) in changes {
            let old = self.entries.remove(&id);
            digest = digest.wrapping_sub(old.map_or(0, |old| old.hash));
            match new {
                Some(new) => {
                    digest = digest.wrapping_add(new.hash);
                    self.entries.insert(id, Box::new(new));
                    changed.push(id);
                }
                None => removed.push(id),
            }
        }
        let changed = changed.iter().map(|id| &*self.entries[id]);
        let change = parts(pb::EndpointTable { removed, ..Default::default() }, changed, digest);
        if self.changes.len() == CHANGES_KEPT {
            self.changes.pop_front();
        }
        self.changes.push_back((self.digest, change));
        (self.digest, self.whole) = (digest, None);
        true
    }

    /// The messages for an agent whose table has this digest.
    pub(super) fn since(&mut self, digest: u64) -> Parts {
        if digest == self.digest {
            return Parts::new();
        }
        // A new agent would replay a young cluster's whole history.
        if let Some(first) = self.changes.iter().rposition(|(from, _)| *from == digest && digest != 0) {
            return self.changes.range(first..).flat_map(|(_, parts)| parts).cloned().collect();
        }
        let reset = pb::EndpointTable { reset: true, ..Default::default() };
        self.whole
            .get_or_insert_with(|| parts(reset, self.entries.values().map(Box::as_ref), self.digest))
            .clone()
    }
}

/// Splits records into messages. The first starts as `first`, and the last has the digest.
fn parts<'a>(mut first: pb::EndpointTable, entries: impl Iterator<Item = &'a Entry>, digest: u64) -> Parts {
    let mut packer = Packer::new();
    let mut parts = Parts::new();
    for entry in entries {
        if let Some(records) = packer.push(entry.record.clone()) {
            parts.push(Arc::new(pb::EndpointTable { records, ..std::mem::take(&mut first) }));
        }
    }
    parts.push(Arc::new(pb::EndpointTable { records: packer.take(), digest: Some(digest), ..first }));
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn agents(ids: std::ops::Range<u64>) -> Changes {
        let address = std::net::IpAddr::from([192, 0, 2, 1]);
        let record = Record::Agent { hostname: "n".repeat(100), address };
        ids.map(|id| (id, Some(Entry::new(id, &record)))).collect()
    }

    #[test]
    fn an_agent_gets_nothing_or_the_changes_or_the_whole_table() {
        let mut table = Table::default();
        assert!(table.since(0).is_empty());
        assert!(table.apply(agents(1..2_001)) && !table.apply(agents(1..2_001)));
        let (whole, first) = (table.since(0), table.digest());
        let flags: Vec<_> = whole.iter().map(|part| (part.reset, part.digest)).collect();
        assert_eq!(flags, [(true, None), (false, None), (false, None), (false, Some(first))]);
        assert_eq!(whole.iter().map(|part| part.records.len()).sum::<usize>(), 2_000);

        table.apply(agents(2..2_002).into_iter().chain([(1, None), (5_000, None)]).collect());
        let [change] = &table.since(first)[..] else { panic!("one message") };
        assert_eq!((change.reset, &change.removed[..], change.records.len()), (false, &[1][..], 1));

        // Another leader with the same records.
        let mut other = Table::default();
        other.apply(agents(2..2_002));
        assert!(other.since(table.digest()).is_empty());
        assert!(other.since(first)[0].reset);
    }
}
