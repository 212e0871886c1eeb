//! The container's init after the payload has started: it forwards the request to stop, reaps, and reports.

use std::ffi::c_int;
use std::ptr;

use crate::child::{RECORD_EXITED, Record, report};
use crate::sys;
use crate::tree;

/// Rounds of killing what is left of a plain process tree: new children may appear between two looks.
const KILL_ROUNDS: usize = 200;

/// Waits until the payload has ended, reports its wait status, and ends. If it is PID 1, the kernel then kills
/// the pid namespace; otherwise this process kills its descendants first. A SIGTERM from the supervisor goes to everyone, or
/// as `stop_signal`, if that is not 0, to the payload.
pub(crate) fn wait(is_pid_1: bool, parent: i32, payload: i32, status: c_int, stop_signal: c_int) -> ! {
    // Signals from outside the pid namespace show no sender; without one the sender is the supervisor.
    let outside = if is_pid_1 { 0 } else { parent };
    // SAFETY: an owned set and owned signal information throughout.
    unsafe {
        let mut set = std::mem::zeroed::<libc::sigset_t>();
        libc::sigemptyset(&mut set);
        for signal in [libc::SIGCHLD, libc::SIGTERM, libc::SIGUSR1] {
            libc::sigaddset(&mut set, signal);
        }
        loop {
            let mut info = std::mem::zeroed::<libc::siginfo_t>();
            match libc::sigwaitinfo(&set, &mut info) {
                libc::SIGTERM if info.si_pid() == outside && stop_signal == 0 => terminate(is_pid_1),
                libc::SIGTERM if info.si_pid() == outside => {
                    libc::kill(payload, stop_signal);
                }
                libc::SIGUSR1 if !is_pid_1 && info.si_pid() == outside => {
                    finish(is_pid_1, status, kill_tree(payload));
                }
                libc::SIGCHLD => {
                    if let Some(ended) = reap(payload) {
                        finish(is_pid_1, status, Some(ended));
                    }
                }
                _ => {}
            }
        }
    }
}

fn finish(is_pid_1: bool, status: c_int, ended: Option<c_int>) -> ! {
    if !is_pid_1 {
        kill_tree(0);
    }
    if let Some(value) = ended {
        report(status, Record { kind: RECORD_EXITED, step: 0, value });
    }
    sys::exit(0)
}

fn terminate(is_pid_1: bool) {
    if is_pid_1 {
        // Pid 1 reaches every other process of its namespace and nothing else.
        // SAFETY: integers only.
        unsafe { libc::kill(-1, libc::SIGTERM) };
    } else {
        tree::signal_descendants(libc::SIGTERM);
    }
}

/// Reaps what has ended; the payload's status if it is among them.
fn reap(payload: i32) -> Option<c_int> {
    let mut found = None;
    loop {
        let mut status = 0;
        // SAFETY: `status` is owned here.
        let pid = unsafe { libc::waitpid(-1, &mut status, libc::WNOHANG) };
        if pid <= 0 {
            return found;
        }
        if libc::WIFSTOPPED(status) {
            crate::hold::detach(pid, libc::WSTOPSIG(status));
        } else if pid == payload {
            found = Some(status);
        }
    }
}

/// Kills every descendant until none is left, as far as that can be done without a namespace; the payload's
/// status if it was reaped here.
fn kill_tree(payload: i32) -> Option<c_int> {
    let mut found = None;
    for _ in 0..KILL_ROUNDS {
        found = reap(payload).or(found);
        // Every descendant whose ancestors have ended is a child of this process: no child, no descendant.
        // SAFETY: no status is written, and WNOWAIT leaves what has ended for `reap`.
        let none = unsafe {
            let mut info = std::mem::zeroed::<libc::siginfo_t>();
            libc::waitid(libc::P_ALL, 0, &mut info, libc::WEXITED | libc::WNOHANG | libc::WNOWAIT) == -1
        };
        if none {
            break;
        }
        tree::signal_descendants(libc::SIGKILL);
        let pause = libc::timespec { tv_sec: 0, tv_nsec: 1_000_000 };
        // SAFETY: `pause` is owned here.
        unsafe { libc::nanosleep(&pause, ptr::null_mut()) };
    }
    found
}
