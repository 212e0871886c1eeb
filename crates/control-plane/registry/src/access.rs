//! Who may come in, as all masters know it.

use std::sync::Arc;

use proffer_types::access::provider::{Identity, Provider};
use proffer_types::access::{
    Account, AccountToken, Authority, JoinToken, KeyId, MachineRecord, Node, NodeRole, Protection, Secret,
    TokenId, UnknownAgent,
};
use proffer_types::command::Rejection;
use proffer_types::limits::UNKNOWN_AGENTS_MAX;
use proffer_types::snapshot::AccessMeta;
use proffer_types::{AgentId, Caller, CallerKind, MasterId, Role};

use crate::table::{Lookup, Table};

/// Keys, tokens, accounts and secrets. Cloning is cheap, because clones share structure: each master gives a clone to the
/// threads that serve connections whenever it has changed.
#[derive(Clone, Default)]
pub struct Access {
    pub(crate) meta: Arc<AccessMeta>,
    pub(crate) nodes: Table<KeyId, Node>,
    /// The key that each agent has proved. A key may have several: its node's identity was deleted, and the agent registered
    /// anew.
    pub(crate) agents: Lookup<AgentId, KeyId>,
    pub(crate) join_tokens: Table<TokenId, JoinToken>,
    pub(crate) accounts: Table<Arc<str>, Account>,
    pub(crate) secrets: Table<(Role, Arc<str>), Secret>,
    /// The accounts of tokens: an index, which neither snapshots nor hashes contain.
    pub(crate) token_accounts: Table<TokenId, Arc<str>>,
    /// Derived from the recovery generation, and so in neither snapshots nor hashes.
    pub(crate) is_recovered: bool,
}

impl std::fmt::Debug for Access {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Access")
            .field("protection", &self.protection())
            .field("authorities", &self.authorities().len())
            .field("nodes", &self.nodes.len())
            .field("accounts", &self.accounts.len())
            .finish_non_exhaustive()
    }
}

impl Access {
    /// Whether connections are encrypted.
    pub fn protection(&self) -> Protection {
        self.meta.protection
    }

    /// The certificate authorities, by number. The last one signs.
    pub fn authorities(&self) -> &[Authority] {
        &self.meta.authorities
    }

    /// The lowest number of an authority by which masters believe each other.
    pub fn master_authority(&self) -> u32 {
        self.meta.master_authority
    }

    /// Whether the cluster was ever restored or recovered. Masters may then have existed of which this state knows nothing.
    pub fn is_recovered(&self) -> bool {
        self.is_recovered
    }

    /// Whether a token was created before the newest CA, and so pins an earlier one. Known only of rotations at cluster
    /// version 7 or later.
    pub fn pins_previous_ca(&self, token: TokenId) -> bool {
        self.meta.previous_ca_tokens.binary_search(&token).is_ok()
    }

    /// The agents that were rejected since a restore because their keys are unknown. `None` if no such agents are expected.
    pub fn unknown_agents(&self) -> Option<&[UnknownAgent]> {
        self.meta.unknown_agents.as_deref()
    }

    /// Whether an agent with this unknown key would be added to [`unknown_agents`](Self::unknown_agents).
    pub fn would_note(&self, key: KeyId) -> bool {
        let has_room = |noted: &[UnknownAgent]| {
            noted.len() < UNKNOWN_AGENTS_MAX && noted.iter().all(|agent| agent.key != key)
        };
        self.node(key).is_none() && self.unknown_agents().is_some_and(has_room)
    }

    /// The provider's machines that are being created or deleted, by name.
    pub fn machines(&self) -> &[MachineRecord] {
        &self.meta.machines
    }

    /// One of [`machines`](Self::machines).
    pub fn machine(&self, name: &str) -> Option<&MachineRecord> {
        let at = self.machines().binary_search_by(|record| record.name.as_str().cmp(name)).ok()?;
        self.machines().get(at)
    }

    /// The node with this key, also if the key was revoked.
    pub fn node(&self, key: KeyId) -> Option<&Node> {
        self.nodes.get(&key)
    }

    /// All nodes, by key.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> + '_ {
        self.nodes.values()
    }

    /// The key of an agent; `None` if it has never proved one.
    pub fn key_of_agent(&self, agent: AgentId) -> Option<KeyId> {
        self.agents.get(&agent)
    }

    /// Whether a caller may act as an agent: it has the agent's key, or the agent has never proved one.
    pub fn may_be(&self, caller: &Caller, agent: AgentId) -> bool {
        self.key_of_agent(agent).is_none_or(|key| caller.key() == Some(key))
    }

    /// One account.
    pub fn account(&self, name: &str) -> Option<&Account> {
        self.accounts.get(name)
    }

    /// All accounts, by name.
    pub fn accounts(&self) -> impl Iterator<Item = &Account> + '_ {
        self.accounts.values()
    }

    /// The identity providers, by name.
    pub fn providers(&self) -> &[Provider] {
        &self.meta.providers
    }

    /// One of [`providers`](Self::providers).
    pub fn provider(&self, name: &str) -> Option<&Provider> {
        self.providers().iter().find(|provider| *provider.name == *name)
    }

    /// The accounts of those who have signed in with a provider.
    pub fn accounts_of<'a>(&'a self, provider: &str) -> impl Iterator<Item = &'a Account> {
        self.accounts()
            .filter(move |account| account.identity.as_ref().is_some_and(|it| *it.provider == *provider))
    }

    /// For a pipeline's account, the others whose conditions it meets too. A new rule gives a pipeline a new account, and must not
    /// take its earlier tasks away.
    pub fn included_accounts(&self, account: &Account) -> Vec<Arc<str>> {
        let is_pipeline = |it: &&Identity| self.provider(&it.provider).is_some_and(|it| it.for_pipelines);
        let Some(own) = account.identity.as_ref().filter(is_pipeline) else { return Vec::new() };
        let is_included = |other: &&Account| {
            other.name != account.name
                && other.identity.as_ref().is_some_and(|it| it.matched.is_subset(&own.matched))
        };
        self.accounts_of(&own.provider).filter(is_included).map(|it| it.name.clone()).collect()
    }

    /// One of [`accounts_of`](Self::accounts_of).
    pub fn account_of_subject(&self, provider: &str, subject: &str) -> Option<&Account> {
        self.accounts_of(provider)
            .find(|account| account.identity.as_ref().is_some_and(|it| it.subject == subject))
    }

    /// An account with one of its tokens.
    pub fn account_of_token(&self, token: TokenId) -> Option<(&Account, &AccountToken)> {
        let account = self.account(self.token_accounts.get(&token)?)?;
        account.tokens.iter().find(|known| known.id == token).map(|known| (account, known))
    }

    /// A join token, also after its end.
    pub fn join_token(&self, token: TokenId) -> Option<&JoinToken> {
        self.join_tokens.get(&token)
    }

    /// All join tokens, by id, with some that have ended.
    pub fn join_tokens(&self) -> impl Iterator<Item = &JoinToken> + '_ {
        self.join_tokens.values()
    }

    /// The newest version of a secret.
    pub fn secret(&self, role: &Role, name: &str) -> Option<&Secret> {
        self.secrets.get(&(role.clone(), name.into()))
    }

    /// All secrets, by role and name.
    pub fn secrets(&self) -> impl Iterator<Item = &Secret> + '_ {
        self.secrets.values()
    }

    /// Why what a caller has asked for must not be done any more: the account has changed since its rights were looked at,
    /// or the agent's key was revoked.
    pub(crate) fn refusal(&self, caller: &Caller) -> Option<Rejection> {
        match caller.kind {
            CallerKind::Anonymous | CallerKind::Master | CallerKind::Root => None,
            CallerKind::Account => {
                let revision = self.account(&caller.principal).map(|account| account.revision);
                (revision != Some(caller.revision)).then_some(Rejection::AccessChanged)
            }
            CallerKind::Agent => match caller.key().and_then(|key| self.node(key)) {
                Some(Node { revoked: true, .. }) => Some(Rejection::NodeRevoked),
                Some(Node { role: NodeRole::Agent(_), .. }) => None,
                _ => Some(Rejection::UnknownNode),
            },
        }
    }

    /// Remembers the ids of masters that leave: whoever knows a master as removed must never meet another one of its id.
    pub(crate) fn keep_master_ids(&mut self, leave: impl IntoIterator<Item = MasterId>) {
        let last = self.last_master(leave);
        if last != self.meta.last_master {
            Arc::make_mut(&mut self.meta).last_master = last;
        }
    }

    /// The keys of a master that has left open nothing any more. Returns those that did.
    pub(crate) fn revoke_master(&mut self, id: MasterId) -> Vec<KeyId> {
        let left = self.nodes.values().filter(|node| node.role == NodeRole::Master(id) && !node.revoked);
        let left: Vec<KeyId> = left.map(|node| node.key).collect();
        for key in &left {
            if let Some(node) = self.nodes.get_mut(key) {
                node.revoked = true;
            }
        }
        left
    }

    /// Ends all join tokens and sessions. `revision` is that of accounts which lose some.
    pub(crate) fn end_short_lived(&mut self, revision: u64) {
        for token in self.join_tokens.values().map(|token| token.id).collect::<Vec<_>>() {
            if let Some(token) = self.join_tokens.get_mut(&token) {
                token.revoked = true;
            }
        }
        self.retain_tokens(revision, |token| !token.browser && token.session.is_none());
    }

    /// Ends the tokens of accounts that `keep` does not keep. `revision` is that of accounts which lose some.
    pub(crate) fn retain_tokens(&mut self, revision: u64, keep: fn(&AccountToken) -> bool) {
        let loses = |account: &&Account| !account.tokens.iter().all(keep);
        for mut account in self.accounts.values().filter(loses).cloned().collect::<Vec<_>>() {
            account.tokens.retain(keep);
            account.revision = revision;
            self.put_account(account);
        }
    }

    /// The highest id that any master is known to have had.
    pub(crate) fn last_master(&self, masters: impl IntoIterator<Item = MasterId>) -> MasterId {
        masters.into_iter().fold(self.meta.last_master, Ord::max)
    }
}
