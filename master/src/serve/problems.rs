//! The one list of problems: those that the masters find, and those of `proffer-services`.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_queries::{View, explain, problems};
use proffer_records::problem::{Problem, Severity, kind};
use proffer_records::text::{clean, now_ms};
use proffer_types::framework::SERVICES_NAME;
use proffer_types::{Action, FrameworkState, Object, Sight};
use proffer_web::proxy::{AnswerBody, Base};
use proffer_wire::problems::v1 as pb;
use proffer_wire::problems::v1::problem_service_server::ProblemService;
use proffer_wire::status;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tonic::{Request, Response, Status};

use super::admin::read;
use super::proxy::Proxy;
use super::{Connection, connection, why};
use crate::driver::Handle;

const DAEMON_TIMEOUT: Duration = Duration::from_secs(3);
/// Idle frameworks that are examined, and those of them that are explained. Each is compared with all agents.
const EXAMINED_MAX: usize = 200;
const STARVED_MAX: usize = 3;

pub(super) struct Problems {
    pub(super) handle: Handle,
    pub(super) proxy: Proxy,
    pub(super) sign_in: crate::sign_in::SignIn,
}

#[derive(serde::Deserialize)]
struct List {
    problems: Vec<Problem>,
}

#[tonic::async_trait]
impl ProblemService for Problems {
    async fn list_problems(
        &self,
        request: Request<pb::ListProblemsRequest>,
    ) -> Result<Response<pb::ListProblemsResponse>, Status> {
        let connection = connection(&request)?;
        let view = self.handle.view(connection.sight(), false, 0).await.map_err(|it| status::refused(&it))?;
        let mut all = Box::pin(self.starved(connection.sight(), &view)).await?;
        let has_daemon = view.registry.name_owner(SERVICES_NAME).is_some();
        all.extend(read(move || problems::find(&view, now_ms())).await?);
        if connection.may(Action::ViewCluster, Object::Cluster).is_ok() {
            all.extend(self.sign_in.failures().iter().map(|(name, why)| provider_failing(name, why)));
        }
        if has_daemon && !request.get_ref().without_workloads {
            match timeout(DAEMON_TIMEOUT, Box::pin(self.of_daemon(&connection))).await.ok().flatten() {
                Some(tracked) => merge(&mut all, tracked),
                None => all.push(daemon_unavailable()),
            }
        }
        Problem::sort(&mut all);
        Ok(Response::new(pb::ListProblemsResponse { problems: all.into_iter().map(Into::into).collect() }))
    }
}

impl Problems {
    async fn starved(&self, sight: Sight, view: &View) -> Result<Vec<Problem>, Status> {
        let idle = view.registry.frameworks().filter(|it| {
            matches!(it.state, FrameworkState::Connected)
                && it.live_tasks == 0
                && it.info.name != SERVICES_NAME
                && view.offers().all(|live| live.offer.framework != it.id)
        });
        let mut wanting = Vec::new();
        for framework in idle.take(EXAMINED_MAX) {
            wanting.extend(self.handle.standings(framework.id).await.map(|it| (framework.clone(), it)));
        }
        if wanting.is_empty() {
            return Ok(Vec::new());
        }
        let (cell, view) = (view.registry.cluster().unwrap_or_default().tag(), view.clone());
        let starved = read(move || {
            let starved =
                wanting.into_iter().filter(|(it, standings)| explain::starves(&view, it, standings));
            Vec::from_iter(starved.take(STARVED_MAX))
        });
        let mut found = Vec::new();
        for (framework, _) in starved.await? {
            // It may have ended meanwhile.
            let Ok(why) = why::framework(&self.handle, sight.clone(), framework.id).await else { continue };
            let (id, cause) = (framework.id.text(cell), why.causes.into_iter().next().unwrap_or_default());
            let name = if framework.info.name.is_empty() { &id } else { &framework.info.name };
            // Waiting for room is normal for batch work.
            let mut problem = Problem::new(
                kind::FRAMEWORK_STARVED,
                &id,
                Severity::Notice,
                format!("{name} gets no offers"),
            )
            .because(
                &format!("{}. {}", cause.title, cause.text),
                &format!("`proffer framework explain {id}` shows what helps"),
            );
            problem.since_ms = now_ms();
            found.push(problem);
        }
        Ok(found)
    }

    /// Asks as the caller, so the daemon filters them.
    async fn of_daemon(&self, connection: &Connection) -> Option<Vec<Problem>> {
        let request = proffer_client::api::Request::new("GET", "/proffer/v1/problems").into();
        let answer = self
            .proxy
            .request(connection, SERVICES_NAME, request, Base::default(), Duration::ZERO)
            .await
            .ok()?;
        // A daemon of an earlier release.
        if answer.head.status == 404 {
            return Some(Vec::new());
        }
        let mut body = Vec::new();
        match answer.body {
            AnswerBody::Whole(whole) => body.extend(whole),
            AnswerBody::Streamed(mut pieces) => {
                while let Some(piece) = pieces.next().await {
                    body.extend(piece.ok()?);
                }
            }
        }
        Some(read(move || serde_json::from_slice::<List>(&body)).await.ok()?.ok()?.problems)
    }
}

/// The daemon also tracks the masters' problems, and so knows when they began.
fn merge(all: &mut Vec<Problem>, tracked: Vec<Problem>) {
    let (known, workloads): (Vec<_>, Vec<_>) = tracked.into_iter().partition(Problem::is_of_masters);
    let mut known = BTreeMap::from_iter(known.into_iter().map(|it| (it.key(), it)));
    for problem in all.iter_mut() {
        problem.since_ms = known.remove(&problem.key()).map_or(problem.since_ms, |it| it.since_ms);
    }
    // A new leader has no measurement until the volume's agent reports.
    all.extend(known.into_values().filter(|it| it.kind == kind::VOLUME_SPACE).chain(workloads));
}

fn provider_failing(name: &str, why: &str) -> Problem {
    let summary = format!("The identity provider {name} confirms no sessions");
    let mut problem = Problem::new(kind::PROVIDER_FAILING, name, Severity::Warning, summary).because(
        &format!("Sessions stop working 15 minutes after their last confirmation: {:.500}", clean(why)),
        "Repair the provider, or correct its settings with `proffer auth provider add`. Tokens and root on a master still work",
    );
    problem.since_ms = now_ms();
    problem
}

fn daemon_unavailable() -> Problem {
    let summary = "The state of services is unknown".into();
    let mut problem = Problem::new(kind::DAEMON_UNAVAILABLE, "proffer-services", Severity::Critical, summary).because(
        "No instance of proffer-services responds. Tasks keep running, but none is replaced, and no notification is sent",
        "If this lasts, check `systemctl status proffer-services` on the masters' machines",
    );
    problem.since_ms = now_ms();
    problem
}
