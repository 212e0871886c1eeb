//! Puts files that were made for a launch into its sandbox.
//!
//! There may be millions of them, and into a sandbox with a limit they must be copied. So a thread of its own does it, while
//! other launches go on.

use std::collections::HashMap;
use std::fs::{self, File, FileType};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::Error;

/// How much is copied between two looks at whether it is still wanted.
const PIECE_BYTES: u64 = 8 << 20;

/// Files on their way. Dropping it stops the work.
#[derive(Debug)]
pub(super) struct Moving {
    stop: Arc<Stop>,
}

#[derive(Debug, Default)]
struct Stop(AtomicBool);

impl Stop {
    fn check(&self) -> io::Result<()> {
        if self.0.load(Ordering::Relaxed) { Err(io::Error::other("nobody waits for it")) } else { Ok(()) }
    }
}

impl Moving {
    /// `limit` is what the sandbox may hold (bytes). `done` is dropped unheard if there is no thread.
    pub(super) fn begin(
        from: PathBuf,
        sandbox: PathBuf,
        owner: (u32, u32),
        limit: Option<u64>,
        done: impl FnOnce(Result<(), Error>) + Send + 'static,
    ) -> Self {
        let stop = Arc::new(Stop::default());
        let stopped = stop.clone();
        let work = move || {
            limit.map_or(Ok(()), |limit| check_size(&from, limit))?;
            let moved = move_in(&from, &sandbox, owner, &stopped);
            moved.map_err(|source| Error::Path { operation: "put files into", path: sandbox, source })
        };
        if let Err(error) = std::thread::Builder::new().name("mover".into()).spawn(move || done(work())) {
            tracing::warn!(%error, "start a thread that puts downloads into a sandbox");
        }
        Self { stop }
    }
}

impl Drop for Moving {
    fn drop(&mut self) {
        self.stop.0.store(true, Ordering::Relaxed);
    }
}

/// The kernel's error would not do: xfs tells a limit as a full disk, and ext4 lets root exceed it.
fn check_size(from: &Path, limit: u64) -> Result<(), Error> {
    let bytes = proffer_disks::quota::measure(&[from], u64::MAX).map_err(super::disk::failed)?.bytes;
    if bytes <= limit {
        return Ok(());
    }
    let why = format!("they take {bytes} bytes, and the task may write {limit}; give it more disk (--disk)");
    Err(Error::Refused { field: "container.downloads".into(), why })
}

/// Moves all that is in `from` into a sandbox, and gives it to the task's user. Nobody else reaches either yet, so what is there
/// already was left by an agent that was killed meanwhile, and is replaced. Does nothing if it was done before.
fn move_in(from: &Path, sandbox: &Path, owner: (u32, u32), stop: &Stop) -> io::Result<()> {
    let entries = match fs::read_dir(from) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    let mut linked = HashMap::new();
    for entry in entries {
        let (entry, target) = entry.map(|entry| (entry.path(), sandbox.join(entry.file_name())))?;
        give(&entry, owner, stop)?;
        remove(&target)?;
        match fs::rename(&entry, &target) {
            // What counts for different limits cannot be renamed from one to the other.
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                copy(&entry, &target, &mut linked, stop)?
            }
            renamed => renamed?,
        }
    }
    fs::remove_dir_all(from)
}

fn remove(path: &Path) -> io::Result<()> {
    let removed = fs::symlink_metadata(path).and_then(|found| match found.is_dir() {
        true => fs::remove_dir_all(path),
        false => fs::remove_file(path),
    });
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn give(path: &Path, owner: (u32, u32), stop: &Stop) -> io::Result<()> {
    stop.check()?;
    if nix::unistd::geteuid().is_root() {
        lchown(path, Some(owner.0), Some(owner.1))?;
    }
    if fs::symlink_metadata(path)?.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| give(&entry?.path(), owner, stop))?;
    }
    Ok(())
}

/// `linked` has the copies of files with several names, by inode: each takes its room once.
fn copy(from: &Path, to: &Path, linked: &mut HashMap<u64, PathBuf>, stop: &Stop) -> io::Result<()> {
    stop.check()?;
    let found = fs::symlink_metadata(from)?;
    let kind: FileType = found.file_type();
    if kind.is_symlink() {
        symlink(fs::read_link(from)?, to)?;
    } else if kind.is_dir() {
        fs::create_dir(to)?;
        fs::read_dir(from)?.try_for_each(|entry| {
            let entry = entry?;
            copy(&entry.path(), &to.join(entry.file_name()), linked, stop)
        })?;
    } else if let Some(first) = linked.get(&found.ino()) {
        return fs::hard_link(first, to);
    } else {
        if found.nlink() > 1 {
            linked.insert(found.ino(), to.to_owned());
        }
        let (from, mut to) = (File::open(from)?, File::create_new(to)?);
        while io::copy(&mut (&from).take(PIECE_BYTES), &mut to)? > 0 {
            stop.check()?;
        }
        to.set_modified(found.modified()?)?;
    }
    if nix::unistd::geteuid().is_root() {
        lchown(to, Some(found.uid()), Some(found.gid()))?;
    }
    match kind.is_symlink() {
        true => Ok(()),
        // After the owner, since changing that clears some of them.
        false => fs::set_permissions(to, fs::Permissions::from_mode(found.mode() & 0o777)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is in a directory: paths, kinds, permissions and contents.
    fn listing(dir: &Path) -> Vec<String> {
        let mut lines = Vec::new();
        for entry in fs::read_dir(dir).expect("a directory") {
            let path = entry.expect("an entry").path();
            let found = fs::symlink_metadata(&path).expect("it is there");
            let name = path.file_name().expect("a name").to_string_lossy().into_owned();
            if found.is_dir() {
                lines.push(format!("{name}/ {:o}", found.mode() & 0o777));
                lines.extend(listing(&path).into_iter().map(|line| format!("{name}/{line}")));
            } else if found.is_symlink() {
                lines.push(format!("{name} -> {}", fs::read_link(&path).expect("a link").display()));
            } else {
                let text = fs::read_to_string(&path).expect("a text");
                lines.push(format!("{name} {:o} {text}", found.mode() & 0o777));
            }
        }
        lines.sort();
        lines
    }

    #[test]
    fn all_kinds_of_files_arrive_once() {
        let place = tempfile::tempdir().expect("a directory");
        let [from, sandbox, copied] = ["from", "sandbox", "copied"].map(|name| place.path().join(name));
        for dir in [&from, &from.join("lib"), &sandbox] {
            fs::create_dir(dir).expect("a directory");
        }
        fs::write(from.join("lib/tool"), "run").expect("a file");
        fs::set_permissions(from.join("lib/tool"), fs::Permissions::from_mode(0o750)).expect("ours");
        symlink("lib/tool", from.join("tool")).expect("a link");
        fs::hard_link(from.join("lib/tool"), from.join("same")).expect("a link");
        let expected = listing(&from);
        let made = std::time::UNIX_EPOCH;
        File::open(from.join("lib/tool")).and_then(|tool| tool.set_modified(made)).expect("ours");
        copy(&from, &copied, &mut HashMap::new(), &Stop::default()).expect("a copy");
        assert_eq!(copied.join("same").metadata().expect("copied").nlink(), 2);
        assert_eq!(copied.join("lib/tool").metadata().and_then(|tool| tool.modified()).ok(), Some(made));
        assert_eq!(listing(&copied), expected);

        // An agent was killed before it had moved everything, and has made all of it anew.
        fs::create_dir(sandbox.join("lib")).expect("a directory");
        fs::write(sandbox.join("lib/half"), "ru").expect("a file");
        fs::write(sandbox.join("tool"), "").expect("a file");
        let owner = (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw());
        let moved = |limit| {
            let (sender, result) = std::sync::mpsc::channel();
            let done = move |moved| sender.send(moved).expect("the test waits");
            let _moving = Moving::begin(from.clone(), sandbox.clone(), owner, limit, done);
            result.recv().expect("an answer")
        };
        move_in(&from, &sandbox, owner, &Stop(true.into())).expect_err("it is not wanted");
        assert!(matches!(moved(Some(1)), Err(Error::Refused { .. })));
        moved(None).expect("moved");
        assert_eq!(listing(&sandbox), expected);
        assert!(!from.exists());
        moved(Some(1)).expect("done before");
    }
}
