//! The loop that stores the facts of packages and performs their actions, one call after the other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::LocalBoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};

use proffer_client::orders::{DestroyVolumeRequest, GrowVolumeRequest};
use proffer_client::{Acknowledgement, Handle, Offer, Shape, TaskView};
use proffer_cluster::{Need, Requests, tag};
use proffer_packages::plan::{
    Actions, Hook, HookId, Installation, Operation, Step, Survey, TaskName, TaskState, holder,
};
use proffer_types::text::hex;
use proffer_types::{AgentId, Reason, Role, Status, TaskId, TaskState as State};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::{Change, Message, Snapshot, launch, secrets};
use crate::active::{Outcome, Term};
use crate::offers::{Cause, Draft, FILTER, Refusal, Request, calls};
use crate::store::packages::PackageRecords;
use crate::{Error, now_ms, observe, store};

/// How often the cluster is listed while a package waits for something, and otherwise. No event tells of room that others
/// have freed, or of a volume that an agent has deleted.
const PERIOD_MS: (u64, u64) = (500, 10_000);
/// The same while a full disk would move a lead.
const DISKS_PERIOD_MS: u64 = 2_000;
/// The steps of one Accept. Their specs and files stay far below the limit of a call.
const STEPS_MAX: usize = 16;
/// Introduces the part of a hook's failure that needs the permission to read output.
pub(crate) const OUTPUT: &str = "; its last output: ";
const OUTPUT_CHARS_MAX: usize = 300;

/// A hook that succeeds may have printed a warning.
type HookResult = (HookId, Result<Option<String>, String>);

pub(super) struct Engine {
    term: Term,
    records: PackageRecords,
    origins: secrets::Origins,
    state: Snapshot,
    snapshots: watch::Sender<Arc<Snapshot>>,
    hooks: FuturesUnordered<LocalBoxFuture<'static, HookResult>>,
    offers: Vec<Offer>,
    changes: Vec<Change>,
    /// Ends of tasks, with their packages.
    unacknowledged: Vec<(String, Acknowledgement)>,
    /// The steps for which offers have been requested.
    requested: Vec<Step>,
    /// The demand that went with them.
    stated: Requests,
    /// When the agents and volumes were listed, and how long that took; `None` if they may have changed.
    listed_ms: Option<(u64, u64)>,
    must_reload: bool,
    /// After a refusal each Accept has one step, so that a pod that is refused does not hold up the others.
    must_isolate: bool,
    is_waiting: bool,
    nonce: u64,
}

impl Engine {
    pub(super) async fn load(
        term: Term,
        tasks: &[TaskView],
    ) -> anyhow::Result<(Self, watch::Receiver<Arc<Snapshot>>)> {
        let (snapshots, receiver) = watch::channel(Arc::default());
        let mut engine = Self {
            records: PackageRecords::new(&term.store),
            term,
            origins: secrets::Origins::default(),
            state: Snapshot::default(),
            snapshots,
            hooks: FuturesUnordered::new(),
            offers: Vec::new(),
            changes: Vec::new(),
            unacknowledged: Vec::new(),
            requested: Vec::new(),
            stated: Requests::default(),
            listed_ms: None,
            must_reload: false,
            must_isolate: false,
            is_waiting: false,
            nonce: 0,
        };
        engine.reload().await?;
        tasks.iter().for_each(|view| engine.report(view, task_state(&view.status)));
        // Without the agents, the first readers would be told that all of them are gone.
        engine.list().await?;
        engine.publish();
        Ok((engine, receiver))
    }

    pub(super) async fn run(mut self, mut inbox: mpsc::UnboundedReceiver<Message>) -> anyhow::Error {
        loop {
            let pause_ms = match Box::pin(self.turn()).await {
                Ok(wake_ms) => wake_ms.saturating_sub(now_ms()).min(PERIOD_MS.1),
                Err(error) => return error,
            };
            tokio::select! {
                Some(message) = inbox.recv() => self.take(message),
                Some((id, result)) = self.hooks.next() => {
                    if result.is_err() {
                        warn!(task = %id.task, hook = id.name(), "hook failed");
                    }
                    self.state.actual.hook_ended(&id, result, now_ms());
                }
                () = sleep(Duration::from_millis(pause_ms)) => {}
            }
            while let Ok(message) = inbox.try_recv() {
                self.take(message);
            }
        }
    }

    fn take(&mut self, message: Message) {
        match message {
            Message::Task(view) => self.report(&view, task_state(&view.status)),
            Message::Acknowledge(package, deferred) => self.unacknowledged.push((package, deferred)),
            Message::Gone(view) => {
                let message = "the cluster no longer has this task".to_owned();
                self.report(&view, TaskState::Ended { message, image_failed: false });
            }
            Message::Synced => {
                (self.must_reload, self.listed_ms) = (true, None);
                self.offers.clear();
            }
            Message::AgentsChanged => self.listed_ms = None,
            Message::Offers(offers) => {
                // An offer for a pod that lacked room means that there is room now, which preemption keeps only briefly.
                if offers.iter().any(|offer| self.stated.roles.get(&offer.role).is_some_and(Option::is_some))
                {
                    self.listed_ms = None;
                }
                self.offers.extend(offers);
            }
            Message::Change(change) => {
                self.changes.push(change);
                self.listed_ms = None;
            }
        }
    }

    fn report(&mut self, view: &TaskView, state: TaskState) {
        let Some(name) = TaskName::parse(view.task.as_str()) else { return };
        if matches!(state, TaskState::Ended { .. } | TaskState::Unreachable) {
            // The cause may be its agent or its volume.
            self.listed_ms = None;
        }
        if is_shutdown(view.status.state, view.status.reason) {
            self.state.actual.shut_down(&name);
        }
        if matches!(state, TaskState::Ended { .. }) && is_interruption(&view.status) {
            self.state.actual.interrupted(&name);
        }
        self.state.actual.report(name, view.agent, state, now_ms());
    }

    fn next_list_ms(&self) -> u64 {
        let period = match self.is_waiting {
            true => PERIOD_MS.0,
            false if self.state.installations.values().any(|it| it.watches_disks()) => DISKS_PERIOD_MS,
            false => PERIOD_MS.1,
        };
        self.listed_ms.map_or(0, |(at_ms, took_ms)| at_ms + period.max(took_ms * 20).min(PERIOD_MS.1 * 2))
    }

    async fn list(&mut self) -> Result<(), proffer_client::admin::Error> {
        let began = Instant::now();
        if !self.state.installations.is_empty() || !self.changes.is_empty() {
            let (cluster, volumes) = observe::list(&self.term.admin).await?;
            self.origins.observe(&self.term.handle, &self.state.installations, &volumes).await?;
            self.state.actual.observe(cluster, now_ms());
        }
        self.listed_ms = Some((now_ms(), began.elapsed().as_millis() as u64));
        Ok(())
    }

    async fn reload(&mut self) -> anyhow::Result<()> {
        self.state.installations = self.records.load().await?;
        // Read afterwards, so that records from a backup are never taken for those of the generation before the restore.
        self.state.actual.set_generation(self.term.handle.generation());
        Ok(())
    }

    fn publish(&self) {
        self.snapshots.send_replace(Arc::new(self.state.clone()));
    }

    /// Returns when the next turn is due if nothing happens.
    async fn turn(&mut self) -> anyhow::Result<u64> {
        if std::mem::take(&mut self.must_reload) {
            self.reload().await?;
        }
        // The second condition holds if the wall clock was set back.
        if (self.next_list_ms() <= now_ms() || self.listed_ms.is_some_and(|(at_ms, _)| at_ms > now_ms()))
            && let Err(error) = self.list().await
        {
            debug!(%error, "cannot list the agents and volumes");
            self.listed_ms = None;
            self.changes.clear();
            return Ok(now_ms() + PERIOD_MS.0);
        }
        let now = now_ms();
        let mut settled = std::mem::take(&mut self.unacknowledged);
        for installation in Vec::from_iter(self.state.installations.values().cloned()) {
            let relinked = installation.relinked(self.state.installations.values().map(Arc::as_ref));
            if let Err(error) = self.save(relinked.as_ref().unwrap_or(&installation), now, false).await? {
                warn!(package = installation.name, %error, "cannot store the state of a package");
                self.unacknowledged.extend(settled.extract_if(.., |(name, _)| *name == installation.name));
            }
        }
        for (_, acknowledgement) in settled {
            acknowledgement.send().await;
        }
        self.records.seal_plain(&self.state.installations, now).await?;
        for change in std::mem::take(&mut self.changes) {
            let (installation, reply) = change(&self.state, now);
            let result = match installation {
                Some(installation) => self.save(&installation, now, true).await?,
                None => Ok(()),
            };
            self.publish();
            reply(result);
        }
        self.records.publish(&self.state.installations).await?;
        self.publish();

        let decide =
            |installation: &Arc<Installation>| Survey::new(installation, &self.state.actual, now).act();
        let all = Vec::from_iter(self.state.installations.values().map(decide));
        self.is_waiting = all.iter().any(Actions::is_waiting);
        let (wake_ms, mut steps) = (all.iter().filter_map(|actions| actions.wake_ms).min(), Vec::new());
        let mut requests = Requests::default();
        for (installation, actions) in self.state.installations.values().zip(&all) {
            let role = Role::new(&installation.role)?;
            if !actions.lacking.is_empty() {
                requests.add(&role, Some(&actions.lacking));
            }
            // A reservation that fits and is not offered waits for its role's limit.
            let reserving = actions.steps.iter().filter_map(|step| match &step.operation {
                Operation::Reserve { amount, .. } if !amount.only_scalars().is_empty() => Some((
                    Shape { agent: Some(step.agent), ..Shape::new(amount.only_scalars().into(), 1) },
                    true,
                )),
                _ => None,
            });
            for (at, (shape, is_at_limit)) in
                actions.lacking.iter().map(|it| (it.clone(), false)).chain(reserving).enumerate()
            {
                requests.needs.push(Need {
                    role: role.clone(),
                    owner: role.parent().unwrap_or_else(|| role.clone()),
                    tag: tag((&installation.name, at, shape.agent)),
                    shape,
                    is_at_limit,
                    lost: actions.lost,
                });
            }
        }
        for mut actions in all {
            steps.append(&mut actions.steps);
            self.perform(actions).await?;
        }
        let has_accepted = self.respond(&steps).await?;
        self.request(steps, requests);
        Ok(if has_accepted { now } else { wake_ms.unwrap_or(u64::MAX).min(self.next_list_ms()) })
    }

    /// Stores an installation with the facts that follow from it. The inner error means that nothing has changed.
    async fn save(
        &mut self,
        installation: &Installation,
        now: u64,
        is_by_user: bool,
    ) -> anyhow::Result<Result<(), Error>> {
        let (name, next) = (&installation.name, Survey::new(installation, &self.state.actual, now).settle());
        let next = next.map(|next| self.origins.apply(next, installation));
        if next.as_ref() == self.state.installations.get(name).map(Arc::as_ref) {
            return Ok(Ok(()));
        }
        if is_by_user
            && let Some((feature, version)) = next.as_ref().and_then(Installation::newest_feature)
            && self.term.store.upgrade(self.term.admin.cluster_version().await.unwrap_or(0)).await? < version
        {
            return Ok(Err(Error::UpgradeUnfinished(feature)));
        }
        // Only a new release takes much room, and an uninstall must always be possible.
        let old = self.state.installations.get(name);
        let is_limited = is_by_user && old.is_none_or(|old| old.release() != installation.release());
        match self.records.put(installation, next.as_ref(), is_limited).await {
            Ok(()) => {}
            Err(refusal @ (store::Error::Refused(_) | store::Error::OverShare { .. })) => {
                return Ok(Err(Error::Storage(refusal.to_string())));
            }
            Err(error) => return Err(error.into()),
        }
        if let Some(next) = next {
            self.state.installations.insert(name.clone(), Arc::new(next));
        } else {
            info!(package = name, "package removed");
            self.state.installations.remove(name);
            self.state.actual.forget(installation);
        }
        Ok(Ok(()))
    }

    /// Does what needs no offer. Orders release resources also on agents that are drained or away.
    async fn perform(&mut self, actions: Actions) -> anyhow::Result<()> {
        for hook in actions.hooks {
            self.state.actual.hook_started(hook.id.clone());
            self.hooks.push(Box::pin(run_hook(self.term.handle.clone(), hook)));
        }
        for task in actions.kill {
            if calls::kill(&self.term.handle, &task).await? {
                self.state.actual.killed(&task);
            }
        }
        for (agent, claim, amount) in actions.unreserve {
            let holder = holder(&claim);
            let result =
                self.term.admin.unreserve(agent, &holder.role, &amount.into(), holder.labels()).await;
            self.operated(&claim, result.map_err(|error| error.to_string()));
        }
        for (name, size_bytes) in actions.grow {
            let result =
                self.term.admin.order(GrowVolumeRequest { call: None, name: name.clone(), size_bytes }).await;
            self.operated(&name, result.map_err(|error| error.to_string()));
        }
        for (AgentId(agent_id), name) in actions.destroy {
            info!(volume = name, "destroying a volume of a package");
            let request = DestroyVolumeRequest { call: None, name: name.clone(), agent_id };
            let result = self.term.admin.order(request).await;
            self.operated(&name, result.map_err(|error| error.to_string()));
        }
        Ok(())
    }

    fn operated(&mut self, claim: &str, result: Result<(), String>) {
        self.state.actual.operated(claim, result, now_ms());
        self.listed_ms = None;
    }

    /// Performs the steps whose agents have been offered, and declines the other offers. Returns whether it performed any.
    async fn respond(&mut self, steps: &[Step]) -> anyhow::Result<bool> {
        let mut groups: BTreeMap<(AgentId, Role), Vec<Offer>> = BTreeMap::new();
        for offer in self.offers.drain(..) {
            groups.entry((offer.agent, offer.role.clone())).or_default().push(offer);
        }
        let (mut has_accepted, mut useless, mut incomplete) = (false, Vec::new(), Vec::new());
        for ((agent, offered_role), offers) in groups {
            let own =
                Vec::from_iter(steps.iter().filter(|step| step.agent == agent && role(step) == offered_role));
            let draft = self.draft(&own, &offers);
            if draft.is_empty() {
                (if own.is_empty() { &mut useless } else { &mut incomplete })
                    .extend(offers.iter().map(|it| it.id));
                continue;
            }
            // Services and further steps may be waiting for the rest of the offers.
            let (mut accept, installations) = (draft.accept(true, Duration::ZERO), &self.state.installations);
            let protected =
                secrets::protect(&self.term.handle, installations, &offered_role, &mut accept.plans[0]);
            let taken = match protected.await {
                Ok(()) => accept.send(&self.term.handle).await?,
                Err(error) => accept.results(Err(error))?,
            };
            let is_refused = taken.iter().any(|(_, refusal)| refusal.is_some());
            self.must_isolate = is_refused || (self.must_isolate && taken.len() < own.len());
            if !is_refused || taken.len() == 1 {
                taken.into_iter().for_each(|(step, refusal)| self.accepted(step, refusal));
            } else {
                self.listed_ms = None;
            }
            has_accepted = true;
        }
        calls::decline(&self.term.handle, useless, FILTER).await;
        calls::decline(&self.term.handle, incomplete, Duration::ZERO).await;
        Ok(has_accepted)
    }

    /// The operations for as many steps as fit.
    fn draft(&mut self, steps: &[&Step], offers: &[Offer]) -> Draft<Step> {
        let (mut draft, mut taken) = (Draft::new(offers), 0);
        let most = if self.must_isolate { 1 } else { STEPS_MAX };
        for mut step in steps.iter().copied().cloned() {
            if let Operation::Launch(launch) = &mut step.operation {
                self.nonce = now_ms().max(self.nonce + 1);
                launch.task.nonce = self.nonce;
            }
            if taken < most && draft.add(step.clone(), |it| launch::operations(&step, it).ok_or(())).is_ok() {
                taken += 1;
            }
        }
        draft
    }

    fn accepted(&mut self, Step { agent, claim, operation }: Step, refusal: Option<Refusal>) {
        match (operation, refusal) {
            (_, Some(Refusal { cause: Cause::InvalidOffer, .. })) => self.listed_ms = None,
            (Operation::Launch(launch), None) => {
                self.state.actual.operated(&claim, Ok(()), now_ms());
                self.state.actual.report(launch.task, agent, TaskState::Starting, now_ms());
            }
            (_, refusal) => self.operated(&claim, refusal.map_or(Ok(()), |it| Err(it.message))),
        }
    }

    /// Asks for the offers that `steps` need. This follows the declines, whose filters it may have to clear.
    fn request(&mut self, steps: Vec<Step>, mut requests: Requests) {
        // A step needs particular ports and reservations, so its role gets whole offers.
        steps.iter().for_each(|step| requests.add(&role(step), None));
        if steps != self.requested || requests != self.stated {
            let revive = steps.iter().filter(|step| !self.requested.contains(step)).map(role).collect();
            let request = Request::Packages(Requests { revive, ..requests.clone() });
            self.term.report(Outcome::Request(request));
            (self.requested, self.stated) = (steps, requests);
        }
    }
}

fn role(step: &Step) -> Role {
    holder(&step.claim).role
}

/// Whether a task is ending or has ended on purpose. A kill for a failed health check counts as a crash.
pub(super) fn is_shutdown(state: State, reason: Reason) -> bool {
    state == State::Finished
        || matches!(
            reason,
            Reason::KilledByOperator
                | Reason::KillRequested
                | Reason::AgentDraining
                | Reason::FrameworkRemoved
        )
}

/// Whether the cause of a task's end is its machine, and not its program.
fn is_interruption(status: &Status) -> bool {
    status.is_reclaimed()
        || matches!(
            status.reason,
            Reason::HostRebooted
                | Reason::AgentDraining
                | Reason::AgentLost
                | Reason::AgentUnreachable
                | Reason::AgentGone
                | Reason::AgentExpired
        )
}

fn task_state(status: &Status) -> TaskState {
    match status.state {
        state if state.is_terminal() => TaskState::Ended {
            message: crate::tasks::cause(status),
            image_failed: status.reason == Reason::ImageFailed,
        },
        State::Running => TaskState::Running { ready: status.ready, image: status.image.map(|it| hex(&it)) },
        State::Killing => TaskState::Killing,
        State::Unreachable => TaskState::Unreachable,
        _ => TaskState::Starting,
    }
}

async fn run_hook(handle: Handle, Hook { id, argv, timeout_ms }: Hook) -> HookResult {
    let run = async {
        let task = TaskId::new(&id.task.to_string()).map_err(|error| error.to_string())?;
        let finished = timeout(Duration::from_millis(timeout_ms), handle.run_in(&task, argv)).await;
        let finished = finished.map_err(|_| format!("it did not end within {} s", timeout_ms / 1_000))?;
        let finished = finished.map_err(|error| error.to_string())?;
        let cause = match (finished.exit_code, finished.signal) {
            (Some(0), _) => {
                return Ok(
                    last_line(&finished.stdout).and_then(|it| Some(it.strip_prefix("warning: ")?.to_owned()))
                );
            }
            _ if !finished.message.is_empty() => finished.message,
            (Some(code), _) => format!("exited with code {code}"),
            (_, signal) => format!("terminated by signal {}", signal.unwrap_or(0)),
        };
        let last = last_line(if finished.stderr.is_empty() { &finished.stdout } else { &finished.stderr });
        Err(last.map_or_else(|| cause.clone(), |line| format!("{cause}{OUTPUT}{line}")))
    };
    let result = run.await;
    (id, result)
}

fn last_line(output: &[u8]) -> Option<String> {
    let output = String::from_utf8_lossy(output);
    let line = output.lines().rfind(|line| !line.trim().is_empty())?;
    Some(line.chars().filter(|c| !c.is_control()).take(OUTPUT_CHARS_MAX).collect())
}
