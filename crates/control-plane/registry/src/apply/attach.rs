//! Reconciles an agent with its record when it opens a session.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_types::agent::holdings_digest;
use proffer_types::command::{Attach, Rejection, Resume};
use proffer_types::network::encryption::Phase;
use proffer_types::record::{Status, Task};
use proffer_types::{AgentState, LaunchId, Reason, TaskState, features};

use super::Step;
use super::tasks::is_news;
use crate::state::agent_task_seq;
use crate::{Change, Registry};

const TOO_OLD: &str = "named networks are encrypted, which needs version 0.6: upgrade the agent";

/// What happens to a task when its agent attaches.
enum Fate {
    /// The agent has a newer status.
    News(Status),
    /// The task was UNREACHABLE and still runs: its last state is reported again.
    Returned,
    /// The task ends with this state and reason.
    End(TaskState, Reason),
}

/// The result of comparing agent and record.
#[derive(Default)]
struct Resolution {
    fates: Vec<(LaunchId, Fate)>,
    forget: Vec<LaunchId>,
    confirm: Vec<(LaunchId, u32)>,
}

impl Step<'_> {
    /// Does what [`Self::attach_agent`] would, if that is no more than a new attachment. Otherwise it does nothing.
    pub(super) fn resume_agent(&mut self, resume: &Resume) {
        let &Resume { agent, ref caller, attachment, last_seq, digest } = resume;
        let seen = self.state.launches_on_agent(agent).filter(|task| task.agent_seq <= last_seq);
        let mut confirm = Vec::from_iter(seen.map(|task| (task.launch_id, agent_task_seq(task))));
        let is_unchanged = self.state.access.refusal(caller).is_none()
            && self.state.access.key_of_agent(agent) == caller.key()
            && self.state.agent(agent).is_some_and(|it| {
                it.attachment == attachment
                    && it.is_reachable()
                    && last_seq <= it.last_seq
                    && !it.claims.unreported
            })
            && digest == holdings_digest(confirm.iter().copied());
        if is_unchanged && let Some(record) = self.state.agents.get_mut(&agent) {
            let attachment = attachment + 1;
            (record.contact, record.attachment) = (proffer_types::agent::Contact::Normal, attachment);
            confirm.retain(|(_, task_seq)| *task_seq > 0);
            self.tell(Change::AgentAttached {
                agent,
                attachment,
                forget: Vec::new(),
                confirm,
                info_changed: false,
                returned: false,
            });
        }
    }

    pub(super) fn attach_agent(&mut self, attach: &Attach) -> Result<(), Rejection> {
        let record = self.state.agent(attach.agent).ok_or(Rejection::UnknownAgent)?;
        if record.instance != attach.instance {
            return Err(Rejection::WrongInstance);
        }
        self.check_agent_key(attach.agent)?;
        let rebooted = record.boot_id != attach.boot_id;
        if !rebooted {
            // It has received orders that this cluster never gave, so it is not the agent of this record.
            if attach.last_seq > record.last_seq {
                return Err(Rejection::WrongInstance);
            }
            if attach.held.is_none()
                && attach.digest != self.state.digest_of_agent(attach.agent, attach.last_seq)
            {
                return Err(Rejection::ListingNeeded);
            }
        }
        let returned = !record.is_reachable();
        let mut info = attach.info.clone();
        if self.state.is_too_old(&info) {
            info.conditions.underlay.failure = Some(TOO_OLD.into());
        }
        let encryption = self.state.encryption();
        if encryption.phase == Phase::Switching {
            // A restarted agent has forgotten what it confirmed, but its links are as they were. A node without links starts
            // with the current step. Otherwise the others would return to the old mesh for it, which may be about to end.
            let is_fresh = rebooted || record.attachment == 0;
            let least = if is_fresh {
                encryption.step.saturating_sub(1)
            } else {
                record.info.conditions.encryption.step
            };
            info.conditions.encryption.step = info.conditions.encryption.step.max(least);
        }
        let (before, after) = (&record.info, &info);
        // What offers say of it.
        let info_changed = before.hostname != after.hostname
            || before.address != after.address
            || before.resources != after.resources
            || before.published_attributes() != after.published_attributes();
        let resolution = resolve(self.state, attach, rebooted, returned);

        let Some(record) = self.state.agents.get_mut(&attach.agent) else {
            return Err(Rejection::UnknownAgent);
        };
        record.info = info;
        record.boot_id = attach.boot_id;
        record.state = AgentState::Reachable;
        record.contact = proffer_types::agent::Contact::Normal;
        record.attachment += 1;
        // Such an agent never reports volumes.
        if record.claims.unreported && !record.info.features.contains(features::PERSISTENT_VOLUMES) {
            Arc::make_mut(&mut record.claims).unreported = false;
        }
        let (agent, attachment) = (record.id, record.attachment);
        // The backup may have its record from before it had a key. That record is unreported already.
        if self.state.access.key_of_agent(agent).is_none() && self.entry.caller.key().is_some() {
            self.take_unknown_agent(&attach.info.hostname);
        }
        self.bind_agent(agent);
        let Resolution { fates, forget, confirm } = resolution;
        self.tell(Change::AgentAttached { agent, attachment, forget, confirm, info_changed, returned });
        let mut broken = BTreeMap::new();
        for (launch, fate) in fates {
            match fate {
                Fate::News(status) => self.agent_status(launch, &status),
                Fate::Returned => self.repeat_agent_status(launch),
                Fate::End(state, reason) => {
                    if let Some(group) = self.state.task(launch).and_then(|task| task.group) {
                        broken.insert(group.first, (group, state));
                    }
                    self.master_status(launch, state, reason);
                }
            }
        }
        // A group that has lost a member must neither start nor go on without it.
        for (group, state) in broken.into_values() {
            let started = state != TaskState::Dropped;
            let reason = if started { Reason::GroupEnded } else { Reason::GroupNotStarted };
            group.launches().for_each(|launch| self.order_kill(launch, None, reason));
        }
        Ok(())
    }
}

/// Compares the launches that the agent has with those in the state.
fn resolve(state: &Registry, attach: &Attach, rebooted: bool, returned: bool) -> Resolution {
    let mut resolution = Resolution::default();
    let held = attach.held.as_ref().map(|list| newest(list));
    let mut expected = BTreeSet::new();
    for task in state.launches_on_agent(attach.agent) {
        let launch = task.launch_id;
        if rebooted {
            // The reboot ended every task, whether the agent had received it or not.
            resolution.fates.push((launch, Fate::End(TaskState::Failed, Reason::HostRebooted)));
            continue;
        }
        expected.insert(launch);
        let (seen, status) = match &held {
            Some(held) => (held.contains_key(&launch), held.get(&launch).copied()),
            // Without a list the digests agree, so it has exactly what it was sent.
            None => (task.agent_seq <= attach.last_seq, None),
        };
        if let Some(fate) = fate(task, seen, status, attach.last_seq, returned) {
            resolution.fates.push((launch, fate));
        }
        let task_seq = status.map_or_else(|| agent_task_seq(task), |status| status.task_seq);
        if seen && task_seq > 0 {
            resolution.confirm.push((launch, task_seq));
        }
    }
    for (launch, status) in held.into_iter().flatten().filter(|(launch, _)| !expected.contains(launch)) {
        // A terminal task has nothing left to kill, so the agent may simply drop its record.
        match status.state.is_terminal() {
            true => resolution.confirm.push((launch, status.task_seq)),
            false => resolution.forget.push(launch),
        }
    }
    resolution
}

fn fate(task: &Task, seen: bool, status: Option<&Status>, last_seq: u64, returned: bool) -> Option<Fate> {
    if let Some(status) = status.filter(|status| is_news(task, status)) {
        return Some(Fate::News(status.clone()));
    }
    if seen {
        return (task.status.state == TaskState::Unreachable).then_some(Fate::Returned);
    }
    if task.agent_seq <= last_seq {
        return Some(Fate::End(TaskState::Failed, Reason::LaunchLost));
    }
    // The agent has not received it. If the agent was unreachable, the task must not start now: its framework was told
    // UNREACHABLE and may have started a replacement.
    returned.then_some(Fate::End(TaskState::Dropped, Reason::AgentUnreachable))
}

/// The newest status of each launch. This does not rely on the list being sorted and free of duplicates.
fn newest(list: &[proffer_types::command::Held]) -> BTreeMap<LaunchId, &Status> {
    let mut held: BTreeMap<LaunchId, &Status> = BTreeMap::new();
    for item in list {
        let known = held.entry(item.launch).or_insert(&item.status);
        if item.status.task_seq > known.task_seq {
            *known = &item.status;
        }
    }
    held
}
