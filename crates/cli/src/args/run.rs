//! What `proffer run` is asked for.

use std::path::PathBuf;

use clap::Args;
use proffer_types::Role;
use proffer_types::container::{ContainerPort, Download, Network, SecretFile, Volume};

use crate::parse;

#[derive(Clone, Debug, Args)]
pub(crate) struct RunArgs {
    /// Name of the task and of its framework; by default the program's.
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Cpus per task, as in 0.5.
    #[arg(long, default_value = "0.1", value_name = "N", value_parser = parse::cpus)]
    pub(crate) cpus: u64,
    /// Memory per task, as in 512MiB or 1.5GiB; 512M and 1G mean the same.
    #[arg(short, long, alias = "memory", default_value = "64MiB", value_name = "SIZE", value_parser = parse::size)]
    pub(crate) mem: u64,
    /// Disk per task.
    #[arg(long, value_name = "SIZE", value_parser = parse::size)]
    pub(crate) disk: Option<u64>,
    /// How many ports each task gets; the variables PORT0, PORT1 and so on hold their numbers.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) ports: Option<u16>,
    /// The role whose share of the cluster is used.
    #[arg(long, default_value = "*", value_parser = parse::role)]
    pub(crate) role: Role,
    /// The Unix user; by default `nobody`.
    #[arg(short, long)]
    pub(crate) user: Option<String>,
    /// Run it with the files of this image instead of the node's, as in redis:7.2. What you type after `--` follows the image's
    /// entrypoint; nothing stands for the image's own command.
    #[arg(long, value_name = "NAME")]
    pub(crate) image: Option<String>,
    /// Run exactly what you type, without the image's entrypoint.
    #[arg(long, requires = "image")]
    pub(crate) no_entrypoint: bool,
    /// Put a file of yours into the container, as in /etc/app.conf=./app.conf; 64 KiB in all. May be repeated.
    #[arg(long, value_name = "PATH=FILE", value_parser = parse::file, requires = "image")]
    pub(crate) file: Vec<(String, PathBuf)>,
    /// Give the container a secret as a file in /run/secrets, as in eng/web/db or eng/web/db=password. May be repeated.
    #[arg(long, value_name = "SECRET[=FILE]", value_parser = parse::secret_file, requires = "image")]
    pub(crate) secret: Vec<SecretFile>,
    /// Give the container a directory of its node, /data=/srv/data, the files of another image, /opt/spark=image:spark:4, or memory,
    /// /cache=memory:64MiB. `:ro` behind a directory lets the task only read. May be repeated.
    #[arg(long, value_name = "PATH=SOURCE", value_parser = parse::volume, requires = "image")]
    pub(crate) volume: Vec<Volume>,
    /// Download a file into the sandbox before the program starts, as in https://example.org/a.tar.gz#sha256=…,unpack. The words
    /// behind `#`: sha256=… or unverified; unpack; executable; path=…. May be repeated.
    #[arg(long, value_name = "URL#sha256=…", value_parser = parse::download)]
    pub(crate) download: Vec<Download>,
    /// `host`: the node's network; `none`: no other machine or program; `bridge`: an address of its own, reached through
    /// its --publish ports. [default: host]
    #[arg(long, value_name = "host|none|bridge", value_parser = parse::network)]
    pub(crate) network: Option<Network>,
    /// Let a port of the node lead to this port of the container, as in 80 or 53/udp. PORT0, PORT1 and so on hold the node's.
    /// With --network bridge, which it stands for.
    #[arg(short, long, value_name = "PORT", value_delimiter = ',', value_parser = parse::container_port, conflicts_with = "ports")]
    pub(crate) publish: Vec<ContainerPort>,
    /// The signal that asks the program to end, as in INT or SIGQUIT. [default: the image's, or TERM]
    #[arg(long, value_name = "SIGNAL", value_parser = parse::signal)]
    pub(crate) stop_signal: Option<u8>,
    /// Set a variable in the environment; may be repeated. K alone passes on your own value of it.
    #[arg(short, long, value_name = "K=V", value_parser = parse::env)]
    pub(crate) env: Vec<(String, String)>,
    /// Pass on what you type; needs `--tty`.
    #[arg(short, long, requires = "tty", conflicts_with = "array")]
    pub(crate) interactive: bool,
    /// Give the task a terminal instead of pipes; `proffer attach` types on it later.
    #[arg(short, long)]
    pub(crate) tty: bool,
    /// Run N tasks, with PROFFER_ARRAY_INDEX from 1 to N.
    #[arg(long, value_name = "1-N", value_parser = parse::array)]
    pub(crate) array: Option<u32>,
    /// Return once all tasks are launched, and print their names on stdout, one per line.
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// Relaunch a task that fails or is lost with its node, up to N times. A task that was killed on request is not relaunched.
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=1_000), conflicts_with_all = ["detach", "interactive"])]
    pub(crate) retries: u32,
    /// The program and its arguments.
    #[arg(required_unless_present = "image", trailing_var_arg = true, value_name = "CMD")]
    pub(crate) command: Vec<String>,
}
