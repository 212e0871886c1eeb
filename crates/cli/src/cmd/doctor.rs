//! `proffer doctor`

use std::net::SocketAddr;
use std::path::PathBuf;

use futures_util::future::join_all;
use proffer_client::node::NodeKeys;
use proffer_identity::keyring::Keyring;
use proffer_identity::{Pin, Trust};
use proffer_support::finding::{Check, Finding, Status};

use crate::args::Format;
use crate::args::access::{DoctorArgs, Places};
use crate::args::reset::Daemon;
use crate::fail::{Code, Failure};
use crate::node::checks::{self, AgentPlan, clock, programs};
use crate::node::settings::{Agent, Master};
use crate::node::{http, with_progress};
use crate::render::{Out, text};

/// Returns the exit code. `named` are the masters that a new agent would join.
pub(crate) async fn doctor(args: DoctorArgs, named: Option<Vec<String>>, out: &Out) -> Result<u8, Failure> {
    if args.edge && args.only == Some(Daemon::Master) {
        return Err(
            Failure::new(Code::Usage, "the edge proxy runs on an agent").next("omit --edge or --only")
        );
    }
    let examined = with_progress(out, "checking this machine", Box::pin(examine(args, named))).await;
    let mut findings =
        examined.unwrap_or_else(|failure| vec![Check("settings").fatal(failure.what, "correct that file")]);
    findings.sort_by(|a, b| (a.status, &a.check, &a.message).cmp(&(b.status, &b.check, &b.message)));
    findings.dedup();
    let shown = findings.iter().filter(|it| it.status >= Status::Warning || !out.is_quiet());
    match out.format() {
        Format::Json => out.document(&serde_json::json!({ "findings": findings }))?,
        Format::Jsonl => findings.iter().try_for_each(|it| out.document(it))?,
        Format::Table => out.text(&shown.map(lines).collect::<String>())?,
    }
    Ok(findings.iter().any(|it| it.status == Status::Failed).into())
}

/// Not a table, which would shorten the remedies.
fn lines(finding: &Finding) -> String {
    let status = match finding.status {
        Status::Ok => "ok",
        Status::Skipped => "skipped",
        Status::Warning => "warning",
        Status::Failed => "FAILED",
    };
    let remedy = finding.remedy.as_ref().map(|it| format!("{:19}remedy: {}\n", "", text::clean(it)));
    format!("{status:9}{:10}{}\n{}", finding.check, text::clean(&finding.message), remedy.unwrap_or_default())
}

async fn examine(args: DoctorArgs, mut named: Option<Vec<String>>) -> Result<Vec<Finding>, Failure> {
    let places = Places { config_dir: args.config_dir, data_dir: None, log_dir: PathBuf::new() };
    let (master, agent) = (Master::read(&places.config_dir)?, Agent::read(&places.config_dir)?);
    let is_new = master.is_none() && agent.is_none();
    let wants = |daemon, is_configured| args.only.map_or(is_new || is_configured, |only| only == daemon);
    let mut findings = masters(master.as_ref(), agent.as_ref()).await;
    findings.push(clock::local().await);
    if wants(Daemon::Master, master.is_some()) {
        let plan = match master {
            Some(master) => master.into(),
            None => match super::init::plan(None, args.advertise.as_deref(), &places).await {
                Ok(plan) => plan,
                Err(failure) => {
                    findings.push(Check("address").warning(failure.what, failure.next));
                    let likely = proffer_support::address::primary().unwrap_or_else(|| [127, 0, 0, 1].into());
                    let listen = SocketAddr::new(likely, crate::node::settings::MASTER_PORT);
                    super::init::plan(Some(listen), None, &places).await?
                }
            },
        };
        findings.extend(checks::master(&places, &plan).await);
        named.get_or_insert_with(|| vec![plan.advertise]);
    }
    if wants(Daemon::Agent, agent.is_some() || args.edge) {
        let advertise = args.advertise.and_then(|it| Some(it.parse::<SocketAddr>().ok()?.ip()));
        let (masters, work_dir) = (named.unwrap_or_default(), args.work_dir);
        let plan = AgentPlan { masters, listen: None, advertise, work_dir, edge: args.edge };
        findings.extend(checks::agent(&places, plan).await?);
        if agent.is_none() && !args.edge {
            // It may never run the edge proxy.
            let haproxy = programs::haproxy().await;
            findings.push(Finding { status: haproxy.status.min(Status::Warning), ..haproxy });
        }
    }
    Ok(findings)
}

/// Connects to the masters that a node of a secured cluster knows, and compares their clocks.
async fn masters(master: Option<&Master>, agent: Option<&Agent>) -> Vec<Finding> {
    let check = Check("masters");
    let addresses = agent.map(|it| &it.masters).or_else(|| Some(&master?.peers));
    let Some(addresses) = addresses.filter(|it| !it.is_empty()) else { return Vec::new() };
    let of_agent =
        || Some(Trust::pin(Pin::of(NodeKeys::open(&agent?.work_dir).ok()??.authorities().last()?)?));
    let Some(trust) = of_agent().or_else(|| Some(Keyring::open(&master?.keys_dir).ok()??.trust())) else {
        let is_root = nix::unistd::geteuid().is_root();
        return Vec::from_iter(
            (!is_root).then(|| check.needs_root("read the keys that identify the masters")),
        );
    };
    let findings = join_all(addresses.iter().map(async |address| {
        match http::glimpse(address, trust.clone().at_any_date()).await {
            Ok(glimpse) => glimpse.clock.map(|time| clock::against(address, time)),
            // The daemons also learn of masters that are not in their settings.
            Err(error) => Some(check.warning(
                format!("cannot connect to the master at {address}: {error}"),
                "check that it runs, and that firewalls allow its port",
            )),
        }
    }));
    findings.await.into_iter().flatten().collect()
}
