//! Counts what directories hold that have no limit.

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{
    AtFlags, Dir, FileType, Mode, OFlags, ResolveFlags, Statx, StatxFlags, fstat, openat, openat2, statx,
};

use crate::quota::Error;

/// What was counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Measured {
    /// The space on disk. A file with several names counts once.
    pub bytes: u64,
    /// Files, directories and everything else that has a name.
    pub files: u64,
}

/// Counts what `dirs` hold, and stops after more than `files_max` files: then `files` is larger than that, and `bytes` too
/// small. Takes some 4 µs for a file, and ten times as long if the disk must be read. A directory that is not there holds nothing.
///
/// No link is followed and no other mount is entered. Programs may write and rename meanwhile.
///
/// # Errors
/// If a directory cannot be read.
pub fn measure(dirs: &[&Path], files_max: u64) -> Result<Measured, Error> {
    let mut walk = Walk { measured: Measured::default(), files_max };
    for path in dirs {
        match crate::quota::open(path) {
            Err(Error::Path { source, .. }) if source.kind() == io::ErrorKind::NotFound => {}
            dir => walk.tree(dir?).map_err(Error::path("measure", *path))?,
        }
        if walk.measured.files > files_max {
            break;
        }
    }
    Ok(walk.measured)
}

/// How many directories are held open. A program may nest them a million deep.
const OPEN_MAX: usize = 32;
const READ: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

struct Walk {
    measured: Measured,
    files_max: u64,
}

/// A directory on the way to the current one.
struct Level {
    /// Closed if it is far above.
    dir: Option<OwnedFd>,
    inode: u64,
    /// The directories in it that are still to be counted.
    below: Vec<CString>,
}

impl Walk {
    fn tree(&mut self, top: OwnedFd) -> io::Result<()> {
        let mut levels = vec![self.directory(top)?];
        while let Some(level) = levels.last_mut() {
            if self.measured.files > self.files_max {
                return Ok(());
            }
            if let (Some(dir), Some(name)) = (&level.dir, level.below.pop()) {
                // What has gone meanwhile, or is a mount, holds nothing of this tree.
                let Ok(dir) = openat2(dir, name, READ, Mode::empty(), ResolveFlags::NO_XDEV) else {
                    continue;
                };
                levels.push(self.directory(dir)?);
                // The first stays open.
                if let Some(far) = levels.len().checked_sub(OPEN_MAX).filter(|far| *far > 0) {
                    levels[far].dir = None;
                }
            } else {
                let done = levels.pop().and_then(|level| level.dir);
                if let Some(above) = levels.last_mut()
                    && above.dir.is_none()
                {
                    above.dir = done.and_then(|dir| parent(dir.as_fd(), above.inode));
                }
            }
        }
        Ok(())
    }

    /// Counts what is in a directory, without what is in directories in it.
    fn directory(&mut self, dir: OwnedFd) -> io::Result<Level> {
        let mut below = Vec::new();
        for entry in Dir::read_from(&dir)? {
            let entry = entry?;
            let name = entry.file_name();
            if matches!(name.to_bytes(), b"." | b"..") {
                continue;
            }
            let Ok(found) = look(dir.as_fd(), name) else { continue };
            self.measured.files += 1;
            let mut bytes = found.stx_blocks * 512;
            if FileType::from_raw_mode(found.stx_mode.into()) == FileType::Directory {
                below.push(name.to_owned());
            } else {
                // Each of its names counts a part.
                bytes /= u64::from(found.stx_nlink.max(1));
            }
            self.measured.bytes += bytes;
            if self.measured.files > self.files_max {
                break;
            }
        }
        Ok(Level { inode: fstat(&dir)?.st_ino, dir: Some(dir), below })
    }
}

fn look(dir: BorrowedFd<'_>, name: &CStr) -> rustix::io::Result<Statx> {
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT | AtFlags::STATX_DONT_SYNC;
    statx(dir, name, flags, StatxFlags::TYPE | StatxFlags::NLINK | StatxFlags::BLOCKS)
}

/// Opens the directory above, if it is still the one with this inode. If not, the tree was moved meanwhile, and what is left
/// of the upper directories is not counted this time.
fn parent(dir: BorrowedFd<'_>, inode: u64) -> Option<OwnedFd> {
    let parent = openat(dir, c"..", READ, Mode::empty()).ok()?;
    (fstat(&parent).ok()?.st_ino == inode).then_some(parent)
}
