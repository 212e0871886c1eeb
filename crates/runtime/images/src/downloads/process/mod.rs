//! The download process: this program, started again to work on what strangers send.
//!
//! It gets one [`Order`] with everything that it needs to have open, gives up all rights that this does not take
//! ([`rights`]), and works. There are three kinds, so that none has more than it needs: who speaks to the network can write no
//! file, and who computes the digest has nothing to do with the network.

mod fetch;
mod keep;
mod place;
mod rights;
mod room;
mod tar;
mod tree;
mod zip;

use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use proffer_launcher::seqpacket;
use rustix::event::{PollFd, PollFlags, poll};

use super::message::{Failure, Order, Report, Work};
use crate::net::{Connector, HostNetwork};
use rights::Need;

pub(super) use fetch::fetch;

/// The first argument of a download process.
pub(super) const ARGUMENT: &str = "download-process";
/// How often it says how far it is.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// Does the work of a download process, and never returns, if this process was started as one. To be called first of all in
/// `main` of a program that has [`Downloads`](crate::Downloads): it starts itself again for each download.
pub fn download_process() {
    if std::env::args_os().nth(1).is_some_and(|argument| argument == ARGUMENT) {
        std::process::exit(main());
    }
}

pub(super) fn main() -> i32 {
    if let Err(error) = proffer_launcher::close_descriptors() {
        eprintln!("{error}");
        return 1;
    }
    let stdin = io::stdin();
    let mut reporter = Reporter { socket: stdin.as_fd(), latest: None };
    let Some((order, descriptors)) = reporter.order() else {
        eprintln!("this is an internal command that the agent runs for each download");
        return 2;
    };
    let last = match work(order, descriptors, &mut reporter) {
        Ok(()) => Report::Done,
        Err(failure) => Report::Failed(failure),
    };
    reporter.end(&last);
    0
}

fn work(order: Order, descriptors: Vec<OwnedFd>, reporter: &mut Reporter<'_>) -> Result<(), Failure> {
    let mut files = descriptors.into_iter().map(File::from);
    let mut next = || files.next().ok_or_else(|| system("receive the request", "a descriptor is missing"));
    // Its file is called `exe`, which would tell nobody what it does.
    let give_up = |name: &CStr, need| {
        rustix::thread::set_name(name).map_err(|error| system("set the thread name", error))?;
        rights::give_up(&order, need)
    };
    match &order.work {
        Work::Fetch(fetch) => {
            let mut pipe = next()?;
            let connector = Connector::new(Arc::new(HostNetwork), fetch.silence).with_current_trust();
            give_up(c"proffer-fetch", Need::Network)?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = runtime.map_err(|error| system("start a runtime", error))?;
            runtime.block_on(self::fetch(connector, fetch, &mut pipe, &mut |report| reporter.tell(&report)))
        }
        Work::Keep(keep) => {
            let (mut pipe, mut file) = (next()?, next()?);
            give_up(c"proffer-keep", Need::Nothing)?;
            keep::keep(keep, &mut pipe, &mut file, reporter)
        }
        Work::Place(place) => {
            let (file, directory) = (next()?, next()?);
            give_up(c"proffer-place", Need::Directory(directory.as_fd()))?;
            place::place(place, file, directory, reporter)
        }
    }
}

fn system(operation: &str, error: impl std::fmt::Display) -> Failure {
    Failure::System(format!("{operation}: {error}"))
}

/// Says to the agent how far the work is.
pub(super) struct Reporter<'a> {
    socket: BorrowedFd<'a>,
    latest: Option<Instant>,
}

impl Reporter<'_> {
    fn order(&self) -> Option<(Order, Vec<OwnedFd>)> {
        let datagram = loop {
            match seqpacket::recv(self.socket) {
                Err(seqpacket::Error::WouldBlock) => self.wait(PollFlags::IN),
                received => break received.ok()??,
            }
        };
        Some((serde_json::from_slice(&datagram.body).ok()?, datagram.descriptors))
    }

    /// Tells a number now and then, and everything else always.
    fn tell(&mut self, report: &Report) {
        let often = matches!(report, Report::Bytes(_));
        if often && self.latest.is_some_and(|latest| latest.elapsed() < REPORT_INTERVAL) {
            return;
        }
        if often {
            self.latest = Some(Instant::now());
        }
        self.end(report);
    }

    /// Whoever does not hear it has ended, and ends this process as well.
    fn end(&self, report: &Report) {
        let report = serde_json::to_vec(report).expect("strings and numbers");
        while let Err(seqpacket::Error::WouldBlock) = seqpacket::send(self.socket, &report, &[]) {
            self.wait(PollFlags::OUT);
        }
    }

    fn wait(&self, flags: PollFlags) {
        while let Err(rustix::io::Errno::INTR) = poll(&mut [PollFd::new(&self.socket, flags)], None) {}
    }
}
