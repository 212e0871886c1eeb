//! What administrators ask for, from messages to orders. Each is checked against what the caller may change.

use std::sync::Arc;

use proffer_registry::Registry;
use proffer_types::access::{
    AccessOrder, AccountToken, JoinToken, KeyId, Network, NodeKind, NodeRole, SERVICES_ACCOUNT, Secret,
    Subtree, TokenId,
};
use proffer_types::command::Rejection;
use proffer_types::event::Refused;
use proffer_types::maintenance::Moment;
use proffer_types::names::check_name;
use proffer_types::record::Grant;
use proffer_types::{Action, AgentId, CallerKind, Framework, FrameworkId, Object, Role};
use proffer_wire::access::v1 as pb;
use proffer_wire::access::v1::change_access_request::Order;
use proffer_wire::status;
use tonic::Status;

use super::{invalid, may_change, may_change_account, may_grant};
use crate::serve::Connection;

/// The order that a message asks for. Those that need this master's keys are made elsewhere.
pub(super) fn parse(
    connection: &Connection,
    registry: &Registry,
    order: Order,
    now: Moment,
) -> Result<AccessOrder, Status> {
    let all = |action| connection.may(action, Object::Cluster);
    Ok(match order {
        Order::AddJoinToken(token) => {
            all(Action::ChangeAccess)?;
            AccessOrder::AddJoinToken(join_token(&token, now)?)
        }
        Order::RevokeToken(pb::RevokeToken { id }) => {
            let token = token_id(&id, "revoke_token.id")?;
            match registry.access().account_of_token(token) {
                Some((account, _)) => may_change_account(connection, registry, &account.name)?,
                None => all(Action::ChangeAccess)?,
            }
            AccessOrder::RevokeToken { token }
        }
        Order::RevokeNode(pb::RevokeNode { agent_id: 0, key })
            if key == proffer_types::access::UNKNOWN_KEYS =>
        {
            all(Action::ChangeAccess)?;
            AccessOrder::FinishRestore
        }
        Order::RevokeNode(pb::RevokeNode { agent_id, key }) => {
            all(Action::ChangeAccess)?;
            let key = match agent_id {
                0 => KeyId::parse(&key)
                    .ok_or_else(|| invalid("revoke_node.key", "is not 64 hexadecimal digits"))?,
                id => {
                    let (access, role) = (registry.access(), NodeRole::Agent(Some(AgentId(id))));
                    // The key of an agent that was removed is still valid.
                    let removed = || access.nodes().find(|node| node.role == role).map(|node| node.key);
                    let key = access.key_of_agent(AgentId(id)).or_else(removed);
                    key.ok_or_else(|| status::rejected(Rejection::UnknownNode))?
                }
            };
            AccessOrder::RevokeNode { key }
        }
        Order::Grant(change) => {
            let (account, grant) = change_grant(change)?;
            may_grant(connection, registry, &account, &grant)?;
            check_not_derived(registry, &account)?;
            check_no_inheritance(registry, &account)?;
            // It could replace one of the managed grants.
            if grant.is_modified() {
                check_not_managed(registry, &account)?;
            }
            AccessOrder::Grant { account, grant }
        }
        Order::Withdraw(change) => {
            let (account, grant) = change_grant(change)?;
            may_grant(connection, registry, &account, &grant)?;
            check_not_managed(registry, &account)?;
            check_not_derived(registry, &account)?;
            AccessOrder::Withdraw { account, grant }
        }
        Order::AddToken(pb::AddToken { account, token }) => {
            let token = token.ok_or_else(|| invalid("add_token.token", "it is missing"))?;
            may_change_account(connection, registry, &account)?;
            check_not_derived(registry, &account)?;
            AccessOrder::AddToken { account: account_name(&account)?, token: account_token(&token, now)? }
        }
        Order::RemoveAccount(pb::RemoveAccount { account }) => {
            may_change_account(connection, registry, &account)?;
            check_not_managed(registry, &account)?;
            AccessOrder::RemoveAccount { account: account_name(&account)? }
        }
        Order::GiveFramework(pb::GiveFramework { framework_id, account }) => {
            all(Action::ChangeAccess)?;
            AccessOrder::GiveFramework {
                framework: FrameworkId(framework_id),
                account: account_name(&account)?,
            }
        }
        Order::DeleteSecret(pb::DeleteSecret { role, name }) => {
            let (role, name) = secret_name(&role, &name)?;
            may_change(connection, Action::ChangeSecret, &Subtree::Below(role.clone()))?;
            AccessOrder::DeleteSecret { role, name }
        }
        Order::Secure(_)
        | Order::RequireEncryption(_)
        | Order::PutSecret(_)
        | Order::RotateAuthority(_)
        | Order::RetireAuthorities(_)
        | Order::ReplaceKeys(_) => return Err(invalid("order", "it is made elsewhere")),
    })
}

/// The permission that an order needs at least, if the order alone tells.
pub(super) fn scope(order: &Order) -> Option<(Action, Subtree)> {
    match order {
        Order::PutSecret(pb::PutSecret { role, .. }) | Order::DeleteSecret(pb::DeleteSecret { role, .. }) => {
            Some((Action::ChangeSecret, Subtree::Below(Role::new(role).ok()?)))
        }
        Order::Grant(change) | Order::Withdraw(change) => {
            Some((Action::ChangeAccess, change.grant.as_ref()?.to_record().ok()?.scope()))
        }
        Order::AddJoinToken(_) | Order::RevokeNode(_) | Order::GiveFramework(_) => {
            Some((Action::ChangeAccess, Subtree::All))
        }
        Order::Secure(_)
        | Order::RequireEncryption(_)
        | Order::RotateAuthority(_)
        | Order::RetireAuthorities(_)
        | Order::ReplaceKeys(_) => Some((Action::ChangeMasters, Subtree::All)),
        Order::RevokeToken(_) | Order::AddToken(_) | Order::RemoveAccount(_) => None,
    }
}

/// Without its account, `proffer-services` would lose its framework, and with it all services.
fn check_not_managed(registry: &Registry, account: &str) -> Result<(), Status> {
    let mut grants = registry.access().account(account).into_iter().flat_map(|account| account.grants.iter());
    if account != SERVICES_ACCOUNT || !grants.any(|grant| grant.users == [Grant::ANY_USER]) {
        return Ok(());
    }
    let reason = format!(
        "the masters manage the account {account}, which runs all services. To invalidate its tokens, run `proffer auth \
         rotate-key`"
    );
    Err(status::refused(&Refused::NotNow { reason }))
}

/// A grant or a token of its own would outlast a person's membership.
fn check_not_derived(registry: &Registry, account: &str) -> Result<(), Status> {
    let access = registry.access();
    let provider = account.split_once(':').and_then(|(prefix, _)| access.provider(prefix));
    let Some(provider) = provider.filter(|_| access.account(account).is_none_or(|it| it.identity.is_some()))
    else {
        return Ok(());
    };
    let reason = format!(
        "the grants of {account} follow from the rules of the provider {0}, and its tokens from signing in: use `proffer auth \
         provider grant {0}` or `withdraw`",
        provider.name
    );
    Err(status::refused(&Refused::NotNow { reason }))
}

/// Before cluster version 7, frameworks keep the name of an account that was revoked. A new account must not get them by it.
fn check_no_inheritance(registry: &Registry, account: &str) -> Result<(), Status> {
    if registry.access().account(account).is_some() {
        return Ok(());
    }
    let owns = |framework: &&Framework| {
        let owner = &framework.owner;
        !framework.is_completed() && owner.kind == CallerKind::Account && *owner.principal == *account
    };
    let Some(framework) = registry.frameworks().find(owns) else { return Ok(()) };
    let reason = format!(
        "a new account {account} would inherit framework {0} from the revoked account of that name: choose another name, or \
         first run `proffer framework teardown {0}`",
        framework.id.text(registry.cluster().unwrap_or_default().tag())
    );
    Err(status::refused(&Refused::NotNow { reason }))
}

pub(super) fn secret_name(role: &str, name: &str) -> Result<(Role, Arc<str>), Status> {
    let role = Role::new(role).map_err(|error| invalid("role", error.to_string()))?;
    check_name(name).map_err(|error| invalid("name", error.to_string()))?;
    Ok((role, name.into()))
}

pub(super) fn put_secret(
    role: Role,
    name: Arc<str>,
    value: &[u8],
    sealed: Vec<u8>,
    sealed_with: u32,
    now: Moment,
) -> Result<AccessOrder, Status> {
    if value.is_empty() {
        return Err(invalid("put_secret.value", "is empty"));
    }
    Ok(AccessOrder::PutSecret(Secret { role, name, version: 0, sealed, sealed_with, wall_ms: now.wall_ms }))
}

fn account_name(name: &str) -> Result<Arc<str>, Status> {
    check_name(name).map_err(|error| invalid("account", error.to_string()))?;
    Ok(name.into())
}

fn change_grant(change: pb::ChangeGrant) -> Result<(Arc<str>, Grant), Status> {
    Ok((account_name(&change.account)?, grant(change.grant)?))
}

pub(super) fn grant(grant: Option<pb::Grant>) -> Result<Grant, Status> {
    let grant = grant.ok_or_else(|| invalid("grant", "it is missing"))?;
    Subtree::parse(&grant.roles).map_err(|error| invalid("grant.roles", error.to_string()))?;
    let mut grant = grant.to_record().map_err(|why| invalid("grant.policy", why))?;
    let users = &mut grant.users;
    users.sort();
    users.dedup();
    if users.iter().any(|user| user.is_empty() || user.chars().any(char::is_control)) {
        return Err(invalid("grant.users", "has an empty name, or a control character"));
    }
    Ok(grant)
}

fn token_id(text: &str, path: &str) -> Result<TokenId, Status> {
    TokenId::parse(text).ok_or_else(|| invalid(path, "is not a token ID (12 characters)"))
}

fn hash(bytes: &[u8]) -> Result<[u8; 32], Status> {
    bytes.try_into().map_err(|_| invalid("secret_sha256", "must be 32 bytes"))
}

fn join_token(token: &pb::JoinToken, now: Moment) -> Result<JoinToken, Status> {
    if token.uses == 0 || token.ttl_ms == 0 {
        return Err(invalid("add_join_token", "uses and ttl_ms must be greater than 0"));
    }
    Ok(JoinToken {
        id: token_id(&token.id, "add_join_token.id")?,
        secret: hash(&token.secret_sha256)?,
        node: if token.for_masters { NodeKind::Master } else { NodeKind::Agent },
        uses: token.uses,
        until: now.plus_ms(token.ttl_ms),
        revoked: false,
    })
}

fn account_token(token: &pb::AccountToken, now: Moment) -> Result<AccountToken, Status> {
    let network = |text: &String| {
        Network::parse(text)
            .ok_or_else(|| invalid("token.from", format!("`{text}` is not a network such as 10.0.0.0/8")))
    };
    Ok(AccountToken {
        id: token_id(&token.id, "token.id")?,
        secret: hash(&token.secret_sha256)?,
        until: (token.ttl_ms > 0).then(|| now.plus_ms(token.ttl_ms)),
        from: token.from.iter().map(network).collect::<Result<_, _>>()?,
        browser: false,
        session: None,
    })
}
