//! Gives files to a range of ids by chown(2), where no idmapped mount can show them as the range's.
//!
//! For an image this is done through an overlay with `metacopy=on`. Its upper directory then has the metadata of every file
//! but no data, and serves later roots as their highest layer: the *owner layer*.

use std::ffi::{CStr, OsStr};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, Dir, FileType, Gid, Mode, OFlags, Uid, XattrFlags, chmodat, chownat, lgetxattr, lsetxattr,
    openat, statat,
};
use rustix::io::Errno;

use crate::error::{Error, Step};
use crate::user_namespace::IdRange;

/// More than an image or a download can have.
const DEPTH_MAX: usize = 512;
const CAPABILITIES: &CStr = c"security.capability";

/// How the files of a root come to belong to its range of ids.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Owners {
    /// By idmapped layers, which need Linux 5.19.
    #[default]
    Idmapped,
    /// By this owner layer, which was made for the same layers and range, and is among the launches' directories.
    Layer(PathBuf),
    /// Not yet: this root's upper directory is to become an owner layer.
    Pending,
}

/// Adds the first id of the range to the owner and group of `dir` and of everything in it. Ids beyond the range's size are
/// kept, so this is idempotent. No task may have access to the directory meanwhile.
pub fn shift_owners(dir: impl AsFd, ids: IdRange, is_cancelled: &dyn Fn() -> bool) -> Result<(), Error> {
    shift(dir.as_fd(), c".", ids, is_cancelled, 0)
        .map_err(|errno| Error::at(Step::RootIds, "files", errno.raw_os_error()))
}

fn shift(
    parent: BorrowedFd<'_>,
    name: &CStr,
    ids: IdRange,
    is_cancelled: &dyn Fn() -> bool,
    depth: usize,
) -> Result<(), Errno> {
    if is_cancelled() {
        return Err(Errno::CANCELED);
    }
    if depth > DEPTH_MAX {
        return Err(Errno::NAMETOOLONG);
    }
    let stat = statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
    let kind = FileType::from_raw_mode(stat.st_mode);
    let [uid, gid] = [stat.st_uid, stat.st_gid].map(|id| (id < ids.count).then(|| ids.first + id));
    let chown =
        || chownat(parent, name, uid.map(Uid::from_raw), gid.map(Gid::from_raw), AtFlags::SYMLINK_NOFOLLOW);
    match kind {
        _ if uid.or(gid).is_none() => {}
        // chown(2) clears these bits and file capabilities.
        FileType::RegularFile if stat.st_mode & 0o6111 != 0 => {
            let path = Path::new(&format!("/proc/self/fd/{}", parent.as_raw_fd()))
                .join(OsStr::from_bytes(name.to_bytes()));
            let mut value = [0u8; 32];
            let length = lgetxattr(&path, CAPABILITIES, &mut value).ok();
            chown()?;
            if stat.st_mode & 0o6000 != 0 {
                chmodat(parent, name, Mode::from_raw_mode(stat.st_mode), AtFlags::empty())?;
            }
            if let Some(length) = length {
                lsetxattr(&path, CAPABILITIES, &value[..length], XattrFlags::empty())?;
            }
        }
        _ => chown()?,
    }
    if kind != FileType::Directory {
        return Ok(());
    }
    let dir = openat(parent, name, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
    // All names first, because each copy-up changes the directory.
    let entries = Dir::read_from(&dir)?.collect::<Result<Vec<_>, _>>()?;
    let mut names =
        entries.iter().map(|entry| entry.file_name()).filter(|name| ![c".", c".."].contains(name));
    names.try_for_each(|name| shift(dir.as_fd(), name, ids, is_cancelled, depth + 1))
}
