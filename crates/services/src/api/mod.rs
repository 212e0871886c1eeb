//! Marathon's REST API at `/v2`, Metronome's at `/v1`, and proffer's additions at `/proffer/v1`. Requests arrive through the masters, which
//! authenticate the caller; [`access`] decides what the caller may do.

mod access;
mod apps;
mod backups;
mod call;
mod certificates;
mod change;
mod deployments;
mod dry_run;
mod events;
mod fault;
mod groups;
mod history;
mod images;
mod info;
mod installations;
mod jobs;
mod metronome;
mod names;
mod one_off;
mod packages;
mod pods;
mod problems;
pub(crate) mod projects;
mod pushed;
mod queue;
mod records;
mod references;
mod resume;
mod scale;
mod scraping;
mod services;
mod successors;
mod tasks;
mod users;
mod volumes;

use proffer_client::api::{ApiServer, Incoming, Responder};
use tokio::runtime::Handle;
use tokio::task::{JoinSet, spawn_blocking};

use crate::Services;
use call::Call;
use fault::{Fault, Reply};
pub(crate) use resume::resume_all;

/// Answers requests until the session ends.
pub(crate) async fn serve(services: Services, mut requests: ApiServer) {
    let mut open = JoinSet::new();
    while let Some((incoming, responder)) = requests.next().await {
        while open.try_join_next().is_some() {}
        open.spawn(respond(services.clone(), incoming, responder));
    }
}

async fn respond(services: Services, incoming: Incoming, responder: Responder) {
    let call = Call::new(services, incoming, responder.sight());
    if call.method() == "GET" && call.segments() == ["v2", "events"] {
        return events::stream(call, responder).await;
    }
    // Parsing or rendering thousands of services must not delay the renewal of the session's lease.
    let runtime = Handle::current();
    if let Ok(reply) = spawn_blocking(move || call.finish(runtime.block_on(Box::pin(route(&call))))).await {
        responder.send(reply).await;
    }
}

async fn route(call: &Call) -> Reply {
    match call.segments().as_slice() {
        ["v2", "apps", rest @ ..] => apps::route(call, rest).await,
        ["v2", "groups", rest @ ..] => groups::route(call, rest).await,
        ["v2", "pods", rest @ ..] => pods::route(call, rest).await,
        ["v2", "tasks", rest @ ..] => tasks::route(call, rest).await,
        ["v2", "deployments", rest @ ..] => deployments::route(call, rest).await,
        ["v2", "queue", rest @ ..] => queue::route(call, rest).await,
        ["proffer", "v1", "services", rest @ ..] => services::route(call, rest).await,
        ["proffer", "v1", "packages", rest @ ..] => packages::route(call, rest).await,
        ["proffer", "v1", "deployments", rest @ ..] => deployments::route_progress(call, rest).await,
        ["proffer", "v1", "volume-move"] => Box::pin(volumes::check_move(call)).await,
        ["proffer", "v1", "used-by", kind] => Box::pin(users::route(call, kind)).await,
        ["proffer", "v1", "certificates", rest @ ..] => certificates::route(call, rest).await,
        ["proffer", "v1", "scrape-targets"] => scraping::route(call),
        ["proffer", "v1", "problems"] => problems::list(call).await,
        ["proffer", "v1", "destinations", rest @ ..] => Box::pin(problems::destinations(call, rest)).await,
        ["proffer", "v1", "backups", rest @ ..] => Box::pin(backups::route(call, rest)).await,
        ["proffer", "v1", "history", rest @ ..] => Box::pin(history::route(call, rest)).await,
        ["proffer", "v1", "pushed-images"] => Box::pin(pushed::route(call)).await,
        ["proffer", "v1", "volume-groups"] => volumes::list_groups(call),
        ["proffer", "v1", "projects", rest @ ..] => Box::pin(projects::route(call, rest)).await,
        ["proffer", "v1", "compose"] => Box::pin(projects::pasted::route(call)).await,
        ["proffer", "v1", "apply"] => Box::pin(projects::sets::route(call)).await,
        ["proffer", "v1", "resume"] => Box::pin(resume::route(call)).await,
        ["proffer", "v1", "dry-run", rest @ ..] => Box::pin(dry_run::route(call, rest)).await,
        ["proffer", "v1", "job-queue"] => Box::pin(jobs::queue(call)).await,
        ["proffer", "v1", "jobs", rest @ ..] => Box::pin(jobs::route(call, rest)).await,
        ["metronome", rest @ ..] | rest @ ["v0" | "v1", ..] => Box::pin(metronome::route(call, rest)).await,
        ["v2", "events"] => Err(Fault::method("GET")),
        ["v2", "info"] => call.only("GET").map(|()| info::info(call)),
        ["v2", "leader"] => info::leader(call),
        ["v2", "plugins"] => call.only("GET").map(|()| info::plugins()),
        ["ping"] => call.only("GET").map(|()| info::ping(call)),
        ["metrics"] | ["proffer", "v1", "metrics"] => info::metrics(call),
        _ => Err(call.no_route()),
    }
}
