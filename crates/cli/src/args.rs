//! The command line.

pub(crate) mod access;
pub(crate) mod backup;
pub(crate) mod cluster;
pub(crate) mod package;
mod read;
pub(crate) mod reset;
pub(crate) mod role;
pub(crate) mod run;
pub(crate) mod service;
pub(crate) mod volume;

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::Resettable;
use clap::{Args, Parser, Subcommand, ValueEnum};
use proffer_types::TaskState;

use crate::cmd::interactive::copy::Place;
use crate::ids::TaskName;
use crate::parse::{self, Masters};
use access::{AuthVerb, InitArgs, JoinArgs, SecretVerb};
pub(crate) use run::RunArgs;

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
    /// Erase this machine's membership after it was removed or revoked, so that it can join again. Requires root.
    ///
    /// Stops its daemons, kills its tasks, and deletes its identity, keys, state, sandboxes and task logs. It keeps the
    /// audit log, cached images and downloads, and all files that are not proffer's. The settings files are renamed to
    /// NAME.toml.reset, and the next `join` carries over what does not belong to the old cluster.
    Reset(reset::ResetArgs),
    /// Manage authentication and authorization: accounts, tokens, nodes and keys.
    #[command(subcommand)]
    Auth(AuthVerb),
    /// Manage secrets: encrypted values that only tasks can read.
    #[command(subcommand)]
    Secret(SecretVerb),
    /// Run a command in the cluster and return its exit code.
    Run(RunArgs),
    /// Deploy, scale and inspect services: apps and pods that are kept running.
    #[command(subcommand)]
    Service(service::ServiceVerb),
    /// List, cancel and promote deployments, the changes of services in progress.
    #[command(subcommand)]
    Deployment(service::DeploymentVerb),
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
    /// List, inspect and kill tasks, and run commands in them.
    #[command(subcommand)]
    Task(TaskVerb),
    /// List and inspect agents, the nodes of the cluster.
    #[command(subcommand)]
    Agent(AgentVerb),
    /// Grow and shrink the cluster.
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
    /// List roles, and set their weights, guarantees and limits.
    #[command(subcommand)]
    Role(role::RoleVerb),
    /// Predict what more agents, a lost agent, another quota or a new service would change. Changes nothing.
    WhatIf(role::WhatIfArgs),
    /// List, pull and remove the images cached on agents.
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
    /// Short for `task logs`.
    Logs(LogsArgs),
    /// Short for `task exec`.
    Exec(ExecArgs),
    /// Short for `task attach`.
    Attach(AttachArgs),
    /// Short for `task cp`.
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

/// The order of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum SortBy {
    /// Highest CPU usage first.
    Cpu,
    /// Highest memory usage first.
    Mem,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct TopArgs {
    /// Show only this agent, instead of the 32 busiest.
    #[arg(long, value_name = "ID", value_parser = parse::id)]
    pub(crate) agent: Option<String>,
    /// Sort tasks by this.
    #[arg(long, value_enum, default_value = "cpu")]
    pub(crate) sort: SortBy,
    /// Sampling interval.
    #[arg(long, default_value = "2s", value_name = "TIME", value_parser = interval)]
    pub(crate) interval: Duration,
    /// Print once and exit. This is the default if the output is not a terminal, except with `-o jsonl`.
    #[arg(long)]
    pub(crate) once: bool,
}

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Examples:\n  proffer exec -it web -- sh\n  proffer exec web -- cat /proc/self/status\n  \
                  tar c . | proffer exec -i web -- tar x"
)]
pub(crate) struct ExecArgs {
    /// TASK, or FRAMEWORK/TASK if the name is ambiguous.
    #[arg(value_parser = parse::task)]
    pub(crate) task: TaskName,
    #[command(flatten)]
    pub(crate) program: ProgramArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct ProgramArgs {
    /// Forward standard input to the command.
    #[arg(short, long)]
    pub(crate) interactive: bool,
    /// Allocate a pseudo-terminal (TTY).
    #[arg(short, long)]
    pub(crate) tty: bool,
    /// Set an environment variable; may be repeated. K alone forwards its value from your environment.
    #[arg(short, long, value_name = "K=V", value_parser = parse::env)]
    pub(crate) env: Vec<(String, String)>,
    /// Working directory; a relative path is resolved against the sandbox [default: the task's].
    #[arg(short, long, value_name = "DIR")]
    pub(crate) workdir: Option<String>,
    /// Run as this user, if you may launch tasks as that user: a name or a number [default: the task's].
    #[arg(short, long, value_name = "USER[:GROUP]", value_parser = parse::id)]
    pub(crate) user: Option<String>,
    /// The command and its arguments.
    #[arg(required = true, trailing_var_arg = true, value_name = "CMD")]
    pub(crate) command: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct DevArgs {
    /// Number of masters: 1, 3 or 5 [default: 1, or the value stored in --dir].
    #[arg(long, value_parser = masters)]
    pub(crate) masters: Option<u16>,
    /// Number of agents; they share this machine's resources [default: 1, or the value stored in --dir].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub(crate) agents: Option<u16>,
    /// Number of additional public agents, whose resources are reserved for slave_public. They divide this machine's
    /// resources a second time. The edge proxy listens there on --port plus 80 and plus 443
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

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct ListArgs {
    /// Filter by framework.
    #[arg(long, value_name = "ID", value_parser = parse::id)]
    pub(crate) framework: Option<String>,
    /// Filter by agent.
    #[arg(long, value_name = "ID", value_parser = parse::id)]
    pub(crate) agent: Option<String>,
    /// Filter by state, for example RUNNING,FAILED.
    #[arg(long, value_delimiter = ',', value_parser = task_state)]
    pub(crate) state: Vec<TaskState>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct PsArgs {
    #[command(flatten)]
    pub(crate) list: ListArgs,
    /// Include terminated tasks.
    #[arg(short, long, conflicts_with = "state")]
    pub(crate) all: bool,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct LogsArgs {
    /// TASK, or FRAMEWORK/TASK if the name is ambiguous.
    #[arg(value_parser = parse::task)]
    pub(crate) task: TaskName,
    /// Follow the output until the task exits.
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Print only this stream.
    #[arg(long, value_enum)]
    pub(crate) stream: Option<Stream>,
    /// Start with the last N lines of each stream.
    #[arg(short = 'n', long, value_name = "N")]
    pub(crate) tail: Option<usize>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct AttachArgs {
    /// TASK, or FRAMEWORK/TASK if the name is ambiguous.
    #[arg(value_parser = parse::task)]
    pub(crate) task: TaskName,
    /// Show the output only; do not forward standard input.
    #[arg(long)]
    pub(crate) no_stdin: bool,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "Examples:\n  proffer cp web:results ./results\n  proffer cp web:core - | file -\n  \
                  proffer cp ./input web:\n\nA task name may contain colons, and the longest match is used: \
                  write web:./a:b for the file a:b of task web.")]
pub(crate) struct CpArgs {
    /// Source path.
    #[arg(value_name = "FROM", value_parser = crate::cmd::interactive::copy::place)]
    pub(crate) from: Place,
    /// Destination path.
    #[arg(value_name = "TO", value_parser = crate::cmd::interactive::copy::place)]
    pub(crate) to: Place,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct KillArgs {
    /// TASK, or FRAMEWORK/TASK if the name is ambiguous; prefixes are not accepted.
    #[arg(required = true, value_parser = parse::task)]
    pub(crate) task: Vec<TaskName>,
    /// Grace period between SIGTERM and SIGKILL; overrides the task's setting.
    #[arg(long, value_parser = parse::duration)]
    pub(crate) grace: Option<Duration>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum TaskVerb {
    /// List tasks, including terminated ones.
    #[command(alias = "ls")]
    List(ListArgs),
    /// Show one task.
    Show {
        /// TASK, or FRAMEWORK/TASK if the name is ambiguous; a prefix is enough.
        #[arg(value_parser = parse::task)]
        task: TaskName,
    },
    /// Explain why a task is in its state, and what to do.
    Explain {
        /// TASK, or FRAMEWORK/TASK if the name is ambiguous; a prefix is enough.
        #[arg(value_parser = parse::task)]
        task: TaskName,
    },
    /// Print a task's output.
    Logs(LogsArgs),
    /// Run a command in a running task's container: in its namespaces and cgroup, as its user.
    ///
    /// Returns the command's exit code; 128+n if signal n killed it; 125 if proffer could not start it. Signals are
    /// forwarded. The command is killed when the task or this client exits.
    Exec(ExecArgs),
    /// Attach to a running task: stream its output and, if it has a terminal, send it input.
    ///
    /// Ctrl-P Ctrl-Q detaches. Returns the task's exit code when it exits.
    Attach(AttachArgs),
    /// List the files of a task's sandbox.
    #[command(after_help = "Examples:\n  proffer task files web\n  proffer task files web logs -o json")]
    Files {
        /// TASK, or FRAMEWORK/TASK if the name is ambiguous; a prefix is enough.
        #[arg(value_parser = parse::task)]
        task: TaskName,
        /// A directory or file in the sandbox.
        #[arg(default_value = "")]
        path: String,
        /// List all files, even if there are more than 10,000.
        #[arg(long)]
        all: bool,
    },
    /// Copy files and directories from or to a task's sandbox.
    ///
    /// One side is TASK:PATH, relative to the sandbox; the other is a local path, or `-` for stdout. Symbolic links and
    /// special files are skipped and reported.
    Cp(CpArgs),
    /// Kill tasks: SIGTERM, then SIGKILL after a grace period.
    ///
    /// If one of several tasks cannot be killed, the others are still killed, and the exit code is that of the first
    /// failure.
    Kill(KillArgs),
}

/// A stream of a task's output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Stream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

#[derive(Debug, Subcommand)]
pub(crate) enum AgentVerb {
    /// List agents.
    #[command(alias = "ls")]
    List,
    /// Show one agent.
    Show {
        /// Its id; may be shortened.
        #[arg(value_parser = parse::id)]
        agent: String,
    },
    /// Explain which frameworks are offered an agent's resources, or why none is.
    Explain {
        /// Its id; may be shortened.
        #[arg(value_parser = parse::id)]
        agent: String,
    },
    /// Drain an agent, now or in a scheduled maintenance window.
    ///
    /// The agent receives no new tasks, and frameworks are notified of the deadline so that they can move theirs.
    /// Remaining tasks are killed before the deadline. `reactivate` cancels the drain.
    #[command(after_help = "Examples:\n  proffer agent drain 3 --deadline 30m --wait\n  \
                      proffer agent drain 3 --at 2026-12-24T02:00:00Z --for 1h")]
    Drain(DrainArgs),
    /// Stop scheduling tasks on an agent. Its tasks keep running.
    Deactivate {
        /// Its id; may be shortened to its number.
        #[arg(value_parser = parse::id)]
        agent: String,
    },
    /// Resume scheduling on an agent after `deactivate` or `drain`; cancels a drain in progress.
    Reactivate {
        /// Its id; may be shortened to its number.
        #[arg(value_parser = parse::id)]
        agent: String,
        /// Also cancel scheduled maintenance windows.
        #[arg(long)]
        windows: bool,
    },
    /// Remove an agent whose node will never return. Its tasks become GONE_BY_OPERATOR.
    ///
    /// Without this, an agent is removed after 14 days out of contact, unless it has persistent volumes.
    Gone {
        /// Its id; may be shortened to its number.
        #[arg(value_parser = parse::id)]
        agent: String,
        /// Remove it even if tasks may still run there, and do not ask about its volumes.
        #[arg(short, long)]
        yes: bool,
        /// The machine is lost or stolen: also revoke its key and the tokens that it joined with.
        #[arg(long)]
        revoke: bool,
    },
}

#[derive(Clone, Debug, Args)]
pub(crate) struct DrainArgs {
    /// Its id; may be shortened to its number.
    #[arg(value_parser = parse::id)]
    pub(crate) agent: String,
    /// Time allowed for its tasks to stop. With `--at`: how long before that time the drain starts.
    #[arg(long, default_value = "10m", value_name = "TIME", value_parser = parse::duration)]
    pub(crate) deadline: Duration,
    /// Maximum grace period between SIGTERM and SIGKILL; a task with a shorter one keeps it.
    #[arg(long, value_name = "TIME", value_parser = parse::duration)]
    pub(crate) grace: Option<Duration>,
    /// Start of the maintenance window: a time such as 2026-12-24T02:00:00Z, or a delay such as 8h.
    #[arg(long, value_name = "WHEN", requires = "length", value_parser = parse::moment)]
    pub(crate) at: Option<u64>,
    /// Length of the maintenance window. The agent accepts tasks again afterwards.
    #[arg(long = "for", id = "length", value_name = "TIME", requires = "at", value_parser = parse::duration)]
    pub(crate) length: Option<Duration>,
    /// The node will not return: remove the agent when it is drained and out of contact.
    #[arg(long, conflicts_with = "at")]
    pub(crate) gone: bool,
    /// Wait until the agent is drained, and show the remaining tasks.
    #[arg(short, long, conflicts_with = "at")]
    pub(crate) wait: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum FrameworkVerb {
    /// List frameworks.
    #[command(alias = "ls")]
    List {
        /// Include completed frameworks.
        #[arg(long)]
        completed: bool,
    },
    /// Show one framework.
    Show {
        /// Its id; may be shortened to its number, as in 1c for fw_7f3a_1c.
        #[arg(value_parser = parse::id)]
        framework: String,
    },
    /// Explain which offers a framework receives, or why it receives none.
    Explain {
        /// Its id; may be shortened to its number, as in 1c for fw_7f3a_1c.
        #[arg(value_parser = parse::id)]
        framework: String,
    },
    /// Assign a framework to an account. Its tasks keep running.
    ///
    /// For frameworks registered before the cluster was secured. The current client stays connected until the
    /// account first connects.
    Give {
        /// Its id; may be shortened to its number, as in 1c for fw_7f3a_1c.
        #[arg(value_parser = parse::id)]
        framework: String,
        /// The account.
        #[arg(value_parser = parse::id)]
        account: String,
    },
    /// Remove a framework and kill all its tasks.
    Teardown {
        /// Its id; may be shortened to its number, as in 1c for fw_7f3a_1c.
        #[arg(value_parser = parse::id)]
        framework: String,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum ExecutorVerb {
    /// List executors.
    #[command(alias = "ls")]
    List {
        /// Filter by framework.
        #[arg(long, value_name = "ID", value_parser = parse::id)]
        framework: Option<String>,
        /// Include terminated executors.
        #[arg(long)]
        ended: bool,
    },
    /// Show one executor.
    Show {
        /// Its launch, FRAMEWORK/EXECUTOR, or EXECUTOR where that is unique; ids may be shortened.
        #[arg(value_parser = parse::id)]
        executor: String,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum OfferVerb {
    /// List the outstanding offers.
    List,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ImageVerb {
    /// List the images of all agents, most recently used first.
    List {
        /// Limit to this agent; may be repeated.
        #[arg(long, value_name = "ID")]
        agent: Vec<String>,
    },
    /// Pull an image onto agents before a task needs it.
    Pull {
        /// The image, as in redis:7.2.
        image: String,
        /// Pull on this agent only; may be repeated.
        #[arg(long, value_name = "ID")]
        agent: Vec<String>,
    },
    /// Remove unused images. Agents do this automatically after a week.
    Prune {
        /// Limit to this agent; may be repeated.
        #[arg(long, value_name = "ID")]
        agent: Vec<String>,
        /// Only remove images that have been unused for this long.
        #[arg(long, value_name = "DURATION", default_value = "0", value_parser = parse::duration)]
        unused_for: Duration,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum MasterVerb {
    /// List the masters.
    List,
    /// Add a master.
    ///
    /// Start it first, on a machine of its own, with an empty data directory: `proffer-master --id N --join --peers
    /// …`. It replicates the log as a learner, and becomes a voter once that gives an odd number of voters: 3 or 5.
    #[command(
        after_help = "Examples:\n  proffer master add 4 --replace 2   master 2 is lost, and 4 takes its place\n  \
                             proffer master add 4 && proffer master add 5   from 3 masters to 5"
    )]
    Add {
        /// The --id with which it was started.
        #[arg(value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
        id: u64,
        /// Remove this master as soon as the new one can take its place.
        #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
        replace: Option<u64>,
    },
    /// Remove a master.
    ///
    /// It keeps its vote until 1, 3 or 5 voters remain without it. Once `master list` no longer shows it, run
    /// `proffer reset` on its machine.
    Remove {
        #[arg(value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
        id: u64,
        /// Its disk may be compromised: also rotate the cluster key and the CA, and re-encrypt all secrets.
        #[arg(long)]
        stolen: bool,
    },
    /// Transfer leadership to another master.
    Transfer {
        /// The new leader [default: the most up-to-date voter].
        #[arg(value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
        id: Option<u64>,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum AdminVerb {
    /// Finish an upgrade of the masters.
    ///
    /// Until then masters can be downgraded, and features that the previous version lacks are refused.
    FinishUpgrade,
    /// Stop waiting for agents that joined after the backup from which a secured cluster was restored.
    ///
    /// Until then no volume is created while such an agent has connected but not joined again, because it may hold one with
    /// the same name. Nothing is deleted, and those agents can still return with `proffer join`.
    FinishRestore,
    /// Back up the cluster's state, or restore a cluster from a backup.
    #[command(subcommand)]
    Snapshot(SnapshotVerb),
    /// Recover the cluster from one master's data directory after quorum is permanently lost.
    ///
    /// Runs `proffer-master recover`, on that master's machine and while no master runs.
    Recover(LocalMaster),
    /// Check the audit logs of a secured cluster.
    #[command(subcommand)]
    Audit(AuditVerb),
}

#[derive(Debug, Subcommand)]
pub(crate) enum AuditVerb {
    /// Check that no line of the audit logs was changed or removed.
    ///
    /// Each master has a log of its own, `audit.jsonl` in its data directory. Anyone with write access to a log can
    /// rewrite it, so
    /// compare those of several masters.
    #[command(
        after_help = "Example:\n  proffer admin audit verify m1/audit.jsonl m2/audit.jsonl m3/audit.jsonl"
    )]
    Verify {
        /// The logs [default: that of this machine's master].
        #[arg(value_name = "FILE")]
        files: Vec<PathBuf>,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotVerb {
    /// Save the state of the running cluster into a file.
    ///
    /// The file contains the whole replicated state, including the environment variables of tasks.
    #[command(after_help = "Example:\n  proffer admin snapshot save proffer-$(date +%F).backup")]
    Save {
        /// The backup file; an existing one is replaced atomically.
        file: PathBuf,
    },
    /// Create a new master's data directory from a backup.
    ///
    /// Runs `proffer-master restore`. That master starts as the only member; then add others.
    #[command(
        after_help = "Example:\n  proffer admin snapshot restore proffer.backup --recovery-key-file recovery.key"
    )]
    Restore {
        /// A file written by `snapshot save`.
        file: PathBuf,
        /// Needed if the cluster was restored or recovered after this backup was made: one more than was printed then.
        #[arg(long, value_name = "N")]
        generation: Option<u16>,
        /// Revoke the tokens of all accounts. Otherwise tokens revoked after the backup become valid again.
        #[arg(long)]
        revoke_tokens: bool,
        #[command(flatten)]
        master: LocalMaster,
    },
    /// Verify a backup and show what it contains, and which recovery key it needs.
    ///
    /// Runs `proffer-master inspect`; needs no cluster.
    Inspect {
        /// A file written by `snapshot save`, or the data directory of a stopped master.
        file: PathBuf,
        /// Also verify that the recovery key in this file decrypts the backup; `-` for standard input; may be repeated.
        #[arg(long, value_name = "PATH")]
        recovery_key_file: Vec<PathBuf>,
    },
}

/// A master on this machine that does not run.
#[derive(Debug, Args)]
pub(crate) struct LocalMaster {
    /// Its data directory [default: as in its settings].
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Its id [default: as in its settings].
    #[arg(long, value_name = "N")]
    pub(crate) id: Option<u64>,
    /// A file with the output of `proffer auth recovery-key`, or `-` for standard input; may be repeated. Required for a
    /// secured cluster, unless its keys are still on this machine.
    #[arg(long, value_name = "PATH")]
    pub(crate) recovery_key_file: Vec<PathBuf>,
    /// Delete secrets that none of the keys decrypts, instead of failing.
    #[arg(long)]
    pub(crate) drop_unreadable_secrets: bool,
}

fn interval(text: &str) -> Result<Duration, String> {
    let least = Duration::from_millis(proffer_types::limits::USAGE_INTERVAL_MIN_MS);
    parse::duration(text).and_then(|given| {
        if given < least { Err(format!("must be at least {}ms", least.as_millis())) } else { Ok(given) }
    })
}

fn masters(text: &str) -> Result<u16, String> {
    match text.parse() {
        Ok(count @ (1 | 3 | 5)) => Ok(count),
        _ => Err(format!("`{text}` is not 1, 3 or 5: an even number of masters adds no fault tolerance")),
    }
}

fn task_state(text: &str) -> Result<TaskState, String> {
    let found = TaskState::ALL.iter().find(|state| state.name().eq_ignore_ascii_case(text));
    found.copied().ok_or_else(|| {
        let names: Vec<_> = TaskState::ALL.iter().map(|state| state.name()).collect();
        format!("`{text}` is not one of {}", names.join(" "))
    })
}

#[cfg(test)]
mod tests;
