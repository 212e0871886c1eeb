//! The loop of the jobs: store what has happened, then act on what is stored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use proffer_client::{Acknowledgement, CallError, Offer, TaskView};
use proffer_cluster::{Cluster, Need, Requests};
use proffer_jobs::{Displacer, Guarantee, Jobs, Room, Task, TaskName, Tasks, Want};
use proffer_types::TaskState;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tracing::{debug, info, warn};

use super::launch::{self, Answer, FILTER};
use super::{Change, Message, Snapshot};
use crate::active::{Outcome, Term};
use crate::offers::{Cause, Refusal, Request, calls};
use crate::store::jobs::JobRecords;
use crate::{Error, now_ms};

/// The wall clock may be stepped, so it is read at least this often.
const TICK_MS: u64 = 1_000;
/// Messages that are processed before the next turn.
const BATCH_MAX: usize = 10_000;
/// Users' changes per turn, so that they do not delay launches.
const CHANGES_MAX: usize = 500;
/// How long a job gets no new run after the store has refused one.
const FULL_MS: u64 = 10_000;
/// After a takeover, all roles state their queues before one of them may take the room that was held for another.
const TAKEOVER_MS: u64 = 1_000;
const CALLS_AT_ONCE: usize = 256;

pub(super) struct Engine {
    term: Term,
    records: JobRecords,
    /// What the store has.
    jobs: Jobs,
    tasks: Tasks,
    cluster: watch::Receiver<Cluster>,
    is_synced: bool,
    /// The ends whose results are not stored yet.
    unacknowledged: Vec<(TaskName, Acknowledgement)>,
    offers: Vec<Offer>,
    changes: Vec<(Arc<str>, Change)>,
    /// When the store last refused a change of these jobs.
    refused: BTreeMap<Arc<str>, u64>,
    requested: Requests,
    needs: Vec<Need>,
    /// Without what jobs consume. Current only while there are needs.
    guarantees: Vec<Guarantee>,
    displacer: Displacer,
    launches_from_ms: u64,
    is_upgraded: bool,
    snapshots: watch::Sender<Arc<Snapshot>>,
}

impl Engine {
    pub(super) async fn load(
        term: Term,
        cluster: watch::Receiver<Cluster>,
        views: &[TaskView],
    ) -> anyhow::Result<(Self, watch::Receiver<Arc<Snapshot>>)> {
        let (records, jobs) = JobRecords::load(&term.store, now_ms()).await?;
        let (snapshots, receiver) =
            watch::channel(Arc::new(Snapshot { jobs: jobs.clone(), tasks: Tasks::default() }));
        let (tasks, unacknowledged, offers, changes, refused, requested) = Default::default();
        let roles =
            BTreeSet::from_iter(jobs.all().filter(|it| !it.active.is_empty()).map(|it| it.role())).len();
        let mut engine = Self {
            launches_from_ms: if roles > 1 { now_ms() + TAKEOVER_MS } else { 0 },
            term,
            records,
            jobs,
            tasks,
            cluster,
            is_synced: true,
            unacknowledged,
            offers,
            changes,
            refused,
            requested,
            is_upgraded: false,
            needs: Vec::new(),
            guarantees: Vec::new(),
            displacer: Displacer::default(),
            snapshots,
        };
        for (view, name) in views.iter().filter_map(|it| Some((it, TaskName::parse(it.task.as_str())?))) {
            engine.on_task(name, view);
        }
        engine.publish();
        Ok((engine, receiver))
    }

    pub(super) async fn run(mut self, mut inbox: mpsc::UnboundedReceiver<Message>) {
        let (mut messages, mut pause_ms) = (Vec::new(), 0);
        while timeout(Duration::from_millis(pause_ms), inbox.recv_many(&mut messages, BATCH_MAX)).await
            != Ok(0)
        {
            messages.drain(..).for_each(|message| self.on_message(message));
            match Box::pin(self.turn()).await {
                Ok(pause) => pause_ms = pause,
                Err(error) => return self.term.report(Outcome::JobsFailed(error)),
            }
        }
    }

    fn on_message(&mut self, message: Message) {
        match message {
            Message::Task(name, view, deferred) => {
                self.unacknowledged.extend(deferred.map(|deferred| (name.clone(), deferred)));
                self.on_task(name, &view);
            }
            Message::Gone(name) => {
                self.tasks.end(
                    &name,
                    TaskState::Failed,
                    "the cluster no longer has this task".into(),
                    now_ms(),
                );
            }
            Message::Synced(is_synced) => {
                self.is_synced = is_synced;
                self.offers.clear();
            }
            Message::Offers(offers, is_upgraded) => {
                self.offers.extend(offers);
                self.is_upgraded = is_upgraded;
            }
            Message::Needs(needs) => self.needs = needs,
            Message::Guarantees(all) => {
                self.guarantees = all.iter().map(|it| it.without_jobs(&self.jobs, &self.tasks)).collect();
            }
            Message::Change(id, change) => self.changes.push((id, change)),
        }
    }

    fn on_task(&mut self, name: TaskName, view: &TaskView) {
        let known = self.tasks.by_name.get(&name).map(|task| task.host.clone());
        let host = known.unwrap_or_else(|| self.cluster.borrow().host(view.agent).to_owned());
        let task =
            Task { launch: view.launch.0, status: view.status.clone(), ..Task::staged(view.agent, host) };
        self.tasks.update(name, task);
    }

    /// Returns the time until the next turn.
    async fn turn(&mut self) -> anyhow::Result<u64> {
        // A deadline must not be judged by statuses from before an outage.
        if !self.is_synced {
            return Ok(TICK_MS);
        }
        anyhow::ensure!(!self.records.is_outdated(), "the masters were restored from a backup");
        self.tasks.give_up(&self.jobs, now_ms());
        let has_edits = self.commit().await?;
        self.kill().await;
        let cluster = self.cluster.borrow().clone();
        let mut wants = proffer_jobs::wants(&self.jobs, &self.tasks, &cluster, now_ms());
        let has_answered = !self.offers.is_empty();
        if has_answered {
            self.answer(if now_ms() < self.launches_from_ms { &[] } else { &wants }, &cluster).await?;
            wants = proffer_jobs::wants(&self.jobs, &self.tasks, &cluster, now_ms());
        }
        self.request(&wants, &cluster, has_answered);
        self.publish();
        let now = now_ms();
        let due = self.jobs.next_ms(now).map_or(TICK_MS, |due| due.saturating_sub(now).min(TICK_MS));
        Ok(if has_edits { 0 } else { due.max(if self.refused.is_empty() { 1 } else { 100 }) })
    }

    /// Stores results, due runs and users' changes. Returns whether there were any of the last.
    async fn commit(&mut self) -> anyhow::Result<bool> {
        let (now, mut draft) = (now_ms(), self.jobs.clone());
        self.refused.retain(|_, at| now.abs_diff(*at) < FULL_MS);
        let used = self.term.store.used();
        let room = |it: &proffer_jobs::Entry| match self.refused.contains_key(it.id()) {
            true => Room::Full,
            false if used.is_large(it.team()) => Room::Tight,
            false => Room::Ample,
        };
        let mut changed = BTreeSet::from_iter(draft.advance(&self.tasks, now, room));
        changed.extend(self.displacer.advance(
            &mut draft,
            &self.needs,
            &self.guarantees,
            &self.tasks,
            &self.cluster.borrow().clone(),
            now,
        ));
        let mut replies = Vec::new();
        for (id, change) in self.changes.drain(..self.changes.len().min(CHANGES_MAX)) {
            let (new, reply) = change(&draft, now);
            if let Some(new) = new {
                draft.set(&id, new.map(Arc::new));
                changed.insert(Arc::clone(&id));
            }
            replies.push((id, reply));
        }
        let before = self.jobs.clone();
        let refused = self.records.commit(&mut self.jobs, &draft, changed.clone()).await?;
        for (id, error) in &refused {
            if self.refused.insert(Arc::clone(id), now).is_none() {
                warn!(job = %id, %error, "cannot store a change of a job");
            }
        }
        changed.iter().for_each(|id| log_ends(&before, &self.jobs, id));
        self.tasks.settle(&self.jobs);
        self.publish();
        let has_edits = !replies.is_empty();
        for (id, reply) in replies {
            reply(refused.get(&id).map_or(Ok(()), |error| Err(Error::Storage(error.to_string()))));
        }
        let settled = self.unacknowledged.extract_if(.., |(name, _)| !self.tasks.by_name.contains_key(name));
        for (_, acknowledgement) in Vec::from_iter(settled) {
            acknowledgement.send().await;
        }
        Ok(has_edits)
    }

    async fn kill(&mut self) {
        let handle = &self.term.handle;
        let calls = stream::iter(proffer_jobs::kills(&self.jobs, &self.tasks)).map(|name| async move {
            // The next turn repeats a kill that has failed.
            calls::kill(handle, &name).await.ok()?.then_some(name)
        });
        let killed: Vec<_> = calls.buffer_unordered(CALLS_AT_ONCE).collect().await;
        killed.iter().flatten().for_each(|name| self.tasks.killed(name));
    }

    /// Uses or declines every offer.
    async fn answer(&mut self, wants: &[Want], cluster: &Cluster) -> Result<(), CallError> {
        let offers = std::mem::take(&mut self.offers);
        let tag = |offer: &Offer| self.term.handle.offer_tag(offer.id);
        let Answer { accepts, invalid, unused } =
            launch::answer(wants, &offers, cluster, tag, self.is_upgraded);
        let sent = Vec::from_iter(accepts.into_iter().map(|accept| accept.send(&self.term.handle)));
        let (answers, ()) = tokio::join!(join_all(sent), calls::decline(&self.term.handle, unused, FILTER));
        for results in answers.into_iter().chain([Ok(invalid)]) {
            for ((name, task), refusal) in results? {
                let transient =
                    [Cause::InvalidOffer, Cause::AgentUnavailable, Cause::LimitReached, Cause::VolumeChanged];
                if refusal.as_ref().is_some_and(|it| transient.contains(&it.cause)) {
                    continue;
                }
                self.tasks.update(name.clone(), task);
                if let Some(Refusal { message, .. }) = refusal {
                    let message = format!("the launch was refused: {message}");
                    self.tasks.end(&name, TaskState::Error, message, now_ms());
                }
            }
        }
        Ok(())
    }

    /// After an Accept the demand is stated again even if it is the same, because the leader subtracts launches.
    fn request(&mut self, wants: &[Want], cluster: &Cluster, has_answered: bool) {
        let mut requests = proffer_jobs::requests(wants, cluster);
        self.displacer.claim(&mut requests);
        if has_answered || requests != self.requested {
            self.requested.clone_from(&requests);
            self.term.report(Outcome::Request(Request::Jobs { requests, has_launched: has_answered }));
        }
    }

    fn publish(&self) {
        self.snapshots
            .send_replace(Arc::new(Snapshot { jobs: self.jobs.clone(), tasks: self.tasks.clone() }));
    }
}

fn log_ends(before: &Jobs, after: &Jobs, id: &str) {
    let (Some(before), Some(after)) = (before.get(id), after.get(id)) else { return };
    let ended =
        before.active.iter().filter_map(|run| after.run(&run.id)).filter(|run| run.ended_ms.is_some());
    for run in ended {
        match &run.failure {
            Some(cause) => info!(job = id, run = %run.id, cause, "run failed"),
            None => debug!(job = id, run = %run.id, "run succeeded"),
        }
    }
}
