//! What to start, and its translation into the memory that the child reads.

use std::ffi::c_char;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::ptr;
use std::sync::OnceLock;

use crate::arena::Arena;
use crate::capabilities::{self, Privileges};
use crate::cgroups::CgroupMount;
use crate::container::Container;
use crate::error::{Error, Step};
use crate::graft::{GRAFTS_MAX, Graft, Missing, is_graft_target};
use crate::rlimits::limits;
use crate::seccomp::{self, Profile, Program};
use crate::sys;
use crate::template::Template;
use crate::user_namespace::UserNamespace;

/// Where the sandbox is found inside a container of [`Isolation::Linux`].
pub const SANDBOX_PATH: &str = "/mnt/proffer/sandbox";

/// Where what a task group shares is found.
pub const GROUP_PATH: &str = "/mnt/proffer/group";
/// Where a custom executor finds its socket.
pub const EXECUTOR_PATH: &str = "/mnt/proffer/executor";
/// Shared memory, which a mount may take the place of.
const SHM_PATH: &str = "/dev/shm";
/// Where [`Mount::target`] may lie: what exists in every view, read-only, so that no task can exchange it.
const MOUNT_TARGETS: [&str; 3] = [GROUP_PATH, EXECUTOR_PATH, SHM_PATH];
/// The most mounts of one container.
pub const MOUNTS_MAX: usize = MOUNT_TARGETS.len();

/// The most descriptors that a program inherits besides its standard streams.
pub const INHERITED_MAX: usize = 16;

/// The longest of [`Plan::open_to_all`] and [`Plan::shm_options`], with its NUL and rounding.
const OPEN_TO_ALL_MAX: usize = 96;

/// The last real-time signal.
const SIGNAL_MAX: i32 = 64;

/// The payload's stack until its execve; it calls a handful of system calls.
const PAYLOAD_STACK: usize = 64 * 1024;

/// How a container is separated from its host.
#[derive(Clone, Copy)]
pub enum Isolation<'a> {
    /// Namespaces over the given template. Needs root. User 0 of a container with a root and a user namespace of its own has
    /// the few capabilities that programs need to give files to other users and become them. Nobody else has any, except
    /// through [`Request::privileges`].
    Linux(&'a Template),
    /// A plain process tree under a subreaper.
    Process,
}

/// The task's own directory, or another that it is given.
#[derive(Clone, Copy)]
pub enum Sandbox<'a> {
    /// A directory of this process's mount namespace. With a user namespace its files appear as those of the namespace's
    /// users; where the file system cannot do that, it is given to the one that its owner is there.
    Dir(BorrowedFd<'a>),
    /// A detached mount, as of [`detached_mount`](crate::detached_mount); [`Isolation::Linux`] only. It is moved: a
    /// second container needs another.
    Mount(BorrowedFd<'a>),
}

/// A directory that is given to a container beside its sandbox; [`Isolation::Linux`] only.
#[derive(Clone, Copy)]
pub struct Mount<'a> {
    /// The directory.
    pub source: Sandbox<'a>,
    /// [`GROUP_PATH`], [`EXECUTOR_PATH`] or `/dev/shm`.
    pub target: &'a str,
    /// Nothing can be written through it. Of a [`Sandbox::Mount`] its maker decides.
    pub read_only: bool,
}

/// The size of a terminal in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WindowSize {
    /// Lines.
    pub rows: u16,
    pub columns: u16,
}

/// What a child of [`join`](crate::join) does instead of executing a program.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    /// Called with `input` after all of the set-up; what it returns is the exit code. It may use its stack, statics and
    /// system calls, must not panic, and must not allocate: the heap may not be there.
    pub function: fn(&[u8]) -> i32,
    /// Copied for the child.
    pub input: &'a [u8],
}

/// One resource limit. What exceeds this process's own hard limit is refused: nothing can raise it.
#[derive(Clone, Copy, Debug)]
pub struct Limit {
    /// `RLIMIT_*`.
    pub resource: u32,
    /// The soft limit, in the resource's unit.
    pub soft: u64,
    /// The hard limit; `None` leaves it as inherited.
    pub hard: Option<u64>,
}

/// What to start. Descriptors must be 3 or above and stay the caller's.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    /// The command and its arguments. A first word without a slash is looked up in the PATH of `env`.
    pub argv: &'a [String],
    /// The whole environment, `NAME=value` each.
    pub env: &'a [String],
    /// The user to run as; with a user namespace, of that.
    pub uid: u32,
    /// Its group; with a user namespace, of that.
    pub gid: u32,
    /// Its supplementary groups, numbered alike.
    pub groups: &'a [u32],
    /// The working directory inside; empty means the sandbox, or `/` without one.
    pub working_directory: &'a str,
    /// The host name of a Linux container; empty keeps the host's.
    pub hostname: &'a str,
    /// Resource limits. Without one for `RLIMIT_NOFILE` it is 1,024 soft, hard as inherited.
    pub limits: &'a [Limit],
    /// The separation.
    pub isolation: Isolation<'a>,
    pub sandbox: Option<Sandbox<'a>>,
    /// Further directories, each target once.
    pub mounts: &'a [Mount<'a>],
    /// A directory in which the container's /tmp is made, as `tmp`, so that it lies on a disk; no task may be able to
    /// reach it. Without one /tmp is that of `root`, or else a tmpfs, whose files count as the container's memory.
    /// [`Isolation::Linux`] only.
    pub tmp: Option<BorrowedFd<'a>>,
    /// The container's root instead of the host's files: a detached mount, as of [`Roots::make`](crate::Roots::make), with
    /// all below it. It is moved: a second container needs another. Its files stay in use for as long as any process has
    /// the descriptor. [`Isolation::Linux`] only.
    pub root: Option<BorrowedFd<'a>>,
    /// A network namespace for the container instead of the host's; [`Isolation::Linux`] only.
    pub network: Option<BorrowedFd<'a>>,
    /// The user namespace to end up in; [`Isolation::Linux`] only.
    pub user_namespace: Option<&'a UserNamespace>,
    /// Filters of the payload's system calls, at most [`seccomp::PROGRAMS_MAX`]. None at all means the default profile
    /// with [`Isolation::Linux`], and nothing without.
    pub seccomp: &'a [Program],
    /// Shares the IPC namespace and /dev/shm of this running container instead of having its own;
    /// [`Isolation::Linux`] only.
    pub share: Option<&'a Container>,
    /// A cgroup v2 directory for the clone to enter. It is the container's read-only /sys/fs/cgroup.
    pub cgroup_dir: Option<BorrowedFd<'a>>,
    /// Files of v1 groups by which the child enters them, open for writing: `tasks`, for through `cgroup.procs` it waits
    /// until no process of the machine is being started or ended. Those of memory, cpu, cpuacct, cpuset and pids appear,
    /// read-only, in the container's /sys/fs/cgroup: no group may have others below it.
    pub cgroup_procs: &'a [BorrowedFd<'a>],
    /// The payload's stdin.
    pub stdin: BorrowedFd<'a>,
    /// The payload's stdout.
    pub stdout: BorrowedFd<'a>,
    /// The payload's stderr.
    pub stderr: BorrowedFd<'a>,
    /// A new terminal of this size takes the place of all three.
    pub terminal: Option<WindowSize>,
    /// The container waits, complete, for [`Container::release`] before it executes its program.
    pub hold: bool,
    /// What [`Container::terminate`] sends to the program that was started, and to it alone: software that is stopped by a
    /// signal of its own choice tells its children itself (PostgreSQL takes SIGINT, nginx SIGQUIT). Without one every
    /// process gets SIGTERM. Docker does the former, Mesos the latter.
    pub stop_signal: Option<i32>,
    /// The program is PID 1 itself, and alone gets the stop signal; [`Isolation::Linux`] only. If it changes its user, the
    /// kernel no longer kills it when this process dies: the caller's caller must then kill its cgroup.
    pub no_init: bool,
    /// The kernel kills its processes first when the host is out of memory.
    pub oom_first: bool,
    /// Attached in this order when all other mounts are in place; [`Isolation::Linux`] only.
    pub grafts: &'a [Graft<'a>],
    /// The size of its own /dev/shm in bytes; 0 for the kernel's default.
    pub shm_bytes: u64,
    /// The program has these as descriptors 3, 4 and so on. Not for one that joins a container.
    pub inherited: &'a [BorrowedFd<'a>],
    /// The container's /dev instead of the template's: a mount of [`device_tree`](crate::device_tree). It is moved: a second
    /// container needs another. [`Isolation::Linux`] only.
    pub dev: Option<BorrowedFd<'a>>,
    /// [`Isolation::Linux`] only.
    pub privileges: Privileges,
}

impl<'a> Request<'a> {
    /// A request for `argv` in an empty environment, as user 0, with nothing but what it must have.
    pub fn new(argv: &'a [String], isolation: Isolation<'a>, stdio: [BorrowedFd<'a>; 3]) -> Self {
        Request {
            argv,
            env: &[],
            uid: 0,
            gid: 0,
            groups: &[],
            working_directory: "",
            hostname: "",
            limits: &[],
            isolation,
            sandbox: None,
            mounts: &[],
            tmp: None,
            root: None,
            network: None,
            user_namespace: None,
            seccomp: &[],
            share: None,
            cgroup_dir: None,
            cgroup_procs: &[],
            stdin: stdio[0],
            stdout: stdio[1],
            stderr: stdio[2],
            terminal: None,
            hold: false,
            stop_signal: None,
            no_init: false,
            oom_first: false,
            grafts: &[],
            shm_bytes: 0,
            inherited: &[],
            dev: None,
            privileges: Privileges::default(),
        }
    }

    /// Whether its root user is like Docker's. That user must be nobody on the host.
    pub(crate) fn has_docker_root(&self) -> bool {
        self.privileges.docker_defaults && self.root.is_some() && self.user_namespace.is_some()
    }

    pub(crate) fn allows_setuid(&self) -> bool {
        self.has_docker_root() && self.privileges.allows_setuid
    }

    pub(crate) fn has_pid_namespace(&self) -> bool {
        matches!(self.isolation, Isolation::Linux(_)) && !self.privileges.host_pids
    }
}

/// How far the payload came; written by it in memory that it shares with init until its execve.
#[derive(Clone, Copy)]
#[repr(C)]
pub(crate) struct ExecFailure {
    pub(crate) step: u32,
    pub(crate) errno: i32,
}

/// A detached mount and where it goes.
#[derive(Clone, Copy)]
pub(crate) struct Placed {
    pub(crate) fd: i32,
    pub(crate) target: *const c_char,
}

/// A [`Graft`] in the arena.
#[derive(Clone, Copy)]
pub(crate) struct GraftPlaced {
    pub(crate) fd: i32,
    pub(crate) target: *const c_char,
    pub(crate) missing: Missing,
}

/// A cgroup file system and where it goes.
#[derive(Clone, Copy)]
pub(crate) struct CgroupPlaced {
    pub(crate) kind: *const c_char,
    pub(crate) target: *const c_char,
    pub(crate) options: *const c_char,
}

/// Everything the child reads. Its pointers lead into the same arena; it is the child's only heap.
pub(crate) struct Plan {
    pub(crate) linux: bool,
    pub(crate) has_pid_namespace: bool,
    /// Whether /proc and /sys are left without masks.
    pub(crate) unconfined: bool,
    /// Whether /proc hides the processes of other users.
    pub(crate) hides_processes: bool,
    /// Whether it goes without `no_new_privs`. It then has a user namespace.
    pub(crate) allows_setuid: bool,
    /// Whether it enters the empty AppArmor namespace.
    pub(crate) apparmor: bool,
    pub(crate) parent_pid: i32,
    /// Readable once the parent has ended.
    pub(crate) parent: i32,
    /// Whether user and group are to be set: always for root, never else.
    pub(crate) privileged: bool,
    /// Whether to wait for a second byte before the program.
    pub(crate) hold: bool,
    /// What ends the payload alone; 0 for SIGTERM to all.
    pub(crate) stop_signal: i32,
    /// Whether the cloned process executes the program itself.
    pub(crate) no_init: bool,
    /// The signals that this process ignores, 1 << (number - 1) each.
    pub(crate) ignored: u64,
    /// Whether this process is spared when the host is out of memory, as its containers must not be.
    pub(crate) spared: bool,
    pub(crate) oom_first: bool,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) supplementary: *const u32,
    pub(crate) supplementary_count: usize,
    pub(crate) capabilities: capabilities::Set,
    /// The most that a program can gain.
    pub(crate) bounding: capabilities::Set,
    pub(crate) status: i32,
    pub(crate) template: i32,
    /// -1 for none, here and below.
    pub(crate) sandbox: i32,
    pub(crate) tmp: i32,
    /// Whom the container's /tmp and /dev/shm belong to, as the host numbers users.
    pub(crate) owner: u32,
    /// Options of a tmpfs that everyone may write to.
    pub(crate) open_to_all: *const c_char,
    /// The same with the size of /dev/shm.
    pub(crate) shm_options: *const c_char,
    pub(crate) grafts: *const GraftPlaced,
    pub(crate) graft_count: usize,
    /// Descriptors for the program. They and `status` are above all the numbers that they will get.
    pub(crate) inherited: *const i32,
    pub(crate) inherited_count: usize,
    pub(crate) root: i32,
    pub(crate) network: i32,
    pub(crate) dev: i32,
    pub(crate) user_namespace: i32,
    /// The pidfd of a container that shares with this one.
    pub(crate) share: i32,
    /// The pidfd of the container to enter, instead of becoming one.
    pub(crate) join: i32,
    pub(crate) mounts: *const Placed,
    pub(crate) mount_count: usize,
    pub(crate) cgroups: *const CgroupPlaced,
    pub(crate) cgroup_count: usize,
    pub(crate) stdio: [i32; 3],
    /// Null for none.
    pub(crate) terminal: *const libc::winsize,
    /// Where it writes `0` to enter its groups.
    pub(crate) groups: *const i32,
    pub(crate) group_count: usize,
    /// Descriptors to keep, ascending.
    pub(crate) keep: *const i32,
    pub(crate) keep_count: usize,
    pub(crate) hostname: *const c_char,
    pub(crate) working_directory: *const c_char,
    pub(crate) argv: *const *const c_char,
    pub(crate) envp: *const *const c_char,
    /// The paths to try, in order.
    pub(crate) programs: *const *const c_char,
    pub(crate) limits: *const (u32, libc::rlimit64),
    pub(crate) limit_count: usize,
    pub(crate) filters: *const libc::sock_fprog,
    pub(crate) filter_count: usize,
    pub(crate) call: Option<fn(&[u8]) -> i32>,
    pub(crate) input: *const u8,
    pub(crate) input_length: usize,
    pub(crate) stack_top: *mut u8,
    pub(crate) failure: ExecFailure,
    /// The process id of init, which it writes before it starts the payload.
    pub(crate) init_pid: i32,
}

impl Plan {
    /// Whether a process of the container can have another user than its init.
    pub(crate) fn init_needs_capabilities(&self) -> bool {
        self.capabilities != capabilities::NONE || self.allows_setuid
    }
}

/// A plan and the memory it lives in.
pub(crate) struct Prepared {
    /// Held for its mapping.
    _arena: Arena,
    plan: *mut Plan,
}

impl Prepared {
    pub(crate) fn plan(&self) -> *mut Plan {
        self.plan
    }
}

/// What a launch has beside its request.
#[derive(Default)]
pub(crate) struct Extra<'a> {
    pub(crate) status: i32,
    /// A pidfd of this process, for a child that is to end with it.
    pub(crate) parent: Option<i32>,
    /// The detached sandbox mount, or the sandbox directory of a plain process.
    pub(crate) sandbox: Option<i32>,
    /// Detached mounts, in the request's order.
    pub(crate) mounts: Vec<i32>,
    /// Copies of the request's, as [`Plan::inherited`] needs them.
    pub(crate) inherited: Vec<i32>,
    pub(crate) join: Option<i32>,
    pub(crate) call: Option<Call<'a>>,
    pub(crate) capabilities: capabilities::Set,
    /// What a set-user-id program gains; `None` if such programs have no effect.
    pub(crate) setuid_gains: Option<capabilities::Set>,
    pub(crate) apparmor: bool,
}

/// Checks the request and copies what the child needs.
pub(crate) fn prepare(request: &Request<'_>, extra: &Extra<'_>) -> Result<Prepared, Error> {
    check(request, extra)?;
    let programs = request.argv.first().map_or_else(Vec::new, |word| programs(word, request.env));
    let limits = limits(request.limits)?;
    let linux = matches!(request.isolation, Isolation::Linux(_));
    let elevated_filter;
    let filters = match request.seccomp {
        [] if !linux || request.privileges.unconfined => &[][..],
        [] if request.privileges.is_elevated() => {
            let compiled = Profile::with_privileges(request.privileges).compile();
            elevated_filter = compiled.map_err(|_| Error::new(Step::Seccomp, libc::E2BIG))?;
            std::slice::from_ref(&elevated_filter)
        }
        [] => std::slice::from_ref(default_filter()?),
        filters => filters,
    };
    let template = match request.isolation {
        Isolation::Linux(template) if extra.join.is_none() => template.namespace(request.root.is_some()),
        _ => -1,
    };
    let sandbox = extra.sandbox.unwrap_or(-1);
    let user_namespace = request.user_namespace.map_or(-1, |namespace| namespace.fd().as_raw_fd());
    let share = request.share.map_or(-1, |container| container.pidfd().as_raw_fd());
    let join = extra.join.unwrap_or(-1);
    let stdio = [request.stdin.as_raw_fd(), request.stdout.as_raw_fd(), request.stderr.as_raw_fd()];
    let parent = extra.parent.unwrap_or(-1);
    let of_container =
        |fd: Option<BorrowedFd<'_>>| fd.filter(|_| template >= 0).map_or(-1, |fd| fd.as_raw_fd());
    let [tmp, root, network, dev] =
        [request.tmp, request.root, request.network, request.dev].map(of_container);
    let own = [extra.status, parent, template, sandbox, tmp, root, network, dev, user_namespace, share, join];
    let grafted = request.grafts.iter().map(|graft| graft.mount.as_raw_fd());
    let given = extra.mounts.iter().chain(&extra.inherited).copied().chain(grafted);
    let keep = kept(own.into_iter().chain(given).chain(stdio));
    if keep.iter().any(|&fd| fd < 3) {
        return Err(invalid("a descriptor below 3"));
    }

    let cgroup_mounts = match request.isolation {
        Isolation::Linux(template) if extra.join.is_none() => {
            template.cgroups().mounts(request.cgroup_dir, request.cgroup_procs)
        }
        _ => Vec::new(),
    };
    let cgroup_bytes = cgroup_mounts.iter().map(cgroup_mount_size).sum::<usize>();
    let mut arena = Arena::new(arena_size(request, extra, &programs, limits.len(), filters) + cgroup_bytes)
        .map_err(|errno| Error::new(Step::Arena, errno))?;
    let plan = arena.take(size_of::<Plan>()).cast::<Plan>();
    let stack = arena.take(PAYLOAD_STACK);
    let working_directory = match (request.working_directory, request.sandbox) {
        ("", Some(_)) if linux => Some(SANDBOX_PATH),
        // A plain process reaches its sandbox by descriptor.
        ("", Some(_)) => None,
        ("", None) => Some("/"),
        (path, _) => Some(path),
    };
    let mut mounts = Vec::with_capacity(extra.mounts.len());
    for (&fd, mount) in extra.mounts.iter().zip(request.mounts) {
        mounts.push(Placed { fd, target: arena.c_string(mount.target.as_bytes()) });
    }
    let grafts = request.grafts.iter().map(|graft| GraftPlaced {
        fd: graft.mount.as_raw_fd(),
        target: arena.c_string(graft.target.as_bytes()),
        missing: graft.missing,
    });
    let grafts = grafts.collect::<Vec<_>>();
    let cgroups = cgroup_mounts.iter().map(|mount| CgroupPlaced {
        kind: arena.c_string(mount.kind.as_bytes()),
        target: arena.c_string(mount.target.as_bytes()),
        options: arena.c_string(mount.options.as_bytes()),
    });
    let cgroups = cgroups.collect::<Vec<_>>();
    let mut fprogs = Vec::with_capacity(filters.len());
    for filter in filters {
        let instructions = arena.copy(filter.instructions()).cast_mut();
        fprogs.push(libc::sock_fprog { len: filter.len() as u16, filter: instructions });
    }
    let terminal = request.terminal.map(|size| libc::winsize {
        ws_row: size.rows,
        ws_col: size.columns,
        ws_xpixel: 0,
        ws_ypixel: 0,
    });
    // In a directory that everyone may write to, the kernel trusts only the links and files of the directory's owner. Images
    // expect that to be root.
    let own_users = request.user_namespace.filter(|_| root >= 0);
    let owner = own_users.map_or(0, |users| users.range().first);
    let open_to_all = format!("mode=1777,uid={owner},gid={owner}");
    let shm_options = match request.shm_bytes {
        0 => open_to_all.clone(),
        bytes => format!("{open_to_all},size={bytes}"),
    };
    let input = extra.call.map_or(&[][..], |call| call.input);
    let groups: Vec<i32> = request.cgroup_procs.iter().map(AsRawFd::as_raw_fd).collect();
    // SAFETY: geteuid cannot fail.
    let privileged = unsafe { libc::geteuid() } == 0;
    let value = Plan {
        linux,
        has_pid_namespace: request.has_pid_namespace(),
        unconfined: request.privileges.unconfined,
        hides_processes: request.has_pid_namespace()
            && !(request.privileges.unconfined || request.privileges.docker_defaults),
        allows_setuid: extra.setuid_gains.is_some(),
        apparmor: extra.apparmor,
        // SAFETY: getpid cannot fail.
        parent_pid: unsafe { libc::getpid() },
        parent,
        privileged,
        hold: request.hold,
        stop_signal: request.stop_signal.unwrap_or(0),
        no_init: request.no_init,
        ignored: sys::ignored_signals(),
        spared: spared(),
        oom_first: request.oom_first,
        uid: request.uid,
        gid: request.gid,
        supplementary: arena.copy(request.groups),
        supplementary_count: request.groups.len(),
        capabilities: extra.capabilities,
        bounding: extra.setuid_gains.unwrap_or(extra.capabilities),
        status: extra.status,
        template,
        sandbox,
        tmp,
        owner,
        open_to_all: arena.c_string(open_to_all.as_bytes()),
        shm_options: arena.c_string(shm_options.as_bytes()),
        grafts: arena.copy(&grafts),
        graft_count: grafts.len(),
        inherited: arena.copy(&extra.inherited),
        inherited_count: extra.inherited.len(),
        root,
        network,
        dev,
        user_namespace,
        share,
        join,
        mounts: arena.copy(&mounts),
        mount_count: mounts.len(),
        cgroups: arena.copy(&cgroups),
        cgroup_count: cgroups.len(),
        stdio,
        terminal: terminal.map_or(ptr::null(), |size| arena.copy(&[size])),
        groups: arena.copy(&groups),
        group_count: groups.len(),
        keep: arena.copy(&keep),
        keep_count: keep.len(),
        hostname: optional(&mut arena, Some(request.hostname).filter(|name| !name.is_empty())),
        working_directory: optional(&mut arena, working_directory),
        argv: arena.c_strings(request.argv),
        envp: arena.c_strings(request.env),
        programs: arena.c_strings(&programs),
        limits: arena.copy(&limits),
        limit_count: limits.len(),
        filters: arena.copy(&fprogs),
        filter_count: fprogs.len(),
        call: extra.call.map(|call| call.function),
        input: arena.copy(input),
        input_length: input.len(),
        // SAFETY: one past the stack's end; stacks grow down and the place is aligned to 16.
        stack_top: unsafe { stack.add(PAYLOAD_STACK) },
        failure: ExecFailure { step: 0, errno: 0 },
        init_pid: 0,
    };
    // SAFETY: `plan` was taken with this size, aligned to 16, and is not yet read.
    unsafe { ptr::write(plan, value) };
    Ok(Prepared { _arena: arena, plan })
}

fn invalid(what: impl Into<String>) -> Error {
    Error::at(Step::Request, what, libc::EINVAL)
}

fn check(request: &Request<'_>, extra: &Extra<'_>) -> Result<(), Error> {
    if extra.call.is_none() && request.argv.first().is_none_or(String::is_empty) {
        return Err(invalid("argv is empty"));
    }
    let texts = request.argv.iter().chain(request.env).map(String::as_str);
    if texts.chain([request.working_directory, request.hostname]).any(|text| text.contains('\0')) {
        return Err(invalid("a NUL byte in argv, env, working directory or host name"));
    }
    if let Some(signal) = request.stop_signal.filter(|signal| !(1..=SIGNAL_MAX).contains(signal)) {
        return Err(invalid(format!("there is no stop signal {signal}")));
    }
    if request.seccomp.len() > seccomp::PROGRAMS_MAX {
        return Err(invalid("too many seccomp filters"));
    }
    if let Some(range) = request.user_namespace.map(UserNamespace::range) {
        for &id in [request.uid, request.gid].iter().chain(request.groups) {
            if id >= range.count {
                return Err(invalid(format!(
                    "id {id} is not among the {} of its user namespace",
                    range.count
                )));
            }
        }
    }
    let plain = matches!(request.isolation, Isolation::Process);
    let of_linux = [
        !request.mounts.is_empty(),
        request.user_namespace.is_some(),
        request.share.is_some(),
        request.root.is_some(),
        request.network.is_some(),
        request.no_init,
        !request.grafts.is_empty(),
        request.dev.is_some(),
        request.privileges.is_elevated(),
    ];
    if plain && of_linux.contains(&true) {
        return Err(invalid("a plain process has no namespaces"));
    }
    if request.privileges.is_elevated() && request.user_namespace.is_some() {
        return Err(invalid("privileges have no effect in a user namespace"));
    }
    if request.privileges.host_pids && request.no_init {
        return Err(invalid("a container without a PID namespace needs an init"));
    }
    if extra.join.is_some() && (!request.mounts.is_empty() || request.share.is_some()) {
        return Err(invalid("what joins a container takes it as it is"));
    }
    if request.grafts.len() > GRAFTS_MAX || request.inherited.len() > INHERITED_MAX {
        return Err(invalid("too many mounts or inherited descriptors"));
    }
    if let Some(graft) = request.grafts.iter().find(|graft| !is_graft_target(graft.target)) {
        return Err(invalid(format!("nothing can be mounted at {:?}", graft.target)));
    }
    for (index, mount) in request.mounts.iter().enumerate() {
        if !MOUNT_TARGETS.contains(&mount.target)
            || request.mounts[..index].iter().any(|other| other.target == mount.target)
            || (mount.target == SHM_PATH && request.share.is_some())
        {
            return Err(invalid(format!("nothing can be mounted at {:?}, or not twice", mount.target)));
        }
    }
    Ok(())
}

/// The default profile, compiled once.
fn default_filter() -> Result<&'static Program, Error> {
    static DEFAULT: OnceLock<Option<Program>> = OnceLock::new();
    let default = DEFAULT.get_or_init(|| Profile::default().compile().ok());
    default.as_ref().ok_or_else(|| Error::new(Step::Seccomp, libc::E2BIG))
}

/// Whether the kernel prefers other processes to this one when the host has no memory left. Read for each launch, because an
/// operator may change it.
pub(crate) fn spared() -> bool {
    std::fs::read(sys::OOM_SCORE_ADJ).is_ok_and(|score| score.starts_with(b"-"))
}

fn optional(arena: &mut Arena, text: Option<&str>) -> *const c_char {
    text.map_or(ptr::null(), |text| arena.c_string(text.as_bytes()))
}

/// The paths that execvp would try.
fn programs(word: &str, env: &[String]) -> Vec<String> {
    if word.contains('/') {
        return vec![word.to_owned()];
    }
    let path = env.iter().find_map(|pair| pair.strip_prefix("PATH=")).unwrap_or("/usr/bin:/bin");
    path.split(':')
        .map(|dir| if dir.is_empty() { word.to_owned() } else { format!("{dir}/{word}") })
        .collect()
}

/// The descriptors to keep through set-up, ascending.
fn kept(all: impl Iterator<Item = i32>) -> Vec<i32> {
    let mut keep = all.filter(|&fd| fd >= 0).collect::<Vec<_>>();
    keep.sort_unstable();
    keep.dedup();
    keep
}

/// What a cgroup mount takes in the arena, with the rounding of its array.
fn cgroup_mount_size(mount: &CgroupMount<'_>) -> usize {
    mount.kind.len() + mount.target.len() + mount.options.len() + 3 * 32 + size_of::<CgroupPlaced>() + 16
}

fn arena_size(
    request: &Request<'_>,
    extra: &Extra<'_>,
    programs: &[String],
    limits: usize,
    filters: &[Program],
) -> usize {
    // Each piece is aligned to 16 and each text has a NUL: 32 over its length covers both.
    let texts = request.argv.iter().chain(request.env).chain(programs).map(String::as_str);
    let texts = texts.chain(request.mounts.iter().map(|mount| mount.target));
    let texts = texts.chain(request.grafts.iter().map(|graft| graft.target));
    let text_bytes: usize = texts.map(|text| text.len() + 32).sum();
    let pointers =
        (request.argv.len() + request.env.len() + programs.len() + 3) * size_of::<usize>() + 3 * 16;
    let filter_bytes: usize = filters
        .iter()
        .map(|filter| filter.len() * size_of::<libc::sock_filter>() + size_of::<libc::sock_fprog>() + 32)
        .sum();
    let mounts = request.mounts.len() * (size_of::<Placed>() + size_of::<i32>())
        + request.grafts.len() * (size_of::<GraftPlaced>() + size_of::<i32>())
        + 2 * extra.inherited.len() * size_of::<i32>();
    let fixed = size_of::<Plan>()
        + PAYLOAD_STACK
        + limits * size_of::<(u32, libc::rlimit64)>()
        + size_of::<libc::winsize>()
        // Of `keep` without the mounts, and the rounding of every array.
        + 14 * size_of::<i32>()
        + (request.cgroup_procs.len() + request.groups.len()) * size_of::<i32>()
        + 15 * 16
        + 2 * OPEN_TO_ALL_MAX;
    let input = extra.call.map_or(0, |call| call.input.len());
    let paths = request.working_directory.len() + SANDBOX_PATH.len() + request.hostname.len() + 3 * 32;
    text_bytes + pointers + filter_bytes + mounts + fixed + input + paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_without_slash_is_looked_up_in_the_path_of_the_request() {
        let env = ["A=1".to_owned(), "PATH=/x:/y/z::/w".to_owned()];
        assert_eq!(programs("ls", &env), ["/x/ls", "/y/z/ls", "ls", "/w/ls"]);
        assert_eq!(programs("./ls", &env), ["./ls"]);
        assert_eq!(programs("ls", &[]), ["/usr/bin/ls", "/bin/ls"]);
    }
}
