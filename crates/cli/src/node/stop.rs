//! Stops this machine's daemons. A daemon is identified by the lock that it holds on its directory.

use std::ffi::OsString;
use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::{Pid, Signal};
use tokio::time::{Instant, sleep};

use super::service::{is_unit_active, systemctl, uses_unit};
use super::{failed, linux};
use crate::args::access::Places;
use crate::args::reset::Daemon;
use crate::fail::{Code, Failure};

/// How long a daemon may take to exit after each signal.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// systemd kills what is left of a unit after 90 s.
const UNIT_TIMEOUT: Duration = Duration::from_secs(100);
const POLL: Duration = Duration::from_millis(20);
/// The kernel truncates the name of a process to this.
const COMM_BYTES: usize = 15;

/// How a daemon was started.
#[derive(Debug)]
pub(crate) struct Invocation {
    pub(crate) args: Vec<OsString>,
    pub(crate) cwd: PathBuf,
}

/// Whether a process holds the lock of a data or work directory.
pub(crate) fn is_running(dir: &Path) -> bool {
    File::open(dir.join("lock")).is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
}

/// Keeps daemons out of a directory until the result is dropped.
pub(crate) fn lock(dir: &Path) -> Result<Option<File>, Failure> {
    let path = dir.join("lock");
    let file = match File::open(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(|error| failed("open", &path, &error))?,
    };
    let locked = file.try_lock().map_err(|error| failed("lock", &path, &error));
    locked
        .map(|()| Some(file))
        .map_err(|failure| failure.next("stop whatever restarts the daemon, and retry"))
}

/// Stops the daemon that runs on `dir`, and disables its unit. Returns how it was started, unless systemd started it.
pub(crate) async fn stop(daemon: Daemon, places: &Places, dir: &Path) -> Result<Option<Invocation>, Failure> {
    if uses_unit(daemon, places) {
        systemctl(&["disable", "--now"], daemon.name())?;
    }
    stop_process(&format!("proffer-{}", daemon.name()), dir).await
}

/// Stops the process of this name that holds the lock of `dir`, if there is one. Returns how it was started.
pub(super) async fn stop_process(name: &str, dir: &Path) -> Result<Option<Invocation>, Failure> {
    let mut invocation = None;
    for signal in [Signal::TERM, Signal::KILL] {
        let Some((process, started)) = holder(name, &dir.join("lock")) else { break };
        invocation = Some(started);
        // It may just have exited.
        let _ = linux::pidfd_send_signal(&process, signal);
        wait(EXIT_TIMEOUT, || !is_running(dir)).await;
    }
    if is_running(dir) {
        let what = format!("cannot stop the process that uses {}", dir.display());
        return Err(
            Failure::new(Code::Conflict, what).next(format!("stop {name} the way it was started, and retry"))
        );
    }
    Ok(invocation)
}

/// Stops the unit that holds the cgroups of tasks, which refuses `systemctl stop`.
pub(crate) async fn stop_tasks_unit() -> Result<(), Failure> {
    if is_unit_active("tasks") {
        systemctl(&["kill"], "tasks")?;
        wait(UNIT_TIMEOUT, || !is_unit_active("tasks")).await;
    }
    Ok(())
}

async fn wait(timeout: Duration, done: impl Fn() -> bool) {
    let deadline = Instant::now() + timeout;
    while !done() && Instant::now() < deadline {
        sleep(POLL).await;
    }
}

/// The process of this name that holds this lock.
fn holder(name: &str, lock: &Path) -> Option<(OwnedFd, Invocation)> {
    let lock = fs::metadata(lock).ok()?;
    fs::read_dir("/proc").ok()?.flatten().find_map(|entry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let dir = entry.path();
        if fs::read_to_string(dir.join("comm")).ok()?.trim_end() != name.get(..COMM_BYTES).unwrap_or(name) {
            return None;
        }
        // Opened before the check, so that a reused process id is never signalled.
        let process = linux::pidfd_open(pid).ok()?;
        fs::read_dir(dir.join("fd")).ok()?.flatten().find(|fd| {
            let same = fs::metadata(fd.path())
                .is_ok_and(|file| (file.dev(), file.ino()) == (lock.dev(), lock.ino()));
            let info = || fs::read_to_string(dir.join("fdinfo").join(fd.file_name())).unwrap_or_default();
            same && info().lines().any(|line| line.starts_with("lock:"))
        })?;
        let line = fs::read(dir.join("cmdline")).ok()?;
        let words = line.strip_suffix(&[0]).unwrap_or(&line).split(|byte| *byte == 0);
        let args = words.skip(1).map(|word| OsString::from_vec(word.to_vec())).collect();
        let cwd =
            fs::read_link(dir.join("cwd")).ok().filter(|cwd| cwd.is_dir()).unwrap_or_else(|| "/".into());
        Some((process, Invocation { args, cwd }))
    })
}
