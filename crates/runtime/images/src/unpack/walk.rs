//! Walks through finished trees: directories get their times, and what all of it takes on the disk is added up.

use std::collections::HashSet;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat};
use rustix::io::Errno;
use rustix::path::Arg;

use super::tree::{Directories, set_directory_time};
use super::{Failure, Refusal, failed};

/// Of the names of implied directories, together. A layer without any entries for directories has about a megabyte.
const IMPLIED_BYTES_MAX: usize = 64 << 20;

/// Finishes an unpacked layer. Gives the directories that had no entry.
pub(super) fn settle(root: &OwnedFd, directories: &Directories) -> Result<Vec<Vec<u8>>, Failure> {
    let mut implied = Vec::new();
    let mut implied_bytes = 0;
    let mut settle = |directory: BorrowedFd<'_>, path: &[u8], stat: &Stat| match directories
        .get(&stat.st_ino)
        .and_then(|directory| directory.mtime)
    {
        Some(mtime) => set_directory_time(directory, mtime),
        None => {
            implied_bytes += path.len() + 1;
            if implied_bytes > IMPLIED_BYTES_MAX {
                let why = "and too many others are in directories without an entry";
                return Err(Refusal::entry(path, why).into());
            }
            implied.push(path.to_vec());
            Ok(())
        }
    };
    Walk { files: None, path: Vec::new(), leave: &mut settle }.directory(root.as_fd(), ".")?;
    Ok(implied)
}

/// What a directory and everything in it takes on the disk, as `du` says it. What does not exist takes nothing.
///
/// For files that were just written, the number can still change until they have reached the disk.
pub(crate) fn disk_bytes(parent: BorrowedFd<'_>, name: impl Arg) -> io::Result<u64> {
    let mut leave = |_: BorrowedFd<'_>, _: &[u8], _: &Stat| Ok(());
    let mut walk = Walk { files: Some(HashSet::new()), path: Vec::new(), leave: &mut leave };
    match walk.directory(parent, name) {
        Ok(bytes) => Ok(bytes),
        Err(Failure::Io { source, .. }) => Err(source),
        Err(other) => Err(io::Error::other(format!("{other:?}"))),
    }
}

type Leave<'a> = dyn FnMut(BorrowedFd<'_>, &[u8], &Stat) -> Result<(), Failure> + 'a;

struct Walk<'a> {
    /// Whether to count files, and those with several names that were counted.
    files: Option<HashSet<u64>>,
    path: Vec<u8>,
    /// Called for each directory after its content.
    leave: &'a mut Leave<'a>,
}

impl Walk<'_> {
    fn directory(&mut self, parent: BorrowedFd<'_>, name: impl Arg) -> Result<u64, Failure> {
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let directory = match rustix::fs::openat(parent, name, flags, Mode::empty()) {
            // Unfinished work ends while it is counted.
            Err(Errno::NOENT) => return Ok(0),
            directory => directory.map_err(failed("open a directory"))?,
        };
        let stat = rustix::fs::fstat(&directory).map_err(failed("stat a directory"))?;
        let mut bytes = blocks(&stat);
        let length = self.path.len();
        for entry in Dir::read_from(&directory).map_err(failed("read a directory"))? {
            let entry = entry.map_err(failed("read a directory"))?;
            let name = entry.file_name();
            if matches!(name.to_bytes(), b"." | b"..") {
                continue;
            }
            if entry.file_type() == FileType::Directory {
                if length > 0 {
                    self.path.push(b'/');
                }
                self.path.extend_from_slice(name.to_bytes());
                bytes += self.directory(directory.as_fd(), name)?;
                self.path.truncate(length);
                continue;
            }
            let Some(counted) = &mut self.files else { continue };
            let stat = match rustix::fs::statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW) {
                Err(Errno::NOENT) => continue,
                stat => stat.map_err(failed("stat a file"))?,
            };
            if stat.st_nlink == 1 || counted.insert(stat.st_ino) {
                bytes += blocks(&stat);
            }
        }
        (self.leave)(directory.as_fd(), &self.path, &stat)?;
        Ok(bytes)
    }
}

/// `du` counts blocks of 512 bytes, whatever those of the file system are.
fn blocks(stat: &Stat) -> u64 {
    u64::try_from(stat.st_blocks).unwrap_or_default() * 512
}
