//! Who may come in: the orders of the log and the records of snapshots.

use proffer_types::access::provider::ProviderOrder;
use proffer_types::access::{
    AccessOrder, Account, AccountToken, Action, Authority, JoinToken, KeyId, MachineRecord, Network, Node,
    NodeKind, NodeRole, Policy, Protection, Secret, Subtree, TokenId, UnknownAgent,
};
use proffer_types::record::Grant;
use proffer_types::snapshot::AccessMeta;
use proffer_types::{AgentId, ClusterTime, FrameworkId, MasterId};

use super::records::{each, there};
use super::snapshot::moment;
use super::{providers, role};
use crate::log::v1 as pb;
use crate::malformed::{Path, Problems};

pub(super) fn order(
    given: pb::change_access::Order,
    at: Path<'_>,
    problems: &mut Problems,
) -> Option<AccessOrder> {
    use pb::change_access::Order;
    let of_provider = |order| AccessOrder::Provider(Box::new(order));
    Some(match given {
        Order::AddAuthority(given) => AccessOrder::AddAuthority(authority(given)),
        Order::RetireAuthorities(given) => AccessOrder::RetireAuthorities { below: given.below },
        Order::ReplaceKey(given) => AccessOrder::ReplaceKey {
            authority: authority(there(given.authority, at.field("authority"), problems)?),
            masters: given.masters.into_iter().map(MasterId).collect(),
        },
        Order::Reseal(given) => AccessOrder::Reseal(secret(given, &at, problems)?),
        Order::TrustMasters(given) => AccessOrder::TrustMasters { from: given.from },
        Order::PutMachine(given) => AccessOrder::PutMachine(machine(given)),
        Order::NoteUnknownAgent(given) => AccessOrder::NoteUnknownAgent(unknown_agent(given, &at, problems)?),
        Order::FinishRestore(_) => AccessOrder::FinishRestore,
        Order::PutProvider(given) => {
            of_provider(ProviderOrder::Put(providers::provider(given, &at, problems)?))
        }
        Order::RemoveProvider(name) => of_provider(ProviderOrder::Remove { provider: name.into() }),
        Order::SetRule(given) => of_provider(providers::set_rule(given, &at, problems)?),
        Order::SignIn(given) => of_provider(providers::sign_in(given, &at, problems)?),
        Order::Renew(given) => of_provider(providers::renew(given, &at, problems)?),
        Order::Protect(given) => AccessOrder::Protect(protection(given.protection, at, problems)?),
        Order::AddJoinToken(given) => AccessOrder::AddJoinToken(join_token(given, &at, problems)?),
        Order::Admit(given) => AccessOrder::Admit {
            key: key(&given.key, at.field("key"), problems)?,
            kind: node_kind(given.kind, at.field("kind"), problems)?,
            name: given.name,
            token: given.token.map(TokenId),
            master: given.master.map(MasterId),
        },
        Order::RevokeNode(given) => AccessOrder::RevokeNode { key: key(&given, at, problems)? },
        Order::RevokeToken(token) => AccessOrder::RevokeToken { token: TokenId(token) },
        Order::Grant(given) => AccessOrder::Grant {
            account: given.account.into(),
            grant: grant(there(given.grant, at.field("grant"), problems)?, &at, problems)?,
        },
        Order::Withdraw(given) => AccessOrder::Withdraw {
            account: given.account.into(),
            grant: grant(there(given.grant, at.field("grant"), problems)?, &at, problems)?,
        },
        Order::AddToken(given) => AccessOrder::AddToken {
            account: given.account.into(),
            token: account_token(there(given.token, at.field("token"), problems)?, &at, problems)?,
        },
        Order::RemoveAccount(account) => AccessOrder::RemoveAccount { account: account.into() },
        Order::GiveFramework(given) => AccessOrder::GiveFramework {
            framework: FrameworkId(given.framework),
            account: given.account.into(),
        },
        Order::PutSecret(given) => AccessOrder::PutSecret(secret(given, &at, problems)?),
        Order::DeleteSecret(given) => AccessOrder::DeleteSecret {
            role: role(&given.role, at.field("role"), problems)?,
            name: given.name.into(),
        },
        Order::Audited(given) => AccessOrder::Audited {
            action: numbered(
                Action::ALL,
                |action| *action as u32,
                given.action,
                at.field("action"),
                problems,
            )?,
            object: given.object,
        },
    })
}

/// What has a number.
fn numbered<T: Copy>(
    all: &[T],
    number_of: impl Fn(&T) -> u32,
    number: u32,
    at: Path<'_>,
    problems: &mut Problems,
) -> Option<T> {
    match all.iter().find(|value| number_of(value) == number) {
        Some(value) => Some(*value),
        None => problems.invalid(at, format_args!("{number} is not supported by this version")),
    }
}

fn protection(number: u32, at: Path<'_>, problems: &mut Problems) -> Option<Protection> {
    numbered(&Protection::ALL, |value| *value as u32, number, at.field("protection"), problems)
}

fn node_kind(number: u32, at: Path<'_>, problems: &mut Problems) -> Option<NodeKind> {
    match number {
        1 => Some(NodeKind::Master),
        2 => Some(NodeKind::Agent),
        _ => problems.invalid(at, format_args!("{number} is not supported by this version")),
    }
}

fn thirty_two(bytes: &[u8], at: Path<'_>, problems: &mut Problems) -> Option<[u8; 32]> {
    match bytes.try_into() {
        Ok(bytes) => Some(bytes),
        Err(_) => problems.invalid(at, format_args!("must be 32 bytes, has {}", bytes.len())),
    }
}

fn key(bytes: &[u8], at: Path<'_>, problems: &mut Problems) -> Option<KeyId> {
    thirty_two(bytes, at, problems).map(KeyId)
}

pub(super) fn meta(given: pb::Access, at: Path<'_>, problems: &mut Problems) -> Option<AccessMeta> {
    let unknown_agents = match given.unknown_agents {
        Some(agents) => Some(each(agents.records, &at, "unknown_agents", problems, unknown_agent)?),
        None => None,
    };
    Some(AccessMeta {
        protection: protection(given.protection, at, problems)?,
        authorities: given.authorities.into_iter().map(authority).collect(),
        last_master: MasterId(given.last_master),
        last_version: given.last_version,
        master_authority: given.master_authority,
        previous_ca_tokens: given.previous_ca_tokens.into_iter().map(TokenId).collect(),
        machines: given.machines.into_iter().map(machine).collect(),
        unknown_agents,
        providers: each(given.providers, &at, "providers", problems, providers::provider)?,
    })
}

fn machine(given: pb::Machine) -> MachineRecord {
    MachineRecord {
        name: given.name,
        is_new: given.is_new,
        token: given.token.map(TokenId),
        fenced_until: ClusterTime(given.fenced_until_ms),
    }
}

fn unknown_agent(given: pb::UnknownAgent, at: &Path<'_>, problems: &mut Problems) -> Option<UnknownAgent> {
    let key = key(&given.key, at.field("key"), problems)?;
    Some(UnknownAgent { key, hostname: given.hostname, address: given.address })
}

fn authority(given: pb::Authority) -> Authority {
    Authority {
        number: given.number,
        certificate: given.certificate.into(),
        cross: given.cross.into(),
        key: given.key.into(),
        sealed_with: given.sealed_with,
    }
}

pub(super) fn node(given: pb::Node, at: &Path<'_>, problems: &mut Problems) -> Option<Node> {
    Some(Node {
        key: key(&given.key, at.field("key"), problems)?,
        name: given.name,
        role: match (node_kind(given.kind, at.field("kind"), problems)?, given.id) {
            (NodeKind::Agent, id) => NodeRole::Agent(id.map(AgentId)),
            (NodeKind::Master, Some(id)) => NodeRole::Master(MasterId(id)),
            (NodeKind::Master, None) => return problems.invalid(at.field("id"), "is missing"),
        },
        token: given.token.map(TokenId),
        later_tokens: given.later_tokens.into_iter().map(TokenId).collect(),
        revoked: given.revoked,
    })
}

pub(super) fn agent_key(
    given: pb::AgentKey,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<(AgentId, KeyId)> {
    Some((AgentId(given.agent), key(&given.key, at.field("key"), problems)?))
}

pub(super) fn join_token(given: pb::JoinToken, at: &Path<'_>, problems: &mut Problems) -> Option<JoinToken> {
    Some(JoinToken {
        id: TokenId(given.id),
        secret: thirty_two(&given.secret, at.field("secret"), problems)?,
        node: node_kind(given.kind, at.field("kind"), problems)?,
        uses: given.uses,
        until: moment(given.until, at.field("until"), problems)?,
        revoked: given.revoked,
    })
}

pub(super) fn grant(given: pb::Grant, at: &Path<'_>, problems: &mut Problems) -> Option<Grant> {
    let policy = given.policy.checked_sub(1).and_then(|at| Policy::ALL.get(at as usize));
    let Some(policy) = policy.copied() else {
        return problems.invalid(at.field("policy"), format_args!("{} is not known", given.policy));
    };
    let roles = match given.role {
        None => Subtree::All,
        Some(path) => Subtree::Below(role(&path, at.field("role"), problems)?),
    };
    let Some(listed) = given.permissions else { return Some(Grant::new(policy, roles, given.users)) };
    let known = |number: &u32| Grant::OPTIONAL.into_iter().find(|it| u32::from(it.number()) == *number);
    let Some(permissions) = listed.granted.iter().map(known).collect() else {
        return problems
            .invalid(at.field("permissions"), format_args!("one of {:?} is not known", listed.granted));
    };
    Some(Grant { policy, roles, users: given.users, permissions })
}

pub(super) fn account_token(
    given: pb::AccountToken,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<AccountToken> {
    Some(AccountToken {
        id: TokenId(given.id),
        secret: thirty_two(&given.secret, at.field("secret"), problems)?,
        until: match given.until {
            None => None,
            until => Some(moment(until, at.field("until"), problems)?),
        },
        from: each(given.from, at, "from", problems, |text, at, problems| match Network::parse(&text) {
            Some(network) => Some(network),
            None => problems.invalid(*at, "is not a network in CIDR notation"),
        })?,
        browser: given.browser,
        session: match given.session {
            None => None,
            Some(session) => Some(providers::session(session, at, problems)?),
        },
    })
}

pub(super) fn account(given: pb::Account, at: &Path<'_>, problems: &mut Problems) -> Option<Account> {
    Some(Account {
        name: given.name.into(),
        revision: given.revision,
        grants: each(given.grants, at, "grants", problems, grant)?.into(),
        tokens: each(given.tokens, at, "tokens", problems, account_token)?,
        identity: given.identity.map(providers::identity),
    })
}

pub(super) fn secret(given: pb::Secret, at: &Path<'_>, problems: &mut Problems) -> Option<Secret> {
    Some(Secret {
        role: role(&given.role, at.field("role"), problems)?,
        name: given.name.into(),
        version: given.version,
        sealed: given.sealed.into(),
        sealed_with: given.sealed_with,
        wall_ms: given.wall_ms,
    })
}
