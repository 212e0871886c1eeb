//! The port numbers that a definition claims on public agents.

use crate::{Spec, limits};

/// The ports on which the edge proxy may listen for a service: its service ports and those of `HAPROXY_n_PORT`.
pub(crate) fn on_edge(spec: &Spec) -> Vec<u16> {
    let (ports, labels) = (spec.ports(), spec.labels());
    let chosen = labels.iter().filter_map(|(key, value)| {
        let index: usize = key.strip_prefix("HAPROXY_")?.strip_suffix("_PORT")?.parse().ok()?;
        value.trim().parse::<u16>().ok().filter(|_| index < ports.len())
    });
    let only_host_ports = spec.as_app().is_some_and(|app| app.require_ports)
        && !labels.keys().any(|key| key.starts_with("HAPROXY_"));
    let own = ports.iter().filter(|_| !only_host_ports).map(|port| port.service_port);
    own.chain(chosen).filter(|number| limits::EDGE_PORTS.contains(number)).collect()
}

/// The fixed host ports of a service that may run on public agents.
pub(crate) fn on_public_hosts(spec: &Spec) -> Vec<u16> {
    let numbers = spec.ports().into_iter().map(|port| port.host_port);
    numbers.filter(|number| *number != 0 && spec.accepts("slave_public")).collect()
}
