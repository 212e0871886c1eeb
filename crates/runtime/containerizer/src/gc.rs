//! Removing the sandboxes and logs of forgotten launches.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use proffer_disks::quota::remove_tree;
pub use proffer_disks::space::lack_of_room;
use proffer_types::LaunchId;

use crate::GcPolicy;
use crate::cgroup::{name, parse};

/// Removes what `policy` says below a work directory.
pub(crate) fn collect(work: &Path, policy: GcPolicy) {
    let now = SystemTime::now();
    for (forgotten_at, launch) in forgotten(work) {
        let age = now.duration_since(forgotten_at).unwrap_or_default();
        let is_expendable = age >= policy.recent && is_low(work, policy.free_percent_min);
        let is_full = policy.free_percent_min > 0 && lack_of_room(work).is_some();
        if age < policy.retention && !is_expendable && !is_full {
            // They come oldest first.
            break;
        }
        tracing::info!(launch.id = launch.0, age_s = age.as_secs(), "removes a sandbox and its logs");
        if let Err(error) = remove(work, launch) {
            tracing::warn!(launch.id = launch.0, %error, "a sandbox cannot be removed");
        }
    }
    crate::log_links::remove_broken(work);
}

/// The mark of a forgotten launch, on the directory of its logs: the sticky bit, which means nothing else there. A task
/// reaches that directory by no way. The time of the mark is that of the directory's last change.
pub(crate) const FORGOTTEN: u32 = 0o1000;

/// Whether the metadata of a launch's logs bear the mark.
pub(crate) fn is_marked(logs: &fs::Metadata) -> bool {
    logs.is_dir() && logs.mode() & FORGOTTEN != 0
}

/// The forgotten launches, the one forgotten longest ago first.
fn forgotten(work: &Path) -> Vec<(SystemTime, LaunchId)> {
    let Ok(entries) = fs::read_dir(work.join("logs")) else { return Vec::new() };
    let mut found: Vec<_> = entries
        .flatten()
        .filter_map(|entry| {
            let launch = parse(entry.file_name().to_str()?)?;
            let logs = entry.metadata().ok().filter(is_marked)?;
            let since = Duration::new(logs.ctime().try_into().ok()?, logs.ctime_nsec().try_into().ok()?);
            Some((SystemTime::UNIX_EPOCH + since, launch))
        })
        .collect();
    found.sort_unstable();
    found
}

fn is_low(work: &Path, free_percent_min: u8) -> bool {
    let is_low = |free: u64, all: u64| all > 0 && free * 100 / all < u64::from(free_percent_min);
    // What cannot be asked is not low: sandboxes are not removed on a doubt.
    rustix::fs::statvfs(work).is_ok_and(|fs| {
        is_low(fs.f_bavail, fs.f_bavail + (fs.f_blocks - fs.f_bfree)) || is_low(fs.f_favail, fs.f_files)
    })
}

/// Removes old sandboxes if the file system of a work directory is nearly full: before an agent starts, which needs
/// room itself.
pub fn make_room(work: &Path) {
    if lack_of_room(work).is_some() {
        collect(work, GcPolicy::default());
    }
}

fn remove(work: &Path, launch: LaunchId) -> io::Result<()> {
    // The one with the mark last: whoever is interrupted before begins again.
    ["sandboxes", "groups", "logs"].iter().try_for_each(|part| remove_tree(&work.join(part), &name(launch)))
}

#[cfg(test)]
mod tests {
    use nix::sys::stat::Mode;

    use super::*;

    fn work(test: &str) -> std::path::PathBuf {
        let dir = std::env::temp_dir().join(format!("proffer-gc-{test}-{}", std::process::id()));
        for part in ["sandboxes", "logs"] {
            fs::create_dir_all(dir.join(part)).unwrap();
        }
        dir
    }

    fn forget(work: &Path, launch: LaunchId) {
        let logs = work.join("logs").join(name(launch));
        fs::create_dir(&logs).unwrap();
        fs::set_permissions(&logs, std::os::unix::fs::PermissionsExt::from_mode(FORGOTTEN | 0o700)).unwrap();
        fs::create_dir(work.join("sandboxes").join(name(launch))).unwrap();
    }

    fn policy(retention_s: u64, free_percent_min: u8) -> GcPolicy {
        GcPolicy { retention: Duration::from_secs(retention_s), recent: Duration::ZERO, free_percent_min }
    }

    #[test]
    fn only_what_was_forgotten_long_ago_goes() {
        let work = work("old");
        forget(&work, LaunchId(1));
        for part in ["sandboxes", "logs"] {
            fs::create_dir(work.join(part).join(name(LaunchId(2)))).unwrap();
        }
        collect(&work, policy(3600, 0));
        assert!(work.join("sandboxes").join(name(LaunchId(1))).exists());
        collect(&work, policy(0, 0));
        assert!(!work.join("sandboxes").join(name(LaunchId(1))).exists());
        assert!(!work.join("logs").join(name(LaunchId(1))).exists());
        assert!(work.join("sandboxes").join(name(LaunchId(2))).exists(), "a task that is not forgotten");
        assert!(forgotten(&work).is_empty());
        fs::remove_dir_all(&work).unwrap();
    }

    #[test]
    fn a_full_disk_costs_the_oldest_first() {
        let work = work("full");
        forget(&work, LaunchId(1));
        // 101 per cent free there never is.
        collect(&work, GcPolicy { recent: Duration::from_secs(1800), ..policy(3600, 101) });
        assert_eq!(forgotten(&work).len(), 1, "somebody may still read its output");
        collect(&work, policy(3600, 101));
        assert!(forgotten(&work).is_empty());
        fs::remove_dir_all(&work).unwrap();
    }

    #[test]
    fn deep_trees_and_links_do_no_harm() {
        let work = work("deep");
        forget(&work, LaunchId(1));
        let outside = work.join("outside");
        fs::create_dir(&outside).unwrap();
        fs::write(outside.join("kept"), b"x").unwrap();
        let sandbox = work.join("sandboxes").join(name(LaunchId(1)));
        std::os::unix::fs::symlink(&outside, sandbox.join("link")).unwrap();
        fs::create_dir(sandbox.join("proffer-moved-1")).unwrap();
        // Deeper than a path may be long.
        let mut dir: std::os::fd::OwnedFd = fs::File::open(&sandbox).unwrap().into();
        for _ in 0..2100 {
            nix::sys::stat::mkdirat(&dir, "d", Mode::S_IRWXU).unwrap();
            dir = nix::fcntl::openat(&dir, "d", nix::fcntl::OFlag::O_CLOEXEC, Mode::empty()).unwrap();
        }
        drop(dir);
        collect(&work, policy(0, 0));
        assert!(!sandbox.exists());
        assert!(outside.join("kept").exists());
        fs::remove_dir_all(&work).unwrap();
    }
}
