//! Tells the executor's connections from those of other tasks, which may share the loopback interface and the Unix user.

use std::fs;
use std::net::SocketAddr;

/// How the kernel shows a user that a user namespace does not map.
const UNMAPPED_UID: u32 = 65_534;

/// Whether the connection from `peer` to `local` was opened in this container.
pub(super) fn is_own(peer: SocketAddr, local: SocketAddr, has_private_users: bool) -> bool {
    // A JVM connects to IPv4 addresses with IPv6 sockets.
    let mut tables =
        ["tcp", "tcp6"].into_iter().filter_map(|name| fs::read_to_string(format!("/proc/net/{name}")).ok());
    let Some((uid, inode)) = tables.find_map(|table| owner(&table, peer, local)) else { return false };
    // The executor may have changed its user, and then its descriptors cannot be read.
    (uid != UNMAPPED_UID && has_private_users)
        || (uid == rustix::process::geteuid().as_raw() && is_held(inode))
}

/// The user and the inode of the socket at `peer`, from a table in the format of proc_net_tcp(5).
fn owner(table: &str, peer: SocketAddr, local: SocketAddr) -> Option<(u32, u64)> {
    let text = |address| match address {
        SocketAddr::V4(v4) => Some(format!("{:08X}:{:04X}", u32::from_ne_bytes(v4.ip().octets()), v4.port())),
        SocketAddr::V6(_) => None,
    };
    let (peer, local) = (text(peer)?, text(local)?);
    let mapped = format!("{:016X}{:08X}", 0, u32::from_ne_bytes([0, 0, 0xff, 0xff]));
    let is = |field: &str, address: &str| field == address || field.strip_prefix(&mapped) == Some(address);
    table.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        // A socket that its process has closed has no inode, and shows as root's.
        [_, from, to, _, _, _, _, uid, _, inode, ..] if is(from, &peer) && is(to, &local) && inode != "0" => {
            uid.parse().ok().zip(inode.parse().ok())
        }
        _ => None,
    })
}

/// Identifies the user namespace of this process.
pub(super) fn user_namespace() -> String {
    fs::read_link("/proc/self/ns/user").unwrap_or_default().to_string_lossy().into_owned()
}

/// Whether a process of this PID namespace has the socket open.
fn is_held(inode: u64) -> bool {
    let socket = format!("socket:[{inode}]");
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut descriptors =
        processes.filter_map(|process| fs::read_dir(process.path().join("fd")).ok()).flatten().flatten();
    descriptors
        .any(|descriptor| fs::read_link(descriptor.path()).is_ok_and(|target| target.as_os_str() == &*socket))
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener, TcpStream};

    use super::*;

    #[test]
    fn only_a_socket_that_a_visible_process_holds_is_accepted() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let local = listener.local_addr().unwrap();
        let mapped = SocketAddr::from((Ipv4Addr::LOCALHOST.to_ipv6_mapped(), local.port()));
        for client in [TcpStream::connect(local), TcpStream::connect(mapped)].into_iter().flatten() {
            let (_server, peer) = listener.accept().unwrap();
            assert!(is_own(peer, local, false));
            drop(client);
            assert!(!is_own(peer, local, false));
        }
    }
}
