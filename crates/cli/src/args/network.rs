//! The arguments of `proffer network`.

use clap::{Args, Subcommand, ValueEnum};
use proffer_types::Role;
use proffer_types::network::{self, Peer, PortRange};

use crate::parse;

#[derive(Debug, Subcommand)]
pub(crate) enum NetworkVerb {
    /// Create a network. Its tasks reach each other on every port and by their aliases, and nothing else reaches them.
    #[command(after_help = "Examples:\n  proffer network create shop --role eng\n  \
                            proffer run --network shop --alias redis --image redis:7.2 -d")]
    Create(CreateArgs),
    /// List the networks that your roles may join.
    #[command(alias = "ls")]
    List,
    /// Show a network with its rules, agents and tasks.
    Show(Named),
    /// Let another network, or the nodes, connect to a network's tasks.
    #[command(
        after_help = "Examples:\n  proffer network allow shop --from network:monitoring --ports 9100/tcp\n  \
                            proffer network allow shop --from nodes --ports 80"
    )]
    Allow(RuleArgs),
    /// Remove rules of a network. Connections that they allowed stop.
    Deny(RuleArgs),
    /// Send small and full-size packets between all agents of a network. Exits with 1 if any are lost.
    Check(Named),
    /// Replace the keys that encrypt named networks, without interrupting traffic. This also happens every 30 days.
    #[command(
        after_help = "Examples:\n  proffer cluster set network-encryption true\n  proffer network rotate-keys"
    )]
    RotateKeys,
    /// Remove a network that has no tasks.
    #[command(alias = "rm")]
    Remove {
        #[command(flatten)]
        named: Named,
        /// Do not ask for confirmation if it is in use. Without a terminal, its users are only named.
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Named {
    /// The network: NAME, or TEAM/NAME if several teams have one with this name.
    #[arg(value_name = "NAME", value_parser = parse::id)]
    pub(crate) network: String,
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// A DNS label, as in shop.
    #[arg(value_parser = |text: &str| network::check_name(text).map(|()| text.to_owned()))]
    pub(crate) name: String,
    /// A role whose tasks may join, with its sub-roles; `*` for all. May be repeated [default: your only role].
    #[arg(long, value_delimiter = ',', value_parser = parse::role)]
    pub(crate) role: Vec<Role>,
    /// Its addresses, as in 10.64.0.0/16 [default: the next free /18 of the masters' --network-pool].
    #[arg(long, value_name = "CIDR", value_parser = network::parse_subnet)]
    pub(crate) subnet: Option<network::Ipv4Net>,
    /// The prefix length of the blocks that agents lease [default: 26].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(8..=30))]
    pub(crate) block: Option<u8>,
    /// Let its tasks reach nothing outside named networks.
    #[arg(long)]
    pub(crate) internal: bool,
    /// What connects its tasks.
    #[arg(long, value_enum, default_value = "overlay")]
    pub(crate) driver: Driver,
    /// With `--driver cni`: the name of the configuration in the agents' --cni-config-dir [default: NAME].
    #[arg(long, value_name = "NAME", value_parser = parse::id)]
    pub(crate) cni_config: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Driver {
    /// The built-in VXLAN overlay.
    Overlay,
    /// CNI plugins that the operator has installed on the agents.
    Cni,
}

#[derive(Debug, Args)]
pub(crate) struct RuleArgs {
    #[command(flatten)]
    pub(crate) to: Named,
    /// Where connections come from: `network:NAME`, or `nodes` for host and bridge tasks and the edge proxy.
    #[arg(long, value_name = "SOURCE", value_parser = Peer::parse)]
    pub(crate) from: Peer<String>,
    /// Ports or ranges, as in 80,8000-8100/tcp,53/udp [default: all traffic].
    #[arg(long, value_name = "PORTS", value_parser = ports)]
    pub(crate) ports: Option<String>,
}

fn ports(text: &str) -> Result<String, String> {
    match PortRange::parse_list(text)?.is_empty() {
        true => Err("is empty: omit the flag to mean all traffic".into()),
        false => Ok(text.to_owned()),
    }
}
