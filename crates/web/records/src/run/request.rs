//! The options of a run, and the framework and task spec that follow from them.

use std::collections::BTreeMap;

use proffer_types::constraint::Constraint;
use proffer_types::container::{Container, Network};
use proffer_types::host_access::HostAccess;
use proffer_types::network::Membership;
use proffer_types::record::TaskSpec;
use proffer_types::{FrameworkInfo, Quantities, Ranges, Role, limits, names};

use super::parse::{NetworkChoice, Published};
use crate::text;

/// Room in a task's ID for its number and attempt.
const SUFFIX_BYTES: usize = 24;
/// How long the tasks keep running if the client dies before it has detached.
const FAILOVER_TIMEOUT_MS: u64 = 60_000;

/// What is to be run.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// `None` for the name of the command or image.
    pub name: Option<String>,
    pub role: Role,
    pub command: Vec<String>,
    pub env: BTreeMap<String, String>,
    /// Empty for the default.
    pub user: String,
    pub cpus_milli: u64,
    pub memory_bytes: u64,
    pub disk_bytes: u64,
    pub gpus: u32,
    pub host_access: HostAccess,
    /// The number of ports, if none are published.
    pub ports: Option<u16>,
    /// `None` for the bridge if ports are published, and otherwise the node's network.
    pub network: Option<NetworkChoice>,
    /// Its bare names in a named network.
    pub aliases: Vec<String>,
    pub publish: Vec<Published>,
    /// What the agent must meet.
    pub constraints: Vec<Constraint>,
    /// All other settings. Its network and ports are replaced.
    pub container: Container,
}

/// An option that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invalid {
    /// The flag without its dashes, which is also the field in REST.
    pub option: &'static str,
    /// What is wrong; continues a sentence that starts with the option.
    pub why: String,
    /// What to do; may be empty.
    pub advice: &'static str,
}

impl Request {
    /// The name of the framework and its tasks.
    ///
    /// # Errors
    /// The given name cannot be part of a task ID.
    pub fn name(&self) -> Result<String, Invalid> {
        let check = |name: &str| match names::check_name(name) {
            Ok(()) if name.len() + SUFFIX_BYTES > limits::NAME_BYTES_MAX => Err("is too long".to_owned()),
            other => other.map_err(|error| error.to_string()),
        };
        if let Some(name) = &self.name {
            let invalid =
                |why| Invalid { option: "name", why: format!("`{}` {why}", text::clean(name)), advice: "" };
            return check(name).map(|()| name.clone()).map_err(invalid);
        }
        // `redis` of `docker.io/library/redis:7.2`.
        let image = self.container.image.rsplit('/').next().and_then(|last| last.split(['@', ':']).next());
        let program = self.command.first().map_or(image, |program| program.rsplit('/').next());
        Ok(program.filter(|program| check(program).is_ok()).unwrap_or("task").to_owned())
    }

    /// Takes the role from the persistent volumes, unless one is given: a volume is offered only in its own role.
    ///
    /// # Errors
    /// A volume belongs to another role.
    pub fn in_role_of_volumes(mut self) -> Result<Self, Invalid> {
        for name in self.container.persistent.iter().map(|mount| &mount.volume) {
            if self.role == Role::star() {
                self.role = name.role().clone();
            } else if self.role != *name.role() {
                let why = format!(
                    "{name} can be mounted only in role {}, and the task's role is {}",
                    name.role(),
                    self.role
                );
                return Err(Invalid {
                    option: "volume",
                    why,
                    advice: "use volumes of one role, and do not specify another",
                });
            }
        }
        Ok(self)
    }

    /// The spec of each task, without the [`free_ports`](Self::free_ports).
    ///
    /// # Errors
    /// Options contradict each other.
    pub fn spec(&self) -> Result<TaskSpec, Invalid> {
        let (mode, named) = match &self.network {
            Some(NetworkChoice::Named(name)) => (Some(Network::Bridge), Some(name)),
            Some(NetworkChoice::Mode(mode)) => (Some(*mode), None),
            None => (None, None),
        };
        if named.is_none() && !self.aliases.is_empty() {
            let advice = "name a network that `proffer network list` shows";
            return Err(Invalid { option: "alias", why: "requires a named network".into(), advice });
        }
        let network = match mode {
            Some(network) if network != Network::Bridge && !self.publish.is_empty() => {
                let why = format!("requires a bridge network, but the network is {network}");
                let advice = "use the bridge network, or ask for a number of ports on the node's network";
                return Err(Invalid { option: "publish", why, advice });
            }
            given => given.unwrap_or(if self.publish.is_empty() { Network::Host } else { Network::Bridge }),
        };
        let mut env = self.env.clone();
        for (place, published) in self.publish.iter().enumerate() {
            // These variables tell the agent which of the task's ports maps to which port of the container.
            env.extend(published.host.map(|port| (format!("PORT{place}"), port.to_string())));
        }
        let gpus_milli = u64::from(self.gpus) * 1_000;
        let amounts = Quantities::scalars(self.cpus_milli, self.memory_bytes, self.disk_bytes, gpus_milli);
        let ports = self.publish.iter().map(|published| published.inside).collect();
        let mut spec = TaskSpec {
            argv: self.command.clone(),
            env,
            user: self.user.clone(),
            resources: amounts.with_ports(self.host_ports()?).into(),
            container: Container { network, ports, ..self.container.clone() },
            ..TaskSpec::default()
        };
        spec.set_host_access(&self.host_access);
        if let Some(name) = named {
            let mut membership = Membership::new(name);
            membership.aliases.clone_from(&self.aliases);
            spec.join_network(&membership);
        }
        Ok(spec)
    }

    /// How many ports each task takes from its offer, besides those that the spec names.
    pub fn free_ports(&self) -> u16 {
        let free = self.publish.iter().filter(|published| published.host.is_none()).count();
        self.ports.unwrap_or_else(|| u16::try_from(free).unwrap_or(u16::MAX))
    }

    /// The framework that launches tasks of `spec`. A detached one completes with its last task.
    pub fn framework(&self, name: &str, spec: &TaskSpec, detached: bool) -> FrameworkInfo {
        // What `proffer framework explain` compares agents with.
        let mut labels = BTreeMap::from([("wants".to_owned(), spec.resources.to_string())]);
        let volumes: Vec<String> =
            spec.container.persistent.iter().map(|mount| mount.volume.to_string()).collect();
        if !volumes.is_empty() {
            labels.insert("wants_volumes".into(), volumes.join(","));
        }
        FrameworkInfo {
            labels,
            name: name.to_owned(),
            roles: vec![self.role.clone()],
            failover_timeout_ms: FAILOVER_TIMEOUT_MS,
            ends_with_tasks: detached,
            ..FrameworkInfo::default()
        }
    }

    /// The ports of the node that are published by number.
    fn host_ports(&self) -> Result<Ranges, Invalid> {
        let mut ports: Vec<u64> =
            self.publish.iter().filter_map(|published| published.host).map(u64::from).collect();
        ports.sort_unstable();
        if let Some(pair) = ports.windows(2).find(|pair| pair[0] == pair[1]) {
            let why = format!("names the node's port {} twice; it maps to one port and protocol", pair[0]);
            return Err(Invalid {
                option: "publish",
                why,
                advice: "use another port of the node for the second",
            });
        }
        let ranges = Ranges::new("ports", ports.into_iter().map(|port| (port, port)));
        ranges.map_err(|error| Invalid { option: "publish", why: format!("is invalid: {error}"), advice: "" })
    }
}
