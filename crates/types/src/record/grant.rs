//! Grants, and their syntax: `POLICY[+PERMISSION][-PERMISSION]:ROLE`.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use crate::access::{self, Permission, Policy, Reach, Subtree};
use crate::legacy::grants::implied;
use crate::text::quoted;

/// What an account may do in a part of the role tree. An account has what any of its grants allows.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Grant {
    pub policy: Policy,
    pub roles: Subtree,
    /// The Unix users that its tasks may run as; empty for `nobody` alone. `admin:/` may use all.
    pub users: Vec<String>,
    /// Those of [`Grant::OPTIONAL`] that it has. The policy decides all other permissions.
    pub permissions: BTreeSet<Permission>,
}

impl Grant {
    /// In [`Grant::users`], matches every Unix user.
    pub const ANY_USER: &str = access::Grant::ANY_USER;
    /// The permissions that are granted and withheld individually.
    pub const OPTIONAL: [Permission; 3] =
        [Permission::ChangeNetworks, Permission::LaunchPrivileged, Permission::ProjectSecrets];

    /// A grant without modifiers.
    pub fn new(policy: Policy, roles: Subtree, users: Vec<String>) -> Self {
        Self { permissions: implied(policy, &roles, &users), policy, roles, users }
    }

    /// Parses a grant that names no Unix users.
    pub fn parse(text: &str) -> Result<Self, String> {
        Ok(GrantExpression::parse(text)?.with_users(Vec::new()))
    }

    /// Identifies it among an account's grants, which are sorted by this.
    pub fn key(&self) -> (Policy, &Subtree, &[String]) {
        (self.policy, &self.roles, &self.users)
    }

    /// The permissions that it adds (`true`) or withholds, compared with [`Grant::new`].
    pub fn modifiers(&self) -> Vec<(Permission, bool)> {
        let implied = implied(self.policy, &self.roles, &self.users);
        self.permissions.symmetric_difference(&implied).map(|it| (*it, !implied.contains(it))).collect()
    }

    /// Whether it has modifiers, which need cluster version [`V0_5`](crate::level::V0_5).
    pub fn is_modified(&self) -> bool {
        !self.modifiers().is_empty()
    }

    /// The policy with its modifiers, such as `framework-network.change`.
    pub fn policy_text(&self) -> String {
        let modifier = |(permission, adds)| format!("{}{permission}", if adds { '+' } else { '-' });
        format!("{}{}", self.policy.name(), String::from_iter(self.modifiers().into_iter().map(modifier)))
    }

    /// The roles that a caller must administer to give it. Unix users and privileges affect nodes, which all roles share.
    pub fn scope(&self) -> Subtree {
        let affects_nodes = self.permissions.contains(&Permission::LaunchPrivileged)
            || self.users.iter().any(|user| user != "nobody");
        if affects_nodes { Subtree::All } else { self.roles.clone() }
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.policy_text(), self.roles)
    }
}

/// A grant as it is written, before its Unix users are known.
#[derive(Clone, Debug)]
pub struct GrantExpression {
    policy: Policy,
    pub roles: Subtree,
    added: BTreeSet<Permission>,
    pub withheld: BTreeSet<Permission>,
}

impl GrantExpression {
    /// Parses text such as `operator+task.privileged:ops`. Without a role it covers all roles.
    pub fn parse(text: &str) -> Result<Self, String> {
        const SIGNS: [char; 2] = ['+', '-'];
        let (head, role) = text.split_at(text.find(':').unwrap_or(text.len()));
        let (name, modifiers) = head.split_at(head.find(SIGNS).unwrap_or(head.len()));
        let access::Grant { policy, roles, .. } = access::Grant::parse(&format!("{name}{role}"))?;
        let refuse = |why: &str| Err(format!("{}: {why}", quoted(text)));
        let (mut added, mut withheld) = (BTreeSet::new(), BTreeSet::new());
        for (sign, name) in modifiers.matches(SIGNS).zip(modifiers.split(SIGNS).skip(1)) {
            let Some(permission) = Grant::OPTIONAL.into_iter().find(|it| it.name() == name.trim()) else {
                let names = Grant::OPTIONAL.map(Permission::name).join(", ");
                return refuse(&format!("only {names} can be added with + or withheld with -"));
            };
            if !policy.has_option(permission) {
                return refuse(&format!(
                    "{} always has {permission}; only framework needs it added",
                    policy.name()
                ));
            }
            let set = if sign == "+" { &mut added } else { &mut withheld };
            set.insert(permission);
        }
        if let Some(both) = added.intersection(&withheld).next() {
            return refuse(&format!("{both} is both added and withheld; remove one"));
        }
        if let Some(useless) = added.iter().find(|it| policy.limit(**it) == Reach::No) {
            return refuse(&format!(
                "{useless} needs a policy that launches tasks: framework, operator or admin"
            ));
        }
        if policy == Policy::Admin && roles == Subtree::All && !withheld.is_empty() {
            return refuse(
                "admin:/ controls the masters, so nothing can be withheld from it; use operator, or name a role",
            );
        }
        Ok(Self { policy, roles, added, withheld })
    }

    /// The grant for these Unix users.
    pub fn with_users(&self, users: Vec<String>) -> Grant {
        let plain = Grant::new(self.policy, self.roles.clone(), users);
        Grant { permissions: &(&plain.permissions | &self.added) - &self.withheld, ..plain }
    }
}

/// The permissions of a caller, as authentication has established them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rights {
    /// Any caller on an insecure cluster.
    Open,
    /// An unauthenticated caller while the cluster is being secured. It may do nothing that would outlast that change.
    Tolerated,
    /// An unauthenticated caller on a secured cluster.
    Nobody,
    Agent,
    /// Root on a master.
    Root,
    /// A master's own timers.
    Master,
    /// An account.
    Granted(Arc<[Grant]>),
}
