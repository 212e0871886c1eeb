//! Grants without a list of permissions: `volume.change` implies `network.change`, and every Unix user `task.privileged`.

use std::collections::BTreeSet;

use crate::access::{Action, Denied, Grant, Object, Permission, Policy, Reach, Rights, Subtree, Verdict};
use crate::{Caller, record};

/// The [optional permissions](record::Grant::OPTIONAL) of a grant that does not specify them.
pub(crate) fn implied(policy: Policy, roles: &Subtree, users: &[String]) -> BTreeSet<Permission> {
    let has = |action| policy.reach(action) != Reach::No;
    let any_user = (policy == Policy::Admin && *roles == Subtree::All)
        || users.iter().any(|user| user == Grant::ANY_USER);
    let networks = has(Action::ChangeVolumes).then_some(Permission::ChangeNetworks);
    let privileged = (has(Action::Launch) && any_user).then_some(Permission::LaunchPrivileged);
    networks.into_iter().chain(privileged).collect()
}

impl From<Permission> for Action {
    fn from(permission: Permission) -> Self {
        let same = Self::ALL.iter().copied().find(|action| Permission::from(*action) == permission);
        same.unwrap_or(match permission {
            Permission::ChangeNetworks => Self::ChangeVolumes,
            Permission::LaunchPrivileged => Self::Launch,
            Permission::ProjectSecrets => Self::ChangeSecret,
            // No account has this one.
            _ => Self::Maintain,
        })
    }
}

impl From<&Grant> for record::Grant {
    fn from(grant: &Grant) -> Self {
        Self::new(grant.policy, grant.roles.clone(), grant.users.clone())
    }
}

impl From<&Rights> for record::Rights {
    fn from(rights: &Rights) -> Self {
        match rights {
            Rights::Open => Self::Open,
            Rights::Tolerated => Self::Tolerated,
            Rights::Nobody => Self::Nobody,
            Rights::Agent => Self::Agent,
            Rights::Root => Self::Root,
            Rights::Master => Self::Master,
            Rights::Granted(grants) => Self::Granted(grants.iter().map(Into::into).collect()),
        }
    }
}

impl record::Rights {
    /// The frozen type cannot express modifiers, so it omits the grants that have any, as release 0.4 does.
    pub fn to_released(&self) -> Rights {
        match self {
            Self::Open => Rights::Open,
            Self::Tolerated => Rights::Tolerated,
            Self::Nobody => Rights::Nobody,
            Self::Agent => Rights::Agent,
            Self::Root => Rights::Root,
            Self::Master => Rights::Master,
            Self::Granted(grants) => {
                let plain = grants.iter().filter(|grant| !grant.is_modified()).cloned();
                Rights::Granted(
                    plain.map(|it| Grant { policy: it.policy, roles: it.roles, users: it.users }).collect(),
                )
            }
        }
    }
}

impl Grant {
    /// Whether this grant allows everything that `other` does.
    pub fn includes(&self, other: &Self) -> bool {
        record::Grant::from(self).includes(&other.into())
    }
}

impl Rights {
    /// Whether they are enough to do `action` to `object`.
    pub fn allow(&self, action: Action, object: Object<'_>) -> bool {
        record::Rights::from(self).allow(action, object)
    }
}

/// Whether `caller`, which has `rights`, may do `action` to `object`, and why.
///
/// # Errors
/// It may not.
pub fn authorise(
    caller: &Caller,
    rights: &Rights,
    action: Action,
    object: Object<'_>,
) -> Result<Verdict, Denied> {
    record::Rights::from(rights).authorize(caller, action, object)
}
