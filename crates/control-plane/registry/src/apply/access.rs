//! Who may come in: orders of operators, nodes that join, and the keys that agents prove.

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_types::access::{
    AccessOrder, Account, AccountToken, Authority, JoinToken, KeyId, MachineRecord, Node, NodeKind, NodeRole,
    Protection, Secret, TokenId, UnknownAgent, machine_name,
};
use proffer_types::command::Rejection;
use proffer_types::limits::{
    ACCOUNTS_MAX, ENDED_JOIN_TOKENS_MAX, GRANTS_PER_ACCOUNT, JOIN_TOKENS_MAX, NODES_MAX, SEAL_BYTES_MAX,
    SECRET_BYTES_MAX, SECRETS_BYTES_MAX, SECRETS_MAX, TOKENS_PER_ACCOUNT,
};
use proffer_types::maintenance::Moment;
use proffer_types::record::Grant;
use proffer_types::snapshot::AccessMeta;
use proffer_types::{AgentId, Caller, CallerKind, FrameworkId, MasterId, Role, level};

use super::Step;
use crate::access::Access;
use crate::{AccessChange, Change};

impl Step<'_> {
    /// A refused order has changed nothing.
    pub(super) fn change_access(&mut self, order: &AccessOrder) -> Result<(), Rejection> {
        match order {
            AccessOrder::AddAuthority(authority) => self.add_authority(authority),
            AccessOrder::RetireAuthorities { below } => self.retire_authorities(*below),
            AccessOrder::ReplaceKey { authority, masters } => self.replace_key(authority, masters),
            AccessOrder::Reseal(secret) => self.reseal(secret),
            AccessOrder::TrustMasters { from } => self.trust_masters(*from),
            AccessOrder::Protect(protection) => self.protect(*protection),
            AccessOrder::AddJoinToken(token) => self.add_join_token(token),
            AccessOrder::Admit { key, kind, name, token, master } => {
                self.admit_node(*key, *kind, name, *token, *master)
            }
            AccessOrder::RevokeNode { key } => self.revoke_node(*key),
            AccessOrder::RevokeToken { token } => self.revoke_token(*token),
            AccessOrder::Grant { account, grant } => self.grant(account, grant),
            AccessOrder::Withdraw { account, grant } => self.withdraw(account, grant),
            AccessOrder::AddToken { account, token } => self.add_token(account, token),
            AccessOrder::RemoveAccount { account } => self.remove_account(account),
            AccessOrder::GiveFramework { framework, account } => self.give_framework(*framework, account),
            AccessOrder::PutSecret(secret) => self.put_secret(secret),
            AccessOrder::DeleteSecret { role, name } => self.delete_secret(role, name),
            AccessOrder::Provider(order) => self.change_provider(order),
            AccessOrder::PutMachine(record) => {
                self.put_machine(record.clone());
                Ok(())
            }
            AccessOrder::NoteUnknownAgent(agent) => {
                self.note_unknown_agent(agent);
                Ok(())
            }
            AccessOrder::FinishRestore => {
                self.access_meta().unknown_agents = None;
                Ok(())
            }
            AccessOrder::Audited { action, object } => {
                self.tell_access(AccessChange::Audited { action: *action, object: object.clone() });
                Ok(())
            }
        }
    }

    pub(super) fn tell_access(&mut self, change: AccessChange) {
        self.tell(Change::Access(change));
    }

    pub(super) fn access_meta(&mut self) -> &mut AccessMeta {
        Arc::make_mut(&mut self.state.access.meta)
    }

    // Authorities.

    /// Two masters that begin to secure a cluster at once must not both succeed: hence the number.
    fn add_authority(&mut self, authority: &Authority) -> Result<(), Rejection> {
        let last = self.state.access.authorities().last().map_or(0, |last| last.number);
        if last.checked_add(1) != Some(authority.number) {
            return Err(Rejection::AuthorityExists);
        }
        if self.state.level() >= level::V0_3 {
            let access = &self.state.access;
            // Browsers do not use the pin of their token.
            let of_accounts =
                access.accounts().flat_map(|account| &account.tokens).filter(|token| !token.browser);
            let tokens = of_accounts.map(|token| token.id).chain(access.join_tokens().map(|token| token.id));
            let mut tokens: Vec<TokenId> = tokens.collect();
            tokens.sort();
            self.access_meta().previous_ca_tokens = tokens;
        }
        self.access_meta().authorities.push(authority.clone());
        self.tell_access(AccessChange::AuthorityAdded { number: authority.number });
        Ok(())
    }

    fn retire_authorities(&mut self, below: u32) -> Result<(), Rejection> {
        let stays = |authority: &Authority| authority.number >= below;
        let known = self.state.access.authorities();
        if !known.last().is_some_and(stays) {
            return Err(Rejection::NoAuthority);
        }
        if !known.iter().all(stays) {
            self.access_meta().authorities.retain(stays);
            self.tell_access(AccessChange::AuthoritiesRetired { below });
        }
        Ok(())
    }

    /// A master without the new cluster key could never open anything again: hence the list of those that have it.
    fn replace_key(&mut self, authority: &Authority, masters: &[MasterId]) -> Result<(), Rejection> {
        if self.state.masters_with_keys().iter().any(|master| !masters.contains(master)) {
            return Err(Rejection::MastersChanged);
        }
        let last = self.state.access.authorities().last().ok_or(Rejection::NoAuthority)?;
        if authority.sealed_with <= last.sealed_with {
            return Err(Rejection::AuthorityExists);
        }
        self.add_authority(authority)?;
        self.tell_access(AccessChange::KeyReplaced { number: authority.sealed_with });
        Ok(())
    }

    fn trust_masters(&mut self, from: u32) -> Result<(), Rejection> {
        let last = self.state.access.authorities().last().map_or(0, |last| last.number);
        if from > last {
            return Err(Rejection::NoAuthority);
        }
        if from > self.state.access.master_authority() {
            self.access_meta().master_authority = from;
            self.tell_access(AccessChange::MastersTrusted { from });
        }
        Ok(())
    }

    fn protect(&mut self, protection: Protection) -> Result<(), Rejection> {
        if protection != Protection::Off && self.state.access.authorities().is_empty() {
            return Err(Rejection::NoAuthority);
        }
        if protection != self.state.access.protection() {
            self.access_meta().protection = protection;
            self.tell_access(AccessChange::Protected(protection));
        }
        Ok(())
    }

    // Nodes.

    fn add_join_token(&mut self, token: &JoinToken) -> Result<(), Rejection> {
        self.check_new_token(token.id)?;
        let now = self.moment();
        let tokens = &mut self.state.access.join_tokens;
        let mut ended: Vec<(Moment, TokenId)> = tokens
            .values()
            .filter(|token| token.end(now).is_some())
            .map(|token| (token.until, token.id))
            .collect();
        if tokens.len() - ended.len() >= JOIN_TOKENS_MAX {
            return Err(Rejection::TooManyJoinTokens);
        }
        ended.sort();
        let too_many = ended.len().saturating_sub(ENDED_JOIN_TOKENS_MAX);
        for (_, id) in &ended[..too_many] {
            tokens.remove(id);
        }
        tokens.insert(token.id, token.clone());
        self.tell_access(AccessChange::JoinTokenAdded { token: token.id });
        Ok(())
    }

    fn admit_node(
        &mut self,
        key: KeyId,
        kind: NodeKind,
        name: &str,
        token: Option<TokenId>,
        master: Option<MasterId>,
    ) -> Result<(), Rejection> {
        if master.is_some_and(|id| self.state.master(id).is_none()) {
            return Err(Rejection::UnknownMaster);
        }
        if let Some(known) = self.state.access.node(key) {
            // The answer to the first call may have been lost. Its token may have ended since.
            return match known {
                Node { revoked: true, .. } => Err(Rejection::NodeRevoked),
                known if known.role.kind() != kind => Err(Rejection::NodeOfOtherKind),
                _ => {
                    self.note_later_token(key, token);
                    Ok(())
                }
            };
        }
        if let Some(token) = token {
            let token = self.state.access.join_token(token).ok_or(Rejection::UnknownJoinToken)?;
            token.end(self.moment()).map_or(Ok(()), Err)?;
            if token.node != kind {
                return Err(Rejection::JoinTokenForOther);
            }
        }
        if self.state.access.nodes.len() >= NODES_MAX {
            let left = self.state.access.dispensable_node().ok_or(Rejection::TooManyNodes)?;
            self.state.access.nodes.remove(&left);
        }
        if let Some(token) = token.and_then(|token| self.state.access.join_tokens.get_mut(&token)) {
            token.uses -= 1;
        }
        let role = match kind {
            NodeKind::Agent => NodeRole::Agent(None),
            NodeKind::Master if let Some(id) = master => NodeRole::Master(id),
            NodeKind::Master => {
                let masters = self.state.meta.masters.iter().map(|master| master.id);
                let id = MasterId(self.state.access.last_master(masters).0.saturating_add(1));
                self.access_meta().last_master = id;
                NodeRole::Master(id)
            }
        };
        let node = Node { key, name: name.to_owned(), role, token, later_tokens: Vec::new(), revoked: false };
        self.state.access.nodes.insert(key, node);
        self.tell_access(AccessChange::NodeJoined { key });
        Ok(())
    }

    /// Records that a known node has joined again with another token, so that revoking the node revokes that one too.
    fn note_later_token(&mut self, key: KeyId, token: Option<TokenId>) {
        let Some(token) = token.filter(|_| self.state.level() >= level::V0_3) else { return };
        let (now, access) = (self.moment(), &self.state.access);
        let Some(node) = access.node(key).filter(|node| node.token != Some(token)) else { return };
        // Keeping only usable tokens bounds the list.
        let is_usable = |id: &TokenId| access.join_token(*id).is_some_and(|token| token.end(now).is_none());
        let tokens: BTreeSet<TokenId> =
            node.later_tokens.iter().copied().chain([token]).filter(is_usable).collect();
        if let Some(node) = self.state.access.nodes.get_mut(&key) {
            node.later_tokens = tokens.into_iter().collect();
        }
    }

    /// Its join tokens are revoked too: anyone with the node's disk may have them as well.
    pub(super) fn revoke_node(&mut self, key: KeyId) -> Result<(), Rejection> {
        let node = self.state.access.nodes.get_mut(&key).ok_or(Rejection::UnknownNode)?;
        let tokens: Vec<TokenId> = node.token.iter().chain(&node.later_tokens).copied().collect();
        if !std::mem::replace(&mut node.revoked, true) {
            self.tell_access(AccessChange::NodeRevoked { key });
        }
        for token in tokens {
            self.revoke_join_token(token);
        }
        Ok(())
    }

    fn revoke_join_token(&mut self, token: TokenId) {
        let known = self.state.access.join_tokens.get_mut(&token);
        if known.is_some_and(|known| !std::mem::replace(&mut known.revoked, true)) {
            self.tell_access(AccessChange::TokenRevoked { token, account: None });
        }
    }

    fn put_machine(&mut self, record: MachineRecord) {
        let now = self.now();
        let machines = &mut self.access_meta().machines;
        machines.retain(|other| other.name != record.name);
        machines.insert(machines.partition_point(|other| other.name < record.name), record);
        machines.retain(|record| record.is_new || now < record.fenced_until);
    }

    /// An agent with this host name has registered, so its machine may get data from now on.
    pub(super) fn machine_joined(&mut self, hostname: &str) {
        if let Some(record) = self.state.access.machine(machine_name(hostname)) {
            self.put_machine(MachineRecord { is_new: false, ..record.clone() });
        }
    }

    fn note_unknown_agent(&mut self, agent: &UnknownAgent) {
        if self.state.access.would_note(agent.key) {
            self.access_meta().unknown_agents.get_or_insert_default().push(agent.clone());
        }
    }

    /// If the calling agent is one of the unknown ones, drops that record and returns true. After `proffer reset` it has another
    /// key, and only its host name identifies it.
    pub(super) fn take_unknown_agent(&mut self, hostname: &str) -> bool {
        let noted = self.state.access.unknown_agents().unwrap_or_default();
        let at = noted.iter().position(|agent| Some(agent.key) == self.entry.caller.key());
        let Some(at) = at.or_else(|| noted.iter().position(|agent| agent.hostname == hostname)) else {
            return false;
        };
        self.access_meta().unknown_agents.get_or_insert_default().remove(at);
        true
    }

    pub(super) fn check_agent_key(&self, agent: AgentId) -> Result<(), Rejection> {
        match self.state.access.may_be(&self.entry.caller, agent) {
            true => Ok(()),
            false => Err(Rejection::WrongInstance),
        }
    }

    /// Remembers the key that an agent has proved: nobody takes its place without it from now on. One that registered
    /// without a key is bound by its first attachment with one.
    pub(super) fn bind_agent(&mut self, agent: AgentId) {
        let Some(key) = self.entry.caller.key() else { return };
        if self.state.access.key_of_agent(agent).is_some() {
            return;
        }
        self.state.access.agents.insert(agent, key);
        if let Some(node) = self.state.access.nodes.get_mut(&key)
            && let NodeRole::Agent(last) = node.role
        {
            node.role = NodeRole::Agent(last.max(Some(agent)));
        }
        self.tell_access(AccessChange::AgentBound { agent, key });
    }

    /// An agent's record was removed.
    pub(super) fn unbind_agent(&mut self, agent: AgentId) {
        if self.state.access.key_of_agent(agent).is_some() {
            self.state.access.agents.remove(&agent);
            self.tell_access(AccessChange::AgentUnbound { agent });
        }
    }

    // Accounts.

    pub(super) fn check_new_token(&self, token: TokenId) -> Result<(), Rejection> {
        let access = &self.state.access;
        match access.join_tokens.contains(&token) || access.token_accounts.contains(&token) {
            true => Err(Rejection::TokenExists),
            false => Ok(()),
        }
    }

    /// Changes an account. Its revision is the index of its last change, so that a later account of the same name has a
    /// higher one.
    fn change_account(&mut self, mut account: Account, change: AccessChange) {
        account.revision = self.index;
        self.state.access.put_account(account);
        self.tell_access(change);
    }

    fn known_account(&self, name: &str) -> Result<Account, Rejection> {
        self.state.access.account(name).cloned().ok_or(Rejection::UnknownAccount)
    }

    fn grant(&mut self, name: &Arc<str>, grant: &Grant) -> Result<(), Rejection> {
        let known = self.state.access.account(name).cloned();
        check_not_derived(known.as_ref())?;
        if known.is_none() && self.state.access.accounts.len() >= ACCOUNTS_MAX {
            return Err(Rejection::TooManyAccounts);
        }
        let mut account = known.unwrap_or_else(|| Account { name: name.clone(), ..Account::default() });
        let mut grants = account.grants.to_vec();
        match grants.binary_search_by(|known| known.key().cmp(&grant.key())) {
            Ok(at) if grants[at] == *grant => return Ok(()),
            // Next to the old grant, a withholding would have no effect.
            Ok(at) => grants[at] = grant.clone(),
            Err(_) if grants.len() >= GRANTS_PER_ACCOUNT => return Err(Rejection::TooManyGrants),
            Err(at) => grants.insert(at, grant.clone()),
        }
        account.grants = grants.into();
        self.change_account(account, AccessChange::Granted { account: name.clone(), grant: grant.clone() });
        Ok(())
    }

    fn withdraw(&mut self, name: &Arc<str>, grant: &Grant) -> Result<(), Rejection> {
        let mut account = self.known_account(name)?;
        check_not_derived(Some(&account))?;
        let grants: Arc<[Grant]> =
            account.grants.iter().filter(|known| !withdraws(grant, known)).cloned().collect();
        if grants.len() == account.grants.len() {
            return Err(Rejection::UnknownGrant);
        }
        account.grants = grants;
        self.change_account(account, AccessChange::Withdrawn { account: name.clone(), grant: grant.clone() });
        Ok(())
    }

    fn add_token(&mut self, name: &Arc<str>, token: &AccountToken) -> Result<(), Rejection> {
        let mut account = self.known_account(name)?;
        self.check_new_token(token.id)?;
        let now = self.moment();
        // Any other token would outlast its owner's membership.
        check_not_derived((!token.browser).then_some(&account))?;
        let end = |token: &AccountToken| token.session.as_ref().map(|it| it.ends).or(token.until);
        account.tokens.retain(|token| end(token).is_none_or(|end| !end.has_come(now)));
        if account.tokens.len() >= TOKENS_PER_ACCOUNT {
            let browsers = account.tokens.iter().enumerate().filter(|(_, token)| token.browser);
            let oldest = browsers.min_by_key(|(_, token)| token.until).map(|(at, _)| at);
            account.tokens.remove(oldest.ok_or(Rejection::TooManyTokens)?);
        }
        account.tokens.push(token.clone());
        self.change_account(account, AccessChange::TokenAdded { account: name.clone(), token: token.id });
        Ok(())
    }

    fn revoke_token(&mut self, token: TokenId) -> Result<(), Rejection> {
        if self.state.access.join_tokens.contains(&token) {
            self.revoke_join_token(token);
            return Ok(());
        }
        let (account, _) = self.state.access.account_of_token(token).ok_or(Rejection::UnknownToken)?;
        let mut account = account.clone();
        // Whoever had it may have signed in with it.
        let signed_in = account.tokens.iter().any(|known| known.id == token && !known.browser);
        account
            .tokens
            .retain(|known| known.id != token && !(signed_in && known.browser && known.session.is_none()));
        let name = Some(account.name.clone());
        self.change_account(account, AccessChange::TokenRevoked { token, account: name });
        Ok(())
    }

    pub(super) fn remove_account(&mut self, name: &Arc<str>) -> Result<(), Rejection> {
        let grants = self.known_account(name)?.grants;
        self.state.access.drop_account(name);
        // A later account of the same name inherits nothing.
        let given = self.state.frameworks().filter(|framework| framework.given_to.as_ref() == Some(name));
        for framework in given.map(|framework| framework.id).collect::<Vec<_>>() {
            if let Some(framework) = self.state.frameworks.get_mut(&framework) {
                framework.given_to = None;
            }
        }
        if self.state.level() >= level::V0_3 {
            self.orphan_frameworks(name);
        }
        self.tell_access(AccessChange::AccountRemoved { account: name.clone(), grants });
        Ok(())
    }

    /// The frameworks of a removed account keep their tasks, under an owner that nobody can authenticate as.
    fn orphan_frameworks(&mut self, name: &Arc<str>) {
        let owner = Caller { principal: name.clone(), kind: CallerKind::Account, revision: 0 };
        let owned = self.state.frameworks().filter(|framework| framework.owner == owner);
        for id in owned.map(|framework| framework.id).collect::<Vec<_>>() {
            let Some(framework) = self.state.frameworks.get_mut(&id) else { continue };
            framework.owner = owner.revoked();
            let origin = std::mem::take(&mut framework.origin);
            self.state.index.origins.remove(&(owner.clone(), origin));
        }
    }

    fn give_framework(&mut self, id: FrameworkId, name: &Arc<str>) -> Result<(), Rejection> {
        self.known_account(name)?;
        let framework = self.state.frameworks.get_mut(&id).ok_or(Rejection::UnknownFramework)?;
        if framework.is_completed() {
            return Err(Rejection::FrameworkCompleted);
        }
        framework.given_to = Some(name.clone());
        if framework.is_given_to(&framework.owner) {
            framework.given_to = None;
        }
        self.tell_access(AccessChange::FrameworkGiven { framework: id, account: name.clone() });
        Ok(())
    }

    // Secrets.

    fn put_secret(&mut self, secret: &Secret) -> Result<(), Rejection> {
        if secret.sealed.len() > SECRET_BYTES_MAX + SEAL_BYTES_MAX {
            return Err(Rejection::SecretTooLarge);
        }
        let access = &self.state.access;
        let key = (secret.role.clone(), secret.name.clone());
        let known = access.secrets.get(&key);
        let before = known.map_or(0, |known| known.sealed.len());
        let bytes = access.secret_bytes() - before + secret.sealed.len();
        let own = || access.secrets.values().filter(|other| other.role.team() == secret.role.team());
        let own_bytes =
            || own().map(|other| other.sealed.len()).sum::<usize>() - before + secret.sealed.len();
        let state = &*self.state;
        let has_room = (known.is_some()
            || state.has_room(SECRETS_MAX, access.secrets.len() + 1, || own().count() + 1))
            && state.has_room(SECRETS_BYTES_MAX, bytes, own_bytes);
        if !has_room {
            return Err(Rejection::TooManySecrets);
        }
        let version = known.map_or(access.meta.last_version, |known| known.version) + 1;
        let secret = Secret { version, wall_ms: self.entry.wall_ms, ..secret.clone() };
        self.state.access.secrets.insert(key, secret.clone());
        self.tell_access(AccessChange::SecretPut { role: secret.role, name: secret.name, version });
        Ok(())
    }

    /// The value stays the same, and so does its version.
    fn reseal(&mut self, secret: &Secret) -> Result<(), Rejection> {
        let key = (secret.role.clone(), secret.name.clone());
        let Some(known) = self.state.access.secrets.get_mut(&key) else { return Ok(()) };
        if known.version == secret.version && known.sealed_with < secret.sealed_with {
            known.sealed.clone_from(&secret.sealed);
            known.sealed_with = secret.sealed_with;
            self.tell_access(AccessChange::SecretResealed { role: key.0, name: key.1 });
        }
        Ok(())
    }

    fn delete_secret(&mut self, role: &Role, name: &Arc<str>) -> Result<(), Rejection> {
        let key = (role.clone(), name.clone());
        let secret = self.state.access.secrets.remove(&key).ok_or(Rejection::UnknownSecret)?;
        let meta = self.access_meta();
        meta.last_version = meta.last_version.max(secret.version);
        self.tell_access(AccessChange::SecretDeleted { role: key.0, name: key.1 });
        Ok(())
    }
}

/// Without users, `asked` withdraws the role's grants for all users. Modifiers narrow the match in the same way.
pub(super) fn withdraws(asked: &Grant, known: &Grant) -> bool {
    (known.policy, &known.roles) == (asked.policy, &asked.roles)
        && (asked.users.is_empty() || asked.users == known.users)
        && asked.modifiers().iter().all(|(it, adds)| known.permissions.contains(it) == *adds)
}

/// The leader refuses this with advice, unless the account was created while the order was under way.
fn check_not_derived(account: Option<&Account>) -> Result<(), Rejection> {
    if account.is_some_and(|account| account.identity.is_some()) {
        Err(Rejection::AccessChanged)
    } else {
        Ok(())
    }
}

impl Access {
    /// A node whose record may be dropped: its key was revoked, or its agents were removed.
    fn dispensable_node(&self) -> Option<KeyId> {
        let used: BTreeSet<KeyId> = self.agents.iter().map(|(_, key)| key).collect();
        let order = |node: &Node| match node.role {
            // A master's certificate alone would let it in again.
            NodeRole::Master(_) => None,
            _ if node.revoked => Some(AgentId(0)),
            NodeRole::Agent(Some(last)) => Some(last),
            NodeRole::Agent(None) => None,
        };
        let unused = self.nodes().filter(|node| !used.contains(&node.key));
        unused.filter_map(|node| Some((order(node)?, node.key))).min().map(|(_, key)| key)
    }

    pub(crate) fn secret_bytes(&self) -> usize {
        self.secrets().map(|secret| secret.sealed.len()).sum()
    }

    pub(crate) fn put_account(&mut self, account: Account) {
        self.drop_account(&account.name);
        for token in &account.tokens {
            self.token_accounts.insert(token.id, account.name.clone());
        }
        self.accounts.insert(account.name.clone(), account);
    }

    fn drop_account(&mut self, name: &str) {
        for token in self.accounts.remove(name).into_iter().flat_map(|account| account.tokens) {
            self.token_accounts.remove(&token.id);
        }
    }
}
