//! Makes a container's mount namespace: a copy of the template, with the container's own mounts in it. This is done as the
//! host's root. All paths are in the template, which no task can change; no path is resolved in a directory that a task can
//! write to (CVE-2021-30465, CVE-2024-45310).
//!
//! A container with a root of its own is made alike, from the template without the host's files. At the end its mounts are
//! moved into that root, so that both kinds have the same protections.

use std::ffi::CStr;
use std::os::fd::RawFd;

use crate::bare;
use crate::child::{Failed, step};
use crate::error::Step;
use crate::graft;
use crate::request::{CgroupPlaced, Placed, Plan};
use crate::sys::{self, Errno, check_int};

/// `SANDBOX_PATH` as the kernel reads it.
const SANDBOX_TARGET: &CStr = c"/mnt/proffer/sandbox";

/// Makes the mount namespace of a new container and enters it.
pub(crate) fn enter(plan: &Plan) -> Result<(), Failed> {
    // While this process is still in the host's mount namespace, to which the directory belongs.
    let tmp = if plan.tmp >= 0 { step(Step::MountTmp, tmp_on_disk(plan.tmp, plan.owner))? } else { -1 };
    let shared = if plan.share >= 0 { share(plan.share)? } else { -1 };
    if !plan.hostname.is_null() {
        // SAFETY: a C string of the arena.
        let result = unsafe { libc::sethostname(plan.hostname, sys::strlen(plan.hostname)) };
        step(Step::Hostname, check_int(result))?;
    }
    step(Step::EnterTemplate, sys::setns(plan.template, libc::CLONE_NEWNS))?;
    // All that follows is mounted in a copy of the template. The cgroup namespace is made here because the process has
    // entered its cgroups: they become the root of the namespace (CVE-2022-0492).
    // SAFETY: integers only.
    step(Step::Unshare, check_int(unsafe { libc::unshare(libc::CLONE_NEWNS | libc::CLONE_NEWCGROUP) }))?;

    if plan.network >= 0 {
        step(Step::EnterNetwork, sys::setns(plan.network, libc::CLONE_NEWNET))?;
    }
    if plan.network >= 0 || plan.unconfined {
        step(Step::MountSys, own_sys(plan.unconfined))?;
    }
    if plan.dev >= 0 {
        // Before /dev/shm and /dev/pts, which it would hide.
        step(Step::MountDev, sys::move_mount(plan.dev, c"/dev"))?;
    }

    let quiet = libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;
    // A new instance, mounted on a directory of the template, which no image or volume can have replaced
    // (CVE-2019-16884, CVE-2019-19921, CVE-2023-27561, CVE-2023-28642).
    let hidden = plan.hides_processes.then_some(c"hidepid=invisible");
    step(Step::MountProc, sys::mount(Some(c"proc"), c"/proc", Some(c"proc"), quiet, hidden))?;
    if !plan.unconfined {
        step(Step::MaskProc, mask_proc(plan))?;
    }
    let open = libc::MS_NOSUID | libc::MS_NODEV;
    let tmpfs = |path, flags, options| {
        // SAFETY: a C string of the arena.
        sys::mount(Some(c"tmpfs"), path, Some(c"tmpfs"), flags, Some(unsafe { CStr::from_ptr(options) }))
    };
    if tmp >= 0 {
        step(Step::MountTmp, sys::move_mount(tmp, c"/tmp"))?;
        step(Step::CloseRange, sys::close(tmp))?;
    } else if plan.root < 0 {
        step(Step::MountTmp, tmpfs(c"/tmp", open, plan.open_to_all))?;
    }
    if shared >= 0 {
        step(Step::MountShm, sys::move_mount(shared, c"/dev/shm"))?;
    } else {
        step(Step::MountShm, tmpfs(c"/dev/shm", quiet, plan.shm_options))?;
    }
    // The kernel allows 3,072 terminals for all instances of devpts together, apart from the host's.
    let options = c"newinstance,ptmxmode=0666,mode=0620,max=64";
    let flags = libc::MS_NOSUID | libc::MS_NOEXEC;
    let pts = sys::mount(Some(c"devpts"), c"/dev/pts", Some(c"devpts"), flags, Some(options));
    step(Step::MountPts, pts)?;
    if plan.sandbox >= 0 {
        step(Step::MountSandbox, sys::move_mount(plan.sandbox, SANDBOX_TARGET))?;
    }
    for index in 0..plan.mount_count {
        // SAFETY: within the array that was copied with this length.
        let Placed { fd, target } = unsafe { &*plan.mounts.add(index) };
        // SAFETY: a C string of the arena.
        step(Step::MountSandbox, sys::move_mount(*fd, unsafe { CStr::from_ptr(*target) }))?;
    }
    if shared >= 0 {
        step(Step::CloseRange, sys::close(shared))?;
    }
    for index in 0..plan.cgroup_count {
        // SAFETY: within the array that was copied with this length.
        let CgroupPlaced { kind, target, options } = unsafe { &*plan.cgroups.add(index) };
        // SAFETY: C strings of the arena.
        let [kind, target, options] = [kind, target, options].map(|text| unsafe { CStr::from_ptr(*text) });
        let mounted = sys::mount(Some(kind), target, Some(kind), quiet | libc::MS_RDONLY, Some(options));
        step(Step::MountCgroup, mounted)?;
    }
    if plan.root >= 0 {
        enter_root(plan.root, plan.tmp >= 0, plan.allows_setuid)?;
    }
    // SAFETY: the array was copied with this length.
    graft::attach_all(unsafe { std::slice::from_raw_parts(plan.grafts, plan.graft_count) })
}

/// Makes a detached mount the root, with what was mounted before moved into it.
///
/// An image may have a link, a file or nothing where those mounts go. So no name of the root is resolved but by
/// `open_directory`, which follows no link: what is not a directory there is an error (CVE-2019-19921, CVE-2021-30465).
///
/// The new root covers the old one, which is an empty read-only directory that nothing leads to: the kernel climbs over
/// roots that lie on each other, and only who may unmount in this namespace could uncover it. pivot_root(2) would remove
/// it, but looks at every thread of the machine, with a lock that each fork takes, and would make launches slower on a
/// node the more it runs.
fn enter_root(root: RawFd, own_tmp: bool, allows_setuid: bool) -> Result<(), Failed> {
    // Of what comes with an image, no device and no set-user-id bit counts.
    let harmless = libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV;
    step(Step::MountRoot, sys::mount_setattr(root, true, harmless, None))?;
    if allows_setuid {
        // Not in volumes. The kernel honours the bit only for an owner in the user namespace, and only in this mount namespace.
        step(Step::MountRoot, sys::allow_setuid(root))?;
    }
    // First of all, because the kernel mounts nothing in a detached mount (until Linux 6.15).
    step(Step::MountRoot, sys::move_mount(root, c"/"))?;
    let tmp = own_tmp.then_some(&bare::TMP);
    for place in bare::PLACES.iter().chain(tmp) {
        let target = step(Step::RootPlace, sys::open_directory(root, place.below))?;
        step(Step::RootPlace, sys::move_mount_onto(place.path, target))?;
        step(Step::CloseRange, sys::close(target))?;
    }
    // SAFETY: an integer and a C string.
    unsafe {
        step(Step::EnterRoot, check_int(libc::fchdir(root)))?;
        step(Step::EnterRoot, check_int(libc::chroot(c".".as_ptr()))).map(drop)
    }
}

/// Mounts a sysfs that shows the devices of this process's network namespace; the template's shows the host's, whose
/// names a cover could not hide, for they are in the directory of each device. It costs 30 µs, a tenth of what making a
/// network namespace does.
fn own_sys(unconfined: bool) -> Result<(), Errno> {
    let quiet = libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;
    // On /tmp first, where nothing is mounted yet, because the template's is still needed.
    let flags = if unconfined { quiet } else { quiet | libc::MS_RDONLY };
    sys::mount(Some(c"sysfs"), c"/tmp", Some(c"sysfs"), flags, None)?;
    for place in [c"/tmp/firmware", c"/tmp/devices/virtual/powercap"].into_iter().filter(|_| !unconfined) {
        present(sys::mount(Some(c"/run"), place, None, libc::MS_BIND, None))?;
    }
    // With cgroup v2 nothing is mounted there yet.
    match sys::mount(Some(c"/sys/fs/cgroup"), c"/tmp/fs/cgroup", None, libc::MS_MOVE, None) {
        Ok(()) | Err(libc::EINVAL) => {}
        Err(errno) => return Err(errno),
    }
    sys::mount(Some(c"/tmp"), c"/sys", None, libc::MS_MOVE, None)
}

/// Whether there was something to mount on.
fn present(mounted: Result<(), Errno>) -> Result<bool, Errno> {
    match mounted {
        Err(libc::ENOENT) => Ok(false),
        other => other.map(|()| true),
    }
}

/// Makes the container's /tmp in `dir`, for every user of the container, and returns it as a detached mount.
fn tmp_on_disk(dir: RawFd, owner: u32) -> Result<RawFd, Errno> {
    let name = c"tmp";
    // SAFETY: a C string.
    match check_int(unsafe { libc::mkdirat(dir, name.as_ptr(), 0o700) }) {
        Err(errno) if errno != libc::EEXIST => return Err(errno),
        // The mask would take others' right to write from a new directory.
        // SAFETY: as above.
        _ => check_int(unsafe { libc::fchmodat(dir, name.as_ptr(), 0o1777, 0) })?,
    };
    if owner != 0 {
        // SAFETY: as above.
        check_int(unsafe { libc::fchownat(dir, name.as_ptr(), owner, owner, libc::AT_SYMLINK_NOFOLLOW) })?;
    }
    let mount = sys::open_tree_clone(dir, name, false)?;
    sys::mount_setattr(mount, false, libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV, None)?;
    Ok(mount)
}

/// Enters the namespaces of a running container.
pub(crate) fn join(plan: &Plan) -> Result<(), Failed> {
    let own = libc::CLONE_NEWNS | libc::CLONE_NEWIPC | libc::CLONE_NEWUTS | libc::CLONE_NEWCGROUP;
    // Often the host's, in which this process is already.
    step(Step::Join, sys::setns(plan.join, own | libc::CLONE_NEWNET))
}

/// Enters the IPC namespace of another container, given by its pidfd, and returns its /dev/shm as a detached mount.
fn share(container: RawFd) -> Result<RawFd, Failed> {
    step(Step::Share, sys::setns(container, libc::CLONE_NEWIPC | libc::CLONE_NEWNS))?;
    step(Step::Share, sys::open_tree_clone(libc::AT_FDCWD, c"/dev/shm", false))
}

/// Files of /proc that all users could read: they tell which keys exist and when somebody types. Each mask takes some 20 µs of
/// a launch, so files that only user 0 can read are masked for user 0 only.
const HIDDEN_FILES: [&CStr; 2] = [c"/proc/interrupts", c"/proc/keys"];
/// Files that the host's user 0 owns and could write to even without capabilities: a writable core_pattern is a way to run a
/// program on the host.
const ROOT_READ_ONLY: [&CStr; 8] = [
    c"/proc/sys",
    c"/proc/sysrq-trigger",
    c"/proc/irq",
    c"/proc/bus",
    c"/proc/fs",
    c"/proc/driver",
    c"/proc/dynamic_debug",
    c"/proc/mtrr",
];
/// Files that the host's user 0 alone could read.
const HOST_ROOT_HIDDEN_FILES: [&CStr; 3] = [c"/proc/kcore", c"/proc/kmsg", c"/proc/timer_list"];
/// What is hidden from user 0 of a user namespace too, because its permissions would not keep that user out.
const ROOT_HIDDEN_DIRS: [&CStr; 3] = [c"/proc/acpi", c"/proc/asound", c"/proc/scsi"];
const ROOT_HIDDEN_FILES: [&CStr; 2] = [c"/proc/latency_stats", c"/proc/sched_debug"];

/// Masks files and directories of /proc by binding an empty file or directory of the template over them. The template is
/// read-only and no code of the task has run yet, so nothing can be exchanged meanwhile (CVE-2025-31133, CVE-2025-52881; in
/// youki CVE-2025-62161 and CVE-2025-62596).
fn mask_proc(plan: &Plan) -> Result<(), Errno> {
    let flags = libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;
    let bind = |source, path| present(sys::mount(Some(source), path, None, libc::MS_BIND, None));
    for path in HIDDEN_FILES {
        bind(c"/dev/null", path)?;
    }
    if plan.uid != 0 {
        return Ok(());
    }
    for path in ROOT_HIDDEN_DIRS {
        bind(c"/run", path)?;
    }
    for path in ROOT_HIDDEN_FILES {
        bind(c"/dev/null", path)?;
    }
    // User 0 of a user namespace is an ordinary user of the host, who owns nothing here.
    if plan.user_namespace >= 0 {
        return Ok(());
    }
    // What is bound is as read-only as the mount that it is taken from, which costs less than to change each.
    let remount =
        |more| sys::mount(None, c"/proc", None, libc::MS_BIND | libc::MS_REMOUNT | flags | more, None);
    remount(libc::MS_RDONLY)?;
    for path in ROOT_READ_ONLY {
        bind(path, path)?;
    }
    remount(0)?;
    for path in HOST_ROOT_HIDDEN_FILES {
        bind(c"/dev/null", path)?;
    }
    Ok(())
}
