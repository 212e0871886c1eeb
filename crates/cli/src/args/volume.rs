//! The arguments of `proffer volume` and `proffer reservation`.

use clap::{Args, Subcommand};
use proffer_types::volume::VolumeName;
use proffer_types::{Resources, Role};

use crate::parse;

#[derive(Debug, Subcommand)]
pub(crate) enum VolumeVerb {
    /// List volumes with their size, use, state and owner.
    #[command(alias = "ls")]
    List(Filter),
    /// Show one volume and the tasks that use it.
    Show(Named),
    /// Create an empty volume, and reserve its disk space for its role.
    #[command(after_help = "Examples:\n  proffer volume create db/pg --size 10GiB\n  \
                            proffer run --volume /data=volume:db/pg -- ls /data")]
    Create {
        /// ROLE/NAME. Only tasks in this role can mount it.
        #[arg(value_name = "ROLE/NAME")]
        name: VolumeName,
        /// Its size, as in 10GiB; at least 1MiB.
        #[arg(long, value_parser = parse::size)]
        size: u64,
        /// The agent's id or host name [default: the one with the most free disk space].
        #[arg(long, value_name = "ID", value_parser = parse::id)]
        agent: Option<String>,
        /// One of the agent's --volume-disks, or "" for the disk of its work directory [default: any].
        #[arg(long, value_name = "NAME")]
        disk: Option<String>,
        /// Let several tasks use it at once.
        #[arg(long)]
        shared: bool,
        /// A label. May be repeated.
        #[arg(long, value_name = "KEY=VALUE", value_parser = label)]
        label: Vec<(String, String)>,
    },
    /// Increase the size of a volume, also while it is in use.
    Grow {
        #[command(flatten)]
        named: Named,
        /// The new size, as in 20GiB.
        #[arg(long, value_parser = parse::size)]
        size: u64,
    },
    /// Save a volume's files as a tar file. It must not be in use, unless you pass --live.
    Backup(super::backup::BackupArgs),
    /// Create a volume from a tar file, on any agent, or fill an empty one. Never replaces data.
    Restore(super::backup::RestoreArgs),
    /// Move volumes to another agent. Their tasks are stopped; services and packages start them again there.
    ///
    /// The original is deleted only after the copy has been verified. A package's pod first waits until the other replicas
    /// can serve without it. The data passes through this command; if it ends early, the volume stays where it was.
    #[command(after_help = "Examples:\n  proffer volume move services/postgresql/server-0 --to node4\n  \
                            proffer volume move --from node1 --to node4")]
    Move(MoveArgs),
    /// Make an UNCLAIMED volume usable: one that an agent has, but the masters have no record of.
    Adopt(OneCopy),
    /// Delete a volume and all its data. It must not be in use.
    #[command(alias = "rm")]
    Destroy {
        #[command(flatten)]
        copy: OneCopy,
        /// Do not ask for confirmation. Required without a terminal.
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum ReservationVerb {
    /// List static and dynamic reservations, with what tasks use of them.
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        filter: Filter,
        /// Only those that no task uses.
        #[arg(long)]
        idle: bool,
    },
    /// Reserve free resources of an agent for a role.
    #[command(
        after_help = "Example:\n  proffer reservation add db 'cpus:2;mem:4GiB;ports:[31000-31001]' --agent 1c"
    )]
    Add {
        #[command(flatten)]
        reservation: Reserved,
        /// The amounts, as in 'cpus:2;mem:4GiB'. `cpus(eng):2` takes them from the reservation of the parent role eng.
        #[arg(value_parser = resources)]
        resources: Resources,
    },
    /// Unreserve a dynamic reservation, or part of it. Tasks must not be using that part.
    #[command(alias = "rm")]
    Remove {
        #[command(flatten)]
        reservation: Reserved,
        /// The amounts [default: all].
        #[arg(value_parser = resources)]
        resources: Option<Resources>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct MoveArgs {
    /// The volume. The other volumes of a service's instance move with it.
    #[arg(value_name = "ROLE/NAME", required_unless_present = "from", conflicts_with = "from")]
    pub(crate) volume: Option<VolumeName>,
    /// Move all volumes of this agent, one after the other.
    #[arg(long, value_name = "AGENT", value_parser = parse::id)]
    pub(crate) from: Option<String>,
    /// The new agent's id or host name.
    #[arg(long, value_name = "AGENT", value_parser = parse::id, required_unless_present = "cancel")]
    pub(crate) to: Option<String>,
    /// One of its --volume-disks, or "" for the disk of its work directory [default: the same name as now].
    #[arg(long, value_name = "NAME")]
    pub(crate) disk: Option<String>,
    /// Stop a package's pod at once, and move even if the tasks have no room on the new agent, or a constraint excludes it.
    #[arg(long)]
    pub(crate) force: bool,
    /// Cancel a move that is in progress.
    #[arg(long, conflicts_with_all = ["to", "disk", "force"])]
    pub(crate) cancel: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Filter {
    /// Only of this role and its sub-roles.
    #[arg(long, value_parser = parse::role)]
    pub(crate) role: Option<Role>,
    /// Only on this agent.
    #[arg(long, value_name = "ID", value_parser = parse::id)]
    pub(crate) agent: Option<String>,
    /// Only those that this framework created.
    #[arg(long, value_name = "ID", value_parser = parse::id)]
    pub(crate) framework: Option<String>,
    /// Only those whose framework is completed.
    #[arg(long)]
    pub(crate) orphans: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Named {
    /// The volume.
    #[arg(value_name = "ROLE/NAME")]
    pub(crate) volume: VolumeName,
}

#[derive(Debug, Args)]
pub(crate) struct OneCopy {
    /// The volume.
    #[arg(value_name = "ROLE/NAME")]
    pub(crate) volume: VolumeName,
    /// Its agent's id or host name, if several agents have a volume with this name.
    #[arg(long, value_name = "ID", value_parser = parse::id)]
    pub(crate) agent: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Reserved {
    /// The role.
    #[arg(value_parser = parse::role)]
    pub(crate) role: Role,
    /// The agent's id or host name.
    #[arg(long, value_name = "ID", value_parser = parse::id)]
    pub(crate) agent: String,
    /// A label of the reservation. One with labels is used only by tasks that name them. May be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = label)]
    pub(crate) label: Vec<(String, String)>,
}

fn label(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.into(), value.into()))
}

/// An empty argument, such as an unset variable, must not stand for a whole reservation.
fn resources(text: &str) -> Result<Resources, String> {
    let resources = Resources::parse(text).map_err(|error| error.to_string())?;
    if resources.is_empty() {
        Err("names no amounts; write them as in 'cpus:2;mem:4GiB'".into())
    } else {
        Ok(resources)
    }
}
