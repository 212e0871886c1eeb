//! Why a peer is not connected, and when to log it.

use std::io;
use std::time::{Duration, Instant};

/// Masters start one after the other, so only what lasts longer than this is logged.
const PATIENCE: Duration = Duration::from_secs(3);
/// Between two lines about the same peer: at first, and at most.
const INTERVAL: (Duration, Duration) = (Duration::from_secs(30), Duration::from_secs(600));

/// The state of one direction of a connection: good, or failing since some time.
#[derive(Debug, Default)]
pub(super) struct Trouble {
    failing: Option<Failing>,
}

#[derive(Debug)]
struct Failing {
    since: Instant,
    next_line: Instant,
    interval: Duration,
    logged: bool,
}

impl Trouble {
    /// An attempt failed. If a line is due: for how long it has been so.
    pub(super) fn failed(&mut self, now: Instant) -> Option<Duration> {
        let failing = self.failing.get_or_insert_with(|| Failing {
            since: now,
            next_line: now + PATIENCE,
            interval: INTERVAL.0,
            logged: false,
        });
        if now < failing.next_line {
            return None;
        }
        failing.next_line = now + failing.interval;
        failing.interval = (failing.interval * 2).min(INTERVAL.1);
        failing.logged = true;
        Some(now - failing.since)
    }

    /// It works. If a line had said otherwise: for how long it did not.
    pub(super) fn ended(&mut self, now: Instant) -> Option<Duration> {
        let failing = self.failing.take().filter(|failing| failing.logged)?;
        Some(now - failing.since)
    }
}

/// Why a peer's address cannot be reached, and what to look at. Keeps the error's kind.
pub(super) fn unreachable(error: &io::Error) -> io::Error {
    let what = match error.kind() {
        io::ErrorKind::ConnectionRefused => {
            "nothing listens there: start that master, or correct its address in --peers".to_owned()
        }
        io::ErrorKind::TimedOut | io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable => {
            format!("{error}: is that machine up, and do firewalls allow this port?")
        }
        _ => format!("{error}: check its address in --peers"),
    };
    io::Error::new(error.kind(), what)
}

/// Something accepted the connection but did not say hello.
pub(super) fn no_hello(error: &io::Error) -> io::Error {
    let what = format!(
        "the listener at that address does not respond like a master ({error}): check its address in --peers, and whether that master is stuck"
    );
    io::Error::new(error.kind(), what)
}

/// Something accepted the connection, but no encrypted one came of it.
pub(super) fn not_wrapped(error: &io::Error) -> io::Error {
    let what = format!(
        "the encrypted connection failed ({error}): check that this master and that one have keys of the same cluster, and \
         its address in --peers"
    );
    io::Error::new(error.kind(), what)
}

/// Whether an error says no more than that a connection ended or was silent.
pub(super) fn is_end(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionAborted
            | io::ErrorKind::BrokenPipe
            | io::ErrorKind::WouldBlock
            | io::ErrorKind::TimedOut
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lasting_trouble_is_logged_ever_more_rarely_and_its_end_once() {
        let start = Instant::now();
        let mut trouble = Trouble::default();
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        assert_eq!(trouble.failed(at(0)), None);
        assert_eq!(trouble.ended(at(1)), None, "a short absence is no news");
        let lines: Vec<u64> = (10..4_000).filter(|second| trouble.failed(at(*second)).is_some()).collect();
        assert_eq!(lines, [13, 43, 103, 223, 463, 943, 1_543, 2_143, 2_743, 3_343, 3_943]);
        assert_eq!(trouble.ended(at(4_000)), Some(Duration::from_secs(3_990)));
        assert_eq!(trouble.ended(at(4_001)), None);
    }
}
