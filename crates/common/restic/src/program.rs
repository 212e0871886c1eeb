//! Runs the restic program, and turns its failures into causes.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process, setpriority_process};
use serde_json::Value;

use crate::{CLUSTER, Target};

/// How to get the program.
pub const INSTALL: &str = "install restic 0.18 or later: Debian 13 and conda-forge have it, or copy the program from its \
                           makers' release into /usr/local/bin";
const VERSION_MIN: (u32, u32) = (0, 18);
const POLL: Duration = Duration::from_millis(10);
/// After SIGINT, restic needs a moment to remove its lock.
const GRACE: Duration = Duration::from_secs(5);
/// restic's pauses between retries stay below this.
const RETRY_GAP_MAX: Duration = Duration::from_secs(100);
const LINE_BYTES_MAX: usize = 400;
/// What restic says of data that is missing or damaged.
const DAMAGE: [&str; 8] = [
    "packs from index missing",
    "ciphertext verification failed",
    "not found in repository",
    "not found in index",
    "invalid data returned",
    "file is too short",
    "failed to load snapshot",
    "StreamPack",
];

/// Why a command has failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}; {INSTALL}")]
    Program(String),
    #[error("there is no repository at {target}/{name}")]
    NoRepository { target: String, name: String },
    #[error(
        "the recovery key does not open {0}: it belongs to another cluster, or to another key of this one"
    )]
    WrongKey(String),
    #[error(
        "another restic process has locked {0}. The lock of a dead machine ends with `proffer agent gone HOST`, or after 30 minutes"
    )]
    Locked(String),
    #[error("the backup is damaged: {0}")]
    Damaged(String),
    /// The database's base backup is intact.
    #[error("the backup is damaged: in its archived log, {0}")]
    LogDamaged(String),
    #[error("it was cancelled")]
    Cancelled,
    #[error("{0}")]
    Failed(String),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

/// A job's progress and its cancellation flag, shared with its caller.
#[derive(Debug, Default)]
pub struct Progress {
    pub done_bytes: AtomicU64,
    pub total_bytes: AtomicU64,
    pub is_cancelled: AtomicBool,
}

/// One repository in a target, and how to run restic on it.
#[derive(Clone)]
pub struct Repository {
    pub target: Target,
    pub name: String,
    pub password: String,
    /// Without one, everything is read from the target.
    pub cache: Option<PathBuf>,
    /// How long requests to the target may keep failing. restic itself would retry for 15 minutes.
    pub patience: Duration,
    pub progress: Arc<Progress>,
}

/// What restic has written to standard error.
#[derive(Default)]
struct Diagnostics {
    first: Option<String>,
    fatal: Option<String>,
    /// The first line that says that the result is incomplete.
    omission: Option<String>,
    /// When the present series of retries began, when its last one was, and its cause.
    retries: Option<(Instant, Instant, String)>,
}

/// The version of the installed program.
///
/// # Errors
/// It is missing or too old.
pub fn version() -> Result<String, Error> {
    let output = Command::new("restic").arg("version").output().map_err(not_started)?;
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text.split(' ').nth(1).unwrap_or_default();
    let mut numbers = version.split('.').map(|it| it.parse().unwrap_or(0));
    match (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)) >= VERSION_MIN {
        true => Ok(version.into()),
        false => Err(Error::Program(format!("restic {version:.20} is too old"))),
    }
}

fn is_damage(cause: &str) -> bool {
    let is_missing = ["does not exist", "no such file"].iter().any(|it| cause.contains(it));
    DAMAGE.iter().any(|it| cause.contains(it)) || (is_missing && cause.contains("<data/"))
}

fn not_started(error: io::Error) -> Error {
    Error::Program(match error.kind() {
        io::ErrorKind::NotFound => "restic is not installed".into(),
        _ => format!("cannot run restic: {error}"),
    })
}

/// Whether a line of a command that has succeeded says that it has left something out. Other lines come from ssh, or
/// concern the cache. A backup that cannot read a file has an exit code of its own.
fn is_omission(command: &str, text: &str) -> bool {
    match command {
        "backup" => text.ends_with(", skipping"),
        "snapshots" => text.contains("snapshot"),
        "diff" => text.starts_with("error"),
        _ => false,
    }
}

impl Diagnostics {
    fn add(&mut self, command: &str, line: &str) {
        let json: Value = serde_json::from_str(line).unwrap_or_default();
        let text = json["message"].as_str().or_else(|| json["error"]["message"].as_str()).unwrap_or(line);
        let text = text.lines().next().unwrap_or_default().replace("Fatal: ", "");
        let text = text[..text.floor_char_boundary(LINE_BYTES_MAX)].trim().to_owned();
        if let Some((_, rest)) = text.split_once("returned error, retrying after ") {
            let now = Instant::now();
            let since = self.retries.take().filter(|it| now - it.1 < RETRY_GAP_MAX).map_or(now, |it| it.0);
            self.retries = Some((since, now, rest.split_once(": ").map_or(rest, |it| it.1).into()));
        } else if text.contains("operation successful after") {
            self.retries = None;
        } else if json["message_type"] == "exit_error" || line.starts_with("Fatal: ") {
            self.fatal.get_or_insert(text);
        } else if text.starts_with("Load(<lock/") {
            // Another process has removed its lock after it was listed. restic lists the locks again.
        } else if !text.is_empty() {
            if is_omission(command, &text) {
                self.omission.get_or_insert_with(|| text.clone());
            }
            self.first.get_or_insert(text);
        }
    }

    fn cause(&self, status: ExitStatus) -> String {
        match (&self.fatal, &self.first) {
            (Some(fatal), Some(first)) if !fatal.contains(first) => format!("{fatal}: {first}"),
            (Some(only), _) | (_, Some(only)) => only.clone(),
            _ => format!("restic has ended with {status}"),
        }
    }
}

/// One run of the program.
#[derive(Clone, Copy, Default)]
pub(crate) struct Call<'a> {
    pub(crate) args: &'a [&'a str],
    pub(crate) dir: Option<&'a Path>,
    pub(crate) stdin: Option<&'a File>,
}

impl Repository {
    /// Its URL without a password.
    pub fn shown(&self) -> String {
        format!("{}/{}", self.target.shown(), self.name)
    }

    fn missing(&self) -> Error {
        Error::NoRepository { target: self.target.shown(), name: self.name.clone() }
    }

    /// Returns what `read` makes of standard output, and a warning if restic has skipped something.
    pub(crate) fn run<T: Send>(
        &self,
        call: Call<'_>,
        mut read: impl FnMut(ChildStdout) -> Result<T, Error> + Send,
    ) -> Result<(T, Option<String>), Error> {
        // Otherwise a missing mount would get a new repository on the disk beneath it.
        if let Some(dir) = self.target.directory()
            && !dir.join(CLUSTER).join("config").exists()
            && !(self.name == CLUSTER && dir.is_dir())
        {
            let dir = dir.display();
            return Err(Error::Failed(format!(
                "{dir} is missing or has no backups: mount it on every agent"
            )));
        }
        match self.once(call, &mut read) {
            // This removes only the locks of processes that have ended.
            Err(Error::Locked(_)) => {
                self.once(Call { args: &["unlock"], ..Call::default() }, &mut discard)?;
                self.once(call, &mut read)
            }
            other => other,
        }
    }

    fn command(&self, Call { args, dir, stdin }: Call<'_>) -> io::Result<Command> {
        let mut command = Command::new("restic");
        command.env_clear().envs(&self.target.env).env("RESTIC_PROGRESS_FPS", "1");
        command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.env("RESTIC_REPOSITORY", format!("{}/{}", self.target.url, self.name));
        command.env("RESTIC_PASSWORD", &self.password).arg("--json");
        match &self.cache {
            Some(dir) => command.arg("--cleanup-cache").arg("--cache-dir").arg(dir).env("TMPDIR", dir),
            None => command.arg("--no-cache"),
        };
        command.args(args).current_dir(dir.unwrap_or_else(|| Path::new("/")));
        command.stdin(stdin.map(File::try_clone).transpose()?.map_or_else(Stdio::null, Stdio::from));
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        Ok(command)
    }

    fn once<T: Send>(
        &self,
        call: Call<'_>,
        read: &mut (impl FnMut(ChildStdout) -> Result<T, Error> + Send),
    ) -> Result<(T, Option<String>), Error> {
        let mut child = self.command(call)?.spawn().map_err(not_started)?;
        // It must give way to the daemon that has started it, for the CPU and when memory is short.
        _ = setpriority_process(Some(Pid::from_child(&child)), 10);
        _ = std::fs::write(format!("/proc/{}/oom_score_adj", child.id()), "500");
        let (stdout, stderr) = child.stdout.take().zip(child.stderr.take()).expect("both are pipes");
        let command = call.args.first().copied().unwrap_or_default();
        let diagnostics = Mutex::new(Diagnostics::default());
        let lock = || diagnostics.lock().unwrap_or_else(PoisonError::into_inner);
        let (status, output) = thread::scope(|scope| {
            scope.spawn(|| {
                let lines = BufReader::new(stderr).split(b'\n').map_while(Result::ok);
                lines.for_each(|line| lock().add(command, &String::from_utf8_lossy(&line)));
            });
            let output = scope.spawn(|| read(stdout));
            let status = wait(&mut child, || match &lock().retries {
                _ if self.progress.is_cancelled.load(Ordering::Relaxed) => Some(Error::Cancelled),
                Some((since, last, cause)) if *last - *since >= self.patience => {
                    Some(Error::Failed(format!("cannot use {}: {cause}", self.shown())))
                }
                _ => None,
            });
            (status, output.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        });
        // restic retries this as if it could pass, and creates the bucket with a repository.
        let diagnostics = lock();
        if diagnostics.retries.as_ref().is_some_and(|it| it.2.contains("bucket does not exist")) {
            return Err(self.missing());
        }
        let status = status?;
        let cause = diagnostics.cause(status);
        match status.code() {
            Some(0) => Ok((output?, diagnostics.omission.clone())),
            Some(3) if command == "backup" => Ok((output?, Some(cause))),
            Some(10) => Err(self.missing()),
            Some(11) => Err(Error::Locked(self.shown())),
            Some(12) => Err(Error::WrongKey(self.shown())),
            Some(_) if is_damage(&cause) => Err(Error::Damaged(cause)),
            // A reader that has failed has closed the pipe.
            None if diagnostics.fatal.is_none() && status.to_string().contains("SIGPIPE") => {
                Err(output.err().unwrap_or(Error::Failed(cause)))
            }
            _ => Err(Error::Failed(cause)),
        }
    }
}

/// Waits for the program, and stops it once there is an `objection`.
fn wait(child: &mut Child, objection: impl Fn() -> Option<Error>) -> Result<ExitStatus, Error> {
    let mut stopped: Option<(Instant, Error)> = None;
    loop {
        if let Some(status) = child.try_wait()? {
            return stopped.map_or(Ok(status), |(_, why)| Err(why));
        }
        match &stopped {
            Some((since, _)) if since.elapsed() > GRACE => child.kill()?,
            Some(_) => {}
            None => {
                stopped = objection().map(|why| (Instant::now(), why));
                if stopped.is_some() {
                    _ = kill_process(Pid::from_child(child), Signal::INT);
                }
            }
        }
        thread::sleep(POLL);
    }
}

pub(crate) fn discard(mut output: impl Read) -> Result<(), Error> {
    Ok(io::copy(&mut output, &mut io::sink()).map(drop)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn harmless_lines_neither_are_nor_hide_an_omission() {
        for (command, omission) in [
            ("backup", "data does not exist, skipping"),
            ("snapshots", "Ignoring \"4f2a\": failed to load snapshot 4f2a: invalid data returned"),
            ("diff", "error: id 4f2a not found in repository"),
        ] {
            let mut diagnostics = Diagnostics::default();
            diagnostics
                .add(command, "Load(<lock/fe01fa41ad>, 0, 0) failed: The specified key does not exist.");
            assert_eq!(diagnostics.first, None);
            diagnostics.add(
                command,
                "subprocess ssh: Warning: Permanently added 'store' to the list of known hosts.",
            );
            assert_eq!(diagnostics.omission, None);
            diagnostics.add(command, omission);
            assert_eq!(diagnostics.omission.as_deref(), Some(omission));
        }
    }
}
