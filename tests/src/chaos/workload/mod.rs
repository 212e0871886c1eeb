//! The clients and tasks that run during the faults, and the recording of what they observe.

mod batch;
mod job;
mod probes;
mod services;
mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use proffer_client::Handle;
use proffer_simulate::Rng;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use super::Result;
use super::history::{Call, History, Operation, Outcome, event};
use super::testbed::{Testbed, retry};

const WRITERS: usize = 3;
/// Where tasks mount [`Testbed::shared`], in their sandbox.
const SHARED: &str = "shared";
/// Where tasks mount their exclusive volume.
const DATA: &str = "data";
const JOURNAL: &str = "journal";

/// A part of the workload whose successes are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    StateWrites,
    Reads,
    BatchTasks,
    VolumeTasks,
    DatabaseWrites,
}

#[derive(Default)]
struct Recorded {
    history: History,
    progress: BTreeMap<Part, u64>,
    /// Faults and other events, with their times.
    notes: Vec<(u64, String)>,
    violations: Vec<String>,
    /// The newest launches, with the number of reads of each.
    recent: Vec<(String, u32)>,
    /// Acknowledged launches, and launches whose terminal status has arrived.
    acknowledged: BTreeSet<String>,
    terminal: BTreeSet<String>,
}

/// What the clients share.
struct Shared {
    start: Instant,
    recorded: Mutex<Recorded>,
    dir: PathBuf,
    is_mixed: bool,
    journal: File,
    /// The batch framework's current session.
    session: watch::Sender<Option<Handle>>,
    failover: Notify,
    /// Set at the end of the run: no more launches and deployments.
    stopping: AtomicBool,
    /// The number of state writes so far, which also makes their values unique.
    writes: AtomicU64,
    /// The master that last served a read.
    leader: AtomicUsize,
}

impl Shared {
    fn now_us(&self) -> u64 {
        self.start.elapsed().as_micros() as u64
    }

    fn lock(&self) -> MutexGuard<'_, Recorded> {
        self.recorded.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn advance(&self, part: Part) {
        *self.lock().progress.entry(part).or_default() += 1;
    }

    /// Records a change before it is sent, with an unknown outcome. Returns its index for [`Shared::complete`].
    fn begin(&self, object: &str, operation: Operation) -> usize {
        let call = Call { object: object.into(), operation, start_us: self.now_us(), end_us: None };
        let calls = &mut self.lock().history.calls;
        calls.push(call);
        calls.len() - 1
    }

    fn complete(&self, index: usize, operation: Operation) {
        let end_us = Some(self.now_us());
        let mut recorded = self.lock();
        let call = &mut recorded.history.calls[index];
        (call.operation, call.end_us) = (operation, end_us);
        if let Operation::Launch(Outcome::Done(_)) = operation {
            let task = call.object.clone();
            recorded.acknowledged.insert(task);
        }
    }

    /// Records a read that has just returned.
    fn read(&self, object: &str, operation: Operation, start_us: u64) {
        let call = Call { object: object.into(), operation, start_us, end_us: Some(self.now_us()) };
        self.lock().history.calls.push(call);
    }

    fn report_terminal(&self, task: &str) {
        self.lock().terminal.insert(task.into());
        // One write, so that the line is not mixed with those of tasks.
        let written = (&self.journal).write_all(format!("{} {task}\n", event::REPORTED).as_bytes());
        written.unwrap_or_else(|error| self.lock().violations.push(format!("write the journal: {error}")));
    }

    async fn handle(&self) -> Handle {
        let mut session = self.session.subscribe();
        let handle = session.wait_for(Option::is_some).await.expect("the sender is a field of self");
        handle.clone().expect("it was waited for")
    }
}

/// The start of every task's script. With `exclusive`, all its processes hold a lock on the volume.
fn script_prefix(exclusive: bool) -> String {
    let (start, locked, contended) = (event::START, event::LOCKED, event::CONTENDED);
    let prefix = format!("log() {{ echo \"$1 $PROFFER_TASK_ID\" >> {SHARED}/{JOURNAL}; }}; log {start};");
    if !exclusive {
        return prefix;
    }
    // Locking the directory needs no free space. Exit code 75 tells contention from a `flock` that was killed.
    format!(
        "{prefix} exec 9< {DATA}; flock -n -E 75 9; case $? in 0) log {locked};; 75) log {contended};; esac;"
    )
}

/// The running workload. Dropping it stops the clients.
pub(super) struct Workload {
    shared: Arc<Shared>,
    clients: JoinSet<()>,
    /// The index of the agent that has the database's volume.
    pub(super) database_agent: usize,
}

impl Workload {
    /// Creates the journal, and starts nothing.
    pub(super) fn new(testbed: &Testbed) -> Result<Self> {
        let journal = OpenOptions::new().create(true).append(true).open(testbed.shared.join(JOURNAL))?;
        journal.set_permissions(fs::Permissions::from_mode(0o666))?;
        use Part::*;
        let progress =
            [StateWrites, Reads, BatchTasks, VolumeTasks, DatabaseWrites].map(|part| (part, 0)).into();
        let shared = Arc::new(Shared {
            start: Instant::now(),
            recorded: Mutex::new(Recorded { progress, ..Recorded::default() }),
            dir: testbed.shared.clone(),
            is_mixed: testbed.is_mixed,
            journal,
            session: watch::Sender::new(None),
            failover: Notify::new(),
            stopping: AtomicBool::new(false),
            writes: AtomicU64::new(0),
            leader: AtomicUsize::new(0),
        });
        Ok(Self { shared, clients: JoinSet::new(), database_agent: 0 })
    }

    /// Deploys the services, and starts the clients.
    pub(super) async fn start(&mut self, testbed: &Testbed, seed: u64) -> Result<()> {
        let (shared, mut rng) = (&self.shared, Rng(!seed));
        self.database_agent = services::deploy(testbed).await?;
        if !testbed.is_mixed {
            job::define(testbed).await?;
        }
        // Both exclusive volumes are on one agent, which the schedule prefers.
        let agent = testbed.agent_ids[self.database_agent];
        batch::create_volume(&testbed.admin, agent).await?;
        let (masters, credentials) = (testbed.cluster.addresses(), &testbed.framework);
        self.clients.spawn(batch::run(
            shared.clone(),
            masters.clone(),
            credentials.clone(),
            agent,
            Rng(rng.draw()),
        ));
        for _ in 0..WRITERS {
            self.clients.spawn(store::write(shared.clone(), Rng(rng.draw())));
        }
        self.clients.spawn(store::grow_log(shared.clone()));
        for (index, address) in masters.into_iter().enumerate() {
            self.clients.spawn(probes::run(
                shared.clone(),
                index,
                address,
                credentials.clone(),
                Rng(rng.draw()),
            ));
        }
        self.clients.spawn(services::insert_rows(shared.clone()));
        self.clients.spawn(services::redeploy(shared.clone(), testbed.admin.clone(), Rng(rng.draw())));
        Ok(())
    }

    /// Stops launching, and deploys the services' last version. Fails until that is done, and then returns how many tasks
    /// must be running. Each call checks the version again, because an earlier request may have been in flight.
    pub(super) async fn wind_down(&self, testbed: &Testbed) -> Result<usize> {
        self.shared.stopping.store(true, Relaxed);
        if !testbed.is_mixed {
            job::finish(testbed, self.shared.start.elapsed()).await?;
        }
        services::deploy_last(testbed).await
    }

    /// Waits until the framework has a terminal status of every launch that was acknowledged or has started.
    pub(super) async fn await_terminal_statuses(&self) -> Result<()> {
        retry("deliver all terminal statuses", async || {
            let journal = fs::read_to_string(self.shared.dir.join(JOURNAL))?;
            let started =
                journal.lines().filter_map(|line| line.split(' ').nth(1)).filter(|it| batch::owns(it));
            let recorded = self.shared.lock();
            let mut launched = recorded.acknowledged.iter().map(String::as_str).chain(started);
            let open = launched.find(|task| !recorded.terminal.contains(*task));
            open.map_or(Ok(()), |task| Err(format!("{task} has none").into()))
        })
        .await
    }

    /// Reads all keys and rows, so that the checker notices a write that was lost long after its acknowledgement.
    pub(super) async fn read_back(&mut self) -> Result<()> {
        retry("read all keys", async || store::read_all(&self.shared).await).await?;
        self.clients.shutdown().await;
        let rows = retry("read the database", async || services::rows(&self.shared).await).await?;
        self.record(|history| history.rows_stored = Some(rows));
        Ok(())
    }

    /// Stops the clients. Returns the history, the timed notes, and the violations that were noticed during the run.
    pub(super) async fn finish(mut self) -> Result<(History, Vec<(u64, String)>, Vec<String>)> {
        self.clients.shutdown().await;
        let Recorded { mut history, notes, violations, .. } = std::mem::take(&mut *self.shared.lock());
        history.journal = fs::read_to_string(self.shared.dir.join(JOURNAL))?;
        Ok((history, notes, violations))
    }

    pub(super) fn progress(&self) -> BTreeMap<Part, u64> {
        self.shared.lock().progress.clone()
    }

    /// The index of the master that was last seen to lead.
    pub(super) fn leader(&self) -> usize {
        self.shared.leader.load(Relaxed)
    }

    /// Replaces the batch framework's instance.
    pub(super) fn fail_over(&self) {
        self.shared.failover.notify_one();
    }

    pub(super) fn record<T>(&self, change: impl FnOnce(&mut History) -> T) -> T {
        change(&mut self.shared.lock().history)
    }

    /// Adds a line to the history file. It has the wall time, to find the place in the daemons' logs.
    pub(super) fn note(&self, text: &str) {
        let wall = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        let (seconds, ms) = (wall.as_secs(), wall.subsec_millis());
        let (hour, minute, second) = (seconds / 3_600 % 24, seconds / 60 % 60, seconds % 60);
        let line = format!("{hour:02}:{minute:02}:{second:02}.{ms:03}Z {text}");
        self.shared.lock().notes.push((self.shared.now_us(), line));
    }

    pub(super) fn violation(&self, text: String) {
        self.note(&text);
        self.shared.lock().violations.push(text);
    }
}
