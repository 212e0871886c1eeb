//! Statuses of an executor's task that its framework has not acknowledged.

use std::ops::RangeInclusive;

use proffer_types::call::{Call, MasterChange};
use proffer_types::command::{Ack, AdminId};
use proffer_types::event::AgentOrder;
use proffer_types::record::{Payload, Status};
use proffer_types::{LaunchId, Reason, Source, TaskState, features, level};

use crate::harness::{Harness, TestAgent, TestFramework};

struct Story {
    h: Harness,
    framework: TestFramework,
    agent: TestAgent,
    feature: &'static str,
    task: LaunchId,
}

impl Story {
    fn new() -> Self {
        Self::with(level::V0_5, features::STATUS_BACKLOG)
    }

    /// With a task that has 30 unacknowledged statuses.
    fn with(level: u32, feature: &'static str) -> Self {
        let mut h = Harness::new();
        h.call(Call::ChangeMasters {
            call: AdminId::default(),
            change: MasterChange::FinishUpgrade { level },
        });
        let mut framework = h.framework(&["a"]);
        let mut agent = h.agent("cpus:4;mem:4GiB");
        let (_, task) = crate::executors::launch(&mut h, &mut framework);
        agent.last_seq = 2;
        let mut story = Self { h, framework, agent, feature, task };
        story.reconnect(0);
        story.report(1..=30);
        story
    }

    fn reconnect(&mut self, after_ms: u64) {
        let Self { h, agent, .. } = self;
        h.tell(Call::AgentGone { connection: agent.connection });
        h.pass(after_ms);
        agent.connection = h.connection();
        let mut hello = agent.hello(Some(agent.id));
        hello.info.features.insert(self.feature.into());
        hello.digest = h.registry.digest_of_agent(agent.id, agent.last_seq);
        h.tell(Call::AgentHello { connection: agent.connection, hello });
    }

    fn report(&mut self, seqs: RangeInclusive<u32>) {
        let running = Status::new(TaskState::Running, Reason::None, Source::Task);
        let status = |task_seq| Status { task_seq, payload: Payload::Data([1].into()), ..running.clone() };
        let statuses = seqs.map(|seq| (self.task, status(seq))).collect();
        self.h.tell(Call::AgentStatuses { connection: self.agent.connection, statuses });
    }

    fn acknowledge(&mut self, task_seq: u32) {
        let acks = vec![Ack { launch: self.task, master_seq: 0, task_seq }];
        self.h.call(Call::Acknowledge { call: self.framework.call_id(), acks });
    }

    fn confirmed(&mut self) -> Option<u32> {
        let confirmed = |order| match order {
            AgentOrder::Confirm { task_seq, .. } => Some(task_seq),
            _ => None,
        };
        self.h.orders(self.agent.connection).into_iter().filter_map(confirmed).max()
    }

    fn pending(&self) -> &[Status] {
        &self.h.registry.task(self.task).expect("it is retained").pending
    }
}

#[test]
fn confirmations_follow_acknowledgements() {
    let mut story = Story::new();
    assert_eq!((story.confirmed(), story.pending().len()), (Some(8), 30));
    story.acknowledge(10);
    assert_eq!(story.confirmed(), Some(18));
    story.acknowledge(25);
    assert_eq!(story.confirmed(), Some(30));
}

#[test]
fn a_new_leader_withholds_the_same_and_logs_no_repetitions() {
    let mut story = Story::new();
    story.h.new_leader();
    story.reconnect(0);
    let applied = story.h.registry.applied();
    story.report(9..=30);
    assert_eq!((story.confirmed(), story.h.registry.applied()), (Some(8), applied));
}

#[test]
fn the_end_frees_resources_without_an_acknowledgement() {
    let mut story = Story::new();
    story.h.status(&story.agent, story.task, 31, TaskState::Finished);
    assert_eq!((story.confirmed(), story.pending().len()), (Some(31), 31));
    assert_eq!(story.h.registry.agent(story.agent.id).expect("registered").used.cpus_milli(), 1_000);
}

#[test]
fn a_teardown_confirms_the_backlog() {
    let mut story = Story::new();
    story.h.call(Call::Teardown { call: story.framework.call_id() });
    assert_eq!(story.confirmed(), Some(30));
}

#[test]
fn a_status_does_not_overtake_a_lost_one() {
    let mut story = Story::new();
    story.h.status(&story.agent, story.task, 32, TaskState::Finished);
    assert_eq!((story.confirmed(), story.pending().len()), (Some(8), 30));
}

#[test]
fn a_flapping_agent_displaces_only_statuses_of_the_masters() {
    let mut story = Story::new();
    (0..6).for_each(|_| story.reconnect(200_000));
    let with_data = story.pending().iter().filter(|status| status.payload != Payload::None);
    assert!(with_data.map(|status| status.task_seq).eq(1..=30));
    assert_eq!(story.pending().len(), 38);
}

#[test]
fn older_clusters_and_agents_keep_eight() {
    for (level, feature) in [(level::V0_4, features::STATUS_BACKLOG), (level::V0_5, features::EXECUTOR)] {
        let mut story = Story::with(level, feature);
        assert_eq!((story.confirmed(), story.pending().len()), (Some(30), 8));
    }
}
