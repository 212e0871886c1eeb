//! Named networks: queries, and the checks of operators' orders.

mod addresses;
mod participants;

use proffer_types::Role;
use proffer_types::network::{
    self, Definition, Driver, Ipv4Net, NETWORKS_MAX, NamedNetwork, NetworkOrder, Overlay, POOL_PREFIX, Peer,
    RULES_MAX, Rule, Settings, overlap,
};
use proffer_types::record::Task;

use crate::Registry;
pub(crate) use addresses::{Addresses, Place};

/// Why a [`NetworkOrder`] is refused. Names of other networks are left out, because the caller may not see them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NetworkError {
    #[error("no such network: `proffer network list` shows them")]
    Unknown,
    #[error("a network named `{0}` exists for this team: use it, or choose another name")]
    Exists(String),
    #[error("the cluster has reached its limit of {NETWORKS_MAX} networks: remove some")]
    TooMany,
    #[error(
        "team {team} has reached its limit of {limit} networks: remove one, or ask an operator to create it or to raise the masters' --networks-per-team"
    )]
    TeamLimit { team: String, limit: u32 },
    #[error(
        "the masters have no pool of subnets: an administrator can run `proffer cluster set network-pool 10.64.0.0/10` with a range that the site does not use, or create the network with --subnet"
    )]
    NoPool,
    #[error(
        "the pool {0} has no free subnet: remove a network, or ask an administrator to enlarge it with `proffer cluster set network-pool`"
    )]
    PoolExhausted(Ipv4Net),
    #[error(
        "a team's subnet must be in the pool {0} and no larger than a /{POOL_PREFIX}: omit --subnet, or ask an operator"
    )]
    OutsidePool(Ipv4Net),
    #[error("{0} overlaps {1}, the subnet of another network: choose another --subnet, or omit it")]
    Overlap(Ipv4Net, Ipv4Net),
    #[error("{0} contains the address of agent {1}: choose another --subnet")]
    HasAgent(Ipv4Net, String),
    #[error("--block {0}")]
    Block(String),
    #[error("the network still has {0} tasks: stop them first (`proffer network show` lists them)")]
    InUse(usize),
    #[error(
        "rules apply only between networks on the overlay: a CNI network's plugins decide who reaches it"
    )]
    NoPolicy,
    #[error("a network's own tasks always reach each other, so no rule can name it as the source")]
    OwnSource,
    #[error("a network can have at most {RULES_MAX} rules: use port ranges")]
    TooManyRules,
    #[error(
        "the network has no rule for {0}: `proffer network show` lists its rules, which can only be removed as a whole"
    )]
    NoRule(String),
    #[error(
        "named networks are not encrypted, so there are no keys: run `proffer cluster set network-encryption true`"
    )]
    NotEncrypted,
}

impl Registry {
    /// The named networks, oldest first.
    pub fn networks(&self) -> impl Iterator<Item = &NamedNetwork> + '_ {
        self.networks.values()
    }

    pub fn network(&self, id: u64) -> Option<&NamedNetwork> {
        self.networks.get(&id)
    }

    /// The network that a task of `role` means by `name`.
    pub fn network_for(&self, role: &Role, name: &str) -> Option<&NamedNetwork> {
        self.networks().find(|network| network.name == name && network.admits(role))
    }

    /// The tasks and executors in a network that are not terminal.
    pub fn network_members(&self, id: u64) -> impl Iterator<Item = &Task> + '_ {
        self.launches()
            .filter(move |task| !task.is_terminal() && task.network().is_some_and(|(own, _)| own == id))
    }

    /// The record that an order creates or changes, if any. A new record has no id yet.
    ///
    /// # Errors
    /// The order is not possible.
    pub fn check_network_order(&self, order: &NetworkOrder) -> Result<Option<NamedNetwork>, NetworkError> {
        let (id, from, ports) = match order {
            NetworkOrder::Create { definition, settings, by_team } => {
                return self.new_network(definition, settings, *by_team).map(Some);
            }
            NetworkOrder::RotateKeys => {
                return if self.wants_encryption() { Ok(None) } else { Err(NetworkError::NotEncrypted) };
            }
            NetworkOrder::Remove(id) => {
                self.network(*id).ok_or(NetworkError::Unknown)?;
                return match self.network_members(*id).count() {
                    0 => Ok(None),
                    count => Err(NetworkError::InUse(count)),
                };
            }
            NetworkOrder::Allow { network, from, ports } | NetworkOrder::Deny { network, from, ports } => {
                (*network, *from, ports)
            }
        };
        let mut record = self.network(id).ok_or(NetworkError::Unknown)?.clone();
        let Driver::Overlay(Overlay { allow, .. }) = &mut record.driver else {
            return Err(NetworkError::NoPolicy);
        };
        match from {
            Peer::Network(source) if source == id => return Err(NetworkError::OwnSource),
            Peer::Network(source) => {
                self.network(source).ok_or(NetworkError::Unknown)?.overlay().ok_or(NetworkError::NoPolicy)?;
            }
            Peer::Nodes => {}
        }
        let rules = ports.iter().map(|ports| Some(*ports)).chain(ports.is_empty().then_some(None));
        let rules: Vec<Rule> = rules.map(|ports| Rule { from, ports }).collect();
        if matches!(order, NetworkOrder::Allow { .. }) {
            allow.extend(rules);
            allow.sort();
            allow.dedup();
        } else {
            // Succeeding would tell the caller that a port is closed, which a wider rule keeps open.
            let matches =
                |given: &Rule, rule: &Rule| rule.from == from && (given.ports.is_none() || rule == given);
            if let Some(missing) = rules.iter().find(|given| !allow.iter().any(|rule| matches(given, rule))) {
                let ports = missing.ports.map(|ports| format!(" and {ports}")).unwrap_or_default();
                return Err(NetworkError::NoRule(format!("this source{ports}")));
            }
            allow.retain(|rule| !rules.iter().any(|given| matches(given, rule)));
        }
        if allow.len() > RULES_MAX { Err(NetworkError::TooManyRules) } else { Ok(Some(record)) }
    }

    fn new_network(
        &self,
        given: &Definition,
        settings: &Settings,
        by_team: bool,
    ) -> Result<NamedNetwork, NetworkError> {
        let shares_team =
            |one: &Role, other: &Role| one.team() == other.team() || [one, other].contains(&&Role::star());
        let is_taken = |other: &NamedNetwork| {
            other.name == given.name
                && other.roles.iter().any(|one| given.roles.iter().any(|it| shares_team(one, it)))
        };
        if self.networks().any(is_taken) {
            return Err(NetworkError::Exists(given.name.clone()));
        }
        let team = given.roles.first().map_or("", Role::team);
        if by_team
            && self.networks().filter(|other| other.team() == team).count() >= settings.per_team as usize
        {
            return Err(NetworkError::TeamLimit { team: team.to_owned(), limit: settings.per_team });
        }
        if self.networks.len() >= NETWORKS_MAX {
            return Err(NetworkError::TooMany);
        }
        let driver = match &given.cni {
            Some(config) => Driver::Cni(config.clone()),
            None => {
                let subnet = self.choose_subnet(given.subnet, settings.pool, by_team)?;
                Driver::Overlay(Overlay {
                    subnet,
                    block: network::block_prefix(subnet.prefix_len(), given.block)
                        .map_err(NetworkError::Block)?,
                    internal: given.internal,
                    // An agent has one tunnel for all networks.
                    port: self
                        .networks()
                        .find_map(NamedNetwork::overlay)
                        .map_or(settings.port, |other| other.port),
                    allow: Vec::new(),
                    leases: Default::default(),
                })
            }
        };
        Ok(NamedNetwork { id: 0, name: given.name.clone(), roles: given.roles.clone(), driver })
    }

    fn choose_subnet(
        &self,
        wanted: Option<Ipv4Net>,
        pool: Option<Ipv4Net>,
        by_team: bool,
    ) -> Result<Ipv4Net, NetworkError> {
        let free = |subnet: Ipv4Net| {
            let mut taken = self.networks().filter_map(NamedNetwork::overlay).map(|other| other.subnet);
            if let Some(other) = taken.find(|other| overlap(*other, subnet)) {
                return Err(NetworkError::Overlap(subnet, other));
            }
            let is_inside =
                |address| matches!(address, core::net::IpAddr::V4(address) if subnet.contains(&address));
            match self.agents().find(|agent| agent.info.address.is_some_and(is_inside)) {
                Some(agent) => Err(NetworkError::HasAgent(subnet, agent.info.hostname.clone())),
                None => Ok(subnet),
            }
        };
        match (wanted, pool) {
            (Some(subnet), _) if !by_team => free(subnet),
            (_, None) => Err(NetworkError::NoPool),
            // Agents route a subnet into the tunnel, so a team could otherwise take over any range of the site.
            (Some(subnet), Some(pool)) if pool.contains(&subnet) && subnet.prefix_len() >= POOL_PREFIX => {
                free(subnet)
            }
            (Some(_), Some(pool)) => Err(NetworkError::OutsidePool(pool)),
            (None, Some(pool)) => {
                let mut all = pool.subnets(POOL_PREFIX.max(pool.prefix_len())).into_iter().flatten();
                all.find_map(|subnet| free(subnet).ok()).ok_or(NetworkError::PoolExhausted(pool))
            }
        }
    }
}
