//! Oversubscription: estimates and evictions.

use proffer_types::features;

use super::*;

const SETTINGS: Oversubscription = Oversubscription { margin_percent: 20, window_ms: 3_000 };
const OWNER: u64 = 100;
const MIB: u64 = 1 << 20;

/// An agent with 2 CPUs and 1000 MiB, all allocated to one owner, and three revocable tasks of 0.5 CPU and 200 MiB.
struct Node {
    story: Story,
    owner: Sample,
    memory: NodeMemory,
}

fn oversubscribing() -> Config {
    let mut config = config(1);
    config.info.resources = Resources::parse("cpus:2;mem:1000MiB").unwrap();
    config.info.features.insert(features::REVOCABLE.into());
    config
}

impl Node {
    fn new() -> Self {
        let mut story = Story::open();
        story.core = Core::recover(oversubscribing(), story.identity.clone(), [], RequestId(13));
        story.attach(5);
        for seq in 1..=4 {
            let launch = OWNER + seq - 1;
            let resources = if seq == 1 {
                oversubscribing().info.resources
            } else {
                Resources::revocable(500, 200 * MIB)
            };
            story.orders(
                5,
                vec![AgentOrder::Launch(Box::new(LaunchOrder { resources, ..order(seq, launch) }))],
            );
            story.event(started(launch));
        }
        let owner = Sample { launch: LaunchId(OWNER), at_ms: 0, cpu_usec: 0, memory_bytes: 0 };
        Self { story, owner, memory: NodeMemory::default() }
    }

    /// Lets seconds pass in which the owner uses so much. Returns the estimates that were sent.
    fn run(&mut self, seconds: u32, cpus_milli: u64, memory_mib: u64) -> Vec<String> {
        let mut effects = Vec::new();
        for _ in 0..seconds {
            self.owner.at_ms += 1_000;
            self.owner.cpu_usec += cpus_milli * 1_000;
            self.owner.memory_bytes = memory_mib * MIB;
            let borrower =
                |n: u64| Sample { launch: LaunchId(OWNER + n), memory_bytes: 150 * MIB / n, ..self.owner };
            self.story.core.on_usage(
                SETTINGS,
                &[self.owner, borrower(1), borrower(2), borrower(3)],
                self.memory,
            );
            effects.extend(self.story.effects());
        }
        effects.iter().filter_map(|effect| Some(effect.split_once("revocable ")?.1.to_owned())).collect()
    }

    fn evicted(&self) -> Vec<(u64, u64)> {
        let evicted = self.story.core.held().filter(|held| held.status.is_some_and(Status::is_reclaimed));
        evicted.map(|held| (held.launch.0, held.kill.unwrap().grace_ms)).collect()
    }
}

#[test]
fn estimates_are_sent_after_a_window_and_only_when_they_change() {
    let mut node = Node::new();
    assert_eq!(node.run(6, 100, 100), ["0 0".to_owned(), format!("1500 {}", 700 * MIB)]);
    assert_eq!(node.run(2, 150, 110), [""; 0]);
    assert_eq!(node.evicted(), []);
    assert_eq!(node.story.core.offer().resources, oversubscribing().info.resources);
}

#[test]
fn rising_use_evicts_as_few_as_needed_and_only_once() {
    let mut node = Node::new();
    node.run(4, 100, 100);
    node.run(2, 700, 100);
    assert_eq!(node.evicted(), [], "a short peak");
    node.run(5, 700, 100);
    assert_eq!(node.evicted(), [(103, 3_000)]);
    node.run(1, 700, 600);
    assert_eq!(node.evicted(), [(102, 1_000), (103, 3_000)]);
}

#[test]
fn memory_pressure_evicts_the_task_that_frees_enough_and_stops_offers() {
    let mut node = Node::new();
    node.run(4, 100, 100);
    node.memory = NodeMemory { total_bytes: 4_000 * MIB, available_bytes: 100 * MIB };
    assert_eq!(node.run(3, 100, 100), ["0 0"]);
    assert_eq!(node.evicted(), [(101, 0)]);
}

#[test]
fn neither_an_owners_exit_nor_a_restart_evicts() {
    let mut node = Node::new();
    node.run(4, 100, 100);
    let Story { identity, records, .. } = &node.story;
    node.story.core = Core::recover(oversubscribing(), identity.clone(), records.clone(), RequestId(13));
    (OWNER..OWNER + 4).for_each(|launch| drop(node.story.event(started(launch))));
    node.story.attach(5);
    node.run(2, 100, 100);
    node.story.event(ended(OWNER, end(Some(0), None)));
    node.run(4, 0, 0);
    assert_eq!(node.evicted(), []);
}

#[test]
fn an_eviction_survives_a_restart_and_disabling_evicts_the_rest() {
    let mut node = Node::new();
    node.run(1, 0, 400);
    assert_eq!(node.evicted(), [(103, 1_000)]);
    node.story.restart();
    node.story.event(ended(103, End { kill_sent: KillSent::Term, ..end(Some(0), None) }));
    (OWNER..OWNER + 3).for_each(|launch| drop(node.story.event(started(launch))));
    node.story.attach(5);
    assert_eq!(node.evicted(), [(101, 3_000), (102, 3_000), (103, 1_000)]);
    assert_eq!(node.story.core.launch(LaunchId(103)).unwrap().status.unwrap().state, TaskState::Killed);
}

#[test]
fn a_slow_kill_does_not_protect_from_eviction() {
    let mut node = Node::new();
    node.story.orders(5, vec![kill(5, 103, 3_600_000)]);
    node.run(1, 0, 400);
    let order = node.story.core.launch(LaunchId(103)).unwrap().kill.unwrap();
    assert_eq!((order.grace_ms, order.reason), (1_000, Reason::KillRequested));
    assert_eq!(node.evicted(), []);
}
