//! Finds the backends that have left a VIP because their machine is down. A client's own keepalive probes reach only the proxy.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::dns::Shared;
use crate::dns::proxy::connect;

const PERIOD: Duration = Duration::from_secs(2);
/// While a machine is down, a failover may be near, and its clients wait for their connections to end.
const ALERT_PERIOD: Duration = Duration::from_millis(500);
/// Long enough for two retransmitted SYNs.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

/// A client's address, the slot and port of a VIP, and a backend.
type Path = (IpAddr, (u16, u16), SocketAddr);

/// One watcher serves all connections on a path.
#[derive(Clone, Default)]
pub(super) struct Watchers(Arc<Mutex<BTreeMap<Path, watch::Sender<()>>>>);

impl Watchers {
    /// Returns once the VIP leads elsewhere and the backend's machine does not respond.
    pub(super) async fn abandoned(&self, path: Path, state: &Shared) {
        sleep(PERIOD).await;
        let start = || {
            tokio::spawn(self.clone().watch(path, state.clone()));
            watch::Sender::new(())
        };
        let mut receiver = self
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(path)
            .or_insert_with(start)
            .subscribe();
        _ = receiver.changed().await;
    }

    async fn watch(self, path: Path, state: Shared) {
        let (from, (slot, port), backend) = path;
        loop {
            let period = if state.read().zone.lost.is_empty() { PERIOD } else { ALERT_PERIOD };
            sleep(period).await;
            let backends = state.read().zone.backends(from, slot, port);
            let is_member = state.read().zone.networks.of(backend.ip()).is_some();
            let is_lost = || state.read().zone.is_lost(backend.ip());
            let is_abandoned = !(backends.is_empty() || backends.contains(&backend))
                && (is_lost()
                    || (timeout(PROBE_TIMEOUT, connect(backend, is_member, &state)).await.ok())
                        .is_none_or(|it| it.is_err_and(|error| error.kind() == ErrorKind::HostUnreachable)));
            let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            if is_abandoned || all[&path].is_closed() {
                return drop(all.remove(&path));
            }
        }
    }
}
