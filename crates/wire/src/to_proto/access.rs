//! Who may come in: the orders of the log and the records of snapshots.

use bytes::Bytes;
use proffer_types::access::{
    AccessOrder, Account, AccountToken, Authority, JoinToken, KeyId, MachineRecord, Node, NodeKind, NodeRole,
    Policy, Secret, Subtree, UnknownAgent,
};
use proffer_types::record::Grant;
use proffer_types::snapshot::AccessMeta;

use super::providers;
use super::snapshot::moment;
use crate::log::v1 as pb;

pub(super) fn order(order: &AccessOrder, level: u32) -> pb::change_access::Order {
    use pb::change_access::{self as of, Order};
    match order {
        AccessOrder::AddAuthority(given) => Order::AddAuthority(authority(given)),
        AccessOrder::RetireAuthorities { below } => {
            Order::RetireAuthorities(of::RetireAuthorities { below: *below })
        }
        AccessOrder::ReplaceKey { authority: given, masters } => Order::ReplaceKey(of::ReplaceKey {
            authority: Some(authority(given)),
            masters: masters.iter().map(|master| master.0).collect(),
        }),
        AccessOrder::Reseal(given) => Order::Reseal(secret(given)),
        AccessOrder::TrustMasters { from } => Order::TrustMasters(of::TrustMasters { from: *from }),
        AccessOrder::PutMachine(record) => Order::PutMachine(machine(record)),
        AccessOrder::NoteUnknownAgent(agent) => Order::NoteUnknownAgent(unknown_agent(agent)),
        AccessOrder::FinishRestore => Order::FinishRestore(of::FinishRestore {}),
        AccessOrder::Provider(given) => providers::order(given),
        AccessOrder::Protect(protection) => Order::Protect(of::Protect { protection: *protection as u32 }),
        AccessOrder::AddJoinToken(token) => Order::AddJoinToken(join_token(token)),
        AccessOrder::Admit { key: id, kind, name, token, master } => Order::Admit(of::Admit {
            key: key(*id),
            kind: node_kind(*kind),
            name: name.clone(),
            token: token.map(|token| token.0),
            master: master.map(|master| master.0),
        }),
        AccessOrder::RevokeNode { key: id } => Order::RevokeNode(key(*id)),
        AccessOrder::RevokeToken { token } => Order::RevokeToken(token.0),
        AccessOrder::Grant { account, grant } => Order::Grant(one_grant(account, grant, level)),
        AccessOrder::Withdraw { account, grant } => Order::Withdraw(one_grant(account, grant, level)),
        AccessOrder::AddToken { account, token } => Order::AddToken(of::AddToken {
            account: (**account).to_owned(),
            token: Some(account_token(token)),
        }),
        AccessOrder::RemoveAccount { account } => Order::RemoveAccount((**account).to_owned()),
        AccessOrder::GiveFramework { framework, account } => Order::GiveFramework(of::GiveFramework {
            framework: framework.0,
            account: (**account).to_owned(),
        }),
        AccessOrder::PutSecret(given) => Order::PutSecret(secret(given)),
        AccessOrder::DeleteSecret { role, name } => {
            Order::DeleteSecret(of::DeleteSecret { role: role.as_str().into(), name: (**name).to_owned() })
        }
        AccessOrder::Audited { action, object } => {
            Order::Audited(of::Audited { action: *action as u32, object: object.clone() })
        }
    }
}

fn one_grant(account: &str, given: &Grant, level: u32) -> pb::change_access::OneGrant {
    pb::change_access::OneGrant { account: account.to_owned(), grant: Some(grant(given, level)) }
}

fn key(key: KeyId) -> Bytes {
    Bytes::copy_from_slice(&key.0)
}

fn node_kind(kind: NodeKind) -> u32 {
    match kind {
        NodeKind::Master => 1,
        NodeKind::Agent => 2,
    }
}

pub(super) fn meta(meta: &AccessMeta) -> pb::Access {
    pb::Access {
        protection: meta.protection as u32,
        authorities: meta.authorities.iter().map(authority).collect(),
        last_master: meta.last_master.0,
        last_version: meta.last_version,
        master_authority: meta.master_authority,
        previous_ca_tokens: meta.previous_ca_tokens.iter().map(|token| token.0).collect(),
        machines: meta.machines.iter().map(machine).collect(),
        unknown_agents: (meta.unknown_agents.as_ref())
            .map(|agents| pb::UnknownAgents { records: agents.iter().map(unknown_agent).collect() }),
        providers: meta.providers.iter().map(providers::provider).collect(),
    }
}

fn machine(record: &MachineRecord) -> pb::Machine {
    pb::Machine {
        name: record.name.clone(),
        is_new: record.is_new,
        token: record.token.map(|token| token.0),
        fenced_until_ms: record.fenced_until.0,
    }
}

fn unknown_agent(agent: &UnknownAgent) -> pb::UnknownAgent {
    pb::UnknownAgent { key: key(agent.key), hostname: agent.hostname.clone(), address: agent.address.clone() }
}

fn authority(authority: &Authority) -> pb::Authority {
    pb::Authority {
        number: authority.number,
        certificate: Bytes::copy_from_slice(&authority.certificate),
        cross: Bytes::copy_from_slice(&authority.cross),
        key: Bytes::copy_from_slice(&authority.key),
        sealed_with: authority.sealed_with,
    }
}

pub(super) fn node(node: &Node) -> pb::Node {
    pb::Node {
        key: key(node.key),
        name: node.name.clone(),
        kind: node_kind(node.role.kind()),
        id: match node.role {
            NodeRole::Master(id) => Some(id.0),
            NodeRole::Agent(id) => id.map(|id| id.0),
        },
        token: node.token.map(|token| token.0),
        later_tokens: node.later_tokens.iter().map(|token| token.0).collect(),
        revoked: node.revoked,
    }
}

pub(super) fn agent_key((agent, id): &(proffer_types::AgentId, KeyId)) -> pb::AgentKey {
    pb::AgentKey { agent: agent.0, key: key(*id) }
}

pub(super) fn join_token(token: &JoinToken) -> pb::JoinToken {
    pb::JoinToken {
        id: token.id.0,
        secret: Bytes::copy_from_slice(&token.secret),
        kind: node_kind(token.node),
        uses: token.uses,
        until: Some(moment(token.until)),
        revoked: token.revoked,
    }
}

pub(super) fn grant(grant: &Grant, level: u32) -> pb::Grant {
    // Modifiers are refused below that version. Omitting them here would widen the grant.
    let is_typed = level >= proffer_types::level::V0_5 || grant.is_modified();
    let granted = grant.permissions.iter().map(|it| u32::from(it.number())).collect();
    pb::Grant {
        policy: match grant.policy {
            Policy::Viewer => 1,
            Policy::Framework => 2,
            Policy::Operator => 3,
            Policy::Admin => 4,
            Policy::Logs => 5,
        },
        role: match &grant.roles {
            Subtree::All => None,
            Subtree::Below(role) => Some(role.as_str().into()),
        },
        users: grant.users.clone(),
        permissions: is_typed.then_some(pb::grant::Permissions { granted }),
    }
}

pub(super) fn account_token(token: &AccountToken) -> pb::AccountToken {
    pb::AccountToken {
        id: token.id.0,
        secret: Bytes::copy_from_slice(&token.secret),
        until: token.until.map(moment),
        from: token.from.iter().map(ToString::to_string).collect(),
        browser: token.browser,
        session: token.session.as_ref().map(providers::session),
    }
}

pub(super) fn account(account: &Account, level: u32) -> pb::Account {
    pb::Account {
        name: (*account.name).to_owned(),
        revision: account.revision,
        grants: account.grants.iter().map(|it| grant(it, level)).collect(),
        tokens: account.tokens.iter().map(account_token).collect(),
        identity: account.identity.as_ref().map(providers::identity),
    }
}

pub(super) fn secret(secret: &Secret) -> pb::Secret {
    pb::Secret {
        role: secret.role.as_str().into(),
        name: (*secret.name).to_owned(),
        version: secret.version,
        sealed: Bytes::copy_from_slice(&secret.sealed),
        sealed_with: secret.sealed_with,
        wall_ms: secret.wall_ms,
    }
}
