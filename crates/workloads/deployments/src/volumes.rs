//! Which instances the volumes and reservations of the cluster belong to.

use std::collections::BTreeMap;

use proffer_cluster::{AgentId, Cluster, Holder, Volume};
use proffer_marathon::{Claim, PathId, Spec};
use proffer_types::Role;

/// Whose a volume or a reservation is: a numbered instance of a service, whichever task runs it now.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner {
    /// The service.
    pub service: PathId,
    /// The role. A service that is added again in another role has other volumes.
    pub role: Role,
    /// The instance's number.
    pub number: u16,
}

impl Owner {
    pub fn new(spec: &Spec, number: u16) -> Self {
        Self { service: spec.id().clone(), role: Role::new(spec.role()).unwrap_or_default(), number }
    }

    /// The instance that a reservation belongs to.
    pub(crate) fn of(holder: &Holder) -> Option<Self> {
        let (safe, number) = holder.name.strip_prefix("service:")?.rsplit_once('.')?;
        let (service, number) = (PathId::from_safe(safe).ok()?, number.parse().ok()?);
        Some(Self { service, role: holder.role.clone(), number }).filter(|owner| owner.holder() == *holder)
    }

    /// Names its reservation.
    pub fn holder(&self) -> Holder {
        Holder { role: self.role.clone(), name: format!("service:{}.{}", self.service.safe(), self.number) }
    }

    /// The full name of one of its volumes.
    pub fn volume(&self, claim: Claim<'_>) -> String {
        format!("{}/{}", self.role, claim.name(&self.service, self.number))
    }
}

/// The volumes whose names are those of services. For each name the masters' record comes before other copies.
pub(crate) type Volumes = BTreeMap<PathId, Vec<(Owner, Volume)>>;

pub(crate) fn by_owner(cluster: &Cluster) -> Volumes {
    let mut volumes = Volumes::new();
    for volume in cluster.volumes.values().chain(&*cluster.copies) {
        let Some((role, name)) = volume.name.rsplit_once('/') else { continue };
        let (Some((service, number)), Ok(role)) = (Claim::owner(name), Role::new(role)) else { continue };
        volumes.entry(service.clone()).or_default().push((Owner { service, role, number }, volume.clone()));
    }
    volumes.values_mut().for_each(|own| own.sort_by(|a, b| (&a.0, &a.1.name).cmp(&(&b.0, &b.1.name))));
    volumes
}

/// Something to give back, with an offer of `agent` in the owner's role.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Chore {
    /// The agent.
    pub agent: AgentId,
    /// Whose it is.
    pub owner: Owner,
    /// The name of a volume that a user has wiped. `None` stands for the reservation of CPUs, memory and ports.
    pub destroy: Option<String>,
}
