//! A master inside a simulation: the real driver and services on the caller's runtime, without Raft, files or TLS.

use std::cell::Cell;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinError;

use crate::driver::{Driver, Handle, MasterSettings, Simulated};
use crate::security::Security;
use crate::serve::Server;

thread_local! {
    static SIMULATES: Cell<bool> = const { Cell::new(false) };
}

/// Whether this thread runs a simulation, which work on other threads would make unrepeatable.
pub(crate) fn simulates() -> bool {
    SIMULATES.get()
}

/// Does slow work on another thread, except in a simulation.
pub(crate) async fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    if simulates() { Ok(work()) } else { tokio::task::spawn_blocking(work).await }
}

/// A master that runs until its runtime ends. Cheap to clone.
#[derive(Clone)]
pub struct Embedded {
    handle: Handle,
    server: Server,
    security: Security,
}

impl Embedded {
    /// Starts a master. It follows or leads as the events of [`Handle::raft_events`] tell it.
    pub async fn start(settings: MasterSettings, simulated: Simulated) -> Self {
        SIMULATES.set(true);
        let (heartbeat_ms, masters) = (settings.broker.heartbeat_ms, settings.masters.clone());
        let (handle, driver) = Driver::new(settings);
        tokio::spawn(async {
            Box::pin(driver.run_simulated(simulated)).await.expect("a simulated log has only valid entries");
        });
        let security = Security::none();
        let server =
            Server::new(handle.clone(), security.clone(), heartbeat_ms, &[], &masters, None, None).await;
        Self { handle, server, security }
    }

    /// The way to its driver.
    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Serves a client's connection until it ends.
    pub async fn serve(self, stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) {
        Box::pin(crate::listen::serve_plain(stream, self.server, self.security)).await;
    }
}
