//! Identity providers, and the accounts whose grants follow from their rules.

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_types::access::provider::{
    Claims, Identity, PROVIDERS_MAX, Provider, ProviderOrder, RULES_MAX, Rule,
};
use proffer_types::access::{Account, AccountToken, TokenId};
use proffer_types::command::Rejection;
use proffer_types::limits::{ACCOUNTS_MAX, SESSIONS_PER_PIPELINE, TOKENS_PER_ACCOUNT};
use proffer_types::maintenance::Moment;

use super::Step;
use crate::AccessChange;

impl Step<'_> {
    pub(super) fn change_provider(&mut self, order: &ProviderOrder) -> Result<(), Rejection> {
        match order {
            ProviderOrder::Put(provider) => self.put_provider(provider),
            ProviderOrder::Remove { provider } => self.remove_provider(provider),
            ProviderOrder::SetRule { provider, rule, present } => self.set_rule(provider, rule, *present),
            ProviderOrder::SignIn { account, issuer, identity, token, .. } => {
                self.sign_in(account, issuer, identity, token)
            }
            ProviderOrder::Renew { token, matched, refresh, confirmed } => {
                self.renew(*token, matched.as_ref(), refresh, *confirmed)
            }
        }
    }

    /// The leader has checked that it exists, so it has been removed since.
    fn known_provider(&self, name: &str) -> Result<&Provider, Rejection> {
        self.state.access.provider(name).ok_or(Rejection::AccessChanged)
    }

    fn store_provider(&mut self, provider: Provider) {
        let (name, providers) = (provider.name.clone(), &mut self.access_meta().providers);
        providers.retain(|other| other.name != name);
        providers.insert(providers.partition_point(|other| other.name < name), provider);
        self.tell_access(AccessChange::ProviderChanged { provider: name });
    }

    fn put_provider(&mut self, provider: &Provider) -> Result<(), Rejection> {
        let rules = match self.state.access.provider(&provider.name) {
            Some(known) if known.has_same_subjects(provider) => known.rules.clone(),
            None if self.state.access.providers().len() < PROVIDERS_MAX => BTreeSet::new(),
            _ => return Err(Rejection::AccessChanged),
        };
        self.store_provider(Provider { rules, ..provider.clone() });
        Ok(())
    }

    fn remove_provider(&mut self, name: &Arc<str>) -> Result<(), Rejection> {
        self.known_provider(name)?;
        for account in Vec::from_iter(self.state.access.accounts_of(name).map(|it| it.name.clone())) {
            self.remove_account(&account)?;
        }
        self.access_meta().providers.retain(|other| other.name != *name);
        self.tell_access(AccessChange::ProviderRemoved { provider: name.clone() });
        Ok(())
    }

    fn set_rule(&mut self, name: &str, rule: &Rule, present: bool) -> Result<(), Rejection> {
        let mut provider = self.known_provider(name)?.clone();
        let before = provider.rules.len();
        // As with an account's grants, a new one replaces one that differs only in its modifiers.
        let is_meant = |known: &Rule| match present {
            true => known.grant.key() == rule.grant.key(),
            false => super::access::withdraws(&rule.grant, &known.grant),
        };
        provider.rules.retain(|known| known.claims != rule.claims || !is_meant(known));
        if present {
            provider.rules.insert(rule.clone());
        } else if provider.rules.len() == before {
            return Err(Rejection::UnknownGrant);
        }
        if provider.rules.len() > RULES_MAX {
            return Err(Rejection::TooManyGrants);
        }
        self.store_provider(provider);
        let is_affected =
            |it: &&Account| it.identity.as_ref().is_some_and(|it| it.matched.contains(&rule.claims));
        for account in Vec::from_iter(self.state.access.accounts_of(name).filter(is_affected).cloned()) {
            self.store_managed(account);
        }
        Ok(())
    }

    /// Derives its grants. Its revision stays if they do, so that a sign-in or a renewal fails no call that is under way.
    fn store_managed(&mut self, mut account: Account) {
        let derive = |it: &Identity| Some(self.state.access.provider(&it.provider)?.grants(&it.matched));
        let grants = account.identity.as_ref().and_then(derive).unwrap_or_default();
        if grants != account.grants {
            account.revision = self.index;
            if grants.is_empty() {
                account.tokens.clear();
            }
            let before = std::mem::replace(&mut account.grants, grants);
            self.tell_access(AccessChange::GrantsDerived { account: account.name.clone(), before });
        }
        self.state.access.put_account(account);
    }

    fn sign_in(
        &mut self,
        name: &Arc<str>,
        issuer: &str,
        identity: &Identity,
        token: &AccountToken,
    ) -> Result<(), Rejection> {
        let (access, provider) = (&self.state.access, self.known_provider(&identity.provider)?);
        let known = access.account_of_subject(&identity.provider, &identity.subject);
        let has_name = known.map_or_else(|| access.account(name).is_none(), |known| known.name == *name);
        if !has_name || provider.issuer != issuer || provider.grants(&identity.matched).is_empty() {
            return Err(Rejection::AccessChanged);
        }
        let sessions_max = if provider.for_pipelines { SESSIONS_PER_PIPELINE } else { TOKENS_PER_ACCOUNT };
        self.check_new_token(token.id)?;
        let now = self.moment();
        // A session whose lease has expired continues when its provider returns.
        let lasts = |token: &AccountToken| {
            token.session.as_ref().map(|it| it.ends).or(token.until).is_some_and(|it| !it.has_come(now))
        };
        let mut account =
            known.cloned().unwrap_or_else(|| Account { name: name.clone(), ..Account::default() });
        if known.is_none() && access.accounts.len() >= ACCOUNTS_MAX {
            let owners = BTreeSet::from_iter(self.state.frameworks().map(|it| &it.owner.principal));
            let is_idle = |it: &&Account| {
                it.identity.is_some() && !it.tokens.iter().any(lasts) && !owners.contains(&it.name)
            };
            let oldest = access.accounts().filter(is_idle).min_by_key(|it| it.revision);
            self.remove_account(&oldest.ok_or(Rejection::TooManyAccounts)?.name.clone())?;
        }
        account.tokens.retain(lasts);
        if account.tokens.len() >= sessions_max {
            let oldest = account.tokens.remove(0).id;
            account.revision = self.index;
            self.tell_access(AccessChange::TokenRevoked { token: oldest, account: Some(name.clone()) });
        }
        account.tokens.push(token.clone());
        self.store_managed(Account { identity: Some(identity.clone()), ..account });
        self.tell_access(AccessChange::SignedIn { account: name.clone(), token: token.id });
        Ok(())
    }

    fn renew(
        &mut self,
        id: TokenId,
        matched: Option<&BTreeSet<Claims>>,
        refresh: &[u8],
        confirmed: Moment,
    ) -> Result<(), Rejection> {
        let mut account = self.state.access.account_of_token(id).ok_or(Rejection::UnknownToken)?.0.clone();
        let token = account.tokens.iter_mut().find(|token| token.id == id).ok_or(Rejection::UnknownToken)?;
        let (Some(session), Some(identity)) = (&mut token.session, &mut account.identity) else {
            return Err(Rejection::UnknownToken);
        };
        (session.refresh, session.confirmed) = (refresh.to_vec(), confirmed);
        token.until = Some(session.lease());
        if let Some(matched) = matched {
            identity.matched.clone_from(matched);
        }
        self.store_managed(account);
        self.tell_access(AccessChange::SessionRenewed);
        Ok(())
    }
}
