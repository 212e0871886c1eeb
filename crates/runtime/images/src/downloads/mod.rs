//! Files that tasks download by URL.
//!
//! The agent decides what is asked for, what is cached and who gets it, and touches no byte that a stranger has sent. That is
//! for processes without rights ([`process`]): one speaks to the server, one keeps what comes and computes its digest, and
//! when everything is there one puts it into the task's directory.
//!
//! | question | answer |
//! |---|---|
//! | Which server is asked for a URL? | `address`, then `mirror` |
//! | What may a download process do? | `process/rights` |
//! | What of an archive is unpacked, and how? | `process/tree` |
//! | What is where on the disk, and what does a crash leave? | `disk` |

mod address;
mod disk;
mod error;
mod get;
mod message;
mod owner;
mod process;
mod start;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

use crate::flights::Flights;
use crate::mirror::Mirror;
use crate::net::{PACE_SILENCES, Proxies};
use crate::{Digest, Error, Prune};
use disk::Disk;
use get::{Kept, Transferred};
use start::Program;

pub use disk::PrunedDownloads;
pub use error::DownloadError;
pub use process::download_process;

/// Of one file, unpacked or not. Language models have tens of gigabytes.
const FILE_BYTES_MAX: u64 = 256 << 30;
/// Of a download process, its program and the stacks of its threads included.
const MEMORY_BYTES_MAX: u64 = 4 << 30;
/// Downloads side by side, each with two processes of a few megabytes.
const DOWNLOADS_MAX: usize = 32;
/// Tasks with large files whose files are unpacked side by side. Others do not wait for them.
const PLACINGS_MAX: usize = 2;
/// From where on files are large: what takes longer than a moment.
const LARGE_BYTES: u64 = 64 << 20;
/// The user id of download processes. No account has it, no range of containers, and no system that keeps to the usual
/// ranges: systemd's list has 65520 to 65533 as unused.
const USER: u32 = 65_528;

/// How files are downloaded.
#[derive(Clone, Debug)]
pub struct DownloadOptions {
    /// As for images. A mirror may be on the node's own loopback.
    pub mirrors: Vec<Mirror>,
    /// Lets every URL lead to the node's own loopback: services there may believe everybody who can reach them.
    pub loopback: bool,
    /// How long a server may say nothing before a request has failed. A tenth of how long it may send next to nothing.
    pub silence: Duration,
    /// What downloads leave free on the disk.
    pub reserve_bytes: u64,
    /// The program whose `main` begins with [`download_process`]; this one if there is none.
    pub program: Option<PathBuf>,
}

impl Default for DownloadOptions {
    fn default() -> Self {
        Self {
            mirrors: Vec::new(),
            loopback: false,
            silence: Duration::from_secs(30),
            reserve_bytes: 1 << 30,
            program: None,
        }
    }
}

/// A file that a task wants. It cannot be printed, because its URL may have a password.
#[derive(Clone, PartialEq, Eq)]
pub struct Wanted {
    /// `https://…` or `http://…`, perhaps with a user and a password.
    pub url: String,
    /// What it must have; `None` takes whatever the server sends.
    pub sha256: Option<[u8; 32]>,
    /// Where it appears: relative, without `..`. If it is empty or ends with a slash, a file gets its name from the URL. An
    /// archive's files appear below it.
    pub path: String,
    /// It is an archive whose files are wanted.
    pub unpack: bool,
    /// It is a program.
    pub executable: bool,
}

/// What tests replace.
struct Setup {
    proxies: Proxies,
    program: Program,
    /// Before a failed request is repeated.
    pause: Duration,
    /// Tells boots of the machine apart.
    boot: String,
    /// How long to wait for another process to end.
    patience: Duration,
}

/// Downloads for tasks, kept by their digest on this machine's disk.
///
/// One process has a directory open at a time; clones are the same cache. Whatever ends, the next [`open`](Self::open) goes on
/// with what is there.
#[derive(Clone)]
pub struct Downloads {
    inner: Arc<Inner>,
}

struct Inner {
    disk: Arc<Disk>,
    options: DownloadOptions,
    proxies: Proxies,
    program: Program,
    pause: Duration,
    flights: Arc<Flights<Digest, Kept, Transferred, DownloadError>>,
    downloads: Semaphore,
    placings: Semaphore,
}

impl Downloads {
    /// Opens the cache in a directory, or creates it.
    ///
    /// # Errors
    /// If another process has it open, or if the directory or a mirror cannot be used.
    pub fn open(dir: &Path, options: DownloadOptions) -> Result<Self, Error> {
        let boot = Path::new("/proc/sys/kernel/random/boot_id");
        let boot = std::fs::read_to_string(boot).map_err(|source| Error::path("read", boot, source))?;
        // Where authorities are, if not where they usually are.
        let authorities = ["SSL_CERT_FILE", "SSL_CERT_DIR"].into_iter();
        let program = Program {
            path: options.program.clone().unwrap_or_else(|| "/proc/self/exe".into()),
            arguments: Vec::new(),
            environment: authorities
                .filter_map(|name| Some((name.into(), std::env::var_os(name)?)))
                .collect(),
            user: rustix::process::geteuid().is_root().then_some(USER),
            patience: options.silence * PACE_SILENCES,
        };
        let (pause, patience) = (Duration::from_millis(250), Duration::from_secs(5));
        Self::open_with(
            dir,
            options,
            Setup { proxies: Proxies::from_environment(), program, pause, boot, patience },
        )
    }

    fn open_with(dir: &Path, options: DownloadOptions, setup: Setup) -> Result<Self, Error> {
        options.mirrors.iter().try_for_each(Mirror::check)?;
        let dir = std::path::absolute(dir).map_err(|source| Error::path("find", dir, source))?;
        let disk = Disk::open(&dir, options.reserve_bytes, &setup.boot, setup.patience)?;
        let inner = Inner {
            disk: Arc::new(disk),
            options,
            proxies: setup.proxies,
            program: setup.program,
            pause: setup.pause,
            flights: Arc::default(),
            downloads: Semaphore::new(DOWNLOADS_MAX),
            placings: Semaphore::new(PLACINGS_MAX),
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Removes files from the cache. Who is about to use one still gets it.
    ///
    /// # Errors
    /// If the disk fails. What was removed until then stays removed.
    pub async fn prune(&self, what: Prune) -> Result<PrunedDownloads, Error> {
        self.inner.on_disk(move |disk| disk.prune(what)).await
    }
}
