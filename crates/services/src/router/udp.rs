//! Relays UDP, which HAProxy does not. Each client has a socket of its own towards one server.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use nix::libc::{in_addr, in_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrIn, recvmsg, sendmsg, setsockopt, sockopt,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::{Route, Settings};

/// A session ends after one to two such periods without a datagram.
const IDLE: Duration = Duration::from_secs(120);
const SESSIONS_MAX: u64 = 16_384;
const DATAGRAM_BYTES: usize = 1 << 16;

/// The relays of a router, by port. Each ends when its sender is dropped.
#[derive(Debug, Default)]
pub(super) struct Relays(BTreeMap<u16, watch::Sender<Targets>>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Targets {
    servers: Vec<SocketAddr>,
    sessions_max: usize,
}

impl Relays {
    /// Returns the ports that cannot be opened.
    pub(super) fn update(&mut self, settings: &Settings, routes: &[Route]) -> BTreeMap<u16, String> {
        let wanted = BTreeMap::from_iter(
            routes.iter().flat_map(|route| route.udp_ports.iter().map(move |port| (*port, route))),
        );
        self.0.retain(|port, _| wanted.contains_key(port));
        let (mut closed, maximum) = (BTreeMap::new(), getrlimit(Resource::Nofile).maximum);
        // One busy port must leave descriptors for the others, and for starting HAProxy.
        let share =
            maximum.map_or(SESSIONS_MAX, |most| SESSIONS_MAX.min(most / 2)) as usize / wanted.len().max(1);
        for (port, route) in wanted {
            let targets =
                Targets { servers: route.servers.values().copied().collect(), sessions_max: share.max(1) };
            if let Some(sender) = self.0.get(&port) {
                sender.send_if_modified(|known| std::mem::replace(known, targets) != *known);
                continue;
            }
            match settings.check_port(port).and_then(|()| listen(settings.address_for(port), port)) {
                Ok(socket) => {
                    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
                    let (sender, receiver) = watch::channel(targets);
                    tokio::spawn(relay(Arc::new(socket), receiver));
                    self.0.insert(port, sender);
                }
                Err(error) => drop(closed.insert(port, error.to_string())),
            }
        }
        closed
    }
}

fn listen(address: IpAddr, port: u16) -> io::Result<UdpSocket> {
    let address = match address {
        IpAddr::V4(address) => address,
        _ if address.is_unspecified() => Ipv4Addr::UNSPECIFIED,
        IpAddr::V6(_) => return Err(io::Error::other("UDP needs an IPv4 address")),
    };
    let socket = std::net::UdpSocket::bind((address, port))?;
    socket.set_nonblocking(true)?;
    setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?;
    UdpSocket::from_std(socket)
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Client {
    address: SockaddrIn,
    /// Which of the node's addresses it has used. It accepts replies from no other.
    local: u32,
}

struct Session {
    server: SocketAddr,
    socket: Arc<UdpSocket>,
    sent_at: Instant,
    has_replied: Arc<AtomicBool>,
    replies: JoinHandle<()>,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.replies.abort();
    }
}

impl Session {
    async fn open(listener: Arc<UdpSocket>, client: Client, server: SocketAddr) -> io::Result<Self> {
        let any: IpAddr =
            if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let (socket, has_replied) =
            (Arc::new(UdpSocket::bind((any, 0)).await?), Arc::new(AtomicBool::new(false)));
        socket.connect(server).await?;
        socket.writable().await?;
        let (own, flag) = (socket.clone(), has_replied.clone());
        let replies = tokio::spawn(async move {
            while own.readable().await.is_ok() {
                flag.fetch_or(reply(&own, &listener, client).is_ok(), Relaxed);
                tokio::task::coop::consume_budget().await;
            }
        });
        Ok(Self { server, socket, sent_at: Instant::now(), has_replied, replies })
    }
}

fn receive(listener: &UdpSocket, buffer: &mut [u8]) -> io::Result<(Client, usize)> {
    let (mut parts, mut control) = ([IoSliceMut::new(buffer)], nix::cmsg_space!(in_pktinfo));
    let message =
        recvmsg::<SockaddrIn>(listener.as_raw_fd(), &mut parts, Some(&mut control), MsgFlags::empty())?;
    match (message.address, message.cmsgs()?.next()) {
        (Some(address), Some(ControlMessageOwned::Ipv4PacketInfo(info))) => {
            Ok((Client { address, local: info.ipi_spec_dst.s_addr }, message.bytes))
        }
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

fn reply(upstream: &UdpSocket, listener: &UdpSocket, client: Client) -> io::Result<usize> {
    let mut datagram = Vec::with_capacity(DATAGRAM_BYTES);
    upstream.try_recv_buf(&mut datagram)?;
    let source = in_pktinfo {
        ipi_ifindex: 0,
        ipi_spec_dst: in_addr { s_addr: client.local },
        ipi_addr: in_addr { s_addr: 0 },
    };
    Ok(sendmsg(
        listener.as_raw_fd(),
        &[IoSlice::new(&datagram)],
        &[ControlMessage::Ipv4PacketInfo(&source)],
        MsgFlags::empty(),
        Some(&client.address),
    )?)
}

/// A datagram that cannot be passed on is dropped, as on any network.
async fn relay(listener: Arc<UdpSocket>, mut changes: watch::Receiver<Targets>) {
    let (mut sessions, mut buffer) = (HashMap::<Client, Session>::new(), vec![0; DATAGRAM_BYTES]);
    let (mut targets, mut sweeps) = (changes.borrow().clone(), tokio::time::interval(IDLE));
    loop {
        tokio::select! {
            changed = changes.changed() => {
                if changed.is_err() {
                    return;
                }
                targets = changes.borrow().clone();
                sessions.retain(|_, session| targets.servers.contains(&session.server));
            }
            _ = sweeps.tick() => sessions.retain(|_, it| it.has_replied.swap(false, Relaxed) || it.sent_at.elapsed() < IDLE),
            received = listener.async_io(Interest::READABLE, || receive(&listener, &mut buffer)) => {
                let Ok((client, length)) = received else { continue };
                if let Some(&server) = targets.servers.first().filter(|_| !sessions.contains_key(&client)) {
                    targets.servers.rotate_left(1);
                    make_room(&mut sessions, targets.sessions_max);
                    sessions.extend(Session::open(listener.clone(), client, server).await.map(|it| (client, it)));
                }
                if let Some(session) = sessions.get_mut(&client) {
                    session.sent_at = Instant::now();
                    let _ = session.socket.try_send(&buffer[..length]);
                }
            }
        }
    }
}

/// Ends the quarter that has been silent longest, so that a full table does not cost a pass for each new client.
fn make_room(sessions: &mut HashMap<Client, Session>, most: usize) {
    if sessions.len() >= most {
        let mut times = Vec::from_iter(sessions.values().map(|session| session.sent_at));
        let limit = *times.select_nth_unstable(sessions.len() / 4).1;
        sessions.retain(|_, session| session.sent_at > limit);
    }
}
