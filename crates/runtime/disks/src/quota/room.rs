//! How many files a container may have.

use std::os::fd::BorrowedFd;

use crate::quota::Error;

/// A container with little space may have that many all the same.
const FILES_MIN: u64 = 4096;
/// The space for each file on a disk that does not say how many it can have, as mke2fs reckons.
const BYTES_PER_FILE: u64 = 16 << 10;

/// Files for so many bytes: the same share of what the disk can have.
pub(crate) fn files(fs: BorrowedFd<'_>, bytes: u64) -> Result<u64, Error> {
    let disk = rustix::fs::fstatvfs(fs).map_err(Error::kernel("get the disk's size"))?;
    Ok(share(disk.f_files, disk.f_blocks.saturating_mul(disk.f_frsize), bytes))
}

fn share(files: u64, disk: u64, bytes: u64) -> u64 {
    let share = match files {
        0 => bytes / BYTES_PER_FILE,
        _ => (u128::from(files) * u128::from(bytes) / u128::from(disk.max(1))).min(u64::MAX.into()) as u64,
    };
    share.max(FILES_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_shared_like_space() {
        assert_eq!(share(1_000_000, 100 << 30, 10 << 30), 100_000);
        assert_eq!(share(1_000_000, 100 << 30, 1 << 20), FILES_MIN);
        assert_eq!(share(0, 100 << 30, 1 << 30), 65_536);
        assert_eq!(share(u64::MAX, 1, u64::MAX), u64::MAX);
        assert_eq!(share(1, 0, 0), FILES_MIN);
    }
}
