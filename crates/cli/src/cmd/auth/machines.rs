//! Revocation of machines. Each takes several requests: whatever can be refused is checked first, and a failure after the first
//! change says what was done.

use std::path::Path;
use std::time::Duration;

use proffer_client::AdminClient;
use proffer_client::access::{self, GetAccessResponse, Order, ReplaceKeys, RevokeNode};
use proffer_client::rows::MasterRow;
use proffer_identity::authority::cut_off_by_rotation;
use proffer_types::states::{MasterRole, Standing};
use proffer_types::{AgentId, ErrorReason, MasterId};
use tokio::time::{Instant, sleep};

use super::KEY_DIGITS;
use crate::args::access::Places;
use crate::cmd::Cluster;
use crate::cmd::master::transfer;
use crate::fail::{Code, Failure};
use crate::ids::{self, Use};
use crate::node::root;
use crate::render::{Out, tell, text};

/// How long masters may take to close the connection of an agent whose key was revoked.
const HANG_UP_TIMEOUT: Duration = Duration::from_secs(15);
/// How long this machine's master may take to store new keys.
const KEYS_TIMEOUT: Duration = Duration::from_secs(3);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// `proffer agent gone --revoke`: revokes the agent's key, which closes its connection, and then removes it.
pub(crate) async fn revoke_agent(
    cluster: &Cluster,
    given: &str,
    with_tasks: bool,
) -> Result<AgentId, Failure> {
    let admin = &cluster.admin;
    let nodes = access::get(admin).await?.nodes;
    let (id, tasks) = match ids::agent(cluster, given, Use::Change).await {
        Ok(id) => (id, admin.agent(id).await?.live_tasks),
        // The key of an agent that was removed earlier is still valid.
        Err(failure) if failure.code == Code::NotFound => {
            let mut known = nodes.iter().filter(|node| node.agent_id > 0).map(|node| AgentId(node.agent_id));
            (
                known
                    .find(|id| id.text(cluster.cell()) == given || format!("{:x}", id.0) == given)
                    .ok_or(failure)?,
                0,
            )
        }
        Err(failure) => return Err(failure),
    };
    let agent = id.text(cluster.cell());
    if tasks > 0 && !with_tasks {
        let key = nodes.iter().find(|node| node.agent_id == id.0).and_then(|node| node.key.get(..KEY_DIGITS));
        let only_key = key.map(|key| format!("; to revoke only its key: proffer auth revoke {key}"));
        return Err(Failure::new(
            Code::Conflict,
            format!("agent {agent} has tasks, and nothing was changed"),
        )
        .next(format!(
            "to revoke it and mark its tasks as gone: proffer agent gone {agent} --revoke --yes{}",
            only_key.unwrap_or_default()
        )));
    }
    access::change(admin, Order::RevokeNode(RevokeNode { agent_id: id.0, key: String::new() })).await?;
    let deadline = Instant::now() + HANG_UP_TIMEOUT;
    loop {
        // A task that was launched since the check can never be reported again.
        let Err(error) = admin.remove_agent(id, true).await else { return Ok(id) };
        if is_gone(&error) {
            return Ok(id);
        }
        let is_connected =
            error.refused().is_some_and(|refused| refused.reason == ErrorReason::AgentConnected);
        if !is_connected || Instant::now() > deadline {
            return Err(unfinished(error.into(), &format!("the key of agent {agent} is revoked")));
        }
        sleep(LOOK_EVERY).await;
    }
}

fn is_gone(error: &proffer_client::admin::Error) -> bool {
    error.is_not_found() || error.refused().is_some_and(|refused| refused.reason == ErrorReason::AgentGone)
}

fn unfinished(failure: Failure, done: &str) -> Failure {
    let what = format!("{done}, but the outcome of the remaining steps is unknown: {}", failure.what);
    Failure::new(failure.code, what).next("run this command again to finish: it is safe to repeat")
}

/// `proffer master remove --stolen`: removes a master, revokes its key and join tokens, and rotates the keys that it knew.
pub(crate) async fn revoke_master(
    cluster: &Cluster,
    id: MasterId,
    out: &Out,
) -> Result<Vec<MasterRow>, Failure> {
    let (admin, has_backups) = (&cluster.admin, crate::cmd::backups::is_active(cluster).await);
    let known = access::get(admin).await?;
    if known.authorities.is_empty() {
        return Err(Failure::new(Code::Conflict, "this cluster is not secured, so it has no keys to rotate")
            .next(format!("remove the master without --stolen: proffer master remove {}", id.0)));
    }
    let mut masters = admin.masters().await?;
    let member = masters.iter().find(|master| master.id == id).cloned();
    // Also a key that is revoked already: its join tokens may not be.
    let keys: Vec<&str> =
        known.nodes.iter().filter(|node| node.master_id == id.0).map(|node| node.key.as_str()).collect();
    if member.is_none() && keys.is_empty() {
        return Err(Failure::new(Code::NotFound, format!("this cluster knows no master {}", id.0))
            .next("`proffer auth status` lists all masters, including removed ones"));
    }
    if member.as_ref().is_some_and(|master| master.role == MasterRole::Leader) {
        transfer(cluster, None).await?;
    }
    if member.is_some_and(|master| master.standing != Standing::Leaving) {
        masters = admin.remove_master(id).await?;
    }
    for key in keys {
        let revoked =
            access::change(admin, Order::RevokeNode(RevokeNode { agent_id: 0, key: key.into() })).await;
        revoked.map_err(|error| unfinished(error.into(), &format!("master {} is removed", id.0)))?;
    }
    let left_out = match access::change(admin, Order::ReplaceKeys(ReplaceKeys { stolen: true })).await {
        Ok(answer) => answer.masters_without_keys,
        Err(error) => {
            let failure = Failure::from(error);
            let rotated =
                if failure.code == Code::Denied { as_rotated_root(cluster, &known).await } else { None };
            let rows = rotated
                .ok_or_else(|| unfinished(failure, &format!("master {} is removed and revoked", id.0)))?;
            rows.iter()
                .filter(|row| row.id != id && row.role == MasterRole::Unknown)
                .map(|row| row.id.0)
                .collect()
        }
    };
    if has_backups {
        Box::pin(crate::cmd::backups::for_current_key(cluster)).await;
    }
    announce(id, &known, &left_out, out);
    Ok(masters)
}

/// The rotation invalidates the certificate with which root on a master has asked for it, so the response is lost. Returns the
/// masters if this machine's keys show that the rotation is complete.
async fn as_rotated_root(cluster: &Cluster, before: &GetAccessResponse) -> Option<Vec<MasterRow>> {
    let newest = before.authorities.iter().map(|authority| authority.number).max()?;
    let deadline = Instant::now() + KEYS_TIMEOUT;
    while Instant::now() < deadline {
        let (keyring, _) = root::keyring(Path::new(Places::CONFIG_DIR)).ok()?;
        if keyring.master_authority > newest {
            let admin =
                AdminClient::new(&cluster.masters).with_credentials(root::credentials(&keyring).ok()?);
            return admin.masters().await.ok();
        }
        sleep(LOOK_EVERY).await;
    }
    None
}

/// Says what is left to do. That somebody is locked out is said even with `--quiet`.
fn announce(id: MasterId, before: &GetAccessResponse, left_out: &[u64], out: &Out) {
    if !out.is_quiet() {
        tell!(
            "master {} is revoked, and its keys cannot decrypt anything written from now on. Remaining steps:\n  \
             add a master in its place: proffer auth join-token --master\n  \
             save the new recovery key: sudo proffer auth recovery-key\n  \
             replace the tokens that pin a previous CA, then: proffer auth retire-ca",
            id.0
        );
        let secrets =
            before.secrets.iter().map(|secret| text::clean(&format!("{}/{}", secret.role, secret.name)));
        let secrets: Vec<String> = secrets.collect();
        if !secrets.is_empty() {
            tell!("  change these secrets, which were on its disk: {}", secrets.join(", "));
        }
    }
    for master in left_out {
        tell!(
            "warning: master {master} did not get the new keys and is locked out: run `proffer join` on it with a new token \
             from `proffer auth join-token --master`, or remove it"
        );
    }
    let trusted: Vec<_> =
        before.authorities.iter().map(|one| (one.number, &one.certificate[..], &one.cross[..])).collect();
    for number in cut_off_by_rotation(&trusted) {
        tell!(
            "warning: CA {number} is too many rotations behind. Tokens, CA files and offline agents that rely on it may be \
             locked out now: replace them, and run `proffer join` on those agents"
        );
    }
}
