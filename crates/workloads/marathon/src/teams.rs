//! What each team has in the tree. A team is a top-level role.

use std::collections::BTreeMap;

use crate::{Options, Tree, limits};

/// The name, the path in errors and the limit of each of a team's counts.
pub(crate) const TEAM_LIMITS: [(&str, &str, u64); 4] = [
    ("services", "/id", limits::SERVICES as u64),
    ("groups", "/id", limits::SERVICES as u64),
    ("instances", "/instances", limits::TOTAL_INSTANCES),
    ("service ports", "/id", limits::TEAM_SERVICE_PORTS),
];

/// The team of a role.
pub fn team_of(role: &str) -> &str {
    role.split('/').next().unwrap_or(role)
}

/// The counts of [`TEAM_LIMITS`] for each team.
pub(crate) fn team_counts<'a>(tree: &'a Tree, options: &'a Options) -> BTreeMap<&'a str, [u64; 4]> {
    let mut teams: BTreeMap<&str, [u64; 4]> = BTreeMap::new();
    for spec in tree.services.values().map(|service| &service.spec) {
        let [services, _, instances, ports] = teams.entry(team_of(spec.role())).or_default();
        *services += 1;
        *instances += u64::from(spec.instances());
        *ports += spec.as_app().filter(|app| !app.require_ports).map_or(0, |app| app.ports().len() as u64);
    }
    // A top-level group sorts before its members.
    let mut enforcing = std::collections::BTreeSet::new();
    for (id, group) in &tree.groups {
        let Some(top) = id.segments().next() else { continue };
        enforcing.extend((group.enforce_role && id.segments().count() == 1).then_some(top));
        teams
            .entry(if enforcing.contains(top) { top } else { team_of(&options.default_role) })
            .or_default()[1] += 1;
    }
    teams
}
