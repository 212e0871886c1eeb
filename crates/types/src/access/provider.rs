//! Identity providers, and the accounts and sessions that derive from them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::maintenance::Moment;
use crate::record::Grant;

/// The most providers of a cluster.
pub const PROVIDERS_MAX: usize = 16;
/// The most rules of a provider.
pub const RULES_MAX: usize = 2_000;
/// How long a session outlasts its provider's last confirmation.
pub const LEASE_MS: u64 = 15 * 60 * 1_000;
/// A rule for pipelines needs one of these claims, because a hosted CI service issues tokens to everybody.
pub const REPOSITORY_CLAIMS: [&str; 5] = ["repository_id", "project_id", "repository", "project_path", "sub"];

/// The value that each of these claims must have, or contain if it is a list.
pub type Claims = BTreeMap<String, String>;

/// An OpenID Connect issuer whose users or pipelines may sign in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Provider {
    /// The prefix of its accounts' names.
    pub name: Arc<str>,
    pub issuer: String,
    /// The `aud` of its tokens: for people, the client ID.
    pub audience: String,
    pub for_pipelines: bool,
    /// Sealed. Empty for a public client.
    pub client_secret: Vec<u8>,
    /// PEM certificates that are trusted for its HTTPS, besides the machine's.
    pub ca: String,
    /// Empty for the usual ones that the provider supports.
    pub scopes: Vec<String>,
    /// The origin at which browsers reach the dashboard. Empty for the one that each has used.
    pub dashboard: String,
    /// How long a session lasts at most.
    pub session_ms: u64,
    /// How often the provider is asked to confirm a session.
    pub recheck_ms: u64,
    pub rules: BTreeSet<Rule>,
}

/// Gives a grant to everybody with these claims.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rule {
    pub claims: Claims,
    pub grant: Grant,
}

/// Who owns an account that a provider's rules manage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    pub provider: Arc<str>,
    pub subject: String,
    /// The conditions of the rules that it met when it was last confirmed. Its other claims are not stored.
    pub matched: BTreeSet<Claims>,
}

/// What a token from a sign-in has besides its lease, which is its `until`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Session {
    /// The provider's refresh token, sealed. Without one, the lease is not renewed.
    pub refresh: Vec<u8>,
    pub confirmed: Moment,
    pub ends: Moment,
}

impl Provider {
    /// The grants of the rules with these conditions, in the order of an account's.
    pub fn grants(&self, matched: &BTreeSet<Claims>) -> Arc<[Grant]> {
        let rules = self.rules.iter().filter(|rule| matched.contains(&rule.claims));
        BTreeSet::from_iter(rules.map(|rule| &rule.grant)).into_iter().cloned().collect()
    }

    /// Whether the same subject means the same identity for both.
    pub fn has_same_subjects(&self, other: &Self) -> bool {
        (&self.issuer, self.for_pipelines) == (&other.issuer, other.for_pipelines)
    }
}

impl Session {
    /// When its token expires unless the provider confirms it again.
    pub fn lease(&self) -> Moment {
        let Moment { at, wall_ms } = self.confirmed.plus_ms(LEASE_MS);
        Moment { at: at.min(self.ends.at), wall_ms: wall_ms.min(self.ends.wall_ms) }
    }
}

/// As in `groups=eng,site=oslo`.
pub fn claims_text(claims: &Claims) -> String {
    Vec::from_iter(claims.iter().map(|(name, value)| format!("{name}={value}"))).join(",")
}

/// A change of providers or sessions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProviderOrder {
    /// Adds a provider, or changes its settings. Its rules stay.
    Put(Provider),
    /// Its accounts are removed too.
    Remove { provider: Arc<str> },
    /// Adds or removes a rule. The accounts' grants follow.
    SetRule { provider: Arc<str>, rule: Rule, present: bool },
    /// Creates or updates an account, and adds a token. `proof` describes the provider's token for the audit log.
    SignIn {
        account: Arc<str>,
        issuer: String,
        identity: Identity,
        token: super::AccountToken,
        proof: String,
    },
    /// The provider has confirmed a session. Without `matched`, it has only replaced the refresh token.
    Renew { token: super::TokenId, matched: Option<BTreeSet<Claims>>, refresh: Vec<u8>, confirmed: Moment },
}
