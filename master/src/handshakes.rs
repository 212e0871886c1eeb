//! Threads for TLS handshakes.
//!
//! All agents need a handshake with a master that starts, and those of older versions with each new leader. On the port's
//! thread they would delay every call for seconds. The queue is bounded: otherwise clients would time out in it, and all work would be wasted.

use std::num::NonZero;
use std::sync::{Arc, LazyLock};

use proffer_identity::authority::NODE_NAME;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

const THREADS_MAX: usize = 8;
/// Handshakes of one kind of client that may wait for each thread: about a third of a second of work.
const QUEUED_PER_THREAD: usize = 256;

/// The pool of this process. A master without TLS never starts it.
pub(crate) static HANDSHAKES: LazyLock<Handshakes> = LazyLock::new(|| {
    Handshakes::new(std::thread::available_parallelism().map_or(1, NonZero::get).min(THREADS_MAX))
});

/// Who asks for a handshake. Each kind has its own limit, so that returning agents do not lock out frameworks and people.
#[derive(Clone, Copy)]
pub(crate) enum Client {
    Node,
    Other,
}

impl Client {
    /// Guesses from the start of a ClientHello, which has the server name in plaintext. This grants no right.
    pub(crate) fn of(hello: &[u8]) -> Self {
        let is_node = hello.windows(NODE_NAME.len()).any(|part| part == NODE_NAME.as_bytes());
        if is_node { Self::Node } else { Self::Other }
    }
}

pub(crate) struct Handshakes {
    runtime: Runtime,
    /// Free places in the queue, by [`Client`].
    places: [Arc<Semaphore>; 2],
}

impl Handshakes {
    fn new(threads: usize) -> Self {
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(threads).thread_name("handshake").enable_time();
        let places = std::array::from_fn(|_| Arc::new(Semaphore::new(threads * QUEUED_PER_THREAD)));
        Self { runtime: builder.build().expect("a runtime without I/O needs no descriptors"), places }
    }

    /// Starts a handshake, which is cancelled if the set is dropped. `None` if the queue is full.
    pub(crate) fn start<T: Send + 'static>(
        &self,
        client: Client,
        handshake: impl Future<Output = T> + Send + 'static,
    ) -> Option<JoinSet<T>> {
        let place = self.places[client as usize].clone().try_acquire_owned().ok()?;
        let queued = async move {
            // Only waiting for a thread counts. Otherwise silent clients could hold all places.
            drop(place);
            handshake.await
        };
        let mut task = JoinSet::new();
        task.spawn_on(queued, self.runtime.handle());
        Some(task)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use proffer_identity::Trust;
    use proffer_identity::authority::Key;

    use super::*;

    #[test]
    fn nodes_fill_only_their_own_queue_and_only_while_they_wait_for_a_thread() {
        let pool = Handshakes::new(1);
        let ((started, has_started), (release, released)) = (mpsc::channel(), mpsc::channel::<()>());
        let _busy = pool.start(Client::Other, async move {
            started.send(()).unwrap();
            released.recv().unwrap_err()
        });
        has_started.recv().unwrap();
        let (polled, were_polled) = mpsc::channel();
        let silent_node = || {
            let polled = polled.clone();
            pool.start(Client::Node, async move {
                polled.send(()).unwrap();
                std::future::pending::<()>().await;
            })
        };
        let silent = Vec::from_iter(std::iter::from_fn(silent_node).take(2 * QUEUED_PER_THREAD));
        assert_eq!(silent.len(), QUEUED_PER_THREAD);
        let other = pool.start(Client::Other, async { 7 }).expect("a place");
        drop(release);
        assert_eq!(were_polled.iter().take(silent.len()).count(), silent.len());
        assert_eq!(pool.runtime.block_on(other.join_all()), [7]);
        assert!(silent_node().is_some());
    }

    #[test]
    fn nodes_are_recognized_by_their_hello() {
        let kind = |client: proffer_identity::client::Client| {
            let mut hello = Vec::new();
            let mut connection = rustls::ClientConnection::new(client.config, client.server_name).unwrap();
            connection.write_tls(&mut hello).unwrap();
            Client::of(&hello[..hello.len().min(crate::listen::PEEK_BYTES)])
        };
        let (trust, key) =
            (Trust::authorities(Vec::new()), proffer_identity::Credentials::node(&Key::generate()));
        assert!(matches!(kind(proffer_identity::client::Client::node(trust.clone(), &key)), Client::Node));
        assert!(matches!(kind(proffer_identity::client::Client::new(trust)), Client::Other));
    }
}
