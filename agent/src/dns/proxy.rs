//! The proxy behind all VIPs. The node redirects their connections to it, and the kernel remembers each one's destination.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::dns::{Addresses, Shared, sample};

/// The most connections. Further ones are reset.
const CONNECTIONS_MAX: usize = 16_384;
/// The most backends that are tried for one connection.
const ATTEMPTS_MAX: usize = 5;
/// Long enough for one retransmitted SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A peer that has vanished is noticed by keepalive probes, which start after this time.
const KEEPALIVE: Duration = Duration::from_secs(60);
/// After `accept` has failed, as it does while there are no file descriptors.
const PAUSE: Duration = Duration::from_millis(50);

/// Proxies each connection that was redirected to `listener`. Never returns.
pub async fn serve_vips(listener: TcpListener, state: Shared) {
    let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok((client, _)) = listener.accept().await else {
            sleep(PAUSE).await;
            continue;
        };
        let Ok(permit) = connections.clone().try_acquire_owned() else {
            reset(&client);
            continue;
        };
        let vip = sockopt::ip_original_dst(&client).ok();
        let backends =
            vip.and_then(|vip| Some(state.read().zone.backends(Addresses::slot(*vip.ip())?, vip.port())));
        tokio::spawn(async move {
            relay(client, sample(backends.unwrap_or_default(), ATTEMPTS_MAX)).await;
            drop(permit);
        });
    }
}

/// Connects `client` to the first of `backends` that accepts.
pub(crate) async fn relay(mut client: TcpStream, backends: Vec<SocketAddr>) {
    for backend in backends {
        let Ok(Ok(mut server)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(backend)).await else {
            continue;
        };
        for stream in [&client, &server] {
            let _ = stream.set_nodelay(true);
            let _ = sockopt::set_socket_keepalive(stream, true);
            let _ = sockopt::set_tcp_keepidle(stream, KEEPALIVE);
        }
        if tokio::io::copy_bidirectional(&mut client, &mut server).await.is_ok() {
            return;
        }
        reset(&server);
        break;
    }
    reset(&client);
}

/// Makes closing it send a reset, which the peer cannot mistake for the end of a complete response.
fn reset(stream: &TcpStream) {
    let _ = sockopt::set_socket_linger(stream, Some(Duration::ZERO));
}
