//! Large responses. They are written on one thread of low priority, so that launches do not wait for them.

use std::convert::Infallible;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use serde::Serialize;
use serde_json::Value;
use tokio::runtime::Builder;
use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

/// A client that reads nothing for this long loses its connection.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
const CHUNK_BYTES: usize = 256 << 10;
/// Half the weight of other threads. With much less, a busy machine would take seconds to serve `/state`.
const NICE: i32 = 3;

type Job = Box<dyn FnOnce() + Send>;

/// Runs the future that `work` returns on the thread of low priority.
pub(super) fn spawn<F: Future + 'static>(work: impl FnOnce() -> F + Send + 'static) {
    // Each job has a place in a semaphore, which bounds the queue.
    static JOBS: LazyLock<mpsc::UnboundedSender<Job>> = LazyLock::new(|| {
        let (jobs, mut queue) = mpsc::unbounded_channel::<Job>();
        let run = move || {
            // On Linux this affects only the calling thread.
            let _ = rustix::process::setpriority_process(None, NICE);
            let runtime =
                Builder::new_current_thread().enable_time().build().expect("it needs no descriptor");
            LocalSet::new().block_on(&runtime, async move {
                while let Some(job) = queue.recv().await {
                    job();
                }
            });
        };
        if let Err(error) = std::thread::Builder::new().name("mesos-reads".into()).spawn(run) {
            tracing::warn!(%error, "cannot start the thread for Mesos's endpoints");
        }
        jobs
    });
    let _ = JOBS.send(Box::new(move || drop(spawn_local(work()))));
}

/// The client has disconnected, or was disconnected because it did not read.
pub(super) struct Gone;

/// The writing end of a response's body.
pub(super) struct Chunks {
    sender: mpsc::Sender<Bytes>,
    hang_up: Arc<Notify>,
    timeout: Duration,
}

impl Chunks {
    pub(super) fn new(hang_up: Arc<Notify>) -> (Self, Body) {
        let (sender, chunks) = mpsc::channel(2);
        (
            Self { sender, hang_up, timeout: READ_TIMEOUT },
            Body::from_stream(ReceiverStream::new(chunks).map(Ok::<_, Infallible>)),
        )
    }

    pub(super) async fn send(&self, chunk: Bytes) -> Result<(), Gone> {
        let sent = timeout(self.timeout, self.sender.send(chunk)).await;
        sent.map_err(|_| self.abort())?.map_err(|_| Gone)
    }

    pub(super) async fn send_in_parts(&self, mut bytes: Bytes) -> Result<(), Gone> {
        while !bytes.is_empty() {
            self.send(bytes.split_to(bytes.len().min(CHUNK_BYTES))).await?;
        }
        Ok(())
    }

    /// Sends one large chunk, and keeps `room` until its memory is free.
    pub(super) async fn send_holding(&self, chunk: Vec<u8>, room: OwnedSemaphorePermit) -> Result<(), Gone> {
        struct Holding(Vec<u8>, #[expect(dead_code, reason = "it is only dropped")] OwnedSemaphorePermit);
        impl AsRef<[u8]> for Holding {
            fn as_ref(&self) -> &[u8] {
                &self.0
            }
        }
        self.send(Bytes::from_owner(Holding(chunk, room))).await
    }

    fn abort(&self) -> Gone {
        self.hang_up.notify_one();
        Gone
    }

    pub(super) async fn closed(&self) {
        self.sender.closed().await;
    }
}

/// A JSON document that is sent while it is written, so a slow client costs a few chunks of memory and no thread.
pub(super) struct Json {
    buffer: Vec<u8>,
    is_first: bool,
    chunks: Chunks,
}

impl Json {
    pub(super) fn new(chunks: Chunks) -> Self {
        Self { buffer: Vec::new(), is_first: true, chunks }
    }

    /// Starts an object with the members of `head`.
    pub(super) fn open(&mut self, head: &Value) {
        self.write(head);
        self.buffer.pop();
        self.is_first = self.buffer.ends_with(b"{");
    }

    /// Starts a member that is a list.
    pub(super) fn open_list(&mut self, name: &str) {
        self.write(&name);
        self.buffer.extend(b":[");
        self.is_first = true;
    }

    /// Ends an object with `}`, or a list with `]`.
    pub(super) fn close(&mut self, bracket: u8) {
        self.buffer.push(bracket);
        self.is_first = false;
    }

    /// Writes a member that is a list.
    pub(super) async fn list(
        &mut self,
        name: &str,
        items: impl Iterator<Item: Serialize>,
    ) -> Result<(), Gone> {
        self.open_list(name);
        for item in items {
            self.write(&item);
            self.flush(CHUNK_BYTES).await?;
        }
        self.close(b']');
        self.flush(CHUNK_BYTES).await
    }

    /// Ends the outermost object.
    pub(super) async fn end(mut self) -> Result<(), Gone> {
        self.close(b'}');
        self.flush(0).await
    }

    fn write(&mut self, value: &impl Serialize) {
        if !std::mem::take(&mut self.is_first) {
            self.buffer.push(b',');
        }
        serde_json::to_writer(&mut self.buffer, value).expect("keys are text");
    }

    async fn flush(&mut self, least: usize) -> Result<(), Gone> {
        if self.buffer.len() >= least {
            let next = Vec::with_capacity(least + least / 8);
            self.chunks.send(std::mem::replace(&mut self.buffer, next).into()).await?;
            // Other responses share the thread.
            tokio::task::yield_now().await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use http_body_util::BodyExt;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn a_document_is_valid_across_chunks() {
        let (chunks, body) = Chunks::new(Arc::default());
        spawn(|| async move {
            let mut json = Json::new(chunks);
            json.open(&json!({}));
            json.list("none", std::iter::empty::<u8>()).await?;
            json.open_list("objects");
            for _ in 0..2 {
                json.open(&json!({ "a": "{" }));
                json.list("numbers", 0..100_000).await?;
                json.close(b'}');
            }
            json.close(b']');
            json.end().await
        });
        let read: Value = serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap();
        let object = json!({ "a": "{", "numbers": (0..100_000).collect::<Vec<_>>() });
        assert!(read == json!({ "none": [], "objects": [object, object] }));
    }

    #[tokio::test]
    async fn a_client_that_does_not_read_holds_few_chunks_and_is_disconnected() {
        let (hang_up, written) = (Arc::<Notify>::default(), AtomicUsize::new(0));
        let (chunks, _unread) = Chunks::new(hang_up.clone());
        let chunks = Chunks { timeout: Duration::from_millis(10), ..chunks };
        let line = "x".repeat(1 << 10);
        let lines = std::iter::repeat_n(&line, 100_000)
            .inspect(|_| _ = written.fetch_add(1 << 10, Ordering::Relaxed));
        assert!(Json::new(chunks).list("lines", lines).await.is_err());
        assert!(written.into_inner() <= 3 * CHUNK_BYTES);
        assert!(timeout(Duration::ZERO, hang_up.notified()).await.is_ok());
    }
}
