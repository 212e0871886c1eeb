//! Removes a directory that a task has filled.
//!
//! It may nest directories deeper than a stack is, and link to anything. Nothing is followed, and depth is cut by moving deep
//! directories up.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat};
use nix::sys::stat::{FchmodatFlags, Mode, SFlag, fchmodat, fstatat};
use nix::unistd::{UnlinkatFlags, unlinkat};
use rustix::fs::{StatxAttributes, StatxFlags};

/// How deep is descended before a directory is moved up.
const DEPTH_MAX: usize = 64;

/// Removes `parent/name` and all below it; not there is as good.
///
/// # Errors
/// If something cannot be removed, or is a mount point, whose files are left alone.
pub fn remove_tree(parent: &Path, name: &str) -> io::Result<()> {
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    let parent = match nix::fcntl::open(parent, flags, Mode::empty()) {
        Err(Errno::ENOENT) => return Ok(()),
        opened => opened?,
    };
    let top = match open_dir(parent.as_fd(), name) {
        Ok(top) => top,
        Err(Errno::ENOENT) => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    let mut moved = 0;
    // Each round removes at least DEPTH_MAX levels and ends when a round has moved nothing up.
    loop {
        let before = moved;
        empty(top.as_fd(), top.as_fd(), 0, &mut moved)?;
        if moved == before {
            break;
        }
    }
    drop(top);
    Ok(unlinkat(&parent, name, UnlinkatFlags::RemoveDir)?)
}

fn empty(top: BorrowedFd<'_>, dir: BorrowedFd<'_>, depth: usize, moved: &mut u64) -> nix::Result<()> {
    if is_mount_point(dir) {
        return Err(Errno::EBUSY);
    }
    // A descriptor of its own: reading moves the position of the one given.
    // A task may have made it read-only, as Go does with what it downloads. Root needs no permission.
    if !nix::unistd::geteuid().is_root() {
        nix::sys::stat::fchmod(dir, Mode::S_IRWXU)?;
    }
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    let mut listing = Dir::openat(dir, ".", flags, Mode::empty())?;
    let names: Vec<_> = listing.iter().flatten().map(|entry| entry.file_name().to_owned()).collect();
    for name in
        names.iter().map(|name| name.as_c_str()).filter(|name| !matches!(name.to_bytes(), b"." | b".."))
    {
        let is_dir = match fstatat(dir, name, AtFlags::AT_SYMLINK_NOFOLLOW) {
            Ok(stat) => SFlag::from_bits_truncate(stat.st_mode) & SFlag::S_IFMT == SFlag::S_IFDIR,
            Err(Errno::ENOENT) => continue,
            Err(error) => return Err(error),
        };
        if !is_dir {
            unlinkat(dir, name, UnlinkatFlags::NoRemoveDir)?;
        } else if depth >= DEPTH_MAX {
            move_up(top, dir, name, moved)?;
        } else {
            let below = open_dir(dir, name)?;
            empty(top, below.as_fd(), depth + 1, moved)?;
            drop(below);
            unlinkat(dir, name, UnlinkatFlags::RemoveDir)?;
        }
    }
    Ok(())
}

pub(crate) fn is_mount_point(dir: impl AsFd) -> bool {
    let found = rustix::fs::statx(dir, c"", rustix::fs::AtFlags::EMPTY_PATH, StatxFlags::empty());
    found.is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

fn move_up(
    top: BorrowedFd<'_>,
    dir: BorrowedFd<'_>,
    name: &std::ffi::CStr,
    moved: &mut u64,
) -> nix::Result<()> {
    loop {
        *moved += 1;
        let target = format!("proffer-moved-{moved}");
        match crate::rename::to_new(dir, name, top, target.as_str()) {
            Ok(()) => return Ok(()),
            // The task may have had the same idea of a name.
            Err(rustix::io::Errno::EXIST) => {}
            Err(error) => return Err(Errno::from_raw(error.raw_os_error())),
        }
    }
}

/// Opens a directory, made readable first where its owner took the right away and we are its owner.
fn open_dir<N: nix::NixPath + ?Sized>(parent: BorrowedFd<'_>, name: &N) -> nix::Result<OwnedFd> {
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    match openat(parent, name, flags, Mode::empty()) {
        Err(Errno::EACCES) => {
            fchmodat(parent, name, Mode::S_IRWXU, FchmodatFlags::NoFollowSymlink)?;
            openat(parent, name, flags, Mode::empty())
        }
        opened => opened,
    }
}
