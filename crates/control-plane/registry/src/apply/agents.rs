//! Agents: registration, loss of contact, removal, and the statuses they report.

use proffer_types::agent::Contact;
use proffer_types::claim::Claims;
use proffer_types::command::Rejection;
use proffer_types::maintenance::AfterDrain;
use proffer_types::record::Status;
use proffer_types::{
    Agent, AgentId, AgentInfo, AgentService, AgentState, BootId, LaunchId, Reason, RequestId, Resources,
    TaskState,
};

use super::Step;
use super::tasks::is_news;
use crate::Change;

impl Step<'_> {
    pub(super) fn register_agent(
        &mut self,
        instance: RequestId,
        info: &AgentInfo,
        boot_id: BootId,
    ) -> Result<(), Rejection> {
        // Zero means "no instance id": two agents without one must not be taken for the same.
        if instance == RequestId::default() {
            return Err(Rejection::WrongInstance);
        }
        if let Some(agent) = self.state.index.instances.get(&instance) {
            self.check_agent_key(agent)?;
            self.tell(Change::AgentRegistered { agent, repeated: true });
            return Ok(());
        }
        let id = AgentId(self.mint());
        self.machine_joined(&info.hostname);
        // It keeps blocking the creation of volumes until it has reported its own.
        let claims = Claims { unreported: self.take_unknown_agent(&info.hostname), ..Claims::default() };
        let agent = Agent {
            id,
            info: info.clone(),
            instance,
            boot_id,
            state: AgentState::Reachable,
            contact: Contact::Normal,
            last_seq: 0,
            used: Resources::new(),
            attachment: 0,
            registered_at: self.now(),
            registered_wall_ms: self.entry.wall_ms,
            service: AgentService::Active,
            windows: Vec::new(),
            claims: claims.into(),
        };
        self.state.agents.insert(id, agent);
        self.state.index.instances.insert(instance, id);
        self.tell(Change::AgentRegistered { agent: id, repeated: false });
        self.bind_agent(id);
        Ok(())
    }

    pub(super) fn note_contact(
        &mut self,
        agent: AgentId,
        attachment: u64,
        contact: Contact,
    ) -> Result<(), Rejection> {
        let record = self.state.agents.get_mut(&agent).ok_or(Rejection::UnknownAgent)?;
        if record.attachment != attachment || !record.is_reachable() || contact <= record.contact {
            return Err(Rejection::Stale);
        }
        record.contact = contact;
        self.tell(Change::ContactChanged { agent, contact });
        Ok(())
    }

    pub(super) fn mark_unreachable(&mut self, agent: AgentId, attachment: u64) -> Result<(), Rejection> {
        let since = self.now();
        let record = self.state.agents.get_mut(&agent).ok_or(Rejection::UnknownAgent)?;
        if record.attachment != attachment || !record.is_reachable() {
            return Err(Rejection::Stale);
        }
        record.state = AgentState::Unreachable { since };
        self.tell(Change::AgentUnreachable { agent });
        for launch in self.live_on(agent) {
            self.master_status(launch, TaskState::Unreachable, Reason::AgentLost);
        }
        Ok(())
    }

    /// Removes an agent that is still unreachable. One that has returned stays, and one with volumes never expires.
    pub(super) fn remove_agent(&mut self, agent: AgentId) -> Result<(), Rejection> {
        let record = self.state.agent(agent).ok_or(Rejection::UnknownAgent)?;
        if record.is_reachable() {
            return Err(Rejection::Stale);
        }
        let asked = record.service.drain().is_some_and(|drain| drain.then == AfterDrain::Remove);
        if !asked && !record.claims.volumes.is_empty() {
            return Err(Rejection::Stale);
        }
        if asked {
            self.remove_for_good(agent, Reason::AgentExpired);
        } else {
            self.forget_agent(agent, Reason::AgentExpired);
        }
        Ok(())
    }

    /// Statuses count only under the agent's current attachment, and while it is reachable. The agent repeats all
    /// others when it attaches again.
    pub(super) fn statuses(
        &mut self,
        agent: AgentId,
        attachment: u64,
        statuses: &[(LaunchId, Status)],
    ) -> Result<(), Rejection> {
        let record = self.state.agent(agent).ok_or(Rejection::UnknownAgent)?;
        let is_agent = self.check_agent_key(agent).is_ok();
        if record.attachment != attachment || !record.is_reachable() || !is_agent {
            return Err(Rejection::Stale);
        }
        for (launch, status) in statuses {
            if self.state.skips_backlog(*launch, status) {
                continue;
            }
            let task = self.state.task(*launch);
            if task.is_some_and(|task| task.agent == agent && is_news(task, status)) {
                self.agent_status(*launch, status);
            }
            // Confirmed even if the status is old or the task unknown, so that the agent stops repeating it.
            self.tell(Change::StatusConfirmed { launch: *launch, agent, task_seq: status.task_seq });
        }
        Ok(())
    }

    pub(super) fn live_on(&self, agent: AgentId) -> Vec<LaunchId> {
        self.state.launches_on_agent(agent).map(|task| task.launch_id).collect()
    }
}
