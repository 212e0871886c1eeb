//! The offers that the policies ask the masters for.

use std::collections::{BTreeMap, BTreeSet};

use proffer_types::Role;
use proffer_types::demand::{Demand, SHAPES_MAX, Shape};

/// The roles in which offers are wanted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Requests {
    /// What waits for room in each role; `None` if the role needs whole offers.
    pub roles: BTreeMap<Role, Option<Vec<Shape>>>,
    /// The shapes of a gang that has a role's demand to itself for now. The role is also in `roles`.
    pub gangs: BTreeMap<Role, Vec<Shape>>,
    /// The roles in which declined offers may have become useful.
    pub revive: BTreeSet<Role>,
}

impl Requests {
    /// Adds to a role's request. A need for whole offers takes precedence.
    pub fn add(&mut self, role: &Role, more: Option<&[Shape]>) {
        let shapes = self.roles.entry(role.clone()).or_insert_with(|| Some(Vec::new()));
        *shapes = shapes.take().zip(more).map(|(own, more)| [&own, more].concat());
    }

    /// Takes the roles of a later request, and keeps the revives that are still due.
    pub fn update(&mut self, later: Self) {
        (self.roles, self.gangs) = (later.roles, later.gangs);
        self.revive.extend(later.revive);
    }

    /// The demand to state in a role.
    pub fn demand(&self, role: &Role) -> Option<Demand> {
        let gang = self.gangs.get(role);
        // The rest is stated once the first shapes have been served.
        let shapes = gang.or(self.roles.get(role)?.as_ref())?.iter().take(SHAPES_MAX).cloned().collect();
        // A demand beyond the limits would be refused, and whole offers work as well.
        Some(Demand { shapes, gang: gang.is_some() }).filter(|demand| demand.validate().is_ok())
    }
}
