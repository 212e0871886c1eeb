//! The `/etc/hosts` and `/etc/resolv.conf` of containers.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Once;

use crate::dns::{Addresses, NETWORK_DOMAIN, with_name_server, with_search_domain};
use proffer_types::container::{File, Network};
use proffer_types::record::{HOST_GATEWAY, LaunchOrder};

use super::hosts;

pub(super) const HOSTS: &str = "/etc/hosts";
pub(super) const RESOLVER: &str = "/etc/resolv.conf";
/// Where systemd-resolved lists its upstream DNS servers. Its own address is the node's loopback.
const RESOLVED: &str = "/run/systemd/resolve/resolv.conf";

/// What these files depend on, besides the node's own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Names {
    /// The name under which the agent has registered.
    pub(crate) hostname: String,
    /// Its advertised address.
    pub(crate) address: Option<IpAddr>,
    /// Its DNS server, if it has one.
    pub(crate) dns: Option<Ipv4Addr>,
}

fn read(path: &str) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}

/// The host name of a container that asks for `hostname`.
pub(super) fn host_name(hostname: &str) -> String {
    match hostname {
        "" => rustix::system::uname().nodename().to_string_lossy().into_owned(),
        given => given.to_owned(),
    }
}

/// A file of root that everybody can read.
pub(super) fn system_file(path: &str, text: String) -> File {
    File { path: path.into(), content: text.into_bytes(), mode: 0o644, owner: Some((0, 0)) }
}

impl Names {
    /// `/etc/hosts` for a container with this host name; empty for the node's.
    pub(crate) fn hosts(&self, network: Network, hostname: &str) -> String {
        self.hosts_from(|| read(HOSTS), network, &host_name(""), &host_name(hostname))
    }

    /// The lines of `/etc/hosts` that a launch asks for.
    pub(super) fn extra_hosts(&self, order: &LaunchOrder) -> String {
        let node =
            || self.address.filter(|it| !it.is_loopback()).unwrap_or_else(hosts::node_address).to_string();
        let line = |(name, address): &(String, String)| {
            format!("{} {name}\n", if address == HOST_GATEWAY { node() } else { address.clone() })
        };
        order.spec.options.extra_hosts.iter().map(line).collect()
    }

    fn hosts_from(&self, of_node: impl Fn() -> String, network: Network, node: &str, host: &str) -> String {
        let own = self.hostname.as_str();
        // `--hostname` allows any text.
        let is_name =
            !own.is_empty() && own.bytes().all(|c| c.is_ascii_alphanumeric() || b"-_.".contains(&c));
        let advertised = self.address.filter(|_| is_name && !own.starts_with("localhost"));
        let line = |address: IpAddr| format!("{address} {}\n", hosts::names(own));
        let (routed, local) =
            (advertised.filter(|a| !a.is_loopback()), advertised.filter(IpAddr::is_loopback));
        match network {
            Network::Host => {
                // The kernel's host name stays off the loopback, where bridge networks could not reach it.
                let wanted = routed.or_else(|| local.filter(|_| own != node && own != host));
                let is_other = |listed: IpAddr| {
                    // `for_host_network` moves that line, with its aliases.
                    wanted.is_some_and(|wanted| listed != wanted) && !(listed.is_loopback() && own == node)
                };
                let of_node = hosts::without(&of_node(), own, is_other);
                let text = hosts::for_host_network(&of_node, node, host, || {
                    routed.unwrap_or_else(hosts::node_address)
                });
                let missing = wanted.filter(|_| !hosts::lists(&text, own));
                text + &missing.map(line).unwrap_or_default()
            }
            Network::None => format!("{}{} {}\n", hosts::LOCALHOST, hosts::NO_NETWORK, hosts::names(host)),
            // The containerizer adds the host name when the address is known.
            Network::Bridge => {
                hosts::LOCALHOST.to_owned() + &routed.filter(|_| own != host).map(line).unwrap_or_default()
            }
        }
    }

    /// `/etc/resolv.conf` for a container.
    pub(crate) fn resolver(&self, network: Network) -> String {
        let of_node = read(RESOLVER);
        match (network, self.dns) {
            (Network::Host, Some(server)) => with_name_server(&of_node, server),
            (Network::Bridge, Some(_)) => with_name_server(&of_node, Addresses::BRIDGE.server()),
            (Network::Bridge, None) => {
                for_bridge(&of_node).or_else(|| for_bridge(&read(RESOLVED))).unwrap_or_else(|| {
                    static WARNED: Once = Once::new();
                    WARNED.call_once(|| {
                        tracing::warn!(
                            "tasks in bridge networks cannot resolve names: add an IPv4 DNS server to \
                         /etc/resolv.conf that is not on the loopback"
                        )
                    });
                    of_node
                })
            }
            (Network::Host | Network::None, _) => of_node,
        }
    }

    /// `/etc/resolv.conf` for a launch.
    pub(super) fn resolver_of(&self, order: &LaunchOrder) -> String {
        let (network, options) = (order.spec.container.network, order.spec.options.network.as_deref());
        match (order.spec.membership.as_ref(), crate::networks::assigned(order)) {
            (None, _) => customized(self.resolver(network), options, true),
            // Resolvers differ in whether they send a bare name as it is, but all of them append the search domain.
            (Some(it), Some(_)) => with_search_domain(
                &customized(self.resolver(network), options, false),
                &format!("{}.{NETWORK_DOMAIN}", it.network),
            ),
            // The plugins' links do not lead to the node's loopback.
            (Some(_), None) => {
                customized(Self { dns: None, ..self.clone() }.resolver(network), options, true)
            }
        }
    }

    /// The files of a container without an image that differ from those which its supervisor has mounted for all. Usually there
    /// are none.
    pub(crate) fn node_files(&self, order: &LaunchOrder) -> Vec<File> {
        let asked = &order.spec.container;
        let hosts = (!asked.hostname.is_empty()).then(|| match asked.network {
            Network::Bridge => self.hosts(Network::Host, ""),
            network => self.hosts(network, &asked.hostname),
        });
        // A server looks its own name up as it starts, before DNS has it.
        let own = order
            .spec
            .membership
            .as_ref()
            .filter(|it| order.spec.traffic.stable_address && !it.aliases.is_empty());
        let hosts = match own.zip(crate::networks::assigned(order)) {
            Some((own, address)) => {
                Some(format!("{address} {}\n{}", own.aliases.join(" "), self.hosts(Network::Host, "")))
            }
            None => hosts,
        };
        let resolver = (asked.network == Network::Bridge || order.spec.options.network.is_some())
            .then(|| self.resolver_of(order));
        [(HOSTS, hosts), (RESOLVER, resolver)]
            .into_iter()
            .filter_map(|(path, text)| Some(system_file(path, text?)))
            .collect()
    }
}

/// Puts the settings of a CNI network into a container's resolv.conf. The task's own take precedence.
pub(super) fn apply_network_dns(
    order: &LaunchOrder,
    dns: &proffer_types::record::NetworkOptions,
    spec: &mut proffer_containerizer::ContainerSpec,
) {
    if order.spec.container.files.iter().any(|file| file.path == RESOLVER) {
        return;
    }
    let of_image = spec.image.iter_mut().flat_map(|image| image.usual.iter_mut().chain(&mut image.files));
    for file in of_image.chain(&mut spec.node_files).filter(|file| file.path == RESOLVER) {
        let of_network = customized(String::from_utf8_lossy(&file.content).into_owned(), Some(dns), true);
        file.content = customized(of_network, order.spec.options.network.as_deref(), true).into_bytes();
    }
}

/// A resolv.conf with a task's own settings. Without `with_servers`, the agent's DNS server forwards to those of the task.
fn customized(
    resolver: String,
    options: Option<&proffer_types::record::NetworkOptions>,
    with_servers: bool,
) -> String {
    let Some(options) = options else { return resolver };
    let servers = if with_servers { &options.dns_servers[..] } else { &[] };
    let is_kept = |line: &&str| match line.split_whitespace().next() {
        Some("nameserver") => servers.is_empty(),
        Some("search" | "domain") => options.dns_search.is_empty(),
        _ => true,
    };
    let mut lines = Vec::from_iter(resolver.lines().filter(is_kept).map(str::to_owned));
    lines.extend(servers.iter().map(|server| format!("nameserver {server}")));
    for (key, words) in [("search", &options.dns_search), ("options", &options.dns_options)] {
        let words = Vec::from_iter(words.iter().map(String::as_str).filter(|word| *word != "."));
        lines.extend((!words.is_empty()).then(|| format!("{key} {}", words.join(" "))));
    }
    lines.join("\n") + "\n"
}

/// A resolv.conf without the DNS servers that a bridge network cannot reach: those on the node's loopback, and those of IPv6.
/// `None` if no server is left.
fn for_bridge(resolver: &str) -> Option<String> {
    let is_reached = |line: &str| {
        let address = line.trim().strip_prefix("nameserver")?.split_whitespace().next()?;
        Some(address.parse::<Ipv4Addr>().is_ok_and(|address| !address.is_loopback()))
    };
    let kept = resolver.split_inclusive('\n').filter(|line| is_reached(line) != Some(false));
    resolver.lines().any(|line| is_reached(line) == Some(true)).then(|| kept.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bridge_network_gets_the_name_servers_that_it_reaches() {
        let mixed = "search example\nnameserver\t127.0.0.1\nnameserver ::1\nnameserver 192.0.2.1 # second\n";
        assert_eq!(for_bridge(mixed).as_deref(), Some("search example\nnameserver 192.0.2.1 # second\n"));
        assert_eq!(for_bridge("# nameserver 192.0.2.1\nnameserver  127.0.0.53\noptions edns0"), None);
    }

    #[test]
    fn the_agents_name_leads_to_its_advertised_address() {
        let of_node = || "127.0.1.1 n1\n192.0.2.1 N1 public\n192.0.2.2 n2\n".to_owned();
        for (agent, address, network, host, wanted) in [
            ("n1", "10.0.0.1", Network::Host, "n1", "192.0.2.1 public\n192.0.2.2 n2\n10.0.0.1 n1\n"),
            ("n1", "10.0.0.1", Network::Bridge, "web", "10.0.0.1 n1\n"),
            ("n1", "10.0.0.1", Network::Bridge, "n1", ""),
            ("a-1", "127.0.0.2", Network::Host, "n1", "192.0.2.1 N1 public\n192.0.2.2 n2\n127.0.0.2 a-1\n"),
            ("a\n1", "10.0.0.1", Network::Bridge, "web", ""),
        ] {
            let names = Names { hostname: agent.into(), address: address.parse().ok(), dns: None };
            let text = names.hosts_from(of_node, network, "n1", host);
            assert_eq!(text.strip_prefix(hosts::LOCALHOST), Some(wanted), "{agent} {network} {host}");
        }
    }
}
