//! Fills a directory with files whose names a stranger chose.
//!
//! - **Paths** are resolved by the kernel below the directory, without following links. A name with `..` is refused; an
//!   absolute one begins at the directory.
//! - **Links** are made as they are. Nothing is written through them, and whoever follows them later could have made them.
//! - **Hard links** lead to files of the same archive.
//! - **Devices, pipes and sockets** are left out.
//! - **Modes** are those that `tar` gives a user with the usual mask. So there is no setuid, and the owner can write.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{FileExt, MetadataExt};

use rustix::fs::{AtFlags, Mode, OFlags, ResolveFlags, Timespec, Timestamps};
use rustix::io::Errno;

use super::super::message::Failure;
use super::room::{Room, written};
use super::{Reporter, system};
use crate::unpack::{Limits, Refusal, Time};

/// Directories within directories.
const DEPTH_MAX: usize = 200;
/// The kernel's limit for a path.
const PATH_BYTES_MAX: usize = 4096;
/// What an entry takes without any content: an inode of ext4.
const ENTRY_BYTES: u64 = 256;

/// The parts of a name, from the directory on.
pub(super) type Parts = Vec<Vec<u8>>;

/// A directory that is being filled.
pub(super) struct Tree<'a, 'b> {
    root: File,
    /// The directory of the latest entry: most entries have the same one as the entry before.
    latest: Option<(Parts, OwnedFd)>,
    entries: u64,
    bytes: u64,
    room: Room,
    limits: Limits,
    pub(super) reporter: &'a mut Reporter<'b>,
}

/// Reads a name. `.` and superfluous slashes mean nothing.
pub(super) fn parts(path: &[u8]) -> Result<Parts, &'static str> {
    if path.len() >= PATH_BYTES_MAX {
        return Err("has a name that is too long");
    }
    if path.contains(&0) {
        return Err("has a name with a NUL byte");
    }
    let parts = path.split(|byte| *byte == b'/').filter(|part| !matches!(*part, b"" | b"."));
    let parts: Parts = parts.map(<[u8]>::to_vec).collect();
    if parts.iter().any(|part| part == b"..") {
        return Err("has a name with `..`, which could lead out of the directory");
    }
    if parts.len() > DEPTH_MAX {
        return Err("is nested in too many directories");
    }
    Ok(parts)
}

/// The refusal of an entry, by its name.
pub(super) fn refused(parts: &[Vec<u8>], why: &'static str) -> Failure {
    Failure::Archive(Refusal::entry(&parts.join(&b'/'), why).to_string())
}

impl<'a, 'b> Tree<'a, 'b> {
    /// `bytes` is what it takes already.
    pub(super) fn new(
        root: File,
        bytes: u64,
        room: Room,
        limits: Limits,
        reporter: &'a mut Reporter<'b>,
    ) -> Self {
        Self { root, latest: None, entries: 0, bytes, room, limits, reporter }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Makes a directory, unless it is there.
    pub(super) fn directory(&mut self, path: &[Vec<u8>], mode: u32) -> Result<(), Failure> {
        let Some((name, parents)) = path.split_last() else { return Ok(()) };
        self.replacing(path, parents, |parent| match rustix::fs::mkdirat(parent, &**name, Mode::RWXU) {
            Err(Errno::EXIST) => open(parent, name).map(drop),
            made => made,
        })?;
        let directory = self.parent(path, path)?;
        rustix::fs::fchmod(directory, Mode::from_raw_mode(mode & 0o755 | 0o700))
            .map_err(|errno| system("change a mode", errno))
    }

    /// Makes an empty file in place of what has the name.
    pub(super) fn file(&mut self, path: &[Vec<u8>]) -> Result<File, Failure> {
        let (name, parents) = path.split_last().ok_or_else(|| refused(path, "is a file without a name"))?;
        let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let make = |parent: &OwnedFd| rustix::fs::openat(parent, &**name, flags, Mode::RUSR | Mode::WUSR);
        self.replacing(path, parents, make).map(File::from)
    }

    /// Writes part of a file.
    pub(super) fn write(&mut self, file: &File, data: &[u8], offset: u64) -> Result<(), Failure> {
        file.write_all_at(data, offset).map_err(|error| written(&error))?;
        self.count_bytes(data.len() as u64)
    }

    pub(super) fn count_bytes(&mut self, written: u64) -> Result<(), Failure> {
        self.bytes = self.bytes.saturating_add(written);
        if self.bytes > self.limits.bytes {
            return Err(Failure::Long { bytes_max: self.limits.bytes });
        }
        self.room.count(&self.root, written)
    }

    /// Gives a written file its mode and time.
    pub(super) fn finish(&self, file: &File, mode: u32, time: Option<Time>) -> Result<(), Failure> {
        rustix::fs::fchmod(file, Mode::from_raw_mode(mode & 0o755 | 0o600))
            .map_err(|errno| system("change a mode", errno))?;
        let Some(time) = time else { return Ok(()) };
        let time = Timespec { tv_sec: time.seconds, tv_nsec: time.nanoseconds.into() };
        rustix::fs::futimens(file, &Timestamps { last_access: time, last_modification: time })
            .map_err(|errno| system("change a time", errno))
    }

    pub(super) fn symbolic_link(&mut self, path: &[Vec<u8>], target: &[u8]) -> Result<(), Failure> {
        let (name, parents) = path.split_last().ok_or_else(|| refused(path, "is a link without a name"))?;
        self.replacing(path, parents, |parent| rustix::fs::symlinkat(target, parent, &**name))
    }

    pub(super) fn hard_link(&mut self, path: &[Vec<u8>], target: &[Vec<u8>]) -> Result<(), Failure> {
        if path == target {
            return Ok(());
        }
        let missing = || refused(path, "is a hard link to something that is not in the archive");
        let (name, parents) = path.split_last().ok_or_else(|| refused(path, "is a link without a name"))?;
        let (source, directory) = target.split_last().ok_or_else(missing)?;
        let from = resolve(&self.root, directory).map_err(|_| missing())?;
        // Without flags, a symbolic link is linked itself and not followed.
        let make = |parent: &OwnedFd| match rustix::fs::linkat(
            &from,
            &**source,
            parent,
            &**name,
            AtFlags::empty(),
        ) {
            // Before Linux 5.19, Landlock allows links within a directory only.
            Err(Errno::XDEV) => Ok(false),
            made => made.map(|()| true),
        };
        if self.replacing(path, parents, make)? {
            return Ok(());
        }
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let source = rustix::fs::openat(&from, &**source, flags, Mode::empty()).map_err(|_| missing())?;
        let (mut source, mut copy) = (File::from(source), self.file(path)?);
        let copied = io::copy(&mut source, &mut copy).map_err(|error| written(&error))?;
        self.count_bytes(copied)?;
        let mode = source.metadata().map_err(|error| system("stat a file", error))?.mode();
        self.finish(&copy, mode, None)
    }

    /// Makes something under a name, and removes a file that has it.
    fn replacing<T>(
        &mut self,
        path: &[Vec<u8>],
        parents: &[Vec<u8>],
        make: impl Fn(&OwnedFd) -> Result<T, Errno>,
    ) -> Result<T, Failure> {
        self.count(path)?;
        let name = path.last().expect("checked before");
        let parent = self.parent(path, parents)?;
        let made = match make(parent) {
            Err(Errno::EXIST | Errno::NOTDIR | Errno::LOOP) => {
                match rustix::fs::unlinkat(parent, &**name, AtFlags::empty()) {
                    Ok(()) => make(parent),
                    Err(Errno::ISDIR) => return Err(refused(path, "has the name of a directory")),
                    Err(errno) => Err(errno),
                }
            }
            made => made,
        };
        made.map_err(|errno| misnamed(path, errno))
    }

    fn count(&mut self, path: &[Vec<u8>]) -> Result<(), Failure> {
        self.entries += 1;
        if self.entries > self.limits.entries {
            return Err(refused(path, "exceeds the maximum number of entries"));
        }
        self.count_bytes(ENTRY_BYTES)
    }

    /// Opens the directory for an entry. Missing ones are made.
    fn parent(&mut self, path: &[Vec<u8>], parents: &[Vec<u8>]) -> Result<&OwnedFd, Failure> {
        if self.latest.as_ref().is_none_or(|(latest, _)| latest != parents) {
            let opened = match resolve(&self.root, parents) {
                Err(Errno::NOENT) => self.make_parents(path, parents)?,
                opened => opened.map_err(|errno| misnamed(path, errno))?,
            };
            self.latest = Some((parents.to_vec(), opened));
        }
        Ok(&self.latest.as_ref().expect("just set").1)
    }

    fn make_parents(&mut self, path: &[Vec<u8>], parents: &[Vec<u8>]) -> Result<OwnedFd, Failure> {
        let mut parent = resolve(&self.root, &[]).map_err(|errno| misnamed(path, errno))?;
        for name in parents {
            match rustix::fs::mkdirat(&parent, &**name, Mode::from_raw_mode(0o755)) {
                Ok(()) => self.count(path)?,
                Err(Errno::EXIST) => {}
                Err(errno) => return Err(misnamed(path, errno)),
            }
            parent = open(&parent, name).map_err(|errno| misnamed(path, errno))?;
        }
        Ok(parent)
    }
}

const DIRECTORY: OFlags =
    OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

fn open(parent: impl AsFd, name: &[u8]) -> Result<OwnedFd, Errno> {
    rustix::fs::openat(parent, name, DIRECTORY, Mode::empty())
}

/// Opens a directory below `root`.
fn resolve(root: &File, path: &[Vec<u8>]) -> Result<OwnedFd, Errno> {
    let path = if path.is_empty() { b".".to_vec() } else { path.join(&b'/') };
    let how = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    rustix::io::retry_on_intr(|| rustix::fs::openat2(root, path.as_slice(), DIRECTORY, Mode::empty(), how))
}

/// What a system call says of a name that a stranger chose.
fn misnamed(path: &[Vec<u8>], errno: Errno) -> Failure {
    match errno {
        Errno::NAMETOOLONG => refused(path, "has a name that is too long"),
        Errno::NOTDIR | Errno::LOOP => refused(path, "is under a path that is not a directory"),
        Errno::NOENT => refused(path, "is a link without a target"),
        Errno::PERM => refused(path, "is a hard link to a directory"),
        Errno::NOSPC | Errno::DQUOT => Failure::Full,
        errno => system("create a file", errno),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_begin_at_the_directory() {
        let parts = |path: &str| {
            parts(path.as_bytes()).map(|parts| String::from_utf8_lossy(&parts.join(&b'/')).into_owned())
        };
        assert_eq!(parts("./usr//bin/./x/").as_deref(), Ok("usr/bin/x"));
        assert_eq!(parts("/etc/passwd").as_deref(), Ok("etc/passwd"));
        assert_eq!(parts("a/..b/...").as_deref(), Ok("a/..b/..."));
        for wrong in ["..", "a/../b", "/..", "a\0b", &"a/".repeat(201), &"a".repeat(4096)] {
            assert!(parts(wrong).is_err(), "{wrong:?}");
        }
    }
}
