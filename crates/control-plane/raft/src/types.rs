//! The words that the core, the store and the driver share.

use bytes::{Buf, BufMut, Bytes};
use proffer_wal::{Manifest, SegmentRef};
use raft::eraftpb::ConfState;

/// An entry of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Its place, from 1.
    pub index: u64,
    /// The term of the leader that proposed it.
    pub term: u64,
    /// What was proposed. Empty for the entry with which each leadership begins: it means nothing, but it
    /// has an index.
    pub data: Bytes,
    /// Whether it changes the cluster's members. Raft applies it itself; the state machine only counts it.
    pub change: bool,
}

/// Who belongs to the cluster as of some entry. All lists are sorted.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Conf {
    /// Those whose votes and acknowledgements count.
    pub voters: Vec<u64>,
    /// Those that only receive the log.
    pub learners: Vec<u64>,
    /// While the voters change: those before the change. A majority of both is needed then.
    pub outgoing: Vec<u64>,
    /// While the voters change: those that are learners once the change is over.
    pub next_learners: Vec<u64>,
}

impl Conf {
    /// These voters, and nobody else.
    pub fn of(mut voters: Vec<u64>) -> Conf {
        voters.sort_unstable();
        Conf { voters, ..Conf::default() }
    }

    /// Everybody who takes part in any way.
    pub fn members(&self) -> impl Iterator<Item = u64> + '_ {
        [&self.voters, &self.learners, &self.outgoing, &self.next_learners].into_iter().flatten().copied()
    }

    fn is_plain(&self) -> bool {
        self.learners.is_empty() && self.outgoing.is_empty() && self.next_learners.is_empty()
    }

    pub(crate) fn to_raft(&self) -> ConfState {
        ConfState {
            voters: self.voters.clone(),
            learners: self.learners.clone(),
            voters_outgoing: self.outgoing.clone(),
            learners_next: self.next_learners.clone(),
            ..ConfState::default()
        }
    }

    pub(crate) fn from_raft(state: &ConfState) -> Conf {
        let sorted = |ids: &[u64]| {
            let mut ids = ids.to_vec();
            ids.sort_unstable();
            ids
        };
        Conf {
            voters: sorted(&state.voters),
            learners: sorted(&state.learners),
            outgoing: sorted(&state.voters_outgoing),
            next_learners: sorted(&state.learners_next),
        }
    }
}

/// What a node must remember of its promises.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HardState {
    /// The newest term seen.
    pub term: u64,
    /// The candidate voted for in that term; 0 for none.
    pub vote: u64,
    /// An index known to be committed. May be old: a newer one needs no write of its own.
    pub commit: u64,
}

/// What a node is at the moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Follows, or knows no leader.
    Follower,
    /// Tries to become leader.
    Candidate,
    /// Leads, in name: see [`RoleChange::gate_open`].
    Leader,
}

/// A change of role, term or leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RoleChange {
    /// The node's term.
    pub term: u64,
    pub role: Role,
    /// The leader of that term, if the node knows one.
    pub leader: Option<u64>,
    /// Whether the node leads and has applied the first entry of its own term, hence everything that any
    /// earlier leader can have acknowledged. Only then are proposals taken and reads confirmed.
    pub gate_open: bool,
}

/// Why a proposal was not taken. Such a proposal is in no log, for certain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// This node does not lead.
    #[error("this node does not lead")]
    NotLeader,
    /// This node has just been elected and has not yet applied the first entry of its term.
    #[error("this leader has not yet applied the first entry of its term")]
    GateClosed,
    /// The proposal was made for another term than the node's.
    #[error("the proposal was made for another term")]
    OtherTerm,
    /// Too many bytes wait to be committed or applied.
    #[error("too many bytes wait to be committed or applied")]
    Busy,
    /// An entry must not be empty: it would look like the first one of a leadership.
    #[error("an entry must not be empty")]
    Empty,
    /// The entry is over [`crate::core::ENTRY_BYTES_MAX`].
    #[error("the entry is too large")]
    TooLarge,
}

/// What became of a proposal. Losing the leadership is *not* an outcome: the next leader may hold the entry
/// and commit it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// Not taken; in no log.
    Refused(Refused),
    /// Committed at this index.
    Committed(u64),
    /// Never to be committed: an entry of a later term was applied while it was open, and terms only grow
    /// along a log.
    Failed,
    /// Nobody here can know: a snapshot covers its index, or the node stops.
    Unknown,
}

/// A snapshot of the state machine: what it is of, and the segments it consists of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// The last entry it contains.
    pub index: u64,
    /// That entry's term.
    pub term: u64,
    /// The members as of that entry.
    pub conf: Conf,
    /// The segments, in order.
    pub segments: Vec<SegmentRef>,
}

impl Snapshot {
    /// As a manifest whose `meta` is index (8), term (8), number of voters (4) and the voters (8 each). If there are
    /// others than voters, learners, outgoing voters and next learners follow in the same way.
    pub fn to_manifest(&self) -> Manifest {
        let mut meta = Vec::with_capacity(20 + 8 * self.conf.voters.len());
        meta.put_u64_le(self.index);
        meta.put_u64_le(self.term);
        put_ids(&mut meta, &self.conf.voters);
        if !self.conf.is_plain() {
            put_ids(&mut meta, &self.conf.learners);
            put_ids(&mut meta, &self.conf.outgoing);
            put_ids(&mut meta, &self.conf.next_learners);
        }
        Manifest { meta: meta.into(), segments: self.segments.clone() }
    }

    /// From such a manifest; `None` if it is not one.
    pub fn from_manifest(manifest: Manifest) -> Option<Snapshot> {
        let mut meta = manifest.meta.as_ref();
        let index = meta.try_get_u64_le().ok()?;
        let term = meta.try_get_u64_le().ok()?;
        let mut conf = Conf { voters: get_ids(&mut meta)?, ..Conf::default() };
        if !meta.is_empty() {
            conf.learners = get_ids(&mut meta)?;
            conf.outgoing = get_ids(&mut meta)?;
            conf.next_learners = get_ids(&mut meta)?;
        }
        meta.is_empty().then_some(Snapshot { index, term, conf, segments: manifest.segments })
    }

    /// The sum of the segments' lengths.
    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }
}

fn put_ids(out: &mut Vec<u8>, ids: &[u64]) {
    out.put_u32_le(ids.len() as u32);
    ids.iter().for_each(|id| out.put_u64_le(*id));
}

fn get_ids(data: &mut &[u8]) -> Option<Vec<u64>> {
    let count = data.try_get_u32_le().ok()?;
    (0..count).map(|_| data.try_get_u64_le().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_keeps_the_members() {
        let plain = Conf::of(vec![3, 1, 2]);
        let joint =
            Conf { voters: vec![1, 4], learners: vec![5], outgoing: vec![1, 2, 3], next_learners: vec![3] };
        for conf in [plain, joint] {
            let snapshot = Snapshot { index: 7, term: 2, conf, segments: Vec::new() };
            let manifest = snapshot.to_manifest();
            assert_eq!(Snapshot::from_manifest(manifest.clone()), Some(snapshot));
            let cut = manifest.meta.slice(..manifest.meta.len() - 1);
            assert_eq!(Snapshot::from_manifest(Manifest { meta: cut, ..manifest }), None);
        }
    }
}
