//! Starts download processes, and ends them.

use std::ffi::OsString;
use std::io::{PipeReader, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use proffer_launcher::seqpacket;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use super::message::{Failure, Order, Report, Work};
use super::process::ARGUMENT;
use crate::error::printable;
use crate::net::PACE_BYTES;

/// What a process may say on stderr, where the reason of a panic is.
const LAST_WORDS_BYTES_MAX: u64 = 4 << 10;

/// How download processes are started.
#[derive(Clone, Debug)]
pub(super) struct Program {
    pub(super) path: PathBuf,
    /// Before the one that says what it is.
    pub(super) arguments: Vec<OsString>,
    pub(super) environment: Vec<(OsString, OsString)>,
    /// Who they are; `None` without root, when they remain who the agent is.
    pub(super) user: Option<u32>,
    /// How long one may make no progress.
    pub(super) patience: Duration,
}

impl Program {
    /// Has a process do something, and waits until it has ended. It is killed when `hear` returns an error, when the writing end
    /// of `wanted` is closed, and when this thread ends, with its process or alone. Blocks.
    pub(super) fn run(
        &self,
        work: Work,
        descriptors: Vec<OwnedFd>,
        wanted: &PipeReader,
        hear: &mut dyn FnMut(Report) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let failed = |operation: &str, error: &dyn std::fmt::Display| {
            Failure::System(format!("{operation} {}: {error}", self.path.display()))
        };
        let (own, childs) = seqpacket::pair().map_err(|error| failed("create sockets for", &error))?;
        let is_server = matches!(work, Work::Fetch(_));
        let mut child = self.start(childs).map_err(|error| failed("start", &error))?;

        let order = Order { parent: std::process::id(), user: self.user, work };
        let order = serde_json::to_vec(&order).expect("strings and numbers");
        let lent: Vec<BorrowedFd<'_>> = descriptors.iter().map(AsFd::as_fd).collect();
        let sent = seqpacket::send(own.as_fd(), &order, &lent);
        // A pipe ends only when nobody has its other end any more.
        drop(descriptors);
        let ended = match sent {
            Ok(()) => listen(&own, wanted, self.patience, hear),
            Err(_) => Err(Ended::Silently),
        };
        // Also after its last word: what it has had access to is used next.
        let _ = child.kill();
        let status = child.wait().map_err(|error| failed("wait for", &error))?;
        ended.map_err(|ended| match ended {
            Ended::Failed(failure) => failure,
            Ended::Late(after) if is_server => Failure::Silent { host: "the server".to_owned(), after },
            Ended::Late(after) => Failure::System(format!("it made no progress for {after:?}")),
            Ended::Silently => Failure::Died(format!("{status}{}", last_words(&mut child))),
        })
    }

    fn start(&self, control: OwnedFd) -> std::io::Result<Child> {
        let mut command = Command::new(&self.path);
        command.arg0("proffer-download").args(&self.arguments).arg(ARGUMENT).current_dir("/");
        command.env_clear().envs(self.environment.iter().map(|(name, value)| (name, value)));
        command.stdin(control).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()
    }
}

enum Ended {
    Failed(Failure),
    /// It makes no progress.
    Late(Duration),
    /// It has closed its socket.
    Silently,
}

/// Hears what the process says, up to its last message.
fn listen(
    own: &OwnedFd,
    wanted: &PipeReader,
    patience: Duration,
    hear: &mut dyn FnMut(Report) -> Result<(), Failure>,
) -> Result<(), Ended> {
    let (mut latest, mut latest_bytes) = (Some(Instant::now()), 0);
    loop {
        let mut left = None;
        if let Some(latest) = latest {
            let rest = patience.checked_sub(latest.elapsed()).ok_or(Ended::Late(patience))?;
            left = Some(Timespec::try_from(rest).expect("a short time"));
        }
        let mut ready = [PollFd::new(own, PollFlags::IN), PollFd::new(wanted, PollFlags::empty())];
        match poll(&mut ready, left.as_ref()) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(errno) => return Err(Ended::Failed(Failure::System(format!("poll: {errno}")))),
        }
        if !ready[1].revents().is_empty() {
            return Err(Ended::Failed(Failure::Cancelled));
        }
        let datagram = match seqpacket::recv(own.as_fd()) {
            Err(seqpacket::Error::WouldBlock) => continue,
            Ok(Some(datagram)) => datagram,
            Ok(None) | Err(_) => return Err(Ended::Silently),
        };
        match serde_json::from_slice(&datagram.body) {
            Ok(Report::Done) => return Ok(()),
            Ok(Report::Failed(failure)) => return Err(Ended::Failed(failure)),
            Ok(report) => {
                match report {
                    // A server that sends a byte now and then must not occupy a process for ever.
                    Report::Bytes(bytes) if bytes.saturating_sub(latest_bytes) >= PACE_BYTES as u64 => {
                        latest = latest.map(|_| Instant::now());
                        latest_bytes = bytes;
                    }
                    // From now on it waits for the server, which somebody else watches.
                    Report::Has { .. } => latest = None,
                    _ => {}
                }
                hear(report).map_err(Ended::Failed)?;
            }
            Err(_) => return Err(Ended::Silently),
        }
    }
}

/// The end of what a dead process has written to stderr.
fn last_words(child: &mut Child) -> String {
    let mut said = Vec::new();
    if let Some(stderr) = child.stderr.take() {
        let _ = stderr.take(LAST_WORDS_BYTES_MAX).read_to_end(&mut said);
    }
    let said = printable(&String::from_utf8_lossy(&said));
    if said.is_empty() { said } else { format!(", with the output: {said}") }
}
