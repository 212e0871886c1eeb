//! What a daemon needs of this machine. `doctor` prints the findings, and `init` and `join` act on them.

pub(crate) mod clock;
mod ports;
pub(crate) mod programs;

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use proffer_support::finding::{Check, Finding, Status};

use super::settings::{AGENT_LISTENS, File, Master, WORK_DIR};
use super::{address, service};
use crate::args::access::Places;
use crate::args::reset::Daemon;
use crate::fail::{Code, Failure};
use crate::render::{Out, tell, text};

pub(crate) const ADDRESS: Check = Check("address");
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// A master that this machine has or will have.
pub(crate) struct MasterPlan {
    pub(crate) listen: SocketAddr,
    pub(crate) advertise: String,
    pub(crate) data_dir: PathBuf,
}

impl From<Master> for MasterPlan {
    fn from(master: Master) -> Self {
        Self { listen: master.local, advertise: master.advertise, data_dir: master.data_dir }
    }
}

/// The flags for a new agent. An existing configuration file takes precedence.
#[derive(Default)]
pub(crate) struct AgentPlan {
    pub(crate) masters: Vec<String>,
    pub(crate) listen: Option<SocketAddr>,
    pub(crate) advertise: Option<IpAddr>,
    pub(crate) work_dir: Option<PathBuf>,
    pub(crate) edge: bool,
}

pub(crate) async fn master(places: &Places, plan: &MasterPlan) -> Vec<Finding> {
    let mut findings = programs::of(Daemon::Master, places).await;
    findings.push(advertised(plan).await);
    with_port(findings, Daemon::Master, plan.listen, &plan.data_dir)
}

pub(crate) async fn agent(places: &Places, mut plan: AgentPlan) -> Result<Vec<Finding>, Failure> {
    let mut path = Daemon::Agent.settings(places);
    let is_configured = path.exists();
    if is_configured {
        plan = AgentPlan { edge: plan.edge, ..AgentPlan::default() };
    } else {
        path = File::retired(&path);
    }
    // The agent runs in another working directory.
    let path = std::path::absolute(&path).unwrap_or(path);
    let file = File::read(&path)?;
    let setting = |key: &str| file.as_ref()?.text(key);
    let work_dir =
        plan.work_dir.or_else(|| file.as_ref()?.dir("work-dir")).unwrap_or_else(|| WORK_DIR.into());
    let listen = plan.listen.or_else(|| Some(file.as_ref()?.local(AGENT_LISTENS))).unwrap_or(AGENT_LISTENS);

    let mut command = service::command_at(&programs::path(Daemon::Agent, "proffer-agent", places));
    command.args(["--check", "--config"]).arg(if file.is_some() { &path } else { Path::new("/dev/null") });
    command.arg("--work-dir").arg(&work_dir);
    command.args(plan.listen.map(|it| format!("--listen={it}")));
    command.args(plan.advertise.map(|it| format!("--advertise={it}")));
    command.args((!plan.masters.is_empty()).then(|| format!("--masters={}", plan.masters.join(","))));
    let mut findings = programs::of(Daemon::Agent, places).await;
    findings.extend(probe(command).await);
    if !is_configured && plan.masters.is_empty() && plan.advertise.is_none() {
        findings.retain(|it| it.check != ADDRESS.0);
        findings.push(
            ADDRESS
                .skipped("the agent's address depends on the route to the masters", "name one with --master"),
        );
    }
    if plan.edge || ["edge", "public"].iter().any(|key| setting(key).as_deref() == Some("true")) {
        findings.push(programs::haproxy().await);
        // An operator who reserves ports chooses those of the proxy.
        if setting("resources").is_none_or(|it| !it.contains("ports(")) {
            findings.extend([80, 443].map(ports::edge));
        }
    }
    findings.extend(ports::tunnel());
    Ok(with_port(findings, Daemon::Agent, listen, &work_dir))
}

/// Adds the finding about the daemon's own port.
fn with_port(mut findings: Vec<Finding>, daemon: Daemon, listen: SocketAddr, dir: &Path) -> Vec<Finding> {
    let (finding, runs) = ports::daemon(daemon, listen, dir);
    // It can start, perhaps thanks to flags that are not in its configuration file.
    findings.iter_mut().for_each(|it| it.fatal &= !runs);
    findings.push(finding);
    findings
}

async fn probe(command: Command) -> Vec<Finding> {
    let findings = run(command)
        .await
        .and_then(|output| serde_json::from_slice(&output.stdout).map_err(|_| complaint(&output)));
    findings.unwrap_or_else(|why| {
        let what =
            format!("kernel, cgroups, ids and images were not checked: `proffer-agent --check`: {why}");
        vec![Check("programs").failed(what, programs::REINSTALL)]
    })
}

async fn run(command: Command) -> Result<Output, String> {
    let output = tokio::process::Command::from(command).kill_on_drop(true).output();
    let output = tokio::time::timeout(COMMAND_TIMEOUT, output).await;
    output.map_err(|_| "it timed out".to_owned())?.map_err(|error| error.to_string())
}

fn complaint(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr)
        .lines()
        .next()
        .map_or_else(|| output.status.to_string(), str::to_owned)
}

async fn advertised(MasterPlan { listen, advertise, .. }: &MasterPlan) -> Finding {
    let check = ADDRESS;
    let what = format!("the master advertises {advertise}");
    let remedy = "give an address of this machine with --advertise, or as `advertise` in master.toml";
    let found = address::resolve(advertise).await;
    let Some(first) = found.first() else {
        return check
            .failed(format!("{what}, which does not resolve"), format!("add it to DNS, or {remedy}"));
    };
    let own = proffer_support::address::all();
    let is_bound = !listen.ip().is_unspecified() && !listen.ip().is_loopback();
    if found.iter().all(IpAddr::is_loopback) {
        match proffer_support::address::is_machine_name(advertise) {
            true => check.warning(
                format!("{what}, which is {first} here, so an agent beside it may choose the wrong one of several networks"),
                "in /etc/hosts, map that name to the address at which other machines reach this one",
            ),
            false => check.warning(format!("{what}, so no other machine can join"), remedy),
        }
    } else if !own.iter().any(|it| found.contains(&it.address)) {
        check.warning(
            format!("{what}, but {first} is on no interface of this machine"),
            format!("unless NAT forwards that address here, {remedy}"),
        )
    } else if is_bound && !found.contains(&listen.ip()) {
        check.failed(format!("{what}, but listens only on {listen}"), "make `listen` and `advertise` agree")
    } else {
        check.ok(what)
    }
}

/// The finding about an `--advertise` that an existing master's settings override. Correcting a doubtful address must not seem to succeed.
pub(crate) async fn ignored_address(
    places: &Places,
    plan: &MasterPlan,
    given: Option<&str>,
) -> Option<Finding> {
    let given = given.filter(|given| *given != plan.advertise)?;
    let what = format!(
        "--advertise is ignored, because this machine's master already advertises {}",
        plan.advertise
    );
    let remedy = format!(
        "to change that, set `advertise = \"{given}\"` in {}, and restart proffer-master",
        Daemon::Master.settings(places).display()
    );
    Some(match advertised(plan).await.status {
        Status::Ok => ADDRESS.warning(what, remedy),
        _ => ADDRESS.fatal(what, remedy),
    })
}

/// Refuses a machine on which a daemon cannot start, and warns of other problems.
pub(crate) fn enforce(findings: &[Finding], out: &Out) -> Result<(), Failure> {
    let describe = |it: &Finding| {
        format!("{}\n  {}", text::clean(&it.message), text::clean(it.remedy.as_deref().unwrap_or_default()))
    };
    let least = if out.is_quiet() { Status::Failed } else { Status::Warning };
    for finding in findings.iter().filter(|it| it.status >= least && !it.fatal) {
        tell!("proffer: warning: {}", describe(finding));
    }
    let fatal = Vec::from_iter(findings.iter().filter(|it| it.fatal));
    if fatal.is_empty() {
        return Ok(());
    }
    let code = if fatal.iter().all(|it| it.check == ports::PORTS.0) { Code::Conflict } else { Code::Failed };
    Err(Failure::new(code, Vec::from_iter(fatal.into_iter().map(describe)).join("\nproffer: "))
        .next("nothing was changed. Correct this and retry, or add --skip-checks"))
}
