//! [`Registry::apply`], the only function that changes the state.

mod accept;
mod access;
mod agents;
mod attach;
mod calls;
mod claims;
mod frameworks;
mod maintenance;
mod masters;
mod networks;
mod plan;
mod preemption;
mod providers;
mod roles;
mod site;
mod tasks;

use proffer_types::Master;
use proffer_types::command::{Command, Entry, Rejection};

use crate::{Change, Registry};

impl Registry {
    /// Applies the log entry at `index`, which has `term` in the log. Returns its changes in order.
    ///
    /// Indexes must grow from call to call; an index at or below the last one changes nothing. An entry is rejected if
    /// its proposer's term differs from the log's. Cluster time never goes back, whatever the entry says.
    ///
    /// A command with a [`proffer_types::command::CallId`] or [`proffer_types::command::AdminId`] always ends with
    /// exactly one [`Change::Answered`], after its other changes, even if it was refused. The exceptions are
    /// [`Rejection::WrongTerm`] and [`Rejection::Stale`], which are reported as [`Change::Rejected`], and the entries of
    /// accounts that have changed and of agents whose key was revoked.
    pub fn apply(&mut self, index: u64, term: u64, entry: &Entry) -> Vec<Change> {
        if index <= self.meta.applied {
            return vec![Change::Rejected { rejection: Rejection::Stale }];
        }
        self.meta.applied = index;
        if entry.term != term {
            return vec![Change::Rejected { rejection: Rejection::WrongTerm }];
        }
        self.meta.time = self.meta.time.max(entry.time);
        let refused = self.access.refusal(&entry.caller);
        let mut step = Step { state: self, index, entry, changes: Vec::new() };
        step.drop_old_admin_answers();
        if let Some(rejection) = refused {
            return vec![Change::Rejected { rejection }];
        }
        match step.run() {
            Err(rejection) => step.changes.push(Change::Rejected { rejection }),
            // Ticks catch the rarer causes, such as the removal of an awaited agent.
            Ok(()) => {
                if matches!(
                    entry.command,
                    Command::Tick
                        | Command::AttachAgent(_)
                        | Command::SetSetting { .. }
                        | Command::ChangeNetwork { .. }
                ) {
                    step.advance_encryption();
                }
            }
        }
        step.changes
    }

    /// Marks a log entry without a command as applied: the empty entry of a new leader, or a change of membership.
    pub fn pass(&mut self, index: u64) {
        self.meta.applied = self.meta.applied.max(index);
    }
}

/// The entry that is being applied.
struct Step<'a> {
    state: &'a mut Registry,
    index: u64,
    entry: &'a Entry,
    changes: Vec<Change>,
}

impl Step<'_> {
    /// Runs the command. A rejected command has changed nothing.
    fn run(&mut self) -> Result<(), Rejection> {
        match &self.entry.command {
            Command::Form { cluster, masters } => self.form(*cluster, masters)?,
            Command::Tick => {}
            Command::ResumeAgents(agents) => agents.iter().for_each(|it| self.resume_agent(it)),
            Command::RegisterAgent { instance, info, boot_id } => {
                self.register_agent(*instance, info, *boot_id)?
            }
            Command::AttachAgent(attach) => self.attach_agent(attach)?,
            Command::MarkUnreachable { agent, attachment } => self.mark_unreachable(*agent, *attachment)?,
            Command::NoteContact { agent, attachment, contact } => {
                self.note_contact(*agent, *attachment, *contact)?
            }
            Command::RemoveAgent { agent } => self.remove_agent(*agent)?,
            Command::OpenSession { framework, origin, info } => {
                self.open_session(*framework, *origin, info)?
            }
            Command::ClaimName { origin, info, expired } => self.claim_name(*origin, info, *expired)?,
            Command::PutState { call, writes } => {
                self.call(call, |step| step.put_state(call.framework, writes))
            }
            Command::Reconnect { framework, session } => self.reconnect(*framework, *session)?,
            Command::Disconnect { framework, session } => self.disconnect(*framework, *session)?,
            Command::Complete { framework, session, reason } => {
                self.time_out(*framework, *session, *reason)?
            }
            Command::Statuses { agent, attachment, statuses } => {
                self.statuses(*agent, *attachment, statuses)?
            }
            Command::Accept { call, atomic, parts } => {
                self.call(call, |step| step.accept(call, *atomic, parts))
            }
            Command::Kill { call, task, grace_ms } => {
                self.call(call, |step| step.kill(call.framework, task, *grace_ms))
            }
            Command::Acknowledge { call, acks } => {
                self.call(call, |step| step.acknowledge(call.framework, acks))
            }
            Command::UpdateFramework { call, info } => {
                self.call(call, |step| step.update_framework(call.framework, info))
            }
            Command::ShutdownExecutor { call, agent, executor } => {
                self.call(call, |step| step.shutdown_executor(call.framework, *agent, executor))
            }
            Command::Teardown { call } => self.call(call, |step| step.teardown(call.framework)),
            Command::AdminKill { call, framework, task, grace_ms } => {
                self.admin_call(call, |step| step.admin_kill(*framework, task, *grace_ms));
            }
            Command::OrderService { call, agent, order } => {
                self.admin_call(call, |step| step.order_service(*agent, order));
            }
            Command::ChangeAccess { call, order } => {
                self.admin_call(call, |step| step.change_access(order));
            }
            Command::SetSetting { call, order } => self.admin_call(call, |step| {
                step.state.set_setting(order);
                Ok::<(), Rejection>(())
            }),
            Command::SetRoles { call, order } => self.admin_call(call, |step| step.set_roles(order)),
            Command::ChangeNetwork { call, order } => {
                self.admin_call(call, |step| step.change_network(order))
            }
            Command::Claim { call, order } => self.admin_call(call, |step| step.order_claim(order)),
            Command::ReportVolumes { agent, attachment, volumes } => {
                self.report_volumes(*agent, *attachment, volumes)?
            }
            Command::Preempt(order) => self.preempt(order),
            Command::AgentDue { agent } => self.agent_due(*agent)?,
            Command::AdminTeardown { call, framework } => {
                self.admin_call(call, |step| step.admin_teardown(*framework));
            }
            Command::Upgrade { call, level } => {
                self.admin_call(call, |step| step.upgrade(*level, call.request))
            }
            Command::AddMaster { call, master, address, nonce, replaces } => {
                self.admin_call(call, |step| step.add_master(*master, address, *nonce, *replaces));
            }
            Command::RemoveMaster { call, master } => {
                self.admin_call(call, |step| step.remove_master(*master));
            }
            Command::MoveMaster { master, address } => self.move_master(*master, address)?,
            Command::ForgetMaster { master } => self.forget_master(*master)?,
        }
        Ok(())
    }

    fn form(
        &mut self,
        cluster: proffer_types::ClusterId,
        masters: &[(proffer_types::MasterId, String)],
    ) -> Result<(), Rejection> {
        if self.state.meta.cluster.is_some() {
            return Err(Rejection::AlreadyFormed);
        }
        self.state.meta.cluster = Some(cluster);
        let founder = |(id, address): &(_, String)| Master::founder(*id, address.clone());
        self.state.meta.masters = masters.iter().map(founder).collect();
        self.state.meta.masters.sort();
        self.state.meta.masters.dedup_by_key(|master| master.id);
        self.tell(Change::Formed);
        Ok(())
    }

    fn tell(&mut self, change: Change) {
        self.changes.push(change);
    }

    fn now(&self) -> proffer_types::ClusterTime {
        self.state.meta.time
    }

    /// The next id.
    fn mint(&mut self) -> u64 {
        self.state.meta.last_id += 1;
        self.state.meta.last_id
    }
}
