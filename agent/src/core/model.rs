//! Property tests: random inputs, with a simple model of the master and the containerizer, and a crash after any
//! effect.

use std::collections::{BTreeMap, BTreeSet};

use proffer_containerizer::{Event, InstanceId, KillSent};
use proffer_types::event::{AgentOrder, AgentRefusal, AgentReport, Group, LaunchKind};
use proffer_types::executor::{ExecutorEvent, ExecutorUpdate};
use proffer_types::record::{LaunchOrder, Status};
use proffer_types::{LaunchId, RequestId, Source, TaskState};
use proptest::prelude::*;

use super::stories::devices::with_gpus;
use super::stories::{config, end, epoch, kill, needy, order, welcome};
use super::*;

#[path = "device_model.rs"]
mod devices;

/// One input. The numbers select a launch, an executor or a message, modulo how many there are.
#[derive(Clone, Debug)]
enum Step {
    /// The master launches a task.
    Launch,
    /// The master launches a task with an image and another one as a volume.
    Needy,
    /// The master launches a task with one or two devices, or a group with one each, whether or not they are free.
    Devices(u8),
    /// The devices whose bits are set are unusable from now on.
    Broken(u8),
    /// Something that a launch needs is there, or cannot be had.
    Making(u8, u8),
    /// The master launches a group of two or three tasks, which an executor runs if the flag is set.
    Group(bool, u8),
    /// The master launches an executor.
    Executor,
    /// The master launches a task for an executor, which may have ended.
    Task(u8),
    /// An executor connects, disconnects, or reports a status.
    Executing(u8, u8),
    /// This many milliseconds pass.
    Time(u16),
    /// The master kills a launch, with this grace.
    Kill(u8, u16),
    /// An old message arrives again, with its old epoch.
    Replay(u8),
    /// The master confirms the newest status of a launch, or only the one before it.
    Confirm(u8, bool),
    Forget(u8),
    /// The containerizer reports an event of a launch.
    Progress(u8, u8),
    /// The stream breaks. The next one is to a new leader if the flag is set.
    Reconnect(bool),
    /// The agent crashes after this many further effects.
    Crash(u8),
    Listing,
    Refused,
    /// The machine begins to shut down.
    Shutdown,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => Just(Step::Launch),
        3 => Just(Step::Needy),
        9 => (any::<u8>(), any::<u8>()).prop_map(|(n, how)| Step::Making(n, how)),
        2 => (any::<bool>(), any::<u8>()).prop_map(|(of, n)| Step::Group(of, n)),
        2 => Just(Step::Executor),
        4 => any::<u8>().prop_map(Step::Task),
        8 => (any::<u8>(), any::<u8>()).prop_map(|(n, how)| Step::Executing(n, how)),
        1 => (0..9_000u16).prop_map(Step::Time),
        3 => (any::<u8>(), 0..9_000u16).prop_map(|(n, grace)| Step::Kill(n, grace)),
        4 => any::<u8>().prop_map(Step::Replay),
        4 => (any::<u8>(), any::<bool>()).prop_map(|(n, all)| Step::Confirm(n, all)),
        1 => any::<u8>().prop_map(Step::Forget),
        12 => (any::<u8>(), any::<u8>()).prop_map(|(n, how)| Step::Progress(n, how)),
        2 => any::<bool>().prop_map(Step::Reconnect),
        4 => (0..8u8).prop_map(Step::Crash),
        1 => Just(Step::Listing),
        1 => Just(Step::Refused),
    ]
}

/// Inputs that are mostly about executors.
fn executing() -> impl Strategy<Value = Step> {
    prop_oneof![
        1 => Just(Step::Executor),
        10 => any::<u8>().prop_map(Step::Task),
        2 => any::<u8>().prop_map(|n| Step::Group(true, n)),
        40 => (any::<u8>(), any::<u8>()).prop_map(|(n, how)| Step::Executing(n, how)),
        3 => (any::<u8>(), 0..9_000u16).prop_map(|(n, grace)| Step::Kill(n, grace)),
        4 => (any::<u8>(), any::<bool>()).prop_map(|(n, all)| Step::Confirm(n, all)),
        1 => any::<u8>().prop_map(Step::Forget),
        2 => (any::<u8>(), any::<u8>()).prop_map(|(n, how)| Step::Progress(n, how)),
        1 => any::<bool>().prop_map(Step::Reconnect),
        3 => (0..8u8).prop_map(Step::Crash),
        1 => any::<u8>().prop_map(Step::Replay),
        1 => (0..9_000u16).prop_map(Step::Time),
    ]
}

/// The containerizer's state of a launch.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Container {
    /// Its supervisor has it, and has not started it.
    Delivered,
    Running,
    Ended {
        killed: bool,
    },
}

/// A running executor. It survives a crash of the agent.
#[derive(Default)]
struct Executing {
    stream: Option<u64>,
    /// Its tasks, each with the number of its last status.
    tasks: BTreeMap<LaunchId, u32>,
    /// Tasks whose terminal status the agent has acknowledged.
    done: BTreeSet<LaunchId>,
    /// Sent, and not acknowledged.
    unanswered: Vec<ExecutorUpdate>,
    /// The agent has refused it for good.
    over: bool,
}

#[derive(Default)]
struct World {
    /// What is being made, which a crash of the agent interrupts, and what is there.
    making: Vec<(LaunchId, Need)>,
    made: BTreeSet<(LaunchId, Need)>,
    identity: Option<Identity>,
    records: Vec<Record>,
    containers: BTreeMap<LaunchId, Container>,
    /// How often each launch was started.
    begun: BTreeMap<LaunchId, u32>,
    /// How often each launch may still be delivered.
    allowed: BTreeMap<LaunchId, i32>,
    /// Every status that was sent to a master.
    said: BTreeMap<(LaunchId, u32), Status>,
    forgotten: BTreeSet<LaunchId>,
    /// Every order of the masters with its term, for replays.
    sent: Vec<(u64, AgentOrder)>,
    term: u64,
    next_seq: u64,
    next_launch: u64,
    crash_after: Option<u8>,
    instances: u64,
    /// The group of each launch that is in one.
    groups: BTreeMap<LaunchId, Group>,
    /// The running executors.
    executing: BTreeMap<LaunchId, Executing>,
    /// All executors that were ever launched.
    executors: Vec<LaunchId>,
    /// The executor of each task that has one.
    task_of: BTreeMap<LaunchId, LaunchId>,
    /// The executor that waits for an acknowledgement.
    calling: Option<LaunchId>,
    streams: u64,
    now: u64,
    /// The bits of the unusable devices; `None` on a node without devices.
    broken: Option<u8>,
    /// The devices that each launch was last delivered with.
    devices: BTreeMap<LaunchId, Vec<DeviceGrant>>,
}

impl World {
    /// Performs all effects. Returns false if the agent crashes on the way.
    fn perform(&mut self, core: &mut Core) -> bool {
        loop {
            let instances = &mut self.instances;
            let effects = core.take_effects(&mut |_| {
                *instances += 1;
                InstanceId(*instances)
            });
            if effects.is_empty() {
                self.answer();
                return true;
            }
            for effect in effects {
                if let Some(left) = &mut self.crash_after {
                    if *left == 0 {
                        self.crash_after = None;
                        self.calling = None;
                        self.making.clear();
                        self.now = 0;
                        self.executing.values_mut().for_each(|executing| executing.stream = None);
                        return false;
                    }
                    *left -= 1;
                }
                self.effect(core, effect);
            }
        }
    }

    fn effect(&mut self, core: &mut Core, effect: Effect) {
        let starts = matches!(effect, Effect::Launch { .. } | Effect::LaunchGroup { .. });
        assert!(!(starts && core.is_shutting_down()), "{effect:?} during a shutdown");
        match effect {
            Effect::PersistIdentity(identity) => {
                assert!(self.identity.as_ref().is_none_or(|old| old.epoch <= identity.epoch));
                self.identity = Some(identity);
            }
            Effect::Checkpoint(record) => self.records.push(record),
            Effect::Make { launch, need } => self.making.push((launch, need)),
            Effect::Unmake(launch) => {
                self.making.retain(|(other, _)| *other != launch);
                self.made.retain(|(other, _)| *other != launch);
            }
            Effect::Recover { known, living } => {
                self.made.retain(|(launch, _)| living.contains(launch));
                for known in &known {
                    let event = match self.containers.get(&known.launch) {
                        None => Some(Event::NotStarted { launch: known.launch }),
                        Some(Container::Delivered) => {
                            // Its supervisor has died before it started the launch.
                            self.containers.remove(&known.launch);
                            Some(Event::NotStarted { launch: known.launch })
                        }
                        Some(_) if known.ended => None,
                        Some(Container::Running) => Some(started(known.launch)),
                        Some(Container::Ended { killed }) => Some(ended(known.launch, *killed)),
                    };
                    if let Some(event) = event.filter(|_| !known.ended) {
                        if matches!(event, Event::NotStarted { .. }) {
                            *self.allowed.entry(known.launch).or_default() += 1;
                        }
                        core.on_container_event(event);
                    }
                }
                let known: BTreeSet<_> = known.iter().map(|k| k.launch).collect();
                self.containers.retain(|launch, _| known.contains(launch));
                core.on_container_event(Event::Recovered);
            }
            Effect::Launch { order, instance } => {
                assert_eq!(order.group, None);
                self.deliver(&order, instance);
            }
            Effect::LaunchGroup { orders, instance } => {
                let group = orders[0].group.expect("of a group");
                assert!(orders.iter().map(|order| order.launch).eq(group.launches()), "half of {group:?}");
                orders.iter().for_each(|order| self.deliver(order, instance));
            }
            Effect::Hand { executor, orders } => {
                let group = orders[0].group;
                assert!(
                    group.is_none_or(|g| orders.iter().map(|o| o.launch).eq(g.launches())),
                    "half a group"
                );
                for order in orders {
                    let launch = order.launch;
                    assert!(
                        self.records.contains(&Record::Handed(launch)),
                        "handed before it was written down"
                    );
                    let Some(executing) = self.executing.get_mut(&executor) else { continue };
                    assert!(!executing.done.contains(&launch), "{launch:?} was over");
                    if executing.stream.is_some() && executing.tasks.insert(launch, 0).is_none() {
                        *self.begun.entry(launch).or_default() += 1;
                        assert_eq!(self.begun[&launch], 1, "{launch:?} ran twice");
                    }
                }
            }
            Effect::ToExecutor { executor, event } => self.tell(executor, event),
            Effect::Listen(_) | Effect::EndListening(_) | Effect::Resize { .. } => {}
            Effect::Kill { launch, .. } => match self.containers.get(&launch).copied() {
                // If one member is killed before the group has started, none starts.
                Some(Container::Delivered) => {
                    let group = self.groups.get(&launch).copied();
                    let all = group.into_iter().flat_map(Group::launches).chain([launch]);
                    for launch in all.collect::<BTreeSet<_>>() {
                        if self.containers.get(&launch) == Some(&Container::Delivered) {
                            self.containers.insert(launch, Container::Ended { killed: true });
                            core.on_container_event(ended(launch, true));
                        }
                    }
                }
                Some(Container::Running) => self.end(core, launch, true),
                Some(Container::Ended { .. }) | None => {}
            },
            Effect::Forget(launch) => {
                self.forgotten.insert(launch);
                self.containers.remove(&launch);
            }
            Effect::Send(report) => self.report(report),
            Effect::Reconnect(_) | Effect::OpenData { .. } | Effect::Metadata(_) | Effect::Volumes(_) => {}
            Effect::Stop(fatal) => panic!("{fatal}"),
        }
    }

    /// The containerizer gets a launch.
    fn deliver(&mut self, order: &LaunchOrder, instance: InstanceId) {
        let launch = order.launch;
        for need in Need::of(&order.spec) {
            assert!(self.made.contains(&(launch, need)), "{launch:?} starts without its {need:?}");
        }
        let recorded = self.records.iter().rev().find_map(|r| match r {
            Record::Assigned { launch: l, instance } if *l == launch => Some(*instance),
            _ => None,
        });
        assert_eq!(recorded, Some(instance), "launched before it was written down");
        let allowed = self.allowed.entry(launch).or_insert(1);
        *allowed -= 1;
        assert!(*allowed >= 0, "{launch:?} delivered again though it was never said not to have started");
        assert!(!self.forgotten.contains(&launch), "{launch:?} launched after it was forgotten");
        self.check_devices(order);
        self.containers.insert(launch, Container::Delivered);
    }

    /// A running container ends.
    fn end(&mut self, core: &mut Core, launch: LaunchId, killed: bool) {
        self.containers.insert(launch, Container::Ended { killed });
        self.executing.remove(&launch);
        core.on_container_event(ended(launch, killed));
    }

    fn tell(&mut self, executor: LaunchId, event: ExecutorEvent) {
        let Some(executing) = self.executing.get_mut(&executor).filter(|e| e.stream.is_some()) else {
            return;
        };
        match event {
            ExecutorEvent::Kill { launch, .. } => executing.say(launch, TaskState::Killed),
            ExecutorEvent::Error { .. } => (executing.stream, executing.over) = (None, true),
            ExecutorEvent::Subscribed { .. }
            | ExecutorEvent::Launch(_)
            | ExecutorEvent::Message(_)
            | ExecutorEvent::Shutdown { .. } => {}
        }
    }

    /// Acknowledges the statuses of the executor that waits for that.
    fn answer(&mut self) {
        let Some(executing) = self.calling.take().and_then(|e| self.executing.get_mut(&e)) else { return };
        for update in executing.unanswered.drain(..).filter(|update| update.state.is_terminal()) {
            executing.tasks.remove(&update.launch);
            executing.done.insert(update.launch);
        }
    }

    fn execute(&mut self, core: &mut Core, n: u8, how: u8) {
        let all: Vec<LaunchId> = self.executing.keys().copied().collect();
        let Some(&executor) = all.get(usize::from(n) % all.len().max(1)) else { return };
        let Some(executing) = self.executing.get_mut(&executor) else { return };
        let tasks: Vec<LaunchId> = executing.tasks.keys().copied().collect();
        let some = tasks.get(usize::from(how / 8) % tasks.len().max(1)).copied();
        match how % 8 {
            0 | 1 => {
                self.streams += 1;
                executing.stream = Some(self.streams);
                let taken = core.on_executor_subscribed(executor, self.streams, &tasks);
                assert!(
                    taken.is_ok()
                        || executing.over
                        || core.launch(executor).is_none_or(|h| {
                            h.phase != Phase::Running
                                || h.status.is_some_and(|s| s.state == TaskState::Killing)
                        })
                );
            }
            2 => {
                if let Some(stream) = executing.stream.take() {
                    core.on_executor_lost(executor, stream);
                }
            }
            3 if how > 240 => {
                let lie = ExecutorUpdate::new(LaunchId(u64::MAX), 1, TaskState::Running);
                core.on_executor_updates(executor, vec![lie], true).expect_err("a lie");
                executing.over = true;
            }
            3 | 4 => some.into_iter().for_each(|launch| executing.say(launch, TaskState::Running)),
            5 => some.into_iter().for_each(|launch| executing.say(launch, TaskState::Finished)),
            // It may do so before it notices that the agent has restarted.
            _ => {
                let taken = core.on_executor_updates(executor, executing.unanswered.clone(), true);
                self.calling = taken.is_ok_and(|taken| taken.deferred.is_empty()).then_some(executor);
            }
        }
    }

    fn report(&mut self, report: AgentReport) {
        let AgentReport::Status { launch, status } = report else { return };
        if let Some(executor) = self.task_of.get(&launch).filter(|_| status.source == Source::Agent) {
            let runs = self.containers.get(executor) == Some(&Container::Running);
            let begun = self.begun.contains_key(&launch);
            assert!(!(runs && begun && status.state.is_terminal()), "{launch:?}: {status:?} while it runs");
        }
        let written = self
            .records
            .iter()
            .any(|r| matches!(r, Record::Status { launch: l, status: s } if *l == launch && *s == status));
        assert!(written, "sent before it was written down: {launch:?} {status:?}");
        if let Some(before) = self.said.insert((launch, status.task_seq), status.clone()) {
            assert_eq!(before, status, "task_seq used twice");
        }
        for ((_, seq), other) in self.said.range((launch, 0)..=(launch, u32::MAX)) {
            if other.state.is_terminal() {
                assert!(*seq >= status.task_seq, "{launch:?}: {status:?} after the final {other:?}");
            }
            if *seq < status.task_seq {
                assert!(other.state.may_become(status.state), "{launch:?}: {other:?} then {status:?}");
            }
        }
    }

    fn pick(&self, core: &Core, n: u8) -> Option<LaunchId> {
        let held: Vec<LaunchId> = core.held().map(|h| h.launch).collect();
        (!held.is_empty()).then(|| held[usize::from(n) % held.len()])
    }

    fn send(&mut self, core: &mut Core, order: AgentOrder) {
        self.sent.push((self.term, order.clone()));
        core.on_orders(epoch(self.term), vec![order]);
    }

    fn connect(&mut self, core: &mut Core) {
        if !core.wants_session() {
            return;
        }
        core.on_connected(RequestId(u128::from(self.term) + 100));
        let last_seq = core.last_seq();
        // A new agent gets two: one with its id, and one when it opens the session with that.
        core.on_orders(epoch(self.term), vec![welcome(last_seq)]);
        core.on_orders(epoch(self.term), vec![welcome(last_seq)]);
        self.next_seq = self.next_seq.max(core.last_seq());
    }

    fn step(&mut self, core: &mut Core, step: Step) {
        match step {
            Step::Launch => {
                self.next_seq += 1;
                self.next_launch += 1;
                let mut order = order(self.next_seq, self.next_launch);
                std::sync::Arc::make_mut(&mut order.spec).traffic.shutdown_delay_ms =
                    self.next_launch % 3 * 6_000;
                self.send(core, AgentOrder::Launch(Box::new(order)));
            }
            Step::Needy => {
                self.next_seq += 1;
                self.next_launch += 1;
                let order = needy(self.next_seq, self.next_launch);
                self.send(core, AgentOrder::Launch(Box::new(order)));
            }
            Step::Devices(n) => {
                let first = LaunchId(self.next_launch + 1);
                let group = n.is_multiple_of(4).then_some(Group { first, size: 2 });
                let mut orders = Vec::new();
                for _ in 0..group.map_or(1, |group| group.size) {
                    self.next_seq += 1;
                    self.next_launch += 1;
                    self.groups.extend(group.map(|group| (LaunchId(self.next_launch), group)));
                    let amount = if n % 4 == 1 { "2" } else { "1" };
                    orders.push(LaunchOrder {
                        group,
                        ..with_gpus(order(self.next_seq, self.next_launch), amount)
                    });
                }
                let order = match group {
                    Some(_) => AgentOrder::LaunchGroup(orders),
                    None => AgentOrder::Launch(Box::new(orders.remove(0))),
                };
                self.send(core, order);
            }
            Step::Broken(bits) => {
                self.broken = Some(bits);
                self.tell_devices(core);
            }
            Step::Making(n, how) => self.make(core, n, how),
            Step::Group(of_executor, n) => {
                let size = 2 + u32::from(n % 2);
                let group = Group { first: LaunchId(self.next_launch + 1), size };
                let executor = self.executors.get(usize::from(n) % self.executors.len().max(1));
                let executor = executor.copied().filter(|_| of_executor);
                let orders = group.launches().map(|launch| {
                    self.next_seq += 1;
                    self.groups.insert(launch, group);
                    let kind = executor.map_or(LaunchKind::Task, LaunchKind::TaskOf);
                    LaunchOrder { group: Some(group), kind, ..order(self.next_seq, launch.0) }
                });
                let orders: Vec<LaunchOrder> = orders.collect();
                self.next_launch += u64::from(size);
                self.task_of.extend(executor.into_iter().flat_map(|e| group.launches().map(move |l| (l, e))));
                self.send(core, AgentOrder::LaunchGroup(orders));
            }
            Step::Executor => {
                self.next_seq += 1;
                self.next_launch += 1;
                self.executors.push(LaunchId(self.next_launch));
                let kind = LaunchKind::Executor(proffer_types::ExecutorId::new("ex").unwrap());
                let order = LaunchOrder { kind, ..order(self.next_seq, self.next_launch) };
                self.send(core, AgentOrder::Launch(Box::new(order)));
            }
            Step::Task(n) => {
                let executor = self.executors.get(usize::from(n) % self.executors.len().max(1));
                let Some(&executor) = executor else { return };
                self.next_seq += 1;
                self.next_launch += 1;
                self.task_of.insert(LaunchId(self.next_launch), executor);
                let kind = LaunchKind::TaskOf(executor);
                let order = LaunchOrder { kind, ..order(self.next_seq, self.next_launch) };
                self.send(core, AgentOrder::Launch(Box::new(order)));
            }
            Step::Executing(n, how) => self.execute(core, n, how),
            Step::Time(ms) => {
                self.now += u64::from(ms);
                core.on_time(self.now, 0);
            }
            Step::Kill(n, grace) => {
                let Some(launch) = self.pick(core, n) else { return };
                self.next_seq += 1;
                self.send(core, kill(self.next_seq, launch.0, grace.into()));
            }
            Step::Replay(n) => {
                if !self.sent.is_empty() {
                    let (term, order) = self.sent[usize::from(n) % self.sent.len()].clone();
                    core.on_orders(epoch(term), vec![order]);
                }
            }
            Step::Confirm(n, all) => {
                let Some(launch) = self.pick(core, n) else { return };
                let newest = core.launch(launch).and_then(|h| h.status).map_or(0, |s| s.task_seq);
                // A master confirms only what it has received.
                let task_seq =
                    (0..=newest).rev().find(|s| self.said.contains_key(&(launch, *s))).unwrap_or(0);
                let task_seq = if all { task_seq } else { task_seq.saturating_sub(1) };
                self.send(core, AgentOrder::Confirm { launch, task_seq });
            }
            Step::Forget(n) => {
                if let Some(launch) = self.pick(core, n) {
                    self.send(core, AgentOrder::Forget { launch });
                }
            }
            Step::Progress(n, how) => self.progress(core, n, how),
            Step::Reconnect(new_leader) => {
                core.on_session_lost();
                self.term += u64::from(new_leader);
                self.connect(core);
            }
            Step::Shutdown => core.on_shutdown(),
            Step::Crash(after) => self.crash_after = Some(after),
            Step::Listing => core.on_orders(epoch(self.term), vec![AgentOrder::SendListing]),
            Step::Refused => {
                core.on_orders(epoch(self.term), vec![AgentOrder::Refused(AgentRefusal::UnknownAgent)]);
                if core.identity().agent.is_some() && !core.wants_session() {
                    // Order numbers begin again for the new agent. Launch ids do not.
                    self.next_seq = 0;
                    self.sent.clear();
                }
            }
        }
    }

    fn make(&mut self, core: &mut Core, n: u8, how: u8) {
        if self.making.is_empty() {
            return;
        }
        let at = usize::from(n) % self.making.len();
        let (launch, need) = self.making[at];
        match how % 8 {
            0 => core.on_making(launch, "half".into()),
            1 => core.on_image_resolved(launch, [how; 32]),
            2 => {
                self.making.remove(at);
                core.on_not_made(launch, Reason::ImageFailed, "gone".into());
            }
            _ => {
                self.making.remove(at);
                self.made.insert((launch, need));
                core.on_made(launch, need);
            }
        }
    }

    fn progress(&mut self, core: &mut Core, n: u8, how: u8) {
        let live: Vec<LaunchId> = self.containers.keys().copied().collect();
        let Some(&launch) = live.get(usize::from(n) % live.len().max(1)) else { return };
        match (self.containers[&launch], how % 4) {
            (Container::Delivered, 2) => core.on_container_event(Event::Unanswered { launch }),
            (Container::Delivered, how) => {
                let group = self.groups.get(&launch).copied();
                let all = group.into_iter().flat_map(Group::launches).chain([launch]);
                for launch in all.collect::<BTreeSet<_>>() {
                    assert_eq!(self.containers.get(&launch), Some(&Container::Delivered), "half a group");
                    if how == 0 {
                        self.containers.remove(&launch);
                        *self.allowed.entry(launch).or_default() += 1;
                        core.on_container_event(Event::NotStarted { launch });
                        continue;
                    }
                    let begun = self.begun.entry(launch).or_default();
                    *begun += 1;
                    assert_eq!(*begun, 1, "{launch:?} ran twice");
                    self.containers.insert(launch, Container::Running);
                    if self.executors.contains(&launch) {
                        self.executing.insert(launch, Executing::default());
                    }
                    core.on_container_event(started(launch));
                }
            }
            (Container::Running, 0) => core.on_container_event(started(launch)),
            (Container::Running, _) => self.end(core, launch, false),
            (Container::Ended { killed }, _) => core.on_container_event(ended(launch, killed)),
        }
    }
}

impl Executing {
    /// Reports a new state of a task, unless it has ended.
    fn say(&mut self, launch: LaunchId, state: TaskState) {
        let over = self.unanswered.iter().any(|u| u.launch == launch && u.state.is_terminal());
        let Some(seq) = self.tasks.get_mut(&launch).filter(|_| !over) else { return };
        *seq += 1;
        self.unanswered.push(ExecutorUpdate::new(launch, *seq, state));
    }
}

fn started(launch: LaunchId) -> Event {
    Event::Started { launch, isolation: "process", started_unix_ms: 1 }
}

fn ended(launch: LaunchId, killed: bool) -> Event {
    let mut end = if killed { end(None, Some(15)) } else { end(Some(3), None) };
    end.kill_sent = if killed { KillSent::Term } else { KillSent::None };
    Event::Ended { launch, end }
}

fn run(steps: Vec<Step>) {
    run_in(World { term: 1, ..World::default() }, steps);
}

fn run_in(mut world: World, steps: Vec<Step>) {
    let mut core = Core::recover(config(1), None, [], RequestId(1));
    world.tell_devices(&mut core);
    let mut crash_count = 0u128;
    let mut steps = steps.into_iter();
    loop {
        while !world.perform(&mut core) {
            crash_count += 1;
            core = Core::recover(
                config(1),
                world.identity.clone(),
                world.records.clone(),
                RequestId(crash_count),
            );
            world.tell_devices(&mut core);
        }
        world.connect(&mut core);
        if core.session_epoch().is_none() && core.wants_session() {
            continue;
        }
        let Some(step) = steps.next() else { break };
        world.step(&mut core, step);
    }
    finish(&mut world, &mut core);
}

/// Lets all launches end and confirms all statuses: then the agent must hold nothing.
fn finish(world: &mut World, core: &mut Core) {
    world.crash_after = None;
    if core.is_shutting_down() {
        // The time for traffic, and the longest grace period.
        for ms in [0, 10_000, 9_000] {
            world.step(core, Step::Time(ms));
            assert!(world.perform(core));
        }
        assert!(core.held().all(|held| held.phase == Phase::Ended), "{:?} are left", world.containers);
    }
    for _ in 0..400 {
        assert!(world.perform(core));
        // The agent pauses between sessions that it opens because its offer has changed.
        if (world.broken.is_some() || core.is_shutting_down()) && core.session_epoch().is_none() {
            world.step(core, Step::Time(500));
        }
        world.connect(core);
        while !world.making.is_empty() {
            world.make(core, 0, 7);
        }
        assert!(world.perform(core));
        let live: Vec<LaunchId> = world.containers.keys().copied().collect();
        for n in 0..live.len() {
            world.progress(core, n as u8, 1);
        }
        let held: Vec<(LaunchId, u32)> =
            core.held().map(|h| (h.launch, h.status.map_or(0, |s| s.task_seq))).collect();
        assert!(world.perform(core));
        for (launch, task_seq) in held {
            world.send(core, AgentOrder::Confirm { launch, task_seq });
        }
        if core.held().count() == 0 && world.containers.is_empty() {
            assert!(world.made.is_empty(), "{:?} is left", world.made);
            assert!(core.devices.granted.is_empty(), "{:?} has leaked", core.devices.granted);
            for group in world.groups.values() {
                let begun = group.launches().filter(|launch| world.begun.contains_key(launch)).count();
                assert!(begun == 0 || begun == group.size as usize, "half of {group:?}");
            }
            return;
        }
    }
    panic!("still held: {:?}; containers: {:?}", core.held().collect::<Vec<_>>(), world.containers);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, failure_persistence: None, ..ProptestConfig::default() })]

    /// A launch is delivered again only after the containerizer has reported that it never started. Every status is
    /// checkpointed before it is sent, has a number of its own, and none follows a terminal one. In the end nothing is
    /// left.
    #[test]
    fn no_history_runs_a_launch_twice_or_contradicts_itself(steps in prop::collection::vec(step(), 1..120)) {
        run(steps);
    }

    /// A shutdown starts nothing, and ends every launch without a master's help.
    #[test]
    fn a_shutdown_stops_every_launch(
        before in prop::collection::vec(step(), 1..80),
        during in prop::collection::vec(step(), 0..30),
    ) {
        run_of_executors([before, vec![Step::Shutdown], during, vec![Step::Shutdown]].concat());
    }

    /// The same with inputs that are mostly about executors.
    #[test]
    fn no_history_of_executors_does_either(steps in prop::collection::vec(executing(), 1..160)) {
        run_of_executors(steps);
    }
}

fn run_of_executors(steps: Vec<Step>) {
    let begin = [Step::Executor, Step::Progress(0, 1), Step::Executing(0, 0)];
    run(begin.into_iter().chain(steps).collect());
}

/// Found by the property test: a crash between an earlier effect of a batch and its checkpoint records.
#[test]
fn what_is_over_is_not_handed_again() {
    use Step::*;
    run_of_executors(vec![
        Task(0),
        Task(0),
        Task(0),
        Task(0),
        Executor,
        Executing(0, 163),
        Executing(0, 179),
        Forget(74),
        Crash(5),
        Executing(0, 22),
        Executing(0, 200),
        Executing(0, 22),
        Executing(0, 24),
    ]);
}

/// Found by the property test: a crash between the last status number of a forgotten task and the record of its end.
#[test]
fn what_is_over_and_forgotten_is_not_handed_again() {
    use Step::*;
    run_of_executors(vec![
        Task(0),
        Executing(0, 123),
        Executing(0, 67),
        Executing(0, 40),
        Task(0),
        Task(0),
        Executing(0, 10),
        Task(0),
        Executor,
        Executing(0, 22),
        Executing(0, 22),
        Executor,
        Executing(0, 48),
        Forget(218),
        Crash(3),
        Executing(0, 62),
        Executing(0, 24),
        Executing(0, 38),
        Executing(0, 248),
    ]);
}
