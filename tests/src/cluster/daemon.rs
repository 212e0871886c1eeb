//! One program of the cluster, with its log, started and ended at will.

use std::fs::{self, OpenOptions};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::wait::until;

/// How long a program may take to end once it is told to.
const END_LIMIT: Duration = Duration::from_secs(60);

/// A master or an agent.
#[derive(Debug)]
pub struct Daemon {
    /// For people.
    pub name: String,
    /// Where it listens.
    pub address: String,
    /// Where its output goes.
    pub log: PathBuf,
    /// The directory that it keeps: the data directory of a master, the work directory of an agent.
    pub dir: PathBuf,
    pub(crate) program: PathBuf,
    /// A command that executes its arguments, through which the program is started in its network.
    pub(crate) wrapper: Vec<String>,
    pub(super) args: Vec<String>,
    pub(super) variables: Vec<(String, String)>,
    pub(super) namespace: Option<String>,
    pub(super) child: Option<Child>,
}

impl Daemon {
    /// A command with these arguments, in the daemon's network, that sees nothing of our environment.
    pub fn command(&self, more: &[&str]) -> Command {
        // Not `ip netns exec`, which hides the cgroups behind a new /sys.
        let enter = |namespace| ["nsenter".into(), format!("--net=/run/netns/{namespace}"), "--".into()];
        let before = self.namespace.iter().flat_map(enter).chain(self.wrapper.iter().cloned());
        let mut words = before.map(PathBuf::from).chain([self.program.clone()]);
        let mut command = Command::new(words.next().unwrap_or_default());
        command.args(words);
        command.args(&self.args).args(more).env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        command.envs(self.variables.iter().map(|(name, value)| (name, value))).stdin(Stdio::null());
        command
    }

    /// Has it started with one more flag.
    pub fn flag(&mut self, name: &str, value: &str) {
        self.args.extend([name, value].map(str::to_owned));
    }

    /// Has it started with an environment variable.
    pub fn variable(&mut self, name: &str, value: &str) {
        self.variables.push((name.to_owned(), value.to_owned()));
    }

    /// Has it started with another value of a flag that it has.
    ///
    /// # Panics
    /// If it has no such flag.
    pub fn replace_flag(&mut self, name: &str, value: &str) {
        let at = self.args.iter().position(|arg| arg == name).unwrap_or_else(|| panic!("no flag {name}"));
        value.clone_into(&mut self.args[at + 1]);
    }

    /// Has it started without a flag that it has, and without its value.
    ///
    /// # Panics
    /// If it has no such flag.
    pub fn drop_flag(&mut self, name: &str) {
        let at = self.args.iter().position(|arg| arg == name).unwrap_or_else(|| panic!("no flag {name}"));
        self.args.drain(at..at + 2);
    }

    /// Removes a flag that takes no value.
    pub fn drop_switch(&mut self, name: &str) {
        self.args.retain(|arg| arg != name);
    }

    /// Starts it, or starts it again.
    ///
    /// # Panics
    /// If it runs, or cannot be started.
    pub fn start(&mut self) {
        self.start_under(&[]);
    }

    /// Starts it through a command that ends by executing its arguments.
    ///
    /// # Panics
    /// If it runs, or cannot be started.
    pub fn start_under(&mut self, wrapper: &[&str]) {
        assert!(self.child.is_none(), "{} runs already", self.name);
        let log = OpenOptions::new().create(true).append(true).open(&self.log);
        let log = log.unwrap_or_else(|error| panic!("{}: {error}", self.log.display()));
        let mut command = self.command(&[]);
        if let [program, args @ ..] = wrapper {
            let own = std::mem::replace(&mut command, Command::new(program));
            command.args(args).arg(own.get_program()).args(own.get_args()).env_clear().stdin(Stdio::null());
            command.envs(own.get_envs().filter_map(|(name, value)| Some((name, value?))));
        }
        command.stdout(log.try_clone().expect("a descriptor")).stderr(log);
        let child = command.spawn();
        self.child = Some(child.unwrap_or_else(|error| panic!("{}: {error}", self.program.display())));
    }

    /// Runs its program with these flags besides, to its end.
    ///
    /// # Panics
    /// If it cannot be started.
    pub fn run_to_end(&self, more: &[&str]) -> Output {
        self.command(more).output().unwrap_or_else(|error| panic!("{}: {error}", self.program.display()))
    }

    /// Its process id.
    ///
    /// # Panics
    /// If it was not started.
    pub fn pid(&self) -> Pid {
        let child = self.child.as_ref().unwrap_or_else(|| panic!("{} does not run", self.name));
        Pid::from_raw(child.id().try_into().expect("a process id is positive and small"))
    }

    /// Sends a signal.
    ///
    /// # Panics
    /// If it does not run.
    pub fn signal(&self, signal: Signal) {
        kill(self.pid(), signal).unwrap_or_else(|error| panic!("{signal} to {}: {error}", self.name));
    }

    /// kill -9, waited for.
    ///
    /// # Panics
    /// If it does not run.
    pub fn kill(&mut self) {
        let mut child = self.child.take().unwrap_or_else(|| panic!("{} does not run", self.name));
        child.kill().unwrap_or_else(|error| panic!("SIGKILL to {}: {error}", self.name));
        child.wait().unwrap_or_else(|error| panic!("wait for {}: {error}", self.name));
    }

    /// SIGTERM, waited for.
    ///
    /// # Panics
    /// If it does not run, or does not end.
    pub async fn stop(&mut self) -> ExitStatus {
        self.signal(Signal::SIGTERM);
        self.ended().await
    }

    /// Waits for its end.
    ///
    /// # Panics
    /// If it does not end.
    pub async fn ended(&mut self) -> ExitStatus {
        let what = format!("the end of {}", self.name);
        let status = until(&what, END_LIMIT, async || self.poll()).await;
        self.child = None;
        status
    }

    /// How it ended, if it has by itself.
    pub fn poll(&mut self) -> Option<ExitStatus> {
        self.child.as_mut().and_then(|child| child.try_wait().ok().flatten())
    }

    /// Like [`Daemon::poll`], but a daemon that has exited can then be started again.
    pub fn reap(&mut self) -> Option<ExitStatus> {
        self.poll().inspect(|_| self.child = None)
    }

    /// Whether it was started, and has not been killed, stopped or reaped since.
    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Everything it has written.
    pub fn log_text(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// kill -9 if it runs at all.
    pub(super) fn put_down(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
