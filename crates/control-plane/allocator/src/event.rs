//! What goes into the allocator and what comes out.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_types::demand::{Demand, DemandError, QueueEntry};
use proffer_types::offer::Allotment;
use proffer_types::quota::Quota;
use proffer_types::{AgentId, AttributeValue, FrameworkId, Quantities, ResourceError, Resources, Role};

/// Resources of one agent in the hands of one framework in one role: an offer or part of one, or what tasks use.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Grant {
    pub framework: FrameworkId,
    /// In which of its roles.
    pub role: Role,
    pub agent: AgentId,
    pub resources: Resources,
    /// For an offer to an entry of a queue. Such an offer ends as a whole, and with [`Event::Returned`] if it is accepted.
    pub allotment: Option<Box<Allotment>>,
}

/// How a framework is served, by how it answers its offers. Whoever tells the allocator judges that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Service {
    /// It answers: whole agents, in the order of shares.
    #[default]
    Full,
    /// Nothing is known of it: whole agents, but while others want offers it must answer its first ones before it gets
    /// more than its part of them.
    New,
    /// It answers slowly: in the order of shares, but while others want offers no more at a time than an equal part of
    /// the cluster.
    Part,
    /// It has not answered and is tried again: as [`Service::Part`], with a limit of its own.
    Trial {
        /// At most one of so many parts of the cluster at a time; not 0.
        parts: u32,
    },
    /// It does not answer: served only while nobody wants offers who does.
    Last {
        /// While others are served last too, it gets at most one of so many parts of the cluster at a time; not 0.
        parts: u32,
    },
}

/// Something that changes who may be offered what.
///
/// A leader that takes over sends, in any order that names things before it uses them: weights and quotas, each agent, each
/// framework, then what live tasks use ([`Event::Used`]), then which agents are lost or paused. It calls
/// [`Allocator::next`](crate::Allocator::next) only after that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A new agent, with nothing used on it, ready for offers.
    AgentAdded {
        agent: AgentId,
        /// Everything it has.
        total: Resources,
    },
    /// An agent came back with other totals, or its reservations or volumes have changed. Offers of what it no longer
    /// has should have been rescinded before: while less is there than is held, nothing of it is offered. Filters no
    /// longer apply to reservations and volumes that are new or have grown.
    AgentChanged {
        agent: AgentId,
        /// Everything it has now.
        total: Resources,
    },
    /// No offers of this agent for now (disconnected, or cleaning up). Its totals and uses count as before. Offers of
    /// it that are out must be rescinded by their own events.
    AgentPaused { agent: AgentId },
    /// The agent is UNREACHABLE: no offers of it, and what is used on it leaves its users' shares as its totals leave
    /// the cluster's. Nothing is freed: the uses still count on the agent.
    AgentLost { agent: AgentId },
    /// A paused or lost agent is as it was before that.
    AgentResumed { agent: AgentId },
    /// The agent is gone for good, and with it every offer and use of it: no further event may name it.
    AgentRemoved { agent: AgentId },

    /// A framework that was not known. No offers before [`Event::FrameworkActivated`].
    FrameworkAdded {
        framework: FrameworkId,
        /// The roles in which it wants offers.
        roles: Vec<Role>,
        /// Those of `roles` in which it wants none now.
        suppressed: Vec<Role>,
    },
    /// A framework restated its roles and which of them are suppressed (Subscribe, UpdateFramework). What it uses or
    /// has been offered in a role that it left stays counted there.
    FrameworkChanged {
        framework: FrameworkId,
        /// The roles in which it wants offers.
        roles: Vec<Role>,
        /// Those of `roles` in which it wants none now.
        suppressed: Vec<Role>,
    },
    /// A framework is connected. No-op if it was.
    FrameworkActivated { framework: FrameworkId },
    /// A framework is not connected: no offers, its filters are forgotten, its uses still count. Its offers that are
    /// out must be rescinded by their own events. No-op if it was not.
    FrameworkDeactivated { framework: FrameworkId },
    /// A framework is completed. Its uses count until each is returned; its offers that are out must be rescinded by
    /// their own events, before or after this.
    FrameworkRemoved { framework: FrameworkId },
    /// From now on a framework is served so, in all its roles; [`Service::Full`] until this says otherwise.
    ServiceChanged { framework: FrameworkId, service: Service },
    /// A framework wants no offers in some roles. Filters and offers stay.
    Suppressed {
        framework: FrameworkId,
        /// In which of its roles; empty for all.
        roles: Vec<Role>,
    },
    /// A framework wants offers in some roles again; its filters and re-offer floors there are forgotten.
    Revived {
        framework: FrameworkId,
        /// In which of its roles; empty for all.
        roles: Vec<Role>,
    },

    /// Part of an offer was accepted: from offered to used. Ends the doubling of the re-offer floor.
    Launched(Grant),
    /// Live tasks use this (told once at the start, or for tasks that an agent restates): from free to used. The
    /// framework need not be known: tasks of a completed one still hold resources.
    Used(Grant),
    /// A task ended: from used to free, offerable at once. Filters no longer apply to its volumes.
    Returned(Grant),
    /// Part of an offer, or all of it, was refused: from offered to free. For `filter_ms` nothing that is contained in
    /// the refused amount is offered to this framework in this role from this agent; at least the re-offer floor
    /// applies. Others may be offered it at once. Empty resources are a no-op.
    Declined {
        /// What was refused.
        grant: Grant,
        /// Milliseconds; 0 for none; more than 365 days count as 365 days.
        filter_ms: u64,
    },
    /// An offer was taken back by the cluster: from offered to free, without filter or floor.
    Rescinded(Grant),
    /// An offer was not answered in time: from offered to free, without filter, but the re-offer floor applies.
    Expired(Grant),

    /// A role's weight among its siblings: 1000 unless set.
    WeightSet {
        /// Which role; it need not have frameworks.
        role: Role,
        /// Thousandths, not 0.
        weight_milli: u32,
    },
    /// Replaces the quotas of all roles. Offers that are out, and tasks, may exceed a new limit.
    QuotasSet(BTreeMap<Role, Quota>),
    /// What constraints are tested against; empty until this says otherwise.
    AgentDescribed { agent: AgentId, hostname: String, attributes: Arc<BTreeMap<String, AttributeValue>> },
    /// Replaces what a framework still wants to launch in one of its roles. It is then offered only that. Its offers
    /// that are out count against it, and so does each later [`Event::Launched`]. New or larger demand ends its filters.
    /// It is forgotten when the framework is deactivated or leaves the role.
    DemandStated {
        framework: FrameworkId,
        role: Role,
        /// `None` for whatever is free.
        demand: Option<Demand>,
    },
    /// Replaces the demands that are served after that of [`Event::DemandStated`]. They get offers even if the framework was never
    /// activated. Offers that are out count against them by their tags.
    QueueStated {
        framework: FrameworkId,
        role: Role,
        entries: Vec<QueueEntry>,
        /// Whether its services precede the batch work of other frameworks and roles.
        is_trusted: bool,
    },
    /// What was just returned was a service's. It is kept for a moment for the same framework's ordinary offers in the role.
    Vacated(Grant),
    /// Keeps unreserved resources of an agent for a role and its sub-roles, which come first there. Others get only
    /// what is free beyond them. The amount shrinks by what the role launches there. It replaces the role's earmark.
    Earmarked {
        agent: AgentId,
        role: Role,
        /// Scalars; nothing cancels the earmark.
        amount: Quantities,
        /// When it expires.
        until_ms: u64,
    },
}

/// Why an event was not applied: it contradicts what the allocator was told before. Nothing has changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// An event of an agent that was not added, or was removed.
    #[error("agent {0:?} is not known")]
    UnknownAgent(AgentId),
    /// A second addition.
    #[error("agent {0:?} is known already")]
    AgentKnown(AgentId),
    /// An event of a framework that was not added, or was removed.
    #[error("framework {0:?} is not known")]
    UnknownFramework(FrameworkId),
    /// A second addition.
    #[error("framework {0:?} is known already")]
    FrameworkKnown(FrameworkId),
    /// A role that is not among the framework's.
    #[error("framework {framework:?} is not in role {role}")]
    UnknownRole { framework: FrameworkId, role: Role },
    /// Less is offered to, or used by, this framework in this role on this agent.
    #[error("{what} of framework {framework:?} in role {role} on agent {agent:?}")]
    NotHeld {
        /// `offered` or `used`.
        what: &'static str,
        framework: FrameworkId,
        role: Role,
        agent: AgentId,
        /// What is missing.
        #[source]
        source: ResourceError,
    },
    /// The amounts cannot be added up.
    #[error("uses on agent {agent:?} do not add up")]
    Sum {
        agent: AgentId,
        #[source]
        source: ResourceError,
    },
    /// A demand beyond the limits.
    #[error(transparent)]
    Demand(DemandError),
    /// A weight of nothing.
    #[error("the weight of role {0} must be at least 0.001")]
    ZeroWeight(Role),
}
