//! The endpoint table on the leader, and the messages that bring an agent's copy up to date.
//!
//! A table is identified by a digest of its content. An agent therefore gets nothing from a new leader whose table is the same.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use proffer_registry::Registry;
use proffer_types::discovery::{self, Record, TaskRecord};
use proffer_wire::agent::v1 as pb;
use proffer_wire::to_proto;
use prost::Message;
use sha2::{Digest, Sha256};

use crate::serve::pack::Packer;

/// Agents that are in the table. Every agent gets all of them, so more would make the cost grow with the square of their number.
const AGENTS_MAX: usize = 1_000;
/// Changes that are kept for agents that are behind. One that is further behind gets the whole table.
const CHANGES_KEPT: usize = 64;

/// The messages of one change, shared by all agents.
pub(super) type Parts = Vec<Arc<pb::EndpointTable>>;

/// What can change in the record of a task.
type Version = (IpAddr, bool);

/// A record of a table.
#[derive(Clone)]
pub(super) struct Entry {
    version: Version,
    hash: u64,
    record: Arc<pb::EndpointRecord>,
}

impl Entry {
    fn new(id: u64, version: Version, record: &Record) -> Self {
        let record = to_proto::endpoint_record(id, record);
        let hash = Sha256::digest(record.encode_to_vec());
        let hash = u64::from_le_bytes(hash[..8].try_into().expect("8 of 32 bytes"));
        Self { version, hash, record: Arc::new(record) }
    }
}

/// The records of a table, by the id of the launch or agent.
pub(super) type Entries = BTreeMap<u64, Entry>;

/// The table that follows from `registry`. Records of tasks that have not changed are taken from `before`.
pub(super) fn entries(registry: &Registry, before: &Entries) -> Entries {
    let mut entries = Entries::new();
    for framework in registry.name_owners().filter(|owner| discovery::is_domain(&owner.info.name)) {
        let tasks = registry.tasks_of_framework(framework.id);
        for task in tasks.filter(|task| discovery::is_serving(task) && task.spec.discovery.is_published()) {
            let Some(ip) = registry.agent(task.agent).and_then(|agent| agent.info.address) else { continue };
            let (id, version) = (task.launch_id.0, (ip, discovery::is_good(task)));
            let entry = before.get(&id).filter(|entry| entry.version == version).cloned().or_else(|| {
                let record = Record::Task(TaskRecord::of(task, ip, &framework.info.name)?);
                Some(Entry::new(id, version, &record))
            });
            entries.extend(entry.map(|entry| (id, entry)));
        }
    }
    if !entries.is_empty() {
        let reachable = registry.agents().filter(|agent| agent.is_reachable());
        for (agent, ip) in reachable.filter_map(|agent| Some((agent, agent.info.address?))).take(AGENTS_MAX) {
            let (id, hostname) = (agent.id.0, &agent.info.hostname);
            let same =
                before.get(&id).filter(|entry| entry.version.0 == ip && entry.record.hostname == *hostname);
            let new =
                || Entry::new(id, (ip, true), &Record::Agent { hostname: hostname.clone(), address: ip });
            entries.insert(id, same.cloned().unwrap_or_else(new));
        }
    }
    entries
}

/// The current table and its latest changes.
#[derive(Default)]
pub(super) struct Table {
    entries: Arc<Entries>,
    digest: u64,
    /// Each with the digest of the table to which it applies, oldest first.
    changes: VecDeque<(u64, Parts)>,
    /// The whole table, once an agent has needed it.
    whole: Option<Parts>,
}

impl Table {
    pub(super) fn entries(&self) -> Arc<Entries> {
        self.entries.clone()
    }

    pub(super) fn digest(&self) -> u64 {
        self.digest
    }

    /// Replaces the records, and returns whether they differ.
    pub(super) fn replace(&mut self, entries: Entries) -> bool {
        let digest = entries.values().fold(0, |sum: u64, entry| sum.wrapping_add(entry.hash));
        if digest == self.digest {
            return false;
        }
        let removed = self.entries.keys().copied().filter(|id| !entries.contains_key(id)).collect();
        let is_new = |id: &u64, entry: &Entry| self.entries.get(id).is_none_or(|old| old.hash != entry.hash);
        let changed = entries.iter().filter(|(id, entry)| is_new(id, entry)).map(|(_, entry)| entry);
        let change = parts(pb::EndpointTable { removed, ..Default::default() }, changed, digest);
        if self.changes.len() == CHANGES_KEPT {
            self.changes.pop_front();
        }
        self.changes.push_back((self.digest, change));
        (self.entries, self.digest, self.whole) = (Arc::new(entries), digest, None);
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
        self.whole.get_or_insert_with(|| parts(reset, self.entries.values(), self.digest)).clone()
    }
}

/// Splits records into messages. The first starts as `first`, and the last has the digest.
fn parts<'a>(mut first: pb::EndpointTable, entries: impl Iterator<Item = &'a Entry>, digest: u64) -> Parts {
    let mut packer = Packer::new();
    let mut parts = Parts::new();
    for entry in entries {
        if let Some(records) = packer.push(pb::EndpointRecord::clone(&entry.record)) {
            parts.push(Arc::new(pb::EndpointTable { records, ..std::mem::take(&mut first) }));
        }
    }
    parts.push(Arc::new(pb::EndpointTable { records: packer.take(), digest: Some(digest), ..first }));
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn agents(ids: std::ops::Range<u64>) -> Entries {
        let address = IpAddr::from([192, 0, 2, 1]);
        let record = Record::Agent { hostname: "n".repeat(100), address };
        ids.map(|id| (id, Entry::new(id, (address, true), &record))).collect()
    }

    #[test]
    fn an_agent_gets_nothing_or_the_changes_or_the_whole_table() {
        let mut table = Table::default();
        assert!(table.since(0).is_empty());
        assert!(table.replace(agents(1..2_001)) && !table.replace(agents(1..2_001)));
        let (whole, first) = (table.since(0), table.digest());
        let flags: Vec<_> = whole.iter().map(|part| (part.reset, part.digest)).collect();
        assert_eq!(flags, [(true, None), (false, None), (false, None), (false, Some(first))]);
        assert_eq!(whole.iter().map(|part| part.records.len()).sum::<usize>(), 2_000);

        table.replace(agents(2..2_002));
        let [change] = &table.since(first)[..] else { panic!("one message") };
        assert_eq!((change.reset, &change.removed[..], change.records.len()), (false, &[1][..], 1));

        // Another leader with the same records.
        let mut other = Table::default();
        other.replace(agents(2..2_002));
        assert!(other.since(table.digest()).is_empty());
        assert!(other.since(first)[0].reset);
    }
}
