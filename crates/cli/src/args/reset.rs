//! The flags of `reset`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::access::{Places, directory};

#[derive(Clone, Debug, Args)]
#[command(after_help = "Examples:\n  proffer reset\n  proffer reset --only agent --yes")]
pub(crate) struct ResetArgs {
    /// Do not ask for confirmation.
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Reset the machine even if it is still a member of its cluster, or if that cannot be checked.
    #[arg(long)]
    pub(crate) force: bool,
    /// On a machine that runs both daemons, reset only this one.
    #[arg(long, value_enum, value_name = "DAEMON")]
    pub(crate) only: Option<Daemon>,
    /// The agent's work directory, if there is no agent.toml [default: /var/lib/proffer/agent].
    #[arg(long, value_name = "DIR", value_parser = directory)]
    pub(crate) work_dir: Option<PathBuf>,
    /// The agent's runtime directory, if there is no agent.toml [default: /run/proffer].
    #[arg(long, value_name = "DIR", value_parser = directory)]
    pub(crate) runtime_dir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) places: Places,
}

/// One of a machine's daemons.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Daemon {
    /// proffer-master.
    Master,
    /// proffer-agent.
    Agent,
}

impl Daemon {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Master => "master",
            Self::Agent => "agent",
        }
    }

    /// Its settings file.
    pub(crate) fn settings(self, places: &Places) -> PathBuf {
        places.config_dir.join(format!("{}.toml", self.name()))
    }
}
