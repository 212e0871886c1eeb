//! A master of the generated server: it says what the test makes it say.

#![allow(dead_code, reason = "each test program uses a part")]

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use proffer_identity::authority::{Authority, Key};
use proffer_identity::server::{Server, peer_key};
use proffer_identity::{Credentials, token};
use proffer_types::MasterId;
use proffer_types::event::{AgentOrder, AgentReport, Hello};
use proffer_types::{AgentId, ClusterId, Epoch};
use proffer_wire::access::v1 as access;
use proffer_wire::access::v1::access_service_server::{AccessService, AccessServiceServer};
use proffer_wire::agent::v1 as pb;
use proffer_wire::agent::v1::agent_service_server::{AgentService, AgentServiceServer};
use proffer_wire::{from_proto, to_proto};
use tokio::io::DuplexStream;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status, Streaming};

/// The cluster it belongs to.
pub(crate) const CLUSTER: ClusterId = ClusterId([7; 16]);
/// Longer than any of the agent's own pauses.
const DEADLINE: Duration = Duration::from_secs(120);

type Orders = mpsc::Sender<Result<pb::MasterMessage, Status>>;
type DataCall = (Streaming<pb::DataChunk>, mpsc::Sender<Result<pb::DataRequest, Status>>);

/// What the server's side shares with the test.
struct Service {
    /// `Some`: it follows, and names this leader.
    follows: Arc<Mutex<Option<Option<String>>>>,
    sessions: mpsc::Sender<Orders>,
    reports: mpsc::Sender<AgentReport>,
    data: mpsc::Sender<DataCall>,
    secured: Secured,
}

/// A cluster that is being secured: connections may be encrypted.
#[derive(Clone)]
pub(crate) struct Secured(Arc<Mutex<Guard>>);

struct Guard {
    authority: Authority,
    credentials: Arc<Credentials>,
    /// How many have tried to connect.
    attempts: usize,
    /// Who has connected: a node by its key, or somebody in plaintext.
    connections: Vec<Option<[u8; 32]>>,
    refusals: usize,
    joins: Vec<access::JoinRequest>,
    /// Sessions and joins are refused so.
    refuses: Option<Status>,
}

fn of_master(authority: &Authority) -> (Vec<CertificateDer<'static>>, Key) {
    let key = Key::generate();
    let own = authority.sign_master(MasterId(1), &[], &key, SystemTime::now()).unwrap();
    (authority.chain(own, &[]), key)
}

impl Secured {
    pub(crate) fn new() -> Self {
        let authority = Authority::new(CLUSTER, 1, SystemTime::now()).unwrap();
        let (chain, key) = of_master(&authority);
        let credentials = Credentials::new(chain, &key).unwrap();
        Self::with(authority, credentials)
    }

    /// Whoever has this key and certificate.
    pub(crate) fn with(authority: Authority, credentials: Arc<Credentials>) -> Self {
        let (attempts, connections, refusals, joins, refuses) = Default::default();
        let guard = Guard { authority, credentials, attempts, connections, refusals, joins, refuses };
        Self(Arc::new(Mutex::new(guard)))
    }

    fn guard(&self) -> MutexGuard<'_, Guard> {
        self.0.lock().unwrap()
    }

    /// The certificate of the CA.
    pub(crate) fn authority(&self) -> CertificateDer<'static> {
        self.guard().authority.certificate().clone()
    }

    /// Another CA, whose certificates are sent from now on.
    pub(crate) fn use_authority(&self, authority: Authority) {
        let (chain, key) = of_master(&authority);
        let mut guard = self.guard();
        guard.credentials.replace(chain, &key).unwrap();
        guard.authority = authority;
    }

    pub(crate) fn join_token(&self) -> String {
        token::Token::new(token::Kind::Join, self.guard().authority.pin()).text()
    }

    pub(crate) fn attempts(&self) -> usize {
        self.guard().attempts
    }

    pub(crate) fn connections(&self) -> Vec<Option<[u8; 32]>> {
        self.guard().connections.clone()
    }

    pub(crate) fn joins(&self) -> Vec<access::JoinRequest> {
        self.guard().joins.clone()
    }

    pub(crate) fn refuse(&self, status: Option<Status>) {
        self.guard().refuses = status;
    }

    pub(crate) fn refusals(&self) -> usize {
        self.guard().refusals
    }

    fn check(&self) -> Result<(), Status> {
        let mut guard = self.guard();
        guard.refusals += usize::from(guard.refuses.is_some());
        guard.refuses.clone().map_or(Ok(()), Err)
    }

    /// Takes connections of both kinds from the same port.
    async fn accept(self, listener: TcpListener, accepted: mpsc::Sender<std::io::Result<DuplexStream>>) {
        let tls = Server::new(&self.guard().credentials);
        while let Ok((mut socket, _)) = listener.accept().await {
            self.guard().attempts += 1;
            let (tls, guard, accepted) = (tls.clone(), self.clone(), accepted.clone());
            tokio::spawn(async move {
                // The library takes a stream of its own, not one of another crate.
                let (near, mut far) = tokio::io::duplex(1 << 16);
                let mut first = [0];
                if !matches!(socket.peek(&mut first).await, Ok(1)) {
                    return;
                }
                if first != [22] {
                    guard.guard().connections.push(None);
                    let _ = accepted.send(Ok(near)).await;
                    let _ = tokio::io::copy_bidirectional(&mut socket, &mut far).await;
                    return;
                }
                let Ok(mut stream) = tls.accept(socket).await else { return };
                let sent = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
                let key = sent.and_then(peer_key).expect("a node shows its key");
                guard.guard().connections.push(Some(key));
                let _ = accepted.send(Ok(near)).await;
                let _ = tokio::io::copy_bidirectional(&mut stream, &mut far).await;
            });
        }
    }
}

#[tonic::async_trait]
impl AccessService for Secured {
    async fn join(
        &self,
        request: Request<access::JoinRequest>,
    ) -> Result<Response<access::JoinResponse>, Status> {
        self.check()?;
        self.guard().joins.push(request.into_inner());
        Ok(Response::new(access::JoinResponse {
            cluster_id: CLUSTER.to_string(),
            authorities: vec![self.authority().to_vec().into()],
            ..access::JoinResponse::default()
        }))
    }

    async fn change_access(
        &self,
        _: Request<access::ChangeAccessRequest>,
    ) -> Result<Response<access::ChangeAccessResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn get_access(
        &self,
        _: Request<access::GetAccessRequest>,
    ) -> Result<Response<access::GetAccessResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn check_access(
        &self,
        _: Request<access::CheckAccessRequest>,
    ) -> Result<Response<access::CheckAccessResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn prepare_keys(
        &self,
        _: Request<access::PrepareKeysRequest>,
    ) -> Result<Response<access::PrepareKeysResponse>, Status> {
        Err(Status::unimplemented(""))
    }
}

/// The test's side.
pub(crate) struct Master {
    /// Where it listens.
    pub(crate) address: String,
    follows: Arc<Mutex<Option<Option<String>>>>,
    sessions: mpsc::Receiver<Orders>,
    session: Option<Orders>,
    reports: mpsc::Receiver<AgentReport>,
    data: mpsc::Receiver<DataCall>,
}

impl Master {
    /// A leader on a port of its own.
    pub(crate) async fn start() -> Self {
        Self::start_as(Secured::new()).await
    }

    /// A leader of a cluster that is being secured.
    pub(crate) async fn start_as(secured: Secured) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let follows = Arc::new(Mutex::new(None));
        let (to_sessions, sessions) = mpsc::channel(16);
        let (to_reports, reports) = mpsc::channel(1_024);
        let (to_data, data) = mpsc::channel(16);
        let service = Service {
            follows: follows.clone(),
            sessions: to_sessions,
            reports: to_reports,
            data: to_data,
            secured: secured.clone(),
        };
        let server = tonic::transport::Server::builder()
            .add_service(AgentServiceServer::new(service))
            .add_service(AccessServiceServer::new(secured.clone()));
        let (accepted, incoming) = mpsc::channel(1);
        tokio::spawn(secured.accept(listener, accepted));
        tokio::spawn(server.serve_with_incoming(ReceiverStream::new(incoming)));
        Self { address, follows, sessions, session: None, reports, data }
    }

    /// Does not lead any more.
    pub(crate) fn follow(&self, leader: Option<&str>) {
        *self.follows.lock().unwrap() = Some(leader.map(str::to_owned));
    }

    pub(crate) fn lead(&self) {
        *self.follows.lock().unwrap() = None;
    }

    /// Ends the present stream as a master does that does not lead any more.
    pub(crate) async fn end_with_not_leader(&mut self) {
        let leader = self.follows.lock().unwrap().clone().expect("follow() first");
        let session = self.session.take().expect("a session");
        session.send(Err(not_leader(leader.as_deref()))).await.unwrap();
    }

    /// The Hello of the newest stream, which is answered by `send` from now on.
    pub(crate) async fn hello(&mut self) -> Hello {
        loop {
            if let AgentReport::Hello(hello) = self.report().await {
                while let Ok(session) = self.sessions.try_recv() {
                    self.session = Some(session);
                }
                return *hello;
            }
        }
    }

    /// What the agent says next.
    pub(crate) async fn report(&mut self) -> AgentReport {
        timeout(DEADLINE, self.reports.recv()).await.expect("the agent says something").unwrap()
    }

    /// Says something on the newest stream.
    pub(crate) async fn send(&self, term: u64, orders: Vec<AgentOrder>) {
        self.say(term, orders.iter().flat_map(to_proto::agent_order).collect()).await;
    }

    /// Says something that is no order.
    pub(crate) async fn say(&self, term: u64, items: Vec<pb::MasterItem>) {
        assert!(self.try_to_say(term, items).await, "the agent has left the stream");
    }

    /// The same on a stream that the agent may have left; whether it is still open.
    pub(crate) async fn try_to_say(&self, term: u64, items: Vec<pb::MasterItem>) -> bool {
        let message = to_proto::master_message(Epoch { generation: 0, term }, items);
        self.session.as_ref().expect("a session").send(Ok(message)).await.is_ok()
    }

    /// Welcomes agent 9.
    pub(crate) fn welcome(&self, last_seq: u64) -> AgentOrder {
        AgentOrder::Welcome {
            agent: AgentId(9),
            cluster: CLUSTER,
            ping_ms: 15_000,
            reattach_spread_ms: 10,
            last_seq,
        }
    }

    /// Welcomes agent 9 to another cluster.
    pub(crate) fn welcome_of(&self, cluster: ClusterId) -> AgentOrder {
        AgentOrder::Welcome {
            agent: AgentId(9),
            cluster,
            ping_ms: 15_000,
            reattach_spread_ms: 0,
            last_seq: 0,
        }
    }

    /// Takes the connection with this ticket, asks for something and reads all of it.
    pub(crate) async fn data(&mut self, ticket: [u8; 16], request: pb::DataRequest) -> Vec<pb::DataChunk> {
        let read = async {
            let (mut chunks, requests) = self.data.recv().await.unwrap();
            let first = chunks.message().await.unwrap().unwrap();
            assert_eq!(first.ticket.as_ref(), ticket);
            requests.send(Ok(request)).await.unwrap();
            let mut list = Vec::new();
            while let Some(chunk) = chunks.message().await.unwrap() {
                assert!(chunk.ticket.is_empty());
                let end = chunk.end;
                list.push(chunk);
                if end {
                    break;
                }
            }
            list
        };
        timeout(DEADLINE, read).await.expect("the agent brings the data")
    }
}

fn not_leader(leader: Option<&str>) -> Status {
    let mut status = Status::unavailable("this master does not lead");
    if let Some(leader) = leader {
        status.metadata_mut().insert("proffer-leader", leader.parse().unwrap());
    }
    status
}

#[tonic::async_trait]
impl AgentService for Service {
    type StandbyStream = Self::SessionStream;

    async fn standby(
        &self,
        _: Request<tonic::Streaming<pb::AgentMessage>>,
    ) -> Result<Response<Self::StandbyStream>, Status> {
        Err(Status::unimplemented("as in release 0.4"))
    }

    type SessionStream = Pin<Box<dyn Stream<Item = Result<pb::MasterMessage, Status>> + Send>>;
    type DataStream = ReceiverStream<Result<pb::DataRequest, Status>>;

    async fn get_secrets(
        &self,
        _: Request<pb::GetSecretsRequest>,
    ) -> Result<Response<pb::GetSecretsResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn session(
        &self,
        request: Request<Streaming<pb::AgentMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        if let Some(leader) = &*self.follows.lock().unwrap() {
            return Err(not_leader(leader.as_deref()));
        }
        self.secured.check()?;
        let (orders, stream) = mpsc::channel(16);
        self.sessions.send(orders).await.unwrap();
        let reports = self.reports.clone();
        let mut inbound = request.into_inner();
        tokio::spawn(async move {
            while let Ok(Some(message)) = inbound.message().await {
                for report in from_proto::agent_message(message).expect("what agents say can be read").reports
                {
                    if reports.send(report).await.is_err() {
                        return;
                    }
                }
            }
        });
        // The library puts all messages that are ready into one frame. The pause gives each a frame of its own.
        let alone = ReceiverStream::new(stream).then(async |message| {
            tokio::task::yield_now().await;
            message
        });
        Ok(Response::new(Box::pin(alone)))
    }

    async fn data(
        &self,
        request: Request<Streaming<pb::DataChunk>>,
    ) -> Result<Response<Self::DataStream>, Status> {
        let (requests, stream) = mpsc::channel(1);
        self.data.send((request.into_inner(), requests)).await.unwrap();
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}
