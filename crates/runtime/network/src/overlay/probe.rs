//! Tests the paths to other nodes with ICMP echo requests, which their kernels answer even while their agents are stopped.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use nix::sys::socket::{
    AddressFamily, SockFlag, SockProtocol, SockType, SockaddrIn, bind, setsockopt, socket, sockopt,
};

use super::Peer;
use super::mesh::probe_address;
use crate::Error;

const ATTEMPTS: u32 = 3;
const TIMEOUT: Duration = Duration::from_millis(400);
const IP_HEADER: usize = 20;
const SMALL: usize = 64;
/// Room for the replies of a thousand nodes, which arrive together.
const BUFFER_BYTES: usize = 8 << 20;

/// Which packets get to a node and back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    All,
    OnlySmall,
    /// The node responds at its advertised address, but not through the tunnel.
    OnlyOutside,
    None,
}

/// Tests the tunnel to each of `peers`, with packets of up to `mtu` bytes. Blocks for up to three seconds.
///
/// # Errors
/// If the kernel refuses a raw socket.
pub fn probe(peers: &[Peer], mtu: u32) -> Result<Vec<Reach>, Error> {
    probe_from(Ipv4Addr::UNSPECIFIED, peers, mtu)
}

/// Like [`probe`], but both ways through the mesh with this port, even if another tunnel carries the traffic.
///
/// # Errors
/// Also if the node has no device in that mesh.
pub fn probe_mesh(port: u16, own: Ipv4Addr, peers: &[Peer], mtu: u32) -> Result<Vec<Reach>, Error> {
    let peers = peers.iter().map(|peer| Peer { inner: probe_address(port, peer.inner), ..peer.clone() });
    probe_from(probe_address(port, own), &Vec::from_iter(peers), mtu)
}

fn probe_from(source: Ipv4Addr, peers: &[Peer], mtu: u32) -> Result<Vec<Reach>, Error> {
    let failed = || Error::kernel("send test packets");
    let both = peers.iter().flat_map(|peer| [(peer.inner, SMALL), (peer.inner, mtu as usize)]);
    let inside = ping(source, &both.collect::<Vec<_>>()).map_err(failed())?;
    let silent = peers.iter().zip(inside.chunks(2)).filter(|(_, answered)| !answered.contains(&true));
    let outside =
        ping(Ipv4Addr::UNSPECIFIED, &silent.map(|(peer, _)| (peer.address, SMALL)).collect::<Vec<_>>())
            .map_err(failed())?;
    let mut outside = outside.into_iter();
    let reach = |answered: &[bool]| match answered {
        [_, true] => Reach::All,
        [true, _] => Reach::OnlySmall,
        _ if outside.next() == Some(true) => Reach::OnlyOutside,
        _ => Reach::None,
    };
    Ok(inside.chunks(2).map(reach).collect())
}

/// Whether each address responds. Blocks for about a second if one does not.
///
/// # Errors
/// If the kernel refuses a raw socket.
pub fn respond(addresses: &[Ipv4Addr]) -> Result<Vec<bool>, Error> {
    ping(Ipv4Addr::UNSPECIFIED, &Vec::from_iter(addresses.iter().map(|address| (*address, SMALL))))
        .map_err(Error::kernel("send test packets"))
}

/// Whether each address answers a packet of its size.
fn ping(source: Ipv4Addr, targets: &[(Ipv4Addr, usize)]) -> io::Result<Vec<bool>> {
    static RUNS: AtomicU16 = AtomicU16::new(0);
    // A raw socket also receives the replies to all other programs.
    let id = (std::process::id() as u16).wrapping_mul(251).wrapping_add(RUNS.fetch_add(1, Ordering::Relaxed));
    let raw = socket(AddressFamily::Inet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::Icmp)?;
    setsockopt(&raw, sockopt::RcvBufForce, &BUFFER_BYTES)?;
    bind(raw.as_raw_fd(), &SockaddrIn::from(SocketAddrV4::new(source, 0)))?;
    let (socket, mut answered, mut buffer) = (UdpSocket::from(raw), vec![false; targets.len()], [0; 128]);
    for _ in 0..ATTEMPTS {
        for ((number, (address, size)), _) in
            (0..=u16::MAX).zip(targets).zip(&answered).filter(|(_, done)| !**done)
        {
            // A packet that cannot be sent counts as lost.
            let _ = socket.send_to(&request(id, number, *size), (*address, 0));
        }
        let deadline = Instant::now() + TIMEOUT;
        while answered.contains(&false) && Instant::now() < deadline {
            socket.set_read_timeout(Some(
                deadline.saturating_duration_since(Instant::now()).max(Duration::from_millis(1)),
            ))?;
            let Ok((length, from)) = socket.recv_from(&mut buffer) else { continue };
            let message = buffer[..length].get(usize::from(buffer[0] & 0xf) * 4..);
            if let Some(&[0, 0, _, _, a, b, c, d, ..]) = message
                && let number = usize::from(u16::from_be_bytes([c, d]))
                && u16::from_be_bytes([a, b]) == id
                && targets.get(number).is_some_and(|(address, _)| from.ip() == *address)
            {
                answered[number] = true;
            }
        }
    }
    Ok(answered)
}

/// An echo request that makes an IP packet of `size` bytes.
fn request(id: u16, number: u16, size: usize) -> Vec<u8> {
    const ECHO: u16 = 0x0800;
    let sum = u32::from(ECHO) + u32::from(id) + u32::from(number);
    let sum = (sum & 0xffff) + (sum >> 16);
    let checksum = !(((sum & 0xffff) + (sum >> 16)) as u16);
    let mut message = [ECHO, checksum, id, number].map(u16::to_be_bytes).concat();
    message.resize(size.max(SMALL) - IP_HEADER, 0);
    message
}
