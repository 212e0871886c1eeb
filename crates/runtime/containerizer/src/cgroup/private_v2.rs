//! The v2 tree on a machine that has mounted only v1. The mount is detached, so no other program takes it for a hybrid machine.

use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};

use super::{Layout, make};

const DESCRIPTORS: &str = "/proc/self/fd";

static MOUNT: LazyLock<Option<OwnedFd>> =
    LazyLock::new(|| std::thread::Builder::new().spawn(mount).ok()?.join().ok()?);

/// A mount from the initial cgroup namespace would reset the options of the whole tree. From a new one, it also shows nothing
/// above the agent's own group.
fn mount() -> Option<OwnedFd> {
    // SAFETY: it changes only the cgroup namespace of this thread, which then exits.
    (unsafe { libc::unshare(libc::CLONE_NEWCGROUP) } == 0).then_some(())?;
    let context = fsopen("cgroup2", FsOpenFlags::FSOPEN_CLOEXEC).ok()?;
    fsconfig_create(&context).ok()?;
    fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty()).ok()
}

impl Layout {
    /// Gives v1 a root in the v2 tree, if it has none and the kernel allows it.
    pub(crate) fn add_private_v2(&mut self, instance: &str) {
        // Agents in containers may have the same instance name, but differ in their v1 roots.
        let inode = self.cpu_root().metadata().map_or(0, |it| it.ino());
        if let Self::V1 { beside: beside @ None, .. } = self
            && let Some(mount) = &*MOUNT
        {
            let root =
                PathBuf::from(format!("{DESCRIPTORS}/{}/proffer-{instance}-{inode}", mount.as_raw_fd()));
            *beside = make(&root).ok().map(|()| root);
        }
    }

    /// The root that [`Self::add_private_v2`] has created.
    pub(super) fn private_v2(&self) -> Option<&Path> {
        self.v2_root().filter(|root| root.starts_with(DESCRIPTORS))
    }
}
