//! Named networks: one pair of links for each, one VXLAN tunnel for all, and the routes between them.
//!
//! ```text
//!  containers of A ─ macvlan ─ pair of A ─┐
//!  containers of B ─ macvlan ─ pair of B ─┼─ the agent's routing table ─ tunnel ═ UDP ═ other nodes
//!  the main routing table ─ sink          ┘
//! ```
//!
//! **The policy fails closed.** The main table leads every network to the sink, a link on which nobody listens. The real routes
//! are in a table of the agent's own, which a packet reaches only if it stays within its network, or if nftables has seen and
//! marked it (`nftables/overlay.rs`). So after `nft flush ruleset` each network keeps working, and nothing enters it.
//!
//! With encryption, a WireGuard device takes the place of the tunnel (`mesh.rs`). The VXLAN link is then removed, so no flush of
//! the ruleset lets cleartext in, and without the device packets end in the sink.
//!
//! A network has a pair of its own so that the link on which a packet arrives proves its sender's network.

mod kernel;
mod loopback;
mod mesh;
mod probe;
mod wireguard;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

use ipnet::Ipv4Net;

use crate::gateway::{self, Pair, Sockets};
use crate::netlink::Socket;
use crate::options::{PREFIX, overlap};
use crate::route::{self, Link, Mac};
use crate::{Error, Options, Protocol, nftables, sysctl};
use kernel::{Route, Rule};
pub use loopback::Loopback;
pub(crate) use mesh::PROBE_RANGE;
pub use mesh::{Encryption, KeyPair, Mesh};
pub use probe::{Reach, probe, probe_mesh, respond};
pub use wireguard::check_wireguard;

/// The addresses that nodes have inside the tunnel. The first is every container's gateway.
pub const TUNNEL_RANGE: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(240, 128, 0, 0), 9);
/// The addresses that outlive a service's tasks. The client's node translates them.
pub const STABLE_RANGE: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(248, 0, 0, 0), 6);
/// Where Docker has its DNS server. Configuration files of nginx and HAProxy name it.
pub(crate) const DOCKER_DNS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// The Unix group of the edge proxy, by which its connections are recognized. Distributions and systemd leave it unused, and
/// other tasks cannot choose one of the node's groups.
pub const EDGE_GROUP: u32 = 65_524;
/// The bit of a socket's mark (`SO_MARK`) that exempts its connections from the policy.
pub const EXEMPT_MARK: u32 = 0x40_0000;
/// The bit of a packet's mark that admits it to the agent's routing table.
pub(crate) const ROUTE_MARK: u32 = 0x80_0000;
/// The outer IPv4, UDP and VXLAN headers, and the inner Ethernet header.
const OVERHEAD: u32 = 50;
/// How long `wireguard-go` may keep its port after its link is removed.
const EXIT_TIME: Duration = Duration::from_secs(1);

/// The named networks of a cluster, as one node sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub networks: Vec<NamedNetwork>,
    /// This node's advertised address.
    pub address: Option<Ipv4Addr>,
    /// This node, if it takes part.
    pub own: Option<Peer>,
    /// The others that take part, by any key.
    pub peers: BTreeMap<u64, Peer>,
    /// The tunnel's UDP port.
    pub port: u16,
    pub encryption: Encryption,
    pub stable: Stable,
    pub isolation: Isolation,
    pub loopback: Loopback,
}

/// What keeps the containers of a network apart. Those that it does not list are in the default segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Isolation {
    /// The members of the other segments, by subnet and name.
    pub segments: BTreeMap<Ipv4Net, BTreeMap<String, BTreeSet<Ipv4Addr>>>,
    /// The containers that are not in the default segment.
    pub separate: BTreeSet<Ipv4Addr>,
    /// Those that connect to nothing outside their network.
    pub internal: BTreeSet<Ipv4Addr>,
    /// All containers whose options the plan reflects.
    pub known: BTreeSet<Ipv4Addr>,
}

/// The stable addresses that this node's containers can use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stable {
    /// Where new connections go, by the clients' subnet and the address. A static address is outside of [`STABLE_RANGE`].
    pub backends: BTreeMap<(Ipv4Net, Ipv4Addr), Vec<Ipv4Addr>>,
    /// The tasks whose established connections are kept.
    pub tasks: BTreeSet<Ipv4Addr>,
}

/// A network and its policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedNetwork {
    pub id: u64,
    pub subnet: Ipv4Net,
    /// Its containers reach nothing outside named networks.
    pub internal: bool,
    pub allow: Vec<Allow>,
    /// The ports to which the edge proxy may connect.
    pub edge_ports: BTreeSet<(Protocol, u16)>,
}

/// Lets connections into a network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allow {
    /// Another network's subnet; `None` for the nodes.
    pub from: Option<Ipv4Net>,
    /// The first and the last port; `None` for all traffic.
    pub ports: Option<(Protocol, u16, u16)>,
}

/// A node that takes part in the overlay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub address: Ipv4Addr,
    /// Its address in [`TUNNEL_RANGE`].
    pub inner: Ipv4Addr,
    /// Of its underlay.
    pub mtu: u32,
    pub blocks: Vec<Ipv4Net>,
}

/// What the cluster needs to know of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// The MTU of the link with its advertised address, or else of its default route.
    pub mtu: Option<u32>,
    /// Its own routes and subnets that overlap a network.
    pub overlaps: BTreeSet<Ipv4Net>,
    /// Whether it has links of the overlay.
    pub is_installed: bool,
    /// The loopback ports that other programs have.
    pub busy_ports: BTreeSet<(Protocol, u16)>,
    /// The peers that are on other machines.
    pub remote: BTreeSet<u64>,
    /// Why a mesh that carries no traffic is not set up.
    pub mesh_failure: Option<String>,
}

impl Plan {
    /// The largest packet that passes between all nodes.
    pub fn mtu(&self) -> u32 {
        let smallest = self.own.iter().chain(self.peers.values()).map(|peer| peer.mtu).min();
        let overhead = if self.encryption.meshes.is_empty() { OVERHEAD } else { mesh::OVERHEAD };
        smallest.unwrap_or(gateway::MTU_DEFAULT).saturating_sub(overhead)
    }

    /// Whether `address` is in this network, and in one of this node's blocks.
    pub fn hosts(&self, network: u64, address: Ipv4Addr) -> bool {
        self.networks.iter().any(|it| it.id == network && it.subnet.contains(&address))
            && self.own.iter().flat_map(|own| &own.blocks).any(|block| block.contains(&address))
    }
}

/// The overlay of one agent.
pub(crate) struct Overlay {
    options: Options,
    /// The alias of its links.
    owner: String,
    pub(crate) plan: Plan,
    /// The links of the networks that have blocks here, by their subnets.
    pairs: BTreeMap<Ipv4Net, Pair>,
    /// What the table of nftables was last written from.
    installed: Option<nftables::overlay::Table>,
    /// The stable addresses for which conntrack was last cleaned.
    cleaned: Stable,
    held: loopback::Held,
    /// See [`Findings`].
    remote: BTreeSet<u64>,
    mesh_failure: Option<String>,
}

impl Overlay {
    pub(crate) fn new(options: &Options) -> Self {
        let owner = format!("named networks of the proffer agent with {}", options.directory.display());
        Self {
            options: options.clone(),
            owner,
            plan: Plan::default(),
            pairs: BTreeMap::new(),
            installed: None,
            cleaned: Stable::default(),
            held: loopback::Held::default(),
            remote: BTreeSet::new(),
            mesh_failure: None,
        }
    }

    pub(crate) fn table(&self) -> String {
        format!("{}-networks", self.options.table())
    }

    /// The number of its routing table, and the metric of its sinks. The agents of a machine have different ones.
    fn number(&self) -> u32 {
        0x7000_0000 | (self.options.hash() as u32 & 0x0fff_ffff)
    }

    /// The names of both ends of a pair that serves `purpose`.
    fn names(&self, purpose: &str) -> (String, String) {
        let named =
            Options { name: format!("{} overlay {purpose}", self.options.name), ..self.options.clone() };
        (named.gateway_link(), named.lower_link())
    }

    /// The links for a container with this address.
    pub(crate) fn pair(&self, address: Ipv4Addr) -> Option<Pair> {
        self.pairs.iter().find(|(subnet, _)| subnet.contains(&address)).map(|(_, pair)| *pair)
    }

    pub(crate) fn inspect(&self, socket: &mut Socket) -> Result<Findings, Error> {
        let listed = "list the node's addresses and routes";
        let links = route::links(socket).map_err(Error::kernel(listed))?;
        let addresses = route::addresses(socket).map_err(Error::kernel(listed))?;
        let routes = route::routes(socket).map_err(Error::kernel(listed))?;
        let link = |index: u32| links.iter().find(|link| link.index == index);
        let advertised =
            addresses.iter().find(|(_, it)| Some(it.addr()) == self.plan.address && !it.addr().is_loopback());
        let default = || routes.iter().find(|route| route.to.prefix_len() == 0)?.link;
        // A VPN replaces the default route by two halves, which are no more of a claim than that.
        let foreign = routes.iter().filter(|route| {
            route.to.prefix_len() >= 8
                && !route.link.and_then(link).is_some_and(|link| link.name.starts_with(PREFIX))
        });
        let own = foreign.map(|route| route.to).chain(addresses.iter().map(|(_, address)| address.trunc()));
        Ok(Findings {
            busy_ports: self.held.missing(&self.plan.loopback),
            remote: self.remote.clone(),
            mesh_failure: self.mesh_failure.clone(),
            is_installed: links.iter().any(|link| link.alias == self.owner),
            mtu: advertised.map(|(index, _)| *index).or_else(default).and_then(link).map(|link| link.mtu),
            overlaps: own
                .filter(|own| self.plan.networks.iter().any(|it| overlap(own, &it.subnet)))
                .collect(),
        })
    }

    /// Makes the node fit the plan, whatever it has. A network that overlaps the node's own routes is left out, unless it
    /// `has_containers` here already.
    pub(crate) fn sync(
        &mut self,
        sockets: &mut Sockets,
        is_tampered: bool,
        has_containers: impl Fn(Ipv4Net) -> bool,
    ) -> Result<(), Error> {
        (self.remote, self.mesh_failure) = Default::default();
        let encryption = self.plan.encryption.clone();
        let Some(own) = self.plan.own.clone() else {
            self.remove(sockets)?;
            // Or it would be given tasks that it cannot connect.
            let must_encrypt =
                encryption.sending.is_some() && self.plan.address.is_some_and(|it| !it.is_loopback());
            return if must_encrypt { check_wireguard() } else { Ok(()) };
        };
        let overlaps = self.inspect(&mut sockets.route)?.overlaps;
        let mut networks = self.plan.networks.clone();
        networks
            .retain(|it| has_containers(it.subnet) || !overlaps.iter().any(|own| overlap(own, &it.subnet)));
        let network_of = |block: &Ipv4Net| networks.iter().find(|network| network.subnet.contains(block));
        let local: BTreeMap<Ipv4Net, (String, String)> = own
            .blocks
            .iter()
            .filter_map(network_of)
            .map(|it| (it.subnet, self.names(&it.id.to_string())))
            .collect();

        // Agents on one machine, as in `proffer dev`, reach each other's blocks through each other's routes.
        let addresses =
            route::addresses(&mut sockets.route).map_err(Error::kernel("list the node's addresses"))?;
        let is_here =
            |address: Ipv4Addr| address.is_loopback() || addresses.iter().any(|(_, it)| it.addr() == address);
        let mut remote = self.plan.peers.clone();
        remote.retain(|_, peer| !is_here(peer.address));
        let has_tunnel = !own.address.is_loopback() && (!remote.is_empty() || self.plan.peers.is_empty());
        let port = self.plan.port;
        // Its settings cannot change, so other settings make another link.
        let tunnel = (has_tunnel && !encryption.refuses_cleartext)
            .then(|| self.names(&format!("tunnel {} {} {port}", own.address, own.inner)).0);
        let meshes = encryption.meshes.iter().filter(|_| has_tunnel);
        let meshes: BTreeMap<String, &Mesh> =
            meshes.map(|it| (self.names(&format!("mesh {} {:?}", it.port, it.key.public)).0, it)).collect();
        self.remote.extend(remote.keys().filter(|_| has_tunnel));
        let sink = self.names("sink");

        let socket = &mut sockets.route;
        let links = route::links(socket).map_err(Error::kernel("list the node's links"))?;
        let wanted: Vec<&String> =
            local.values().chain([&sink]).map(|(name, _)| name).chain(&tunnel).collect();
        let is_stale = |link: &&Link| {
            link.alias == self.owner && !wanted.contains(&&link.name) && !meshes.contains_key(&link.name)
        };
        for link in links.iter().filter(is_stale) {
            route::remove(socket, &link.name).map_err(Error::kernel("remove a link of a named network"))?;
        }
        // Peers and containers derive these addresses, and never learn that other software has changed one.
        for link in links.iter().filter(|link| wanted.contains(&&link.name)) {
            let is_tunnel = tunnel.as_ref() == Some(&link.name);
            let expected = if is_tunnel { mac(own.inner) } else { gateway::port(TUNNEL_RANGE).mac };
            if link.mac != Some(expected) {
                kernel::set_mac(socket, link.index, expected)
                    .map_err(Error::kernel("restore a link's MAC address"))?;
            }
        }
        let exists = |name: &str| links.iter().any(|link| link.name == name);
        if let Some(name) = tunnel.as_deref().filter(|name| !exists(name)) {
            // The kernel would share the port with another VXLAN device, whose traffic the rules for this port would then drop.
            UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))
                .map_err(|source| Error::TunnelPort { port, source })?;
            let source = Some(own.address).filter(|address| is_here(*address));
            kernel::add_tunnel(socket, name, mac(own.inner), source, port).map_err(|source| match source
                .raw_os_error()
            {
                Some(libc::EOPNOTSUPP) => Error::Missing {
                    missing: "the kernel has no VXLAN",
                    remedy: "load the module vxlan, or install the distribution's full kernel package",
                    source,
                },
                _ => Error::Kernel { operation: "create the tunnel", source },
            })?;
        }
        for (name, lower) in local.values().chain([&sink]).filter(|(name, _)| !exists(name)) {
            kernel::add_pair(socket, name, lower, gateway::port(TUNNEL_RANGE).mac, *name == sink.0)
                .map_err(Error::kernel("create the links of a named network"))?;
        }
        // A mesh that fails must not keep the rest from being installed: traffic may use another one.
        let patience = if links.iter().any(|link| is_stale(&link)) { EXIT_TIME } else { Duration::ZERO };
        let mut prepare = |name: &str, mesh: &Mesh| {
            if !exists(name) {
                wireguard::create(socket, name, mesh.port, patience)?;
            }
            wireguard::configure(name, mesh, mesh.entries(&remote))
        };
        let prepared = Vec::from_iter(meshes.iter().map(|(name, mesh)| prepare(name, mesh)));

        // Before any link is up, and before any route leads to it.
        let table = nftables::overlay::Table {
            name: self.table(),
            links: local.iter().map(|(subnet, (name, _))| (*subnet, name.clone())).collect(),
            tunnel: tunnel
                .clone()
                .map(|name| (name, port, remote.values().map(|peer| peer.address).collect())),
            meshes: meshes.keys().cloned().collect(),
            networks: networks.clone(),
            inner: own.inner,
            isolation: self.plan.isolation.clone(),
            loopback: self.held.update(&self.plan.loopback),
            backends: self.plan.stable.backends.clone(),
            blocks: own.blocks.clone(),
            link_local: self.options.link_local.get(),
            redirects: self.options.redirects.clone(),
        };
        let is_there = nftables::exists(&mut sockets.netfilter, &table.name)
            .map_err(Error::kernel("list the tables of nftables"))?;
        if is_tampered || !is_there || self.installed.as_ref() != Some(&table) {
            let before = self.installed.take().filter(|_| is_there).map(|it| it.loopback).unwrap_or_default();
            table
                .install(&mut sockets.netfilter)
                .map_err(Error::kernel("write the rules of named networks"))?;
            for port in table.loopback.changed_udp_ports(&before) {
                crate::conntrack::forget(&mut sockets.netfilter, port)
                    .map_err(Error::kernel("delete a port's UDP conntrack entries"))?;
            }
            self.installed = Some(table);
        }

        let links = route::links(socket).map_err(Error::kernel("list the node's links"))?;
        let mut start = |name: &str, address| self.start(socket, &links, &addresses, name, address);
        let mut pairs = BTreeMap::new();
        for (subnet, (name, lower)) in &local {
            pairs
                .insert(*subnet, Pair { lower: start(lower, None)?, gateway: start(name, Some(own.inner))? });
        }
        start(&sink.1, None)?;
        let sink = start(&sink.0, Some(own.inner))?;
        let tunnel_link = tunnel.as_deref().map(|name| start(name, Some(own.inner))).transpose()?;
        let (mut mesh_links, mut failures) = (BTreeMap::new(), BTreeMap::new());
        for ((name, mesh), prepared) in meshes.iter().zip(prepared) {
            // Also if it could not be configured now: it works with the peers that it has.
            let started = start(name, Some(mesh::probe_address(mesh.port, own.inner)));
            mesh_links.extend(started.as_ref().ok().map(|link| (mesh.port, *link)));
            failures.extend(prepared.and(started).err().map(|error| (mesh.port, error)));
        }

        let (number, mut routes) = (self.number(), BTreeSet::new());
        let sunk = networks.iter().map(|network| network.subnet).chain([TUNNEL_RANGE]);
        routes.extend(sunk.map(|to| Route { is_sink: true, to, link: sink, via: None }));
        for block in &own.blocks {
            let link = network_of(block).map(|network| pairs[&network.subnet].gateway);
            routes.extend(link.map(|link| Route { is_sink: false, to: *block, link, via: None }));
        }
        let mut rules = BTreeSet::from([Rule::Marked]);
        for (subnet, (name, _)) in &local {
            let links = [name].into_iter().chain(&tunnel).chain(meshes.keys());
            rules.extend(links.map(|link| Rule::Within(link.clone(), *subnet)));
        }
        for (port, link) in &mesh_links {
            routes.insert(Route { is_sink: true, to: mesh::probe_range(*port), link: *link, via: None });
        }
        for (id, peer) in &remote {
            let kept = encryption.meshes.first().filter(|_| encryption.exceptions.contains(id));
            let mesh = encryption.sending.or_else(|| kept.map(|it| it.port));
            let Some(link) = mesh.map_or(tunnel_link, |port| mesh_links.get(&port).copied()) else {
                continue;
            };
            let via = mesh.is_none().then_some(peer.inner);
            if via.is_some() {
                kernel::add_peer(socket, link, peer.inner, mac(peer.inner), peer.address)
                    .map_err(Error::kernel("add a peer of the tunnel"))?;
            }
            let blocks = peer.blocks.iter().copied().filter(|block| network_of(block).is_some());
            routes.extend(blocks.chain([peer.inner.into()]).map(|to| Route {
                is_sink: false,
                to,
                link,
                via,
            }));
        }
        let removed = kernel::set_routes(socket, number, own.inner, &routes)
            .map_err(Error::kernel("write the routes of named networks"))?;
        for (link, inner) in removed.iter().filter_map(|route| Some((route.link, route.via?))) {
            if !remote.values().any(|peer| peer.inner == inner) {
                kernel::remove_peer(socket, link, inner, mac(inner))
                    .map_err(Error::kernel("remove a peer of the tunnel"))?;
            }
        }
        kernel::set_rules(socket, number, &rules)
            .map_err(Error::kernel("write the routing rules of named networks"))?;
        self.pairs = pairs;
        self.forget_withdrawn(&mut sockets.netfilter, &own.blocks)
            .map_err(Error::kernel("delete the conntrack entries of withdrawn tasks"))?;
        let fatal = encryption.sending.and_then(|port| failures.remove(&port));
        self.mesh_failure = failures.values().next().map(ToString::to_string);
        fatal.map_or(Ok(()), Err)
    }

    /// The kernel chooses a backend at a connection's first packet, and keeps it for as long as packets come.
    fn forget_withdrawn(&mut self, socket: &mut Socket, blocks: &[Ipv4Net]) -> io::Result<()> {
        let stable = &self.plan.stable;
        if *stable != self.cleaned {
            let routed = BTreeSet::from_iter(
                stable.backends.iter().flat_map(|((_, address), all)| all.iter().map(|it| (*address, *it))),
            );
            let keys = stable.backends.keys().chain(self.cleaned.backends.keys());
            let fixed = BTreeSet::from_iter(keys.filter(|(_, address)| !STABLE_RANGE.contains(address)));
            crate::conntrack::forget_where(socket, |it| {
                let is_static = |(subnet, address): &&(Ipv4Net, Ipv4Addr)| {
                    *address == it.destination && subnet.contains(&it.client)
                };
                let is_kept = routed.contains(&(it.destination, it.server))
                    || (it.is_established && stable.tasks.contains(&it.server));
                (STABLE_RANGE.contains(&it.destination) || fixed.iter().any(is_static))
                    && !is_kept
                    && blocks.iter().any(|block| block.contains(&it.client))
            })?;
            self.cleaned.clone_from(stable);
        }
        Ok(())
    }

    /// Gives a link what it lacks and returns its index. Only changes are written, because each one wakes the watcher.
    fn start(
        &self,
        socket: &mut Socket,
        links: &[Link],
        addresses: &[(u32, Ipv4Net)],
        name: &str,
        address: Option<Ipv4Addr>,
    ) -> Result<u32, Error> {
        let failed = || Error::kernel("set up a link of a named network");
        let link = links
            .iter()
            .find(|link| link.name == name)
            .ok_or_else(|| failed()(io::ErrorKind::NotFound.into()))?;
        let alias = if address.is_some() { self.owner.as_str() } else { "" };
        if !link.is_up {
            sysctl::write_ipv6(&format!("conf/{name}/disable_ipv6"), "1")?;
        }
        if let Some(address) = address {
            // The reverse path of most packets is the sink, so the filter must be loose. nftables checks their sources.
            // Without the mark, the rules of `guard.rs` would hide the reverse path of packets that leave the node.
            for (setting, value) in
                [("rp_filter", 2), ("src_valid_mark", 1), ("forwarding", 1), ("route_localnet", 1)]
            {
                let setting = format!("conf/{name}/{setting}");
                if sysctl::read_ipv4(&setting)? != value {
                    sysctl::write_ipv4(&setting, &value.to_string())?;
                }
            }
            let found: Vec<Ipv4Net> =
                addresses.iter().filter(|(at, _)| *at == link.index).map(|(_, it)| *it).collect();
            kernel::set_address(socket, link.index, &found, address).map_err(failed())?;
        }
        if !link.is_up || link.mtu != self.plan.mtu() || link.alias != alias {
            kernel::start_link(socket, link.index, self.plan.mtu(), alias).map_err(failed())?;
        }
        Ok(link.index)
    }

    /// Removes everything, and returns whether there was anything.
    pub(crate) fn remove(&mut self, sockets: &mut Sockets) -> Result<bool, Error> {
        let failed = || Error::kernel("remove the links and rules of named networks");
        let mut links = route::links(&mut sockets.route).map_err(failed())?;
        links.retain(|link| link.alias == self.owner);
        if links.is_empty() && !nftables::exists(&mut sockets.netfilter, &self.table()).map_err(failed())? {
            return Ok(false);
        }
        (self.pairs, self.installed, self.held) = Default::default();
        links.iter().try_for_each(|link| route::remove(&mut sockets.route, &link.name)).map_err(failed())?;
        kernel::set_rules(&mut sockets.route, self.number(), &BTreeSet::new()).map_err(failed())?;
        nftables::remove(&mut sockets.netfilter, &self.table()).map_err(failed())?;
        Ok(true)
    }
}

/// Prepares the namespace of a new container, in which the caller is, before it gets its link.
pub(crate) fn prepare_container(tunnel_port: u16) -> io::Result<()> {
    // Traffic within a node leaves by the link on which it came, so the node suggests a direct path that does not exist.
    for links in ["all", "default"] {
        sysctl::write_ipv4(&format!("conf/{links}/accept_redirects"), "0").map_err(io::Error::other)?;
    }
    // For `DOCKER_DNS`.
    sysctl::write_ipv4("conf/default/route_localnet", "1").map_err(io::Error::other)?;
    // Here no flush of the node's ruleset removes it.
    kernel::prohibit_udp_port(&mut Socket::route()?, tunnel_port)
}

/// The Ethernet address of a node's tunnel.
fn mac(inner: Ipv4Addr) -> Mac {
    let [a, b, c, d] = inner.octets();
    [0x02, b't', a, b, c, d]
}
