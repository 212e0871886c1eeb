//! What the leader does when a command has been applied, or is lost.

use std::collections::{BTreeMap, BTreeSet};

use proffer_allocator::Event;
use proffer_registry::{AccessChange, Change, MastersChange, Registry};
use proffer_types::command::Rejection;
use proffer_types::event::{AgentRefusal, Refused, Reply};
use proffer_types::record::Lifetime;
use proffer_types::{AgentId, ClusterTime, FrameworkState, Reason, Resources, Role, limits};

use crate::agents::Attached;
use crate::calls::reply_of;
use crate::offers::granted;
use crate::timers::{AGAIN_MS, Timer};
use crate::{Broker, LiveOffer, Tag, Then, Waiting, grant};

/// What is known about a lost proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lost {
    /// It will never be applied.
    Failed,
    /// It may still be applied.
    Unknown,
}

/// What the caller was allowed to do has changed meanwhile. It repeats the call, which is judged anew.
const ACCESS_CHANGED: Result<Reply, Refused> = Err(Refused::Rejected(Rejection::AccessChanged));

impl Broker {
    /// Handles an applied entry and its changes. `tag` identifies the proposal, if this leader made it. Freed resources
    /// are offered by the next [`Self::on_time`], once per batch of entries.
    pub fn on_applied(
        &mut self,
        registry: &Registry,
        now: ClusterTime,
        tag: Option<Tag>,
        index: u64,
        changes: &[Change],
    ) {
        self.advance(now);
        self.last_applied_ms = self.now;
        let mut waiting = tag.and_then(|tag| self.take_waiting(tag));
        let mut converted: BTreeSet<AgentId> = (changes.iter())
            .filter_map(
                |change| if let Change::ClaimsChanged { agent } = change { Some(*agent) } else { None },
            )
            .collect();
        if let Some(Waiting { then: Then::Accept { offers, filter_ms, .. }, .. }) = &mut waiting {
            // The offers of a queue end as a whole too, and their tasks are booked afterwards.
            let queued = BTreeSet::from_iter(
                offers.iter().flatten().filter(|it| it.offer.allotment.is_some()).map(|it| it.offer.agent),
            );
            converted.extend(changes.iter().filter_map(|change| match change {
                Change::TaskLaunched { agent, .. } => queued.get(agent),
                _ => None,
            }));
            let is_converted = |live: &mut LiveOffer| converted.contains(&live.offer.agent);
            let taken = offers.iter_mut().flat_map(|part| part.extract_if(.., is_converted)).collect();
            self.return_converted(registry, taken, *filter_ms);
        }
        let then = waiting.as_ref().map(|w| &w.then);
        let agent_connection = match then {
            Some(Then::Agent { connection } | Then::Report { connection }) => Some(*connection),
            _ => None,
        };
        for change in changes {
            match change {
                Change::AgentRegistered { agent, .. } => {
                    self.agent_registered(registry, *agent, agent_connection)
                }
                Change::AgentAttached { agent, attachment, forget, confirm, info_changed, .. } => {
                    let what = Attached {
                        agent: *agent,
                        attachment: *attachment,
                        forget,
                        confirm,
                        info_changed: *info_changed,
                    };
                    let connection = match then {
                        Some(Then::Resume(batch)) => batch.get(agent).map(|(it, _)| *it),
                        _ => agent_connection,
                    };
                    self.agent_attached(registry, &what, connection);
                }
                Change::Rejected { rejection } => {
                    if let Some(connection) = agent_connection {
                        match rejection {
                            Rejection::ListingNeeded => self.ask_for_listing(connection),
                            Rejection::WrongInstance => {
                                self.attach_refused(connection, AgentRefusal::WrongInstance)
                            }
                            Rejection::UnknownAgent => {
                                self.attach_refused(connection, AgentRefusal::UnknownAgent)
                            }
                            // The record has changed meanwhile. The agent must send a new Hello.
                            _ => self.send_away(registry, connection),
                        }
                    }
                }
                // The offers are returned already, because they do not have what the Accept made of them.
                Change::TaskLaunched { launch, framework, role, agent, resources }
                    if converted.contains(agent) =>
                {
                    self.tell(Event::Used(grant(*framework, role, *agent, resources)));
                    self.send_launch(registry, *agent, *launch);
                }
                other => self.on_change(registry, other, changes),
            }
        }
        let is_of_framework = matches!(then, Some(Then::Accept { .. } | Then::Call { .. }));
        if !is_of_framework && changes.iter().any(|change| matches!(change, Change::Answered { .. })) {
            self.update_metadata(registry);
        }
        // A reservation counts towards its role's limit. Only an operator's is not made of an offer.
        let is_reserved = !converted.is_empty() && matches!(then, Some(Then::Answer));
        if is_reserved || changes.iter().any(|change| matches!(change, Change::RoleChanged { .. })) {
            self.enforce_quotas(registry);
            self.guarantees_changed(registry);
        }
        if let Some(waiting) = waiting {
            self.settle(registry, index, waiting, changes);
        }
    }

    /// Handles a lost proposal.
    pub fn on_lost(&mut self, registry: &Registry, tag: Tag, lost: Lost) {
        let Some(waiting) = self.take_waiting(tag) else { return };
        match waiting.then {
            Then::Accept { offers, .. } => self.give_back(offers.into_iter().flatten()),
            Then::Agent { connection } | Then::Report { connection } => self.send_away(registry, connection),
            Then::Resume(batch) => self.resumes_lost(registry, batch),
            Then::Own { again } => self.at(self.now + AGAIN_MS, again),
            Then::Answer | Then::Call { .. } | Then::Subscribe { .. } => {}
        }
        for reply in waiting.replies {
            let refused = match lost {
                Lost::Failed => Refused::Busy { retry_ms: 50 },
                Lost::Unknown => Refused::OutcomeUnknown,
            };
            self.answer(Some(reply), Err(refused));
        }
    }

    fn take_waiting(&mut self, tag: Tag) -> Option<Waiting> {
        let waiting = self.waiting.remove(&tag)?;
        if let Then::Accept { key: Some(key), .. } | Then::Call { key: Some(key) } = &waiting.then {
            self.open_calls.remove(key);
        }
        Some(waiting)
    }

    fn on_change(&mut self, registry: &Registry, change: &Change, all: &[Change]) {
        match change {
            Change::AgentUnreachable { agent } => self.agent_lost(registry, *agent, registry.time(), all),
            Change::ContactChanged { agent, contact } => self.contact_changed(registry, *agent, *contact),
            Change::AgentRemoved { agent } => self.agent_removed(*agent, all),
            Change::ServiceChanged { agent, .. } => self.service_changed(registry, *agent),
            Change::Access(AccessChange::NodeRevoked { key }) => self.part_with(registry, *key),
            Change::Masters(MastersChange::Upgraded { .. }) => {
                self.reattach_held_back(registry);
                let agents: Vec<AgentId> = self.reported.keys().copied().collect();
                agents.into_iter().for_each(|agent| self.propose_report(registry, agent));
            }
            Change::ClaimsChanged { agent } => self.claims_changed(registry, *agent),
            Change::RoleChanged { role, .. } => self.tell_weight(registry, role),
            Change::AgentDueDone { agent } => self.arm_service(registry, *agent),
            Change::FrameworkAdded { framework } => {
                let roles = registry.framework(*framework).map(|f| f.info.roles.clone()).unwrap_or_default();
                self.tell(Event::FrameworkAdded { framework: *framework, roles, suppressed: Vec::new() });
            }
            Change::FrameworkDisconnected { framework } => {
                self.close_fenced_stream(registry, *framework);
                if let Some(FrameworkState::Disconnected { deadline }) =
                    registry.framework(*framework).map(|f| f.state)
                {
                    self.at(deadline.0, Timer::Complete(*framework));
                }
            }
            Change::FrameworkUpdated { framework } => self.framework_updated(registry, *framework),
            Change::ExecutorEnded { framework, agent, executor, status, .. } => {
                self.executor_ended(*framework, *agent, executor, status)
            }
            Change::FrameworkCompleted { framework, .. } => self.framework_completed(*framework),
            Change::TaskLaunched { launch, framework, role, agent, resources } => {
                self.tell(Event::Launched(grant(*framework, role, *agent, resources)));
                self.send_launch(registry, *agent, *launch);
            }
            Change::KillOrdered { launch, agent } => self.send_kill(registry, *agent, *launch),
            Change::StatusChanged { launch, framework, agent, status, .. } => {
                let forgetful = self.agents.get(agent).is_some_and(|session| session.forgetful);
                if status.reason == Reason::LaunchLost && !forgetful {
                    self.alarm(format!("{launch:?} was delivered to {agent:?}, which knows nothing of it"));
                }
                let subscriber = self.subscribers.get(framework).copied();
                let task = registry.task(*launch).filter(|task| !task.pending.is_empty());
                if let (Some(subscriber), Some(task)) = (subscriber, task) {
                    self.send_update(subscriber.connection, task, status.clone());
                    self.arm_retry(*launch, limits::UPDATE_RETRY_MIN_MS, 2 * limits::UPDATE_RETRY_MIN_MS);
                }
            }
            Change::StatusConfirmed { launch, agent, task_seq } => {
                self.send_confirm(registry, *agent, *launch, *task_seq)
            }
            Change::TaskGrew { launch, before } => {
                if let Some(task) = registry.task(*launch) {
                    self.tell(Event::Returned(grant(task.framework, &task.role, task.agent, before)));
                    self.tell(Event::Used(grant(task.framework, &task.role, task.agent, &task.resources)));
                }
            }
            Change::ResourcesReturned { launch, framework, role, agent, resources } => {
                // The allocator has already forgotten the tasks of a removed agent.
                if self.agents.contains_key(agent) && registry.agent(*agent).is_some() {
                    self.tell(Event::Returned(grant(*framework, role, *agent, resources)));
                    if registry
                        .task(*launch)
                        .is_some_and(|it| it.spec.lifetime == Lifetime::Service && it.preemption.is_none())
                    {
                        self.tell(Event::Vacated(grant(*framework, role, *agent, resources)));
                    }
                }
            }
            Change::Acknowledged { launch, .. } => {
                if registry.task(*launch).is_none_or(|task| task.pending.is_empty()) {
                    self.disarm_retry(*launch);
                }
            }
            Change::TaskRetired { launch, .. } => self.disarm_retry(*launch),
            Change::Rejected { .. }
            | Change::Formed
            | Change::Preemption { .. }
            | Change::VolumeChanged { .. }
            | Change::Masters(_)
            | Change::Access(_)
            | Change::AgentRegistered { .. }
            | Change::AgentAttached { .. }
            | Change::SessionOpened { .. }
            | Change::FrameworkReconnected { .. }
            | Change::FrameworkForgotten { .. }
            | Change::Answered { .. } => {}
        }
    }

    /// Answers the callers that waited for this entry.
    fn settle(&mut self, registry: &Registry, index: u64, waiting: Waiting, changes: &[Change]) {
        let mut result = outcome(index, changes);
        match waiting.then {
            Then::Accept { offers, .. } if result == ACCESS_CHANGED => {
                self.reopen(registry, offers.into_iter().flatten());
            }
            Then::Accept { offers, filter_ms, .. } => self.settle_offers(offers, filter_ms, changes),
            Then::Subscribe { connection, suppressed, .. } => {
                let opened = changes.iter().find_map(|change| match change {
                    Change::SessionOpened { framework, .. } | Change::FrameworkReconnected { framework } => {
                        Some(*framework)
                    }
                    _ => None,
                });
                match opened {
                    Some(framework) => self.session_opened(registry, framework, connection, &suppressed),
                    None if result.is_ok() => result = Err(Refused::Rejected(Rejection::Stale)),
                    None => {}
                }
            }
            Then::Resume(batch) => self.resumes_applied(registry, batch, changes),
            Then::Report { connection } => self.report_applied(registry, connection),
            Then::Answer | Then::Call { .. } | Then::Agent { .. } | Then::Own { .. } => {}
        }
        for reply in waiting.replies {
            self.answer(Some(reply), result.clone());
        }
    }

    /// Returns the resources that an Accept did not use: with its filter, or without one if it had no effect.
    fn settle_offers(&mut self, offers: Vec<Vec<LiveOffer>>, filter_ms: u64, changes: &[Change]) {
        let effective = changes.iter().any(
            |change| matches!(change, Change::Answered { answer, repeated: false } if answer.rejected.is_none()),
        );
        if !effective {
            return self.give_back(offers.into_iter().flatten());
        }
        let mut used: BTreeMap<(AgentId, Role), Vec<Resources>> = BTreeMap::new();
        for change in changes {
            if let Change::TaskLaunched { role, agent, resources, .. } = change {
                used.entry((*agent, role.clone())).or_default().push(resources.clone());
            }
        }
        let mut left: BTreeMap<(AgentId, Role), (Resources, proffer_types::FrameworkId)> = BTreeMap::new();
        for live in offers.iter().flatten() {
            if live.offer.allotment.is_some() {
                self.tell(Event::Declined { grant: granted(&live.offer), filter_ms });
                continue;
            }
            let key = (live.offer.agent, live.offer.role.clone());
            let (sum, _) = left.entry(key).or_insert_with(|| (Resources::new(), live.offer.framework));
            sum.add(&granted(&live.offer).resources).expect("offers of one agent are parts of its total");
        }
        for ((agent, role), (mut rest, framework)) in left {
            if let Some(taken) = used.remove(&(agent, role.clone())) {
                rest.sub(&sum(taken)).expect("launches fit in what was offered");
            }
            self.tell(Event::Declined { grant: grant(framework, &role, agent, &rest), filter_ms });
        }
    }
}

/// The total resources of an Accept's launches. It is added up in pairs, because adding to a sum costs as much as the
/// sum has port ranges.
fn sum(mut all: Vec<Resources>) -> Resources {
    while all.len() > 1 {
        let mut pairs = Vec::with_capacity(all.len().div_ceil(2));
        let mut rest = all.into_iter();
        while let Some(mut one) = rest.next() {
            if let Some(other) = rest.next() {
                one.add(&other).expect("launches fit in what was offered");
            }
            pairs.push(one);
        }
        all = pairs;
    }
    all.pop().unwrap_or_default()
}

/// The reply to the caller.
fn outcome(index: u64, changes: &[Change]) -> Result<Reply, Refused> {
    for change in changes {
        match change {
            Change::Rejected { rejection } => return Err(Refused::Rejected(*rejection)),
            Change::Answered { answer, .. } => return reply_of(answer),
            _ => {}
        }
    }
    Ok(Reply::Done { index })
}
