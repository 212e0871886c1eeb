//! What a task may ask of its container, and what watches it there, beyond command and resources.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::names::ExecutorId;
use crate::volume::Mount;
use crate::{Ranges, Role, TaskSpec};

/// Where a container finds its secrets.
pub const SECRETS_DIR: &str = "/run/secrets";

/// Where a container finds its sandbox.
pub const SANDBOX_DIR: &str = "/mnt/proffer/sandbox";

/// The host path of a read-only volume that stands for the node's own `proffer-services`, wherever that is installed.
pub const SERVICES_PROGRAM: &str = "/.proffer/proffer-services";

/// The absolute form of a path in a container, which may be relative to the sandbox.
pub fn absolute(path: impl AsRef<Path>) -> PathBuf {
    Path::new(SANDBOX_DIR).join(path).components().collect()
}

/// How a container differs from the default one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Container {
    /// Where the program starts; empty for the sandbox, to which a relative path is relative.
    pub working_directory: String,
    /// The host name inside; empty keeps the node's.
    pub hostname: String,
    /// Whether standard input, output and error are a terminal.
    pub terminal: bool,
    /// Which system calls are allowed.
    pub seccomp: Seccomp,
    /// Whose user ids the container's are.
    pub users: UserNamespace,
    /// Resource limits of getrlimit(2), at most those of the agent.
    pub rlimits: BTreeMap<Rlimit, RlimitValue>,
    /// The processors it may run on; empty for all of the agent's.
    pub cpuset: Ranges,
    /// Its share of the disks, and its limits on them.
    pub io: Io,
    /// Most bytes in huge pages, by the size of a page; none of a size that is not listed.
    pub hugetlb: BTreeMap<u64, u64>,
    /// The image whose files it has instead of the node's, by its name, such as `redis:7.2`; empty for none.
    pub image: String,
    /// The command is complete: the image's entrypoint does not come before it.
    pub no_entrypoint: bool,
    pub network: Network,
    /// Where inside the task's ports lead, in their order. Without an entry, a port leads to the same number.
    pub ports: Vec<ContainerPort>,
    /// The signal that asks the program, and it alone, to end; 0 for the image's, or SIGTERM to all processes.
    pub stop_signal: u8,
    /// Small files that it finds.
    pub files: Vec<File>,
    /// Secrets that it finds as files, in memory.
    pub secrets: Vec<SecretFile>,
    /// Files that the agent downloads into the sandbox.
    pub downloads: Vec<Download>,
    /// Files that are not the image's.
    pub volumes: Vec<Volume>,
    /// The program is PID 1, as with Docker, instead of a child of proffer's init.
    pub no_init: bool,
    /// Secrets that it gets as environment variables.
    pub secret_env: Vec<SecretVariable>,
    /// The size of `/dev/shm` (bytes); 0 for the default. In a task group, that of the first member applies.
    pub shm_bytes: u64,
    /// The indexes of those `ports` that are published for both TCP and UDP.
    pub dual_ports: BTreeSet<u32>,
    /// Registry credentials for its image and its image volumes.
    pub pull_secret: Option<PullSecret>,
    /// It shares its bridge network with the members of its task group that set this too.
    pub group_network: bool,
    /// Directories that it shares with members of its task group.
    pub group_volumes: Vec<GroupVolume>,
    /// Persistent volumes of the task's role. They must be in the offer.
    pub persistent: Vec<Mount>,
}

impl Container {
    /// Whether it uses what came with images.
    pub fn has_image_settings(&self) -> bool {
        let Self { image, no_entrypoint, network, ports, stop_signal, files, secrets, .. } = self;
        !image.is_empty()
            || !secrets.is_empty()
            || *no_entrypoint
            || *network != Network::Host
            || !ports.is_empty()
            || *stop_signal > 0
            || !files.is_empty()
    }

    /// Whether it uses what came after images.
    pub fn has_volume_settings(&self) -> bool {
        !self.downloads.is_empty() || !self.volumes.is_empty()
    }

    /// Whether it uses a field that needs cluster version [`V0_3`](crate::level::V0_3).
    pub fn has_v0_3_settings(&self) -> bool {
        self.no_init
            || !self.secret_env.is_empty()
            || self.has_service_settings()
            || !self.persistent.is_empty()
    }

    /// Whether it uses a field that was added for services.
    pub(crate) fn has_service_settings(&self) -> bool {
        self.shm_bytes > 0
            || !self.dual_ports.is_empty()
            || self.pull_secret.is_some()
            || self.group_network
            || !self.group_volumes.is_empty()
    }

    /// Whether its files, secrets or volumes need the feature [`MOUNTS`](crate::features::MOUNTS).
    pub fn has_free_mounts(&self) -> bool {
        let is_relative = |path: &String| !path.starts_with('/');
        let has_any = !(self.files.is_empty() && self.secrets.is_empty() && self.volumes.is_empty());
        (has_any && self.image.is_empty())
            || self.files.iter().any(|file| is_relative(&file.path))
            || self.secrets.iter().any(|secret| !secret.is_named())
            || self.volumes.iter().any(|volume| is_relative(&volume.path) || volume.is_from_sandbox())
    }

    /// Role and name of each of its secrets: the files, the variables, then the pull secret. Agents get the values in this order.
    pub fn all_secrets(&self) -> impl Iterator<Item = (&Role, &str)> {
        let files = self.secrets.iter().map(|secret| (&secret.role, secret.name.as_str()));
        let variables = self.secret_env.iter().map(|secret| (&secret.role, secret.name.as_str()));
        files
            .chain(variables)
            .chain(self.pull_secret.iter().map(|secret| (&secret.role, secret.name.as_str())))
    }

    /// What its files hold (bytes), which does not count as part of the spec.
    pub fn file_bytes(&self) -> u64 {
        self.files.iter().map(|file| file.content.len() as u64).sum()
    }
}

named_enum!(
    /// What a container reaches, and who reaches it.
    #[derive(Default)]
    Network {
        /// The node's own network.
        #[default]
        Host = 0 "host",
        /// Nothing but itself.
        None = 1 "none",
        /// An address of its own. It reaches other machines, and is reached through the task's ports.
        Bridge = 2 "bridge",
    }
);

/// A port inside a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ContainerPort {
    pub port: u16,
    /// UDP, not TCP.
    pub udp: bool,
}

/// A secret of the cluster that a task is given.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SecretFile {
    pub role: Role,
    pub name: String,
    /// The file's name in `/run/secrets`. With a `/` it is a path: absolute, or relative to the sandbox, as in `./key`.
    pub file: String,
}

impl SecretFile {
    /// Whether it is a file in `/run/secrets`, given by its name.
    pub fn is_named(&self) -> bool {
        !self.file.contains('/')
    }
}

/// A secret of the cluster that holds a Docker `config.json`. The task itself does not get it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PullSecret {
    pub role: Role,
    pub name: String,
}

/// A directory that starts empty and is shared by the members of a task group that give the same name.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct GroupVolume {
    pub name: String,
    /// Where this member has it: an absolute path, or one relative to the sandbox.
    pub path: String,
    pub writable: bool,
}

/// A secret of the cluster that a task gets as an environment variable.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SecretVariable {
    pub role: Role,
    pub name: String,
    /// The variable's name.
    pub variable: String,
}

/// A small file that is delivered with a task.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct File {
    /// Where it appears: an absolute path, or one relative to the sandbox.
    pub path: String,
    pub content: Vec<u8>,
    /// Its permissions.
    pub mode: u32,
    /// Its user and group by number; `None` for those of the task.
    pub owner: Option<(u32, u32)>,
}

/// A file that the agent downloads into the sandbox before a task starts.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Download {
    pub url: String,
    /// What it must have; `None` takes whatever the server sends.
    pub sha256: Option<[u8; 32]>,
    /// Where it appears, relative to the sandbox; empty for the last part of the URL's path, or with `unpack` the sandbox.
    pub path: String,
    /// It is an archive whose files are wanted.
    pub unpack: bool,
    pub executable: bool,
}

/// Files at a path of a container that are not the image's.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Volume {
    /// An absolute path in the container, or one relative to the sandbox.
    pub path: String,
    pub source: VolumeSource,
    pub writable: bool,
}

impl Volume {
    /// Whether its source is a file or directory of the task's sandbox.
    pub fn is_from_sandbox(&self) -> bool {
        matches!(&self.source, VolumeSource::Host(path) if !path.starts_with('/'))
    }
}

/// Whose files a volume has.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum VolumeSource {
    /// Another image's, by its name.
    Image(String),
    /// The node's, or with a relative path the sandbox's.
    Host(String),
    /// None at first. They are in memory, at most so many bytes, which count as the task's.
    Memory(u64),
}

/// Which system calls a container may make.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Seccomp {
    /// The name of a profile that the node's operator has installed; empty for the default one.
    pub profile: String,
    /// A profile in JSON that holds in addition: it can only forbid more. Empty for none.
    pub also: String,
}

named_enum!(
    /// Whose user ids a container's are.
    #[derive(Default)]
    UserNamespace {
        /// As the agent is set up.
        #[default]
        Default = 0 "default",
        /// A range of 65,536 ids that no other task has: user 0 inside is nobody outside.
        Private = 1 "private",
        /// The node's own.
        Host = 2 "host",
    }
);

named_enum!(
    /// A resource of getrlimit(2).
    Rlimit {
        /// RLIMIT_CORE, bytes.
        Core = 1 "core",
        /// RLIMIT_CPU, seconds.
        Cpu = 2 "cpu",
        /// RLIMIT_DATA, bytes.
        Data = 3 "data",
        /// RLIMIT_FSIZE, bytes.
        Fsize = 4 "fsize",
        /// RLIMIT_MEMLOCK, bytes.
        Memlock = 5 "memlock",
        /// RLIMIT_NOFILE, descriptors.
        Nofile = 6 "nofile",
        /// RLIMIT_NPROC, processes of the user.
        Nproc = 7 "nproc",
        /// RLIMIT_STACK, bytes.
        Stack = 8 "stack",
    }
);

/// The value of a resource limit; `u64::MAX` is infinite.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RlimitValue {
    /// The limit in force.
    pub soft: u64,
    /// What the task may raise it to; `None` leaves the agent's.
    pub hard: Option<u64>,
}

/// A container's share of the disks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Io {
    /// Its weight among the containers of the node, 1 to 10,000; 0 for the default of 100.
    pub weight: u32,
    /// Its limits, by the block device as `MAJOR:MINOR`.
    pub limits: BTreeMap<String, IoLimit>,
}

/// Most of a block device's bandwidth; 0 for no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct IoLimit {
    /// Bytes read per second.
    pub read_bytes: u64,
    /// Bytes written per second.
    pub write_bytes: u64,
    /// Reads per second.
    pub read_ops: u64,
    /// Writes per second.
    pub write_ops: u64,
}

/// What a task may use above what it holds, while nobody else wants it; never less than it holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Burst {
    /// Processor time (milli-cpus); `None` for what it holds, 0 for all that there is.
    pub cpus_milli: Option<u64>,
    /// Memory (bytes); `None` for what it holds, 0 for no limit.
    pub memory_bytes: Option<u64>,
}

/// A look at a running task, repeated.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Check {
    /// What is tried.
    pub probe: Probe,
    /// From the start of the task to the first try (milliseconds).
    pub delay_ms: u64,
    /// From the end of a try to the next (milliseconds).
    pub interval_ms: u64,
    /// A try that takes longer has failed (milliseconds).
    pub timeout_ms: u64,
}

/// What a check tries, inside the task's container and as its user. If the loopback address refuses the connection, the
/// task's own address is tried: the node's advertised one, or the container's in a bridge network.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Probe {
    /// A program: 0 is success.
    Command(Vec<String>),
    /// GET over plain HTTP/1.1 to the loopback address: 200 to 399 is success.
    Http {
        port: ProbePort,
        /// With a leading `/`.
        path: String,
    },
    /// A connection to the loopback address.
    Tcp { port: ProbePort },
    /// `grpc.health.v1.Health/Check` over plaintext to the loopback address: SERVING is success.
    Grpc {
        port: ProbePort,
        /// The service asked about; empty for the server as a whole.
        service: String,
    },
    /// A program or an HTTP request, of which only these exit codes or statuses are a success.
    Codes { of: Box<Self>, good: Vec<u16> },
    /// As `Http`, over TLS. The server's certificate is not verified.
    Https {
        port: ProbePort,
        /// With a leading `/`.
        path: String,
    },
}

/// Which port a check goes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ProbePort {
    /// This one.
    Number(u16),
    /// The task's port of this place: 0 is `PORT0`.
    Index(u32),
}

/// A check that ends the task when it fails.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct HealthCheck {
    pub check: Check,
    /// Failures this soon after the start do not count, until the first success (milliseconds).
    pub grace_ms: u64,
    /// Consecutive failures after which the task is killed; 0 for never.
    pub failures: u32,
}

/// A program of the framework that runs its tasks on a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ExecutorSpec {
    /// Its name: one executor of it per framework and agent.
    pub id: ExecutorId,
    /// What it runs and holds; it has no executor itself. Its kill grace is how long it has to shut down.
    pub spec: Arc<TaskSpec>,
}
