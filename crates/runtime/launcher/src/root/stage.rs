//! The mount namespace in which roots are made.
//!
//! ```text
//! /proc                the host's, for making user namespaces
//! /links/<n>/<name>    for each layer of an image a link into /images
//! /root                a mount point for one root that is being made
//! /ids/<n>/            the root directory while layers are joined for a range of ids:
//!     images           where all layers lie, with the owners that the range sees
//!     launches         where launches have their upper directories, likewise
//!     root, upper      mount points
//! ```
//! So a range costs two mounts, whatever images are started with it, and an image costs a directory of links.

use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::chroot;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

use nix::mount::{MntFlags, umount2};
use rustix::fs::CWD;
use rustix::io::Errno;
use rustix::mount::{MoveMountFlags, move_mount};

use super::kept::Kept;
use super::{Upper, at, overlay};
use crate::error::{Error, Step};
use crate::spawn::errno_of;
use crate::sys;
use crate::user_namespace::{IdRange, UserNamespace, detached_mount, refuses_idmap};

/// As many as a node has containers, unless it has very many: to make one takes longer than the rest of a root. Each takes
/// a descriptor and two mounts.
const RANGES_MAX: usize = 1_024;
/// What each range has of the host.
const OF_HOST: [&str; 2] = ["images", "launches"];
/// The same from inside.
pub(super) const IMAGES: &str = "/images";
pub(super) const LAUNCHES: &str = "/launches";
const UPPER: &str = "/upper";
/// In each range's directory, for one root that is being made.
const MOUNT_POINTS: [&str; 2] = ["root", "upper"];
const PLAIN: &str = "/ids/plain";
/// Of every mount of the host's.
const HARMLESS: u64 = libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV;

/// What is kept of a range of ids.
struct Range {
    /// Made for its first idmapped root: other containers must not depend on idmapped mounts.
    dir: Option<PathBuf>,
    users: Option<UserNamespace>,
}

pub(super) struct Stage {
    /// Of files that belong to whom the disk says.
    plain: Range,
    ranges: Kept<(u32, u32), Range>,
    made: u64,
    /// Its root directory.
    home: fs::File,
}

impl Stage {
    /// Leaves the host's mount namespace, for this thread alone. `mounts` are the places of all layers and launches.
    pub(super) fn enter(mounts: [OwnedFd; 2]) -> Result<Stage, Error> {
        let failed = |errno| Error::new(Step::RootThread, errno);
        let io_failed = |error: io::Error| failed(errno_of(&error));
        // SAFETY: integers only. It gives this thread a root, working directory and mask of its own, too.
        sys::check_int(unsafe { libc::unshare(libc::CLONE_NEWNS) }).map_err(failed)?;
        // SAFETY: integers only.
        unsafe { libc::umask(0) };
        // So that `AsRoot` keeps the capabilities.
        sys::prctl(libc::PR_SET_SECUREBITS, libc::SECBIT_NO_SETUID_FIXUP as _).map_err(failed)?;
        let tmpfs = Some(c"tmpfs");
        let quiet = libc::MS_NOSUID | libc::MS_NODEV;
        sys::mount(None, c"/", None, libc::MS_REC | libc::MS_PRIVATE, None).map_err(failed)?;
        sys::mount(tmpfs, c"/tmp", tmpfs, quiet, Some(c"mode=0700")).map_err(failed)?;
        for dir in ["proc", "ids", "links", "root"] {
            fs::create_dir(Path::new("/tmp").join(dir)).map_err(io_failed)?;
        }
        sys::mount(Some(c"/proc"), c"/tmp/proc", None, libc::MS_BIND, None).map_err(failed)?;
        sys::pivot_into(c"/tmp").map_err(failed)?;
        for mount in &mounts {
            // Private, too: a copy of a shared mount would take part in what the host mounts.
            sys::mount_setattr(mount.as_raw_fd(), false, HARMLESS, None).map_err(failed)?;
        }
        let plain = Range { dir: Some(PLAIN.into()), users: None };
        attach(Path::new(PLAIN), mounts).map_err(io_failed)?;
        let home = fs::File::open("/").map_err(io_failed)?;
        Ok(Stage { plain, ranges: Kept::new(RANGES_MAX), made: 0, home })
    }

    /// Where the layer of that path below the place of all is, with the owners that the disk says, for making it.
    pub(super) fn plain(below: &Path) -> PathBuf {
        Path::new(PLAIN).join(OF_HOST[0]).join(below)
    }

    /// A range of ids, which is made if it is not there, and this thread's own root directory.
    fn range(&mut self, ids: Option<IdRange>) -> Result<(&mut Range, &fs::File), Error> {
        if let Some(ids) = ids
            && self.ranges.get(&key(ids)).is_none()
        {
            self.add(ids)?;
        }
        let range = ids.and_then(|ids| self.ranges.get(&key(ids))).unwrap_or(&mut self.plain);
        Ok((range, &self.home))
    }

    /// The users of a range of ids.
    pub(super) fn users(&mut self, ids: Option<IdRange>) -> Result<Option<&UserNamespace>, Error> {
        Ok(self.range(ids)?.0.users.as_ref())
    }

    /// Makes the directory of a range this thread's root, so that layers and launches are found as the range sees them. The
    /// working directory stays.
    pub(super) fn go_inside(&mut self, ids: Option<IdRange>) -> Result<Inside<'_>, Error> {
        self.made += 1;
        let number = self.made;
        let (range, home) = self.range(ids)?;
        let dir = match range.dir.take() {
            Some(dir) => dir,
            None => map_places(number, range.users.as_ref())?,
        };
        let dir = &*range.dir.insert(dir);
        chroot(dir).map_err(|error| Error::at(Step::RootIds, dir.display().to_string(), errno_of(&error)))?;
        Ok(Inside { home, users: range.users.as_ref() })
    }

    fn add(&mut self, ids: IdRange) -> Result<(), Error> {
        if let Some(old) = self.ranges.evict().and_then(|range| range.dir) {
            for place in OF_HOST.map(|place| old.join(place)) {
                // Never more than the directory itself: should it still be mounted, it is the host's.
                let _ = umount2(&place, MntFlags::MNT_DETACH).map(|()| fs::remove_dir(&place));
            }
            // By name, because something of the host may still be there.
            for place in MOUNT_POINTS {
                let _ = fs::remove_dir(old.join(place));
            }
            let _ = fs::remove_dir(&old);
        }
        self.ranges.insert(key(ids), Range { dir: None, users: Some(UserNamespace::for_mounts(ids)?) });
        Ok(())
    }
}

/// Makes the directory of a range.
fn map_places(number: u64, users: Option<&UserNamespace>) -> Result<PathBuf, Error> {
    let mapped = |place: &str| {
        let failed = |errno| {
            let hint = if refuses_idmap(errno) { " (does its disk support idmapped mounts?)" } else { "" };
            Error::at(Step::RootIds, format!("{place}{hint}"), errno)
        };
        let plain = fs::File::open(Path::new(PLAIN).join(place)).map_err(|error| failed(errno_of(&error)))?;
        detached_mount(plain.as_fd(), false, users).map_err(|error| failed(error.errno))
    };
    let mounts = [mapped(OF_HOST[0])?, mapped(OF_HOST[1])?];
    let dir = Path::new("/ids").join(number.to_string());
    attach(&dir, mounts).map_err(|error| Error::new(Step::RootIds, errno_of(&error)))?;
    Ok(dir)
}

fn key(ids: IdRange) -> (u32, u32) {
    (ids.first, ids.count)
}

/// Mounts what a range has of the host in `dir`.
fn attach(dir: &Path, mounts: [OwnedFd; 2]) -> io::Result<()> {
    for (place, mount) in OF_HOST.iter().zip(mounts) {
        let place = dir.join(place);
        fs::create_dir_all(&place)?;
        move_mount(&mount, c"", CWD, &place, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
    }
    MOUNT_POINTS.iter().try_for_each(|place| fs::create_dir(dir.join(place)))
}

/// This thread with the directory of a range as its root.
pub(super) struct Inside<'a> {
    home: &'a fs::File,
    pub(super) users: Option<&'a UserNamespace>,
}

impl Drop for Inside<'_> {
    fn drop(&mut self) {
        // Only a lost capability can prevent it. Then nothing is found for the next root, which says so.
        let _ = rustix::process::fchdir(self.home).map_err(io::Error::from).and_then(|()| chroot("."));
    }
}

/// An upper directory where overlayfs finds it, for as long as it looks.
pub(super) struct Found {
    path: PathBuf,
    prefix: String,
    mounted: bool,
}

impl Found {
    /// One that does not lie among the others is mounted.
    pub(super) fn of(upper: &Upper, users: Option<&UserNamespace>) -> Result<Self, Error> {
        let prefix = upper.prefix.clone();
        let mount = match &upper.place {
            Ok(below) => {
                let path = Path::new(LAUNCHES).join(below);
                return Ok(Found { path, prefix, mounted: false });
            }
            Err(mount) => mount,
        };
        let users = users.map(|users| users.fd().as_raw_fd());
        sys::mount_setattr(mount.as_raw_fd(), false, HARMLESS, users)
            .map_err(Errno::from_raw_os_error)
            .and_then(|()| move_mount(mount, c"", CWD, UPPER, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH))
            .map_err(at(Step::RootUpper, &upper.path))?;
        Ok(Found { path: UPPER.into(), prefix, mounted: true })
    }

    /// The paths of what the container writes, and of what overlayfs works with.
    pub(super) fn paths(&self) -> [PathBuf; 2] {
        overlay::names(&self.prefix).map(|name| self.path.join(name))
    }
}

impl Drop for Found {
    fn drop(&mut self) {
        if self.mounted {
            let _ = umount2(UPPER, MntFlags::MNT_DETACH);
        }
    }
}

/// This thread as user 0 of a range.
///
/// Overlayfs works on its directories as who has mounted it. Through mounts that show files with the owners of a range,
/// nobody else can make any, and it would become read-only. And as the host's root, a task could use the disk's reserved blocks.
pub(super) struct AsRoot;

impl AsRoot {
    pub(super) fn of(ids: IdRange) -> Self {
        set_ids(ids.first);
        AsRoot
    }
}

impl Drop for AsRoot {
    fn drop(&mut self) {
        set_ids(0);
    }
}

/// Sets as whom this thread works with files.
fn set_ids(id: u32) {
    /// The flag below is of the whole process, and others may make roots too.
    static ONE: Mutex<()> = Mutex::new(());
    let _one = ONE.lock().unwrap_or_else(PoisonError::into_inner);
    // The kernel sets it to `fs.suid_dumpable` with every such change (`commit_creds`), and an agent has keys in its memory.
    let dumpable = sys::prctl(libc::PR_GET_DUMPABLE, 0);
    // SAFETY: integers only. For one with capabilities these always succeed.
    unsafe {
        libc::setfsgid(id);
        libc::setfsuid(id);
    }
    // It can be set to 0 and 1. If it was 2, the kernel has set it to that again.
    let _ = dumpable.and_then(|dumpable| sys::prctl(libc::PR_SET_DUMPABLE, dumpable as libc::c_ulong));
}
