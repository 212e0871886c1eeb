//! The stream on which a framework receives requests, and the responses that arrive on it.
//!
//! All requests share the stream. Each response has a window, so reading the stream never waits for a client.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{Bytes, BytesMut};
use proffer_types::{ErrorReason, SessionId};
use proffer_web::proxy::STALL;
use proffer_wire::proxy::v1 as pb;
use proffer_wire::proxy::v1::serve_request::Message as Up;
use proffer_wire::proxy::v1::serve_response::Message as Down;
use proffer_wire::status;
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;
use tonic::{Code, Status, Streaming};

use super::Pending;
use crate::serve::relay::out_of_place;

/// The bytes of a response that a framework may send ahead of its client.
pub(super) const WINDOW_BYTES: usize = 256 << 10;
/// The most bytes of a response that are passed on at once. Windows grow in steps of at least this size.
const PIECE_BYTES: usize = 64 << 10;
/// The most bytes of a request's body in one message.
const BODY_PIECE_BYTES: usize = 512 << 10;
/// Messages that wait for the framework: several for each request that can be open.
const QUEUE_MAX: usize = 8 * super::REQUESTS_MAX;

pub(super) enum Queued {
    Request(u64, Arc<Pending>),
    Other(Box<Down>),
}

/// A framework's stream.
pub(super) struct Link {
    pub(super) session: SessionId,
    queue: mpsc::Sender<Queued>,
    /// The open requests; `None` once the stream has ended.
    open: Mutex<Option<BTreeMap<u64, Arc<Inbox>>>>,
    last_id: AtomicU64,
    /// Ends the stream.
    pub(super) stop: Notify,
}

/// What has arrived of one response.
#[derive(Default)]
struct Inbox {
    state: Mutex<Arrived>,
    changed: Notify,
}

#[derive(Default)]
struct Arrived {
    head: Option<pb::ResponseHead>,
    /// One buffer, so that tiny pieces take no more memory than the window allows.
    body: BytesMut,
    /// The used part of the window.
    unconfirmed: usize,
    end: Option<Result<(), Broken>>,
}

/// Why a response is incomplete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Broken {
    Disconnected,
    Aborted,
    /// The framework has violated the protocol in this way.
    Invalid(&'static str),
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Inbox {
    fn receive(&self, reply: pb::Reply) {
        let mut state = lock(&self.state);
        if state.end.is_some() {
            return;
        }
        state.head = state.head.take().or(reply.head);
        state.unconfirmed += reply.data.len();
        if reply.abort {
            state.end = Some(Err(Broken::Aborted));
        } else if state.head.is_none() {
            state.end = Some(Err(Broken::Invalid("it has no status")));
        } else if state.unconfirmed > WINDOW_BYTES {
            state.end = Some(Err(Broken::Invalid("it exceeds its flow-control window")));
        } else {
            state.body.extend_from_slice(&reply.data);
            state.end = reply.end.then_some(Ok(()));
        }
        self.changed.notify_one();
    }

    /// Waits until `pick` finds something.
    async fn until<T>(&self, pick: impl Fn(&mut Arrived) -> Option<T>) -> T {
        loop {
            let picked = pick(&mut lock(&self.state));
            match picked {
                Some(picked) => return picked,
                None => self.changed.notified().await,
            }
        }
    }
}

impl Link {
    pub(super) fn new(session: SessionId) -> (Arc<Self>, mpsc::Receiver<Queued>) {
        let (queue, queued) = mpsc::channel(QUEUE_MAX);
        let open = Mutex::new(Some(BTreeMap::new()));
        (Arc::new(Self { session, queue, open, last_id: AtomicU64::new(0), stop: Notify::new() }), queued)
    }

    /// Queues a request for the framework. `None` if the stream has ended.
    pub(super) fn send(self: &Arc<Self>, request: &Arc<Pending>) -> Option<Exchange> {
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let inbox = Arc::<Inbox>::default();
        lock(&self.open).as_mut()?.insert(id, inbox.clone());
        let exchange = Exchange { link: self.clone(), id, inbox, taken: 0 };
        self.push(Queued::Request(id, request.clone())).then_some(exchange)
    }

    fn push(&self, message: Queued) -> bool {
        self.queue.try_send(message).inspect_err(|_| self.stop.notify_one()).is_ok()
    }

    /// Breaks all open requests, and accepts no more.
    pub(super) fn close(&self) {
        let open = lock(&self.open).take();
        for inbox in open.unwrap_or_default().into_values() {
            lock(&inbox.state).end.get_or_insert(Err(Broken::Disconnected));
            inbox.changed.notify_one();
        }
    }

    /// Distributes what the framework sends, until it ends its stream.
    pub(super) async fn read(&self, mut inbound: Streaming<pb::ServeRequest>) -> Result<(), Status> {
        while let Some(next) = inbound.message().await? {
            match next.message {
                Some(Up::Reply(reply)) => self.receive(reply),
                Some(Up::Open(_)) => return Err(out_of_place("only the first Serve message can be `open`")),
                None => {}
            }
        }
        Ok(())
    }

    fn receive(&self, reply: pb::Reply) {
        let inbox = lock(&self.open).as_ref().and_then(|open| open.get(&reply.id).cloned());
        if let Some(inbox) = inbox {
            inbox.receive(reply);
        }
    }
}

/// Sends queued messages to the framework, until it is gone or stops reading.
pub(super) async fn write(
    mut queued: mpsc::Receiver<Queued>,
    out: &mpsc::Sender<Result<pb::ServeResponse, Status>>,
) -> Result<(), Status> {
    let stalled =
        || status::status(Code::Aborted, ErrorReason::Resync, "the framework reads too slowly".into(), &[]);
    let send = |message| async move {
        let sent = timeout(STALL, out.send(Ok(pb::ServeResponse { message: Some(message) }))).await;
        sent.ok().and_then(Result::ok).ok_or_else(stalled)
    };
    while let Some(next) = queued.recv().await {
        match next {
            Queued::Other(message) => send(*message).await?,
            Queued::Request(id, pending) => {
                let mut request = pending.request.clone();
                let body_bytes = request.body.len() as u32;
                let mut rest = request.body.split_off(request.body.len().min(BODY_PIECE_BYTES));
                let incoming =
                    pb::Incoming { id, request: Some(request), body_bytes, ..pending.about.clone() };
                send(Down::Incoming(incoming)).await?;
                while !rest.is_empty() {
                    send(Down::Body(rest.split_to(rest.len().min(BODY_PIECE_BYTES)))).await?;
                }
            }
        }
    }
    Ok(())
}

/// One request on a link. Dropping it tells the framework that the request is closed.
pub(super) struct Exchange {
    link: Arc<Link>,
    id: u64,
    inbox: Arc<Inbox>,
    /// Bytes that were read and not yet returned to the window.
    taken: usize,
}

impl Exchange {
    /// Waits for the status and the headers.
    pub(super) async fn head(&self) -> Result<pb::ResponseHead, Broken> {
        let pick = |state: &mut Arrived| state.head.clone().map(Ok).or_else(|| state.end?.err().map(Err));
        self.inbox.until(pick).await
    }

    /// The body, if all of it has arrived.
    pub(super) fn whole_body(&self) -> Option<Bytes> {
        let mut state = lock(&self.inbox.state);
        (state.end == Some(Ok(()))).then(|| std::mem::take(&mut state.body).freeze())
    }

    /// The next piece of the body, or `None` at its end. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Broken> {
        if self.taken >= PIECE_BYTES {
            let bytes = std::mem::take(&mut self.taken);
            lock(&self.inbox.state).unconfirmed -= bytes;
            let window = Down::Window(pb::Window { id: self.id, bytes: bytes as u32 });
            self.link.push(Queued::Other(Box::new(window)));
        }
        let pick = |state: &mut Arrived| match state.body.len().min(PIECE_BYTES) {
            0 => state.end.map(|end| end.map(|()| None)),
            length => Some(Ok(Some(state.body.split_to(length).freeze()))),
        };
        let piece = self.inbox.until(pick).await?;
        self.taken += piece.as_ref().map_or(0, Bytes::len);
        Ok(piece)
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let removed = lock(&self.link.open).as_mut().and_then(|open| open.remove(&self.id));
        if removed.is_some() {
            self.link.push(Queued::Other(Box::new(Down::Closed(self.id))));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(head: bool, bytes: usize) -> pb::Reply {
        let head = head.then(|| pb::ResponseHead { status: 200, headers: Vec::new() });
        pb::Reply { head, data: vec![0; bytes].into(), ..pb::Reply::default() }
    }

    #[test]
    fn a_framework_that_ignores_the_window_gets_no_more_memory() {
        let inbox = Inbox::default();
        for _ in 0..10 {
            inbox.receive(reply(true, PIECE_BYTES));
        }
        let state = lock(&inbox.state);
        assert_eq!(state.body.len(), WINDOW_BYTES);
        assert!(matches!(state.end, Some(Err(Broken::Invalid(_)))));
    }

    #[test]
    fn a_body_without_a_status_is_invalid() {
        let inbox = Inbox::default();
        inbox.receive(reply(false, 1));
        assert!(matches!(lock(&inbox.state).end, Some(Err(Broken::Invalid(_)))));
    }
}
