//! The cgroup files that a container sees: those of its own groups, read-only, where language runtimes look for limits.
//!
//! Each hierarchy is mounted from inside the container's cgroup namespace, whose root is the container's group, so that
//! no group above or beside it is there. On v1 only those hierarchies are mounted in which the caller put the container
//! into a group: in any other one, the namespace's root may be a group that has those of others below it.

use std::collections::BTreeMap;
use std::fs;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::symlink;
use std::path::Path;

use crate::error::{Error, Step};
use crate::spawn::errno_of;
use crate::sys;

/// Where programs look.
pub(crate) const PLACE: &str = "/sys/fs/cgroup";
/// The v1 controllers that are shown. HotSpot ignores all limits unless it finds the first four.
const SHOWN: [&str; 5] = ["memory", "cpu", "cpuacct", "cpuset", "pids"];
/// Options of a mounted hierarchy that are no controllers but must be given again, or the kernel logs a warning.
const FLAGS: [&str; 4] = ["noprefix", "xattr", "cpuset_v2_mode", "favordynmods"];
/// Options that must not be given again.
const DROPPED: [&str; 4] = ["rw", "ro", "seclabel", "clone_children"];

/// The v1 hierarchies of this machine that containers may see, by the device number of their file system.
#[derive(Debug, Default)]
pub(crate) struct Hierarchies(BTreeMap<u64, Hierarchy>);

#[derive(Debug, PartialEq, Eq)]
struct Hierarchy {
    /// The directory for it in a container, named as on the host of most distributions: `cpu,cpuacct`.
    target: String,
    controllers: Vec<String>,
    /// What it is mounted with.
    options: String,
}

/// One mount for a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CgroupMount<'a> {
    /// The file system: `cgroup` or `cgroup2`.
    pub(crate) kind: &'static str,
    pub(crate) target: &'a str,
    pub(crate) options: &'a str,
}

impl Hierarchies {
    /// Finds those that are mounted on this machine.
    pub(crate) fn detect() -> Hierarchies {
        Hierarchies::parse(&fs::read_to_string("/proc/self/mountinfo").unwrap_or_default())
    }

    fn parse(mountinfo: &str) -> Hierarchies {
        Hierarchies(mountinfo.lines().filter_map(hierarchy).collect())
    }

    /// Makes the directories that the hierarchies are mounted on; in the template.
    pub(crate) fn make_places(&self) -> Result<(), Error> {
        if self.0.is_empty() {
            return Ok(());
        }
        let at = |errno| Error::at(Step::TemplateMount, PLACE, errno);
        let flags = libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;
        let (tmpfs, place) = (Some(c"tmpfs"), c"/sys/fs/cgroup");
        sys::mount(tmpfs, place, tmpfs, flags, Some(c"mode=0755,size=64k")).map_err(at)?;
        for Hierarchy { target, controllers, .. } in self.0.values() {
            fs::create_dir(target).map_err(|error| at(errno_of(&error)))?;
            if let [_, _, ..] = controllers[..] {
                // Some programs know each controller by its own name only.
                for name in controllers {
                    symlink(controllers.join(","), Path::new(PLACE).join(name))
                        .map_err(|error| at(errno_of(&error)))?;
                }
            }
        }
        sys::mount(None, place, None, libc::MS_REMOUNT | libc::MS_RDONLY | flags, None).map_err(at)
    }

    /// What a container sees that enters these groups: files of v1, or else a directory of v2.
    pub(crate) fn mounts(&self, v2: Option<BorrowedFd<'_>>, v1: &[BorrowedFd<'_>]) -> Vec<CgroupMount<'_>> {
        let unified =
            v2.filter(|_| v1.is_empty()).map(|_| CgroupMount { kind: "cgroup2", target: PLACE, options: "" });
        let devices = v1.iter().filter_map(|file| Some(nix::sys::stat::fstat(file.as_fd()).ok()?.st_dev));
        let shown = devices.filter_map(|device| self.0.get(&device)).map(|hierarchy| CgroupMount {
            kind: "cgroup",
            target: &hierarchy.target,
            options: &hierarchy.options,
        });
        unified.into_iter().chain(shown).collect()
    }
}

/// The hierarchy of a line of mountinfo, if it is one that is shown.
fn hierarchy(line: &str) -> Option<(u64, Hierarchy)> {
    let (left, right) = line.split_once(" - ")?;
    let (major, minor) = left.split(' ').nth(2)?.split_once(':')?;
    let mut right = right.split(' ');
    let all = right.next().filter(|kind| *kind == "cgroup").and_then(|_| right.nth(1))?.split(',');
    let given = all.filter(|option| !DROPPED.contains(option) && !option.contains('=')).collect::<Vec<_>>();
    let controllers = given.iter().filter(|option| !FLAGS.contains(option)).map(|name| (*name).to_owned());
    let controllers = controllers.collect::<Vec<_>>();
    let shown = controllers.iter().any(|name| SHOWN.contains(&name.as_str()));
    let target = format!("{PLACE}/{}", controllers.join(","));
    let device = libc::makedev(major.parse().ok()?, minor.parse().ok()?);
    shown.then(|| (device, Hierarchy { target, controllers, options: given.join(",") }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hierarchies_are_mounted_again_as_they_are() {
        let Hierarchies(found) = Hierarchies::parse(
            "31 30 0:27 / /sys/fs/cgroup/cpu,cpuacct rw shared:5 - cgroup cgroup rw,xattr,cpu,cpuacct\n\
             32 30 0:28 /docker/1 /elsewhere rw - cgroup cgroup rw,memory,clone_children,release_agent=/x\n\
             33 30 0:29 / /sys/fs/cgroup/devices rw - cgroup cgroup rw,devices\n\
             34 30 0:30 / /sys/fs/cgroup/systemd rw - cgroup cgroup rw,xattr,name=systemd\n\
             35 30 0:31 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw,nsdelegate\n\
             36 30 0:32 / /memory rw - tmpfs tmpfs rw,memory\n",
        );
        let of =
            |minor| found.get(&libc::makedev(0, minor)).map(|it| (it.target.as_str(), it.options.as_str()));
        assert_eq!(of(27), Some(("/sys/fs/cgroup/cpu,cpuacct", "xattr,cpu,cpuacct")));
        assert_eq!(of(28), Some(("/sys/fs/cgroup/memory", "memory")));
        assert_eq!(found.len(), 2);
    }
}
