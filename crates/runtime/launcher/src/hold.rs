//! Holding a program back once it is known that it can be executed.
//!
//! Members of a task group start together or not at all. Whether a program can be executed, the kernel says only when it
//! is: a file may be missing, not executable, of another format, or have an interpreter that is any of these. So a held
//! payload executes its program while init traces it, for which the kernel stops it before the program's first instruction.

use std::ffi::{c_int, c_long};

use crate::child::{Failed, step};
use crate::error::Step;
use crate::request::Plan;
use crate::sys::{Errno, check, check_int};

/// In the payload: has the kernel stop this process when it has executed a program. Any signal would stop it before, while
/// init waits for the execve; only processes outside of the container could send one.
pub(crate) fn stop_at_exec() -> Result<(), Errno> {
    trace(libc::PTRACE_TRACEME as _, 0, 0)
}

/// In init: waits until the payload has stopped there. The error is what execve(2) would have said, had the kernel noticed
/// before it gave up the old program: then it can only kill the process.
pub(crate) fn wait_for_stop(payload: c_int) -> Result<(), Errno> {
    loop {
        let mut status = 0;
        // SAFETY: `status` is owned here.
        check_int(unsafe { libc::waitpid(payload, &mut status, libc::__WALL) })?;
        if !libc::WIFSTOPPED(status) {
            return Err(libc::ENOEXEC);
        }
        if libc::WSTOPSIG(status) == libc::SIGTRAP {
            // Should init end before it lets the payload go, the payload ends too.
            return trace(libc::PTRACE_SETOPTIONS as _, payload, libc::PTRACE_O_EXITKILL as c_int);
        }
        trace(libc::PTRACE_CONT as _, payload, libc::WSTOPSIG(status))?;
    }
}

/// In init: lets the program run. One that was killed meanwhile shows by its end.
pub(crate) fn let_go(payload: c_int) {
    let _ = trace(libc::PTRACE_DETACH as _, payload, 0);
}

/// Releases a thread that has made this process its tracer with `PTRACE_TRACEME`, and has stopped with `signal`. Programs do
/// that to detect a debugger. SIGTRAP is not passed on, because tracing causes one at each execve.
pub(crate) fn detach(thread: c_int, signal: c_int) {
    let _ = trace(libc::PTRACE_DETACH as _, thread, if signal == libc::SIGTRAP { 0 } else { signal });
}

/// In init, where processes cannot be traced: whether there is a program to execute, as far as a look at its file tells.
pub(crate) fn look_for_program(plan: &Plan) -> Result<(), Failed> {
    // SAFETY: the paths are C strings of the arena, the array of programs ends with a null pointer.
    unsafe {
        if !plan.working_directory.is_null() {
            step(Step::Chdir, check_int(libc::chdir(plan.working_directory)))?;
        } else if plan.sandbox >= 0 && !plan.linux {
            step(Step::Chdir, check_int(libc::fchdir(plan.sandbox)))?;
        }
        let mut result = Err(libc::ENOENT);
        let mut program = plan.programs;
        while result.is_err() && !(*program).is_null() {
            match check_int(libc::access(*program, libc::X_OK)) {
                Err(libc::ENOENT | libc::ENOTDIR) => {}
                looked => result = looked,
            }
            program = program.add(1);
        }
        // Init keeps no directory of the task's busy.
        step(Step::Chdir, check_int(libc::chdir(c"/".as_ptr())))?;
        step(Step::Execve, result).map(drop)
    }
}

fn trace(request: c_long, pid: c_int, data: c_int) -> Result<(), Errno> {
    // By its number, for the C libraries differ in the types.
    // SAFETY: these requests take integers only.
    check(unsafe { libc::syscall(libc::SYS_ptrace, request, c_long::from(pid), 0, c_long::from(data)) })
        .map(drop)
}
