//! Unpacks the backup of a volume.
//!
//! It is as untrusted as a layer, and paths are confined in the same way. Unlike in a layer, all owners and names are kept,
//! and an archive without its end marker is refused, because it may have been cut off between two files.

use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::thread;

use rustix::fs::{Mode, OFlags};

use super::tree::Tree;
use super::{Archive, Chunks, Failure, Limits, Refusal, Target, failed, walk};
use crate::backup::Totals;

/// Each directory takes some memory until the end.
const ENTRIES_MAX: u64 = 20_000_000;
/// A twentieth of the disk stays free, up to this much. An agent cannot work on a full disk.
const RESERVE_BYTES_MAX: u64 = 1 << 30;

/// Why a backup was not restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// It is damaged, or has an entry that must not be unpacked.
    #[error("the backup cannot be used: {0}")]
    Archive(Refusal),
    /// Its files are larger than the volume.
    #[error("the backup's files are larger than the volume")]
    TooLarge,
    /// The disk or the volume's quota is full.
    #[error("the disk or the volume is full")]
    Full,
    /// A system call failed.
    #[error("cannot {0}: {1}")]
    Io(&'static str, io::Error),
}

impl From<Failure> for RestoreError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Refused(Refusal::Bytes(_)) => Self::TooLarge,
            Failure::Refused(refusal) => Self::Archive(refusal),
            Failure::Full => Self::Full,
            Failure::Cancelled => Self::Io("read the backup", io::ErrorKind::Interrupted.into()),
            Failure::Io { operation, source } => Self::Io(operation, source),
        }
    }
}

/// Unpacks a tar archive, which may be compressed, into the empty directory `root`. At most `bytes` of file data are written.
/// Nothing is synced.
///
/// A thread reads `input`. After an error it may still wait there, until `input` has more or ends.
///
/// # Errors
/// The directory may then hold a part of the files.
pub fn restore(input: Box<dyn Read + Send>, root: OwnedFd, bytes: u64) -> Result<Totals, RestoreError> {
    let (chunks, decoder) = Chunks::of_stream(input, u64::MAX);
    let decoder = thread::Builder::new().name("restore-decode".to_owned()).spawn(decoder);
    decoder.map_err(|error| RestoreError::Io("start a thread", error))?;
    // Only for measuring the free space: a backup may not replace a directory.
    let above = rustix::fs::openat(&root, c"..", OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
    let trash = above.map_err(failed("open a directory"))?;
    let disk = rustix::fs::fstatvfs(&trash).map_err(failed("read the free disk space"))?;
    let reserve = (disk.f_blocks.saturating_mul(disk.f_frsize) / 20).min(RESERVE_BYTES_MAX);
    let limits = Limits { entries: ENTRIES_MAX, bytes, ..Limits::default() };
    let mut tree = Tree::new(Target { root, trash, reserve }, limits)?.of_backup(bytes);
    let (mut archive, mut totals) = (Archive::new(chunks), Totals::default());
    while let Some(entry) = archive.next()? {
        tree.add(&entry, &mut archive)?;
        totals.count(entry.bytes);
    }
    if !archive.has_ended {
        return Err(RestoreError::Archive(Refusal::Damaged("it is truncated".to_owned())));
    }
    // The checksum of a compressed archive is at its very end.
    archive.finish()?;
    let (root, directories) = tree.finish();
    walk::settle(&root, &directories)?;
    Ok(totals)
}
