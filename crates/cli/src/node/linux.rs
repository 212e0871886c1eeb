//! The system calls that only Linux has. On other systems, the commands that use them are refused before they start.

#![cfg_attr(not(target_os = "linux"), allow(unused_variables))]

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::process::{Pid, Signal};

use crate::fail::{Code, Failure};

macro_rules! on_linux {
    ($call:expr) => {{
        #[cfg(target_os = "linux")]
        let result = $call.map_err(io::Error::from);
        #[cfg(not(target_os = "linux"))]
        let result = Err(io::ErrorKind::Unsupported.into());
        result
    }};
}

/// Refuses a command that works on this machine's daemons, unless this is Linux.
pub(crate) fn require() -> Result<(), Failure> {
    if cfg!(target_os = "linux") {
        return Ok(());
    }
    Err(Failure::new(Code::Usage, "this command needs Linux, because masters and agents run only there")
        .next("run it on a Linux machine or VM. To use that cluster from here: `proffer login HOST:PORT`"))
}

pub(super) fn pidfd_open(pid: Pid) -> io::Result<OwnedFd> {
    on_linux!(rustix::process::pidfd_open(pid, rustix::process::PidfdFlags::empty()))
}

pub(super) fn pidfd_send_signal(process: &OwnedFd, signal: Signal) -> io::Result<()> {
    on_linux!(rustix::process::pidfd_send_signal(process, signal))
}

pub(crate) fn become_subreaper() -> io::Result<()> {
    on_linux!(nix::sys::prctl::set_child_subreaper(true))
}

pub(crate) fn unmount(point: &Path) -> io::Result<()> {
    on_linux!({
        use rustix::mount::UnmountFlags;
        rustix::mount::unmount(point, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)
    })
}
