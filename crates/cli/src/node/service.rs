//! Starts this machine's daemons: as a service where systemd runs, otherwise as a process that outlives this one.

use std::fs::{self, OpenOptions};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{PROGRESS_AFTER, failed};
use crate::args::access::Places;
use crate::args::reset::Daemon;
use crate::fail::{Code, Failure};
use crate::render::{Out, tell};

/// systemd's own test for whether it runs.
const BOOTED: &str = "/run/systemd/system";
/// How long a daemon may take until it is of use.
const PATIENCE: Duration = Duration::from_secs(60);
/// Between two looks at it.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Between two reports of what is awaited.
const PROGRESS_EVERY: Duration = Duration::from_secs(10);
/// Lines of its log that are shown of a daemon that has ended.
const LOG_LINES: usize = 15;
/// Settings come from the file alone, and a token is nobody else's business.
const SETTINGS_PREFIX: &str = "PROFFER_";
const LOG_SETTING: &str = "PROFFER_LOG";

/// A daemon that runs.
#[derive(Debug)]
pub(crate) struct Service {
    /// `master` or `agent`.
    kind: &'static str,
    /// Unless systemd starts it.
    log: Option<PathBuf>,
    /// If this program has started it.
    child: Option<Child>,
    deadline: Instant,
    /// When to report next what is awaited, if at all.
    progress: Option<Instant>,
}

impl Service {
    /// Starts `proffer-KIND` with the settings `KIND.toml`, unless it `runs`.
    pub(crate) fn start(kind: &'static str, places: &Places, runs: bool) -> Result<Self, Failure> {
        if is_systemd(places) {
            // The units' dependencies on mounts are generated from the settings. The next boot does that too.
            let _ = Command::new("systemctl").arg("daemon-reload").stdin(Stdio::null()).output();
            systemctl(&["enable", "--now"], kind)?;
            return Ok(Self { kind, log: None, child: None, deadline: deadline(), progress: None });
        }
        let path = places.log_dir.join(format!("{kind}.log"));
        let mut command = command(kind);
        command.arg("--config").arg(places.config_dir.join(format!("{kind}.toml")));
        let child = if runs { None } else { Some(spawn(command, &path)?) };
        Ok(Self { kind, log: Some(path), child, deadline: deadline(), progress: None })
    }

    /// Reports on standard error while the daemon is not ready.
    pub(crate) fn with_progress(self, out: &Out) -> Self {
        Self { progress: (!out.is_quiet()).then(|| Instant::now() + PROGRESS_AFTER), ..self }
    }

    /// Advice for a daemon that does not become ready.
    pub(crate) fn where_to_look(&self) -> String {
        match &self.log {
            Some(path) => format!("see {}, and run this again", path.display()),
            None => format!("see `journalctl -u proffer-{}`, and run this again", self.kind),
        }
    }

    /// Restarts a daemon that was already running. Tasks keep running.
    pub(crate) fn restart(&mut self) -> Result<(), Failure> {
        if self.log.is_none() {
            systemctl(&["restart"], self.kind)?;
            self.deadline = deadline();
            return Ok(());
        }
        let what = format!("proffer-{} is already running and has not loaded its new keys", self.kind);
        Err(Failure::new(Code::Conflict, what).next("restart it to complete the join; tasks keep running"))
    }

    /// Waits a little for a daemon that is not ready for the reason `why`.
    pub(crate) async fn pause(&mut self, why: &str) -> Result<(), Failure> {
        let daemon = format!("proffer-{}", self.kind);
        if let Some(status) = self.child.as_mut().and_then(|child| child.try_wait().ok().flatten()) {
            let path = self.log.as_deref().unwrap_or_else(|| Path::new(""));
            let log = fs::read_to_string(path).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n    ");
            let failure = Failure::new(Code::Failed, format!("{daemon} exited: {status}"));
            return Err(failure.next(format!("last lines of {}:\n    {tail}", path.display())));
        }
        if Instant::now() > self.deadline {
            let what =
                format!("{daemon} was started, but is not ready after {} s: {why}", PATIENCE.as_secs());
            return Err(Failure::new(Code::Unavailable, what).next(self.where_to_look()));
        }
        if self.progress.is_some_and(|due| Instant::now() >= due) {
            self.progress = Some(Instant::now() + PROGRESS_EVERY);
            tell!("waiting for {daemon}: {why}");
        }
        sleep(LOOK_EVERY).await;
        Ok(())
    }
}

/// The deadline of a daemon that has just started. The time that `systemctl` took does not count: on a busy machine, that can be a minute.
fn deadline() -> Instant {
    Instant::now() + PATIENCE
}

/// Whether systemd starts the daemons of these directories.
pub(super) fn is_systemd(places: &Places) -> bool {
    places.config_dir == Path::new(Places::CONFIG_DIR) && has_systemd()
}

pub(super) fn has_systemd() -> bool {
    Path::new(BOOTED).is_dir()
}

/// `proffer-KIND`, apart from this process and its settings.
pub(super) fn command(kind: &str) -> Command {
    command_at(&beside(&format!("proffer-{kind}")))
}

pub(super) fn command_at(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with(SETTINGS_PREFIX) && text != LOG_SETTING {
            command.env_remove(name);
        }
    }
    // A process group of its own, or Ctrl-C would end it while this program waits for it.
    command.stdin(Stdio::null()).process_group(0).current_dir("/");
    command
}

/// Starts a daemon that logs to `path`.
pub(super) fn spawn(mut command: Command, path: &Path) -> Result<Child, Failure> {
    let dir = path.parent().expect("a file is in a directory");
    fs::create_dir_all(dir).map_err(|error| failed("create", dir, &error))?;
    let log = OpenOptions::new().create(true).append(true).open(path);
    let log = log.map_err(|error| failed("open", path, &error))?;
    let errors = log.try_clone().map_err(|error| failed("open", path, &error))?;
    let program = PathBuf::from(command.get_program());
    command.stdout(log).stderr(errors).spawn().map_err(|error| {
        Failure::new(Code::Failed, format!("cannot start {}: {error}", program.display()))
            .next("it must be in the same directory as `proffer`, or in PATH")
    })
}

/// Whether systemd runs the daemon with these settings.
pub(crate) fn uses_unit(daemon: Daemon, places: &Places) -> bool {
    is_systemd(places) && daemon.settings(places).exists() && unit(daemon).is_some()
}

/// The text of the daemon's unit, with its drop-ins.
pub(super) fn unit(daemon: Daemon) -> Option<String> {
    tool("systemctl", &["cat", &format!("proffer-{}", daemon.name())]).ok()
}

/// Whether `proffer-KIND` is running or stopping.
pub(super) fn is_unit_active(kind: &str) -> bool {
    let state = Command::new("systemctl").arg("is-active").arg(format!("proffer-{kind}")).output();
    state.is_ok_and(|output| matches!(output.stdout.trim_ascii(), b"active" | b"deactivating"))
}

pub(super) fn systemctl(verb: &[&str], kind: &str) -> Result<(), Failure> {
    let unit = format!("proffer-{kind}");
    let done = tool("systemctl", &[verb, &[unit.as_str()]].concat());
    done.map(drop).map_err(|failure| {
        let log = tool(
            "journalctl",
            &["--quiet", "--output=cat", "--since=-2min", "--lines=3", "--identifier", &unit],
        );
        let lines = Vec::from_iter(log.iter().flat_map(|log| log.lines()).map(|line| format!("{line}\n  ")));
        failure.next(format!("{}see `journalctl -u {unit}`", lines.concat()))
    })
}

/// Runs a program, and returns its output.
pub(super) fn tool(program: &str, args: &[&str]) -> Result<String, Failure> {
    let output = Command::new(program).args(args).stdin(Stdio::null()).output();
    let output = output.map_err(|error| failed("run", Path::new(program), &error))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let why = String::from_utf8_lossy(&output.stderr);
    Err(Failure::new(Code::Failed, format!("`{program} {}`: {}", args.join(" "), why.trim())))
}

/// A program that is installed with this one.
pub(crate) fn beside(name: &str) -> PathBuf {
    let beside = std::env::current_exe().ok().and_then(|own| Some(own.parent()?.join(name)));
    beside.filter(|path| path.is_file()).unwrap_or_else(|| name.into())
}
