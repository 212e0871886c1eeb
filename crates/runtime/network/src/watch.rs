//! A thread that reacts to changes of the nftables ruleset, and of the node's addresses, routing rules, forwarding
//! and our own links.

use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::AsFd;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::netlink::{Notification, Socket};
use crate::options::PREFIX;
use crate::route::Link;
use crate::{Error, nftables};

/// The shortest pause between two reactions, so that a burst of changes causes few.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// The pause is this many times as long as the reaction took, which bounds the CPU time on nodes with large rulesets.
const PAUSE_FACTOR: u32 = 10;
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The running thread. Dropping it stops the thread.
#[derive(Debug)]
pub struct Watch {
    stop: Option<PipeWriter>,
    thread: Option<JoinHandle<()>>,
}

/// What has changed since the last reaction.
#[derive(Default)]
pub(crate) struct Changes {
    /// Notifications may have been missed, so anything may have changed.
    unknown: bool,
    /// Tables of nftables, each with the netlink port of the process that changed it.
    tables: Vec<(String, u32)>,
    routing: bool,
}

impl Changes {
    /// Whether the table may have been changed other than through the netlink port `own`.
    pub(crate) fn touch(&self, table: &str, own: u32) -> bool {
        self.unknown || self.tables.iter().any(|(name, port)| name == table && *port != own)
    }

    /// Whether anything has changed but the tables that `ignored` accepts.
    pub(crate) fn exceed(&self, ignored: impl Fn(&str) -> bool) -> bool {
        self.unknown || self.touch_routing() || self.tables.iter().any(|(name, _)| !ignored(name))
    }

    pub(crate) fn touch_routing(&self) -> bool {
        self.routing
    }

    fn note(&mut self, notification: &Notification<'_>) {
        let change = nftables::changed_table(notification).map(|table| (table, notification.port));
        if change.as_ref() != self.tables.last() {
            self.tables.extend(change);
        }
    }
}

impl Watch {
    /// Calls `react` at once, after each change, and again after a pause if it fails. `what` names it in the log.
    pub(crate) fn start(
        what: &'static str,
        react: impl FnMut(&Changes) -> Result<(), Error> + Send + 'static,
    ) -> Result<Self, Error> {
        let start = || {
            let ruleset = Socket::netfilter()?;
            ruleset.subscribe(&[libc::NFNLGRP_NFTABLES as u32])?;
            let routing = Socket::route()?;
            routing.subscribe(&[
                libc::RTNLGRP_IPV4_IFADDR,
                libc::RTNLGRP_IPV4_RULE,
                libc::RTNLGRP_IPV4_NETCONF,
            ])?;
            let links = Socket::route()?;
            links.subscribe(&[libc::RTNLGRP_LINK])?;
            let (stopped, stop) = io::pipe()?;
            let sources = Sources { ruleset, routing, links, stopped };
            let thread =
                std::thread::Builder::new().name("network".into()).spawn(move || sources.run(what, react))?;
            Ok(Self { stop: Some(stop), thread: Some(thread) })
        };
        start().map_err(Error::kernel("watch the node's network for changes"))
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        // Closing it would not be enough: a forked child may hold a copy.
        let _ = self.stop.take().map(|mut stop| io::Write::write(&mut stop, b"x"));
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

struct Sources {
    ruleset: Socket,
    routing: Socket,
    links: Socket,
    stopped: PipeReader,
}

impl Sources {
    fn run(mut self, what: &str, mut react: impl FnMut(&Changes) -> Result<(), Error>) {
        let mut changes = Changes { unknown: true, ..Changes::default() };
        let mut has_failed = false;
        loop {
            let begun = Instant::now();
            let result = react(&changes);
            if let (Err(error), false) = (&result, has_failed) {
                let error: &dyn std::error::Error = error;
                tracing::warn!(error, "cannot {what}; retrying");
            }
            has_failed = result.is_err();
            let pause = match has_failed {
                true => PAUSE_MAX,
                false => (begun.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX),
            };
            if !self.wait(Some(pause)) || !has_failed && !self.wait(None) {
                return;
            }
            changes = Changes::default();
            // Lower ends have no alias, and change with the containers on them.
            let is_own = |link: Link| link.name.starts_with(PREFIX) && !link.alias.is_empty();
            let complete = self.ruleset.drain(|notification| changes.note(notification))
                & self.routing.drain(|_| changes.routing = true)
                & self.links.drain(|it| changes.routing |= Link::read(it.content).is_some_and(is_own));
            changes.unknown = has_failed || !complete;
        }
    }

    /// Waits for `pause`, or without one for a notification. Returns `false` if the thread is to stop.
    fn wait(&self, pause: Option<Duration>) -> bool {
        let all = [self.stopped.as_fd(), self.ruleset.as_fd(), self.routing.as_fd(), self.links.as_fd()];
        let mut fds = all.map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        // An interrupted wait only causes an early reaction.
        let _ = match pause {
            Some(pause) => poll(&mut fds[..1], PollTimeout::try_from(pause).unwrap_or(PollTimeout::MAX)),
            None => poll(&mut fds, PollTimeout::NONE),
        };
        fds[0].any() == Some(false)
    }
}
