//! Persistent volumes, extra disks and reservations.

use std::collections::BTreeMap;

use proffer_marathon::Claim;
use proffer_types::resources::ScalarKind::Disk;
use proffer_types::{AgentId, Resources, Role, volume};

use crate::{Accepts, Pools, add, pool, quantities};

/// The label that names a reservation's holder.
const LABEL: &str = "proffer-owner";

/// Whose a reservation is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder {
    pub role: Role,
    /// Such as `service:shop_db.0` or `package:broker-0`.
    pub name: String,
}

impl Holder {
    /// `None` for the reservations of operators and other frameworks.
    pub fn of(role: Role, labels: &BTreeMap<String, String>) -> Option<Self> {
        Some(Self { role, name: labels.get(LABEL).filter(|_| labels.len() == 1)?.clone() })
    }

    pub fn labels(&self) -> BTreeMap<String, String> {
        [(LABEL.to_owned(), self.name.clone())].into()
    }
}

/// The free resources that ordinary tasks cannot use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Storage {
    /// The space on each extra disk, by name.
    pub disks: BTreeMap<String, Pools>,
    /// Reservations, by the pools that they were taken from.
    pub reserved: BTreeMap<Holder, Pools>,
}

impl From<&Resources> for Storage {
    fn from(resources: &Resources) -> Self {
        let mut storage = Self::default();
        for entry in resources.entries().iter().filter(|entry| !entry.attribution.is_volume()) {
            let (attribution, disk) = (&entry.attribution, entry.attribution.disk_name());
            match attribution.labels().zip(attribution.unreserve()) {
                Some((labels, source)) if disk.is_empty() => {
                    if let Some(holder) = Holder::of(pool(attribution), labels) {
                        add(storage.reserved.entry(holder).or_default(), pool(&source), &entry.quantities);
                    }
                }
                None if !disk.is_empty() => {
                    add(storage.disks.entry(disk.into()).or_default(), pool(attribution), &entry.quantities)
                }
                _ => {}
            }
        }
        storage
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
    const ALL: [(Self, volume::VolumeState); 6] = [
        (Self::Ready, volume::VolumeState::Ready),
        (Self::Restoring, volume::VolumeState::Restoring),
        (Self::Missing, volume::VolumeState::Missing),
        (Self::Lost, volume::VolumeState::Lost),
        (Self::Unclaimed, volume::VolumeState::Unclaimed),
        (Self::Destroying, volume::VolumeState::Destroying),
    ];

    /// The masters' name for it.
    pub fn name(self) -> &'static str {
        Self::ALL[self as usize].1.name()
    }

    /// Reads the masters' name. An unknown state counts as missing, so that nothing starts on it or replaces it.
    pub fn named(name: &str) -> Self {
        if name == volume::VolumeState::Creating {
            return Self::Ready;
        }
        Self::ALL.iter().find(|it| name == it.1).map_or(Self::Missing, |it| it.0)
    }

    /// Whether it is offered, and so can be destroyed.
    pub fn is_offered(self) -> bool {
        self <= Self::Missing
    }
}

/// A persistent volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Volume {
    /// `ROLE/NAME`.
    pub name: String,
    /// The name that its data had first, if it was restored under another.
    pub origin: Option<String>,
    /// Distinguishes it from earlier and later volumes of that name. A move does not change it.
    pub uid: u64,
    pub agent: AgentId,
    pub host: String,
    /// The extra disk; `None` for the work directory's.
    pub disk: Option<String>,
    pub bytes: u64,
    /// How much of its size is used, as far as its agent has reported.
    pub used_percent: u64,
    /// What is left of its size, if that is enforced.
    pub free_bytes: Option<u64>,
    /// Why it has no room for writes: its disk is full, or its enforced size is used up.
    pub full: Option<String>,
    /// Whether it is being moved to another agent.
    pub moving: bool,
    pub state: VolumeState,
    /// Why its agent cannot create it.
    pub problem: Option<String>,
}

impl Volume {
    /// Whether a task could start on it.
    pub fn is_usable(&self) -> bool {
        self.state == VolumeState::Ready && self.problem.is_none()
    }
}

/// A volume to create.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewVolume {
    /// `ROLE/NAME`.
    pub name: String,
    pub bytes: u64,
    /// Whether several tasks mount it.
    pub shared: bool,
    /// The extra disk; `None` for the work directory's.
    pub disk: Option<String>,
    /// The pool that its space is taken from.
    pub pool: Role,
}

/// Takes a volume's space from the allowed disk that has the most, and returns that disk and pool. Reservations go first.
pub fn allot(
    accepts: Accepts,
    claim: Claim,
    free: &mut Pools,
    disks: &mut BTreeMap<String, Pools>,
) -> Option<(Option<String>, Role)> {
    let all = disks.iter_mut().map(|(name, pools)| (Some(name.as_str()), pools)).chain([(None, free)]);
    let pools = all.filter(|(disk, _)| claim.allows(*disk));
    let parts = pools.flat_map(|(disk, pools)| pools.iter_mut().map(move |(pool, part)| (disk, pool, part)));
    let usable = parts.filter(|(_, pool, part)| accepts.has(pool) && part.scalar(Disk) >= claim.bytes());
    let (disk, pool, part) =
        usable.max_by_key(|(_, pool, part)| (pool.as_str() != "*", part.scalar(Disk)))?;
    *part = part.without(&quantities([0, 0, claim.bytes(), 0]));
    Some((disk.map(Into::into), pool.clone()))
}
