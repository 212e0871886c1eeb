//! Freezes containers for a moment, so that their volumes can be copied from one instant.
//!
//! A process of its own thaws them when the agent dies or the time is up. If that dies too, the next agent does, by the
//! markers. A marker's modification time is the end of the pause, until which supervisors ignore failed checks.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use proffer_launcher::kernel_file;
use proffer_types::LaunchId;
use proffer_wire::PAUSE_MARKER;

const ARGUMENT: &str = "--thaw-after";
/// The file that freezes a group in cgroup v2.
pub(crate) const FREEZE_V2: &str = "cgroup.freeze";
const POLL: Duration = Duration::from_millis(1);
/// Longer than a check's timeout.
const MARKER_LIFE: Duration = Duration::from_secs(3_600);

/// The means to freeze one container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Freezer {
    control: PathBuf,
    marker: PathBuf,
}

/// Containers are frozen until this is dropped, or its time is up.
#[derive(Debug)]
pub struct Pause {
    freezers: Vec<Freezer>,
    guard: Child,
    /// Until then nobody else thaws them.
    pub deadline: Instant,
}

fn set(control: &Path, is_frozen: bool) -> io::Result<()> {
    let states = if control.ends_with(FREEZE_V2) { ["0", "1"] } else { ["THAWED", "FROZEN"] };
    kernel_file::write(control, states[usize::from(is_frozen)])
}

impl Freezer {
    pub(crate) fn new(control: PathBuf, supervisors: &Path, launch: LaunchId) -> Self {
        Self { control, marker: supervisors.join(format!("{PAUSE_MARKER}{}", launch.0)) }
    }

    /// The container's processes. There are none before it has started.
    pub fn processes(&self) -> Vec<u32> {
        let text = fs::read_to_string(self.control.with_file_name("cgroup.procs")).unwrap_or_default();
        text.lines().filter_map(|line| line.parse().ok()).collect()
    }

    fn is_frozen(&self) -> io::Result<bool> {
        let is_v2 = self.control.ends_with(FREEZE_V2);
        let file = if is_v2 { self.control.with_file_name("cgroup.events") } else { self.control.clone() };
        Ok(fs::read_to_string(file)?.lines().any(|line| line == "frozen 1" || line == "FROZEN"))
    }

    fn mark(&self, until: SystemTime) -> io::Result<()> {
        fs::write(&self.marker, self.control.as_os_str().as_bytes())?;
        File::open(&self.marker)?.set_modified(until)
    }
}

impl Pause {
    /// Returns once all their processes have stopped.
    ///
    /// # Errors
    /// A container has ended, or a process has not stopped within `limit`.
    pub fn begin(freezers: Vec<Freezer>, limit: Duration) -> io::Result<Self> {
        let deadline = Instant::now() + limit;
        let mut guard = Command::new("/proc/self/exe");
        guard.arg0("proffer-thaw").arg(ARGUMENT).arg(limit.as_millis().to_string());
        guard.args(freezers.iter().map(|it| &it.control)).stdin(Stdio::piped()).process_group(0);
        let pause = Self { guard: guard.spawn()?, freezers, deadline };
        if let Some(dir) = pause.freezers.first().and_then(|it| it.marker.parent()) {
            let is_old = |path: &PathBuf| {
                let modified = path.metadata().and_then(|it| it.modified());
                modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > MARKER_LIFE))
            };
            markers(dir).filter(is_old).for_each(|path| drop(fs::remove_file(path)));
        }
        for freezer in &pause.freezers {
            freezer.mark(SystemTime::now() + limit)?;
            set(&freezer.control, true)?;
        }
        for freezer in &pause.freezers {
            while !freezer.is_frozen()? {
                if Instant::now() >= deadline {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                thread::sleep(POLL);
            }
        }
        Ok(pause)
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        for freezer in &self.freezers {
            // The container may have ended.
            _ = set(&freezer.control, false);
            _ = freezer.mark(SystemTime::now());
        }
        _ = self.guard.kill();
        _ = self.guard.wait();
    }
}

fn markers(supervisors: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(supervisors).into_iter().flatten().flatten();
    entries.filter(|it| it.file_name().as_bytes().starts_with(PAUSE_MARKER.as_bytes())).map(|it| it.path())
}

/// Thaws what an earlier agent has left frozen.
pub(crate) fn end_all(supervisors: &Path) {
    for marker in markers(supervisors) {
        _ = fs::read_to_string(&marker).and_then(|control| set(Path::new(&control), false));
        _ = fs::remove_file(marker);
    }
}

/// Never returns in a process that a [`Pause`] has started. To be called first in `main`.
pub fn thaw_process() {
    let mut arguments = std::env::args_os().skip(1);
    if arguments.next().is_none_or(|first| first != ARGUMENT) {
        return;
    }
    let limit_ms = arguments.next().and_then(|it| it.to_str()?.parse().ok()).unwrap_or(0);
    let (sender, closed) = std::sync::mpsc::channel();
    thread::spawn(move || sender.send(io::stdin().read(&mut [0])));
    _ = closed.recv_timeout(Duration::from_millis(limit_ms));
    arguments.for_each(|control| drop(set(Path::new(&control), false)));
    std::process::exit(0);
}
