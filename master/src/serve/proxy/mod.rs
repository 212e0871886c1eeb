//! Passes HTTP requests to the frameworks that serve an API, with the identity of their callers.

mod filter;
mod link;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use proffer_registry::Registry;
use proffer_types::access::{AccessOrder, Protection};
use proffer_types::command::Rejection;
use proffer_types::event::Refused;
use proffer_types::record::Rights;
use proffer_types::text::quoted;
use proffer_types::{Action, Caller, CallerKind, ErrorReason, FrameworkId, Object, SessionId, Sight};
use proffer_web::proxy::{Answer, AnswerBody, Base, FAILOVER_WAIT, HEAD_TIMEOUT, MARATHON, STALL};
use proffer_wire::common::v1 as common;
use proffer_wire::proxy::v1 as pb;
use proffer_wire::proxy::v1::proxy_service_server::ProxyService;
use proffer_wire::proxy::v1::serve_request::Message as Up;
use proffer_wire::proxy::v1::serve_response::Message as Down;
use proffer_wire::status;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Code, Request, Response, Status, Streaming};

use super::relay::{self, Answers};
use super::{Connection, connection};
use crate::audit::Audit;
use crate::driver::Handle;
use crate::security::{Known, Proof};
use link::{Broken, Exchange, Link, WINDOW_BYTES, lock};

/// Open requests, streams included. Each holds at most its window and a few pieces of its response.
const REQUESTS_MAX: usize = 1_024;
const REQUESTS_OF_ACCOUNT_MAX: usize = REQUESTS_MAX / 4;
/// The bodies of all requests that wait for a response.
const BODY_BYTES_TOTAL: usize = 128 << 20;
const RETRY_MS: u64 = 500;
/// How long it waits for a framework that has never subscribed, as in a cluster that has just started.
const FIRST_START_WAIT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(50);
/// How often a stream's session is checked. Each request checks it too.
const FENCE_PERIOD: Duration = Duration::from_millis(500);

/// Connects clients and frameworks. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Proxy {
    handle: Handle,
    audit: Option<Audit>,
    links: Arc<Mutex<BTreeMap<FrameworkId, Arc<Link>>>>,
    places: Arc<Semaphore>,
    /// The places of each account that has open requests.
    accounts: Arc<Mutex<BTreeMap<Arc<str>, Weak<Semaphore>>>>,
    body_bytes: Arc<Semaphore>,
}

/// A request's share of the limits on open requests.
struct Place {
    _all: OwnedSemaphorePermit,
    _account: Option<OwnedSemaphorePermit>,
}

/// A request that waits for its response. It counts towards the limits also while only a link's queue still has it.
struct Pending {
    request: pb::HttpRequest,
    about: pb::Incoming,
    place: Arc<Place>,
    _body_bytes: OwnedSemaphorePermit,
}

impl Proxy {
    pub(crate) fn new(handle: Handle, audit: Option<Audit>) -> Self {
        Self {
            handle,
            audit,
            links: Arc::default(),
            places: Arc::new(Semaphore::new(REQUESTS_MAX)),
            accounts: Arc::default(),
            body_bytes: Arc::new(Semaphore::new(BODY_BYTES_TOTAL)),
        }
    }

    /// Sends a request to the owner of a name, and waits up to `wait` for it to connect. NOT_LEADER is returned only if the
    /// request can be sent again.
    pub(crate) async fn request(
        &self,
        connection: &Connection,
        name: &str,
        request: pb::HttpRequest,
        base: Base,
        wait: Duration,
    ) -> Result<Answer, Status> {
        connection.may(Action::CallFramework, Object::Any)?;
        let request = filter::request(request)?;
        let is_read = matches!(request.method.as_str(), "GET" | "HEAD");
        let pending = self.admit(connection, request, base)?;
        let began = Instant::now();
        let (mut is_audited, mut is_retry) = (is_read, false);
        let (exchange, head) = loop {
            let link = self.await_link(name, began, wait).await?;
            if !std::mem::replace(&mut is_audited, true) {
                self.audit_write(connection, describe(name, &pending)).await?;
            }
            let Some(exchange) = link.send(&pending) else {
                if began.elapsed() >= wait {
                    return Err(not_serving(name));
                }
                sleep(POLL).await;
                continue;
            };
            let Ok(head) = timeout(HEAD_TIMEOUT, exchange.head()).await else {
                let (name, time) = (quoted(name), HEAD_TIMEOUT.as_secs());
                let text = format!("the framework {name} did not respond within {time} s");
                return Err(status::status(Code::DeadlineExceeded, ErrorReason::OutcomeUnknown, text, &[]));
            };
            match head {
                Ok(head) => break (exchange, head),
                Err(Broken::Disconnected) if is_read && !is_retry => is_retry = true,
                Err(broken) => return Err(broken_status(name, broken)),
            }
        };
        let whole = if pending.request.method == "HEAD" { Some(Bytes::new()) } else { exchange.whole_body() };
        let has_body = whole.as_ref().is_none_or(|body| !body.is_empty());
        let head = filter::response(head, has_body).map_err(|why| bad_response(name, &why))?;
        if let Some(audit) = self.audit.as_ref().filter(|_| matches!(head.status, 401 | 403)) {
            let why = "denied by the framework";
            audit.refused(connection.caller(), Action::CallFramework, &describe(name, &pending), why);
        }
        let body = match whole {
            Some(body) => AnswerBody::Whole(body),
            None => AnswerBody::Streamed(self.stream(connection, name, exchange, pending.place.clone())),
        };
        Ok(Answer { head, body })
    }

    /// Counts a request towards the limits.
    fn admit(
        &self,
        connection: &Connection,
        request: pb::HttpRequest,
        base: Base,
    ) -> Result<Arc<Pending>, Status> {
        let busy = |what: String| status::busy(ErrorReason::Busy, format!("{what}: retry later"), RETRY_MS);
        let caller = connection.caller();
        let account =
            (caller.kind == CallerKind::Account).then(|| self.places_of(caller).try_acquire_owned());
        let account = account.transpose().map_err(|_| {
            busy(format!("{caller} already has {REQUESTS_OF_ACCOUNT_MAX} open requests to frameworks"))
        })?;
        let all = self.places.clone().try_acquire_owned();
        let all =
            all.map_err(|_| busy(format!("there are already {REQUESTS_MAX} open requests to frameworks")))?;
        let bytes = self.body_bytes.clone().try_acquire_many_owned(request.body.len() as u32);
        let bytes = bytes.map_err(|_| busy("too many large requests are waiting for frameworks".into()))?;
        let about = pb::Incoming {
            principal: Some(pb::Principal::new(caller, connection.rights())),
            client: connection.from().to_canonical().to_string(),
            prefix: base.prefix,
            host: base.host,
            https: base.https,
            ..pb::Incoming::default()
        };
        let place = Arc::new(Place { _all: all, _account: account });
        Ok(Arc::new(Pending { request, about, place, _body_bytes: bytes }))
    }

    fn places_of(&self, account: &Caller) -> Arc<Semaphore> {
        let mut accounts = lock(&self.accounts);
        if let Some(places) = accounts.get(&account.principal).and_then(Weak::upgrade) {
            return places;
        }
        accounts.retain(|_, places| places.strong_count() > 0);
        let places = Arc::new(Semaphore::new(REQUESTS_OF_ACCOUNT_MAX));
        accounts.insert(account.principal.clone(), Arc::downgrade(&places));
        places
    }

    /// The replicated state, if this master leads.
    async fn registry(&self) -> Result<Registry, Status> {
        self.handle.state().await.map(|state| state.registry).map_err(not_sent)
    }

    /// The stream of a framework's current session.
    fn link(&self, registry: &Registry, framework: FrameworkId) -> Option<Arc<Link>> {
        let session = registry.framework(framework)?.session;
        lock(&self.links).get(&framework).filter(|link| link.session == session).cloned()
    }

    async fn await_link(&self, name: &str, began: Instant, wait: Duration) -> Result<Arc<Link>, Status> {
        loop {
            let registry = self.registry().await?;
            match registry.name_owner(name).map(|owner| self.link(&registry, owner)) {
                Some(Some(link)) => return Ok(link),
                Some(None) if began.elapsed() >= wait => return Err(not_serving(name)),
                None if began.elapsed() >= wait.min(FIRST_START_WAIT) => return Err(no_such_service(name)),
                Some(None) | None => sleep(POLL).await,
            }
        }
    }

    /// Commits a write to the audit logs of all masters before it is passed on.
    async fn audit_write(&self, connection: &Connection, object: String) -> Result<(), Status> {
        if self.handle.known().borrow().access.protection() == Protection::Off {
            return Ok(());
        }
        let order = AccessOrder::Audited { action: Action::CallFramework, object };
        self.handle.change_access(connection.sight(), order).await.map_err(not_sent)
    }

    /// Passes a body on at its client's pace, for as long as the caller's grants stay the same. A revoked or expired token
    /// closes the whole connection.
    fn stream(
        &self,
        client: &Connection,
        name: &str,
        mut exchange: Exchange,
        place: Arc<Place>,
    ) -> Answers<Bytes> {
        let (out, pieces) = mpsc::channel(1);
        let (sight, hang_up, name) = (client.sight(), client.hang_up(), name.to_owned());
        let mut known = self.handle.known();
        tokio::spawn(async move {
            let _place = place;
            loop {
                let changed = async { drop(known.wait_for(|known| !grants_stand(known, &sight)).await) };
                let next = tokio::select! {
                    biased;
                    () = out.closed() => return,
                    () = changed => {
                        let text = "your permissions have changed: send the request again".to_owned();
                        Err(status::status(Code::Aborted, ErrorReason::AccessChanged, text, &[]))
                    }
                    next = exchange.next() => next.map_err(|broken| broken_status(&name, broken)),
                };
                let Some(next) = next.transpose() else { return };
                let is_last = next.is_err();
                if timeout(STALL, out.send(next)).await.is_err() {
                    // Nothing less reaches a client that does not read.
                    return hang_up.notify_one();
                }
                if is_last {
                    return;
                }
            }
        });
        ReceiverStream::new(pieces)
    }

    /// Checks that this master leads, and that the caller's session is the current one of a name's owner.
    async fn check_session(&self, caller: &Caller, open: pb::Open) -> Result<(), Status> {
        let registry = self.registry().await?;
        let framework = registry.framework(FrameworkId(open.framework_id));
        let framework = framework.ok_or_else(|| status::rejected(Rejection::UnknownFramework))?;
        let refusal = framework
            .refusal(caller)
            .or_else(|| framework.is_completed().then_some(Rejection::FrameworkCompleted))
            .or_else(|| (framework.session.0 != open.session).then_some(Rejection::SessionFenced));
        if let Some(rejection) = refusal {
            return Err(status::rejected(rejection));
        }
        if registry.name_owner(&framework.info.name) != Some(framework.id) {
            let text = format!(
                "this framework does not own the name {}: a name belongs to the oldest framework that has subscribed by it",
                quoted(&framework.info.name)
            );
            return Err(status::status(Code::FailedPrecondition, ErrorReason::NotNameOwner, text, &[]));
        }
        Ok(())
    }

    /// Returns when a session may serve no longer.
    async fn fence(&self, caller: &Caller, open: pb::Open) -> Result<(), Status> {
        let mut leader = self.handle.leader();
        loop {
            let _ = timeout(FENCE_PERIOD, leader.changed()).await;
            self.check_session(caller, open).await?;
        }
    }

    /// Makes a link the one of its framework, unless a later session has one.
    fn register(&self, framework: FrameworkId, link: &Arc<Link>) -> Result<(), Status> {
        let mut links = lock(&self.links);
        if links.get(&framework).is_some_and(|other| other.session.0 > link.session.0) {
            return Err(status::rejected(Rejection::SessionFenced));
        }
        links.insert(framework, link.clone()).into_iter().for_each(|old| old.stop.notify_one());
        Ok(())
    }

    fn unregister(&self, framework: FrameworkId, link: &Arc<Link>) {
        let mut links = lock(&self.links);
        if links.get(&framework).is_some_and(|known| Arc::ptr_eq(known, link)) {
            links.remove(&framework);
        }
        link.close();
    }
}

#[tonic::async_trait]
impl ProxyService for Proxy {
    type ServeStream = Answers<pb::ServeResponse>;
    type CallStream = std::pin::Pin<Box<dyn Stream<Item = Result<pb::CallResponse, Status>> + Send>>;

    async fn serve(
        &self,
        request: Request<Streaming<pb::ServeRequest>>,
    ) -> Result<Response<Self::ServeStream>, Status> {
        let connection = connection(&request)?;
        let mut inbound = request.into_inner();
        let Some(Up::Open(open)) = relay::first(&mut inbound).await?.message else {
            return Err(relay::out_of_place("the first Serve message must be `open`"));
        };
        self.check_session(connection.caller(), open).await?;
        let framework = FrameworkId(open.framework_id);
        let (link, queued) = Link::new(SessionId(open.session));
        self.register(framework, &link)?;

        let (out, messages) = mpsc::channel(4);
        let leader = self.handle.leader().borrow().clone();
        let epoch = common::Epoch { generation: leader.epoch.generation.into(), term: leader.epoch.term };
        let opened =
            pb::Opened { epoch: Some(epoch), leader: leader.address, window_bytes: WINDOW_BYTES as u32 };
        let _ = out.try_send(Ok(pb::ServeResponse { message: Some(Down::Opened(opened)) }));
        let proxy = self.clone();
        tokio::spawn(async move {
            let end = tokio::select! {
                end = link.read(inbound) => end,
                end = link::write(queued, &out) => end,
                end = proxy.fence(connection.caller(), open) => end,
                () = out.closed() => Ok(()),
                () = link.stop.notified() => {
                    let text = "another stream has replaced this one, or the framework reads too slowly".to_owned();
                    Err(status::status(Code::Aborted, ErrorReason::Replaced, text, &[]))
                }
            };
            proxy.unregister(framework, &link);
            if let Err(status) = end
                && timeout(STALL, out.send(Err(status))).await.is_err()
            {
                connection.hang_up().notify_one();
            }
        });
        Ok(Response::new(ReceiverStream::new(messages)))
    }

    async fn call(&self, request: Request<pb::CallRequest>) -> Result<Response<Self::CallStream>, Status> {
        let connection = connection(&request)?;
        let pb::CallRequest { name, request } = request.into_inner();
        let encoded = percent_encoding::utf8_percent_encode(&name, NAME_ESCAPES);
        let base = Base {
            https: !matches!(connection.proof(), Proof::Plain),
            host: self.handle.leader().borrow().address.clone(),
            prefix: format!("/service/{encoded}"),
        };
        let Answer { head, body } =
            self.request(&connection, &name, request.unwrap_or_default(), base, FAILOVER_WAIT).await?;
        let first = |data| tokio_stream::once(Ok(pb::CallResponse { head: Some(head), data }));
        let stream: Self::CallStream = match body {
            AnswerBody::Whole(data) => Box::pin(first(data)),
            AnswerBody::Streamed(rest) => {
                let rest = rest.map(|piece| piece.map(|data| pb::CallResponse { head: None, data }));
                Box::pin(first(Bytes::new()).chain(rest))
            }
        };
        Ok(Response::new(stream))
    }

    async fn get_service(
        &self,
        request: Request<pb::GetServiceRequest>,
    ) -> Result<Response<pb::GetServiceResponse>, Status> {
        let registry = self.registry().await?;
        let link = registry.name_owner(&request.get_ref().name).and_then(|owner| self.link(&registry, owner));
        Ok(Response::new(pb::GetServiceResponse { serving: link.is_some() }))
    }
}

const NAME_ESCAPES: &percent_encoding::AsciiSet =
    &percent_encoding::NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// Whether an account still has exactly the grants with which its request began.
fn grants_stand(known: &Known, sight: &Sight) -> bool {
    let Rights::Granted(grants) = sight.rights() else { return true };
    known.access.account(&sight.caller().principal).is_some_and(|account| account.grants == *grants)
}

/// A request for the audit log. Its body may contain secrets, and is left out.
fn describe(name: &str, Pending { request, about, .. }: &Pending) -> String {
    let separator = if request.query.is_empty() { "" } else { "?" };
    let target: String = format!("{}{separator}{}", request.path, request.query).chars().take(200).collect();
    format!("{name} {} {target} from {}", request.method, about.client)
}

/// A failure before the request was passed on. Whatever became of the master's own call, the client can retry.
fn not_sent(refused: Refused) -> Status {
    match refused {
        Refused::OutcomeUnknown | Refused::Rejected(Rejection::WrongTerm) => status::not_leader(None),
        other => status::refused(&other),
    }
}

fn no_such_service(name: &str) -> Status {
    let text = match name {
        MARATHON => "proffer-services is not running in this cluster: start it on a master's machine, for example with \
                     `systemctl start proffer-services`"
            .to_owned(),
        _ => format!("no framework owns the name {}: `proffer framework list` shows the frameworks", quoted(name)),
    };
    status::status(Code::FailedPrecondition, ErrorReason::NoSuchService, text, &[])
}

fn not_serving(name: &str) -> Status {
    let text = match name {
        MARATHON => "proffer-services is not connected to the leader. Running services are not affected. Retry, and if that \
                     fails check `systemctl status proffer-services` on the masters' machines"
            .to_owned(),
        _ => format!("the framework {} is disconnected or serves no API: retry, or check its process", quoted(name)),
    };
    status::status(Code::FailedPrecondition, ErrorReason::NotServing, text, &[])
}

fn bad_response(name: &str, why: &str) -> Status {
    let text = format!("the response of the framework {} cannot be passed on: {why}", quoted(name));
    status::status(Code::FailedPrecondition, ErrorReason::BadResponse, text, &[])
}

fn broken_status(name: &str, broken: Broken) -> Status {
    match broken {
        Broken::Disconnected => {
            let text = format!(
                "the connection to the framework {} was lost before its response was complete",
                quoted(name)
            );
            status::status(Code::Unavailable, ErrorReason::OutcomeUnknown, text, &[])
        }
        Broken::Aborted => bad_response(name, "the framework abandoned it; see its log"),
        Broken::Invalid(why) => bad_response(name, why),
    }
}
