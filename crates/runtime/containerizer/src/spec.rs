//! What the containerizer is given.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use proffer_launcher::{Privileges, RootLink};
use proffer_types::container::{Burst, Container, File};
use proffer_types::record::RunOptions;
use proffer_types::{FrameworkId, LaunchId, Role};

use crate::{InstanceId, SeccompProfiles, Supervision};

/// How containers are separated from the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// Cgroups, namespaces, a read-only view of the host's root. Needs root.
    Linux,
    /// Cgroups alone: limits hold and nothing is left running, but tasks see the host as any process of their user does.
    /// Needs root.
    Cgroup,
    /// Plain processes: limits are not enforced, and their end is best effort.
    Process,
}

impl Isolation {
    /// As shown to people.
    pub fn name(self) -> &'static str {
        match self {
            Self::Linux => "linux",
            Self::Cgroup => "cgroup",
            Self::Process => "process",
        }
    }
}

/// How a containerizer is opened.
#[derive(Clone, Debug)]
pub struct Options {
    /// How containers are separated.
    pub isolation: Isolation,
    /// Names this agent among those of the machine, the same after a restart: 1 to 64 of `a-z 0-9 -`. Cgroups are
    /// made under `proffer/<agent_instance>` and nowhere else.
    pub agent_instance: String,
    /// Where the cgroup hierarchies are mounted; found by itself if absent.
    pub cgroup_root: Option<PathBuf>,
    /// The systemd unit with `Delegate=yes` below whose cgroup they are made on v2; below the root if absent.
    pub cgroup_unit: Option<String>,
    /// Survives a restart of the host: `sandboxes/`, `logs/` and `layers/` are made in it, and `images/` is looked for.
    pub work_dir: PathBuf,
    /// On a tmpfs: `supervisors/` is made in it. Must exist or be creatable.
    pub runtime_dir: PathBuf,
    /// The `proffer-executor` program.
    pub executor: PathBuf,
    /// Directories that tasks must not see, besides `work_dir` and `runtime_dir`.
    pub covers: Vec<PathBuf>,
    /// Users that tasks may run as beside `nobody`; `*` for all but root.
    pub task_users: BTreeSet<String>,
    /// A supervisor without launches is told to end after this.
    pub supervisor_idle: Duration,
    /// How long a supervisor that lives may answer nothing. Then the next launches go to another one, and it is ended if
    /// no container runs under it.
    pub supervisor_answers: Duration,
    /// How often it is looked for unix sockets of the host that were bound where containers of the running supervisors
    /// can reach them (`linux` only). New launches then go to new supervisors. `None` is for those who need to know
    /// which supervisor a launch goes to.
    pub socket_look: Option<Duration>,
    /// The most memory of all supervisors and their log pumps together (bytes, `linux` only); 0 for no limit.
    pub supervisors_memory_bytes: u64,
    /// What a container may write to `work_dir` that has a limit and holds no disk (bytes).
    pub disk_default_bytes: u64,
    /// Limit what all containers write there, not only those with images. Refused on a disk that cannot do that.
    pub enforce_disk: bool,
    /// Directories of the node that tasks with images may have as volumes.
    pub volume_dirs: Vec<PathBuf>,
    /// Those that only some roles may have. List them in `covers` too, to hide them from tasks without images.
    pub role_volume_dirs: Vec<crate::RoleDir>,
    /// Where persistent volumes are kept. No task may mount a host directory in or around these. List those outside
    /// `work_dir` in `covers` too.
    pub volume_stores: Vec<PathBuf>,
    /// The addresses of containers in bridge networks; without it, a private range that the node does not use.
    pub bridge_subnet: Option<crate::Ipv4Net>,
    /// How containers in bridge networks reach servers on the node's loopback.
    pub bridge_redirects: Vec<crate::Redirect>,
    /// Connects containers. The caller installs named networks with it.
    pub maker: crate::LazyMaker,
    /// A directory whose `hosts` and `resolv.conf` replace the node's for containers without an image. Supervisors mount them
    /// once, so they must be changed in place.
    pub etc_dir: Option<PathBuf>,
    /// `None` probes for the method when it is first needed.
    pub image_mounts: Option<crate::ImageMounts>,
    /// The user ids of containers.
    pub users: Users,
    /// The profiles of system calls that tasks may name.
    pub seccomp: SeccompProfiles,
    /// The [`LogLimits::bytes_per_second`] of containers that do not say; 0 for 32 MiB.
    pub log_bytes_per_second: u64,
}

impl Options {
    /// The options of bridge networks.
    pub fn networks(&self) -> proffer_network::Options {
        let defaults =
            proffer_network::Options::new(self.agent_instance.clone(), self.runtime_dir.join("networks"));
        proffer_network::Options {
            subnet: self.bridge_subnet,
            redirects: self.bridge_redirects.clone(),
            ..defaults
        }
    }

    /// The node's user ids that unprivileged tasks can have, except root's. Reads the user database.
    pub fn task_uids(&self) -> Vec<std::ops::RangeInclusive<u32>> {
        crate::supervised::user::task_uids(&self.users, &self.task_users)
    }
}

/// Ranges of user ids for containers: the first is `base` to `base + 65535`, each other follows the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Users {
    /// Whether a container that does not say has a range of its own.
    pub private: bool,
    /// The first id of the first range. None of the ranges may hold ids of anyone else.
    pub base: u32,
    /// How many ranges there are; 0 if containers cannot have one.
    pub ranges: u32,
}

impl Users {
    /// Ids in a range.
    pub const RANGE: u32 = 1 << 16;

    /// Whether all ranges are ids that the kernel has; its last one stands for none.
    pub fn fits(&self) -> bool {
        self.base >= Self::RANGE
            && u64::from(self.base) + u64::from(self.ranges) * u64::from(Self::RANGE) < u64::from(u32::MAX)
    }

    /// The first id of a range.
    pub(crate) fn first(&self, range: u32) -> u32 {
        self.base + range * Self::RANGE
    }

    /// The range of which an id is the first.
    pub(crate) fn range_of(&self, first: u32) -> Option<u32> {
        let offset = first.checked_sub(self.base)?;
        let range = offset / Self::RANGE;
        (offset % Self::RANGE == 0 && range < self.ranges).then_some(range)
    }
}

impl Default for Users {
    /// 4,096 ranges from 1,048,576, for those that ask.
    fn default() -> Self {
        Self { private: false, base: 1 << 20, ranges: 4096 }
    }
}

/// What to run. Complete: nothing is inherited and nothing added.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerSpec {
    /// Unique for ever; not 0.
    pub launch: LaunchId,
    pub framework: FrameworkId,
    /// Decides which host directories it may mount.
    pub role: Role,
    /// As [`assign`](crate::Containerizer::assign)ed and written down.
    pub instance: InstanceId,
    /// The program and its arguments; a program without `/` is looked up in the `PATH` of `env`.
    pub argv: Vec<String>,
    /// The whole environment.
    pub env: Vec<(String, String)>,
    /// The user to run as; empty for `nobody` (with `process` and without root: the agent's own).
    pub user: String,
    /// Cpu share and, but for `burst`, cpu limit (milli).
    pub cpus_milli: u64,
    /// Memory that it is promised and, but for `burst`, its limit (bytes); 0 for no limit.
    pub memory_bytes: u64,
    /// What it may use above both.
    pub burst: Burst,
    /// It gets only CPU time that no other container wants, and is the OOM killer's first choice.
    pub revocable: bool,
    /// Most processes and threads.
    pub pids_max: u64,
    /// How it differs from the default one. What this machine cannot do of it, or not with the isolation in force, is
    /// answered with `ContainerRefused`. Its `terminal` is not looked at: see `supervision`.
    pub container: Container,
    pub options: RunOptions,
    /// The image whose files it has instead of the host's; with isolation `linux` only.
    pub image: Option<ImageFiles>,
    /// Files that replace the node's, by absolute paths, unless the task has its own there. Only without an image, and with
    /// isolation `linux`.
    pub node_files: Vec<File>,
    /// What it has outside an image's root.
    pub mounted: Mounted,
    /// Ports of the host for which the program inherits listening sockets, as descriptors 3, 4 and so on.
    pub listeners: Vec<u16>,
    /// What it holds of the disk (bytes); 0 for nothing.
    pub disk_bytes: u64,
    /// A directory on the disk of the work directory, which nobody else uses. What is in it is moved into the sandbox.
    pub files: Option<PathBuf>,
    /// The host's ports that it holds, in the order in which the task asked for them.
    pub ports: Vec<u16>,
    /// Its place in a named network, which replaces the bridge.
    pub named: Option<NamedAddress>,
    /// The running container that `options.network_of` names.
    pub network_owner: Option<LaunchId>,
    /// Its devices besides the harmless ones; with isolation `linux` only.
    pub devices: Devices,
    /// The caller has checked that it may have them. An elevated container may run as any user of the node.
    pub privileges: Privileges,
    /// How much of each log stream is kept.
    pub logs: LogLimits,
    /// What its supervisor does besides.
    pub supervision: Supervision,
}

/// The devices of a container, which the agent chose. Their drivers' files are among its volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Devices {
    pub nodes: Vec<HostNode>,
    /// Symbolic links: below /dev, or with an image anywhere.
    pub links: Vec<RootLink>,
    /// More supplementary groups.
    pub groups: Vec<u32>,
}

/// A device node of the host that a container gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostNode {
    /// Its type and numbers are read at each launch, because they may change when a driver is loaded.
    pub host_path: PathBuf,
    /// Where the container has it, below /dev.
    pub path: PathBuf,
    pub writable: bool,
}

/// A container's place in a named network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedAddress {
    pub address: std::net::Ipv4Addr,
    /// The network namespace that CNI plugins have connected; `None` on the overlay.
    pub namespace: Option<PathBuf>,
    /// The resolver's settings that those plugins have returned.
    pub dns: Option<Box<proffer_types::record::NetworkOptions>>,
}

impl ContainerSpec {
    /// The most memory it may use (bytes); `None` for no limit.
    pub fn memory_limit(&self) -> Option<u64> {
        most(self.memory_bytes, self.burst.memory_bytes).filter(|_| self.memory_bytes > 0)
    }

    /// The most processor time it may use (milli-cpus); `None` for no limit.
    pub fn cpu_limit(&self) -> Option<u64> {
        most(self.cpus_milli, self.burst.cpus_milli)
    }
}

/// The files of a container with an image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageFiles {
    /// The directories of its layers, lowest first, in `images` of the work directory. Nothing may change in them.
    pub layers: Vec<PathBuf>,
    /// Who the program runs as, as the image numbers users.
    pub uid: u32,
    pub gid: u32,
    /// The supplementary groups.
    pub groups: Vec<u32>,
    /// What lies over the image's files and many launches have alike.
    pub usual: Vec<File>,
    /// What is written over both.
    pub files: Vec<File>,
    /// Directories that are made for the program's user if no layer has them, those above before those below.
    pub dirs: Vec<PathBuf>,
    /// Files in memory. The program's user alone can read them, or everyone if that is root, who may become
    /// another user.
    pub secrets: Vec<Secret>,
    /// Other files that it has.
    pub volumes: Vec<Volume>,
    /// Names that are appended to its /etc/hosts, which is among `files`, with its address in a bridge network.
    pub bridge_names: Option<String>,
}

/// The files, secrets and volumes of a container without an image, or those in the sandbox of one with an image. Paths are
/// absolute, or relative to the sandbox.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mounted {
    pub files: Vec<File>,
    pub secrets: Vec<Secret>,
    pub volumes: Vec<Volume>,
}

/// Files at a path of a container that are not its image's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Volume {
    pub path: String,
    pub files: VolumeFiles,
    pub writable: bool,
}

/// Whose files a volume has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VolumeFiles {
    /// Another image's: the directories of its layers, lowest first.
    Layers(Vec<PathBuf>),
    /// The node's, below one of [`Options::volume_dirs`].
    Host(PathBuf),
    /// One of [`Options::role_volume_dirs`] that the operator gives to every task of the role. It may be on NFS.
    Shared(PathBuf),
    /// A file or directory of the node that the agent chose, never a task. It keeps its owner, so everybody must be allowed to read it.
    Trusted(PathBuf),
    /// None at first. They are in memory, at most so many bytes.
    Memory(u64),
    /// The sandbox's, at this relative path.
    Sandbox(PathBuf),
    /// Those that the members of its group share under this name.
    Group(String),
    /// A persistent volume's, which the task is known to be entitled to. The directory is never created here.
    Persistent { dir: PathBuf, shared: bool },
}

/// A secret that a container is given. It does not show its value.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret {
    /// The file's name in `/run/secrets`, or with a `/` its path.
    pub file: String,
    pub value: Vec<u8>,
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secret({:?})", self.file)
    }
}

/// What is promised, or what a burst goes to, which is never less.
fn most(promised: u64, burst: Option<u64>) -> Option<u64> {
    match burst {
        None => Some(promised),
        Some(0) => None,
        Some(burst) => Some(burst.max(promised)),
    }
}

/// How much of each log stream is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogLimits {
    /// The size at which a file is closed and the next one begun (bytes).
    pub file_bytes: u64,
    /// How many files are kept, the one being written included.
    pub files: u32,
    /// How many bytes of a stream are kept in any second; what is written beyond is thrown away and counted, so that no
    /// task can make its neighbours wait for the disk. 0 for what [`Options`] say.
    pub bytes_per_second: u64,
}

impl Default for LogLimits {
    /// 2 × 10 MiB per stream.
    fn default() -> Self {
        Self { file_bytes: 10 << 20, files: 2, bytes_per_second: 0 }
    }
}

/// What a container uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Processor time so far (microseconds).
    pub cpu_usec: u64,
    /// Memory now (bytes).
    pub memory_bytes: u64,
    /// The most memory so far (bytes); on cgroup v2 only where the kernel counts it (5.19).
    pub memory_peak_bytes: Option<u64>,
    /// Processes and threads now.
    pub pids: u64,
}

/// What [`gc`](crate::Containerizer::gc) removes.
#[derive(Clone, Copy, Debug)]
pub struct GcPolicy {
    /// Sandboxes and logs forgotten longer ago than this are removed.
    pub retention: Duration,
    /// While the work directory's file system has less than this many per cent free, the ones forgotten longest ago
    /// are removed too.
    pub free_percent_min: u8,
    /// The ones forgotten later than this are removed only if no task could start otherwise: somebody may still read
    /// their output.
    pub recent: Duration,
}

impl Default for GcPolicy {
    /// 7 days; 10 %; 15 minutes.
    fn default() -> Self {
        Self {
            retention: Duration::from_secs(7 * 24 * 3600),
            free_percent_min: 10,
            recent: Duration::from_secs(15 * 60),
        }
    }
}
