//! The lock on the runtime directory. Two agents that share one would kill each other's containers as orphans.
//!
//! The directory itself is locked, not a file in it: a cleaner may remove files, and bind mounts and symbolic links
//! lead to the same directory. The kernel releases the lock with the last descriptor, so it does not survive a crash of
//! the agent. Supervisors do not inherit the descriptor. Only a process between `fork` and `execve` has it for a moment
//! after a crash, so taking the lock is retried for a second.

use std::ffi::OsString;
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::dirs::Dirs;
use super::records::Record;
use crate::Error;

const WAIT: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(20);

/// Released when dropped.
#[derive(Debug)]
pub(super) struct RuntimeLock(File);

impl RuntimeLock {
    /// Locks the runtime directory. Refuses it if tasks of an agent with another work directory run there.
    pub(super) fn take(dirs: &Dirs) -> Result<Self, Error> {
        let runtime = &dirs.runtime;
        let failed = |source| Error::Path { operation: "open", path: runtime.clone(), source };
        let dir = File::open(runtime).map_err(failed)?;
        let until = Instant::now() + WAIT;
        loop {
            match dir.try_lock() {
                Ok(()) => break,
                Err(TryLockError::WouldBlock) if Instant::now() < until => std::thread::sleep(PAUSE),
                Err(TryLockError::WouldBlock) => {
                    let work = fs::read(dirs.owner()).ok().map(path);
                    return Err(Error::RuntimeInUse { runtime: runtime.clone(), work });
                }
                // Some network file systems have no locks. The documented place is a tmpfs, which has them.
                Err(TryLockError::Error(error)) => {
                    let dir = runtime.display();
                    tracing::warn!(%error, %dir, "cannot lock the runtime directory: no other agent may use it");
                    break;
                }
            }
        }
        refuse_other_agents_tasks(dirs)?;
        // Only for the error above, which is shorter without it.
        let _ = fs::write(dirs.owner(), dirs.work.as_os_str().as_encoded_bytes());
        Ok(Self(dir))
    }

    /// Whether `runtime` is still the locked directory, and has not been removed and made again.
    pub(super) fn holds(&self, runtime: &Path) -> bool {
        inode(self.0.metadata()) == inode(fs::metadata(runtime))
    }
}

/// An agent with another work directory has no record of the tasks that run here. It would kill them, or offer the
/// resources that they hold.
fn refuse_other_agents_tasks(dirs: &Dirs) -> Result<(), Error> {
    let mut tasks = 0;
    let mut other = None;
    for instance in dirs.instances() {
        let work = dirs.living(instance).and_then(|supervisor| work_dir_of(supervisor.pid));
        let Some(work) = work.filter(|work| !is_same(work, &dirs.work)) else { continue };
        let launches = dirs.recorded(instance);
        tasks += launches.iter().filter(|launch| dirs.record(instance, **launch) == Record::Begun).count();
        other = Some(work);
    }
    match other {
        Some(other) if tasks > 0 => {
            Err(Error::OtherWorkDir { tasks, runtime: dirs.runtime.clone(), own: dirs.work.clone(), other })
        }
        _ => Ok(()),
    }
}

/// The work directory of the agent that started a supervisor. It is the first directory that the supervisor hides from
/// its containers.
fn work_dir_of(supervisor: i32) -> Option<PathBuf> {
    let line = fs::read(format!("/proc/{supervisor}/cmdline")).ok()?;
    let mut words = line.split(|byte| *byte == 0);
    words.find(|word| *word == b"--cover")?;
    words.next().map(|word| path(word.to_vec()))
}

fn path(bytes: Vec<u8>) -> PathBuf {
    OsString::from_vec(bytes).into()
}

fn is_same(a: &Path, b: &Path) -> bool {
    a == b || inode(fs::metadata(a)).is_some_and(|a| Some(a) == inode(fs::metadata(b)))
}

fn inode(found: io::Result<fs::Metadata>) -> Option<(u64, u64)> {
    found.ok().map(|found| (found.dev(), found.ino()))
}
