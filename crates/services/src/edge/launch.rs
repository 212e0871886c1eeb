//! The task of a router.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use crate::router::Settings;
use proffer_client::{Offer, Step};
use proffer_cluster::{Agent, port_ranges};
use proffer_types::container::{
    Burst, SANDBOX_DIR, SECRETS_DIR, SERVICES_PROGRAM, SecretFile, Volume, VolumeSource,
};
use proffer_types::record::{ExecutorSpec, TaskSpec};
use proffer_types::team::{CLUSTER_ROLE, EDGE_RESERVATION};
use proffer_types::{ExecutorId, Quantities, Ranges, Resources, Role, TaskId, TaskLaunch, features};

use crate::config::{Config, EdgeBind};
use crate::offers::{Accept, Draft, Stock};

/// The executor's id, and the start of the task's.
const NAME: &str = "proffer-edge";
const PROGRAM: &str = "proffer-services";
const CERTIFICATE_FILE: &str = "edge.pem";
/// What the executor and its task hold: CPUs in thousandths, and bytes of memory. HAProxy may use more if the node has it to spare.
const EXECUTOR_HOLDS: (u64, u64) = (EDGE_RESERVATION.0 - TASK_HOLDS.0, EDGE_RESERVATION.1 - TASK_HOLDS.1);
const TASK_HOLDS: (u64, u64) = (10, 8 << 20);
const GRACE_MS: u64 = crate::router::GRACE.as_secs() * 1_000;
/// Runs the daemon's own binary if the node has it at the same path, and otherwise the one in `PATH`.
const FIND_PROGRAM: &str = r#"[ -x "$0" ] && exec "$0" edge; exec proffer-services edge"#;

/// The settings of the edge proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EdgeConfig {
    pub(crate) http_port: u16,
    pub(crate) https_port: u16,
    pub(crate) bind: EdgeBind,
    /// It never listens on these, because its node may also be a master.
    pub(crate) master_ports: Vec<u16>,
    /// The role and name of a secret with the certificate and key for HTTPS.
    pub(crate) certificate: Option<(Role, String)>,
    /// See [`Settings::trusted_proxies`].
    pub(crate) trusted_proxies: Option<Vec<(IpAddr, u8)>>,
}

impl EdgeConfig {
    /// A warning if a team's grant could cover the certificate's secret.
    pub(crate) fn exposure(&self) -> Option<String> {
        let (role, name) =
            self.certificate.as_ref().filter(|(role, _)| role.components().next() != Some(CLUSTER_ROLE))?;
        Some(format!(
            "accounts that may launch tasks in {role} can read the edge proxy's key, the secret {role}/{name}: store a \
             new key as {CLUSTER_ROLE}/edge, and name that in edge-certificate"
        ))
    }
}

impl From<&Config> for EdgeConfig {
    fn from(config: &Config) -> Self {
        Self {
            http_port: config.edge_http_port,
            https_port: config.edge_https_port,
            bind: config.edge_bind,
            master_ports: config
                .masters
                .iter()
                .filter_map(|it| it.rsplit(':').next()?.parse().ok())
                .collect(),
            certificate: config.edge_certificate.clone(),
            trusted_proxies: config.edge_trusted_proxies.clone(),
        }
    }
}

/// `proffer-services edge`, which an agent starts as the executor of a router.
pub fn run_router() -> ExitCode {
    let run = || -> anyhow::Result<()> {
        // HAProxy gets its sockets from this process, and so needs no capability.
        let _ = rustix::thread::clear_ambient_capability_set();
        proffer_support::telemetry::init(
            proffer_support::telemetry::Format::Text,
            proffer_support::telemetry::DEFAULT_FILTER,
        )?;
        Ok(tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?
            .block_on(crate::router::run())?)
    };
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

pub(super) fn executor_id() -> ExecutorId {
    ExecutorId::new(NAME).expect("a valid name")
}

/// A service may have the same name, so the ids of instances are ruled out.
pub(crate) fn is_router(task: &TaskId) -> bool {
    task.as_str().starts_with(NAME) && task.as_str().parse::<proffer_deployments::TaskId>().is_err()
}

/// What a router needs, for people.
pub(super) fn needs(config: &EdgeConfig) -> String {
    let (cpus, mebibytes) = (EXECUTOR_HOLDS.0 + TASK_HOLDS.0, (EXECUTOR_HOLDS.1 + TASK_HOLDS.1) >> 20);
    let cpus = proffer_types::resources::milli(cpus);
    format!("{cpus} CPUs, {mebibytes} MiB and the ports {} and {}", config.http_port, config.https_port)
}

/// The launch of `agent`'s router on `offer`; `None` if it does not fit.
pub(super) fn router(
    config: &EdgeConfig,
    agent: &Agent,
    offer: &Offer,
    now: u64,
) -> Option<(TaskId, Accept<()>)> {
    if offer.agent != agent.id || !offer.role.is_edge() {
        return None;
    }
    let id = TaskId::new(&format!("{NAME}.{:x}.{now:x}", agent.id.0)).ok()?;
    let mut draft = Draft::new(std::slice::from_ref(offer));
    draft.add((), |stock| steps(config, agent, id.clone(), stock).ok_or(())).ok()?;
    // Services may be waiting for the rest of the offer.
    Some((id, draft.accept(false, Duration::ZERO)))
}

/// The ports that neither tasks nor the node's daemons have.
fn unclaimed_ports(config: &EdgeConfig, agent: &Agent) -> Ranges {
    let ranges = |all: &[(u16, u16)]| {
        Ranges::new("ports", all.iter().map(|(first, last)| (u64::from(*first), u64::from(*last))))
            .expect("they do not overlap")
    };
    let free = ranges(&[(1, u16::MAX)]).without(&ranges(&proffer_marathon::limits::NODE_PORTS));
    let free = config.master_ports.iter().fold(free, |free, port| free.without(&port_ranges([*port])));
    agent.total.values().fold(free, |free, pool| free.without(pool.ports()))
}

fn steps(config: &EdgeConfig, agent: &Agent, task_id: TaskId, stock: &mut Stock) -> Option<Vec<Step>> {
    let (has, owned) = (agent.features.as_ref()?, agent.edge_pool()?.ports());
    // It holds no service ports: they change while it runs, and each held port is a variable of the task.
    let ports = port_ranges([config.http_port, config.https_port]).intersection(owned);
    let port = |number: u64| u16::try_from(number).unwrap_or(u16::MAX);
    let others = if has.contains(features::EDGE_ANY_PORT) {
        unclaimed_ports(config, agent)
    } else {
        Ranges::default()
    };
    let agent_ports = owned.union(&others).iter().map(|(first, last)| (port(first), port(last))).collect();
    let holds = |(cpus, memory)| Quantities::scalars(cpus, memory, 0, 0);
    let mut take = |amounts| {
        let drawn = stock.free.draw_reserved_first(&Resources::unreserved(amounts))?;
        stock.free.sub(&drawn).is_ok().then_some(drawn)
    };
    let (own, resources) = (take(holds(EXECUTOR_HOLDS).with_ports(ports))?, take(holds(TASK_HOLDS))?);

    let mut executor = TaskSpec { resources: own, kill_grace_ms: GRACE_MS, ..TaskSpec::default() };
    let mut certificate = None;
    if has.contains(features::MOUNTS) {
        // The binary may be in a directory that tasks do not see, such as a home directory.
        let source = VolumeSource::Host(SERVICES_PROGRAM.into());
        executor.container.volumes.push(Volume { path: PROGRAM.into(), source, writable: false });
        executor.argv = vec![format!("{SANDBOX_DIR}/{PROGRAM}"), "edge".into()];
        executor.burst = Burst { cpus_milli: Some(0), memory_bytes: Some(0) };
        // With inherited sockets, one port in use fails the whole launch, and `bind` is ignored. Agents with this feature let
        // the proxy bind privileged ports itself.
        if !has.contains(features::EDGE_ANY_PORT) {
            executor.needs.push(features::LOW_PORTS.into());
        }
        if let Some((role, name)) = config.certificate.clone() {
            executor.container.secrets.push(SecretFile { role, name, file: CERTIFICATE_FILE.into() });
            certificate = Some(format!("{SECRETS_DIR}/{CERTIFICATE_FILE}").into());
        }
    } else {
        let own = std::env::current_exe().unwrap_or_default().to_string_lossy().into_owned();
        executor.argv = vec!["/bin/sh".into(), "-c".into(), FIND_PROGRAM.into(), own];
    }
    let bind = match agent.address.parse() {
        _ if config.bind == EdgeBind::Loopback => Ipv4Addr::LOCALHOST.into(),
        Ok(address) if config.bind == EdgeBind::Advertised => address,
        Ok(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    };
    let EdgeConfig { http_port, https_port, .. } = *config;
    let trusted_proxies = config.trusted_proxies.clone();
    let settings = Settings {
        bind,
        advertised: agent.address.parse().ok(),
        http_port,
        https_port,
        agent_ports,
        certificate,
        trusted_proxies,
    };
    let spec = TaskSpec {
        resources,
        kill_grace_ms: GRACE_MS,
        executor: Some(ExecutorSpec { id: executor_id(), spec: Arc::new(executor) }),
        data: serde_json::to_vec(&settings).ok()?,
        ..TaskSpec::default()
    };
    let task = TaskLaunch { task_id, name: NAME.into(), env: BTreeMap::new(), array: None };
    Some(vec![Step::of_spec(Arc::new(spec), vec![task])])
}
