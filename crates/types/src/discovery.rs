//! Service discovery: the DNS names and named ports of a task, and the endpoints that follow from them.

use core::net::{IpAddr, Ipv4Addr};

use crate::canonical::{Canonical, Sink};
use crate::network::{NetworkRecord, TunnelRecord};
use crate::record::{NetworkOptions, Status, Task};
use crate::{AgentId, Role, TaskState, ports};

/// The most DNS names of a task.
pub const NAMES_MAX: usize = 8;
/// The longest DNS name of a task, without the framework's domain (bytes).
pub const NAME_BYTES_MAX: usize = 128;
/// The most ports of a task that have an endpoint.
pub const PORTS_MAX: usize = 128;
/// The most VIPs of a port.
pub const VIPS_MAX: usize = 8;
/// The longest [`Traffic::shutdown_delay_ms`].
pub const SHUTDOWN_DELAY_MAX_MS: u64 = 300_000;
/// The domain that contains each framework's domain.
pub const DOMAIN: &str = "mesos";
/// The domain that contains each framework's VIPs.
pub const VIP_DOMAIN: &str = "l4lb.thisdcos.directory";
/// The domain in which the names of each framework lead to the tasks' own addresses.
pub const CONTAINER_DOMAIN: &str = "containerip.dcos.thisdcos.directory";
/// Names in [`DOMAIN`] that belong to the cluster, and so to no framework.
const RESERVED: [&str; 3] = ["leader", "master", "slave"];
/// The limit of RFC 1035.
const LABEL_BYTES_MAX: usize = 63;

/// How other tasks find a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Discovery {
    /// Its DNS names, relative to `FRAMEWORK.mesos`. The first is the main one.
    pub names: Vec<String>,
    /// Entry n describes `PORTn`. Entries beyond the task's ports are ignored.
    pub ports: Vec<NamedPort>,
}

impl Discovery {
    /// Whether it is the default, which describes nothing.
    pub fn is_empty(&self) -> bool {
        self.names.is_empty() && self.ports.is_empty()
    }

    /// Whether it has something for agents to resolve.
    pub fn is_published(&self) -> bool {
        !self.names.is_empty() || self.ports.iter().any(|port| !port.vips.is_empty())
    }
}

/// How traffic reaches and leaves a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Traffic {
    /// Its aliases resolve to addresses that outlive it.
    pub stable_address: bool,
    /// The ports in its named network to which the edge proxy may connect.
    pub edge_ports: Vec<u16>,
    /// How long it keeps running after a requested kill has withdrawn it, if its name has another good task.
    pub shutdown_delay_ms: u64,
}

/// The description of one of a task's ports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct NamedPort {
    /// A DNS label, or empty.
    pub name: String,
    pub protocol: Protocol,
    /// The virtual addresses that are balanced over this port. They carry TCP only.
    pub vips: Vec<Vip>,
}

named_enum!(
    /// The transport protocols of a port.
    #[derive(Default)]
    Protocol {
        /// TCP only.
        #[default]
        Tcp = 0 "tcp",
        /// UDP only.
        Udp = 1 "udp",
        /// TCP and UDP.
        Both = 2 "tcp,udp",
    }
);

impl Protocol {
    /// Whether it includes TCP.
    pub fn has_tcp(self) -> bool {
        self != Self::Udp
    }

    /// Whether it includes UDP.
    pub fn has_udp(self) -> bool {
        self != Self::Tcp
    }
}

/// A virtual address: `NAME.FRAMEWORK.l4lb.thisdcos.directory:PORT`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Vip {
    /// DNS labels joined by dots.
    pub name: String,
    pub port: u16,
}

impl Vip {
    /// Parses the value of a Marathon `VIP_n` label. Slashes vanish, so `/shop/web:80` is `shopweb:80`.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn parse(text: &str) -> Result<Self, String> {
        let wanted = "a VIP is NAME:PORT, such as /web:80";
        let (name, port) = text.trim().rsplit_once(':').ok_or_else(|| format!("has no port; {wanted}"))?;
        let port = port.parse().ok().filter(|port| *port > 0);
        let port = port.ok_or_else(|| format!("the port must be 1 to 65535; {wanted}"))?;
        if name.trim_matches(['/', '[', ']']).parse::<IpAddr>().is_ok() {
            return Err(format!("a VIP cannot be an IP address; {wanted}"));
        }
        let name = name.replace('/', "").to_ascii_lowercase();
        match is_name(&name) {
            true => Ok(Self { name, port }),
            false => Err(format!("the name {NAME_RULE}; {wanted}")),
        }
    }

    /// The DNS name, without the port.
    pub fn host(&self, framework: &str) -> String {
        format!("{}.{framework}.{VIP_DOMAIN}", self.name)
    }
}

/// A VIP that `proffer-services` assigns to running tasks, by writing to its state. No other task can have its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FloatingVip {
    pub vip: Vip,
    pub target: VipTarget,
}

/// Where a [`FloatingVip`] leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VipTarget {
    /// To a named port of one task. The id is empty if there is none.
    Task { id: String, port: String },
    /// To the tasks of this role that declare it.
    Role(String),
}

impl FloatingVip {
    /// The prefix of their keys.
    pub const PREFIX: &str = "floating-vip:";

    /// Its key and value.
    pub fn to_state(&self) -> (String, Vec<u8>) {
        let value = match &self.target {
            VipTarget::Task { id, port } => format!("{port} {id}"),
            VipTarget::Role(role) => role.clone(),
        };
        (format!("{}{}:{}", Self::PREFIX, self.vip.name, self.vip.port), value.into_bytes())
    }

    /// The inverse of [`to_state`](Self::to_state).
    pub fn from_state(key: &str, value: &[u8]) -> Option<Self> {
        let value = str::from_utf8(value).ok()?;
        let target = match value.split_once(' ') {
            Some((port, id)) => VipTarget::Task { id: id.into(), port: port.into() },
            None => VipTarget::Role(value.into()),
        };
        Some(Self { vip: Vip::parse(key.strip_prefix(Self::PREFIX)?).ok()?, target })
    }
}

/// What [`is_name`] requires, for error messages.
pub const NAME_RULE: &str =
    "must be at most 128 bytes: DNS labels of 1 to 63 characters from a-z, 0-9, `-` and `_`, joined by dots";

/// Whether it is a lower-case DNS label. `-` and `_` are allowed except at its ends, so it cannot look like `_tcp`.
pub fn is_label(text: &str) -> bool {
    (1..=LABEL_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|c| matches!(c, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_'))
        && !text.starts_with(['-', '_'])
        && !text.ends_with(['-', '_'])
}

/// Whether it is valid in [`Discovery::names`] and as the name of a [`Vip`].
pub fn is_name(text: &str) -> bool {
    text.len() <= NAME_BYTES_MAX && text.split('.').all(is_label)
}

/// Whether a framework of this name can have the domain `NAME.mesos`. Names are never converted, because two that differ
/// would then share a domain.
pub fn is_domain(framework: &str) -> bool {
    is_label(framework) && !RESERVED.contains(&framework)
}

/// Converts text to a DNS label: other characters than letters and digits become `-`. Empty if it has neither.
pub fn label(text: &str) -> String {
    let convert = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let whole: String = text.chars().map(convert).skip_while(|c| *c == '-').take(LABEL_BYTES_MAX).collect();
    whole.trim_end_matches('-').to_owned()
}

/// The DNS names of a Marathon path: `web-shop` and `web.shop` for `/shop/web`.
pub fn names_of_path(path: &str) -> Vec<String> {
    let labels: Vec<String> = path.rsplit('/').map(label).filter(|label| !label.is_empty()).collect();
    let mut names = vec![label(&labels.join("-")), labels.join(".")];
    names.dedup();
    names.retain(|name| is_name(name));
    names
}

/// Where one port of a task is reached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Endpoint {
    /// The port's name, or empty.
    pub name: String,
    /// The agent's advertised address, or its host name if it has none.
    pub address: String,
    /// The port on that address.
    pub port: u16,
    pub protocol: Protocol,
    /// The task's main DNS name, or empty.
    pub dns: String,
    /// See [`is_good`].
    pub healthy: bool,
    /// Its virtual addresses, as `HOST:PORT`.
    pub vips: Vec<String>,
}

/// Whether a task is running and has no kill order.
pub fn is_serving(task: &Task) -> bool {
    task.status.state == TaskState::Running && task.kill.is_none()
}

/// Whether a task is running, has no kill order, and passes its health and readiness checks.
pub fn is_good(task: &Task) -> bool {
    is_serving(task) && passes_checks(task, &task.status)
}

fn passes_checks(task: &Task, status: &Status) -> bool {
    // An executor may report results although the spec has no check.
    let passes = |result: Option<bool>, is_checked: bool| result.unwrap_or(!is_checked);
    passes(status.healthy, task.spec.health_checks().next().is_some())
        && passes(status.ready, task.spec.readiness.is_some())
}

/// A task's host ports with their descriptions, in the order of `PORT0`, `PORT1` and so on.
fn named_ports(task: &Task) -> Vec<(u16, NamedPort)> {
    let published = ports::published(&task.resources, &task.env, &task.spec);
    let unnamed = |place: usize| {
        let is_udp = published.get(place).is_some_and(|mapping| mapping.udp);
        NamedPort { protocol: if is_udp { Protocol::Udp } else { Protocol::Tcp }, ..NamedPort::default() }
    };
    let described = |(place, port): (usize, u64)| {
        let named = task.spec.discovery.ports.get(place).cloned();
        Some((u16::try_from(port).ok()?, named.unwrap_or_else(|| unnamed(place))))
    };
    let held = ports::in_order(&task.resources, &task.env, &task.spec);
    held.into_iter().take(PORTS_MAX).enumerate().filter_map(described).collect()
}

/// The host ports through which a task is reached, and what it has in its named network.
fn ports_and_member(task: &Task) -> (Vec<(u16, NamedPort)>, Option<Member>) {
    let mut held = named_ports(task);
    let Some(membership) = task.spec.membership.as_ref() else { return (held, None) };
    let inside = |(place, (host, named)): (usize, &(u16, NamedPort))| {
        (task.spec.container.ports.get(place).map_or(*host, |inside| inside.port), named.clone())
    };
    let mut described = task.spec.discovery.ports.iter().skip(held.len()).cloned();
    let others = membership.ports.iter().map(|port| (*port, described.next().unwrap_or_default()));
    let ports = held.iter().enumerate().map(inside).chain(others).take(PORTS_MAX).collect();
    if membership.unpublished {
        held.clear();
    }
    let member = task.network().and_then(|(network, address)| {
        let (aliases, traffic) = (membership.aliases.clone(), &task.spec.traffic);
        let stable_names = if traffic.stable_address { aliases.clone() } else { Vec::new() };
        Some(Member {
            network,
            address: address?,
            aliases,
            ports,
            stable_names,
            edge_ports: traffic.edge_ports.clone(),
            options: task.spec.options.network.clone(),
        })
    });
    (held, member)
}

/// A task's endpoints, in the order of its ports. Those that are not published have its address in its named network. `address` is its agent's. `framework` is its framework's name, if that has a
/// domain.
pub fn endpoints(task: &Task, address: &str, framework: Option<&str>) -> Vec<Endpoint> {
    let main = task.spec.discovery.names.first().zip(framework);
    let endpoint = |address: &str, (port, named): (u16, NamedPort)| Endpoint {
        name: named.name,
        address: address.to_owned(),
        port,
        protocol: named.protocol,
        dns: main.map(|(name, framework)| format!("{name}.{framework}.{DOMAIN}")).unwrap_or_default(),
        healthy: is_good(task),
        vips: named
            .vips
            .iter()
            .filter_map(|vip| Some(format!("{}:{}", vip.host(framework?), vip.port)))
            .collect(),
    };
    let (published, member) = ports_and_member(task);
    let mut all: Vec<Endpoint> = published.into_iter().map(|port| endpoint(address, port)).collect();
    if let Some(Member { address, ports, .. }) = member {
        let others = ports.into_iter().skip(all.len());
        all.extend(others.map(|port| endpoint(&address.to_string(), port)));
    }
    all
}

/// An entry of the table from which agents resolve names. Its key is the id of the launch, the agent or the network, which come
/// from one counter. That of a tunnel is the complement of its agent's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// A running task with names or VIPs.
    Task(TaskRecord),
    /// A reachable agent.
    Agent {
        hostname: String,
        /// Its advertised address.
        address: IpAddr,
    },
    /// A network on the overlay.
    Network(NetworkRecord),
    /// An agent that takes part in the overlay.
    Tunnel(TunnelRecord),
    /// How the overlay is encrypted. Absent if it is not.
    Encryption(crate::network::encryption::Encryption),
}

/// A running task with names or VIPs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskRecord {
    /// Its framework's name, which is a DNS label. Empty if the framework has no domain: the task then has only aliases.
    pub framework: String,
    /// Its role, or the tenant of that role.
    pub role: Role,
    pub agent: AgentId,
    /// Its agent's advertised address.
    pub address: IpAddr,
    pub preference: Preference,
    /// As in [`Discovery::names`].
    pub names: Vec<String>,
    /// Its host ports, in order.
    pub ports: Vec<(u16, NamedPort)>,
    pub member: Option<Member>,
}

/// A name leads to those of its tasks that have the highest preference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Preference {
    /// It does not pass its checks.
    Failing,
    /// It passed them before its agent fell silent. A database's primary thus stays ahead of its standby.
    Silent,
    Good,
}

/// What a task has in its named network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The network's id.
    pub network: u64,
    pub address: Ipv4Addr,
    pub aliases: Vec<String>,
    /// Its container ports. The first are those that [`TaskRecord::ports`] lead to.
    pub ports: Vec<(u16, NamedPort)>,
    /// The aliases that have stable addresses. Unlike `aliases`, they are listed from its launch to its end.
    pub stable_names: Vec<String>,
    /// As in [`Traffic::edge_ports`].
    pub edge_ports: Vec<u16>,
    pub options: Option<Box<NetworkOptions>>,
}

impl Member {
    /// Whether nodes have rules for it.
    pub fn has_rules(&self) -> bool {
        !self.stable_names.is_empty() || !self.edge_ports.is_empty() || self.options.is_some()
    }
}

impl TaskRecord {
    /// Its preference on a node that cannot reach the agents `lost`.
    pub fn preference_without(&self, lost: &std::collections::BTreeSet<u64>) -> Preference {
        if lost.contains(&self.agent.0) { self.preference.min(Preference::Silent) } else { self.preference }
    }

    /// The record of a task; `None` if agents are not to resolve it.
    pub fn of(task: &Task, address: IpAddr, framework: &str, is_silent: bool) -> Option<Self> {
        let status =
            if task.status.state == TaskState::Unreachable { task.agent_status()? } else { &task.status };
        let preference = match (passes_checks(task, status), is_silent) {
            (true, false) => Preference::Good,
            (true, true) => Preference::Silent,
            (false, _) => Preference::Failing,
        };
        let is_serving = status.state == TaskState::Running && task.kill.is_none();
        let (mut ports, mut member) = ports_and_member(task);
        let has_names = !framework.is_empty() && task.spec.discovery.is_published();
        let is_listed = member.as_ref().is_some_and(|it| !it.aliases.is_empty() || it.options.is_some());
        if !is_serving {
            // Its connections stay until it has ended, or has been given up.
            if let Some(member) = member.as_mut().filter(|_| is_silent && task.kill.is_some()) {
                (member.stable_names, member.edge_ports) = Default::default();
            }
            let member = member.as_mut().filter(|member| member.has_rules() && !task.is_terminal())?;
            (member.aliases, member.ports, ports) = Default::default();
        }
        (has_names || is_listed).then(|| Self {
            framework: framework.to_owned(),
            role: task.role.tenant().unwrap_or_else(|| task.role.clone()),
            agent: task.agent,
            address,
            preference,
            names: if is_serving { task.spec.discovery.names.clone() } else { Vec::new() },
            ports,
            member,
        })
    }
}

impl Canonical for Discovery {
    fn encode(&self, out: &mut dyn Sink) {
        (&self.names, &self.ports).encode(out);
    }
}

impl Canonical for Traffic {
    fn encode(&self, out: &mut dyn Sink) {
        (self.stable_address, (&self.edge_ports, self.shutdown_delay_ms)).encode(out);
    }
}

impl Canonical for NamedPort {
    fn encode(&self, out: &mut dyn Sink) {
        (&self.name, (self.protocol.number(), &self.vips)).encode(out);
    }
}

impl Canonical for Vip {
    fn encode(&self, out: &mut dyn Sink) {
        (&self.name, self.port).encode(out);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::container::{Check, Probe, ProbePort};
    use crate::record::TaskSpec;
    use crate::task::KillOrder;
    use crate::{ClusterTime, FrameworkId, LaunchId, Reason, Resources, Source, TaskId, level};

    fn task() -> Task {
        let http = NamedPort {
            name: "http".into(),
            vips: vec![Vip::parse("/web:80").unwrap()],
            ..Default::default()
        };
        let probe = Probe::Tcp { port: ProbePort::Index(0) };
        let spec = TaskSpec {
            discovery: Discovery { names: names_of_path("/shop/web"), ports: vec![http] },
            readiness: Some(Check { probe, delay_ms: 0, interval_ms: 1, timeout_ms: 1 }),
            ..TaskSpec::default()
        };
        Task {
            launch_id: LaunchId(3),
            task_id: TaskId::new("web").unwrap(),
            name: String::new(),
            framework: FrameworkId(2),
            agent: AgentId(1),
            role: Role::star(),
            digest: spec.digest(),
            spec: Arc::new(spec),
            env: [("PORT0".to_owned(), "31001".to_owned())].into(),
            array: None,
            resources: Resources::parse("ports:[31000-31001]").unwrap(),
            agent_seq: 1,
            kill: None,
            status: Status::new(TaskState::Running, Reason::None, Source::Agent),
            agent_status: Default::default(),
            pending: Vec::new(),
            created_at: ClusterTime(0),
            created_wall_ms: 0,
            started_wall_ms: None,
            finished_wall_ms: None,
            preemption: None,
            assignment: None,
            group: None,
            kind: Default::default(),
        }
    }

    #[test]
    fn endpoints_follow_the_order_of_the_ports() {
        let found = endpoints(&task(), "192.0.2.1", Some("marathon"));
        let ports: Vec<_> = found.iter().map(|endpoint| (endpoint.name.as_str(), endpoint.port)).collect();
        assert_eq!(ports, [("http", 31_001), ("", 31_000)]);
        assert_eq!(found[0].dns, "web-shop.marathon.mesos");
        assert_eq!(found[0].vips, ["web.marathon.l4lb.thisdcos.directory:80"]);
        let without_domain = &endpoints(&task(), "192.0.2.1", None)[0];
        assert!(without_domain.dns.is_empty() && without_domain.vips.is_empty());
    }

    #[test]
    fn a_task_is_good_between_its_first_passed_check_and_its_kill_order() {
        let mut task = task();
        let good = |task: &Task| {
            TaskRecord::of(task, [192, 0, 2, 1].into(), "m", false)
                .map(|it| it.preference == Preference::Good)
        };
        assert_eq!(good(&task), Some(false));
        task.status.ready = Some(true);
        assert_eq!(good(&task), Some(true));
        task.kill = Some(KillOrder { grace_ms: 1, agent_seq: 2, reason: Reason::KillRequested });
        assert_eq!(good(&task), None);
    }

    #[test]
    fn discovery_is_part_of_the_digest_and_needs_the_new_cluster_version() {
        let spec = TaskSpec { discovery: task().spec.discovery.clone(), ..TaskSpec::default() };
        assert_ne!(spec.digest(), TaskSpec::default().digest());
        assert_eq!(spec.level(), level::V0_3);
    }

    #[test]
    fn paths_become_valid_names() {
        assert_eq!(names_of_path("/shop/web"), ["web-shop", "web.shop"]);
        assert_eq!(names_of_path("/My_App.v2/"), ["my-app-v2"]);
        assert_eq!(names_of_path("/"), [""; 0]);
        let long = format!("/{0}/{0}/{0}", "a".repeat(62));
        assert_eq!(names_of_path(&long), ["a".repeat(62)]);
    }

    #[test]
    fn vips_are_parsed_or_refused_with_the_cause() {
        assert_eq!(Vip::parse(" /Shop/web:80"), Ok(Vip { name: "shopweb".into(), port: 80 }));
        for (text, cause) in
            [("/web", "no port"), ("/web:0", "1 to 65535"), ("10.0.0.1:80", "IP address"), ("/:80", "labels")]
        {
            assert!(Vip::parse(text).unwrap_err().contains(cause), "{text}");
        }
    }
}
