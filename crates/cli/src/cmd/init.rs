//! `proffer init`

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use proffer_client::access::{self, GetAccessResponse, Order, Secure};
use proffer_client::orders::SetSettingRequest;
use proffer_client::settings::ClusterSetting;
use proffer_client::{AdminClient, credentials};
use proffer_identity::keyring::Keyring;
use proffer_support::used_dirs::StateDir;
use proffer_types::MasterId;
use proffer_types::access::{NodeKind, Protection, SERVICES_ACCOUNT};
use proffer_types::level;
use proffer_types::network::{Ipv4Net, overlap};
use proffer_types::record::Grant;
use proffer_types::states::MasterRole;
use toml::Value;

use super::auth::tokens::{self, Made};
use crate::args::access::InitArgs;
use crate::fail::Failure;
use crate::node::service::Service;
use crate::node::settings::{DATA_DIR, File, Master, keys_beside};
use crate::node::{self, address, http, root};
use crate::render::{Out, tell};

const PORT: u16 = 5050;
/// One look at a master that begins.
const LOOK_TIMEOUT: Duration = Duration::from_secs(2);
/// The account of whoever begins the cluster, and how long its first token lasts.
const ADMIN: &str = "admin";
const ADMIN_TTL: Duration = Duration::from_secs(60 * 60);

pub(crate) async fn init(args: InitArgs, out: &Out) -> Result<(), Failure> {
    node::needs_root(&args.places, "init")?;
    let path = args.places.config_dir.join("master.toml");
    if let Some(master) = Master::read(&args.places.config_dir)? {
        let state_dir = StateDir::of_master(&path, &master.data_dir, master.id);
        check_keys(&state_dir, &master.keys_dir)?;
        state_dir.check([]).map_err(node::missing_data)?;
    } else {
        let data_dir = args.places.data_dir.as_deref().unwrap_or_else(|| Path::new(DATA_DIR));
        check_keys(&StateDir::of_master(&path, data_dir, 1), &keys_beside(data_dir))?;
        write(&args, &path)?;
    }
    let master = Master::read(&args.places.config_dir)?.expect("it was read or written just now");
    let runs = http::listens(master.local).await;
    let has_keys = Keyring::open(&master.keys_dir).map_err(root::unusable)?.is_some();
    node::make_keys_dir(&master.data_dir, &master.keys_dir)?;
    if !runs {
        node::services::prepare(&master, &args.places)?;
    }
    let mut service = Service::start("master", &args.places, runs)?.with_progress(out);
    if runs && !has_keys {
        secure(&master).await?;
    }
    let admin = ready(&master, &mut service).await?;
    node::services::start(&master, &args.places);
    let access = access::get(&admin).await?;
    // Join tokens may be the master's own, for agents that run already.
    if access.accounts.iter().any(|account| account.name != SERVICES_ACCOUNT) {
        return missing(&admin, &access, &args, out).await;
    }
    if !runs {
        choose_network_pool(&admin).await?;
    }
    let pin = tokens::pin(&access)?;
    let masters = tokens::join_token(&admin, pin, NodeKind::Master, None, None).await?;
    let agents = tokens::join_token(&admin, pin, NodeKind::Agent, None, None).await?;
    let grant = Grant::parse("admin:/").expect("a grant");
    tokens::grant(&admin, ADMIN, &grant).await?;
    let own = tokens::account_token(&admin, pin, ADMIN, Some(ADMIN_TTL), &[]).await?;
    print(&master.advertise, &access, [&masters, &agents, &own], out)
}

fn check_keys(state_dir: &StateDir<'_>, keys_dir: &Path) -> Result<(), Failure> {
    match Keyring::open(keys_dir).map_err(root::unusable)? {
        Some(_) => state_dir.check_with_keys(keys_dir).map_err(node::missing_data),
        None => Ok(()),
    }
}

/// Gives a new cluster the first pool to which this machine has no route of its own.
async fn choose_network_pool(admin: &AdminClient) -> Result<(), Failure> {
    let name = proffer_types::settings::Name::NetworkPool.name();
    let is_chosen = |it: &ClusterSetting| it.name == name && (it.set.is_some() || it.imported.is_some());
    if admin.cluster_version().await? < level::V0_5 || admin.settings().await?.iter().any(is_chosen) {
        return Ok(());
    }
    let Some(pool) = free_pool(&std::fs::read_to_string("/proc/net/route").unwrap_or_default()) else {
        crate::render::tell!("named networks need an unused range: `proffer cluster set {name} RANGE`");
        return Ok(());
    };
    let mut request = SetSettingRequest::default();
    (request.name, request.value, request.is_import) = (name.into(), pool.to_string(), true);
    admin.order(request).await?;
    crate::render::tell!(
        "named networks will use {pool}; if your site does, run `proffer cluster set {name} RANGE`"
    );
    Ok(())
}

/// `routes` is the text of `/proc/net/route`.
fn free_pool(routes: &str) -> Option<Ipv4Net> {
    let route = |line: &str| {
        let column =
            |n| Some(u32::from_str_radix(line.split_whitespace().nth(n)?, 16).ok()?.to_ne_bytes().into());
        Ipv4Net::with_netmask(column(1)?, column(7)?).ok().filter(|route| route.prefix_len() >= 8)
    };
    let mut pools =
        ["10.64.0.0/10", "10.128.0.0/10", "172.24.0.0/13"].into_iter().filter_map(|it| it.parse().ok());
    pools.find(|pool| !routes.lines().filter_map(route).any(|route| overlap(route, *pool)))
}

/// The settings of a cluster's first master.
fn write(args: &InitArgs, path: &Path) -> Result<(), Failure> {
    let advertised = args.advertise.as_ref().and_then(|address| address.rsplit_once(':')?.1.parse().ok());
    let port = args.listen.map(|listen| listen.port()).or(advertised).unwrap_or(PORT);
    let (listen, advertise) = match (&args.advertise, args.listen) {
        (Some(advertise), Some(listen)) => (listen, advertise.clone()),
        (None, Some(listen)) if !listen.ip().is_unspecified() => (listen, listen.to_string()),
        (Some(advertise), None) => {
            let host = advertise.parse::<SocketAddr>().map(|address| address.ip());
            let like = host.or_else(|_| address::own()).unwrap_or_else(|_| [0, 0, 0, 0].into());
            (node::everywhere(like, port), advertise.clone())
        }
        (None, listen) => {
            let own = address::own()?;
            (listen.unwrap_or_else(|| node::everywhere(own, port)), SocketAddr::new(own, port).to_string())
        }
    };
    let mut settings = vec![
        ("id", Value::from(1)),
        ("listen", Value::from(listen.to_string())),
        ("advertise", Value::from(advertise)),
        ("secure", Value::from(true)),
    ];
    if let Some(dir) = &args.places.data_dir {
        settings.push(("data-dir", Value::from(dir.to_string_lossy().into_owned())));
    }
    File::write(path, "init", &settings)
}

/// Gives keys to a cluster that runs without. The leader makes them, so this machine's master must lead.
async fn secure(master: &Master) -> Result<(), Failure> {
    // Nobody speaks anything else there yet.
    credentials::set(None);
    let admin = AdminClient::new(&[master.local.to_string()]);
    let masters = match admin.clone().with_deadline(LOOK_TIMEOUT).masters().await {
        Ok(masters) => masters,
        // It has `secure` in its settings, and is about to make its keys.
        Err(_) => return Ok(()),
    };
    let own = MasterId(master.id);
    let leads = masters.iter().any(|row| row.id == own && row.role == MasterRole::Leader);
    if !leads {
        admin.transfer_leadership(Some(own)).await?;
    }
    access::change(&admin, Order::Secure(Secure {})).await?;
    Ok(())
}

/// Waits until the master has keys and answers to them.
async fn ready(master: &Master, service: &mut Service) -> Result<AdminClient, Failure> {
    loop {
        let why = match Keyring::open(&master.keys_dir).map_err(root::unusable)? {
            None => format!("there are no keys in {} yet", master.keys_dir.display()),
            Some(keyring) => {
                let credentials = root::credentials(&keyring)?;
                let admin = AdminClient::new(&[master.local.to_string()]).with_credentials(credentials);
                match access::get(&admin.clone().with_deadline(LOOK_TIMEOUT)).await {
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
        tell!("this cluster is already initialized; nothing was changed");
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

    #[test]
    fn what_is_typed_is_in_the_settings() {
        let dir = tempfile::tempdir().expect("a directory");
        let text = |name: &str, flags: &[&str]| {
            use clap::Parser;
            let words = [&["proffer", "init"], flags].concat();
            let crate::args::Verb::Init(args) = crate::args::Cli::parse_from(words).verb else {
                panic!("{flags:?}")
            };
            let path = dir.path().join(name);
            write(&args, &path).expect("written");
            std::fs::read_to_string(path).expect("text")
        };
        let named = text("a.toml", &["--advertise", "10.1.2.3:6000", "--data-dir", "/srv/m"]);
        for line in [
            "id = 1",
            "listen = \"0.0.0.0:6000\"",
            "advertise = \"10.1.2.3:6000\"",
            "data-dir = \"/srv/m\"",
            "secure = true",
        ] {
            assert!(named.lines().any(|known| known == line), "{line} in {named}");
        }
        let one = text("b.toml", &["--listen", "127.0.0.1:7000"]);
        assert!(one.contains("listen = \"127.0.0.1:7000\"\nadvertise = \"127.0.0.1:7000\"\n"), "{one}");
    }
}

#[test]
fn the_pool_avoids_the_routes_of_the_machine() {
    let pool =
        |to, mask| free_pool(&format!("eth0 {to} 00000000 0001 0 0 0 {mask}")).map(|it| it.to_string());
    assert_eq!(pool("00000000", "00000000").as_deref(), Some("10.64.0.0/10"));
    assert_eq!(pool("0001410A", "00FFFFFF").as_deref(), Some("10.128.0.0/10"));
    assert_eq!(pool("0000000A", "000000FF").as_deref(), Some("172.24.0.0/13"));
}
