//! Whether agents take tasks: orders of operators, and what was planned or decided and is due now.

use proffer_types::command::Rejection;
use proffer_types::limits::{GONE_AGENTS_MAX, WINDOWS_MAX};
use proffer_types::maintenance::{
    AfterDrain, DEFAULT_DEADLINE_MS, Drain, GoneAgent, Moment, NO_DEADLINE, ServiceOrder, Window,
};
use proffer_types::{AgentId, AgentService, Reason, TaskState, level};

use super::Step;
use crate::Change;

impl Step<'_> {
    /// A refused order has changed nothing.
    pub(super) fn order_service(&mut self, agent: AgentId, order: &ServiceOrder) -> Result<(), Rejection> {
        let now = self.moment();
        let unknown =
            if self.state.gone.contains(&agent) { Rejection::AgentGone } else { Rejection::UnknownAgent };
        let record = self.state.agent(agent).ok_or(unknown)?;
        match *order {
            ServiceOrder::Drain { deadline_ms, grace_max_ms, remove } => {
                let waits = deadline_ms == NO_DEADLINE;
                let then = match record.service {
                    AgentService::Draining(drain) if drain.waits && !waits => drain.then,
                    service => may_drain(service).map(|()| AfterDrain::Stay)?,
                };
                let then = if remove { AfterDrain::Remove } else { then };
                let deadline = now.plus_ms(if waits { DEFAULT_DEADLINE_MS } else { deadline_ms });
                self.drain(agent, Drain { since: now, deadline, grace_max_ms, then, waits });
            }
            ServiceOrder::Plan { begins_wall_ms, length_ms, notice_ms, grace_max_ms } => {
                let ahead_ms = begins_wall_ms.saturating_sub(now.wall_ms);
                let begins = Moment { at: now.at.plus_ms(ahead_ms), wall_ms: begins_wall_ms };
                if ahead_ms == 0 {
                    return Err(Rejection::WindowPast);
                }
                self.plan(agent, Window { begins, length_ms, notice_ms, grace_max_ms })?;
            }
            ServiceOrder::Deactivate => match record.service {
                AgentService::Deactivated => return Err(Rejection::AgentDeactivated),
                AgentService::Drained(_) => return Err(Rejection::AgentDrained),
                AgentService::Active | AgentService::Draining(_) => {
                    self.set_service(agent, AgentService::Deactivated);
                }
            },
            ServiceOrder::Reactivate { windows } => {
                let cancels = windows && !record.windows.is_empty();
                if record.service == AgentService::Active && !cancels {
                    return Err(Rejection::AgentActive);
                }
                if let Some(record) = self.state.agents.get_mut(&agent).filter(|_| cancels) {
                    record.windows.clear();
                }
                self.set_service(agent, AgentService::Active);
            }
            ServiceOrder::Remove { with_tasks } => {
                if !with_tasks && self.state.tasks_on_agent(agent).next().is_some() {
                    return Err(Rejection::AgentHasTasks);
                }
                self.remove_for_good(agent, Reason::AgentGone);
            }
        }
        Ok(())
    }

    /// Does what is due for an agent by now.
    pub(super) fn agent_due(&mut self, agent: AgentId) -> Result<(), Rejection> {
        let now = self.now();
        let record = self.state.agent(agent).ok_or(Rejection::UnknownAgent)?;
        if self.state.service_due(agent).is_none_or(|due| due > now) {
            return Err(Rejection::Stale);
        }
        if let Some(Drain { then: AfterDrain::Return(end), .. }) = record.service.drain()
            && end.at <= now
        {
            self.set_service(agent, AgentService::Active);
        }
        let begun = self.state.agents.get_mut(&agent).and_then(|record| {
            let begins = record.windows.first().is_some_and(|window| window.drains_at() <= now);
            begins.then(|| record.windows.remove(0))
        });
        if let Some(window) = begun {
            self.begin_window(agent, &window);
        }
        self.kill_overdue(agent);
        self.expire_moves(agent);
        self.tell(Change::AgentDueDone { agent });
        Ok(())
    }

    /// Drains an agent for a window. One that a person has taken out of service does not return by itself.
    fn begin_window(&mut self, agent: AgentId, window: &Window) {
        let Some(service) = self.state.agent(agent).map(|record| record.service) else { return };
        let since = self.moment();
        let new = |then| {
            let deadline = window.begins.max(since);
            Drain { since, deadline, grace_max_ms: window.grace_max_ms, then, waits: false }
        };
        let end = AfterDrain::Return(window.ends());
        let drain = match service {
            AgentService::Active => new(end),
            AgentService::Deactivated => new(AfterDrain::Stay),
            AgentService::Draining(drain) if drain.waits => new(drain.then),
            AgentService::Draining(drain) | AgentService::Drained(drain) => {
                let then = if let AfterDrain::Return(_) = drain.then { end } else { drain.then };
                Drain { deadline: drain.deadline.min(window.begins), then, ..drain }
            }
        };
        self.drain(agent, drain);
    }

    fn plan(&mut self, agent: AgentId, window: Window) -> Result<(), Rejection> {
        let Some(record) = self.state.agents.get_mut(&agent) else { return Err(Rejection::UnknownAgent) };
        let overlaps =
            |other: &Window| window.begins.at < other.ends().at && other.begins.at < window.ends().at;
        if record.windows.iter().any(overlaps) {
            return Err(Rejection::WindowOverlaps);
        }
        if record.windows.len() >= WINDOWS_MAX {
            return Err(Rejection::TooManyWindows);
        }
        let at = record.windows.partition_point(|other| other.begins.at < window.begins.at);
        record.windows.insert(at, window);
        let service = record.service;
        self.set_service(agent, service);
        Ok(())
    }

    fn drain(&mut self, agent: AgentId, drain: Drain) {
        let is_empty = self.state.launches_on_agent(agent).next().is_none();
        let service = if is_empty { AgentService::Drained(drain) } else { AgentService::Draining(drain) };
        self.set_service(agent, service);
        self.kill_overdue(agent);
    }

    /// Kills what must end now to be gone at the deadline.
    fn kill_overdue(&mut self, agent: AgentId) {
        let Some(AgentService::Draining(drain)) = self.state.agent(agent).map(|record| record.service) else {
            return;
        };
        let now = self.now();
        for launch in self.live_on(agent) {
            if let Some(task) = self
                .state
                .task(launch)
                .filter(|task| self.state.drain_kills_at(&drain, task).is_some_and(|at| at <= now))
            {
                self.order_kill(launch, Some(drain.grace_ms(task)), Reason::AgentDraining);
            }
        }
    }

    /// A launch on the agent has ended. If it was the last one, a drain is over.
    pub(super) fn left_agent(&mut self, agent: AgentId) {
        let Some(AgentService::Draining(drain)) = self.state.agent(agent).map(|record| record.service) else {
            return;
        };
        if self.state.launches_on_agent(agent).next().is_none() {
            self.set_service(agent, AgentService::Drained(drain));
        }
    }

    fn set_service(&mut self, agent: AgentId, service: AgentService) {
        if let Some(record) = self.state.agents.get_mut(&agent) {
            record.service = service;
            let windows = record.windows.len();
            self.tell(Change::ServiceChanged { agent, service, windows });
        }
    }

    /// Removes an agent and remembers that.
    pub(super) fn remove_for_good(&mut self, agent: AgentId, reason: Reason) {
        let since = self.moment();
        let Some(record) = self.state.agent(agent) else { return };
        let was_empty = self.state.level() >= level::V0_4
            && record.claims.volumes.is_empty()
            && !record.claims.unreported;
        let gone = GoneAgent { id: agent, hostname: record.info.hostname.clone(), since, was_empty };
        self.forget_agent(agent, reason);
        self.remember_gone(gone);
    }

    /// Ends an agent's tasks and its record.
    pub(super) fn forget_agent(&mut self, agent: AgentId, reason: Reason) {
        let Some(instance) = self.state.agent(agent).map(|record| record.instance) else { return };
        for launch in self.live_on(agent) {
            self.master_status(launch, TaskState::GoneByOperator, reason);
        }
        if let Some(record) = self.state.agents.remove(&agent) {
            self.lose_volumes(&record.claims);
        }
        self.state.index.instances.remove(&instance);
        self.return_blocks(agent);
        self.tell(Change::AgentRemoved { agent });
        self.unbind_agent(agent);
    }

    fn remember_gone(&mut self, gone: GoneAgent) {
        self.state.gone.insert(gone.id, gone);
        if self.state.gone.len() > GONE_AGENTS_MAX {
            let oldest =
                self.state.gone.values().min_by_key(|gone| (gone.since, gone.id)).map(|gone| gone.id);
            oldest.map(|id| self.state.gone.remove(&id));
        }
    }

    pub(super) fn moment(&self) -> Moment {
        Moment { at: self.now(), wall_ms: self.entry.wall_ms }
    }
}

fn may_drain(service: AgentService) -> Result<(), Rejection> {
    match service {
        AgentService::Active | AgentService::Deactivated => Ok(()),
        AgentService::Draining(_) => Err(Rejection::AgentDraining),
        AgentService::Drained(_) => Err(Rejection::AgentDrained),
    }
}
