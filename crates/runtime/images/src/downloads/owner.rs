//! The directory that a task gets: lent to a download process while it is filled, then given to the task's user.

use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Dir, FileType, Gid, Mode, OFlags, Uid};
use rustix::io::Errno;

use super::DownloadError;
use crate::fault;

/// Directories within directories. The process itself makes fewer.
const DEPTH_MAX: usize = 256;

/// An empty directory that is being filled. Unless it is handed over, it is emptied again.
pub(super) struct Filling {
    path: PathBuf,
    directory: File,
    /// Who fills it.
    user: u32,
    done: bool,
}

impl Drop for Filling {
    fn drop(&mut self) {
        if self.done {
            return;
        }
        if let Err(error) = empty(&self.path) {
            tracing::warn!(%error, path = %self.path.display(), "cannot remove the files of a failed download");
        }
    }
}

impl Filling {
    pub(super) fn new(path: &Path, user: Option<u32>) -> Result<Self, DownloadError> {
        let refuse = |why: String| DownloadError::Directory { path: path.to_owned(), why };
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let directory = rustix::fs::open(path, flags, Mode::empty());
        let directory = File::from(directory.map_err(|errno| refuse(errno.to_string()))?);
        let mut entries = std::fs::read_dir(path).map_err(|error| refuse(error.to_string()))?;
        if entries.next().is_some() {
            return Err(refuse("it is not empty".to_owned()));
        }
        if let Some(user) = user {
            own(&directory, user, user).map_err(|errno| refuse(format!("change its owner: {errno}")))?;
        }
        let user = user.unwrap_or_else(|| rustix::process::geteuid().as_raw());
        Ok(Self { path: path.to_owned(), directory, user, done: false })
    }

    pub(super) fn lend(&self) -> io::Result<OwnedFd> {
        self.directory.try_clone().map(OwnedFd::from)
    }

    /// Gives everything to the task's user. Nobody may work in the directory any more.
    pub(super) fn hand_over(mut self, owner: (u32, u32)) -> Result<(), DownloadError> {
        fault::step("placed");
        let mut linked = HashSet::new();
        let given = self.give(self.directory.as_fd(), owner, &mut linked, 0);
        let given = given.and_then(|()| Ok(own(&self.directory, owner.0, owner.1)?));
        given.map_err(|error| DownloadError::Directory {
            path: self.path.clone(),
            why: format!("give it to the task's user: {error}"),
        })?;
        self.done = true;
        Ok(())
    }

    fn give(
        &self,
        directory: BorrowedFd<'_>,
        owner: (u32, u32),
        linked: &mut HashSet<u64>,
        depth: usize,
    ) -> io::Result<()> {
        if depth > DEPTH_MAX {
            return Err(io::Error::other("directories are nested too deeply"));
        }
        for entry in Dir::read_from(directory)? {
            let entry = entry?;
            let name = entry.file_name();
            if matches!(name.to_bytes(), b"." | b"..") {
                continue;
            }
            let stat = rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?;
            if stat.st_nlink > 1 && linked.contains(&stat.st_ino) {
                continue;
            }
            // A process in a stranger's hands could have linked other people's files.
            let kind = FileType::from_raw_mode(stat.st_mode);
            let usual = matches!(kind, FileType::Directory | FileType::RegularFile | FileType::Symlink);
            if stat.st_uid != self.user || !usual {
                return Err(io::Error::other(format!("{name:?} is not a file of the download process")));
            }
            if kind == FileType::Directory {
                let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                let child = rustix::fs::openat(directory, name, flags, Mode::empty())?;
                self.give(child.as_fd(), owner, linked, depth + 1)?;
            } else if stat.st_nlink > 1 {
                linked.insert(stat.st_ino);
            }
            let (uid, gid) = (Uid::from_raw(owner.0), Gid::from_raw(owner.1));
            rustix::fs::chownat(directory, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
        }
        Ok(())
    }
}

fn own(directory: &File, uid: u32, gid: u32) -> Result<(), Errno> {
    rustix::fs::fchown(directory, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)))
}

fn empty(path: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(path)? {
        let entry = entry?;
        let removed = if entry.file_type()?.is_dir() {
            std::fs::remove_dir_all(entry.path())
        } else {
            std::fs::remove_file(entry.path())
        };
        match removed {
            // Its owner may remove it as well.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed?,
        }
    }
    Ok(())
}
