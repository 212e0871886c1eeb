//! Limits by the quota groups of btrfs.
//!
//! Btrfs counts for whole subvolumes. So each directory becomes a subvolume, and all of one key belong to a group with the
//! limit. What a removed subvolume had is freed by the kernel in the background, and only then can its group go.
//!
//! Space that is shared with others does not count. So an overlay on an image of the same disk, which copies a file by sharing
//! its space, costs only what is changed.

use std::ffi::CString;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::fs::{Gid, Mode, Uid, fchmod, fchown};

use crate::quota::limiter::Limiter;
use crate::quota::{Error, open, sys};

/// The level of our groups. Those of subvolumes have level 0, and operators and snapshot tools use the first levels.
const LEVEL: u64 = 1000;

pub(crate) struct Groups {
    work: OwnedFd,
    /// Where sysfs has the groups, with what they use now. On disk that is up to half a minute old.
    dir: PathBuf,
}

impl Groups {
    /// `None` if quotas are not switched on.
    pub(crate) fn open(work: OwnedFd) -> io::Result<Option<Self>> {
        match sys::has_group(work.as_fd(), group(0)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            result => result?,
        };
        let mut uuid = String::new();
        for (at, byte) in sys::btrfs_uuid(work.as_fd())?.iter().enumerate() {
            let dash = if matches!(at, 4 | 6 | 8 | 10) { "-" } else { "" };
            uuid.push_str(&format!("{dash}{byte:02x}"));
        }
        Ok(Some(Self { work, dir: Path::new("/sys/fs/btrfs").join(uuid).join("qgroups") }))
    }

    fn read(&self, number: u32, name: &str) -> Result<u64, Error> {
        let file = self.dir.join(format!("{LEVEL}_{number}")).join(name);
        let text = fs::read_to_string(&file).map_err(Error::path("read", &file))?;
        let invalid = |_| io::Error::new(io::ErrorKind::InvalidData, format!("not a number: {text:?}"));
        text.trim().parse().map_err(invalid).map_err(Error::path("read", file))
    }

    /// Whether a directory is a subvolume that counts for the group.
    fn has(&self, number: u32, dir: &Path) -> Result<bool, Error> {
        let metadata = fs::symlink_metadata(dir).map_err(Error::path("look at", dir))?;
        if metadata.ino() != sys::BTRFS_FIRST_FREE_OBJECTID {
            return Ok(false);
        }
        let subvolume =
            sys::subvolume_of(open(dir)?.as_fd()).map_err(Error::path("read the subvolume of", dir))?;
        let members = sys::members(self.work.as_fd(), group(number));
        Ok(members.map_err(Error::kernel("list the subvolumes of a quota group"))?.contains(&subvolume))
    }

    /// Makes a subvolume of an empty directory, unless it is one of the group.
    fn replace(&self, number: u32, path: &Path) -> Result<(), Error> {
        if self.has(number, path)? {
            return Ok(());
        }
        let old = fs::symlink_metadata(path).map_err(Error::path("look at", path))?;
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(Error::path("replace", path)(io::Error::from_raw_os_error(libc::EBUSY)));
        };
        let name = CString::new(name.as_bytes()).map_err(Error::path("replace", path))?;
        fs::remove_dir(path).map_err(|error| match error.kind() {
            io::ErrorKind::DirectoryNotEmpty => Error::NotEmpty(path.to_owned()),
            _ => Error::path("replace", path)(error),
        })?;
        sys::make_subvolume(open(parent)?.as_fd(), &name, group(number))
            .map_err(Error::path("make subvolume", path))?;
        let new = open(path)?;
        fchown(&new, Some(Uid::from_raw(old.uid())), Some(Gid::from_raw(old.gid())))
            .and_then(|()| fchmod(&new, Mode::from_raw_mode(old.mode())))
            .map_err(Error::path("change the owner and mode of", path))
    }
}

impl Limiter for Groups {
    fn is_free(&self, number: u32) -> Result<bool, Error> {
        let taken = sys::has_group(self.work.as_fd(), group(number));
        taken.map(|taken| !taken).map_err(Error::kernel("look for a quota group"))
    }

    fn add(&self, number: u32, dirs: &[&Path]) -> Result<(), Error> {
        match sys::make_group(self.work.as_fd(), group(number), true) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                Err(Error::kernel("create a quota group")(error))
            }
            _ => dirs.iter().try_for_each(|dir| self.replace(number, dir)),
        }
    }

    fn limit(&self, number: u32, bytes: u64) -> Result<(), Error> {
        sys::limit_group(self.work.as_fd(), group(number), bytes)
            .map_err(Error::kernel("limit a quota group"))
    }

    fn usage(&self, number: u32) -> Result<u64, Error> {
        // What was written and has no place on disk yet is reserved.
        Ok(self.read(number, "exclusive")? + self.read(number, "rsv_data")?)
    }

    fn end(&self, number: u32) -> Result<bool, Error> {
        let fs = self.work.as_fd();
        let members = match sys::members(fs, group(number)) {
            // Quotas were switched off, and all groups went.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
            members => members.map_err(Error::kernel("list the subvolumes of a quota group"))?,
        };
        for subvolume in members {
            if sys::has_subvolume(fs, subvolume).map_err(Error::kernel("look for a subvolume"))? {
                return Ok(false);
            }
            // From Linux 6.11 on the kernel does this itself. Busy is one whose files are still being freed.
            if !remove(sys::make_group(fs, subvolume, false))? {
                return Ok(false);
            }
        }
        remove(sys::make_group(fs, group(number), false))
    }
}

fn group(number: u32) -> u64 {
    LEVEL << 48 | u64::from(number)
}

fn remove(result: io::Result<()>) -> Result<bool, Error> {
    match result {
        Ok(()) => Ok(true),
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTCONN)) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => Ok(false),
        Err(error) => Err(Error::kernel("remove a quota group")(error)),
    }
}
