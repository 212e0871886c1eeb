//! The edge proxy, as the daemon sees it: it runs a router on each edge agent, sends it the routing table, and tells
//! the planner when an instance has joined or left. [`Edge`] does no I/O; [`calls`] performs what it asks for.

pub(crate) mod calls;
mod certificates;
mod launch;
mod quarantine;
pub(crate) mod settings;
mod status;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use crate::router::{Challenge, Claims, Generation, Report, Routes, Table, has_labels};
use proffer_client::{Offer, TaskView};
use proffer_cluster::DrainStage;
use proffer_deployments::{Actual, Desired, Instance, InstanceId, Plan, Route, State, Stop, Task};
use proffer_marathon::{PathId, Service, Spec, Version};
use proffer_types::team::EDGE_ROLE;
use proffer_types::{AgentId, Role, SessionId, TaskId, TaskState};

use calls::Call;
pub use launch::run_router;
pub(crate) use launch::{EdgeConfig, is_router};
pub use status::EdgeStatus;

/// A router that has not confirmed a table after this time is not waited for.
const CONFIRM_MS: u64 = 5_000;
/// How long open requests have to end after that, or a new instance to accept a connection.
const DRAIN_MS: u64 = 10_000;
/// A route's timeout extends the time for open requests up to this, which is half the default progress deadline.
const DRAIN_MAX_MS: u64 = 300_000;
/// A table that is not confirmed is sent again after this time.
const RESEND_MS: u64 = 1_000;
/// Shortest time between two launches of a router on one agent.
const RELAUNCH_MS: u64 = 2_000;
/// The same after a router has failed before its first report, which it will probably do again.
const BACKOFF_MS: u64 = 15_000;

/// The router of one agent.
#[derive(Debug)]
struct Router {
    task: TaskId,
    state: TaskState,
    report: Option<Report>,
    /// The last table that it was sent, and when.
    sent: (Generation, u64),
    /// When its kill was last ordered.
    killed_ms: Option<u64>,
    /// Since when requests over its channel are unanswered.
    unanswered_ms: Option<u64>,
}

impl Router {
    /// Whether it may be serving clients.
    fn may_serve(&self) -> bool {
        matches!(self.state, TaskState::Running | TaskState::Unreachable) && self.killed_ms.is_none()
    }

    /// Whether nothing has reached it for so long that waiting is pointless.
    fn is_silent(&self, now: u64) -> bool {
        let has_channel = self.report.as_ref().is_some_and(|report| report.channel.is_some());
        (self.state == TaskState::Unreachable && !has_channel)
            || self.unanswered_ms.is_some_and(|since| now >= since + CONFIRM_MS)
    }

    fn confirmed(&self) -> Generation {
        self.report.as_ref().map(|report| report.generation).unwrap_or_default()
    }
}

/// An instance that joins or leaves with the table `generation`.
#[derive(Clone, Copy, Debug)]
struct Wait {
    route: Route,
    generation: Generation,
    since_ms: u64,
    /// When the last router confirmed it, or was given up on.
    confirmed_ms: Option<u64>,
    /// It leaves a service that is to keep serving.
    has_successor: bool,
}

/// What is known of the launches on one agent.
#[derive(Debug, Default)]
struct Attempts {
    /// Since when it lacks a router.
    wanted_ms: Option<u64>,
    not_before_ms: u64,
    /// When its executor was last told to shut down.
    shut_down_ms: u64,
    failure: Option<String>,
}

#[derive(Debug)]
pub(crate) struct Edge {
    config: EdgeConfig,
    /// The state and the earlier configurations whose labels `routes` reflects; `None` before the first plan.
    resolved: Option<(Desired, Vec<(PathId, Version)>)>,
    routes: Arc<Routes>,
    table: Table,
    inputs: Option<Arc<settings::Inputs>>,
    automatic: crate::acme::Automatic,
    challenges: BTreeMap<String, Challenge>,
    /// Whether the table lacks the last change of those three.
    has_new_inputs: bool,
    /// The secrets of the host names that get automatic certificates; `None` if they must be derived again.
    certified: Option<BTreeMap<String, String>>,
    /// The host names whose first certificate some proxy lacks, and the table that has it.
    arriving: BTreeMap<String, Generation>,
    /// The ports of the routes, and the first table that had them.
    ports_since: (Vec<(u16, bool)>, Generation),
    /// While networks are encrypted, the first table that uses none of their host ports.
    encrypted_since: Option<Generation>,
    routers: BTreeMap<AgentId, Router>,
    attempts: BTreeMap<AgentId, Attempts>,
    /// The services whose new instances wait for promotion.
    green: BTreeSet<proffer_marathon::PathId>,
    waits: BTreeMap<InstanceId, Wait>,
    quarantine: quarantine::Quarantine,
    /// Whether offers that were declined may now fit a router.
    revive: bool,
    pub(crate) calls: Vec<Call>,
}

impl Edge {
    /// `tasks` is the first snapshot of the term.
    pub(crate) fn new(
        config: EdgeConfig,
        session: SessionId,
        claims: Claims,
        tasks: &[TaskView],
        now: u64,
    ) -> Self {
        let (routers, attempts, green, waits, quarantine, calls) = Default::default();
        let routes = Arc::new(Routes { claims, ..Routes::default() });
        let table = Table { generation: (session.0, 0), ..Table::default() };
        let mut edge = Self {
            config,
            resolved: None,
            routes,
            inputs: None,
            automatic: Default::default(),
            challenges: BTreeMap::new(),
            has_new_inputs: false,
            certified: None,
            arriving: BTreeMap::new(),
            encrypted_since: None,
            ports_since: Default::default(),
            table,
            routers,
            attempts,
            green,
            waits,
            quarantine,
            revive: false,
            calls,
        };
        tasks.iter().for_each(|view| edge.on_task(view, now));
        edge
    }

    pub(crate) fn on_inputs(&mut self, inputs: settings::Inputs) {
        // A launch fails if its secret is missing, and the table has the value anyway. Routers of 0.4 need it as a file.
        let secret = inputs.options.default_certificate.as_deref().filter(|it| !inputs.is_missing(it));
        self.config.certificate = secret.and_then(|it| proffer_types::settings::parse_secret(it).ok());
        self.config.trusted_proxies.clone_from(&inputs.options.trusted_proxies);
        self.inputs = Some(Arc::new(inputs));
        self.update_options();
    }

    /// Takes the status of any task of the framework.
    pub(crate) fn on_task(&mut self, view: &TaskView, now: u64) {
        if !is_router(&view.task) {
            return;
        }
        let (agent, state) = (view.agent, view.status.state);
        if state.is_terminal() {
            let cause =
                if view.status.message.is_empty() { view.status.reason_word() } else { &view.status.message };
            self.on_ended(agent, &view.task, cause, now);
            // An executor whose task has ended before it arrived would keep the ports.
            self.calls.extend((!self.routers.contains_key(&agent)).then_some(Call::ShutDown { agent }));
            return;
        }
        match self.routers.get_mut(&agent).filter(|router| router.task == view.task) {
            Some(router) => router.state = state,
            None => self.add_router(agent, view.task.clone(), state),
        }
    }

    fn add_router(&mut self, agent: AgentId, task: TaskId, state: TaskState) {
        self.routers.insert(
            agent,
            Router {
                task,
                state,
                report: None,
                sent: Default::default(),
                killed_ms: None,
                unanswered_ms: None,
            },
        );
    }

    /// A router has ended, or its launch was refused.
    pub(crate) fn on_ended(&mut self, agent: AgentId, task: &TaskId, cause: &str, now: u64) {
        if self.routers.get(&agent).is_none_or(|router| router.task != *task) {
            return;
        }
        let Some(router) = self.routers.remove(&agent).filter(|router| router.killed_ms.is_none()) else {
            return;
        };
        let attempts = self.attempts.entry(agent).or_default();
        if router.report.is_none() && attempts.failure.is_some() {
            attempts.not_before_ms = now + BACKOFF_MS;
        }
        attempts.failure = Some(format!("its task has ended: {cause}"));
    }

    /// The ports of a router are free only when its executor has ended too.
    pub(crate) fn on_executor_ended(&mut self) {
        self.revive = true;
    }

    pub(crate) fn on_message(&mut self, agent: AgentId, data: &[u8]) {
        if let (Some(router), Ok(report)) = (self.routers.get_mut(&agent), serde_json::from_slice(data)) {
            (router.report, router.unanswered_ms) = (Some(report), None);
            self.attempts.entry(agent).or_default().failure = None;
        }
    }

    /// Takes a later snapshot. No table could be sent without a leader, so the waits start again.
    pub(crate) fn on_synced(&mut self, changed: &[TaskView], gone: &[TaskView], now: u64) {
        changed.iter().for_each(|view| self.on_task(view, now));
        for view in gone {
            self.on_ended(view.agent, &view.task, "the cluster no longer has it", now);
        }
        for wait in self.waits.values_mut() {
            (wait.since_ms, wait.confirmed_ms) = (now, None);
        }
    }

    /// Tells the planner the state of each routed instance.
    pub(crate) fn before_plan(&mut self, desired: &Desired, actual: &mut Actual, now: u64) {
        let is_first = self.resolved.is_none();
        let mut changes = Vec::new();
        let earlier = earlier_in_use(desired, actual);
        let keys = Vec::from_iter(earlier.iter().map(|it| (it.id().clone(), it.last_config_change_at)));
        if self.resolved.as_ref().is_none_or(|(tree, known)| !tree.same_tree(desired) || *known != keys) {
            let services = desired.tree().services().values().map(Arc::as_ref);
            let routes = Routes::resolve(services, &earlier, &self.routes.claims);
            let known = self.routes.configurations.keys();
            for (id, config) in known.filter(|key| !routes.configurations.contains_key(*key)) {
                let joining =
                    actual.instances(id).filter(|it| it.id.config() == *config && it.route == Route::Joining);
                changes.extend(joining.map(|instance| (instance.id.clone(), Route::In)));
            }
            if routes.claims != self.routes.claims {
                self.calls.push(Call::Store(routes.claims.clone()));
            }
            self.certified = None;
            (self.routes, self.resolved) = (Arc::new(routes), Some((desired.clone(), keys)));
        }
        let was_green = std::mem::take(&mut self.green);
        for (id, config) in self.routes.configurations.keys() {
            let is_current = desired.tree().get(id).is_some_and(|it| it.last_config_change_at == *config);
            if desired.is_green(id, *config) {
                self.green.insert(id.clone());
            } else if is_current && was_green.contains(id) {
                // The proxies get them only now, and must have reached them before the blue ones leave.
                changes.extend(
                    actual
                        .instances(id)
                        .filter(|it| it.id.config() == *config)
                        .map(|it| (it.id.clone(), Route::Joining)),
                );
            }
            for instance in
                actual.instances(id).filter(|it| it.id.config() == *config && it.route == Route::NotRouted)
            {
                // An instance that was good before this daemon or these labels must stay good, or it could be stopped first.
                // One that the previous daemon has only just started may not listen yet.
                let has_settled = |task: &Task| task.started_ms.unwrap_or(task.since_ms) + DRAIN_MS <= now;
                let is_old = (is_first && instance.tasks.iter().all(has_settled)) || !is_current;
                let is_in = is_old && serving_spec(desired, instance).is_some();
                changes.push((instance.id.clone(), if is_in { Route::In } else { Route::Joining }));
            }
        }
        let mut waits = std::mem::take(&mut self.waits);
        waits.retain(|id, wait| {
            let is_over = self.is_over(actual, id, wait, now);
            if is_over {
                changes.push((id.clone(), if wait.route == Route::Joining { Route::In } else { Route::Out }));
            }
            !is_over
        });
        let overdue = waits.iter().filter(|(_, wait)| now >= wait.since_ms + CONFIRM_MS);
        actual.awaited_proxies = overdue
            .filter_map(|(id, wait)| Some((id.service.clone(), self.blocker(actual, wait)?)))
            .collect();
        self.waits = waits;
        for (id, route) in changes {
            actual.set_route(&id, route);
        }
    }

    /// The agent of a router that may know only instances which are about to stop. It is waited for without a time limit
    /// while no other router has confirmed, and during an announced restart.
    fn blocker(&self, actual: &Actual, wait: &Wait) -> Option<AgentId> {
        let routers = || self.routers.iter().filter(|(_, router)| wait.has_successor && router.may_serve());
        let has_confirmed = |router: &Router| router.confirmed() >= wait.generation;
        let is_confirmed =
            routers().any(|(_, it)| has_confirmed(it) && it.report.as_ref().is_some_and(|it| it.serving));
        let mut late = routers().filter(|(_, router)| !has_confirmed(router)).map(|(agent, _)| *agent);
        late.find(|agent| !is_confirmed || actual.agent(*agent).is_some_and(|agent| agent.is_restarting()))
    }

    /// Withdraw, then confirmation by every live router, then the end of open requests.
    fn is_over(&self, actual: &Actual, id: &InstanceId, wait: &mut Wait, now: u64) -> bool {
        let live = || self.routers.values().filter(|router| !router.is_silent(now));
        let is_coming =
            |attempts: &Attempts| attempts.wanted_ms.is_some_and(|since| now < since + CONFIRM_MS);
        let is_awaited = live().any(|router| router.confirmed() < wait.generation)
            || (wait.route == Route::Joining && self.attempts.values().any(is_coming));
        if (is_awaited && now < wait.since_ms + CONFIRM_MS) || self.blocker(actual, wait).is_some() {
            return false;
        }
        let server = server_id(id);
        let reports = live().filter_map(|router| router.report.as_ref());
        let is_busy =
            reports.filter(|report| report.serving && report.generation >= wait.generation).any(|report| {
                let busy = if wait.route == Route::Joining { &report.joining } else { &report.draining };
                report.truncated || busy.contains(&server)
            });
        let limit_ms = if wait.route == Route::Joining { DRAIN_MS } else { self.drain_ms(id) };
        !is_busy || now >= *wait.confirmed_ms.get_or_insert(now) + limit_ms
    }

    fn drain_ms(&self, id: &InstanceId) -> u64 {
        let ports = self.routes.configurations.get(&(id.service.clone(), id.config())).into_iter().flatten();
        let timeouts = ports.filter_map(|(_, route)| self.routes.routes[*route].behaviour.timeout_ms);
        timeouts.fold(DRAIN_MS, u64::max).min(DRAIN_MAX_MS)
    }

    /// The draining agents whose instances have left, if a router elsewhere can take their clients, or none ever could.
    fn vacated(&self, actual: &Actual) -> Vec<AgentId> {
        let stays = |(agent, router): (&AgentId, &Router)| {
            actual.agent(*agent).is_some_and(|it| it.takes_tasks())
                && router.may_serve()
                && router.report.as_ref().is_some_and(|it| it.serving)
        };
        let is_last = |agent: &AgentId| {
            actual.agent(*agent).is_some_and(|it| it.is_drained_to(DrainStage::Packages))
                && actual.agents().all(|it| it.id == *agent || it.edge_pool().is_none())
        };
        let is_vacated = |agent: &AgentId| {
            actual.agent(*agent).is_some_and(|it| it.draining)
                && (self.routers.iter().any(stays) || is_last(agent))
                && actual.all_instances().all(|it| it.agent != *agent)
        };
        self.routers.keys().copied().filter(is_vacated).collect()
    }

    /// Launches routers on `offers` and sends the table, once `plan` is applied to `actual`. Adds its needs to `plan`.
    pub(crate) fn after_plan(
        &mut self,
        desired: &Desired,
        actual: &Actual,
        plan: &mut Plan,
        offers: &mut Vec<Offer>,
        now: u64,
    ) {
        self.update_table(desired, actual, plan, now);
        let mut wake = self.launch_routers(actual, plan, offers, now);
        let (mut messages, vacated) = (None, self.vacated(actual));
        for (agent, router) in &mut self.routers {
            // A kill can be lost.
            let must_kill = match router.killed_ms {
                None => vacated.contains(agent) || (self.table.routes.is_empty() && self.waits.is_empty()),
                Some(at) => router.state == TaskState::Running && now >= at + CONFIRM_MS,
            };
            if must_kill {
                router.killed_ms = Some(now);
                // Without routes, a load balancer has no traffic to move first.
                let grace = self.table.routes.is_empty().then_some(crate::router::CLOSING);
                self.calls.push(Call::Kill(router.task.clone(), grace));
            }
            let is_behind = router.confirmed() < self.table.generation;
            if let Some(Ok(address)) =
                actual.agent(*agent).filter(|it| it.disconnected).map(|it| it.address.parse())
                && let Some(channel) = router.report.as_ref().and_then(|report| report.channel.clone())
                && (is_behind || !self.waits.is_empty())
            {
                if now >= router.sent.1 + RESEND_MS {
                    router.sent = (self.table.generation, now);
                    router.unanswered_ms.get_or_insert(now);
                    let messages = is_behind
                        .then(|| messages.get_or_insert_with(|| Arc::new(self.table.messages())).clone());
                    self.calls.push(Call::SendDirectly {
                        agent: *agent,
                        address,
                        channel,
                        messages: messages.unwrap_or_default(),
                    });
                }
                wake.push(router.sent.1 + RESEND_MS);
                continue;
            }
            // A router keeps serving during its stop delay.
            if !matches!(router.state, TaskState::Running | TaskState::Killing) || !is_behind {
                continue;
            }
            // One table is under way at a time, so a burst of changes is sent as its result.
            if router.confirmed() >= router.sent.0 || now >= router.sent.1 + RESEND_MS {
                router.sent = (self.table.generation, now);
                let messages = messages.get_or_insert_with(|| Arc::new(self.table.messages()));
                self.calls.push(Call::Send { agent: *agent, messages: Arc::clone(messages) });
            }
            wake.push(router.sent.1 + RESEND_MS);
        }
        let is_over = self.waits.iter().any(|(id, wait)| self.is_over(actual, id, &mut { *wait }, now));
        wake.extend((!self.waits.is_empty()).then_some(if is_over { now } else { now + RESEND_MS / 4 }));
        plan.wake_ms = wake.into_iter().chain(plan.wake_ms).min();
    }

    /// Removes the ports that another team's outdated routes may lead to.
    pub(crate) fn withhold_ports(&self, offer: &mut Offer) {
        self.quarantine.withhold(offer);
    }

    fn update_table(&mut self, desired: &Desired, actual: &Actual, plan: &Plan, now: u64) {
        let (mut routes, mut targets) = (self.routes.routes.clone(), Vec::new());
        let (mut joining, mut silent) = (BTreeSet::new(), vec![BTreeMap::new(); routes.len()]);
        for ((id, config), ports) in &self.routes.configurations {
            // Until their promotion, green instances get only the requests that no blue one can take.
            let is_green = desired.is_green(id, *config);
            for instance in actual.instances(id).filter(|instance| instance.id.config() == *config) {
                let Some(Service { spec, .. }) = desired.configuration(id, *config).map(Arc::as_ref) else {
                    continue;
                };
                let serves = instance.serves(spec);
                // In Docker, health does not affect a published port.
                let is_published = spec.settings().project.is_some()
                    && instance.state() == State::Running
                    && !instance.is_ending();
                if !serves && !is_published && !instance.is_last_resort() {
                    continue;
                }
                joining.extend((serves && instance.route == Route::Joining).then_some(&instance.id));
                let is_encrypted =
                    self.inputs.as_ref().zip(spec.network()).is_some_and(|(it, name)| it.is_encrypted(name));
                for (index, route) in ports {
                    let uses_host_port = spec.ports()[*index].published && !is_encrypted;
                    let server = address(actual, instance, spec, *index, uses_host_port)
                        .map(|at| (server_id(&instance.id), at));
                    if let Some((_, at)) = server.as_ref().filter(|_| uses_host_port) {
                        targets.push((instance.agent, at.port(), Role::new(spec.role()).unwrap_or_default()));
                    }
                    if serves && !is_green { &mut routes[*route].servers } else { &mut silent[*route] }
                        .extend(server);
                }
            }
        }
        for (route, silent) in routes.iter_mut().zip(silent).filter(|(route, _)| route.servers.is_empty()) {
            route.servers = silent;
        }
        self.add_automatic_certificates(&mut routes);
        let has_peers = actual.agents().filter(|agent| agent.edge_pool().is_some()).count() > 1;
        if let Some(options) = &mut self.table.options {
            self.has_new_inputs |= std::mem::replace(&mut options.has_peers, has_peers) != has_peers;
            let relay_to =
                Vec::from_iter(self.routers.iter().filter(|_| has_peers).filter_map(|(agent, router)| {
                    let address =
                        actual.agent(*agent).filter(|agent| agent.disconnected)?.address.parse().ok()?;
                    Some((address, router.report.as_ref()?.channel.clone()?))
                }));
            self.has_new_inputs |= options.relay_to != relay_to;
            options.relay_to = relay_to;
        }
        if std::mem::take(&mut self.has_new_inputs)
            || routes != self.table.routes
            || self.table.generation.1 == 0
        {
            self.table.generation.1 += 1;
            let ports = routes.iter().flat_map(|route| {
                route.ports.iter().map(|it| (*it, false)).chain(route.udp_ports.iter().map(|it| (*it, true)))
            });
            let ports = Vec::from_iter(ports);
            if ports != self.ports_since.0 {
                self.ports_since = (ports, self.table.generation);
            }
            self.table.routes = routes;
        }
        let is_encrypted = self.inputs.as_ref().is_some_and(|it| it.unencrypted_networks.is_some());
        self.encrypted_since = is_encrypted.then(|| self.encrypted_since.unwrap_or(self.table.generation));
        let confirmed = Vec::from_iter(self.routers.values().map(Router::confirmed));
        self.quarantine.update(targets, self.table.generation, &confirmed);
        let is_leaving = |id| actual.instance(id).is_some_and(|instance| instance.route == Route::Leaving);
        self.waits.retain(|id, wait| match wait.route {
            Route::Joining => joining.contains(id),
            _ => actual.instance(id).is_some_and(|instance| instance.route == Route::Leaving),
        });
        let leaving = plan.withdraw.iter().filter(|id| is_leaving(id)).map(|id| (id, Route::Leaving));
        for (id, route) in joining.into_iter().map(|id| (id, Route::Joining)).chain(leaving) {
            let wait = Wait {
                route,
                has_successor: false,
                generation: self.table.generation,
                since_ms: now,
                confirmed_ms: None,
            };
            self.waits.entry(id.clone()).or_insert(wait);
        }
        for (id, wait) in &mut self.waits {
            wait.has_successor = wait.route == Route::Leaving
                && desired.tree().get(&id.service).is_some_and(|it| it.spec.instances() > 0);
        }
    }

    /// Returns the times at which a launch becomes due.
    fn launch_routers(
        &mut self,
        actual: &Actual,
        plan: &mut Plan,
        offers: &mut Vec<Offer>,
        now: u64,
    ) -> Vec<u64> {
        let mut wake = Vec::new();
        self.attempts.retain(|agent, _| actual.agent(*agent).is_some());
        for agent in actual.agents().filter(|agent| agent.edge_pool().is_some()) {
            let attempts = self.attempts.entry(agent.id).or_default();
            if self.table.routes.is_empty() || !agent.takes_tasks() || self.routers.contains_key(&agent.id) {
                attempts.wanted_ms = None;
                continue;
            }
            if now < attempts.not_before_ms {
                wake.push(attempts.not_before_ms);
                continue;
            }
            plan.roles.extend(Role::new(EDGE_ROLE));
            self.revive |= attempts.wanted_ms.is_none();
            let wanted_ms = *attempts.wanted_ms.get_or_insert(now);
            let launch =
                |(at, offer): (usize, &Offer)| Some((at, launch::router(&self.config, agent, offer, now)?));
            let Some((at, launch)) = offers.iter().enumerate().find_map(launch) else {
                // An executor without a task may hold the ports, if a previous daemon has missed that task's end.
                let due_ms = (wanted_ms + CONFIRM_MS).max(attempts.shut_down_ms + BACKOFF_MS);
                if now >= due_ms {
                    attempts.shut_down_ms = now;
                    self.calls.push(Call::ShutDown { agent: agent.id });
                } else {
                    wake.push(due_ms);
                }
                continue;
            };
            (attempts.wanted_ms, attempts.not_before_ms) = (None, now + RELAUNCH_MS);
            let (task, launch) = launch;
            self.add_router(agent.id, task.clone(), TaskState::Staging);
            self.calls.push(Call::Launch(agent.id, offers.remove(at).hostname, task, launch));
        }
        if std::mem::take(&mut self.revive) && plan.roles.iter().any(Role::is_edge) {
            plan.revive.extend(Role::new(EDGE_ROLE));
        }
        wake
    }
}

/// The configurations other than the current ones that instances run which may get or still have requests.
fn earlier_in_use<'a>(desired: &'a Desired, actual: &Actual) -> Vec<&'a Service> {
    let is_in_use = |service: &&Service| {
        let mut instances = actual.instances(service.id());
        has_labels(&service.spec)
            && instances.any(|instance| {
                instance.id.config() == service.last_config_change_at
                    && instance.stop != Some(Stop::Killed)
                    && instance.state() != State::Unreachable
            })
    };
    desired.earlier_configurations().filter(is_in_use).collect()
}

/// The definition of an instance, if the instance should get requests.
fn serving_spec<'a>(desired: &'a Desired, instance: &Instance) -> Option<&'a Spec> {
    let service = desired.configuration(&instance.id.service, instance.id.config())?;
    instance.serves(&service.spec).then_some(&service.spec)
}

/// The instance's name in HAProxy.
fn server_id(instance: &InstanceId) -> String {
    format!("{:032x}", instance.uuid)
}

/// Where an instance has the port with this index. The ports of a pod are counted across its containers.
fn address(
    actual: &Actual,
    instance: &Instance,
    spec: &Spec,
    index: usize,
    uses_host_port: bool,
) -> Option<SocketAddr> {
    let ports = spec.ports();
    let inside = ports.get(index)?.container_port;
    let (task, index) = match spec {
        Spec::App(_) => (instance.tasks.first()?, index),
        Spec::Pod(pod) => {
            let container = ports.get(index)?.container;
            let name = &pod.containers.get(container)?.name;
            let task = instance.tasks.iter().find(|task| task.id.container.as_ref() == Some(name))?;
            (task, ports[..index].iter().filter(|port| port.container == container).count())
        }
    };
    let given = *task.ports.get(index)?;
    Some(match uses_host_port {
        true => SocketAddr::new(actual.agent(instance.agent)?.address.parse().ok()?, given),
        false => (task.address?, if inside == 0 { given } else { inside }).into(),
    })
}
