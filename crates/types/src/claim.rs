//! Claims: the dynamic reservations and persistent volumes on an agent, and the requests that change them.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use crate::resources::{Entry, ScalarKind, bytes};
use crate::volume::{Labels, NewVolume, PersistentVolume, VolumeName};
use crate::{Agent, AgentId, Attribution, ClusterTime, FrameworkId, Quantities, Resources, Role};

/// An operation of an Accept that turns offered resources into others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conversion {
    /// Reserves offered resources for the role of the offers.
    Reserve { resources: Resources, labels: Labels },
    /// Removes the last dynamic reservation from offered resources.
    Unreserve { resources: Resources },
    /// Creates a volume from offered disk space with the attribution `from`. Space that is not reserved for the volume's
    /// role yet is reserved for as long as the volume exists.
    Create { volume: NewVolume, from: Attribution },
    /// Grows an offered volume to this size, with offered space of the same disk.
    Grow { name: VolumeName, bytes: u64 },
    /// Deletes an offered volume and its data.
    Destroy { name: VolumeName },
}

/// An operator's change of reservations or volumes. It needs no offer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum ClaimOrder {
    /// Reserves free resources. Amounts with a role refine that role's reservation.
    Reserve { agent: AgentId, role: Role, resources: Resources, labels: Labels },
    /// Unreserves these amounts of the reservation with exactly these labels; all of it if `resources` is empty.
    Unreserve { agent: AgentId, role: Role, resources: Resources, labels: Labels },
    /// Creates a volume, and reserves its disk space if the role has none.
    Create {
        volume: NewVolume,
        /// Default: the agent with the most free disk space.
        agent: Option<AgentId>,
        /// An extra disk, or empty for the work directory's. Default: any.
        disk: Option<String>,
        /// It is unusable until its agent has the data of a backup. It may replace a lost or missing volume.
        restore: bool,
    },
    /// Grows a volume to this size.
    Grow { name: VolumeName, bytes: u64 },
    /// Deletes a volume and its data. `agent` chooses among several with this name.
    Destroy { name: VolumeName, agent: Option<AgentId> },
    /// Claims an unclaimed volume. It may replace a lost or missing one.
    Adopt { name: VolumeName, agent: Option<AgentId> },
    /// Takes a step of moving a volume to another agent.
    Move { name: VolumeName, step: MoveStep },
}

/// A move is cancelled unless its client renews it within this time, so that the volume's users can start again.
pub const MOVE_LEASE_MS: u64 = 60_000;

/// A step of a move. The numbers are the uid of the copy.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum MoveStep {
    /// Reserves space and stops the users. With `force` that includes guarded ones, and they need not fit on the agent.
    Start {
        to: AgentId,
        disk: Option<String>,
        force: bool,
    },
    Renew(u64),
    /// Makes the copy the volume, and destroys the original.
    Commit(u64),
    Cancel(Option<u64>),
}

/// A move that is not committed. No task can be launched on either the copy or the original.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct Move {
    /// `RESTORING` until its agent has the data.
    pub copy: PersistentVolume,
    pub source_uid: u64,
    pub expires: ClusterTime,
    /// What the users need on the new agent.
    pub cpus_milli: u64,
    pub mem_bytes: u64,
}

impl ClaimOrder {
    /// The role on which the caller needs a grant.
    pub fn role(&self) -> &Role {
        match self {
            Self::Reserve { role, .. } | Self::Unreserve { role, .. } => role,
            Self::Create { volume, .. } => volume.name.role(),
            Self::Grow { name, .. }
            | Self::Destroy { name, .. }
            | Self::Adopt { name, .. }
            | Self::Move { name, .. } => name.role(),
        }
    }
}

impl fmt::Display for ClaimOrder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reserve { role, resources, .. } => write!(f, "reserve {resources} for {role}"),
            Self::Unreserve { role, resources, .. } if resources.is_empty() => {
                write!(f, "unreserve all of {role}")
            }
            Self::Unreserve { role, resources, .. } => write!(f, "unreserve {resources} of {role}"),
            Self::Create { volume, restore, .. } => {
                let verb = if *restore { "restore" } else { "create" };
                write!(f, "{verb} volume {} of {}", volume.name, bytes(volume.bytes))
            }
            Self::Grow { name, bytes: size } => write!(f, "grow volume {name} to {}", bytes(*size)),
            Self::Destroy { name, .. } => write!(f, "destroy volume {name}"),
            Self::Adopt { name, .. } => write!(f, "adopt volume {name}"),
            Self::Move { name, step } => match step {
                MoveStep::Start { .. } => write!(f, "move volume {name}"),
                MoveStep::Renew(_) => write!(f, "continue the move of volume {name}"),
                MoveStep::Commit(_) => write!(f, "complete the move of volume {name}"),
                MoveStep::Cancel(_) => write!(f, "cancel the move of volume {name}"),
            },
        }
    }
}

/// A dynamic reservation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reservation {
    /// The reserved amounts, without the disk space that volumes take.
    pub quantities: Quantities,
    /// The framework that last added to it; `None` for an operator.
    pub creator: Option<FrameworkId>,
}

/// The dynamic reservations and the volumes on an agent. They outlast any change of what the agent declares.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claims {
    pub reservations: BTreeMap<Attribution, Reservation>,
    /// Sorted by name and uid.
    pub volumes: Vec<PersistentVolume>,
    /// The agent has not reported since a disaster recovery, so it may hold volumes that the masters do not know.
    pub unreported: bool,
    /// The volumes that are being moved here. Their space is not offered.
    pub incoming: Vec<Move>,
    /// The uid that each moved volume had before its first move, by its present one.
    pub first_uids: BTreeMap<u64, u64>,
}

impl Claims {
    /// The volumes and the copies of incoming ones.
    pub fn with_copies(&self) -> impl Iterator<Item = &PersistentVolume> {
        self.volumes.iter().chain(self.incoming.iter().map(|it| &it.copy))
    }

    /// The volume with this name that is among the agent's resources.
    pub fn volume(&self, name: &VolumeName) -> Option<&PersistentVolume> {
        self.named(name).find(|volume| volume.state.holds_disk())
    }

    /// The volumes with this name, in any state.
    pub fn named<'a>(&'a self, name: &VolumeName) -> impl Iterator<Item = &'a PersistentVolume> + use<'a> {
        let first = self.volumes.partition_point(|volume| volume.info.name < *name);
        let end = self.volumes.partition_point(|volume| volume.info.name <= *name);
        self.volumes[first..end].iter()
    }

    /// The resources of an agent that declares `declared`.
    ///
    /// If it declares less than is claimed, volumes come first, and reservations get what is left. A volume is left out
    /// only if its disk is: a smaller disk must not lock a task out of its data.
    pub fn total<'a>(&self, declared: &'a Resources) -> Cow<'a, Resources> {
        if self.reservations.is_empty() && self.volumes.is_empty() && self.incoming.is_empty() {
            return Cow::Borrowed(declared);
        }
        let pair = |entry: &Entry| (entry.attribution.clone(), entry.quantities.clone());
        let mut rest: BTreeMap<Attribution, Quantities> = declared.entries().iter().map(pair).collect();
        let mut claimed = BTreeMap::new();
        for (at, volume) in self.with_copies().enumerate().filter(|(_, volume)| volume.state.holds_disk()) {
            let on_disk = |entry: &&Entry| {
                entry.attribution.disk_name() == volume.info.disk
                    && entry.quantities.scalar(ScalarKind::Disk) > 0
            };
            let size = Quantities::scalars(0, 0, volume.info.bytes, 0);
            let mut owed = size.clone();
            let mut sources: Vec<&Attribution> =
                declared.entries().iter().filter(on_disk).map(|entry| &entry.attribution).collect();
            let own = volume.reservation.as_declared();
            sources.sort_by_key(|source| **source != own);
            for source in &sources {
                let Some(left) = rest.get_mut(*source) else { continue };
                (*left, owed) = (left.without(&owed), owed.without(left));
            }
            if !sources.is_empty() && at < self.volumes.len() {
                claimed.insert(volume.attribution(), size);
            }
        }
        for (attribution, reservation) in &self.reservations {
            let Some(left) = rest.get_mut(&attribution.as_declared()) else { continue };
            claimed.insert(attribution.clone(), left.intersection(&reservation.quantities));
            *left = left.without(&reservation.quantities);
        }
        rest.append(&mut claimed);
        Cow::Owned(rest.into())
    }
}

impl Agent {
    /// Everything that it has to offer: what it declares, with its dynamic reservations and volumes.
    pub fn total(&self) -> Cow<'_, Resources> {
        self.claims.total(&self.info.resources)
    }
}
