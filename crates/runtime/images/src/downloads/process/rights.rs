//! What a download process gives up before it looks at the first byte of a stranger.
//!
//! It has its own user and no capabilities, can gain none, and ends with the agent. Beyond that the kernel is asked twice:
//! Landlock says which files it can open, a seccomp filter which system calls it can make. Where there is no Landlock, it can
//! still read what everybody can.

use std::os::fd::BorrowedFd;

use landlock::{
    ABI, Access, AccessFs, AccessNet, BitFlags, CompatLevel, Compatible, PathBeneath, PathFd, Ruleset,
    RulesetAttr, RulesetCreatedAttr, RulesetError, Scope,
};
use proffer_launcher::seccomp::Profile;
use rustix::process::{Resource, Rlimit, setrlimit};
use serde_json::{Value, json};

use super::super::message::{Failure, Order};
use super::super::{FILE_BYTES_MAX, MEMORY_BYTES_MAX};
use super::system;

/// What the work takes.
pub(super) enum Need<'a> {
    /// Only what is open already.
    Nothing,
    /// Connections, and what name service reads.
    Network,
    /// The files below a directory.
    Directory(BorrowedFd<'a>),
}

/// The latest version that is known here. Older kernels do what they can.
const LANDLOCK: ABI = ABI::V6;
/// What `getaddrinfo` of the C library reads, the libraries of its modules included.
const NAME_SERVICE: [&str; 12] = [
    "/etc/resolv.conf",
    "/etc/hosts",
    "/etc/host.conf",
    "/etc/nsswitch.conf",
    "/etc/gai.conf",
    "/etc/ld.so.cache",
    "/lib",
    "/lib64",
    "/usr/lib",
    "/usr/lib64",
    "/usr/local/lib",
    "/run/systemd/resolve",
];
/// Descriptors. Connections are opened one after the other.
const DESCRIPTORS_MAX: u64 = 256;

/// System calls of every kind of work: files that are open, memory, threads, time.
const ALWAYS: &str = "\
    read readv pread64 write writev pwrite64 lseek close fcntl fstat newfstatat statx fstatfs ftruncate poll ppoll \
    sendmsg recvmsg recvfrom brk mmap munmap mremap mprotect madvise futex set_robust_list rseq sched_yield sched_getaffinity \
    sigaltstack rt_sigaction rt_sigprocmask rt_sigreturn restart_syscall getpid gettid getuid geteuid getgid getegid uname \
    clock_gettime clock_nanosleep nanosleep gettimeofday time getrandom exit exit_group prctl";
/// Of a runtime with connections, which has a pair of sockets for signals.
const NETWORK: &str = "\
    socketpair open openat access faccessat faccessat2 readlink readlinkat stat lstat ioctl connect bind sendto sendmmsg recvmmsg \
    getsockname getpeername getsockopt setsockopt shutdown epoll_create1 epoll_ctl epoll_wait epoll_pwait epoll_pwait2 \
    eventfd2 pipe2 dup3";
/// Of a directory that is filled.
const DIRECTORY: &str = "\
    openat openat2 mkdirat unlinkat symlinkat linkat fchmod utimensat copy_file_range sendfile splice";

pub(super) fn give_up(order: &Order, need: Need<'_>) -> Result<(), Failure> {
    let limits = [
        (Resource::Core, 0),
        (Resource::Nofile, DESCRIPTORS_MAX),
        (Resource::Fsize, FILE_BYTES_MAX),
        (Resource::As, MEMORY_BYTES_MAX),
    ];
    for (resource, limit) in limits {
        setrlimit(resource, Rlimit { current: Some(limit), maximum: Some(limit) })
            .map_err(|error| system("set a limit", error))?;
    }
    proffer_launcher::give_up_rights(order.user, order.parent)
        .map_err(|error| system("drop privileges", error))?;
    confine(&need).map_err(|error| system("restrict access to files", error))?;
    let profile = Profile::parse(&calls(&need).to_string()).expect("a profile of this file");
    let program = profile.compile().expect("a profile that is short enough");
    program.install().map_err(|error| system("install the seccomp filter", error))
}

/// Allows only some files to be opened.
fn confine(need: &Need<'_>) -> Result<(), RulesetError> {
    let ruleset = Ruleset::default().set_compatibility(CompatLevel::BestEffort);
    let ruleset = ruleset.handle_access(AccessFs::from_all(LANDLOCK))?.scope(Scope::from_all(LANDLOCK))?;
    let ruleset = match need {
        Need::Network => ruleset.handle_access(AccessNet::BindTcp)?,
        Need::Nothing | Need::Directory(_) => ruleset.handle_access(AccessNet::from_all(LANDLOCK))?,
    };
    let mut ruleset = ruleset.create()?;
    match need {
        Need::Nothing => {}
        Need::Network => {
            for path in NAME_SERVICE {
                // Some exist only on some machines.
                let Ok(opened) = PathFd::new(path) else { continue };
                let is_directory = std::fs::metadata(path).is_ok_and(|metadata| metadata.is_dir());
                let access: BitFlags<AccessFs> = if is_directory {
                    AccessFs::ReadFile | AccessFs::ReadDir
                } else {
                    AccessFs::ReadFile.into()
                };
                ruleset = ruleset.add_rule(PathBeneath::new(opened, access))?;
            }
        }
        Need::Directory(directory) => {
            let devices = AccessFs::MakeChar | AccessFs::MakeBlock | AccessFs::MakeSock | AccessFs::MakeFifo;
            let access = AccessFs::from_all(LANDLOCK) & !devices & !AccessFs::Execute;
            ruleset = ruleset.add_rule(PathBeneath::new(directory, access))?;
        }
    }
    ruleset.restrict_self().map(drop)
}

/// The system calls that remain, as a profile.
fn calls(need: &Need<'_>) -> Value {
    let allow = |names: &str| json!({ "names": names.split_ascii_whitespace().collect::<Vec<_>>(), "action": "SCMP_ACT_ALLOW" });
    // A thread, and not a process. Of clone3 a filter cannot see that; C libraries do without.
    let thread = libc::CLONE_THREAD;
    let thread = json!({ "index": 0, "value": thread, "valueTwo": thread, "op": "SCMP_CMP_MASKED_EQ" });
    let mut rules = vec![
        allow(ALWAYS),
        json!({ "names": ["clone"], "action": "SCMP_ACT_ALLOW", "args": [thread] }),
        json!({ "names": ["clone3"], "action": "SCMP_ACT_ERRNO", "errnoRet": libc::ENOSYS }),
    ];
    match need {
        Need::Nothing => {}
        Need::Directory(_) => rules.push(allow(DIRECTORY)),
        Need::Network => {
            rules.push(allow(NETWORK));
            // No sockets of this machine's own services. By netlink the C library finds out which addresses there are.
            for family in [libc::AF_INET, libc::AF_INET6, libc::AF_NETLINK] {
                let family = json!({ "index": 0, "value": family, "op": "SCMP_CMP_EQ" });
                rules.push(json!({ "names": ["socket"], "action": "SCMP_ACT_ALLOW", "args": [family] }));
            }
        }
    }
    json!({ "defaultAction": "SCMP_ACT_ERRNO", "syscalls": rules })
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::AsFd;
    use std::os::unix::net::UnixDatagram;
    use std::os::unix::process::parent_id;
    use std::path::{Path, PathBuf};
    use std::process::Command;

    use super::*;
    use crate::downloads::USER;
    use crate::downloads::message::{Keep, Work};
    use crate::tests::is_root;

    const NAME: &str = "downloads::process::rights::tests::nothing_is_left_but_what_the_work_takes";
    const NEED: &str = "PROFFER_DOWNLOADS_TEST_NEED";
    const DIR: &str = "PROFFER_DOWNLOADS_TEST_DIR";
    const PORT: &str = "PROFFER_DOWNLOADS_TEST_PORT";

    /// Which of a few things a process can still do.
    fn tried(need: &str, dir: &Path, port: u16) -> String {
        let own = File::open(dir.join("own")).unwrap();
        let order = Order { parent: parent_id(), user: Some(USER), work: Work::Keep(Keep { reserve: 0 }) };
        let need = match need {
            "nothing" => Need::Nothing,
            "network" => Need::Network,
            _ => Need::Directory(own.as_fd()),
        };
        let parent = rustix::process::getppid().unwrap();
        give_up(&order, need).unwrap();
        let tries = [
            ("read what everybody can", fs::read(dir.join("others/file")).is_ok()),
            ("write where everybody can", fs::write(dir.join("others/new"), "x").is_ok()),
            ("write its own", fs::write(dir.join("own/new"), "x").is_ok()),
            ("name service", fs::read("/etc/hosts").is_ok()),
            ("connect", TcpStream::connect(("127.0.0.1", port)).is_ok()),
            ("listen", TcpListener::bind("127.0.0.1:0").is_ok()),
            ("local sockets", UnixDatagram::unbound().is_ok()),
            ("programs", Command::new("/bin/true").status().is_ok()),
            ("signals", rustix::process::test_kill_process(parent).is_ok()),
            ("threads", std::thread::spawn(|| ()).join().is_ok()),
        ];
        tries.iter().filter(|(_, done)| *done).map(|(what, _)| *what).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn nothing_is_left_but_what_the_work_takes() {
        let variable = |name| std::env::var(name).ok();
        if let (Some(need), Some(dir), Some(port)) = (variable(NEED), variable(DIR), variable(PORT)) {
            eprintln!("can: {};", tried(&need, &PathBuf::from(dir), port.parse().unwrap()));
            return;
        }
        if !is_root("nothing_is_left_but_what_the_work_takes") {
            return;
        }
        let dir = tempfile::Builder::new().prefix("proffer-downloads-").tempdir().unwrap();
        let open = |path: &Path| {
            use std::os::unix::fs::PermissionsExt;
            fs::set_permissions(path, fs::Permissions::from_mode(0o777)).unwrap();
        };
        open(dir.path());
        for name in ["own", "others"] {
            fs::create_dir(dir.path().join(name)).unwrap();
            open(&dir.path().join(name));
        }
        fs::write(dir.path().join("others/file"), "x").unwrap();
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        for (need, expected) in [
            ("nothing", "threads"),
            ("network", "name service, connect, threads"),
            ("directory", "write its own, threads"),
        ] {
            let mut child = Command::new(std::env::current_exe().unwrap());
            child.args(["--exact", NAME, "--nocapture"]).env(NEED, need).env(DIR, dir.path());
            let port = server.local_addr().unwrap().port();
            let output = child.env(PORT, port.to_string()).output().unwrap();
            let said = String::from_utf8_lossy(&output.stderr).into_owned();
            if Ruleset::default()
                .set_compatibility(CompatLevel::HardRequirement)
                .handle_access(AccessFs::Execute)
                .is_err()
            {
                eprintln!("SKIPPED: nothing_is_left_but_what_the_work_takes: this kernel has no Landlock");
                return;
            }
            assert!(said.contains(&format!("can: {expected};")), "{need}: {said}");
        }
    }
}
