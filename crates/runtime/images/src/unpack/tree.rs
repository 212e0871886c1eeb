//! Makes a layer's files and directories, by descriptors.

use std::collections::{BTreeSet, HashMap};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::fs::{AtFlags, Dev, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid};
use rustix::io::Errno;

use super::archive::{Archive, Entry, Kind, Time};
use super::{Failure, Limits, Refusal, Target, attributes, failed, free_bytes};
use crate::rooted;

/// What stands before the name of something that a layer deletes.
const WHITEOUT: &[u8] = b".wh.";
/// Says that its directory hides everything of lower layers.
const OPAQUE_MARK: &[u8] = b".wh..wh..opq";
/// Names of the file system that Docker had first. They mean nothing here.
const AUFS: &[u8] = b".wh..wh.";
/// The kernel's limit for a path.
pub(crate) const PATH_BYTES_MAX: usize = 4096;
/// Directories within directories. Each one takes a descriptor while the layer is removed, and of those a process has
/// 1,024 by default.
pub(crate) const DEPTH_MAX: u16 = 200;
/// Devices are only remembered for links to them, and real images have about 20.
const DEVICES_MAX: usize = 1000;
/// How much is written between looks at the disk's free space.
const SPACE_BYTES: u64 = 64 << 20;
/// As what an entry counts there, since files can run out before bytes do.
const ENTRY_BYTES: u64 = 4 << 10;
/// What is skipped when writing if it has only zeroes.
const HOLE_BYTES_MIN: usize = 64 << 10;

/// A directory that is being filled. Nobody else has access to it.
pub(super) struct Tree {
    root: OwnedFd,
    trash: OwnedFd,
    trashed: u64,
    /// The directory of the latest entry: most entries have the same one as the entry before.
    latest: Option<(Vec<u8>, Parent)>,
    directories: Directories,
    devices: BTreeSet<Vec<u8>>,
    entries: u64,
    /// Written since the disk's free space was looked at.
    written: u64,
    reserve: u64,
    limits: Limits,
    /// For a backup, which has no whiteouts: how much file data may still be written.
    room: Option<u64>,
}

/// What is known of each directory, by its inode.
pub(super) type Directories = HashMap<u64, Directory>;

#[derive(Clone, Copy, Debug)]
pub(super) struct Directory {
    depth: u16,
    /// Set at the end, because every new file changes it. `None` if no entry of its own came.
    pub(super) mtime: Option<Time>,
}

#[derive(Debug)]
struct Parent {
    directory: OwnedFd,
    depth: u16,
}

fn refused(entry: &Entry, why: &'static str) -> Failure {
    Refusal::entry(&entry.path, why).into()
}

/// Opens a directory where a container would find it.
fn open(root: BorrowedFd<'_>, path: &[u8]) -> Result<OwnedFd, Errno> {
    let path = if path.is_empty() { b"." } else { path };
    rooted::open(root, path, OFlags::PATH | OFlags::DIRECTORY)
}

fn inode(directory: BorrowedFd<'_>) -> Result<u64, Failure> {
    Ok(rustix::fs::fstat(directory).map_err(failed("stat a directory"))?.st_ino)
}

impl Tree {
    pub(super) fn new(target: Target, limits: Limits) -> Result<Self, Failure> {
        let Target { root, trash, reserve } = target;
        let directories = Directories::from([(inode(root.as_fd())?, Directory { depth: 0, mtime: None })]);
        let mut tree = Self {
            root,
            trash,
            trashed: 0,
            latest: None,
            directories,
            devices: BTreeSet::new(),
            entries: 0,
            written: 0,
            reserve,
            limits,
            room: None,
        };
        tree.check_space(SPACE_BYTES)?;
        Ok(tree)
    }

    /// Takes every name as it is, and refuses to write more than `bytes`.
    pub(super) fn of_backup(self, bytes: u64) -> Self {
        Self { room: Some(bytes), ..self }
    }

    pub(super) fn finish(self) -> (OwnedFd, Directories) {
        (self.root, self.directories)
    }

    /// Makes what an entry describes.
    pub(super) fn add(&mut self, entry: &Entry, archive: &mut Archive) -> Result<(), Failure> {
        self.count()?;
        let path = parts(&entry.path).map_err(|why| refused(entry, why))?;
        let Some((name, parents)) = path.split_last() else {
            return match entry.kind {
                Kind::Directory => self.describe_root(entry),
                _ => Err(refused(entry, "replaces the root directory with a file")),
            };
        };
        if entry.kind == Kind::Device {
            // Links to it are left out as well.
            if self.devices.len() < DEVICES_MAX {
                self.devices.insert(path.join(&b'/'));
            }
            return Ok(());
        }
        // Taken out, so that `self` can be used beside it, and put back for the next entry.
        let parent_path = parents.join(&b'/');
        let parent = match self.latest.take() {
            Some((latest, parent)) if latest == parent_path => parent,
            _ => self.parent(entry, parents)?,
        };
        self.make(entry, &parent, name, archive)?;
        self.latest = Some((parent_path, parent));
        Ok(())
    }

    fn count(&mut self) -> Result<(), Failure> {
        self.entries += 1;
        if self.entries > self.limits.entries {
            return Err(Refusal::Entries(self.limits.entries).into());
        }
        self.check_space(ENTRY_BYTES)
    }

    fn make(
        &mut self,
        entry: &Entry,
        parent: &Parent,
        name: &[u8],
        archive: &mut Archive,
    ) -> Result<(), Failure> {
        if let Some(hidden) = name.strip_prefix(WHITEOUT).filter(|_| self.room.is_none()) {
            return match name {
                OPAQUE_MARK => self.hide_all(parent),
                _ if name.starts_with(AUFS) => Ok(()),
                _ if matches!(hidden, b"" | b"." | b"..") => {
                    Err(refused(entry, "is a whiteout without a name"))
                }
                _ => self.hide(entry, parent, hidden),
            };
        }
        match entry.kind {
            Kind::Directory => self.directory(entry, parent, name),
            Kind::File => self.file(entry, parent, name, archive),
            Kind::HardLink => self.hard_link(entry, parent, name),
            Kind::SymbolicLink if entry.link.contains(&0) => {
                Err(refused(entry, "has a target with a NUL byte"))
            }
            Kind::SymbolicLink => {
                let make = |directory: BorrowedFd<'_>| rustix::fs::symlinkat(&*entry.link, directory, name);
                self.replacing(entry, parent, name, make)?;
                describe_unopened(entry, parent.directory.as_fd(), name)
            }
            Kind::Fifo => {
                let make = |directory: BorrowedFd<'_>| {
                    rustix::fs::mknodat(directory, name, FileType::Fifo, Mode::from_raw_mode(0o600), 0)
                };
                self.replacing(entry, parent, name, make)?;
                // To open it would wait for a writer.
                describe_unopened(entry, parent.directory.as_fd(), name)?;
                let mode = Mode::from_raw_mode(entry.mode);
                rustix::fs::chmodat(&parent.directory, name, mode, AtFlags::empty())
                    .map_err(failed("change a mode"))
            }
            // Remembered already.
            Kind::Device => Ok(()),
        }
    }

    /// Opens the directory for an entry. Missing ones are made, with the usual owner and mode.
    fn parent(&mut self, entry: &Entry, parents: &[&[u8]]) -> Result<Parent, Failure> {
        let unusable = |errno| match errno {
            Errno::NOTDIR => refused(entry, "is under a path that is not a directory"),
            Errno::LOOP | Errno::NOENT | Errno::EXIST => refused(entry, "is under a dangling symbolic link"),
            Errno::NAMETOOLONG => refused(entry, "has a name that is too long"),
            errno => failed("open a directory")(errno),
        };
        match open(self.root.as_fd(), &parents.join(&b'/')) {
            Err(Errno::NOENT | Errno::NOTDIR) => {}
            directory => return self.known(directory.map_err(unusable)?),
        }
        let mut parent = self.known(open(self.root.as_fd(), b"").map_err(unusable)?)?;
        for (at, name) in parents.iter().enumerate() {
            parent = match open(self.root.as_fd(), &parents[..=at].join(&b'/')) {
                Err(Errno::NOTDIR) if is_whiteout(&parent, name) => {
                    self.clear(entry, &parent, name)?;
                    let made = self.implied(entry, &parent, name, unusable)?;
                    // Deleted below, and new here: the former content must not show through.
                    attributes::set_opaque(made.directory.as_fd()).map_err(failed("set an attribute"))?;
                    made
                }
                Err(Errno::NOENT) => self.implied(entry, &parent, name, unusable)?,
                directory => self.known(directory.map_err(unusable)?)?,
            };
        }
        Ok(parent)
    }

    /// Makes a directory that has no entry, at least not yet.
    fn implied(
        &mut self,
        entry: &Entry,
        parent: &Parent,
        name: &[u8],
        unusable: impl Fn(Errno) -> Failure,
    ) -> Result<Parent, Failure> {
        self.count()?;
        let mode = Mode::from_raw_mode(0o755);
        rustix::fs::mkdirat(&parent.directory, name, mode).map_err(unusable)?;
        let directory = self.new_directory(entry, parent, name)?;
        // The process's mask and a directory's setgid do not count here.
        rustix::fs::fchmod(&directory, mode).map_err(failed("change a mode"))?;
        rustix::fs::fchown(&directory, Some(Uid::ROOT), Some(Gid::ROOT))
            .map_err(failed("change an owner"))?;
        self.known(directory)
    }

    fn known(&self, directory: OwnedFd) -> Result<Parent, Failure> {
        let known = self.directories.get(&inode(directory.as_fd())?);
        let depth = known.expect("only the tree's own directories are in it").depth;
        Ok(Parent { directory, depth })
    }

    /// Opens a directory that was just made, and begins to remember it.
    fn new_directory(&mut self, entry: &Entry, parent: &Parent, name: &[u8]) -> Result<OwnedFd, Failure> {
        let depth = parent.depth + 1;
        if depth > DEPTH_MAX {
            return Err(refused(entry, "is nested in too many directories"));
        }
        let directory = open_directory(parent, name).map_err(failed("open a directory"))?;
        self.directories.insert(inode(directory.as_fd())?, Directory { depth, mtime: None });
        Ok(directory)
    }

    fn directory(&mut self, entry: &Entry, parent: &Parent, name: &[u8]) -> Result<(), Failure> {
        let make = || rustix::fs::mkdirat(&parent.directory, name, Mode::from_raw_mode(0o700));
        let directory = match make() {
            Ok(()) => self.new_directory(entry, parent, name)?,
            Err(Errno::EXIST) => match open_directory(parent, name) {
                Ok(directory) => directory,
                Err(_) => {
                    let hidden = is_whiteout(parent, name);
                    self.clear(entry, parent, name)?;
                    make().map_err(|errno| rejected(entry, "create a file", errno))?;
                    let directory = self.new_directory(entry, parent, name)?;
                    // Deleted below, and new here: the former content must not show through.
                    if hidden {
                        attributes::set_opaque(directory.as_fd()).map_err(failed("set an attribute"))?;
                    }
                    directory
                }
            },
            Err(errno) => return Err(rejected(entry, "create a file", errno)),
        };
        self.describe(entry, directory.as_fd())
    }

    fn describe_root(&mut self, entry: &Entry) -> Result<(), Failure> {
        let root = rustix::fs::openat(&self.root, ".", OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
        self.describe(entry, root.map_err(failed("open a directory"))?.as_fd())
    }

    fn describe(&mut self, entry: &Entry, directory: BorrowedFd<'_>) -> Result<(), Failure> {
        describe(entry, directory)?;
        let known = self.directories.get_mut(&inode(directory)?);
        known.expect("every directory is remembered when it is made").mtime = Some(entry.mtime);
        Ok(())
    }

    fn file(
        &mut self,
        entry: &Entry,
        parent: &Parent,
        name: &[u8],
        archive: &mut Archive,
    ) -> Result<(), Failure> {
        let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let make = |directory: BorrowedFd<'_>| {
            rustix::fs::openat(directory, name, flags, Mode::from_raw_mode(0o600))
        };
        let file = self.replacing(entry, parent, name, make)?;
        let whole = [(0, entry.bytes)];
        let extents = match &entry.extents {
            _ if entry.bytes > self.limits.contents_max => &[],
            Some(extents) => extents.as_slice(),
            None => &whole,
        };
        let mut end = 0;
        for (offset, length) in extents {
            end = self.write(entry, file.as_fd(), *offset, *length, archive)?.unwrap_or(end);
        }
        // The file ends in a hole.
        if end < entry.bytes {
            rustix::fs::ftruncate(&file, entry.bytes).map_err(|errno| not_written(entry, errno))?;
        }
        describe(entry, file.as_fd())?;
        set_time(entry, file.as_fd())
    }

    /// Writes part of a file. Gives the end of what was written, if anything was.
    fn write(
        &mut self,
        entry: &Entry,
        file: BorrowedFd<'_>,
        mut offset: u64,
        length: u64,
        archive: &mut Archive,
    ) -> Result<Option<u64>, Failure> {
        let end = offset + length;
        let mut written = None;
        while offset < end {
            let data = archive.data()?;
            let data = &data[..data.len().min(usize::try_from(end - offset).unwrap_or(usize::MAX))];
            // A database writes zeroes to reserve space, so a backup gets only the holes that it had.
            let length = if self.room.is_none() && data.len() >= HOLE_BYTES_MIN && is_zero(data) {
                data.len()
            } else {
                if let Some(room) = &mut self.room {
                    *room = room.checked_sub(data.len() as u64).ok_or(Refusal::Bytes(self.limits.bytes))?;
                }
                let length = rustix::io::retry_on_intr(|| rustix::io::pwrite(file, data, offset));
                let length = length.map_err(|errno| not_written(entry, errno))?;
                written = Some(offset + length as u64);
                length
            };
            archive.used(length);
            offset += length as u64;
            self.check_space(length as u64)?;
        }
        Ok(written)
    }

    fn hard_link(&mut self, entry: &Entry, parent: &Parent, name: &[u8]) -> Result<(), Failure> {
        let missing = || refused(entry, "is a hard link to something that is not in its layer");
        let path = parts(&entry.link).map_err(|_| missing())?;
        let (target, parents) = path.split_last().ok_or_else(missing)?;
        if self.devices.contains(&path.join(&b'/')) {
            return Ok(());
        }
        let from = open(self.root.as_fd(), &parents.join(&b'/')).map_err(|_| missing())?;
        let found = rustix::fs::statat(&from, *target, AtFlags::SYMLINK_NOFOLLOW).map_err(|_| missing())?;
        if FileType::from_raw_mode(found.st_mode) == FileType::Directory {
            return Err(refused(entry, "is a hard link to a directory"));
        }
        // Without flags, a symbolic link is linked itself and not followed.
        let make =
            |directory: BorrowedFd<'_>| rustix::fs::linkat(&from, *target, directory, name, AtFlags::empty());
        self.replacing(entry, parent, name, make)
    }

    /// Makes a whiteout, unless the layer has something of that name itself: only lower layers are meant.
    fn hide(&mut self, entry: &Entry, parent: &Parent, name: &[u8]) -> Result<(), Failure> {
        let mode = Mode::from_raw_mode(0);
        match rustix::fs::mknodat(&parent.directory, name, FileType::CharacterDevice, mode, Dev::MIN) {
            Err(Errno::EXIST) => match open_directory(parent, name) {
                Ok(directory) => {
                    attributes::set_opaque(directory.as_fd()).map_err(failed("set an attribute"))
                }
                Err(_) => Ok(()),
            },
            done => done.map_err(|errno| rejected(entry, "create a whiteout", errno)),
        }
    }

    fn hide_all(&mut self, parent: &Parent) -> Result<(), Failure> {
        let directory = open_directory(parent, b".").map_err(failed("open a directory"))?;
        attributes::set_opaque(directory.as_fd()).map_err(failed("set an attribute"))
    }

    /// Makes something new under a name, and removes what has it.
    fn replacing<T>(
        &mut self,
        entry: &Entry,
        parent: &Parent,
        name: &[u8],
        make: impl Fn(BorrowedFd<'_>) -> Result<T, Errno>,
    ) -> Result<T, Failure> {
        let made = match make(parent.directory.as_fd()) {
            Err(Errno::EXIST) => {
                self.clear(entry, parent, name)?;
                make(parent.directory.as_fd())
            }
            made => made,
        };
        made.map_err(|errno| rejected(entry, "create a file", errno))
    }

    /// Removes what has a name. Directories go to the trash, since they may be full.
    fn clear(&mut self, entry: &Entry, parent: &Parent, name: &[u8]) -> Result<(), Failure> {
        match rustix::fs::unlinkat(&parent.directory, name, AtFlags::empty()) {
            Err(Errno::ISDIR) if self.room.is_none() => {
                self.trashed += 1;
                let trashed = self.trashed.to_string();
                rustix::fs::renameat(&parent.directory, name, &self.trash, trashed)
                    .map_err(failed("replace a directory"))
            }
            Err(Errno::ISDIR) => Err(refused(entry, "replaces a directory")),
            done => done.map_err(failed("replace a file")),
        }
    }

    /// Looks at the disk's free space, now and then.
    fn check_space(&mut self, written: u64) -> Result<(), Failure> {
        self.written += written;
        if self.written < SPACE_BYTES {
            return Ok(());
        }
        self.written = 0;
        // Not of the root: with a project quota, that shows the quota instead of the disk.
        let disk = rustix::fs::fstatvfs(&self.trash).map_err(failed("read the free disk space"))?;
        if free_bytes(&disk) < self.reserve { Err(Failure::Full) } else { Ok(()) }
    }
}

/// The parts of a path, as a container's root directory sees it.
fn parts(path: &[u8]) -> Result<Vec<&[u8]>, &'static str> {
    if path.len() >= PATH_BYTES_MAX {
        return Err("has a name that is too long");
    }
    if path.contains(&0) {
        return Err("has a name with a NUL byte");
    }
    let parts = path.split(|byte| *byte == b'/').filter(|part| !matches!(*part, b"" | b"."));
    let parts: Vec<&[u8]> = parts.collect();
    if parts.contains(&b"..".as_slice()) {
        return Err("has a name with `..`, which could lead out of the image");
    }
    Ok(parts)
}

fn open_directory(parent: &Parent, name: &[u8]) -> Result<OwnedFd, Errno> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    rustix::fs::openat(&parent.directory, name, flags, Mode::empty())
}

fn is_whiteout(parent: &Parent, name: &[u8]) -> bool {
    let found = rustix::fs::statat(&parent.directory, name, AtFlags::SYMLINK_NOFOLLOW);
    found.is_ok_and(|stat| {
        FileType::from_raw_mode(stat.st_mode) == FileType::CharacterDevice && stat.st_rdev == 0
    })
}

/// The failure to create an entry. It is a refusal if the entry is the cause, and not the node.
fn rejected(entry: &Entry, operation: &'static str, errno: Errno) -> Failure {
    match errno {
        Errno::NAMETOOLONG => refused(entry, "has a name that is too long"),
        Errno::NOENT => refused(entry, "is a link without a target"),
        Errno::MLINK => refused(entry, "exceeds the maximum number of links"),
        errno => failed(operation)(errno),
    }
}

/// The same for an entry's data. The kernel takes offsets and lengths as signed numbers, and calls larger ones invalid.
fn not_written(entry: &Entry, errno: Errno) -> Failure {
    match errno {
        Errno::FBIG | Errno::INVAL => refused(entry, "exceeds the maximum file size"),
        errno => failed("write a file")(errno),
    }
}

/// Owner, mode and attributes, in this order: a new owner ends setuid and takes capabilities away.
fn describe(entry: &Entry, file: BorrowedFd<'_>) -> Result<(), Failure> {
    rustix::fs::fchown(file, Some(Uid::from_raw(entry.uid)), Some(Gid::from_raw(entry.gid)))
        .map_err(failed("change an owner"))?;
    rustix::fs::fchmod(file, Mode::from_raw_mode(entry.mode)).map_err(failed("change a mode"))?;
    attributes::set(file, &entry.attributes).map_err(|errno| match errno {
        Errno::NOSPC | Errno::DQUOT | Errno::IO => failed("set an attribute")(errno),
        _ => refused(entry, "has attributes that cannot be stored"),
    })
}

fn times(time: Time) -> Timestamps {
    let time = Timespec { tv_sec: time.seconds, tv_nsec: time.nanoseconds.into() };
    Timestamps { last_access: time, last_modification: time }
}

fn set_time(entry: &Entry, file: BorrowedFd<'_>) -> Result<(), Failure> {
    rustix::fs::futimens(file, &times(entry.mtime)).map_err(failed("change a time"))
}

pub(super) fn set_directory_time(directory: BorrowedFd<'_>, time: Time) -> Result<(), Failure> {
    rustix::fs::futimens(directory, &times(time)).map_err(failed("change a time"))
}

/// Owner and time of what is not opened.
fn describe_unopened(entry: &Entry, directory: BorrowedFd<'_>, name: &[u8]) -> Result<(), Failure> {
    let (uid, gid) = (Uid::from_raw(entry.uid), Gid::from_raw(entry.gid));
    rustix::fs::chownat(directory, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)
        .map_err(failed("change an owner"))?;
    rustix::fs::utimensat(directory, name, &times(entry.mtime), AtFlags::SYMLINK_NOFOLLOW)
        .map_err(failed("change a time"))
}

/// Comparing with itself, one byte on, is what `memcmp` does fastest.
fn is_zero(data: &[u8]) -> bool {
    data[0] == 0 && data[1..] == data[..data.len() - 1]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_those_of_a_root_directory() {
        let parts = |path: &str| {
            parts(path.as_bytes()).map(|parts| String::from_utf8_lossy(&parts.join(&b'/')).into_owned())
        };
        assert_eq!(parts("./usr//bin/./x/"), Ok("usr/bin/x".to_owned()));
        assert_eq!(parts("/etc/passwd"), Ok("etc/passwd".to_owned()));
        assert_eq!(parts("./"), Ok(String::new()));
        assert_eq!(parts("a/..b/...").as_deref(), Ok("a/..b/..."));
        for wrong in ["..", "a/../b", "/..", "a\0b"] {
            assert!(parts(wrong).is_err(), "{wrong:?}");
        }
        assert!(parts(&"a/".repeat(2048)).is_err());
    }

    #[test]
    fn only_zeroes_are_zero() {
        let mut data = vec![0; 1000];
        assert!(is_zero(&data));
        data[999] = 1;
        assert!(!is_zero(&data));
        assert!(!is_zero(&[7; 100]));
    }
}
