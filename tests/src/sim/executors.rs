//! Programs of executors. They subscribe to the agent, run tasks and report their statuses, and go on while the agent
//! is down. Some never subscribe, and some break the protocol.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proffer_types::executor::{ExecutorEvent, ExecutorUpdate};
use proffer_types::record::LaunchOrder;
use proffer_types::{LaunchId, TaskState, level};

use super::world::{Happening, World};

/// How the program behaves.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Nature {
    Good,
    /// Reports bursts of statuses that exceed a backlog.
    Chatty,
    /// Never subscribes.
    Deaf,
    /// Sends an impossible status at some time.
    Liar,
}

/// A running executor.
#[derive(Debug)]
pub(crate) struct Program {
    nature: Nature,
    /// Its stream from the agent.
    stream: Option<u64>,
    streams: u64,
    inbox: VecDeque<Said>,
    /// Tasks with statuses that are not confirmed yet.
    tasks: BTreeMap<LaunchId, Run>,
    /// Every task that it has received.
    known: BTreeSet<LaunchId>,
    /// Messages that it has received; none may come twice.
    heard: BTreeSet<Vec<u8>>,
    /// Number of messages that it has sent.
    sent: u64,
    /// It was asked to shut down.
    ends: bool,
}

/// An event on its stream.
#[derive(Debug)]
enum Said {
    Hand(Vec<LaunchOrder>),
    Event(ExecutorEvent),
}

/// A task that it has received.
#[derive(Debug)]
struct Run {
    state: TaskState,
    seq: u32,
    unsaid: Vec<ExecutorUpdate>,
}

impl Run {
    fn say(&mut self, launch: LaunchId, state: TaskState, change: impl FnOnce(&mut ExecutorUpdate)) {
        self.seq += 1;
        self.state = state;
        let mut update = ExecutorUpdate::new(launch, self.seq, state);
        update.data = self.seq.to_be_bytes().into();
        change(&mut update);
        self.unsaid.push(update);
    }
}

impl Program {
    fn new(nature: Nature) -> Self {
        Self {
            nature,
            stream: None,
            streams: 0,
            inbox: VecDeque::new(),
            tasks: BTreeMap::new(),
            known: BTreeSet::new(),
            heard: BTreeSet::new(),
            sent: 0,
            ends: false,
        }
    }

    /// Its stream has ended; unread events are lost.
    pub(crate) fn hang_up(&mut self) {
        self.stream = None;
        self.inbox.clear();
    }

    /// Whether it runs the task now.
    pub(crate) fn runs(&self, launch: LaunchId) -> bool {
        self.tasks.get(&launch).is_some_and(|run| !run.state.is_terminal())
    }
}

impl World {
    pub(crate) fn begin_program(&mut self, n: usize, launch: LaunchId) {
        let nature = match self.rng.below(20) {
            0 if !self.calm => Nature::Deaf,
            1 if !self.calm => Nature::Liar,
            2..=6 => Nature::Chatty,
            _ => Nature::Good,
        };
        self.checker.counts.executors += 1;
        let node = &mut self.agents[n];
        node.programs.insert(launch, Program::new(nature));
        let boot = node.boot;
        self.at(1, Happening::ExecutorActs { agent: n, boot, launch });
    }

    /// Its container has ended, and its tasks with it.
    pub(crate) fn end_program(&mut self, n: usize, launch: LaunchId) {
        let Some(program) = self.agents[n].programs.remove(&launch) else { return };
        for (task, run) in program.tasks {
            if !run.state.is_terminal() {
                self.checker.on_ended(task, None);
            }
        }
    }

    pub(crate) fn hand_to_executor(&mut self, n: usize, executor: LaunchId, orders: Vec<LaunchOrder>) {
        if let Some(group) = orders[0].group {
            let launches = orders.iter().map(|order| order.launch);
            assert!(launches.eq(group.launches()), "agent {n} hands over a part of {group:?}");
        }
        self.put_in(n, executor, Said::Hand(orders));
    }

    pub(crate) fn tell_executor(&mut self, n: usize, executor: LaunchId, event: ExecutorEvent) {
        self.put_in(n, executor, Said::Event(event));
    }

    fn put_in(&mut self, n: usize, executor: LaunchId, said: Said) {
        if let Some(program) = self.agents[n].programs.get_mut(&executor)
            && program.stream.is_some()
        {
            program.inbox.push_back(said);
        }
    }

    /// Lets the program take a step.
    pub(crate) fn executor_acts(&mut self, n: usize, boot: u64, launch: LaunchId) {
        if self.agents[n].boot != boot || !self.agents[n].programs.contains_key(&launch) {
            return;
        }
        let delay = 10 + self.rng.below(120);
        self.at(delay, Happening::ExecutorActs { agent: n, boot, launch });
        self.executor_reads(n, launch);
        self.executor_works(n, launch);
        let exits = !self.calm && self.rng.below(400) == 0;
        let leaves = !self.calm && self.rng.percent(3);
        let speaks = self.rng.percent(10);
        let Some(program) = self.agents[n].programs.get_mut(&launch) else { return };
        if program.ends || exits {
            // Some shut down so slowly that they are killed.
            if self.rng.percent(60) {
                self.program_exits(n, launch);
            }
            return;
        }
        match program.stream {
            None => self.executor_subscribes(n, launch),
            Some(stream) if leaves => {
                program.hang_up();
                if let Some(live) = &mut self.agents[n].live {
                    live.core.on_executor_lost(launch, stream);
                    self.flush_agent(n);
                }
            }
            Some(_) => {
                self.executor_says(n, launch);
                if speaks {
                    self.executor_sends(n, launch);
                }
            }
        }
    }

    fn executor_subscribes(&mut self, n: usize, launch: LaunchId) {
        let Some(program) = self.agents[n].programs.get_mut(&launch) else { return };
        let launches: Vec<LaunchId> = program.tasks.keys().copied().collect();
        program.streams += 1;
        let stream = program.streams;
        let deaf = program.nature == Nature::Deaf;
        let Some(live) = self.agents[n].live.as_mut().filter(|live| live.listens.contains(&launch)) else {
            return;
        };
        if deaf {
            return;
        }
        if live.core.on_executor_subscribed(launch, stream, &launches).is_ok()
            && let Some(program) = self.agents[n].programs.get_mut(&launch)
        {
            program.stream = Some(stream);
        }
        self.flush_agent(n);
    }

    /// Handles an event.
    fn executor_reads(&mut self, n: usize, launch: LaunchId) {
        let Some(program) = self.agents[n].programs.get_mut(&launch) else { return };
        let mut started = Vec::new();
        let mut over = Vec::new();
        while let Some(said) = program.inbox.pop_front() {
            match said {
                Said::Hand(orders) => {
                    for order in orders.into_iter().filter(|order| program.known.insert(order.launch)) {
                        let mut run = Run { state: TaskState::Staging, seq: 0, unsaid: Vec::new() };
                        run.say(order.launch, TaskState::Running, |_| {});
                        program.tasks.insert(order.launch, run);
                        started.push(order.launch);
                    }
                }
                Said::Event(ExecutorEvent::Kill { launch, .. }) => {
                    let run = program.tasks.get_mut(&launch).filter(|run| !run.state.is_terminal());
                    if let Some(run) = run {
                        run.say(launch, TaskState::Killed, |_| {});
                        over.push(launch);
                    }
                }
                Said::Event(ExecutorEvent::Message(data)) => {
                    assert!(program.heard.insert(data), "a message came to {launch:?} twice");
                    self.checker.counts.messages += 1;
                }
                Said::Event(ExecutorEvent::Shutdown { .. }) => program.ends = true,
                Said::Event(ExecutorEvent::Error { message }) => {
                    assert!(program.nature == Nature::Liar, "{launch:?} is accused: {message}");
                }
                Said::Event(ExecutorEvent::Subscribed { .. } | ExecutorEvent::Launch(_)) => {}
            }
        }
        if self.checker.newest.level() >= level::V0_5 {
            self.checker.statuses.covered.extend(&started);
        }
        started.into_iter().for_each(|task| self.checker.on_started(task));
        over.into_iter().for_each(|task| self.checker.on_ended(task, None));
    }

    /// Lets its tasks make progress.
    fn executor_works(&mut self, n: usize, launch: LaunchId) {
        let dice: Vec<u64> = (0..16).map(|_| self.rng.below(100)).collect();
        let Some(program) = self.agents[n].programs.get_mut(&launch) else { return };
        let mut over = Vec::new();
        for ((task, run), dice) in program.tasks.iter_mut().zip(dice.iter().cycle()) {
            match dice {
                _ if run.state.is_terminal() => {}
                0..=2 => {
                    let code = i32::from(*dice == 0);
                    let state = if code == 0 { TaskState::Finished } else { TaskState::Failed };
                    run.say(*task, state, |update| update.exit_code = Some(code));
                    over.push((*task, Some(code)));
                }
                3..=6 if program.nature == Nature::Chatty && run.seq < 150 => {
                    (0..70).for_each(|_| run.say(*task, TaskState::Running, |_| {}));
                }
                3..=20 => run.say(*task, TaskState::Running, |update| update.healthy = Some(dice % 2 == 0)),
                _ => {}
            }
        }
        over.into_iter().for_each(|(task, code)| self.checker.on_ended(task, code));
    }

    /// Reports statuses of its tasks until they are confirmed.
    fn executor_says(&mut self, n: usize, launch: LaunchId) {
        let (lies, lost) = (!self.calm && self.rng.percent(2), !self.calm && self.rng.percent(5));
        let Some(program) = self.agents[n].programs.get_mut(&launch) else { return };
        let mut updates: Vec<ExecutorUpdate> =
            program.tasks.values().flat_map(|run| run.unsaid.iter().cloned()).collect();
        if program.nature == Nature::Liar && lies {
            updates.push(ExecutorUpdate::new(LaunchId(1), 1, TaskState::Running));
        }
        let mut said: Vec<(LaunchId, u32)> =
            updates.iter().map(|update| (update.launch, update.seq)).collect();
        let life = self.agents[n].life;
        let Some(live) = &mut self.agents[n].live else { return };
        let result = live.core.on_executor_updates(launch, updates, launch.0.is_multiple_of(2));
        if let Ok(accepted) = &result {
            said.retain(|(task, seq)| accepted.deferred.get(task).is_none_or(|first| seq < first));
            self.checker.counts.deferrals += u64::from(!accepted.deferred.is_empty());
        }
        self.flush_agent(n);
        // The agent confirms after its checkpoint is written; the confirmation may be lost.
        let answered = self.agents[n].live.is_some() && self.agents[n].life == life && result.is_ok();
        let Some(program) = self.agents[n].programs.get_mut(&launch).filter(|_| answered && !lost) else {
            return;
        };
        for (task, seq) in said {
            let Some(run) = program.tasks.get_mut(&task) else { continue };
            self.checker.statuses.accepted.insert(task, seq);
            run.unsaid.retain(|update| update.seq > seq);
            if run.unsaid.is_empty() && run.state.is_terminal() {
                program.tasks.remove(&task);
            }
        }
    }

    fn executor_sends(&mut self, n: usize, launch: LaunchId) {
        let Some(program) = self.agents[n].programs.get_mut(&launch) else { return };
        program.sent += 1;
        let data = [launch.0, program.sent].iter().flat_map(|word| word.to_le_bytes()).collect();
        if let Some(live) = &mut self.agents[n].live {
            let _ = live.core.on_executor_message(launch, data);
            self.flush_agent(n);
        }
    }
}
