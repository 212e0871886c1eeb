//! The directory of the cache.
//!
//! ```text
//! lock          held by the process that has the cache open
//! boot          during which boot of the machine `files` were verified
//! files/DIGEST  verified files. A file's time is when it was last used
//! parts/DIGEST  what is there of others
//! scratch/N     downloads without a digest
//! ```
//!
//! A file gets its name in `files` by a rename, once it is verified. A machine that ends can lose what its kernel had not yet
//! written. So what an earlier boot has verified becomes a part again, and is verified before its next use: that is quicker
//! than to wait for the disk after each download.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use rustix::fs::FlockOperation;

use crate::digest::Digest;
use crate::{Error, Prune, fault, lock};

const FILES: &str = "files";
const PARTS: &str = "parts";
const SCRATCH: &str = "scratch";
const BOOT: &str = "boot";

/// The directory of a cache.
#[derive(Debug)]
pub(super) struct Disk {
    dir: PathBuf,
    /// Bytes that downloads leave free.
    pub(super) reserve: u64,
    scratches: AtomicU64,
    _lock: File,
}

/// What was removed from a cache of downloads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PrunedDownloads {
    pub files: usize,
    pub bytes: u64,
}

impl Disk {
    /// Opens or creates the directory, and takes its lock.
    pub(super) fn open(dir: &Path, reserve: u64, boot: &str, patience: Duration) -> Result<Self, Error> {
        let lock = lock::take(dir, patience)?;
        let disk = Self { dir: dir.to_owned(), reserve, scratches: AtomicU64::new(0), _lock: lock };
        for name in [FILES, PARTS, SCRATCH] {
            let path = dir.join(name);
            let made = DirBuilder::new().recursive(true).mode(0o700).create(&path);
            made.map_err(|source| Error::path("create directory", &path, source))?;
        }
        for entry in disk.entries(SCRATCH)? {
            fs::remove_file(&entry).map_err(|source| Error::path("remove", &entry, source))?;
        }
        let known = dir.join(BOOT);
        if fs::read_to_string(&known).is_ok_and(|known| known == boot) {
            return Ok(disk);
        }
        for file in disk.entries(FILES)? {
            let part = dir.join(PARTS).join(file.file_name().expect("an entry has a name"));
            fs::rename(&file, &part).map_err(|source| Error::path("rename a file to", &part, source))?;
        }
        fault::step("boot noted");
        fs::write(&known, boot).map_err(|source| Error::path("write", &known, source))?;
        Ok(disk)
    }

    fn entries(&self, directory: &str) -> Result<Vec<PathBuf>, Error> {
        let dir = self.dir.join(directory);
        let entries = fs::read_dir(&dir).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let entries = entries.map_err(|source| Error::path("read directory", &dir, source))?;
        Ok(entries.iter().map(fs::DirEntry::path).collect())
    }

    /// A verified file, if it is there. Notes its use.
    pub(super) fn file(&self, digest: Digest) -> Result<Option<File>, Error> {
        let path = self.dir.join(FILES).join(digest.hex());
        let file = match File::open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            file => file.map_err(|source| Error::path("open", &path, source))?,
        };
        file.set_modified(SystemTime::now())
            .map_err(|source| Error::path("record the use of", &path, source))?;
        Ok(Some(file))
    }

    /// Opens what is there of a file, or creates it. Waits until nobody else writes it: a process that was killed a moment
    /// ago can still have it open.
    pub(super) fn part(&self, digest: Digest) -> Result<File, Error> {
        let path = self.dir.join(PARTS).join(digest.hex());
        loop {
            let mut options = OpenOptions::new();
            let file = options.read(true).append(true).create(true).mode(0o600).open(&path);
            let file = file.map_err(|source| Error::path("create", &path, source))?;
            rustix::fs::flock(&file, FlockOperation::LockExclusive)
                .map_err(|source| Error::path("lock", &path, source))?;
            // Who had it before may have finished with it.
            let found = fs::symlink_metadata(&path).map(|metadata| metadata.ino());
            if file.metadata().is_ok_and(|own| found.is_ok_and(|found| own.ino() == found)) {
                return Ok(file);
            }
        }
    }

    /// Gives a verified part its place.
    pub(super) fn adopt(&self, digest: Digest) -> Result<(), Error> {
        let place = self.dir.join(FILES).join(digest.hex());
        fault::step("file verified");
        fs::rename(self.dir.join(PARTS).join(digest.hex()), &place)
            .map_err(|source| Error::path("rename a file to", &place, source))
    }

    pub(super) fn remove_part(&self, digest: Digest) -> Result<(), Error> {
        let path = self.dir.join(PARTS).join(digest.hex());
        fs::remove_file(&path).map_err(|source| Error::path("remove", &path, source))
    }

    /// A new file that has no name, and is gone when nobody has it open.
    pub(super) fn scratch(&self) -> Result<File, Error> {
        let number = self.scratches.fetch_add(1, Ordering::Relaxed);
        let path = self.dir.join(SCRATCH).join(number.to_string());
        let file = OpenOptions::new().read(true).append(true).create_new(true).mode(0o600).open(&path);
        let file = file.map_err(|source| Error::path("create", &path, source))?;
        fs::remove_file(&path).map_err(|source| Error::path("remove", &path, source))?;
        Ok(file)
    }

    pub(super) fn path(&self) -> &Path {
        &self.dir
    }

    /// Removes files that nobody has used for so long, or the longest unused ones until there is room. Who has one open goes
    /// on with it.
    pub(super) fn prune(&self, what: Prune) -> Result<PrunedDownloads, Error> {
        let mut found = Vec::new();
        for path in [self.entries(FILES)?, self.entries(PARTS)?].concat() {
            let Ok(file) = File::open(&path) else { continue };
            // Whoever downloads has the lock.
            if rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
                continue;
            }
            let metadata = file.metadata().map_err(|source| Error::path("stat", &path, source))?;
            let used = metadata.modified().map_err(|source| Error::path("stat", &path, source))?;
            found.push((used, metadata.blocks() * 512, path, file));
        }
        found.sort_by_key(|(used, ..)| *used);
        let (now, free) = (SystemTime::now(), free_bytes(&self.dir)?);
        let mut pruned = PrunedDownloads::default();
        for (used, bytes, path, _file) in found {
            let wanted = match what {
                // A clock that was set back makes nothing old.
                Prune::UnusedFor(age) => now.duration_since(used).unwrap_or_default() >= age,
                // Blocks of removed files can be free a little later, so those of this call are added up.
                Prune::UntilFree(wanted) => free.saturating_add(pruned.bytes) < wanted,
            };
            if !wanted {
                break;
            }
            fs::remove_file(&path).map_err(|source| Error::path("remove", &path, source))?;
            pruned.files += 1;
            pruned.bytes += bytes;
        }
        Ok(pruned)
    }
}

/// What a disk has free for others than root.
pub(super) fn free_bytes(path: &Path) -> Result<u64, Error> {
    let disk = rustix::fs::statvfs(path);
    let disk = disk.map_err(|errno| Error::path("read the free space of", path, errno))?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}
