//! The command line.

pub(crate) mod access;
mod admin;
mod agent;
pub(crate) mod apply;
pub(crate) mod backup;
pub(crate) mod backups;
pub(crate) mod cluster;
pub(crate) mod context;
mod dev;
mod framework;
pub(crate) mod job;
pub(crate) mod monitor;
pub(crate) mod network;
pub(crate) mod package;
pub(crate) mod provider;
mod read;
pub(crate) mod reset;
pub(crate) mod role;
pub(crate) mod run;
pub(crate) mod service;
mod task;
pub(crate) mod volume;

use clap::builder::Resettable;
use clap::{Parser, Subcommand, ValueEnum};

use crate::parse::{self, Masters};
use access::{AuthVerb, InitArgs, JoinArgs, SecretVerb};
pub(crate) use admin::*;
pub(crate) use agent::*;
pub(crate) use dev::*;
pub(crate) use framework::*;
pub(crate) use run::RunArgs;
pub(crate) use task::*;

/// A two-level resource scheduler for Linux clusters.
///
/// Exit codes: 0 ok, 1 failed, 2 usage, 3 not found, 4 denied, 5 unavailable, 6 conflict, 124 timeout; `run` returns
/// the task's own.
#[derive(Debug, Parser)]
#[command(name = "proffer", version, max_term_width = 100, arg_required_else_help = true)]
pub(crate) struct Cli {
    /// Addresses of the masters, separated by commas; one reachable master is enough.
    #[arg(
        long,
        global = true,
        env = MASTER_VARIABLE,
        value_name = "HOST:PORT",
        default_value = "127.0.0.1:5050",
        value_parser = parse::masters
    )]
    master: Vec<Masters>,
    /// Output format.
    #[arg(short = 'o', long, global = true, value_enum, default_value = "table")]
    output: Format,
    /// Short for `-o json`.
    #[arg(long, global = true, conflicts_with = "output")]
    json: bool,
    /// Print only ids in lists, and no notices.
    #[arg(short, long, global = true)]
    pub(crate) quiet: bool,
    /// Whether nobody has named the masters.
    #[arg(skip)]
    is_default_master: bool,
    #[command(subcommand)]
    pub(crate) verb: Verb,
}

/// The variable that names the masters.
const MASTER_VARIABLE: &str = "PROFFER_MASTER";

impl Cli {
    /// The definition of the command line. An empty variable is as good as none.
    pub(crate) fn definition() -> clap::Command {
        let is_empty = |value: std::ffi::OsString| value.to_string_lossy().trim().is_empty();
        let command = <Self as clap::CommandFactory>::command();
        if std::env::var_os(MASTER_VARIABLE).is_some_and(is_empty) {
            return command.mut_arg("master", |arg| arg.env(Resettable::Reset));
        }
        command
    }

    /// The masters' addresses.
    pub(crate) fn masters(&self) -> Vec<String> {
        self.master.iter().flat_map(|masters| masters.0.clone()).collect()
    }

    /// The masters' addresses, if somebody has named them.
    pub(crate) fn named_masters(&self) -> Option<Vec<String>> {
        (!self.is_default_master).then(|| self.masters())
    }

    /// How to print.
    pub(crate) fn format(&self) -> Format {
        if self.json { Format::Json } else { self.output }
    }
}

/// How to print.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// A human-readable table.
    Table,
    /// One JSON document.
    Json,
    /// One JSON object per line.
    Jsonl,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CertificateVerb {
    /// List the host names, with the state of their certificates and the reason for a failure.
    List,
    /// Order a failed certificate now, after its cause is corrected, and wait for the result.
    ///
    /// Exits with 1 if it fails again. The authority's rate limits still apply.
    Retry {
        /// The host name.
        name: String,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Run a local cluster until Ctrl-C.
    Dev(DevArgs),
    /// Create a secured cluster (TLS and authentication) on this machine. Requires root.
    ///
    /// On a master of an insecure cluster, it secures that cluster. It is idempotent: a second run changes nothing
    /// and lists the remaining setup steps.
    Init(InitArgs),
    /// Join this machine to a cluster as a master or an agent, depending on the token. Requires root.
    ///
    /// It is idempotent, so it is safe to retry.
    Join(JoinArgs),
    /// Check that this machine can be a node, and print a remedy for each problem.
    ///
    /// Exits with 1 if something will not work. It changes nothing, and is safe beside running daemons. Some checks need root.
    Doctor(access::DoctorArgs),
    /// Erase this machine's membership after it was removed or revoked, so that it can join again. Requires root.
    ///
    /// Stops its daemons, kills its tasks, and deletes its identity, keys, state, sandboxes and task logs. It keeps the
    /// audit log, cached images and downloads, and all files that are not proffer's. The settings files are renamed to
    /// NAME.toml.reset, and the next `join` carries over what does not belong to the old cluster.
    Reset(reset::ResetArgs),
    /// Store a cluster's address and token as a context, and use it from now on.
    ///
    /// Reads the token from standard input or a prompt. --master, `PROFFER_MASTER` and `PROFFER_TOKEN` override the context.
    Login(context::LoginArgs),
    /// End the session that `login --sso` or `--id-token` has begun, and delete its context.
    Logout,
    /// List, select and remove the clusters that you have logged in to.
    #[command(subcommand)]
    Context(context::ContextVerb),
    /// Show your account, its grants, and the cluster that commands go to.
    Whoami,
    /// Manage authentication and authorization: accounts, tokens, nodes and keys.
    #[command(subcommand)]
    Auth(AuthVerb),
    /// Manage secrets: encrypted values that only tasks can read.
    #[command(subcommand)]
    Secret(SecretVerb),
    /// Show the edge proxy's HTTPS certificates, and retry an automatic one.
    #[command(subcommand)]
    Certificate(CertificateVerb),
    /// Run a command in the cluster and return its exit code.
    Run(Box<RunArgs>),
    /// Create or update all services, jobs and Compose projects in some files or directories.
    ///
    /// Files are JSON or YAML. All of them are checked before anything changes.
    Apply(apply::ApplyArgs),
    /// Forward local TCP ports to a service, package or task until Ctrl-C.
    ///
    /// Listens on 127.0.0.1, and needs the permission for `exec`.
    PortForward(PortForwardArgs),
    /// Deploy, scale and inspect services: apps and pods that are kept running.
    #[command(subcommand)]
    Service(service::ServiceVerb),
    /// List, cancel and promote deployments, the changes of services in progress.
    #[command(subcommand)]
    Deployment(service::DeploymentVerb),
    /// Define, run and inspect jobs: commands that run on a schedule, after other jobs, or on request.
    #[command(subcommand)]
    Job(job::JobVerb),
    /// Search, install and upgrade packages such as Kafka and Spark. Each adds its own command: `proffer NAME --help`.
    #[command(subcommand)]
    Package(package::PackageVerb),
    /// A word that may name an installed package, and the error if it does not.
    #[command(skip)]
    Installed(String, Box<clap::Error>),
    /// Aliases of `service` commands, as the DC/OS CLI spells them.
    #[command(subcommand)]
    Marathon(service::MarathonVerb),
    /// Show the state of the cluster.
    Status,
    /// List what needs a person now, each with its cause and its remedy.
    Problems,
    /// Show the releases, failures and problems of the last week.
    History(monitor::HistoryArgs),
    /// Tell people of problems: by chat, Alertmanager or e-mail. Only for administrators.
    #[command(subcommand)]
    Notify(monitor::NotifyVerb),
    /// Back up the whole site on a schedule, and restore volumes, databases and sites.
    #[command(subcommand)]
    Backup(backups::BackupVerb),
    /// List, inspect and kill tasks, and run commands in them.
    #[command(subcommand)]
    Task(TaskVerb),
    /// List and inspect agents, the nodes of the cluster.
    #[command(subcommand)]
    Agent(AgentVerb),
    /// Grow and shrink the cluster, and change its settings.
    #[command(subcommand)]
    Cluster(cluster::ClusterVerb),
    /// List, inspect and tear down frameworks, the clients that launch tasks.
    #[command(subcommand)]
    Framework(FrameworkVerb),
    /// List and inspect executors, the framework-provided processes that run tasks.
    #[command(subcommand)]
    Executor(ExecutorVerb),
    /// List offers: resources that frameworks may use now.
    #[command(subcommand)]
    Offer(OfferVerb),
    /// Create, inspect and destroy persistent volumes: directories that outlive their tasks.
    #[command(subcommand)]
    Volume(volume::VolumeVerb),
    /// List, add and remove reservations: resources of an agent that only one role may use.
    #[command(subcommand)]
    Reservation(volume::ReservationVerb),
    /// Create, inspect and test named networks, in which tasks have addresses and names of their own.
    #[command(subcommand)]
    Network(network::NetworkVerb),
    /// List roles, and set their weights, guarantees and limits.
    #[command(subcommand)]
    Role(role::RoleVerb),
    /// Predict what more agents, a lost agent, another quota or a new service would change. Changes nothing.
    WhatIf(role::WhatIfArgs),
    /// Push images to the cluster; list, pull and remove those cached on agents.
    #[command(subcommand)]
    Image(ImageVerb),
    /// List, add, remove and replace masters.
    #[command(subcommand)]
    Master(MasterVerb),
    /// Upgrade, back up and restore the cluster.
    #[command(subcommand)]
    Admin(AdminVerb),
    /// Print the events of the cluster, in log order.
    ///
    /// Each master keeps the last 32,768.
    #[command(
        after_help = "Examples:\n  proffer events -f\n  proffer events --from 1200 -o jsonl | jq .kind"
    )]
    Events {
        /// Keep printing new events.
        #[arg(short, long)]
        follow: bool,
        /// Start at this log index instead of the oldest retained event.
        #[arg(long, value_name = "INDEX")]
        from: Option<u64>,
    },
    /// Show the current resource usage of tasks and nodes.
    #[command(after_help = "Examples:\n  proffer top --sort mem\n  proffer top --once -o json")]
    Top(TopArgs),
    /// Short for `task list`, without terminated tasks.
    Ps(PsArgs),
    /// Print the output of a service, job, package or task.
    Logs(LogsArgs),
    /// Run a command in a service, job, package or task.
    Exec(ExecArgs),
    /// Short for `task attach`.
    Attach(AttachArgs),
    /// Copy files from or to a service, job, package or task.
    Cp(CpArgs),
    /// Short for `task kill`.
    #[command(alias = "stop")]
    Kill(KillArgs),
    /// Print the version.
    Version,
    /// Print a shell completion script for commands, flags and ids.
    #[command(
        after_help = "Examples:\n  bash: source <(proffer completions bash)\n  zsh:  source <(proffer completions zsh)\n  \
                      fish: proffer completions fish | source"
    )]
    Completions {
        /// The shell.
        #[arg(value_enum)]
        shell: Shell,
    },
    /// Candidates for the next word of a command line; used by the scripts of `completions`.
    #[command(name = "__complete", hide = true)]
    Complete {
        /// The words so far; the last one is to be completed.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        words: Vec<String>,
    },
}

impl Verb {
    /// Whether it runs or changes daemons on this machine.
    pub(crate) fn is_for_nodes(&self) -> bool {
        match self {
            Self::Dev(_) | Self::Init(_) | Self::Join(_) | Self::Doctor(_) | Self::Reset(_) => true,
            Self::Admin(verb) => {
                matches!(
                    verb,
                    AdminVerb::Install
                        | AdminVerb::Allow(_)
                        | AdminVerb::Recover(_)
                        | AdminVerb::Snapshot(SnapshotVerb::Restore { .. } | SnapshotVerb::Inspect { .. })
                )
            }
            _ => false,
        }
    }
}

/// A shell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Shell {
    /// GNU bash.
    Bash,
    /// Z shell.
    Zsh,
    /// Fish.
    Fish,
}

#[cfg(test)]
mod tests;
