//! The demand that this framework states to the masters. No I/O.

use std::collections::BTreeMap;

use proffer_client::{Demand, Shape};
use proffer_deployments::{Actual, Plan, Unmet};
use proffer_types::demand::SHAPES_MAX;
use proffer_types::{AgentId, Quantities, Ranges};

/// What waits for room in each role. `None`, or no entry, if the role needs whole offers.
pub(crate) type Shapes = BTreeMap<String, Option<Vec<Shape>>>;

/// The demand of each role that has one. Call it before packages add their roles to `plan`.
pub(crate) fn of(plan: &Plan, actual: &Actual, packages: &Shapes) -> BTreeMap<String, Demand> {
    let mut all: Shapes = plan.roles.iter().map(|role| (role.clone(), None)).collect();
    for (role, unmet) in proffer_deployments::unmet(plan, actual) {
        all.insert(role, unmet.into_iter().map(shape).collect());
    }
    for (role, more) in packages {
        let shapes = all.entry(role.clone()).or_insert_with(|| Some(Vec::new()));
        *shapes = shapes.take().zip(more.clone()).map(|(own, more)| [own, more].concat());
    }
    // The rest is stated once the first shapes have been served.
    let first =
        |shapes: Vec<Shape>| Demand { shapes: shapes.into_iter().take(SHAPES_MAX).collect(), gang: false };
    let demands = all.into_iter().filter_map(|(role, shapes)| Some((role, first(shapes?))));
    // A demand beyond the limits would be refused, and whole offers work as well.
    demands.filter(|(_, demand)| demand.validate().is_ok()).collect()
}

fn shape(unmet: Unmet) -> Option<Shape> {
    let [cpus, memory, disk] = unmet.scalars;
    let ports: std::collections::BTreeSet<u64> = unmet.fixed_ports.into_iter().map(u64::from).collect();
    let ports = Ranges::new("ports", ports.into_iter().map(|port| (port, port))).ok()?;
    Some(Shape {
        ports: unmet.dynamic_ports.try_into().ok()?,
        one_per_agent: unmet.one_per_agent,
        agent: unmet.agent.map(AgentId),
        avoid: unmet.avoid.into_iter().map(AgentId).collect(),
        ..Shape::new(Quantities::scalars(cpus, memory, disk, 0).with_ports(ports).into(), unmet.count)
    })
}
