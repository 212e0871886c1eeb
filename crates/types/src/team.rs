//! Teams. A team is a top-level role with everything under it, and with its part of the public agents.

use crate::resources::Quantities;
use crate::{NameError, Resources, Role};

/// The role of the cluster's own secrets. No team needs a grant on it.
pub const CLUSTER_ROLE: &str = "proffer";
/// The role of the edge proxy. Grants on `slave_public` do not cover it.
pub const EDGE_ROLE: &str = "slave_public/proffer";
/// What a public agent keeps for the edge proxy: thousandths of a CPU, and bytes of memory.
pub const EDGE_RESERVATION: (u64, u64) = (110, 136 << 20);
/// The first port that a task can bind without privileges.
const UNPRIVILEGED: u64 = 1_024;

impl Role {
    /// The role `slave_public/ROLE`, in which this role's tasks run on public agents.
    ///
    /// # Errors
    /// The name would be too long, or this is `*`.
    pub fn on_public(&self) -> Result<Self, NameError> {
        Self::new(&format!("{}/{self}", Self::public()))
    }

    /// The reverse of [`Self::on_public`]. That role's limit counts what this one holds.
    pub fn tenant(&self) -> Option<Self> {
        Self::new(self.tenant_path()?).ok()
    }

    /// The name of the team that this role belongs to.
    pub fn team(&self) -> &str {
        team_of(self.tenant_path().unwrap_or(self.as_str()))
    }

    fn tenant_path(&self) -> Option<&str> {
        self.as_str().strip_prefix(Self::PUBLIC)?.strip_prefix('/')
    }

    /// Whether this is [`EDGE_ROLE`] or a role under it.
    pub fn is_edge(&self) -> bool {
        self.tenant_path().is_some_and(|path| team_of(path) == CLUSTER_ROLE)
    }
}

/// The first component of a role's path.
pub fn team_of(role: &str) -> &str {
    role.split('/').next().unwrap_or(role)
}

impl Resources {
    /// The amounts that count for the [tenant](Role::tenant) of the role that holds them: those that are unreserved, or
    /// reserved for all of `slave_public`.
    pub fn tenant_amounts(&self) -> Quantities {
        let counted = self.entries().iter().filter(|entry| {
            entry.attribution.role().is_none_or(Role::is_public) && !entry.attribution.is_revocable()
        });
        counted.fold(Quantities::default(), |sum, entry| sum.saturating_add(&entry.quantities.only_scalars()))
    }

    /// Whether it has a port below 1024. On public agents these are the edge proxy's, and no tenant's.
    pub fn has_privileged_port(&self) -> bool {
        self.entries()
            .iter()
            .any(|entry| entry.quantities.ports().iter().any(|(first, _)| first < UNPRIVILEGED))
    }
}

/// The size of a table that teams share, if one team may fill `limit` of it. The rest is for the other teams.
pub const fn shared(limit: usize) -> usize {
    limit + limit / 2
}

/// Whether a shared table may grow to `total`, of which the growing team would hold `own`.
pub fn has_room(limit: usize, total: usize, own: impl FnOnce() -> usize) -> bool {
    total <= limit || (total <= shared(limit) && own() <= limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_roles_belong_to_their_tenants() {
        let role = |text| Role::new(text).unwrap();
        assert_eq!(role("eng/web").on_public().unwrap().tenant(), Some(role("eng/web")));
        assert_eq!(role(CLUSTER_ROLE).on_public(), Ok(role(EDGE_ROLE)));
        let roles = ["eng/web", "slave_public/eng/web", "slave_public", "slave_publicity/x"].map(role);
        assert_eq!(roles.each_ref().map(Role::team), ["eng", "eng", "slave_public", "slave_publicity"]);
    }
}
