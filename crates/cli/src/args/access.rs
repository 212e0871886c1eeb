//! The flags of `init`, `join`, `doctor`, `auth` and `secret`.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use proffer_types::access::{Network, Permission};
use proffer_types::record::GrantExpression;
use proffer_types::{Role, network};

use crate::parse::{self, Masters};

/// Where the files of this machine's daemons are.
#[derive(Clone, Debug, Args)]
pub(crate) struct Places {
    /// Configuration directory. If it is not the default, the daemon is started without systemd.
    #[arg(long, value_name = "DIR", default_value = Places::CONFIG_DIR)]
    pub(crate) config_dir: PathBuf,
    /// Master data directory, for a new configuration file. The keys are stored in DIR-keys [default:
    /// /var/lib/proffer/master].
    #[arg(long, value_name = "DIR", value_parser = directory)]
    pub(crate) data_dir: Option<PathBuf>,
    /// Directory for the log of a daemon that is started without systemd.
    #[arg(long, value_name = "DIR", default_value = "/var/log/proffer")]
    pub(crate) log_dir: PathBuf,
}

impl Places {
    /// Where the units of the packages look for settings.
    pub(crate) const CONFIG_DIR: &str = "/etc/proffer";
}

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Examples:\n  proffer init\n  proffer init --edge    a whole cluster on one machine\n  \
                  proffer init --advertise m1.example.org:5050"
)]
#[command(group = clap::ArgGroup::new("with_agent").multiple(true))]
pub(crate) struct InitArgs {
    /// Also join this machine as an agent, so that it runs tasks.
    #[arg(long, group = "with_agent")]
    pub(crate) agent: bool,
    /// Like --agent, and run the edge proxy on it.
    #[arg(long, group = "with_agent")]
    pub(crate) edge: bool,
    /// Agent work directory, for a new configuration file [default: /var/lib/proffer/agent].
    #[arg(long, value_name = "DIR", value_parser = directory, requires = "with_agent")]
    pub(crate) work_dir: Option<PathBuf>,
    /// Agent runtime directory, for a new configuration file [default: /run/proffer].
    #[arg(long, value_name = "DIR", value_parser = directory, requires = "with_agent")]
    pub(crate) runtime_dir: Option<PathBuf>,
    /// Restore a site from this backup target, on new machines. Its workloads wait for `proffer backup take-over`.
    #[arg(long, value_name = "URL", requires = "recovery_key", conflicts_with = "network_pool")]
    pub(crate) restore: Option<String>,
    /// The file with the output of `proffer auth recovery-key`, or - for standard input.
    #[arg(long, value_name = "FILE", requires = "restore")]
    pub(crate) recovery_key: Option<PathBuf>,
    /// A file with the target's credentials, as for `proffer backup target`.
    #[arg(long, value_name = "FILE", value_parser = parse::env_file, requires = "restore")]
    pub(crate) env_file: Option<parse::EnvFile>,
    /// Range for named networks, which nothing else in the site may use [default: one that seems unused].
    #[arg(long, value_name = "CIDR", value_parser = network::parse_subnet)]
    pub(crate) network_pool: Option<network::Ipv4Net>,
    /// Do not run the checks of `proffer doctor` first.
    #[arg(long)]
    pub(crate) skip_checks: bool,
    /// Address that the master listens on [default: port 5050 on all addresses].
    #[arg(long, value_name = "IP:PORT")]
    pub(crate) listen: Option<SocketAddr>,
    /// Address at which other machines reach this master [default: this machine's address, if it has only one].
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    pub(crate) advertise: Option<String>,
    #[command(flatten)]
    pub(crate) places: Places,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "Examples:\n  proffer join 10.0.0.1:5050 pfj_…\n  \
                  proffer join 10.0.0.1:5050,10.0.0.2:5050 --token-file /run/join-token\n  \
                  vault read -field=token proffer | proffer join 10.0.0.1:5050 -")]
pub(crate) struct JoinArgs {
    /// One or more masters of the cluster, separated by commas.
    #[arg(value_name = "ADDR", value_parser = parse::masters)]
    pub(crate) addresses: Masters,
    /// The join token; `-` reads it from standard input. Arguments are visible to other users in `ps`.
    #[arg(value_name = "TOKEN", required_unless_present = "token_file")]
    pub(crate) token: Option<String>,
    /// Read the join token from this file.
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    pub(crate) token_file: Option<PathBuf>,
    /// Take the place of this master, which is removed. The new master gets a new id, and may have the old one's address.
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) replace: Option<u64>,
    /// Address that the daemon listens on [default: port 5050 on all addresses for a master, 127.0.0.1:5051 for an agent].
    #[arg(long, value_name = "IP:PORT")]
    pub(crate) listen: Option<SocketAddr>,
    /// Address at which other machines reach this master, or the IP address at which they reach this agent's tasks
    /// [default: the local address of the route to the masters].
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    pub(crate) advertise: Option<String>,
    /// With a token for masters: also join this machine as an agent, so that it runs tasks.
    #[arg(long)]
    pub(crate) agent: bool,
    /// Make this a public agent: its resources are reserved for slave_public, and it can run the edge proxy.
    #[arg(long)]
    pub(crate) public: bool,
    /// Run the edge proxy on this agent, beside ordinary tasks.
    #[arg(long, conflicts_with = "public")]
    pub(crate) edge: bool,
    /// Agent work directory, for a new configuration file [default: /var/lib/proffer/agent].
    #[arg(long, value_name = "DIR", value_parser = directory)]
    pub(crate) work_dir: Option<PathBuf>,
    /// Agent runtime directory, for a new configuration file [default: /run/proffer].
    #[arg(long, value_name = "DIR", value_parser = directory)]
    pub(crate) runtime_dir: Option<PathBuf>,
    /// Do not run the checks of `proffer doctor` first.
    #[arg(long)]
    pub(crate) skip_checks: bool,
    #[command(flatten)]
    pub(crate) places: Places,
}

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Examples:\n  sudo proffer doctor\n  sudo proffer doctor --only agent --edge --master m1.example.org"
)]
pub(crate) struct DoctorArgs {
    /// Check for this daemon only [default: those that are configured, or both].
    #[arg(long, value_enum, value_name = "DAEMON")]
    pub(crate) only: Option<super::reset::Daemon>,
    /// Also require what the edge proxy needs.
    #[arg(long)]
    pub(crate) edge: bool,
    /// Address to be advertised by a daemon that is not configured yet.
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    pub(crate) advertise: Option<String>,
    /// Work directory of an agent that is not configured yet [default: /var/lib/proffer/agent].
    #[arg(long, value_name = "DIR", value_parser = directory)]
    pub(crate) work_dir: Option<PathBuf>,
    /// Configuration directory.
    #[arg(long, value_name = "DIR", default_value = Places::CONFIG_DIR)]
    pub(crate) config_dir: PathBuf,
}

#[derive(Debug, Subcommand)]
pub(crate) enum AuthVerb {
    /// Create a join token and print the command to run on new machines.
    #[command(after_help = "Examples:\n  proffer auth join-token --agent --uses 100 --ttl 2h\n  \
                      proffer auth join-token --master")]
    JoinToken(JoinTokenArgs),
    /// Manage account tokens.
    #[command(subcommand)]
    Token(TokenVerb),
    /// Add a grant to an account. Creates the account if it does not exist.
    ///
    /// Replaces a grant with the same policy, role and users. Without modifiers, framework, operator and admin have
    /// network.change, and with --as-user '(any)' also task.privileged. admin:/ has every permission.
    #[command(after_help = "Examples:\n  proffer auth grant ci viewer:eng\n  \
                      proffer auth grant ci framework-network.change:eng\n  \
                      proffer auth grant ann operator+task.privileged:ops\n  \
                      proffer auth grant bob operator-task.privileged:ops --as-user '(any)'")]
    Grant(GrantArgs),
    /// Let people and pipelines sign in with an identity provider.
    #[command(subcommand)]
    Provider(super::provider::ProviderVerb),
    /// Remove a grant from an account.
    Withdraw(GrantArgs),
    /// Revoke a token, an agent's key, or an account with its grants and tokens.
    ///
    /// The tasks of a revoked account keep running. Revoking a key also revokes every token that the machine joined with.
    Revoke {
        /// A token ID (the second part of the token), an account name, or a key as shown by `auth status`.
        #[arg(value_name = "ID|NAME|KEY", value_parser = parse::id)]
        which: String,
    },
    /// Show accounts, tokens, nodes, and clients that still connect without TLS.
    Status,
    /// Check a permission: exit code 0 if it is granted, 4 if not.
    #[command(after_help = "Examples:\n  proffer auth can-i task.kill eng/web\n  \
                      proffer auth can-i task.launch eng --user postgres --as ci")]
    CanI(CheckArgs),
    /// Show which grant allows an action, or which one would.
    Explain(CheckArgs),
    /// Print the cluster's CA certificates (PEM), for third-party clients.
    Ca,
    /// Print the recovery key, which is needed to restore a backup. Store it separately from backups. Run as root on a master.
    RecoveryKey,
    /// Rotate the cluster key and the CA, and re-encrypt all secrets. The previous CA stays trusted until `retire-ca`.
    RotateKey,
    /// Rotate the CA. The previous CA stays trusted until `retire-ca`.
    RotateCa,
    /// Stop trusting previous CAs. Tokens created before the last rotation stop working.
    RetireCa,
    /// Reject all connections without TLS.
    RequireTls {
        /// Proceed even if a client connected without TLS within the last day.
        #[arg(long)]
        force: bool,
    },
}

#[derive(Clone, Debug, Args)]
pub(crate) struct JoinTokenArgs {
    /// Create a token for agents.
    #[arg(long, required_unless_present = "for_master", conflicts_with = "for_master")]
    pub(crate) agent: bool,
    /// Create a token for masters. `--master` means the same here, unless an address follows it.
    #[arg(long)]
    pub(crate) for_master: bool,
    /// Number of machines that can join with it [default: 10 agents, 2 masters].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) uses: Option<u32>,
    /// Time until it expires [default: 1h for agents, 30m for masters].
    #[arg(long, value_name = "TIME", value_parser = lasting)]
    pub(crate) ttl: Option<Duration>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum TokenVerb {
    /// Create a token for an account and print it. It cannot be shown again.
    ///
    /// Creates the account with the given grants if it does not exist.
    #[command(after_help = "Examples:\n  proffer auth token create ops --grant admin:/\n  \
                      proffer auth token create ci --grant framework:eng/web --ttl 30d --from 10.1.0.0/16")]
    Create(TokenArgs),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct TokenArgs {
    /// The account.
    #[arg(value_name = "NAME", value_parser = parse::id)]
    pub(crate) account: String,
    /// A grant, as POLICY:ROLE; may be repeated. The policies are viewer, logs, framework, operator and admin; `/` stands
    /// for all roles. After the policy, +PERMISSION adds and -PERMISSION withholds task.privileged, network.change or project.secrets.
    #[arg(long, value_name = "POLICY:ROLE", value_parser = GrantExpression::parse)]
    pub(crate) grant: Vec<GrantExpression>,
    /// Time until the token expires [default: never].
    #[arg(long, value_name = "TIME", value_parser = lasting)]
    pub(crate) ttl: Option<Duration>,
    /// Accept the token only from this network, such as 10.0.0.0/8; may be repeated.
    #[arg(long, value_name = "NET", value_parser = network)]
    pub(crate) from: Vec<Network>,
    /// A Unix user that its tasks may run as, instead of `nobody`, or '(any)' for all; may be repeated.
    #[arg(long, value_name = "USER", value_delimiter = ',', requires = "grant", value_parser = parse::id)]
    pub(crate) as_user: Vec<String>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct GrantArgs {
    /// The account.
    #[arg(value_name = "NAME", value_parser = parse::id)]
    pub(crate) account: String,
    /// POLICY:ROLE. The policies are viewer, logs, framework, operator and admin; `/` stands for all roles. After the
    /// policy, +PERMISSION adds and -PERMISSION withholds task.privileged, network.change or project.secrets.
    #[arg(value_name = "POLICY:ROLE", value_parser = GrantExpression::parse)]
    pub(crate) grant: GrantExpression,
    /// A Unix user that its tasks may run as, instead of `nobody`, or '(any)' for all; may be repeated.
    #[arg(long, value_name = "USER", value_delimiter = ',', value_parser = parse::id)]
    pub(crate) as_user: Vec<String>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct CheckArgs {
    /// The action, such as task.kill.
    #[arg(value_parser = action)]
    pub(crate) action: Permission,
    /// The role to check [default: the whole cluster].
    #[arg(value_parser = parse::role)]
    pub(crate) role: Option<Role>,
    /// The Unix user that the task would run as.
    #[arg(long, value_parser = parse::id)]
    pub(crate) user: Option<String>,
    /// Check this account instead of your own.
    #[arg(long = "as", value_name = "NAME", value_parser = parse::id)]
    pub(crate) account: Option<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum SecretVerb {
    /// Store a new version of a secret, read unmodified from standard input (at most 64 KiB).
    #[command(after_help = "Example:\n  proffer secret put eng/web/db < password")]
    Put {
        /// The role whose tasks may use the secret, and its name.
        #[arg(value_name = "ROLE/NAME", value_parser = secret)]
        secret: SecretName,
    },
    /// List the secrets, without their values.
    #[command(alias = "ls")]
    List,
    /// Delete a secret. Running tasks keep their copy.
    #[command(alias = "rm")]
    Delete {
        /// The role whose tasks may use the secret, and its name.
        #[arg(value_name = "ROLE/NAME", value_parser = secret)]
        secret: SecretName,
        /// Do not ask for confirmation if it is in use. Without a terminal, its users are only named.
        #[arg(short, long)]
        yes: bool,
    },
}

/// Where a secret is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SecretName {
    pub(crate) role: Role,
    pub(crate) name: String,
}

/// `auth join-token --master` has a flag that everywhere else takes an address. Without one it says for which nodes the
/// token is, under the name that the definition has for that.
pub(super) fn with_kind_of_node(words: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut words: Vec<OsString> = words.into_iter().collect();
    let Some(verb) = words.windows(2).position(|pair| pair[0] == "auth" && pair[1] == "join-token") else {
        return words;
    };
    for at in verb + 2..words.len() {
        let is_last = words.get(at + 1).is_none_or(|next| next.as_encoded_bytes().starts_with(b"-"));
        if words[at] == "--master" && is_last {
            words[at] = "--for-master".into();
        }
    }
    words
}

fn address(text: &str) -> Result<String, String> {
    match parse::masters(text)?.0.as_slice() {
        [one] => Ok(one.clone()),
        _ => Err(format!("`{text}` is not one HOST:PORT")),
    }
}

pub(super) fn directory(text: &str) -> Result<PathBuf, String> {
    let path = PathBuf::from(text);
    let good = path.is_absolute() && path.parent().is_some();
    if good { Ok(path) } else { Err(format!("`{text}` is not an absolute path of a directory below /")) }
}

pub(super) fn lasting(text: &str) -> Result<Duration, String> {
    parse::duration(text)
        .and_then(|time| if time.is_zero() { Err("it would never be valid".into()) } else { Ok(time) })
}

fn network(text: &str) -> Result<Network, String> {
    Network::parse(text)
        .ok_or_else(|| format!("`{text}` is neither an address nor a network such as 10.0.0.0/8"))
}

fn action(text: &str) -> Result<Permission, String> {
    let found = Permission::ALL.iter().find(|action| action.name() == text);
    found.copied().ok_or_else(|| {
        let names: Vec<&str> = Permission::ALL.iter().map(|action| action.name()).collect();
        format!("`{text}` is not one of {}", names.join(" "))
    })
}

fn secret(text: &str) -> Result<SecretName, String> {
    let wrong = || format!("`{text}` is not ROLE/NAME, as in eng/web/db");
    let (role, name) = text.rsplit_once('/').filter(|(_, name)| !name.is_empty()).ok_or_else(wrong)?;
    let role = Role::new(role).map_err(|error| format!("{}: the role {error}", wrong()))?;
    Ok(SecretName { role, name: name.into() })
}
