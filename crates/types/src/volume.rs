//! Persistent volumes: their names, their records, and what masters and agents tell each other about them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use crate::limits::{LABELS_BYTES_MAX, LABELS_MAX, VOLUME_NAME_BYTES_MAX};
use crate::resources::{self, Attribution};
use crate::{AgentId, FrameworkId, NameError, Quantities, Resources, Role};

/// Labels of a reservation or a volume.
pub type Labels = BTreeMap<String, String>;

/// Checks the labels of a reservation or a volume.
///
/// # Errors
/// The rule that they break.
pub fn check_labels(labels: &Labels) -> Result<(), &'static str> {
    let texts = || labels.iter().flat_map(|(key, value)| [key, value]);
    if labels.len() > LABELS_MAX || texts().map(String::len).sum::<usize>() > LABELS_BYTES_MAX {
        return Err("at most 16 labels with 1 KiB in all are allowed");
    }
    if labels.contains_key("") || texts().any(|text| text.chars().any(char::is_control)) {
        return Err("a label needs a key, and must not contain control characters");
    }
    Ok(())
}

/// Why a text is not a volume's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VolumeNameError {
    /// No role, or `*`.
    #[error("must be ROLE/NAME with a role other than `*`, as in db/postgres")]
    NoRole,
    /// The role is invalid.
    #[error("has a role that {0}")]
    Role(NameError),
    /// The part after the role is invalid.
    #[error(
        "must have a name of 1 to 200 letters, digits, `.`, `_` and `-` that does not start with `.` or `-`"
    )]
    Name,
}

/// Checks the name of an extra disk, or a volume's name without its role. Such a name is safe as a file name.
///
/// # Errors
/// It is not such a name.
pub fn check_component(name: &str) -> Result<(), VolumeNameError> {
    let is_valid = (1..=VOLUME_NAME_BYTES_MAX).contains(&name.len())
        && !name.starts_with(['.', '-'])
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b));
    is_valid.then_some(()).ok_or(VolumeNameError::Name)
}

/// `ROLE/NAME`, unique in the cluster.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VolumeName {
    role: Role,
    name: Arc<str>,
}

impl VolumeName {
    /// The volume `name` of `role`.
    ///
    /// # Errors
    /// The role is `*`, or [`check_component`] refuses the name.
    pub fn new(role: Role, name: &str) -> Result<Self, VolumeNameError> {
        check_component(name)?;
        if role == Role::star() { Err(VolumeNameError::NoRole) } else { Ok(Self { role, name: name.into() }) }
    }

    /// The role that owns the volume.
    pub fn role(&self) -> &Role {
        &self.role
    }

    /// The part after the role.
    pub fn name(&self) -> &str {
        &self.name
    }
}

impl std::str::FromStr for VolumeName {
    type Err = VolumeNameError;

    fn from_str(text: &str) -> Result<Self, VolumeNameError> {
        let (role, name) = text.rsplit_once('/').ok_or(VolumeNameError::NoRole)?;
        Self::new(Role::new(role).map_err(VolumeNameError::Role)?, name)
    }
}

impl fmt::Display for VolumeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.role, self.name)
    }
}

impl fmt::Debug for VolumeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.to_string())
    }
}

/// A persistent volume in a container.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Mount {
    pub volume: VolumeName,
    /// An absolute path in the container, or one relative to the sandbox.
    pub path: String,
    pub writable: bool,
}

/// A volume to create.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NewVolume {
    pub name: VolumeName,
    pub bytes: u64,
    /// Several tasks may use it at once.
    pub shared: bool,
    pub labels: Labels,
}

/// What masters and agent both know about a volume. The agent stores it beside the data, so that adoption restores it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct VolumeInfo {
    pub name: VolumeName,
    /// Distinguishes it from earlier and later volumes with the same name.
    pub uid: u64,
    pub bytes: u64,
    /// The extra disk that it is on; empty for the work directory's.
    pub disk: String,
    /// Several tasks may use it at once.
    pub shared: bool,
    pub labels: Labels,
}

impl VolumeInfo {
    /// What identifies the volume.
    pub fn key(&self) -> (&VolumeName, u64) {
        (&self.name, self.uid)
    }
}

named_enum!(
    /// The state of a volume's record.
    VolumeState {
        /// Its agent has not reported it yet. Tasks can already be launched on it.
        Creating = 1 "CREATING",
        /// It waits for the data of a backup.
        Restoring = 2 "RESTORING",
        /// Its agent has it.
        Ready = 3 "READY",
        /// Its agent does not find the data.
        Missing = 4 "MISSING",
        /// It was destroyed, and its agent has not confirmed the deletion yet.
        Destroying = 5 "DESTROYING",
        /// An agent has it, but the masters did not know it. It can be adopted.
        Unclaimed = 6 "UNCLAIMED",
        /// Its agent was removed.
        Lost = 7 "LOST",
    }
);

impl VolumeState {
    /// Whether a volume in this state is among its agent's resources.
    pub fn holds_disk(self) -> bool {
        matches!(self, Self::Creating | Self::Restoring | Self::Ready | Self::Missing)
    }
}

/// A volume's record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PersistentVolume {
    pub info: VolumeInfo,
    pub agent: AgentId,
    pub state: VolumeState,
    /// The reservation that its disk space belongs to.
    pub reservation: Attribution,
    /// The reservation was made for this volume, and ends with it.
    pub owns_reservation: bool,
    /// The framework that created it; `None` for an operator.
    pub creator: Option<FrameworkId>,
    /// Wall time of its creation or discovery, for display (milliseconds since 1970).
    pub created_wall_ms: u64,
}

impl PersistentVolume {
    /// The volume as it is offered; nothing if its state holds no disk space.
    pub fn resources(&self) -> Resources {
        if !self.state.holds_disk() {
            return Resources::new();
        }
        Resources::of(self.attribution(), Quantities::scalars(0, 0, self.info.bytes, 0))
    }

    pub(crate) fn attribution(&self) -> Attribution {
        let mut parts = self.reservation.parts().cloned().unwrap_or_default();
        parts.volume =
            Some(resources::Volume { id: self.info.name.name().into(), container_path: String::new() });
        parts.shared = self.info.shared;
        parts.into()
    }

    /// Whether tasks can be launched on it.
    pub fn is_usable(&self) -> bool {
        matches!(self.state, VolumeState::Creating | VolumeState::Ready)
    }

    /// What its agent is told; `None` for a volume that the masters do not claim.
    pub fn record(&self) -> Option<VolumeRecord> {
        let goal = match self.state {
            VolumeState::Creating => VolumeGoal::Create,
            VolumeState::Restoring => VolumeGoal::Restore,
            VolumeState::Ready | VolumeState::Missing => VolumeGoal::Keep,
            VolumeState::Destroying => VolumeGoal::Destroy,
            VolumeState::Unclaimed | VolumeState::Lost => return None,
        };
        Some(VolumeRecord { info: self.info.clone(), goal })
    }
}

named_enum!(
    /// What an agent must do about a volume.
    VolumeGoal {
        /// Create it empty, unless a volume with this name exists.
        Create = 1 "CREATE",
        /// Accept the data of a backup for it.
        Restore = 2 "RESTORE",
        /// Keep it. Never create it.
        Keep = 3 "KEEP",
        /// Delete it, if name and uid match.
        Destroy = 4 "DESTROY",
    }
);

/// A volume as the leader tells its agent. A name can occur twice, with different uids.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct VolumeRecord {
    pub info: VolumeInfo,
    pub goal: VolumeGoal,
}

named_enum!(
    /// What an agent finds of a volume.
    VolumeCondition {
        /// It has the data.
        Ready = 1 "READY",
        /// The restore has not finished.
        Incomplete = 2 "INCOMPLETE",
        /// It could not be created or deleted.
        Failed = 3 "FAILED",
        /// The data is not there.
        Missing = 4 "MISSING",
        /// It was to be destroyed, and nothing of it is left.
        Deleted = 5 "DELETED",
    }
);

/// A volume as its agent reports it. Only `info` and `condition` are replicated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeReport {
    pub info: VolumeInfo,
    pub condition: VolumeCondition,
    /// The size of its files, if that was measured.
    pub used_bytes: Option<u64>,
    /// Whether the file system enforces its size.
    pub enforced: bool,
    /// Why it is not ready, or that it [is full](is_full).
    pub problem: String,
}

/// Agents of all releases use these words, and `proffer-services` acts on them.
const FULL: &str = " is full: ";

/// The problem of a volume or an agent that has no room for writes.
pub fn full(what: &str, lack: &str) -> String {
    format!("{what}{FULL}{lack}")
}

/// Whether the problem of a volume or an agent comes from [`full`].
pub fn is_full(problem: &str) -> bool {
    problem.contains(FULL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_a_role_and_one_safe_path_component() {
        let name: VolumeName = "eng/db/pg-1.data".parse().unwrap();
        assert_eq!((name.role().as_str(), name.name()), ("eng/db", "pg-1.data"));
        assert_eq!(name.to_string(), "eng/db/pg-1.data");
        let long = format!("db/{}", "x".repeat(201));
        for wrong in
            ["", "pg", "*/pg", "/pg", "db/", "db/..", "db/../pg", "db/.pg", "db/-pg", "db/p g", "db/ö", &long]
        {
            assert!(wrong.parse::<VolumeName>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn labels_are_limited() {
        let one = |key: &str, value: &str| check_labels(&[(key.to_owned(), value.to_owned())].into());
        assert!(one("a", &"x".repeat(1_023)).is_ok() && one("a", &"x".repeat(1_024)).is_err());
        assert!(one("", "x").is_err() && one("a", "\n").is_err());
        assert!(check_labels(&(0..17).map(|n| (n.to_string(), String::new())).collect()).is_err());
    }
}
