//! One process at a time has a directory open.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::FlockOperation;

use crate::Error;

/// How often a lock is tried.
const INTERVAL: Duration = Duration::from_millis(20);

/// Makes a directory that only its owner may enter, and takes its lock, which ends when the result is dropped.
///
/// # Errors
/// If another process has it, and still after `patience`: one that was killed can take a moment to end.
pub(crate) fn take(dir: &Path, patience: Duration) -> Result<File, Error> {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    let made = made.and_then(|()| fs::set_permissions(dir, Permissions::from_mode(0o700)));
    made.map_err(|source| Error::path("create directory", dir, source))?;
    let lock = dir.join("lock");
    let file = OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(&lock);
    let file = file.map_err(|source| Error::path("create", &lock, source))?;
    let start = Instant::now();
    while let Err(errno) = rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
        if errno != rustix::io::Errno::WOULDBLOCK {
            return Err(Error::path("lock", &lock, errno));
        }
        if start.elapsed() >= patience {
            return Err(Error::InUse(dir.to_owned()));
        }
        std::thread::sleep(INTERVAL);
    }
    Ok(file)
}
