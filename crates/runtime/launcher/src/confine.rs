//! For processes that work on what strangers send: they give up all rights first.

use std::ptr;

use crate::capabilities;
use crate::error::{Error, Step};
use crate::request::spared;
use crate::seccomp::Program;
use crate::sys::{self, Errno};

/// Closes every descriptor but stdin, stdout and stderr. To be called first of all in a program: nobody who has one of the
/// others would know.
pub fn close_descriptors() -> Result<(), Error> {
    step(Step::CloseRange, sys::close_range(3, u32::MAX))
}

/// Drops all capabilities of this process, and those that it could regain by executing a program. It keeps its user.
pub fn drop_capabilities() -> Result<(), Error> {
    if capabilities::permitted() == capabilities::NONE {
        return Ok(());
    }
    // Root in a container may lack CAP_SETPCAP, which this takes.
    let _ = capabilities::bound(capabilities::NONE);
    step(Step::Capset, capabilities::limit_to(capabilities::NONE))
}

/// Makes this process one without rights, which the kernel kills when its parent ends. `parent` is that one's pid.
///
/// With `user`, which only root can give, it becomes that user and group. To be called before there is a second thread:
/// most of this counts only for the calling one and those that it starts.
pub fn give_up_rights(user: Option<u32>, parent: u32) -> Result<(), Error> {
    if spared() {
        step(Step::OomScore, sys::reset_oom_score())?;
    }
    step(Step::Keyring, sys::new_session_keyring())?;
    if let Some(user) = user {
        step(Step::BoundingSet, capabilities::bound(capabilities::NONE))?;
        step(Step::Setgroups, sys::setgroups(&[]))?;
        step(Step::Setresgid, sys::setresgid(user))?;
        step(Step::Setresuid, sys::setresuid(user))?;
    }
    step(Step::Ambient, sys::ambient_clear())?;
    step(Step::Capset, capabilities::limit_to(capabilities::NONE))?;
    // After the change of user, which resets both.
    step(Step::Dumpable, sys::prctl(libc::PR_SET_DUMPABLE, 0))?;
    step(Step::Pdeathsig, sys::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL as libc::c_ulong))?;
    step(Step::NoNewPrivs, sys::prctl(libc::PR_SET_NO_NEW_PRIVS, 1))?;
    // No signal comes if the parent ended before that.
    if std::os::unix::process::parent_id() == parent {
        Ok(())
    } else {
        Err(Error::new(Step::Pdeathsig, libc::ESRCH))
    }
}

impl Program {
    /// Installs the filter for the calling thread and those that it starts, for good. The process must not be able to gain
    /// privileges any more ([`give_up_rights`]).
    pub fn install(&self) -> Result<(), Error> {
        let instructions = self.instructions();
        let filter = libc::sock_fprog {
            len: u16::try_from(instructions.len()).expect("a program has at most 4,096 instructions"),
            // The kernel reads them only.
            filter: ptr::from_ref(&instructions[0]).cast_mut(),
        };
        step(Step::Seccomp, sys::install_filter(&filter))
    }
}

fn step<T>(step: Step, done: Result<T, Errno>) -> Result<(), Error> {
    done.map(drop).map_err(|errno| Error::new(step, errno))
}
