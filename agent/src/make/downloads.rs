//! Downloads the files that tasks name by URL.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use proffer_containerizer::DiskRule;
use proffer_images::{DownloadError, DownloadOptions, Downloads, Error, Mirror, Prune, Wanted};
use proffer_types::LaunchId;
use proffer_types::container::Download;
use proffer_types::record::LaunchOrder;
use proffer_types::resources::ScalarKind;
use tokio::sync::{OnceCell, mpsc};

use super::images::{KEPT, told, words};
use super::{News, Unmade};
use crate::session::chain;

/// The files of this node's tasks. Most nodes never need this, so the cache is opened with the first.
pub(super) struct Files {
    /// What several tasks may want.
    cache: PathBuf,
    /// What is ready for a launch, by its id, until that starts.
    ready: PathBuf,
    mirrors: Vec<Mirror>,
    disk: Option<DiskRule>,
    downloads: OnceCell<Downloads>,
}

impl Files {
    pub(super) fn new(work_dir: &Path, mirrors: Vec<Mirror>, disk: Option<DiskRule>) -> Self {
        Self {
            cache: work_dir.join("downloads"),
            ready: work_dir.join("files"),
            mirrors,
            disk,
            downloads: OnceCell::new(),
        }
    }

    async fn downloads(&self) -> Result<Downloads, Error> {
        let open = async || {
            let (dir, mirrors) = (self.cache.clone(), self.mirrors.clone());
            let options = DownloadOptions { mirrors, ..DownloadOptions::default() };
            let opened = tokio::task::spawn_blocking(move || Downloads::open(&dir, options)).await;
            opened.expect("opening a cache does not panic")
        };
        self.downloads.get_or_try_init(open).await.cloned()
    }

    /// Gets a launch's files. They are in a directory of its own.
    pub(super) async fn of_launch(
        &self,
        order: &LaunchOrder,
        news: &mpsc::UnboundedSender<News>,
    ) -> Result<PathBuf, Unmade> {
        let (has_image, held) =
            (!order.spec.container.image.is_empty(), order.resources.scalar(ScalarKind::Disk));
        let limit = self.disk.and_then(|disk| disk.bytes(has_image, held));
        let wanted: Vec<Wanted> = order
            .spec
            .container
            .downloads
            .iter()
            .map(|download| Wanted {
                url: download.url.clone(),
                sha256: download.sha256,
                path: download.path.clone(),
                unpack: download.unpack,
                executable: download.executable,
            })
            .collect();
        let downloads = self.downloads().await?;
        let dir = self.ready.join(name(order.launch));
        emptied(&self.ready, &dir).map_err(|source| Unmade::Directory(dir.clone(), source))?;
        // They are given to the task's user when they are put into its sandbox.
        let owner = (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw());
        let (launch, subject) = (order.launch, if wanted.len() == 1 { "its file" } else { "its files" });
        told(launch, news, async |say| {
            downloads
                .get(&wanted, &dir, owner, limit, |progress| {
                    say.send_replace(Some(format!("{subject}: {}", words(progress))));
                })
                .await
        })
        .await?;
        Ok(dir)
    }

    /// Why a file cannot be downloaded. A limit of no bytes ends the transfer as soon as the server sends the file.
    pub(super) async fn probe(&self, download: &Download) -> Option<DownloadError> {
        let wanted = [Wanted {
            url: download.url.clone(),
            sha256: download.sha256,
            path: "probe".into(),
            unpack: false,
            executable: false,
        }];
        // An empty file is within the limit, and then has nowhere to go.
        let nowhere = self.ready.join("probe");
        let downloads = self.downloads().await.ok()?;
        downloads.get(&wanted, &nowhere, (0, 0), Some(0), |_| {}).await.err().filter(|error| {
            use DownloadError::{
                Answer, Certificate, Denied, Forbidden, NotFound, Redirect, Unreachable, Url,
            };
            matches!(
                error,
                Url { .. }
                    | NotFound { .. }
                    | Denied { .. }
                    | Answer { .. }
                    | Certificate { .. }
                    | Unreachable { .. }
                    | Forbidden { .. }
                    | Redirect { .. }
            )
        })
    }

    /// Removes what a launch has not taken.
    pub(super) fn release(&self, launch: LaunchId) {
        let dir = self.ready.join(name(launch));
        if dir.exists() {
            remove(dir);
        }
    }

    /// Removes what was ready for other launches than these.
    pub(super) fn keep(&self, living: &BTreeSet<LaunchId>) {
        // Other names are not ours: the work directory may be shared, or a disk with volumes be mounted here.
        let is_stale = |found: &str| {
            let launch = u64::from_str_radix(found, 16).map(LaunchId);
            launch.is_ok_and(|launch| name(launch) == found && !living.contains(&launch))
        };
        for entry in std::fs::read_dir(&self.ready).into_iter().flatten().flatten() {
            if entry.file_name().to_str().is_some_and(is_stale) {
                remove(entry.path());
            }
        }
    }

    /// Removes files that no task has asked for for long, and more while the disk has less than `room` bytes free.
    pub(super) async fn collect(&self, room: u64) {
        if !self.cache.exists() {
            return;
        }
        let collected = async {
            let downloads = self.downloads().await?;
            downloads.prune(Prune::UnusedFor(KEPT)).await?;
            downloads.prune(Prune::UntilFree(room)).await
        };
        if let Err(error) = collected.await {
            tracing::warn!(error = chain(&error), "remove unused downloads");
        }
    }
}

fn name(launch: LaunchId) -> String {
    format!("{:016x}", launch.0)
}

/// Makes a directory that only this user reaches. What an earlier life of the agent has left in it is removed.
fn emptied(parent: &Path, dir: &Path) -> std::io::Result<()> {
    use std::os::unix::fs::DirBuilderExt;
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
    std::fs::DirBuilder::new().mode(0o700).create(dir)
}

/// Removes a directory, which may have many files, on a thread of its own.
fn remove(dir: PathBuf) {
    tokio::task::spawn_blocking(move || {
        if let Err(error) = std::fs::remove_dir_all(&dir)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::warn!(path = %dir.display(), %error, "remove downloaded files");
        }
    });
}
