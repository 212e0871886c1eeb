//! The gRPC services, with health checks and reflection. A handler decodes its request, passes it to the driver and
//! waits for the answer. Authorisation, size limits, rate limits and deadlines are the same for all handlers and are
//! applied here.

mod access;
mod admin;
mod agent;
mod agent_keys;
mod backup_jobs;
mod backups;
mod body;
pub(crate) mod frames;
mod gate;
mod images;
mod listing;
mod logs;
mod mesos;
mod networks;
pub(crate) mod pack;
mod problems;
pub(crate) mod proxy;
mod pushed;
mod relay;
mod roles;
#[cfg(test)]
mod rpc_tests;
mod scaling;
mod scheduler;
mod sealed;
mod standby;
mod store;
#[cfg(test)]
mod tests;
mod unknown_agents;
mod until;
mod watch;
mod web;
mod why;

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use futures_util::TryFutureExt;
use http::{HeaderMap, Request, header};
use hyper::body::Incoming;
use proffer_types::access::Permission;
use proffer_types::access::TokenId;
use proffer_types::event::Refused;
use proffer_types::record::Rights;
use proffer_types::{Caller, Denied, ErrorReason, Object, Sight};
use proffer_web::{FORWARDED, Web};
use proffer_wire::access::v1::access_service_server::AccessServiceServer;
use proffer_wire::admin::v1::admin_service_server::AdminServiceServer;
use proffer_wire::agent::v1::agent_service_server::AgentServiceServer;
use proffer_wire::backups::v1::backup_service_server::BackupServiceServer;
use proffer_wire::blobs::v1::blob_service_server::BlobServiceServer;
use proffer_wire::delegation::v1::delegation_service_server::DelegationServiceServer;
use proffer_wire::problems::v1::problem_service_server::ProblemServiceServer;
use proffer_wire::proxy::v1::proxy_service_server::ProxyServiceServer;
use proffer_wire::scaling::v1::scaling_service_server::ScalingServiceServer;
use proffer_wire::scheduler::v1::scheduler_service_server::SchedulerServiceServer;
use proffer_wire::signin::v1::sign_in_service_server::SignInServiceServer;
use proffer_wire::status;
use tokio::sync::Notify;
use tokio::sync::watch::Receiver;
use tokio::time::Instant;
use tonic::server::NamedService as _;
use tonic::service::Routes;
use tonic::{Code, Status};
use tonic_health::pb::health_server::{Health, HealthServer};
use tower::ServiceExt;

use crate::audit::Audit;
use crate::driver::{Handle, Leader};
use crate::security::{self, Keeper, Party, Proof, Security, Stranger, Used};
pub(crate) use admin::Admin;
use body::{Budget, Limited};
pub(crate) use gate::Gate;
pub use proffer_wire::operations::{Class, Rpc};

pub(crate) use scheduler::settle;
use until::Until;

/// A client's connection. Handlers find it in the extensions of a request.
#[derive(Clone)]
pub(crate) struct Connection {
    /// Who makes the call that this clone came with, and what he may see and do.
    sight: Sight,
    /// The token by which an account has proved itself.
    token: Option<TokenId>,
    proof: Arc<Proof>,
    from: IpAddr,
    used: Used,
    budget: Budget,
    hang_up: Arc<Notify>,
}

impl Connection {
    /// A caller within this process.
    fn of(sight: Sight) -> Self {
        let hang_up = Arc::default();
        let (from, budget) = (IpAddr::from([127, 0, 0, 1]), Budget::new());
        Self {
            sight,
            token: None,
            proof: Arc::new(Proof::Plain),
            from,
            used: Used::default(),
            budget,
            hang_up,
        }
    }

    /// The identity of the caller.
    pub(crate) fn caller(&self) -> &Caller {
        self.sight.caller()
    }

    /// What the caller may do.
    pub(crate) fn rights(&self) -> &Rights {
        self.sight.rights()
    }

    /// What the caller may see and do. Whatever reads the state or changes it asks for this.
    pub(crate) fn sight(&self) -> Sight {
        self.sight.clone()
    }

    /// The token that the call has shown.
    pub(crate) fn token(&self) -> Option<TokenId> {
        self.token
    }

    /// What the connection itself has proved.
    pub(crate) fn proof(&self) -> &Proof {
        &self.proof
    }

    /// Where the call comes from: the browser, if another master passes on what that asks.
    pub(crate) fn from(&self) -> IpAddr {
        self.from
    }

    /// Who has made calls on it.
    pub(crate) fn used(&self) -> Used {
        self.used.clone()
    }

    /// Whether the caller may do something.
    pub(crate) fn may(&self, permission: impl Into<Permission>, object: Object<'_>) -> Result<(), Status> {
        self.sight.check(permission, object).map_err(|denied| self.denied(&denied))
    }

    /// A caller that has proved nothing is told how to.
    fn denied(&self, denied: &Denied) -> Status {
        if *self.rights() == Rights::Nobody {
            let text = "this cluster requires authentication: set PROFFER_TOKEN to your token, or send it as `authorization: Bearer \
                        pft_…`"
                .to_owned();
            return status::status(Code::Unauthenticated, ErrorReason::TokenRequired, text, &[]);
        }
        status::denied(denied)
    }

    /// The same connection with a call of this party.
    fn with(&self, party: Party) -> Self {
        self.used.note(&party);
        let token = party.token().map(|(token, _)| token);
        Self {
            sight: Sight::new(party.caller, party.rights).including(party.included),
            token,
            ..self.clone()
        }
    }

    /// Closes the whole connection when notified. A client that does not read receives nothing else.
    pub(crate) fn hang_up(&self) -> Arc<Notify> {
        self.hang_up.clone()
    }
}

/// The router with all services. Cheap to clone.
#[derive(Clone)]
pub struct Server {
    routes: axum::Router,
    budget: Budget,
    gate: Gate,
    web: Web,
    mesos: proffer_mesos::Adapter,
    backend: Arc<web::Backend>,
    security: Security,
    leader: Receiver<Leader>,
    audit: Option<Audit>,
}

impl Server {
    /// Serves the cluster behind `handle`. `heartbeat_ms` is the time between heartbeats that is announced to
    /// subscribers. Browsers are answered under the names and addresses of `hosts` only.
    pub async fn new(
        handle: Handle,
        security: Security,
        heartbeat_ms: u64,
        hosts: &[String],
        masters: &[(u64, String)],
        audit: Option<Audit>,
        scaling: Option<crate::scaling::Config>,
    ) -> Self {
        if let Some(audit) = &audit {
            security.audit_to(audit.clone());
        }
        let leader = handle.leader();
        let keeper = Keeper::new(security.clone(), handle.clone());
        tokio::spawn(keeper.clone().run(handle.known()));
        tokio::spawn(security::follow(security.clone(), handle.leader()));
        let access = access::Access::new(handle.clone(), security.clone(), keeper.clone());
        let scheduler = scheduler::Scheduler::new(handle.clone(), keeper.clone(), heartbeat_ms);
        let keys = agent_keys::KeyNews::new(security.clone(), keeper.clone());
        let agent = agent::Agents::new(handle.clone(), keeper.clone(), keys, audit.clone());
        let proxy = proxy::Proxy::new(handle.clone(), audit.clone());
        let admin = Admin::new(handle.clone(), keeper.clone(), proxy.clone(), audit.clone());
        let scaler = crate::scaling::Scaler::start(handle.clone(), scaling);
        let scaling = scaling::Scaling { scaler, security: security.clone() };
        let delegation = access::delegation::Delegation { access: access.clone(), admin: admin.clone() };
        let blobs = pushed::Blobs { handle: handle.clone(), relay: admin.relay.clone() };
        let backups = backup_jobs::BackupJobs {
            handle: handle.clone(),
            keeper: keeper.clone(),
            relay: admin.relay.clone(),
        };
        let sign_in = crate::sign_in::SignIn::start(handle.clone(), security.clone(), keeper.clone());
        let providers = access::providers::Providers { access: access.clone(), sign_in: sign_in.clone() };
        let problems =
            problems::Problems { handle: handle.clone(), proxy: proxy.clone(), sign_in: sign_in.clone() };
        let gate = Gate::new();

        let metrics = Default::default();
        let driver = Arc::new(mesos::Backend { handle: handle.clone(), audit: audit.clone() });
        let backend = web::Backend {
            handle,
            security: security.clone(),
            gate: gate.clone(),
            proxy: proxy.clone(),
            metrics,
            sign_in,
            audit: audit.clone(),
        };
        let backend = Arc::new(backend);
        let most = Rpc::ALL.iter().map(|rpc| rpc.bytes_max()).max().unwrap_or_default();
        let routes = Routes::new(health().await)
            .add_service(SchedulerServiceServer::new(scheduler).max_decoding_message_size(most))
            .add_service(AgentServiceServer::new(agent).max_decoding_message_size(most))
            .add_service(AdminServiceServer::new(admin).max_decoding_message_size(most))
            .add_service(AccessServiceServer::new(access).max_decoding_message_size(most))
            .add_service(ProxyServiceServer::new(proxy).max_decoding_message_size(most))
            .add_service(DelegationServiceServer::new(delegation))
            .add_service(BackupServiceServer::new(backups))
            .add_service(BlobServiceServer::new(blobs))
            .add_service(ProblemServiceServer::new(problems))
            .add_service(ScalingServiceServer::new(scaling))
            .add_service(SignInServiceServer::new(providers))
            .add_service(reflection().build_v1().expect("our descriptors are valid"))
            .add_service(reflection().build_v1alpha().expect("our descriptors are valid"))
            .prepare();
        let web = Web::new(backend.clone(), routes.clone(), hosts, masters);
        if !crate::embedded::simulates() {
            web.record_usage();
        }
        let mesos = proffer_mesos::Adapter::new(backend.clone(), driver, routes.clone(), web.clone());
        Self {
            routes: routes.into_axum_router(),
            budget: Budget::new(),
            gate,
            web,
            mesos,
            backend,
            security,
            leader,
            audit,
        }
    }

    /// Notes that a call was refused because of who made it. On a cluster that asks nobody, nobody is.
    fn note_refusal(&self, connection: &Connection, rpc: Rpc, status: &Status) {
        let refused = matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated);
        if let Some(audit) = self.audit.as_ref().filter(|_| refused) {
            let object = format!("{} from {}", rpc.path(), connection.from);
            audit.refused(connection.caller(), rpc.permission(), &object, status.message());
        }
    }

    /// Registers a new connection. `hang_up` closes it.
    pub(crate) fn connection(&self, hang_up: Arc<Notify>, proof: Proof, from: IpAddr) -> Connection {
        if !matches!(proof, Proof::Plain) {
            self.backend.handle.meter().handshake(matches!(proof, Proof::Key { .. }));
        }
        Connection {
            sight: Sight::new(Caller::anonymous(), Rights::Nobody),
            token: None,
            proof: Arc::new(proof),
            from,
            used: Used::default(),
            budget: self.budget.for_connection(),
            hang_up,
        }
    }

    /// Where a call comes from, and what that proves: a master says for whom it asks.
    fn origin(&self, headers: &HeaderMap, connection: &Connection) -> Connection {
        let relayed = headers.get(FORWARDED).zip(connection.proof.relaying());
        let Some((address, proof)) = relayed else { return connection.clone() };
        // Of an address that cannot be read nothing counts that depends on it.
        let from = address.to_str().ok().and_then(|address| address.parse().ok());
        let from = from.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        Connection { proof: Arc::new(proof), from, ..connection.clone() }
    }

    /// Finds out who makes a call.
    fn identify(
        &self,
        path: &str,
        headers: &HeaderMap,
        connection: &Connection,
    ) -> Result<Connection, Status> {
        let token = match proffer_mesos::serves(path) {
            true => proffer_web::token_or_password(headers),
            false => proffer_web::token(path, headers),
        };
        let party = self.security.identify(&connection.proof, token.as_deref(), connection.from);
        if party.as_ref().is_ok_and(|party| party.rights == Rights::Tolerated) {
            self.security.note_plain(connection.from, path);
        }
        party.map(|party| connection.with(party)).map_err(|stranger| self.turned_away(&stranger))
    }

    fn turned_away(&self, stranger: &Stranger) -> Status {
        let reason = match stranger {
            Stranger::TlsRequired => ErrorReason::TlsRequired,
            Stranger::UnknownToken(_) | Stranger::LostMaster | Stranger::NoServicesAccount => {
                let leader = self.leader.borrow();
                if !leader.is_self {
                    // This master may not have applied yet the entry that added the token or the key.
                    let leader = Some(leader.address.clone()).filter(|address| !address.is_empty());
                    return status::refused(&Refused::NotLeader { leader });
                }
                if *stranger == Stranger::LostMaster {
                    ErrorReason::KeyRevoked
                } else {
                    ErrorReason::UnknownToken
                }
            }
            Stranger::Alone => return status::refused(&Refused::NotLeader { leader: None }),
            Stranger::Ended(_) | Stranger::SessionEnded(_) => ErrorReason::TokenEnded,
            Stranger::Revoked(_) | Stranger::FormerAuthority => ErrorReason::KeyRevoked,
            Stranger::NoToken(_) | Stranger::WrongAddress { .. } | Stranger::Two => ErrorReason::InvalidToken,
        };
        status::status(Code::Unauthenticated, reason, stranger.to_string(), &[])
    }

    /// Only the leader can tell that a key is unknown: another master may not have applied its join yet.
    fn redirect_unknown_key(&self, connection: &Connection) -> Option<Status> {
        let is_unknown =
            matches!(*connection.proof, Proof::Key { .. }) && *connection.rights() == Rights::Nobody;
        let leader = self.leader.borrow();
        (is_unknown && !leader.is_self).then(|| {
            let leader = Some(leader.address.clone()).filter(|address| !address.is_empty());
            status::refused(&Refused::NotLeader { leader })
        })
    }

    /// Handles a request.
    pub(crate) fn call(
        &self,
        request: Request<Incoming>,
        connection: Connection,
    ) -> Pin<Box<dyn Future<Output = Result<Response, Infallible>> + Send>> {
        let connection = self.origin(request.headers(), &connection);
        let identified = self.identify(request.uri().path(), request.headers(), &connection);
        // A browser sends other types without asking first, whatever website tells it to.
        if !is_grpc(request.headers()) {
            let connection = self.backend.client(connection);
            let identified = identified.map(|identified| self.backend.client(identified));
            if proffer_mesos::serves(request.uri().path()) {
                let mesos = self.mesos.clone();
                return Box::pin(async move { Ok(mesos.serve(request, &connection, identified).await) });
            }
            let web = self.web.clone();
            return Box::pin(async move { Ok(web.serve(request, &connection, identified).await) });
        }
        if is_of_browser(request.headers()) {
            let status = Status::permission_denied("gRPC is not for browsers: use the REST interface");
            return Box::pin(async move { Ok(status.into_http()) });
        }
        let Some(rpc) = Rpc::of(request.uri().path()) else {
            let path: String = request.uri().path().chars().take(200).collect();
            let status = status::unsupported(&format!("{path} is not served by this version"));
            return Box::pin(async move { Ok(status.into_http()) });
        };
        // Whoever watches over masters needs no token for that.
        let connection = match identified {
            Ok(identified) => identified,
            Err(_) if rpc.permission() == Permission::Ask => connection,
            Err(status) => {
                self.note_refusal(&connection, rpc, &status);
                return Box::pin(async move { Ok(status.into_http()) });
            }
        };
        let server = self.clone();
        Box::pin(async move {
            let answer = server.serve(rpc, request, connection.clone()).await;
            let response = answer.unwrap_or_else(|status| status.into_http());
            // A call that fails before it has an answer says so in its headers.
            let failed = Status::from_header_map(response.headers()).filter(|s| s.code() != Code::Ok);
            if let Some(failed) = failed {
                server.note_refusal(&connection, rpc, &failed);
                server.backend.handle.meter().call_refused(&status::reason(&failed));
            }
            Ok(response)
        })
    }

    /// Serves a call if its caller may make it.
    async fn serve(
        &self,
        rpc: Rpc,
        request: Request<Incoming>,
        connection: Connection,
    ) -> Result<Response, Status> {
        let denial = match self.gate.admit(rpc, &connection) {
            Ok(_place) => return self.route(rpc, request, connection).await,
            Err(denial) if gate::handler_advises(rpc, &connection, &denial) => denial,
            Err(status) => {
                return Err(match self.redirect_unknown_key(&connection) {
                    Some(redirect) => redirect,
                    None => {
                        Box::pin(self.reject_unknown_agent(rpc, request, &connection)).await.unwrap_or(status)
                    }
                });
            }
        };
        // The handler refuses too, and names the role. Nothing else that it says is passed on.
        let _place = self.gate.place(rpc, &connection)?;
        let response = self.route(rpc, request, connection).await?;
        let is_useful = |status: &Status| matches!(status.code(), Code::PermissionDenied | Code::Unavailable);
        Err(Status::from_header_map(response.headers()).filter(is_useful).unwrap_or(denial))
    }

    async fn route(
        &self,
        rpc: Rpc,
        request: Request<Incoming>,
        connection: Connection,
    ) -> Result<Response, Status> {
        let deadline = grpc_timeout(request.headers())?;
        let budget = connection.budget.clone();
        let mut request = request.map(|body| Body::new(Limited::new(body, rpc, budget)));
        request.extensions_mut().insert(connection);
        let answer = self.routes.clone().oneshot(request).map_ok(frames::install);
        let Some(patience) = deadline else { return answer.await.map_err(|never| match never {}) };
        let deadline = Instant::now() + patience;
        match tokio::time::timeout_at(deadline, answer).await {
            Err(_) => Err(late(rpc, patience)),
            Ok(Ok(response)) if rpc.gives_stream() => {
                Ok(response.map(|body| Body::new(Until::new(body, deadline, late(rpc, patience)))))
            }
            Ok(Ok(response)) => Ok(response),
            Ok(Err(never)) => match never {},
        }
    }
}

/// The error after the caller's deadline. A proposed change may still take effect; its answer is stored under its
/// `seq`.
fn late(rpc: Rpc, patience: Duration) -> Status {
    let text = format!("{}: the deadline of {} ms was exceeded", rpc.path(), patience.as_millis());
    if rpc.mutates() {
        return status::status(Code::DeadlineExceeded, ErrorReason::OutcomeUnknown, text, &[]);
    }
    status::deadline(text)
}

fn is_grpc(headers: &HeaderMap) -> bool {
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    content_type.is_some_and(|value| value.starts_with("application/grpc"))
}

/// Whether a browser has sent it. Scripts can neither leave these headers out nor change them.
fn is_of_browser(headers: &HeaderMap) -> bool {
    headers.contains_key(header::ORIGIN) || headers.contains_key("sec-fetch-site")
}

/// Parses the caller's deadline: at most eight digits and a unit.
fn grpc_timeout(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(value) = headers.get("grpc-timeout") else { return Ok(None) };
    let wrong = || {
        let text = "grpc-timeout: expected up to eight digits and one of H M S m u n".to_owned();
        status::status(Code::InvalidArgument, ErrorReason::InvalidField, text, &[])
    };
    let text = value.to_str().map_err(|_| wrong())?;
    let unit = text.chars().last().ok_or_else(wrong)?;
    let digits = &text[..text.len() - unit.len_utf8()];
    if digits.is_empty() || digits.len() > 8 || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return Err(wrong());
    }
    let number: u64 = digits.parse().map_err(|_| wrong())?;
    Ok(Some(match unit {
        'H' => Duration::from_secs(number * 3_600),
        'M' => Duration::from_secs(number * 60),
        'S' => Duration::from_secs(number),
        'm' => Duration::from_millis(number),
        'u' => Duration::from_micros(number),
        'n' => Duration::from_nanos(number),
        _ => return Err(wrong()),
    }))
}

async fn health() -> HealthServer<impl Health> {
    let (reporter, server) = tonic_health::server::health_reporter();
    reporter.set_serving::<SchedulerServiceServer<scheduler::Scheduler>>().await;
    reporter.set_serving::<AgentServiceServer<agent::Agents>>().await;
    reporter.set_serving::<AdminServiceServer<admin::Admin>>().await;
    reporter.set_serving::<AccessServiceServer<access::Access>>().await;
    reporter.set_serving::<DelegationServiceServer<access::delegation::Delegation>>().await;
    reporter.set_serving::<BackupServiceServer<backup_jobs::BackupJobs>>().await;
    reporter.set_serving::<BlobServiceServer<pushed::Blobs>>().await;
    reporter.set_serving::<ProblemServiceServer<problems::Problems>>().await;
    reporter.set_serving::<ScalingServiceServer<scaling::Scaling>>().await;
    reporter.set_serving::<SignInServiceServer<access::providers::Providers>>().await;
    reporter.set_serving::<ProxyServiceServer<proxy::Proxy>>().await;
    server
}

/// Lists the services of this port only. The descriptors contain others too, such as those of agents.
fn reflection() -> tonic_reflection::server::Builder<'static> {
    let served = [
        "grpc.health.v1.Health",
        "grpc.reflection.v1.ServerReflection",
        SchedulerServiceServer::<scheduler::Scheduler>::NAME,
        AgentServiceServer::<agent::Agents>::NAME,
        AdminServiceServer::<admin::Admin>::NAME,
        AccessServiceServer::<access::Access>::NAME,
        BackupServiceServer::<backup_jobs::BackupJobs>::NAME,
        BlobServiceServer::<pushed::Blobs>::NAME,
        DelegationServiceServer::<access::delegation::Delegation>::NAME,
        ProblemServiceServer::<problems::Problems>::NAME,
        ProxyServiceServer::<proxy::Proxy>::NAME,
        ScalingServiceServer::<scaling::Scaling>::NAME,
        SignInServiceServer::<access::providers::Providers>::NAME,
    ];
    let builder = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(proffer_wire::DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET);
    served.into_iter().fold(builder, |builder, name| builder.with_service_name(name))
}

/// The connection that [`Server`] has added to the request.
fn connection<T>(request: &tonic::Request<T>) -> Result<Connection, Status> {
    let missing = || Status::internal("a request without a connection");
    request.extensions().get::<Connection>().cloned().ok_or_else(missing)
}

/// The leader's address, if this master knows it.
async fn leader(handle: &Handle) -> Option<String> {
    match handle.state().await {
        Err(Refused::NotLeader { leader }) => leader,
        _ => None,
    }
}
