//! Which system calls a payload may make.
//!
//! A [`Profile`] says it by name; [`Profile::compile`] makes of it a [`Program`] for the kernel, before anything is
//! cloned. The profile of [`Profile::default`] is every Linux container's unless its task names another. Programs
//! add up: the strictest answer of all that are installed counts, so that a second one can only tighten.

mod assemble;
mod json;
mod table;

use std::collections::BTreeMap;

use table::Named;

use crate::Privileges;

pub use json::ProfileError;

/// The most instructions that the kernel takes in one program.
pub const INSTRUCTIONS_MAX: usize = 4096;
/// The most programs of one payload: each is run for every call that it does not always allow.
pub const PROGRAMS_MAX: usize = 4;

const KILL_PROCESS: u32 = libc::SECCOMP_RET_KILL_PROCESS;

/// What a call is answered with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// It is made.
    Allow,
    /// It is made, and logged by the kernel.
    Log,
    /// It fails with this error number and is not made.
    Errno(u16),
    /// SIGSYS.
    Trap,
    /// The calling thread ends.
    KillThread,
    /// The whole process ends.
    KillProcess,
}

impl Action {
    fn value(self) -> u32 {
        match self {
            Action::Allow => libc::SECCOMP_RET_ALLOW,
            Action::Log => libc::SECCOMP_RET_LOG,
            Action::Errno(errno) => libc::SECCOMP_RET_ERRNO | u32::from(errno),
            Action::Trap => libc::SECCOMP_RET_TRAP,
            Action::KillThread => libc::SECCOMP_RET_KILL_THREAD,
            Action::KillProcess => KILL_PROCESS,
        }
    }
}

/// How an argument is compared with a condition's value, as 64-bit numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    NotEqual,
    Less,
    LessOrEqual,
    Equal,
    GreaterOrEqual,
    Greater,
    /// Equal after this mask.
    Masked(u64),
    /// Any bit of the value is set.
    AnyBit,
}

/// One condition on one argument, counted from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Condition {
    pub(crate) argument: u8,
    pub(crate) comparison: Comparison,
    pub(crate) value: u64,
}

/// What happens to some calls.
#[derive(Clone, Debug)]
struct Rule {
    numbers: Vec<u32>,
    action: Action,
    /// All must hold.
    conditions: Vec<Condition>,
}

/// What happens to each call. Of several rules for one call the first counts whose conditions hold.
///
/// Calls of another architecture (32-bit ones on a 64-bit machine, x32) always kill the process.
#[derive(Clone, Debug)]
pub struct Profile {
    otherwise: Action,
    /// The highest number that it knows of.
    newest: u32,
    /// For numbers above that.
    unknown: Action,
    rules: Vec<Rule>,
    /// See [`Profile::split_rules`].
    split: Vec<String>,
}

/// A compiled profile.
#[derive(Clone, Debug)]
pub struct Program(Vec<libc::sock_filter>);

/// Why bytes are no program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProgramError {
    /// Not a whole number of instructions, or none.
    #[error("{0} bytes are not one or more instructions of 8 bytes")]
    Length(usize),
    /// More than the kernel takes.
    #[error("{0} instructions exceed the {INSTRUCTIONS_MAX} of a filter")]
    TooLong(usize),
}

/// The namespaces of clone(2) and unshare(2). With a user namespace of its own any process has all capabilities
/// within, and most holes of the kernel that lead out of containers begin there (CVE-2022-0185).
const NEW_NAMESPACES: u64 = 0x7e02_0000;
/// CLONE_NEWTIME, which clone(2) reads as part of the exit signal.
const NEW_TIME: u64 = 0x80;

/// What no task needs and the kernel's history of holes advises against, or what reaches beyond the container whatever
/// the capabilities. Most would be refused without capabilities anyway: a hole in front of that check is what
/// this closes.
const DENIED: &str = "\
    acct add_key bpf clock_adjtime clock_settime create_module delete_module fanotify_init fanotify_mark \
    finit_module fsconfig fsmount fsopen fspick get_kernel_syms init_module io_uring_enter io_uring_register \
    io_uring_setup ioperm iopl kcmp kexec_file_load kexec_load keyctl lookup_dcookie migrate_pages modify_ldt mount \
    mount_setattr move_mount move_pages nfsservctl open_by_handle_at open_tree open_tree_attr perf_event_open \
    pidfd_getfd pivot_root query_module quotactl quotactl_fd reboot \
    request_key setdomainname sethostname setns settimeofday swapoff swapon syslog sysfs _sysctl umount2 uselib \
    userfaultfd ustat vhangup vserver";

/// What debuggers and MPI need. The kernel confines it to dumpable processes of the caller's PID namespace that have its user
/// and no further capabilities. That excludes init, which has no filter, and a process that is still joining.
const TRACING: &str = "process_vm_readv process_vm_writev ptrace";

// Numbers from <linux/capability.h>.
const DAC_READ_SEARCH: u8 = 2;
const LINUX_IMMUTABLE: u8 = 9;
const NET_ADMIN: u8 = 12;
const NET_RAW: u8 = 13;
const SYS_MODULE: u8 = 16;
const SYS_RAWIO: u8 = 17;
const SYS_PTRACE: u8 = 19;
const SYS_PACCT: u8 = 20;
const SYS_ADMIN: u8 = 21;
const SYS_BOOT: u8 = 22;
const SYS_NICE: u8 = 23;
const SYS_TIME: u8 = 25;
const SYS_TTY_CONFIG: u8 = 26;
const AUDIT_CONTROL: u8 = 30;
const SYSLOG: u8 = 34;
const AUDIT_READ: u8 = 37;
const PERFMON: u8 = 38;
const BPF: u8 = 39;

/// The calls that an added capability allows, with any arguments.
const CAPABILITY_CALLS: [(u8, &str); 14] = [
    (DAC_READ_SEARCH, "open_by_handle_at"),
    (NET_RAW, "setsockopt"),
    (SYS_MODULE, "delete_module finit_module init_module"),
    (SYS_RAWIO, "ioperm iopl"),
    (SYS_PTRACE, "kcmp pidfd_getfd"),
    (SYS_PACCT, "acct"),
    (
        SYS_ADMIN,
        "bpf clone clone3 fanotify_init fanotify_mark file_setattr fsconfig fsmount fsopen fspick ioctl \
         lookup_dcookie mount mount_setattr move_mount open_tree open_tree_attr perf_event_open pivot_root quotactl \
         quotactl_fd setdomainname sethostname setns syslog umount2 unshare",
    ),
    (SYS_BOOT, "reboot"),
    (SYS_NICE, "migrate_pages move_pages"),
    (SYS_TIME, "clock_adjtime clock_settime settimeofday"),
    (SYS_TTY_CONFIG, "vhangup"),
    (SYSLOG, "syslog"),
    (PERFMON, "perf_event_open"),
    (BPF, "bpf"),
];

/// The address families that an added capability allows.
const CAPABILITY_FAMILIES: [(u8, &[i32]); 5] = [
    (NET_ADMIN, &[libc::AF_NETLINK, libc::AF_KEY]),
    (NET_RAW, &[libc::AF_INET, libc::AF_INET6, libc::AF_PACKET, libc::AF_XDP]),
    (SYS_ADMIN, &[libc::AF_NETLINK]),
    (AUDIT_CONTROL, &[libc::AF_NETLINK]),
    (AUDIT_READ, &[libc::AF_NETLINK]),
];

/// What would let a task write more to a disk than it may: its files could leave the project whose size is limited, by their
/// number or the flag that new files get it by. The flags of chattr(1) go with that one. `FS_IOC_SETFLAGS`, the same of 32-bit
/// programs, and `FS_IOC_FSSETXATTR`.
const PROJECT_REQUESTS: [u64; 3] = [0x4008_6602, 0x4004_6602, 0x401c_5820];
/// The bits of an ioctl(2) request that name its kind, and those of btrfs, which makes subvolumes and snapshots that no limit
/// covers.
const REQUEST_KIND: u64 = 0xff00;
const BTRFS: u64 = 0x9400;
/// Requests of that kind that other file systems have, too, and copying programs use: `FICLONE`, `FICLONERANGE`,
/// `FIDEDUPERANGE`.
const CLONE_REQUESTS: [u64; 3] = [0x4004_9409, 0x4020_940d, 0xc018_9436];

/// How an argument of 32 bits is compared: the kernel reads no more of it, and a caller may leave anything in the rest.
const SAME_INT: Comparison = Comparison::Masked(u32::MAX as u64);

/// Address families that a task may open sockets of. Any other has no user in a container and a past (AF_ALG, AF_PACKET
/// CVE-2020-14386), or leads past namespaces to the host (AF_VSOCK).
const FAMILIES: [i32; 3] = [libc::AF_UNIX, libc::AF_INET, libc::AF_INET6];

/// With this type, the kernel turns a socket of AF_INET into one of AF_PACKET. The bits above the mask are flags.
const SOCK_PACKET: u64 = 10;
const SOCK_TYPE_MASK: u64 = 0xf;

/// What personality(2) may be asked for: to be told, Linux, Linux on 32 bits, each with an old version number. The others
/// weaken address randomisation or map page 0.
const PERSONALITIES: [u64; 5] = [0xffff_ffff, 0, 8, 0x2_0000, 0x2_0008];

impl Default for Profile {
    /// Denies what is listed in this file with EPERM; what leaves disk limits with what a file system answers that does not have
    /// it, ENOTTY or EOPNOTSUPP, because programs then go on; namespaces with EPERM; clone3, whose flags a filter cannot see,
    /// with ENOSYS, at which C libraries fall back to clone; socket families but unix, IPv4, IPv6 and the routing
    /// netlink with EAFNOSUPPORT; calls that are newer than this table with ENOSYS; and allows the rest.
    fn default() -> Self {
        let denied = Action::Errno(libc::EPERM as u16);
        let mut profile = Profile {
            otherwise: Action::Allow,
            newest: table::highest(),
            unknown: Action::Errno(libc::ENOSYS as u16),
            rules: Vec::new(),
            split: Vec::new(),
        };
        let condition = |argument, comparison, value| Condition { argument, comparison, value };
        profile.rule(DENIED.split(' '), denied, Vec::new());
        profile.rule(["clone3"], Action::Errno(libc::ENOSYS as u16), Vec::new());
        profile.rule(["clone"], denied, vec![condition(0, Comparison::AnyBit, NEW_NAMESPACES)]);
        profile.rule(["unshare"], denied, vec![condition(0, Comparison::AnyBit, NEW_NAMESPACES | NEW_TIME)]);
        let unsupported = Action::Errno(libc::EAFNOSUPPORT as u16);
        let is_packet = condition(1, Comparison::Masked(SOCK_TYPE_MASK), SOCK_PACKET);
        profile.rule(["socket", "socketpair"], unsupported, vec![is_packet]);
        // Raw sockets bypass the socket rules that guard the metadata service, so they may carry only ICMP.
        for (family, icmp) in [(libc::AF_INET, libc::IPPROTO_ICMP), (libc::AF_INET6, libc::IPPROTO_ICMPV6)] {
            let is_raw = condition(1, Comparison::Masked(SOCK_TYPE_MASK), libc::SOCK_RAW as u64);
            let raw = [condition(0, SAME_INT, family as u64), is_raw];
            profile.rule(
                ["socket"],
                Action::Allow,
                [&raw[..], &[condition(2, SAME_INT, icmp as u64)]].concat(),
            );
            profile.rule(["socket"], denied, raw.into());
        }
        let own_header = [(1, libc::IPPROTO_IP), (2, libc::IP_HDRINCL)];
        profile.rule(
            ["setsockopt"],
            denied,
            own_header.map(|(at, it)| condition(at, SAME_INT, it as u64)).into(),
        );
        for family in FAMILIES {
            let equal = condition(0, SAME_INT, family as u64);
            profile.rule(["socket", "socketpair"], Action::Allow, vec![equal]);
        }
        // Protocol 0 is NETLINK_ROUTE, by which C libraries list addresses.
        let netlink = condition(0, SAME_INT, libc::AF_NETLINK as u64);
        let route = condition(2, SAME_INT, libc::NETLINK_ROUTE as u64);
        profile.rule(["socket"], Action::Allow, vec![netlink, route]);
        profile.rule(["socket", "socketpair"], unsupported, Vec::new());
        for value in PERSONALITIES {
            profile.rule(["personality"], Action::Allow, vec![condition(0, SAME_INT, value)]);
        }
        profile.rule(["personality"], denied, Vec::new());
        for request in CLONE_REQUESTS {
            profile.rule(["ioctl"], Action::Allow, vec![condition(1, SAME_INT, request)]);
        }
        let missing = Action::Errno(libc::ENOTTY as u16);
        profile.rule(["ioctl"], missing, vec![condition(1, Comparison::Masked(REQUEST_KIND), BTRFS)]);
        for request in PROJECT_REQUESTS {
            profile.rule(["ioctl"], missing, vec![condition(1, SAME_INT, request)]);
        }
        profile.rule(["file_setattr"], Action::Errno(libc::EOPNOTSUPP as u16), Vec::new());
        profile
    }
}

impl Profile {
    /// The default profile, with the calls that the added capabilities are for.
    pub fn with_privileges(privileges: Privileges) -> Self {
        let has = |capability: u8| privileges.added >> capability & 1 == 1;
        let equals = |argument, value| vec![Condition { argument, comparison: SAME_INT, value }];
        let mut profile = Self::default();
        // They go last, because the first rule that matches applies.
        let defaults = std::mem::take(&mut profile.rules);
        for (_, names) in CAPABILITY_CALLS.into_iter().filter(|(capability, _)| has(*capability)) {
            profile.rule(names.split(' '), Action::Allow, Vec::new());
        }
        let families = CAPABILITY_FAMILIES.into_iter().filter(|(capability, _)| has(*capability));
        for family in families.flat_map(|(_, families)| families) {
            profile.rule(["socket"], Action::Allow, equals(0, *family as u64));
        }
        for request in PROJECT_REQUESTS.into_iter().filter(|_| has(LINUX_IMMUTABLE)) {
            profile.rule(["ioctl"], Action::Allow, equals(1, request));
        }
        // In the node's PID namespace, tracing would reach processes outside of the container.
        if privileges.host_pids && !has(SYS_PTRACE) {
            profile.rule(TRACING.split(' '), Action::Errno(libc::EPERM as u16), Vec::new());
        }
        profile.rules.extend(defaults);
        profile
    }

    /// Reads a profile in JSON. The format is the `linux.seccomp` of the OCI runtime specification and what Docker
    /// reads, without what asks somebody else at run time:
    ///
    /// | field | |
    /// |---|---|
    /// | `defaultAction`, `defaultErrnoRet` | required; EPERM |
    /// | `architectures` or `archMap` | optional; must name this machine's. Others in it are never let in |
    /// | `syscalls[].names`, `name` | one or the other. Names of calls that only other machines have mean nothing |
    /// | `syscalls[].action`, `errnoRet` | required; EPERM |
    /// | `syscalls[].args[]` | `index`, `value`, `valueTwo`, `op`; all must hold, but see [`split_rules`](Self::split_rules) |
    /// | `syscalls[].includes`, `excludes` | `arches`, `caps` (as if the task had none), `minKernel` |
    /// | `syscalls[].comment` | |
    ///
    /// Actions are `SCMP_ACT_` `ALLOW`, `LOG`, `ERRNO`, `TRAP`, `KILL`, `KILL_THREAD`, `KILL_PROCESS`. Comparisons are
    /// `SCMP_CMP_` `NE`, `LT`, `LE`, `EQ`, `GE`, `GT`, `MASKED_EQ` (`value` is the mask, `valueTwo` the result).
    /// Anything else is an error. Of several rules for one call the first counts that applies. If `defaultAction` denies, a
    /// call that is newer than every call in the profile gets ENOSYS.
    pub fn parse(json: &str) -> Result<Profile, ProfileError> {
        json::parse(json)
    }

    /// The rules, such as `syscalls[3]`, of which each condition applies alone because two are about the same argument. That is
    /// how runc reads them; such a rule applies to more calls than if all of its conditions had to hold.
    pub fn split_rules(&self) -> &[String] {
        &self.split
    }

    /// Compiles the profile; an error if it is too long for the kernel.
    pub fn compile(&self) -> Result<Program, ProgramError> {
        let otherwise = self.otherwise.value();
        let mut decisions = BTreeMap::<u32, assemble::Decision>::new();
        let mut settled = std::collections::BTreeSet::new();
        for rule in &self.rules {
            for &number in &rule.numbers {
                if settled.contains(&number) {
                    continue;
                }
                let decision = decisions
                    .entry(number)
                    .or_insert_with(|| assemble::Decision { clauses: Vec::new(), otherwise });
                if rule.conditions.is_empty() {
                    decision.otherwise = rule.action.value();
                    settled.insert(number);
                } else {
                    decision.clauses.push((rule.conditions.clone(), rule.action.value()));
                }
            }
        }
        let program = assemble::assemble(&decisions, otherwise, self.newest + 1, self.unknown.value());
        Program::check(program.len())?;
        Ok(Program(program))
    }

    fn rule<'a>(
        &mut self,
        names: impl IntoIterator<Item = &'a str>,
        action: Action,
        conditions: Vec<Condition>,
    ) {
        let number = |name| match table::look_up(name) {
            Named::Number(number) => Some(number),
            Named::Foreign | Named::Unknown => None,
        };
        self.rules.push(Rule { numbers: names.into_iter().filter_map(number).collect(), action, conditions });
    }
}

impl Program {
    /// Reads an array of `struct sock_filter` in this machine's byte order. Whether its instructions make sense is for
    /// the kernel to say when it is installed.
    pub fn from_bytes(bytes: &[u8]) -> Result<Program, ProgramError> {
        let (instructions, rest) = bytes.as_chunks();
        if bytes.is_empty() || !rest.is_empty() {
            return Err(ProgramError::Length(bytes.len()));
        }
        Program::check(instructions.len())?;
        let read = |bytes: &[u8; size_of::<libc::sock_filter>()]| libc::sock_filter {
            code: u16::from_ne_bytes([bytes[0], bytes[1]]),
            jt: bytes[2],
            jf: bytes[3],
            k: u32::from_ne_bytes([bytes[4], bytes[5], bytes[6], bytes[7]]),
        };
        Ok(Program(instructions.iter().map(read).collect()))
    }

    /// The program as [`from_bytes`](Self::from_bytes) reads it.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.0.len() * size_of::<libc::sock_filter>());
        for instruction in &self.0 {
            bytes.extend(instruction.code.to_ne_bytes());
            bytes.extend([instruction.jt, instruction.jf]);
            bytes.extend(instruction.k.to_ne_bytes());
        }
        bytes
    }

    /// How many instructions it has.
    #[allow(clippy::len_without_is_empty, reason = "no program is empty")]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn instructions(&self) -> &[libc::sock_filter] {
        &self.0
    }

    fn check(instructions: usize) -> Result<(), ProgramError> {
        if instructions > INSTRUCTIONS_MAX { Err(ProgramError::TooLong(instructions)) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests;
