//! The real containerizer: supervisors do the work, this keeps them and their launches.
//!
//! A [`Supervised`] is a handle. One thread (`engine`) runs the node's core, which decides, on the `machine`, which acts. It waits
//! on the supervisors' sockets and processes and on the handle's commands, and never on a task.

mod attach;
mod confine;
mod devices;
mod dirs;
mod disk;
mod engine;
mod exec_user;
pub(crate) mod features;
mod from_proto;
mod grafts;
mod health;
mod kept_layers;
mod link;
mod listeners;
mod lock;
mod machine;
mod make;
mod message;
mod mount_points;
mod moved;
mod owner_layers;
mod preflight;
mod probe;
mod protocol;
mod raw_sockets;
mod records;
mod recover;
mod remount;
mod remove;
mod replies;
mod requests;
mod role_dirs;
mod socket_rules;
mod sockets;
mod start;
mod submounts;
mod supervisors;
mod sysctls;
mod unmounted;
pub(crate) mod user;
mod volumes;

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use proffer_types::{FrameworkId, LaunchId};
use rustix::event::{EventfdFlags, eventfd};

use crate::cgroup::{self, Tree, detect};
use crate::logs::Writing;
use crate::{
    Answer, ContainerSpec, Containerizer, Error, Event, ExecId, ExecSink, ExecSpec, GcPolicy, InstanceId,
    Isolation, Known, LogReader, Options, Usage, Users,
};
use confine::Confinement;
use dirs::Dirs;
use engine::{Command, Engine};
use lock::RuntimeLock;
use machine::Machine;
use requests::Thing;

pub use disk::DiskRule;
pub use probe::{ImageMounts, lacks_idmap, probe_images};
pub use remove::remove_all;
pub use role_dirs::RoleDir;
pub use socket_rules::SocketRules;

/// Where the sandbox is inside a container of `linux`.
const SANDBOX_INSIDE: &str = proffer_launcher::SANDBOX_PATH;

/// Where the directory of a group is inside a container of `linux`.
const GROUP_INSIDE: &str = "/mnt/proffer/group";
/// Where a custom executor's socket is inside a container of `linux`.
const EXECUTOR_INSIDE: &str = "/mnt/proffer/executor/socket";

/// What handle and thread both touch.
#[derive(Debug)]
pub(super) struct Shared {
    /// The instance that each framework's next launch goes to.
    current: Mutex<BTreeMap<FrameworkId, InstanceId>>,
    /// The launches that may still write logs.
    writing: Writing,
    /// The thread has been woken and will look for commands after it has said otherwise.
    awake: AtomicBool,
    wake: OwnedFd,
}

impl Shared {
    fn open() -> Result<Self, Error> {
        let wake = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK);
        let wake = wake.map_err(|error| Error::System { operation: "eventfd", source: error.into() })?;
        Ok(Self {
            current: Mutex::default(),
            writing: Writing::default(),
            awake: AtomicBool::default(),
            wake,
        })
    }

    fn wake(&self) {
        if !self.awake.swap(true, Ordering::AcqRel) {
            let _ = rustix::io::write(&self.wake, &1u64.to_ne_bytes());
        }
    }

    fn current(&self) -> std::sync::MutexGuard<'_, BTreeMap<FrameworkId, InstanceId>> {
        self.current.lock().expect("no panic while it is held")
    }

    fn writes(&self, launch: LaunchId) {
        self.writing.write().expect("no panic while it is held").insert(launch);
    }

    fn writes_no_more(&self, launch: LaunchId) {
        self.writing.write().expect("no panic while it is held").remove(&launch);
    }
}

/// Containers under supervisors.
#[derive(Debug)]
pub struct Supervised {
    isolation: Isolation,
    dirs: Dirs,
    confinement: Confinement,
    shared: Arc<Shared>,
    commands: Sender<Command>,
    thread: Option<JoinHandle<()>>,
    execs_made: u64,
}

/// Opens the containerizer: makes its directories and cgroups and starts its thread. Events go to `sink`, on that
/// thread: it must not wait for anything.
pub fn open(options: Options, sink: impl FnMut(Event) + Send + 'static) -> Result<Supervised, Error> {
    proffer_launcher::kernel::check(options.isolation == Isolation::Linux).map_err(Error::Kernel)?;
    let dirs = dirs(&options)?;
    dirs.create(options.isolation)?;
    let lock = RuntimeLock::take(&dirs)?;
    let confinement = confinement(&options, &dirs, true)?;
    if let Confinement::Cgroups(tree) = &confinement {
        tree.lacks().iter().for_each(|lacking| tracing::warn!("{lacking}"));
    }
    if options.isolation == Isolation::Linux {
        // What the supervisors will do for each framework, done once to see that it can be: a node on which every
        // launch fails must not be offered.
        let covers =
            [&dirs.work, &dirs.runtime].into_iter().chain(&options.covers).cloned().collect::<Vec<_>>();
        proffer_launcher::Template::build(&covers).map_err(|error| Error::System {
            operation: "prepare the view of containers",
            source: error.into(),
        })?;
    }
    let shared = Arc::new(Shared::open()?);
    let (commands, receiver) = mpsc::channel();
    let isolation = options.isolation;
    let mut machine =
        Machine::new(options, (dirs.clone(), lock), confinement.clone(), shared.clone(), Box::new(sink));
    machine.attachments.disk.check()?;
    let engine = Engine::new(machine, receiver);
    let thread = std::thread::Builder::new().name("containers".into()).spawn(move || engine.run());
    let thread = thread.map_err(|source| Error::System { operation: "start a thread", source })?;
    Ok(Supervised { isolation, dirs, confinement, shared, commands, thread: Some(thread), execs_made: 0 })
}

/// Why containers of `linux` and `cgroup` cannot be made here; `None` if they can.
pub fn linux_unavailable(cgroup_root: Option<&std::path::Path>) -> Option<Error> {
    if !rustix::process::geteuid().is_root() {
        return Some(Error::NotRoot);
    }
    detect(cgroup_root).err()
}

/// Why containers cannot have user ids of their own here; `None` if they can.
pub fn user_namespaces_unavailable(users: &Users) -> Option<Error> {
    if users.ranges == 0 {
        return None;
    }
    let range = proffer_launcher::IdRange { first: users.first(0), count: Users::RANGE };
    let made = proffer_launcher::UserNamespace::new(range);
    made.err().map(|error| Error::System { operation: "make a user namespace", source: error.into() })
}

/// Whether a supervisor of the agent with this runtime directory is running. Needs no containerizer.
pub fn has_supervisors(runtime_dir: &std::path::Path) -> bool {
    let dirs =
        Dirs { work: PathBuf::new(), runtime: runtime_dir.into(), journals: records::Journals::default() };
    dirs.instances().into_iter().any(|instance| dirs.living(instance).is_some())
}

fn dirs(options: &Options) -> Result<Dirs, Error> {
    let named = &options.agent_instance;
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if named.is_empty() || named.len() > 64 || !named.chars().all(plain) {
        let expected = "1 to 64 of a-z, 0-9 and -";
        return Err(Error::Option { name: "agent instance", value: named.clone(), expected });
    }
    let absolute = |path: &PathBuf| {
        std::path::absolute(path).map_err(|source| Error::Path {
            operation: "resolve",
            path: path.clone(),
            source,
        })
    };
    let (work, runtime) = (absolute(&options.work_dir)?, absolute(&options.runtime_dir)?);
    Ok(Dirs { work, runtime, journals: records::Journals::default() })
}

fn confinement(options: &Options, dirs: &Dirs, create: bool) -> Result<Confinement, Error> {
    match options.isolation {
        Isolation::Process => Ok(Confinement::Nothing(dirs.clone())),
        _ if !rustix::process::geteuid().is_root() => Err(Error::NotRoot),
        Isolation::Linux | Isolation::Cgroup => {
            let mut layout = detect(options.cgroup_root.as_deref())?;
            if options.cgroup_root.is_none() {
                layout.add_private_v2(&options.agent_instance);
            }
            let (instance, held) = (&options.agent_instance, dirs.held());
            let tree = if create {
                let layout = match &options.cgroup_unit {
                    Some(unit) => cgroup::enter(layout, unit)?,
                    None => layout,
                };
                Tree::create(layout, instance, &held, options.supervisors_memory_bytes)?
            } else {
                Tree::existing(layout, instance, &held)?
            };
            Ok(Confinement::Cgroups(tree))
        }
    }
}

impl Supervised {
    fn command(&self, command: Command) {
        // The thread ends with the handle and not before, but for a panic, which its owner sees.
        if self.commands.send(command).is_ok() {
            self.shared.wake();
        }
    }
}

impl Containerizer for Supervised {
    fn assign(&mut self, framework: FrameworkId) -> InstanceId {
        *self.shared.current().entry(framework).or_insert_with(|| {
            // Never 0, which stands for no instance.
            InstanceId(getrandom::u64().expect("the kernel has random numbers").max(1))
        })
    }

    fn recover(&mut self, known: Vec<Known>) {
        crate::pause::end_all(&self.dirs.supervisors());
        known.iter().filter(|known| !known.ended).for_each(|known| self.shared.writes(known.launch));
        self.command(Command::Recover(known));
    }

    fn launch(&mut self, spec: ContainerSpec) {
        self.command(Command::Launch(vec![spec]));
    }

    fn launch_group(&mut self, members: Vec<ContainerSpec>) {
        self.command(Command::Launch(members));
    }

    fn kill(&mut self, launch: LaunchId, grace_ms: u64) {
        self.command(Command::Kill(launch, grace_ms));
    }

    fn resize(&mut self, launch: LaunchId, cpus_milli: u64, memory_bytes: u64) {
        self.command(Command::Resize(launch, cpus_milli, memory_bytes));
    }

    fn probe_socket_rules(&self) -> Result<(), String> {
        match &self.confinement {
            Confinement::Cgroups(tree) => tree.probe_sockets(),
            Confinement::Nothing(_) => {
                Err("tasks have no cgroups; run as root, with `--containerizer linux`".into())
            }
        }
    }

    fn set_socket_rules(&mut self, rules: SocketRules, exempt: Vec<LaunchId>) {
        self.command(Command::SocketRules(rules, exempt));
    }

    fn after_resizes(&mut self, done: Box<dyn FnOnce() + Send>) {
        self.command(Command::Notify(done));
    }

    fn forget(&mut self, launch: LaunchId) {
        self.command(Command::Forget(launch));
    }

    fn sandbox_path(&self, launch: LaunchId) -> PathBuf {
        match self.isolation {
            Isolation::Linux => PathBuf::from(SANDBOX_INSIDE),
            Isolation::Cgroup | Isolation::Process => self.dirs.sandbox(launch),
        }
    }

    fn sandbox_dir(&self, launch: LaunchId) -> Option<PathBuf> {
        Some(self.dirs.sandbox(launch))
    }

    fn group_path(&self, first: LaunchId) -> PathBuf {
        match self.isolation {
            Isolation::Linux => PathBuf::from(GROUP_INSIDE),
            Isolation::Cgroup | Isolation::Process => self.dirs.group(first),
        }
    }

    fn executor_socket(&self, launch: LaunchId, instance: InstanceId) -> PathBuf {
        match self.isolation {
            Isolation::Linux => PathBuf::from(EXECUTOR_INSIDE),
            Isolation::Cgroup | Isolation::Process => self.dirs.executor_socket(instance, launch),
        }
    }

    fn listener(&mut self, launch: LaunchId, answer: Answer<OwnedFd>) {
        self.command(Command::Ask(launch, Thing::Listener, answer));
    }

    fn restore_file(&self, launch: LaunchId, path: &str, source: &std::path::Path) -> std::io::Result<()> {
        self.confinement.any_process(launch).map_or(Ok(()), |pid| remount::cover(pid, path, source))
    }

    fn enter(&self, launch: LaunchId, is_elevated: bool) -> Option<crate::Inside> {
        if self.isolation != Isolation::Linux {
            return crate::Inside::on_host(&self.dirs.sandbox(launch));
        }
        let pid = exec_user::first_process(&self.confinement, launch)
            .or_else(|| self.confinement.any_process(launch).filter(|_| is_elevated))?;
        crate::Inside::of_process(pid).filter(|_| self.confinement.holds(launch, pid))
    }

    fn freezer(&self, launch: LaunchId) -> Option<crate::Freezer> {
        Some(crate::Freezer::new(self.confinement.freezer(launch)?, &self.dirs.supervisors(), launch))
    }

    fn holds(&self, launch: LaunchId, pid: i32) -> bool {
        self.confinement.holds(launch, pid)
    }

    fn terminal(&mut self, launch: LaunchId, answer: Answer<OwnedFd>) {
        self.command(Command::Ask(launch, Thing::Terminal, answer));
    }

    fn exec(&mut self, launch: LaunchId, spec: ExecSpec, sink: ExecSink) -> ExecId {
        self.execs_made += 1;
        let exec = ExecId(self.execs_made);
        self.command(Command::Exec(launch, exec, spec, sink));
        exec
    }

    fn signal_exec(&mut self, exec: ExecId, signal: i32) {
        self.command(Command::SignalExec(exec, signal));
    }

    fn logs(&self, launch: LaunchId) -> LogReader {
        LogReader::files(launch, self.dirs.logs(launch), self.shared.writing.clone())
    }

    fn usage(&self, launch: LaunchId) -> Option<Usage> {
        self.confinement.usage(launch)
    }

    fn gc(&mut self, policy: GcPolicy) {
        self.command(Command::Gc(policy));
    }

    fn isolation(&self) -> &'static str {
        self.isolation.name()
    }
}

impl Drop for Supervised {
    fn drop(&mut self) {
        self.command(Command::Stop);
        if let Some(thread) = self.thread.take() {
            // A panic there has been printed there.
            let _ = thread.join();
        }
    }
}
