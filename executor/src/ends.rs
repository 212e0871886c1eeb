//! Events of containers: started, ended, out of time; and the reports about them.

use std::time::{Duration, Instant};

use proffer_launcher::Event;
use proffer_wire::supervisor::v1::launch_info::End;
use proffer_wire::supervisor::v1::{KillCause, KillSent, ToAgent};

use crate::launch::{Said, State, message};
use crate::records::unix_ms;
use crate::supervisor::Supervisor;

/// How long a program runs before its output is handed to the log pump. For one that ends sooner that is done at its end, and
/// only if it has written something.
const HAND_OVER_AFTER: Duration = Duration::from_millis(5);
/// How long the report of an end waits for all output to be written: a process may still have the pipe open.
const LOGS_WAIT: Duration = Duration::from_secs(5);
/// How long it waits if no process has the pipe open and only the pump is late, because of a slow disk. Must be shorter than an
/// agent waits for the end of a container that it has ordered to end.
const LOGS_WAIT_MAX: Duration = Duration::from_secs(15);

impl Supervisor {
    pub(crate) fn on_status(&mut self, serial: u64) {
        let Some(&id) = self.serials.get(&serial) else { return };
        while let Some(launch) = self.launches.get_mut(&id).filter(|launch| launch.said.is_none()) {
            let Some(container) = &launch.container else { return };
            match container.event() {
                None => return,
                Some(Event::Ready) => self.on_ready_member(id),
                Some(Event::Terminal) => {
                    let terminal = container.take_terminal();
                    self.on_terminal(id, terminal);
                }
                Some(Event::Started) => self.on_started(id),
                Some(Event::SetupFailed { step, errno }) => {
                    launch.said = Some(Said::SetupFailed(step, errno))
                }
                Some(Event::ExecFailed { step, errno }) => launch.said = Some(Said::ExecFailed(step, errno)),
                Some(Event::Exited(status)) => launch.said = Some(Said::Exited(status)),
                // The end of the process follows by its pidfd.
                Some(Event::Closed) => return,
            }
        }
    }

    fn on_started(&mut self, id: u64) {
        let Some(launch) = self.launches.get_mut(&id) else { return };
        let now = Instant::now();
        launch.state = State::Running;
        launch.program = Box::default();
        launch.held = false;
        launch.started_unix_ms = unix_ms();
        launch.hand_over_at = Some(now + HAND_OVER_AFTER);
        launch.complete_at = launch.complete_after.and_then(|after| now.checked_add(after));
        launch.watches.iter_mut().for_each(|watch| watch.start(now));
        let launched = launch.launched();
        self.tell(launched);
        self.rearm(id);
    }

    /// The program has a terminal. The pump reads its output; an agent that asks for the terminal gets a duplicate to write to.
    fn on_terminal(&mut self, id: u64, terminal: Option<std::os::fd::OwnedFd>) {
        let (Some(launch), Some(terminal)) = (self.launches.get_mut(&id), terminal) else { return };
        // So that nobody blocks on writing to a program that does not read.
        let flags = nix::fcntl::FcntlArg::F_SETFL(nix::fcntl::OFlag::O_NONBLOCK);
        let _ = nix::fcntl::fcntl(&terminal, flags);
        if let (Some(to), Ok(source)) = (launch.terminal_log.take(), terminal.try_clone()) {
            self.logs.add(launch.serial, id, to, [Some(source), None]);
            self.logs.hand_over(launch.serial, &self.poller);
        }
        launch.terminal = Some(terminal);
    }

    pub(crate) fn on_init_exit(&mut self, serial: u64) {
        // Messages that init sent before its end may be unread.
        self.on_status(serial);
        let Some(&id) = self.serials.get(&serial) else { return };
        let Some(launch) = self.launches.get_mut(&id) else { return };
        let Some(container) = &launch.container else { return };
        let status = match container.reap() {
            Ok(Some(status)) => status,
            // Another process traces it.
            Ok(None) => return self.reap_later(serial),
            Err(error) => {
                // Should not happen, because only this function reaps it. Without a status it is reported as killed.
                self.records.log(&format!("launch {id}: waitpid: {error}"));
                libc::SIGKILL
            }
        };
        self.serials.remove(&serial);
        let end = launch.end(status, unix_ms());
        self.end(id, end);
    }

    /// Records an end at once, and reports it when all output is written.
    pub(crate) fn end(&mut self, id: u64, mut end: End) {
        let Some(launch) = self.launches.get_mut(&id) else { return };
        self.logs.on_end(launch.serial, &self.poller);
        tell_of_logs(&mut end, launch.dropped, !self.logs.pending(launch.serial));
        self.record_end(id, end.clone());
        let Some(launch) = self.launches.get_mut(&id) else { return };
        let now = Instant::now();
        // Only needed while it runs.
        (launch.container, launch.terminal) = (None, None);
        let kept = launch.kept.take().filter(|kept| kept.leaves_namespace_clean);
        if let Some(namespace) = kept.and_then(|kept| kept.user_namespace) {
            self.users.give_back(namespace);
        }
        (launch.kill_at, launch.complete_at, launch.hand_over_at) = (None, None, None);
        launch.watches = Vec::new();
        if launch.listener.take().is_some() {
            self.records.remove_socket(id);
        }
        launch.state = State::Ended { end: end.clone(), ended: now, logs_until: Some(now + LOGS_WAIT) };
        self.end_inside_of(id);
        self.report_if_due(id, now);
        self.on_member_end(id, &end);
    }

    /// Reports an end if all output is written, or has been waited for long enough.
    pub(crate) fn report_if_due(&mut self, id: u64, now: Instant) {
        let Some(launch) = self.launches.get_mut(&id) else { return };
        let serial = launch.serial;
        let pending = self.logs.pending(serial);
        let State::Ended { end, ended, logs_until } = &mut launch.state else { return };
        let Some(until) = *logs_until else { return };
        if pending && now < until {
            return self.rearm(id);
        }
        let last = *ended + LOGS_WAIT_MAX;
        if pending && now < last && self.logs.only_the_pump_is_late(serial) {
            *logs_until = Some(last);
            return self.rearm(id);
        }
        *logs_until = None;
        let news = tell_of_logs(end, launch.dropped, !pending);
        let end = end.clone();
        if news {
            self.record_end(id, end.clone());
        }
        self.rearm(id);
        self.tell(message(end));
    }

    fn record_end(&mut self, id: u64, end: End) {
        if let Err(error) = self.records.write_end(ToAgent { message: Some(message(end)) }) {
            self.records.log(&format!("launch {id}: its exit record cannot be written: {error}"));
        }
    }

    /// Does what is due for a launch: kills, the hand-over of its output, its longest time to run, checks, reports.
    pub(crate) fn look_at(&mut self, id: u64, now: Instant) {
        let due = |at: Option<Instant>| at.is_some_and(|at| at <= now);
        let Some(launch) = self.launches.get_mut(&id) else { return };
        if due(launch.stop_retry_at) {
            launch.send_stop_signal(now);
        }
        if due(launch.kill_at) {
            launch.kill_at = None;
            launch.kill.sent = KillSent::Kill;
            if let Some(container) = &launch.container {
                container.kill();
            }
        }
        if due(launch.hand_over_at) {
            launch.hand_over_at = None;
            self.logs.hand_over(launch.serial, &self.poller);
        }
        if due(launch.complete_at) {
            launch.complete_at = None;
            let grace_ms = launch.kept.as_ref().map_or(0, |kept| kept.kill_grace_ms);
            self.kill(
                id,
                grace_ms,
                KillCause::MaxCompletion,
                "it reached its time limit (max_completion_ms)",
            );
        }
        self.look_at_checks(id, now);
        let Some(launch) = self.launches.get(&id) else { return };
        if matches!(launch.state, State::Ended { logs_until, .. } if due(logs_until)) {
            self.report_if_due(id, now);
        }
    }
}

/// Adds to an end how much output was discarded and whether all is written; `true` if that has changed.
fn tell_of_logs(end: &mut End, dropped: [u64; 2], complete: bool) -> bool {
    let End::Exited(exited) = end else { return false };
    let said = (exited.logs_complete, [exited.stdout_dropped_bytes, exited.stderr_dropped_bytes]);
    exited.logs_complete = complete;
    [exited.stdout_dropped_bytes, exited.stderr_dropped_bytes] = dropped;
    said != (complete, dropped)
}
