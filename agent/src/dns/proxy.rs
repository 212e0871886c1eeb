//! The proxy behind all VIPs. The node redirects their connections to it, and the kernel remembers each one's destination.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt::Mark};
use proffer_containerizer::overlay::EXEMPT_MARK;
use rustix::net::sockopt;
use rustix::process::{Resource, getrlimit};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};

use crate::dns::abandoned::Watchers;
use crate::dns::admission::Admission;
use crate::dns::{Addresses, Shared, sample, splice};

/// The most backends that are tried for one connection.
const ATTEMPTS_MAX: usize = 5;
/// Long enough for one retransmitted SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Probing stops after five to ten minutes, because a backend may never return.
const PROBES_MAX: usize = 150;
/// A peer that has vanished is noticed by keepalive probes, which start after this time.
const KEEPALIVE: Duration = Duration::from_secs(60);
/// How often a connection into a named network is checked against the policy again.
const RECHECK: Duration = Duration::from_millis(500);
/// After `accept` has failed, as it does while there are no file descriptors.
const PAUSE: Duration = Duration::from_millis(50);

/// Proxies each connection that was redirected to `listener`. Never returns.
pub async fn serve_vips(listener: TcpListener, state: Shared) {
    let admission = Admission::new(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX));
    let watchers = Watchers::default();
    loop {
        let Ok((client, from)) = listener.accept().await else {
            sleep(PAUSE).await;
            continue;
        };

        let vip = sockopt::ip_original_dst(&client).ok();
        let Some(vip) = vip.and_then(|vip| Some((Addresses::slot(*vip.ip())?, vip.port()))) else {
            reset(&client);
            continue;
        };
        let Some(permit) = admission.admit((from.ip(), vip.0)) else {
            reset(&client);
            continue;
        };
        let backends = state.read().zone.backends(from.ip(), vip.0, vip.1);
        let (state, watchers) = (state.clone(), watchers.clone());
        tokio::spawn(async move {
            let abandoned = |backend| watchers.abandoned((from.ip(), vip, backend), &state);
            relay(client, from.ip(), sample(backends, usize::MAX), &state, abandoned).await;
            drop(permit);
        });
    }
}

/// Connects `client` to the first of `backends` that accepts. The policy must let its address, `from`, reach them.
pub(crate) async fn relay<F: Future<Output = ()>>(
    mut client: TcpStream,
    from: IpAddr,
    mut backends: Vec<SocketAddr>,
    state: &Shared,
    abandoned: impl Fn(SocketAddr) -> F,
) {
    {
        let unresponsive = &state.read().unresponsive;
        backends.sort_by_key(|it| unresponsive.contains(it));
    }
    backends.truncate(ATTEMPTS_MAX);
    backends.shrink_to_fit();
    for backend in backends {
        let is_member = state.read().zone.networks.of(backend.ip()).is_some();
        let Some(response) = dial(backend, is_member, state).await else {
            if state.write().unresponsive.insert(backend) {
                tokio::spawn(probe(backend, is_member, state.clone()));
            }
            continue;
        };
        let Ok(mut server) = response else { continue };
        for stream in [&client, &server] {
            let _ = stream.set_nodelay(true);
            let _ = sockopt::set_socket_keepalive(stream, true);
            let _ = sockopt::set_tcp_keepidle(stream, KEEPALIVE);
        }
        let revoked = async {
            while state.read().zone.networks.permit(from, backend) {
                sleep(RECHECK).await;
            }
        };
        tokio::select! {
            copied = splice::both_ways(&mut client, &mut server) => if copied.is_ok() { return },
            () = revoked, if is_member => {}
            () = abandoned(backend) => {}
        }
        reset(&server);
        break;
    }
    reset(&client);
}

/// `None` if the backend's machine does not respond.
async fn dial(backend: SocketAddr, is_exempt: bool, state: &Shared) -> Option<io::Result<TcpStream>> {
    let response = timeout(CONNECT_TIMEOUT, connect(backend, is_exempt, state)).await.ok();
    response.filter(|it| !it.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::HostUnreachable))
}

/// Finds out when an unresponsive backend is back, so that no client has to wait for that.
async fn probe(backend: SocketAddr, is_exempt: bool, state: Shared) {
    for _ in 0..PROBES_MAX {
        sleep(CONNECT_TIMEOUT).await;
        if dial(backend, is_exempt, &state).await.is_some() {
            break;
        }
    }
    state.write().unresponsive.remove(&backend);
}

/// The node's rules would judge a connection into a named network by the proxy's address, and not by its client's.
pub(super) async fn connect(backend: SocketAddr, is_exempt: bool, state: &Shared) -> io::Result<TcpStream> {
    // Not every router lets a node reach its own translated address.
    let own = state.read().translation.filter(|it| it.advertised == backend.ip());
    let backend = own.map_or(backend, |it| SocketAddr::new(it.local, backend.port()));
    let socket = if backend.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if is_exempt {
        setsockopt(&socket, Mark, &EXEMPT_MARK)?;
    }
    socket.connect(backend).await
}

/// Makes closing it send a reset, which the peer cannot mistake for the end of a complete response.
fn reset(stream: &TcpStream) {
    let _ = sockopt::set_socket_linger(stream, Some(Duration::ZERO));
}
