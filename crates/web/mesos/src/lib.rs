//! The Mesos v1 HTTP API on the masters' port.
//!
//! The adapter translates requests into proffer's calls, and proffer's events into Mesos events. It makes no scheduling or
//! authorization decisions, and keeps nothing that outlives its master.

mod convert;
mod driver;
mod failure;
mod operator;
mod scheduler;
mod transport;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::response::Response;
use http::request::Parts;
use http::{HeaderValue, Request, header};
use hyper::body::Incoming;
use proffer_mesos_wire::{VERSION, v1};
use proffer_queries::seen::Seen;
use proffer_types::Action;
use proffer_web::{Connection, Master, Web};
use tonic::Status;
use tonic::service::Routes;

pub use driver::{Driver, Events, Item};
use failure::Failure;

/// A path of the Mesos API.
#[derive(Clone, Debug)]
enum Route {
    Scheduler,
    Operator(operator::Route),
}

impl Route {
    fn of(path: &str) -> Option<Self> {
        let bare = path.strip_prefix("/master").unwrap_or(path).trim_end_matches('/');
        (bare == "/api/v1/scheduler")
            .then_some(Self::Scheduler)
            .or_else(|| operator::Route::of(path).map(Self::Operator))
    }
}

/// Whether [`Adapter::serve`] handles requests for this path.
pub fn serves(path: &str) -> bool {
    Route::of(path).is_some()
}

/// Serves the Mesos API. Cheap to clone.
#[derive(Clone)]
pub struct Adapter {
    master: Arc<dyn Master>,
    driver: Arc<dyn Driver>,
    grpc: Routes,
    web: Web,
    sessions: scheduler::Sessions,
    operator: Arc<operator::State>,
}

impl Adapter {
    /// `grpc` has the admin service. `web` knows which sites may send requests.
    pub fn new(master: Arc<dyn Master>, driver: Arc<dyn Driver>, grpc: Routes, web: Web) -> Self {
        Self { master, driver, grpc, web, sessions: scheduler::Sessions::default(), operator: Arc::default() }
    }

    /// Responds to a request that came on `connection`. `identified` is its caller.
    pub async fn serve(
        self,
        request: Request<Incoming>,
        connection: &Connection,
        identified: Result<Connection, Status>,
    ) -> Response {
        let (parts, body) = request.into_parts();
        let mut response = match self.answer(&parts, body, connection, &identified).await {
            Ok(response) => response,
            Err(failure) => {
                if let Some(why) = failure.denial() {
                    self.audit_refusal(identified.as_ref().unwrap_or(connection), &parts, why);
                }
                failure.respond(&parts, connection).await
            }
        };
        response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        response
    }

    async fn answer(
        &self,
        parts: &Parts,
        body: Incoming,
        connection: &Connection,
        identified: &Result<Connection, Status>,
    ) -> Result<Response, Failure> {
        if let Err((status, text)) = self.web.check_site(parts, connection.is_encrypted()) {
            return Err(transport::discard(body, Failure::new(status, text)).await);
        }
        match Route::of(parts.uri.path()) {
            Some(Route::Scheduler) => scheduler::serve(self, parts, body, identified).await,
            Some(Route::Operator(route)) => {
                Box::pin(operator::serve(self, route, parts, body, identified)).await
            }
            None => Err(Failure::new(404, "Not a path of the Mesos API")),
        }
    }

    fn audit_refusal(&self, caller: &Connection, parts: &Parts, why: &str) {
        let is_scheduler = matches!(Route::of(parts.uri.path()), Some(Route::Scheduler));
        let action = if is_scheduler { Action::RunFramework } else { Action::ViewCluster };
        let path: String = parts.uri.path().chars().take(200).collect();
        self.driver.audit_refusal(&caller.sight(), action, &format!("{path} from {}", caller.from()), why);
    }

    /// Counts a field that cannot be honoured.
    fn refuse(&self, field: &'static str) {
        self.driver.count_refusal(field);
    }

    /// The leader, as Mesos describes a master.
    fn master_info(&self, seen: &Seen) -> v1::MasterInfo {
        let address = self.master.leader();
        let (host, port) = address.rsplit_once(':').unwrap_or((&address, ""));
        let (host, port) = (host.trim_matches(['[', ']']), port.parse::<u16>().unwrap_or_default());
        let ip = address.parse::<SocketAddr>().ok().map(|address| address.ip());
        let master = seen.masters().iter().find(|master| master.address == address);
        v1::MasterInfo {
            id: format!("{}-{}", seen.cluster().unwrap_or_default(), master.map_or(0, |master| master.id.0)),
            ip: match ip {
                Some(IpAddr::V4(ip)) => u32::from_le_bytes(ip.octets()),
                _ => 0,
            },
            port: port.into(),
            pid: Some(format!("master@{address}")),
            hostname: Some(host.to_owned()),
            version: Some(VERSION.to_owned()),
            address: Some(v1::Address {
                hostname: Some(host.to_owned()),
                ip: ip.map(|ip| ip.to_string()),
                port: port.into(),
            }),
        }
    }
}
