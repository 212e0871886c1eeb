//! When a log stream was written.
//!
//! Beside `<stream>.<start>`, the file `<stream>-times.<start>` has records of two big-endian `u64`: a time in milliseconds since
//! 1970, and the offset from which the output has that time. There is at most one record per millisecond.

use std::fs::File;
use std::io::{self, Seek, Write};
use std::os::fd::OwnedFd;

use nix::fcntl::{OFlag, openat};
use nix::sys::stat::Mode;

use crate::pump_protocol::Which;

pub(crate) fn file_name(which: Which, start: u64) -> String {
    format!("{}-times.{start}", which.name())
}

/// Returns the size of the file. It is not kept open, because descriptors limit how many tasks a pump serves.
pub(crate) fn append(dir: &OwnedFd, name: &str, at_ms: u64, offset: u64) -> io::Result<u64> {
    let flags = OFlag::O_WRONLY | OFlag::O_APPEND | OFlag::O_CREAT | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let mut file = File::from(openat(dir, name, flags, Mode::from_bits_truncate(0o640))?);
    file.write_all(&(u128::from(at_ms) << 64 | u128::from(offset)).to_be_bytes())?;
    file.stream_position()
}
