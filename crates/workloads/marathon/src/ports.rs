//! The port numbers that a definition claims on agents.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Spec, limits};

/// A port that only one service of the cluster can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FixedPort {
    /// From 1.
    pub number: u16,
    /// UDP instead of TCP.
    pub udp: bool,
}

impl std::fmt::Display for FixedPort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}{}", self.number, if self.udp { "/udp" } else { "" })
    }
}

impl Spec {
    /// What `HAPROXY_n_PUBLISH` asks for, with the index of each port. 0 stands for its service port.
    pub fn published(&self) -> Vec<(usize, FixedPort)> {
        if !self.labels().keys().any(|key| key.ends_with("_PUBLISH")) {
            return Vec::new();
        }
        let ports = self.ports().into_iter().enumerate().filter_map(|(index, port)| {
            let number = self.labels().get(&format!("HAPROXY_{index}_PUBLISH"))?.trim().parse().ok()?;
            Some((
                index,
                FixedPort {
                    number: if number == 0 { port.service_port } else { number },
                    udp: !port.protocol.tcp(),
                },
            ))
        });
        ports.collect()
    }

    /// Its published and loopback ports.
    pub fn fixed_ports(&self) -> BTreeSet<FixedPort> {
        let loopback = self.settings().loopback_ports.iter().map(|(port, _)| *port);
        self.published()
            .into_iter()
            .map(|(_, port)| port)
            .chain(loopback)
            .filter(|port| port.number > 0)
            .collect()
    }

    /// Those, and the service ports on which the edge proxy may listen for it.
    pub fn claimed_ports(&self) -> BTreeSet<FixedPort> {
        let is_routed = self.labels().keys().any(|key| key.starts_with("HAPROXY_"));
        let routed =
            on_edge(self).into_iter().filter(|_| is_routed).map(|number| FixedPort { number, udp: false });
        routed.chain(self.fixed_ports()).collect()
    }
}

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
