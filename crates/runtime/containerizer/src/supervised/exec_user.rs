//! Resolves the user of an exec, by the rules of a launch in the same container.

use std::fs::{self, File};
use std::io::Read;
use std::os::fd::{AsRawFd, OwnedFd};

use proffer_launcher::{User, open_confined};
use proffer_types::LaunchId;
use proffer_wire::supervisor::v1 as pb;
use rustix::fs::{FileType, Mode, OFlags, ResolveFlags, fstat, fstatfs, open};

use super::confine::Confinement;
use super::machine::Machine;
use super::user::Account;
use crate::{ExecSpec, Users};

/// The largest /etc/passwd or /etc/group that is read.
const FILE_BYTES_MAX: u64 = 4 << 20;

impl Machine {
    /// The ids of `spec.user`, and the variables that describe that user.
    pub(super) fn exec_user(
        &mut self,
        launch: LaunchId,
        spec: &ExecSpec,
    ) -> Result<(pb::ExecUser, Vec<String>), String> {
        let private = matches!(&self.confinement, Confinement::Cgroups(tree) if tree.has_ids(launch));
        if (private || spec.is_elevated) && spec.has_image {
            let root =
                root_of(&self.confinement, launch, spec.is_elevated).ok_or("the task is not running")?;
            let [passwd, group] =
                ["etc/passwd", "etc/group"].map(|path| read(&root, path).unwrap_or_default());
            let User { uid, gid, mut groups, home } =
                User::find(&spec.user, &passwd, &group).map_err(|error| error.to_string())?;
            groups.retain(|gid| *gid < Users::RANGE);
            return Ok((pb::ExecUser { uid, gid, groups }, vec![format!("HOME={home}")]));
        }
        let found = self.accounts.find(&spec.user, private, &self.options.task_users);
        let Account { uid, gid } = found.map_err(|why| why.to_string())?;
        let name = super::user::login(&spec.user);
        let env = ["USER", "LOGNAME"].into_iter().filter(|_| !spec.has_image);
        let env = env.map(|variable| format!("{variable}={name}")).collect();
        Ok((pb::ExecUser { uid, gid, groups: Vec::new() }, env))
    }
}

/// A container's PID 1. Other processes may have changed their root or their user.
pub(super) fn first_process(confinement: &Confinement, launch: LaunchId) -> Option<i32> {
    let Confinement::Cgroups(tree) = confinement else { return None };
    let is_first = |pid: &i32| {
        let status = fs::read(format!("/proc/{pid}/status")).unwrap_or_default();
        String::from_utf8_lossy(&status)
            .lines()
            .any(|line| line.starts_with("NSpid:") && line.ends_with("\t1"))
    };
    tree.group(launch).processes().ok()?.into_iter().find(is_first)
}

fn root_of(confinement: &Confinement, launch: LaunchId, is_elevated: bool) -> Option<OwnedFd> {
    let Confinement::Cgroups(tree) = confinement else { return None };
    // It may have the node's PID namespace.
    let any = || tree.group(launch).processes().ok().filter(|_| is_elevated)?.into_iter().min();
    let pid = first_process(confinement, launch).or_else(any)?;
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = open(format!("/proc/{pid}/root"), flags, Mode::empty()).ok()?;
    // The pid may have been reused meanwhile.
    confinement.holds(launch, pid).then_some(root)
}

/// Reads a file that the task controls. It is inspected before it is opened: a link can lead to a pipe, a device, or a file
/// of the kernel that only the node's root may read.
fn read(root: &OwnedFd, path: &str) -> Option<String> {
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let found = open_confined(root, path, OFlags::PATH, resolve).ok()?;
    let stat = fstat(&found).ok()?;
    #[allow(clippy::unnecessary_cast, reason = "the types differ between C libraries")]
    let is_kernels = [libc::PROC_SUPER_MAGIC as i64, libc::SYSFS_MAGIC as i64]
        .contains(&(fstatfs(&found).ok()?.f_type as i64));
    if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile || stat.st_size == 0 || is_kernels {
        return None;
    }
    // Without NONBLOCK, a lease that the task holds would make this wait.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(open(format!("/proc/self/fd/{}", found.as_raw_fd()), flags, Mode::empty()).ok()?);
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}
