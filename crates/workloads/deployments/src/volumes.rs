//! Persistent volumes and reservations, as the masters report them.

use std::collections::BTreeMap;

use proffer_marathon::{Claim, PathId, Spec};

use crate::{AgentId, Pools};

/// Whose a volume or a reservation is: a numbered instance of a service, whichever task runs it now.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner {
    /// The service.
    pub service: PathId,
    /// The role. A service that is added again in another role has other volumes.
    pub role: String,
    /// The instance's number.
    pub number: u16,
}

impl Owner {
    pub(crate) fn new(spec: &Spec, number: u16) -> Self {
        Self { service: spec.id().clone(), role: spec.role().into(), number }
    }

    /// The full name of one of its volumes.
    pub fn volume(&self, claim: Claim<'_>) -> String {
        format!("{}/{}", self.role, claim.name(&self.service, self.number))
    }
}

/// Whether a volume can be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum VolumeState {
    /// It exists, or is being created.
    Ready,
    /// A backup is being restored into it.
    Restoring,
    /// Its agent does not have its data.
    Missing,
    /// Its agent was removed.
    Lost,
    /// An agent holds it, and the masters have no record of it.
    Unclaimed,
    /// Its data is being deleted.
    Destroying,
}

impl VolumeState {
    const ALL: [(Self, &'static str); 6] = [
        (Self::Ready, "READY"),
        (Self::Restoring, "RESTORING"),
        (Self::Missing, "MISSING"),
        (Self::Lost, "LOST"),
        (Self::Unclaimed, "UNCLAIMED"),
        (Self::Destroying, "DESTROYING"),
    ];

    /// The masters' name for it.
    pub fn name(self) -> &'static str {
        Self::ALL[self as usize].1
    }

    /// Reads the masters' name. An unknown state counts as missing, so that nothing starts on it or replaces it.
    pub fn named(name: &str) -> Self {
        let name = if name == "CREATING" { "READY" } else { name };
        Self::ALL.iter().find(|it| it.1 == name).map_or(Self::Missing, |it| it.0)
    }

    /// Whether it is offered, and so can be destroyed.
    pub(crate) fn is_offered(self) -> bool {
        self <= Self::Missing
    }
}

/// A persistent volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Volume {
    /// `ROLE/NAME`.
    pub name: String,
    /// Distinguishes it from earlier and later volumes of that name.
    pub uid: u64,
    /// Its agent.
    pub agent: AgentId,
    /// The agent's host name.
    pub host: String,
    /// Its size.
    pub bytes: u64,
    /// Its state.
    pub state: VolumeState,
}

/// The volumes whose names are those of services. For each name the masters' record comes before other copies.
pub(crate) type Volumes = BTreeMap<Owner, Vec<Volume>>;

pub(crate) fn by_owner(all: impl IntoIterator<Item = Volume>) -> Volumes {
    let mut volumes = Volumes::new();
    for volume in all {
        let Some((role, name)) = volume.name.rsplit_once('/') else { continue };
        let Some((service, number)) = Claim::owner(name) else { continue };
        volumes.entry(Owner { service, role: role.into(), number }).or_default().push(volume);
    }
    for own in volumes.values_mut() {
        own.sort_by(|a, b| (&a.name, a.state, a.uid).cmp(&(&b.name, b.state, b.uid)));
    }
    volumes
}

/// The free resources that only resident services can use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Storage {
    /// The space on each extra disk, by name.
    pub disks: BTreeMap<String, Pools>,
    /// The reservations of instances, by the pools that they were taken from.
    pub reserved: BTreeMap<Owner, Pools>,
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
