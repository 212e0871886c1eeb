//! The ports of a launch: their order, and which ports of its container they map to.

use std::collections::{BTreeMap, BTreeSet};

use crate::Resources;
use crate::container::{Container, Network};
use crate::record::TaskSpec;

/// A port of the node that maps to a port of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PortMapping {
    pub host: u16,
    pub container: u16,
    /// UDP, not TCP.
    pub udp: bool,
}

/// The ports that a launch holds, as `PORT0`, `PORT1` and so on. A variable `PORTn` of the launch (`env`) or its spec that names
/// one of them puts it in place n; the others fill the remaining places in ascending order.
pub fn in_order(held: &Resources, env: &BTreeMap<String, String>, spec: &TaskSpec) -> Vec<u64> {
    let ports = held.ports();
    let held = || ports.values();
    let mut unplaced: BTreeSet<u64> = held().collect();
    let asked = |(place, _)| {
        let name = format!("PORT{place}");
        let port = env.get(&name).or_else(|| spec.env.get(&name))?.parse().ok()?;
        unplaced.take(&port)
    };
    let places: Vec<Option<u64>> = held().enumerate().map(asked).collect();
    let mut others = held().filter(|port| unplaced.contains(port));
    places.into_iter().filter_map(|asked| asked.or_else(|| others.next())).collect()
}

/// The published ports of a launch; none unless it uses the bridge network. The first entries follow [`in_order`]. A port for
/// both protocols is listed there as TCP, and again at the end as UDP.
pub fn published(held: &Resources, env: &BTreeMap<String, String>, spec: &TaskSpec) -> Vec<PortMapping> {
    if spec.container.network != Network::Bridge || spec.membership.as_ref().is_some_and(|it| it.unpublished)
    {
        return Vec::new();
    }
    let ports = in_order(held, env, spec).into_iter().filter_map(|port| u16::try_from(port).ok());
    mappings(&ports.collect::<Vec<_>>(), &spec.container)
}

/// Where the node's ports `held`, in the order of `PORTn`, lead in a bridge network.
pub fn mappings(held: &[u16], container: &Container) -> Vec<PortMapping> {
    let mapping = |(place, &host): (usize, &u16)| match container.ports.get(place) {
        Some(inside) => PortMapping { host, container: inside.port, udp: inside.udp },
        None => PortMapping { host, container: host, udp: false },
    };
    let first: Vec<PortMapping> = held.iter().enumerate().map(mapping).collect();
    let dual = container.dual_ports.iter().filter_map(|place| first.get(*place as usize));
    first.iter().copied().chain(dual.map(|port| PortMapping { udp: true, ..*port })).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::container::ContainerPort;

    #[test]
    fn published_ports_follow_the_order_of_the_variables() {
        let held = Resources::parse("ports:[31000-31002]").unwrap();
        let env = BTreeMap::from([("PORT0".to_owned(), "31002".to_owned())]);
        let mut spec = TaskSpec::default();
        assert_eq!(published(&held, &env, &spec), []);
        spec.container.network = Network::Bridge;
        spec.container.ports =
            vec![ContainerPort { port: 80, udp: false }, ContainerPort { port: 53, udp: true }];
        let found: Vec<_> =
            published(&held, &env, &spec).iter().map(|p| (p.host, p.container, p.udp)).collect();
        assert_eq!(found, [(31_002, 80, false), (31_000, 53, true), (31_001, 31_001, false)]);
        spec.container.dual_ports.insert(0);
        assert_eq!(
            published(&held, &env, &spec)[3..],
            [PortMapping { host: 31_002, container: 80, udp: true }]
        );
    }
}
