//! Processes that join a running container: health checks, and programs for `proffer exec`.

use std::fs::File;
use std::io::Read;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

use nix::fcntl::OFlag;
use nix::unistd::pipe2;
use proffer_launcher::{self as launcher, Call, Event, Joined, Sandbox, WindowSize, heap};
use proffer_wire::supervisor::v1::to_agent::Message;
use proffer_wire::supervisor::v1::{self as pb, ExecExited, ExecFailed, ExecSignal, ExecStarted, KillCause};

use crate::checks::{is_told, report};
use crate::launch::{Launch, State};
use crate::poller::Token;
use crate::probe::{self, Probe};
use crate::request::{Cgroups, Kept, name_terminal};
use crate::supervisor::Supervisor;

/// How often to try to reap a process that has ended but is traced by another.
const REAP_AGAIN: Duration = Duration::from_millis(100);
/// The most programs that agents may run at once, over all containers.
const EXECS_MAX: usize = 256;

/// A process that joined a container.
pub(crate) struct Inside {
    launch: u64,
    joined: Joined,
    what: What,
}

enum What {
    Try(Try),
    Exec(Exec),
}

/// One run of a check.
struct Try {
    /// Which of the launch's checks.
    index: usize,
    /// The exit codes that are a success; none for 0.
    good: Vec<u16>,
    /// A pipe from which the reason of a failure can be read.
    answer: Option<File>,
    /// Why it could not be run.
    failed: Option<String>,
    /// It exceeded its timeout, which has been reported already.
    late: bool,
}

/// A program that an agent asked for.
struct Exec {
    id: u64,
    connection: u64,
    /// Descriptors of its standard streams or terminal, sent to the agent when it has started.
    ends: Vec<OwnedFd>,
    failed: bool,
}

/// What to run, apart from the settings that are the container's own.
struct Program<'a> {
    argv: &'a [String],
    env: &'a [String],
    working_directory: &'a str,
    stdio: [BorrowedFd<'a>; 3],
    terminal: Option<WindowSize>,
    cgroups: Option<&'a Cgroups>,
    call: Option<Call<'a>>,
    /// `None` for the container's user.
    user: Option<&'a pb::ExecUser>,
}

impl Supervisor {
    fn join(&self, launch: &Launch, kept: &Kept, program: &Program<'_>) -> Result<Joined, String> {
        let container = launch.container.as_ref().ok_or("it does not run")?;
        let (isolation, _, _) = self.isolation(kept.linux);
        heap::keep_out_of_children();
        let request = launcher::Request {
            env: program.env,
            uid: program.user.map_or(kept.uid, |user| user.uid),
            gid: program.user.map_or(kept.gid, |user| user.gid),
            groups: program.user.map_or(&kept.groups, |user| &user.groups),
            working_directory: program.working_directory,
            limits: &kept.limits,
            sandbox: kept.sandbox.as_ref().map(|dir| Sandbox::Dir(dir.as_fd())),
            user_namespace: kept.user_namespace.as_ref(),
            seccomp: &kept.seccomp,
            privileges: kept.privileges,
            cgroup_dir: program.cgroups.and_then(Cgroups::dir),
            cgroup_procs: &program.cgroups.map(Cgroups::procs).unwrap_or_default(),
            terminal: program.terminal,
            ..launcher::Request::new(program.argv, isolation, program.stdio)
        };
        launcher::join(container, &request, program.call).map_err(|error| error.to_string())
    }

    fn watch_inside(&mut self, launch: u64, joined: Joined, what: What) -> Result<u64, String> {
        let serial = self.next_serial();
        let watched = self.poller.add_edge(joined.status_fd(), Token::InsideStatus(serial));
        let watched = watched.and_then(|()| self.poller.add_once(joined.pidfd(), Token::InsideExit(serial)));
        if let Err(error) = watched {
            // It is killed when it is dropped. Its container cannot end until it is reaped.
            self.reap_at.get_or_insert_with(|| Instant::now() + REAP_AGAIN);
            return Err(format!("epoll_ctl: {error}"));
        }
        self.inside.insert(serial, Inside { launch, joined, what });
        Ok(serial)
    }

    pub(crate) fn on_inside_status(&mut self, serial: u64) {
        while let Some(inside) = self.inside.get_mut(&serial) {
            let Some(event) = inside.joined.event() else { return };
            match (event, &mut inside.what) {
                (Event::Closed, _) => return,
                (Event::Terminal, What::Exec(exec)) => exec.ends.extend(inside.joined.take_terminal()),
                (Event::Started, What::Exec(exec)) => {
                    let (launch_id, exec_id, connection) = (inside.launch, exec.id, exec.connection);
                    let ends = std::mem::take(&mut exec.ends);
                    let started = Message::ExecStarted(ExecStarted { launch_id, exec_id });
                    self.send_with(connection, started, ends);
                }
                (
                    Event::SetupFailed { step, errno } | Event::ExecFailed { step, errno },
                    What::Exec(exec),
                ) => {
                    exec.failed = true;
                    let (connection, exec_id) = (exec.connection, exec.id);
                    let text = format!("the program could not be executed: {}", why(step, errno));
                    let failed = exec_failed(inside.launch, exec_id, step.name(), errno, text);
                    self.send(connection, failed);
                }
                (Event::SetupFailed { step, errno } | Event::ExecFailed { step, errno }, What::Try(one)) => {
                    one.failed = Some(why(step, errno));
                }
                _ => {}
            }
        }
    }

    pub(crate) fn on_inside_exit(&mut self, serial: u64) {
        // Messages that it sent before its end may be unread.
        self.on_inside_status(serial);
        let Some(inside) = self.inside.get(&serial) else { return };
        let status = match inside.joined.reap() {
            Ok(Some(status)) => status,
            // Something in the container traces it.
            Ok(None) => return self.reap_later(serial),
            Err(error) => {
                self.records.log(&format!("launch {}: waitpid inside: {error}", inside.launch));
                libc::SIGKILL
            }
        };
        let Some(Inside { launch, what, .. }) = self.inside.remove(&serial) else { return };
        match what {
            What::Try(one) if one.late => {}
            What::Try(one) => {
                let index = one.index;
                let (result, code) = one.result(status);
                self.on_tried(launch, index, result, code, Instant::now());
            }
            What::Exec(exec) if exec.failed => {}
            What::Exec(Exec { id: exec_id, connection, .. }) => {
                let exited = ExecExited { launch_id: launch, exec_id, wait_status: status };
                self.send(connection, Message::ExecExited(exited));
            }
        }
    }

    /// Tries again later to reap a process that has ended: its tracer has to see its end first.
    pub(crate) fn reap_later(&mut self, serial: u64) {
        self.unreaped.push(serial);
        self.reap_at.get_or_insert_with(|| Instant::now() + REAP_AGAIN);
    }

    /// Reaps processes that could not be reaped before because they were traced.
    pub(crate) fn reap_again(&mut self, now: Instant) {
        if self.reap_at.is_some_and(|at| at <= now) {
            self.reap_at = None;
            for serial in std::mem::take(&mut self.unreaped) {
                self.on_inside_exit(serial);
                self.on_init_exit(serial);
            }
            if launcher::reap_dropped() {
                self.reap_at.get_or_insert(now + REAP_AGAIN);
            }
            self.release_tracees();
        }
    }

    pub(crate) fn release_tracees(&mut self) {
        let is_owned = |pid| {
            self.inside.values().any(|inside| inside.joined.pid() == pid)
                || self.launches.values().flat_map(|launch| &launch.container).any(|it| it.pid() == pid)
        };
        if launcher::release_tracees(is_owned) {
            self.reap_at.get_or_insert_with(|| Instant::now() + REAP_AGAIN);
        }
    }

    /// Kills what joined a container that has ended. With a pid namespace the kernel has done so.
    pub(crate) fn end_inside_of(&mut self, launch: u64) {
        for inside in self.inside.values().filter(|inside| inside.launch == launch) {
            inside.joined.kill();
        }
    }

    /// Kills the programs that were run for a connection, which is closed.
    pub(crate) fn end_execs_of(&mut self, serial: u64) {
        for inside in self.inside.values() {
            if matches!(&inside.what, What::Exec(exec) if exec.connection == serial) {
                inside.joined.kill();
            }
        }
    }
}

/// Checks.
impl Supervisor {
    /// Runs the checks that are due, and ends those that have exceeded their timeout.
    pub(crate) fn look_at_checks(&mut self, id: u64, now: Instant) {
        let count = self.launches.get(&id).map_or(0, |launch| launch.watches.len());
        for index in 0..count {
            let Some(watch) = self.launches.get(&id).and_then(|launch| launch.watches.get(index)) else {
                return;
            };
            let timeout = watch.timeout;
            if let Some((serial, until)) = watch.running
                && until <= now
            {
                if let Some(inside) = self.inside.get_mut(&serial) {
                    inside.joined.kill();
                    if let What::Try(one) = &mut inside.what {
                        one.late = true;
                    }
                }
                let text = format!("no response within {} ms", timeout.as_millis());
                self.on_tried(id, index, Err(text), None, now);
            } else if watch.next.is_some_and(|next| next <= now) {
                match self.begin_try(id, index) {
                    Ok(serial) => {
                        let launch = self.launches.get_mut(&id);
                        if let Some(watch) = launch.and_then(|launch| launch.watches.get_mut(index)) {
                            watch.begun(serial, now);
                        }
                    }
                    Err(why) => self.on_tried(id, index, Err(why), None, now),
                }
            }
        }
    }

    fn begin_try(&mut self, id: u64, index: usize) -> Result<u64, String> {
        let launch = self.launches.get(&id).ok_or("it is gone")?;
        let (watch, kept) = launch.watches.get(index).zip(launch.kept.as_deref()).ok_or("it is gone")?;
        let still = |inside: &Inside| {
            inside.launch == id && matches!(&inside.what, What::Try(one) if one.index == index)
        };
        if self.inside.values().any(still) {
            return Err("a previous attempt was killed but has not exited".into());
        }
        let env = kept.env.unpack();
        let (_, null_in, null_out) = self.isolation(kept.linux);
        let mut program = Program {
            argv: &[],
            env: &env,
            working_directory: &kept.working_directory,
            stdio: [null_in, null_out, null_out],
            terminal: None,
            cgroups: kept.cgroups.as_ref(),
            call: None,
            user: None,
        };
        let mut answer = None;
        let joined = match &watch.probe {
            Probe::Command(argv) => {
                program.argv = argv;
                self.join(launch, kept, &program)
            }
            Probe::Network(input) => {
                let (read, write) = pipe2(OFlag::O_CLOEXEC | OFlag::O_NONBLOCK)
                    .map_err(|error| format!("make a pipe: {error}"))?;
                answer = Some(File::from(read));
                program.stdio[1] = write.as_fd();
                program.call = Some(Call { function: probe::try_it, input });
                self.join(launch, kept, &program)
            }
        };
        let joined = joined.map_err(|error| format!("the check could not be started: {error}"))?;
        let good = watch.good_exits.clone();
        self.watch_inside(id, joined, What::Try(Try { index, good, answer, failed: None, late: false }))
    }

    fn on_tried(
        &mut self,
        id: u64,
        index: usize,
        result: Result<(), String>,
        code: Option<u32>,
        now: Instant,
    ) {
        let Some(launch) = self.launches.get_mut(&id) else { return };
        let Some(watch) = launch.watches.get_mut(index) else { return };
        if result.is_err() && was_paused(&self.config.runtime_dir, id, watch.timeout) {
            watch.discard(now);
            return self.rearm(id);
        }
        let outcome = watch.over(result.clone(), now);
        let has_new_code = outcome.counts && watch.note(result.err(), code, crate::records::unix_ms());
        let grace_ms = launch.kept.as_ref().map_or(0, |kept| kept.kill_grace_ms);
        self.rearm(id);
        let why = outcome.tell.as_ref().map(|told| {
            format!("its health check failed {} times in a row: {}", told.consecutive_failures, told.message)
        });
        let watches = self.launches.get(&id).map_or(&[][..], |launch| &launch.watches);
        if outcome.tell.is_some() || has_new_code {
            let report = report(watches);
            let told = match outcome.tell.filter(|told| is_told(watches, told)) {
                Some(told) => pb::CheckResult { details: report.details, ..told },
                None => report,
            };
            self.tell(Message::CheckResult(told));
        }
        if outcome.kill {
            self.kill(id, grace_ms, KillCause::Health, &why.unwrap_or_default());
        }
    }
}

/// Whether the agent has frozen a container for a backup during a check that has just ended.
fn was_paused(runtime_dir: &std::path::Path, launch: u64, timeout: std::time::Duration) -> bool {
    let marker = runtime_dir.with_file_name(format!("{}{launch}", proffer_wire::PAUSE_MARKER));
    let end = marker.metadata().and_then(|it| it.modified());
    end.is_ok_and(|end| end.elapsed().unwrap_or_default() <= timeout)
}

/// The longest reason that is read from a check, in bytes.
const ANSWER_MAX: usize = 256;

impl Try {
    /// Its result, and its exit code or HTTP status.
    fn result(self, status: i32) -> (Result<(), String>, Option<u32>) {
        if let Some(why) = self.failed {
            return (Err(why), None);
        }
        let exit_code = u16::try_from(libc::WEXITSTATUS(status)).ok().filter(|_| libc::WIFEXITED(status));
        let is_good = match exit_code {
            Some(code) if !self.good.is_empty() => self.good.contains(&code),
            _ => status == 0,
        };
        let is_command = self.answer.is_none();
        let mut answer = vec![0; ANSWER_MAX];
        // Its writer has ended, so one read returns everything.
        let length = self.answer.and_then(|mut pipe| pipe.read(&mut answer).ok()).unwrap_or(0);
        let text = String::from_utf8_lossy(&answer[..length]).into_owned();
        let code = if is_command { exit_code.map(u32::from) } else { probe::http_status(&text) };
        let result = match text {
            _ if is_good => Ok(()),
            text if !text.is_empty() => Err(text),
            _ if libc::WIFSIGNALED(status) => Err(format!("signal {}", libc::WTERMSIG(status))),
            _ => Err(format!("exit code {}", libc::WEXITSTATUS(status))),
        };
        (result, code)
    }
}

/// Programs that agents ask for.
impl Supervisor {
    pub(crate) fn on_exec(&mut self, serial: u64, exec: pb::Exec, descriptors: Vec<OwnedFd>) {
        let (launch_id, exec_id) = (exec.launch_id, exec.exec_id);
        if let Err(why) = self.begin_exec(serial, exec, descriptors) {
            self.send(serial, exec_failed(launch_id, exec_id, "", 0, why));
        }
    }

    fn begin_exec(&mut self, serial: u64, exec: pb::Exec, descriptors: Vec<OwnedFd>) -> Result<(), String> {
        let cgroups = Cgroups::of(&exec.descriptors, descriptors)?;
        let launch = self.launches.get(&exec.launch_id).ok_or("there is no such launch")?;
        let running = matches!(launch.state, State::Running);
        let kept = launch.kept.as_deref().filter(|_| running).ok_or("it does not run")?;
        if exec.argv.is_empty() {
            return Err("argv is empty".into());
        }
        let execs = self.inside.values().filter(|inside| matches!(inside.what, What::Exec(_))).count();
        if execs >= EXECS_MAX {
            return Err(format!("{EXECS_MAX} commands are already running"));
        }
        let failed = |error: nix::Error| format!("make a pipe: {error}");
        let (uid, gid) = exec.user.as_ref().map_or((kept.uid, kept.gid), |user| (user.uid, user.gid));
        let mut pipes = Vec::new();
        let mut ends = Vec::new();
        if !exec.tty {
            for index in 0..3 {
                let (read, write) = pipe2(OFlag::O_CLOEXEC).map_err(failed)?;
                let (own, childs) = if index == 0 { (write, read) } else { (read, write) };
                kept.own(&childs, uid, gid);
                ends.push(own);
                pipes.push(childs);
            }
        }
        let (_, null_in, null_out) = self.isolation(kept.linux);
        let size =
            |value: u32, default| if value == 0 { default } else { value.try_into().unwrap_or(u16::MAX) };
        let mut env = if exec.env.is_empty() { kept.env.unpack() } else { exec.env };
        for pair in exec.added_env {
            env.retain(|other| other.split('=').next() != pair.split('=').next());
            env.push(pair);
        }
        if exec.tty {
            name_terminal(&mut env);
        }
        let program = Program {
            argv: &exec.argv,
            env: &env,
            working_directory: match exec.working_directory.as_str() {
                "" => &kept.working_directory,
                path => path,
            },
            stdio: [
                pipes.first().map_or(null_in, AsFd::as_fd),
                pipes.get(1).map_or(null_out, AsFd::as_fd),
                pipes.get(2).map_or(null_out, AsFd::as_fd),
            ],
            terminal: exec
                .tty
                .then(|| WindowSize { rows: size(exec.rows, 24), columns: size(exec.cols, 80) }),
            cgroups: Some(&cgroups),
            call: None,
            user: exec.user.as_ref(),
        };
        let joined = self.join(launch, kept, &program)?;
        let what = What::Exec(Exec { id: exec.exec_id, connection: serial, ends, failed: false });
        self.watch_inside(exec.launch_id, joined, what).map(drop)
    }

    pub(crate) fn on_exec_signal(&mut self, serial: u64, signal: &ExecSignal) {
        let found = self.inside.values().find(|inside| {
            matches!(&inside.what, What::Exec(exec) if exec.id == signal.exec_id && exec.connection == serial)
        });
        let Some(inside) = found.filter(|inside| inside.launch == signal.launch_id) else { return };
        match signal.signal {
            libc::SIGKILL => {
                inside.joined.kill();
            }
            other => {
                inside.joined.signal_group(other);
            }
        }
    }
}

fn why(step: launcher::Step, errno: i32) -> String {
    format!("{}: {}", step.name(), std::io::Error::from_raw_os_error(errno))
}

fn exec_failed(launch_id: u64, exec_id: u64, step: &str, errno: i32, message: String) -> Message {
    Message::ExecFailed(ExecFailed { launch_id, exec_id, step: step.to_owned(), errno, message })
}
