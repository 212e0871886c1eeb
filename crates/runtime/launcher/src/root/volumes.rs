//! What is mounted in a root besides its layers.

use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use nix::mount::{MntFlags, umount2};
use rustix::fs::{CWD, FileType, Mode, OFlags, ResolveFlags, fstat, openat2};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MoveMountFlags, OpenTreeFlags, fsconfig_create,
    fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen, move_mount, open_tree,
};

use super::image::End;
use super::{RootFile, RootMount, RootSource, at, place};
use crate::error::{Error, Step};
use crate::sys;
use crate::user_namespace::{UserNamespace, refuses_idmap};

/// Where a root is while something is mounted in it: the kernel mounts nothing in a detached one (until Linux 6.15).
const PLACE: &str = "/root";

/// How long a file that was written here may still be open for writing, which keeps its mount from becoming read-only: a
/// program that another thread starts has it until its execve(2).
const STRANGERS_MAX: Duration = Duration::from_secs(2);

/// What it is mounted on.
pub(super) fn end(source: &RootSource) -> Result<End, Errno> {
    match source {
        RootSource::Memory { .. } | RootSource::Tmpfs { .. } => Ok(End::Directory),
        RootSource::File(_) => Ok(End::File),
        RootSource::Path(mount) | RootSource::Shared(mount) | RootSource::Mount(mount) => {
            let kind = FileType::from_raw_mode(fstat(mount)?.st_mode);
            Ok(if kind == FileType::Directory { End::Directory } else { End::File })
        }
    }
}

/// Mounts each at its target, a path without links, and returns the whole as one detached mount.
pub(super) fn mount(
    root: OwnedFd,
    mounts: Vec<RootMount>,
    targets: &[PathBuf],
    users: Option<&UserNamespace>,
) -> Result<OwnedFd, Error> {
    let whole = |errno: Errno| Error::new(Step::RootMount, errno.raw_os_error());
    move_mount(&root, c"", CWD, PLACE, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH).map_err(whole)?;
    let _attached = Attached;
    let mut mounts = Vec::from_iter(mounts.into_iter().zip(targets));
    // Links, such as /var/run, change which mount lies inside which.
    mounts.sort_by_key(|(_, target)| *target);
    // The mounts around the current one, each with whether it is a tmpfs that is still ours alone.
    let mut around: Vec<(&Path, bool)> = Vec::new();
    for (mount, target) in mounts {
        let failed = at(Step::RootMount, &mount.target);
        around.retain(|(outer, _)| target.starts_with(outer));
        if around.last().is_some_and(|(_, is_tmpfs)| *is_tmpfs) {
            end(&mount.source)
                .and_then(|end| create_mount_point(&root, target, end, users))
                .map_err(&failed)?;
        }
        around.push((target, matches!(mount.source, RootSource::Tmpfs { .. }) && !mount.read_only));
        let source = detached(mount.source, mount.read_only, users).map_err(&failed)?;
        // A volume that lies in another one finds there what a task may have made.
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        let target = openat2(&root, target, flags, Mode::empty(), resolve).map_err(&failed)?;
        let both = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
        move_mount(&source, c"", &target, c"", both).map_err(failed)?;
    }
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_EMPTY_PATH
        | OpenTreeFlags::AT_RECURSIVE;
    open_tree(&root, c"", flags).map_err(whole)
}

/// The directories down to the tmpfs exist, so only that is written to.
fn create_mount_point(
    root: &OwnedFd,
    target: &Path,
    end: End,
    users: Option<&UserNamespace>,
) -> Result<(), Errno> {
    let owner = users.map_or(0, |users| users.range().first);
    let enter = |path| place::enter(root.as_fd(), &place::owned(place::follow(root.as_fd(), path)?, owner));
    let Some((parent, name)) = target.parent().zip(target.file_name()).filter(|_| end == End::File) else {
        return enter(target).map(drop);
    };
    let empty = RootFile { path: PathBuf::new(), bytes: Vec::new(), mode: 0o644, uid: 0, gid: 0 };
    place::write(enter(parent)?.as_fd(), name, &empty, owner, owner)
}

struct Attached;

impl Drop for Attached {
    fn drop(&mut self) {
        let _ = umount2(PLACE, MntFlags::MNT_DETACH);
    }
}

pub(super) fn detached(
    source: RootSource,
    read_only: bool,
    users: Option<&UserNamespace>,
) -> Result<OwnedFd, Errno> {
    let read_only = if read_only { libc::MOUNT_ATTR_RDONLY } else { 0 };
    let attributes = libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV | read_only;
    let set = |mount: OwnedFd, recursive, users: Option<&UserNamespace>| {
        set_attributes(&mount, recursive, attributes, users).map(|()| mount)
    };
    match source {
        RootSource::Tmpfs { bytes, mode, owner, noexec, files } => {
            let mount = memory(bytes, mode, owner, &files, users)?;
            let noexec = if noexec { libc::MOUNT_ATTR_NOEXEC } else { 0 };
            set_attributes(&mount, false, attributes | noexec, None).map(|()| mount)
        }
        RootSource::Path(mount) => set(mount, true, users),
        RootSource::Shared(mount) => match set(rustix::io::fcntl_dupfd_cloexec(&mount, 0)?, true, users) {
            Err(errno) if refuses_idmap(errno.raw_os_error()) => set(mount, true, None),
            mapped => mapped,
        },
        RootSource::Mount(mount) => set(mount, true, None),
        RootSource::Memory { bytes, mode, files } => {
            set(memory(bytes, mode, (0, 0), &files, users)?, false, None)
        }
        RootSource::File(file) => set(memory_file(file, users)?, false, None),
    }
}

/// Makes a detached root read-only. What is mounted in it keeps its own mode.
pub fn make_read_only(root: &OwnedFd) -> Result<(), Error> {
    set_attributes(root, false, libc::MOUNT_ATTR_RDONLY, None)
        .map_err(|errno| Error::new(Step::RootMount, errno.raw_os_error()))
}

fn set_attributes(
    mount: &OwnedFd,
    recursive: bool,
    attributes: u64,
    users: Option<&UserNamespace>,
) -> Result<(), Errno> {
    let users = users.map(|users| users.fd().as_raw_fd());
    let deadline = Instant::now() + STRANGERS_MAX;
    loop {
        match sys::mount_setattr(mount.as_raw_fd(), recursive, attributes, users) {
            Err(libc::EBUSY) if Instant::now() < deadline => thread::sleep(Duration::from_millis(1)),
            set => return set.map_err(Errno::from_raw_os_error),
        }
    }
}

/// The only file of a tmpfs, as a mount of its own.
fn memory_file(file: RootFile, users: Option<&UserNamespace>) -> Result<OwnedFd, Errno> {
    const NAME: &str = "file";
    // A size of 0 would mean no limit.
    let bytes = file.bytes.len() as u64 + 1;
    let tmpfs = memory(bytes, 0o700, (0, 0), &[RootFile { path: NAME.into(), ..file }], users)?;
    // The kernel clones nothing from a detached mount (until Linux 6.15).
    move_mount(&tmpfs, c"", CWD, PLACE, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
    let _attached = Attached;
    super::clone_mount(&tmpfs, NAME)
}

/// A tmpfs. It belongs to the container's users by their numbers on the host, because not every kernel can show its files
/// with other owners.
fn memory(
    bytes: u64,
    mode: u32,
    (uid, gid): (u32, u32),
    files: &[RootFile],
    users: Option<&UserNamespace>,
) -> Result<OwnedFd, Errno> {
    let host = |id: u32| users.map_or(Some(id), |users| users.host_id(id)).ok_or(Errno::INVAL);
    let owner = host(uid)?;
    let tmpfs = fsopen(c"tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    let options = [
        ("size", bytes.to_string()),
        ("mode", format!("{mode:o}")),
        ("uid", owner.to_string()),
        ("gid", host(gid)?.to_string()),
    ];
    for (name, value) in options {
        fsconfig_set_string(&tmpfs, name, value)?;
    }
    let _ = fsconfig_set_flag(&tmpfs, c"noswap");
    fsconfig_create(&tmpfs)?;
    let attributes = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NODEV;
    let mount = fsmount(&tmpfs, FsMountFlags::FSMOUNT_CLOEXEC, attributes)?;
    for file in files {
        let name = file.path.file_name().ok_or(Errno::INVAL)?;
        let way = place::follow(mount.as_fd(), file.path.parent().ok_or(Errno::INVAL)?)?;
        let dir = place::enter(mount.as_fd(), &place::owned(way, owner))?;
        place::write(dir.as_fd(), name, file, host(file.uid)?, host(file.gid)?)?;
    }
    Ok(mount)
}
