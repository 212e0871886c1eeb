//! Running a program in a container that already runs.

use std::cell::{Cell, RefCell};
use std::ffi::c_ulong;
use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::sync::Mutex;

use crate::capabilities;
use crate::child::{RECORD_EXEC_FAILED, RECORD_SETUP_FAILED, run_joined};
use crate::container::{Container, Event, Received, Signalled, decode, receive};
use crate::error::{Error, Step};
use crate::request::{Call, Extra, Isolation, Prepared, Request, Sandbox, prepare};
use crate::spawn::{clone, errno_of, open_gate, own_pidfd, status_socket};
use crate::sys;

/// Runs a program, or `call`, in the namespaces of the running `container`, as a child of this process. User, user namespace,
/// limits, filters and cgroups are those of `request`, and should be what the container was launched with. `isolation` must
/// be the container's. Host name and mounts are not used. A plain container has no namespaces to enter. Never waits for the
/// child.
///
/// The program ends with the container, or earlier by [`Joined::kill`].
pub fn join(container: &Container, request: &Request<'_>, call: Option<Call<'_>>) -> Result<Joined, Error> {
    let linux = matches!(request.isolation, Isolation::Linux(_));
    if linux != container.is_linux() {
        return Err(Error::at(Step::Join, "another isolation", libc::EINVAL));
    }
    if request.uid == 0 && request.user_namespace.is_none() && !container.admits_host_root() {
        let why = "the node's root can enter only a container that was started as that user";
        return Err(Error::at(Step::Join, why, libc::EPERM));
    }
    reap_dropped();
    let (own, childs) = status_socket()?;
    let sandbox = match request.sandbox {
        Some(Sandbox::Dir(dir)) if !linux => Some(dir.as_raw_fd()),
        _ => None,
    };
    let join = Some(container.pidfd().as_raw_fd());
    let status = childs.as_raw_fd();
    // Only needed without a pid namespace, with which the program ends by itself.
    let own_pidfd = if request.has_pid_namespace() { None } else { Some(own_pidfd()?) };
    let parent = own_pidfd.as_ref().map(AsRawFd::as_raw_fd);
    // Never more than a launch as this user would get.
    let capabilities = if request.uid == 0 { container.root_capabilities() } else { capabilities::NONE };
    // A call executes no program, and so would keep the capability that installing its filter takes.
    let allows_setuid = container.allows_setuid && request.user_namespace.is_some() && call.is_none();
    let extra = Extra {
        status,
        parent,
        sandbox,
        join,
        call,
        capabilities,
        setuid_gains: allows_setuid.then(|| container.root_capabilities()),
        apparmor: container.apparmor,
        ..Extra::default()
    };
    let prepared = prepare(request, &extra)?;
    let (pid, pidfd) = if linux {
        clone_inside(container, request, &prepared)?
    } else {
        clone(request, 0, run_joined, &prepared)?
    };
    drop((prepared, childs));
    let joined = Joined {
        pid,
        pidfd,
        status: own,
        said: Cell::new(false),
        ended: Cell::new(false),
        reaped: Cell::new(false),
        terminal: RefCell::new(None),
    };
    // On failure `joined` is dropped, which kills the child.
    open_gate(joined.status.as_fd())?;
    Ok(joined)
}

/// Clones a process in the container's pid namespace, which an existing process cannot enter. The child must be undumpable
/// from the start, because processes of the container can see it at once (CVE-2016-9962).
fn clone_inside(
    container: &Container,
    request: &Request<'_>,
    prepared: &Prepared,
) -> Result<(i32, OwnedFd), Error> {
    let failed = |errno| Error::new(Step::Join, errno);
    let own = fs::File::open("/proc/self/ns/pid").map_err(|error| failed(errno_of(&error)))?;
    let dumpable = sys::prctl(libc::PR_GET_DUMPABLE, 0).map_err(failed)?;
    sys::prctl(libc::PR_SET_DUMPABLE, 0).map_err(failed)?;
    let result =
        sys::setns(container.pidfd().as_raw_fd(), libc::CLONE_NEWPID).map_err(failed).and_then(|()| {
            let result = clone(request, 0, run_joined, prepared);
            if sys::setns(own.as_raw_fd(), libc::CLONE_NEWPID).is_err() {
                // All later containers would be made inside this one and end with it.
                std::process::abort();
            }
            result
        });
    // The other possible value, 2, cannot be set.
    if dumpable == 1 {
        sys::prctl(libc::PR_SET_DUMPABLE, dumpable as c_ulong).map_err(failed)?;
    }
    result
}

/// A program that joined a container. Dropping this kills it unless it has been reaped.
#[derive(Debug)]
pub struct Joined {
    pid: i32,
    pidfd: OwnedFd,
    status: OwnedFd,
    /// Whether a failure or the start has been reported.
    said: Cell<bool>,
    ended: Cell<bool>,
    reaped: Cell<bool>,
    terminal: RefCell<Option<OwnedFd>>,
}

impl Joined {
    /// Its pid as this process sees it.
    pub fn pid(&self) -> i32 {
        self.pid
    }

    /// Readable when [`event`](Self::event) has something to say.
    pub fn status_fd(&self) -> BorrowedFd<'_> {
        self.status.as_fd()
    }

    /// Readable when [`reap`](Self::reap) will succeed.
    pub fn pidfd(&self) -> BorrowedFd<'_> {
        self.pidfd.as_fd()
    }

    /// The next event, if there is one. Never waits, and never returns [`Event::Exited`]: see [`reap`](Self::reap). A child
    /// that is killed before its program starts may be reported as started.
    pub fn event(&self) -> Option<Event> {
        if self.ended.get() {
            return Some(Event::Closed);
        }
        match receive(self.status.as_fd())? {
            Received::Record(record) => {
                self.said.set(matches!(record.kind, RECORD_SETUP_FAILED | RECORD_EXEC_FAILED));
                Some(decode(record))
            }
            Received::Terminal(fd) => {
                self.terminal.replace(Some(fd));
                Some(Event::Terminal)
            }
            // The execve has closed the socket.
            Received::End => {
                self.ended.set(true);
                Some(if self.said.replace(true) { Event::Closed } else { Event::Started })
            }
        }
    }

    /// The master side of the program's terminal, after [`Event::Terminal`].
    pub fn take_terminal(&self) -> Option<OwnedFd> {
        self.terminal.take()
    }

    /// Sends a signal to the program alone.
    pub fn signal(&self, signal: i32) -> Signalled {
        if self.reaped.get() {
            return Signalled::Gone;
        }
        // SAFETY: no signal information is passed.
        let result = unsafe {
            let none = std::ptr::null::<libc::siginfo_t>();
            libc::syscall(libc::SYS_pidfd_send_signal, self.pidfd.as_raw_fd(), signal, none, 0)
        };
        if result == 0 { Signalled::Sent } else { Signalled::Gone }
    }

    /// Sends a signal to the program and what it started in its own process group.
    pub fn signal_group(&self, signal: i32) -> Signalled {
        // SAFETY: integers only. It is not reaped, so the pid still belongs to it.
        let sent = !self.reaped.get() && unsafe { libc::kill(-self.pid, signal) } == 0;
        if sent { Signalled::Sent } else { self.signal(signal) }
    }

    /// Kills the program and what it started in its own process group. What has left that group ends with the container.
    pub fn kill(&self) -> Signalled {
        if !self.reaped.get() {
            // SAFETY: integers only. It is not reaped, so the pid still belongs to it. It leads its process group, or will
            // and has no children yet.
            unsafe { libc::kill(-self.pid, libc::SIGKILL) };
        }
        self.signal(libc::SIGKILL)
    }

    /// Its wait status once it has ended. Never waits, and succeeds once.
    ///
    /// If a process of the container traces it, there is no status until the tracer lets
    /// go, although [`pidfd`](Self::pidfd) is readable. The caller must then try again later, not at once.
    pub fn reap(&self) -> io::Result<Option<i32>> {
        let mut status = 0;
        // SAFETY: `status` is owned here; the pid is ours until it is reaped.
        match unsafe { libc::waitpid(self.pid, &mut status, libc::WNOHANG) } {
            0 => Ok(None),
            -1 => Err(io::Error::last_os_error()),
            _ => {
                self.reaped.set(true);
                Ok(Some(status))
            }
        }
    }
}

impl Drop for Joined {
    fn drop(&mut self) {
        if !self.reaped.get() {
            self.kill();
            // Not waited for, because that may never end if a process of the container traces it.
            if let Ok(mut unreaped) = UNREAPED.lock() {
                unreaped.push(self.pid);
            }
            reap_dropped();
        }
    }
}

/// Processes that were dropped before they could be reaped.
static UNREAPED: Mutex<Vec<i32>> = Mutex::new(Vec::new());

/// Reaps processes that were dropped before they had ended. Their containers cannot end before that. Never waits; returns
/// `true` if some are left. [`join`] does this too.
pub fn reap_dropped() -> bool {
    UNREAPED.lock().is_ok_and(|mut unreaped| {
        // SAFETY: no status is written. The pids are ours until they are reaped here.
        unreaped.retain(|&pid| unsafe { libc::waitpid(pid, std::ptr::null_mut(), libc::WNOHANG) } == 0);
        !unreaped.is_empty()
    })
}

/// Releases the threads that have made this process their tracer, as those of a joined program or a PID 1 can. Otherwise they
/// would stay stopped, or as zombies keep their container from ending. To be called after SIGCHLD.
///
/// `is_owned` recognizes the pid of a [`Container`] or [`Joined`], which is not reaped here. Never waits; returns `true` if it
/// must be called again later.
pub fn release_tracees(is_owned: impl Fn(i32) -> bool) -> bool {
    /// A task must not keep the caller busy.
    const AT_ONCE: usize = 256;
    let is_dropped = |pid| UNREAPED.lock().is_ok_and(|unreaped| unreaped.contains(&pid));
    for _ in 0..AT_ONCE {
        // `__WCLONE` excludes ordinary children, unless they are traced. A tracer is always notified of stops.
        let flags = libc::WEXITED | libc::WNOHANG | libc::WNOWAIT | libc::__WCLONE;
        // SAFETY: `info` is owned here, and stays zero if there is nothing to report.
        let (pid, code, signal) = unsafe {
            let mut info = std::mem::zeroed::<libc::siginfo_t>();
            libc::waitid(libc::P_ALL, 0, &mut info, flags);
            (info.si_pid(), info.si_code, info.si_status())
        };
        if pid == 0 {
            return false;
        } else if code == libc::CLD_TRAPPED {
            crate::hold::detach(pid, signal);
        } else if is_owned(pid) || is_dropped(pid) {
            break;
        } else {
            // SAFETY: no status is written.
            unsafe { libc::waitpid(pid, std::ptr::null_mut(), libc::WNOHANG | libc::__WALL) };
        }
    }
    true
}
