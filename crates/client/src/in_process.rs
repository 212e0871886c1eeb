//! Connects the SDK to a cluster that is simulated in this process. Only the test kit needs this.
//!
//! A network is found by the first master address that a client is given, so the code under test needs no change.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use hyper_util::rt::TokioIo;
use tokio::io::DuplexStream;
use tonic::codegen::Service;
use tonic::codegen::http::Uri;

static NETWORKS: Mutex<BTreeMap<String, Arc<dyn Network>>> = Mutex::new(BTreeMap::new());

/// What one simulated process has instead of sockets and the system's random numbers.
pub trait Network: Send + Sync {
    /// Opens a connection to `host:port`.
    ///
    /// # Errors
    /// The connection is refused.
    fn connect(&self, address: &str) -> io::Result<DuplexStream>;
    /// A number from the simulation's seed.
    fn random(&self) -> u64;
}

/// The address of a network, valid until this is dropped.
#[derive(Debug)]
pub struct Registration(String);

impl Registration {
    /// Gives a network an address that resolves nowhere else.
    pub fn new(network: Arc<dyn Network>) -> Self {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        // The fixed width keeps the order of addresses, and so a run, independent of earlier runs.
        let address = format!("cluster-{:012}.invalid:5050", COUNT.fetch_add(1, Ordering::Relaxed));
        NETWORKS.lock().unwrap_or_else(PoisonError::into_inner).insert(address.clone(), network);
        Self(address)
    }

    /// The master address to give to the SDK.
    pub fn address(&self) -> &str {
        &self.0
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        NETWORKS.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.0);
    }
}

pub(crate) fn find(address: &str) -> Option<Arc<dyn Network>> {
    NETWORKS.lock().unwrap_or_else(PoisonError::into_inner).get(address).cloned()
}

pub(crate) fn connector(
    network: &Arc<dyn Network>,
) -> impl Service<Uri, Response = TokioIo<DuplexStream>, Error = io::Error, Future: Send> + Send + 'static {
    let network = Arc::clone(network);
    tower::service_fn(move |uri: Uri| {
        let address = uri.authority().map_or("", |authority| authority.as_str());
        std::future::ready(network.connect(address).map(TokioIo::new))
    })
}
