//! The offers that the policies ask the masters for.

use std::collections::{BTreeMap, BTreeSet};

use std::hash::{DefaultHasher, Hash, Hasher};

use proffer_types::Role;
use proffer_types::demand::{AVOIDED_MAX, Demand, Purpose, QueueEntry, SHAPES_MAX, Shape};

/// The roles in which offers are wanted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Requests {
    /// What waits for room in each role; `None` if the role needs whole offers.
    pub roles: BTreeMap<Role, Option<Vec<Shape>>>,
    /// The queue of each role. The role is also in `roles`.
    pub queues: BTreeMap<Role, Vec<QueueEntry>>,
    /// The roles in which declined offers may have become useful.
    pub revive: BTreeSet<Role>,
    pub needs: Vec<Need>,
}

/// Instances of a service or a package that wait for room, which their role's jobs may have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Need {
    pub role: Role,
    /// The role whose jobs make room. A package runs in a sub-role of it.
    pub owner: Role,
    pub tag: u64,
    pub shape: Shape,
    /// Whether the role's limit keeps them from room that is free.
    pub is_at_limit: bool,
    /// How many of them replace instances that have ended.
    pub lost: u32,
}

/// The shapes of one role for which services may have room held. The rest of its queue is for jobs.
const HELD_SHAPES_MAX: usize = SHAPES_MAX / 4;

/// The tag of a queue's entry. It is never stored.
pub fn tag(key: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    hasher.finish().max(1)
}

impl Requests {
    pub fn enqueue(&mut self, role: &Role, entry: QueueEntry) {
        self.roles.entry(role.clone()).or_insert_with(|| Some(Vec::new()));
        self.queues.entry(role.clone()).or_default().push(entry);
    }

    /// Has room held for the instances of a service or a package.
    pub fn hold(&mut self, role: &Role, key: impl Hash, purpose: Purpose, mut shapes: Vec<Shape>) {
        let held: usize = self.queues.get(role).into_iter().flatten().map(|it| it.demand.shapes.len()).sum();
        shapes.truncate(HELD_SHAPES_MAX.saturating_sub(held));
        let mut entry = QueueEntry::new(tag((key, purpose)), Demand { shapes, gang: false });
        entry.purpose = purpose;
        if held < HELD_SHAPES_MAX && entry.demand.validate().is_ok() {
            self.enqueue(role, entry);
        }
    }

    /// As much of a role's queue as one call may state.
    pub fn queue(&self, role: &Role) -> Vec<QueueEntry> {
        let (mut shapes, mut avoided) = (0, 0);
        let fits = |entry: &&QueueEntry| {
            shapes += entry.demand.shapes.len().max(1);
            avoided += entry.demand.shapes.iter().map(|it| it.avoid.len()).sum::<usize>();
            shapes <= SHAPES_MAX && avoided <= AVOIDED_MAX
        };
        self.queues.get(role).into_iter().flatten().take_while(fits).cloned().collect()
    }

    /// Makes the queues part of the ordinary demands, for masters that may not know them.
    pub fn flatten(&mut self) {
        for (role, queue) in std::mem::take(&mut self.queues) {
            let batch = queue.into_iter().filter(|it| it.purpose == Purpose::Batch && !it.is_revocable());
            self.add(&role, Some(&Vec::from_iter(batch.flat_map(|it| it.demand.shapes))));
        }
    }

    /// Adds to a role's request. A need for whole offers takes precedence.
    pub fn add(&mut self, role: &Role, more: Option<&[Shape]>) {
        let shapes = self.roles.entry(role.clone()).or_insert_with(|| Some(Vec::new()));
        *shapes = shapes.take().zip(more).map(|(own, more)| [&own, more].concat());
    }

    /// Takes the roles of a later request, and keeps the revives that are still due.
    pub fn update(&mut self, later: Self) {
        (self.roles, self.queues, self.needs) = (later.roles, later.queues, later.needs);
        self.revive.extend(later.revive);
    }

    /// The demand to state in a role.
    pub fn demand(&self, role: &Role) -> Option<Demand> {
        // The rest is stated once the first shapes have been served.
        let shapes = self.roles.get(role)?.as_ref()?.iter().take(SHAPES_MAX).cloned().collect();
        // A demand beyond the limits would be refused, and whole offers work as well.
        Some(Demand { shapes, gang: false }).filter(|demand| demand.validate().is_ok())
    }
}
