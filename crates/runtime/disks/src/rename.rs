//! Renaming without replacing.

use std::os::fd::BorrowedFd;

use rustix::fs::{AtFlags, RenameFlags, renameat, renameat_with, statat};
use rustix::io::Errno;
use rustix::path::Arg;

/// Renames a directory, unless its new name exists.
pub(crate) fn to_new(
    from_dir: BorrowedFd<'_>,
    from: impl Arg + Copy,
    to_dir: BorrowedFd<'_>,
    to: impl Arg + Copy,
) -> Result<(), Errno> {
    match renameat_with(from_dir, from, to_dir, to, RenameFlags::NOREPLACE) {
        // NFS, and ZFS before 2.2, refuse the flag. A race loses no data, because a directory can replace only an empty one.
        Err(Errno::INVAL) => match statat(to_dir, to, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => renameat(from_dir, from, to_dir, to),
            found => found.and(Err(Errno::EXIST)),
        },
        renamed => renamed,
    }
}
