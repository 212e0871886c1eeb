//! The dashboard: which page an address means, what it needs, and the forms on it.

use std::time::Duration;

use axum::Extension;
use axum::response::{Html, IntoResponse, Response};
use bytes::Bytes;
use http::{StatusCode, header};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use proffer_pages as html;
use proffer_pages::data::{
    AgentPage, Events, FILES_MAX, File, Frame, FrameworkPage, Output, Problem as Shown, TaskFilter, TaskPage,
    Usage, VolumeFilter,
};
use proffer_pages::{FormKind, Page};
use proffer_records as view;
use proffer_records::Explanation;
use proffer_types::{Action, AgentId, ErrorReason, FrameworkId, LaunchId, Object, TaskId, TaskState};
use proffer_wire::admin::v1 as pb;
use proffer_wire::admin::v1::explain_request::Subject;
use proffer_wire::status;
use tokio::time::timeout;
use tokio_stream::StreamExt;

use super::Connection;
use super::gather::AgentQuery;
use super::problem::Problem;
use super::query::{Query, integer, invalid, text};
use super::routes::Call;
use super::{
    Fault, Web, api, background, events, gather, ids, job_pages, monitoring, networks, packages,
    service_actions, service_editor, service_pages, service_views, session, sort, volumes,
};
use proffer_queries::View;
use proffer_queries::events::Cursor;
use proffer_queries::explain;
use proffer_queries::rows;
use proffer_queries::storage::Filter;
use proffer_wire::operations::Rpc;

/// Events on the overview, and on a page of them.
const EVENTS_SHORT: usize = 11;
const EVENTS_LONG: usize = 200;
/// How much of the end of a task's output is shown (bytes).
const OUTPUT_BYTES: i64 = 16 << 10;
/// How long a page waits for an agent.
const AGENT_PATIENCE: Duration = Duration::from_millis(1_500);
/// Time between two measurements of use, where a page cannot wait longer.
const MEASURED_OVER: Duration = Duration::from_millis(100);

/// Every parameter that a page may have, besides `page`.
const PARAMS: [&str; 21] = [
    "q",
    "framework",
    "role",
    "agent",
    "state",
    "group",
    "view",
    "kind",
    "before",
    "log",
    "path",
    "service",
    "deployment",
    "from",
    "to",
    "task",
    "sort",
    "job",
    "object",
    "since",
    "until",
];

/// Serves a page.
pub(super) async fn serve(Extension(call): Extension<Call>) -> Result<Response, Fault> {
    let Call { web, connection, parts, .. } = &call;
    let path = parts.uri.path();
    if path.trim_end_matches('/') == "/ui" && connection.may(Action::ViewCluster, Object::Any).is_err() {
        // The start page for accounts that see only their own tasks.
        return Ok(session::lead_to("/ui/tasks"));
    }
    let address = parts.uri.path_and_query().map_or("/ui", http::uri::PathAndQuery::as_str);
    let page = render(web, connection, address, false).await?;
    let mut response = page_response(StatusCode::OK, page.html);
    if matches!(segments(path).as_slice(), [first, _, _, last, ..] if first == "tasks" && last == "terminal")
    {
        let policy = http::HeaderValue::from_static(html::TERMINAL_POLICY);
        response.headers_mut().insert(header::CONTENT_SECURITY_POLICY, policy);
    }
    Ok(response)
}

pub(super) fn page_response(status: StatusCode, html: String) -> Response {
    (status, [(header::CONTENT_SECURITY_POLICY, html::POLICY)], Html(html)).into_response()
}

/// What pages are made with, the sign-in page too.
pub(super) fn asset(name: &str) -> Result<Response, Problem> {
    let Some((_, kind, bytes)) = html::ASSETS.iter().find(|(known, ..)| *known == name) else {
        return Err(Problem::new(404, ErrorReason::UnknownRoute, "there is no such file"));
    };
    // It changes only with the binary, but an upgraded master has the same address.
    Ok(([(header::CONTENT_TYPE, *kind), (header::CACHE_CONTROL, "max-age=60")], *bytes).into_response())
}

/// An error as a page.
pub(super) fn problem_page(problem: &Problem, frame: Option<&Frame>) -> Response {
    let links = if problem.status == 403 && frame.is_none() {
        // Whoever has signed in with too few rights has no other way out.
        vec![("Sign in with another token".into(), session::SIGN_IN.into())]
    } else {
        let pages = [("Overview", "/ui"), ("All services", "/ui/services"), ("All tasks", "/ui/tasks")];
        pages.map(|(text, href)| (text.into(), href.into())).into()
    };
    let shown = Shown {
        status: problem.status,
        title: html::statement(&problem.detail),
        text: problem.advice.as_deref().map(html::statement).unwrap_or_default(),
        links,
    };
    let status = StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    page_response(status, html::problem(frame, &shown))
}

/// The decoded segments of a path, after `/ui`.
pub(super) fn segments(path: &str) -> Vec<String> {
    path.split('/').skip(2).map(|part| percent_decode_str(part).decode_utf8_lossy().into_owned()).collect()
}

/// The address of another page of the same list.
fn page_link(path: &str, query: &str) -> impl Fn(usize) -> String + use<> {
    let kept: Vec<(String, String)> = form_urlencoded::parse(query.as_bytes())
        .filter(|(name, _)| name != "page")
        .map(|(n, v)| (n.into(), v.into()))
        .collect();
    let path = path.to_owned();
    move |page| {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.extend_pairs(&kept);
        query.append_pair("page", &page.to_string());
        format!("{path}?{}", query.finish())
    }
}

/// The address without its order and page number.
fn unsorted(path: &str, query: &str) -> String {
    let kept = form_urlencoded::parse(query.as_bytes())
        .filter(|(name, value)| name != "page" && name != "sort" && !value.is_empty());
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(kept).finish();
    if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }
}

/// Renders the page of an address. For a reader who has it open, `live`, what never changes by itself is left out.
pub(super) async fn render(
    web: &Web,
    connection: &Connection,
    address: &str,
    live: bool,
) -> Result<Page, Fault> {
    let (path, query) = address.split_once('?').unwrap_or((address, ""));
    // A page needs the same permission as the call that returns its data.
    let rpc = match path.split('/').nth(2) {
        Some("agents") => Rpc::ListAgents,
        Some("frameworks" | "roles") => Rpc::ListFrameworks,
        Some("volumes") => Rpc::ListVolumes,
        Some("" | "masters" | "problems") | None => Rpc::GetStatus,
        Some(_) => Rpc::ListTasks,
    };
    let _place = connection.admit(rpc)?;
    let view = web.master.view(connection.sight()).await?;
    let stream = format!("/ui/stream?page={}", utf8_percent_encode(address, NON_ALPHANUMERIC));
    let is_list = matches!(path.trim_end_matches('/'), "/ui" | "/ui/events");
    let from = if is_list { format!("&from={}", view.registry.applied()) } else { String::new() };
    let frame = gather::frame(&view, web.tokens.mint(), stream + &from);
    let asked =
        Query::parse(query, &[&PARAMS.map(|name| text(name, ""))[..], &[integer("page", "")]].concat())?;
    let given = |name: &str| asked.text(name).unwrap_or_default().to_owned();
    let sort = sort::parse(&given("sort"), unsorted(path, query))?;
    let frame = Frame { user: session::user(connection), sort, ..frame };
    let page = asked.integer("page").and_then(|page| usize::try_from(page).ok()).unwrap_or(1);
    let link = page_link(path, query);
    let parts = segments(path.trim_end_matches('/'));
    let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
    match parts.as_slice() {
        [] => Box::pin(overview(web, connection, frame, view)).await,
        ["agents"] => {
            let query = AgentQuery {
                table: given("view") == "table",
                q: given("q"),
                state: given("state"),
                group: asked.text("group").map(str::to_owned),
                page,
            };
            let scaling = super::scaling::state(web, connection).await?;
            let frame = Frame { may_act: super::scaling::may_scale(connection), ..frame };
            background::run(move || {
                html::agents(
                    &frame,
                    &html::data::Agents { scaling, ..gather::agents(&view, query, &frame.sort, link) },
                )
            })
            .await
        }
        ["agents", id] => agent(web, connection, &frame, &view, id).await,
        ["tasks"] => {
            let filter = TaskFilter {
                q: given("q"),
                framework: given("framework"),
                role: given("role"),
                agent: given("agent"),
                state: given("state"),
            };
            // The matches are not a live part.
            let q = if live { String::new() } else { filter.q.trim().to_lowercase() };
            let ((found_services, found_projects), found_jobs) = tokio::join!(
                service_views::search(web, connection, &q),
                job_pages::search(web, connection, &q)
            );
            background::run(move || {
                let tasks = gather::tasks(&view, filter, &frame.sort, page, link);
                let found_networks = networks::search(&view.registry, &q);
                html::tasks(
                    &frame,
                    &html::data::Tasks {
                        found_services,
                        found_projects,
                        found_jobs,
                        found_networks,
                        ..tasks
                    },
                )
            })
            .await
        }
        ["tasks", framework, task] => {
            let asked = TaskQuery { log: given("log"), path: given("path"), live };
            self::task(web, connection, &frame, &view, (framework, task), asked).await
        }
        ["services"] => {
            Box::pin(service_pages::list(web, connection, frame, String::new(), given("q"), page, link)).await
        }
        ["problems"] => {
            let problems = Box::pin(monitoring::problems(web, connection)).await?;
            background::run(move || html::problems(&frame, &problems)).await
        }
        ["history"] => {
            let [object, since, until] = ["object", "since", "until"].map(given);
            let asked = html::HistoryPage { object, since, until, ..Default::default() };
            Box::pin(monitoring::history(web, connection, frame, asked)).await
        }
        ["backups"] => Box::pin(service_views::backups(web, connection, frame, given("q"))).await,
        ["certificates"] => Box::pin(service_views::certificates(web, connection, frame)).await,
        ["deployments"] => Box::pin(service_views::deployments(web, connection, frame)).await,
        ["services", id @ ..] => {
            let asked = service_pages::ServiceQuery {
                id: id.join("/"),
                task: given("task"),
                log: given("log"),
                live,
            };
            let group = format!("/{}", asked.id);
            let found =
                match Box::pin(service_pages::one(web, connection, frame.clone(), &view.registry, asked))
                    .await
                {
                    Err(Fault::Problem(problem)) if problem.status == 404 => {
                        let list = service_pages::list(web, connection, frame, group, given("q"), page, link);
                        Box::pin(list).await.map_err(|_| problem.into())
                    }
                    found => found,
                };
            or_notice(found, live)
        }
        ["jobs"] => Box::pin(job_pages::list(web, connection, frame, given("q"), page, link)).await,
        ["jobs", id] => or_notice(Box::pin(job_pages::one(web, connection, frame, id)).await, live),
        ["jobs", job, "runs", run] => {
            let asked = job_pages::RunQuery { job, run, task: given("task"), log: given("log"), live };
            or_notice(Box::pin(job_pages::run(web, connection, frame, &view.registry, asked)).await, live)
        }
        ["networks"] => {
            let q = given("q");
            background::run(move || networks::list_page(frame, &view.registry, &q)).await
        }
        ["networks", team, name, rest @ ..] if matches!(rest, [] | ["check"]) => {
            let named = (format!("{team}/{name}"), gather::cell(&view));
            // The result of a check is not a live part.
            let page = networks::page(web, connection, frame, named, !rest.is_empty() && !live);
            or_notice(Box::pin(page).await, live)
        }
        ["service-logs"] => {
            let [service, stream, task, since, until, q] =
                ["service", "log", "task", "since", "until", "q"].map(given);
            let asked = html::MergedLogs { service, stream, task, since, until, q, ..Default::default() };
            Box::pin(super::merged_logs::page(web, connection, frame, &view.registry, asked, live)).await
        }
        // Nothing on these is live. A further segment is the reload of a submitted form.
        ["tasks", framework, task, "terminal"] => {
            Ok(super::terminal::page(&fixed(frame), &view, framework, task)?)
        }
        ["packages", name, rest @ ..] => {
            Box::pin(super::package_change::page(web, connection, fixed(frame), name, rest)).await
        }
        ["secrets"] | ["secrets", "put" | "delete"] => {
            super::secrets::page(web, connection, fixed(frame)).await
        }
        ["new-network"] | ["new-network", "create"] => {
            Ok(networks::form_page(fixed(frame), &view.registry, FormKind::Network))
        }
        &["networks", team, name, "allow"] => {
            let kind = FormKind::Rule { team: team.into(), name: name.into() };
            Ok(networks::form_page(fixed(frame), &view.registry, kind))
        }
        ["job-editor"] | ["job-editor", "save"] => {
            Box::pin(super::job_editor::page(web, connection, fixed(frame), &given("job"))).await
        }
        ["compose"] | ["compose", "deploy"] => {
            Ok(super::compose::page(fixed(frame), connection, &given("group")))
        }
        ["new-volume"] | ["new-volume", "create"] => {
            Ok(super::new_volume::page(fixed(frame), connection, &Default::default()))
        }
        ["cli"] => {
            let masters = Vec::from_iter(view.masters.iter().map(|master| master.address.as_str()));
            Ok(html::cli(&fixed(frame), &masters.join(",")))
        }
        ["catalog"] => {
            Ok(packages::catalog(web, connection, &Frame { stream: String::new(), ..frame }, given("q"))
                .await)
        }
        // The second is a reload of a submitted form.
        ["catalog", name] | ["catalog", name, "install"] => {
            Box::pin(packages::form(web, connection, Frame { stream: String::new(), ..frame }, name, live))
                .await
        }
        ["service-editor"] => {
            // Nothing on it is live.
            let (frame, as_form) = (Frame { stream: String::new(), ..frame }, given("view") == "form");
            Box::pin(service_editor::page(web, connection, frame, given("service"), as_form)).await
        }
        ["service-action"] => {
            Box::pin(service_actions::page(web, connection, Frame { stream: String::new(), ..frame }, query))
                .await
        }
        ["service-versions"] => {
            Box::pin(service_views::versions(
                web,
                connection,
                Frame { stream: String::new(), ..frame },
                query,
            ))
            .await
        }
        ["frameworks"] => {
            let mut why = std::collections::BTreeMap::new();
            for framework in view.registry.frameworks().filter(|f| !f.is_completed()).take(EXPLAINED_MAX) {
                let standings = web.master.standings(framework.id).await?;
                why.insert(framework.id, explain::standing(&view, framework, &standings));
            }
            let explained = move |framework: &proffer_types::Framework| {
                why.get(&framework.id).cloned().unwrap_or_default()
            };
            background::run(move || {
                html::frameworks(&frame, &gather::frameworks(&view, &frame.sort, page, link, explained))
            })
            .await
        }
        ["frameworks", id] => framework(web, connection, frame, view, id).await,
        ["volumes"] => {
            let group = volumes::group(&given("group"))?;
            let filter = VolumeFilter { q: given("q"), role: given("role"), agent: given("agent"), group };
            let frame = Frame { may_act: super::new_volume::may_create(connection), ..frame };
            background::run(move || {
                html::volumes(&frame, &volumes::gather(&view, filter, &frame.sort, page, link))
            })
            .await
        }
        ["volumes", name @ ..] => {
            let name = name.join("/");
            let users = super::service_pages::used_by(web, connection, "volumes").await.remove(&name);
            Ok(volumes::page(frame, &view, &name, &given("agent"), &users.unwrap_or_default())?)
        }
        ["roles"] => {
            let may_act = view.registry.sight().may(Action::ChangeRoles, Object::Cluster);
            let (frame, edited) =
                (Frame { may_act, ..frame }, (may_act && given("view") == "edit").then(|| given("role")));
            background::run(move || html::roles(&frame, &super::roles::gather(&view, &frame.sort, edited)))
                .await
        }
        ["events"] => {
            let kind = given("kind");
            let before = asked.text("before").map(|index| index.replace([',', ' '], ""));
            let at = before
                .as_deref()
                .map(|before| Cursor::parse(before).ok_or_else(|| invalid("before", "must be a log index")));
            let at = at.transpose()?;
            let (found, more, cluster) =
                web.master
                    .feed()
                    .latest(view.registry.sight(), at, EVENTS_LONG, |event| events::is_listed(event, &kind));
            let cell = cluster.unwrap_or_default().tag();
            let events: Vec<view::Event> = found.iter().map(|event| events::record(event, cell)).collect();
            let older = events.last().filter(|_| more).map(|event| {
                let kind = utf8_percent_encode(&kind, NON_ALPHANUMERIC);
                format!("/ui/events?kind={kind}&before={}.{}", event.index, event.ordinal)
            });
            let before = before.unwrap_or_default();
            let administers =
                !frame.user.is_empty() && connection.may(Action::ChangeAccess, Object::Any).is_ok();
            let older = older.unwrap_or_default();
            Ok(html::events(&frame, &Events { events, kind, administers, before, older }))
        }
        ["masters"] => Ok(html::masters(&frame, &gather::masters(&view))),
        _ => Err(Problem::new(404, ErrorReason::UnknownRoute, "there is no such page").into()),
    }
}

/// A page that is already open gets a notice in place of an error.
fn or_notice(page: Result<Page, Fault>, live: bool) -> Result<Page, Fault> {
    match page {
        Err(Fault::Problem(problem)) if live => Ok(html::service_notice(&service_pages::sentences(&problem))),
        page => page,
    }
}

/// The frame of a page without live updates.
fn fixed(frame: Frame) -> Frame {
    Frame { stream: String::new(), ..frame }
}

/// Frameworks of which the list says why they get what they get.
const EXPLAINED_MAX: usize = 200;

async fn overview(web: &Web, connection: &Connection, frame: Frame, view: View) -> Result<Page, Fault> {
    let (latest, _, cluster) = web
        .master
        .feed()
        .latest(view.registry.sight(), None, EVENTS_SHORT, |event| events::is_listed(event, ""));
    let cell = cluster.unwrap_or_default().tag();
    let events = latest.iter().map(|event| events::record(event, cell)).collect();
    let problems = Box::pin(monitoring::problems(web, connection)).await?;
    let history = web.history.clone();
    background::run(move || {
        let summary = rows::summary(&view);
        let samples = history.until_now(&summary);
        html::overview(&frame, &gather::overview(&view, summary, samples, events, &problems))
    })
    .await
}

async fn agent(
    web: &Web,
    connection: &Connection,
    frame: &Frame,
    view: &View,
    given: &str,
) -> Result<Page, Fault> {
    let id = ids::agent(&view.registry, given)?;
    let agent = view
        .registry
        .agent(id)
        .ok_or_else(|| Problem::new(404, ErrorReason::UnknownAgent, "there is no such agent"))?;
    let usage = web.measured(connection, id, view.connected.contains(&id));
    let (usage, why) = tokio::join!(usage, web.explanation(connection, Subject::AgentId(id.0)));
    let cell = gather::cell(view);
    let node = usage.map(|(node, _)| Usage {
        cpus_milli: (measured_milli(node.cpus_used.min(node.cpus.into())), u64::from(node.cpus) * 1_000),
        memory_bytes: (node.memory_used_bytes, node.memory_bytes),
    });
    let here = Filter { agent: Some(id), ..Filter::default() };
    let data = AgentPage {
        agent: view::Agent::new(rows::agent_row(view, agent, &rows::offered_by_agent(view)), cell),
        tasks: gather::live_tasks(view, view.registry.tasks_on_agent(id), &frame.sort),
        offers: rows::offer_rows(view)
            .filter(|row| row.agent == id)
            .map(|row| view::Offer::new(row, cell))
            .collect(),
        names: gather::names(view),
        why: why?,
        usage: node,
        volumes: volumes::of(view, &here),
        reservations: volumes::reserved(view, &here),
    };
    let may_act = connection.sight().may(Rpc::DrainAgent.permission(), Rpc::DrainAgent.object());
    Ok(html::agent(&Frame { may_act, ..frame.clone() }, &data))
}

async fn framework(
    web: &Web,
    connection: &Connection,
    frame: Frame,
    view: View,
    given: &str,
) -> Result<Page, Fault> {
    let id = ids::framework(&view.registry, given)?;
    let why = web.explanation(connection, Subject::FrameworkId(id.0)).await?;
    let gone = || Problem::new(404, ErrorReason::UnknownFramework, "the framework no longer exists");
    let record = view.registry.framework(id).ok_or_else(gone)?;
    let row = rows::framework_row(&view, record);
    let may_act = view.registry.sight().check_framework(Action::EndFramework, record).is_ok();
    let frame = Frame { may_act, ..frame };
    background::run(move || {
        let cell = gather::cell(&view);
        let offers = rows::offer_rows(&view).filter(|row| row.framework == id);
        let data = FrameworkPage {
            framework: view::Framework::new(row, cell),
            share_milli: rows::shares(&view).get(&id).copied().unwrap_or(0),
            offers: offers.map(|row| view::Offer::new(row, cell)).collect(),
            hosts: gather::hosts(&view),
            tasks: gather::live_tasks(&view, view.registry.tasks_of_framework(id), &frame.sort),
            why,
            volumes: volumes::of(&view, &Filter { framework: Some(id), ..Filter::default() }),
        };
        html::framework(&frame, &data)
    })
    .await
}

/// What was asked of a task's page.
struct TaskQuery {
    log: String,
    path: String,
    live: bool,
}

async fn task(
    web: &Web,
    connection: &Connection,
    frame: &Frame,
    view: &View,
    (framework, name): (&str, &str),
    asked: TaskQuery,
) -> Result<Page, Fault> {
    let framework_id = ids::framework(&view.registry, framework)?;
    let name = TaskId::new(name)
        .map_err(|error| Problem::new(400, ErrorReason::InvalidField, format!("invalid task ID: {error}")))?;
    let (task, retired) = rows::find_task(view, framework_id, &name).map_err(status::rejected)?;
    let has_failed = matches!(task.status.state, TaskState::Failed | TaskState::Error);
    let address = TaskAddress { framework: framework_id, task: name.as_str() };
    let connected = view.connected.contains(&task.agent);
    let files_and_output = async {
        if asked.live {
            return (Output::default(), Ok(Vec::new()));
        }
        let stdout = web.output(connection, &address, "stdout");
        let stderr = web.output(connection, &address, "stderr");
        let (stdout, stderr, files) =
            tokio::join!(stdout, stderr, web.files(connection, &address, &asked.path));
        (choose(stdout, stderr, &asked.log, has_failed), files)
    };
    let runs = !task.is_terminal() && connected;
    let subject = Subject::Task(pb::TaskName { framework_id: framework_id.0, task_id: name.to_string() });
    let (usage, why, (output, files)) = tokio::join!(
        web.measured(connection, task.agent, runs),
        web.explanation(connection, subject),
        files_and_output
    );
    let row = rows::task_row(view, task, retired);
    // New output is added from there on.
    let from = output.bytes.map(|bytes| format!("&from={bytes}&log={}", output.stream)).unwrap_or_default();
    let may_act = view.registry.check_task(Action::KillTask, task).is_ok();
    let frame = &Frame { stream: format!("{}{from}", frame.stream), may_act, ..frame.clone() };
    let used = usage.and_then(|(_, tasks)| {
        let (_, used) = tasks.into_iter().find(|(launch, _)| *launch == task.launch_id)?;
        Some(Usage {
            cpus_milli: (measured_milli(used.cpus_used), row.resources.cpus_milli()),
            memory_bytes: (used.memory_used_bytes, used.memory_bytes),
        })
    });
    let (mut events, _, _) = web
        .master
        .feed()
        .latest(view.registry.sight(), None, EVENTS_LONG, |event| event.launch() == Some(task.launch_id));
    events.reverse();
    let cell = gather::cell(view);
    let data = TaskPage {
        task: view::Task::new(row, cell),
        framework: view.registry.framework(framework_id).map(|f| f.info.name.clone()).unwrap_or_default(),
        timeline: events.iter().map(|event| events::record(event, cell)).collect(),
        output,
        files,
        path: asked.path,
        usage: used,
        mounts: volumes::mounts(view, task),
        may_enter: view.registry.check_task(Action::EnterTask, task).is_ok(),
        why: why?,
    };
    Ok(html::task(frame, &data))
}

/// Measured CPUs in thousandths. From 0.1 on, the last digit is noise.
fn measured_milli(cpus: f64) -> u64 {
    let milli = (cpus * 1_000.0) as u64;
    if milli < 100 { milli } else { milli / 10 * 10 }
}

/// The stream that a task's page shows: the one `asked` for, or else stderr if it has text and the task failed or wrote nothing
/// to stdout.
pub(super) fn choose(stdout: Output, stderr: Output, asked: &str, has_failed: bool) -> Output {
    let shows_stderr = match asked {
        "" => !stderr.text.is_empty() && (has_failed || stdout.text.is_empty()),
        asked => asked == "stderr",
    };
    let (shown, other) = if shows_stderr { (stderr, stdout) } else { (stdout, stderr) };
    Output { other_bytes: other.bytes, ..shown }
}

/// A task, as its pages are addressed.
pub(super) struct TaskAddress<'a> {
    pub(super) framework: FrameworkId,
    pub(super) task: &'a str,
}

impl Web {
    pub(super) async fn explanation(
        &self,
        connection: &Connection,
        subject: Subject,
    ) -> Result<Explanation, Fault> {
        let request = pb::ExplainRequest { subject: Some(subject) };
        Ok(self.admin().explain(api::request(request, connection)).await?.into_inner().into())
    }

    /// What a node and its tasks use now, if it answers in time.
    async fn measured(
        &self,
        connection: &Connection,
        agent: AgentId,
        wanted: bool,
    ) -> Option<(view::NodeUsage, Vec<(LaunchId, view::TaskUsage)>)> {
        if !wanted {
            return None;
        }
        let measure = async || {
            let request = pb::WatchUsageRequest { agent_id: agent.0, interval_ms: 0 };
            let parts = self.admin().watch_usage(api::request(request, connection)).await.ok()?;
            super::sample(&mut parts.into_inner()).await.ok()?
        };
        let both = async {
            let before = measure().await?;
            tokio::time::sleep(MEASURED_OVER).await;
            Some((before, measure().await?))
        };
        let (before, now) = timeout(AGENT_PATIENCE, both).await.ok()??;
        let (node, tasks) = super::usage_between(&before, &now, "", Default::default());
        Some((node, now.1.iter().map(|task| LaunchId(task.launch_id)).zip(tasks).collect()))
    }

    /// The end of a task's output.
    pub(super) async fn output(
        &self,
        connection: &Connection,
        task: &TaskAddress<'_>,
        stream: &str,
    ) -> Output {
        let request = pb::ReadLogsRequest {
            framework_id: task.framework.0,
            task_id: task.task.to_owned(),
            stream: stream.to_owned(),
            offset: -OUTPUT_BYTES,
            limit: 0,
            follow: false,
            max_age_ms: 0,
            times: false,
            since_ms: 0,
        };
        let read = async {
            let mut pieces = self.admin().read_logs(api::request(request, connection)).await?.into_inner();
            let (mut bytes, mut end) = (Vec::new(), 0);
            while let Some(piece) = pieces.next().await {
                let piece = piece?;
                end = piece.offset + piece.data.len() as u64;
                bytes.extend_from_slice(&piece.data);
            }
            Ok::<_, tonic::Status>((bytes, end))
        };
        let id = self.cell_text(task.framework).await;
        let name = utf8_percent_encode(task.task, NON_ALPHANUMERIC);
        let download = format!("/api/v1/tasks/{id}/{name}/output?stream={stream}");
        let shown = Output { stream: stream.to_owned(), download, ..Output::default() };
        match timeout(AGENT_PATIENCE, read).await {
            Err(_) => Output { problem: "the agent is not responding".into(), ..shown },
            Ok(Err(error)) => Output { problem: error.message().to_owned(), ..shown },
            Ok(Ok((bytes, end))) => {
                let whole = end <= bytes.len() as u64;
                // Otherwise it starts in the middle of a line, which is dropped unless it is the only one.
                let first_break = bytes.trim_ascii_end().iter().position(|byte| *byte == b'\n');
                let start = first_break.filter(|_| !whole).map_or(0, |at| at + 1);
                Output {
                    text: String::from_utf8_lossy(&bytes[start..]).into_owned(),
                    bytes: Some(end),
                    skipped: end.saturating_sub((bytes.len() - start) as u64),
                    ..shown
                }
            }
        }
    }

    async fn cell_text(&self, framework: FrameworkId) -> String {
        let cluster = self.master.replica().await.and_then(|registry| registry.cluster());
        framework.text(cluster.unwrap_or_default().tag())
    }

    /// The files of a directory below a task's sandbox, directories first.
    async fn files(
        &self,
        connection: &Connection,
        task: &TaskAddress<'_>,
        path: &str,
    ) -> Result<Vec<File>, String> {
        let request = pb::ListFilesRequest {
            framework_id: task.framework.0,
            task_id: task.task.to_owned(),
            path: path.to_owned().into(),
            size: FILES_MAX,
            token: Bytes::new(),
        };
        let listed =
            timeout(AGENT_PATIENCE, self.admin().list_files(api::request(request, connection))).await;
        let listed = listed.map_err(|_| "the agent is not responding".to_owned())?;
        let entries = listed.map_err(|error| error.message().to_owned())?.into_inner().entries;
        let id = self.cell_text(task.framework).await;
        let name = utf8_percent_encode(task.task, NON_ALPHANUMERIC);
        let mut files: Vec<File> = entries
            .into_iter()
            .map(|entry| {
                let is_directory = entry.kind() == pb::FileKind::Directory;
                let below = view::shown(&entry.name);
                let whole = if path.is_empty() {
                    below.clone()
                } else {
                    format!("{}/{below}", path.trim_end_matches('/'))
                };
                let whole = utf8_percent_encode(&whole, NON_ALPHANUMERIC);
                let href = if is_directory {
                    format!("/ui/tasks/{id}/{name}?path={whole}")
                } else {
                    format!("/api/v1/tasks/{id}/{name}/file?path={whole}")
                };
                File { name: below, is_directory, bytes: entry.size, modified_ms: entry.modified_ms, href }
            })
            .collect();
        files.sort_by(|a, b| b.is_directory.cmp(&a.is_directory).then_with(|| a.name.cmp(&b.name)));
        Ok(files)
    }
}
