//! Exit codes of `proffer run`.

use proffer_records::run::plan::{self, Plan};
use proffer_types::{Reason, Status, TaskState};

use crate::render::{tell, text};

/// Proffer could not start the task.
pub(crate) const NOT_STARTED: u8 = 125;
/// The user interrupted.
pub(crate) const INTERRUPTED: u8 = 130;
/// Stdout is closed: the code of a program that died of SIGPIPE.
pub(crate) const BROKEN_PIPE: u8 = 141;
/// SIGTERM.
pub(crate) const TERMINATED: u8 = 143;
/// Failures that are listed one by one.
const FAILURES_LISTED: usize = 10;

/// The exit code for a final status: the task's own, 128+n after signal n, 137 if it ran out of memory, 125 if it was
/// never started, 126 or 127 as in sh, else 1.
pub(crate) fn code(status: &Status) -> u8 {
    if status.state == TaskState::Finished {
        return 0;
    }
    let own = status.exit_code.and_then(|code| u8::try_from(code).ok()).filter(|code| *code != 0);
    let signal = status
        .signal
        .and_then(|signal| u8::try_from(signal).ok())
        .filter(|signal| (1..=127).contains(signal));
    match status.reason {
        Reason::OutOfMemory => 137,
        Reason::ExecFailed => own.unwrap_or(127),
        Reason::LaunchFailed
        | Reason::LaunchInterrupted
        | Reason::UserRefused
        | Reason::Unsupported
        | Reason::ContainerRefused
        | Reason::ImageFailed
        | Reason::DownloadFailed
        | Reason::GroupNotStarted
        | Reason::ExecutorUnregistered
        | Reason::AgentUnreachable
        | Reason::KilledDuringLaunch => NOT_STARTED,
        // As timeout(1) returns.
        Reason::MaxCompletion => 124,
        _ if matches!(status.state, TaskState::Dropped | TaskState::Error) => NOT_STARTED,
        Reason::None
        | Reason::ExitCode
        | Reason::Signal
        | Reason::LaunchLost
        | Reason::SupervisorLost
        | Reason::HostRebooted
        | Reason::AgentLost
        | Reason::AgentExpired
        | Reason::AgentReturned
        | Reason::KillRequested
        | Reason::KilledByOperator
        | Reason::AgentDraining
        | Reason::AgentGone
        | Reason::FrameworkRemoved
        | Reason::Unhealthy
        | Reason::CheckChanged
        | Reason::GroupEnded
        | Reason::ExecutorEnded
        | Reason::ExecutorMisbehaved
        | Reason::Reconciliation => match (own, signal) {
            (Some(code), _) => code,
            (None, Some(signal)) => 128 + signal,
            (None, None) if status.state == TaskState::Killed => TERMINATED,
            (None, None) => 1,
        },
    }
}

/// The end of a task in words: state, reason and message.
pub(crate) fn words(status: &Status) -> String {
    let why = match (status.reason, status.exit_code, status.signal) {
        (Reason::ExitCode | Reason::None, Some(code), _) => format!("exit code {code}"),
        (Reason::Signal | Reason::None, _, Some(signal)) => format!("signal {signal}"),
        (Reason::None, None, None) => String::new(),
        // The message starts with the reason.
        _ if status.is_reclaimed() => String::new(),
        (reason, _, _) => reason.name().to_owned(),
    };
    let parts = [status.state.name().to_owned(), why, crate::render::text::clean(&status.message)];
    let parts: Vec<String> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    parts.join(": ")
}

/// Prints which tasks failed, and returns the exit code.
pub(super) fn verdict(plan: &Plan, framework: &str, quiet: bool) -> u8 {
    let code_of = |end: &plan::End| end.status.as_ref().map_or(1, code);
    let describe = |end: &plan::End| {
        end.status
            .as_ref()
            .map_or_else(|| "its result is unknown: the cluster no longer keeps the task".to_owned(), words)
    };
    let failed: Vec<&plan::End> = plan.ends().values().filter(|end| code_of(end) != 0).collect();
    if plan.total() == 1 {
        let Some(end) = failed.first() else { return 0 };
        // An exit code of the program itself needs no explanation.
        let own = end.status.as_ref().is_some_and(|status| status.reason == Reason::ExitCode);
        if !own && !quiet {
            tell!("proffer: task {framework}/{}: {}", text::clean(end.task.as_str()), describe(end));
        }
        return code_of(end);
    }
    if failed.is_empty() {
        return 0;
    }
    if !quiet {
        tell!("proffer: {} of {} tasks failed:", failed.len(), plan.total());
        for end in failed.iter().take(FAILURES_LISTED) {
            tell!("  {framework}/{}: {}", text::clean(end.task.as_str()), describe(end));
        }
        if failed.len() > FAILURES_LISTED {
            tell!("  and {} more: proffer task list --framework {framework}", failed.len() - FAILURES_LISTED);
        }
    }
    1
}

#[cfg(test)]
mod tests {
    use super::*;
    use proffer_types::Source;

    fn status(state: TaskState, reason: Reason, exit_code: Option<i32>, signal: Option<i32>) -> Status {
        Status { exit_code, signal, ..Status::new(state, reason, Source::Task) }
    }

    #[test]
    fn codes_are_those_of_the_shell() {
        let cases = [
            (status(TaskState::Finished, Reason::None, Some(0), None), 0),
            (status(TaskState::Failed, Reason::ExitCode, Some(7), None), 7),
            (status(TaskState::Failed, Reason::ExitCode, Some(255), None), 255),
            (status(TaskState::Failed, Reason::Signal, None, Some(11)), 139),
            (status(TaskState::Failed, Reason::OutOfMemory, None, Some(9)), 137),
            (status(TaskState::Failed, Reason::OutOfMemory, Some(1), None), 137),
            (status(TaskState::Failed, Reason::LaunchFailed, None, None), 125),
            (status(TaskState::Failed, Reason::UserRefused, None, None), 125),
            (status(TaskState::Failed, Reason::ExecFailed, Some(126), None), 126),
            (status(TaskState::Failed, Reason::ExecFailed, None, None), 127),
            (status(TaskState::Dropped, Reason::AgentUnreachable, None, None), 125),
            (status(TaskState::Error, Reason::None, None, None), 125),
            (status(TaskState::Killed, Reason::KilledByOperator, None, Some(15)), 143),
            (status(TaskState::Killed, Reason::KilledByOperator, None, Some(9)), 137),
            (status(TaskState::Killed, Reason::KillRequested, None, None), 143),
            (status(TaskState::Killed, Reason::KilledByOperator, Some(3), None), 3),
            (status(TaskState::Failed, Reason::SupervisorLost, None, None), 1),
            (status(TaskState::GoneByOperator, Reason::AgentExpired, None, None), 1),
        ];
        for (status, expected) in cases {
            assert_eq!(code(&status), expected, "{status:?}");
        }
    }
}
