//! Detects full file systems and volumes.
//!
//! They count as full a little early, because programs allocate whole files, such as a log segment, and delete them on failure.

use std::path::Path;

use proffer_types::volume::full;

/// A twentieth of a small size has to be free, and what a few tasks need of a large one.
fn lack_of_bytes(size: u64, free: u64) -> Option<String> {
    let least = (size / 20).clamp(256 << 10, 64 << 20);
    (size > 0 && free < least).then(|| format!("less than {} is free", proffer_types::text::size(least)))
}

fn lack(dir: &Path) -> Option<String> {
    let fs = rustix::fs::statvfs(dir).ok()?;
    let [size, free] = [fs.f_blocks, fs.f_bavail].map(|blocks| blocks.saturating_mul(fs.f_frsize));
    let least = (fs.f_files / 20).clamp(8, 1024);
    // File systems that do not count inodes report none.
    let lacks_inodes = fs.f_files > 0 && fs.f_favail < least;
    lack_of_bytes(size, free).or_else(|| lacks_inodes.then(|| format!("fewer than {least} inodes are free")))
}

/// Says what is missing if the file system of `dir` is full.
pub fn lack_of_room(dir: &Path) -> Option<String> {
    lack(dir).map(|lack| full(&format!("the file system of {}", dir.display()), &lack))
}

/// The same for a volume whose size is enforced. ext4 and xfs report its limit of inodes as that of its directory.
pub(crate) fn lack_of_quota(data: &Path, size: u64, used: u64) -> Option<String> {
    lack_of_bytes(size, size.saturating_sub(used))
        .or_else(|| lack(data))
        .map(|lack| full("the volume", &lack))
}

/// Fails unless the file system of `dir` can take so many more bytes and files, and keep a twentieth free, up to 1 GiB.
///
/// # Errors
/// What is needed, and what is free.
pub fn require_room(dir: &Path, bytes: u64, files: u64) -> std::io::Result<()> {
    use proffer_types::text::size;
    let fs = rustix::fs::statvfs(dir)?;
    let [total, free] = [fs.f_blocks, fs.f_bavail].map(|blocks| blocks.saturating_mul(fs.f_frsize));
    let reserve = (total / 20).min(1 << 30);
    let why = if free < bytes.saturating_add(reserve) {
        format!("{} are needed, {} are free, and {} must stay free", size(bytes), size(free), size(reserve))
    } else if fs.f_files > 0 && fs.f_favail < files.saturating_add(fs.f_files / 20) {
        format!("{files} inodes are needed, {} are free, and a twentieth must stay free", fs.f_favail)
    } else {
        return Ok(());
    };
    Err(std::io::Error::new(
        std::io::ErrorKind::StorageFull,
        format!("the agent's disk has too little room: {why}"),
    ))
}
