//! The event loop of the active instance: it collects events, plans, and performs the plan. It waits for no call.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use proffer_client::rows::{TaskFilter, TaskRow};
use proffer_client::{AdminClient, Event as ClusterEvent, EventStream, Handle, TaskView};
use proffer_cluster::{AgentId, Cluster};
use proffer_deployments::{Desired, Failure, InstanceId, Notice};
use proffer_marathon::Options;
use proffer_projects::Projects;
use proffer_types::FrameworkInfo;
use tokio::sync::{Notify, broadcast, mpsc, watch};
use tokio::task::{JoinSet, coop::unconstrained};
use tokio::time::sleep;
use tracing::{info, warn};

use crate::agents::{self, Agents};
use crate::edge::{self, Edge, EdgeConfig};
use crate::event::Event;
use crate::handle::{Change, Error, Reply, Services, View};
use crate::launch::{self, Launcher, Purpose};
use crate::metrics::Metrics;
use crate::monitor::{self, notes};
use crate::now_ms;
use crate::offers::calls::Call;
use crate::offers::{self, Cause, Offers, Refusal};
use crate::packages::Packages;
use crate::store::{self, Store, services};
use crate::tasks::Tasks;

/// Events of the cluster that are processed before the next plan.
const BATCH_MAX: usize = 2_000;
/// Changes that wait for the loop. Further writers wait to be queued.
const CHANGES_WAITING: usize = 256;
/// No further change is added to a commit after this time.
const COMMIT_BATCH_TIME: Duration = Duration::from_millis(20);
/// How far a reader of events may fall behind. A deployment of 10,000 instances causes about 60,000.
const EVENTS_KEPT: usize = 65_536;
/// The pause after the store has refused the planner's own change.
const STORE_RETRY_MS: u64 = 5_000;
/// Timers use the wall clock, so the loop also wakes this often, in case that clock is stepped.
const SLEEP_MAX_MS: u64 = 10_000;
/// If the wall clock goes back by more than this, the term starts again, and so do all its timers.
const CLOCK_STEP_MS: u64 = 2_000;
/// Time for the reply to an abdication to reach its client.
const ABDICATION_DELAY: Duration = Duration::from_millis(200);

/// A subscription as the active instance.
pub(crate) struct Session {
    pub(crate) handle: Handle,
    pub(crate) admin: AdminClient,
    pub(crate) info: FrameworkInfo,
    pub(crate) secured: bool,
    pub(crate) edge: EdgeConfig,
    pub(crate) outages: monitor::Outages,
}

/// What the loops and workers of one term share.
#[derive(Clone, Debug)]
pub(crate) struct Term {
    pub(crate) handle: Handle,
    pub(crate) admin: AdminClient,
    pub(crate) store: Store,
    pub(crate) outages: monitor::Outages,
    outcomes: mpsc::UnboundedSender<Outcome>,
}

impl Term {
    pub(crate) fn report(&self, outcome: Outcome) {
        // If the event loop has stopped, the term is about to end.
        drop(self.outcomes.send(outcome));
    }
}

/// The result of work that was done outside the loop.
#[derive(Debug)]
pub(crate) enum Outcome {
    Agents(Cluster),
    Obstacles(std::collections::BTreeMap<proffer_marathon::PathId, proffer_deployments::Obstacle>),
    Scaling(std::collections::BTreeMap<proffer_marathon::PathId, String>),
    /// An Accept has changed reservations or volumes, or has tried to.
    Converted,
    /// The cluster's upgrade is finished.
    Upgraded,
    Refused(Purpose, Refusal),
    NotKilled(InstanceId),
    Request(offers::Request),
    JobsFailed(anyhow::Error),
    /// The launch of the edge proxy on an agent was refused.
    RouterRefused {
        agent: AgentId,
        task: proffer_types::TaskId,
        cause: String,
    },
    EdgeInputs(Box<edge::settings::Inputs>),
    Certificates(crate::acme::Automatic),
    /// The proxies must respond to this challenge for a host name, or to none.
    Challenge(String, Option<crate::router::Challenge>),
    /// A router's report that did not come through its agent.
    RouterReport(AgentId, Vec<u8>),
    Committed(Desired, Projects, Result<(), store::Error>),
}

struct Active {
    term: Term,
    metrics: Arc<Metrics>,
    tasks: Tasks,
    agents: Agents,
    offers: Offers,
    packages: Packages,
    jobs: crate::jobs::Link,
    monitor: monitor::Client,
    launcher: Launcher,
    edge: Edge,
    edge_calls: mpsc::UnboundedSender<edge::calls::Call>,
    /// What the store has.
    stored: Desired,
    projects: Projects,
    /// What the planner uses: `stored`, and the failures since, which delay launches before they are stored.
    desired: Desired,
    /// Failures that no commit includes yet.
    unsaved: Vec<Failure>,
    is_committing: bool,
    /// The authors of the changes in that commit.
    replies: Vec<Reply>,
    /// Whether to commit even if nothing has changed.
    must_commit: bool,
    retry_commit_ms: u64,
    /// Whether the next commit leaves out users' changes, because one of them made the last fail.
    must_isolate: bool,
    changes: mpsc::Receiver<Change>,
    next_change: Option<Change>,
    /// Whether the tasks are known as the current leader has them.
    synced: bool,
    views: watch::Sender<Arc<View>>,
    events: broadcast::Sender<Arc<Event>>,
    /// Aborted when the term ends.
    workers: JoinSet<()>,
}

/// Serves one term. Returns `Ok` after an abdication.
pub(crate) async fn run(
    session: Session,
    mut stream: EventStream,
    metrics: Arc<Metrics>,
) -> anyhow::Result<()> {
    let (outcomes_in, mut outcomes) = mpsc::unbounded_channel();
    let abdication = Arc::new(Notify::new());
    let (mut active, mut background) =
        Box::pin(Active::start(session, &mut stream, metrics, outcomes_in, &abdication)).await?;
    // Like the packages, not a worker, because the futures of `AdminClient` are not `Send`.
    let mut quota = Box::pin(crate::quota::poll(active.term.clone(), active.views.subscribe()));
    let mut listing = Box::pin(agents::poll(active.term.clone(), Arc::clone(&active.agents.refresh)));
    let mut pause = active.turn();
    loop {
        let (mut changed, before_ms) = (true, now_ms());
        tokio::select! {
            event = stream.next() => active.on_event(event?, &mut stream),
            Some(outcome) = outcomes.recv() => changed = active.on_outcome(outcome)?,
            Some(change) = active.changes.recv(), if active.next_change.is_none() => {
                active.next_change = Some(change);
                changed = !active.is_committing;
            }
            Some(ended) = active.workers.join_next() => {
                ended.context("a worker has failed")?;
                changed = false;
            }
            error = &mut background => return Err(error),
            refusal = &mut listing => return Err(refusal.into()),
            never = &mut quota => match never {},
            () = tokio::time::sleep_until(pause) => {}
            () = abdication.notified() => {
                sleep(ABDICATION_DELAY).await;
                return Ok(());
            }
        }
        anyhow::ensure!(now_ms() + CLOCK_STEP_MS >= before_ms, "the clock was set back");
        for _ in 0..BATCH_MAX {
            // Tokio's budget would end the batch after 128 events.
            let Some(event) = unconstrained(stream.next()).now_or_never() else { break };
            active.on_event(event?, &mut stream);
            changed = true;
        }
        while let Ok(outcome) = outcomes.try_recv() {
            changed |= active.on_outcome(outcome)?;
        }
        if changed {
            pause = active.turn();
        }
    }
}

impl Active {
    /// Reads the stored state and the tasks, and starts the workers. The future runs what is not `Send`.
    async fn start(
        session: Session,
        stream: &mut EventStream,
        metrics: Arc<Metrics>,
        outcomes: mpsc::UnboundedSender<Outcome>,
        abdication: &Arc<Notify>,
    ) -> anyhow::Result<(Self, LocalBoxFuture<'static, anyhow::Error>)> {
        let Session { handle, admin, info, secured, edge, outages } = session;
        let identity = handle.identity();
        let views = loop {
            if let ClusterEvent::Synced { changed, .. } = stream.next().await? {
                break changed;
            }
        };
        let options = Options { enforce_new_groups: secured, ..Options::default() };
        // Nothing may be written, launched, killed or acknowledged before the format is checked.
        let store = Store::open(handle.clone()).await?;
        let mut launcher = Launcher::default();
        launcher.cluster_version = admin.cluster_version().await?;
        let is_from_0_5 = store.upgrade(0).await? < proffer_types::level::V0_6;
        store.upgrade(launcher.cluster_version).await?;
        crate::teardown::complete(&store, &options, &views).await?;
        let filter = TaskFilter { framework: Some(identity.framework), ..TaskFilter::default() };
        let (loaded, task_rows, listing) =
            tokio::join!(services::load(&store, options), admin.tasks(&filter), crate::observe::list(&admin));
        let (mut desired, task_rows) = (loaded?, task_rows?);
        let projects = store::projects::load_revisions(&store).await?;
        let claims = edge::calls::load(&store).await?;
        let term =
            Term { handle: handle.clone(), admin: admin.clone(), store: store.clone(), outages, outcomes };
        let (packages, engine) = Packages::start(&term, &views).await?;
        let mut seed = [0; 16];
        getrandom::fill(&mut seed).map_err(|error| anyhow!("cannot generate a random number: {error}"))?;
        let (cell, now) = (identity.cluster.tag(), now_ms());
        let (mut tasks, mut agents) = (Tasks::new(u128::from_be_bytes(seed), cell), Agents::default());
        agents.replace(&mut tasks.actual, listing?.0);
        tasks.restore(&desired, &views, &task_rows, now);
        let stored = desired.clone();
        if is_from_0_5 {
            desired.recall_host_names(&tasks.actual, crate::tasks::started(&task_rows));
        }
        let (jobs, scheduler) = crate::jobs::Link::start(&term, &views, tasks.actual.cluster()).await?;
        edge.exposure().into_iter().for_each(|warning| warn!("{warning}"));
        let mut settings = edge::settings::Reader::new(term.clone(), &edge);
        let mut edge = Edge::new(edge, identity.session, claims.clone(), &views, now);
        let backups = Arc::new(Box::pin(crate::backups::Backups::load(term.clone())).await?);
        let (acme, certificates) = Box::pin(crate::acme::Worker::load(term.clone())).await?;
        edge.on_certificates(certificates);
        match Box::pin(settings.read(Default::default())).await {
            Ok(inputs) => inputs.into_iter().for_each(|inputs| edge.on_inputs(inputs)),
            Err(error) if error.downcast_ref().and_then(proffer_client::admin::Error::refused).is_some() => {
                warn!(%error, "cannot read the edge proxy's settings")
            }
            // A table without them would lead around an encrypted network.
            Err(error) => return Err(error),
        }

        let framework = identity.framework.text(cell);
        info!(framework, services = desired.tree().services().len(), tasks = views.len(), "active");
        let (views, view) = watch::channel(Arc::new(View {
            desired: desired.clone(),
            actual: tasks.actual.clone(),
            projects: projects.clone(),
            edge: Arc::default(),
            framework,
            secured,
            active_since_ms: now,
            cell,
            checks: tasks.checks.clone(),
        }));
        let settings = Box::pin(settings.follow(view.clone()));
        let (certificate_retries, retries) = mpsc::channel(16);
        let acme = Box::pin(acme.run(view.clone(), retries, Arc::clone(&backups)));
        let (monitor, inbox) = monitor::Client::new();
        metrics.follow(view.clone(), jobs.client.snapshots.clone(), monitor.clone());
        let (changes_in, changes) = mpsc::channel(CHANGES_WAITING);
        let (orders_in, orders) = mpsc::unbounded_channel();
        let events = broadcast::Sender::new(EVENTS_KEPT);
        let services = Services {
            view,
            changes: changes_in,
            events: events.clone(),
            abdication: Arc::clone(abdication),
            metrics: Arc::clone(&metrics),
            handle: handle.clone(),
            packages: packages.clone(),
            jobs: jobs.client.clone(),
            identities: Arc::new(store::projects::Identities::load(&store).await?),
            locks: Arc::default(),
            leases: Arc::default(),
            submitted: Arc::default(),
            certificate_retries,
            pushed: Arc::new(crate::pushed::Images::new(store.clone(), admin.clone())),
            monitor: monitor.clone(),
            backups,
        };
        let backups = Box::pin(crate::backups::run(services.clone()));
        let monitoring = Box::pin(monitor::run(term.clone(), services.clone(), inbox));
        let copies = Box::pin(crate::pushed::run(services.clone()));
        let steps = Box::pin(crate::api::projects::steps::run(services.clone()));
        let autoscaler = Box::pin(crate::autoscale::run(term.clone(), services.clone()));
        let output = Box::pin(crate::jobs::output::keep_last_lines(jobs.client.clone(), identity.framework));
        let guarantees = Box::pin(jobs.poll_guarantees());
        let growth = Box::pin(crate::growth::run(admin.clone(), services.clone()));
        let mut workers = JoinSet::new();
        let (edge_calls, calls) = mpsc::unbounded_channel();
        workers.spawn(edge::calls::perform(term.clone(), claims, calls));
        workers.spawn(offers::calls::perform(term.clone(), info, orders));
        workers.spawn(scheduler);
        workers.spawn(crate::api::serve(services, handle.serve_api()));
        let upgrading = term.clone();
        let active = Self {
            term,
            packages,
            jobs,
            monitor,
            launcher,
            metrics,
            tasks,
            agents,
            offers: Offers::new(orders_in),
            edge,
            edge_calls,
            must_commit: !desired.writes_since(&stored).is_empty(),
            stored,
            projects,
            desired,
            unsaved: Vec::new(),
            is_committing: false,
            replies: Vec::new(),
            retry_commit_ms: 0,
            must_isolate: false,
            changes,
            next_change: None,
            synced: true,
            views,
            events,
            workers,
        };
        active.recall(task_rows);
        let background = async {
            tokio::select! {
                error = engine => error,
                error = monitoring => error.into(),
                error = backups => error.into(),
                never = steps => match never {},
                error = Box::pin(store::format::follow(upgrading)) => error.into(),
                never = autoscaler => match never {},
                never = settings => match never {},
                never = acme => match never {},
                never = copies => match never {},
                never = guarantees => match never {},
                never = growth => match never {},
                never = output => match never {},
            }
        };
        Ok((active, Box::pin(background)))
    }

    /// Gives the histories what the last instance may not have stored.
    fn recall(&self, rows: Vec<TaskRow>) {
        for deployment in self.desired.deployments() {
            self.monitor.note(notes::of_deployment(
                &Notice::Started(Arc::clone(deployment)),
                &self.desired,
                now_ms(),
            ));
        }
        for TaskRow { launch, task_id: task, agent, role, status, .. } in rows {
            self.note(&TaskView { launch, task, agent, role: Some(role), resources: None, status });
        }
    }

    fn note(&self, view: &TaskView) {
        let role_of = |subject: &str, name: &str| match subject {
            "job" => Some(self.jobs.client.snapshot().jobs.get(name)?.role().to_string()),
            "package" => Some(self.packages.snapshot().installations.get(name)?.role.clone()),
            _ => Some(self.desired.last_known(&name.parse().ok()?)?.spec.role().to_owned()),
        };
        let host = self.tasks.actual.agent(view.agent).map(|it| it.host.as_str());
        self.monitor.note(notes::of_task(view, host, role_of, now_ms()));
    }

    fn on_event(&mut self, event: ClusterEvent, stream: &mut EventStream) {
        match event {
            ClusterEvent::Update(view) => {
                // After a snapshot, the statuses that were not acknowledged are repeated from the oldest on.
                let newest = stream.tasks().get(&view.task);
                if newest.is_none_or(|newest| newest.status.position() <= view.status.position()) {
                    self.note(&view);
                    self.tasks.on_update(&self.desired, &view, now_ms());
                    self.edge.on_task(&view, now_ms());
                    self.packages.on_update(&view, stream);
                    self.jobs.on_update(&view, stream);
                }
            }
            ClusterEvent::Synced { changed, gone } => {
                changed.iter().for_each(|view| self.note(view));
                self.tasks.on_synced(&self.desired, &changed, &gone, now_ms());
                self.edge.on_synced(&changed, &gone, now_ms());
                self.packages.on_synced(&changed, &gone);
                self.jobs.on_synced(&changed, &gone);
                self.agents.refresh.notify_one();
                // The new leader may have been restored from a backup, which the next write detects.
                (self.synced, self.must_commit) = (true, true);
            }
            ClusterEvent::Offers(offers) => {
                for offer in &offers {
                    self.agents.on_offer(
                        &mut self.tasks.actual,
                        offer,
                        self.term.handle.agent_address(offer.agent),
                    );
                }
                for offer in offers {
                    if self.term.handle.offer_tag(offer.id).is_some() {
                        &mut self.offers.queued
                    } else {
                        &mut self.offers.held
                    }
                    .push(offer);
                }
            }
            ClusterEvent::Rescinded(ids) => self.offers.held.retain(|offer| !ids.contains(&offer.id)),
            ClusterEvent::AgentLost { .. } | ClusterEvent::AgentUnavailability { .. } => {
                self.packages.on_agents_changed();
                self.agents.refresh.notify_one();
            }
            ClusterEvent::Disconnected => {
                self.offers.held.clear();
                self.offers.queued.clear();
                self.jobs.on_disconnected();
                self.synced = false;
            }
            ClusterEvent::ExecutorEnded { .. } => self.edge.on_executor_ended(),
            ClusterEvent::Message { agent, data, .. } => self.edge.on_message(agent, &data),
            ClusterEvent::Subscribed { .. } | ClusterEvent::Reconciled { .. } => {}
        }
    }

    /// Returns whether a new plan is needed.
    fn on_outcome(&mut self, outcome: Outcome) -> anyhow::Result<bool> {
        match outcome {
            Outcome::Agents(cluster) => return Ok(self.agents.replace(&mut self.tasks.actual, cluster)),
            Outcome::Obstacles(found) => self.tasks.actual.obstacles = Arc::new(found),
            Outcome::Scaling(notes) => self.tasks.actual.scaling = Arc::new(notes),
            Outcome::Upgraded => self.launcher.cluster_version = proffer_types::level::KNOWN,
            Outcome::Converted => self.agents.refresh.notify_one(),
            Outcome::Refused(purpose, refusal) => {
                if refusal.cause == Cause::VolumeChanged {
                    self.agents.refresh.notify_one();
                }
                launch::on_refused(purpose, refusal, &self.desired, &mut self.tasks, now_ms());
            }
            Outcome::Request(request) => self.offers.on_request(request),
            Outcome::JobsFailed(error) => return Err(error),
            Outcome::NotKilled(instance) => self.tasks.actual.retry_kill(&instance),
            Outcome::RouterRefused { agent, task, cause } => {
                self.edge.on_ended(agent, &task, &cause, now_ms())
            }
            Outcome::EdgeInputs(inputs) => self.edge.on_inputs(*inputs),
            Outcome::Certificates(automatic) => self.edge.on_certificates(automatic),
            Outcome::Challenge(host, challenge) => self.edge.on_challenge(host, challenge),
            Outcome::RouterReport(agent, data) => self.edge.on_message(agent, &data),
            Outcome::Committed(desired, projects, result) => self.on_committed(desired, projects, result)?,
        }
        Ok(true)
    }

    /// Plans, acts and publishes. Returns when the next turn is due if nothing happens.
    fn turn(&mut self) -> tokio::time::Instant {
        let now = now_ms();
        let after = |ms: u64| tokio::time::Instant::now() + Duration::from_millis(ms.min(SLEEP_MAX_MS));
        if !self.synced {
            return after(SLEEP_MAX_MS);
        }
        for failure in std::mem::take(&mut self.tasks.failures) {
            info!(task = %failure.task, host = failure.host, cause = failure.message, "task failed");
            if !failure.is_reboot {
                self.metrics.failures.add(&[], 1.0);
            }
            self.desired.record_failure(failure.clone());
            self.unsaved.push(failure);
        }
        let began = Instant::now();
        self.edge.before_plan(&self.desired, &mut self.tasks.actual, now);
        let mut plan = proffer_deployments::plan(&self.desired, &self.tasks.actual, now);
        self.tasks.actual.apply(&plan, now);
        if !plan.revive.is_empty() {
            // Whether a service states its demand depends on what is free.
            self.agents.refresh.notify_one();
        }
        self.edge.after_plan(&self.desired, &self.tasks.actual, &mut plan, &mut self.offers.held, now);
        // The jobs then decline it.
        for offer in self
            .offers
            .queued
            .iter_mut()
            .filter(|it| !plan.wants.is_empty() && self.agents.has_just_arrived(it.agent))
        {
            offer.resources = Default::default();
        }
        self.offers.held_for_tasks().for_each(|offer| self.edge.withhold_ports(offer));
        self.edge.calls.drain(..).for_each(|call| drop(self.edge_calls.send(call)));
        plan.kill.iter().for_each(|task| self.offers.send(Call::Kill(task.clone())));
        let mut requests = proffer_deployments::requests(&plan, &self.tasks.actual);
        let has_queues = self.launcher.cluster_version >= proffer_types::level::V0_5;
        self.jobs.set_needs(
            requests.needs.drain(..).chain(self.offers.package_needs()).filter(|_| has_queues).collect(),
        );
        let place = |offers: &[_]| {
            self.launcher.place(offers, &plan, &self.desired, &self.projects, &mut self.tasks, now)
        };
        let ([packages, jobs], placed) =
            (self.offers.share(requests, has_queues, place), self.launcher.placed);
        self.packages.offer(packages);
        self.jobs.offer(self.tasks.actual.cluster(), jobs, has_queues);
        self.metrics.planning.observe(&[], began.elapsed());
        self.metrics.launches.add(&[], placed as f64);
        self.metrics.state_bytes.set(&[], self.term.store.used().total.bytes as f64);
        self.publish();
        self.commit(plan.desired.take(), now);

        let wake = plan.wake_ms.map_or(SLEEP_MAX_MS, |at| at.saturating_sub(now));
        // While its change is not stored, the planner repeats it.
        let is_storing = self.is_committing || now < self.retry_commit_ms;
        after(if placed > 0 { 0 } else { wake.max(if is_storing { 100 } else { 1 }) })
    }

    fn view(&self, mut desired: Desired) -> View {
        desired.defaults = self.tasks.actual.cluster().defaults;
        let (actual, checks) = (self.tasks.actual.clone(), self.tasks.checks.clone());
        let last = self.views.borrow();
        let edge = Arc::new(self.edge.status(&actual, now_ms()));
        let (projects, framework) = (self.projects.clone(), last.framework.clone());
        View { desired, actual, projects, edge, checks, framework, ..**last }
    }

    /// Publishes the view before the events, because their readers fetch the state next.
    fn publish(&mut self) {
        let view = Arc::new(self.view(self.desired.clone()));
        self.views.send_replace(view);
        for event in self.tasks.events.drain(..) {
            drop(self.events.send(Arc::new(event)));
        }
    }

    /// Starts to store the planner's change, the recorded failures and the waiting changes of users, in one write.
    fn commit(&mut self, planned: Option<Desired>, now: u64) {
        let has_own = planned.is_some()
            || !self.unsaved.is_empty()
            || self.must_commit
            || self.tasks.digests.has_unsaved();
        let is_due = self.next_change.is_some() || (has_own && now >= self.retry_commit_ms);
        if self.is_committing || !is_due {
            return;
        }
        let mut view = self.view(planned.unwrap_or_else(|| self.desired.clone()));
        self.tasks.digests.record_in(&mut view.desired);
        let (began, mut changed) = (Instant::now(), has_own);
        let is_isolated = std::mem::take(&mut self.must_isolate);
        while let Some(change) = self.next_change.take_if(|_| !is_isolated) {
            let (new, reply) = change(&view, now);
            if let Some(new) = new {
                ((view.desired, view.projects), changed) = (new, true);
            }
            self.replies.push(reply);
            // A change that exceeds its team's share must not fail together with others.
            if began.elapsed() < COMMIT_BATCH_TIME && !self.term.store.used().is_crowded() {
                self.next_change = self.changes.try_recv().ok();
            }
        }
        if !changed {
            return self.replies.drain(..).for_each(|reply| reply(Ok(())));
        }
        self.unsaved.clear();
        (self.must_commit, self.is_committing) = (false, true);
        let (old, desired, is_by_user) = (self.stored.clone(), view.desired, !self.replies.is_empty());
        let (metrics, term) = (Arc::clone(&self.metrics), self.term.clone());
        let (old_projects, projects) = (self.projects.clone(), view.projects);
        self.workers.spawn(async move {
            let began = Instant::now();
            let result = store::projects::commit(
                &term.store,
                (&old, &old_projects),
                (&desired, &projects),
                is_by_user,
            )
            .await;
            metrics.commits.observe(&[], began.elapsed());
            term.report(Outcome::Committed(desired, projects, result));
        });
    }

    fn on_committed(
        &mut self,
        desired: Desired,
        projects: Projects,
        result: Result<(), store::Error>,
    ) -> anyhow::Result<()> {
        self.is_committing = false;
        let result = match result {
            Ok(()) => {
                self.projects = projects;
                self.adopt(desired);
                Ok(())
            }
            Err(refusal @ store::Error::Refused(_)) => {
                warn!(%refusal, "cannot store a change");
                (self.must_commit, self.retry_commit_ms) = (true, now_ms() + STORE_RETRY_MS);
                Err(Error::Storage(refusal.to_string()))
            }
            Err(refusal @ store::Error::OverShare { .. }) => {
                (self.must_commit, self.must_isolate) = (true, true);
                Err(Error::Storage(refusal.to_string()))
            }
            Err(error) => return Err(error.into()),
        };
        self.replies.drain(..).for_each(|reply| reply(result.clone()));
        Ok(())
    }

    /// Puts a committed state into effect.
    fn adopt(&mut self, desired: Desired) {
        for notice in desired.notices_since(&self.stored) {
            match &notice {
                Notice::Started(one) => {
                    info!(
                        id = one.id,
                        author = one.author,
                        services = one.changes.len(),
                        "deployment started"
                    );
                }
                Notice::Succeeded(one) => {
                    info!(id = one.id, "deployment succeeded");
                    self.metrics.deployments_ended.add(&["succeeded"], 1.0);
                }
                Notice::Failed(one, reason) => {
                    info!(id = one.id, reason, "deployment failed");
                    self.metrics.deployments_ended.add(&["failed"], 1.0);
                }
                _ => {}
            }
            self.monitor.note(notes::of_deployment(&notice, &desired, now_ms()));
            self.tasks.events.push(Event::Notice(notice));
        }
        self.tasks.digests.prune(&desired);
        self.stored = desired.clone();
        self.desired = desired;
        self.unsaved.iter().for_each(|failure| self.desired.record_failure(failure.clone()));
        self.publish();
    }
}
