//! What a new process of a container does between clone and execve: the container's init, or a program that joins it.
//! Nothing here allocates, because the heap may not be mapped in this process.
//!
//! The order: close descriptors, enter cgroups and mount namespace, mask /proc, drop privileges, set no_new_privs, install
//! filters, exec. No code of the task runs before that is done. Where a step prevents a known escape, its CVE is named.

use std::ffi::{c_int, c_ulong, c_void};
use std::os::fd::RawFd;
use std::ptr;

use crate::capabilities;
use crate::error::Step;
use crate::hold;
use crate::init;
use crate::payload;
use crate::request::{ExecFailure, Plan};
use crate::sys::{self, Errno, check_int};
use crate::view;

/// A failed step and its error number.
pub(crate) type Failed = (Step, Errno);

/// A message of init on its status socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C)]
pub(crate) struct Record {
    pub(crate) kind: u32,
    pub(crate) step: u32,
    /// An error number, or a wait status.
    pub(crate) value: i32,
}

pub(crate) const RECORD_STARTED: u32 = 1;
pub(crate) const RECORD_SETUP_FAILED: u32 = 2;
pub(crate) const RECORD_EXEC_FAILED: u32 = 3;
pub(crate) const RECORD_EXITED: u32 = 4;
/// Sent together with the descriptor of a terminal.
pub(crate) const RECORD_TERMINAL: u32 = 5;
pub(crate) const RECORD_READY: u32 = 6;
/// Without init: the set-up is complete, so an end of file from now on is the execve.
pub(crate) const RECORD_EXECUTING: u32 = 7;

/// Becomes the container's init.
///
/// # Safety
/// Called once, in a child just cloned with all signals blocked; `plan` lies in memory of this process.
pub(crate) unsafe fn run(plan: *mut Plan) -> ! {
    // SAFETY: the plan was written before the clone, and this process has one thread. Copied, because the plan is
    // written to below.
    let (parent, status, stop_signal) = unsafe { ((*plan).parent_pid, (*plan).status, (*plan).stop_signal) };
    // PID 1 signals all processes that it sees. Any other init must not, so this is asked of the kernel and not of the plan.
    // SAFETY: getpid cannot fail.
    let is_pid_1 = unsafe { libc::getpid() } == 1;
    // SAFETY: as above.
    let has_capabilities = unsafe { &*plan }.init_needs_capabilities();
    // SAFETY: as above; nothing writes to the plan meanwhile.
    if let Err((step, errno)) = set_up(unsafe { &*plan }) {
        report(status, Record { kind: RECORD_SETUP_FAILED, step: step as u32, value: errno });
        sys::exit(1);
    }
    // SAFETY: as above.
    if unsafe { (*plan).no_init } {
        // SAFETY: the plan is this process's own.
        if let Err((step, errno)) = unsafe { become_program(plan) } {
            report(status, failed(step, errno));
        }
        sys::exit(127);
    }
    // SAFETY: the plan is this process's own.
    let payload = unsafe { start_payload(plan) }.unwrap_or_else(|(step, errno)| {
        report(status, failed(step, errno));
        sys::exit(1);
    });
    // Only now: a process may ask to be traced only if its tracer has all of its capabilities, and a held payload does.
    if has_capabilities && let Err(errno) = capabilities::limit_to(capabilities::OF_INIT) {
        report(status, failed(Step::Capset, errno));
        sys::exit(1);
    }
    // A task of user 0 can list /proc/1/fd, although it cannot open anything there.
    let _ = sys::close_range(0, status as u32 - 1);
    let _ = sys::close_range(status as u32 + 1, u32::MAX);
    report(status, Record { kind: RECORD_STARTED, step: 0, value: 0 });
    init::wait(is_pid_1, parent, payload, status, stop_signal)
}

/// Executes the program as PID 1. Returns only if that fails.
///
/// # Safety
/// As [`run`].
unsafe fn become_program(plan: *mut Plan) -> Result<(), Failed> {
    // SAFETY: by the caller's promise the plan may be read here.
    let (hold, status) = unsafe { ((*plan).hold, (*plan).status) };
    if hold {
        // SAFETY: the caller's promise.
        unsafe { try_program(plan) }?;
        report(status, Record { kind: RECORD_READY, step: 0, value: 0 });
        wait_for_gate(status);
    }
    // SAFETY: no arguments.
    step(Step::Setsid, check_int(unsafe { libc::setsid() }))?;
    report(status, Record { kind: RECORD_EXECUTING, step: 0, value: 0 });
    // SAFETY: no child shares the plan any more.
    payload::exec(unsafe { &*plan })
}

/// Finds out whether the program can be executed. PID 1 has no parent in the container that could hold it at its execve, so
/// a held child executes the program instead, and is killed before its first instruction.
///
/// # Safety
/// As [`run`].
unsafe fn try_program(plan: *mut Plan) -> Result<(), Failed> {
    // SAFETY: the caller's promise; the child no longer uses the plan when `clone_payload` returns.
    let tried = unsafe {
        // The supervisor must receive only the terminal of the real program.
        let terminal = std::mem::replace(&mut (*plan).terminal, ptr::null());
        let tried = clone_payload(plan);
        (*plan).terminal = terminal;
        tried
    };
    match tried {
        Err((Step::Hold, _)) => {
            // SAFETY: no status is written; the plan as above.
            unsafe {
                libc::waitpid(-1, ptr::null_mut(), 0);
                hold::look_for_program(&*plan)
            }
        }
        Ok(child) => {
            step(Step::Execve, hold::wait_for_stop(child))?;
            // SAFETY: integers only; the child is not reaped yet.
            unsafe {
                libc::kill(child, libc::SIGKILL);
                libc::waitpid(child, ptr::null_mut(), libc::__WALL);
            }
            Ok(())
        }
        Err(failed) => Err(failed),
    }
}

/// Starts the payload and returns its pid once its program runs. A program that is to be held is reported as ready when
/// it could run, and waits for the supervisor to let it go.
///
/// # Safety
/// As [`run`].
unsafe fn start_payload(plan: *mut Plan) -> Result<c_int, Failed> {
    // SAFETY: by the caller's promise the plan may be read here.
    let (hold, status) = unsafe { ((*plan).hold, (*plan).status) };
    let ready = || {
        report(status, Record { kind: RECORD_READY, step: 0, value: 0 });
        wait_for_gate(status);
    };
    // SAFETY: the caller's promise.
    match unsafe { clone_payload(plan) } {
        // Tracing may be forbidden to everyone, by Yama or by a filter around the supervisor.
        Err((Step::Hold, _)) => {
            // SAFETY: as above; the payload that shared the plan has ended.
            hold::look_for_program(unsafe { &*plan })?;
            ready();
            // SAFETY: as above.
            unsafe {
                (*plan).hold = false;
                clone_payload(plan)
            }
        }
        Ok(payload) if hold => {
            step(Step::Execve, hold::wait_for_stop(payload))?;
            ready();
            hold::let_go(payload);
            Ok(payload)
        }
        started => started,
    }
}

/// Clones the payload and waits until it has executed its program or failed to.
///
/// # Safety
/// As [`run`].
unsafe fn clone_payload(plan: *mut Plan) -> Result<c_int, Failed> {
    // SAFETY: until its execve the payload runs on this stack in this memory while this thread waits
    // (CLONE_VFORK), and it writes nothing of it but `failure`, which is read anew because the compiler cannot know.
    unsafe {
        (*plan).failure = ExecFailure { step: 0, errno: 0 };
        (*plan).init_pid = libc::getpid();
        let flags = libc::CLONE_VM | libc::CLONE_VFORK | libc::SIGCHLD;
        let cloned = libc::clone(payload::run, (*plan).stack_top.cast(), flags, plan.cast());
        let payload = step(Step::ForkPayload, check_int(cloned))?;
        let ExecFailure { step, errno } = ptr::read_volatile(&raw const (*plan).failure);
        Step::from_number(step).map_or(Ok(payload), |step| Err((step, errno)))
    }
}

/// Becomes a program in a running container.
///
/// # Safety
/// As [`run`]; the child was cloned into the container's pid namespace.
pub(crate) unsafe fn run_joined(plan: *mut Plan) -> ! {
    // SAFETY: the plan was written before the clone, and this process has one thread.
    let plan = unsafe { &*plan };
    if let Err((step, errno)) = set_up(plan).and_then(|()| payload::exec(plan)) {
        report(plan.status, failed(step, errno));
    }
    sys::exit(127)
}

/// The record of a failed step. Failures caused by the task's settings have another kind than those of the node.
fn failed(step: Step, errno: Errno) -> Record {
    let own = matches!(step, Step::Chdir | Step::Execve);
    let kind = if own { RECORD_EXEC_FAILED } else { RECORD_SETUP_FAILED };
    Record { kind, step: step as u32, value: errno }
}

/// Sends a record with a descriptor.
pub(crate) fn report_with(status: c_int, record: Record, fd: RawFd) -> Result<(), Errno> {
    // SAFETY: plain arithmetic.
    const SPACE: usize = unsafe { libc::CMSG_SPACE(size_of::<RawFd>() as u32) } as usize;
    let mut space = [0u64; SPACE.div_ceil(8)];
    let mut slice =
        libc::iovec { iov_base: ptr::from_ref(&record).cast_mut().cast(), iov_len: size_of::<Record>() };
    // SAFETY: everything that the message points to is owned here and as long as it says; the control buffer has
    // room for one header with one descriptor.
    let sent = unsafe {
        let mut message = std::mem::zeroed::<libc::msghdr>();
        message.msg_iov = &mut slice;
        message.msg_iovlen = 1;
        message.msg_control = space.as_mut_ptr().cast();
        message.msg_controllen = SPACE as _;
        let header = libc::CMSG_FIRSTHDR(&message);
        (*header).cmsg_level = libc::SOL_SOCKET;
        (*header).cmsg_type = libc::SCM_RIGHTS;
        (*header).cmsg_len = libc::CMSG_LEN(size_of::<RawFd>() as u32) as _;
        libc::CMSG_DATA(header).cast::<RawFd>().write_unaligned(fd);
        libc::sendmsg(status, &message, libc::MSG_NOSIGNAL)
    };
    sys::check(sent as _).map(drop)
}

pub(crate) fn report(status: c_int, record: Record) {
    // SAFETY: the record is plain data. An error is ignored: if the supervisor is gone, PDEATHSIG ends this process.
    unsafe {
        libc::send(status, ptr::from_ref(&record).cast(), size_of::<Record>(), libc::MSG_NOSIGNAL);
    }
}

pub(crate) fn step<T>(step: Step, result: Result<T, Errno>) -> Result<T, Failed> {
    result.map_err(|errno| (step, errno))
}

fn set_up(plan: &Plan) -> Result<(), Failed> {
    // First of all, so that nobody can trace this process while it has the supervisor's descriptors (CVE-2016-9962). Then
    // all are closed that are not needed (CVE-2024-21626).
    step(Step::Dumpable, sys::prctl(libc::PR_SET_DUMPABLE, 0))?;
    enter_groups(plan)?;
    // SAFETY: the array was copied with this length.
    close_all_but(unsafe { std::slice::from_raw_parts(plan.keep, plan.keep_count) })?;
    if plan.join >= 0 {
        // In a new container only the payload makes a session, not init: each session is an autogroup of the scheduler, which
        // costs time.
        // SAFETY: no arguments.
        step(Step::Setsid, check_int(unsafe { libc::setsid() }))?;
    }
    // If SIGCHLD were ignored, as it may be inherited, the kernel would reap the payload and its status would be lost.
    sys::default_action(libc::SIGCHLD);
    // Done here because the host's /proc is still mounted.
    if plan.oom_first {
        step(Step::OomScore, sys::set_oom_score(c"1000"))?;
    } else if plan.spared {
        step(Step::OomScore, sys::reset_oom_score())?;
    }
    if plan.apparmor {
        crate::apparmor::enter();
    }
    wait_for_gate(plan.status);
    if plan.linux {
        if plan.join >= 0 {
            view::join(plan)?
        } else {
            view::enter(plan)?
        }
        // As root, so that the keyring does not count against the quota of the task's user.
        step(Step::Keyring, sys::new_session_keyring())?;
    }
    drop_privileges(plan)?;
    if !plan.allows_setuid {
        step(Step::NoNewPrivs, sys::prctl(libc::PR_SET_NO_NEW_PRIVS, 1))?;
    }
    if plan.has_pid_namespace && plan.join >= 0 {
        // It ends with the container's init, which ends with its parent.
        return Ok(());
    }
    die_with_parent(plan)
}

/// Moves this process into its v1 groups. Moving another process takes a lock that every fork, exec and exit on the machine
/// needs, which can take milliseconds. A thread that moves itself, through `tasks`, does not take it.
fn enter_groups(plan: &Plan) -> Result<(), Failed> {
    // SAFETY: the array was copied with this length, and the descriptors are this process's own copies.
    for &group in unsafe { std::slice::from_raw_parts(plan.groups, plan.group_count) } {
        // SAFETY: one byte of static memory.
        let written = unsafe { libc::write(group, c"0".as_ptr().cast(), 1) };
        step(Step::CgroupMove, sys::check(written as libc::c_long))?;
    }
    Ok(())
}

/// Closes all descriptors but those in `keep`, which is in ascending order.
fn close_all_but(keep: &[c_int]) -> Result<(), Failed> {
    let mut first = 0u32;
    for &fd in keep {
        let fd = fd as u32;
        if fd > first {
            step(Step::CloseRange, sys::close_range(first, fd - 1))?;
        }
        first = fd + 1;
    }
    step(Step::CloseRange, sys::close_range(first, u32::MAX))
}

/// Waits for one byte from the parent, which sends it when it has taken note of this process. A closed socket means that the
/// parent is gone.
fn wait_for_gate(status: c_int) {
    let mut byte = 0u8;
    loop {
        // SAFETY: one byte is owned here.
        let read = unsafe { libc::recv(status, (&raw mut byte).cast::<c_void>(), 1, 0) };
        match read {
            1 => return,
            -1 if sys::errno() == libc::EINTR => {}
            _ => sys::exit(1),
        }
    }
}

fn drop_privileges(plan: &Plan) -> Result<(), Failed> {
    if plan.user_namespace >= 0 {
        // After all mounts. The container's other namespaces then belong to the host's user namespace, so that no capability
        // in this one applies to them. And from inside a user namespace the template could not be entered.
        step(Step::EnterUser, sys::setns(plan.user_namespace, libc::CLONE_NEWUSER))?;
    }
    if plan.privileged {
        // Before the capability to do so is dropped, and as the user namespace numbers them.
        // SAFETY: the array was copied with this length.
        let groups = unsafe { std::slice::from_raw_parts(plan.supplementary, plan.supplementary_count) };
        step(Step::Setgroups, sys::setgroups(groups))?;
        // Here, because entering a user namespace fills it.
        step(Step::BoundingSet, capabilities::bound(plan.bounding))?;
    }
    step(Step::Ambient, sys::ambient_clear())?;
    let binds_low_ports = plan.uid != 0 && plan.capabilities == capabilities::NET_BIND_SERVICE;
    if binds_low_ports || plan.allows_setuid {
        step(Step::Capset, sys::prctl(libc::PR_SET_KEEPCAPS, 1))?;
    }
    if plan.privileged {
        step(Step::Setresgid, sys::setresgid(plan.gid))?;
        step(Step::Setresuid, sys::setresuid(plan.uid))?;
    }
    // The inheritable set is emptied (CVE-2022-29162). What execve(2) gives user 0 is what it has here, for that is all
    // that the bounding set leaves and no_new_privs adds nothing.
    // So init keeps what it needs even if the task has dropped that.
    let of_init = if plan.init_needs_capabilities() { capabilities::OF_INIT } else { capabilities::NONE };
    // Without no_new_privs, installing a filter takes this one. It is not in the bounding set, so execve(2) drops it.
    let for_filter = if plan.allows_setuid { capabilities::SYS_ADMIN } else { capabilities::NONE };
    step(Step::Capset, capabilities::limit_to(plan.capabilities | of_init | for_filter))?;
    if binds_low_ports {
        step(Step::Capset, capabilities::pass_on_low_ports(plan.capabilities | of_init))?;
    }
    // Changing the user has reset the dumpable flag to the system's default.
    step(Step::Dumpable, sys::prctl(libc::PR_SET_DUMPABLE, 0)).map(drop)
}

fn die_with_parent(plan: &Plan) -> Result<(), Failed> {
    // After the last change of user, which clears this setting. An init that is not PID 1 gets a signal that it handles,
    // because it has to kill its descendants.
    let signal = if plan.has_pid_namespace || plan.join >= 0 { libc::SIGKILL } else { libc::SIGUSR1 };
    step(Step::Pdeathsig, sys::prctl(libc::PR_SET_PDEATHSIG, signal as c_ulong))?;
    if !plan.has_pid_namespace && plan.join < 0 {
        step(Step::Subreaper, sys::prctl(libc::PR_SET_CHILD_SUBREAPER, 1))?;
    }
    // If the parent died before the line above, there will be no signal. getppid(2) does not help, since it returns 0 in a
    // new pid namespace, nor does the socket, since a process cloned later may have a copy of its other end. So the parent's
    // pidfd is polled. The kernel sends these signals and marks a process as dead under one lock, which waitpid(2) takes as
    // well. Hence a parent that does not appear dead after the waitpid will send the signal.
    let mut poll = libc::pollfd { fd: plan.parent, events: libc::POLLIN, revents: 0 };
    // SAFETY: no status is written; one entry.
    unsafe {
        libc::waitpid(-1, ptr::null_mut(), libc::WNOHANG);
        libc::poll(&mut poll, 1, 0);
    }
    if poll.revents != 0 {
        sys::exit(1);
    }
    Ok(())
}
