//! Invariants of one state.

use std::collections::{BTreeMap, BTreeSet};

use proffer_types::event::LaunchKind;
use proffer_types::limits::{
    COMPLETED_FRAMEWORKS_MAX, FINISHED_TASKS_MAX, FINISHED_TASKS_PER_FRAMEWORK, GONE_AGENTS_MAX,
    OPEN_CALLS_MAX, PENDING_STATUSES_MAX, WINDOWS_MAX,
};
use proffer_types::record::{Backlog, Status, Task};
use proffer_types::{Agent, AgentId, AgentService, Framework, FrameworkState, Resources, TaskState, level};

use super::{Difference, Violation, ensure};
use crate::Registry;
use crate::state::agent_task_seq;

impl Difference<'_> {
    /// Checks the changed records, and those whose invariants refer to them.
    pub(super) fn check_state(&self) -> Result<(), Violation> {
        let Self { after, old, new, .. } = self;
        // That a new id differs from those of unchanged records is an invariant of the step.
        new.check_ids()?;
        let mut on_agent: BTreeMap<AgentId, Vec<&Task>> = BTreeMap::new();
        let mut frameworks = self.frameworks();
        for part in [old, new] {
            let agents = part.agents().map(|agent| agent.id).chain(part.launches().map(|task| task.agent));
            on_agent.extend(agents.map(|id| (id, Vec::new())));
            frameworks.extend(part.launches().map(|task| task.framework));
            frameworks.extend(part.sessions.values().map(|session| session.framework));
        }
        for task in after.launches() {
            on_agent.entry(task.agent).and_modify(|tasks| tasks.push(task));
        }
        for (id, tasks) in &on_agent {
            after.agent(*id).map_or(Ok(()), |agent| check_agent(agent, tasks))?;
        }
        for task in after.launches().filter(|task| self.affects(task)) {
            after.check_task(task)?;
            after.check_kind(task)?;
        }
        for framework in frameworks.into_iter().filter_map(|id| after.framework(id)) {
            after.check_framework(framework)?;
        }
        self.check_specs()?;
        after.check_sessions(new)?;
        after.check_small_tables()?;
        if !on_agent.is_empty() || new.lost.len() + old.networks.len() + new.networks.len() > 0 {
            after.check_claims()?;
            after.check_networks()?;
        }
        let drops_framework = old.frameworks().any(|framework| after.framework(framework.id).is_none());
        after.check_history(if drops_framework { after } else { new })?;
        self.check_index()
    }

    /// Whether the task has changed, or a record that its invariants read.
    fn affects(&self, task: &Task) -> bool {
        let Self { old, new, .. } = self;
        new.tasks.contains(&task.launch_id)
            || old.frameworks.contains(&task.framework)
            || old.agents.contains(&task.agent) && !new.agents.contains(&task.agent)
            || matches!(task.kind, LaunchKind::TaskOf(executor) if new.tasks.contains(&executor))
    }
}

impl Registry {
    /// The tables that do not grow with the number of tasks.
    fn check_small_tables(&self) -> Result<(), Violation> {
        for (id, store) in self.stores.iter() {
            let live = self.framework(*id).is_some_and(|framework| !framework.is_completed());
            ensure("stored state belongs to a live framework", live, || format!("{id:?}"))?;
            let consistent = store.len() > 0 && store.is_consistent(self.meta.applied);
            ensure("stored state is consistent", consistent, || format!("{id:?}: {store:?}"))?;
        }
        let gone = self.gone.len() <= GONE_AGENTS_MAX
            && self.gone.values().all(|gone| self.agent(gone.id).is_none());
        ensure("a removed agent has no record", gone, String::new)?;
        let tree = proffer_types::quota::check_quotas(&self.quotas(), None);
        ensure("role settings are satisfiable", tree.is_ok(), || format!("{tree:?}"))?;
        self.check_access()
    }

    /// All ids come from one counter.
    fn check_ids(&self) -> Result<(), Violation> {
        let mut seen = BTreeSet::new();
        let agents = self.agents.iter().map(|(id, agent)| (id.0, agent.id.0));
        let frameworks = self.frameworks.iter().map(|(id, framework)| (id.0, framework.id.0));
        let sessions = self.sessions.iter().map(|(id, _)| (id.0, id.0));
        let tasks = self.tasks.iter().map(|(id, task)| (id.0, task.launch_id.0));
        let finished = self.finished.values().map(|task| (task.launch_id.0, task.launch_id.0));
        for (key, id) in agents.chain(frameworks).chain(sessions).chain(tasks).chain(finished) {
            ensure("a record lies under its id", key == id, || format!("{id:x} under {key:x}"))?;
            ensure("an id is minted once", seen.insert(id), || format!("{id:x}"))?;
            ensure("the counter is at or above every id", id > 0 && id <= self.meta.last_id, || {
                format!("{id:x}")
            })?;
        }
        Ok(())
    }

    fn check_task(&self, task: &Task) -> Result<(), Violation> {
        let id = task.launch_id;
        ensure("a live task has an agent", task.is_terminal() || self.agents.contains(&task.agent), || {
            format!("{id:?} on {:?}", task.agent)
        })?;
        ensure("a task has a framework", self.frameworks.contains(&task.framework), || {
            format!("{id:?} of {:?}", task.framework)
        })?;
        let held = task.resources.filter(|attribution| !attribution.is_volume());
        ensure(
            "a task holds what its spec says",
            held.draw(&task.spec.resources).as_ref() == Some(&held),
            || format!("{id:?}"),
        )?;
        ensure(
            "a kill comes after its launch",
            task.kill.is_none_or(|kill| kill.agent_seq > task.agent_seq),
            || format!("{id:?}"),
        )?;
        let in_order = task.pending.windows(2).all(|two| two[0].position() < two[1].position());
        ensure("pending statuses are in order", in_order, || format!("{id:?}"))?;
        let replaced =
            |two: &[Status]| two[0].is_check() && two[1].is_check() && two[0].state == two[1].state;
        let kept = task.pending.windows(2).any(replaced);
        ensure("of what checks say the last is kept", !kept, || format!("{id:?}"))?;
        let newest = task.pending.last().is_none_or(|last| *last == task.status);
        ensure("the newest status is the last pending one", newest, || format!("{id:?}"))?;
        let early = task.pending.iter().rev().skip(1).any(|status| status.state.is_terminal());
        ensure("nothing follows a terminal status", !early, || format!("{id:?}"))?;
        let has_backlog = self.level() >= level::V0_5 && task.spec.executor.is_some();
        let most = if has_backlog { Backlog::MAX.statuses } else { PENDING_STATUSES_MAX };
        ensure("pending statuses are few", task.pending.len() <= most, || format!("{id:?}"))?;
        ensure("a status counts the agent's statuses", agent_task_seq(task) <= task.status.task_seq, || {
            format!("{id:?}")
        })?;
        let over = task.is_terminal() && task.pending.is_empty();
        ensure("a task that is terminal and acknowledged is history", !over, || format!("{id:?}"))?;
        let acknowledged = task.is_executor() || self.acknowledges_for(task.framework);
        ensure(
            "nothing is pending where the cluster acknowledges",
            !acknowledged || task.pending.is_empty(),
            || format!("{id:?}"),
        )
    }

    /// Groups and executors.
    fn check_kind(&self, task: &Task) -> Result<(), Violation> {
        let id = task.launch_id;
        if let Some(group) = task.group {
            let place = id.0.wrapping_sub(group.first.0);
            let inside = place < u64::from(group.size) && !task.is_executor();
            ensure("a group is of tasks that follow one another", inside, || format!("{id:?}: {group:?}"))?;
            for other in group.launches().filter_map(|launch| self.task(launch)) {
                let same = (task.framework, task.agent, task.group, &task.kind)
                    == (other.framework, other.agent, other.group, &other.kind)
                    && task.agent_seq + other.launch_id.0 == other.agent_seq + id.0;
                ensure("a group is in one place", same, || format!("{id:?}, {:?}", other.launch_id))?;
            }
        }
        match &task.kind {
            LaunchKind::Task => {
                ensure("a task with an executor has one", task.spec.executor.is_none(), || format!("{id:?}"))
            }
            LaunchKind::Executor(name) => {
                let named = name.as_str() == task.task_id.as_str();
                ensure("an executor is named once", named, || format!("{id:?}"))
            }
            LaunchKind::TaskOf(executor) => {
                let Some(by) = self.task(*executor) else { return Ok(()) };
                let described = task.spec.executor.as_ref().is_some_and(|described| {
                    by.kind == LaunchKind::Executor(described.id.clone())
                        && by.digest == described.spec.digest()
                });
                let here = (task.framework, task.agent) == (by.framework, by.agent);
                ensure("a task's executor is the one it describes", described && here, || {
                    format!("{id:?} of {executor:?}")
                })?;
                let in_time = task.agent_seq > by.agent_seq
                    && by.kill.is_none_or(|kill| task.agent_seq < kill.agent_seq);
                ensure("a task is handed to an executor before that is told to end", in_time, || {
                    format!("{id:?} of {executor:?}")
                })
            }
        }
    }

    fn check_framework(&self, framework: &Framework) -> Result<(), Violation> {
        let id = framework.id;
        let live = self.tasks_of_framework(id).filter(|task| !task.is_terminal()).count() as u64;
        ensure("live tasks are counted", live == framework.live_tasks, || {
            format!("{id:?}: {} recorded, {live} there", framework.live_tasks)
        })?;
        let specs: BTreeMap<_, _> =
            self.launches_of_framework(id).map(|task| (task.digest, &task.spec)).collect();
        let bytes: u64 = specs.values().map(|spec| spec.encoded_bytes()).sum();
        ensure("spec bytes are counted", bytes == framework.spec_bytes, || {
            format!("{id:?}: {} recorded, {bytes} there", framework.spec_bytes)
        })?;
        ensure("whoever has tasks has launched", live == 0 || framework.launched, || format!("{id:?}"))?;
        let session = self.sessions.get(&framework.session);
        ensure("a framework has its session", session.is_some_and(|s| s.framework == id), || {
            format!("{id:?}")
        })?;
        let completed = framework.is_completed();
        ensure("completion has a reason", completed != framework.completion_reason.is_empty(), || {
            format!("{id:?}")
        })?;
        let alone = self.launches_of_framework(id).all(|task| task.kill.is_some());
        ensure("a completed framework's tasks are told to end", !completed || alone, || format!("{id:?}"))?;
        let ends = framework.info.ends_with_tasks && framework.launched && live == 0;
        let waits = matches!(framework.state, FrameworkState::Disconnected { .. });
        ensure("what ends with its tasks has ended with them", !(waits && ends), || format!("{id:?}"))
    }

    fn check_sessions(&self, changed: &Self) -> Result<(), Violation> {
        let (sessions, frameworks) = (self.sessions.len(), self.frameworks.len());
        ensure("a framework has one session", sessions == frameworks, || {
            format!("{sessions} of {frameworks}")
        })?;
        for (id, session) in changed.sessions.iter() {
            let open = session.answers.len();
            ensure("a session's stored answers are few", open <= OPEN_CALLS_MAX, || {
                format!("{id:?}: {open}")
            })?;
            for (seq, answer) in session.answers.iter() {
                let fits = *seq >= session.done_below && *seq > 0 && answer.index <= self.meta.applied;
                ensure("an answer is kept until it was seen", fits, || format!("{id:?}: {seq}"))?;
            }
        }
        Ok(())
    }

    fn check_history(&self, changed: &Self) -> Result<(), Violation> {
        ensure("the history is a ring", self.finished.len() <= FINISHED_TASKS_MAX, || {
            self.finished.len().to_string()
        })?;
        for (number, task) in changed.finished.iter() {
            let id = task.launch_id;
            let over = task.is_terminal() && task.pending.is_empty();
            ensure("history is of finished tasks", over, || format!("{id:?}"))?;
            ensure("history is numbered", *number <= self.meta.last_finished, || format!("{number}"))?;
            ensure("history belongs to a framework", self.frameworks.contains(&task.framework), || {
                format!("{id:?}")
            })?;
        }
        let most = self.index.finished.most_in_a_framework();
        ensure("a framework's history is a ring", most <= FINISHED_TASKS_PER_FRAMEWORK, || most.to_string())?;
        let completed = self.index.completed.len();
        let room = completed <= COMPLETED_FRAMEWORKS_MAX || self.index.settled.len() == 0;
        ensure("completed frameworks are few", room, || completed.to_string())
    }
}

/// The resources of an agent's live tasks add up to its used resources. Adding fails if a port, or anything else that
/// exists once, is held twice.
fn check_agent(agent: &Agent, tasks: &[&Task]) -> Result<(), Violation> {
    let mut sum = Resources::new();
    for task in tasks.iter().filter(|task| !task.is_terminal()) {
        let added = sum.add(&task.resources.without_revocable());
        ensure("no two tasks hold the same thing", added.is_ok(), || {
            format!("{:?}: {added:?}", task.launch_id)
        })?;
        let lost = task.status.state == TaskState::Unreachable;
        ensure("tasks are UNREACHABLE with their agent", lost != agent.is_reachable(), || {
            format!("{:?} is {} on {:?} {:?}", task.launch_id, task.status.state, agent.id, agent.state)
        })?;
    }
    ensure("an agent's use is the sum of its live tasks", sum == agent.used, || {
        format!("{:?}: {} recorded, {sum} in tasks", agent.id, agent.used)
    })?;
    let empty = tasks.iter().all(|task| task.is_terminal());
    let over = match agent.service {
        AgentService::Active | AgentService::Deactivated => true,
        AgentService::Draining(_) => !empty,
        AgentService::Drained(_) => empty,
    };
    ensure("an agent is drained when its last task has ended", over, || {
        format!("{:?}: {}", agent.id, agent.service.name())
    })?;
    let apart = agent.windows.windows(2).all(|two| two[0].ends().at <= two[1].begins.at);
    ensure("windows follow one another", apart && agent.windows.len() <= WINDOWS_MAX, || {
        format!("{:?}: {:?}", agent.id, agent.windows)
    })?;
    let mut numbers = BTreeSet::new();
    for task in tasks {
        for number in [Some(task.agent_seq), task.kill.map(|kill| kill.agent_seq)].into_iter().flatten() {
            let new = number > 0 && number <= agent.last_seq && numbers.insert(number);
            ensure("an agent's orders have numbers of their own", new, || {
                format!("{:?}: {number} of {:?}", agent.id, task.launch_id)
            })?;
        }
    }
    Ok(())
}
