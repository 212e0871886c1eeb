//! Clients' connections to the masters, which can be delayed, frozen and cut.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proffer_master::embedded::Embedded;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until};

use crate::cluster::Cluster;

/// Without a delay, a scheduler that calls in a loop would stop virtual time.
const LATENCY: Duration = Duration::from_millis(1);
const BUFFER_BYTES: usize = 64 << 10;

pub(crate) struct Link {
    pub(crate) master: usize,
    pub(crate) client: u64,
    relay: AbortHandle,
}

#[derive(Default)]
pub(crate) struct Links(Mutex<Table>);

#[derive(Default)]
struct Table {
    open: Vec<Link>,
    /// Until when nothing passes to or from a client.
    frozen: BTreeMap<u64, Instant>,
}

impl Links {
    pub(crate) fn cut(&self, which: impl Fn(&Link) -> bool) {
        self.lock().open.extract_if(.., |link| which(link)).for_each(|link| link.relay.abort());
    }

    pub(crate) fn freeze(&self, client: u64, length: Duration) {
        self.lock().frozen.insert(client, Instant::now() + length);
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn carry(&self, client: u64, mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
        let mut buffer = Vec::with_capacity(BUFFER_BYTES);
        loop {
            let read = from.read_buf(&mut buffer).await;
            let thaw = self.lock().frozen.get(&client).copied();
            sleep_until(thaw.into_iter().fold(Instant::now() + LATENCY, Instant::max)).await;
            if !matches!(read, Ok(1..)) || to.write_all(&buffer).await.is_err() {
                return;
            }
            buffer.clear();
        }
    }
}

impl Cluster {
    /// Serves a connection at a master. Connections with the same `client` fail together.
    pub fn attach(&self, master: usize, client: u64, stream: impl AsyncRead + AsyncWrite + Send + 'static) {
        let (near, far) = tokio::io::duplex(BUFFER_BYTES);
        tokio::spawn(Embedded::clone(&self.0.masters[master]).serve(far));
        let cluster = self.clone();
        let relay = tokio::spawn(async move {
            let ((from_client, to_client), (from_master, to_master)) =
                (tokio::io::split(stream), tokio::io::split(near));
            tokio::select! {
                biased;
                () = cluster.0.links.carry(client, from_client, to_master) => {}
                () = cluster.0.links.carry(client, from_master, to_client) => {}
            }
        });
        let mut table = self.0.links.lock();
        table.open.retain(|link| !link.relay.is_finished());
        table.open.push(Link { master, client, relay: relay.abort_handle() });
    }

    /// Closes a client's connections.
    pub fn disconnect(&self, client: u64) {
        self.0.links.cut(|link| link.client == client);
    }
}
