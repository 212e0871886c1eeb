//! From what a task wants to files in its directory.

use std::fs::File;
use std::io::{self, PipeReader};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{join, try_join_all};
use tokio::sync::{Semaphore, oneshot};

use super::address::{Address, concealed};
use super::disk::{Disk, free_bytes};
use super::message::{Failure, Fetch, Keep, Loopback, Place, Report, Work};
use super::owner::Filling;
use super::{DownloadError, Downloads, FILE_BYTES_MAX, Inner, LARGE_BYTES, Wanted};
use crate::{Digest, Error, Phase, Progress};

/// Files of one task that are downloaded side by side.
const FILES_MAX: usize = 4;
/// How often progress is told.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// Processes in a row that end before they have brought a new byte.
const ATTEMPTS: u32 = 3;

/// A file that is there as a whole.
pub(super) type Kept = Arc<File>;

/// How far a file is.
#[derive(Debug, Default)]
pub(super) struct Transferred {
    bytes: AtomicU64,
    /// As the server has announced it.
    total: AtomicU64,
}

/// The progress of a download, which others may have begun.
type Slot = Mutex<Arc<Transferred>>;

/// A wanted file, understood.
struct Item {
    address: Address,
    digest: Option<Digest>,
    place: Place,
}

/// What a file has.
#[derive(Clone, Copy)]
struct Content {
    bytes: u64,
    digest: Digest,
}

impl Downloads {
    /// Gets files and puts them into `into`, an empty directory that nobody else reaches yet, in the order in which they are
    /// wanted: a later one replaces an earlier one of the same name. Everything, the directory included, then belongs to
    /// `owner`, a user and a group. `progress` is told how far it is, several times a second; its total grows as servers say how
    /// long files are. Downloading and unpacking stop when the files take more than `limit` (bytes).
    ///
    /// Files with a digest are verified and cached. Calls for the same file share its download, and whoever knows a digest gets the
    /// file from the cache. If the future is dropped, and nobody else waits, the download stops; the next one goes on where it was.
    ///
    /// # Errors
    /// If one of the files cannot be had or placed. The directory is then empty again, also a moment after the future was dropped.
    /// Only the end of this process leaves something in it.
    pub async fn get(
        &self,
        wanted: &[Wanted],
        into: &Path,
        owner: (u32, u32),
        limit: Option<u64>,
        mut progress: impl FnMut(Progress) + Send,
    ) -> Result<(), DownloadError> {
        let items: Vec<Item> =
            wanted.iter().map(|wanted| self.inner.item(wanted, limit)).collect::<Result<_, _>>()?;
        let all: Vec<Slot> = items.iter().map(|_| Slot::default()).collect();
        let (turns, taken) = (Semaphore::new(FILES_MAX), AtomicU64::new(0));
        let kept = try_join_all(items.iter().zip(&all).map(|(item, slot)| {
            let (turns, taken) = (&turns, &taken);
            async move {
                let _turn = turns.acquire().await.expect("never closed");
                let file = self.inner.file(item, slot).await?;
                let bytes = file.metadata().map_or(0, |metadata| metadata.len());
                let taken = taken.fetch_add(bytes, Ordering::Relaxed) + bytes;
                match limit.filter(|limit| taken > *limit) {
                    Some(limit) => Err(DownloadError::Limit { url: item.address.shown.clone(), limit }),
                    None => Ok(file),
                }
            }
        }));
        let sum = |count: fn(&Transferred) -> &AtomicU64| -> u64 {
            let number = |slot: &Slot| count(&slot.lock().expect("no panic inside")).load(Ordering::Relaxed);
            all.iter().map(number).sum()
        };
        let downloading = || Progress {
            phase: Phase::Downloading,
            bytes: sum(|transferred| &transferred.bytes),
            total_bytes: sum(|transferred| &transferred.total),
        };
        let kept = with_progress(kept, || progress(downloading())).await?;

        let total_bytes = taken.load(Ordering::Relaxed);
        let _turn = match total_bytes {
            LARGE_BYTES.. => Some(self.inner.placings.acquire().await.expect("never closed")),
            _ => None,
        };
        let placed = Arc::new(AtomicU64::new(0));
        let placing = self.inner.place(items, kept, into, owner, &placed);
        let unpacking = || Progress {
            phase: Phase::Unpacking,
            bytes: placed.load(Ordering::Relaxed).min(total_bytes),
            total_bytes,
        };
        with_progress(placing, || progress(unpacking())).await
    }
}

/// Waits for something, and calls `tell` now and then.
async fn with_progress<T>(work: impl Future<Output = T>, mut tell: impl FnMut()) -> T {
    tokio::pin!(work);
    let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
    loop {
        tokio::select! {
            done = &mut work => return done,
            _ = ticks.tick() => tell(),
        }
    }
}

/// Runs something that blocks on a thread of its own. It is told by the pipe's end when nobody waits for it any more.
async fn run<T: Send + 'static>(work: impl FnOnce(&PipeReader) -> T + Send + 'static) -> Result<T, Error> {
    let (wanted, _until_dropped) = io::pipe().map_err(|source| Error::system("open a pipe", source))?;
    crate::worker::run("download", move || Ok(work(&wanted))).await
}

impl Inner {
    fn item(&self, wanted: &Wanted, limit: Option<u64>) -> Result<Item, DownloadError> {
        let refuse = |why: &str| DownloadError::Url { url: concealed(&wanted.url), why: why.to_owned() };
        let address = Address::new(&wanted.url, &self.options.mirrors).map_err(refuse)?;
        let named = wanted.unpack || !(wanted.path.is_empty() || wanted.path.ends_with('/'));
        let path = match (&address.name, named) {
            (_, true) => wanted.path.clone(),
            (Some(name), false) => format!("{}{name}", wanted.path),
            (None, false) => {
                let why = "it does not end with a file name; specify a path for the file";
                return Err(DownloadError::Url { url: address.shown, why: why.to_owned() });
            }
        };
        let Wanted { unpack, executable, .. } = *wanted;
        let bytes_max = limit.unwrap_or(u64::MAX);
        let place =
            Place { path, unpack, executable, reserve: self.disk.reserve, bytes_before: 0, bytes_max };
        Ok(Item { address, digest: wanted.sha256.map(Digest::from), place })
    }

    /// Gets one file as a whole.
    async fn file(self: &Arc<Self>, item: &Item, slot: &Slot) -> Result<Kept, DownloadError> {
        let bytes_max = item.place.bytes_max.min(FILE_BYTES_MAX);
        let Some(digest) = item.digest else {
            let (url, transferred) =
                (&item.address.shown, Arc::clone(&slot.lock().expect("no panic inside")));
            tracing::warn!(url, "downloading a file without a SHA-256: its content is not verified");
            return self.unverified(&item.address, bytes_max, &transferred).await;
        };
        // Who has another password, or more room, may get what this one does not.
        let source = format!("{} {:?} {bytes_max}", item.address.url, item.address.password);
        loop {
            let (inner, address) = (Arc::clone(self), item.address.clone());
            let flight = self.flights.join(digest, &source, |transferred| async move {
                match inner.on_disk(move |disk| disk.file(digest)).await? {
                    Some(file) => Ok(Arc::new(file)),
                    None => inner.verified(&address, digest, bytes_max, &transferred).await,
                }
            });
            *slot.lock().expect("no panic inside") = Arc::clone(&flight.progress);
            match flight.outcome().await {
                // Another server could not give it. Perhaps this one can.
                Err(_) if !flight.is_from(&source) => {}
                outcome => return outcome,
            }
        }
    }

    /// Downloads a file into the cache, or what is missing of it.
    async fn verified(
        &self,
        address: &Address,
        digest: Digest,
        bytes_max: u64,
        transferred: &Arc<Transferred>,
    ) -> Result<Kept, DownloadError> {
        let _permit = self.downloads.acquire().await.expect("never closed");
        // That can wait for a process that is being killed.
        let part = Arc::new(self.on_disk(move |disk| disk.part(digest)).await?);
        let length = || part.metadata().map_or(0, |metadata| metadata.len());
        let mut from_before = length() > 0;
        let mut failures = 0;
        loop {
            let before = length();
            match self.receive(address, Some(digest), bytes_max, &part, transferred).await {
                Ok(found) if found.digest == digest => {
                    self.on_disk(move |disk| disk.adopt(digest)).await?;
                    return Ok(part);
                }
                // What was there could be damaged, or the beginning of another file.
                Ok(_) | Err(Failure::Range) if from_before => {
                    from_before = false;
                    let part = Arc::clone(&part);
                    let emptied = self.on_disk(move |disk| {
                        part.set_len(0).map_err(|source| Error::path("empty a part in", disk.path(), source))
                    });
                    emptied.await?;
                }
                Ok(Content { digest: found, .. }) => {
                    self.on_disk(move |disk| disk.remove_part(digest)).await?;
                    let url = address.shown.clone();
                    return Err(DownloadError::Mismatch { url, expected: digest, found });
                }
                Err(Failure::Died(why)) if length() > before || failures + 1 < ATTEMPTS => {
                    tracing::warn!(url = address.shown, why, "a download process exited; retrying");
                    failures = if length() > before { 0 } else { failures + 1 };
                }
                Err(failure) => {
                    if failure == Failure::Full {
                        // What is there helps nobody while there is no room for the rest.
                        self.on_disk(move |disk| disk.remove_part(digest)).await?;
                    }
                    return Err(self.error(failure, address, ""));
                }
            }
        }
    }

    /// Downloads a file that is used once. It has no name, and is gone when nobody has it open.
    async fn unverified(
        &self,
        address: &Address,
        bytes_max: u64,
        transferred: &Arc<Transferred>,
    ) -> Result<Kept, DownloadError> {
        let _permit = self.downloads.acquire().await.expect("never closed");
        let mut failures = 0;
        loop {
            let file = Arc::new(self.on_disk(Disk::scratch).await?);
            match self.receive(address, None, bytes_max, &file, transferred).await {
                Ok(_) => return Ok(file),
                // Without a digest, nobody knows whether the rest of another answer would belong to it.
                Err(Failure::Short { bytes: 1.., .. } | Failure::Died(_)) if failures + 1 < ATTEMPTS => {
                    failures += 1;
                    tokio::time::sleep(self.pause * failures).await;
                }
                Err(failure) => return Err(self.error(failure, address, "")),
            }
        }
    }

    /// Does something with the cache that can take a while.
    pub(super) async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Disk) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let disk = Arc::clone(&self.disk);
        crate::worker::run("cache", move || work(&disk)).await
    }

    /// Has one process append to a file what another one gets from the server.
    async fn receive(
        &self,
        address: &Address,
        expected: Option<Digest>,
        bytes_max: u64,
        file: &File,
        transferred: &Arc<Transferred>,
    ) -> Result<Content, Failure> {
        let (reader, writer) = io::pipe().map_err(|error| system(&error))?;
        let descriptors = vec![reader.into(), file.try_clone().map_err(|error| system(&error))?.into()];
        let (begin, begun) = oneshot::channel();
        let (program, progress, keep) =
            (self.program.clone(), Arc::clone(transferred), Keep { reserve: self.disk.reserve });
        let keeping = run(move |wanted| {
            let (mut begin, mut latest) = (Some(begin), None);
            program.run(Work::Keep(keep), descriptors, wanted, &mut |report| {
                match report {
                    Report::Bytes(bytes) => progress.bytes.store(likely(bytes), Ordering::Relaxed),
                    Report::Has { bytes, digest } => {
                        latest = Some(Content { bytes, digest });
                        begin.take().map(|begin| begin.send(Content { bytes, digest }));
                    }
                    _ => {}
                }
                Ok(())
            })?;
            latest.ok_or_else(|| Failure::Died("it did not report the file's digest".to_owned()))
        });
        let fetching = async {
            // The pipe ends when this does.
            let writer = writer;
            let Ok(there) = begun.await else { return Ok(()) };
            if Some(there.digest) == expected {
                return Ok(());
            }
            self.fetch(address, there.bytes, expected.is_some(), bytes_max, writer.into(), transferred).await
        };
        let (kept, fetched) = join(keeping, fetching).await;
        // If the file could not be written, the other one knows only of a broken pipe.
        let kept = kept.map_err(|error| system(&error))??;
        fetched.map(|()| kept)
    }

    async fn fetch(
        &self,
        address: &Address,
        from: u64,
        resumes: bool,
        bytes_max: u64,
        pipe: OwnedFd,
        transferred: &Arc<Transferred>,
    ) -> Result<(), Failure> {
        let work = Work::Fetch(Fetch {
            url: address.url.clone(),
            password: address.password.clone(),
            from,
            resumes,
            loopback: match (self.options.loopback, address.mirrored) {
                (true, _) => Loopback::Allowed,
                (false, true) => Loopback::Followed,
                (false, false) => Loopback::Refused,
            },
            metadata_addresses: crate::net::metadata_addresses().iter().map(ToString::to_string).collect(),
            proxies: self.proxies.clone(),
            bytes_max,
            silence: self.options.silence,
            pause: self.pause,
        });
        let (program, progress, disk) =
            (self.program.clone(), Arc::clone(transferred), Arc::clone(&self.disk));
        let fetching = run(move |wanted| {
            program.run(work, vec![pipe], wanted, &mut |report| {
                if let Report::Length(bytes) = report {
                    progress.total.store(likely(bytes), Ordering::Relaxed);
                    let free = free_bytes(disk.path()).map_err(|error| system(&error))?;
                    let missing = bytes.saturating_sub(progress.bytes.load(Ordering::Relaxed));
                    if free < disk.reserve.saturating_add(missing) {
                        return Err(Failure::Full);
                    }
                }
                Ok(())
            })
        });
        fetching.await.map_err(|error| system(&error))?
    }

    fn error(&self, failure: Failure, address: &Address, path: &str) -> DownloadError {
        error(failure, address, path, self.disk.path(), self.disk.reserve)
    }

    /// Fills a task's directory.
    async fn place(
        &self,
        items: Vec<Item>,
        kept: Vec<Kept>,
        into: &Path,
        owner: (u32, u32),
        placed: &Arc<AtomicU64>,
    ) -> Result<(), DownloadError> {
        let (program, reserve) = (self.program.clone(), self.disk.reserve);
        let (into, placed) = (into.to_owned(), Arc::clone(placed));
        let placing = run(move |wanted| {
            let filling = Filling::new(&into, program.user)?;
            let (mut before, mut takes) = (0, 0);
            for (Item { address, place, .. }, file) in items.into_iter().zip(kept) {
                let (path, place) = (place.path.clone(), Place { bytes_before: takes, ..place });
                let descriptors =
                    filling.lend().and_then(|directory| Ok(vec![open_again(&file)?, directory]));
                let done = descriptors.map_err(|error| system(&error));
                let done = done.and_then(|descriptors| {
                    program.run(Work::Place(place), descriptors, wanted, &mut |report| {
                        match report {
                            Report::Bytes(bytes) => placed.store(before + likely(bytes), Ordering::Relaxed),
                            Report::Takes(bytes) => takes = bytes,
                            _ => {}
                        }
                        Ok(())
                    })
                });
                done.map_err(|failure| error(failure, &address, &path, &into, reserve))?;
                before += file.metadata().map_or(0, |metadata| metadata.len());
            }
            filling.hand_over(owner)
        });
        placing.await?
    }
}

/// What a process says, which may be in a stranger's hands, is added up.
fn likely(bytes: u64) -> u64 {
    bytes.min(FILE_BYTES_MAX)
}

fn system(error: &dyn std::error::Error) -> Failure {
    let cause = error.source().map(|source| format!(": {source}")).unwrap_or_default();
    Failure::System(format!("{error}{cause}"))
}

/// Opens a file for reading from its beginning, also if it has no name any more.
fn open_again(file: &File) -> io::Result<OwnedFd> {
    File::open(format!("/proc/self/fd/{}", file.as_raw_fd())).map(OwnedFd::from)
}

/// What a failure means, with what is known here of a full disk.
fn error(failure: Failure, address: &Address, path: &str, disk: &Path, reserve: u64) -> DownloadError {
    DownloadError::of(failure, &address.shown, path).unwrap_or_else(|| DownloadError::Full {
        url: address.shown.clone(),
        path: disk.to_owned(),
        free: free_bytes(disk).unwrap_or_default(),
        reserve,
    })
}
