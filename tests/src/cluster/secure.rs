//! Secures a cluster through its API, and creates tokens and keys in it.

use std::time::{Duration, SystemTime};

use proffer_client::AdminClient;
use proffer_client::access::{self, Joined, Order};
use proffer_client::credentials::Credentials;
use proffer_identity::authority::Key;
use proffer_identity::keyring::{Keyring, dir_of};
use proffer_identity::seal::ClusterKey;
use proffer_identity::token::{Kind, Token};
use proffer_types::MasterId;
use proffer_types::access::NodeKind;
use proffer_types::record::Grant;

use super::{Cluster, Failure, until};

const LIMIT: Duration = Duration::from_secs(180);
const JOIN_TTL_MS: u64 = 3_600_000;

/// Starts the first master, which has `--secure`, and waits until it requires TLS. Returns its keys.
pub async fn bootstrap(cluster: &mut Cluster) -> Result<Keyring, Failure> {
    cluster.masters[0].start();
    keys_in_use(cluster, 0, true).await
}

/// Enables TLS on a running cluster, which still accepts plaintext afterwards. Returns the leader's keys.
pub async fn enable(cluster: &Cluster) -> Result<Keyring, Failure> {
    let leader = cluster.leader().await;
    access::change(&cluster.admin(), Order::Secure(access::Secure {})).await?;
    keys_in_use(cluster, leader, false).await
}

async fn keys_in_use(cluster: &Cluster, master: usize, required: bool) -> Result<Keyring, Failure> {
    let dir = dir_of(&cluster.masters[master].dir);
    let keyring = until("the cluster's keys", LIMIT, async || Keyring::open(&dir).transpose()).await?;
    let root = root(cluster, &keyring)?;
    until("a secured cluster", LIMIT, async || {
        access::get(&root).await.ok().filter(|access| !required || access.encryption == "required")
    })
    .await;
    Ok(keyring)
}

/// Waits until exactly this many agents have joined.
pub async fn agents_joined(admin: &AdminClient, agents: usize) {
    until("agents with keys", LIMIT, async || {
        let nodes = access::get(admin).await.ok()?.nodes;
        (nodes.iter().filter(|node| node.agent_id > 0).count() == agents).then_some(())
    })
    .await;
}

/// Makes the masters refuse plaintext, even if it is still in use.
pub async fn require_tls(admin: &AdminClient) -> Result<(), Failure> {
    access::change(admin, Order::RequireEncryption(access::RequireEncryption { force: true })).await?;
    Ok(())
}

/// The client of root on the master that has these keys.
pub fn root(cluster: &Cluster, keyring: &Keyring) -> Result<AdminClient, Failure> {
    let key = keyring.credentials(&[], SystemTime::now())?;
    Ok(cluster.admin().with_credentials(Credentials::node(keyring.trust(), &key)))
}

/// Gives an account grants such as `viewer:eng`, and a token. With a `ttl_ms` of 0 it does not expire.
pub async fn account_token(
    admin: &AdminClient,
    keyring: &Keyring,
    account: &str,
    grants: &[&str],
    ttl_ms: u64,
) -> Result<Token, Failure> {
    for grant in grants {
        let grant = Some(access::Grant::from_record(&Grant::parse(grant)?));
        access::change(admin, Order::Grant(access::ChangeGrant { account: account.into(), grant })).await?;
    }
    let token = Token::new(Kind::Account, keyring.signer()?.pin());
    let (id, secret_sha256) = (token.id().to_string(), token.secret_hash().to_vec().into());
    let stored = Some(access::AccountToken { id, secret_sha256, ttl_ms, ..Default::default() });
    access::change(admin, Order::AddToken(access::AddToken { account: account.into(), token: stored }))
        .await?;
    Ok(token)
}

/// Creates a token with which `uses` nodes can join.
pub async fn join_token(
    admin: &AdminClient,
    keyring: &Keyring,
    node: NodeKind,
    uses: u32,
) -> Result<Token, Failure> {
    let token = Token::new(Kind::Join, keyring.signer()?.pin());
    let (id, secret_sha256) = (token.id().to_string(), token.secret_hash().to_vec().into());
    let (for_masters, ttl_ms) = (node == NodeKind::Master, JOIN_TTL_MS);
    let stored = access::JoinToken { id, secret_sha256, for_masters, uses, ttl_ms, ..Default::default() };
    access::change(admin, Order::AddJoinToken(stored)).await?;
    Ok(token)
}

/// The keys of a master that has joined with `key`. The CA's record comes from the keys of another master.
pub fn master_keys(other: &Keyring, joined: Joined, key: Key) -> Result<Keyring, Failure> {
    let given = joined.master.ok_or("the response to a join has no keys for a master")?;
    let authority = other.authorities.last().ok_or("the other master has no CA")?.clone();
    let cluster_key = ClusterKey::parse(&given.cluster_key)?;
    Ok(Keyring::new(joined.cluster, MasterId(given.master_id), cluster_key, key, authority))
}
