//! A copy of a directory tree from one instant, at the cost of only the files that change.
//!
//! [`Mirror::survey`] notes each entry's inode and change time, and the caller then stores the live tree. In the copy, a file
//! that has not changed since is a *placeholder*: a hole with the file's size and times, whose content the caller already has.
//! Other files are copied. An update visits only what has changed since the last one, so one with the writers frozen is short.
//!
//! Tasks can replace a directory by a link at any time, so the source must be mounted with `nosymfollow`.

use std::collections::{HashMap, HashSet};
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rustix::fs::{AtFlags, CWD, FileType, Mode, Timespec, Timestamps, XattrFlags};

use crate::quota::remove_tree;
use crate::space::require_room;

/// A later write may get the same timestamp as one within this time.
const TIMESTAMP_STEP: Duration = Duration::from_millis(1_100);
const BLOCK_BYTES: usize = 256 << 10;
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

/// What a walk over the source needs to know.
#[derive(Clone, Copy)]
pub struct Pass<'a> {
    /// The inodes that processes have mapped for writing. Such writes need not change a timestamp.
    pub mapped: &'a HashSet<u64>,
    /// Nothing writes, so an entry that vanishes is an error.
    pub is_frozen: bool,
    /// Called often. Its error ends the walk.
    pub check: &'a dyn Fn() -> io::Result<()>,
}

/// A source tree and its copy.
#[derive(Debug)]
pub struct Mirror {
    source: PathBuf,
    copy: PathBuf,
    hasher: RandomState,
    /// The fingerprints of the entries at the survey.
    surveyed: HashSet<u64>,
    /// Those of the entries that the copy has.
    current: HashSet<u64>,
    /// The files of the copy that are no placeholders, relative to its root.
    pub copied: HashSet<PathBuf>,
    /// The disk space and the entries of the source, at the survey.
    pub bytes: u64,
    pub entries: u64,
}

/// The state of one update.
struct Update<'a> {
    pass: Pass<'a>,
    before: HashSet<u64>,
    /// The first path of each file with several links, by its device, its inode, and whether it is a placeholder.
    links: HashMap<(u64, u64, bool), PathBuf>,
}

impl Pass<'_> {
    /// Ignores the errors that a concurrent change causes.
    fn tolerate<T>(self, path: &Path, result: io::Result<T>) -> io::Result<Option<T>> {
        let races = [libc::ENOENT, libc::ENOTDIR, libc::ELOOP, libc::EINVAL, libc::ENXIO, libc::EISDIR];
        match result {
            Err(error)
                if error.raw_os_error().is_some_and(|code| races.contains(&code)) && !self.is_frozen =>
            {
                Ok(None)
            }
            Err(error) if error.raw_os_error().is_some() => {
                Err(io::Error::new(error.kind(), format!("cannot copy /{}: {error}", path.display())))
            }
            other => other.map(Some),
        }
    }
}

/// The entries of a directory, without those that vanish meanwhile.
fn children(dir: &Path) -> io::Result<Vec<(OsString, Metadata)>> {
    let child =
        |entry: io::Result<fs::DirEntry>| match entry.and_then(|it| Ok((it.file_name(), it.metadata()?))) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            other => Some(other),
        };
    fs::read_dir(dir)?.filter_map(child).collect()
}

/// `path` may be empty. A trailing slash would follow a link.
fn below(root: &Path, path: &Path) -> PathBuf {
    if path.as_os_str().is_empty() { root.to_owned() } else { root.join(path) }
}

/// Removes a directory or anything else, and never follows a link.
///
/// # Errors
/// It exists, and cannot be removed.
pub fn remove(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Ok(found) if found.is_dir() => {
            // The name may not be text.
            let parent = path.parent().unwrap_or(path);
            let name = format!(".removed-{}", found.ino());
            fs::rename(path, parent.join(&name)).and_then(|()| remove_tree(parent, &name))
        }
        found => found.and_then(|_| fs::remove_file(path)),
    }
}

impl Mirror {
    /// # Errors
    /// The source cannot be read.
    pub fn survey(source: PathBuf, copy: PathBuf, pass: Pass<'_>) -> io::Result<Self> {
        let (hasher, surveyed, current, copied) = Default::default();
        let mirror = Self { source, copy, hasher, surveyed, current, copied, bytes: 0, entries: 0 };
        let (mut surveyed, mut bytes, mut entries) = (HashSet::new(), 0, 0);
        mirror.walk(pass, |path, found| {
            surveyed.extend(mirror.fingerprint(path, found, pass).filter(|_| is_settled(found)));
            (bytes, entries) = (bytes + found.blocks() * 512, entries + 1);
            true
        })?;
        Ok(Self { surveyed, bytes, entries, ..mirror })
    }

    /// Whether nothing has changed since the survey. A deletion changes its directory.
    ///
    /// # Errors
    /// The source cannot be read.
    pub fn is_unchanged(&self, pass: Pass<'_>) -> io::Result<bool> {
        self.walk(pass, |path, found| {
            self.fingerprint(path, found, pass).is_some_and(|it| self.surveyed.contains(&it))
        })
    }

    /// Returns whether `visit` has accepted every entry, and none has vanished.
    fn walk(&self, pass: Pass<'_>, mut visit: impl FnMut(&Path, &Metadata) -> bool) -> io::Result<bool> {
        let (mut waiting, mut is_whole) = (vec![PathBuf::new()], true);
        if !visit(Path::new(""), &fs::symlink_metadata(&self.source)?) {
            return Ok(false);
        }
        while let Some(dir) = waiting.pop() {
            (pass.check)()?;
            let entries = pass.tolerate(&dir, children(&below(&self.source, &dir)))?;
            is_whole &= entries.is_some();
            for (name, found) in entries.into_iter().flatten() {
                let path = dir.join(name);
                if !visit(&path, &found) {
                    return Ok(false);
                }
                waiting.extend(found.is_dir().then_some(path));
            }
        }
        Ok(is_whole)
    }

    /// `None` if the entry can change without a new fingerprint.
    fn fingerprint(&self, path: &Path, found: &Metadata, pass: Pass<'_>) -> Option<u64> {
        let identity = (path.as_os_str(), found.ino(), found.ctime(), found.ctime_nsec(), found.size());
        (!(found.is_file() && pass.mapped.contains(&found.ino()))).then(|| self.hasher.hash_one(identity))
    }

    /// Brings the copy up to date. It is exact only if nothing writes meanwhile.
    ///
    /// # Errors
    /// The source cannot be read, or the copy has no room.
    pub fn update(&mut self, pass: Pass<'_>) -> io::Result<()> {
        let before = std::mem::take(&mut self.current);
        if before.is_empty() {
            require_room(self.copy.parent().unwrap_or(&self.copy), 0, self.entries)?;
        }
        self.current.reserve(self.surveyed.len());
        let mut update = Update { pass, before, links: HashMap::new() };
        self.entry(Path::new(""), &fs::symlink_metadata(&self.source)?, &mut update).map(drop)
    }

    /// Returns whether the copy's entry may have been replaced, which changes the times of its directory.
    fn entry(&mut self, path: &Path, found: &Metadata, update: &mut Update<'_>) -> io::Result<bool> {
        let (fingerprint, is_settled) = (self.fingerprint(path, found, update.pass), is_settled(found));
        let is_current = fingerprint.is_some_and(|it| update.before.contains(&it));
        let is_placeholder = fingerprint.is_some_and(|it| self.surveyed.contains(&it));
        if found.is_dir() {
            self.directory(path, found, is_current, update)?;
        } else {
            let key = (found.dev(), found.ino(), is_placeholder);
            let first = update.links.get(&key).filter(|_| found.nlink() > 1);
            if !is_current {
                (update.pass.check)()?;
                self.file(path, found, (is_placeholder, first), update.pass)?;
            }
            if found.nlink() > 1 {
                update.links.entry(key).or_insert_with(|| path.to_owned());
            }
        }
        self.current.extend(fingerprint.filter(|_| is_settled));
        Ok(!is_current)
    }

    fn directory(
        &mut self,
        path: &Path,
        found: &Metadata,
        is_current: bool,
        update: &mut Update<'_>,
    ) -> io::Result<()> {
        (update.pass.check)()?;
        let (from, to) = (below(&self.source, path), below(&self.copy, path));
        let entries = children(&from)?;
        if !is_current {
            if !fs::symlink_metadata(&to).is_ok_and(|it| it.is_dir()) {
                remove(&to).and_then(|()| fs::create_dir(&to))?;
            }
            let names = HashSet::<_>::from_iter(entries.iter().map(|(name, _)| name));
            let present = fs::read_dir(&to)?.map(|it| Ok(it?.file_name())).collect::<io::Result<Vec<_>>>()?;
            present
                .iter()
                .filter(|name| !names.contains(name))
                .try_for_each(|name| remove(&to.join(name)))?;
        }
        let mut is_touched = !is_current;
        for (name, child) in entries {
            let path = path.join(name);
            let result = self.entry(&path, &child, update);
            is_touched |= update.pass.tolerate(&path, result)?.unwrap_or(true);
        }
        if is_touched { copy_metadata(&from, &to, found, 0) } else { Ok(()) }
    }

    /// Anything but a directory. `first` is an earlier link to it.
    fn file(
        &mut self,
        path: &Path,
        found: &Metadata,
        (is_placeholder, first): (bool, Option<&PathBuf>),
        pass: Pass<'_>,
    ) -> io::Result<()> {
        let (from, to) = (self.source.join(path), self.copy.join(path));
        let has_content = found.is_file() && !is_placeholder;
        let is_reusable = || fs::symlink_metadata(&to).is_ok_and(|it| it.is_file() && it.nlink() == 1);
        if !(has_content && first.is_none() && is_reusable()) {
            remove(&to)?;
        }
        _ = if has_content { self.copied.insert(path.to_owned()) } else { self.copied.remove(path) };
        if let Some(first) = first {
            return fs::hard_link(self.copy.join(first), &to);
        } else if has_content {
            copy_content(&from, &to, pass)?;
        } else if found.is_file() {
            File::create_new(&to)?.set_len(found.size())?;
        } else if found.is_symlink() {
            std::os::unix::fs::symlink(fs::read_link(&from)?, &to)?;
        } else {
            rustix::fs::mknodat(
                CWD,
                &to,
                FileType::from_raw_mode(found.mode()),
                Mode::empty(),
                found.rdev(),
            )?;
        }
        // A reader that compares sizes and times must not take a copied file for the one that it has stored.
        copy_metadata(&from, &to, found, has_content.into())
    }
}

fn is_settled(found: &Metadata) -> bool {
    let changed =
        Duration::new(found.ctime().try_into().unwrap_or(0), found.ctime_nsec().try_into().unwrap_or(0));
    (SystemTime::UNIX_EPOCH + changed).elapsed().is_ok_and(|age| age > TIMESTAMP_STEP)
}

/// Shares the blocks if the file system can. Otherwise it writes only those that differ, which also keeps holes.
fn copy_content(from: &Path, to: &Path, pass: Pass<'_>) -> io::Result<()> {
    let source = File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(from)?;
    let found = source.metadata()?;
    if !found.is_file() {
        return Err(io::Error::from_raw_os_error(libc::EINVAL));
    }
    if pass.mapped.contains(&found.ino()) {
        // A new change time makes the next backup read the file, although it may be unmapped by then.
        source.set_times(fs::FileTimes::new().set_accessed(found.accessed()?))?;
    }
    let copy = File::options().read(true).write(true).create(true).truncate(false).open(to)?;
    copy.set_len(found.size())?;
    if rustix::fs::ioctl_ficlone(&copy, &source).is_ok() {
        return Ok(());
    }
    require_room(to, found.blocks().saturating_sub(copy.metadata()?.blocks()) * 512, 0)?;
    let length = usize::try_from(found.size()).map_or(BLOCK_BYTES, |size| size.min(BLOCK_BYTES));
    let (mut new, mut old, mut offset) = (vec![0; length], vec![0; length], 0);
    while offset < found.size() {
        (pass.check)()?;
        let wanted = usize::try_from(found.size() - offset).map_or(length, |rest| rest.min(length));
        let read @ 1.. = source.read_at(&mut new[..wanted], offset)? else { break };
        copy.read_exact_at(&mut old[..read], offset)?;
        if new[..read] != old[..read] {
            copy.write_all_at(&new[..read], offset)?;
        }
        offset += read as u64;
    }
    Ok(())
}

fn attribute_names(path: &Path) -> io::Result<Vec<Vec<u8>>> {
    let mut list = match rustix::fs::llistxattr(path, &mut [0_u8; 0][..]) {
        Ok(0) | Err(rustix::io::Errno::NOTSUP) => return Ok(Vec::new()),
        other => other.map(|_| vec![0; ATTRIBUTE_BYTES_MAX])?,
    };
    let length = rustix::fs::llistxattr(path, &mut list[..])?;
    Ok(list[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()).map(<[u8]>::to_vec).collect())
}

/// The modification time becomes later by `nanoseconds`.
fn copy_metadata(from: &Path, to: &Path, found: &Metadata, nanoseconds: i64) -> io::Result<()> {
    std::os::unix::fs::lchown(to, Some(found.uid()), Some(found.gid()))?;
    if !found.is_symlink() {
        fs::set_permissions(to, fs::Permissions::from_mode(found.mode() & 0o7777))?;
    }
    let names = attribute_names(from)?;
    // Such as an access list that the copy has inherited from its directory. A security label cannot be removed.
    for name in attribute_names(to)?.iter().filter(|name| !names.contains(name)) {
        _ = rustix::fs::lremovexattr(to, &name[..]);
    }
    for name in names {
        let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
        match rustix::fs::lgetxattr(from, &name[..], &mut value[..]) {
            Err(rustix::io::Errno::NODATA) => {}
            length => rustix::fs::lsetxattr(to, &name[..], &value[..length?], XattrFlags::empty())?,
        }
    }
    let later = found.mtime_nsec() + nanoseconds;
    let time = Timespec { tv_sec: found.mtime() + later / 1_000_000_000, tv_nsec: later % 1_000_000_000 };
    let times = Timestamps { last_access: time, last_modification: time };
    Ok(rustix::fs::utimensat(CWD, to, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// The content of each file, the target of each link, and nothing for a directory.
    fn tree(root: &Path, dir: &Path, all: &mut BTreeMap<PathBuf, Vec<u8>>) {
        for (name, found) in children(&root.join(dir)).expect("a directory") {
            let (path, full) = (dir.join(&name), root.join(dir).join(name));
            let link = fs::read_link(&full).map(|it| it.into_os_string().into_encoded_bytes());
            all.insert(path.clone(), link.or_else(|_| fs::read(&full)).unwrap_or_default());
            found.is_dir().then(|| tree(root, &path, all));
        }
    }

    #[test]
    fn the_copy_follows_random_changes() {
        let (dir, mapped) = (tempfile::tempdir().expect("a directory"), HashSet::new());
        let [source, copy] = ["source", "copy"].map(|name| dir.path().join(name));
        fs::create_dir(&source).expect("created");
        let pass = Pass { mapped: &mapped, is_frozen: true, check: &|| Ok(()) };
        let mut mirror = Mirror::survey(source.clone(), copy.clone(), pass).expect("readable");
        for step in 0..600_u64 {
            let random = |purpose: u64| {
                std::hash::BuildHasherDefault::<std::hash::DefaultHasher>::new().hash_one((step, purpose))
            };
            let [path, other] = [0, 1].map(|at| {
                source.join(["a", "b", "c", "a/a", "a/b", "b/a", "a/a/a"][(random(at) % 7) as usize])
            });
            // Many of these fail, as in a directory that is a file.
            _ = match random(2) % 7 {
                0 | 1 => fs::write(&path, step.to_string().repeat((random(3) % 3) as usize)),
                2 => fs::create_dir(&path),
                3 => fs::rename(&path, &other),
                4 => fs::hard_link(&path, &other),
                5 => std::os::unix::fs::symlink("missing/target", &path),
                _ => remove(&path),
            };
            if step % 3 == 0 {
                mirror.update(pass).expect("copied");
                let [mut expected, mut found] = [BTreeMap::new(), BTreeMap::new()];
                tree(&source, Path::new(""), &mut expected);
                tree(&copy, Path::new(""), &mut found);
                assert_eq!(found, expected, "step {step}");
            }
        }
    }
}
