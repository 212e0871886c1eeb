//! The replicated log as its users experience it: commits take time, and a leader can fail in the middle of one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proffer_master::driver::Proposals;
use proffer_raft::bootstrap::ClusterId;
use proffer_raft::{Entry, Event, Outcome, Role, RoleChange};
use proffer_types::command::Command;
use proffer_types::level;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::sleep;

use crate::cluster::Shared;
use crate::rng::Rng;

pub(crate) struct Log {
    pub(crate) shared: Arc<Shared>,
    pub(crate) rng: Rng,
    pub(crate) term: u64,
    pub(crate) index: u64,
}

impl Log {
    pub(crate) async fn run(mut self, mut proposals: UnboundedReceiver<Proposals>) {
        let shared = Arc::clone(&self.shared);
        self.tell_all(|_| Event::Formed { cluster_id: ClusterId([0x5e; 16]), is_new: true });
        self.tell_all(|_| Event::Level(u8::try_from(level::KNOWN).ok()));
        let mut leader = 0;
        self.elect(leader, Vec::new());
        loop {
            let mut batch = Vec::new();
            let fails = tokio::select! {
                biased;
                () = shared.fail_leader.notified() => true,
                () = self.gather(&mut proposals, &mut batch) => false,
            };
            if fails {
                // The next leader may or may not have what this one was writing.
                batch.truncate(self.rng.below(batch.len() as u64 + 1) as usize);
                leader = self.fail_over(leader, batch).await;
                continue;
            }
            let first = self.index + 1;
            self.commit(batch.iter().map(|(_, data)| data.clone()));
            let tell = shared.masters[leader].handle().raft_events();
            for ((tag, _), index) in batch.into_iter().zip(first..) {
                tell(Event::Proposal { tag, outcome: Outcome::Committed(index) });
            }
        }
    }

    /// Waits for proposals of the current term, and for as long as their replication takes.
    async fn gather(&mut self, proposals: &mut UnboundedReceiver<Proposals>, batch: &mut Vec<(u64, Bytes)>) {
        while batch.is_empty() {
            let mut lists = Vec::new();
            if proposals.recv_many(&mut lists, 4_096).await == 0 {
                return std::future::pending().await;
            }
            batch.extend(
                lists.into_iter().filter(|list| list.term == self.term).flat_map(|list| list.entries),
            );
        }
        if batch.iter().any(|(_, data)| is_scheduler_write(data)) {
            self.shared.writing.notify_waiters();
        }
        sleep(Duration::from_millis(2 + self.rng.below(8))).await;
    }

    async fn fail_over(&mut self, old: usize, survivors: Vec<(u64, Bytes)>) -> usize {
        let masters = self.shared.masters.len();
        self.shared.lock().leader = None;
        self.shared.links.cut(|link| link.master == old);
        let term = self.term;
        self.tell_all(|_| {
            Event::Role(RoleChange { term, role: Role::Follower, leader: None, gate_open: false })
        });
        let longest_ms = self.rng.one_of(&[50, 400, 3_000]);
        sleep(Duration::from_millis(20 + self.rng.below(longest_ms))).await;
        let new = (old + 1 + self.rng.below(masters as u64 - 1) as usize) % masters;
        self.elect(new, survivors);
        new
    }

    fn elect(&mut self, leader: usize, survivors: Vec<(u64, Bytes)>) {
        self.commit(survivors.into_iter().map(|(_, data)| data));
        self.term += 1;
        self.commit([Bytes::new()]);
        let term = self.term;
        self.tell_all(|n| {
            let role = if n == leader { Role::Leader } else { Role::Follower };
            Event::Role(RoleChange { term, role, leader: Some(leader as u64 + 1), gate_open: n == leader })
        });
        self.shared.lock().leader = Some(leader);
    }

    fn commit(&mut self, entries: impl IntoIterator<Item = Bytes>) {
        let entry = |(data, index)| Entry { index, term: self.term, data, change: false };
        let entries: Vec<Entry> = entries.into_iter().zip(self.index + 1..).map(entry).collect();
        self.index += entries.len() as u64;
        if !entries.is_empty() {
            self.tell_all(|_| Event::Committed(entries.clone()));
        }
    }

    fn tell_all(&self, event: impl Fn(usize) -> Event) {
        for (n, master) in self.shared.masters.iter().enumerate() {
            master.handle().raft_events()(event(n));
        }
    }
}

fn is_scheduler_write(data: &Bytes) -> bool {
    proffer_wire::log::decode_entry(data).is_ok_and(|entry| {
        matches!(entry.command, Command::Accept { .. } | Command::PutState { .. } | Command::Kill { .. })
    })
}
