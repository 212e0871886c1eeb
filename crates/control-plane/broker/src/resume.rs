//! Logs the return of unchanged agents in batches. Those that arrive during one commit form the next entry.

use std::collections::{BTreeMap, VecDeque};

use proffer_registry::{Change, Registry};
use proffer_types::call::ConnectionId;
use proffer_types::command::{Command, Resume};
use proffer_types::event::Hello;
use proffer_types::{Agent, AgentId, Caller, level};

use crate::{Broker, Then, Waiting};

/// Applying so many takes a few milliseconds.
const BATCH_MAX: usize = 256;

/// The agents of one entry.
pub(crate) type Batch = BTreeMap<AgentId, (ConnectionId, Caller)>;

#[derive(Debug, Default)]
pub(crate) struct Resumes {
    queue: VecDeque<(ConnectionId, Resume)>,
    is_proposed: bool,
}

/// The short form of a Hello that repeats the agent's record. Its tasks are compared when the entry is applied.
pub(crate) fn of(registry: &Registry, record: &Agent, caller: &Caller, hello: &Hello) -> Option<Resume> {
    let is_same = record.attachment > 0
        && record.is_reachable()
        && record.boot_id == hello.boot_id
        && record.info == hello.info;
    (is_same && registry.level() >= level::V0_5).then(|| Resume {
        agent: record.id,
        caller: caller.clone(),
        attachment: record.attachment,
        last_seq: hello.last_seq,
        digest: hello.digest,
    })
}

impl Broker {
    pub(crate) fn queue_resume(&mut self, connection: ConnectionId, resume: Resume) {
        self.resumes.queue.push_back((connection, resume));
        if !self.resumes.is_proposed {
            self.propose_resumes();
        }
    }

    fn propose_resumes(&mut self) {
        let (mut batch, mut agents) = (Batch::new(), Vec::new());
        while agents.len() < BATCH_MAX
            && let Some((connection, resume)) = self.resumes.queue.pop_front()
        {
            if self.greeting.contains_key(&connection) && !batch.contains_key(&resume.agent) {
                batch.insert(resume.agent, (connection, resume.caller.clone()));
                agents.push(resume);
            }
        }
        self.resumes.is_proposed = !agents.is_empty();
        if self.resumes.is_proposed {
            let waiting = Waiting { replies: Vec::new(), then: Then::Resume(batch) };
            self.propose(Caller::master(), Command::ResumeAgents(agents), waiting);
        }
    }

    /// The agents that the entry has skipped attach in full, which resolves the difference or refuses them.
    pub(crate) fn resumes_applied(&mut self, registry: &Registry, mut batch: Batch, changes: &[Change]) {
        for change in changes {
            if let Change::AgentAttached { agent, .. } = change {
                batch.remove(agent);
            }
        }
        for (agent, (connection, caller)) in batch {
            self.attach_in_full(registry, caller, agent, connection);
        }
        self.propose_resumes();
    }

    pub(crate) fn resumes_lost(&mut self, registry: &Registry, batch: Batch) {
        batch.into_values().for_each(|(connection, _)| self.send_away(registry, connection));
        self.propose_resumes();
    }
}
