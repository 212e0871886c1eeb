//! Checks that a machine's cluster can do without it.

use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use proffer_client::node::NodeKeys;
use proffer_client::rows::MasterRow;
use proffer_client::{AdminClient, admin};
use proffer_identity::keyring::Keyring;
use proffer_support::used_dirs::StateDir;
use proffer_types::states::{MasterRole, Standing};

use super::{LocalAgent, LocalMaster};
use crate::args::access::Places;
use crate::args::reset::Daemon;
use crate::fail::{Code, Failure};
use crate::node::http::{self, Health};
use crate::node::service::beside;
use crate::node::settings::has_state;
use crate::node::{is_revoked, root, stop};

/// How long the cluster is asked.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Fails unless both daemons may be reset. `named` are masters to ask besides the known ones.
pub(super) async fn check(
    places: &Places,
    master: Option<&LocalMaster>,
    agent: Option<&LocalAgent>,
    named: &[String],
) -> Result<(), Failure> {
    let hint = |other: Daemon, mut failure: Failure| {
        if master.is_some() && agent.is_some() {
            failure.next.push_str(&format!(". `--only {0}` resets only the {0}", other.name()));
        }
        failure
    };
    if let Some(master) = master {
        check_master(places, master, named).await.map_err(|failure| hint(Daemon::Agent, failure))?;
    }
    check_mounted(places, master, agent)?;
    if let Some(agent) = agent {
        check_agent(agent, named).await.map_err(|failure| hint(Daemon::Master, failure))?;
    }
    Ok(())
}

/// A reset without the disk would erase nothing, and only keep the daemon from starting once it is back.
fn check_mounted(
    places: &Places,
    master: Option<&LocalMaster>,
    agent: Option<&LocalAgent>,
) -> Result<(), Failure> {
    let (of_master, of_agent) = (Daemon::Master.settings(places), Daemon::Agent.settings(places));
    // With its keys, the cluster has been asked.
    let master = master.filter(|it| !matches!(Keyring::open(&it.keys_dir), Ok(Some(_))));
    let master =
        master.and_then(|it| Some(StateDir::of_master(&of_master, &it.data_dir, it.settings.as_ref()?.id)));
    let mut dirs = master.into_iter().chain(agent.map(|it| StateDir::of_agent(&of_agent, &it.work_dir)));
    dirs.try_for_each(|dir| dir.check([])).map_err(|missing| {
        Failure::new(Code::Conflict, missing.cause)
            .next("mount its disk, or pass --force if its data is lost")
    })
}

async fn check_master(places: &Places, master: &LocalMaster, named: &[String]) -> Result<(), Failure> {
    if !has_state(&master.data_dir) {
        return check_keys(master, named).await;
    }
    let (id, mut addresses) = members(places, master);
    addresses.extend_from_slice(named);
    let unknown = |why: &dyn std::fmt::Display| {
        let what = format!("cannot check whether this master was removed from its cluster: {why}");
        Failure::new(Code::Unavailable, what).next(
            "its data may be the last copy. Name a running master with --master, or pass --force to reset it anyway",
        )
    };
    let Some(id) = id else { return Err(unknown(&"its identity cannot be read")) };
    let mut admin = AdminClient::new(&addresses).with_deadline(TIMEOUT);
    if let Ok(Some(keyring)) = Keyring::open(&master.keys_dir) {
        admin =
            admin.with_credentials(root::credentials(&keyring).map_err(|failure| unknown(&failure.what))?);
    }
    match admin.masters().await {
        Ok(masters) => judge_master(id, &masters),
        Err(error) if is_revoked(&error) => Ok(()),
        Err(error) => Err(unknown(&error)),
    }
}

/// The data may only be unmounted, and is useless without the keys. They may go if a running master has them too.
async fn check_keys(master: &LocalMaster, named: &[String]) -> Result<(), Failure> {
    let Ok(Some(keyring)) = Keyring::open(&master.keys_dir) else { return Ok(()) };
    let peers = master.settings.iter().flat_map(|settings| &settings.peers);
    let addresses: Vec<String> = peers.chain(named).cloned().collect();
    if !addresses.is_empty() {
        let admin = AdminClient::new(&addresses).with_deadline(TIMEOUT);
        let response = admin.with_credentials(root::credentials(&keyring)?).masters().await;
        if response.err().is_none_or(|error| is_revoked(&error)) {
            return Ok(());
        }
    }
    let (data, keys) = (master.data_dir.display(), master.keys_dir.display());
    let what = format!("{data} has no data, and {keys} may have the last copy of the cluster key");
    Err(Failure::new(Code::Conflict, what)
        .next("mount the data disk, name a running master with --master, or pass --force to delete the key"))
}

/// The master's id and the addresses that it knows. Only its own binary reads the data directory.
fn members(places: &Places, master: &LocalMaster) -> (Option<u64>, Vec<String>) {
    let mut command = Command::new(beside("proffer-master"));
    let settings =
        if master.settings.is_some() { Daemon::Master.settings(places) } else { "/dev/null".into() };
    command.arg("members").arg("--config").arg(settings).arg("--data-dir").arg(&master.data_dir);
    let printed = command.stdin(Stdio::null()).output().map(|output| output.stdout).unwrap_or_default();
    let printed = String::from_utf8_lossy(&printed);
    let mut lines = printed.lines();
    (lines.next().and_then(|id| id.parse().ok()), lines.map(str::to_owned).collect())
}

/// A removed master keeps its vote until it is replaced. It may go before that if the others have a quorum.
fn judge_master(id: u64, masters: &[MasterRow]) -> Result<(), Failure> {
    let Some(own) = masters.iter().find(|master| master.id.0 == id) else { return Ok(()) };
    if own.standing != Standing::Leaving {
        return Err(Failure::new(Code::Conflict, format!("master {id} is still a member of its cluster"))
            .next(format!("run `proffer master remove {id}` first, or pass --force")));
    }
    let voters = masters.iter().filter(|master| master.standing != Standing::Learner);
    let others_up =
        voters.clone().filter(|master| master.id != own.id && master.role != MasterRole::Unknown).count();
    if others_up * 2 > voters.count() {
        return Ok(());
    }
    let what = format!("master {id} was removed, but the cluster still needs its vote for a quorum");
    Err(Failure::new(Code::Conflict, what)
        .next("wait until `proffer master list` no longer shows it, or restart the masters that are down"))
}

/// An agent that is not running is not in use, whatever the cluster has on record.
async fn check_agent(agent: &LocalAgent, named: &[String]) -> Result<(), Failure> {
    if !stop::is_running(&agent.work_dir) {
        return Ok(());
    }
    if ask_as_agent(agent, named).await.is_some_and(|error| is_revoked(&error)) {
        return Ok(());
    }
    let health = match &agent.settings {
        Some(settings) => Some(http::health(settings.local).await),
        None => None,
    };
    let what = match health {
        Some(Health::In | Health::Troubled(_)) => "this agent is connected to its cluster",
        _ => "this agent is running and was not revoked, so it may have tasks",
    };
    Err(Failure::new(Code::Conflict, what).next(
        "run `proffer agent drain ID --gone --wait` and stop the agent, or revoke it with `proffer agent gone ID --revoke`, \
         or pass --force",
    ))
}

/// How the masters refuse the agent's key, if it has one.
async fn ask_as_agent(agent: &LocalAgent, named: &[String]) -> Option<admin::Error> {
    let credentials = NodeKeys::open(&agent.work_dir).ok()??.credentials()?;
    let stored = fs::read(agent.work_dir.join("masters")).unwrap_or_default();
    let stored: serde_json::Value = serde_json::from_slice(&stored).unwrap_or_default();
    let learned: Vec<String> = serde_json::from_value(stored["learned"].clone()).unwrap_or_default();
    let configured = agent.settings.iter().flat_map(|settings| settings.masters.clone());
    let masters: Vec<String> = named.iter().cloned().chain(learned).chain(configured).collect();
    if masters.is_empty() {
        return None;
    }
    AdminClient::new(&masters).with_deadline(TIMEOUT).with_credentials(credentials).masters().await.err()
}

#[cfg(test)]
mod tests {
    use proffer_types::MasterId;

    use super::*;

    fn judge(id: u64, masters: &[(&str, &str)]) -> Result<(), String> {
        let row = |(id, (role, standing)): (u64, &(&str, &str))| MasterRow {
            id: MasterId(id),
            addr: String::new(),
            role: (*role).into(),
            index: 0,
            standing: (*standing).into(),
            log_level: 0,
        };
        judge_master(id, &(1..).zip(masters).map(row).collect::<Vec<_>>()).map_err(|failure| failure.what)
    }

    #[test]
    fn a_master_may_go_once_it_is_removed_and_not_needed() {
        let (leader, up, down) = (("leader", "voter"), ("follower", "voter"), ("unknown", "voter"));
        let leaving = ("follower", "leaving");
        assert_eq!(judge(4, &[leader, up, up]), Ok(()));
        assert_eq!(judge(3, &[leader, up, leaving]), Ok(()));
        assert!(judge(3, &[leader, up, down]).is_err_and(|what| what.contains("still a member")));
        assert!(judge(3, &[leader, down, leaving]).is_err_and(|what| what.contains("quorum")));
    }
}
