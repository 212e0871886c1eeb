//! `proffer run`: registers a framework that launches one task, or an array of them, and returns the exit code.

pub(crate) mod exit;
mod launched;
mod manner;
mod notices;
pub(crate) mod output;
mod signals;
pub(super) mod spec;
mod unreachable;
mod wait;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use indicatif::ProgressBar;
use proffer_client::rows::AgentRow;
use proffer_client::{
    Accepted, CallError, Ended, Event, EventStream, Handle, Offer, Options, RefusedKind, Scheduler,
};
use proffer_records::Volume;
use proffer_records::run::plan::{Copy, IMAGE_TRIES, Plan, Step, has_tag};
use proffer_records::run::{Placement, Request, persistent};
use proffer_types::record::TaskSpec;
use proffer_types::{AgentId, ErrorReason, FrameworkInfo, Status, TaskId};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Cluster;
use super::interactive::keyboard;
use crate::args::RunArgs;
use crate::fail::{Code, Failure};
use crate::render::{Out, tell, text};
pub(super) use manner::Manner;
use output::{Done, Printer};
use signals::Signals;

/// Output streams that are read at once.
const STREAMS_MAX: u32 = 32;
/// How long nothing may happen before the reason is printed.
const PATIENCE: Duration = Duration::from_secs(3);
/// How long the removal of the framework may delay the exit.
const TEARDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an agent that failed to start a task is passed over.
const BROKEN_PAUSE: Duration = Duration::from_millis(300);

/// The result of a call to the cluster, or of a reader.
enum Outcome {
    Launched(AgentId, Vec<Copy>, Result<Accepted, CallError>),
    Asked(Result<(), CallError>),
    /// The result of a Revive, Suppress or SetDemand.
    Demanded(Result<(), CallError>),
    Gathered(TaskId, Result<(), Failure>),
    /// Nothing more can be typed.
    Typed(Result<(), Failure>),
}

/// Why it stops before everything has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    No,
    /// With this code, when all has ended.
    With(u8),
    /// With this code, and at once.
    Now(u8),
}

struct Run<'a> {
    cluster: &'a Cluster,
    handle: Handle,
    plan: Plan,
    placement: Placement,
    /// Without ports, which are chosen for each task.
    spec: Arc<TaskSpec>,
    ports: u16,
    role: proffer_types::Role,
    revocable: bool,
    detach: bool,
    failover_timeout_ms: u64,
    /// Whether what is typed goes to the task.
    interactive: bool,
    out: &'a Out,
    printer: Printer,
    bar: Option<ProgressBar>,
    readers: Arc<Semaphore>,
    pending: JoinSet<Outcome>,
    /// Whether the last call asked for offers (Revive) or against them (Suppress).
    demand: bool,
    /// Whether that call is not answered yet.
    demanding: bool,
    stop: Stop,
    stopping_since: Option<Instant>,
    fatal: Option<Failure>,
    /// When to say why nothing runs; `None` while something does.
    explain_at: Option<Instant>,
    /// What was said last.
    explained: String,
    /// An agent for which a task was just refused, because of a feature.
    refused_for: Option<AgentId>,
    /// Such agents. The next offer of each is declined, or the same task would be refused again without a pause.
    unfit: BTreeSet<AgentId>,
    /// Whether it was checked that some agent has the features that the task needs.
    features_checked: bool,
    lost_since: Option<Instant>,
    lost_told: bool,
    drop_told: bool,
    /// When each task on an unreachable agent is given up, if ever.
    unreachable: BTreeMap<TaskId, Option<Instant>>,
    /// `None` if the user has not chosen a time. `Duration::MAX` means never.
    give_up_after: Option<Duration>,
    /// The tasks whose output is no longer waited for.
    given_up: tokio::sync::watch::Sender<BTreeSet<TaskId>>,
}

pub(crate) async fn run(cluster: &Cluster, args: RunArgs, out: &Out) -> Result<u8, Failure> {
    let mut request = spec::request(&args)?;
    if let Some(crate::parse::NetworkChoice::Named(name)) = &request.network {
        request.role = super::network::role_in(cluster, name, &request.role).await?;
    }
    request.role = super::own_role::or(cluster, request.role).await;
    let mut spec = request.spec()?;
    spec.burst.cpus_milli = args.burst.then_some(0);
    let RunArgs { array, retries, revocable, detach, interactive, give_up_after, .. } = args;
    let manner =
        Manner { array, retries, revocable, detach, interactive, give_up_after, ..Manner::default() };
    launch(cluster, &request, spec, manner, out).await
}

/// Takes the name, the role, the constraints and the free ports from `request`.
pub(super) async fn launch(
    cluster: &Cluster,
    request: &Request,
    spec: TaskSpec,
    args: Manner,
    out: &Out,
) -> Result<u8, Failure> {
    let name = request.name()?;
    // With `--detach` somebody else types, later.
    let interactive = args.interactive && !args.detach;
    if interactive {
        keyboard::check("omit -i: a task of `run` only receives input that is typed on its terminal")?;
    }
    let spec = Arc::new(spec);
    if args.revocable && !spec.container.persistent.is_empty() {
        return Err(Failure::new(
            Code::Usage,
            "a task with a persistent volume cannot use revocable resources",
        )
        .next("omit --revocable"));
    }
    let mut info = FrameworkInfo {
        hostname: hostname(),
        revocable: args.revocable,
        ..request.framework(&name, &spec, args.detach)
    };
    // A session can end at any time, and that must not cost the work. Nobody returns to a terminal's task.
    if cluster.has_session && !interactive && !args.detach {
        info.failover_timeout_ms = FrameworkInfo::default().failover_timeout_ms;
    }
    let failover_timeout_ms = info.failover_timeout_ms;
    let role = info.roles.first().cloned().unwrap_or_default();
    let plan = Plan::new(&name, args.array, has_tag(&spec))
        .with_retries(args.retries.unwrap_or(0))
        .with_volumes_of(&spec);
    let mut placement = Placement::new(request, &spec);
    // Accounts of frameworks see no agents, and learn of a refusal from the task's status.
    if !spec.host_access.consents(&role).is_empty()
        && let Ok(agents) = cluster.admin.agents().await
    {
        let agents =
            agents.iter().map(|agent| (agent.id, proffer_types::legacy::agent::consents(&agent.features)));
        placement.require_consent(&spec, &role, agents).map_err(|why| Failure::new(Code::NotStarted, why))?;
    }
    let demand = placement.update(&plan).map(|demand| (role.clone(), demand)).into_iter().collect();
    let options = Options { volumes: !spec.container.persistent.is_empty(), demand, ..Options::default() };
    // Before anything is launched, so that no Ctrl-C is missed.
    let mut signals = Signals::new()?;
    let connecting = async {
        mounted_volumes(cluster, &spec).await?;
        connect(cluster, info, options).await
    };
    let (handle, events) = tokio::select! {
        connected = connecting => connected?,
        code = signals.next() => return Ok(code),
    };
    let identity = handle.identity();
    if !out.is_quiet() {
        tell!("framework {}", identity.framework.text(identity.cluster.tag()));
    }
    let bar = args.array.filter(|_| !out.is_quiet() && !args.detach).and_then(notices::progress_bar);
    let (printer, done) = Printer::beside(bar.clone());
    let gap = printer.gap.clone();
    let run = Run {
        cluster,
        handle,
        plan,
        placement,
        spec,
        ports: request.free_ports(),
        role,
        revocable: args.revocable,
        detach: args.detach,
        failover_timeout_ms,
        interactive,
        out,
        printer,
        bar,
        readers: Arc::new(Semaphore::new(STREAMS_MAX as usize)),
        pending: JoinSet::new(),
        demand: true,
        demanding: false,
        stop: Stop::No,
        stopping_since: None,
        fatal: None,
        explain_at: Some(Instant::now() + PATIENCE),
        explained: String::new(),
        refused_for: None,
        unfit: BTreeSet::new(),
        features_checked: false,
        lost_since: None,
        lost_told: false,
        drop_told: false,
        unreachable: BTreeMap::new(),
        given_up: Default::default(),
        give_up_after: args
            .give_up_after
            .as_deref()
            .map(|it| crate::parse::duration(it).unwrap_or(Duration::MAX)),
    };
    let code = run.finish(events, signals, done).await?;
    if code == 0 && args.needs_whole_output { gap.check().map(|()| code) } else { Ok(code) }
}

/// Reads the persistent volumes that the tasks mount. Fails if waiting for them is pointless.
async fn mounted_volumes(cluster: &Cluster, spec: &TaskSpec) -> Result<Vec<Volume>, Failure> {
    let mut volumes = Vec::new();
    for name in spec.container.persistent.iter().map(|mount| &mount.volume) {
        volumes.push(super::volume::read(cluster, name).await.map_err(|failure| {
            match failure.code {
                Code::NotFound => Failure::new(Code::NotStarted, format!("there is no volume {name}"))
                    .next(format!("create it with `proffer volume create {name} --size SIZE`")),
                _ => failure,
            }
        })?);
    }
    persistent::check(&volumes).map_err(|why| Failure::new(Code::NotStarted, text::clean(&why)))?;
    Ok(volumes)
}

/// Subscribes; says so if that takes long.
async fn connect(
    cluster: &Cluster,
    info: FrameworkInfo,
    options: Options,
) -> Result<(Handle, EventStream), Failure> {
    let connecting = Scheduler::connect(&cluster.masters, info, options);
    tokio::pin!(connecting);
    match tokio::time::timeout(PATIENCE, &mut connecting).await {
        Ok(connected) => Ok(connected?),
        Err(_) => {
            if !cluster.quiet {
                tell!("proffer: no leader has responded yet at {}; still trying", cluster.masters.join(", "));
            }
            Ok(connecting.await?)
        }
    }
}

impl Run<'_> {
    async fn finish(
        mut self,
        mut events: EventStream,
        mut signals: Signals,
        done: Done,
    ) -> Result<u8, Failure> {
        let ended = self.drive(&mut events, &mut signals).await;
        self.bar.iter().for_each(ProgressBar::finish_and_clear);
        let detached = self.detach && ended.is_ok() && self.stop == Stop::No && self.fatal.is_none();
        if ended.is_ok() && !detached {
            // Sends the last acknowledgements and removes the framework, which would otherwise wait for its failover
            // timeout.
            drop(tokio::time::timeout(TEARDOWN_TIMEOUT, self.handle.teardown()).await);
        }
        self.pending.shutdown().await;
        let has_ports = self.ports > 0 || !self.spec.container.ports.is_empty();
        let Run {
            cluster, printer, plan, stop, stopping_since, fatal, out, handle, failover_timeout_ms, ..
        } = self;
        drop(printer);
        let enough = async {
            match stop {
                Stop::Now(code) => code,
                Stop::No | Stop::With(_) => signals.next_after(stopping_since).await,
            }
        };
        let stop = done.wait_unless(enough).await?.map_or(stop, Stop::Now);
        let identity = handle.identity();
        let framework = identity.framework.text(identity.cluster.tag());
        if let Err(refusal @ Ended::Refused(_)) = ended {
            return Err(Failure::from(refusal).next(format!(
                "the tasks that have started keep running for up to {}: see `proffer ps` and `proffer logs`, or stop them with \
                 `proffer framework teardown {framework}`",
                text::age(0, failover_timeout_ms)
            )));
        }
        if let Some(failure) = fatal {
            return Err(failure);
        }
        ended.map_err(Failure::from)?;
        match stop {
            Stop::With(code) | Stop::Now(code) => Ok(code),
            Stop::No if detached => {
                launched::print(cluster, &identity, &plan.tasks(), has_ports, out).await.map(|()| 0)
            }
            Stop::No => Ok(exit::verdict(&plan, &framework, out.is_quiet())),
        }
    }

    /// Until everything has ended, or is launched if that is enough. Leaves early on a second signal.
    async fn drive(&mut self, events: &mut EventStream, signals: &mut Signals) -> Result<(), Ended> {
        loop {
            if self.plan.is_over() || (self.detach && self.plan.all_launched() && self.stop == Stop::No) {
                return Ok(());
            }
            self.ask_for_offers();
            if let Some(agent) = self.refused_for.take() {
                self.look_at_features(agent).await;
            }
            let printer = self.printer.clone();
            let (has_notice, next_notice) = (self.has_notice(), self.next_notice());
            let give_up = self.next_give_up();
            tokio::select! {
                event = events.next() => self.on_event(event?).await,
                Some(outcome) = self.pending.join_next() => match outcome {
                    Ok(outcome) => self.on_outcome(outcome),
                    Err(panic) => self.fail(Failure::new(Code::Failed, format!("a log reader panicked: {panic}"))),
                },
                code = signals.next_after(self.stopping_since) => {
                    if self.stopping_since.is_some() {
                        self.stop = Stop::Now(code);
                        return Ok(());
                    }
                    self.end_all(code);
                }
                () = printer.closed(), if self.stop == Stop::No => self.end_all(exit::BROKEN_PIPE),
                () = tokio::time::sleep_until(next_notice), if has_notice => self.give_notice().await,
                () = tokio::time::sleep_until(give_up.unwrap_or(next_notice)), if give_up.is_some() => self.give_up().await,
            }
        }
    }

    async fn on_event(&mut self, event: Event) {
        match event {
            Event::Offers(offers) => offers.into_iter().for_each(|offer| self.on_offer(offer)),
            Event::Update(view) => self.on_status(&view.task, &view.status),
            Event::Synced { changed, gone } => {
                // Statuses that were missed while the connection was lost.
                changed.iter().for_each(|view| self.on_status(&view.task, &view.status));
                gone.iter().for_each(|view| self.plan.on_gone(&view.task));
            }
            Event::Disconnected => {
                self.lost_since = Some(Instant::now());
                self.placement.forget();
            }
            Event::Subscribed { .. } => {
                self.lost_since = None;
                if std::mem::take(&mut self.lost_told) {
                    self.notice("connected to the cluster again");
                }
            }
            Event::AgentUnavailability { agent, unavailability } => {
                let agent = agent.text(self.handle.identity().cluster.tag());
                self.notice(&notices::leaving(&agent, unavailability.as_ref()));
            }
            Event::Rescinded(_)
            | Event::Reconciled { .. }
            | Event::AgentLost { .. }
            | Event::ExecutorEnded { .. }
            | Event::Message { .. } => {}
        }
        if !self.plan.starves() {
            self.explain_at = None;
        } else if self.explain_at.is_none() {
            self.explain_at = Some(Instant::now() + PATIENCE);
        }
        self.show_progress();
    }

    fn on_status(&mut self, task: &TaskId, status: &Status) {
        if let Some(pinned) = self.plan.learn_image(&self.spec, status) {
            self.spec = Arc::new(pinned);
        }
        self.note_reachability(task, status);
        self.printer.gap.note(status.output_dropped_bytes > Some(0));
        match self.plan.on_status(task, status) {
            Step::Nothing => {}
            Step::Again => {
                // Once for all tasks of an array: the details differ, and `proffer task list` has them.
                if !std::mem::replace(&mut self.drop_told, true) {
                    self.notice(&format!(
                        "task {task} did not start, launching it again: {}",
                        exit::words(status)
                    ));
                }
            }
            Step::Retry { nth, gather } => {
                if gather {
                    self.gather(task.clone());
                }
                self.notice(&format!(
                    "task {task}: {}; retry {nth} of {}",
                    exit::words(status),
                    self.plan.retries()
                ));
            }
            Step::Gather => self.gather(task.clone()),
            Step::Tell => self.explain(text::clean(&status.message)),
            Step::NoImage => {
                let what = format!(
                    "{IMAGE_TRIES} tasks failed before their image was known, so the others are not started: {}",
                    text::clean(&status.message)
                );
                self.fail(Failure::new(Code::NotStarted, what));
            }
        }
    }

    fn on_offer(&mut self, offer: Offer) {
        // Revocable resources come in offers of their own, and only with --revocable.
        let each = if offer.resources.has_revocable() {
            self.spec.resources.as_revocable()
        } else {
            self.spec.resources.clone()
        };
        let taken = match self.unfit.remove(&offer.agent)
            || !self.placement.allows(&offer.hostname, &offer.attributes)
        {
            true => Vec::new(),
            false => self.plan.take(offer.agent, &offer.resources, &each, self.ports),
        };
        let handle = self.handle.clone();
        // While more tasks wait, the rest of the offer is too small for them: the default filter applies. Otherwise it
        // may be needed again at once.
        let filter = match self.plan.wants_offers(true) {
            true => self.plan.is_broken(offer.agent).then_some(BROKEN_PAUSE),
            false => Some(Duration::ZERO),
        };
        if taken.is_empty() {
            self.pending.spawn(async move { Outcome::Asked(handle.decline(vec![offer.id], filter).await) });
            return;
        }
        // Tasks with the same resources share a spec.
        let launches = taken.chunk_by(|(_, one), (_, next)| one == next).map(|alike| {
            let spec = match &alike[0].1 {
                held if *held == self.spec.resources => self.spec.clone(),
                held => Arc::new(TaskSpec { resources: held.clone(), ..(*self.spec).clone() }),
            };
            let tasks = alike.iter().map(|(copy, _)| self.plan.launch(*copy)).collect();
            proffer_client::Step::of_spec(spec, tasks)
        });
        let plans =
            vec![launches.fold(proffer_client::Plan::new(vec![offer.id]), proffer_client::Plan::then)];
        let copies = taken.iter().map(|(copy, _)| *copy).collect();
        self.pending.spawn(async move {
            Outcome::Launched(offer.agent, copies, handle.accept_plans(plans, false, filter).await)
        });
    }

    fn on_outcome(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Launched(agent, copies, Ok(accepted)) => {
                if self.revocable {
                    // The leader subtracts a launch only from the demand for its own kind of resources.
                    self.placement.forget();
                }
                for (copy, outcome) in copies.into_iter().zip(accepted.tasks()) {
                    match outcome {
                        Ok(_) => {
                            self.plan.launched(copy);
                            if self.stop != Stop::No {
                                self.kill(self.plan.launch(copy).task_id);
                            }
                        }
                        Err(refused) => {
                            let hopeless = matches!(
                                ErrorReason::from_name(&refused.reason),
                                Some(
                                    ErrorReason::InvalidSpec
                                        | ErrorReason::InvalidTaskId
                                        | ErrorReason::Denied
                                        | ErrorReason::VolumeUnavailable
                                        | ErrorReason::OtherRole
                                        | ErrorReason::UnknownNetwork
                                )
                            );
                            self.plan.refused(copy, refused.reason == ErrorReason::TaskIdInUse);
                            if refused.reason == ErrorReason::FeatureUnknown {
                                self.refused_for = Some(agent);
                                self.unfit.insert(agent);
                            }
                            if matches!(
                                ErrorReason::from_name(&refused.reason),
                                Some(
                                    ErrorReason::NetworkFull
                                        | ErrorReason::NetworkUnavailable
                                        | ErrorReason::Recovering
                                )
                            ) {
                                self.unfit.insert(agent);
                                self.explain(format!("waiting: {refused} (Ctrl-C to give up)"));
                            }
                            if hopeless {
                                let message = format!("the task was refused: {refused}");
                                self.fail(Failure::new(Code::NotStarted, message));
                            }
                        }
                    }
                }
            }
            Outcome::Launched(_, copies, Err(error)) => {
                copies.into_iter().for_each(|copy| self.plan.refused(copy, false));
                self.on_call_error(error);
            }
            Outcome::Demanded(result) => {
                self.demanding = false;
                if let Err(error) = result {
                    self.on_call_error(error);
                }
            }
            Outcome::Asked(Ok(())) => {}
            Outcome::Asked(Err(error)) => self.on_call_error(error),
            Outcome::Typed(Ok(())) => {}
            Outcome::Typed(Err(failure)) => self.notice(&format!("cannot forward input: {}", failure.what)),
            Outcome::Gathered(task, result) => {
                self.plan.gathered();
                self.printer.gap.note(result.is_err());
                if let Err(failure) = result {
                    self.notice(&format!("the output of task {task} is not complete: {}", failure.what));
                }
            }
        }
        self.show_progress();
    }

    fn on_call_error(&mut self, error: CallError) {
        match error {
            // The offer was rescinded, or the task has ended: the next offer or update follows.
            CallError::Refused(refused)
                if matches!(refused.kind, RefusedKind::Precondition | RefusedKind::NotFound) => {}
            CallError::Refused(refused) => {
                self.fail(Failure::new(Code::NotStarted, format!("the cluster refused: {refused}")));
            }
            // The event stream reports it, too.
            CallError::Ended(_) => {}
            // Only messages to executors can be lost, and none are sent here.
            CallError::Lost => {}
        }
    }

    /// Ends everything; `code` is returned when all has ended.
    fn end_all(&mut self, code: u8) {
        self.stop = Stop::With(code);
        self.stopping_since.get_or_insert_with(Instant::now);
        self.plan.stop();
        let live: Vec<TaskId> = self.plan.live().cloned().collect();
        live.into_iter().for_each(|task| self.kill(task));
    }

    fn kill(&mut self, task: TaskId) {
        let handle = self.handle.clone();
        self.pending.spawn(async move {
            match handle.kill(&task, None).await {
                // There is no such task: it has ended, or its launch is not answered yet. Then it is killed after the
                // answer.
                Err(CallError::Refused(_)) => Outcome::Asked(Ok(())),
                other => Outcome::Asked(other),
            }
        });
    }

    fn fail(&mut self, failure: Failure) {
        if self.fatal.is_none() {
            self.fatal = Some(failure);
            self.end_all(exit::NOT_STARTED);
        }
    }

    fn ask_for_offers(&mut self) {
        // One call at a time: two could arrive in either order.
        if self.demanding {
            return;
        }
        let (wanted, stated) = (self.plan.wants_offers(self.demand), self.placement.update(&self.plan));
        if wanted == self.demand && stated.is_none() {
            return;
        }
        self.demanding = true;
        let (handle, role) = (self.handle.clone(), self.role.clone());
        if stated.is_some() {
            self.pending.spawn(async move { Outcome::Demanded(handle.set_demand(&role, stated).await) });
            return;
        }
        self.demand = wanted;
        self.pending.spawn(async move {
            let roles = Vec::new();
            Outcome::Demanded(if wanted { handle.revive(roles).await } else { handle.suppress(roles).await })
        });
    }

    /// Fails if no agent has the features that the task needs, or if the masters do not take them yet.
    async fn look_at_features(&mut self, refused_for: AgentId) {
        let admin = self.cluster.admin.clone().with_deadline(PATIENCE);
        if let Ok(agent) = admin.agent(refused_for).await
            && self.can_run_on(&agent)
        {
            let what = "the task was refused: it uses a feature that needs a newer cluster version";
            let next = "upgrade all masters, then run `proffer admin finish-upgrade`";
            return self.fail(Failure::new(Code::NotStarted, what).next(next));
        }
        if self.features_checked {
            return;
        }
        let Ok(agents) = admin.agents().await else {
            // Accounts of frameworks see no agents.
            let features = self.spec.placement_needs().collect::<Vec<_>>().join(", ");
            return self.explain(format!(
                "waiting for another agent: one lacks a feature that the task needs ({features}), or the masters' \
                 upgrade is not finished (Ctrl-C to give up)"
            ));
        };
        self.features_checked = true;
        let lacking = |need: &&str| !agents.iter().any(|agent| agent.features.contains(*need));
        let lacking: Vec<&str> = self.spec.placement_needs().filter(lacking).collect();
        // Without any agent yet, one that registers later may have them.
        if agents.is_empty() || lacking.is_empty() {
            return;
        }
        let features = lacking.join(", ");
        let cause = agents.iter().find_map(|agent| {
            proffer_types::legacy::agent::conditions(&agent.attributes)
                .explain_missing(&agent.hostname, &lacking)
        });
        let what = format!(
            "no agent can run it: none has the features that it needs ({features}){}",
            cause.unwrap_or_default()
        );
        let next =
            "`proffer agent show` lists an agent's features; agents with `--containerizer process` have few";
        self.fail(Failure::new(Code::NotStarted, what).next(next));
    }

    fn can_run_on(&self, agent: &AgentRow) -> bool {
        self.spec.placement_needs().all(|need| agent.features.contains(need))
    }
}

fn hostname() -> String {
    nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok()).unwrap_or_default()
}
