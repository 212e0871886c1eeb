//! Scheduled backups of the cluster's state, of volumes and of pushed images, and restores from them.
//!
//! A pure [plan](plan::next) chooses [jobs], which agents run with restic. A job that is interrupted simply runs again: it
//! counts only once its record is in the repository, and the [catalog] is a copy of those records.

mod catalog;
pub(crate) mod jobs;
mod order;
pub(crate) mod plan;
mod report;
pub(crate) mod restores;
pub(crate) mod state;
#[cfg(test)]
mod tests;
pub(crate) mod world;

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use proffer_records::backup::Mode;
use proffer_types::framework::SERVICES_RESTORED_KEY;
use serde::Serialize;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};
use tracing::warn;

use crate::active::Term;
use crate::store::side::{self, BACKUPS, pack, unpack};
use crate::store::{self, decode, encode};
use crate::{Services, now_ms};
use plan::{Check, Task, Work};
use state::State;
use world::World;

const SITE: &str = "site";
const ITEMS: &str = "item/";
const RESTORES: &str = "restore/";
/// The pause between two plans while nothing changes.
const PERIOD: Duration = Duration::from_secs(2);

/// Reads and changes backups during one term.
#[derive(Debug)]
pub(crate) struct Backups {
    term: Term,
    /// Held during a change, so that changes take turns.
    writer: tokio::sync::Mutex<()>,
    shared: Mutex<Shared>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct Shared {
    /// What the store has.
    state: Arc<State>,
    world: Arc<World>,
    check: Check,
    running: Vec<Arc<Running>>,
    /// A write has had an unknown outcome, which ends the term.
    lost: Option<String>,
}

#[derive(Debug)]
pub(crate) struct Running {
    task: Task,
    started: Instant,
    /// See [`Task::covers`].
    covers: OnceLock<Vec<String>>,
    /// The bytes that are done, and all.
    progress: Mutex<(u64, u64)>,
    cancelled: Notify,
}

impl Running {
    fn new(task: Task) -> Self {
        let (covers, progress, cancelled) = Default::default();
        Self { task, started: Instant::now(), covers, progress, cancelled }
    }

    fn task_now(&self) -> Task {
        let covers = self.covers.get().cloned().unwrap_or_default();
        Task { is_long: self.started.elapsed() > plan::LONG_JOB, covers, ..self.task.clone() }
    }
}

fn differences<K: Ord + Clone + ToString, V: PartialEq + Clone + Serialize>(
    prefix: &str,
    (old, new): (&OrdMap<K, V>, &OrdMap<K, V>),
) -> Vec<(String, Vec<u8>)> {
    let record = |difference: DiffItem<'_, '_, K, V>| match difference {
        DiffItem::Add(key, value) | DiffItem::Update { new: (key, value), .. } => {
            (prefix.to_owned() + &key.to_string(), pack(&encode(value)))
        }
        DiffItem::Remove(key, _) => (prefix.to_owned() + &key.to_string(), Vec::new()),
    };
    old.diff(new).map(record).collect()
}

impl Backups {
    pub(crate) async fn load(term: Term) -> Result<Self, store::Error> {
        let mut state = State::default();
        for (key, value) in side::load(&term.store, BACKUPS).await? {
            let value = unpack(&key, &value)?;
            if let Some(name) = key.strip_prefix(ITEMS) {
                state.items.insert(name.into(), decode(&key, &value)?);
            } else if let Some(id) = key.strip_prefix(RESTORES).and_then(|id| id.parse().ok()) {
                state.restores.insert(id, decode(&key, &value)?);
            } else if key == SITE {
                state.site = decode(&key, &value)?;
            }
        }
        let shared = Mutex::new(Shared { state: Arc::new(state), ..Shared::default() });
        let backups = Self { term, writer: Default::default(), shared, changed: Notify::new() };
        if !backups.term.store.get_plain(SERVICES_RESTORED_KEY).await?.is_empty() {
            backups.edit(State::begin_drill).await?;
            backups.term.store.put_plain(vec![(SERVICES_RESTORED_KEY.into(), None)]).await?;
        }
        Ok(backups)
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// It includes every change that has returned.
    pub(crate) fn state(&self) -> Arc<State> {
        Arc::clone(&self.shared().state)
    }

    /// Whether this site was restored, and may be only a test beside the original.
    pub(crate) fn is_drill(&self) -> bool {
        self.shared().state.site.mode == Mode::Drill
    }

    /// Whether a source's database runs, and the target has passed its last check.
    pub(crate) fn can_upload_log(&self, name: &str) -> bool {
        let Shared { world, check, .. } = &*self.shared();
        check.failure.is_none()
            && world.sources.get(name).is_some_and(|it| it.obstacle.is_none() && world.has_log(it))
    }

    /// Runs `change` after all earlier ones, and stores its result.
    pub(crate) async fn edit<T>(&self, change: impl FnOnce(&mut State) -> T) -> Result<T, store::Error> {
        let _turn = self.writer.lock().await;
        let old = self.state();
        let mut new = State::clone(&old);
        let result = change(&mut new);
        let mut records = differences(ITEMS, (&old.items, &new.items));
        records.extend(differences(RESTORES, (&old.restores, &new.restores)));
        records.extend((old.site != new.site).then(|| (SITE.to_owned(), pack(&encode(&new.site)))));
        if records.is_empty() {
            return Ok(result);
        }
        let stored = Box::pin(side::commit(&self.term.store, BACKUPS, records)).await;
        match &stored {
            Ok(()) => self.shared().state = Arc::new(new),
            Err(store::Error::Lost(why)) => self.shared().lost = Some(why.clone()),
            Err(_) => return stored.map(|()| result),
        }
        self.changed.notify_one();
        stored.map(|()| result)
    }

    /// Has the target checked before anything else is written.
    pub(crate) fn check_again(&self) {
        let mut shared = self.shared();
        (shared.check.next_ms, shared.check.passed) = (0, None);
        self.changed.notify_one();
    }

    /// The same, only if the last check has failed.
    pub(crate) fn retry_check(&self) {
        if self.shared().check.failure.is_some() {
            self.check_again();
        }
    }

    /// Cancels the jobs that must not continue.
    fn cancel(&self, state: &State, world: &World) {
        let is_obsolete = |work: &Work| match work {
            Work::Save(_) | Work::Log(_) | Work::Tidy { deletes: true, .. }
                if state.site.mode != Mode::Active =>
            {
                true
            }
            // It would keep a volume from being moved or deleted.
            Work::Save(name) => {
                world.sources.get(name).is_none_or(|it| it.obstacle.is_some())
                    || state.items.get(name).is_some_and(|it| it.is_excluded)
            }
            Work::Restore(id, _) => state.restores.get(id).is_none_or(|it| it.ended_ms.is_some()),
            _ => state.site.mode == Mode::Off,
        };
        self.shared()
            .running
            .iter()
            .filter(|it| is_obsolete(&it.task.work))
            .for_each(|it| it.cancelled.notify_one());
    }
}

/// What there is to back up in `cluster`.
pub(crate) async fn survey(
    services: &Services,
    cluster: &proffer_cluster::Cluster,
) -> Result<World, store::Error> {
    let images = services.pushed.read().await?;
    Ok(World::new(cluster, &services.packages.snapshot(), &images, now_ms()))
}

/// Plans, and returns the jobs to start.
async fn turn(services: &Services) -> Result<Vec<Arc<Running>>, store::Error> {
    let backups = &*services.backups;
    if backups.state().site.mode == Mode::Off {
        backups.cancel(&backups.state(), &World::default());
        return Ok(Vec::new());
    }
    let world = Arc::new(survey(services, services.view().actual.cluster()).await?);
    backups.edit(|state| state.observe(&world, backups.term.handle.generation(), now_ms())).await?;
    let state = backups.state();
    backups.cancel(&state, &world);
    let mut shared = backups.shared();
    let running = shared.running.iter().map(|it| it.task_now()).collect();
    let tasks = plan::next(&state, &world, &shared.check, running, now_ms());
    let started = Vec::from_iter(tasks.into_iter().map(Running::new).map(Arc::new));
    shared.running.extend(started.iter().cloned());
    shared.world = world;
    Ok(started)
}

/// Runs until the state store is lost.
pub(crate) async fn run(services: Services) -> store::Error {
    let (backups, (starts, mut started)) = (&*services.backups, tokio::sync::mpsc::unbounded_channel());
    let plan = async {
        loop {
            let began = Instant::now();
            match Box::pin(turn(&services)).await {
                Ok(tasks) => tasks.into_iter().for_each(|task| drop(starts.send(task))),
                Err(error) => warn!(%error, "cannot plan the backups"),
            }
            if let Some(why) = backups.shared().lost.take() {
                return store::Error::Lost(why);
            }
            // Waiting for the store counts too, so the pause has a limit.
            sleep_until(began + (began.elapsed() * 50).min(PERIOD)).await;
            drop(tokio::time::timeout(PERIOD, backups.changed.notified()).await);
        }
    };
    // Beside the planner, which would otherwise wait for the turn of a job that nobody polls.
    let work = async {
        let mut jobs = FuturesUnordered::new();
        loop {
            tokio::select! {
                Some(task) = started.recv() => jobs.push(Box::pin(jobs::perform(&services, task))),
                Some(done) = jobs.next() => {
                    backups.shared().running.retain(|it| !Arc::ptr_eq(it, &done));
                    backups.changed.notify_one();
                }
            }
        }
    };
    tokio::select! {
        error = plan => error,
        never = work => never,
    }
}
