//! Cloning a container's init.

use std::ffi::c_int;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

use nix::sys::socket::{AddressFamily, SockFlag, SockType, socketpair};

use crate::capabilities;
use crate::child;
use crate::container::Container;
use crate::error::{Error, Step};
use crate::request::{Extra, INHERITED_MAX, Isolation, Plan, Prepared, Request, Sandbox, prepare};
use crate::sys::{self, CloneArgs, Errno};
use crate::user_namespace::{UserNamespace, detached_mount, refuses_idmap};

/// Clones the container's init and returns without waiting for it. [`Container::event`] reports whether the set-up and the
/// execve succeed.
///
/// The calling thread must live as long as the container: the kernel kills init when the thread ends.
pub fn spawn(request: &Request<'_>) -> Result<Container, Error> {
    let (own, childs) = status_socket()?;
    // Out of the way of the numbers that the inherited descriptors will get.
    let raise = |fd: BorrowedFd<'_>| {
        let raised = rustix::io::fcntl_dupfd_cloexec(fd, 4 + INHERITED_MAX as RawFd);
        raised.map_err(|errno| Error::new(Step::Stdio, errno.raw_os_error()))
    };
    let childs = if request.inherited.is_empty() {
        childs
    } else {
        raise(childs.as_fd()).inspect(|_| drop(childs))?
    };
    let inherited = request.inherited.iter().copied().map(raise).collect::<Result<Vec<_>, _>>()?;
    let parent = own_pidfd()?;
    let linux = matches!(request.isolation, Isolation::Linux(_));
    // Mounts that are made here. They are dropped after the clone, when the child has copies.
    let mut made = Vec::new();
    let mut place = |source, read_only| match source {
        Sandbox::Dir(dir) if linux => {
            made.push(place_of(dir, read_only, request.user_namespace)?);
            Ok(made[made.len() - 1].as_raw_fd())
        }
        Sandbox::Mount(fd) | Sandbox::Dir(fd) => Ok(fd.as_raw_fd()),
    };
    let sandbox = request.sandbox.map(|source| place(source, false)).transpose()?;
    let mounts = request.mounts.iter().map(|mount| place(mount.source, mount.read_only));
    let mounts = mounts.collect::<Result<Vec<_>, _>>()?;
    let extra = Extra {
        status: childs.as_raw_fd(),
        parent: Some(parent.as_raw_fd()),
        sandbox,
        mounts,
        apparmor: crate::apparmor::applies_to(request),
        inherited: inherited.iter().map(AsRawFd::as_raw_fd).collect(),
        capabilities: match request.uid {
            0 => root_capabilities(request),
            _ if request.privileges.binds_low_ports => {
                capabilities::NET_BIND_SERVICE & capabilities::permitted()
            }
            _ => capabilities::NONE,
        },
        setuid_gains: request.allows_setuid().then(|| root_capabilities(request)),
        ..Extra::default()
    };
    let prepared = prepare(request, &extra)?;
    let mut flags = 0;
    if linux {
        // The cgroup namespace is made later, or its root would be this process's group. The mount namespace is the
        // template's.
        flags |= libc::CLONE_NEWUTS;
        flags |= if request.has_pid_namespace() { libc::CLONE_NEWPID } else { 0 };
        flags |= if request.share.is_some() { 0 } else { libc::CLONE_NEWIPC };
    }
    let (pid, pidfd) = clone(request, flags, child::run, &prepared)?;
    drop((prepared, childs, made));
    let container = Container::new(pid, pidfd, own, request);
    if let Err(error) = open_gate(container.status_fd()) {
        container.abandon();
        return Err(error);
    }
    Ok(container)
}

/// Those of root in a container that has files and users of its own, or privileges. In others no process has any.
pub(crate) fn root_capabilities(request: &Request<'_>) -> capabilities::Set {
    let privileges = request.privileges;
    let set = match request.user_namespace {
        Some(_) if request.has_docker_root() => capabilities::OF_DOCKER,
        Some(_) if request.root.is_some() => capabilities::OF_ROOT,
        None if privileges.unconfined => capabilities::permitted(),
        None if privileges.added != 0 => capabilities::OF_ROOT | privileges.added,
        None if privileges.host_pids && request.root.is_some() => capabilities::OF_ROOT,
        Some(_) | None => capabilities::NONE,
    };
    set & !privileges.dropped
}

/// Makes a detached mount of a directory for a container. With a user namespace it is an idmapped mount, so that files
/// belong to the same user numbers inside as on disk. If the file system does not support that, the owner of the directory
/// itself is changed, and existing files in it keep theirs.
fn place_of(
    dir: BorrowedFd<'_>,
    read_only: bool,
    namespace: Option<&UserNamespace>,
) -> Result<OwnedFd, Error> {
    let Some(namespace) = namespace else { return detached_mount(dir, read_only, None) };
    match detached_mount(dir, read_only, Some(namespace)) {
        Err(error) if refuses_idmap(error.errno) => {
            let failed = |errno: nix::Error| Error::new(Step::SandboxAttr, errno as i32);
            let stat = nix::sys::stat::fstat(dir).map_err(failed)?;
            // If this was done before, the owner is outside of the namespace's range and `host_id` returns `None`.
            if let (Some(uid), Some(gid)) = (namespace.host_id(stat.st_uid), namespace.host_id(stat.st_gid)) {
                nix::unistd::fchown(dir, Some(uid.into()), Some(gid.into())).map_err(failed)?;
            }
            detached_mount(dir, read_only, None)
        }
        mounted => mounted,
    }
}

/// Sends the byte that the child waits for. If the child is gone, its events and wait status say so.
pub(crate) fn open_gate(status: BorrowedFd<'_>) -> Result<(), Error> {
    let byte = 1u8;
    // SAFETY: one byte is read.
    let sent = unsafe { libc::send(status.as_raw_fd(), (&raw const byte).cast(), 1, libc::MSG_NOSIGNAL) };
    match sys::check(sent as libc::c_long) {
        Ok(_) | Err(libc::EPIPE | libc::ECONNRESET) => Ok(()),
        Err(errno) => Err(Error::new(Step::Gate, errno)),
    }
}

/// Makes the status socket: our end, which is non-blocking, and the child's. Both are 3 or above, because the payload's
/// stdin, stdout and stderr take the numbers below.
pub(crate) fn status_socket() -> Result<(OwnedFd, OwnedFd), Error> {
    let failed = |error: nix::Error| Error::new(Step::StatusSocket, error as i32);
    let flags = SockFlag::SOCK_CLOEXEC;
    let (own, childs) = socketpair(AddressFamily::Unix, SockType::SeqPacket, None, flags).map_err(failed)?;
    let (own, childs) = (above_stdio(own)?, above_stdio(childs)?);
    nix::fcntl::fcntl(&own, nix::fcntl::FcntlArg::F_SETFL(nix::fcntl::OFlag::O_NONBLOCK)).map_err(failed)?;
    Ok((own, childs))
}

/// A pidfd of this process, 3 or above.
pub(crate) fn own_pidfd() -> Result<OwnedFd, Error> {
    above_stdio(sys::own_pidfd().map_err(|errno| Error::new(Step::Pdeathsig, errno))?)
}

fn above_stdio(fd: OwnedFd) -> Result<OwnedFd, Error> {
    if fd.as_raw_fd() >= 3 {
        return Ok(fd);
    }
    let moved = nix::fcntl::fcntl(&fd, nix::fcntl::FcntlArg::F_DUPFD_CLOEXEC(3))
        .map_err(|error| Error::new(Step::StatusSocket, error as i32))?;
    // SAFETY: just duplicated and owned by nobody else.
    Ok(unsafe { OwnedFd::from_raw_fd(moved) })
}

/// The function that a child runs and never returns from. Safe to call once, in a process that was just cloned with all
/// signals blocked.
pub(crate) type Entry = unsafe fn(*mut Plan) -> !;

/// Clones a process that runs `child`, directly into the request's v2 group if it has one.
pub(crate) fn clone(
    request: &Request<'_>,
    flags: c_int,
    child: Entry,
    prepared: &Prepared,
) -> Result<(i32, OwnedFd), Error> {
    let mut pidfd: RawFd = -1;
    let mut args = CloneArgs {
        flags: (flags | libc::CLONE_PIDFD) as u64,
        pidfd: (&raw mut pidfd).addr() as u64,
        exit_signal: libc::SIGCHLD as u64,
        ..CloneArgs::default()
    };
    if let Some(cgroup) = request.cgroup_dir {
        args.flags |= sys::CLONE_INTO_CGROUP;
        args.cgroup = cgroup.as_raw_fd() as u64;
    }
    // Blocked in the child too: it must not run this process's handlers, nor lose a SIGTERM that comes before it waits for
    // signals.
    let mask = sys::block_all_signals();
    // SAFETY: the child only ever runs `child`, which touches its plan, its stack and statics.
    let result = unsafe {
        match sys::clone3(&args) {
            Ok(0) => child(prepared.plan()),
            other => other,
        }
    };
    sys::set_signal_mask(&mask);
    let pid = result.map_err(|errno: Errno| Error::new(Step::Clone, errno))?;
    // SAFETY: written by the kernel, owned by nobody else.
    Ok((pid, unsafe { OwnedFd::from_raw_fd(pidfd) }))
}

/// The error number of an `io::Error`, EIO if it has none.
pub(crate) fn errno_of(error: &io::Error) -> Errno {
    error.raw_os_error().unwrap_or(libc::EIO)
}
