//! `proffer dev --secure`: the nodes begin and join as on machines of their own.

use std::path::Path;
use std::time::Duration;

use proffer_client::access::{self, Order, RemoveAccount};
use proffer_client::node::NodeKeys;
use proffer_client::{AdminClient, credentials};
use proffer_identity::keyring::Keyring;
use proffer_types::MasterId;
use proffer_types::access::NodeKind;
use proffer_types::record::Grant;
use tokio::time::sleep;

use super::LOOK_EVERY;
use super::layout::Layout;
use crate::cmd::auth::tokens;
use crate::cmd::join;
use crate::fail::{Code, Failure};
use crate::node::root;
use crate::node::staged::{Staged, chain};

/// The account of whoever runs `proffer dev`.
const ACCOUNT: &str = "dev";
/// One look at a master that begins.
const LOOK_TIMEOUT: Duration = Duration::from_millis(500);

/// Whether a master has keys.
pub(super) fn has_keys(keys_dir: &Path) -> Result<bool, Failure> {
    Ok(Keyring::open(keys_dir).map_err(root::unusable)?.is_some())
}

/// Waits until the first master has keys, which are this process's from then on, and a leader answers to them.
pub(super) async fn begin(layout: &Layout) -> Result<(), Failure> {
    let keyring = loop {
        if let Some(keyring) = Keyring::open(&layout.keys_dir(1)).map_err(root::unusable)? {
            break keyring;
        }
        sleep(LOOK_EVERY).await;
    };
    credentials::set(Some(root::credentials(&keyring)?));
    let admin = AdminClient::new(&layout.masters()).with_deadline(LOOK_TIMEOUT);
    while !access::get(&admin).await.is_ok_and(|access| !access.authorities.is_empty()) {
        sleep(LOOK_EVERY).await;
    }
    Ok(())
}

/// Gives a further master its keys.
pub(super) async fn join_master(layout: &Layout, n: u16) -> Result<(), Failure> {
    let staged = Staged::make(&layout.keys_dir(n).with_extension("join"))?;
    let joined = admit(layout, &staged.keys, NodeKind::Master, &format!("master-{n}")).await?;
    let keys = joined.master.as_ref().filter(|keys| keys.master_id == u64::from(n));
    let keys = keys.ok_or_else(|| {
        let what =
            format!("the cluster in {} does not know master {n} by this number", layout.dir().display());
        Failure::new(Code::Conflict, what).next("use another --dir")
    })?;
    join::keyring(&joined, keys, &staged)?.save(&layout.keys_dir(n)).map_err(root::unusable)?;
    staged.discard();
    Ok(())
}

/// Has the others add a master that runs.
pub(super) async fn add_master(layout: &Layout, n: u16) -> Result<(), Failure> {
    let admin = AdminClient::new(&layout.masters());
    let id = MasterId(n.into());
    while !admin.masters().await?.iter().any(|master| master.id == id) {
        // Refused until it answers the others.
        if admin.add_master(id, None).await.is_err() {
            sleep(LOOK_EVERY).await;
        }
    }
    Ok(())
}

/// Gives an agent its key, unless it has one.
pub(super) async fn join_agent(layout: &Layout, n: u16) -> Result<(), Failure> {
    let failed = |error| Failure::new(Code::Failed, chain(&error));
    let mut keys = NodeKeys::create(&layout.work_dir(n)).map_err(failed)?;
    if keys.cluster().is_none() {
        let joined = admit(layout, &keys, NodeKind::Agent, &layout.agent_name(n)).await?;
        keys.save_cluster(joined.cluster, &joined.authorities).map_err(failed)?;
    }
    Ok(())
}

async fn admit(
    layout: &Layout,
    keys: &NodeKeys,
    node: NodeKind,
    name: &str,
) -> Result<access::Joined, Failure> {
    let masters = layout.masters();
    let admin = AdminClient::new(&masters);
    let pin = tokens::pin(&access::get(&admin).await?)?;
    let token = tokens::join_token(&admin, pin, node, Some(1), None).await?;
    let joined = access::join(&masters, &token.text, keys.key(), name, None).await;
    joined.map_err(|error| Failure::new(Code::Failed, format!("{name} cannot join: {error}")))
}

/// A token for the person at the terminal. Those of earlier runs end.
pub(super) async fn token(layout: &Layout) -> Result<String, Failure> {
    let admin = AdminClient::new(&layout.masters());
    let access = access::get(&admin).await?;
    if access.accounts.iter().any(|account| account.name == ACCOUNT) {
        access::change(&admin, Order::RemoveAccount(RemoveAccount { account: ACCOUNT.into() })).await?;
    }
    tokens::grant(&admin, ACCOUNT, &Grant::parse("admin:/").expect("a grant")).await?;
    let made = tokens::account_token(&admin, tokens::pin(&access)?, ACCOUNT, None, &[]).await?;
    Ok(made.text.to_string())
}
