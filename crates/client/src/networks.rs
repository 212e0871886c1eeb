//! Named networks, in which each task has an address of its own.
//!
//! ```no_run
//! # async fn example(admin: proffer_client::AdminClient) -> Result<(), Box<dyn std::error::Error>> {
//! use proffer_client::networks::{Membership, NewNetwork};
//!
//! admin.ensure_network(&NewNetwork::new("shop", proffer_types::Role::new("eng")?)).await?;
//! let mut membership = Membership::new("shop");
//! membership.aliases.push("db".into());
//! let mut spec = proffer_types::TaskSpec::default();
//! spec.join_network(&membership);
//! # Ok(())
//! # }
//! ```

use std::time::Duration;

use proffer_types::{Role, network};
use proffer_wire::admin::v1 as pb;
use proffer_wire::message;

use crate::admin::{AdminClient, Error, admin_service, fresh};

pub use network::Membership;
pub use pb::{
    CheckNetworkResponse as NetworkCheck, GetNetworkResponse as NetworkDetails, NamedNetwork, NetworkAgent,
    NetworkProblem, NetworkRule, NetworkTask,
};

/// A check waits for agents that do not respond, some at a time.
const CHECK_TIMEOUT: Duration = Duration::from_secs(180);

/// A network to create. Start with [`NewNetwork::new`], then assign to its fields.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NewNetwork {
    /// A DNS label.
    pub name: String,
    /// The roles, with their sub-roles, whose tasks may join. `*` stands for all.
    pub roles: Vec<Role>,
    /// Such as `10.64.0.0/16`; `None` for one from the masters' pool.
    pub subnet: Option<String>,
    /// The prefix length of the blocks that agents lease; `None` for 26.
    pub block: Option<u8>,
    /// Its tasks reach nothing outside named networks.
    pub internal: bool,
    /// The name of a CNI configuration on the agents; `None` for the built-in overlay.
    pub cni_config: Option<String>,
}

impl NewNetwork {
    /// A network on the overlay, with a subnet from the pool.
    pub fn new(name: impl Into<String>, role: Role) -> Self {
        Self {
            name: name.into(),
            roles: vec![role],
            subnet: None,
            block: None,
            internal: false,
            cni_config: None,
        }
    }
}

/// Whether tasks of `role` may join a network.
pub fn admits(network: &NamedNetwork, role: &Role) -> bool {
    let roles: Vec<Role> = network.roles.iter().filter_map(|role| Role::new(role).ok()).collect();
    network::admits(&roles, role)
}

/// A network is named as `NAME`, or as `TEAM/NAME` if several teams have one with that name.
impl AdminClient {
    /// Lists the networks that the caller's roles may join, oldest first.
    pub async fn networks(&self) -> Result<Vec<NamedNetwork>, Error> {
        let what = "list networks";
        self.pages(what, async |token| {
            let request = pb::ListNetworksRequest { read: fresh(), page: Some(pb::Page { size: 0, token }) };
            let answer = self.ask(what, async |mut c| c.list_networks(request.clone()).await).await?;
            Ok((answer.view, answer.networks, answer.next))
        })
        .await
    }

    /// Returns a network with its agents and tasks.
    pub async fn network(&self, name: &str) -> Result<NetworkDetails, Error> {
        let what = "read a network";
        let request = pb::GetNetworkRequest { read: fresh(), name: name.into() };
        let answer = self.ask(what, async |mut c| c.get_network(request.clone()).await).await?;
        self.seen_in(what, answer.view.clone())?;
        Ok(answer)
    }

    /// Creates a network. Fails with the reason `NETWORK_EXISTS` if the team has one with this name.
    pub async fn create_network(&self, network: &NewNetwork) -> Result<(), Error> {
        self.order(message!(pb::CreateNetworkRequest {
            call: None,
            name: network.name.clone(),
            roles: network.roles.iter().map(ToString::to_string).collect(),
            subnet: network.subnet.clone().unwrap_or_default(),
            block: network.block.unwrap_or(0).into(),
            internal: network.internal,
            cni_config: network.cni_config.clone().unwrap_or_default(),
        }))
        .await
    }

    /// Creates a network unless its roles can join one with this name, whatever its other settings. Returns whether it did.
    pub async fn ensure_network(&self, network: &NewNetwork) -> Result<bool, Error> {
        let fits =
            |it: &NamedNetwork| it.name == network.name && network.roles.iter().all(|role| admits(it, role));
        let exists = async || Ok::<_, Error>(self.networks().await?.iter().any(fits));
        if exists().await? {
            return Ok(false);
        }
        match self.create_network(network).await {
            Ok(()) => Ok(true),
            // Another client may have been faster.
            Err(error) => exists().await?.then_some(false).ok_or(error),
        }
    }

    /// Removes a network that has no tasks.
    pub async fn remove_network(&self, name: &str) -> Result<(), Error> {
        self.order(message!(pb::RemoveNetworkRequest { call: None, name: name.into() })).await
    }

    /// Lets `from`, which is `nodes` or `network:NAME`, connect to a network. `ports` is a list such as `80,53/udp`, or empty
    /// for all traffic.
    pub async fn allow_network(&self, name: &str, from: &str, ports: &str) -> Result<(), Error> {
        self.order(message!(pb::AllowNetworkRequest {
            call: None,
            name: name.into(),
            from: from.into(),
            ports: ports.into(),
        }))
        .await
    }

    /// Removes rules that [`allow_network`](Self::allow_network) has added; without `ports`, all for `from`.
    pub async fn deny_network(&self, name: &str, from: &str, ports: &str) -> Result<(), Error> {
        self.order(message!(pb::DenyNetworkRequest {
            call: None,
            name: name.into(),
            from: from.into(),
            ports: ports.into(),
        }))
        .await
    }

    /// Sends test packets between all agents of a network.
    pub async fn check_network(&self, name: &str) -> Result<NetworkCheck, Error> {
        // Finds the leader first, so that the long timeout is not spent on a master that hangs.
        self.status().await?;
        let request = pb::CheckNetworkRequest { name: name.into() };
        let call = async |channel| admin_service(channel).check_network(request.clone()).await;
        self.ask_for("check a network", CHECK_TIMEOUT, call).await
    }
}

/// Whether a network has rules or settings that creating it again for its team would not restore.
#[doc(hidden)]
pub fn is_customized(network: &NamedNetwork, all: &[NamedNetwork]) -> bool {
    let source = format!("network:{}/{}", network.team, network.name);
    let has_rules =
        !network.allow.is_empty() || all.iter().flat_map(|it| &it.allow).any(|it| it.from == source);
    has_rules
        || network.internal
        || !network.cni_config.is_empty()
        || network.roles != [network.team.as_str()]
}
