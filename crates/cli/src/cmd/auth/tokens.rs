//! Makes tokens. The masters are told the SHA-256 of the secret and never see the rest.

use std::time::Duration;

use proffer_client::AdminClient;
use proffer_client::access::{
    self, AccountToken, AddToken, ChangeGrant, GetAccessResponse, JoinToken, Order,
};
use proffer_identity::token::{Kind, Pin, Token};
use proffer_types::access::{Network, NodeKind};
use proffer_types::record::Grant;
use zeroize::Zeroizing;

use crate::fail::{Code, Failure};
use crate::render::text;

/// A token that was made just now. Nobody can show its text again.
#[derive(Debug)]
pub(crate) struct Made {
    pub(crate) id: String,
    pub(crate) text: Zeroizing<String>,
    /// Its end in milliseconds since 1970, by this machine's clock; `None` if it lasts.
    pub(crate) until_ms: Option<u64>,
}

/// What new tokens say of the cluster: that its masters come from the authority that signs now.
pub(crate) fn pin(access: &GetAccessResponse) -> Result<Pin, Failure> {
    let last = access.authorities.iter().max_by_key(|authority| authority.number);
    let pin = last.and_then(|authority| Pin::of(&authority.certificate.to_vec().into()));
    pin.ok_or_else(|| {
        Failure::new(Code::Conflict, "this cluster is not secured, so it has no tokens")
            .next("run `sudo proffer init` on one of its masters")
    })
}

/// How many nodes a join token lets in, and for how long, if nobody says.
pub(crate) fn defaults(node: NodeKind) -> (u32, Duration) {
    match node {
        NodeKind::Master => (2, Duration::from_secs(30 * 60)),
        NodeKind::Agent => (10, Duration::from_secs(60 * 60)),
    }
}

/// Makes a token with which nodes join.
pub(crate) async fn join_token(
    admin: &AdminClient,
    pin: Pin,
    node: NodeKind,
    uses: Option<u32>,
    ttl: Option<Duration>,
) -> Result<Made, Failure> {
    let (uses_default, ttl_default) = defaults(node);
    let ttl = ttl.unwrap_or(ttl_default);
    let token = Token::new(Kind::Join, pin);
    let order = JoinToken {
        id: token.id().to_string(),
        secret_sha256: token.secret_hash().to_vec().into(),
        for_masters: node == NodeKind::Master,
        uses: uses.unwrap_or(uses_default),
        ttl_ms: ms(ttl),
        ..JoinToken::default()
    };
    access::change(admin, Order::AddJoinToken(order)).await?;
    Ok(made(&token, Some(ttl)))
}

/// Makes a token for an account that exists.
pub(crate) async fn account_token(
    admin: &AdminClient,
    pin: Pin,
    account: &str,
    ttl: Option<Duration>,
    from: &[Network],
) -> Result<Made, Failure> {
    let token = Token::new(Kind::Account, pin);
    let order = AccountToken {
        id: token.id().to_string(),
        secret_sha256: token.secret_hash().to_vec().into(),
        ttl_ms: ttl.map_or(0, ms),
        from: from.iter().map(ToString::to_string).collect(),
        ..AccountToken::default()
    };
    access::change(admin, Order::AddToken(AddToken { account: account.into(), token: Some(order) })).await?;
    Ok(made(&token, ttl))
}

/// Adds a grant, and creates the account if necessary.
pub(crate) async fn grant(admin: &AdminClient, account: &str, grant: &Grant) -> Result<(), Failure> {
    let changed = access::change(admin, Order::Grant(change_grant(account, grant))).await;
    changed.map(drop).map_err(|error| match Failure::from(error) {
        // Masters of release 0.4 take modifiers for an unknown policy.
        failure if grant.is_modified() && failure.what.contains("grant.policy") => {
            Failure::new(Code::Conflict, format!("the masters are too old for the modifiers in {grant}"))
                .next("upgrade them, and run `proffer admin finish-upgrade`")
        }
        failure => failure,
    })
}

pub(super) fn change_grant(account: &str, grant: &Grant) -> ChangeGrant {
    ChangeGrant { account: account.into(), grant: Some(access::Grant::from_record(grant)) }
}

fn made(token: &Token, ttl: Option<Duration>) -> Made {
    let until_ms = ttl.map(|ttl| text::now_ms().saturating_add(ms(ttl)));
    Made { id: token.id().to_string(), text: Zeroizing::new(token.text()), until_ms }
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
