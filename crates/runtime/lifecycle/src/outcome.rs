//! What the end of a launch means.

use proffer_types::{LaunchId, Reason};

use crate::launch::Launch;
use crate::{Cause, End, Event, KillCause, KillSent, Oom};

/// How far below its limit a group's memory may have been when the kernel found that it had none left (bytes): processors
/// charge it in advance, some pages at a time.
const NEAR_LIMIT: u64 = 1 << 20;
const SIGKILL: i32 = 9;

/// An end that a supervisor saw.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The program ended. What the kernel counted is not in it yet.
    Exited(End),
    Failed(Failure),
}

/// The program was not started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Failure {
    /// As a shell would say, if the container was made and its program could not be executed.
    pub exit_code: Option<i32>,
    pub message: String,
    /// Its own limit on processes left no room for the program.
    pub lacks_pids: bool,
    pub kill_sent: KillSent,
    pub kill_cause: KillCause,
}

/// What a supervisor's journal says of a launch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Recorded {
    Nothing,
    Begun,
    Ended(Outcome),
}

/// What the kernel counted of a cgroup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Processes that were killed for want of memory, in the group or on the whole machine.
    pub oom_kills: u64,
    /// How often the group had used up its own limit and nothing could be taken back; v1 does not count that.
    pub own_ooms: Option<u64>,
    pub memory_peak_bytes: Option<u64>,
}

/// How a launch ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Terminal {
    Seen(Outcome),
    /// Nobody saw it.
    Lost(Cause),
    /// We killed it past its supervisor.
    Killed,
}

impl Launch {
    /// What to tell of its end, once nothing of the container runs.
    pub(crate) fn event(&self, id: LaunchId, terminal: &Terminal, counters: Counters, unix_ms: u64) -> Event {
        let unseen = |cause| End {
            cause,
            signal: Some(SIGKILL),
            started_unix_ms: self.started_unix_ms.unwrap_or(0),
            finished_unix_ms: unix_ms,
            ..End::default()
        };
        let mut end = match terminal {
            Terminal::Seen(Outcome::Failed(failure)) => return self.failed(id, failure, counters),
            Terminal::Seen(Outcome::Exited(end)) => end.clone(),
            Terminal::Lost(cause) => unseen(*cause),
            Terminal::Killed => unseen(Cause::Exited),
        };
        (end.oom_kills, end.memory_peak_bytes) = (counters.oom_kills, counters.memory_peak_bytes);
        if self.killed_past_supervisor && self.kill_at.is_some() {
            end.kill_sent = KillSent::Kill;
            if end.kill_cause == KillCause::None {
                end.kill_cause = KillCause::Order;
            }
        }
        // The counter alone does not say that it was the payload: a child that was killed for want of memory raises
        // it too, and the payload may go on. A SIGKILL of ours is no want of memory, and one because the whole node had
        // none left is not the task's fault.
        let ours =
            end.kill_sent == KillSent::Kill || self.killed_past_supervisor || end.cause != Cause::Exited;
        if end.signal == Some(SIGKILL) && !ours && self.exceeded_its_memory(&counters) {
            let peak_bytes = counters.memory_peak_bytes.unwrap_or(self.memory_bytes);
            end.oom = Some(Oom { peak_bytes, limit_bytes: self.memory_bytes });
        }
        Event::Ended { launch: id, end }
    }

    /// Whether the kernel killed in it because it had used up its own limit.
    fn exceeded_its_memory(&self, counters: &Counters) -> bool {
        let peak = || counters.memory_peak_bytes.unwrap_or(0).saturating_add(NEAR_LIMIT);
        let at_limit = match counters.own_ooms {
            Some(ooms) => ooms > 0,
            None => self.memory_bytes > 0 && peak() >= self.memory_bytes,
        };
        counters.oom_kills > 0 && at_limit
    }

    fn failed(&self, id: LaunchId, failure: &Failure, counters: Counters) -> Event {
        let killed = self.kill_at.is_some() || failure.kill_sent > KillSent::None;
        let (reason, exit_code) = match failure.exit_code {
            _ if self.group_failed || failure.kill_cause == KillCause::Group => {
                (Reason::GroupNotStarted, None)
            }
            _ if failure.kill_cause == KillCause::Shutdown => (Reason::HostRebooted, None),
            _ if killed => (Reason::KilledDuringLaunch, None),
            Some(code) => (Reason::ExecFailed, Some(code)),
            // Its own limits would stop it on every node.
            None if failure.lacks_pids || self.exceeded_its_memory(&counters) => {
                (Reason::ContainerRefused, None)
            }
            None => (Reason::LaunchFailed, None),
        };
        let mut message = failure.message.clone();
        if self.exceeded_its_memory(&counters) && !killed {
            message.push_str(&format!(
                "; the kernel killed it because it ran out of memory: its limit of {} bytes is too small to start it in",
                self.memory_bytes
            ));
        }
        Event::LaunchFailed { launch: id, reason, message, exit_code }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::InstanceId;
    use crate::launch::Phase;

    fn told(outcome: Outcome, counters: Counters) -> Event {
        let launch = Launch { memory_bytes: 64 << 20, ..Launch::new(InstanceId(1), Phase::Running) };
        launch.event(LaunchId(1), &Terminal::Seen(outcome), counters, 0)
    }

    fn ended(end: End, oom_kills: u64, own_ooms: Option<u64>, peak_mib: u64) -> End {
        let counters = Counters { oom_kills, own_ooms, memory_peak_bytes: Some(peak_mib << 20) };
        match told(Outcome::Exited(end), counters) {
            Event::Ended { end, .. } => end,
            other => panic!("{other:?}"),
        }
    }

    fn killed(kill_sent: KillSent) -> End {
        End { signal: Some(SIGKILL), kill_sent, ..End::default() }
    }

    #[test]
    fn want_of_memory_needs_signal_counter_and_no_kill_of_ours() {
        let oom = Some(Oom { peak_bytes: 64 << 20, limit_bytes: 64 << 20 });
        assert_eq!(ended(killed(KillSent::None), 1, None, 64).oom, oom);
        assert_eq!(ended(killed(KillSent::Term), 1, None, 64).oom, oom);
        assert_eq!(ended(killed(KillSent::Kill), 1, None, 64).oom, None);
        assert_eq!(ended(killed(KillSent::None), 0, None, 64).oom, None);
        let survived = ended(End { exit_code: Some(0), ..End::default() }, 1, None, 64);
        assert_eq!((survived.oom, survived.exit_code, survived.oom_kills), (None, Some(0), 1));
    }

    #[test]
    fn a_task_is_not_blamed_when_the_node_has_no_memory_left() {
        let killed = |own_ooms, peak_mib| ended(killed(KillSent::None), 1, own_ooms, peak_mib);
        // v1 tells by the peak, v2 counts.
        assert!(killed(None, 64).oom.is_some() && killed(Some(1), 10).oom.is_some());
        for end in [killed(None, 40), killed(Some(0), 64)] {
            assert_eq!((end.oom, end.signal, end.oom_kills), (None, Some(9), 1));
        }
    }

    #[test]
    fn the_node_is_not_blamed_for_a_tasks_own_limits() {
        let oom = Counters { oom_kills: 1, own_ooms: Some(1), memory_peak_bytes: None };
        for (lacks_pids, counters) in [(true, Counters::default()), (false, oom)] {
            let event = told(Outcome::Failed(Failure { lacks_pids, ..Failure::default() }), counters);
            assert!(
                matches!(event, Event::LaunchFailed { reason: Reason::ContainerRefused, .. }),
                "{event:?}"
            );
        }
    }

    #[test]
    fn a_program_that_cannot_be_executed_has_its_own_reason() {
        for (code, expected) in [(Some(127), Reason::ExecFailed), (None, Reason::LaunchFailed)] {
            let failure = Failure { exit_code: code, ..Failure::default() };
            match told(Outcome::Failed(failure), Counters::default()) {
                Event::LaunchFailed { reason, exit_code, .. } => {
                    assert_eq!((reason, exit_code), (expected, code))
                }
                other => panic!("{other:?}"),
            }
        }
    }
}
