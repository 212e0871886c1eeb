//! Why one operation of a command was refused.

/// Why a task of an Accept, or a change of reservations or volumes, was refused. It leaves no record and no update.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Refusal {
    /// The task id is no valid name.
    InvalidTaskId = 1,
    /// A retained task of the framework has this id.
    TaskIdInUse = 2,
    /// The spec or the task's own fields are invalid.
    InvalidSpec = 3,
    /// The offers hold less than the task needs, after the tasks before it.
    NotOffered = 4,
    /// The agent has less free than the offer promised, or is not reachable.
    AgentUnavailable = 5,
    /// The framework has as many tasks or specs as it may.
    LimitReached = 6,
    /// The agent does not know a feature that the spec needs.
    FeatureUnknown = 7,
    /// Another task of the same `atomic` Accept was refused.
    Atomic = 8,
    /// Another task of the same group was refused.
    Group = 9,
    /// On the agent is an executor of this name with another description.
    ExecutorDiffers = 10,
    /// The framework's account may not launch it in this role, or as this Unix user.
    Denied = 11,
    /// The amounts, size, labels or role of a reservation or volume are not allowed.
    InvalidOperation = 12,
    /// A volume with this name exists, or is still being destroyed.
    VolumeExists = 13,
    /// An agent holds a volume with this name that the masters do not claim.
    VolumeUnclaimed = 14,
    /// No volume has this name.
    UnknownVolume = 15,
    /// A task uses the volume or the reservation.
    InUse = 16,
    /// The volume is missing, lost, unclaimed, or being restored or destroyed.
    VolumeUnavailable = 17,
    /// The volume or reservation belongs to another role.
    OtherRole = 18,
    /// Not enough is free.
    NoRoom = 19,
    /// Agents may hold volumes that the masters have forgotten in a disaster recovery.
    Recovering = 20,
    /// The agent has as many reservations or volumes as it may.
    TooManyClaims = 21,
    /// There is no such dynamic reservation, or it is smaller.
    NotReserved = 22,
    /// The role can join no network with this name.
    UnknownNetwork = 23,
    /// The agent's blocks are full, and the network has no other.
    NetworkFull = 24,
    /// The agent cannot take part in the network.
    NetworkUnavailable = 25,
    /// The team has a network with this name.
    NetworkExists = 26,
}

impl Refusal {
    /// Every refusal.
    pub const ALL: [Self; 26] = [
        Self::InvalidTaskId,
        Self::TaskIdInUse,
        Self::InvalidSpec,
        Self::NotOffered,
        Self::AgentUnavailable,
        Self::LimitReached,
        Self::FeatureUnknown,
        Self::Atomic,
        Self::Group,
        Self::ExecutorDiffers,
        Self::Denied,
        Self::InvalidOperation,
        Self::VolumeExists,
        Self::VolumeUnclaimed,
        Self::UnknownVolume,
        Self::InUse,
        Self::VolumeUnavailable,
        Self::OtherRole,
        Self::NoRoom,
        Self::Recovering,
        Self::TooManyClaims,
        Self::NotReserved,
        Self::UnknownNetwork,
        Self::NetworkFull,
        Self::NetworkUnavailable,
        Self::NetworkExists,
    ];

    /// The number in the protocol and in the log; never reused.
    pub fn number(self) -> u8 {
        self as u8
    }

    /// The refusal with this number.
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|r| r.number() == number)
    }

    /// For people.
    pub fn text(self) -> &'static str {
        match self {
            Self::InvalidTaskId => "the task id is not a valid name",
            Self::TaskIdInUse => "the framework already has a task with this id",
            Self::InvalidSpec => "the task spec is invalid",
            Self::NotOffered => "the offers do not contain enough resources",
            Self::AgentUnavailable => "the agent is no longer available",
            Self::LimitReached => "the framework has reached its limit of tasks or specs",
            Self::FeatureUnknown => "the agent does not support a feature that the task needs",
            Self::Atomic => "another part of the same atomic call was refused",
            Self::Group => "another task of the same group was refused",
            Self::ExecutorDiffers => {
                "the framework already has an executor with this name and a different spec on the agent"
            }
            Self::Denied => {
                "the framework's account may not launch it in this role, as this Unix user, or with these secrets or privileges"
            }
            Self::InvalidOperation => "the amounts, size, labels or role are not valid for this operation",
            Self::VolumeExists => "a volume with this name exists, or is still being destroyed",
            Self::VolumeUnclaimed => {
                "an agent holds an unclaimed volume with this name: keep it with `proffer volume adopt`, or delete it with `proffer volume destroy`"
            }
            Self::UnknownVolume => "no such volume: `proffer volume list` shows them",
            Self::InUse => "a task is using the volume or reservation: stop it first",
            Self::VolumeUnavailable => "the volume is not ready: `proffer volume show` says why",
            Self::OtherRole => "the volume or reservation belongs to another role",
            Self::NoRoom => "not enough resources are free, beyond what other roles are guaranteed",
            Self::Recovering => {
                "the masters were restored, and not all agents have reported their volumes yet: try again later; `proffer volume create` names a missing agent"
            }
            Self::TooManyClaims => {
                "the agent has reached its limit of 256 volumes, 256 reservations, or 256 KiB of their names and labels"
            }
            Self::UnknownNetwork => {
                "the task's role can join no network with this name: see `proffer network list`, or create it with `proffer network create NAME --role ROLE`"
            }
            Self::NetworkFull => {
                "the network has no address for this agent, because all its blocks are in use: see `proffer network show`"
            }
            Self::NetworkUnavailable => {
                "the agent cannot take part in the task's network: `proffer agent explain` says why"
            }
            Self::NetworkExists => "a network with this name exists",
            Self::NotReserved => {
                "there is no dynamic reservation with this role, these labels and these amounts: `proffer reservation list` shows them"
            }
        }
    }
}
