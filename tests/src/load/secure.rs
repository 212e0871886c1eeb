//! Secures a cluster, and creates the keys of simulated agents and frameworks.

use std::time::SystemTime;

use proffer_client::AdminClient;
use proffer_client::access::{self, Order};
use proffer_client::credentials::Credentials;
use proffer_identity::authority::Key;
use proffer_identity::client::Client;
use proffer_identity::keyring::{Keyring, dir_of};
use proffer_identity::token::{Kind, Token};
use proffer_identity::{Credentials as KeyPair, Trust};

use crate::cluster::{Cluster, Failure, READY_LIMIT, until};

const TOKEN_TTL_MS: u64 = 3_600_000;

/// What agents and frameworks need to enter a secured cluster.
#[derive(Clone, Debug)]
pub struct Keys {
    /// An account that may run frameworks in every role.
    pub framework: Credentials,
    join_token: String,
    trust: Trust,
}

impl Keys {
    /// Joins a new node, and returns its TLS client.
    pub(super) async fn join(&self, masters: &[String]) -> Result<Client, Failure> {
        let key = KeyPair::node(&Key::generate());
        access::join(masters, &self.join_token, &key, "node", None).await?;
        Ok(Client::node(self.trust.clone(), &key))
    }
}

/// Makes a running cluster require TLS, and lets this many agents join.
///
/// # Errors
/// The masters refuse it.
pub async fn secure(cluster: &Cluster, agents: usize) -> Result<Keys, Failure> {
    access::change(&cluster.admin(), Order::Secure(access::Secure {})).await?;
    let keyring = until("keys on every master", READY_LIMIT, async || {
        let keyrings = cluster.masters.iter().map(|master| Keyring::open(&dir_of(&master.dir)).ok()?);
        keyrings.collect::<Option<Vec<_>>>()?.pop()
    })
    .await;
    let root = Credentials::node(keyring.trust(), &keyring.credentials(&[], SystemTime::now())?);
    let root = AdminClient::new(&cluster.addresses()).with_credentials(root);
    let require = Order::RequireEncryption(access::RequireEncryption { force: true });
    until("required TLS", READY_LIMIT, async || access::change(&root, require.clone()).await.ok()).await;

    let pin = keyring.signer()?.pin();
    let (join, account) = (Token::new(Kind::Join, pin), Token::new(Kind::Account, pin));
    let stored = |token: &Token| (token.id().to_string(), token.secret_hash().to_vec().into());
    let ((id, secret_sha256), uses, ttl_ms) = (stored(&join), u32::try_from(agents)?, TOKEN_TTL_MS);
    let token = access::JoinToken { id, secret_sha256, uses, ttl_ms, ..Default::default() };
    access::change(&root, Order::AddJoinToken(token)).await?;
    let grant = Some(access::Grant { policy: "admin".into(), roles: "/".into(), users: Vec::new() });
    access::change(&root, Order::Grant(access::ChangeGrant { account: "load".into(), grant })).await?;
    let (id, secret_sha256) = stored(&account);
    let token = Some(access::AccountToken { id, secret_sha256, ttl_ms, ..Default::default() });
    access::change(&root, Order::AddToken(access::AddToken { account: "load".into(), token })).await?;
    Ok(Keys {
        framework: Credentials::token(&account.text())?,
        join_token: join.text(),
        trust: keyring.trust(),
    })
}
