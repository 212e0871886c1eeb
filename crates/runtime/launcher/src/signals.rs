//! Whether PID 1 of a container would receive a signal.
//!
//! The kernel discards a signal for the init of a PID namespace if it would only have its default action, and does not
//! tell the sender.

use std::fs;

/// rt_sigtimedwait(2): the native number, and the two of 32-bit x86 and Arm programs.
const SIGTIMEDWAIT: [libc::c_long; 3] = [libc::SYS_rt_sigtimedwait, 177, 421];

/// Whether the process has made provision for `signal`: it catches, blocks, ignores or waits for it. `true` if that cannot
/// be determined, so that the process gets its grace period.
pub(crate) fn is_expected(pid: i32, signal: i32) -> bool {
    // The name of a process need not be UTF-8.
    let read = |file: &str| {
        fs::read(format!("/proc/{pid}/{file}")).ok().map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
    };
    let is_in_status = || read("status").is_none_or(|status| is_in_masks(&status, signal));
    // While a thread is in sigwait(3), as tini and dumb-init are, the awaited signals are missing from its blocked set.
    let waits = || {
        read("syscall").is_none_or(|call| {
            let number = call.split_whitespace().next().and_then(|number| number.parse().ok());
            number.is_some_and(|number| SIGTIMEDWAIT.contains(&number))
        })
    };
    signal == libc::SIGKILL || is_in_status() || waits() || is_in_status()
}

fn is_in_masks(status: &str, signal: i32) -> bool {
    let masks = status.lines().filter_map(|line| {
        let mask = ["SigBlk:", "SigIgn:", "SigCgt:"].into_iter().find_map(|name| line.strip_prefix(name))?;
        u64::from_str_radix(mask.trim(), 16).ok()
    });
    masks.fold(0, |all, mask| all | mask) >> (signal - 1) & 1 == 1
}
