//! Attaches files and directories to a container's finished view. Nothing here allocates.
//!
//! A target is resolved one name at a time, and no symbolic link is followed, so nothing in a sandbox or a volume can
//! redirect a mount (CVE-2021-30465).
//!
//! The host's files are read-only, so a mount point cannot be created among them. Instead, the deepest directory that
//! exists is *shadowed*: covered by a tmpfs into which each of its entries is bound. The binds are recursive, so whatever
//! the template hides stays hidden. Overlayfs would drop those covers.

use std::ffi::CStr;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::fs::{
    AtFlags, CWD, FileType, Mode, OFlags, RawDir, chmodat, fstat, mkdirat, mknodat, openat, readlinkat_raw,
    statat, symlinkat,
};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, FsPickFlags, MountAttrFlags, MoveMountFlags, OpenTreeFlags, fsconfig_create,
    fsconfig_reconfigure, fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen, fspick, move_mount,
    open_tree,
};
use rustix::path::Arg;

use crate::child::Failed;
use crate::error::Step;
use crate::request::{GraftPlaced, SANDBOX_PATH};

/// The most grafts of one container.
pub const GRAFTS_MAX: usize = 144;
/// The most entries of a directory that is shadowed. Each takes a mount.
pub const SHADOW_ENTRIES_MAX: usize = 2_048;
/// NAME_MAX of Linux. For a longer name, rustix would allocate.
const NAME_BYTES_MAX: usize = 255;
/// The error number of [`Step::Graft`] has the graft's index above these bits.
const ERRNO_BITS: u32 = 16;

/// A file or directory that a container gets at a path of its choice.
#[derive(Clone, Copy)]
pub struct Graft<'a> {
    /// A detached mount. It is moved: a second container needs another.
    pub mount: BorrowedFd<'a>,
    /// An absolute path that [`is_graft_target`].
    pub target: &'a str,
    pub missing: Missing,
}

/// What is done about a mount point that does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missing {
    /// The launch fails.
    Refuse,
    /// It is created. Only for file systems that belong to the container alone.
    Create,
    /// It is created in a shadow of the host's directory.
    Shadow,
}

/// Whether a path is absolute, normalized, and none of the launcher's own mounts. Paths in the sandbox are allowed.
pub fn is_graft_target(path: &str) -> bool {
    let Some(names) = path.strip_prefix('/') else { return false };
    let is_name = |name: &str| !matches!(name, "" | "." | "..") && name.len() <= NAME_BYTES_MAX;
    let is_in = |dir: &str| std::path::Path::new(path).starts_with(dir);
    let is_reserved = path == "/mnt" || ["/proc", "/sys", "/dev", "/mnt/proffer"].into_iter().any(is_in);
    names.split('/').all(is_name)
        && !path.contains('\0')
        && (!is_reserved || (is_in(SANDBOX_PATH) && path != SANDBOX_PATH))
}

/// Splits the error number of a failed [`Step::Graft`] into the graft's index and the real error number.
pub fn graft_failure(errno: i32) -> (usize, i32) {
    ((errno >> ERRNO_BITS) as usize, errno & ((1 << ERRNO_BITS) - 1))
}

/// Attaches the grafts in their order, as the host's root.
pub(crate) fn attach_all(grafts: &[GraftPlaced]) -> Result<(), Failed> {
    let failed =
        |index: usize| move |errno: Errno| (Step::Graft, (index as i32) << ERRNO_BITS | errno.raw_os_error());
    // Each graft makes at most one.
    let mut shadows = [const { None }; GRAFTS_MAX];
    for (index, graft) in grafts.iter().enumerate() {
        attach(graft, &mut shadows).map_err(failed(index))?;
    }
    shadows.iter().flatten().try_for_each(Shadow::seal).map_err(failed(0))
}

fn attach(graft: &GraftPlaced, shadows: &mut [Option<Shadow>]) -> Result<(), Errno> {
    // SAFETY: a descriptor that this process has kept, and a C string of the arena.
    let (mount, target) = unsafe { (BorrowedFd::borrow_raw(graft.fd), CStr::from_ptr(graft.target)) };
    let is_directory = kind_of(mount)? == FileType::Directory;
    let mut names = target.to_bytes().split(|byte| *byte == b'/').skip(1).enumerate().peekable();
    let mut at = open(CWD, c"/")?;
    while let Some((depth, name)) = names.next() {
        let needs_directory = is_directory || names.peek().is_some();
        let dir = fstat(&at)?;
        // The outcome must not tell a task what is in a directory that it cannot enter.
        if graft.missing == Missing::Shadow && dir.st_mode & 0o001 == 0 {
            return Err(Errno::ACCESS);
        }
        let found = match open(&at, name) {
            Err(Errno::NOENT) if graft.missing != Missing::Refuse => {
                let is_shadow = shadows.iter().flatten().any(|shadow| shadow.device == dir.st_dev);
                if graft.missing == Missing::Shadow && !is_shadow {
                    let free = shadows.iter_mut().find(|shadow| shadow.is_none()).ok_or(Errno::TOOBIG)?;
                    at = open(&free.insert(Shadow::over(&at, depth == 0)?).mount, c".")?;
                }
                create(&at, name, needs_directory)?;
                open(&at, name)?
            }
            found => found?,
        };
        at = match (kind_of(&found)?, needs_directory) {
            (FileType::Directory, false) => return Err(Errno::ISDIR),
            // A file replaces a symbolic link itself.
            (FileType::Directory, true) | (_, false) => found,
            (FileType::Symlink, true) => return Err(Errno::LOOP),
            (_, true) => return Err(Errno::NOTDIR),
        };
    }
    mount_on(mount, &at)
}

/// A tmpfs that covers a directory and shows the same entries.
struct Shadow {
    mount: OwnedFd,
    device: u64,
}

impl Shadow {
    fn over(dir: &OwnedFd, is_root: bool) -> Result<Self, Errno> {
        // The shadow is readable by all, so the original must be.
        if fstat(dir)?.st_mode & 0o005 != 0o005 {
            return Err(Errno::ACCESS);
        }
        // Names are still looked up in the covered directory through this descriptor.
        let covered = openat(dir, c".", OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        let tmpfs = fsopen(c"tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
        fsconfig_set_string(&tmpfs, c"mode", c"755")?;
        fsconfig_create(&tmpfs)?;
        let harmless = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NODEV;
        let mount = fsmount(&tmpfs, FsMountFlags::FSMOUNT_CLOEXEC, harmless)?;
        // First, because the kernel mounts nothing in a detached mount (until Linux 6.15).
        mount_on(&mount, dir)?;
        let mut buffer = [MaybeUninit::uninit(); 4_096];
        let mut entries = RawDir::new(&covered, &mut buffer);
        let mut count = 0;
        while let Some(entry) = entries.next() {
            let entry = entry?;
            if matches!(entry.file_name().to_bytes(), b"." | b"..") {
                continue;
            }
            count += 1;
            if count > SHADOW_ENTRIES_MAX {
                return Err(Errno::TOOBIG);
            }
            match show(&covered, &mount, entry.file_name()) {
                // Removed meanwhile, or the mount point of a FUSE or NFS file system that does not answer root.
                Ok(()) | Err(Errno::NOENT | Errno::ACCESS | Errno::NOTCONN | Errno::STALE) => {}
                Err(errno) => return Err(errno),
            }
        }
        if is_root {
            // A process keeps its root when that is covered. `view::enter_root` says why chroot(2) is enough.
            rustix::process::fchdir(&mount)?;
            rustix::process::chroot(c".")?;
        }
        Ok(Self { device: fstat(&mount)?.st_dev, mount })
    }

    /// Makes the file system read-only, and not just the mount, which a later shadow may have copied.
    fn seal(&self) -> Result<(), Errno> {
        let tmpfs = fspick(&self.mount, c"", FsPickFlags::FSPICK_EMPTY_PATH | FsPickFlags::FSPICK_CLOEXEC)?;
        fsconfig_set_flag(&tmpfs, c"ro")?;
        fsconfig_reconfigure(&tmpfs)
    }
}

/// Makes an entry of a covered directory appear in its shadow. Sockets, pipes and devices are left out.
fn show(covered: &OwnedFd, shadow: &OwnedFd, name: &CStr) -> Result<(), Errno> {
    let found = statat(covered, name, AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT)?;
    match FileType::from_raw_mode(found.st_mode) {
        FileType::Symlink => {
            let mut target = [0u8; 4_097];
            readlinkat_raw(covered, name, &mut target[..4_096])?;
            symlinkat(CStr::from_bytes_until_nul(&target).map_err(|_| Errno::NAMETOOLONG)?, shadow, name)
        }
        kind @ (FileType::Directory | FileType::RegularFile) => {
            let flags = OpenTreeFlags::OPEN_TREE_CLONE
                | OpenTreeFlags::OPEN_TREE_CLOEXEC
                | OpenTreeFlags::AT_RECURSIVE
                | OpenTreeFlags::AT_SYMLINK_NOFOLLOW
                | OpenTreeFlags::AT_NO_AUTOMOUNT;
            let tree = open_tree(covered, name, flags)?;
            create(shadow, name, kind == FileType::Directory)?;
            mount_on(&tree, &open(shadow, name)?)
        }
        _ => Ok(()),
    }
}

fn open(dir: impl AsFd, name: impl Arg) -> Result<OwnedFd, Errno> {
    openat(dir, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
}

fn kind_of(file: impl AsFd) -> Result<FileType, Errno> {
    Ok(FileType::from_raw_mode(fstat(file)?.st_mode))
}

fn create(dir: &OwnedFd, name: impl Arg + Copy, is_directory: bool) -> Result<(), Errno> {
    if !is_directory {
        return mknodat(dir, name, FileType::RegularFile, Mode::empty(), 0);
    }
    mkdirat(dir, name, Mode::empty())?;
    // Whatever this process's mask is.
    chmodat(dir, name, Mode::from_raw_mode(0o755), AtFlags::empty())
}

fn mount_on(mount: impl AsFd, target: &OwnedFd) -> Result<(), Errno> {
    let both = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    move_mount(mount, c"", target, c"", both)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_launchers_own_mounts_are_no_targets() {
        for good in ["/etc/hosts", "/mnt/data", "/mnt/proffer/sandbox/a", "/device", "/tmp"] {
            assert!(is_graft_target(good), "{good}");
        }
        let reserved = ["/", "/mnt", "/proc/1", "/dev", "/mnt/proffer/group/a", "/mnt/proffer/sandbox"];
        for bad in reserved.into_iter().chain(["a", "//proc", "/a/../proc", "/./dev", "/a/"]) {
            assert!(!is_graft_target(bad), "{bad}");
        }
    }
}
