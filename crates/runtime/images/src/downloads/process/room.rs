//! Leaves some of a disk free while files are written to it.

use std::fs::File;
use std::io::{self, ErrorKind};

use super::super::message::Failure;
use super::system;

/// How much is written between looks at the disk's free space.
const SPACE_BYTES: u64 = 64 << 20;

/// What is to stay free.
pub(super) struct Room {
    reserve: u64,
    /// Written since the disk was looked at.
    unchecked: u64,
}

impl Room {
    /// # Errors
    /// If the disk with `file` has less room already.
    pub(super) fn on(file: &File, reserve: u64) -> Result<Self, Failure> {
        let room = Self { reserve, unchecked: 0 };
        room.check(file)?;
        Ok(room)
    }

    /// Counts what was written to the disk with `file`.
    pub(super) fn count(&mut self, file: &File, bytes: u64) -> Result<(), Failure> {
        self.unchecked += bytes;
        if self.unchecked < SPACE_BYTES {
            return Ok(());
        }
        self.unchecked = 0;
        self.check(file)
    }

    fn check(&self, file: &File) -> Result<(), Failure> {
        let disk = rustix::fs::fstatvfs(file).map_err(|error| system("read the free disk space", error))?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < self.reserve { Err(Failure::Full) } else { Ok(()) }
    }
}

/// What a failed write means.
pub(super) fn written(error: &io::Error) -> Failure {
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Failure::Full,
        _ => system("write a file", error),
    }
}
