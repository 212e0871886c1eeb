//! The template: a mount namespace that each Linux container of a supervisor copies instead of building its own.
//!
//! A short-lived child builds it once, and an open descriptor keeps it alive. Copying it takes a thirtieth of the time that
//! building it does.

use std::collections::BTreeSet;
use std::ffi::{CStr, CString};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::fcntl::OFlag;
use nix::sys::stat::Mode;

use crate::bare;
use crate::cgroups::Hierarchies;
use crate::dev;
use crate::error::{Error, Step};
use crate::host_mounts::{self, HostMount};
use crate::request::{EXECUTOR_PATH, GROUP_PATH, SANDBOX_PATH};
use crate::seqpacket;
use crate::spawn::errno_of;
use crate::sys;

/// Directories that are hidden from tasks on every host.
const COVERED: [&str; 4] = ["/var/run", "/home", "/root", "/var/tmp"];
/// Places where something else is mounted, in the template or for each container, which hides what the host has there.
const REPLACED: [&str; 6] = ["/run", "/mnt", "/proc", "/dev", "/tmp", "/sys/fs/cgroup"];
/// Parts of /sys that are hidden: the machine's serial numbers, and energy counters, which leak secrets of other processes
/// (CVE-2020-8694).
const SYS_COVERED: [&str; 2] = ["/sys/firmware", "/sys/devices/virtual/powercap"];
/// Places of /sys that are empty directories once they are unmounted. Each mount fewer makes each launch faster.
const SYS_DETACHED: [&str; 5] =
    ["/sys/kernel/debug", "/sys/kernel/tracing", "/sys/kernel/security", "/sys/fs/bpf", "/sys/fs/pstore"];
/// Where other container runtimes mount the roots and volumes of their containers.
const RUNTIMES: [&str; 6] = [
    "/var/lib/docker",
    "/var/lib/containerd",
    "/var/lib/containers",
    "/var/lib/kubelet",
    "/var/lib/lxd",
    "/var/lib/incus",
];
const OWN_NAMESPACES: &str = "/proc/self/ns";
/// The files of /etc that [`Template::build_with`] replaces.
pub const ETC_FILES: [&str; 2] = ["hosts", "resolv.conf"];
/// Directories that tasks need. A socket in one of them is hidden by itself, so that a socket which is created there later is
/// not. Any other directory with a socket is hidden as a whole.
const SYSTEM: [&str; 4] = ["/usr", "/etc", "/lib", "/bin"];
const SYSTEM_ITSELF: [&str; 6] = ["/", "/var", "/var/lib", "/opt", "/srv", "/sbin"];

/// The mount namespace, and what is needed with it.
#[derive(Debug)]
pub struct Template {
    namespace: OwnedFd,
    /// The same without the host's files.
    bare: OwnedFd,
    null: OwnedFd,
    cgroups: Hierarchies,
    pub(crate) has_apparmor: bool,
}

impl Template {
    /// Builds the namespace from the host's current mounts. Hidden are, besides what always is, each of `covers` that
    /// exists, and every directory in which a unix socket of this network namespace is bound.
    ///
    /// Must be called before [`heap::keep_out_of_children`](crate::heap::keep_out_of_children), because the child that
    /// builds it uses the heap.
    pub fn build(covers: &[PathBuf]) -> Result<Template, Error> {
        Self::build_with(covers, None)
    }

    /// The same, with the [`ETC_FILES`] of the directory `etc` in place of the host's, where both exist.
    pub fn build_with(covers: &[PathBuf], etc: Option<&Path>) -> Result<Template, Error> {
        let failed = |errno| Error::new(Step::TemplateChild, errno);
        let cgroups = Hierarchies::detect();
        let (own, childs) = seqpacket::pair().map_err(|error| failed(errno_of(&error)))?;
        // SAFETY: glibc's fork leaves the allocator usable in the child, even of a threaded process.
        let pid = unsafe { libc::fork() };
        if pid == 0 {
            drop(own);
            build_and_send(covers, etc, &cgroups, &childs);
            sys::exit(0);
        }
        drop(childs);
        if pid < 0 {
            return Err(failed(sys::errno()));
        }
        // SAFETY: no status is written. The child ends by itself: it waits for nothing.
        while unsafe { libc::waitpid(pid, std::ptr::null_mut(), 0) } == -1 && sys::errno() == libc::EINTR {}
        match seqpacket::recv(own.as_fd()) {
            Ok(Some(answer)) => match <[OwnedFd; 3]>::try_from(answer.descriptors) {
                Ok([namespace, null, bare]) => {
                    Ok(Template { namespace, bare, null, cgroups, has_apparmor: crate::apparmor::prepare() })
                }
                Err(_) => Err(decode_error(&answer.body)),
            },
            _ => Err(failed(libc::ECHILD)),
        }
    }

    /// /dev/null of the template, open for reading and writing. The host's must not be passed to a container: a task that
    /// runs as the host's user 0 owns it and could change its mode for the whole host. This one is on a read-only mount.
    pub fn null(&self) -> BorrowedFd<'_> {
        self.null.as_fd()
    }

    /// The namespace that a container copies: with the host's files, or without them for one that has a root of its own.
    pub(crate) fn namespace(&self, own_root: bool) -> RawFd {
        if own_root { self.bare.as_raw_fd() } else { self.namespace.as_raw_fd() }
    }

    /// The cgroup hierarchies for which it has directories.
    pub(crate) fn cgroups(&self) -> &Hierarchies {
        &self.cgroups
    }
}

fn build_and_send(covers: &[PathBuf], etc: Option<&Path>, cgroups: &Hierarchies, answer: &OwnedFd) {
    match build_here(covers, etc, cgroups) {
        Ok(made) => {
            let _ = seqpacket::send(answer.as_fd(), b"ns", &made.each_ref().map(AsFd::as_fd));
        }
        Err(error) => {
            let object = error.object.unwrap_or_default();
            let text = format!("{} {} {object}", error.step as u32, error.errno);
            let _ = seqpacket::send(answer.as_fd(), text.as_bytes(), &[]);
        }
    }
}

fn decode_error(text: &[u8]) -> Error {
    let text = String::from_utf8_lossy(text);
    let mut words = text.splitn(3, ' ');
    let step = words.next().and_then(|word| word.parse().ok()).and_then(Step::from_number);
    let errno = words.next().and_then(|word| word.parse().ok()).unwrap_or(libc::EIO);
    let object = words.next().filter(|object| !object.is_empty()).map(str::to_owned);
    Error { step: step.unwrap_or(Step::TemplateChild), errno, object }
}

/// Makes this process's mount namespace the template, and returns it with its /dev/null and the one without the host's
/// files.
fn build_here(covers: &[PathBuf], etc: Option<&Path>, cgroups: &Hierarchies) -> Result<[OwnedFd; 3], Error> {
    // All users need access to the directories made here, whatever the supervisor's mask is.
    // SAFETY: integers only, and the mask is this short-lived process's own.
    unsafe { libc::umask(0o022) };
    // SAFETY: integers only.
    sys::check_int(unsafe { libc::unshare(libc::CLONE_NEWNS) })
        .and_then(|_| sys::mount(None, c"/", None, libc::MS_REC | libc::MS_PRIVATE, None))
        .map_err(|errno| Error::new(Step::TemplateUnshare, errno))?;
    // These need the host's /proc, which is unmounted below.
    let namespaces = fs::File::open(OWN_NAMESPACES)
        .map_err(|error| Error::at(Step::TemplateSend, OWN_NAMESPACES, errno_of(&error)))?;
    let namespace = own_mount_namespace(&namespaces)?;
    let dirs = cover_dirs(covers)?;
    let (socket_dirs, socket_files) = socket_covers();
    for place in ["/run", "/mnt", "/proc", "/dev", "/tmp", "/sys"] {
        require_directory(place)?;
    }
    let mounts = host_mounts::list();
    enter_read_only_root()?;
    let etc_files = ETC_FILES.map(|name| etc_file(etc, name));
    // A mount that is only covered would keep its file system in use after the host has unmounted it.
    host_mounts::detach(mounts.iter().filter(|mount| is_left_out(&mount.point, &dirs)));
    for place in REPLACED.iter().chain(&SYS_DETACHED) {
        detach_all(place)?;
    }
    empty_and_mnt()?;
    own_dev()?;
    cgroups.make_places()?;
    for (place, file) in etc_files.iter().flatten() {
        // move_mount(2) does not follow a symbolic link, so the file replaces it.
        sys::move_mount(file.as_raw_fd(), &c_path(place))
            .map_err(|errno| Error::at(Step::TemplateMount, place.display().to_string(), errno))?;
    }
    let sys_dirs = SYS_COVERED.iter().map(PathBuf::from);
    for dir in dirs.into_iter().chain(socket_dirs).chain(sys_dirs) {
        cover(&dir, c"/run")?;
    }
    for file in socket_files {
        cover(&file, c"/dev/null")?;
    }
    let null = fs::File::options().read(true).write(true).open("/dev/null");
    let null = null.map_err(|error| Error::at(Step::TemplateSend, "/dev/null", errno_of(&error)))?;
    let bare = bare::leave_host_files().and_then(|()| own_mount_namespace(&namespaces))?;
    Ok([namespace, null.into(), bare])
}

/// The mount namespace that this process is in now. Its /proc may be gone.
fn own_mount_namespace(namespaces: &fs::File) -> Result<OwnedFd, Error> {
    nix::fcntl::openat(namespaces, "mnt", OFlag::O_RDONLY | OFlag::O_CLOEXEC, Mode::empty())
        .map_err(|errno| Error::at(Step::TemplateSend, OWN_NAMESPACES, errno as i32))
}

/// The directories to hide, outermost first, with symbolic links resolved and without those that are hidden anyway.
fn cover_dirs(extra: &[PathBuf]) -> Result<BTreeSet<PathBuf>, Error> {
    let mut dirs = BTreeSet::new();
    for path in COVERED.iter().map(Path::new).chain(extra.iter().map(PathBuf::as_path)) {
        let Ok(real) = fs::canonicalize(path) else { continue };
        if real == Path::new("/") || !real.is_dir() {
            return Err(Error::at(Step::TemplateCover, path.display().to_string(), libc::EINVAL));
        }
        if !replaced(&real) {
            dirs.insert(real);
        }
    }
    Ok(dirs)
}

fn replaced(path: &Path) -> bool {
    REPLACED.iter().any(|place| path.starts_with(place))
}

fn is_left_out(point: &Path, covers: &BTreeSet<PathBuf>) -> bool {
    let is_of_runtime =
        point.parent().is_some_and(|parent| RUNTIMES.iter().any(|dir| parent.starts_with(dir)));
    is_of_runtime || replaced(point) || covers.iter().any(|dir| point.starts_with(dir))
}

/// The watched mounts of the host that a template would have.
pub fn shown_mounts<'a>(mounts: &'a [HostMount], covers: &[PathBuf]) -> Vec<&'a HostMount> {
    let covers = cover_dirs(covers).unwrap_or_default();
    host_mounts::watched(mounts).filter(|mount| !is_left_out(&mount.point, &covers)).collect()
}

/// What a template built now would hide because of unix sockets: directories, and single sockets in directories that tasks
/// need. Places that were not in this set when a template was built can be reached from its containers.
pub fn socket_places() -> BTreeSet<PathBuf> {
    let (mut places, files) = socket_covers();
    places.extend(files);
    places
}

/// The places of unix sockets: directories to hide, and single sockets to hide. A read-only mount does not prevent
/// connect(2).
fn socket_covers() -> (BTreeSet<PathBuf>, BTreeSet<PathBuf>) {
    let (mut dirs, mut files) = (BTreeSet::new(), BTreeSet::new());
    let Ok(table) = fs::read("/proc/net/unix") else { return (dirs, files) };
    for path in bound_paths(&table) {
        let Some((parent, name)) = path.parent().zip(path.file_name()) else { continue };
        let Ok(parent) = fs::canonicalize(parent) else { continue };
        let file = parent.join(name);
        if replaced(&file) || !fs::symlink_metadata(&file).is_ok_and(|meta| meta.file_type().is_socket()) {
            continue;
        }
        let system = SYSTEM.iter().any(|dir| parent.starts_with(dir))
            || SYSTEM_ITSELF.iter().any(|dir| parent == Path::new(dir))
            || parent.as_os_str().as_bytes().starts_with(b"/lib");
        if system {
            files.insert(file);
        } else {
            dirs.insert(parent);
        }
    }
    (dirs, files)
}

/// The absolute paths in /proc/net/unix. They are the eighth column and may contain spaces. Abstract names, which begin with
/// `@`, are skipped.
fn bound_paths(table: &[u8]) -> impl Iterator<Item = PathBuf> + '_ {
    table.split(|&byte| byte == b'\n').skip(1).filter_map(|line| {
        let start = line.iter().position(|&byte| byte == b'/')?;
        let columns = line[..start].split(|&byte| byte == b' ').filter(|word| !word.is_empty()).count();
        (columns == 7).then(|| PathBuf::from(std::ffi::OsStr::from_bytes(&line[start..])))
    })
}

fn require_directory(place: &str) -> Result<(), Error> {
    let failed = |errno| Error::at(Step::TemplatePlace, place, errno);
    let meta = fs::symlink_metadata(place).map_err(|error| failed(errno_of(&error)))?;
    if meta.is_dir() { Ok(()) } else { Err(failed(libc::ENOTDIR)) }
}

/// Replaces the root by a recursive, read-only clone of itself.
fn enter_read_only_root() -> Result<(), Error> {
    let root = sys::open_tree_clone(libc::AT_FDCWD, c"/", true)
        .map_err(|errno| Error::new(Step::TemplateClone, errno))?;
    let attributes = libc::MOUNT_ATTR_RDONLY | libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV;
    sys::mount_setattr(root, true, attributes, None)
        .map_err(|errno| Error::new(Step::TemplateReadOnly, errno))?;
    sys::move_mount(root, c"/tmp")
        .and_then(|()| sys::pivot_into(c"/tmp"))
        .map_err(|errno| Error::new(Step::TemplatePivot, errno))
}

/// A file of /etc, and a mount of what is to replace it: the file of that name in `etc`, or else the one behind a link into a
/// hidden directory, as with systemd-resolved. Without that tasks could not resolve host names.
fn etc_file(etc: Option<&Path>, name: &str) -> Option<(PathBuf, OwnedFd)> {
    let place = Path::new("/etc").join(name);
    let given =
        etc.map(|dir| dir.join(name)).filter(|file| file.is_file() && place.symlink_metadata().is_ok());
    let source =
        given.or_else(|| fs::canonicalize(&place).ok().filter(|real| replaced(real) && real.is_file()))?;
    // The root is read-only by now, and so is this.
    let fd = sys::open_tree_clone(libc::AT_FDCWD, &c_path(&source), false).ok()?;
    // SAFETY: just opened and owned by nobody else.
    Some((place, unsafe { OwnedFd::from_raw_fd(fd) }))
}

/// Unmounts everything at `place` and below.
fn detach_all(place: &str) -> Result<(), Error> {
    let path = c_path(Path::new(place));
    loop {
        // SAFETY: a C string.
        match sys::check_int(unsafe { libc::umount2(path.as_ptr(), libc::MNT_DETACH) }) {
            Ok(_) => {}
            // Not a mount point any more, or not there.
            Err(libc::EINVAL | libc::ENOENT) => return Ok(()),
            Err(errno) => return Err(Error::at(Step::TemplateMount, place, errno)),
        }
    }
}

/// Makes /run, an empty read-only directory that is also bound over hidden directories, and /mnt, with the directories on
/// which a container's own are mounted.
fn empty_and_mnt() -> Result<(), Error> {
    let at = |place: &'static str| move |errno| Error::at(Step::TemplateMount, place, errno);
    let quiet = libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;
    let tmpfs = Some(c"tmpfs");
    sys::mount(tmpfs, c"/run", tmpfs, quiet | libc::MS_RDONLY, Some(c"mode=0755,size=4k"))
        .map_err(at("/run"))?;
    sys::mount(tmpfs, c"/mnt", tmpfs, quiet, Some(c"mode=0755,size=64k")).map_err(at("/mnt"))?;
    for place in [SANDBOX_PATH, GROUP_PATH, EXECUTOR_PATH] {
        fs::create_dir_all(place).map_err(|error| at(place)(errno_of(&error)))?;
    }
    // Read-only only now that the directories are made.
    sys::mount(None, c"/mnt", None, libc::MS_REMOUNT | libc::MS_RDONLY | quiet, None).map_err(at("/mnt"))
}

/// Makes /dev with the harmless devices, read-only and shared by all containers.
fn own_dev() -> Result<(), Error> {
    let at = |name: &str, errno| Error::at(Step::TemplateDevice, format!("/dev/{name}"), errno);
    let flags = libc::MS_NOSUID | libc::MS_NOEXEC;
    let tmpfs = Some(c"tmpfs");
    sys::mount(tmpfs, c"/dev", tmpfs, flags, Some(c"mode=0755,size=64k")).map_err(|errno| at("", errno))?;
    for (name, major, minor) in dev::NODES {
        let path = c_path(&Path::new("/dev").join(name));
        let device = libc::makedev(major, minor);
        // SAFETY: a C string.
        sys::check_int(unsafe { libc::mknod(path.as_ptr(), libc::S_IFCHR | 0o666, device) })
            .map_err(|errno| at(name, errno))?;
        // The umask has removed write permission for others.
        fs::set_permissions(Path::new("/dev").join(name), fs::Permissions::from_mode(0o666))
            .map_err(|error| at(name, errno_of(&error)))?;
    }
    for (name, target) in dev::LINKS {
        std::os::unix::fs::symlink(target, Path::new("/dev").join(name))
            .map_err(|error| at(name, errno_of(&error)))?;
    }
    for name in dev::DIRS {
        fs::create_dir(Path::new("/dev").join(name)).map_err(|error| at(name, errno_of(&error)))?;
    }
    sys::mount(None, c"/dev", None, libc::MS_REMOUNT | libc::MS_RDONLY | flags, None)
        .map_err(|errno| at("", errno))
}

/// Hides `path` by binding `source` over it. It may be gone because a directory above it is hidden already.
fn cover(path: &Path, source: &CStr) -> Result<(), Error> {
    match sys::mount(Some(source), &c_path(path), None, libc::MS_BIND, None) {
        Ok(()) | Err(libc::ENOENT) => Ok(()),
        Err(errno) => Err(Error::at(Step::TemplateCover, path.display().to_string(), errno)),
    }
}

fn c_path(path: &Path) -> CString {
    // No path contains a NUL: they come from the kernel or from the command line.
    CString::new(path.as_os_str().as_bytes()).unwrap_or_else(|_: std::ffi::NulError| c"".into())
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        io::Error::new(io::Error::from_raw_os_error(error.errno).kind(), error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bound_paths_are_read_from_the_table() {
        let table = b"Num       RefCount Protocol Flags    Type St Inode Path\n\
            ffff: 00000002 00000000 00010000 0001 01 123 /run/a b.sock\n\
            ffff: 00000002 00000000 00010000 0001 01 124 @/abstract\n\
            ffff: 00000002 00000000 00010000 0005 01 126\n\
            ffff: 00000002 00000000 00010000 0005 01 125 /x\n";
        let paths = bound_paths(table).collect::<Vec<_>>();
        assert_eq!(paths, [PathBuf::from("/run/a b.sock"), PathBuf::from("/x")]);
    }
}
