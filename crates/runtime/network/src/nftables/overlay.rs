//! The table that enforces the policy of named networks.
//!
//! Every packet is judged by the client and the server of its connection, and none passes for being established. So a connection
//! stops in both directions as soon as its rule is removed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use libc::{
    NF_INET_LOCAL_OUT, NF_INET_POST_ROUTING, NF_INET_PRE_ROUTING, NF_IP_PRI_FILTER, NF_IP_PRI_NAT_SRC,
    NF_IP_PRI_RAW, NFT_MSG_DELTABLE, NFT_MSG_NEWCHAIN, NFT_MSG_NEWSET, NFT_MSG_NEWSETELEM,
};

use super::expression::End::{Client, Destination, FirstDestination, Server, Source};
use super::expression::Verdict::{Accept, Drop};
use super::expression::{Rule, Way, number};
use super::*;
use crate::overlay::{
    DOCKER_DNS, EDGE_GROUP, EXEMPT_MARK, Isolation, Loopback, NamedNetwork, PROBE_RANGE, ROUTE_MARK,
    STABLE_RANGE, TUNNEL_RANGE,
};

const NETWORKS: &str = "networks";
const PEERS: &str = "peers";
const SEPARATE: &str = "separate";
const INTERNAL: &str = "internal";
/// Not `policy`, which is a keyword of `nft`: a saved ruleset could not be loaded again.
const POLICY: &str = "access";
const TCP: u8 = libc::IPPROTO_TCP as u8;
const UDP: u8 = libc::IPPROTO_UDP as u8;
/// A list of elements is one attribute, which has at most 64 KiB.
const ELEMENTS_PER_MESSAGE: usize = 1_000;

/// What the table is made of.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Table {
    pub(crate) name: String,
    pub(crate) networks: Vec<NamedNetwork>,
    /// The subnets that have containers on this node, with their links.
    pub(crate) links: Vec<(Ipv4Net, String)>,
    /// The tunnel's link, its port, and the nodes at its other ends.
    pub(crate) tunnel: Option<(String, u16, Vec<Ipv4Addr>)>,
    /// The links of the WireGuard meshes.
    pub(crate) meshes: Vec<String>,
    /// This node's address inside the tunnel.
    pub(crate) inner: Ipv4Addr,
    /// See [`Stable`](crate::overlay::Stable).
    pub(crate) backends: BTreeMap<(Ipv4Net, Ipv4Addr), Vec<Ipv4Addr>>,
    /// This node's blocks.
    pub(crate) blocks: Vec<Ipv4Net>,
    pub(crate) isolation: Isolation,
    pub(crate) loopback: Loopback,
    pub(crate) link_local: Vec<Ipv4Net>,
    pub(crate) redirects: Vec<Redirect>,
}

/// Adds rules to one chain.
struct Chain<'a> {
    batch: &'a mut Messages,
    table: &'a str,
    name: &'a str,
}

impl Chain<'_> {
    fn add(&mut self, expressions: impl FnOnce(&mut Rule<'_, '_>)) {
        add_rule(self.batch, self.table, self.name, |mut rule| expressions(&mut rule));
    }
}

impl Table {
    /// Replaces the table. No packet sees anything in between.
    pub(crate) fn install(&self, socket: &mut Socket) -> io::Result<()> {
        let mut batch = begin();
        add_table(&mut batch, &self.name);
        batch.add(message(NFT_MSG_DELTABLE), 0, &HEADER, |content| content.text(NFTA_TABLE_NAME, &self.name));
        add_table(&mut batch, &self.name);
        let peers = self.tunnel.iter().flat_map(|(_, _, peers)| peers).map(|peer| Ipv4Net::from(*peer));
        self.add_set(&mut batch, 1, NETWORKS, self.networks.iter().map(|network| network.subnet));
        self.add_set(&mut batch, 2, PEERS, peers);
        self.add_set(&mut batch, 3, SEPARATE, hosts(&self.isolation.separate));
        self.add_set(&mut batch, 4, INTERNAL, hosts(&self.isolation.internal));
        self.segments(&mut batch, 5);
        self.policy(&mut self.inner_chain(&mut batch, POLICY));
        self.loopback_ports(&mut batch);
        self.check_sources(&mut batch);
        self.enter_policy(&mut batch);
        self.translate(&mut batch);
        commit(socket, batch)
    }

    /// The stable addresses outside of their range, each with its network and that network's link. For other networks they are ordinary
    /// addresses.
    fn static_addresses(&self) -> impl Iterator<Item = (Ipv4Net, Ipv4Net, &str)> {
        let outside = self.backends.keys().filter(|(_, address)| !STABLE_RANGE.contains(address));
        outside.filter_map(|&(subnet, address)| Some((address.into(), subnet, self.link_of(subnet)?)))
    }

    fn link_of(&self, subnet: Ipv4Net) -> Option<&str> {
        self.links.iter().find(|(own, _)| *own == subnet).map(|(_, link)| link.as_str())
    }

    fn chain<'a>(
        &'a self,
        batch: &'a mut Messages,
        name: &'a str,
        kind: &'static str,
        number: i32,
        priority: i32,
    ) -> Chain<'a> {
        add_chain(batch, &self.name, name, &Hook { kind, number, priority }, None);
        Chain { batch, table: &self.name, name }
    }

    /// A chain that only other chains lead to.
    fn inner_chain<'a>(&'a self, batch: &'a mut Messages, name: &'a str) -> Chain<'a> {
        batch.add(message(NFT_MSG_NEWCHAIN), CREATE, &HEADER, |chain| {
            chain.text(NFTA_CHAIN_TABLE, &self.name);
            chain.text(NFTA_CHAIN_NAME, name);
        });
        Chain { batch, table: &self.name, name }
    }

    /// Adds a chain for the traffic within each network that has segments. The nodes at both ends apply it, and each knows its own
    /// containers before they start. So a table that is late on one node lets nothing through.
    fn segments(&self, batch: &mut Messages, first_set: u32) {
        let mut ids = first_set..;
        for (subnet, segments) in &self.isolation.segments {
            let name = segments_chain(*subnet);
            let mut chain = self.inner_chain(batch, &name);
            for (members, id) in segments.values().zip(&mut ids) {
                let set = format!("segment-{id}");
                self.add_set(chain.batch, id, &set, hosts(members));
                chain.add(|it| it.listed(Source, true, &set).listed(Destination, true, &set).verdict(Accept));
            }
            chain.add(|it| {
                it.listed(Source, false, SEPARATE).listed(Destination, false, SEPARATE).verdict(Accept)
            });
            for (address, ..) in self.static_addresses().filter(|(_, own, _)| own == subnet) {
                chain.add(|it| it.address(FirstDestination, true, address).verdict(Drop));
            }
            // To a published port.
            chain.add(|it| {
                it.redirected(true)
                    .address(FirstDestination, false, STABLE_RANGE)
                    .listed(Client, false, INTERNAL)
                    .verdict(Accept)
            });
            chain.add(|it| it.verdict(Drop));
        }
    }

    fn loopback_ports(&self, batch: &mut Messages) {
        if self.loopback.ports.is_empty() {
            return;
        }
        let mut chain = self.chain(batch, "loopback-ports", "nat", NF_INET_LOCAL_OUT, REDIRECT_PRIORITY);
        // Tasks on the host's network share the loopback. Without the translation, nothing listens for them.
        for uids in &self.loopback.task_uids {
            chain.add(|it| it.socket_user(uids).verdict(Accept));
        }
        for (&(protocol, port), &to) in &self.loopback.ports {
            chain.add(|it| {
                it.redirect(&Redirect { from: Ipv4Addr::LOCALHOST.into(), protocol, port: Some(port), to })
            });
        }
    }

    /// Drops forged packets before they create a connection.
    fn check_sources(&self, batch: &mut Messages) {
        let mut chain = self.chain(batch, "sources", "filter", NF_INET_PRE_ROUTING, NF_IP_PRI_RAW);
        for (subnet, link) in &self.links {
            chain.add(|it| it.link(Way::In, true, link).address(Source, false, *subnet).verdict(Drop));
        }
        chain.add(|it| from_outside(it).listed(Source, true, NETWORKS).verdict(Drop));
        chain.add(|it| from_outside(it).address(Source, true, TUNNEL_RANGE).verdict(Drop));
        for link in &self.meshes {
            chain.add(|it| {
                it.link(Way::In, true, link)
                    .address(Source, true, PROBE_RANGE)
                    .address(Destination, true, PROBE_RANGE)
                    .protocol(libc::IPPROTO_ICMP as u8)
                    .verdict(Accept)
            });
        }
        if !self.meshes.is_empty() {
            chain.add(|it| it.address(Destination, true, PROBE_RANGE).verdict(Drop));
        }
        for link in self.meshes.iter().chain(self.tunnel.iter().map(|(link, ..)| link)) {
            for end in [Source, Destination] {
                chain.add(|it| {
                    it.link(Way::In, true, link)
                        .listed(end, false, NETWORKS)
                        .address(end, false, TUNNEL_RANGE)
                        .verdict(Drop);
                });
            }
        }
        if let Some((_, port, _)) = &self.tunnel {
            // VXLAN is not authenticated, and a container's packets would leave with the node's address.
            chain.add(|it| {
                it.protocol(UDP).destination_port(*port).link_inside(Way::In, PREFIX).verdict(Drop)
            });
            chain.add(|it| {
                it.protocol(UDP)
                    .destination_port(*port)
                    .listed(Source, false, PEERS)
                    .for_this_machine()
                    .verdict(Drop)
            });
        }
        chain.add(|it| it.listed(Source, false, NETWORKS).verdict(Accept));
        for protocol in [UDP, TCP] {
            chain.add(|it| {
                it.address(Destination, true, DOCKER_DNS.into())
                    .protocol(protocol)
                    .destination_port(DNS)
                    .verdict(Accept)
            });
        }
        chain.add(|it| it.address(Destination, true, LOOPBACK).verdict(Drop));
        filter_link_local(batch, &self.name, "sources", &self.link_local);
        if let Some((_, port, _)) = &self.tunnel {
            // The tunnel's own packets inherit the mark of what they carry. A program needs a capability to set one.
            let mut chain = self.chain(batch, "local-sources", "filter", NF_INET_LOCAL_OUT, NF_IP_PRI_RAW);
            chain.add(|it| {
                it.ipv4().protocol(UDP).destination_port(*port).marked(false, ROUTE_MARK).verdict(Drop)
            });
        }
    }

    /// Sends the overlay's packets to the policy, after their destinations are translated.
    fn enter_policy(&self, batch: &mut Messages) {
        let enter = |chain: &mut Chain<'_>| {
            chain.add(|it| it.listed(Destination, true, NETWORKS).go_to(POLICY));
            chain.add(|it| it.listed(Source, true, NETWORKS).go_to(POLICY));
            chain.add(|it| it.address(Destination, true, TUNNEL_RANGE).go_to(POLICY));
        };
        let mut chain = self.chain(batch, "in", "filter", NF_INET_PRE_ROUTING, NF_IP_PRI_FILTER);
        // A stable address without a backend. The client repeats its SYN, and so connects once there is one.
        for (_, link) in &self.links {
            chain.add(|it| {
                it.link(Way::In, true, link).address(Destination, true, STABLE_RANGE).verdict(Drop)
            });
        }
        for (address, _, link) in self.static_addresses() {
            chain.add(|it| it.link(Way::In, true, link).address(Destination, true, address).verdict(Drop));
        }
        // Another machine that routes through this node is not one of the `nodes`.
        chain.add(|it| {
            from_outside(it)
                .listed(Destination, true, NETWORKS)
                .towards_server()
                .redirected(false)
                .verdict(Drop)
        });
        enter(&mut chain);
        // A chain of the type `route` has the packet routed again once it is marked.
        let mut chain = self.chain(batch, "in-local", "route", NF_INET_LOCAL_OUT, NF_IP_PRI_FILTER);
        chain.add(|it| {
            it.marked(true, EXEMPT_MARK).listed(Destination, true, NETWORKS).mark_connection(EXEMPT_MARK)
        });
        for network in &self.networks {
            for (protocol, port) in &network.edge_ports {
                chain.add(|it| {
                    it.socket_group(EDGE_GROUP)
                        .address(Destination, true, network.subnet)
                        .protocol(number(*protocol))
                        .destination_port(*port)
                        .mark_connection(EXEMPT_MARK)
                });
            }
        }
        enter(&mut chain);
    }

    fn policy(&self, chain: &mut Chain<'_>) {
        // Conntrack attributes a forged ICMP error to the connection that it quotes, which may be another network's.
        for (subnet, link) in &self.links {
            chain.add(|it| {
                it.icmp_error()
                    .link(Way::In, true, link)
                    .address(Client, false, *subnet)
                    .address(Server, false, *subnet)
                    .verdict(Drop)
            });
        }
        chain.add(|it| it.mark(ROUTE_MARK));
        for (subnet, _) in &self.links {
            chain.add(|it| {
                it.address(Source, true, *subnet).address(Destination, true, *subnet);
                if self.isolation.segments.contains_key(subnet) {
                    it.go_to(&segments_chain(*subnet))
                } else {
                    it.verdict(Accept)
                }
            });
        }
        chain.add(|it| it.listed(Client, true, INTERNAL).address(Server, false, LOOPBACK).verdict(Drop));
        for network in self.networks.iter().filter(|network| network.internal) {
            // The loopback has the DNS server and the VIP proxy, which apply the policy themselves.
            chain.add(|it| {
                it.address(Client, true, network.subnet)
                    .listed(Server, false, NETWORKS)
                    .address(Server, false, LOOPBACK)
                    .verdict(Drop);
            });
        }
        chain.add(|it| it.listed(Server, false, NETWORKS).verdict(Accept));
        // To a published port.
        chain.add(|it| it.redirected(true).verdict(Accept));
        chain.add(|it| it.icmp_error().verdict(Accept));
        chain.add(|it| it.connection_marked(EXEMPT_MARK).verdict(Accept));
        // Only another node can tell its VIP proxy from its other programs, so it has decided.
        chain.add(|it| {
            it.address(Client, true, TUNNEL_RANGE).address(Client, false, self.inner.into()).verdict(Accept)
        });
        for network in &self.networks {
            chain.add(|it| {
                it.address(Server, true, network.subnet).address(Client, true, network.subnet).verdict(Accept)
            });
            for allow in &network.allow {
                chain.add(|it| {
                    it.address(Server, true, network.subnet);
                    match allow.from {
                        Some(subnet) => it.address(Client, true, subnet),
                        None => it.listed(Client, false, NETWORKS),
                    };
                    if let Some((protocol, first, last)) = allow.ports {
                        it.server_ports(protocol, first, last);
                    }
                    it.verdict(Accept);
                });
            }
        }
        chain.add(|it| it.verdict(Drop));
    }

    /// As for the bridge: see [`super::Table`], whose map also has the published ports of these containers.
    fn translate(&self, batch: &mut Messages) {
        let mut chain = self.chain(batch, "redirects", "nat", NF_INET_PRE_ROUTING, REDIRECT_PRIORITY);
        for (_, link) in &self.links {
            let dns = self.redirects.iter().filter(|it| it.port == Some(DNS));
            for redirect in
                dns.map(|it| Redirect { from: DOCKER_DNS.into(), ..*it }).chain(self.redirects.clone())
            {
                chain.add(|it| it.link(Way::In, true, link).redirect(&redirect));
            }
        }
        for is_stable in [false, true] {
            if is_stable {
                chain.add(|it| it.address(Destination, false, STABLE_RANGE).verdict(Accept));
            }
            for (&(subnet, address), backends) in &self.backends {
                let link = self.link_of(subnet).filter(|_| STABLE_RANGE.contains(&address) == is_stable);
                let Some(link) = link else { continue };
                for (backend, left) in backends.iter().zip((1..=backends.len() as u32).rev()) {
                    chain.add(|it| {
                        it.address(Destination, true, address.into())
                            .link(Way::In, true, link)
                            .one_in(left)
                            .send_to(*backend)
                    });
                }
            }
        }
        let mut chain = self.chain(batch, "out", "nat", NF_INET_POST_ROUTING, NF_IP_PRI_NAT_SRC);
        // A backend sees its client's address, unless it is that client.
        let local =
            self.backends.values().flatten().filter(|it| self.blocks.iter().any(|block| block.contains(*it)));
        for own in BTreeSet::from_iter(local.map(|it| Ipv4Net::from(*it))) {
            chain.add(|it| {
                it.address(Source, true, own).address(Destination, true, own).come_from_first_destination()
            });
        }
        chain.add(|it| it.address(FirstDestination, true, STABLE_RANGE).verdict(Accept));
        for (address, subnet, _) in self.static_addresses() {
            chain.add(|it| {
                it.address(FirstDestination, true, address).address(Source, true, subnet).verdict(Accept)
            });
        }
        // Applications trust only proxies in private ranges, so those come from the subnet's first address, which no task
        // gets. The server's node translates, and other nodes need not know.
        for network in &self.networks {
            let Some((subnet, link)) = self.links.iter().find(|(own, _)| *own == network.subnet) else {
                continue;
            };
            chain.add(|it| {
                it.link(Way::Out, true, link).address(Source, true, LOOPBACK).come_from(subnet.network())
            });
            for (protocol, port) in &network.edge_ports {
                chain.add(|it| {
                    it.link(Way::Out, true, link)
                        .address(Source, true, TUNNEL_RANGE)
                        .protocol(number(*protocol))
                        .destination_port(*port)
                        .come_from(subnet.network())
                });
            }
        }
        chain.add(|it| {
            it.listed(Destination, true, NETWORKS).address(Source, true, LOOPBACK).come_from(self.inner)
        });
        chain.add(|it| {
            it.listed(Source, true, NETWORKS)
                .listed(Destination, true, NETWORKS)
                .redirected(true)
                .come_from_first_destination();
        });
        chain.add(|it| {
            it.listed(Source, true, NETWORKS)
                .listed(Destination, false, NETWORKS)
                .address(Destination, false, TUNNEL_RANGE)
                .masquerade();
        });
    }

    /// Adds a set of address ranges.
    fn add_set(&self, batch: &mut Messages, id: u32, name: &str, subnets: impl Iterator<Item = Ipv4Net>) {
        const NFTA_SET_ELEM_FLAGS: u16 = 3;
        batch.add(message(NFT_MSG_NEWSET), CREATE, &HEADER, |set| {
            set.text(NFTA_SET_TABLE, &self.name);
            set.text(NFTA_SET_NAME, name);
            set.network_number(NFTA_SET_FLAGS, libc::NFT_SET_INTERVAL as u32);
            set.network_number(NFTA_SET_KEY_TYPE, IPV4_ADDRESS);
            set.network_number(NFTA_SET_KEY_LEN, 4);
            set.network_number(NFTA_SET_ID, id);
        });
        // Each range is its first address and the one after its last. Adjacent ranges are merged.
        let mut bounds: Vec<u32> = Vec::new();
        for subnet in Ipv4Net::aggregate(&subnets.collect()) {
            if bounds.pop_if(|end| *end == subnet.network().to_bits()).is_none() {
                bounds.push(subnet.network().to_bits());
            }
            bounds.push(subnet.broadcast().to_bits().saturating_add(1));
        }
        for part in bounds.chunks(ELEMENTS_PER_MESSAGE) {
            batch.add(message(NFT_MSG_NEWSETELEM), CREATE, &HEADER, |list| {
                list.text(NFTA_SET_ELEM_LIST_TABLE, &self.name);
                list.text(NFTA_SET_ELEM_LIST_SET, name);
                list.nest(NFTA_SET_ELEM_LIST_ELEMENTS, |elements| {
                    for (bound, is_end) in part.iter().zip([false, true].into_iter().cycle()) {
                        elements.nest(NFTA_LIST_ELEM, |element| {
                            element.nest(NFTA_SET_ELEM_KEY, |key| {
                                key.bytes(NFTA_DATA_VALUE, &bound.to_be_bytes())
                            });
                            if is_end {
                                element.network_number(
                                    NFTA_SET_ELEM_FLAGS,
                                    libc::NFT_SET_ELEM_INTERVAL_END as u32,
                                );
                            }
                        });
                    }
                });
            });
        }
    }
}

fn segments_chain(subnet: Ipv4Net) -> String {
    format!("segments-{:x}", subnet.network().to_bits())
}

fn hosts(addresses: &BTreeSet<Ipv4Addr>) -> impl Iterator<Item = Ipv4Net> {
    addresses.iter().map(|address| Ipv4Net::from(*address))
}

/// The packet comes from neither a container, the tunnel, nor the node itself.
fn from_outside<'r, 'a, 'b>(rule: &'r mut Rule<'a, 'b>) -> &'r mut Rule<'a, 'b> {
    rule.link_outside(Way::In, PREFIX).link(Way::In, false, "lo")
}
