//! What administrators are told. Secrets of tokens, sealed keys and values are never part of it.

use proffer_registry::Access;
use proffer_types::Caller;
use proffer_types::access::{
    Account, AccountToken, Authority, Denied, JoinToken, Node, NodeKind, NodeRole, Secret, Subtree, Verdict,
};
use proffer_types::record::Grant;
use proffer_wire::access::v1 as pb;

/// What somebody may know who `sees` the accounts of parts of the role tree, and their `secrets`.
pub(super) fn access(
    access: &Access,
    sees: &dyn Fn(&Subtree) -> bool,
    secrets: &dyn Fn(&Subtree) -> bool,
) -> pb::GetAccessResponse {
    let everything = sees(&Subtree::All);
    let within = |grants: &[Grant]| grants.iter().all(|grant| sees(&grant.roles));
    // One without grants may have had any.
    let whole = |account: &&Account| everything || !account.grants.is_empty() && within(&account.grants);
    pb::GetAccessResponse {
        encryption: access.protection().name().into(),
        authorities: access.authorities().iter().map(authority).collect(),
        accounts: access.accounts().filter(whole).map(|one| account(access, one)).collect(),
        join_tokens: access.join_tokens().filter(|_| everything).map(|one| join_token(access, one)).collect(),
        nodes: access.nodes().filter(|_| everything).map(node).collect(),
        secrets: access
            .secrets()
            .filter(|one| secrets(&Subtree::Below(one.role.clone())))
            .filter(|one| !one.name.starts_with(proffer_types::access::REVISION_SECRET))
            .map(secret)
            .collect(),
        ..pb::GetAccessResponse::default()
    }
}

pub(super) fn authority(authority: &Authority) -> pb::Authority {
    pb::Authority {
        number: authority.number,
        certificate: authority.certificate.clone().into(),
        cross: authority.cross.clone().into(),
        ..pb::Authority::default()
    }
}

fn account(access: &Access, account: &Account) -> pb::Account {
    pb::Account {
        name: (*account.name).into(),
        grants: account.grants.iter().map(pb::Grant::from_record).collect(),
        tokens: account.tokens.iter().map(|one| account_token(access, one)).collect(),
    }
}

fn account_token(access: &Access, token: &AccountToken) -> pb::AccountToken {
    pb::AccountToken {
        id: token.id.to_string(),
        until_ms: token.session.as_ref().map(|it| it.ends).or(token.until).map_or(0, |until| until.wall_ms),
        from: token.from.iter().map(ToString::to_string).collect(),
        browser: token.browser,
        previous_ca: access.pins_previous_ca(token.id),
        ..pb::AccountToken::default()
    }
}

fn join_token(access: &Access, token: &JoinToken) -> pb::JoinToken {
    pb::JoinToken {
        id: token.id.to_string(),
        for_masters: token.node == NodeKind::Master,
        uses: token.uses,
        until_ms: token.until.wall_ms,
        revoked: token.revoked,
        previous_ca: access.pins_previous_ca(token.id),
        ..pb::JoinToken::default()
    }
}

fn node(node: &Node) -> pb::Node {
    let (agent_id, master_id) = match node.role {
        NodeRole::Agent(agent) => (agent.map_or(0, |agent| agent.0), 0),
        NodeRole::Master(master) => (0, master.0),
    };
    pb::Node {
        key: node.key.to_string(),
        hostname: node.name.clone(),
        agent_id,
        master_id,
        token_id: node.token.map(|token| token.to_string()).unwrap_or_default(),
        revoked: node.revoked,
    }
}

fn secret(secret: &Secret) -> pb::Secret {
    pb::Secret {
        role: secret.role.as_str().into(),
        name: (*secret.name).into(),
        version: secret.version,
        changed_ms: secret.wall_ms,
    }
}

/// Whether something is allowed, and by what.
pub(super) fn verdict(caller: &Caller, verdict: Result<Verdict, Denied>) -> pb::CheckAccessResponse {
    let (allowed, by) = match verdict {
        Ok(Verdict::Always) => (true, None),
        Ok(Verdict::By(by)) => (true, Some(by)),
        Err(denied) => (false, denied.needed.map(|grant| *grant)),
    };
    pb::CheckAccessResponse {
        allowed,
        caller: caller.to_string(),
        grant: by.as_ref().map(pb::Grant::from_record),
    }
}
