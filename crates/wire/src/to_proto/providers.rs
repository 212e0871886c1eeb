//! Identity providers and their sessions, in the log and in snapshots.

use std::collections::BTreeSet;

use proffer_types::access::provider::{Claims, Identity, Provider, ProviderOrder, Rule, Session};
use proffer_types::level::V0_6;

use super::access::{account_token, grant};
use super::snapshot::moment;
use crate::log::v1 as pb;
use crate::log::v1::change_access::{self as of, Order};

pub(super) fn order(order: &ProviderOrder) -> Order {
    match order {
        ProviderOrder::Put(given) => Order::PutProvider(provider(given)),
        ProviderOrder::Remove { provider } => Order::RemoveProvider(provider.to_string()),
        ProviderOrder::SetRule { provider, rule: given, present } => Order::SetRule(of::SetRule {
            provider: provider.to_string(),
            rule: Some(rule(given)),
            present: *present,
        }),
        ProviderOrder::SignIn { account, issuer, identity: given, token, proof } => {
            Order::SignIn(of::SignIn {
                account: account.to_string(),
                issuer: issuer.clone(),
                identity: Some(identity(given)),
                token: Some(account_token(token)),
                proof: proof.clone(),
            })
        }
        ProviderOrder::Renew { token, matched, refresh, confirmed } => Order::Renew(of::Renew {
            token: token.0,
            matched: matched.as_ref().map(conditions).unwrap_or_default(),
            keeps_matched: matched.is_none(),
            refresh: refresh.clone().into(),
            confirmed: Some(moment(*confirmed)),
        }),
    }
}

pub(super) fn provider(provider: &Provider) -> pb::Provider {
    pb::Provider {
        name: provider.name.to_string(),
        issuer: provider.issuer.clone(),
        audience: provider.audience.clone(),
        for_pipelines: provider.for_pipelines,
        client_secret: provider.client_secret.clone().into(),
        ca: provider.ca.clone(),
        scopes: provider.scopes.clone(),
        dashboard: provider.dashboard.clone(),
        session_ms: provider.session_ms,
        recheck_ms: provider.recheck_ms,
        rules: provider.rules.iter().map(rule).collect(),
    }
}

fn rule(rule: &Rule) -> pb::ProviderRule {
    pb::ProviderRule {
        claims: Some(pb::Claims { values: rule.claims.clone() }),
        grant: Some(grant(&rule.grant, V0_6)),
    }
}

fn conditions(matched: &BTreeSet<Claims>) -> Vec<pb::Claims> {
    matched.iter().map(|claims| pb::Claims { values: claims.clone() }).collect()
}

pub(super) fn identity(identity: &Identity) -> pb::Identity {
    pb::Identity {
        provider: identity.provider.to_string(),
        subject: identity.subject.clone(),
        matched: conditions(&identity.matched),
    }
}

pub(super) fn session(session: &Session) -> pb::ProviderSession {
    pb::ProviderSession {
        refresh: session.refresh.clone().into(),
        confirmed: Some(moment(session.confirmed)),
        ends: Some(moment(session.ends)),
    }
}
