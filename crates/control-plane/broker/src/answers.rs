//! How frameworks answer their offers, and what follows.
//!
//! An offer blocks its resources until it is answered. While nobody else wants them it may take the whole offer
//! timeout. If somebody does, the offer is recalled after a second, unless its holder has shown that it needs longer.
//! A framework that leaves offers unanswered is served last until it answers one; where others go on wanting everything
//! it is tried again after growing pauses. A late answer to a recalled offer counts too: it shows how long the
//! framework needs. What is held for long is at most an equal part of the cluster; the allocator sees to that
//! ([`Service`]).
//!
//! A new leader begins without any of this.

use std::collections::{BTreeMap, BTreeSet};

use proffer_allocator::{Event, Service};
use proffer_types::{AgentId, FrameworkId, OfferId, Resources, SessionId};

use crate::offers::{OfferEnd, granted};
use crate::timers::{AGAIN_MS, Timer};
use crate::{Broker, LiveOffer};

/// How long a framework keeps an offer that others want if it has not shown to need longer (milliseconds).
const PATIENCE_MS: u64 = 1_000;
/// Frameworks that have never answered keep all others waiting for this long together (milliseconds) …
const NEWCOMERS_MS: u64 = 3_000;
/// … but each may take at least this.
const PATIENCE_MIN_MS: u64 = 200;
/// A framework that needs longer (milliseconds) is offered parts, so that nobody waits long for a whole agent.
const SLOW_MS: u64 = 3_000;
/// A slow answer is remembered for so many offer timeouts.
const MEMORY: u64 = 4;
/// The pause before a framework is tried again is an offer timeout, and doubles so many times.
const PAUSE_DOUBLINGS: u32 = 4;
/// There is one trial at a time for each so many agents, …
const AGENTS_PER_TRIAL: usize = 8;
/// … and where that is one in all, the next begins so long after it (milliseconds): whoever needs a whole agent gets it
/// then.
const TRIAL_GAP_MS: u64 = 5_000;
/// A framework on trial gets one of so many parts of the cluster, twice as much at the next trial and four times as
/// much at the later ones: what it left unanswered may have been too small to be of use.
const TRIAL_PARTS: u32 = 8;
/// So it is with frameworks that are served last, among themselves.
const LAST_PARTS: u32 = 4;
/// Offers are recalled no more often than this (milliseconds), …
const RECALL_MS: u64 = 100;
/// … and no more than one in so many at a time: who wants one agent does not cost others a thousand.
const RECALL_PART: usize = 4;
/// Ended offers that are remembered, to recognise late answers: those of some seconds on a large cluster.
const ENDED_MAX: usize = 16_384;

/// How one framework answers.
#[derive(Clone, Debug)]
struct Answers {
    session: SessionId,
    /// The time it needed for its slowest answer lately, …
    slowest_ms: u64,
    /// … and when it last needed about as long.
    slowest_at: u64,
    /// When it last answered.
    answered_at: u64,
    /// The number of the newest offer that there was then.
    answered_to: u64,
    /// Whether it has ever answered.
    proven: bool,
    /// How often it was found not to answer since it last did.
    silences: u32,
    service: Service,
    /// When it is tried again.
    trial_at: u64,
    /// How many of its offers are idle.
    idle: usize,
    /// When its queued offers are looked at again; `None` if that timer is not set.
    queue_due_at: Option<u64>,
}

impl Answers {
    fn new(session: SessionId) -> Self {
        Self {
            session,
            slowest_ms: 0,
            slowest_at: 0,
            answered_at: 0,
            answered_to: 0,
            proven: false,
            silences: 0,
            service: Service::Full,
            trial_at: 0,
            idle: 0,
            queue_due_at: None,
        }
    }

    /// How long it needs, with some room, if it has shown that.
    fn time_needed(&self) -> u64 {
        self.slowest_ms + self.slowest_ms / 2
    }
}

/// What a leader remembers of answers.
#[derive(Clone, Debug, Default)]
pub(crate) struct AnswerBook {
    frameworks: BTreeMap<FrameworkId, Answers>,
    /// Live offers whose holders have had their time: they go to whoever wants them.
    idle: BTreeSet<OfferId>,
    /// Live offers that wait while their holder answers earlier ones. Each answer postpones all of them, so they share one
    /// timer.
    queued: BTreeSet<(FrameworkId, OfferId)>,
    /// Offers that were recalled or expired: whose, and when they were made.
    ended: BTreeMap<OfferId, (FrameworkId, u64)>,
    /// Frameworks that have never answered.
    unproven: u64,
    trials: usize,
    /// No trial begins before.
    trials_from: u64,
    /// What the allocator's demand was when all idle offers were last compared with it.
    demand_seen: Option<u64>,
    /// No offer is recalled before.
    recalls_from: u64,
}

impl Broker {
    /// A framework has a stream. With a new session it begins anew: it may be another program.
    pub(crate) fn expect_answers(&mut self, framework: FrameworkId, session: SessionId) {
        if self.answers.frameworks.get(&framework).is_some_and(|answers| answers.session == session) {
            return;
        }
        self.forget_answers(framework);
        self.answers.frameworks.insert(framework, Answers::new(session));
        self.answers.unproven += 1;
        self.serve(framework, Service::New);
    }

    pub(crate) fn forget_answers(&mut self, framework: FrameworkId) {
        self.serve(framework, Service::Full);
        if let Some(answers) = self.answers.frameworks.remove(&framework) {
            self.answers.unproven -= u64::from(!answers.proven);
        }
        self.watch_queued(framework);
    }

    /// A framework accepted or declined these offers, whether or not they are still live.
    pub(crate) fn note_answer(&mut self, framework: FrameworkId, offers: impl IntoIterator<Item = OfferId>) {
        let Some(answers) = self.answers.frameworks.get_mut(&framework) else { return };
        let mut slowest: Option<(u64, bool)> = None;
        for id in offers {
            let live = self.offers.get(&id).filter(|live| live.offer.framework == framework);
            let ended = self.answers.ended.get(&id).filter(|(whose, _)| *whose == framework);
            let Some(made_at) = live.map(|live| live.made_at).or_else(|| ended.map(|(_, made_at)| *made_at))
            else {
                continue;
            };
            // It may deal with one offer after the other.
            let took_ms = self.now - made_at.max(answers.answered_at).min(self.now);
            // Who was not in a hurry may have waited for something to launch.
            let needed = live.is_none_or(|live| live.is_part);
            slowest = slowest.max(Some((took_ms, needed)));
            self.answers.ended.remove(&id);
        }
        let Some((took_ms, needed)) = slowest else { return };
        if self.now > answers.slowest_at + MEMORY * self.settings.offer_timeout_ms {
            answers.slowest_ms = 0;
        }
        if needed {
            answers.slowest_ms = answers.slowest_ms.max(took_ms);
        }
        if took_ms >= answers.slowest_ms / 2 {
            answers.slowest_at = self.now;
        }
        self.answers.unproven -= u64::from(!answers.proven);
        (answers.answered_at, answers.answered_to) = (self.now, self.offers_made);
        (answers.proven, answers.silences) = (true, 0);
        let idle = std::mem::take(&mut answers.idle);
        let slow = answers.time_needed() > SLOW_MS;
        self.serve(framework, if slow { Service::Part } else { Service::Full });
        if idle > 0 {
            let own = |id: &OfferId| self.offers.get(id).is_some_and(|o| o.offer.framework == framework);
            let again: Vec<OfferId> = self.answers.idle.iter().copied().filter(own).collect();
            for id in again {
                self.answers.idle.remove(&id);
                self.watch_offer(id);
            }
        }
    }

    /// Tells the allocator how to serve a framework.
    fn serve(&mut self, framework: FrameworkId, service: Service) {
        let Some(answers) = self.answers.frameworks.get_mut(&framework) else { return };
        if answers.service == service {
            return;
        }
        let old = std::mem::replace(&mut answers.service, service);
        self.answers.trials += usize::from(matches!(service, Service::Trial { .. }));
        if matches!(old, Service::Trial { .. }) {
            self.answers.trials -= 1;
            if self.agents.len() < AGENTS_PER_TRIAL {
                self.answers.trials_from = self.now + TRIAL_GAP_MS;
            }
        }
        self.tell(Event::ServiceChanged { framework, service });
    }

    // Trials.

    /// A framework asks for offers: if it was passed over, it need not wait for its next trial.
    pub(crate) fn try_again(&mut self, framework: FrameworkId) {
        let passed_over = |answers: &Answers| matches!(answers.service, Service::Last { .. });
        if self.answers.frameworks.get(&framework).is_some_and(passed_over) {
            self.arm_trial(framework, 0);
        }
    }

    fn arm_trial(&mut self, framework: FrameworkId, wait_ms: u64) {
        let due = self.now + wait_ms;
        if let Some(answers) = self.answers.frameworks.get_mut(&framework) {
            self.timers.remove(&(answers.trial_at, Timer::Trial(framework)));
            answers.trial_at = due;
            self.at(due, Timer::Trial(framework));
        }
    }

    /// It is time to try a framework again that did not answer, or to end a trial for which there was no offer.
    pub(crate) fn trial_is_due(&mut self, framework: FrameworkId) {
        let Some(&Answers { service, silences, .. }) = self.answers.frameworks.get(&framework) else {
            return;
        };
        let timeout_ms = self.settings.offer_timeout_ms;
        match service {
            Service::Full | Service::New | Service::Part => {}
            Service::Trial { .. } => {
                if !self.offers.values().any(|live| live.offer.framework == framework) {
                    self.serve(framework, Service::Last { parts: LAST_PARTS });
                }
                self.arm_trial(framework, timeout_ms);
            }
            // Its turn comes without a trial, or is of no use.
            Service::Last { .. }
                if self.allocator.answering() == 0 || !self.subscribers.contains_key(&framework) =>
            {
                self.arm_trial(framework, timeout_ms);
            }
            Service::Last { .. } => {
                let room = self.answers.trials <= self.agents.len() / AGENTS_PER_TRIAL;
                if room && self.answers.trials_from <= self.now {
                    self.serve(
                        framework,
                        Service::Trial { parts: TRIAL_PARTS >> (silences.clamp(1, 3) - 1) },
                    );
                    self.arm_trial(framework, 2 * timeout_ms);
                } else {
                    self.arm_trial(framework, AGAIN_MS);
                }
            }
        }
    }

    // How long an offer is left to its holder.

    /// How long a framework may need for an answer.
    fn time_needed(&self, framework: FrameworkId) -> u64 {
        let timeout_ms = self.settings.offer_timeout_ms;
        match self.answers.frameworks.get(&framework) {
            Some(answers) if !matches!(answers.service, Service::Trial { .. }) => {
                answers.time_needed().max(PATIENCE_MS).min(timeout_ms)
            }
            _ => timeout_ms,
        }
    }

    /// How long a framework that has never answered may take when others wait.
    fn newcomers_patience(&self) -> u64 {
        let unproven = self.answers.unproven.min(self.allocator.wanting()).max(1);
        (NEWCOMERS_MS * self.agents.len() as u64 / unproven).clamp(PATIENCE_MIN_MS, PATIENCE_MS)
    }

    /// From when on an offer is for whoever wants it, and when it ends in any case.
    fn deadlines(&self, live: &LiveOffer) -> (u64, u64) {
        let framework = live.offer.framework;
        let timeout_ms = self.settings.offer_timeout_ms;
        let answers = self.answers.frameworks.get(&framework);
        // Who deals with one offer after the other began with this one when it had answered the last.
        let begun_at = answers.map_or(0, |answers| answers.answered_at).max(live.made_at);
        let end = (begun_at + timeout_ms).min(live.made_at + 2 * timeout_ms);
        let wait_ms = match answers {
            Some(Answers { service: Service::New, .. }) => self.newcomers_patience(),
            Some(Answers { service: Service::Full, .. }) => self.time_needed(framework),
            Some(Answers { service: Service::Part | Service::Trial { .. }, .. }) if live.is_part => {
                self.time_needed(framework)
            }
            _ => PATIENCE_MS,
        };
        // An earlier recall would return preempted resources to the victims, whose retries would be killed again.
        let held_until = self.preemptor.held_until(&live.offer.role, live.offer.agent).unwrap_or(0);
        ((begun_at + wait_ms).max(held_until).min(end), end)
    }

    /// Arms the timer of a live offer.
    pub(crate) fn watch_offer(&mut self, id: OfferId) {
        let Some(live) = self.offers.get(&id) else { return };
        let (idle_at, end) = self.deadlines(live);
        let (framework, made_at) = (live.offer.framework, live.made_at);
        let is_idle = self.answers.idle.contains(&id);
        let due = match self.queue_deadline(framework) {
            _ if is_idle => end,
            Some((answered_at, queue_due)) if made_at < answered_at => {
                self.answers.queued.insert((framework, id));
                self.watch_queue(framework, queue_due);
                made_at + 2 * self.settings.offer_timeout_ms
            }
            _ => idle_at,
        };
        let live = self.offers.get_mut(&id).expect("it is live");
        let before = std::mem::replace(&mut live.due_at, due);
        self.timers.remove(&(before, Timer::Offer(id)));
        self.at(due, Timer::Offer(id));
    }

    /// When a framework that is served in full last answered, and until when its older offers are therefore left to it.
    /// `None` if that time is over.
    fn queue_deadline(&self, framework: FrameworkId) -> Option<(u64, u64)> {
        let answers = self.answers.frameworks.get(&framework).filter(|it| it.service == Service::Full)?;
        let due = answers.answered_at + self.time_needed(framework);
        (due > self.now).then_some((answers.answered_at, due))
    }

    fn watch_queue(&mut self, framework: FrameworkId, due: u64) {
        let Some(answers) = self.answers.frameworks.get_mut(&framework) else { return };
        if answers.queue_due_at.is_none() {
            answers.queue_due_at = Some(due);
            self.at(due, Timer::Queue(framework));
        }
    }

    /// The timer of a framework's queued offers fired.
    pub(crate) fn queue_is_due(&mut self, framework: FrameworkId) {
        let Some(answers) = self.answers.frameworks.get_mut(&framework) else { return };
        answers.queue_due_at = None;
        match self.queue_deadline(framework) {
            Some((_, due)) => self.watch_queue(framework, due),
            None => self.watch_queued(framework),
        }
    }

    /// Gives each queued offer of a framework its own timer again.
    fn watch_queued(&mut self, framework: FrameworkId) {
        let queued = self.answers.queued.range((framework, OfferId::default())..);
        let ids: Vec<OfferId> = queued.take_while(|(of, _)| *of == framework).map(|(_, id)| *id).collect();
        for id in ids {
            self.answers.queued.remove(&(framework, id));
            self.watch_offer(id);
        }
    }

    /// An offer is not live any more.
    pub(crate) fn unwatch_offer(&mut self, live: &LiveOffer) {
        self.answers.queued.remove(&(live.offer.framework, live.offer.id));
        self.timers.remove(&(live.due_at, Timer::Offer(live.offer.id)));
        if self.answers.idle.remove(&live.offer.id)
            && let Some(answers) = self.answers.frameworks.get_mut(&live.offer.framework)
        {
            answers.idle = answers.idle.saturating_sub(1);
        }
    }

    /// The timer of an offer fired: its holder has had its time, or the offer ends.
    pub(crate) fn offer_is_due(&mut self, id: OfferId) {
        let Some(live) = self.offers.get(&id) else { return };
        let (idle_at, end) = self.deadlines(live);
        if end <= self.now {
            return self.recall(vec![id]);
        }
        if idle_at <= self.now
            && self.answers.idle.insert(id)
            && let Some(answers) = self.answers.frameworks.get_mut(&live.offer.framework)
        {
            answers.idle += 1;
            self.answers.demand_seen = None;
        }
        self.watch_offer(id);
    }

    // Recalls.

    /// When idle offers are to be compared with what is wanted, if they are.
    pub(crate) fn next_recall(&self) -> Option<u64> {
        let changed = self.answers.demand_seen != Some(self.allocator.demand());
        (changed && !self.answers.idle.is_empty()).then_some(self.answers.recalls_from)
    }

    /// Recalls idle offers that somebody wants: all of an agent together, so that its pieces become one again.
    pub(crate) fn recall_wanted(&mut self) {
        if self.next_recall().is_none_or(|due| self.now < due) {
            return;
        }
        self.answers.recalls_from = self.now + RECALL_MS;
        self.answers.demand_seen = Some(self.allocator.demand());
        let most = self.answers.idle.len().div_ceil(RECALL_PART);
        let mut agents: BTreeSet<AgentId> = BTreeSet::new();
        let mut wanted: Vec<OfferId> = Vec::new();
        for id in &self.answers.idle {
            if wanted.len() >= most {
                self.answers.demand_seen = None;
                break;
            }
            let agent = self.offers[id].offer.agent;
            if agents.insert(agent) {
                let ids = self.idle_of_agent(agent);
                if self.is_wanted(agent, &ids) {
                    wanted.extend(ids);
                }
            }
        }
        self.recall(wanted);
    }

    fn idle_of_agent(&self, agent: AgentId) -> Vec<OfferId> {
        let offers = self.offers_of_agents.range((agent, OfferId::default())..);
        let ids = offers.take_while(|(of, _)| *of == agent).map(|(_, id)| *id);
        ids.filter(|id| self.answers.idle.contains(id)).collect()
    }

    fn is_wanted(&self, agent: AgentId, ids: &[OfferId]) -> bool {
        let offers = || ids.iter().map(|id| &self.offers[id].offer);
        let mut sum = Resources::new();
        for offer in offers() {
            sum.add(&offer.resources).expect("offers of one agent are parts of its total");
        }
        let holder = offers().next().map(|offer| offer.framework);
        let only = holder.filter(|holder| offers().all(|offer| offer.framework == *holder));
        self.allocator.is_wanted(agent, &sum.without_revocable(), only)
            || self.revocable.is_wanted(agent, &sum, only)
    }

    /// Takes offers back that were not answered.
    fn recall(&mut self, ids: Vec<OfferId>) {
        let mut events: BTreeMap<FrameworkId, Vec<OfferId>> = BTreeMap::new();
        for id in ids {
            let Some(live) = self.remove_offer(id) else { continue };
            let framework = live.offer.framework;
            let service = self.answers.frameworks.get(&framework).map(|answers| answers.service);
            // Who may take long, but held more than a part, has not had its time. It gets the part now.
            let in_time = !live.is_part && self.now < live.made_at + self.time_needed(framework);
            if in_time && matches!(service, Some(Service::Part | Service::Trial { .. })) {
                self.tell(Event::Rescinded(granted(&live.offer)));
                self.note_end(&live, OfferEnd::Rescinded);
            } else {
                self.tell(Event::Expired(granted(&live.offer)));
                self.note_end(&live, OfferEnd::Expired);
                self.note_silence(&live);
            }
            self.answers.ended.insert(id, (framework, live.made_at));
            if self.answers.ended.len() > ENDED_MAX {
                self.answers.ended.pop_first();
            }
            events.entry(framework).or_default().push(id);
        }
        for (framework, ids) in events {
            self.rescind_event(framework, ids);
        }
    }

    /// A framework left an offer unanswered. If it has answered none since, it is served last.
    fn note_silence(&mut self, live: &LiveOffer) {
        let framework = live.offer.framework;
        let Some(answers) = self.answers.frameworks.get_mut(&framework) else { return };
        if answers.answered_to >= live.offer.id.n {
            return;
        }
        if let Service::Last { parts } = answers.service {
            let parts = if parts > 1 { parts / 2 } else { LAST_PARTS };
            return self.serve(framework, Service::Last { parts });
        }
        let pause_ms = self.settings.offer_timeout_ms << answers.silences.min(PAUSE_DOUBLINGS);
        answers.silences += 1;
        self.serve(framework, Service::Last { parts: LAST_PARTS });
        self.arm_trial(framework, pause_ms);
    }
}
