//! Opens a path that the kernel confines to a directory.

use std::os::fd::{AsFd, OwnedFd};

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;
use rustix::path::Arg;

/// Bounded, because a task can rename in a loop, and a non-blocking open of a leased file gives the same error.
const ATTEMPTS: usize = 1024;

/// `openat2` with `O_CLOEXEC` and retries. A file that it creates has mode 0600.
///
/// With `BENEATH` or `IN_ROOT`, the kernel fails a `..` with `EAGAIN` if anything on the machine was mounted or renamed
/// during the lookup. Every launch mounts something.
///
/// # Errors
/// Those of `openat2`.
pub fn open_confined(
    dir: impl AsFd,
    path: impl Arg + Copy,
    flags: OFlags,
    resolve: ResolveFlags,
) -> Result<OwnedFd, Errno> {
    let mode = Mode::from_raw_mode(if flags.contains(OFlags::CREATE) { 0o600 } else { 0 });
    (0..ATTEMPTS)
        .map(|_| openat2(&dir, path, flags | OFlags::CLOEXEC, mode, resolve))
        .find(|opened| !matches!(opened, Err(Errno::AGAIN | Errno::INTR)))
        .unwrap_or(Err(Errno::AGAIN))
}
