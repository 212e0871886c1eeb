//! One service.

use std::collections::{BTreeMap, BTreeSet};

use askama::Template;
use proffer_marathon::status::{
    Cause, Deployment, Endpoint, Explanation, Service, ServiceDetail, Task, VersionInfo, Volume,
};
use proffer_types::TaskState;
use proffer_types::volume::VolumeState;

use super::action::Form;
use super::deployments::{Next, some_of, started, steering};
use super::usage::Graphs;
use super::{EDITOR, ServicePage, instances, links, service_url};
use crate::data::Frame;
use crate::format::{NONE, bytes, count, cpus, date, things};
use crate::frame::{Place, Top};
use crate::log::Log;
use crate::look::{self, Palette, State, capital, sentence, statement};
use crate::meter::Meter;
use crate::page::Page;
use crate::setup;
use crate::shortfalls::Shortfalls;
use crate::url;
use crate::words::{Fact, Word, shell};

/// The most rows of each table.
const TASKS_MAX: usize = 200;
const VERSIONS_MAX: usize = 10;
const ENDPOINTS_MAX: usize = 12;

#[derive(Template)]
#[template(path = "service.html")]
struct View<'a> {
    top: Top<'a>,
    service: &'a Service,
    here: String,
    edit: String,
    groups: Vec<Word>,
    actions: Vec<Form<'a>>,
    state: State,
    sub: String,
    warnings: &'a [String],
    failure: Vec<Word>,
    rollout: Option<Rollout>,
    why: Option<Waiting<'a>>,
    meter: Meter,
    instances: String,
    tasks: Vec<TaskRow>,
    /// The list of all its tasks, completed ones too.
    all_tasks: String,
    volumes: Vec<VolumeRow>,
    volumes_total: usize,
    more_tasks: usize,
    open: Vec<(String, Word)>,
    dns: BTreeSet<&'a str>,
    versions: Vec<VersionRow>,
    facts: Vec<Fact>,
    command: String,
    log: Option<Log>,
    /// Whether an instance has started that can be shown instead of an ended one.
    has_successor: bool,
    graphs: Graphs,
    all_logs: String,
}

/// A running deployment.
struct Rollout {
    id: String,
    title: &'static str,
    started: Vec<Word>,
    meter: Meter,
    done: String,
    note: String,
    next: Next,
}

struct Waiting<'a> {
    title: String,
    since: Vec<Word>,
    message: String,
    /// Whether it would not even fit on an empty cluster.
    never: bool,
    shortfalls: Shortfalls<'a>,
}

struct TaskRow {
    state: State,
    name: Word,
    notes: Vec<String>,
    agent: Word,
    addresses: Vec<Word>,
    age: Word,
    logs: String,
}

struct VolumeRow {
    state: State,
    name: Word,
    /// The instance, and where it mounts the volume.
    place: String,
    size: String,
    agent: Word,
}

struct VersionRow {
    href: String,
    version: String,
    date: String,
    changes: String,
    current: bool,
}

#[derive(Template)]
#[template(path = "service-notice.html")]
struct Notice<'a> {
    text: &'a str,
}

/// For readers who have the page of a service open that cannot be read any more.
pub fn service_notice(text: &str) -> Page {
    Page::of(&Notice { text })
}

/// `/ui/services/ID`.
pub fn service(frame: &Frame, data: &ServicePage) -> Page {
    let (detail, now) = (&data.detail, frame.now_ms);
    let service = &detail.service;
    let here = service_url(&service.id);
    let (meter, instances) = instances(service);
    let listeners =
        detail.endpoints.iter().filter_map(|it| Some(((it.task.as_deref()?, it.port), it))).collect();
    let row = |task: &Task| task_row(frame, detail, task, &listeners, &here);
    // The tasks of `/shop/web` have ids that start with `shop_web.`.
    let prefix = format!("{}.", service.id.trim_start_matches('/').replace('/', "_"));
    let names = detail.endpoints.iter().map(|endpoint| endpoint.dns.as_str());
    let page = Page::of(&View {
        top: Top::new(frame, Place::Services, service.id.clone()),
        service,
        edit: url::query(EDITOR, &[("service", &service.id)]),
        actions: data.actions.iter().map(Form::new).collect(),
        groups: links::groups(&service.id),
        state: super::state(service),
        sub: summary(service),
        warnings: &detail.warnings,
        failure: failure(detail, &here, now),
        rollout: detail.progress.as_ref().map(|deployment| rollout(deployment, &service.id, now)),
        why: waiting(&detail.explanation, now),
        meter,
        instances,
        tasks: detail.tasks.iter().take(TASKS_MAX).map(row).collect(),
        all_tasks: url::query("/ui/tasks", &[("framework", &detail.framework), ("q", &prefix)]),
        volumes: detail.volumes.iter().take(TASKS_MAX).map(|volume| volume_row(frame, volume)).collect(),
        volumes_total: detail.volumes.len(),
        more_tasks: detail.tasks.len().saturating_sub(TASKS_MAX),
        open: open(&detail.endpoints),
        dns: names.filter(|name| links::is_cluster_name(name)).take(ENDPOINTS_MAX).collect(),
        versions: data.versions.iter().map(|version| version_row(&service.id, version)).collect(),
        facts: facts(frame, detail),
        command: format!("proffer service show {}", shell(&service.id)),
        log: (!data.output_of.is_empty()).then(|| log(data, &here)),
        has_successor: detail.tasks.iter().any(|task| task.started_ms.is_some()),
        graphs: Graphs::new(&data.usage, now),
        all_logs: super::logs::url(&service.id, ""),
        here,
    });
    if data.output_of.is_empty() {
        return page;
    }
    // For those who opened the page before there was a task.
    let reload = r#"<p class="note" id="no-output" data-reload>An instance has started. <a href="">Show its output</a></p>"#;
    page.with_elsewhere("no-output", reload.into())
}

fn summary(service: &Service) -> String {
    if service.instances == 0 && service.running == 0 {
        return "Scaled to 0 instances.".into();
    }
    let [running, target] = [service.running, service.instances].map(u64::from);
    let mut text = if running > target {
        format!("{} running for a target of {}", things(running, "instance"), count(target))
    } else {
        format!("{} of {} running", count(running), things(target, "instance"))
    };
    if service.has_health_checks {
        text += &format!(", {} healthy", count(service.healthy.into()));
    }
    if service.unhealthy > 0 {
        text += &format!(", {} unhealthy", count(service.unhealthy.into()));
    }
    text + "."
}

fn failure(detail: &ServiceDetail, here: &str, now: u64) -> Vec<Word> {
    let Some(failure) = &detail.last_failure else { return Vec::new() };
    let message = if failure.message.is_empty() { sentence(&failure.state) } else { failure.message.clone() };
    vec![
        Word::age_of(failure.at_ms, now),
        Word::text(format!(" ago on {}. {} ", failure.host, statement(&message))),
        Word::link("Show its output", url::query(here, &[("task", &failure.task)]) + "#output"),
    ]
}

fn rollout(deployment: &Deployment, service: &str, now: u64) -> Rollout {
    let progress =
        deployment.services.iter().find(|progress| progress.id == service).cloned().unwrap_or_default();
    let [good, new, old, target] =
        [progress.good, progress.new, progress.old, progress.target].map(u64::from);
    let done = format!("{} of {}", count(good), count(target));
    let mut note =
        format!("{} ready, {} not ready", things(good, "new instance"), count(new.saturating_sub(good)));
    if old > 0 {
        note += &format!(", {} of an earlier version still running", count(old));
    }
    if deployment.steps > 1 {
        note += &format!(". Step {} of {}", deployment.step, deployment.steps);
    }
    let others =
        Vec::from_iter(deployment.services.iter().map(|it| it.id.clone()).filter(|id| id != service));
    if !others.is_empty() {
        note += &format!(". This deployment also changes {}", some_of(&others));
    }
    let (title, next) = steering(deployment.state);
    Rollout {
        id: deployment.id.clone(),
        title,
        started: started(deployment, now),
        meter: Meter::new(format!("{done} new instances ready"), target, &[("u", good)]),
        done,
        note: note + ".",
        next,
    }
}

fn waiting(explanation: &Explanation, now: u64) -> Option<Waiting<'_>> {
    // The section of the deployment shows the other two, with the button that helps.
    if matches!(explanation.cause, Cause::None | Cause::Paused | Cause::Promotion) {
        return None;
    }
    let since = |since: &String| [Word::text("for "), Word::age(since, now)];
    let state = match explanation.cause {
        Cause::NotHealthy => "not healthy",
        Cause::NotReady => "not ready",
        _ => "waiting",
    };
    Some(Waiting {
        title: match explanation.missing {
            0 => format!("Why it is {state}"),
            1 => format!("Why 1 instance is {state}"),
            missing => format!("Why {} instances are {state}", count(missing.into())),
        },
        since: explanation.since.iter().flat_map(since).collect(),
        message: statement(&explanation.message),
        never: explanation.cause == Cause::NoAgentFits && !explanation.ever,
        shortfalls: Shortfalls::new(
            &explanation.agents,
            explanation.more_agents,
            explanation.would_help.as_deref(),
        ),
    })
}

fn task_row(
    frame: &Frame,
    detail: &ServiceDetail,
    task: &Task,
    listeners: &BTreeMap<(&str, u16), &Endpoint>,
    here: &str,
) -> TaskRow {
    let state = match (TaskState::from_name(&task.state), task.healthy, task.ready) {
        (Some(TaskState::Running), Some(false), _) => {
            State { class: look::BAD, icon: look::WARNING, word: "Unhealthy".into() }
        }
        (Some(TaskState::Running), _, Some(false)) => {
            State { word: "Not ready".into(), ..look::task(TaskState::Starting.name()) }
        }
        (Some(TaskState::Running), Some(true), _) => {
            State { word: "Healthy".into(), ..look::task(TaskState::Running.name()) }
        }
        _ => look::task(&task.state),
    };
    let own = task.network_address.as_ref();
    let address = |port: &u16| match listeners.get(&(task.id.as_str(), *port)) {
        // A browser cannot reach an address in a named network.
        Some(it) if own == Some(&it.address) => Word::text(links::endpoint(it).text),
        Some(it) if it.protocol == "udp" => links::address("udp", &task.address, *port),
        _ => links::address("tcp", &task.address, *port),
    };
    let mut addresses = Vec::from_iter(task.ports.iter().map(address));
    let is_missing = |own: &&String| !addresses.iter().any(|it| it.text.starts_with(&format!("{own}:")));
    let bare = own.filter(is_missing).map(Word::text);
    addresses.extend(bare);
    let earlier = (!task.current).then_some("earlier version");
    TaskRow {
        state,
        name: Word::link(crate::names::or_id(&task.id), url::task(&detail.framework, &task.id)),
        notes: earlier.into_iter().map(str::to_owned).collect(),
        agent: Word::agent(&task.host, &task.agent, frame),
        addresses: if addresses.is_empty() { vec![Word::text(NONE)] } else { addresses },
        age: task.started_ms.map_or_else(|| Word::text(NONE), |at| Word::age_of(at, frame.now_ms)),
        logs: url::query(here, &[("task", &task.id)]) + "#output",
    }
}

/// The edge proxy's endpoints, then one instance for each port, a healthy one if there is any.
fn open(endpoints: &[Endpoint]) -> Vec<(String, Word)> {
    let mut direct: BTreeMap<&str, &Endpoint> = BTreeMap::new();
    for endpoint in endpoints.iter().filter(|endpoint| endpoint.task.is_some()) {
        let chosen = direct.entry(&endpoint.name).or_insert(endpoint);
        if endpoint.healthy && !chosen.healthy {
            *chosen = endpoint;
        }
    }
    let mut rows: Vec<(String, Word)> = Vec::new();
    for endpoint in endpoints.iter().filter(|endpoint| endpoint.task.is_none()).chain(direct.into_values()) {
        let name = match (&endpoint.task, endpoint.name.as_str()) {
            (None, _) => "Edge proxy",
            (_, "") => "Instance",
            (_, name) => name,
        };
        let row = (name.to_owned(), links::endpoint(endpoint));
        if rows.len() < ENDPOINTS_MAX && !rows.contains(&row) {
            rows.push(row);
        }
    }
    rows
}

fn volume_row(frame: &Frame, volume: &Volume) -> VolumeRow {
    let path = if volume.path.is_empty() { "no longer mounted" } else { &volume.path };
    let agent = Word::agent(&volume.host, &volume.agent, frame);
    VolumeRow {
        state: look::volume_state(&volume.state),
        name: Word::link(volume.name.clone(), url::volume(&volume.name, &volume.agent)),
        place: format!("instance {}, {path}", volume.instance),
        size: bytes(volume.size_bytes),
        agent: if volume.state == VolumeState::Lost { Word::text(agent.text) } else { agent },
    }
}

fn version_row(service: &str, version: &VersionInfo) -> VersionRow {
    let instances = things(version.instances.into(), "instance");
    let changed: Vec<&str> =
        version.changed.iter().map(String::as_str).filter(|key| *key != "instances").collect();
    // An earlier version is compared with the current one, and the current one with its predecessor.
    let from = if version.current { "" } else { &version.version };
    VersionRow {
        href: url::query("/ui/service-versions", &[("service", service), ("from", from)]),
        version: version.version.clone(),
        date: date(&version.version),
        changes: if changed.is_empty() {
            instances
        } else {
            format!("{instances}; changed {}", changed.join(", "))
        },
        current: version.current,
    }
}

fn facts(frame: &Frame, detail: &ServiceDetail) -> Vec<Fact> {
    let (service, definition) = (&detail.service, &detail.definition);
    let constraints = definition["constraints"].as_array().into_iter().flatten().map(|constraint| {
        let words = constraint.as_array().into_iter().flatten().filter_map(|word| word.as_str());
        Fact::id("Constraint", words.collect::<Vec<_>>().join(" "))
    });
    let mut facts = vec![
        Fact::text("Type", capital(&service.kind)),
        Fact::role("Role", &Palette::new(frame).role(&service.role)),
        Fact::text("CPUs", cpus(service.cpus_milli)),
        Fact::text("Memory", bytes(service.mem_bytes)),
        Fact::text("Disk", if service.disk_bytes == 0 { String::new() } else { bytes(service.disk_bytes) }),
        setup::gpus(&detail.setup),
        Fact::id("Image", service.image.clone().unwrap_or_default()),
        Fact::id("Command", definition["cmd"].as_str().unwrap_or_default()),
    ];
    facts.extend(constraints);
    facts.extend(setup::facts(&detail.setup, &detail.labels));
    Fact::said(facts)
}

fn log(data: &ServicePage, here: &str) -> Log {
    let task = &data.output_of;
    let has_ended = !data.detail.tasks.iter().any(|known| known.id == *task);
    let name = Word::link(crate::names::or_id(task), url::task(&data.detail.framework, task));
    Log::new(name, task, &data.output, has_ended, here)
}
