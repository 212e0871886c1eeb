//! Acts in a container's file system and network without a process in it, so that its image needs no tools.
//!
//! A short-lived thread takes the task's ids and drops its capabilities, so the kernel checks each access as it would the task's.

use std::fs::{self, File};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{io, thread};

use nix::sched::{CloneFlags, setns};
use proffer_launcher::open_confined;
use rustix::fs::{Gid, OFlags, ResolveFlags, Uid, fstat, fstatfs};
use rustix::thread::{
    CapabilitySet, CapabilitySets, capabilities, set_capabilities, set_thread_groups, set_thread_res_gid,
    set_thread_res_uid,
};

/// A container's root, network and user.
#[derive(Debug)]
pub struct Inside {
    root: File,
    network: Option<File>,
    uid: u32,
    gid: u32,
    groups: Vec<u32>,
    /// The ids of its user namespace, if its user is root there.
    subordinates: Range<u32>,
}

impl Inside {
    /// For a task without namespaces, whose user owns its sandbox.
    pub(crate) fn on_host(sandbox: &Path) -> Option<Self> {
        let owner = fs::symlink_metadata(sandbox).ok()?;
        Some(Self {
            root: File::open("/").ok()?,
            network: None,
            uid: owner.uid(),
            gid: owner.gid(),
            groups: Vec::new(),
            subordinates: 0..0,
        })
    }

    /// The caller must check afterwards that the pid has not been reused.
    pub(crate) fn of_process(pid: i32) -> Option<Self> {
        let path = |name: &str| format!("/proc/{pid}/{name}");
        let numbers =
            |text: &str| Vec::from_iter(text.split_whitespace().filter_map(|it| it.parse::<u32>().ok()));
        let status = String::from_utf8_lossy(&fs::read(path("status")).ok()?).into_owned();
        let ids = |key| status.lines().find_map(|line| line.strip_prefix(key)).map(numbers);
        let (uid, gid, groups) = (*ids("Uid:")?.get(1)?, *ids("Gid:")?.get(1)?, ids("Groups:")?);
        let subordinates = match numbers(&fs::read_to_string(path("uid_map")).ok()?)[..] {
            [0, first, count] if first == uid && first > 0 => first..first.checked_add(count)?,
            _ => 0..0,
        };
        Some(Self {
            root: File::open(path("root")).ok()?,
            network: Some(File::open(path("ns/net")).ok()?),
            uid,
            gid,
            groups,
            subordinates,
        })
    }

    /// A thread cannot enter a user namespace, and so lacks the capabilities of its root. It becomes the owner of a path instead,
    /// as that root could.
    pub fn act_as_owner(&mut self, path: &Path) {
        let nearest = path.ancestors().find_map(|path| fstat(self.resolve(path).ok()?).ok());
        if let Some(it) =
            nearest.filter(|it| [it.st_uid, it.st_gid].iter().all(|id| self.subordinates.contains(id)))
        {
            (self.uid, self.gid) = (it.st_uid, it.st_gid);
        }
    }

    /// Finds a path without opening it. Links stay within the container's root.
    ///
    /// # Errors
    /// Also for a file of the kernel, whose content depends on the process that reads it.
    pub fn resolve(&self, path: &Path) -> io::Result<OwnedFd> {
        let (path, how) = (Path::new(".").join(path), ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS);
        let found = open_confined(&self.root, &path, OFlags::PATH, how)?;
        // The kernel's own file systems have no blocks. Nor has a tmpfs without a limit.
        let system = fstatfs(&found)?;
        if system.f_blocks == 0 && i128::from(system.f_type) != i128::from(libc::TMPFS_MAGIC) {
            return Err(io::Error::other("it is a file of the kernel; read it with `proffer exec`"));
        }
        Ok(found)
    }

    /// Runs `work` as the task's user, in its network.
    ///
    /// # Errors
    /// The kernel refuses the thread or its new identity.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        let enter = || {
            if let Some(network) = &self.network {
                setns(network, CloneFlags::CLONE_NEWNET)?;
            }
            if rustix::process::geteuid().is_root() {
                // The real and saved ids stay, or the task could send signals to the agent.
                set_thread_groups(&Vec::from_iter(self.groups.iter().map(|gid| Gid::from_raw(*gid))))?;
                set_thread_res_gid(Gid::ROOT, Gid::from_raw(self.gid), Gid::ROOT)?;
                set_thread_res_uid(Uid::ROOT, Uid::from_raw(self.uid), Uid::ROOT)?;
                set_capabilities(
                    None,
                    CapabilitySets { effective: CapabilitySet::empty(), ..capabilities(None)? },
                )?;
                // A change of ids resets this for the whole process.
                nix::sys::prctl::set_dumpable(false)?;
            }
            Ok(work())
        };
        thread::scope(|scope| {
            thread::Builder::new()
                .spawn_scoped(scope, enter)?
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }
}
