//! What a container has in /dev. Containers without further devices share the template's.

use std::ffi::OsStr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, Uid, chmodat, chownat, makedev, mkdirat, mknodat, openat, symlinkat,
};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_string, fsmount, fsopen,
};

use crate::error::{Error, Step};
use crate::root::RootLink;
use crate::sys;

/// The harmless character devices, with their major and minor numbers.
pub(crate) const NODES: [(&str, u32, u32); 6] =
    [("null", 1, 3), ("zero", 1, 5), ("full", 1, 7), ("random", 1, 8), ("urandom", 1, 9), ("tty", 5, 0)];
pub(crate) const LINKS: [(&str, &str); 5] = [
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
    ("ptmx", "pts/ptmx"),
];
/// Mount points.
pub(crate) const DIRS: [&str; 2] = ["pts", "shm"];

/// A device node of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeviceNode {
    /// An absolute path below /dev.
    pub path: PathBuf,
    pub is_block: bool,
    pub major: u32,
    pub minor: u32,
    pub writable: bool,
}

/// Makes a /dev with the harmless devices and `nodes`, as a detached mount for [`Request::dev`](crate::Request::dev). Of
/// several entries with one path, the first is kept. `owner` is the user and group of `nodes`, as the host numbers them.
/// It is read-only unless it has a `writer`, who owns the rest.
pub fn device_tree(
    nodes: &[DeviceNode],
    links: &[RootLink],
    owner: (u32, u32),
    writer: Option<u32>,
) -> Result<OwnedFd, Error> {
    let at = |path: &Path| {
        let path = path.display().to_string();
        move |errno: Errno| Error::at(Step::MountDev, path, errno.raw_os_error())
    };
    let dev = harmless(writer.unwrap_or(0)).map_err(at(Path::new("/dev")))?;
    for node in nodes {
        let kind = if node.is_block { FileType::BlockDevice } else { FileType::CharacterDevice };
        // For all users, because root of an image may switch to another. No other container sees this file system.
        let mode = if node.writable { 0o666 } else { 0o444 };
        let made = create(&dev, &node.path, |dir, name| {
            make_node(dir, name, kind, (node.major, node.minor), mode)?;
            let (uid, gid) = (Uid::from_raw(owner.0), Gid::from_raw(owner.1));
            chownat(dir, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)
        });
        made.map_err(at(&node.path))?;
    }
    for link in links {
        create(&dev, &link.path, |dir, name| symlinkat(&link.target, dir, name)).map_err(at(&link.path))?;
    }
    let read_only = if writer.is_some() { 0 } else { libc::MOUNT_ATTR_RDONLY };
    sys::mount_setattr(dev.as_raw_fd(), false, read_only, None)
        .map_err(|errno| Error::at(Step::MountDev, "/dev", errno))?;
    Ok(dev)
}

fn harmless(owner: u32) -> Result<OwnedFd, Errno> {
    let tmpfs = fsopen(c"tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_set_string(&tmpfs, c"mode", c"755")?;
    fsconfig_set_string(&tmpfs, c"size", c"1m")?;
    fsconfig_create(&tmpfs)?;
    let attributes = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NOEXEC;
    let dev = fsmount(&tmpfs, FsMountFlags::FSMOUNT_CLOEXEC, attributes)?;
    for (name, major, minor) in NODES {
        make_node(&dev, OsStr::new(name), FileType::CharacterDevice, (major, minor), 0o666)?;
    }
    for (name, target) in LINKS {
        symlinkat(target, &dev, name)?;
    }
    for name in DIRS {
        make_dir(&dev, OsStr::new(name))?;
    }
    let (uid, gid) = (Some(Uid::from_raw(owner)), Some(Gid::from_raw(owner)));
    for name in NODES.iter().map(|(name, ..)| *name).chain(["."]).filter(|_| owner != 0) {
        chownat(&dev, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW)?;
    }
    Ok(dev)
}

/// Calls `make` with the directory and the name of `path`, after creating missing directories. No link is followed.
fn create(
    dev: &OwnedFd,
    path: &Path,
    make: impl FnOnce(&OwnedFd, &OsStr) -> Result<(), Errno>,
) -> Result<(), Errno> {
    let below = path.strip_prefix("/dev").map_err(|_| Errno::INVAL)?;
    let (parent, name) = below.parent().zip(below.file_name()).ok_or(Errno::INVAL)?;
    let mut dir: Option<OwnedFd> = None;
    for part in parent.components() {
        let Component::Normal(part) = part else { return Err(Errno::INVAL) };
        let above = dir.as_ref().unwrap_or(dev);
        unless_there(make_dir(above, part))?;
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let opened = openat(above, part, flags, Mode::empty())?;
        dir = Some(opened);
    }
    unless_there(make(dir.as_ref().unwrap_or(dev), name))
}

fn unless_there(made: Result<(), Errno>) -> Result<(), Errno> {
    if made == Err(Errno::EXIST) { Ok(()) } else { made }
}

fn make_node(
    dir: &OwnedFd,
    name: &OsStr,
    kind: FileType,
    (major, minor): (u32, u32),
    mode: u32,
) -> Result<(), Errno> {
    mknodat(dir, name, kind, Mode::empty(), makedev(major, minor))?;
    // Whatever this process's mask is.
    chmodat(dir, name, Mode::from_raw_mode(mode), AtFlags::empty())
}

fn make_dir(dir: &OwnedFd, name: &OsStr) -> Result<(), Errno> {
    mkdirat(dir, name, Mode::empty())?;
    chmodat(dir, name, Mode::from_raw_mode(0o755), AtFlags::empty())
}
