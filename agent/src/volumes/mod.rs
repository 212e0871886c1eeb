//! Persistent volumes: the threads that work on their disks. The [core](crate::core) decides what they do.

mod disks;

use std::path::PathBuf;
use std::sync::{Arc, Weak, mpsc as jobs};
use std::thread;
use std::time::{Duration, Instant};

use proffer_disks::volumes::{Access, Inventory, Job, Step, Transfer};
use proffer_types::volume::{VolumeInfo, VolumeName};
use tokio::sync::{mpsc, oneshot};

use crate::make::News;

pub(crate) use disks::{offered, parse_disks};
pub use proffer_disks::volumes::{ExtraDisk, Store};

/// How often the disks are scanned, and failed steps retried. Packages rely on it to find a full disk.
pub(crate) const SCAN_PERIOD: Duration = Duration::from_secs(5);
/// The pause between two measurements is at least this long, and a multiple of the time that the last one took.
const MEASURE_PAUSE: Duration = Duration::from_secs(5);
const MEASURE_PAUSE_FACTOR: u32 = 20;
/// How often, and for how long, a transfer asks for a volume that is not ready yet.
const ASK_PAUSE: Duration = Duration::from_millis(50);
pub(crate) const ASK_LIMIT: Duration = Duration::from_secs(10);

/// What the driver passes on to the core.
#[derive(Debug)]
pub enum Event {
    /// A job is done.
    Done(Inventory),
    /// An operator wants a volume for a backup or a restore.
    Begin { name: VolumeName, uid: u64, transfer: Transfer, reply: oneshot::Sender<Result<Lease, Access>> },
    /// Files of an image or a client are to be added to a volume.
    Locate { name: VolumeName, reply: oneshot::Sender<Result<VolumeInfo, Access>> },
    /// A [`Lease`] was dropped.
    End(VolumeName),
}

/// The way to the store and its threads, which end with the last clone.
#[derive(Clone)]
pub(crate) struct Volumes {
    pub(crate) store: Arc<Store>,
    jobs: jobs::Sender<Job>,
    /// Needs no bound: one job is out at a time, and data connections are limited.
    events: mpsc::UnboundedSender<News>,
}

/// Keeps a volume for a backup or a restore.
#[derive(Debug)]
pub struct Lease {
    pub(crate) volume: VolumeInfo,
    events: mpsc::UnboundedSender<News>,
}

impl Drop for Lease {
    fn drop(&mut self) {
        let _ = self.events.send(News::Volumes(Event::End(self.volume.name.clone())));
    }
}

impl Volumes {
    pub(crate) fn start(store: Store, events: mpsc::UnboundedSender<News>) -> Self {
        let store = Arc::new(store);
        let (jobs, queued) = jobs::channel();
        let (worked, done, measured) = (store.clone(), events.clone(), Arc::downgrade(&store));
        let named = |name: &str| thread::Builder::new().name(name.into());
        named("volumes").spawn(move || work(&worked, &queued, &done)).expect("a thread at the start");
        named("volume-use").spawn(move || measure(&measured)).expect("a thread at the start");
        Self { store, jobs, events }
    }

    /// Has a job done. [`Event::Done`] follows.
    pub(crate) fn run(&self, job: Job) {
        let _ = self.jobs.send(job);
    }

    /// The lease for a transfer that the core has allowed.
    pub(crate) fn lease(&self, volume: VolumeInfo) -> Lease {
        Lease { volume, events: self.events.clone() }
    }

    /// Asks the core for a volume. The error says why it cannot be had.
    pub(crate) async fn begin(
        &self,
        name: &VolumeName,
        uid: u64,
        transfer: Transfer,
    ) -> Result<Lease, String> {
        self.ask(ASK_LIMIT, |reply| Event::Begin { name: name.clone(), uid, transfer, reply }).await
    }

    /// The directory of a volume, once launches could use it.
    pub(crate) async fn locate(&self, name: &VolumeName, patience: Duration) -> Result<PathBuf, String> {
        let volume = self.ask(patience, |reply| Event::Locate { name: name.clone(), reply }).await?;
        self.store.data_dir(&volume).ok_or_else(|| format!("the disk of volume {name} is unavailable"))
    }

    async fn ask<T>(
        &self,
        patience: Duration,
        event: impl Fn(oneshot::Sender<Result<T, Access>>) -> Event,
    ) -> Result<T, String> {
        let began = Instant::now();
        loop {
            let (reply, answer) = oneshot::channel();
            let _ = self.events.send(News::Volumes(event(reply)));
            match answer.await {
                Ok(Ok(granted)) => return Ok(granted),
                Ok(Err(Access::Wait(_))) if began.elapsed() < patience => tokio::time::sleep(ASK_PAUSE).await,
                Ok(Err(Access::Wait(why) | Access::Refused(why))) => return Err(why),
                Ok(Err(Access::Ready)) | Err(_) => return Err("the agent is stopping".into()),
            }
        }
    }
}

fn work(store: &Store, jobs: &jobs::Receiver<Job>, done: &mpsc::UnboundedSender<News>) {
    for error in store.tidy() {
        tracing::warn!(%error, "cannot delete what an interrupted change of a volume has left");
    }
    for job in jobs {
        let inventory = store.run(&job);
        for step in &job.steps {
            let action = match step {
                Step::Create(_) => "create",
                Step::Grow(_) => "grow",
                Step::Destroy(_) => "destroy",
            };
            let VolumeInfo { name, uid, bytes, .. } = step.volume();
            match inventory.failed.iter().find(|(failed, _)| failed == step) {
                Some((_, error)) => tracing::warn!(volume = %name, uid, error, "cannot {action} a volume"),
                None => tracing::info!(volume = %name, uid, bytes, action, "changed a volume"),
            }
        }
        let _ = done.send(News::Volumes(Event::Done(inventory)));
    }
}

/// On a thread of its own, so that no launch waits while millions of files are counted.
fn measure(store: &Weak<Store>) {
    loop {
        let begun = Instant::now();
        let Some(()) = store.upgrade().map(|store| store.measure()) else { return };
        thread::sleep(MEASURE_PAUSE.max(begun.elapsed() * MEASURE_PAUSE_FACTOR));
    }
}
