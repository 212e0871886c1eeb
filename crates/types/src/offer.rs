//! Offers: resources of one agent, held out to one framework in one role.

use crate::{AgentId, FrameworkId, OfferId, Resources, Role, Unavailability};

/// An outstanding offer. Offers live in the leader only and die with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer {
    pub id: OfferId,
    pub framework: FrameworkId,
    pub role: Role,
    pub agent: AgentId,
    pub resources: Resources,
    /// When the agent will be without tasks, if that is planned.
    pub unavailability: Option<Unavailability>,
    pub allotment: Option<Box<Allotment>>,
}

/// The entry of a queue that an offer is for. Times are cluster time, and `u64::MAX` is never.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Allotment {
    pub tag: u64,
    /// Positions of shapes, each with a number of instances.
    pub instances: Vec<(u32, u32)>,
    /// When the tasks would reach the entry's time limit.
    pub ends_ms: u64,
    /// When they must have ended, because a held request needs the room.
    pub deadline_ms: u64,
}
