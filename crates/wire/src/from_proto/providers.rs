//! Identity providers and their sessions, in the log and in snapshots.

use proffer_types::access::TokenId;
use proffer_types::access::provider::{Identity, Provider, ProviderOrder, Rule, Session};

use super::access::{account_token, grant};
use super::records::{each, there};
use super::snapshot::moment;
use crate::log::v1 as pb;
use crate::log::v1::change_access as of;
use crate::malformed::{Path, Problems};

pub(super) fn set_rule(given: of::SetRule, at: &Path<'_>, problems: &mut Problems) -> Option<ProviderOrder> {
    let rule = rule(there(given.rule, at.field("rule"), problems)?, at, problems)?;
    Some(ProviderOrder::SetRule { provider: given.provider.into(), rule, present: given.present })
}

pub(super) fn sign_in(given: of::SignIn, at: &Path<'_>, problems: &mut Problems) -> Option<ProviderOrder> {
    Some(ProviderOrder::SignIn {
        account: given.account.into(),
        issuer: given.issuer,
        identity: identity(there(given.identity, at.field("identity"), problems)?),
        token: account_token(there(given.token, at.field("token"), problems)?, at, problems)?,
        proof: given.proof,
    })
}

pub(super) fn renew(given: of::Renew, at: &Path<'_>, problems: &mut Problems) -> Option<ProviderOrder> {
    Some(ProviderOrder::Renew {
        token: TokenId(given.token),
        matched: (!given.keeps_matched)
            .then(|| given.matched.into_iter().map(|claims| claims.values).collect()),
        refresh: given.refresh.into(),
        confirmed: moment(given.confirmed, at.field("confirmed"), problems)?,
    })
}

pub(super) fn provider(given: pb::Provider, at: &Path<'_>, problems: &mut Problems) -> Option<Provider> {
    Some(Provider {
        name: given.name.into(),
        issuer: given.issuer,
        audience: given.audience,
        for_pipelines: given.for_pipelines,
        client_secret: given.client_secret.into(),
        ca: given.ca,
        scopes: given.scopes,
        dashboard: given.dashboard,
        session_ms: given.session_ms,
        recheck_ms: given.recheck_ms,
        rules: each(given.rules, at, "rules", problems, rule)?.into_iter().collect(),
    })
}

fn rule(given: pb::ProviderRule, at: &Path<'_>, problems: &mut Problems) -> Option<Rule> {
    Some(Rule {
        claims: there(given.claims, at.field("claims"), problems)?.values,
        grant: grant(there(given.grant, at.field("grant"), problems)?, at, problems)?,
    })
}

pub(super) fn identity(given: pb::Identity) -> Identity {
    let matched = given.matched.into_iter().map(|claims| claims.values).collect();
    Identity { provider: given.provider.into(), subject: given.subject, matched }
}

pub(super) fn session(given: pb::ProviderSession, at: &Path<'_>, problems: &mut Problems) -> Option<Session> {
    Some(Session {
        refresh: given.refresh.into(),
        confirmed: moment(given.confirmed, at.field("confirmed"), problems)?,
        ends: moment(given.ends, at.field("ends"), problems)?,
    })
}
