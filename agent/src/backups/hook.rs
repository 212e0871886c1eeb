//! A package's command whose output is a backup.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use proffer_containerizer::{ExecEvent, ExecId, Stdio};
use proffer_restic::Error;
use proffer_wire::backups::v1 as pb;
use proffer_wire::messages::ExecCommand;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::sync::mpsc;

use super::{Job, failed};
use crate::data::Wish;

const POLL: Duration = Duration::from_millis(200);
const ERROR_BYTES_MAX: u64 = 400;

/// Reads as the command's standard output. The command is killed when this is dropped.
pub(super) struct Hook<'a> {
    job: &'a Job,
    exec: ExecId,
    events: mpsc::UnboundedReceiver<ExecEvent>,
    stdout: File,
    /// The first line of standard error.
    error: Receiver<String>,
    timeout: Duration,
}

impl<'a> Hook<'a> {
    pub(super) fn start(
        job: &'a Job,
        volume: &str,
        hook: &pb::Hook,
        env: BTreeMap<String, String>,
    ) -> Result<Self, Error> {
        let gone = || failed(format!("the task {} is not running", hook.task_id));
        let users = job.users(vec![volume.parse().map_err(failed)?])?;
        let launch = users.iter().find(|it| it.task_id == hook.task_id).ok_or_else(gone)?.launch;
        let command = ExecCommand { argv: hook.argv.clone(), env, ..ExecCommand::default() };
        let (sender, mut events) = mpsc::unbounded_channel();
        let exec = job.ask(|reply| Wish::Exec { launch, command, events: sender, reply }).ok_or_else(gone)?;
        let (stdout, stderr) = match events.blocking_recv() {
            Some(ExecEvent::Started(Stdio::Pipes { stdout, stderr, .. })) => {
                (stdout.into(), File::from(stderr))
            }
            Some(ExecEvent::Failed { message, .. }) => {
                return Err(failed(format!("its package's hook cannot start: {message}")));
            }
            _ => return Err(gone()),
        };
        let (first_line, error) = channel();
        std::thread::Builder::new().name("backup-hook".into()).spawn(move || {
            let mut line = Vec::new();
            _ = BufReader::new(&stderr).take(ERROR_BYTES_MAX).read_until(b'\n', &mut line);
            _ = first_line.send(String::from_utf8_lossy(&line).trim().to_owned());
            _ = io::copy(&mut &stderr, &mut io::sink());
        })?;
        Ok(Self { job, exec, events, stdout, error, timeout: Duration::from_millis(hook.timeout_ms) })
    }

    /// Waits for the command's end, and returns its exit code if that is 0 or `expected`. What it has written to standard error
    /// is on the error's second line, which notifications leave out.
    pub(super) fn finish(mut self, expected: Option<i32>) -> Result<i32, Error> {
        let end = self
            .job
            .node
            .runtime
            .block_on(async { tokio::time::timeout(self.timeout, self.events.recv()).await });
        let how = match end {
            Ok(Some(ExecEvent::Exited { exit_code: Some(code), .. }))
                if code == 0 || Some(code) == expected =>
            {
                return Ok(code);
            }
            Ok(Some(ExecEvent::Exited { exit_code: Some(code), .. })) => format!("has exited with {code}"),
            Ok(_) => "was killed".into(),
            Err(_) => "has not ended".into(),
        };
        Err(failed(format!(
            "its package's hook {how}\n{}",
            self.error.recv_timeout(POLL).unwrap_or_default()
        )))
    }
}

impl Read for Hook<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (began, pause) = (Instant::now(), Timespec::try_from(POLL).expect("it is short"));
        loop {
            self.job.check_cancelled()?;
            if poll(&mut [PollFd::new(&self.stdout, PollFlags::IN)], Some(&pause))? > 0 {
                return self.stdout.read(buffer);
            } else if began.elapsed() > self.timeout {
                return Err(io::Error::other(format!(
                    "its package's hook has written nothing for {} s",
                    self.timeout.as_secs()
                )));
            }
        }
    }
}

impl Drop for Hook<'_> {
    fn drop(&mut self) {
        _ = self.job.node.wishes.blocking_send(Wish::Signal { exec: self.exec, signal: nix::libc::SIGKILL });
    }
}
