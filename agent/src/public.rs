//! Public agents: nodes that face the outside, and run only what asks to be there.

use proffer_types::resources::{Quantities, Ranges};
use proffer_types::team::{EDGE_RESERVATION, EDGE_ROLE};
use proffer_types::{AgentInfo, AttributeValue, Resources, Role};

/// HTTP, HTTPS and Marathon's service ports.
const EDGE_PORTS: [(u64, u64); 3] = [(80, 80), (443, 443), (10_000, 20_000)];
/// Public agents of DC/OS have this attribute, and existing constraints name it.
const ATTRIBUTE: &str = "public_ip";

/// Reserves everything for `slave_public`. Adds the edge proxy's ports, unless the operator has chosen public ports.
///
/// The edge proxy's own reservation comes on top, so that a task that fits the declared amounts always fits.
pub(crate) fn make_public(info: &mut AgentInfo) {
    let mut all = info.resources.flattened().unreserved_part().cloned().unwrap_or_default();
    if info.resources.filter(|attribution| attribution.role().is_some()).ports().is_empty() {
        let edge = Ranges::new("ports", EDGE_PORTS).expect("they do not overlap");
        all = all.saturating_add(&Quantities::default().with_ports(edge));
    }
    info.resources = Resources::from(all).reserved_for(&Role::public());
    let (cpus, memory) = EDGE_RESERVATION;
    let edge = Resources::from(Quantities::scalars(cpus, memory, 0, 0));
    let edge = edge.reserved_for(&Role::new(EDGE_ROLE).expect("a valid role"));
    info.resources.add(&edge).expect("no other amount has this role");
    info.attributes.entry(ATTRIBUTE.to_owned()).or_insert_with(|| AttributeValue::Text("true".into()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_is_reserved_with_the_edge_ports() {
        for (given, expected) in [
            ("cpus:2;ports:[19000-21000]", "cpus(slave_public):2;ports(slave_public):[80,443,10000-21000]"),
            (
                "cpus:2;ports:[9];ports(slave_public):[8080]",
                "cpus(slave_public):2;ports(slave_public):[9,8080]",
            ),
        ] {
            let mut info = AgentInfo { resources: Resources::parse(given).unwrap(), ..AgentInfo::default() };
            make_public(&mut info);
            assert_eq!(
                info.resources,
                Resources::parse(&format!("{expected};cpus({EDGE_ROLE}):0.11;mem({EDGE_ROLE}):136MiB"))
                    .unwrap()
            );
        }
    }
}
