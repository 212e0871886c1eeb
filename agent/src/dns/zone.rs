//! What names and VIPs mean, given the endpoint table. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use proffer_types::discovery::{NamedPort, Preference, Record, TaskRecord, is_label};

use crate::dns::addresses::{Addresses, VIP_SLOTS, hash};
use crate::dns::members::Networks;
use crate::networks::stable;

/// The domain that contains each named network's domain.
pub const NETWORK_DOMAIN: &str = "internal";
/// Slots that are kept for VIPs without tasks, as long as no more than this many are taken.
const SLOTS_KEPT: usize = VIP_SLOTS as usize / 2;

/// What a name means.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// It is not the cluster's.
    Foreign,
    /// It does not exist, nor does any name under it.
    Missing,
    /// Its addresses. There are none if only names under it have any.
    Addresses(Vec<IpAddr>),
    /// Its SRV records.
    Services(Vec<Service>),
}

/// An SRV record with the address of its target.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct Service {
    pub(crate) target: String,
    pub(crate) at: SocketAddr,
}

/// What an entry of the index is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// The name of some tasks.
    Name,
    /// The name of one task, which SRV records lead to.
    Target,
    Vip,
    /// A bare name, under the id of its network.
    Alias,
    /// A stable address, under the id of its network.
    Stable,
    /// The host name of an agent.
    Host,
    /// All agents, under the empty key.
    Agents,
}

/// The endpoint table with its index.
#[derive(Debug, Default)]
pub struct Zone {
    /// The leading master.
    pub leader: Vec<SocketAddr>,
    pub masters: Vec<SocketAddr>,
    /// The agents that this node cannot reach.
    pub lost: BTreeSet<u64>,
    records: BTreeMap<u64, Record>,
    pub(crate) networks: Networks,
    /// The ids of records by [`key`].
    index: BTreeMap<(Kind, String), BTreeSet<u64>>,
    /// The key of the VIP in each slot. It outlives the VIP's tasks, because clients cache addresses.
    slots: BTreeMap<u16, String>,
    slot_of: BTreeMap<String, u16>,
}

/// A name in a framework's domain with its labels reversed, so that the names under it sort directly after it.
fn key<'a>(framework: &str, labels: impl DoubleEndedIterator<Item = &'a str>) -> String {
    labels.rev().fold(format!("{framework}."), |key, label| key + label + ".")
}

fn stable_key(network: u64, scope: Option<&str>, name: &str) -> String {
    format!("{network}.{}", stable::address(network, scope, name))
}

fn scope_of(task: &TaskRecord) -> Option<&str> {
    stable::scope(task.member.as_ref()?)
}

/// The first label of a task's own name.
fn target(id: u64, task: &TaskRecord) -> Option<String> {
    // With both ids it stays within 63 bytes.
    let name: String = task.names.first()?.replace('.', "-").chars().take(28).collect();
    Some(format!("{name}-{id:x}-s{:x}", task.agent.0))
}

/// The ports on [`own_address`].
fn own_ports(task: &TaskRecord) -> &[(u16, NamedPort)] {
    task.member.as_ref().map_or(&task.ports, |member| &member.ports)
}

/// A task's address in its named network, or else its agent's.
fn own_address(task: &TaskRecord) -> IpAddr {
    task.member.as_ref().map_or(task.address, |member| member.address.into())
}

fn keys(id: u64, record: &Record) -> Vec<(Kind, String)> {
    match record {
        Record::Agent { hostname, .. } => {
            // A qualified name belongs to the node's own DNS.
            let name =
                Some(hostname.to_ascii_lowercase()).filter(|name| is_label(name) && name != "localhost");
            name.map(|name| (Kind::Host, name)).into_iter().chain([(Kind::Agents, String::new())]).collect()
        }
        Record::Task(task) => {
            let of = |kind, name: &str| (kind, key(&task.framework, name.split('.')));
            let vips =
                own_ports(task).iter().flat_map(|(_, port)| &port.vips).map(|vip| of(Kind::Vip, &vip.name));
            let names = task.names.iter().map(|name| of(Kind::Name, name));
            let in_domain = names.chain(vips).chain(target(id, task).map(|name| of(Kind::Target, &name)));
            let aliases = task.member.iter().flat_map(|member| {
                member
                    .aliases
                    .iter()
                    .map(|alias| (Kind::Alias, key(&member.network.to_string(), alias.split('.'))))
            });
            let stable = task.member.iter().flat_map(|it| {
                it.stable_names
                    .iter()
                    .map(|name| (Kind::Stable, stable_key(it.network, stable::scope(it), name)))
            });
            in_domain.filter(|_| !task.framework.is_empty()).chain(aliases).chain(stable).collect()
        }
        Record::Network(_) | Record::Tunnel(_) | Record::Encryption(_) => Vec::new(),
    }
}

/// Keeps the items with the highest preference.
pub(crate) fn preferred<T>(items: impl Iterator<Item = (Preference, T)>) -> Vec<T> {
    let items = Vec::from_iter(items);
    let best = items.iter().map(|(preference, _)| *preference).max();
    items.into_iter().filter(|(preference, _)| Some(*preference) == best).map(|(_, item)| item).collect()
}

impl Zone {
    /// The addresses of the tasks on the agents that this node cannot reach.
    pub(crate) fn lost_addresses(&self) -> BTreeSet<IpAddr> {
        let addresses = |record: &Record| match record {
            Record::Task(task) if self.lost.contains(&task.agent.0) => {
                Some([task.address, own_address(task)])
            }
            _ => None,
        };
        self.records.values().filter_map(addresses).flatten().collect()
    }

    /// Whether an address is on a node that this one cannot reach. Its task has left the table if it was given up.
    pub(crate) fn is_lost(&self, address: IpAddr) -> bool {
        let (IpAddr::V4(address), false) = (address, self.lost.is_empty()) else { return false };
        self.records.values().any(|record| match record {
            Record::Tunnel(node) if self.lost.contains(&node.agent.0) => {
                node.address == address || node.blocks.iter().any(|block| block.contains(&address))
            }
            _ => false,
        })
    }

    /// Adds or replaces a record.
    pub fn put(&mut self, id: u64, record: Record) {
        self.remove(id);
        if let Record::Network(network) = record {
            self.networks.by_id.insert(id, network);
            return;
        }
        if let Record::Task(task) = &record
            && let Some(options) = task.member.as_ref().and_then(|it| it.options.clone())
        {
            self.networks.options.insert((own_address(task), id), *options);
        }
        for (kind, key) in keys(id, &record) {
            if kind == Kind::Vip {
                self.assign(&key);
            }
            self.index.entry((kind, key)).or_default().insert(id);
        }
        self.records.insert(id, record);
    }

    /// Removes a record, if there is one.
    pub fn remove(&mut self, id: u64) {
        self.networks.by_id.remove(&id);
        let Some(record) = self.records.remove(&id) else { return };
        if let Record::Task(task) = &record {
            self.networks.options.remove(&(own_address(task), id));
        }
        for key in keys(id, &record) {
            if self.index.get_mut(&key).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
                self.index.remove(&key);
            }
        }
    }

    /// Removes all records. VIPs get their addresses back when they return.
    pub fn clear(&mut self) {
        self.records.clear();
        self.networks = Networks::default();
        self.index.clear();
    }

    /// Whether any VIP has had an address.
    pub fn has_vips(&self) -> bool {
        !self.slots.is_empty()
    }

    /// Gives a VIP the first free slot from its hash on, so that its address is almost always the same after a restart.
    fn assign(&mut self, key: &str) {
        if self.slot_of.contains_key(key) {
            return;
        }
        if self.slots.len() >= SLOTS_KEPT {
            self.slot_of.retain(|key, _| self.index.contains_key(&(Kind::Vip, key.clone())));
            self.slots.retain(|_, key| self.slot_of.contains_key(key));
        }
        let first = (hash(key) % u32::from(VIP_SLOTS)) as u16;
        if let Some(free) = (first..VIP_SLOTS).chain(0..first).find(|slot| !self.slots.contains_key(slot)) {
            self.slots.insert(free, key.to_owned());
            self.slot_of.insert(key.to_owned(), free);
        }
    }

    fn find(&self, kind: Kind, key: &str) -> impl Iterator<Item = (u64, &Record)> + use<'_> {
        let ids = self.index.get(&(kind, key.to_owned())).into_iter().flatten();
        ids.filter_map(|id| Some((*id, self.records.get(id)?)))
    }

    /// The tasks that have a name. If they are of several roles, only those of the oldest one's.
    fn tasks(&self, kind: Kind, key: &str) -> Vec<(u64, &TaskRecord)> {
        let mut owner = None;
        let owned = self.find(kind, key).filter_map(|(id, record)| match record {
            Record::Task(task) if *owner.get_or_insert(&task.role) == &task.role => Some((id, task)),
            _ => None,
        });
        owned.collect()
    }

    /// The answer for a name without records of its own. It exists if any under it does (RFC 8020).
    fn empty(&self, kind: Kind, key: &str) -> Answer {
        match self.index.range((kind, key.to_owned())..).next() {
            Some(((found, under), _)) if *found == kind && under.starts_with(key) => {
                Answer::Addresses(Vec::new())
            }
            _ => Answer::Missing,
        }
    }

    /// The stable address of a name, or the client's own if it has that name: servers bind to what their name resolves to.
    fn stable(&self, network: u64, name: &str, client: IpAddr) -> Option<IpAddr> {
        let has_name =
            |task: &TaskRecord| task.member.iter().flat_map(|it| &it.stable_names).any(|it| it == name);
        let mut serving = self.tasks(Kind::Alias, &key(&network.to_string(), name.split('.')));
        // A project's `db` is its own, whatever other projects offer in the network that they share.
        let own = self.networks.options(client).and_then(|it| it.scope());
        let reached = serving.iter().filter(|(_, it)| self.networks.share_segment(client, own_address(it)));
        let mut scopes = [own].into_iter().chain(reached.map(|(_, it)| scope_of(it)));
        let (scope, holders) = scopes.find_map(|scope| {
            let holders = self.tasks(Kind::Stable, &stable_key(network, scope, name));
            (!holders.is_empty()).then_some((scope, holders))
        })?;
        let (_, oldest) = holders.first()?;
        if holders.iter().any(|(_, task)| own_address(task) == client && has_name(task)) {
            return Some(client);
        }
        // Names whose addresses collide resolve to their instances. So does one that also has tasks without a stable address,
        // or in other segments.
        serving.retain(|(_, it)| scope_of(it) == scope);
        let is_uniform = holders.iter().chain(&serving).all(|(_, task)| {
            has_name(task)
                && task.role == oldest.role
                && self.networks.share_segment(client, own_address(task))
        });
        is_uniform.then(|| stable::address(network, scope, name).into())
    }

    /// As [`lookup`](Self::lookup), and with the aliases of the named network that `client` is in.
    pub(crate) fn lookup_for(&self, client: IpAddr, labels: &[&str], addresses: Addresses) -> Answer {
        let Some((id, network)) = self.networks.of(client) else { return self.lookup(labels, addresses) };
        let key = |alias: &[&str]| key(&id.to_string(), alias.iter().copied());
        let instances = |alias: &[&str]| {
            let found = preferred(
                self.tasks(Kind::Alias, &key(alias))
                    .iter()
                    .filter(|(_, it)| self.networks.share_segment(client, own_address(it)))
                    .map(|(_, it)| (it.preference_without(&self.lost), own_address(it))),
            );
            (!found.is_empty()).then_some(Answer::Addresses(found))
        };
        let aliased = |alias: &[&str]| {
            let stable =
                self.stable(id, &alias.join("."), client).map(|address| Answer::Addresses(vec![address]));
            stable.or_else(|| instances(alias)).or_else(|| instances(alias.strip_prefix(&["tasks"])?))
        };
        match (labels, self.lookup(labels, addresses)) {
            ([alias @ .., name, NETWORK_DOMAIN], _) if *name == network.name => {
                let is_hidden = self.find(Kind::Alias, &key(alias)).next().is_some();
                aliased(alias).unwrap_or_else(|| {
                    if is_hidden { Answer::Missing } else { self.empty(Kind::Alias, &key(alias)) }
                })
            }
            // Forwarding would be a way out.
            (_, Answer::Foreign) if network.internal || self.networks.is_internal(client) => {
                aliased(labels).unwrap_or(Answer::Missing)
            }
            (_, answer @ Answer::Foreign) | ([_], answer) => aliased(labels).unwrap_or(answer),
            (_, answer) => answer,
        }
    }

    /// What the name with these lower-case labels means to a client that reaches VIPs in `addresses`.
    pub(crate) fn lookup(&self, labels: &[&str], addresses: Addresses) -> Answer {
        const IP_KINDS: [&str; 3] = ["autoip", "agentip", "containerip"];
        let ips = |masters: &[SocketAddr]| Answer::Addresses(masters.iter().map(SocketAddr::ip).collect());
        match labels {
            ["mesos"] | ["_tcp", "mesos"] => Answer::Addresses(Vec::new()),
            ["leader", "mesos"] => ips(&self.leader),
            ["master", "mesos"] => ips(&self.masters),
            ["slave", "mesos"] => Answer::Addresses(self.agents(Kind::Agents, "")),
            ["_leader", "_tcp", "mesos"] => self.leader_services(),
            ["_master", "_tcp", "mesos"] => {
                let service =
                    |(n, at): (usize, &SocketAddr)| Service { target: format!("m{n}.master.mesos"), at: *at };
                Answer::Services(self.masters.iter().enumerate().map(service).collect())
            }
            [name, "master", "mesos"] => {
                let master = name.strip_prefix('m').and_then(|n| self.masters.get(n.parse::<usize>().ok()?));
                master.map_or(Answer::Missing, |master| ips(&[*master]))
            }
            // A framework's API is reached through the masters.
            [framework, "mesos"] if self.has_tasks(framework) => ips(&self.leader),
            [name @ .., framework, "slave", "mesos"] | [name @ .., framework, "mesos"] => match name {
                [service @ .., protocol @ ("_tcp" | "_udp")] => self.services(framework, service, protocol),
                _ => self.addresses(framework, name, |task| task.address),
            },
            [name @ .., framework, kind, "dcos", "thisdcos", "directory"] if IP_KINDS.contains(kind) => self
                .addresses(
                    framework,
                    name,
                    if *kind == "agentip" { |task| task.address } else { own_address },
                ),
            [name @ .., framework, "l4lb", "thisdcos", "directory"] => {
                let key = key(framework, name.iter().copied());
                match self.find(Kind::Vip, &key).next().and_then(|_| self.slot_of.get(&key).copied()) {
                    Some(slot) => Answer::Addresses(vec![addresses.vip(slot).into()]),
                    None => self.empty(Kind::Vip, &key),
                }
            }
            [kind, "dcos", "thisdcos", "directory"] if IP_KINDS.contains(kind) => {
                Answer::Addresses(Vec::new())
            }
            ["dcos" | "l4lb", "thisdcos", "directory"] | ["thisdcos", "directory"] => {
                Answer::Addresses(Vec::new())
            }
            [.., "thisdcos", "directory"] => Answer::Missing,
            [host] => match self.agents(Kind::Host, host) {
                found if found.is_empty() => Answer::Foreign,
                found => Answer::Addresses(found),
            },
            _ => Answer::Foreign,
        }
    }

    fn has_tasks(&self, framework: &str) -> bool {
        self.empty(Kind::Name, &format!("{framework}.")) != Answer::Missing
    }

    fn leader_services(&self) -> Answer {
        Answer::Services(
            self.leader.iter().map(|at| Service { target: "leader.mesos".into(), at: *at }).collect(),
        )
    }

    fn agents(&self, kind: Kind, key: &str) -> Vec<IpAddr> {
        let address = |(_, record): (u64, &Record)| match record {
            Record::Agent { address, .. } => Some(*address),
            _ => None,
        };
        self.find(kind, key).filter_map(address).collect()
    }

    fn addresses(&self, framework: &str, name: &[&str], address: fn(&TaskRecord) -> IpAddr) -> Answer {
        let key = key(framework, name.iter().copied());
        // Targets first, or a task could claim another's as its name.
        match [Kind::Target, Kind::Name]
            .map(|kind| self.tasks(kind, &key))
            .iter()
            .find(|tasks| !tasks.is_empty())
        {
            Some(tasks) => Answer::Addresses(preferred(
                tasks.iter().map(|(_, task)| (task.preference_without(&self.lost), address(task))),
            )),
            None => self.empty(Kind::Name, &key),
        }
    }

    /// The answer for `[_PORT.]_NAME`, followed by a protocol and a framework's domain.
    fn services(&self, framework: &str, service: &[&str], protocol: &str) -> Answer {
        let marked = |at: usize| service.get(at).and_then(|label| label.strip_prefix('_'));
        let (port, first, rest) = match (marked(0), marked(1)) {
            (Some(port), Some(first)) => (Some(port), first, &service[2..]),
            (Some(first), None) => (None, first, &service[1..]),
            (None, _) => return self.empty(Kind::Name, &key(framework, service.iter().copied())),
        };
        let is_wanted = |named: &NamedPort| {
            let has_protocol =
                if protocol == "_tcp" { named.protocol.has_tcp() } else { named.protocol.has_udp() };
            has_protocol && port.is_none_or(|port| !port.is_empty() && port == named.name)
        };
        let mut found = Vec::new();
        for (id, task) in self.tasks(Kind::Name, &key(framework, [first].iter().chain(rest).copied())) {
            let target = format!("{}.{framework}.mesos", target(id, task).unwrap_or_default());
            let ports = task.ports.iter().filter(|(_, named)| is_wanted(named));
            let service = |port: u16| Service { target: target.clone(), at: (task.address, port).into() };
            found.extend(ports.map(|(port, _)| (task.preference_without(&self.lost), service(*port))));
        }
        match preferred(found.into_iter()) {
            found if !found.is_empty() => Answer::Services(found),
            _ if service == ["_framework"] && protocol == "_tcp" && self.has_tasks(framework) => {
                self.leader_services()
            }
            _ => Answer::Missing,
        }
    }

    /// Where the connections of `client` to a port of the VIP in a slot may go.
    pub(crate) fn backends(&self, client: IpAddr, slot: u16, port: u16) -> Vec<SocketAddr> {
        let Some(wanted) = self.slots.get(&slot) else { return Vec::new() };
        let mut found = Vec::new();
        for (_, task) in self.tasks(Kind::Vip, wanted) {
            let has_vip = |named: &NamedPort| {
                named
                    .vips
                    .iter()
                    .any(|vip| vip.port == port && key(&task.framework, vip.name.split('.')) == *wanted)
            };
            for (index, (own, _)) in
                own_ports(task).iter().enumerate().filter(|(_, (_, named))| has_vip(named))
            {
                // Everybody reaches a published port.
                let published = task.ports.get(index).map(|(port, _)| SocketAddr::new(task.address, *port));
                let mut ways = [SocketAddr::new(own_address(task), *own)].into_iter().chain(published);
                found.extend(
                    ways.find(|way| self.networks.permit(client, *way))
                        .map(|way| (task.preference_without(&self.lost), way)),
                );
            }
        }
        preferred(found.into_iter())
    }
}
