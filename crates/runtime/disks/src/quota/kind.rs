//! Finds out how a disk can limit directories, or what an operator would have to do.

use std::fmt;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

use rustix::fs::{AtFlags, StatxFlags, fstatfs, statx};

use crate::quota::groups::Groups;
use crate::quota::limiter::Limiter;
use crate::quota::projects::Projects;
use crate::quota::{Error, open, sys};

/// What limits directories on a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Project quotas, of ext4, xfs and others.
    Projects,
    /// The quota groups of btrfs.
    Groups,
    /// Nothing. The text, whole sentences, tells an operator why, and what to type.
    Nothing(String),
}

impl Kind {
    /// Looks at the disk with `dir`, and changes nothing.
    ///
    /// # Errors
    /// If the directory cannot be used.
    pub fn of(dir: &Path) -> Result<Self, Error> {
        Ok(find(dir)?.0)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Projects => f.write_str("project quotas"),
            Self::Groups => f.write_str("quota groups of btrfs"),
            Self::Nothing(why) => f.write_str(why),
        }
    }
}

const BTRFS_MAGIC: u64 = 0x9123_683e;

/// What the disk with `work` can do.
pub(crate) fn find(work: &Path) -> Result<(Kind, Option<Box<dyn Limiter>>), Error> {
    let dir = open(work)?;
    let mount = Mount::of(dir.as_fd(), work)?;
    let filesystem = fstatfs(&dir).map_err(Error::path("inspect the file system of", work))?;
    if filesystem.f_type as u64 == BTRFS_MAGIC {
        return match Groups::open(dir) {
            Ok(Some(groups)) => Ok((Kind::Groups, Some(Box::new(groups)))),
            Ok(None) => Ok(nothing(mount.advice(false))),
            Err(error) => refused(error),
        };
    }
    if !sys::has_quotactl_fd() {
        return Ok(nothing("This kernel cannot limit directories: update it to Linux 5.14 or later."));
    }
    let state = match sys::project_state(dir.as_fd()) {
        // The file system has no quotas, or none of them are switched on.
        Err(error) if error.raw_os_error() == Some(libc::ENOSYS) => sys::ProjectState::default(),
        state => state.map_err(Error::path("query the quotas of", work))?,
    };
    if !state.limits {
        return Ok(nothing(mount.advice(state.counts)));
    }
    if let Err(error) = sys::project(dir.as_fd(), 0) {
        return refused(error);
    }
    let (project, _) = sys::project_of(dir.as_fd()).map_err(Error::path("read the project of", work))?;
    if project != 0 {
        return Ok(nothing(format!(
            "{} belongs to project {project}, and what containers write would no longer count there: give the agent \
             a directory without a project, for which `lsattr -pd DIRECTORY` shows 0.",
            work.display()
        )));
    }
    Ok((Kind::Projects, Some(Box::new(Projects::new(dir)))))
}

fn nothing(why: impl Into<String>) -> (Kind, Option<Box<dyn Limiter>>) {
    (Kind::Nothing(why.into()), None)
}

fn refused(error: io::Error) -> Result<(Kind, Option<Box<dyn Limiter>>), Error> {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            Ok(nothing("The agent may not limit directories: run it as root, with CAP_SYS_ADMIN."))
        }
        _ => Err(Error::kernel("test the disk's quotas")(error)),
    }
}

/// A line of /proc/thread-self/mountinfo.
#[derive(Debug, PartialEq, Eq)]
struct Mount {
    work: String,
    /// Where it is mounted.
    point: String,
    /// `ext4`
    filesystem: String,
    device: String,
}

impl Mount {
    fn of(dir: BorrowedFd<'_>, work: &Path) -> Result<Self, Error> {
        let found =
            statx(dir, c"", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID).map_err(Error::path("look at", work))?;
        let file = "/proc/thread-self/mountinfo";
        let table = std::fs::read_to_string(file).map_err(Error::path("read", file))?;
        let missing = || io::Error::new(io::ErrorKind::NotFound, format!("no mount {}", found.stx_mnt_id));
        Self::parse(&table, found.stx_mnt_id, work).ok_or_else(missing).map_err(Error::path("read", file))
    }

    fn parse(table: &str, id: u64, work: &Path) -> Option<Self> {
        let id = id.to_string();
        let line = table.lines().find(|line| line.split(' ').next() == Some(&id))?;
        let (mount, disk) = line.split_once(" - ")?;
        let mut disk = disk.split(' ');
        Some(Self {
            work: work.display().to_string(),
            point: mount.split(' ').nth(4)?.to_owned(),
            filesystem: disk.next()?.to_owned(),
            device: disk.next()?.to_owned(),
        })
    }

    /// Why directories cannot be limited, and what to type. `counts` says that project quotas count but do not limit.
    fn advice(&self, counts: bool) -> String {
        let Self { work, point, filesystem, device } = self;
        let is_root = point == "/";
        match filesystem.as_str() {
            "ext4" if counts => format!(
                "{work} is on ext4 with project quotas that only count. Run `quotaon -P {point}`, and add the mount \
                 option prjquota in /etc/fstab."
            ),
            "ext4" if is_root => format!(
                "{work} is on ext4 without project quotas. Since it is the root file system, start a rescue system \
                 and run `tune2fs -O project,quota -Q prjquota {device}` there, then add the mount option prjquota in \
                 /etc/fstab. Or give the agent a disk of its own."
            ),
            "ext4" => format!(
                "{work} is on ext4 without project quotas. Stop the agent, run `umount {point}`, `tune2fs -O \
                 project,quota -Q prjquota {device}` and `mount -o prjquota {device} {point}`, and add the mount option \
                 prjquota in /etc/fstab."
            ),
            "xfs" if counts => format!(
                "{work} is on xfs with project quotas that only count. Run `xfs_quota -x -c 'enable -p' {point}`, and \
                 replace the mount option pqnoenforce by prjquota in /etc/fstab."
            ),
            "xfs" if is_root => format!(
                "{work} is on xfs without project quotas. Since it is the root file system, add rootflags=prjquota to \
                 the kernel's command line and restart the machine."
            ),
            "xfs" => format!(
                "{work} is on xfs without project quotas. Stop the agent, run `umount {point}` and `mount -o prjquota \
                 {device} {point}`, and add the mount option prjquota in /etc/fstab. Remounting is not enough."
            ),
            "btrfs" => format!(
                "{work} is on btrfs without quotas. Run `btrfs quota enable {point}`; with `--simple`, from Linux 6.7 \
                 on, they cost less."
            ),
            other => format!(
                "{work} is on {other}, which cannot limit directories: give the agent a directory on xfs, ext4 or btrfs."
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "\
22 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw
122 22 0:41 /a /srv/x rw,relatime - btrfs /dev/loop0 rw,space_cache=v2
2 1 0:42 / /tmp rw - tmpfs none rw
";

    fn mount(id: u64) -> Mount {
        Mount::parse(TABLE, id, Path::new("/w")).unwrap()
    }

    #[test]
    fn the_mount_is_found_by_its_number() {
        let btrfs = Mount {
            work: "/w".into(),
            point: "/srv/x".into(),
            filesystem: "btrfs".into(),
            device: "/dev/loop0".into(),
        };
        assert_eq!(mount(122), btrfs);
        assert_eq!(Mount::parse(TABLE, 12, Path::new("/w")), None);
    }

    #[test]
    fn the_root_file_system_is_not_to_be_unmounted() {
        for filesystem in ["ext4", "xfs"] {
            let root = Mount { filesystem: filesystem.into(), ..mount(22) };
            assert!(!root.advice(false).contains("umount"), "{}", root.advice(false));
            let other = Mount { point: "/srv".into(), ..root };
            assert!(other.advice(false).contains("`umount /srv`"), "{}", other.advice(false));
        }
        assert!(mount(2).advice(false).starts_with("/w is on tmpfs, which cannot limit"));
    }
}
