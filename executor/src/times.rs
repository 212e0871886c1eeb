//! When a log stream was written, so that readers can skip old output.
//!
//! The file `<stream>-times` has records of two big-endian `u64`: a time in milliseconds since 1970, and an offset before
//! which nothing is newer. Each record is true by itself, so their order, gaps and lost writes only cost precision.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;

use nix::fcntl::{OFlag, openat};
use nix::sys::stat::Mode;

use crate::pump_protocol::Which;

/// The time that a slot covers in each of three rings, which reach back 17 minutes, 9 hours and 12 days.
const SLOT_MS: [u64; 3] = [1_000, 32_000, 1_024_000];
/// The slots of a ring. The file never exceeds 48 KiB.
const SLOTS: u64 = 1_024;

/// The times of the first and the last write since the last record.
#[derive(Default)]
pub(crate) struct Times(Option<(u64, u64)>);

impl Times {
    /// Notes a write that began at `offset`. A stream that lasts less than a second gets no file.
    pub(crate) fn note(&mut self, dir: &OwnedFd, which: Which, offset: u64, now_ms: u64) {
        let (first_ms, last_ms) = self.0.get_or_insert((now_ms, now_ms));
        if now_ms.abs_diff(*first_ms) >= SLOT_MS[0] {
            let _ = record(dir, which, *last_ms, offset);
            *first_ms = now_ms;
        }
        *last_ms = now_ms;
    }
}

fn record(dir: &OwnedFd, which: Which, at_ms: u64, offset: u64) -> io::Result<()> {
    let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let name = format!("{}-times", which.name());
    let file = File::from(openat(dir, name.as_str(), flags, Mode::from_bits_truncate(0o640))?);
    let record = (u128::from(at_ms) << 64 | u128::from(offset)).to_be_bytes();
    (0..).zip(SLOT_MS).try_for_each(|(ring, slot_ms)| {
        file.write_all_at(&record, (ring * SLOTS + at_ms / slot_ms % SLOTS) * record.len() as u64)
    })
}
