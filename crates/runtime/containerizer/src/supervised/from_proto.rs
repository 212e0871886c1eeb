//! What supervisors say and record, in the terms of the node's core.

use proffer_lifecycle::{CheckResult, Failure, Listed, Outcome, Recorded};
use proffer_wire::supervisor::v1::launch_info::End as ListedEnd;
use proffer_wire::supervisor::v1::to_agent::Message as Told;
use proffer_wire::supervisor::v1::{self as pb, FailureKind};

use super::records::Record;
use crate::{CheckKind, End, KillCause, KillSent};

pub(super) fn recorded(record: Record) -> Recorded {
    match record {
        Record::Ended(Told::Exited(end)) => Recorded::Ended(Outcome::Exited(exited(end))),
        Record::Ended(Told::LaunchFailed(end)) => Recorded::Ended(Outcome::Failed(failure(end))),
        Record::Ended(_) | Record::Begun => Recorded::Begun,
        Record::None => Recorded::Nothing,
    }
}

pub(super) fn listed(info: pb::LaunchInfo) -> Listed {
    match (info.state(), info.end) {
        (_, Some(ListedEnd::Exited(end))) => Listed::Ended(Outcome::Exited(exited(end))),
        (_, Some(ListedEnd::LaunchFailed(end))) => Listed::Ended(Outcome::Failed(failure(end))),
        (pb::LaunchState::Running, None) => {
            let checks = info.checks.into_iter().filter_map(check_result).collect();
            Listed::Running { unix_ms: info.started_unix_ms, checks }
        }
        (_, None) => Listed::Starting,
    }
}

pub(super) fn check_result(result: pb::CheckResult) -> Option<CheckResult> {
    let kind = match result.kind() {
        pb::CheckKind::Health => CheckKind::Health,
        pb::CheckKind::Readiness => CheckKind::Readiness,
        pb::CheckKind::Report => CheckKind::Report,
        pb::CheckKind::Unspecified => return None,
    };
    let pb::CheckResult { ok, consecutive_failures, message, details, .. } = result;
    let details = proffer_wire::from_proto::check_results(details);
    Some(CheckResult { kind, ok, consecutive_failures, message, details })
}

pub(super) fn exited(exited: pb::Exited) -> End {
    let (status, kill_sent) = (exited.wait_status, kill_sent(exited.kill_sent()));
    let signalled = libc::WIFSIGNALED(status);
    End {
        exit_code: (!signalled).then(|| libc::WEXITSTATUS(status)),
        signal: signalled.then(|| libc::WTERMSIG(status)),
        kill_sent,
        kill_cause: kill_cause(exited.kill_cause(), kill_sent),
        kill_message: exited.kill_message,
        stdout_dropped_bytes: exited.stdout_dropped_bytes,
        stderr_dropped_bytes: exited.stderr_dropped_bytes,
        started_unix_ms: exited.started_unix_ms,
        finished_unix_ms: exited.finished_unix_ms,
        ..End::default()
    }
}

pub(super) fn failure(failed: pb::LaunchFailed) -> Failure {
    let exit_code = match failed.kind() {
        FailureKind::Exec if failed.errno == libc::ENOENT => Some(127),
        FailureKind::Exec => Some(126),
        FailureKind::Setup | FailureKind::Unspecified => None,
    };
    let kill_sent = kill_sent(failed.kill_sent());
    Failure {
        exit_code,
        kill_sent,
        kill_cause: kill_cause(failed.kill_cause(), kill_sent),
        lacks_pids: failed.errno == libc::EAGAIN && failed.step == proffer_launcher::Step::ForkPayload.name(),
        message: failed.message,
    }
}

fn kill_sent(sent: pb::KillSent) -> KillSent {
    match sent {
        pb::KillSent::None => KillSent::None,
        pb::KillSent::Term => KillSent::Term,
        pb::KillSent::Kill => KillSent::Kill,
    }
}

fn kill_cause(cause: pb::KillCause, sent: KillSent) -> KillCause {
    match cause {
        // A supervisor of the first release kills for one cause only.
        pb::KillCause::None if sent > KillSent::None => KillCause::Order,
        pb::KillCause::None => KillCause::None,
        pb::KillCause::Order => KillCause::Order,
        pb::KillCause::Health => KillCause::Health,
        pb::KillCause::MaxCompletion => KillCause::MaxCompletion,
        pb::KillCause::Group => KillCause::Group,
        pb::KillCause::Shutdown => KillCause::Shutdown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_is_not_there_is_127() {
        let code = |kind: FailureKind, errno| {
            failure(pb::LaunchFailed { kind: kind.into(), errno, ..Default::default() }).exit_code
        };
        assert_eq!(code(FailureKind::Exec, libc::ENOENT), Some(127));
        assert_eq!(code(FailureKind::Exec, libc::EACCES), Some(126));
        assert_eq!(code(FailureKind::Setup, libc::ENOENT), None);
    }

    #[test]
    fn a_wait_status_is_a_code_or_a_signal() {
        let ends = [7 << 8, 9].map(|wait_status| exited(pb::Exited { wait_status, ..Default::default() }));
        assert_eq!(ends.map(|end| (end.exit_code, end.signal)), [(Some(7), None), (None, Some(9))]);
    }
}
