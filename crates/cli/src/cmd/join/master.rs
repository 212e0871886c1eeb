//! The part of `proffer join` that makes this machine a master.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use proffer_client::AdminClient;
use proffer_client::access::{Joined, MasterKeys};
use proffer_client::rows::MasterRow;
use proffer_identity::keyring::Keyring;
use proffer_types::MasterId;
use proffer_types::states::{MasterRole, Standing};
use tokio::time::{Instant, sleep};
use toml::Value;

use super::{Before, Key, keyring, list, masters, path_value, shared};
use crate::args::access::JoinArgs;
use crate::args::reset::Daemon;
use crate::cmd::reset;
use crate::fail::{Code, Failure};
use crate::node::service::Service;
use crate::node::settings::{DATA_DIR, File, MASTER_PORT, Master, has_state, keys_beside};
use crate::node::{self, failed, http, root, stop, with_progress};
use crate::render::{Out, tell};

/// How long the leader may refuse a master that is running. The masters connect to each other within a second.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long `join` waits for the new master's vote. Catching up with a large cluster takes longer, and needs no help.
const VOTE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(100);

/// A master whose data directory is empty has forgotten its votes, and must not come back under its id.
pub(super) fn lost_data(args: &JoinArgs, master: &Master) -> Failure {
    let (id, settings) = (master.id, Daemon::Master.settings(&args.places));
    let what = format!(
        "{} is for master {id}, but {} has no data of the cluster",
        settings.display(),
        master.data_dir.display()
    );
    Failure::new(Code::Conflict, what).next(format!(
        "if the data of master {id} is lost, run this again with --replace {id}. Otherwise mount its disk, or start \
         afresh with `{}`",
        reset::command(Daemon::Master, &args.places, &master.data_dir)
    ))
}

/// Writes what a master needs, starts it and has the others add it. Returns what to add to the final message.
pub(super) async fn join(
    args: &JoinArgs,
    before: &Before,
    (joined, keys): (&Joined, &MasterKeys),
    key: Key,
    from: IpAddr,
    out: &Out,
) -> Result<String, Failure> {
    let id = MasterId(keys.master_id);
    let path = Daemon::Master.settings(&args.places);
    check_identity(args, before, joined, id)?;
    let is_new = matches!(key, Key::Staged(_));
    let (keyring, caught_up) = store_keys(before, joined, keys, key)?;
    let admin =
        AdminClient::new(&masters(joined, &args.addresses.0)).with_credentials(root::credentials(&keyring)?);
    let rows = with_progress(out, "reading the list of masters", admin.masters()).await?;
    let own = rows.iter().find(|row| row.id == id);
    if let Some(own) = own.filter(|_| !is_new) {
        check_member(args, before, own)?;
        if !caught_up {
            if let Some(master) = &before.master {
                node::services::start(master, &args.places);
            }
            return Ok("; it had already joined".into());
        }
    }
    let (listen, advertise) = addresses(args, before, from);
    let mut replace = None;
    if own.is_none() {
        check_flags(args, before, &path)?;
        replace = replaced(args.replace, id, &advertise, &rows).map_err(unchanged)?;
    }
    if before.master.is_none() {
        write(args, before, (id, listen, &advertise), joined, &path)?;
    }
    let master = Master::read(&args.places.config_dir)?.expect("it was read or written just now");
    let local = master.local;
    let runs = http::listens(local).await;
    if runs && own.is_none() && !stop::is_running(&before.data_dir) {
        let failure = Failure::new(Code::Conflict, format!("another process listens on {local}"))
            .next("stop it, or choose another port with --listen and --advertise");
        return Err(undo(args, before, false, failure).await);
    }
    if !runs {
        node::services::prepare(&master, &args.places)?;
    }
    let mut service = Service::start("master", &args.places, runs)?.with_progress(out);
    if caught_up && runs {
        service.restart()?;
    }
    if let Some(failure) = add(&admin, (id, replace), local, &mut service).await? {
        return Err(undo(args, before, !runs, failure).await);
    }
    node::services::start(&master, &args.places);
    Ok(with_progress(out, "waiting for this master to catch up", settle(&admin, id)).await)
}

fn check_identity(args: &JoinArgs, before: &Before, joined: &Joined, id: MasterId) -> Result<(), Failure> {
    let reset = reset::command(Daemon::Master, &args.places, &before.data_dir);
    if let Some(keyring) = before.keyring.as_ref().filter(|keyring| keyring.cluster != joined.cluster) {
        let what =
            format!("this machine is a master of cluster {}, not of {}", keyring.cluster, joined.cluster);
        return Err(Failure::new(Code::Conflict, what).next(format!("to move it, run `{reset}` first")));
    }
    let Some(other) = before.master.as_ref().filter(|master| master.id != id.0) else { return Ok(()) };
    let path = Daemon::Master.settings(&args.places);
    let what = format!(
        "{} has `id = {}`, but the cluster knows this machine as master {}",
        path.display(),
        other.id,
        id.0
    );
    Err(Failure::new(Code::Conflict, what)
        .next(format!("write `id = {}` there and run this again, or start afresh with `{reset}`", id.0)))
}

/// Refuses a machine that the cluster lists, but that cannot go on as that master.
fn check_member(args: &JoinArgs, before: &Before, own: &MasterRow) -> Result<(), Failure> {
    let id = own.id.0;
    let reset = reset::command(Daemon::Master, &args.places, &before.data_dir);
    if own.standing == Standing::Leaving {
        return Err(Failure::new(Code::Conflict, format!("this machine is master {id}, which was removed"))
            .next(format!("run `{reset}`, then join again")));
    }
    match &before.master {
        Some(master) if !has_state(&master.data_dir) => Err(lost_data(args, master)),
        None if !has_state(&before.data_dir) => Err(Failure::new(
            Code::Conflict,
            format!("this machine has the keys of master {id}, but not its data"),
        )
        .next(format!("run `{reset}`, then join again with --replace {id}"))),
        _ if args.replace == Some(id) => {
            Err(Failure::new(Code::Conflict, format!("this machine is master {id}, and still has its data"))
                .next(format!("to discard it, run `{reset} --force`, then join again with --replace {id}")))
        }
        _ => Ok(()),
    }
}

/// Existing settings take precedence over flags, which must not pass unnoticed after a failed join.
fn check_flags(args: &JoinArgs, before: &Before, path: &Path) -> Result<(), Failure> {
    let (Some(master), Some(given)) = (&before.master, &args.advertise) else { return Ok(()) };
    if master.advertise == *given {
        return Ok(());
    }
    let what = format!("--advertise is {given}, but {} has {}", path.display(), master.advertise);
    Err(Failure::new(Code::Conflict, what).next("edit that file and restart the master, or omit the flag"))
}

/// Returns the keys, and whether this master had missed a rotation.
fn store_keys(
    before: &Before,
    joined: &Joined,
    keys: &MasterKeys,
    key: Key,
) -> Result<(Keyring, bool), Failure> {
    let dir = &before.keys_dir;
    let (keyring, caught_up) = if let Key::Staged(staged) = key {
        let keyring = keyring(joined, keys, &staged)?;
        keyring.save(dir).map_err(root::unusable)?;
        staged.discard();
        (keyring, false)
    } else {
        let missing = || Failure::new(Code::Failed, format!("there are no keys in {}", dir.display()));
        let mut keyring = Keyring::open(dir).map_err(root::unusable)?.ok_or_else(missing)?;
        let (cluster_key, authority) = shared(keys)?;
        let caught_up = keyring.catch_up(cluster_key, authority);
        if caught_up {
            keyring.save(dir).map_err(root::unusable)?;
        }
        (keyring, caught_up)
    };
    // Also if an earlier join was interrupted here.
    node::give_to_owner_of(&before.data_dir, dir)?;
    Ok((keyring, caught_up))
}

/// The listen and advertised addresses: from the settings, the flags, the settings before a reset, or the route to the leader.
pub(super) fn addresses(args: &JoinArgs, before: &Before, from: IpAddr) -> (SocketAddr, String) {
    if let Some(master) = &before.master {
        return (master.local, master.advertise.clone());
    }
    let former = |key: &str| before.former_master.as_ref()?.text(key);
    let listen = args.listen.or_else(|| former("listen")?.parse().ok());
    let listen = listen.unwrap_or_else(|| node::everywhere(from, MASTER_PORT));
    let host = if listen.ip().is_unspecified() { from } else { listen.ip() };
    let advertise = args.advertise.clone().or_else(|| former("advertise").filter(|_| args.listen.is_none()));
    (listen, advertise.unwrap_or_else(|| SocketAddr::new(host, listen.port()).to_string()))
}

/// The master to remove when this one is added.
fn replaced(
    wanted: Option<u64>,
    own: MasterId,
    advertise: &str,
    masters: &[MasterRow],
) -> Result<Option<MasterId>, Failure> {
    let in_the_way = |row: &&MasterRow| {
        row.addr == advertise && row.standing != Standing::Leaving && Some(row.id.0) != wanted
    };
    if let Some(old) = masters.iter().find(in_the_way).map(|row| row.id.0) {
        return Err(Failure::new(Code::Conflict, format!("{advertise} is the address of master {old}")).next(format!(
            "if this machine takes its place, run this again with --replace {old}; otherwise with another --advertise"
        )));
    }
    match wanted {
        Some(id) if masters.iter().any(|row| row.id.0 == id) => Ok(Some(MasterId(id))),
        Some(id) if id >= own.0 => {
            Err(Failure::new(Code::NotFound, format!("--replace {id}: the cluster has no master {id}"))
                .next("see `proffer master list`"))
        }
        // Ids only grow, so it has already left.
        _ => Ok(None),
    }
}

fn write(
    args: &JoinArgs,
    before: &Before,
    (id, listen, advertise): (MasterId, SocketAddr, &str),
    joined: &Joined,
    path: &Path,
) -> Result<(), Failure> {
    let peers = joined.masters.iter().filter(|peer| peer.id != id.0 && peer.address != advertise);
    let mut settings = vec![
        ("id", Value::Integer(i64::try_from(id.0).unwrap_or(i64::MAX))),
        ("listen", Value::from(listen.to_string())),
        ("advertise", Value::from(advertise)),
        ("peers", list(peers.map(|peer| format!("{}={}", peer.id, peer.address)).collect())),
        ("join", Value::from(true)),
        ("secure", Value::from(true)),
    ];
    if args.places.data_dir.is_some() || before.data_dir != Path::new(DATA_DIR) {
        settings.push(("data-dir", path_value(&before.data_dir)));
    }
    if before.keys_dir != keys_beside(&before.data_dir) {
        settings.push(("keys-dir", path_value(&before.keys_dir)));
    }
    if let Some(former) = &before.former_master {
        former.carry_over(&mut settings, &["insecure", "data-dir", "keys-dir"]);
    }
    File::write(path, "join", &settings)
}

/// Has the leader add this master. Returns why it was certainly not added; after an error that is unknown.
async fn add(
    admin: &AdminClient,
    (id, replace): (MasterId, Option<MasterId>),
    local: SocketAddr,
    service: &mut Service,
) -> Result<Option<Failure>, Failure> {
    let unknown =
        |failure: Failure| failure.next("the outcome is unknown. Retry: `proffer join` is idempotent");
    let mut listening_since = None;
    let mut failure = None;
    loop {
        if admin.masters().await.map_err(|error| unknown(error.into()))?.iter().any(|row| row.id == id) {
            return Ok(None);
        }
        if failure.is_some() {
            return Ok(failure);
        }
        // Refused until the masters and the new one have connected in both directions.
        let Err(error) = admin.add_master(id, replace).await else { return Ok(None) };
        if error.refused().is_none() {
            return Err(unknown(error.into()));
        }
        if listening_since.is_none() && http::listens(local).await {
            listening_since = Some(Instant::now());
        }
        failure = match listening_since.is_some_and(|since: Instant| since.elapsed() > REFUSAL_TIMEOUT) {
            true => Some(Failure::new(Code::Unavailable, error.to_string()).next(service.where_to_look())),
            false => service.pause(&error.to_string()).await.err(),
        };
    }
}

fn unchanged(mut failure: Failure) -> Failure {
    failure.next.push_str("\n  The cluster's masters are unchanged. This machine keeps its key, so a retry can use the same token");
    failure
}

/// Takes back what this run did on this machine, so that the next one can have other flags.
async fn undo(args: &JoinArgs, before: &Before, started: bool, failure: Failure) -> Failure {
    let path = Daemon::Master.settings(&args.places);
    let undone = async {
        if started {
            stop::stop(Daemon::Master, &args.places, &before.data_dir).await?;
        }
        if before.master.is_none() {
            std::fs::remove_file(&path).map_err(|error| failed("remove", &path, &error))?;
        }
        Ok::<(), Failure>(())
    };
    if let Err(problem) = undone.await {
        tell!("{problem}");
    }
    unchanged(failure)
}

/// Waits until the masters have reached their new arrangement, and describes it.
async fn settle(admin: &AdminClient, id: MasterId) -> String {
    let deadline = Instant::now() + VOTE_TIMEOUT;
    while Instant::now() < deadline {
        if let Some(notice) = admin.masters().await.ok().and_then(|masters| settled(id, &masters)) {
            return notice;
        }
        sleep(POLL).await;
    }
    "; the change of masters is still in progress: see `proffer master list`".into()
}

fn settled(id: MasterId, masters: &[MasterRow]) -> Option<String> {
    let own = masters.iter().find(|row| row.id == id && row.role != MasterRole::Unknown)?;
    let stay = masters.iter().filter(|row| row.standing != Standing::Leaving).count();
    if own.standing != Standing::Learner {
        return (stay == masters.len() || stay.is_multiple_of(2)).then(String::new);
    }
    let down = masters.iter().find(|row| row.role == MasterRole::Unknown && row.standing == Standing::Voter);
    let or =
        down.map(|row| format!(", or after `proffer master remove {0}` if master {0} is lost", row.id.0));
    let notice = format!("; it becomes a voter when one more master joins{}", or.unwrap_or_default());
    stay.is_multiple_of(2).then_some(notice)
}
