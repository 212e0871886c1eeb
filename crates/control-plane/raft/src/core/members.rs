//! How the members of raft become those that the state machine wants.
//!
//! The leader takes one step at a time: a new master first only receives the log, as a learner. Once enough learners have
//! caught up, all voters change together, through joint consensus. The number of voters stays odd: an even number
//! survives no more losses than one less, so a master that is to leave keeps its vote until another takes its place.

use std::collections::BTreeSet;

use protobuf::Message as _;
use raft::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, Entry, EntryType, Message,
    MessageType,
};
use raft::{INVALID_ID, ProgressState, StateRole};

use super::Core;
use crate::types::Conf;

/// The leader looks for the next step after so many ticks.
const PLAN_TICKS: u64 = 10;
/// A learner has caught up if it lacks at most so many entries. They reach it within milliseconds.
const LAG_MAX: u64 = 1_000;

/// What the leader has to do next.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Let a master receive the log.
    AddLearner(u64),
    RemoveLearner(u64),
    /// Change the voters, all at once.
    Vote {
        join: Vec<u64>,
        leave: Vec<u64>,
    },
    /// End the change of voters: the old ones do not count any more.
    EndJoint,
    /// This leader is to leave, so another must end the change.
    Transfer(u64),
}

/// What the leader knows when it looks for the next step.
struct Facts<'a> {
    own: u64,
    conf: &'a Conf,
    /// The masters that are to stay.
    stay: &'a BTreeSet<u64>,
    /// Those heard of lately, this one among them.
    alive: BTreeSet<u64>,
    /// Learners that have caught up.
    ready: BTreeSet<u64>,
}

impl Facts<'_> {
    fn next(&self) -> Option<Step> {
        let Conf { voters, learners, outgoing, .. } = self.conf;
        if !outgoing.is_empty() {
            if voters.contains(&self.own) {
                return Some(Step::EndJoint);
            }
            // Once the change has ended, this leader is no member any more.
            return voters.iter().find(|id| self.alive.contains(id)).copied().map(Step::Transfer);
        }
        if let Some(learner) = learners.iter().find(|id| !self.stay.contains(id)) {
            return Some(Step::RemoveLearner(*learner));
        }
        if let Some(new) = self.stay.iter().find(|id| !voters.contains(id) && !learners.contains(id)) {
            return Some(Step::AddLearner(*new));
        }
        let wanted = self.wanted_voters();
        let join: Vec<u64> = wanted.iter().copied().filter(|id| !voters.contains(id)).collect();
        let leave: Vec<u64> = voters.iter().copied().filter(|id| !wanted.contains(id)).collect();
        // Without a majority of the new voters the change could neither be ended nor taken back.
        let alive = wanted.iter().filter(|id| self.alive.contains(id)).count();
        if join.is_empty() && leave.is_empty() || alive <= wanted.len() / 2 {
            return None;
        }
        Some(Step::Vote { join, leave })
    }

    fn wanted_voters(&self) -> BTreeSet<u64> {
        let voters = &self.conf.voters;
        let can_vote = |id: &u64| voters.contains(id) || self.ready.contains(id);
        let mut wanted: BTreeSet<u64> = self.stay.iter().copied().filter(can_vote).collect();
        if wanted.len().is_multiple_of(2) {
            let leaving = || voters.iter().filter(|id| !self.stay.contains(id));
            let alive = leaving().filter(|id| self.alive.contains(id));
            let own = alive.clone().find(|id| **id == self.own);
            let kept = own.or_else(|| alive.min()).or_else(|| leaving().min());
            if let Some(kept) = kept {
                wanted.insert(*kept);
            } else if let Some(last) = wanted.iter().copied().rfind(|id| !voters.contains(id)) {
                wanted.remove(&last);
            }
        }
        wanted
    }
}

impl Core {
    /// The masters that the cluster shall have. While this node leads it changes the members of raft accordingly, step
    /// by step. Without this call they stay as they are.
    pub fn set_members(&mut self, stay: BTreeSet<u64>) {
        self.stay = Some(stay);
    }

    /// Hands the leadership to another voter: the given one, or the one that has most of the log. Nothing happens if this
    /// node does not lead, or there is no such voter.
    pub fn transfer(&mut self, to: Option<u64>) {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader {
            return;
        }
        let others = self.conf.voters.iter().filter(|id| **id != self.config.id);
        let alive = others.filter(|id| raft.prs().get(**id).is_some_and(|peer| peer.recent_active));
        let best = || alive.max_by_key(|id| raft.prs().get(**id).map_or(0, |peer| peer.matched)).copied();
        if let Some(to) = to.or_else(best) {
            self.node.transfer_leader(to);
        }
    }

    /// Takes the next step towards the members that are wanted.
    pub(super) fn plan_members(&mut self) {
        let raft = &mut self.node.raft;
        // It led when a change ended that another leader had made. raft-rs lets it go on for ever, although it can
        // commit nothing more.
        if raft.state == StateRole::Leader && !raft.promotable() {
            let term = raft.term;
            return raft.become_follower(term, INVALID_ID);
        }
        // A state machine that is behind may want what it wanted long ago.
        let leads =
            raft.state == StateRole::Leader && self.gate_term == raft.term && self.applied >= self.gate_index;
        let Some(stay) = self.stay.as_ref().filter(|_| leads && self.ticks.is_multiple_of(PLAN_TICKS)) else {
            return;
        };
        if raft.has_pending_conf() || raft.lead_transferee.is_some() {
            return;
        }
        let last = raft.raft_log.last_index();
        let mut alive = BTreeSet::from([self.config.id]);
        let mut ready = BTreeSet::new();
        for (id, peer) in raft.prs().iter().filter(|(_, peer)| peer.recent_active) {
            alive.insert(*id);
            let follows = peer.state == ProgressState::Replicate && peer.matched + LAG_MAX >= last;
            if follows && self.conf.learners.contains(id) {
                ready.insert(*id);
            }
        }
        let step = Facts { own: self.config.id, conf: &self.conf, stay, alive, ready }.next();
        if let Some(step) = step {
            tracing::info!(?step, "changing the raft membership");
            self.take_step(step);
        }
    }

    fn take_step(&mut self, step: Step) {
        let single = |id: u64, kind| {
            let mut change = ConfChangeSingle { node_id: id, ..ConfChangeSingle::default() };
            change.set_change_type(kind);
            change
        };
        let mut change = ConfChangeV2::default();
        match step {
            Step::Transfer(to) => return self.node.transfer_leader(to),
            Step::EndJoint => {}
            Step::AddLearner(id) => change.changes = vec![single(id, ConfChangeType::AddLearnerNode)].into(),
            Step::RemoveLearner(id) => change.changes = vec![single(id, ConfChangeType::RemoveNode)].into(),
            Step::Vote { join, leave } => {
                let join = join.into_iter().map(|id| single(id, ConfChangeType::AddNode));
                let leave = leave.into_iter().map(|id| single(id, ConfChangeType::RemoveNode));
                change.changes = join.chain(leave).collect::<Vec<_>>().into();
                // With the other transitions raft-rs ends the change itself, but not if the leader is lost meanwhile.
                change.set_transition(ConfChangeTransition::Explicit);
            }
        }
        let data = change.write_to_bytes().expect("a change that was just built is complete");
        let mut entry = Entry { data: data.into(), ..Entry::default() };
        entry.set_entry_type(EntryType::EntryConfChangeV2);
        let mut message = Message { from: self.config.id, ..Message::default() };
        message.set_msg_type(MessageType::MsgPropose);
        message.set_entries(vec![entry].into());
        if let Err(error) = self.node.raft.step(message) {
            // The next plan repeats it.
            tracing::debug!(%error, "a change of masters was not taken");
        }
    }

    /// Applies a committed change of members.
    pub(super) fn apply_change(&mut self, index: u64, data: &[u8]) {
        let mut change = ConfChangeV2::default();
        change.merge_from_bytes(data).expect("raft-rs decoded it when it was proposed");
        let state = self.node.apply_conf_change(&change).expect("raft-rs took it when it was proposed");
        self.note_conf(index, Conf::from_raft(&state));
    }

    /// The members as of `index`, and from now on.
    pub(super) fn note_conf(&mut self, index: u64, conf: Conf) {
        self.confs.retain(|(at, _)| *at < index);
        self.confs.push_back((index, conf.clone()));
        self.conf = conf.clone();
        self.out.events.push(super::Event::Members(conf));
    }

    /// The members as of an entry that was delivered, at or behind the current snapshot.
    pub(super) fn conf_at(&self, index: u64) -> Conf {
        let at = self.confs.iter().rev().find(|(from, _)| *from <= index);
        at.map(|(_, conf)| conf.clone()).expect("the history begins with the snapshot")
    }

    /// Forgets what only snapshots before `index` need.
    pub(super) fn forget_confs(&mut self, index: u64) {
        while self.confs.get(1).is_some_and(|(from, _)| *from <= index) {
            self.confs.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Case {
        voters: &'static [u64],
        learners: &'static [u64],
        stay: &'static [u64],
        dead: &'static [u64],
        leader: u64,
    }

    const TRIO: Case = Case { voters: &[1, 2, 3], learners: &[], stay: &[1, 2, 3], dead: &[], leader: 1 };

    fn next(case: &Case) -> Option<Step> {
        let conf = Conf { learners: case.learners.to_vec(), ..Conf::of(case.voters.to_vec()) };
        let stay = case.stay.iter().copied().collect();
        let alive: BTreeSet<u64> = conf.members().filter(|id| !case.dead.contains(id)).collect();
        let ready = case.learners.iter().copied().filter(|id| alive.contains(id)).collect();
        Facts { own: case.leader, conf: &conf, stay: &stay, alive, ready }.next()
    }

    fn vote(join: &[u64], leave: &[u64]) -> Option<Step> {
        Some(Step::Vote { join: join.to_vec(), leave: leave.to_vec() })
    }

    #[test]
    fn voters_grow_from_one_to_three_to_five() {
        assert_eq!(next(&TRIO), None);
        let one = Case { voters: &[1], stay: &[1, 2, 3], ..TRIO };
        assert_eq!(next(&one), Some(Step::AddLearner(2)));
        assert_eq!(
            next(&Case { learners: &[2], stay: &[1, 2], ..one }),
            None,
            "two would be no better than one"
        );
        assert_eq!(next(&Case { learners: &[2, 3], ..one }), vote(&[2, 3], &[]));
        let four = Case { learners: &[4], stay: &[1, 2, 3, 4], ..TRIO };
        assert_eq!(next(&four), None);
        assert_eq!(next(&Case { learners: &[4, 5], stay: &[1, 2, 3, 4, 5], ..TRIO }), vote(&[4, 5], &[]));
    }

    #[test]
    fn a_master_that_leaves_votes_until_another_takes_its_place() {
        let gone = Case { stay: &[1, 3], dead: &[2], ..TRIO };
        assert_eq!(next(&gone), None);
        assert_eq!(next(&Case { learners: &[4], stay: &[1, 3, 4], ..gone }), vote(&[4], &[2]));
        let five = Case { voters: &[1, 2, 3, 4, 5], ..TRIO };
        assert_eq!(next(&Case { stay: &[1, 2, 3, 5], ..five }), None);
        assert_eq!(next(&five), vote(&[], &[4, 5]));
        assert_eq!(next(&Case { stay: &[1], ..TRIO }), vote(&[], &[2, 3]));
        assert_eq!(next(&Case { learners: &[4], ..TRIO }), Some(Step::RemoveLearner(4)));
    }

    #[test]
    fn a_leader_that_leaves_lets_another_end_the_change() {
        let case = Case { learners: &[4], stay: &[2, 3, 4], ..TRIO };
        assert_eq!(next(&case), vote(&[4], &[1]));
        let conf = Conf { outgoing: vec![1, 2, 3], ..Conf::of(vec![2, 3, 4]) };
        let stay = case.stay.iter().copied().collect();
        let facts = |own, alive: &[u64]| {
            let (alive, ready) = (alive.iter().copied().collect(), BTreeSet::new());
            Facts { own, conf: &conf, stay: &stay, alive, ready }.next()
        };
        assert_eq!(facts(1, &[1, 2, 3, 4]), Some(Step::Transfer(2)));
        assert_eq!(facts(1, &[1, 3, 4]), Some(Step::Transfer(3)));
        assert_eq!(facts(2, &[1, 2, 3, 4]), Some(Step::EndJoint));
    }

    #[test]
    fn no_change_begins_that_could_not_end() {
        let case = Case { voters: &[1, 2, 3, 4, 5], dead: &[2, 3], ..TRIO };
        assert_eq!(next(&case), None, "1 alone is no majority of 1, 2 and 3");
    }
}
