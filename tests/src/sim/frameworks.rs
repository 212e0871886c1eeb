//! Frameworks: the SDK's core, and an author who takes offers, launches, kills, and sometimes dies.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use proffer_client::core::{
    Config, Core, DialId, Ended, Event, Failure, Header, Heard, Launch, Member, Offer, Operation, Output,
    Part, RefusedKind, Request, Step, Subscribe, TaskView, Ticket,
};
use proffer_types::call::Call;
use proffer_types::event::{Refused, Reply};
use proffer_types::record::TaskSpec;
use proffer_types::resources::Attribution;
use proffer_types::{
    Epoch, FrameworkId, FrameworkInfo, RequestId, Resources, Role, TaskId, TaskLaunch, features,
};

use super::links::Client;
use super::masters::{address, master_at};
use super::protocol::{Shape, call_of, failure, sdk_reply, shape_of};
use super::specs::{executor, executor_id, health, packaged_spec};
use super::world::{Happening, Place, World};

/// Tasks of one framework that have not ended, at most.
const TASKS_MAX: usize = 12;

/// How a framework's author deals with offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Manner {
    /// Uses or declines them at once.
    Prompt,
    /// Thinks about one after the other for so long, and then uses it, whether or not it was rescinded (milliseconds).
    Slow(u64),
    /// Never answers.
    Silent,
}

pub(crate) struct FrameworkNode {
    pub(crate) live: Option<LiveFramework>,
    pub(crate) manner: Manner,
    /// The first instance of its framework. Several instances subscribe by name.
    pub(crate) first: usize,
    /// Counts the lives of the process.
    pub(crate) life: u64,
    /// What a later life of the process knows of the earlier ones.
    pub(crate) id: Option<FrameworkId>,
    /// Counts the tasks of all lives.
    tasks: u64,
    /// Counts the messages of all lives to executors.
    messages: u64,
    /// It is over: completed, and nobody begins it anew.
    pub(crate) over: bool,
}

pub(crate) struct LiveFramework {
    pub(crate) core: Core,
    dials: BTreeMap<DialId, Option<u64>>,
    offers: VecDeque<Offer>,
    /// The offer that a slow author thinks about, and until when.
    thinks: Option<(u64, Offer)>,
    /// Since when it could have had an offer and had none.
    pub(crate) waits_since: u64,
    time_at: Option<u64>,
    /// The calls that were sent and have no answer yet.
    requests: BTreeMap<Ticket, Arc<Request>>,
    /// Whether the author's last call of that kind was a Suppress and not a Revive.
    pub(crate) suppressed: bool,
    /// That call, until it is answered.
    suppressing: Option<Ticket>,
    /// Whether its last SetDemand stated a demand; `None` before the first.
    pub(crate) has_demand: Option<bool>,
}

/// What a call's answer must be brought back to.
#[derive(Clone, Debug)]
pub(crate) struct Asked {
    pub(crate) to: AskedFor,
    shape: Shape,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum AskedFor {
    Subscribe(DialId),
    Call(DialId, Ticket),
}

#[derive(Clone, Debug)]
pub(crate) struct SentCall {
    dial: DialId,
    master: usize,
    ticket: Ticket,
    header: Header,
    request: Arc<Request>,
    again: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct SentDial {
    dial: DialId,
    master: usize,
    subscribe: Box<Subscribe>,
}

#[derive(Clone, Debug)]
pub(crate) struct SentReply {
    asked: Asked,
    result: Result<Reply, Failure>,
}

impl SentReply {
    pub(crate) fn new(asked: Asked, result: Result<Reply, Refused>) -> Self {
        Self { asked, result: result.map_err(failure) }
    }

    pub(crate) fn lost(asked: Asked) -> Self {
        Self { asked, result: Err(Failure::Transport("lost".into())) }
    }
}

impl FrameworkNode {
    pub(crate) fn new(manner: Manner, first: usize) -> Self {
        Self { live: None, manner, first, life: 0, id: None, tasks: 0, messages: 0, over: false }
    }

    /// A task of framework `n` with an id that was never used.
    pub(super) fn next_task(&mut self, n: usize) -> TaskLaunch {
        self.tasks += 1;
        let task_id = TaskId::new(&format!("t{n}-{}", self.tasks)).expect("a name");
        TaskLaunch { task_id, name: String::new(), env: BTreeMap::new(), array: None }
    }
}

impl World {
    pub(crate) fn start_framework(&mut self, n: usize) {
        if self.frameworks[n].live.is_some() || self.frameworks[n].over {
            return;
        }
        let origin = RequestId(self.rng.wide());
        let seed = self.rng.draw();
        let failover_timeout_ms = self.rng.one_of(&[0, 2_000, 10_000, 600_000]);
        let now = self.now;
        let by_name = self.subscribes_by_name(n);
        let revocable = self.opts_in(n);
        let node = &mut self.frameworks[n];
        node.life += 1;
        let life = node.life;
        let info = FrameworkInfo {
            name: format!("framework{}", node.first),
            roles: vec![own_role(n)],
            failover_timeout_ms,
            revocable,
            ..FrameworkInfo::default()
        };
        let config = Config {
            masters: (0..self.masters.len()).map(address).collect(),
            info,
            framework: node.id,
            suppressed: Default::default(),
            origin,
            seed,
        };
        node.live = Some(LiveFramework {
            core: if by_name { Core::standby(config) } else { Core::new(config) },
            dials: BTreeMap::new(),
            offers: VecDeque::new(),
            thinks: None,
            waits_since: now,
            time_at: Some(now),
            requests: BTreeMap::new(),
            suppressed: false,
            suppressing: None,
            has_demand: None,
        });
        self.at(0, Happening::FrameworkTime { framework: n, life });
        self.at(50, Happening::FrameworkActs { framework: n, life });
    }

    fn subscribes_by_name(&self, n: usize) -> bool {
        self.frameworks.iter().filter(|other| other.first == self.frameworks[n].first).count() > 1
    }

    pub(crate) fn crash_framework(&mut self, n: usize) {
        if self.calm || self.frameworks[n].live.take().is_none() {
            return;
        }
        self.checker.counts.framework_crashes += 1;
        self.break_links(|link| matches!(link.client, Client::Framework { framework, .. } if framework == n));
        for link in self.links.values_mut() {
            if matches!(link.client, Client::Framework { framework, .. } if framework == n) {
                link.client_open = false;
            }
        }
    }

    fn framework_live(&mut self, n: usize, life: u64) -> Option<&mut LiveFramework> {
        let node = &mut self.frameworks[n];
        node.live.as_mut().filter(|_| node.life == life)
    }

    pub(crate) fn framework_time(&mut self, n: usize, life: u64) {
        let now = self.now;
        if let Some(live) = self.framework_live(n, life).filter(|live| live.time_at == Some(now)) {
            live.time_at = None;
            live.core.on_time(now);
            self.flush_framework(n);
        }
    }

    /// A master knows who leads. Some frameworks watch it, and hear of it if the network lets them.
    pub(crate) fn tell_leader(&mut self, master: usize, leader: usize, epoch: Epoch) {
        for framework in 0..self.frameworks.len() {
            let hears = self.rng.percent(50)
                && !self.blocked.contains(&(Place::Master(master), Place::Framework(framework)));
            if hears {
                let (life, delay) = (self.frameworks[framework].life, self.delay());
                self.at(delay, Happening::LeaderTold { framework, life, leader, epoch });
            }
        }
    }

    pub(crate) fn leader_told(&mut self, n: usize, life: u64, leader: usize, epoch: Epoch) {
        let now = self.now;
        if let Some(live) = self.framework_live(n, life) {
            live.core.on_leader(now, &address(leader), epoch);
            self.flush_framework(n);
        }
    }

    pub(crate) fn framework_heard(&mut self, client: Client, heard: Vec<Heard>) {
        let Client::Framework { framework: n, life, dial } = client else { return };
        let now = self.now;
        for heard in heard {
            let Some(live) = self.framework_live(n, life) else { return };
            live.core.on_heard(now, dial, heard);
            self.flush_framework(n);
        }
    }

    pub(crate) fn framework_stream_end(&mut self, client: Client, failure: Failure) {
        let Client::Framework { framework: n, life, dial } = client else { return };
        let now = self.now;
        if let Some(live) = self.framework_live(n, life) {
            live.dials.remove(&dial);
            live.core.on_stream_end(now, dial, failure);
            self.flush_framework(n);
        }
    }

    pub(crate) fn framework_reply(&mut self, n: usize, life: u64, reply: SentReply) {
        let now = self.now;
        let lost = self.rng.percent(self.weather.loss);
        let Some(live) = self.framework_live(n, life) else { return };
        match (reply.asked.to, reply.result) {
            (AskedFor::Call(dial, ticket), Ok(_)) if lost => {
                let failure = foreign_error(live.requests.get(&ticket), now);
                live.core.on_reply(now, dial, ticket, Err(failure));
                self.checker.counts.lost_answers += 1;
            }
            (AskedFor::Subscribe(_), Ok(_)) => {}
            (AskedFor::Subscribe(dial), Err(failure)) => {
                let link = live.dials.remove(&dial).flatten();
                live.core.on_stream_end(now, dial, failure);
                if let Some(link) = link {
                    self.client_closes(link);
                }
            }
            (AskedFor::Call(dial, ticket), result) => {
                let result = result.map(|reply_| sdk_reply(reply_, &reply.asked.shape));
                live.core.on_reply(now, dial, ticket, result);
            }
        }
        self.flush_framework(n);
    }

    /// A Subscribe reaches its master.
    pub(crate) fn dial_arrives(&mut self, n: usize, life: u64, sent: SentDial) {
        let SentDial { dial, master, subscribe } = sent;
        let (here, there) = (Place::Framework(n), Place::Master(master));
        let reachable = self.masters.get(master).is_some_and(super::masters::MasterNode::is_up)
            && !self.blocked.contains(&(here, there))
            && !self.blocked.contains(&(there, here));
        let Some(live) = self.framework_live(n, life).filter(|live| live.dials.contains_key(&dial)) else {
            return;
        };
        if !reachable {
            live.dials.remove(&dial);
            let now = self.now;
            let live = self.frameworks[n].live.as_mut().expect("it dials");
            live.core.on_stream_end(now, dial, Failure::Transport("refused".into()));
            return self.flush_framework(n);
        }
        let connection = self.open_link(Client::Framework { framework: n, life, dial }, master);
        let live = self.frameworks[n].live.as_mut().expect("it dials");
        live.dials.insert(dial, Some(connection.0));
        let Subscribe { info, framework, session, origin, suppressed, last_seq, by_name } = *subscribe;
        let call = match by_name {
            true => Call::SubscribeByName { connection, origin, info, suppressed, last_seq },
            false => Call::Subscribe { connection, framework, session, origin, info, suppressed, last_seq },
        };
        let asked = Asked { to: AskedFor::Subscribe(dial), shape: Vec::new() };
        self.master_call(master, Some((n, life, asked)), call, None);
    }

    /// A call reaches its master.
    pub(crate) fn framework_call(&mut self, n: usize, life: u64, sent: SentCall) {
        let SentCall { dial, master, ticket, header, request, again } = sent;
        let shape = shape_of(&request);
        let asked = Asked { to: AskedFor::Call(dial, ticket), shape };
        let (here, there) = (Place::Framework(n), Place::Master(master));
        let up = self.masters.get(master).is_some_and(super::masters::MasterNode::is_up);
        if !up || self.blocked.contains(&(here, there)) {
            let wait = if up { 2_000 } else { 5 };
            let reply = Box::new(SentReply::lost(asked));
            return self.at(wait, Happening::FrameworkReply { framework: n, life, reply });
        }
        let call = call_of(&header, &request);
        let asked = (!again).then_some((n, life, asked));
        self.master_call(master, asked, call, None);
    }

    /// Does what the SDK says; the author hears what it delivers.
    fn flush_framework(&mut self, n: usize) {
        let life = self.frameworks[n].life;
        loop {
            let Some(live) = &mut self.frameworks[n].live else { return };
            let Some(output) = live.core.poll() else { break };
            match output {
                Output::Dial { dial, master, subscribe } => {
                    live.dials.insert(dial, None);
                    let master = master_at(&master).expect("a master's address");
                    let delay = self.delay();
                    let dial = Box::new(SentDial { dial, master, subscribe });
                    self.at(delay, Happening::DialArrives { framework: n, life, dial });
                }
                Output::Hang { dial } => {
                    if let Some(Some(link)) = live.dials.remove(&dial) {
                        self.client_closes(link);
                    }
                }
                Output::Forget { .. } => {}
                Output::Send { dial, master, ticket, header, request } => {
                    live.requests.insert(ticket, request.clone());
                    let master = master_at(&master).expect("a master's address");
                    let call = SentCall { dial, master, ticket, header, request, again: false };
                    self.send_call(n, life, call);
                }
                Output::Answer { ticket, result } => {
                    live.suppressing.take_if(|waits| *waits == ticket);
                    let request = live.requests.remove(&ticket);
                    if let Some(Request::PutState(writes)) = request.as_deref() {
                        self.checker.writes.on_answered(writes, &result);
                    }
                    let Some(framework) = live.core.framework() else { continue };
                    match request.as_deref() {
                        Some(Request::Accept { parts, .. }) => {
                            let operations = parts.iter().flat_map(|part| &part.operations);
                            self.checker.on_accept_answered(framework, operations, &result);
                        }
                        Some(Request::AcceptPlans { plans, .. }) => {
                            let operations =
                                plans.iter().flat_map(|plan| &plan.steps).filter_map(Step::operation);
                            self.checker.on_accept_answered(framework, operations, &result);
                            self.checker.creates.on_answered(plans, &result);
                        }
                        _ => {}
                    }
                }
                Output::Deliver { event, ack } => {
                    self.deliver(n, event);
                    let now = self.now;
                    if let Some(ack) = ack
                        && let Some(live) = &mut self.frameworks[n].live
                    {
                        live.core.handed(now, ack);
                    }
                }
                Output::End(ended) => return self.framework_ended(n, &ended),
            }
        }
        let now = self.now;
        let Some(live) = &mut self.frameworks[n].live else { return };
        if let Some(delay) = Self::advance_timer(&mut live.time_at, live.core.next_deadline(), now) {
            self.at(delay, Happening::FrameworkTime { framework: n, life });
        }
    }

    fn send_call(&mut self, n: usize, life: u64, call: SentCall) {
        let delay = self.delay();
        if call.header.seq > 0 && self.rng.percent(self.weather.duplicates) {
            let again = SentCall { again: true, ..call.clone() };
            let later = delay + self.rng.below(2_000);
            self.at(later, Happening::FrameworkCall { framework: n, life, call: Box::new(again) });
        }
        self.at(delay, Happening::FrameworkCall { framework: n, life, call: Box::new(call) });
    }

    fn framework_ended(&mut self, n: usize, ended: &Ended) {
        let node = &mut self.frameworks[n];
        node.live = None;
        match ended {
            // Its time was up, or it ended itself: the next life is another framework.
            Ended::Completed(_) | Ended::TornDown => node.id = None,
            Ended::Refused(refused) if refused.kind == RefusedKind::NotFound => node.id = None,
            Ended::Fenced | Ended::Closed => {}
            // A new cluster raises its version in an entry of its own, and operators give frameworks away.
            Ended::Refused(refused) if refused.reason == "CANNOT_CLAIM" => {}
            Ended::Refused(refused) => panic!("framework {n} is refused: {refused}"),
        }
        let delay = 100 + self.rng.below(1_000);
        self.at(delay, Happening::StartFramework(n));
    }

    fn deliver(&mut self, n: usize, event: Event) {
        let node = &mut self.frameworks[n];
        let life = node.life;
        let Some(live) = &mut node.live else { return };
        match event {
            Event::Subscribed { framework, resumed, .. } => {
                node.id = Some(framework);
                live.waits_since = if resumed { live.waits_since } else { self.now };
            }
            Event::Synced { changed, .. } => {
                for view in changed {
                    self.checker.on_told(n, life, &view, false);
                }
            }
            Event::Offers(offers) => {
                // A volume alone says nothing about whether the other resources go round.
                if offers.iter().any(|offer| !offer.resources.filter(Attribution::is_static).is_empty()) {
                    live.waits_since = self.now;
                }
                live.offers.extend(offers);
            }
            Event::Rescinded(ids) => live.offers.retain(|offer| !ids.contains(&offer.id)),
            Event::Update(view) => self.checker.on_told(n, life, &view, true),
            Event::Message { data, .. } => self.checker.on_message(n, life, &data),
            Event::Reconciled { .. }
            | Event::AgentLost { .. }
            | Event::AgentUnavailability { .. }
            | Event::ExecutorEnded { .. } => {}
            Event::Disconnected => live.offers.clear(),
        }
    }

    /// Once its last Suppress or Revive is answered, the leader must have the framework so, whatever arrives late.
    fn check_suppression(&self, n: usize) {
        let Some(live) = &self.frameworks[n].live else { return };
        let (Some(id), true, None) = (live.core.framework(), live.core.is_live(), live.suppressing) else {
            return;
        };
        // While it is subscribed, it has one stream. The other end may have ended already.
        let link = live.dials.values().flatten().next().and_then(|link| self.links.get(link));
        let Some(link) = link.filter(|link| link.client_open && link.master_open) else { return };
        let master = &self.masters[link.master];
        let broker = master.live.as_ref().filter(|_| master.life == link.master_life);
        let Some(broker) = broker.and_then(|live| live.replica.broker()) else { return };
        let suppressed = broker.suppressed_roles(id).contains(&own_role(n));
        // After a reconnect, the SDK keeps a role suppressed until it has restated its demand.
        if suppressed && live.core.is_restating_demand() {
            return;
        }
        assert_eq!(suppressed, live.suppressed, "{id:?} asked last whether to be suppressed");
    }

    /// The author's own moves.
    pub(crate) fn framework_acts(&mut self, n: usize, life: u64) {
        let delay = 20 + self.rng.below(400);
        if self.framework_live(n, life).is_none() {
            return;
        }
        self.at(delay, Happening::FrameworkActs { framework: n, life });
        self.check_suppression(n);
        self.change_demand(n);
        let second_role = self.second_role();
        let dice = self.rng.below(100);
        let pick = self.rng.draw();
        let now = self.now;
        let (calm, by_name) = (self.calm, self.subscribes_by_name(n));
        let revocable = self.opts_in(n) && !pick.is_multiple_of(5);
        let write = self.frameworks[n].id.filter(|_| (22..34).contains(&dice)).map(|id| self.some_write(id));
        let node = &mut self.frameworks[n];
        let live = node.live.as_mut().expect("it acts");
        let mut running: Vec<TaskView> =
            live.core.tasks().values().filter(|task| !task.status.state.is_terminal()).cloned().collect();
        if live.core.is_live() && dice < 8 && !running.is_empty() {
            let victim = running.swap_remove(pick as usize % running.len());
            let grace_ms = (pick.is_multiple_of(3)).then_some(pick % 1_000);
            live.core.call(now, Request::Kill { task: victim.task, grace_ms });
        } else if live.core.is_live() && dice < 11 {
            let request =
                if live.suppressed { Request::Revive(Vec::new()) } else { Request::Suppress(Vec::new()) };
            live.suppressed = !live.suppressed;
            live.waits_since = now;
            live.suppressing = Some(live.core.call(now, request));
        } else if live.core.is_live() && dice < 13 {
            live.core.call(now, Request::Reconcile(Vec::new()));
        } else if live.core.is_live() && (14..20).contains(&dice) && !running.is_empty() {
            let (agent, executor) = (running[pick as usize % running.len()].agent, executor_id(pick));
            node.messages += 1;
            let data = [n as u64, node.messages].iter().flat_map(|word| word.to_le_bytes()).collect();
            live.core.call(now, Request::SendMessage { agent, executor, data });
        } else if live.core.is_live() && dice == 20 && !running.is_empty() {
            let (agent, executor) = (running[pick as usize % running.len()].agent, executor_id(pick));
            live.core.call(now, Request::ShutdownExecutor { agent, executor });
        } else if live.core.is_live() && dice == 21 {
            let other = [second_role];
            let roles =
                std::iter::once(own_role(n)).chain(other.into_iter().filter(|_| pick.is_multiple_of(2)));
            let info = FrameworkInfo {
                name: if by_name {
                    format!("framework{}", node.first)
                } else {
                    format!("framework{n} of {now}")
                },
                roles: roles.collect(),
                failover_timeout_ms: [2_000, 10_000, 600_000][pick as usize % 3],
                revocable,
                ..FrameworkInfo::default()
            };
            live.core.call(now, Request::UpdateFramework(info));
        } else if live.core.is_live() && dice == 13 && !calm && pick.is_multiple_of(10) {
            live.core.call(now, Request::Teardown);
        } else if let Some(write) = write.filter(|_| live.core.is_live()) {
            live.core.call(now, write);
        }
        self.use_offers(n, running.len());
        self.flush_framework(n);
    }

    fn use_offers(&mut self, n: usize, running: usize) {
        let mut room = TASKS_MAX.saturating_sub(running);
        if self.calm {
            room = room.min(2);
        }
        while let Some(offer) = self.next_offer(n) {
            let now = self.now;
            let (hold, decline, count) = (self.rng.percent(5), self.rng.percent(15), self.rng.below(4));
            if hold && !self.calm {
                // Never answered: it must expire.
                continue;
            }
            if let Some((plan, tasks)) = self.some_plan(n, &offer, room) {
                room -= tasks;
                self.frameworks[n].live.as_mut().expect("it has offers").core.call(now, plan);
                continue;
            }
            let filter_ms = Some(self.rng.one_of(&[0, 200, 1_000]));
            let (size, grace) =
                (self.rng.one_of(&["cpus:1;mem:512MiB", "cpus:0.5;mem:1GiB"]), self.rng.below(2_000));
            let atomic = self.rng.percent(10);
            let (together, run_by) = (self.rng.percent(25), self.rng.percent(30).then(|| self.rng.draw()));
            let (checked, packaged) = (self.rng.percent(30), self.rng.percent(30));
            let node = &mut self.frameworks[n];
            let count = count.min(room as u64);
            let is_usable = |given: &Attribution| given.is_interchangeable() || given.is_revocable();
            if decline || count == 0 || offer.resources.filter(is_usable).is_empty() {
                let live = node.live.as_mut().expect("it has offers");
                live.core.call(now, Request::Decline { offers: vec![offer.id], filter_ms });
                continue;
            }
            room -= count as usize;
            let resources = Resources::parse(size).expect("resources");
            let plain = TaskSpec { resources, kill_grace_ms: grace, ..TaskSpec::default() };
            let argv = vec!["true".to_owned()];
            let mut spec = match run_by {
                Some(pick) => TaskSpec {
                    executor: Some(executor(pick)),
                    needs: vec![features::EXECUTOR.into()],
                    ..plain
                },
                None if checked => {
                    let needs = vec![features::CHECKS.into()];
                    TaskSpec { argv, health: Some(health()), needs, ..plain }
                }
                None if packaged => TaskSpec { argv, ..packaged_spec(plain) },
                None => TaskSpec { argv, ..plain },
            };
            if run_by.is_none() {
                self.add_gpus(&mut spec, &offer, count);
                self.add_network(&mut spec, &offer, together);
            }
            let node = &mut self.frameworks[n];
            let spec = Arc::new(super::revocable::adapt(spec, &offer));
            let tasks = (0..count).map(|_| node.next_task(n));
            let operation = match together {
                true => Operation::LaunchGroup(
                    tasks.map(|task| Member { spec: spec.to_frozen().into(), task }).collect(),
                ),
                false => Operation::Launch(Launch { spec: spec.to_frozen().into(), tasks: tasks.collect() }),
            };
            let parts = vec![Part { offers: vec![offer.id], operations: vec![operation] }];
            let live = node.live.as_mut().expect("it has offers");
            live.core.call(now, Request::Accept { parts, atomic, filter_ms });
        }
    }

    /// The offer that an author deals with now.
    fn next_offer(&mut self, n: usize) -> Option<Offer> {
        let (now, manner) = (self.now, self.frameworks[n].manner);
        let live = self.frameworks[n].live.as_mut()?;
        match manner {
            Manner::Prompt => live.offers.pop_front(),
            Manner::Silent => {
                live.offers.clear();
                None
            }
            Manner::Slow(thinks_ms) => {
                let done = live.thinks.take_if(|(until, _)| *until <= now).map(|(_, offer)| offer);
                if live.thinks.is_none() {
                    live.thinks = live.offers.pop_front().map(|offer| (now + thinks_ms, offer));
                }
                done
            }
        }
    }
}

/// What the SDK makes of an error that a library or a proxy returned for a call that the master has executed.
fn foreign_error(request: Option<&Arc<Request>>, now: u64) -> Failure {
    match request.map(|request| &**request) {
        Some(Request::SendMessage { .. }) | None => Failure::Transport("from a proxy".into()),
        Some(_) if now.is_multiple_of(4) => Failure::Transport("from a proxy".into()),
        Some(_) => Failure::Busy { retry_after_ms: 100 },
    }
}

pub(super) fn own_role(n: usize) -> Role {
    Role::new(&format!("role{}", n % 2)).expect("a role")
}
