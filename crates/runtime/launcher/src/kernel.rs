//! The oldest supported kernels, and the check for them.
//!
//! | needed by | Linux | newest interface used |
//! |---|---|---|
//! | every container | 5.9 | `close_range`; also `clone3` into a cgroup (5.7) and pidfds (5.3) |
//! | namespaces | 5.12 | `mount_setattr`; also `setns` by pidfd and `hidepid=invisible` (5.8) |

use std::fmt;

use crate::sys;

/// A release of Linux, without its patch level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(u32, u32);

/// The oldest kernel for containers without namespaces.
pub const PLAIN: Version = Version(5, 9);
/// The oldest kernel for [`Isolation::Linux`](crate::Isolation::Linux).
pub const NAMESPACES: Version = Version(5, 12);
/// Before this kernel, any use of the v1 controllers `net_cls` and `net_prio` disables the socket filters of cgroup v2.
pub const HYBRID_SOCKETS: Version = Version(5, 15);

impl Version {
    /// The running kernel's, if its release starts with two numbers.
    pub fn running() -> Option<Self> {
        Self::parse(&rustix::system::uname().release().to_string_lossy())
    }

    fn parse(release: &str) -> Option<Self> {
        let mut numbers = release.split(|c: char| !c.is_ascii_digit());
        Some(Self(numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

/// Checks that this kernel can run containers, with or without `namespaces`. The error says why not, and what to do.
pub fn check(namespaces: bool) -> Result<(), String> {
    check_version(Version::running(), namespaces)?;
    // A sandbox around this process can hide system calls that the kernel has.
    let calls = [
        ("clone3", libc::SYS_clone3, true),
        ("close_range", libc::SYS_close_range, true),
        ("pidfd_open", libc::SYS_pidfd_open, true),
        ("mount_setattr", libc::SYS_mount_setattr, namespaces),
    ];
    match calls.into_iter().find(|&(_, number, is_needed)| is_needed && is_missing(number)) {
        None => Ok(()),
        Some((name, ..)) => Err(format!(
            "the system call {name} is not available; if the agent runs in a container or sandbox, allow {name} in \
             its seccomp profile"
        )),
    }
}

fn check_version(running: Option<Version>, namespaces: bool) -> Result<(), String> {
    let needed = if namespaces { NAMESPACES } else { PLAIN };
    let Some(running) = running.filter(|running| *running < needed) else { return Ok(()) };
    let instead =
        if running >= PLAIN { ", or use `--containerizer cgroup`, which does not isolate tasks" } else { "" };
    Err(format!(
        "the kernel is too old: this is Linux {running}, and Linux {needed} or later is required. \
         Upgrade the kernel{instead}"
    ))
}

fn is_missing(number: libc::c_long) -> bool {
    let none: libc::c_long = 0;
    // SAFETY: each of these calls rejects -1 followed by zeros with EINVAL, before it reads memory or has any effect.
    let result = unsafe { libc::syscall(number, none - 1, none, none, none, none) };
    sys::check(result) == Err(libc::ENOSYS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_kernels_are_refused_with_the_required_version() {
        let checked = |release, namespaces| check_version(Version::parse(release), namespaces);
        for release in ["5.12.0", "5.14.0-427.el9.x86_64", "6.1.0-18-amd64", "7.0", "unknown"] {
            assert_eq!(checked(release, true), Ok(()), "{release}");
        }
        assert_eq!(checked("5.10.0-28-amd64", false), Ok(()));
        let why = checked("5.10.0-28-amd64", true).expect_err("too old");
        assert!(
            why.contains("Linux 5.10, and Linux 5.12") && why.contains("--containerizer cgroup"),
            "{why}"
        );
        let why = checked("4.18.0-553.el8", false).expect_err("too old");
        assert!(why.contains("Linux 5.9 or later") && !why.contains("--containerizer"), "{why}");
        assert_eq!(check(true), Ok(()));
    }
}
