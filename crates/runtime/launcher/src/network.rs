//! A network namespace for containers that need no network.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::thread;

use nix::sched::{CloneFlags, unshare};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};

use crate::error::{Error, Step};
use crate::kernel_file;
use crate::spawn::errno_of;
use crate::sys;

/// Makes a network namespace that has a loopback of its own, which is up, and nothing else. Needs root; may be called by a
/// process with threads. It lasts as long as its descriptor, or a container that has entered it.
pub fn loopback_network() -> Result<OwnedFd, Error> {
    // A thread of its own, so that the caller stays in its namespace.
    let made = thread::Builder::new().name("network".into()).spawn(|| -> io::Result<OwnedFd> {
        unshare(CloneFlags::CLONE_NEWNET)?;
        bring_up_loopback()?;
        // Its ports are nobody else's, and no capability of a container counts here.
        kernel_file::write("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0")?;
        Ok(File::open("/proc/thread-self/ns/net")?.into())
    });
    let made = made.and_then(|thread| thread.join().unwrap_or_else(|_| Err(io::ErrorKind::Other.into())));
    made.map_err(|error| Error::new(Step::Network, errno_of(&error)))
}

fn bring_up_loopback() -> io::Result<()> {
    let any = socket(AddressFamily::Inet, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None)?;
    // SAFETY: all zeroes is a valid request; its name is "lo", and the flags are the member that this request reads.
    let result = unsafe {
        let mut request = std::mem::zeroed::<libc::ifreq>();
        request.ifr_name[..2].copy_from_slice(&[b'l' as _, b'o' as _]);
        request.ifr_ifru.ifru_flags = libc::IFF_UP as _;
        libc::ioctl(any.as_raw_fd(), libc::SIOCSIFFLAGS as _, &raw const request)
    };
    sys::check_int(result).map(drop).map_err(io::Error::from_raw_os_error)
}
