//! A listener that reaches none of its instances refuses new connections, so that clients try another proxy.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::haproxy::Process;
use super::{Route, Table};

const PROBES_MAX: usize = 256;
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// The ports whose servers are all down because they are out of reach. `web_ports` are those of the host names.
pub(super) async fn cut_off(
    process: &Process,
    table: &Table,
    web_ports: [u16; 2],
    before: &BTreeSet<u16>,
) -> BTreeSet<u16> {
    if !table.options.as_ref().is_some_and(|options| options.has_peers) {
        return BTreeSet::new();
    }
    let down = process.backends_down().await.unwrap_or_default();
    // A new process takes all servers to be up, so only a probe reopens a port.
    let is_down = |route: &Route| {
        down.contains(&route.name)
            || !route.ports.is_disjoint(before)
            || (!route.matches.is_empty() && before.contains(&web_ports[0]))
    };
    let routes = table.routes.iter().filter(|route| !route.servers.is_empty());
    let servers = routes.clone().filter(|route| is_down(route)).flat_map(|route| route.servers.values());
    let targets = BTreeMap::from_iter(servers.map(|address| (address.ip(), *address)));
    // HAProxy does not tell a refusal from a missing route.
    let probes = targets.into_iter().take(PROBES_MAX).map(|(ip, address)| async move {
        let connected = timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await.ok();
        connected
            .is_none_or(|it| it.is_err_and(|error| error.kind() != ErrorKind::ConnectionRefused))
            .then_some(ip)
    });
    let lost = BTreeSet::from_iter(JoinSet::from_iter(probes).join_all().await.into_iter().flatten());
    let is_cut_off =
        |route: &Route| is_down(route) && route.servers.values().all(|it| lost.contains(&it.ip()));
    let mut ports =
        BTreeSet::from_iter(routes.clone().filter(|it| is_cut_off(it)).flat_map(|it| &it.ports).copied());
    // The host names share these with the service that publishes them.
    ports.retain(|port| {
        !web_ports.contains(port) || table.routes.iter().all(|route| route.matches.is_empty())
    });
    // A single address is probably dead for all proxies, and visitors then prefer a 503.
    let mut named = routes.filter(|route| !route.matches.is_empty()).peekable();
    if lost.len() > 1 && named.peek().is_some() && named.all(is_cut_off) {
        ports.extend(web_ports);
    }
    ports
}
