//! The kernel's interfaces that no crate wraps: quotactl_fd(2), and ioctls of project ids and btrfs.
#![allow(unsafe_code, reason = "these are system calls that nobody wraps")]

use std::ffi::{CStr, c_int, c_uint, c_ulong};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::ptr::null_mut;

const PRJQUOTA: c_int = 2;
const Q_XGETQSTATV: c_int = 0x5808;
const FS_QUOTA_PDQ_ACCT: u16 = 1 << 4;
const FS_QUOTA_PDQ_ENFD: u16 = 1 << 5;
/// The unit of a limit in `struct dqblk`; what is used comes in bytes.
const QUOTA_BLOCK: u64 = 1024;

/// Whether project quotas of a file system count, and whether they limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProjectState {
    pub(crate) counts: bool,
    pub(crate) limits: bool,
}

/// What a project has and may have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Project {
    pub(crate) bytes: u64,
    pub(crate) files: u64,
    pub(crate) bytes_max: u64,
    pub(crate) files_max: u64,
}

/// `struct fs_quota_statv`; only its second field is read here.
#[repr(C)]
struct FsQuotaStatv {
    version: i8,
    pad: u8,
    flags: u16,
    rest: [u64; 24],
}

/// Whether the kernel has quotactl_fd(2), which came with Linux 5.14. A file system without quotas answers ENOSYS, too.
pub(crate) fn has_quotactl_fd() -> bool {
    let error = quotactl(-1, libc::Q_GETQUOTA, 0, null_mut()).expect_err("there is no such descriptor");
    error.raw_os_error() != Some(libc::ENOSYS)
}

/// Fails with ENOSYS if the file system has no quotas at all, or none are switched on.
pub(crate) fn project_state(fs: BorrowedFd<'_>) -> io::Result<ProjectState> {
    let mut state = FsQuotaStatv { version: 1, pad: 0, flags: 0, rest: [0; 24] };
    quotactl(fs.as_raw_fd(), Q_XGETQSTATV, 0, (&raw mut state).cast())?;
    let has = |flag| state.flags & flag != 0;
    Ok(ProjectState { counts: has(FS_QUOTA_PDQ_ACCT), limits: has(FS_QUOTA_PDQ_ENFD) })
}

pub(crate) fn project(fs: BorrowedFd<'_>, id: u32) -> io::Result<Project> {
    let mut quota = no_quota();
    match quotactl(fs.as_raw_fd(), libc::Q_GETQUOTA, id, (&raw mut quota).cast()) {
        // So xfs says that nobody has ever used the number.
        Err(error) if error.raw_os_error() == Some(libc::ENOENT) => return Ok(Project::default()),
        result => result?,
    }
    Ok(Project {
        bytes: quota.dqb_curspace,
        files: quota.dqb_curinodes,
        bytes_max: quota.dqb_bhardlimit.saturating_mul(QUOTA_BLOCK),
        files_max: quota.dqb_ihardlimit,
    })
}

/// Limits a project; 0 is no limit.
pub(crate) fn limit_project(fs: BorrowedFd<'_>, id: u32, bytes: u64, files: u64) -> io::Result<()> {
    let mut quota = libc::dqblk {
        // The kernel counts with signed numbers.
        dqb_bhardlimit: bytes.div_ceil(QUOTA_BLOCK).min(i64::MAX as u64 / QUOTA_BLOCK),
        dqb_ihardlimit: files,
        dqb_valid: libc::QIF_BLIMITS | libc::QIF_ILIMITS,
        ..no_quota()
    };
    quotactl(fs.as_raw_fd(), libc::Q_SETQUOTA, id, (&raw mut quota).cast())
}

fn no_quota() -> libc::dqblk {
    libc::dqblk {
        dqb_bhardlimit: 0,
        dqb_bsoftlimit: 0,
        dqb_curspace: 0,
        dqb_ihardlimit: 0,
        dqb_isoftlimit: 0,
        dqb_curinodes: 0,
        dqb_btime: 0,
        dqb_itime: 0,
        dqb_valid: 0,
    }
}

/// `data` must be what `command` reads and writes.
fn quotactl(fs: c_int, command: c_int, id: u32, data: *mut libc::c_void) -> io::Result<()> {
    let command = libc::QCMD(command, PRJQUOTA) as c_uint;
    // SAFETY: the callers pass the structure of their command, or a descriptor with which nothing is written.
    check(unsafe { libc::syscall(libc::SYS_quotactl_fd, fs, command, id, data) } as c_int)
}

/// `struct fsxattr`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct FsXattr {
    flags: u32,
    extsize: u32,
    nextents: u32,
    project: u32,
    cowextsize: u32,
    pad: [u8; 8],
}

/// What is made in such a directory belongs to its project.
const FS_XFLAG_PROJINHERIT: u32 = 0x200;

/// The project of a directory, and whether what is made in it gets the same.
pub(crate) fn project_of(dir: BorrowedFd<'_>) -> io::Result<(u32, bool)> {
    let attributes = attributes(dir)?;
    Ok((attributes.project, attributes.flags & FS_XFLAG_PROJINHERIT != 0))
}

/// Puts a directory, and all that is made in it, into a project.
pub(crate) fn enter_project(dir: BorrowedFd<'_>, project: u32) -> io::Result<()> {
    let old = attributes(dir)?;
    let mut new = FsXattr { project, flags: old.flags | FS_XFLAG_PROJINHERIT, ..old };
    ioctl(dir, request(WRITE, b'X', 32, size_of::<FsXattr>()), &mut new)
}

fn attributes(dir: BorrowedFd<'_>) -> io::Result<FsXattr> {
    let mut attributes = FsXattr::default();
    ioctl(dir, request(READ, b'X', 31, size_of::<FsXattr>()), &mut attributes)?;
    Ok(attributes)
}

const BTRFS: u8 = 0x94;
const BTRFS_SUBVOL_QGROUP_INHERIT: u64 = 1 << 2;
const BTRFS_QGROUP_LIMIT_MAX_EXCL: u64 = 1 << 1;
/// The inode of a subvolume's top directory.
pub(crate) const BTRFS_FIRST_FREE_OBJECTID: u64 = 256;
const BTRFS_ROOT_TREE: u64 = 1;
const BTRFS_QUOTA_TREE: u64 = 8;
const BTRFS_ROOT_BACKREF: u32 = 144;
const BTRFS_QGROUP_INFO: u32 = 242;
const BTRFS_QGROUP_RELATION: u32 = 246;

/// The UUID of a btrfs, by which sysfs calls it.
pub(crate) fn btrfs_uuid(fs: BorrowedFd<'_>) -> io::Result<[u8; 16]> {
    /// `struct btrfs_ioctl_fs_info_args`
    #[repr(C)]
    struct Info {
        max_id: u64,
        devices: u64,
        uuid: [u8; 16],
        rest: [u64; 124],
    }
    let mut info = Info { max_id: 0, devices: 0, uuid: [0; 16], rest: [0; 124] };
    ioctl(fs, request(READ, BTRFS, 31, size_of::<Info>()), &mut info)?;
    Ok(info.uuid)
}

/// Makes a quota group or removes it.
pub(crate) fn make_group(fs: BorrowedFd<'_>, group: u64, make: bool) -> io::Result<()> {
    // `struct btrfs_ioctl_qgroup_create_args`
    let mut arguments = [u64::from(make), group];
    ioctl(fs, request(WRITE, BTRFS, 42, size_of_val(&arguments)), &mut arguments)
}

/// Limits the space that a group has to itself.
pub(crate) fn limit_group(fs: BorrowedFd<'_>, group: u64, bytes: u64) -> io::Result<()> {
    // `struct btrfs_ioctl_qgroup_limit_args`: the group, flags, and four limits. Its request says that it reads.
    let mut arguments = [group, BTRFS_QGROUP_LIMIT_MAX_EXCL, 0, bytes, 0, 0];
    ioctl(fs, request(READ, BTRFS, 43, size_of_val(&arguments)), &mut arguments)
}

/// Makes a subvolume in `parent` that belongs to a group from the start. `name` has at most 255 bytes.
pub(crate) fn make_subvolume(parent: BorrowedFd<'_>, name: &CStr, group: u64) -> io::Result<()> {
    /// `struct btrfs_ioctl_vol_args_v2`
    #[repr(C)]
    struct Arguments {
        fd: i64,
        transid: u64,
        flags: u64,
        inherit_size: u64,
        inherit: *const [u64; 10],
        unused: [u64; 2],
        name: [u8; 4040],
    }
    // `struct btrfs_qgroup_inherit`: flags, three counts of which the first is of groups, five limits, and the group.
    let inherit = [0, 1, 0, 0, 0, 0, 0, 0, 0, group];
    let mut arguments = Arguments {
        fd: 0,
        transid: 0,
        flags: BTRFS_SUBVOL_QGROUP_INHERIT,
        inherit_size: size_of_val(&inherit) as u64,
        inherit: &raw const inherit,
        unused: [0; 2],
        name: [0; 4040],
    };
    let name = name.to_bytes();
    let Some(place) = arguments.name.get_mut(..name.len()) else {
        return Err(io::Error::from_raw_os_error(libc::ENAMETOOLONG));
    };
    place.copy_from_slice(name);
    ioctl(parent, request(WRITE, BTRFS, 24, size_of::<Arguments>()), &mut arguments)
}

/// Whether there is a quota group of this number. Fails with ENOENT if quotas are not switched on.
pub(crate) fn has_group(fs: BorrowedFd<'_>, group: u64) -> io::Result<bool> {
    Ok(search(fs, BTRFS_QUOTA_TREE, 0, BTRFS_QGROUP_INFO, [group; 2])?.items > 0)
}

/// Subvolumes of a group, as many as one call of the kernel tells.
pub(crate) fn members(fs: BorrowedFd<'_>, group: u64) -> io::Result<Vec<u64>> {
    // Members are of a lower level than their group. What it is a member of itself is of a higher.
    let found = search(fs, BTRFS_QUOTA_TREE, group, BTRFS_QGROUP_RELATION, [0, group])?;
    // Each is `struct btrfs_ioctl_search_header`, 4 words of which the third is the offset, and has no data.
    Ok(found.data.as_chunks::<4>().0.iter().take(found.items as usize).map(|header| header[2]).collect())
}

/// The subvolume in which a directory lies.
pub(crate) fn subvolume_of(dir: BorrowedFd<'_>) -> io::Result<u64> {
    /// `struct btrfs_ioctl_ino_lookup_args`
    #[repr(C)]
    struct Lookup {
        tree: u64,
        objectid: u64,
        name: [u64; 510],
    }
    let mut lookup = Lookup { tree: 0, objectid: BTRFS_FIRST_FREE_OBJECTID, name: [0; 510] };
    ioctl(dir, request(READ | WRITE, BTRFS, 18, size_of::<Lookup>()), &mut lookup)?;
    Ok(lookup.tree)
}

/// Whether a subvolume has a place in a directory. One that is being removed has none.
pub(crate) fn has_subvolume(fs: BorrowedFd<'_>, subvolume: u64) -> io::Result<bool> {
    Ok(search(fs, BTRFS_ROOT_TREE, subvolume, BTRFS_ROOT_BACKREF, [0, u64::MAX])?.items > 0)
}

/// `struct btrfs_ioctl_search_args`
#[repr(C)]
struct Search {
    tree: u64,
    objectid: [u64; 2],
    offset: [u64; 2],
    transid: [u64; 2],
    kind: [u32; 2],
    items: u32,
    unused: [u32; 9],
    data: [u64; 499],
}

/// Looks for items of one object and kind whose offset is between these two.
fn search(fs: BorrowedFd<'_>, tree: u64, object: u64, kind: u32, offset: [u64; 2]) -> io::Result<Search> {
    let mut search = Search {
        tree,
        objectid: [object; 2],
        offset,
        transid: [0, u64::MAX],
        kind: [kind; 2],
        items: u32::MAX,
        unused: [0; 9],
        data: [0; 499],
    };
    ioctl(fs, request(READ | WRITE, BTRFS, 17, size_of::<Search>()), &mut search)?;
    Ok(search)
}

const WRITE: c_ulong = 1;
const READ: c_ulong = 2;

/// The number of an ioctl, as `_IOC` of the kernel's headers makes it.
const fn request(direction: c_ulong, kind: u8, number: c_ulong, size: usize) -> c_ulong {
    direction << 30 | (size as c_ulong) << 16 | (kind as c_ulong) << 8 | number
}

/// `data` must be what `request` reads and writes.
fn ioctl<T>(fd: BorrowedFd<'_>, request: c_ulong, data: &mut T) -> io::Result<()> {
    // SAFETY: the callers pass the structure of their request, whose size is part of its number.
    check(unsafe { libc::ioctl(fd.as_raw_fd(), request as _, std::ptr::from_mut(data)) })
}

fn check(result: c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
