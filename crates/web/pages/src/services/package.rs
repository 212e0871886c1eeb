//! An installed package.

use askama::Template;
use proffer_packages::plan::records::{Detail, Endpoint, Pod, PodData, PodState, State as Stage, Summary};

use super::usage::Graphs;
use super::{PackageAction, PodVerb, UsageHistory, links, logs, service_url};
use crate::data::Frame;
use crate::format::{NONE, bytes, count, cpus, things};
use crate::frame::{Place, Top};
use crate::look::{self, Palette, State, statement};
use crate::meter::Meter;
use crate::page::Page;
use crate::url;
use crate::words::{Fact, Word, shell};

#[derive(Template)]
#[template(path = "package.html")]
struct View<'a> {
    top: Top<'a>,
    detail: &'a Detail,
    here: String,
    state: State,
    sub: String,
    ui: &'a str,
    waiting: String,
    notes: &'a str,
    meter: Meter,
    ready: String,
    pods: Vec<PodRow<'a>>,
    endpoints: Vec<(String, Word)>,
    volumes: Vec<&'a str>,
    fingerprint: &'a str,
    facts: Vec<Fact>,
    command: String,
    graphs: Graphs,
    logs: String,
    /// The label and the address of each change; empty if the reader can make none.
    actions: Vec<(String, String)>,
    add: String,
}

struct PodRow<'a> {
    state: State,
    name: Word,
    notes: String,
    agent: Word,
    volume: Word,
    /// The output of its last failed task.
    failed: Option<Word>,
    waiting: &'a str,
    manage: String,
}

/// The link to a package's own web interface; empty if it has none that a browser may open.
pub(super) fn ui(summary: &Summary) -> &str {
    summary.ui.as_deref().filter(|url| links::is_web(url)).unwrap_or_default()
}

/// `/ui/services/NAME` of a package. `notes` tell what to do after the installation. `upgrade` is the version in the
/// catalog, if that differs. `destroyable` are the volumes that an uninstall can destroy, and `fingerprint` is its
/// precondition.
pub fn package(
    frame: &Frame,
    detail: &Detail,
    notes: &str,
    usage: &UsageHistory,
    upgrade: Option<&str>,
    (destroyable, fingerprint): (&[String], &str),
) -> Page {
    let summary = &detail.summary;
    let (healthy, wanted) = (u64::from(summary.healthy), u64::from(summary.instances));
    let ready = format!("{} of {} ready", count(healthy), count(wanted));
    let is_installed = summary.state == Stage::Installed;
    let pod = |pod| pod_row(frame, detail, pod);
    let actions = [
        Some(("Options…".to_owned(), PackageAction::Options)),
        upgrade.map(|version| (format!("Upgrade to {version}…"), PackageAction::Upgrade)),
        (summary.revision > 1).then(|| ("Roll back…".to_owned(), PackageAction::Rollback)),
    ];
    let actions = actions.into_iter().flatten().filter(|_| frame.may_act && is_installed);
    let kept = detail.left.iter().filter(|left| left.kind == "volume").map(|left| left.name.as_str());
    let mut volumes: Vec<&str> =
        detail.pods.iter().filter_map(|pod| pod.volume.as_deref()).chain(kept).collect();
    volumes.extend(destroyable.iter().map(String::as_str));
    volumes.sort_unstable();
    volumes.dedup();
    let size = if summary.disk_bytes == 0 { String::new() } else { bytes(summary.disk_bytes) };
    Page::of(&View {
        top: Top::new(frame, Place::Services, summary.name.clone()),
        detail,
        here: service_url(&summary.name),
        state: if is_installed { look::service(summary.status) } else { look::leaving("uninstalling") },
        sub: format!(
            "Package {} {}, {}.",
            summary.package,
            summary.version,
            things(detail.pods.len() as u64, "pod")
        ),
        ui: ui(summary),
        waiting: statement(
            summary.waiting.as_ref().filter(|it| !detail.warnings.contains(it)).map_or("", |it| it),
        ),
        notes: if is_installed { notes } else { "" },
        meter: Meter::new(ready.clone(), wanted, &[("u", healthy)]),
        ready,
        pods: detail.pods.iter().map(pod).collect(),
        endpoints: vips(detail).chain(detail.endpoints.iter().map(endpoint)).collect(),
        volumes,
        fingerprint,
        facts: Fact::said(vec![
            Fact::role("Role", &Palette::new(frame).role(&summary.role)),
            Fact::text("CPUs", cpus(summary.cpus_milli)),
            Fact::text("Memory", bytes(summary.mem_bytes)),
            Fact::new("Volumes", Word::link(size, url::query("/ui/volumes", &[("role", &summary.role)]))),
            Fact::text("Revision", summary.revision.to_string()),
            Fact::new("Changed", Word::past(&crate::format::exact(summary.changed_ms), frame.now_ms)),
        ]),
        graphs: Graphs::new(usage, frame.now_ms),
        logs: logs::url(&format!("/{}", summary.name), ""),
        actions: actions.map(|(label, action)| (label, action.url(&summary.name))).collect(),
        add: format!("/ui/packages/{}/add", url::segment(&summary.name)),
        command: format!("proffer {} --help", shell(&summary.name)),
    })
}

fn pod_row<'a>(frame: &Frame, detail: &Detail, pod: &'a Pod) -> PodRow<'a> {
    let framework = &detail.framework;
    let verb = if pod.state == PodState::Stopped { PodVerb::Start } else { PodVerb::Restart };
    let notes = [
        (pod.leads, "leader"),
        (pod.cannot_write.is_some(), "disk full"),
        (!pod.current, "update pending"),
        (pod.data == Some(PodData::Stale), "stale data"),
        (pod.data == Some(PodData::Unknown), "data may be stale"),
    ];
    let failures = things(pod.failures.into(), "failure");
    let agent =
        pod.agent.as_deref().map(|id| Word::agent(pod.host.as_deref().unwrap_or_default(), id, frame));
    let volume =
        |name: &String| Word::link(name.rsplit('/').next().unwrap_or_default(), url::volume(name, ""));
    PodRow {
        state: look::pod(pod.state),
        name: Word::link(
            pod.name.clone(),
            pod.task.as_ref().map(|task| url::task(framework, task)).unwrap_or_default(),
        ),
        notes: notes.iter().filter(|(holds, _)| *holds).map(|(_, note)| *note).collect::<Vec<_>>().join(", "),
        agent: agent.unwrap_or_else(|| Word::text(NONE)),
        volume: pod.volume.as_ref().map_or_else(|| Word::text(NONE), volume),
        failed: pod
            .last_task
            .as_ref()
            .filter(|_| pod.failures > 0)
            .map(|task| Word::link(failures, url::task(framework, task))),
        waiting: pod.waiting.as_deref().unwrap_or_default(),
        manage: PackageAction::Pod { kind: pod.kind.clone(), index: pod.index, verb }
            .url(&detail.summary.name),
    }
}

/// Only an endpoint with a URL is for browsers.
fn endpoint(endpoint: &Endpoint) -> (String, Word) {
    let address = links::address("tcp", &endpoint.address, endpoint.port).text;
    let href = endpoint.url.clone().filter(|url| links::is_web(url)).unwrap_or_default();
    let name = if endpoint.pod.starts_with(&endpoint.name) {
        endpoint.pod.clone()
    } else {
        format!("{} {}", endpoint.pod, endpoint.name)
    };
    (name, Word::link(address, href))
}

fn vips(detail: &Detail) -> impl Iterator<Item = (String, Word)> {
    let vips = detail
        .endpoints
        .iter()
        .flat_map(|it| [(&it.name, "the leader", &it.leader_vip), (&it.name, "any pod", &it.vip)]);
    let vips = std::collections::BTreeSet::from_iter(vips).into_iter();
    vips.filter_map(|(name, pod, vip)| {
        Some((format!("{name} of {pod}"), Word::link(vip.clone()?, String::new())))
    })
}
