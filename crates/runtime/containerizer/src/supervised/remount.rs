//! Mounts a file in a running container again. A rename over one of the node's files detaches the mounts on it in all
//! other namespaces, and DHCP clients replace `/etc/resolv.conf` that way.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::sched::{CloneFlags, setns, unshare};
use rustix::fs::{CWD, StatVfsMountFlags, statvfs};
use rustix::mount::{MoveMountFlags, move_mount};

/// Mounts `source` at `path` for the process `pid`, if that sees the node's own file there.
pub(super) fn cover(pid: i32, path: &str, source: &Path) -> io::Result<()> {
    let identity = |path: &str| fs::symlink_metadata(path).map(|it| (it.dev(), it.ino()));
    let (of_node, namespace) = (identity(path)?, File::open(format!("/proc/{pid}/ns/mnt"))?);
    let is_outside = namespace.metadata()?.ino() == fs::metadata("/proc/self/ns/mnt")?.ino();
    if is_outside || identity(&format!("/proc/{pid}/root{path}"))? != of_node {
        return Ok(());
    }
    let mount = proffer_launcher::detached_mount(File::open(source)?.as_fd(), true, None)
        .map_err(io::Error::other)?;
    let inside = || {
        unshare(CloneFlags::CLONE_FS)?;
        setns(&namespace, CloneFlags::CLONE_NEWNS)?;
        // A privileged task can enter any namespace, but only a container's has the node's root read-only.
        if identity(path)? == of_node && statvfs("/")?.f_flag.contains(StatVfsMountFlags::RDONLY) {
            move_mount(&mount, "", CWD, path, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        std::thread::Builder::new()
            .spawn_scoped(scope, inside)?
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
