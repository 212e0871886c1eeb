//! Secures a cluster, and creates the keys of simulated agents and frameworks.

use std::time::SystemTime;

use proffer_client::AdminClient;
use proffer_client::access::{self, Order};
use proffer_client::credentials::Credentials;
use proffer_identity::authority::Key;
use proffer_identity::client::Client;
use proffer_identity::keyring::{Keyring, dir_of};
use proffer_identity::seal::ClusterKey;
use proffer_identity::token::{Kind, Token};
use proffer_identity::{Credentials as KeyPair, Trust};

use proffer_types::MasterId;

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
pub async fn secure(cluster: &mut Cluster, agents: usize) -> Result<Keys, Failure> {
    let leader = cluster.leader().await;
    access::change(&cluster.admin(), Order::Secure(access::Secure {})).await?;
    let keys = dir_of(&cluster.masters[leader].dir);
    let keyring = until("the leader's keys", READY_LIMIT, async || Keyring::open(&keys).ok()?).await;
    let root = Credentials::node(keyring.trust(), &keyring.credentials(&[], SystemTime::now())?);
    let root = AdminClient::new(&cluster.addresses()).with_credentials(root);
    until("TLS", READY_LIMIT, async || access::get(&root).await.ok()).await;
    let pin = keyring.signer()?.pin();
    let stored = |token: &Token| (token.id().to_string(), token.secret_hash().to_vec().into());
    let ttl_ms = TOKEN_TTL_MS;
    let join_token = async |for_masters: bool, uses: usize| {
        let token = Token::new(Kind::Join, pin);
        let ((id, secret_sha256), uses) = (stored(&token), u32::try_from(uses)?);
        let order = access::JoinToken { id, secret_sha256, for_masters, uses, ttl_ms, ..Default::default() };
        access::change(&root, Order::AddJoinToken(order)).await?;
        Ok::<_, Failure>(token.text())
    };
    for follower in (0..cluster.masters.len()).filter(|n| *n != leader) {
        let (id, key, token) = (MasterId(follower as u64 + 1), Key::generate(), join_token(true, 1).await?);
        let joined =
            access::join(&cluster.addresses(), &token, &KeyPair::node(&key), "master", Some(id)).await?;
        let cluster_key = ClusterKey::parse(&joined.master.ok_or("a master got no keys")?.cluster_key)?;
        let authority = keyring.authorities.last().ok_or("the leader has no CA")?.clone();
        let master = &mut cluster.masters[follower];
        master.kill();
        Keyring::new(keyring.cluster, id, cluster_key, key, authority).save(&dir_of(&master.dir))?;
        master.start();
    }
    let require = Order::RequireEncryption(access::RequireEncryption { force: true });
    until("required TLS", READY_LIMIT, async || access::change(&root, require.clone()).await.ok()).await;

    let (join_token, account) = (join_token(false, agents).await?, Token::new(Kind::Account, pin));
    let grant = Some(access::Grant { policy: "admin".into(), roles: "/".into(), users: Vec::new() });
    access::change(&root, Order::Grant(access::ChangeGrant { account: "load".into(), grant })).await?;
    let (id, secret_sha256) = stored(&account);
    let token = Some(access::AccountToken { id, secret_sha256, ttl_ms, ..Default::default() });
    access::change(&root, Order::AddToken(access::AddToken { account: "load".into(), token })).await?;
    Ok(Keys { framework: Credentials::token(&account.text())?, join_token, trust: keyring.trust() })
}
