//! The masters' HTTP interface: REST, the dashboard, health and metrics.
//!
//! Every master serves it, and forwards to the leader what only the leader knows. [`Master`], [`Client`] and the gRPC admin
//! service are all that this crate sees of the master.

mod api;
mod background;
mod compose;
mod events;
mod forms;
mod forward;
mod gather;
mod guard;
mod history;
mod ids;
mod job_editor;
mod job_pages;
mod live;
mod master;
mod merged_logs;
mod monitoring;
mod networks;
mod new_volume;
mod once;
mod openapi;
mod orders;
mod package_change;
mod packages;
mod pages;
mod problem;
mod providers;
pub mod proxy;
mod query;
mod reply;
mod roles;
mod routes;
mod run;
mod scaling;
mod secrets;
mod service;
mod service_actions;
mod service_editor;
mod service_pages;
mod service_views;
mod session;
mod settings;
mod sort;
mod terminal;
mod token;
mod unsent;
mod usage;
mod volumes;

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::response::{IntoResponse, Response};
use http::request::Parts;
use http::{HeaderValue, Method, Request, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use proffer_pages::Typed;
use proffer_records::{NodeUsage, TaskUsage, Usage};
use proffer_types::event::Refused;
use proffer_types::{Action, AgentId, CellTag, ErrorReason, Object, Sight};
use proffer_wire::admin::v1 as pb;
use proffer_wire::status::{self, Problem as Cause};
use tokio::time::timeout;
use tonic::{Status, Streaming};

use proffer_queries::seen::Seen;
use proffer_wire::admin::v1::admin_service_client::AdminServiceClient;
use tonic::service::Routes;

pub use forward::FORWARDED;
use forward::Forwarded;
use guard::Hosts;
use history::History;
pub use master::{Budget, Client, Connection, Master, SignedIn};
use problem::Problem;
use routes::Call;
pub use session::{token, token_or_password};
use token::Tokens;

/// The largest body that a request may have: a form, or the fields of an action.
const BODY_BYTES_MAX: usize = 64 << 10;
/// The same for a new task: 64 KiB each of spec and files, which grow when encoded as JSON.
const TASK_BYTES_MAX: usize = 512 << 10;
/// How long it may take to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the leader may take to respond to a forwarded request.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// How many leaders are tried in turn.
const FORWARDS_MAX: usize = 3;
/// Time between the two measurements of a usage (milliseconds), the shortest that agents take.
const USAGE_MS: u64 = 500;

/// Answers HTTP requests. Cheap to clone.
#[derive(Clone)]
pub struct Web {
    master: Arc<dyn Master>,
    grpc: Routes,
    hosts: Arc<Hosts>,
    /// As configured.
    masters: Arc<[(u64, String)]>,
    tokens: Tokens,
    history: History,
    open: live::Open,
    usage: usage::Recorder,
    terminals: terminal::Sessions,
    submissions: once::Submissions,
}

/// Why a request is not answered as asked.
#[derive(Clone)]
enum Fault {
    /// Only the leader can answer.
    NotLeader(Option<String>),
    Problem(Problem),
}

impl From<Problem> for Fault {
    fn from(problem: Problem) -> Self {
        Self::Problem(problem)
    }
}

impl From<Status> for Fault {
    fn from(status: Status) -> Self {
        match Cause::from_status(&status) {
            Cause::NotLeader { leader } => Self::NotLeader(leader.filter(|leader| !leader.is_empty())),
            _ => Self::Problem(status.into()),
        }
    }
}

impl From<Refused> for Fault {
    fn from(refused: Refused) -> Self {
        status::refused(&refused).into()
    }
}

impl Web {
    /// `grpc` has the admin service. `hosts` are the addresses and names under which browsers may reach this master.
    pub fn new(master: Arc<dyn Master>, grpc: Routes, hosts: &[String], masters: &[(u64, String)]) -> Self {
        Self {
            history: History::start(master.clone()),
            master,
            grpc,
            hosts: Arc::new(Hosts::new(hosts.iter().map(String::as_str))),
            masters: masters.into(),
            tokens: Tokens::new(),
            open: live::Open::default(),
            usage: usage::Recorder::default(),
            terminals: terminal::Sessions::default(),
            submissions: once::Submissions::default(),
        }
    }

    /// Starts to record the data of the usage graphs, partly on another thread.
    pub fn record_usage(&self) {
        tokio::spawn(usage::record(self.clone()));
    }

    fn check_host(&self, request: &Parts, is_encrypted: bool) -> Result<(), Problem> {
        self.hosts.with_own(request, |name| self.master.has_name(name)).check(request, is_encrypted)
    }

    /// Refuses a request that a browser sent for another website, with an HTTP status and a text.
    pub fn check_site(&self, request: &Parts, is_encrypted: bool) -> Result<(), (u16, String)> {
        self.check_host(request, is_encrypted).map_err(|problem| {
            (
                problem.status,
                [problem.detail].into_iter().chain(problem.advice).collect::<Vec<_>>().join(": "),
            )
        })
    }

    /// A client of the admin service in this process.
    fn admin(&self) -> AdminServiceClient<Routes> {
        AdminServiceClient::new(self.grpc.clone()).max_decoding_message_size(usize::MAX)
    }

    /// Answers a request that is not gRPC. It came on `connection`; `identified` says whose it is.
    pub async fn serve(
        self,
        request: Request<Incoming>,
        connection: &Connection,
        identified: Result<Connection, Status>,
    ) -> Response {
        let (parts, body) = request.into_parts();
        let mut typed = Typed::default();
        let answer = self.answer(&parts, body, connection, &identified, &mut typed).await;
        let is_page = parts.uri.path().starts_with("/ui") || parts.uri.path() == "/";
        let mut response = match answer {
            Ok(response) => response,
            Err(problem) if parts.uri.path() == live::STREAM && problem.reason == ErrorReason::NoLeader => {
                live::leaderless()
            }
            Err(problem) if is_page && problem.status == 401 => {
                session::instead(&self, &parts, &problem.reason, typed)
            }
            Err(problem) if unsent::can_retry(&problem, &typed) => {
                unsent::refused(&self, &problem, &typed, &session::wanted(&parts))
            }
            Err(problem) if is_page && problem.reason == ErrorReason::NoLeader => self.no_leader(),
            // In a browser that gets nothing else from here.
            Err(problem) if is_page && problem.reason == ErrorReason::TlsRequired => {
                plain(StatusCode::BAD_REQUEST, &format!("{}\n", problem.detail))
            }
            Err(problem) if is_page => {
                let frame = self.frame(identified.as_ref().ok()).await;
                pages::problem_page(&problem, frame.as_ref())
            }
            Err(problem) if service::Route::of(parts.uri.path()).is_some() => {
                service::problem_response(&problem)
            }
            Err(problem) => problem.response(),
        };
        let headers = response.headers_mut();
        for (name, value) in [
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (header::REFERRER_POLICY, "same-origin"),
            (forward::MARK, "same-origin"),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
        }
        headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
        response
    }

    /// `typed` receives the fields of a dashboard form, so that an error does not lose them.
    async fn answer(
        &self,
        parts: &Parts,
        body: Incoming,
        connection: &Connection,
        identified: &Result<Connection, Status>,
        typed: &mut Typed,
    ) -> Result<Response, Problem> {
        match parts.uri.path() {
            "/healthz" => return Ok(plain(StatusCode::OK, "alive\n")),
            "/readyz" => return Ok(self.readiness().await),
            _ => {}
        }
        self.check_host(parts, connection.is_encrypted())?;
        if identified.as_ref().is_err_and(|stranger| status::reason(stranger) == ErrorReason::TlsRequired) {
            let (host, path) = (guard::host(parts).unwrap_or_default(), parts.uri.path());
            let detail = format!("this cluster requires TLS: use https://{host}{path}");
            return Err(Problem::new(400, ErrorReason::TlsRequired, detail));
        }
        if let Some(name) = parts.uri.path().strip_prefix("/ui/assets/") {
            return pages::asset(name);
        }
        if let Some(route) = service::Route::of(parts.uri.path()) {
            return Box::pin(service::serve(self, &route, parts, body, connection, identified)).await;
        }
        let signs_in = parts.method == Method::POST && parts.uri.path() == session::SIGN_IN;
        let caller = match identified {
            // The form has the token, or the provider vouches for the caller.
            _ if signs_in || providers::serves(parts) => Ok(connection),
            Ok(caller) => caller.may(Action::Reflect, Object::Any).map(|()| caller),
            Err(stranger) => Err(stranger.clone()),
        };
        // The leader may know a token that this master has not heard of.
        let is_form = parts.method == Method::POST && parts.uri.path().starts_with("/ui/") && !signs_in;
        let caller = match caller.map_err(Fault::from) {
            Err(Fault::Problem(problem)) => {
                if is_form
                    && problem.status == 401
                    && let Ok(Ok(body)) =
                        timeout(BODY_TIMEOUT, Limited::new(body, unsent::BYTES_MAX).collect()).await
                {
                    *typed = unsent::typed(parts.uri.path(), &body.to_bytes());
                }
                return Err(problem);
            }
            caller => caller,
        };
        let most = match parts.uri.path() {
            "/api/v1/tasks" | "/ui/secrets/put" => TASK_BYTES_MAX,
            service_editor::SAVE | "/ui/job-editor/save" | "/ui/compose/deploy" => {
                service_editor::FORM_BYTES_MAX
            }
            session::SIGN_IN if signs_in => unsent::BYTES_MAX + BODY_BYTES_MAX,
            _ => BODY_BYTES_MAX,
        };
        let body = timeout(BODY_TIMEOUT, Limited::new(body, most).collect()).await;
        let body = body.ok().and_then(Result::ok).ok_or_else(|| {
            let (most, time) = (most >> 10, BODY_TIMEOUT.as_secs());
            let detail = format!("the body is larger than {most} KiB, or was not sent within {time} s");
            Problem::new(413, ErrorReason::TooLarge, detail)
        })?;
        let body = body.to_bytes();
        if is_form {
            *typed = unsent::typed(parts.uri.path(), &body);
        }
        let routed = match caller {
            Ok(caller) if signs_in => session::sign_in(self, caller, parts, &body).await,
            Ok(caller) if providers::serves(parts) => providers::serve(self, caller, parts).await,
            Ok(caller) => {
                let call = Call {
                    web: self.clone(),
                    connection: caller.clone(),
                    parts: parts.clone(),
                    body: body.clone(),
                };
                if is_form { Box::pin(once::serve(call)).await } else { routes::serve(call).await }
            }
            Err(fault) => Err(fault),
        };
        let mut leader = match routed {
            Ok(response) => return Ok(response),
            Err(Fault::Problem(problem)) => return Err(problem),
            Err(Fault::NotLeader(leader)) => leader,
        };
        let is_forwarded = parts.headers.contains_key(forward::FORWARDED);
        for _ in 0..FORWARDS_MAX {
            let Some(address) = leader.filter(|_| !is_forwarded) else { break };
            match forward::to_leader(self, &address, connection, parts, body.clone(), ANSWER_TIMEOUT).await {
                Forwarded::Answered(response) => return Ok(response),
                Forwarded::Unanswered if parts.method == Method::POST => {
                    let problem = Problem::new(
                        503,
                        ErrorReason::OutcomeUnknown,
                        "the leader was lost before it responded",
                    );
                    return Err(problem.advice("check whether the request took effect before you retry"));
                }
                Forwarded::NotSent | Forwarded::Unanswered => leader = forward::known(&*self.master).await,
            }
        }
        let problem = Problem::new(503, ErrorReason::NoLeader, "the cluster has no leader");
        Err(problem
            .advice("retry: an election takes less than a second if a majority of the masters is running"))
    }

    /// What is around a page with an error; `None` on a follower, which knows too little, and for those who may see no page.
    async fn frame(&self, reader: Option<&Connection>) -> Option<proffer_pages::data::Frame> {
        let reader = reader.filter(|reader| reader.may(Action::ViewTasks, Object::Any).is_ok())?;
        let view = self.master.view(reader.sight()).await.ok()?;
        let frame = gather::frame(&view, self.tokens.mint(), String::new());
        Some(proffer_pages::data::Frame { user: session::user(reader), ..frame })
    }

    /// What is around a form that is shown again after its submission.
    async fn form_frame(&self, reader: &Connection) -> Result<proffer_pages::data::Frame, Fault> {
        let frame =
            gather::frame(&self.master.view(reader.sight()).await?, self.tokens.mint(), String::new());
        Ok(proffer_pages::data::Frame { user: session::user(reader), ..frame })
    }

    fn no_leader(&self) -> Response {
        let masters = self.masters.iter().map(|(id, address)| (address.clone(), format!("master {id}")));
        let data = proffer_pages::data::NoLeader { masters: masters.collect() };
        pages::page_response(StatusCode::SERVICE_UNAVAILABLE, proffer_pages::no_leader(&data))
    }

    /// Whether this master can answer anything, itself or by way of the leader.
    async fn readiness(&self) -> Response {
        match self.master.seen(Sight::master()).await {
            Ok(_) => plain(StatusCode::OK, "ready: this master is the leader\n"),
            Err(Refused::NotLeader { leader: Some(leader) }) => {
                plain(StatusCode::OK, &format!("ready: the leader is {leader}\n"))
            }
            Err(_) => plain(StatusCode::SERVICE_UNAVAILABLE, "not ready: the cluster has no leader\n"),
        }
    }

    /// What somebody sees of the replicated state.
    async fn seen(&self, connection: &Connection) -> Result<Seen, Fault> {
        Ok(self.master.seen(connection.sight()).await?)
    }

    /// What an agent and its tasks use, measured over half a second.
    async fn usage(&self, connection: &Connection, registry: &Seen, agent_id: u64) -> Result<Usage, Fault> {
        let request = pb::WatchUsageRequest { agent_id, interval_ms: USAGE_MS };
        let mut parts = self.admin().watch_usage(api::request(request, connection)).await?.into_inner();
        let (id, cell) = (AgentId(agent_id), registry.cluster().unwrap_or_default().tag());
        let hostname = registry.agent(id).map(|agent| agent.info.hostname.clone()).unwrap_or_default();
        if let (Some(before), Some(now)) = (sample(&mut parts).await?, sample(&mut parts).await?) {
            let (node, tasks) = usage_between(&before, &now, &id.text(cell), cell);
            return Ok(Usage { agents: vec![NodeUsage { hostname, ..node }], tasks });
        }
        Err(Problem::new(503, ErrorReason::AgentLost, "the agent stopped reporting usage").into())
    }
}

/// One measurement of a node and its tasks.
type Sample = (pb::NodeUsage, Vec<pb::TaskUsage>);

/// The next measurement, which may come in several messages.
async fn sample(parts: &mut Streaming<pb::WatchUsageResponse>) -> Result<Option<Sample>, Status> {
    let mut tasks = Vec::new();
    while let Some(part) = parts.message().await? {
        tasks.extend(part.tasks);
        if let Some(node) = part.node.filter(|_| !part.more) {
            return Ok(Some((node, tasks)));
        }
    }
    Ok(None)
}

/// The usage of the node and of each task in `now`.
fn usage_between(before: &Sample, now: &Sample, agent: &str, cell: CellTag) -> (NodeUsage, Vec<TaskUsage>) {
    let used = |task: &pb::TaskUsage| {
        let earlier = before.1.iter().find(|earlier| earlier.launch_id == task.launch_id);
        TaskUsage::between(earlier.unwrap_or(task), task, agent.to_owned(), cell)
    };
    (NodeUsage::between(&before.0, &now.0, agent.to_owned(), now.1.len()), now.1.iter().map(used).collect())
}

async fn metrics(Extension(Call { web, connection, .. }): Extension<Call>) -> Result<Response, Fault> {
    connection.may(Action::ViewCluster, Object::Any)?;
    let text = web.master.metrics(connection.sight()).await;
    let text =
        text.ok_or_else(|| Problem::new(503, ErrorReason::Stopping, "this master is shutting down"))?;
    Ok(([(header::CONTENT_TYPE, proffer_support::telemetry::metrics::CONTENT_TYPE)], text).into_response())
}

async fn start() -> impl IntoResponse {
    (StatusCode::SEE_OTHER, [(header::LOCATION, "/ui")], "the dashboard is at /ui\n")
}

fn plain(status: StatusCode, text: &str) -> Response {
    (status, text.to_owned()).into_response()
}
