//! Changes of leaders: who hears of them, and which requests wait for them.

use proffer_broker::reattach_spread_ms;
use proffer_raft::{Role, RoleChange};
use proffer_types::Epoch;

use super::{Ask, Driver};

/// The most requests that a newly elected leader keeps until it may serve them.
const EARLY_ASKS_MAX: usize = 16_384;

/// Which master leads, as this one knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leader {
    /// Its address for clients; empty while there is none.
    pub address: String,
    pub epoch: Epoch,
    /// Whether it is this master.
    pub is_self: bool,
    /// The time over which agents should spread their connections to it.
    pub spread_ms: u64,
    /// Where clients find the masters, also those that were added later than these clients started.
    pub masters: Vec<String>,
}

impl Ask {
    /// Whether only a leader can serve it.
    fn needs_leader(&self) -> bool {
        match self {
            Self::Call { .. }
            | Self::Masters { .. }
            | Self::View { .. }
            | Self::State { .. }
            | Self::Progress { .. }
            | Self::Verdicts { .. }
            | Self::Wanting { .. }
            | Self::Open { .. } => true,
            Self::Registry { .. } | Self::Figures { .. } | Self::Data { .. } => false,
        }
    }
}

impl Driver {
    /// Tells those who watch which master leads.
    pub(super) fn publish_leader(&self, role: &RoleChange, address: String) {
        let registry = self.replica.registry();
        let term = if address.is_empty() { 0 } else { role.term };
        let stay = registry.masters().iter().filter(|master| !master.leaves);
        let leader = Leader {
            epoch: Epoch { generation: registry.generation(), term },
            masters: stay.map(|master| master.address.clone()).collect(),
            is_self: role.leader == Some(self.settings.id),
            spread_ms: reattach_spread_ms(registry),
            address,
        };
        self.inbox.leader.send_if_modified(|known| {
            let changed = *known != leader;
            *known = leader;
            changed
        });
    }

    /// Keeps the published spread within a factor of two of the cluster's size. Clients pace their polls of the leader by it, and
    /// each update is sent to all of them.
    pub(super) fn publish_spread(&self) {
        let spread_ms = reattach_spread_ms(self.replica.registry());
        self.inbox.leader.send_if_modified(|known| {
            let is_stale = spread_ms > 2 * known.spread_ms || 2 * spread_ms < known.spread_ms;
            if is_stale {
                known.spread_ms = spread_ms;
            }
            is_stale
        });
    }

    /// Whether this master was elected and has not applied yet what was committed before. That takes a commit. Clients
    /// that were refused meanwhile would try other masters, and pause.
    fn is_elected(&self) -> bool {
        let role = self.replica.role();
        role.role == Role::Leader && !role.gate_open
    }

    /// Keeps a request that this master may serve soon; returns any other.
    pub(super) fn keep_early(&mut self, ask: Ask) -> Option<Ask> {
        if self.is_elected() && ask.needs_leader() && self.early_asks.len() < EARLY_ASKS_MAX {
            self.early_asks.push(ask);
            return None;
        }
        Some(ask)
    }

    /// Handles the requests that have waited for the outcome of an election.
    pub(super) fn take_early(&mut self) {
        if self.is_elected() {
            return;
        }
        for ask in std::mem::take(&mut self.early_asks) {
            self.on_ask(ask);
            self.perform();
        }
    }
}

#[cfg(test)]
mod tests {
    use proffer_raft::Event as RaftEvent;
    use tokio::sync::oneshot;

    use super::super::Handle;
    use super::super::run::tests::leader;
    use super::*;

    #[test]
    fn requests_wait_for_the_start_of_a_leadership() {
        for leads in [true, false] {
            let (_handle, mut driver) = leader();
            let mut turn = |role, gate_open| {
                let now = driver.now();
                driver
                    .on_raft(RaftEvent::Role(RoleChange { term: 3, role, leader: Some(1), gate_open }), now);
                driver.perform();
                let (reply, answer) = oneshot::channel();
                driver.take(Ask::State { reply });
                answer
            };
            let mut early = turn(Role::Leader, false);
            assert!(early.try_recv().is_err(), "neither served nor refused yet");
            turn(if leads { Role::Leader } else { Role::Follower }, leads);
            let state = early.try_recv().expect("an answer");
            assert_eq!(state.is_ok_and(|state| state.epoch.term == 3), leads);
        }
    }

    #[test]
    fn watchers_hear_of_a_growing_cluster_a_few_times() {
        use proffer_types::command::{Command, Entry};
        use proffer_types::{AgentInfo, BootId, Caller, ClusterTime, RequestId};

        let (handle, mut driver) = leader();
        let (mut watch, mut heard) = (handle.leader(), Vec::new());
        watch.mark_unchanged();
        for index in 2..130 {
            let (instance, info) = (RequestId(index.into()), AgentInfo::default());
            let command = Command::RegisterAgent { instance, info, boot_id: BootId(1) };
            let entry =
                Entry { term: 2, time: ClusterTime(0), wall_ms: 0, caller: Caller::master(), command };
            let data = proffer_wire::log::encode_entry(&entry, proffer_types::level::KNOWN);
            let (entry, now) = (proffer_raft::Entry { index, term: 2, data, change: false }, driver.now());
            driver.on_raft(RaftEvent::Committed(vec![entry]), now);
            driver.perform();
            if watch.has_changed().expect("the driver runs") {
                heard.push(watch.borrow_and_update().spread_ms);
            }
        }
        assert_eq!(heard, [1, 3, 7, 15]);
    }

    /// Clients that a stopped leader does not send away ask the others.
    #[test]
    fn those_who_watch_hear_of_each_leader() {
        let (handle, mut driver) = leader();
        let known = |handle: &Handle| handle.leader().borrow().clone();
        let epoch = |term| Epoch { generation: 0, term };
        let masters = vec!["a:1".to_owned()];
        let own = Leader {
            address: "a:1".into(),
            epoch: epoch(2),
            is_self: true,
            spread_ms: 0,
            masters: masters.clone(),
        };
        assert_eq!(known(&handle), own);
        driver.settings.masters = vec![(1, "a:1".into()), (2, "b:1".into())];
        let mut follow = |leader| {
            let now = driver.now();
            let role = RoleChange { term: 3, role: Role::Follower, leader, gate_open: false };
            driver.on_raft(RaftEvent::Role(role), now);
            known(&handle)
        };
        assert_eq!(follow(None), Leader { masters: masters.clone(), ..Leader::default() });
        let other = Leader { address: "b:1".into(), epoch: epoch(3), is_self: false, spread_ms: 0, masters };
        assert_eq!(follow(Some(2)), other);
    }
}
