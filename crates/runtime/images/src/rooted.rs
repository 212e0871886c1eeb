//! Opens paths from an image, which are untrusted.

use std::os::fd::{AsFd, OwnedFd};

use rustix::fs::{OFlags, ResolveFlags};
use rustix::io::Errno;
use rustix::path::Arg;

/// Opens a path as if `root` were the root directory: neither `..` nor a link leads out of it.
pub(crate) fn open(root: impl AsFd, path: impl Arg + Copy, flags: OFlags) -> Result<OwnedFd, Errno> {
    proffer_launcher::open_confined(root, path, flags, ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::sync::atomic::{AtomicBool, Ordering};

    use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

    use super::*;

    #[test]
    fn a_mount_elsewhere_disturbs_nobody() {
        let dir = tempfile::Builder::new().prefix("proffer-images-").tempdir().unwrap();
        let at = |path: &str| dir.path().join(path);
        ["root/a", "mounted"].iter().for_each(|path| fs::create_dir_all(at(path)).unwrap());
        let root = File::open(at("root")).unwrap();
        let done = AtomicBool::new(false);
        let mount = || mount("proffer-images", at("mounted"), "tmpfs", MountFlags::empty(), None);
        if let Err(error) = mount() {
            eprintln!("SKIPPED: a_mount_elsewhere_disturbs_nobody: no tmpfs: {error}");
            return;
        }
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    unmount(at("mounted"), UnmountFlags::empty()).unwrap();
                    mount().unwrap();
                }
                unmount(at("mounted"), UnmountFlags::empty()).unwrap();
            });
            // Long enough to be on the way while something is mounted.
            let path = "a/../".repeat(400);
            let failed = (0..5_000).find_map(|_| open(&root, path.as_str(), OFlags::PATH).err());
            done.store(true, Ordering::Relaxed);
            assert_eq!(failed, None);
        });
    }
}
