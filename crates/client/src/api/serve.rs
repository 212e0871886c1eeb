//! Receives the requests to a framework's API on a stream to the leader, and sends the responses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use proffer_types::Epoch;
use proffer_types::access::{Object, Permission, Sight};
use proffer_wire::proxy::v1 as pb;
use proffer_wire::proxy::v1::proxy_service_client::ProxyServiceClient;
use proffer_wire::proxy::v1::serve_request::Message as Up;
use proffer_wire::proxy::v1::serve_response::Message as Down;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::sleep;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Status, Streaming};

use super::{BODY_BYTES_MAX, Incoming, Request, Response, decode, encode};
use crate::admin::{AdminClient, Error};
use crate::leader::Leader;
use crate::scheduler::{Handle, Identity};

/// The most bytes of a body in one message.
const PIECE_BYTES: usize = 64 << 10;
/// Headers past this size are dropped: an oversized message would end the stream, and with it all requests.
const HEADER_BYTES_MAX: usize = 64 << 10;
/// Requests that wait for [`ApiServer::next`].
const REQUESTS_WAITING: usize = 16;
const REOPEN_PAUSE: Duration = Duration::from_millis(50);
const REFUSED_PAUSE: Duration = Duration::from_secs(1);

/// The windows of the open requests bound what waits here.
type Outbox = mpsc::UnboundedSender<pb::ServeRequest>;
type Requests = mpsc::Sender<(Incoming, Responder)>;

/// The requests to a framework's API. Dropping it stops serving.
#[derive(Debug)]
pub struct ApiServer(mpsc::Receiver<(Incoming, Responder)>);

impl ApiServer {
    /// The next request, or `None` once the session has ended. Handle each in a task of its own. Cancel safe.
    pub async fn next(&mut self) -> Option<(Incoming, Responder)> {
        self.0.recv().await
    }
}

impl Handle {
    /// Serves this framework's [API](crate::api), across changes of the leader. The framework must own its name. Call it once
    /// per session.
    pub fn serve_api(&self) -> ApiServer {
        let (requests, received) = mpsc::channel(REQUESTS_WAITING);
        let (admin, leader, mut session) = (self.admin.clone(), self.leader.clone(), self.identity.clone());
        let identity = session.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = keep_serving(admin, identity, leader, &requests) => {}
                () = requests.closed() => {}
                () = async { while session.changed().await.is_ok() {} } => {}
            }
        });
        ApiServer(received)
    }
}

async fn keep_serving(
    admin: AdminClient,
    identity: watch::Receiver<Option<Identity>>,
    mut leader: watch::Receiver<Option<Leader>>,
    requests: &Requests,
) {
    let mut last_refusal = None;
    loop {
        let Some(Identity { framework, session, .. }) = *identity.borrow() else { return };
        if let Some(leader) = leader.borrow().as_ref() {
            admin.try_first(&leader.address);
        }
        let first = pb::Open { framework_id: framework.0, session: session.0 };
        let opened = admin.ask_any("serve an API", |channel| open(channel, first)).await;
        match opened {
            Ok(link) => {
                last_refusal = None;
                let epoch = link.opened.epoch.unwrap_or_default();
                let generation = epoch.generation.try_into().unwrap_or(u16::MAX);
                let epoch = Epoch { generation, term: epoch.term };
                // The connection to a leader that hangs stays open for seconds.
                let replaced = async {
                    let is_newer = |known: &Option<Leader>| known.as_ref().is_some_and(|l| l.epoch > epoch);
                    if leader.wait_for(is_newer).await.is_err() {
                        std::future::pending::<()>().await;
                    }
                };
                tokio::select! {
                    result = link.receive(requests) => tracing::debug!(?result, "the API stream ended"),
                    () = replaced => {}
                }
                sleep(REOPEN_PAUSE).await;
            }
            Err(Error::Refused { refused, .. }) => {
                if last_refusal.as_ref() != Some(&refused) {
                    tracing::warn!(error = %refused, "cannot serve this framework's API; retrying");
                }
                last_refusal = Some(refused);
                sleep(REFUSED_PAUSE).await;
            }
            Err(_) => sleep(REOPEN_PAUSE).await,
        }
    }
}

async fn open(channel: crate::channel::Channel, first: pb::Open) -> Result<tonic::Response<Link>, Status> {
    let (outbox, replies) = mpsc::unbounded_channel();
    let _ = outbox.send(pb::ServeRequest { message: Some(Up::Open(first)) });
    let mut client = ProxyServiceClient::new(channel);
    let mut stream = client.serve(UnboundedReceiverStream::new(replies)).await?.into_inner();
    match stream.message().await?.and_then(|first| first.message) {
        Some(Down::Opened(opened)) => Ok(tonic::Response::new(Link { opened, outbox, stream })),
        _ => Err(Status::unavailable("the master did not confirm the stream")),
    }
}

/// A stream to one leader.
struct Link {
    opened: pb::Opened,
    outbox: Outbox,
    stream: Streaming<pb::ServeResponse>,
}

/// An open request. Dropping it tells its responder that it is closed.
struct Slot {
    window: Arc<Semaphore>,
    _open: watch::Sender<()>,
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.window.close();
    }
}

impl Link {
    async fn receive(mut self, requests: &Requests) -> Result<(), Status> {
        let mut slots: BTreeMap<u64, Slot> = BTreeMap::new();
        while let Some(next) = self.stream.message().await? {
            match next.message {
                Some(Down::Incoming(mut incoming)) => {
                    let id = incoming.id;
                    let (caller, rights) = incoming.principal.take().unwrap_or_default().into_parts();
                    let sight = Sight::new(caller, rights);
                    let incoming = self.complete(incoming, &sight).await?;
                    let window = Arc::new(Semaphore::new(self.opened.window_bytes as usize));
                    let (_open, open) = watch::channel(());
                    slots.insert(id, Slot { window: window.clone(), _open });
                    // Weak, so that the stream ends with this function and not with the last responder.
                    let responder =
                        Responder { id, outbox: self.outbox.downgrade(), window, open, sight, done: false };
                    if requests.send((incoming, responder)).await.is_err() {
                        break;
                    }
                }
                Some(Down::Window(pb::Window { id, bytes })) => {
                    slots.get(&id).into_iter().for_each(|slot| slot.window.add_permits(bytes as usize));
                }
                Some(Down::Closed(id)) => drop(slots.remove(&id)),
                Some(Down::Opened(_) | Down::Body(_)) | None => {}
            }
        }
        Ok(())
    }

    /// Reads the rest of a request's body.
    async fn complete(&mut self, incoming: pb::Incoming, sight: &Sight) -> Result<Incoming, Status> {
        let pb::HttpRequest { method, path, query, headers, body } = incoming.request.unwrap_or_default();
        let mut body = BytesMut::from(body);
        while body.len() < BODY_BYTES_MAX.min(incoming.body_bytes as usize) {
            match self.stream.message().await?.and_then(|next| next.message) {
                Some(Down::Body(piece)) => body.extend_from_slice(&piece),
                _ => return Err(Status::unavailable("the body of a request is incomplete")),
            }
        }
        Ok(Incoming {
            request: Request { method, path, query, headers: decode(headers), body: body.freeze() },
            caller: sight.caller().clone(),
            rights: sight.rights().to_released(),
            client: incoming.client,
            prefix: incoming.prefix,
            host: incoming.host,
            https: incoming.https,
            leader: self.opened.leader.clone(),
        })
    }
}

/// The client has gone, was cut off, or has lost its permissions; or the leader has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the request is closed")]
pub struct Closed;

/// Responds to one request, which must begin within 30 seconds. If it is dropped before that, the client gets status 502.
#[derive(Debug)]
pub struct Responder {
    id: u64,
    outbox: mpsc::WeakUnboundedSender<pb::ServeRequest>,
    /// The bytes that the master still accepts.
    window: Arc<Semaphore>,
    open: watch::Receiver<()>,
    sight: Sight,
    done: bool,
}

impl Responder {
    /// Checks a permission against all grants of the caller, including those that [`Incoming::rights`] omits.
    ///
    /// # Errors
    /// A message for the caller, which names the grant that would allow it.
    pub fn authorize(&self, permission: Permission, object: Object<'_>) -> Result<(), String> {
        self.sight.check(permission, object).map_err(|denied| denied.to_string())
    }

    #[doc(hidden)]
    pub fn sight(&self) -> &Sight {
        &self.sight
    }

    /// Sends a whole response. A large body is sent at the pace of the client.
    pub async fn send(mut self, response: Response) {
        let (head, body) = split(response);
        let _ = self.write(Some(head), body, true).await;
    }

    /// Begins a response whose body is written piece by piece. The body of `head` is the first piece.
    pub async fn stream(mut self, head: Response) -> BodyWriter {
        let (head, body) = split(head);
        let _ = self.write(Some(head), body, false).await;
        BodyWriter(self)
    }

    /// Waits until the request is [`Closed`].
    pub async fn closed(&self) {
        // Nothing is ever sent, so this returns when the sender is dropped.
        let _ = self.open.clone().changed().await;
    }

    async fn write(
        &mut self,
        mut head: Option<pb::ResponseHead>,
        mut rest: Bytes,
        is_last: bool,
    ) -> Result<(), Closed> {
        loop {
            let data = rest.split_to(rest.len().min(PIECE_BYTES));
            self.window.acquire_many(data.len() as u32).await.map_err(|_| Closed)?.forget();
            let end = is_last && rest.is_empty();
            self.reply(pb::Reply { id: self.id, head: head.take(), data, end, abort: false })?;
            if rest.is_empty() {
                return Ok(());
            }
        }
    }

    fn reply(&mut self, reply: pb::Reply) -> Result<(), Closed> {
        self.done |= reply.end;
        let outbox = self.outbox.upgrade().ok_or(Closed)?;
        outbox.send(pb::ServeRequest { message: Some(Up::Reply(reply)) }).map_err(|_| Closed)
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if !self.done {
            let _ = self.reply(pb::Reply { id: self.id, abort: true, ..pb::Reply::default() });
        }
    }
}

fn split(Response { status, mut headers, body }: Response) -> (pb::ResponseHead, Bytes) {
    let mut bytes = 0;
    headers.retain(|(name, value)| {
        let with_it = bytes + name.len() + value.len() + 8;
        let fits = with_it <= HEADER_BYTES_MAX;
        bytes = if fits { with_it } else { bytes };
        fits
    });
    (pb::ResponseHead { status: status.into(), headers: encode(headers) }, body)
}

/// Writes the body of a streamed response. Dropping it ends the body.
#[derive(Debug)]
pub struct BodyWriter(Responder);

impl BodyWriter {
    /// Writes the next piece. Waits while this client is more than 256 KiB behind; other clients are not affected. The
    /// master cuts off a client that reads nothing for 10 seconds.
    pub async fn write(&mut self, data: impl Into<Bytes>) -> Result<(), Closed> {
        let data = data.into();
        if data.is_empty() { Ok(()) } else { self.0.write(None, data, false).await }
    }

    /// Waits until the request is [`Closed`].
    pub async fn closed(&self) {
        self.0.closed().await;
    }
}

impl Drop for BodyWriter {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let _ = self.0.reply(pb::Reply { id: self.0.id, end: true, ..pb::Reply::default() });
        }
    }
}
