//! The arguments of `proffer dev`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

#[derive(Debug, Args)]
pub(crate) struct DevArgs {
    /// Number of masters: 1, 3 or 5 [default: 1, or the value stored in --dir].
    #[arg(long, value_parser = masters)]
    pub(crate) masters: Option<u16>,
    /// Number of agents; they share this machine's resources [default: 1, or the value stored in --dir].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub(crate) agents: Option<u16>,
    /// Number of additional public agents, whose resources are reserved for slave_public. They divide this machine's
    /// resources a second time. The edge proxy then runs there, and not on the first agent
    /// [default: 0, or the value stored in --dir].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(0..=6))]
    pub(crate) public_agents: Option<u16>,
    /// Do not start proffer-services. `proffer service` and Marathon's API are then unavailable.
    #[arg(long)]
    pub(crate) no_services: bool,
    /// Directory for the cluster's state; the next `dev` with it resumes the cluster. Without it, a temporary directory
    /// is used and removed at the end, unless it holds persistent volumes.
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,
    /// Port of the first master; further masters use the following ports, and agents start at this port plus 10
    /// [default: 5050, or
    /// the value stored in --dir].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=65_000))]
    pub(crate) port: Option<u16>,
    /// How tasks are isolated. `process` needs no root, and does not isolate them.
    #[arg(long, value_enum, default_value = "auto")]
    pub(crate) containerizer: Containerizer,
    /// Enable TLS and token authentication. Prints the environment variables that other commands need.
    #[arg(long)]
    pub(crate) secure: bool,
    /// Pass a flag to every agent, as in --agent-flag=--volume-dirs=/srv/data. May be repeated.
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true)]
    pub(crate) agent_flag: Vec<String>,
    /// Simulate N agents instead, for testing a scheduler. Tasks are not executed, and root is not needed. At the end it
    /// reports orphaned tasks, leaked reservations and hoarded offers, and exits with 1 if there are any.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=5_000),
        conflicts_with_all = ["agents", "public_agents", "dir", "containerizer", "secure", "agent_flag"])]
    pub(crate) simulate: Option<u16>,
    /// With --simulate: fail the leader, agents, tasks and connections every few seconds.
    #[arg(long, requires = "simulate")]
    pub(crate) chaos: bool,
    /// With --simulate: the seed of the faults [default: from the clock].
    #[arg(long, requires = "simulate")]
    pub(crate) seed: Option<u64>,
}

/// How tasks are isolated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Containerizer {
    /// Containers; refuses to start where that is not possible.
    Auto,
    /// Containers: namespaces and cgroups.
    Linux,
    /// Plain processes with limits: cgroups alone.
    Cgroup,
    /// Plain processes.
    Process,
}

impl Containerizer {
    /// The word for the agent's flag.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Linux => "linux",
            Self::Cgroup => "cgroup",
            Self::Process => "process",
        }
    }
}

fn masters(text: &str) -> Result<u16, String> {
    match text.parse() {
        Ok(count @ (1 | 3 | 5)) => Ok(count),
        _ => Err(format!("`{text}` is not 1, 3 or 5: an even number of masters adds no fault tolerance")),
    }
}
