//! Services and deployments for people.

use comfy_table::Color;
use proffer_marathon::Decimal;
use proffer_marathon::status::{
    self, Cause, Deployment, DeploymentState, Endpoint, Explanation, Progress, Service, ServiceDetail, Setup,
    Status, VersionInfo, Volume,
};

use super::text::{self, clean, or_dash};
use super::{Cell, Out, Record};
use crate::args::Format;
use crate::fail::Failure;

pub(super) fn optional(value: Option<&String>) -> String {
    or_dash(value.map(|value| clean(value)).unwrap_or_default())
}

fn yes_no(value: bool) -> &'static str {
    if value { "yes" } else { "no" }
}

fn cpus(service: &Service) -> String {
    Decimal::milli(service.cpus_milli.try_into().unwrap_or(u32::MAX)).to_string()
}

impl Record for Service {
    const PLURAL: &'static str = "services";
    const COLUMNS: &'static [&'static str] =
        &["SERVICE", "STATUS", "RUNNING", "HEALTHY", "CPUS", "MEM", "ROLE", "IMAGE"];
    const OPTIONAL: &'static [&'static str] = &["IMAGE", "ROLE", "MEM", "CPUS", "HEALTHY"];
    const EXTRA: &'static str = "WHY";

    fn extra(&self) -> String {
        clean(self.waiting.as_deref().unwrap_or("").lines().next().unwrap_or(""))
    }

    fn id(&self) -> String {
        self.id.clone()
    }

    fn row(&self, _: u64) -> Vec<Cell> {
        let colour = match self.status {
            Status::Running => Color::Green,
            Status::Deploying => Color::Yellow,
            Status::Waiting | Status::Delayed => Color::Red,
            Status::Idle | Status::Suspended => Color::DarkGrey,
        };
        vec![
            clean(&self.id).into(),
            Cell::new(self.status.name()).fg(colour),
            format!("{}/{}", self.running, self.instances).into(),
            if self.has_health_checks { Cell::new(self.healthy) } else { "-".into() },
            cpus(self).into(),
            text::size(self.mem_bytes).into(),
            clean(&self.role).into(),
            optional(self.image.as_ref()).into(),
        ]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let health = if self.has_health_checks {
            format!(", {} healthy, {} unhealthy", self.healthy, self.unhealthy)
        } else {
            String::new()
        };
        let disk = if self.disk_bytes > 0 {
            format!(", {} disk", text::size(self.disk_bytes))
        } else {
            String::new()
        };
        let mut rows = vec![
            ("service", format!("{} ({})", clean(&self.id), clean(&self.kind))),
            ("status", self.status.name().into()),
            ("instances", format!("{} of {} running{health}", self.running, self.instances)),
            (
                "resources",
                format!("{} CPUs, {} memory{disk} per instance", cpus(self), text::size(self.mem_bytes)),
            ),
            ("image", optional(self.image.as_ref())),
            ("role", clean(&self.role)),
            ("version", clean(&self.version)),
            ("deployment", optional(self.deployment.as_ref())),
        ];
        rows.extend(self.scaling.as_ref().map(|text| ("scaling", clean(text))));
        rows
    }
}

impl Record for Endpoint {
    const PLURAL: &'static str = "endpoints";
    const COLUMNS: &'static [&'static str] = &["NAME", "ADDRESS", "PROTOCOL", "HEALTHY", "DNS", "TASK"];
    const OPTIONAL: &'static [&'static str] = &["TASK", "PROTOCOL", "DNS"];

    fn id(&self) -> String {
        let address = clean(&self.address);
        if address.contains(':') {
            format!("[{address}]:{}", self.port)
        } else {
            format!("{address}:{}", self.port)
        }
    }

    fn row(&self, _: u64) -> Vec<Cell> {
        self.details().into_iter().map(|(_, value)| value.into()).collect()
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        vec![
            ("name", or_dash(clean(&self.name))),
            ("address", self.id()),
            ("protocol", clean(&self.protocol)),
            ("healthy", yes_no(self.healthy).into()),
            ("dns", or_dash(clean(&self.dns))),
            ("task", clean(self.task.as_deref().unwrap_or("edge-proxy"))),
        ]
    }
}

impl Record for Volume {
    const PLURAL: &'static str = "volumes";
    const COLUMNS: &'static [&'static str] = &["VOLUME", "INSTANCE", "STATE", "SIZE", "HOST", "PATH"];
    const OPTIONAL: &'static [&'static str] = &["PATH", "SIZE"];

    fn id(&self) -> String {
        self.name.clone()
    }

    fn row(&self, _: u64) -> Vec<Cell> {
        self.details().into_iter().map(|(_, value)| value.into()).collect()
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        vec![
            ("volume", clean(&self.name)),
            ("instance", self.instance.to_string()),
            ("state", clean(&self.state)),
            ("size", text::size(self.size_bytes)),
            ("host", or_dash(clean(&self.host))),
            ("path", or_dash(clean(&self.path))),
        ]
    }
}

impl Record for VersionInfo {
    const PLURAL: &'static str = "versions";
    const COLUMNS: &'static [&'static str] = &["VERSION", "CURRENT", "INSTANCES", "CHANGED", "IMAGE"];
    const OPTIONAL: &'static [&'static str] = &["INSTANCES"];

    fn id(&self) -> String {
        self.version.clone()
    }

    fn row(&self, _: u64) -> Vec<Cell> {
        self.details().into_iter().map(|(_, value)| value.into()).collect()
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        vec![
            ("version", clean(&self.version)),
            ("current", if self.incomplete { "no (unfinished)" } else { yes_no(self.current) }.into()),
            ("instances", self.instances.to_string()),
            ("changed", or_dash(clean(&self.changed.join(",")))),
            (
                "image",
                or_dash(clean(
                    &Vec::from_iter(
                        self.resolved_images
                            .iter()
                            .filter_map(|it| it.split_once('@'))
                            .map(|(tag, digest)| format!("{tag}@{digest:.19}")),
                    )
                    .join(","),
                )),
            ),
        ]
    }
}

fn state(state: DeploymentState) -> &'static str {
    match state {
        DeploymentState::Running => "RUNNING",
        DeploymentState::Paused => "PAUSED",
        DeploymentState::AwaitingPromotion => "AWAITING_PROMOTION",
        DeploymentState::Succeeded => "SUCCEEDED",
        DeploymentState::Failed => "FAILED",
    }
}

impl Record for Deployment {
    const PLURAL: &'static str = "deployments";
    const COLUMNS: &'static [&'static str] =
        &["DEPLOYMENT", "STATE", "STEP", "READY", "AGE", "AUTHOR", "SERVICES"];
    const OPTIONAL: &'static [&'static str] = &["AUTHOR", "STEP", "AGE"];

    fn id(&self) -> String {
        self.id.clone()
    }

    fn row(&self, now_ms: u64) -> Vec<Cell> {
        let sum = |count: fn(&Progress) -> u32| self.services.iter().map(count).sum::<u32>();
        let mut services: Vec<String> =
            self.services.iter().take(3).map(|progress| clean(&progress.id)).collect();
        if self.services.len() > 3 {
            services.push(format!("+{}", self.services.len() - 3));
        }
        vec![
            clean(&self.id).into(),
            state(self.state).into(),
            format!("{}/{}", self.step, self.steps).into(),
            format!("{}/{}", sum(|progress| progress.good), sum(|progress| progress.target)).into(),
            text::age(self.started_ms, now_ms).into(),
            or_dash(clean(&self.author)).into(),
            services.join(",").into(),
        ]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let mut lines = vec![("deployment", clean(&self.id)), ("state", state(self.state).into())];
        lines.extend(self.reason.as_ref().map(|reason| ("reason", clean(reason))));
        lines.extend([
            ("step", format!("{} of {}", self.step, self.steps)),
            ("version", clean(&self.version)),
            ("started", text::time(self.started_ms)),
            ("author", or_dash(clean(&self.author))),
        ]);
        lines
    }
}

/// The lines that services and jobs share.
pub(super) fn setup_lines(setup: &Setup) -> Vec<(&'static str, String)> {
    let mut lines = Vec::from_iter((setup.gpus > 0).then(|| ("gpus", setup.gpus.to_string())));
    lines.extend(setup.project.as_ref().map(|name| ("project", clean(name))));
    lines.extend(setup.network.as_ref().map(|name| ("network", clean(name))));
    lines.extend((!setup.aliases.is_empty()).then(|| ("aliases", clean(&setup.aliases.join(", ")))));
    lines.extend(setup.files.iter().map(|file| ("file", clean(&file.describe(text::size)))));
    lines
}

/// Prints a table of tasks. If any has an address in a named network, the addresses follow the column `HOST`.
pub(super) fn tasks_below<'a>(
    out: &Out,
    titles: &[&str],
    droppable: &[&str],
    mut rows: Vec<Vec<Cell>>,
    addresses: impl Iterator<Item = Option<&'a String>> + Clone,
) -> Result<(), Failure> {
    let mut titles = titles.to_vec();
    if addresses.clone().any(|address| address.is_some()) {
        let at = titles.iter().position(|title| *title == "HOST").map_or(titles.len(), |host| host + 1);
        titles.insert(at, "ADDRESS");
        rows.iter_mut().zip(addresses).for_each(|(row, address)| row.insert(at, optional(address).into()));
    }
    table_below(out, &titles, droppable, rows)
}

/// Prints a service with its tasks.
pub(crate) fn show_service(out: &Out, detail: &ServiceDetail) -> Result<(), Failure> {
    let mut lines = detail.service.details();
    lines.extend(detail.resolved_images.iter().map(|it| ("digest", clean(it))));
    lines.extend(setup_lines(&detail.setup));
    if detail.explanation.cause != Cause::None {
        lines.push(("waiting", one_line(&detail.explanation.message)));
    }
    let names = detail
        .endpoints
        .iter()
        .filter(|endpoint| endpoint.task.is_some())
        .map(|endpoint| clean(&endpoint.dns));
    lines.extend(names.take(1).filter(|name| !name.is_empty()).map(|name| ("dns", name)));
    let edge = detail.endpoints.iter().filter(|endpoint| endpoint.task.is_none());
    lines.extend(
        edge.map(|endpoint| ("edge proxy", format!("{} ({})", endpoint.id(), clean(&endpoint.protocol)))),
    );
    if let Some(last) = &detail.last_failure {
        lines.push((
            "last failure",
            format!("{} ago: {}", text::age(last.at_ms, text::now_ms()), failure(last)),
        ));
    }
    lines.extend(detail.warnings.iter().map(|warning| ("warning", clean(warning))));
    out.text(&out.show_text(detail, &detail.service.id, &lines))?;

    let rows = detail.tasks.iter().map(|task| {
        let ports: Vec<String> = task.ports.iter().map(u16::to_string).collect();
        vec![
            clean(&task.id).into(),
            clean(&task.state).into(),
            task.healthy.map_or("-", yes_no).into(),
            or_dash(clean(&task.host)).into(),
            or_dash(ports.join(",")).into(),
            yes_no(task.current).into(),
            task.started_ms.map_or_else(|| "-".into(), |ms| text::age(ms, text::now_ms())).into(),
        ]
    });
    let titles = ["TASK", "STATE", "HEALTHY", "HOST", "PORTS", "CURRENT", "AGE"];
    let addresses = detail.tasks.iter().map(|task| task.network_address.as_ref());
    tasks_below(out, &titles, &["AGE"], rows.collect(), addresses)?;
    table_below(out, Volume::COLUMNS, Volume::OPTIONAL, detail.volumes.iter().map(|it| it.row(0)).collect())
}

/// Prints a deployment with the progress of each service.
pub(crate) fn show_deployment(out: &Out, deployment: &Deployment) -> Result<(), Failure> {
    out.show(deployment)?;
    let rows = deployment.services.iter().map(|progress| {
        vec![
            clean(&progress.id).into(),
            clean(&progress.action).into(),
            format!("{}/{}", progress.good, progress.target).into(),
            Cell::new(progress.old),
            or_dash(cause(&progress.explanation)).into(),
        ]
    });
    table_below(out, &["SERVICE", "ACTION", "READY", "OLD", "WHY"], &[], rows.collect())
}

pub(super) fn table_below(
    out: &Out,
    titles: &[&str],
    optional: &[&str],
    rows: Vec<Vec<Cell>>,
) -> Result<(), Failure> {
    if out.format() != Format::Table || out.is_quiet() || rows.is_empty() {
        return Ok(());
    }
    out.text(&format!("\n{}", out.table(titles, optional, rows)))
}

pub(super) fn one_line(text: &str) -> String {
    text.lines().map(clean).collect::<Vec<_>>().join(" ")
}

fn cause(explanation: &Explanation) -> String {
    if explanation.cause == Cause::None { String::new() } else { one_line(&explanation.message) }
}

/// One line of `--wait`.
pub(crate) fn progress(progress: &Progress) -> String {
    let Progress { good, target, old, .. } = progress;
    let counts = match old {
        _ if progress.action == "stop" => format!("{} still running", old + progress.new),
        0 => format!("{good} of {target} ready"),
        _ => format!("{good} of {target} ready, {old} old"),
    };
    let cause = cause(&progress.explanation);
    format!("{}: {counts}{}{cause}", clean(&progress.id), if cause.is_empty() { "" } else { "; " })
}

/// How a task ended.
pub(crate) fn failure(failure: &status::Failure) -> String {
    format!("{} on {}: {}", clean(&failure.state), or_dash(clean(&failure.host)), one_line(&failure.message))
}

/// The cause, what each agent lacks, and what would help.
pub(crate) fn explanation(explanation: &Explanation) -> String {
    let message: Vec<String> = explanation.message.lines().map(clean).collect();
    let mut lines = vec![format!("{}: {}", clean(&explanation.service), message.join("\n  "))];
    lines.extend(explanation.since.as_ref().map(|since| format!("  since {}", clean(since))));
    lines.extend(shortfalls(&explanation.agents, explanation.more_agents, explanation.would_help.as_deref()));
    lines.join("\n")
}

/// The indented lines of an explanation. `more` agents are not listed.
pub(super) fn shortfalls(agents: &[status::Shortfall], more: u32, would_help: Option<&str>) -> Vec<String> {
    let width = agents.iter().map(|agent| agent.host.chars().count()).max().unwrap_or(0);
    let line = |agent: &status::Shortfall| {
        format!("  {:width$}  {}", clean(&agent.host), clean(&agent.short.join("; ")))
    };
    let mut lines = Vec::from_iter(agents.iter().map(line));
    if more > 0 {
        lines.push(format!("  and {more} more agents"));
    }
    lines.extend(would_help.map(|help| format!("  what would help: {}", clean(help))));
    lines
}
