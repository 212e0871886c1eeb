//! Secures a cluster, and creates the keys of simulated agents and frameworks.

use proffer_client::access;
use proffer_client::credentials::Credentials;
use proffer_identity::Credentials as KeyPair;
use proffer_identity::authority::Key;
use proffer_identity::keyring::dir_of;
use proffer_types::MasterId;
use proffer_types::access::NodeKind;

use crate::cluster::{Cluster, Failure, READY_LIMIT, secure, until};

const TOKEN_TTL_MS: u64 = 3_600_000;

/// What agents and frameworks need to enter a secured cluster.
#[derive(Clone, Debug)]
pub struct Keys {
    /// An account that may run frameworks in every role.
    pub framework: Credentials,
    /// Its token.
    pub token: String,
    pub(super) join_token: String,
}

/// Makes a running cluster require TLS, and lets this many agents join.
///
/// # Errors
/// The masters refuse it.
pub async fn secure(cluster: &mut Cluster, agents: usize) -> Result<Keys, Failure> {
    let keyring = secure::enable(cluster).await?;
    let (root, masters) = (secure::root(cluster, &keyring)?, cluster.addresses());
    for (id, master) in (1..).map(MasterId).zip(&mut cluster.masters).filter(|(id, _)| *id != keyring.master)
    {
        let (key, token) = (Key::generate(), secure::join_token(&root, &keyring, NodeKind::Master, 1).await?);
        let joined = access::join(&masters, &token.text(), &KeyPair::node(&key), "master", Some(id)).await?;
        master.kill();
        secure::master_keys(&keyring, joined, key)?.save(&dir_of(&master.dir))?;
        master.start();
    }
    secure::agents_joined(&root, cluster.agents.len()).await;
    until("required TLS", READY_LIMIT, async || secure::require_tls(&root).await.ok()).await;
    let join_token = secure::join_token(&root, &keyring, NodeKind::Agent, agents.try_into()?).await?.text();
    let account = secure::account_token(&root, &keyring, "load", &["admin:/"], TOKEN_TTL_MS).await?;
    Ok(Keys { framework: Credentials::token(&account.text())?, token: account.text(), join_token })
}
