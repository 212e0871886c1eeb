//! Checks calls from outside and proposes their commands.

use proffer_allocator::Event;
use proffer_registry::Registry;
use proffer_types::call::{AcceptCallPart, Call, ReplyId};
use proffer_types::command::{AcceptPart, AdminId, Answer, CallId, Command, Operation, Refusal, Rejection};
use proffer_types::event::{Refused, Reply};
use proffer_types::store::StateWrite;
use proffer_types::{Caller, ClusterTime, FrameworkId, OfferId, Resources, Sight, TaskId, level};

use crate::frameworks::Subscribe;
use crate::offers::{OfferEnd, granted};
use crate::roles::Suppressed;
use crate::{Broker, LiveOffer, OpenCall, Then, WAITING_MAX, Waiting, masters, rights};

impl Broker {
    /// Handles a call of whoever has this `sight`. `reply`, if any, is answered exactly once, now or later.
    pub fn on_call(
        &mut self,
        registry: &Registry,
        now: ClusterTime,
        sight: &Sight,
        reply: Option<ReplyId>,
        call: Call,
    ) {
        self.advance(now);
        if let Err(refused) = rights::check_framework_call(registry, sight, &call) {
            return self.answer(reply, Err(refused));
        }
        if crate::revocable::is_too_early(registry, &call) {
            return self.answer(reply, Err(Refused::Rejected(Rejection::UpgradeUnfinished)));
        }
        let caller = sight.caller().clone();
        match call {
            Call::Subscribe { connection, framework, session, origin, info, suppressed, last_seq } => {
                let suppressed = Suppressed { roles: suppressed, last_seq };
                let ask = Subscribe { connection, framework, session, origin, info, suppressed };
                self.subscribe(registry, caller, reply, ask);
            }
            Call::SubscribeByName { connection, origin, info, suppressed, last_seq } => {
                let suppressed = Suppressed { roles: suppressed, last_seq };
                let ask = Subscribe { connection, framework: None, session: None, origin, info, suppressed };
                let result = self.subscribe_by_name(registry, caller, reply, ask);
                self.answer_refusal(reply, result);
            }
            Call::KeepAlive { framework, session } => {
                let result = self.check_session(registry, framework, session);
                if result.is_ok() {
                    self.renew_lease(framework);
                }
                self.answer_done(registry, reply, result);
            }
            Call::PutState { call, writes } => {
                if !self.answered(registry, reply, &call) {
                    let result = self.put_state(registry, caller, reply, call, writes);
                    self.answer_refusal(reply, result);
                }
            }
            Call::SubscriberGone { connection } => self.subscriber_gone(registry, connection),
            Call::Accept { call, atomic, parts, filter_ms } => {
                if !self.answered(registry, reply, &call) {
                    let result = self.accept(registry, sight, reply, call, atomic, parts, filter_ms);
                    self.answer_refusal(reply, result);
                }
            }
            Call::Decline { framework, session, offers, filter_ms } => {
                let result = self.check_session(registry, framework, session);
                if result.is_ok() {
                    self.decline(framework, &offers, filter_ms);
                }
                self.answer_done(registry, reply, result);
            }
            Call::Suppress { call, roles } => {
                if !self.answered(registry, reply, &call) {
                    let result = self.suppress(registry, &call, roles);
                    self.answer_done(registry, reply, result);
                }
            }
            Call::Revive { call, roles } => {
                if !self.answered(registry, reply, &call) {
                    let result = self.revive(registry, &call, roles);
                    self.answer_done(registry, reply, result);
                }
            }
            Call::SetDemand { call, role, demand, queue } => {
                if !self.answered(registry, reply, &call) {
                    let result = self.set_demand(registry, sight, &call, role, demand, queue);
                    self.answer_done(registry, reply, result);
                }
            }
            Call::Kill { call, task, grace_ms } => {
                if !self.answered(registry, reply, &call) {
                    let result = self.kill(registry, caller, reply, call, task, grace_ms);
                    self.answer_refusal(reply, result);
                }
            }
            Call::Acknowledge { call, acks } => {
                if !self.answered(registry, reply, &call) {
                    let result = self.check_session(registry, call.framework, call.session);
                    if result.is_ok() {
                        self.propose_call(caller, reply, call, Command::Acknowledge { call, acks });
                    }
                    self.answer_refusal(reply, result);
                }
            }
            Call::Reconcile { framework, session, tasks } => {
                let result = self.check_session(registry, framework, session);
                if result.is_ok() {
                    self.reconcile(registry, framework, &tasks);
                }
                self.answer_done(registry, reply, result);
            }
            Call::ShutdownExecutor { call, agent, executor } => {
                if !self.answered(registry, reply, &call) {
                    let result = self.shutdown_executor(registry, caller, reply, call, agent, executor);
                    self.answer_refusal(reply, result);
                }
            }
            Call::SendMessage { framework, session, agent, executor, data } => {
                let (sender, to) = ((framework, session), (agent, &executor));
                let result = self.send_message(registry, reply, sender, to, data);
                self.answer_refusal(reply, result);
            }
            Call::UpdateFramework { call, info } => {
                if !self.answered(registry, reply, &call) {
                    let result = self.update_framework(registry, caller, reply, call, info);
                    self.answer_refusal(reply, result);
                }
            }
            Call::Teardown { call } => {
                if !self.answered(registry, reply, &call) {
                    let result = self.check_session(registry, call.framework, call.session);
                    let result = result.and_then(|()| check_definitions_survive(registry, call.framework));
                    if result.is_ok() {
                        self.propose_call(caller, reply, call, Command::Teardown { call });
                    }
                    self.answer_refusal(reply, result);
                }
            }
            Call::AdminKill { call, framework, task, grace_ms } => {
                let result = self.admin_kill(registry, sight, reply, call, framework, task, grace_ms);
                self.answer_refusal(reply, result);
            }
            Call::AdminTeardown { call, framework } => {
                let result = self.admin_teardown(registry, sight, reply, call, framework);
                self.answer_refusal(reply, result);
            }
            Call::ChangeMasters { call, change } => {
                let command = masters::change(call, change);
                self.propose_admin(registry, caller, reply, call, command);
            }
            Call::Tick => {
                self.propose(
                    caller,
                    Command::Tick,
                    Waiting { replies: reply.into_iter().collect(), then: Then::Answer },
                );
            }
            Call::MasterNews(news) => {
                let waiting = Waiting { replies: Vec::new(), then: Then::Answer };
                self.propose(caller, masters::news(news), waiting);
            }
            Call::OrderService { call, agent, order } => {
                self.order_service(registry, caller, reply, call, (agent, order));
            }
            Call::ChangeAccess { call, order } => {
                self.propose_admin(registry, caller, reply, call, Command::ChangeAccess { call, order });
            }
            Call::SetSetting { call, order } => {
                let result = self.set_setting(registry, sight, reply, call, order);
                self.answer_refusal(reply, result);
            }
            Call::SetRoles { call, order } => {
                let result = self.set_roles(registry, sight, reply, call, order);
                self.answer_refusal(reply, result);
            }
            Call::ChangeNetwork { call, order } => {
                let result = self.change_network(registry, sight, reply, call, order);
                self.answer_refusal(reply, result);
            }
            Call::Claim { call, order } => {
                let result = self.order_claim(registry, sight, reply, call, order);
                self.answer_refusal(reply, result);
            }
            Call::AgentVolumes { connection, volumes } => {
                self.heard(connection);
                self.agent_volumes(registry, caller, connection, volumes);
            }
            Call::AgentRevocable { connection, cpus_milli, memory_bytes } => {
                self.heard(connection);
                self.agent_revocable(registry, connection, cpus_milli, memory_bytes);
            }
            Call::AgentHello { connection, hello } => self.agent_hello(registry, caller, connection, hello),
            Call::AgentListing { connection, mut held } => {
                held.iter_mut()
                    .for_each(|held| rights::admit_status(registry, held.launch, &mut held.status));
                self.agent_listing(caller, connection, held);
            }
            Call::AgentStatuses { connection, mut statuses } => {
                self.heard(connection);
                statuses.retain(|(launch, status)| !registry.repeats_backlog(*launch, status));
                statuses
                    .iter_mut()
                    .for_each(|(launch, status)| rights::admit_status(registry, *launch, status));
                if let Some((agent, attachment)) = self.agent_of(connection).filter(|_| !statuses.is_empty())
                {
                    // The agent sends each status once per session. If this is rejected or lost, it must connect again.
                    let waiting = Waiting { replies: Vec::new(), then: Then::Agent { connection } };
                    self.propose(caller, Command::Statuses { agent, attachment, statuses }, waiting);
                }
            }
            Call::AgentAlive { connection, ping } => self.agent_answered(registry, connection, ping),
            Call::AgentLostPeers { connection, peers } => self.agent_lost_peers(registry, connection, &peers),
            Call::AgentStopping { connection } => self.agent_stopping(registry, connection),
            Call::AgentCleaned { connection, launches } => {
                self.heard(connection);
                self.agent_cleaned(registry, connection, &launches);
            }
            Call::AgentMessage { connection, launch, data } => {
                self.heard(connection);
                self.executor_message(registry, connection, launch, data);
            }
            Call::AgentGone { connection } => self.drop_agent_connection(registry, connection),
        }
    }

    fn answer_refusal(&mut self, reply: Option<ReplyId>, result: Result<(), Refused>) {
        if let Err(refused) = result {
            self.answer(reply, Err(refused));
        }
    }

    fn answer_done(&mut self, registry: &Registry, reply: Option<ReplyId>, result: Result<(), Refused>) {
        self.answer(reply, result.map(|()| Reply::Done { index: registry.applied() }));
    }

    /// Answers a repeated call with the stored answer, or lets it wait for the outcome of the first one.
    fn answered(&mut self, registry: &Registry, reply: Option<ReplyId>, call: &CallId) -> bool {
        // The session of a completed framework still has the answer to the call that completed it.
        let current = registry.framework(call.framework).is_some_and(|record| record.session == call.session);
        if call.seq == 0 || !current {
            return false;
        }
        let differs = || Err(Refused::Rejected(Rejection::ContentDiffers));
        if let Some(answer) = registry.answer(call.session, call.seq) {
            let result = if answer.content == call.content { reply_of(answer) } else { differs() };
            self.answer(reply, result);
            return true;
        }
        let Some(open) = self.open_calls.get(&(call.session, call.seq)) else { return false };
        if open.content != call.content {
            self.answer(reply, differs());
            return true;
        }
        let Some(waiting) = self.waiting.get_mut(&open.tag) else { return false };
        waiting.replies.extend(reply);
        true
    }

    pub(crate) fn propose_call(
        &mut self,
        caller: Caller,
        reply: Option<ReplyId>,
        call: CallId,
        command: Command,
    ) {
        let key = (call.seq > 0).then_some((call.session, call.seq));
        let waiting = Waiting { replies: reply.into_iter().collect(), then: Then::Call { key } };
        let tag = self.propose(caller, command, waiting);
        if let Some(key) = key {
            self.open_calls.insert(key, OpenCall { tag, content: call.content });
        }
    }

    /// Proposes an operator's command, unless it was executed already, there is no room, or the log may not hold it yet.
    pub(crate) fn propose_admin(
        &mut self,
        registry: &Registry,
        caller: Caller,
        reply: Option<ReplyId>,
        call: AdminId,
        command: Command,
    ) {
        if let Some(answer) = registry.admin_answer(call.request) {
            return self.answer(reply, reply_of(answer));
        }
        let is_upgrade = matches!(command, Command::Upgrade { .. });
        let result = match command.level() > registry.level() && !is_upgrade {
            true => Err(Refused::Rejected(Rejection::UpgradeUnfinished)),
            false => self.check_room(),
        };
        if result.is_ok() {
            let waiting = Waiting { replies: reply.into_iter().collect(), then: Then::Answer };
            self.propose(caller, command, waiting);
        }
        self.answer_refusal(reply, result);
    }

    fn check_room(&self) -> Result<(), Refused> {
        if self.waiting.len() < WAITING_MAX { Ok(()) } else { Err(Refused::Busy { retry_ms: 100 }) }
    }

    #[expect(clippy::too_many_arguments, reason = "the fields of one call")]
    fn accept(
        &mut self,
        registry: &Registry,
        sight: &Sight,
        reply: Option<ReplyId>,
        call: CallId,
        atomic: bool,
        parts: Vec<AcceptCallPart>,
        filter_ms: u64,
    ) -> Result<(), Refused> {
        self.check_session(registry, call.framework, call.session)?;
        self.note_answer(call.framework, parts.iter().flat_map(|part| part.offers.iter().copied()));
        self.check_room()?;
        self.await_limits(&parts)?;
        let converts = parts
            .iter()
            .flat_map(|part| &part.operations)
            .any(|given| matches!(given, Operation::Convert(_)));
        if converts && registry.level() < level::V0_3 {
            return Err(Refused::Rejected(Rejection::UpgradeUnfinished));
        }
        self.check_offers(call.framework, &parts)?;
        for part in parts.iter().filter(|_| converts) {
            let role = part.offers.first().and_then(|id| self.offers.get(id)).map(|live| &live.offer.role);
            role.map_or(Ok(()), |role| rights::check_reservations(sight, role, &part.operations))?;
        }
        let user = registry.framework(call.framework).map_or("", |framework| framework.info.user.as_str());
        let mut offers = Vec::with_capacity(parts.len());
        let mut command_parts = Vec::with_capacity(parts.len());
        for mut part in parts {
            let taken: Vec<LiveOffer> = part.offers.iter().filter_map(|id| self.remove_offer(*id)).collect();
            taken.iter().for_each(|live| self.note_end(live, OfferEnd::Accepted));
            let first = &taken[0].offer;
            rights::hold_back(registry.level(), &mut part.operations);
            rights::refuse_launches(sight, &first.role, user, &mut part.operations);
            let mut offered = Resources::new();
            for live in &taken {
                offered.add(&live.offer.resources).expect("offers of one agent are parts of its total");
            }
            command_parts.push(AcceptPart {
                agent: first.agent,
                role: first.role.clone(),
                offered,
                operations: part.operations,
            });
            offers.push(taken);
        }
        let key = (call.seq > 0).then_some((call.session, call.seq));
        let waiting =
            Waiting { replies: reply.into_iter().collect(), then: Then::Accept { offers, filter_ms, key } };
        let command = Command::Accept { call, atomic, parts: command_parts };
        let tag = self.propose(sight.caller().clone(), command, waiting);
        if let Some(key) = key {
            self.open_calls.insert(key, OpenCall { tag, content: call.content });
        }
        Ok(())
    }

    /// Checks an Accept and takes its offers. A malformed call changes nothing. If an offer is no longer open, the
    /// other offers of its part are returned without a filter.
    fn check_offers(&mut self, framework: FrameworkId, parts: &[AcceptCallPart]) -> Result<(), Refused> {
        let invalid = |field: String, reason: &str| Err(Refused::Invalid { field, reason: reason.into() });
        if parts.is_empty() {
            return invalid("parts".into(), "must not be empty");
        }
        let mut seen = std::collections::BTreeSet::new();
        for (i, part) in parts.iter().enumerate() {
            if part.offers.is_empty() {
                return invalid(format!("parts[{i}].offer_ids"), "must not be empty");
            }
            for (j, id) in part.offers.iter().enumerate() {
                if !seen.insert(*id) {
                    return invalid(format!("parts[{i}].offer_ids[{j}]"), "this offer is listed twice");
                }
            }
            let mut live = part
                .offers
                .iter()
                .filter_map(|id| self.offers.get(id).filter(|live| live.offer.framework == framework))
                .map(|o| (o.offer.agent, &o.offer.role));
            if let Some(first) = live.next()
                && live.any(|other| other != first)
            {
                return invalid(
                    format!("parts[{i}].offer_ids"),
                    "the offers of a part must be of one agent and one role",
                );
            }
        }
        for part in parts {
            for id in &part.offers {
                let why = match self.offers.get(id) {
                    None => "it was used, declined, rescinded or has expired",
                    Some(live) if live.offer.framework != framework => "it is another framework's",
                    Some(live) if crate::holds::overstays(&live.offer, &part.operations, self.now) => {
                        "its room is held for later, and a task has no time limit that ends it by then"
                    }
                    Some(_) => continue,
                };
                self.give_back_part(framework, part);
                return Err(Refused::InvalidOffer { offer: *id, why });
            }
        }
        Ok(())
    }

    fn give_back_part(&mut self, framework: FrameworkId, part: &AcceptCallPart) {
        let own: Vec<OfferId> = part
            .offers
            .iter()
            .filter(|id| self.offers.get(id).is_some_and(|live| live.offer.framework == framework))
            .copied()
            .collect();
        for id in own {
            if let Some(live) = self.remove_offer(id) {
                self.note_end(&live, OfferEnd::Accepted);
                self.give_back([live]);
            }
        }
    }

    fn decline(&mut self, framework: FrameworkId, offers: &[OfferId], filter_ms: u64) {
        self.note_answer(framework, offers.iter().copied());
        for id in offers {
            if self.offers.get(id).is_some_and(|live| live.offer.framework == framework)
                && let Some(live) = self.remove_offer(*id)
            {
                self.note_end(&live, OfferEnd::Declined);
                self.tell(Event::Declined { grant: granted(&live.offer), filter_ms });
            }
        }
    }

    fn put_state(
        &mut self,
        registry: &Registry,
        caller: Caller,
        reply: Option<ReplyId>,
        call: CallId,
        writes: Vec<StateWrite>,
    ) -> Result<(), Refused> {
        self.check_session(registry, call.framework, call.session)?;
        if registry.level() < level::V0_3 {
            return Err(Refused::Rejected(Rejection::UpgradeUnfinished));
        }
        self.check_room()?;
        self.propose_call(caller, reply, call, Command::PutState { call, writes });
        Ok(())
    }

    fn kill(
        &mut self,
        registry: &Registry,
        caller: Caller,
        reply: Option<ReplyId>,
        call: CallId,
        task: TaskId,
        grace_ms: Option<u64>,
    ) -> Result<(), Refused> {
        self.check_session(registry, call.framework, call.session)?;
        if registry.task_by_name(call.framework, &task).is_none() {
            return Err(Refused::NotFound { what: format!("task `{task}`") });
        }
        self.propose_call(caller, reply, call, Command::Kill { call, task, grace_ms });
        Ok(())
    }

    #[expect(clippy::too_many_arguments, reason = "the fields of one call")]
    fn admin_kill(
        &mut self,
        registry: &Registry,
        sight: &Sight,
        reply: Option<ReplyId>,
        call: AdminId,
        framework: FrameworkId,
        task: TaskId,
        grace_ms: Option<u64>,
    ) -> Result<(), Refused> {
        if registry.admin_answer(call.request).is_none() {
            rights::check_kill(registry, sight, framework, &task)?;
        }
        let command = Command::AdminKill { call, framework, task, grace_ms };
        self.propose_admin(registry, sight.caller().clone(), reply, call, command);
        Ok(())
    }

    fn admin_teardown(
        &mut self,
        registry: &Registry,
        sight: &Sight,
        reply: Option<ReplyId>,
        call: AdminId,
        framework: FrameworkId,
    ) -> Result<(), Refused> {
        if registry.admin_answer(call.request).is_none() {
            rights::check_teardown(registry, sight, framework)?;
            check_definitions_survive(registry, framework)?;
        }
        let command = Command::AdminTeardown { call, framework };
        self.propose_admin(registry, sight.caller().clone(), reply, call, command);
        Ok(())
    }
}

/// Below this cluster version, a teardown is applied as the older masters apply it, and deletes the stored state.
fn check_definitions_survive(registry: &Registry, framework: FrameworkId) -> Result<(), Refused> {
    if registry.level() >= level::V0_5 || !registry.holds_definitions(framework) {
        return Ok(());
    }
    let reason = "this teardown would delete the definitions of all services, jobs and packages, because the upgrade of \
                  the masters is not finished: first run `proffer admin finish-upgrade`";
    Err(Refused::NotNow { reason: reason.into() })
}

/// The reply for a stored answer.
pub fn reply_of(answer: &Answer) -> Result<Reply, Refused> {
    match answer.rejected {
        Some(Rejection::ClaimRefused) => Err(match answer.outcomes[..] {
            [Some(refusal)] => Refused::Claim { refusal, message: refusal.text().to_owned() },
            _ => Refused::Rejected(Rejection::ClaimRefused),
        }),
        Some(rejection) => Err(atomic(answer).unwrap_or(Refused::Rejected(rejection))),
        None => Ok(Reply::Accepted(answer.clone())),
    }
}

/// The refusal of an atomic Accept.
fn atomic(answer: &Answer) -> Option<Refused> {
    let own = |(task, outcome): (usize, &Option<Refusal>)| {
        outcome
            .filter(|refusal| !matches!(refusal, Refusal::Atomic | Refusal::Group))
            .map(|refusal| (task, refusal))
    };
    let mut reasons = answer.outcomes.iter().enumerate().filter_map(own);
    let (task, refusal) = reasons.next()?;
    Some(Refused::Atomic { task, refusal, more: reasons.count() })
}
