//! Where a local cluster keeps what, and how its programs are called.

use std::fs::{self, File, OpenOptions};
use std::net::TcpListener;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proffer_identity::keyring::services_dir_of;
use serde::{Deserialize, Serialize};

use super::agent_flags::AgentFlags;
use super::children::{Children, Daemon, Kind};
use super::{machines, programs, public, secure, share};
use crate::args::{Containerizer, DevArgs};
use crate::fail::{Code, Failure};
use crate::node::settings::keys_beside;
use crate::render::tell;

const PORT: u16 = 5050;
/// The first agent's port lies this far above the first master's.
const AGENT_PORTS_FROM: u16 = 10;
/// A supervisor's socket lies below the runtime directory, and the kernel takes 107 bytes for a socket's path.
const RUNTIME_DIR_BYTES_MAX: usize = 64;
/// How long a daemon of an earlier life may take to end.
const LEFTOVER_TIMEOUT: Duration = Duration::from_secs(4);
/// What the daemons must not take from our environment: their flags have the same names there.
const SETTINGS_PREFIX: &str = "PROFFER_";
/// The one setting that is passed on.
const LOG_SETTING: &str = "PROFFER_LOG";

/// `cluster.json`
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct ClusterFile {
    masters: Vec<Member>,
    agents: Vec<Member>,
    #[serde(default)]
    services: Vec<Process>,
}

/// One daemon without a port.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Process {
    id: u64,
    pid: u32,
}

/// One daemon.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Member {
    id: u64,
    addr: String,
    pid: u32,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    public: bool,
}

/// A local cluster's directory and shape.
#[derive(Debug)]
pub(super) struct Layout {
    dir: PathBuf,
    /// Removes the directory at the end, unless it was given.
    temporary: Option<tempfile::TempDir>,
    /// Runtime directories, where DIR is too long a path for sockets.
    short: Option<tempfile::TempDir>,
    masters: u16,
    /// All agents. The last `public_agents` of them are public.
    agents: u16,
    public_agents: u16,
    services: bool,
    port: u16,
    containerizer: Containerizer,
    /// With keys and tokens.
    secure: bool,
    programs: PathBuf,
    shares: Vec<String>,
    agent_flags: AgentFlags,
    /// Held for as long as the cluster runs.
    _lock: Option<Flock<File>>,
}

impl Layout {
    /// Makes the directories and sees that the ports are free.
    pub(super) fn prepare(args: &DevArgs) -> Result<Self, Failure> {
        let agent_flags = AgentFlags::new(&args.agent_flag)?;
        let (dir, temporary) = match &args.dir {
            Some(dir) => (make_dir(dir)?, None),
            None => {
                let made = temporary_dir("proffer-dev-")?;
                (made.path().to_owned(), Some(made))
            }
        };
        let lock = lock(&dir)?;
        let before = read(&dir)?;
        end_leftovers(&dir, &before);
        let port_before =
            before.masters.first().and_then(|first| first.addr.rsplit_once(':')?.1.parse().ok());
        let masters = unchanged(&dir, "masters", args.masters, count(&before.masters), 1)?;
        let port = unchanged(&dir, "port", args.port, port_before, PORT)?;
        // Agents may come and go.
        let (public, private): (Vec<Member>, Vec<Member>) =
            before.agents.iter().cloned().partition(|agent| agent.public);
        let public_agents = args.public_agents.or_else(|| count(&public)).unwrap_or(0);
        let agents = args.agents.or_else(|| count(&private)).unwrap_or(1) + public_agents;
        let longest = dir.join(format!("public-{agents}/run"));
        let short = match longest.as_os_str().len() {
            0..=RUNTIME_DIR_BYTES_MAX => None,
            _ => Some(temporary_dir("proffer-run-")?),
        };
        let had_keys = secure::has_keys(&keys_dir(&dir, 1))?;
        if args.secure && !had_keys && !before.masters.is_empty() {
            let what = format!("{} was created without --secure", dir.display());
            return Err(Failure::new(Code::Conflict, what).next("omit --secure, or use another --dir"));
        }
        let secure = args.secure || had_keys;
        let shares = share::split(&dir, agents - public_agents, public_agents)?;
        let containerizer = args.containerizer;
        let programs = programs::find(!args.no_services)?;
        let _lock = Some(lock);
        let layout = Self {
            dir,
            temporary,
            short,
            masters,
            agents,
            public_agents,
            services: !args.no_services,
            port,
            containerizer,
            secure,
            programs,
            shares,
            agent_flags,
            _lock,
        };
        layout.check_ports()?;
        for n in 1..=masters {
            make_dir(&layout.data_dir(n))?;
            if layout.services {
                let dir = make_dir(&services_dir_of(&layout.data_dir(n)))?;
                // It will hold a token.
                let closed = fs::set_permissions(&dir, fs::Permissions::from_mode(0o700));
                closed.map_err(|error| io("protect", &dir, error))?;
            }
        }
        for n in 1..=agents {
            make_dir(&layout.work_dir(n))?;
            make_dir(&layout.runtime_dir(n))?;
        }
        Ok(layout)
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The masters' addresses.
    pub(super) fn masters(&self) -> Vec<String> {
        (1..=self.masters).map(|n| address(self.master_port(n))).collect()
    }

    pub(super) fn agents_wanted(&self) -> usize {
        self.agents.into()
    }

    /// What makes other verbs speak to this cluster; empty if they do so anyway.
    pub(super) fn hint(&self) -> String {
        if self.port == PORT { String::new() } else { format!("PROFFER_MASTER={} ", address(self.port)) }
    }

    /// Whether the cluster has keys.
    pub(super) fn is_secure(&self) -> bool {
        self.secure
    }

    /// Where a master has its keys.
    pub(super) fn keys_dir(&self, n: u16) -> PathBuf {
        keys_dir(&self.dir, n)
    }

    /// The masters, by their numbers.
    pub(super) fn master_daemons(&self) -> Vec<Daemon> {
        (1..=self.masters).map(|n| self.master(n)).collect()
    }

    /// The agents, by their numbers.
    pub(super) fn agent_daemons(&self) -> Vec<Daemon> {
        (1..=self.agents).map(|n| self.agent(n)).collect()
    }

    /// One `proffer-services` for each master.
    pub(super) fn services_daemons(&self) -> Vec<Daemon> {
        (1..=self.masters).filter(|_| self.services).map(|n| self.services(n)).collect()
    }

    pub(super) fn has_services(&self) -> bool {
        self.services
    }

    /// Whether the state outlives this run.
    pub(super) fn is_kept(&self) -> bool {
        self.temporary.is_none() || self.has_volumes()
    }

    fn has_volumes(&self) -> bool {
        let machines = self.machines_dir();
        let mut work_dirs = (1..=self.agents).map(|n| self.work_dir(n)).chain(machines::work_dirs(&machines));
        work_dirs.any(|dir| crate::cmd::reset::files::volumes(&dir).is_some())
    }

    /// The directory of the local provider.
    pub(super) fn machines_dir(&self) -> PathBuf {
        self.dir.join("machines")
    }

    /// Sets up the local provider. Its machines are as large as the first agent.
    pub(super) fn install_provider(&self) -> Result<(), Failure> {
        let masters = self.masters().join(",");
        let args =
            ["--masters", &masters, "--containerizer", self.containerizer.name(), "--config", "/dev/null"];
        let template = machines::Template {
            agent: self.programs.join("proffer-agent"),
            args: args.map(str::to_owned).into(),
            // The masters find a machine's agent by its host name.
            overrides: self.agent_flags.without("--hostname"),
            amounts: self.shares[0].split(";ports:").next().unwrap_or_default().into(),
            port: self.agent_port(1),
            runtime_dir: self.short.as_ref().map_or(&*self.dir, tempfile::TempDir::path).into(),
        };
        machines::install(&self.machines_dir(), &template)
    }

    /// The edge proxy's HTTP address, if there are services.
    pub(super) fn edge(&self) -> Option<String> {
        self.services.then(|| address(self.port + public::HTTP_ABOVE))
    }

    /// What removes all that the agents have made outside their work directories.
    pub(super) fn clean_ups(&self) -> Vec<Daemon> {
        let clean_up = |n| {
            let mut agent = self.agent(n);
            agent.name.push_str(" --clean-up");
            agent.args.push("--clean-up".into());
            agent
        };
        (1..=self.agents).map(clean_up).collect()
    }

    /// Writes `cluster.json`.
    pub(super) fn write(&self, children: &Children) -> Result<(), Failure> {
        let pid = |kind, n| children.pid(kind, n).unwrap_or(0);
        let member = |kind: Kind, n: u16, port: u16| Member {
            id: n.into(),
            addr: address(port),
            pid: pid(kind, n),
            public: kind == Kind::Agent && self.public_number(n).is_some(),
        };
        let services = (1..=self.masters).filter(|_| self.services);
        let file = ClusterFile {
            masters: (1..=self.masters).map(|n| member(Kind::Master, n, self.master_port(n))).collect(),
            agents: (1..=self.agents).map(|n| member(Kind::Agent, n, self.agent_port(n))).collect(),
            services: services.map(|n| Process { id: n.into(), pid: pid(Kind::Services, n) }).collect(),
        };
        let path = self.dir.join("cluster.json");
        // Whoever reads it must find all of it, at any time.
        let new = self.dir.join("cluster.json.new");
        let text = serde_json::to_string_pretty(&file).expect("it has text keys only");
        fs::write(&new, text + "\n")
            .and_then(|()| fs::rename(&new, &path))
            .map_err(|error| io("write", &path, error))
    }

    /// Removes what was made for this run only.
    pub(super) fn remove(mut self) {
        let has_volumes = self.has_volumes();
        if let Some(dir) = self.temporary.take_if(|_| has_volumes) {
            tell!(
                "proffer dev: kept {0}, because it holds persistent volumes: resume with `proffer dev --dir {0}`, or \
                 delete it",
                dir.keep().display()
            );
        }
        for dir in [self.temporary, self.short].into_iter().flatten() {
            let path = dir.path().to_owned();
            if let Err(error) = dir.close() {
                tell!("proffer dev: cannot remove {}: {error}", path.display());
            }
        }
    }

    fn master(&self, n: u16) -> Daemon {
        let listen = address(self.master_port(n));
        let mut args = vec!["--id".into(), n.to_string(), "--listen".into(), listen.clone()];
        args.extend(["--advertise".into(), listen]);
        args.extend(["--data-dir".into(), text(&self.data_dir(n))]);
        args.extend((!self.secure).then(|| "--unencrypted-secrets".into()));
        args.extend(["--provider".into(), text(&machines::program(&self.machines_dir()))]);
        // The clusters of one machine share its routing table, so they get different pools if their ports differ.
        args.extend(["--network-pool".into(), format!("10.{}.0.0/14", 64 + self.master_port(1) % 15 * 4)]);
        if self.secure {
            args.push("--secure".into());
            // It begins with one master, and the others join.
            if n > 1 {
                args.extend([
                    "--join".into(),
                    "--peers".into(),
                    format!("1={}", address(self.master_port(1))),
                ]);
            }
        } else if self.masters > 1 {
            let peer = |n: u16| format!("{n}={}", address(self.master_port(n)));
            let peers: Vec<String> = (1..=self.masters).map(peer).collect();
            args.extend(["--peers".into(), peers.join(",")]);
        }
        self.daemon(Kind::Master, n, "proffer-master", args, self.dir.join(format!("master-{n}/log")))
    }

    fn agent(&self, n: u16) -> Daemon {
        let mut args = vec!["--masters".into(), self.masters().join(",")];
        args.extend(["--listen".into(), address(self.agent_port(n))]);
        args.extend(["--work-dir".into(), text(&self.work_dir(n))]);
        args.extend(["--runtime-dir".into(), text(&self.runtime_dir(n))]);
        args.extend(["--resources".into(), self.shares[usize::from(n) - 1].clone()]);
        args.extend(["--containerizer".into(), self.containerizer.name().into()]);
        if n > 1 {
            // The agents share one machine, and each device must have one owner.
            args.extend(["--devices".into(), "none".into()]);
        }
        let (name, public) = (self.agent_name(n), self.public_number(n));
        // All of 127.0.0.0/8 is local. Debian gives 127.0.1.1 to the host's name.
        let advertised = match public {
            None => format!("127.0.10.{n}"),
            Some(number) => format!("127.0.0.{number}"),
        };
        args.extend(["--hostname".into(), name.clone(), "--advertise".into(), advertised]);
        args.extend(public.iter().flat_map(|_| ["--public".into(), "true".into()]));
        let is_edge = n == 1 && self.services && self.public_agents == 0;
        if is_edge {
            args.extend(["--edge".into(), "true".into()]);
        }
        args.extend(["--edge-any-port".into(), "true".into()]);
        let daemon = self.daemon(Kind::Agent, n, "proffer-agent", args, self.dir.join(name).join("log"));
        let mut args = self.agent_flags.over(&daemon.args);
        if public.is_some() {
            public::add_edge_ports(&mut args, self.port, "slave_public");
        } else if is_edge {
            public::add_edge_ports(&mut args, self.port, proffer_types::team::EDGE_ROLE);
        }
        Daemon { args, ..daemon }
    }

    fn services(&self, n: u16) -> Daemon {
        let dir = services_dir_of(&self.data_dir(n));
        let mut args = vec!["--masters".into(), self.masters().join(",")];
        // The master writes it only if the cluster is secured.
        args.extend(["--token-file".into(), text(&dir.join("token"))]);
        args.extend(["--edge-http-port".into(), (self.port + public::HTTP_ABOVE).to_string()]);
        args.extend(["--edge-https-port".into(), (self.port + public::HTTPS_ABOVE).to_string()]);
        // Several public agents share this machine's ports.
        args.extend([
            "--edge-bind".into(),
            if self.public_agents > 0 { "advertised" } else { "loopback" }.into(),
        ]);
        self.daemon(
            Kind::Services,
            n,
            "proffer-services",
            args,
            self.dir.join(format!("master-{n}/services.log")),
        )
    }

    fn daemon(&self, kind: Kind, n: u16, program: &str, mut args: Vec<String>, log: PathBuf) -> Daemon {
        // This machine's own configuration files are about its own cluster.
        args.extend(["--config".into(), "/dev/null".into()]);
        let unset = foreign_settings();
        let name = format!("{program} {n}");
        Daemon {
            kind,
            n,
            name,
            program: self.programs.join(program),
            args,
            unset,
            log,
            deaths: 0,
            end: String::new(),
        }
    }

    pub(super) fn work_dir(&self, n: u16) -> PathBuf {
        self.dir.join(self.agent_name(n)).join("work")
    }

    /// The host name of an agent, which also names its directory.
    pub(super) fn agent_name(&self, n: u16) -> String {
        self.public_number(n).map_or_else(|| format!("agent-{n}"), |number| format!("public-{number}"))
    }

    /// An agent's number among the public ones, if it is one.
    fn public_number(&self, n: u16) -> Option<u16> {
        n.checked_sub(self.agents - self.public_agents).filter(|number| *number > 0)
    }

    fn data_dir(&self, n: u16) -> PathBuf {
        self.dir.join(format!("master-{n}/data"))
    }

    fn runtime_dir(&self, n: u16) -> PathBuf {
        match &self.short {
            Some(short) => short.path().join(n.to_string()),
            None => self.dir.join(self.agent_name(n)).join("run"),
        }
    }

    fn master_port(&self, n: u16) -> u16 {
        self.port + n - 1
    }

    fn agent_port(&self, n: u16) -> u16 {
        self.port + AGENT_PORTS_FROM + n - 1
    }

    fn check_ports(&self) -> Result<(), Failure> {
        let masters = (1..=self.masters).map(|n| ("master", n, self.master_port(n)));
        let agents = (1..=self.agents).map(|n| ("agent", n, self.agent_port(n)));
        for (kind, n, port) in masters.chain(agents) {
            if let Err(error) = TcpListener::bind(("127.0.0.1", port)) {
                let what = format!("port {port}, for {kind} {n}, cannot be used: {error}");
                return Err(Failure::new(Code::Failed, what).next("choose another with --port"));
            }
        }
        Ok(())
    }
}

/// The variables of this process that daemons must not see.
pub(super) fn foreign_settings() -> Vec<String> {
    let foreign = |name: &String| name.starts_with(SETTINGS_PREFIX) && name != LOG_SETTING;
    std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()).filter(foreign).collect()
}

fn keys_dir(dir: &Path, master: u16) -> PathBuf {
    keys_beside(&dir.join(format!("master-{master}/data")))
}

/// One cluster per directory.
fn lock(dir: &Path) -> Result<Flock<File>, Failure> {
    let path = dir.join("lock");
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(&path);
    let file = file.map_err(|error| io("open", &path, error))?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|(_, errno)| match errno {
        Errno::EWOULDBLOCK => {
            Failure::new(Code::Conflict, format!("another `proffer dev` runs in {}", dir.display()))
                .next("stop it first, or use another --dir")
        }
        errno => io("lock", &path, errno.into()),
    })
}

/// Ends the daemons of a `proffer dev` that was killed: it could not, and they hold the ports. Their tasks go on, and
/// the next agents take them up.
fn end_leftovers(dir: &Path, before: &ClusterFile) {
    let members = before.masters.iter().chain(&before.agents).map(|member| member.pid);
    end_daemons(dir, members.chain(before.services.iter().map(|process| process.pid)));
}

/// Stops those of the processes that are daemons with their state in `dir`.
pub(super) fn end_daemons(dir: &Path, pids: impl IntoIterator<Item = u32>) {
    let until = Instant::now() + LEFTOVER_TIMEOUT;
    let leftovers = pids.into_iter().filter_map(|pid| {
        let pid = i32::try_from(pid).ok().filter(|pid| *pid > 0)?;
        // By now the number may be another's: only a daemon that was told a path in our very directory is ours.
        let is_ours = move || {
            let command = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let words: Vec<&[u8]> = command.split(|byte| *byte == 0).collect();
            words.windows(2).any(|pair| {
                matches!(pair[0], b"--data-dir" | b"--work-dir" | b"--token-file")
                    && Path::new(std::ffi::OsStr::from_bytes(pair[1])).starts_with(dir)
            })
        };
        Some((Pid::from_raw(pid), is_ours))
    });
    let leftovers: Vec<_> = leftovers.filter(|(_, is_ours)| is_ours()).collect();
    for (pid, _) in &leftovers {
        let _ = kill(*pid, Signal::SIGTERM);
    }
    for (pid, is_ours) in &leftovers {
        while is_ours() {
            if Instant::now() >= until {
                let _ = kill(*pid, Signal::SIGKILL);
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

fn count(members: &[Member]) -> Option<u16> {
    members.len().try_into().ok().filter(|count| *count > 0)
}

/// What the directory was made with stays; `asked` may only say the same.
fn unchanged(
    dir: &Path,
    flag: &str,
    asked: Option<u16>,
    before: Option<u16>,
    default: u16,
) -> Result<u16, Failure> {
    match (asked, before) {
        (Some(asked), Some(before)) if asked != before => {
            let what = format!("{} was created with --{flag} {before}, not {asked}", dir.display());
            Err(Failure::new(Code::Conflict, what).next(format!("omit --{flag}, or use another --dir")))
        }
        (asked, before) => Ok(before.or(asked).unwrap_or(default)),
    }
}

fn read(dir: &Path) -> Result<ClusterFile, Failure> {
    let path = dir.join("cluster.json");
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(ClusterFile::default()),
        Err(error) => return Err(io("read", &path, error)),
    };
    serde_json::from_str(&text).map_err(|error| {
        let what = format!("{} is not what `proffer dev` writes: {error}", path.display());
        Failure::new(Code::Failed, what).next("use another --dir")
    })
}

/// Makes a directory that tasks' users may pass through, and resolves its path.
fn make_dir(dir: &Path) -> Result<PathBuf, Failure> {
    fs::create_dir_all(dir).map_err(|error| io("make", dir, error))?;
    fs::canonicalize(dir).map_err(|error| io("resolve", dir, error))
}

fn temporary_dir(prefix: &str) -> Result<tempfile::TempDir, Failure> {
    let dir = tempfile::Builder::new().prefix(prefix).tempdir();
    let dir = dir.map_err(|error| io("create a directory in", &std::env::temp_dir(), error))?;
    // A task's user must be able to reach its sandbox.
    let open = fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755));
    open.map_err(|error| io("open up", dir.path(), error))?;
    Ok(dir)
}

fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

pub(super) fn io(operation: &str, path: &Path, error: std::io::Error) -> Failure {
    Failure::new(Code::Failed, format!("cannot {operation} {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_keeps_its_shape() {
        let dir = Path::new("/d");
        let unchanged = |asked, before| unchanged(dir, "masters", asked, before, 1);
        assert_eq!(unchanged(None, None), Ok(1));
        assert_eq!(unchanged(Some(3), None), Ok(3));
        assert_eq!(unchanged(None, Some(3)), Ok(3));
        assert_eq!(unchanged(Some(3), Some(3)), Ok(3));
        let failure = unchanged(Some(1), Some(3)).unwrap_err();
        assert_eq!(failure.code, Code::Conflict);
        assert!(failure.to_string().contains("/d was created with --masters 3, not 1"), "{failure}");
    }

    #[test]
    fn the_cluster_file_has_the_documented_shape() {
        let member = |id, addr: &str, pid| Member { id, addr: addr.into(), pid, public: false };
        let file = ClusterFile {
            masters: vec![member(1, "127.0.0.1:5050", 7)],
            agents: vec![member(1, "127.0.0.1:5060", 8)],
            services: vec![Process { id: 1, pid: 9 }],
        };
        assert_eq!(
            serde_json::to_string(&file).unwrap(),
            r#"{"masters":[{"id":1,"addr":"127.0.0.1:5050","pid":7}],"agents":[{"id":1,"addr":"127.0.0.1:5060","pid":8}],"services":[{"id":1,"pid":9}]}"#
        );
    }

    #[test]
    fn a_busy_port_is_named() {
        let busy = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = busy.local_addr().unwrap().port();
        let layout = Layout {
            dir: "/nowhere".into(),
            temporary: None,
            short: None,
            masters: 1,
            agents: 1,
            public_agents: 0,
            services: true,
            port,
            containerizer: Containerizer::Process,
            secure: false,
            programs: PathBuf::new(),
            shares: vec!["cpus:1".into()],
            agent_flags: AgentFlags::new(&[]).unwrap(),
            _lock: None,
        };
        let failure = layout.check_ports().unwrap_err();
        assert_eq!(failure.code.number(), 1);
        assert!(failure.to_string().contains(&port.to_string()), "{failure}");
        let agent = layout.agent(1);
        assert!(
            agent.args.windows(2).any(|pair| pair == ["--work-dir", "/nowhere/agent-1/work"]),
            "{:?}",
            agent.args
        );
        assert!(
            layout.master(1).args.windows(2).any(|pair| pair == ["--data-dir", "/nowhere/master-1/data"])
        );
    }
}
