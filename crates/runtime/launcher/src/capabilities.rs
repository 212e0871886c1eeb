//! What user 0 of a container may do there.
//!
//! Images start as root to give their files to another user and become that user. So root has what this takes, if the
//! container has files and user ids of its own. It is root in its user namespace only: the kernel counts these capabilities
//! for files and processes of the container's own users. Mounts, network, host name and all else belong to the host
//! (`user_namespace.rs`), and there they count for nothing.

use std::ffi::c_ulong;

use crate::sys::{self, Errno};

/// Capabilities, 1 << number each, as in <linux/capability.h>.
pub(crate) type Set = u64;

pub(crate) const NONE: Set = 0;

const CHOWN: Set = 1 << 0;
const DAC_OVERRIDE: Set = 1 << 1;
const FOWNER: Set = 1 << 3;
const FSETID: Set = 1 << 4;
const KILL: Set = 1 << 5;
const SETGID: Set = 1 << 6;
const SETUID: Set = 1 << 7;
const SETPCAP: Set = 1 << 8;
const NET_BIND_SERVICE: Set = 1 << 10;
const SYS_CHROOT: Set = 1 << 18;
const AUDIT_WRITE: Set = 1 << 29;
const SETFCAP: Set = 1 << 31;

/// What root of an image has: Docker's set without `MKNOD` and `NET_RAW`, which are of no use in a user namespace. Nor are
/// `NET_BIND_SERVICE` and `AUDIT_WRITE`, but servers that keep them when they change their user end if they cannot (named,
/// dbus-daemon).
pub(crate) const OF_ROOT: Set = CHOWN
    | DAC_OVERRIDE
    | FOWNER
    | FSETID
    | KILL
    | SETGID
    | SETUID
    | SETPCAP
    | NET_BIND_SERVICE
    | SYS_CHROOT
    | AUDIT_WRITE
    | SETFCAP;

/// What init needs of these: processes that have changed their user must still get its signals.
pub(crate) const OF_INIT: Set = KILL;

/// The highest capability number to try. The kernel answers EINVAL above its own highest.
const LAST: u32 = 63;

/// Takes all but `keep` from the bounding set, for good.
pub(crate) fn bound(keep: Set) -> Result<(), Errno> {
    for capability in (0..=LAST).filter(|capability| keep >> capability & 1 == 0) {
        match sys::prctl(libc::PR_CAPBSET_DROP, c_ulong::from(capability)) {
            Ok(_) => {}
            Err(libc::EINVAL) => break,
            Err(errno) => return Err(errno),
        }
    }
    Ok(())
}

/// Makes `set` the effective and permitted capabilities of this thread, and leaves none inheritable.
pub(crate) fn limit_to(set: Set) -> Result<(), Errno> {
    #[repr(C)]
    struct Header {
        version: u32,
        pid: i32,
    }
    const VERSION_3: u32 = 0x2008_0522;
    let header = Header { version: VERSION_3, pid: 0 };
    let (low, high) = (set as u32, (set >> 32) as u32);
    // Effective, permitted and inheritable: the lower halves, then the upper ones.
    let sets = [low, low, 0, high, high, 0];
    // SAFETY: version 3 takes two triples of 32-bit words.
    sys::check(unsafe { libc::syscall(libc::SYS_capset, std::ptr::from_ref(&header), sets.as_ptr()) })
        .map(drop)
}
