//! Invariants of who may come in.

use std::collections::BTreeSet;

use proffer_types::ClusterTime;
use proffer_types::access::{Account, AccountToken, Node, NodeRole, Protection};
use proffer_types::limits::{
    ACCOUNTS_MAX, ENDED_JOIN_TOKENS_MAX, GRANTS_PER_ACCOUNT, JOIN_TOKENS_MAX, NODES_MAX, SECRETS_BYTES_MAX,
    SECRETS_MAX, SESSIONS_PER_PIPELINE, TOKENS_PER_ACCOUNT,
};
use proffer_types::team::shared;

use super::{Violation, ensure};
use crate::{Access, Registry};

impl Registry {
    pub(super) fn check_access(&self) -> Result<(), Violation> {
        let access = &self.access;
        let authorities = access.authorities();
        let in_order = authorities.windows(2).all(|two| two[0].number < two[1].number);
        let signs = !authorities.is_empty() || access.protection() == Protection::Off;
        ensure("authorities follow one another", in_order && signs, String::new)?;
        let few = access.nodes.len() <= NODES_MAX
            && access.join_tokens.len() <= JOIN_TOKENS_MAX + ENDED_JOIN_TOKENS_MAX
            && access.accounts.len() <= ACCOUNTS_MAX
            && access.secrets.len() <= shared(SECRETS_MAX)
            && access.secret_bytes() <= shared(SECRETS_BYTES_MAX);
        ensure("nodes, tokens, accounts and secrets are few", few, || format!("{access:?}"))?;
        self.check_nodes()?;
        for (name, account) in access.accounts.iter() {
            ensure("an account lies under its name", *name == account.name, || name.to_string())?;
            self.check_account(account)?;
        }
        let tokens: usize = access.accounts().map(|account| account.tokens.len()).sum();
        ensure("a token is of one account", access.token_accounts.len() == tokens, || tokens.to_string())?;
        for ((role, name), secret) in access.secrets.iter() {
            let here = (role, name) == (&secret.role, &secret.name) && secret.version > 0;
            ensure("a secret lies under its name", here, || format!("{role}/{name}"))?;
        }
        for framework in self.frameworks() {
            let known = framework.given_to.as_ref().is_none_or(|name| access.account(name).is_some());
            ensure("a framework is given to an account", known, || format!("{:?}", framework.id))?;
            ensure("an owner is a party", framework.owner.revision == 0, || format!("{:?}", framework.id))?;
        }
        Ok(())
    }

    fn check_nodes(&self) -> Result<(), Violation> {
        let mut masters = BTreeSet::new();
        // The highest id is remembered when its master leaves.
        let last = self.access.last_master(self.masters().iter().map(|master| master.id));
        for (key, node) in self.access.nodes.iter() {
            ensure("a node lies under its key", *key == node.key, || format!("{key:?}"))?;
            if let NodeRole::Master(id) = node.role {
                let own = masters.insert(id) && id <= last;
                ensure("a master has an id of its own", own, || format!("{key:?}: {id:?}"))?;
            }
        }
        for (agent, key) in self.access.agents.iter() {
            let node = self.access.node(key).map(|node| node.role);
            let known = matches!(node, Some(NodeRole::Agent(Some(_)))) && self.agents.contains(agent);
            ensure("an agent's key is known", known, || format!("{agent:?}: {key:?}"))?;
        }
        Ok(())
    }

    fn check_account(&self, account: &Account) -> Result<(), Violation> {
        let name = || account.name.to_string();
        let sorted = account.grants.windows(2).all(|two| two[0].key() < two[1].key());
        ensure("an account's grants are sorted", sorted, name)?;
        let tokens_max = if account.identity.is_some() { SESSIONS_PER_PIPELINE } else { TOKENS_PER_ACCOUNT };
        let few = account.grants.len() <= GRANTS_PER_ACCOUNT && account.tokens.len() <= tokens_max;
        ensure("an account's grants and tokens are few", few, name)?;
        ensure("an account changes with an entry", account.revision <= self.meta.applied, name)?;
        for token in &account.tokens {
            let own = self.access.token_accounts.get(&token.id) == Some(&account.name)
                && !self.access.join_tokens.contains(&token.id);
            ensure("a token is found by its id", own, || format!("{:?}", token.id))?;
        }
        Ok(())
    }
}

/// What follows from a state may be any number of entries later.
pub(super) fn access_step(a: &Access, b: &Access, time: ClusterTime) -> Result<(), Violation> {
    let rises = a.meta.last_master <= b.meta.last_master && a.meta.last_version <= b.meta.last_version;
    ensure("the counters of masters and secrets do not go back", rises, String::new)?;
    for token in a.join_tokens() {
        let Some(now) = b.join_token(token.id) else { continue };
        let ends = now.uses <= token.uses && (now.revoked || !token.revoked);
        ensure("a join token lets in no more than it said", ends, || format!("{token:?}, then {now:?}"))?;
    }
    for node in a.nodes() {
        let same = |now: &Node| match (node.role, now.role) {
            (NodeRole::Master(before), NodeRole::Master(now)) => before == now,
            (NodeRole::Agent(before), NodeRole::Agent(now)) => before <= now,
            _ => false,
        };
        let kept = b.node(node.key).is_none_or(|now| same(now) && (now.revoked || !node.revoked));
        ensure("a key is of one node, and revoked for ever", kept, || format!("{node:?}"))?;
    }
    for account in a.accounts() {
        let Some(now) = b.account(&account.name) else { continue };
        // Sign-ins and renewals take nothing away, and must not fail the calls that are under way.
        let stays = |token: &AccountToken| {
            let end = token.session.as_ref().map(|it| it.ends).or(token.until);
            end.is_some_and(|end| end.at <= time) || now.tokens.iter().any(|it| it.id == token.id)
        };
        let is_harmless =
            now.identity.is_some() && now.grants == account.grants && account.tokens.iter().all(stays);
        let later = now.revision > account.revision
            || (now.revision == account.revision && (now == account || is_harmless));
        ensure("a change of an account raises its revision", later, || format!("{account:?}, then {now:?}"))?;
    }
    for secret in a.secrets() {
        let now = b.secret(&secret.role, &secret.name);
        // The same value may be sealed anew with a later key.
        let later = now.is_none_or(|now| {
            let resealed = now.version == secret.version && now.sealed_with > secret.sealed_with;
            now == secret || resealed || now.version > secret.version
        });
        ensure("a version of a secret has one value", later, || {
            format!("{} of {}", secret.name, secret.role)
        })?;
    }
    Ok(())
}
