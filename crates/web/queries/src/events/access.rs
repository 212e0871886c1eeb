//! What became true of who may come in, for those who administer that. No secret and no token is part of it.

use proffer_registry::{Access, AccessChange, Registry};
use proffer_types::access::{NodeRole, Subtree, TokenId};
use proffer_types::record::Grant;
use proffer_types::{Action, Caller, CallerKind, CellTag, Object, Sight};

/// The word for it; `None` for what is only bookkeeping, and for what only the audit log has.
pub(super) fn kind(change: &AccessChange) -> Option<&'static str> {
    Some(match change {
        AccessChange::AuthorityAdded { .. } => "ACCESS_CA_ADDED",
        AccessChange::AuthoritiesRetired { .. } => "ACCESS_CA_RETIRED",
        AccessChange::KeyReplaced { .. } => "ACCESS_KEY_REPLACED",
        AccessChange::Protected(_) => "ACCESS_ENCRYPTION",
        AccessChange::JoinTokenAdded { .. } | AccessChange::TokenAdded { .. } => "ACCESS_TOKEN_ADDED",
        AccessChange::TokenRevoked { .. } => "ACCESS_TOKEN_REVOKED",
        AccessChange::NodeJoined { .. } => "ACCESS_NODE_JOINED",
        AccessChange::NodeRevoked { .. } => "ACCESS_NODE_REVOKED",
        AccessChange::Granted { .. } => "ACCESS_GRANTED",
        AccessChange::Withdrawn { .. } => "ACCESS_WITHDRAWN",
        AccessChange::AccountRemoved { .. } => "ACCESS_ACCOUNT_REMOVED",
        AccessChange::FrameworkGiven { .. } => "ACCESS_FRAMEWORK_GIVEN",
        AccessChange::FrameworkTaken { .. } => "ACCESS_FRAMEWORK_TAKEN",
        AccessChange::SecretPut { .. } => "ACCESS_SECRET_PUT",
        AccessChange::SecretDeleted { .. } => "ACCESS_SECRET_DELETED",
        AccessChange::ProviderChanged { .. } => "ACCESS_PROVIDER_CHANGED",
        AccessChange::ProviderRemoved { .. } => "ACCESS_PROVIDER_REMOVED",
        AccessChange::GrantsDerived { .. } => "ACCESS_GRANTS_CHANGED",
        AccessChange::SignedIn { .. } => "ACCESS_SIGNED_IN",
        AccessChange::MastersTrusted { .. }
        | AccessChange::SessionRenewed
        | AccessChange::SecretResealed { .. }
        | AccessChange::AgentBound { .. }
        | AccessChange::AgentUnbound { .. }
        | AccessChange::Audited { .. } => return None,
    })
}

/// The parts of the role tree that it is about. Whoever administers all of them is told.
pub(super) fn parts(access: &Access, change: &AccessChange) -> Vec<Subtree> {
    let of = |grants: &[Grant]| match grants {
        // Such an account may have had any.
        [] => vec![Subtree::All],
        grants => grants.iter().map(|grant| grant.roles.clone()).collect(),
    };
    let of_account = |name: &str| of(access.account(name).map_or(&[][..], |account| &account.grants));
    match change {
        // Every administrator sees which authorities there are.
        AccessChange::AuthorityAdded { .. }
        | AccessChange::AuthoritiesRetired { .. }
        | AccessChange::KeyReplaced { .. }
        | AccessChange::Protected(_) => Vec::new(),
        AccessChange::Withdrawn { account, grant } => {
            let left = access.account(account).map_or(&[][..], |account| &account.grants);
            of(&[left, std::slice::from_ref(grant)].concat())
        }
        AccessChange::AccountRemoved { grants, .. } => of(grants),
        AccessChange::GrantsDerived { account, before } => {
            of(&[access.account(account).map_or(&[][..], |account| &account.grants), before].concat())
        }
        AccessChange::Granted { account, .. }
        | AccessChange::SignedIn { account, .. }
        | AccessChange::TokenAdded { account, .. }
        | AccessChange::TokenRevoked { account: Some(account), .. }
        | AccessChange::FrameworkGiven { account, .. }
        | AccessChange::FrameworkTaken { account, .. } => of_account(account),
        AccessChange::SecretPut { role, .. } | AccessChange::SecretDeleted { role, .. } => {
            vec![Subtree::Below(role.clone())]
        }
        _ => vec![Subtree::All],
    }
}

/// Whether somebody administers all of these parts.
pub(super) fn is_seen(parts: &[Subtree], sight: &Sight) -> bool {
    let may = |object| sight.may(Action::ChangeAccess, object);
    may(Object::Any)
        && parts.iter().all(|part| match part {
            Subtree::All => may(Object::Cluster),
            Subtree::Below(role) => may(Object::Role { role, own: false, user: None }),
        })
}

/// What happened and who did it, as the state is right after it.
pub(super) fn text(registry: &Registry, caller: &Caller, change: &AccessChange) -> String {
    let what = what(registry.access(), change, registry.cluster().unwrap_or_default().tag());
    match caller.kind {
        CallerKind::Account | CallerKind::Root => format!("{what}, by {caller}"),
        CallerKind::Anonymous | CallerKind::Master | CallerKind::Agent => what,
    }
}

fn what(access: &Access, change: &AccessChange, cell: CellTag) -> String {
    match change {
        AccessChange::AuthorityAdded { number } => format!("CA {number} is now the signing CA"),
        AccessChange::AuthoritiesRetired { below } => format!("CAs older than CA {below} were retired"),
        AccessChange::KeyReplaced { number } => format!("the cluster key was rotated to key {number}"),
        AccessChange::Protected(protection) => format!("encryption is {}", protection.name()),
        AccessChange::JoinTokenAdded { token } => match access.join_token(*token) {
            Some(known) => format!("join token {token} is for {} {}s", known.uses, known.node.name()),
            None => format!("join token {token} was created"),
        },
        AccessChange::TokenAdded { account, token } if is_browsers(access, *token) => {
            format!("account {account} signed in with a browser: token {token}")
        }
        AccessChange::TokenAdded { account, token } => format!("account {account} has a new token, {token}"),
        AccessChange::TokenRevoked { account: Some(account), token } => {
            format!("token {token} of account {account} was revoked")
        }
        AccessChange::TokenRevoked { account: None, token } => format!("join token {token} was revoked"),
        AccessChange::NodeJoined { key } | AccessChange::NodeRevoked { key } => {
            let node = access.node(*key);
            let name = node.map(|node| node.name.as_str()).unwrap_or_default();
            let kind = match node.map(|node| node.role) {
                Some(NodeRole::Master(id)) => format!("master {}", id.0),
                _ => "an agent".to_owned(),
            };
            let verb =
                if matches!(change, AccessChange::NodeJoined { .. }) { "joined" } else { "was revoked" };
            format!("the key {:.16} of {kind} on {name} {verb}", key.to_string())
        }
        AccessChange::Granted { account, grant } => {
            format!("account {account} was granted {}", granted(grant))
        }
        AccessChange::Withdrawn { account, grant } => format!("account {account} lost {}", granted(grant)),
        AccessChange::AccountRemoved { account, .. } => format!("account {account} was removed"),
        AccessChange::ProviderChanged { provider } => format!("identity provider {provider} was changed"),
        AccessChange::ProviderRemoved { provider } => format!("identity provider {provider} was removed"),
        AccessChange::SignedIn { account, token } => format!("account {account} signed in: token {token}"),
        AccessChange::GrantsDerived { account, .. } => {
            match Vec::from_iter(access.account(account).iter().flat_map(|it| it.grants.iter()).map(granted))
                .as_slice()
            {
                [] => {
                    format!("account {account} matches no rule of its provider, so its sessions have ended")
                }
                [first, _, _, _, _, more @ ..] => {
                    format!("account {account} now has {first} and {} other grants", more.len() + 4)
                }
                grants => format!("account {account} now has {}", grants.join(", ")),
            }
        }
        AccessChange::FrameworkGiven { framework, account } => {
            format!("framework {} was given to account {account}", framework.text(cell))
        }
        AccessChange::FrameworkTaken { framework, account } => {
            format!("framework {} belongs to account {account}", framework.text(cell))
        }
        AccessChange::SecretPut { role, name, version } => {
            format!("secret {role}/{name} has version {version}")
        }
        AccessChange::SecretDeleted { role, name } => format!("secret {role}/{name} was deleted"),
        _ => String::new(),
    }
}

fn is_browsers(access: &Access, token: TokenId) -> bool {
    access.account_of_token(token).is_some_and(|(_, token)| token.browser)
}

fn granted(grant: &Grant) -> String {
    match grant.users.as_slice() {
        [] => grant.to_string(),
        users => format!("{grant} as user {}", users.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use proffer_registry::Registry;
    use proffer_types::access::{AccessOrder, AccountToken};
    use proffer_types::command::{AdminId, Command, Entry};
    use proffer_types::record::Rights;
    use proffer_types::{ClusterTime, RequestId};

    use super::*;
    use crate::events::{Cursor, Feed, of};

    fn account(name: &str, grant: &str) -> Sight {
        let caller = Caller { principal: name.into(), kind: CallerKind::Account, revision: 1 };
        Sight::new(caller, Rights::Granted([Grant::parse(grant).expect("a grant")].into()))
    }

    #[test]
    fn administrators_are_told_of_what_is_theirs() {
        let (mut registry, feed) = (Registry::new(), Feed::default());
        let grant = |account: &str, grant: &str| {
            let grant = Grant::parse(grant).expect("a grant");
            AccessOrder::Grant { account: account.into(), grant }
        };
        let token = AccountToken {
            id: TokenId(1),
            secret: [1; 32],
            until: None,
            from: Vec::new(),
            browser: false,
            session: None,
        };
        let former = Grant::parse("framework:engineering").expect("a grant");
        let orders = [
            grant("ci", "framework:eng"),
            grant("ci-2", "framework:engineering"),
            AccessOrder::AddToken { account: "ci".into(), token },
            AccessOrder::Withdraw { account: "ci-2".into(), grant: former },
            AccessOrder::RevokeToken { token: TokenId(1) },
            AccessOrder::RemoveAccount { account: "ci".into() },
        ];
        for (index, order) in (1..).zip(orders) {
            let call = AdminId { request: RequestId(index.into()), time: ClusterTime(0) };
            let caller = Caller { principal: "master/1".into(), kind: CallerKind::Root, revision: 0 };
            let command = Command::ChangeAccess { call, order };
            let entry = Entry { term: 1, time: ClusterTime(0), wall_ms: 0, caller, command };
            let changes = registry.apply(index, 1, &entry);
            feed.push(index, None, of(&registry, index, &entry, changes));
        }
        let told = |sight: &Sight| {
            let events = feed.read(sight, Some(Cursor::default()), 100).expect("all is kept").events;
            events.iter().map(|event| event.told().text).collect::<Vec<_>>()
        };
        let by = ", by root on master/1";
        let of_ci = [
            format!("account ci was granted framework:eng{by}"),
            format!("account ci has a new token, {}{by}", TokenId(1)),
            format!("token {} of account ci was revoked{by}", TokenId(1)),
            format!("account ci was removed{by}"),
        ];
        assert_eq!(told(&account("lead", "admin:eng")), of_ci);
        assert_eq!(told(&account("ops", "admin:/")).len(), 6);
        for grant in ["viewer:/", "operator:/", "framework:eng", "admin:eng/web"] {
            assert_eq!(told(&account("ci", grant)), [""; 0], "{grant}");
        }
    }
}
