//! `proffer init`

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use proffer_client::access::{self, GetAccessResponse, Order, Secure};
use proffer_client::orders::SetSettingRequest;
use proffer_client::settings::ClusterSetting;
use proffer_client::{AdminClient, credentials};
use proffer_identity::Pin;
use proffer_identity::keyring::Keyring;
use proffer_support::finding::Status;
use proffer_support::used_dirs::StateDir;
use proffer_types::MasterId;
use proffer_types::access::{NodeKind, Protection, SERVICES_ACCOUNT};
use proffer_types::level;
use proffer_types::network::Ipv4Net;
use proffer_types::record::Grant;
use proffer_types::states::MasterRole;
use toml::Value;

use super::Cluster;
use super::auth::tokens::{self, Made};
use super::backups::site::{self, Origin, State};
use super::join::{self, preflight};
use crate::args::access::{InitArgs, JoinArgs, Places};
use crate::args::reset::Daemon;
use crate::fail::Failure;
use crate::node::checks::{self, MasterPlan, clock};
use crate::node::service::Service;
use crate::node::settings::{DATA_DIR, File, Master, has_state, keys_beside};
use crate::node::{self, address, http, install, pool, root, stop};
use crate::parse::Masters;
use crate::render::{Out, tell, text};

const PORT: u16 = 5050;
/// One look at a master that begins.
const LOOK_TIMEOUT: Duration = Duration::from_secs(2);
/// The account of whoever begins the cluster, and how long its first token lasts.
const ADMIN: &str = "admin";
const ADMIN_TTL: Duration = Duration::from_secs(60 * 60);
/// Of the token with which this machine's agent joins.
const AGENT_TTL: Duration = Duration::from_secs(5 * 60);

pub(crate) async fn init(args: InitArgs, out: &Out) -> Result<(), Failure> {
    node::needs_root(&args.places, "init")?;
    let path = args.places.config_dir.join("master.toml");
    let origin = Origin::of(&args)?;
    let existing = Master::read(&args.places.config_dir)?;
    let is_new = existing.is_none();
    let plan = if let Some(master) = existing {
        let state_dir = StateDir::of_master(&path, &master.data_dir, master.id);
        check_keys(&state_dir, &master.keys_dir)?;
        state_dir.check([]).map_err(node::missing_data)?;
        master.into()
    } else {
        let plan = plan(args.listen, args.advertise.as_deref(), &args.places).await?;
        check_keys(&StateDir::of_master(&path, &plan.data_dir, 1), &keys_beside(&plan.data_dir))?;
        plan
    };
    check(&args, &plan, out).await?;
    let state = match &origin {
        Some(origin) if !has_state(&plan.data_dir) => {
            Some(node::with_progress(out, "reading the backups", origin.download()).await?)
        }
        _ => None,
    };
    install::ensure(&args.places, &plan.data_dir, out)?;
    if is_new {
        write(&plan, &args.places, &path)?;
    }
    let master = Master::read(&args.places.config_dir)?.expect("it was read or written just now");
    if let Some(origin) = &origin {
        return Box::pin(restore(&args, &master, (origin, state), is_new, out)).await;
    }
    let runs = http::listens(master.local).await;
    let is_insecure = runs && Keyring::open(&master.keys_dir).map_err(root::unusable)?.is_none();
    let admin = match start(&master, &args.places, runs, is_insecure, out).await {
        Err(failure) if is_new && !runs => return Err(undo(&master, &args.places, failure).await),
        started => started?,
    };
    let access = access::get(&admin).await?;
    let pin = tokens::pin(&access)?;
    // The account is created last, so an interrupted run continues. Join tokens may be the master's own.
    let is_initialized = access.accounts.iter().any(|account| account.name != SERVICES_ACCOUNT);
    if !(is_initialized || is_insecure) || args.network_pool.is_some() {
        choose_network_pool(&admin, args.network_pool).await?;
    }
    let joined = join_agent(&args, &master, &admin, pin, out).await;
    // The daemon lists the agents when it starts. Until its next list, it would warn that a service can never fit.
    node::services::start(&master, &args.places);
    if joined? && !runs {
        node::services::restart_unit(&args.places);
    }
    if is_initialized {
        return missing(&admin, &access, &args, out).await;
    }
    let masters = tokens::join_token(&admin, pin, NodeKind::Master, None, None).await?;
    let agents = tokens::join_token(&admin, pin, NodeKind::Agent, None, None).await?;
    let grant = Grant::parse("admin:/").expect("a grant");
    tokens::grant(&admin, ADMIN, &grant).await?;
    let own = tokens::account_token(&admin, pin, ADMIN, Some(ADMIN_TTL), &[]).await?;
    print(&master.advertise, &access, [&masters, &agents, &own], out)
}

/// Starts a master from `state`. Without one, continues an interrupted restore.
async fn restore(
    args: &InitArgs,
    master: &Master,
    (origin, state): (&Origin, Option<State>),
    is_new: bool,
    out: &Out,
) -> Result<(), Failure> {
    if let Some(state) = state {
        let installed = node::make_keys_dir(&master.data_dir, &master.keys_dir)
            .and_then(|()| state.install(&Daemon::Master.settings(&args.places)));
        match installed {
            Err(failure) if is_new => return Err(undo(master, &args.places, failure).await),
            installed => installed?,
        }
        tell!("restored the cluster's state as of {}", text::second(state.time_ms));
    }
    if !Keyring::open(&master.keys_dir)
        .map_err(root::unusable)?
        .is_some_and(|it| origin.has_key(&it.cluster_key))
    {
        return Err(site::occupied());
    }
    let admin = start(master, &args.places, http::listens(master.local).await, false, out).await?;
    node::services::start(master, &args.places);
    let cluster = Cluster { admin: admin.clone(), ..Cluster::new(vec![master.local.to_string()], out) };
    origin.connect(&cluster).await?;
    let pin = tokens::pin(&access::get(&admin).await?)?;
    join_agent(args, master, &admin, pin, out).await?;
    let join = |token: Made, flag: &str| {
        format!(
            "proffer join {} {}{flag}{}",
            master.advertise,
            *token.text,
            if args.edge { " --edge" } else { "" }
        )
    };
    let masters = join(
        tokens::join_token(&admin, pin, NodeKind::Master, None, None).await?,
        if args.agent || args.edge { " --agent" } else { "" },
    );
    let agents = join(tokens::join_token(&admin, pin, NodeKind::Agent, None, None).await?, "");
    let text = format!(
        "{masters}    # on 2 more masters, within 30 minutes\n{agents}    # on up to 10 agents, within an hour\n\
         sudo proffer backup take-over    # once all have joined: restores the volumes, and starts the workloads\n"
    );
    out.said(
        &serde_json::json!({"master": master.advertise, "join_master": masters, "join_agent": agents}),
        &text,
    )
}

/// Returns whether an agent was asked for.
async fn join_agent(
    args: &InitArgs,
    master: &Master,
    admin: &AdminClient,
    pin: Pin,
    out: &Out,
) -> Result<bool, Failure> {
    let Some(agent) = agent_args(args, master.local.to_string()) else { return Ok(false) };
    enroll_agent(agent, admin, pin, out).await.map(|()| true)
}

/// Joins a master's machine as an agent too, with a token that the master creates.
pub(super) async fn enroll_agent(
    agent: JoinArgs,
    admin: &AdminClient,
    pin: Pin,
    out: &Out,
) -> Result<(), Failure> {
    let token = tokens::join_token(admin, pin, NodeKind::Agent, Some(1), Some(AGENT_TTL)).await?;
    let agent = JoinArgs { token: Some(token.text.to_string()), ..agent };
    let (_, sentence) = Box::pin(join::enroll(agent, out)).await?;
    if !out.is_quiet() {
        tell!("{sentence}");
    }
    Ok(())
}

/// The `join` that `--agent` stands for, without its token.
fn agent_args(args: &InitArgs, master: String) -> Option<JoinArgs> {
    (args.agent || args.edge).then(|| JoinArgs {
        addresses: Masters(vec![master]),
        token: None,
        token_file: None,
        replace: None,
        listen: None,
        advertise: None,
        agent: false,
        public: false,
        edge: args.edge,
        work_dir: args.work_dir.clone(),
        runtime_dir: args.runtime_dir.clone(),
        skip_checks: true,
        places: args.places.clone(),
    })
}

async fn check(args: &InitArgs, plan: &MasterPlan, out: &Out) -> Result<(), Failure> {
    let agent = agent_args(args, plan.advertise.clone());
    agent.iter().try_for_each(preflight::check_settings)?;
    if args.skip_checks {
        return Ok(());
    }
    let mut findings = checks::master(&args.places, plan).await;
    findings.extend(checks::ignored_address(&args.places, plan, args.advertise.as_deref()).await);
    findings.push(clock::local().await);
    if let Some(agent) = &agent {
        // A master alone can wait for its DNS record, but the agent derives its own address from the master's.
        for finding in findings.iter_mut().filter(|it| it.check == checks::ADDRESS.0) {
            finding.fatal |= finding.status == Status::Failed;
        }
        let mut more = preflight::agent(agent).await?;
        more.retain(|it| !findings.contains(it));
        findings.extend(more);
    }
    checks::enforce(&findings, out)
}

async fn start(
    master: &Master,
    places: &Places,
    runs: bool,
    is_insecure: bool,
    out: &Out,
) -> Result<AdminClient, Failure> {
    node::make_keys_dir(&master.data_dir, &master.keys_dir)?;
    if !runs {
        node::services::prepare(master, places)?;
    }
    let mut service = Service::start("master", places, runs)?.with_progress(out);
    if is_insecure {
        secure(master, &mut service).await?;
    }
    ready(master, &mut service).await
}

/// Removes the new settings of a master that has stored nothing, so that the next run can have other flags.
async fn undo(master: &Master, places: &Places, mut failure: Failure) -> Failure {
    let is_empty = || !master.data_dir.is_dir() || !has_state(&master.data_dir);
    if is_empty()
        && stop::stop(Daemon::Master, places, &master.data_dir).await.is_ok()
        && is_empty()
        && std::fs::remove_file(Daemon::Master.settings(places)).is_ok()
    {
        failure.next = format!("{}\n  no cluster was created, and master.toml was removed", failure.next)
            .trim_start()
            .into();
    }
    failure
}

fn check_keys(state_dir: &StateDir<'_>, keys_dir: &Path) -> Result<(), Failure> {
    match Keyring::open(keys_dir).map_err(root::unusable)? {
        Some(_) => state_dir.check_with_keys(keys_dir).map_err(node::missing_data),
        None => Ok(()),
    }
}

/// Gives a pool to a cluster that has none.
async fn choose_network_pool(admin: &AdminClient, given: Option<Ipv4Net>) -> Result<(), Failure> {
    let name = proffer_types::settings::Name::NetworkPool.name();
    let is_chosen = |it: &ClusterSetting| it.name == name && (it.set.is_some() || it.imported.is_some());
    if admin.cluster_version().await? < level::V0_5 || admin.settings().await?.iter().any(is_chosen) {
        if let Some(pool) = given {
            tell!(
                "proffer: --network-pool is only for a new cluster: to change the pool, run `proffer cluster set {name} {pool}`"
            );
        }
        return Ok(());
    }
    let Some(pool) = given.or_else(pool::unused) else {
        crate::render::tell!("named networks need an unused range: `proffer cluster set {name} RANGE`");
        return Ok(());
    };
    let mut request = SetSettingRequest::default();
    (request.name, request.value, request.is_import) = (name.into(), pool.to_string(), true);
    admin.order(request).await?;
    if given.is_none() {
        tell!(
            "named networks will use {pool}; if your site or a peered network does, run `proffer cluster set {name} RANGE`"
        );
    }
    Ok(())
}

/// A cluster's first master, by the flags.
pub(super) async fn plan(
    listen: Option<SocketAddr>,
    advertise: Option<&str>,
    places: &Places,
) -> Result<MasterPlan, Failure> {
    let advertised = advertise.and_then(|address| address.rsplit_once(':')?.1.parse().ok());
    let port = listen.map(|listen| listen.port()).or(advertised).unwrap_or(PORT);
    let (listen, advertise) = match (advertise, listen) {
        (Some(advertise), Some(listen)) => (listen, advertise.to_owned()),
        (None, Some(listen)) if !listen.ip().is_unspecified() => (listen, listen.to_string()),
        (Some(advertise), None) => {
            (node::everywhere(address::family(advertise).await, port), advertise.to_owned())
        }
        (None, listen) => {
            let own = address::own()?;
            (listen.unwrap_or_else(|| node::everywhere(own, port)), SocketAddr::new(own, port).to_string())
        }
    };
    Ok(MasterPlan { listen, advertise, data_dir: places.data_dir.clone().unwrap_or_else(|| DATA_DIR.into()) })
}

fn write(
    MasterPlan { listen, advertise, .. }: &MasterPlan,
    places: &Places,
    path: &Path,
) -> Result<(), Failure> {
    let mut settings = vec![
        ("id", Value::from(1)),
        ("listen", Value::from(listen.to_string())),
        ("advertise", Value::from(advertise.as_str())),
        ("secure", Value::from(true)),
    ];
    if let Some(dir) = &places.data_dir {
        settings.push(("data-dir", Value::from(dir.to_string_lossy().into_owned())));
    }
    File::write(path, "init", &settings)
}

/// Gives keys to a cluster that runs without. The leader makes them, so this machine's master must lead.
async fn secure(master: &Master, service: &mut Service) -> Result<(), Failure> {
    // Nobody speaks anything else there yet.
    credentials::set(None);
    let admin = AdminClient::new(&[master.local.to_string()]);
    let (own, began) = (MasterId(master.id), Instant::now());
    // A master with `secure` in its settings makes its keys by itself, and refuses these calls until then.
    while Keyring::open(&master.keys_dir).map_err(root::unusable)?.is_none() {
        let why = match admin.clone().with_deadline(look_timeout(began)).masters().await {
            Ok(masters) if masters.iter().any(|row| row.id == own && row.role == MasterRole::Leader) => {
                access::change(&admin, Order::Secure(Secure {})).await?;
                break;
            }
            // The call only starts a transfer, which Raft abandons after an election timeout.
            Ok(_) => admin.transfer_leadership(Some(own)).await.map(|_| "it is not the leader yet".into())?,
            Err(error) => error.to_string(),
        };
        service.pause(&why).await?;
    }
    Ok(())
}

/// A slow machine needs longer for every call.
fn look_timeout(began: Instant) -> Duration {
    LOOK_TIMEOUT.max(began.elapsed() / 2)
}

/// Waits until the master has keys and answers to them.
async fn ready(master: &Master, service: &mut Service) -> Result<AdminClient, Failure> {
    let began = Instant::now();
    loop {
        let why = match Keyring::open(&master.keys_dir).map_err(root::unusable)? {
            None => format!("there are no keys in {} yet", master.keys_dir.display()),
            Some(keyring) => {
                let credentials = root::credentials(&keyring)?;
                let admin = AdminClient::new(&[master.local.to_string()]).with_credentials(credentials);
                match access::get(&admin.clone().with_deadline(look_timeout(began))).await {
                    Ok(access) if !access.authorities.is_empty() => return Ok(admin),
                    Ok(_) => "the cluster has no CA yet".into(),
                    Err(error) => error.to_string(),
                }
            }
        };
        service.pause(&why).await?;
    }
}

fn print(
    address: &str,
    access: &GetAccessResponse,
    [masters, agents, own]: [&Made; 3],
    out: &Out,
) -> Result<(), Failure> {
    let join = |token: &Made| format!("proffer join {address} {}", *token.text);
    let lasting = "sudo proffer auth token create ops --grant admin:/";
    let export = format!("export PROFFER_MASTER={address} PROFFER_TOKEN={}", *own.text);
    let text = format!(
        "{}    # on 2 more masters, within 30 minutes\n{}    # on up to 10 agents, within an hour\n{export}    # for you: \
         account `{ADMIN}`, for an hour\n{lasting}    # creates a long-lived token\n",
        join(masters),
        join(agents),
    );
    let record = serde_json::json!({
        "master": address,
        "encryption": access.encryption,
        "join_master": join(masters),
        "join_agent": join(agents),
        "token": *own.text,
    });
    out.said(&record, &text)
}

/// Says what a cluster still needs that was begun before.
async fn missing(
    admin: &AdminClient,
    access: &GetAccessResponse,
    args: &InitArgs,
    out: &Out,
) -> Result<(), Failure> {
    let masters = admin.masters().await?.len();
    let agents = admin.agents().await?.len();
    let lasting = access.accounts.iter().flat_map(|account| &account.tokens).any(|token| token.until_ms == 0);
    let shown = root::keyring(&args.places.config_dir)
        .is_ok_and(|(keyring, dir)| super::auth::keys::was_shown(&keyring, &dir));
    let all = [
        (
            masters < 3,
            "more masters, because this cluster stops when it loses one: `proffer auth join-token --master`"
                .to_owned(),
        ),
        (agents == 0, "agents: `proffer auth join-token --agent`".to_owned()),
        (!lasting, "a long-lived token: `proffer auth token create ops --grant admin:/`".to_owned()),
        (!shown, "a copy of the cluster key, for backups: `proffer auth recovery-key`".to_owned()),
        (access.encryption != Protection::Required, "mandatory TLS: `proffer auth require-tls`".to_owned()),
    ];
    let missing: Vec<String> =
        all.into_iter().filter(|(is_missing, _)| *is_missing).map(|(_, what)| what).collect();
    if !out.is_quiet() {
        let may_change = args.agent || args.edge || args.network_pool.is_some();
        tell!("this cluster is already initialized{}", if may_change { "" } else { "; nothing was changed" });
    }
    let text = match missing.as_slice() {
        [] => "nothing is missing".to_owned(),
        list => format!("still missing:\n  {}", list.join("\n  ")),
    };
    out.said(&serde_json::json!({ "missing": missing }), &text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_is_typed_is_in_the_settings() {
        let dir = tempfile::tempdir().expect("a directory");
        let text = async |name: &str, flags: &[&str]| {
            use clap::Parser;
            let words = [&["proffer", "init"], flags].concat();
            let crate::args::Verb::Init(args) = crate::args::Cli::parse_from(words).verb else {
                panic!("{flags:?}")
            };
            let path = dir.path().join(name);
            let plan = plan(args.listen, args.advertise.as_deref(), &args.places).await.expect("addresses");
            write(&plan, &args.places, &path).expect("written");
            std::fs::read_to_string(path).expect("text")
        };
        let named = text("a.toml", &["--advertise", "10.1.2.3:6000", "--data-dir", "/srv/m"]).await;
        for line in [
            "id = 1",
            "listen = \"0.0.0.0:6000\"",
            "advertise = \"10.1.2.3:6000\"",
            "data-dir = \"/srv/m\"",
            "secure = true",
        ] {
            assert!(named.lines().any(|known| known == line), "{line} in {named}");
        }
        let one = text("b.toml", &["--listen", "127.0.0.1:7000"]).await;
        assert!(one.contains("listen = \"127.0.0.1:7000\"\nadvertise = \"127.0.0.1:7000\"\n"), "{one}");
    }
}
