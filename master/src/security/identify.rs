//! Who makes a call, by what its connection and its headers prove.

use std::net::IpAddr;
use std::sync::Arc;

use proffer_identity::Why;
use proffer_identity::token::{Kind, Token, TokenError};
use proffer_registry::Access;
use proffer_types::access::{KeyId, Node, NodeRole, Protection, SERVICES_ACCOUNT, TokenId};
use proffer_types::maintenance::Moment;
use proffer_types::record::Rights;
use proffer_types::{Caller, CallerKind, MasterId};

/// What a connection has proved before anything was asked on it.
#[derive(Clone, Debug)]
pub(crate) enum Proof {
    /// It is not encrypted.
    Plain,
    /// It is encrypted, and shows no key.
    Encrypted,
    /// The other side has this key, and perhaps a certificate that makes it a master, as long as authorities from `since` on
    /// are good enough for that.
    Key { id: KeyId, master: Result<MasterId, Why>, since: u32 },
    /// The master with this key passes on what somebody else asks. Its own rights do not count.
    Relayed { by: KeyId, since: u32 },
}

impl Proof {
    /// What a call proves that is said to come from elsewhere. Only masters are believed, and so that none of them can name
    /// a caller, the call has to prove by a token whose it is.
    pub(crate) fn relaying(&self) -> Option<Self> {
        match self {
            Self::Key { id, master: Ok(_), since } => Some(Self::Relayed { by: *id, since: *since }),
            _ => None,
        }
    }
}

/// Who somebody is, and what follows from that.
#[derive(Clone, Debug)]
pub(crate) struct Party {
    pub(crate) caller: Caller,
    pub(crate) rights: Rights,
    /// See [`Access::included_accounts`].
    pub(crate) included: Vec<Arc<str>>,
    /// The key of a node.
    key: Option<KeyId>,
    /// For a master: the lowest number of an authority that was good enough.
    since: u32,
    /// The token by which an account has proved itself, and when that ends.
    token: Option<(TokenId, Option<Moment>)>,
}

impl Party {
    pub(crate) fn anonymous(rights: Rights) -> Self {
        Self { caller: Caller::anonymous(), rights, included: Vec::new(), key: None, since: 0, token: None }
    }

    fn node(caller: Caller, rights: Rights, key: KeyId) -> Self {
        Self { caller, key: Some(key), ..Self::anonymous(rights) }
    }

    /// The services daemon on the master with this key. Its rights end with that key, or with the cluster key.
    pub(super) fn services(access: &Access, master: KeyId, since: u32) -> Result<Self, Stranger> {
        let account = access.account(SERVICES_ACCOUNT).ok_or(Stranger::NoServicesAccount)?;
        let caller =
            Caller { principal: account.name.clone(), kind: CallerKind::Account, revision: account.revision };
        Ok(Self { since, ..Self::node(caller, Rights::Granted(account.grants.clone()), master) })
    }

    /// Whether it has shown the token that a master derives for its services daemon.
    pub(crate) fn is_services(&self) -> bool {
        self.caller.kind == CallerKind::Account && self.key.is_some()
    }

    /// The token by which an account has proved itself, and when that ends.
    pub(crate) fn token(&self) -> Option<(TokenId, Option<Moment>)> {
        self.token
    }

    /// Whether both have proved the same.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.caller == other.caller
            && self.key == other.key
            && self.token.map(|it| it.0) == other.token.map(|it| it.0)
    }

    /// Whether the same proof would still give the same rights.
    pub(crate) fn stands(&self, access: &Access, now: Moment) -> bool {
        match self.caller.kind {
            CallerKind::Anonymous | CallerKind::Master => true,
            CallerKind::Account if self.is_services() => {
                let is_valid = self.key.and_then(|key| access.node(key)).is_some_and(|node| !node.revoked);
                is_valid && self.since >= access.master_authority()
            }
            CallerKind::Agent | CallerKind::Root => {
                let revoked = self.key.and_then(|key| access.node(key)).is_some_and(|node| node.revoked);
                let is_proven =
                    self.caller.kind == CallerKind::Agent || self.since >= access.master_authority();
                !revoked && is_proven
            }
            CallerKind::Account => {
                let Some((token, _)) = self.token else { return false };
                // The stored expiry counts, because a session's is renewed.
                let Some((account, stored)) = access.account_of_token(token) else { return false };
                // An account also changes when somebody signs in with it, which takes nothing away from its programs.
                let keeps = match &self.rights {
                    Rights::Granted(grants) => grants.iter().all(|grant| account.grants.contains(grant)),
                    _ => false,
                };
                keeps && !stored.until.is_some_and(|until| until.has_come(now))
            }
        }
    }
}

/// Why a caller is not let in. The text goes to him.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Stranger {
    #[error(
        "this cluster requires TLS: set PROFFER_TOKEN to your token (an administrator creates one with `proffer auth \
         token create`)"
    )]
    TlsRequired,
    #[error("{0}")]
    NoToken(#[from] TokenError),
    #[error(
        "the token {0} is not known: it was revoked, or belongs to another cluster; `proffer login` signs in again"
    )]
    UnknownToken(TokenId),
    #[error("the token {0} has expired: ask an administrator for a new one")]
    Ended(TokenId),
    #[error(
        "the session {0} has ended, or its identity provider has not confirmed it: sign in again with `proffer login`"
    )]
    SessionEnded(TokenId),
    #[error("the token {token} is not valid from address {from}")]
    WrongAddress { token: TokenId, from: IpAddr },
    #[error("a request must authenticate with either a client certificate or a token, not both")]
    Two,
    #[error(
        "this master has lost contact with the leader and cannot authenticate requests: try another master"
    )]
    Alone,
    #[error("the key {0} was revoked: run `proffer reset` on its machine before it joins again")]
    Revoked(KeyId),
    #[error(
        "this master's certificate is signed by a CA that is no longer trusted: run `proffer join` on its machine"
    )]
    FormerAuthority,
    #[error(
        "this master's key is not registered: the cluster was restored or recovered without it. Run `proffer reset` and \
         `proffer join` on its machine"
    )]
    LostMaster,
    #[error(
        "the account proffer-services does not exist yet. The leader creates it at cluster version 7 (`proffer admin \
         finish-upgrade`), if it has a services directory (--services-dir)"
    )]
    NoServicesAccount,
}

/// What a caller shows besides its connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shown<'a> {
    pub(crate) token: Option<&'a str>,
    pub(crate) from: IpAddr,
    pub(crate) now: Moment,
}

/// Who makes a call. `protection` is what this master demands, which may be more than the log says.
pub(crate) fn identify(
    protection: Protection,
    access: &Access,
    proof: &Proof,
    shown: &Shown<'_>,
) -> Result<Party, Stranger> {
    match (protection, proof) {
        (Protection::Off, _) => return Ok(Party::anonymous(Rights::Open)),
        (Protection::Optional, Proof::Plain) => return Ok(Party::anonymous(Rights::Tolerated)),
        (Protection::Required, Proof::Plain) => return Err(Stranger::TlsRequired),
        (_, Proof::Relayed { by, .. }) if access.node(*by).is_some_and(|node| node.revoked) => {
            return Err(Stranger::Revoked(*by));
        }
        (_, Proof::Relayed { since, .. } | Proof::Key { master: Ok(_), since, .. })
            if *since < access.master_authority() =>
        {
            return Err(Stranger::FormerAuthority);
        }
        // Masters that joined after the state that was restored have a good certificate, and nobody could revoke their key.
        (_, Proof::Relayed { by: key, .. } | Proof::Key { id: key, master: Ok(_), .. })
            if access.is_recovered()
                && !access.node(*key).is_some_and(|node| matches!(node.role, NodeRole::Master(_))) =>
        {
            return Err(Stranger::LostMaster);
        }
        // It may have come in plaintext, as it could have to this master.
        (Protection::Optional, Proof::Relayed { .. }) if shown.token.is_none() => {
            return Ok(Party::anonymous(Rights::Tolerated));
        }
        (_, Proof::Encrypted | Proof::Key { .. } | Proof::Relayed { .. }) => {}
    }
    match (proof, shown.token) {
        (Proof::Key { .. }, Some(_)) => Err(Stranger::Two),
        (Proof::Key { id, master, since }, None) => {
            let party = node(access, *id, master.as_ref().ok().copied())?;
            Ok(Party { since: *since, ..party })
        }
        (_, Some(text)) => account(access, text, shown),
        (_, None) => Ok(Party::anonymous(Rights::Nobody)),
    }
}

fn node(access: &Access, key: KeyId, master: Option<MasterId>) -> Result<Party, Stranger> {
    let known = access.node(key);
    if known.is_some_and(|node| node.revoked) {
        return Err(Stranger::Revoked(key));
    }
    if let Some(master) = master {
        // Its certificate is enough: this master may not have heard of it yet.
        let principal = format!("master/{}", master.0).into();
        let caller = Caller { principal, kind: CallerKind::Root, revision: 0 };
        return Ok(Party::node(caller, Rights::Root, key));
    }
    match known {
        Some(Node { role: NodeRole::Agent(_), .. }) => {
            Ok(Party::node(Caller::agent(key), Rights::Agent, key))
        }
        _ => Ok(Party::anonymous(Rights::Nobody)),
    }
}

fn account(access: &Access, text: &str, shown: &Shown<'_>) -> Result<Party, Stranger> {
    let token = Token::parse_as(Kind::Account, text)?;
    let known = access.account_of_token(token.id()).filter(|(_, stored)| token.has_secret(&stored.secret));
    let (account, stored) = known.ok_or_else(|| Stranger::UnknownToken(token.id()))?;
    if stored.until.is_some_and(|until| until.has_come(shown.now)) {
        return Err(if stored.session.is_some() {
            Stranger::SessionEnded(stored.id)
        } else {
            Stranger::Ended(stored.id)
        });
    }
    if !stored.from.is_empty() && !stored.from.iter().any(|network| network.contains(shown.from)) {
        return Err(Stranger::WrongAddress { token: stored.id, from: shown.from });
    }
    let caller =
        Caller { principal: account.name.clone(), kind: CallerKind::Account, revision: account.revision };
    let rights = Rights::Granted(account.grants.clone());
    let (included, token) = (access.included_accounts(account), Some((stored.id, stored.until)));
    Ok(Party { caller, rights, included, key: None, since: 0, token })
}

#[cfg(test)]
mod tests {
    use proffer_identity::token::Pin;
    use proffer_registry::Registry;
    use proffer_types::access::{AccessOrder, AccountToken, Authority, Network, NodeKind};
    use proffer_types::command::{AdminId, Command, Entry};
    use proffer_types::record::Grant;
    use proffer_types::{ClusterTime, RequestId};

    use super::*;

    const MASTER: KeyId = KeyId([1; 32]);
    const REVOKED: KeyId = KeyId([2; 32]);

    fn address(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    fn order(registry: &mut Registry, order: AccessOrder) {
        let index = registry.applied() + 1;
        let call = AdminId { request: RequestId(index.into()), time: ClusterTime(0) };
        let command = Command::ChangeAccess { call, order };
        let caller = Caller::master();
        registry.apply(index, 1, &Entry { term: 1, time: ClusterTime(0), wall_ms: 0, caller, command });
    }

    /// A cluster with an administrator, whose token counts only from one address.
    fn cluster() -> (Registry, Token) {
        let mut registry = Registry::new();
        let token = Token::new(Kind::Account, Pin([0; 16]));
        let grant = Grant::parse("admin:/").unwrap();
        order(&mut registry, AccessOrder::Grant { account: "ops".into(), grant });
        let stored = AccountToken {
            id: token.id(),
            secret: token.secret_hash(),
            until: None,
            from: Network::new(address(7), 32).into_iter().collect(),
            browser: true,
            session: None,
        };
        order(&mut registry, AccessOrder::AddToken { account: "ops".into(), token: stored });
        let admit = |key| AccessOrder::Admit {
            key,
            kind: NodeKind::Agent,
            name: String::new(),
            token: None,
            master: None,
        };
        order(&mut registry, admit(REVOKED));
        order(&mut registry, AccessOrder::RevokeNode { key: REVOKED });
        (registry, token)
    }

    fn master(id: KeyId) -> Proof {
        Proof::Key { id, master: Ok(MasterId(1)), since: 0 }
    }

    #[test]
    fn a_master_speaks_for_others_only_with_their_token() {
        let (registry, token) = cluster();
        let text = token.text();
        let ask = |protection, proof: &Proof, token, from| {
            let shown = Shown { token, from: address(from), now: Moment::default() };
            identify(protection, registry.access(), proof, &shown)
        };
        let required = Protection::Required;
        let relayed = master(MASTER).relaying().unwrap();

        let party = ask(required, &relayed, Some(&text), 7).unwrap();
        assert_eq!((&*party.caller.principal, party.caller.kind), ("ops", CallerKind::Account));
        // The address counts that the master names, and nothing of the master's own rights.
        assert!(matches!(ask(required, &relayed, Some(&text), 8), Err(Stranger::WrongAddress { .. })));
        assert_eq!(ask(required, &relayed, None, 7).unwrap().rights, Rights::Nobody);
        assert_eq!(ask(Protection::Optional, &relayed, None, 7).unwrap().rights, Rights::Tolerated);
        assert_eq!(ask(required, &master(MASTER), None, 7).unwrap().rights, Rights::Root);
        // Without passing anything on, a key and a token are one too many.
        assert_eq!(ask(required, &master(MASTER), Some(&text), 7).unwrap_err(), Stranger::Two);
        let stolen = master(REVOKED).relaying().unwrap();
        assert_eq!(ask(required, &stolen, Some(&text), 7).unwrap_err(), Stranger::Revoked(REVOKED));
        // Nobody else is believed.
        let agent = Proof::Key { id: MASTER, master: Err(Why::NoMaster), since: 0 };
        for proof in [Proof::Plain, Proof::Encrypted, agent] {
            assert!(proof.relaying().is_none(), "{proof:?}");
        }
    }

    #[test]
    fn a_master_is_one_only_by_an_authority_that_counts() {
        let (mut registry, token) = cluster();
        let (proof, text) = (master(MASTER), token.text());
        let ask = |registry: &Registry, proof: &Proof, token| {
            let shown = Shown { token, from: address(7), now: Moment::default() };
            identify(Protection::Required, registry.access(), proof, &shown)
        };
        let party = ask(&registry, &proof, None).unwrap();
        let add = |number| {
            let (certificate, cross, key) = (vec![1], Vec::new(), vec![2]);
            AccessOrder::AddAuthority(Authority { number, certificate, cross, key, sealed_with: 1 })
        };
        order(&mut registry, add(1));
        order(&mut registry, add(2));
        assert!(party.stands(registry.access(), Moment::default()));
        order(&mut registry, AccessOrder::TrustMasters { from: 2 });
        assert!(!party.stands(registry.access(), Moment::default()));
        // Nor does a connection count that was made before and has asked for nothing yet.
        assert_eq!(ask(&registry, &proof, None).unwrap_err(), Stranger::FormerAuthority);
        let relayed = proof.relaying().unwrap();
        assert_eq!(ask(&registry, &relayed, Some(&text)).unwrap_err(), Stranger::FormerAuthority);
        let now = Proof::Key { id: MASTER, master: Ok(MasterId(1)), since: 2 };
        assert_eq!(ask(&registry, &now, None).unwrap().rights, Rights::Root);
    }

    #[test]
    fn a_right_is_lost_with_its_grant_or_token_and_not_with_a_new_token() {
        let (mut registry, token) = cluster();
        let text = token.text();
        let shown = Shown { token: Some(&text), from: address(7), now: Moment::default() };
        let party = identify(Protection::Required, registry.access(), &Proof::Encrypted, &shown).unwrap();
        let stands = |registry: &Registry| party.stands(registry.access(), Moment::default());

        let another = Token::new(Kind::Account, Pin([0; 16]));
        let (id, secret) = (another.id(), another.secret_hash());
        let stored =
            AccountToken { id, secret, until: None, from: Vec::new(), browser: false, session: None };
        order(&mut registry, AccessOrder::AddToken { account: "ops".into(), token: stored });
        assert!(stands(&registry));
        let mut without = registry.clone();
        order(&mut without, AccessOrder::RevokeToken { token: token.id() });
        assert!(!stands(&without));
        let grant = Grant::parse("admin:/").unwrap();
        order(&mut registry, AccessOrder::Withdraw { account: "ops".into(), grant });
        assert!(!stands(&registry));
    }
}
