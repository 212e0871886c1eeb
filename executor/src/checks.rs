//! When a check is due, and what its results mean.

use std::time::{Duration, Instant};

use proffer_wire::common::v1 as common;
use proffer_wire::supervisor::v1::{Check, CheckKind, CheckResult, check};

use crate::probe::Probe;

/// The longest name of a gRPC service that is asked about, and path that is asked for.
const SERVICE_MAX: usize = 120;
const PATH_MAX: usize = 2048;

/// One check of one launch.
pub(crate) struct Watch {
    launch_id: u64,
    kind: CheckKind,
    pub(crate) probe: Probe,
    /// The exit codes of a program that are a success; none for 0.
    pub(crate) good_exits: Vec<u16>,
    delay: Duration,
    interval: Duration,
    pub(crate) timeout: Duration,
    grace: Duration,
    failures: u32,
    tolerated_failures: u32,
    /// When failures begin to count; absent before the start, and a clock cannot tell all of them.
    counts_from: Option<Instant>,
    /// When the next try is due; none is while one is under way.
    pub(crate) next: Option<Instant>,
    /// The try that is under way: its number, and when its time is over.
    pub(crate) running: Option<(u64, Instant)>,
    succeeded: bool,
    failed: u32,
    stopped: bool,
    /// What was told last.
    pub(crate) last: Option<CheckResult>,
    /// Its own state, once it has had a result.
    detail: Option<common::CheckResult>,
}

/// What a result means.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Outcome {
    /// To be told.
    pub(crate) tell: Option<CheckResult>,
    /// The launch is to be ended.
    pub(crate) kill: bool,
    /// It is not ignored, as a failure within the grace period is.
    pub(crate) counts: bool,
}

impl Watch {
    /// Checks the numbers; the error is a sentence for `Refused`.
    pub(crate) fn parse(launch_id: u64, check: &Check) -> Result<Self, String> {
        let kind = check.kind();
        let what = match kind {
            CheckKind::Health => "the health check",
            CheckKind::Readiness => "the readiness check",
            CheckKind::Report => "a reporting check",
            CheckKind::Unspecified => return Err("a check of a kind not known here".into()),
        };
        if check.interval_ms == 0 || check.timeout_ms == 0 {
            return Err(format!("{what} has no interval or no timeout"));
        }
        let other_address = match check.other_address.as_str() {
            "" => None,
            text => Some(text.parse().map_err(|_| format!("{what} goes to {text:?}, which is no address"))?),
        };
        let port = |port: u32| match u16::try_from(port) {
            Ok(port) if port > 0 => Ok(port),
            _ => Err(format!("{what} goes to port {port}")),
        };
        let good: Result<Vec<u16>, _> = check.good_codes.iter().map(|code| u16::try_from(*code)).collect();
        let Ok(good) = good else { return Err(format!("{what} has a code that does not exist")) };
        let mut good_exits = Vec::new();
        let probe = match &check.probe {
            Some(check::Probe::Command(command)) if !command.argv.is_empty() => {
                good_exits = good;
                Probe::Command(command.argv.clone())
            }
            Some(check::Probe::Tcp(tcp)) => Probe::tcp(port(tcp.port)?),
            Some(check::Probe::Http(http)) => {
                let plain = http.path.bytes().all(|byte| byte > b' ' && byte < 0x7f);
                if !http.path.starts_with('/') || !plain || http.path.len() > PATH_MAX {
                    return Err(format!("{what} asks for {:?}, which is no path", http.path));
                }
                Probe::http(port(http.port)?, &http.path, &good).over_tls(check.tls)
            }
            Some(check::Probe::Grpc(grpc)) if grpc.service.len() <= SERVICE_MAX => {
                Probe::grpc(port(grpc.port)?, &grpc.service)
            }
            Some(check::Probe::Grpc(_)) => {
                return Err(format!("{what} names a service of over {SERVICE_MAX} bytes"));
            }
            Some(check::Probe::Command(_)) | None => return Err(format!("{what} tries nothing")),
        };
        Ok(Watch {
            launch_id,
            kind,
            probe: probe.or_at(other_address),
            good_exits,
            delay: Duration::from_millis(check.delay_ms),
            interval: Duration::from_millis(check.interval_ms),
            timeout: Duration::from_millis(check.timeout_ms),
            grace: Duration::from_millis(check.grace_ms),
            failures: check.failures,
            tolerated_failures: check.tolerated_failures,
            counts_from: None,
            next: None,
            running: None,
            succeeded: false,
            failed: 0,
            stopped: false,
            last: None,
            detail: None,
        })
    }

    /// The program runs: the first try is due after the delay.
    pub(crate) fn start(&mut self, now: Instant) {
        self.next = now.checked_add(self.delay);
        self.counts_from = now.checked_add(self.grace);
    }

    /// Nothing more is tried; what is under way has no result.
    pub(crate) fn stop(&mut self) {
        self.next = None;
        self.running = None;
        self.stopped = true;
    }

    /// What it waits for next.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.running.map(|(_, until)| until).or(self.next)
    }

    /// A try is under way.
    pub(crate) fn begun(&mut self, number: u64, now: Instant) {
        self.next = None;
        // A timeout that a clock cannot tell is none.
        let far = || now + Duration::from_secs(365 * 24 * 3600);
        self.running = Some((number, now.checked_add(self.timeout).unwrap_or_else(far)));
    }

    /// Ends an attempt without a result.
    pub(crate) fn discard(&mut self, now: Instant) {
        self.running = None;
        self.next = now.checked_add(self.interval).filter(|_| !self.stopped);
    }

    /// A try is over: with a sentence, it failed.
    pub(crate) fn over(&mut self, result: Result<(), String>, now: Instant) -> Outcome {
        self.running = None;
        if self.stopped {
            return Outcome::default();
        }
        self.next = now.checked_add(self.interval);
        let was_ok = self.last.as_ref().map(|last| last.ok);
        match result {
            Ok(()) => {
                self.succeeded = true;
                self.failed = 0;
                let tell = (was_ok != Some(true)).then(|| self.result(true, String::new()));
                self.told(tell, false)
            }
            Err(message) => {
                let health = self.kind == CheckKind::Health;
                if health && !self.succeeded && self.counts_from.is_none_or(|from| now < from) {
                    return Outcome::default();
                }
                self.failed = self.failed.saturating_add(1);
                let kill = health && self.failures > 0 && self.failed >= self.failures;
                if !kill && self.failed <= self.tolerated_failures {
                    return Outcome::default();
                }
                // Each report becomes an entry of the masters' log, and a check that never kills may fail for ever.
                let is_news = health && (kill || self.failed < 4 || self.failed.is_power_of_two());
                let tell = (is_news || was_ok != Some(false)).then(|| self.result(false, message));
                self.told(tell, kill)
            }
        }
    }

    /// Notes a result that counts, after [`over`](Self::over). Returns whether its code differs from the one before.
    pub(crate) fn note(&mut self, failure: Option<String>, code: Option<u32>, unix_ms: u64) -> bool {
        let detail = self.detail.get_or_insert_default();
        (detail.passing, detail.consecutive_failures) = (failure.is_none(), self.failed);
        match failure {
            Some(cause) => (detail.last_failure, detail.last_failure_ms) = (cause, Some(unix_ms)),
            None => {
                detail.first_success_ms.get_or_insert(unix_ms);
                detail.last_success_ms = Some(unix_ms);
            }
        }
        std::mem::replace(&mut detail.code, code) != code
    }

    fn result(&self, ok: bool, message: String) -> CheckResult {
        let consecutive_failures = self.failed;
        CheckResult {
            launch_id: self.launch_id,
            kind: self.kind.into(),
            ok,
            consecutive_failures,
            message,
            details: Vec::new(),
        }
    }

    fn told(&mut self, tell: Option<CheckResult>, kill: bool) -> Outcome {
        if tell.is_some() {
            self.last.clone_from(&tell);
        }
        Outcome { tell, kill, counts: true }
    }
}

/// Whether what a check says is to be told: all checks of a kind must succeed.
pub(crate) fn is_told(watches: &[Watch], told: &CheckResult) -> bool {
    let mut same = watches.iter().filter(|watch| i32::from(watch.kind) == told.kind);
    !told.ok || same.all(|watch| watch.last.as_ref().is_some_and(|last| last.ok))
}

/// What the checks of each kind said last, together.
pub(crate) fn results(watches: &[Watch]) -> Vec<CheckResult> {
    let of = |kind: CheckKind| {
        let last = || watches.iter().filter(move |watch| watch.kind == kind).map(|watch| watch.last.as_ref());
        let failed = last().flatten().find(|last| !last.ok);
        failed.or_else(|| last().collect::<Option<Vec<_>>>()?.first().copied()).cloned()
    };
    let mut results: Vec<_> = [CheckKind::Health, CheckKind::Readiness].into_iter().filter_map(of).collect();
    let report = report(watches);
    results.iter_mut().for_each(|result| result.details.clone_from(&report.details));
    if results.is_empty() && !report.details.is_empty() {
        results.push(report);
    }
    results
}

/// A message with the state of each check of a launch, and nothing else.
pub(crate) fn report(watches: &[Watch]) -> CheckResult {
    let detail = |(at, watch): (usize, &Watch)| {
        let kind = match watch.kind {
            CheckKind::Health => common::CheckKind::Health,
            CheckKind::Readiness => common::CheckKind::Readiness,
            CheckKind::Report | CheckKind::Unspecified => common::CheckKind::Report,
        };
        let index = watches[..at].iter().filter(|other| other.kind == watch.kind).count() as u32;
        Some(common::CheckResult { kind: kind.into(), index, ..watch.detail.clone()? })
    };
    CheckResult {
        launch_id: watches.first().map_or(0, |watch| watch.launch_id),
        kind: CheckKind::Report.into(),
        details: watches.iter().enumerate().filter_map(detail).collect(),
        ..CheckResult::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(kind: CheckKind) -> Check {
        Check {
            kind: kind.into(),
            probe: Some(check::Probe::Tcp(check::Tcp { port: 1 })),
            delay_ms: 100,
            interval_ms: 10,
            timeout_ms: 50,
            grace_ms: 200,
            failures: 2,
            ..Check::default()
        }
    }

    #[test]
    fn a_launch_is_healthy_when_all_its_checks_are() {
        let zero = Instant::now();
        let mut watches: Vec<Watch> =
            (0..2).map(|_| Watch::parse(7, &check(CheckKind::Health)).expect("good")).collect();
        let mut say = |which: usize, ok: bool| {
            let told = watches[which].over(if ok { Ok(()) } else { Err("no".into()) }, zero).tell;
            let told = told.filter(|told| is_told(&watches, told)).map(|told| told.ok);
            let all: Vec<bool> = results(&watches).iter().map(|result| result.ok).collect();
            (told, all)
        };
        assert_eq!(say(0, true), (None, vec![]), "the other has not said anything");
        assert_eq!(say(1, true), (Some(true), vec![true]));
        assert_eq!(say(0, false), (Some(false), vec![false]));
        assert_eq!(say(1, false), (Some(false), vec![false]));
        assert_eq!(say(0, true), (None, vec![false]), "the other still fails");
        assert_eq!(say(1, true), (Some(true), vec![true]));
    }

    fn failed(watch: &mut Watch, at: Instant) -> (Option<(bool, u32)>, bool) {
        said(watch.over(Err("no".into()), at))
    }

    fn said(outcome: Outcome) -> (Option<(bool, u32)>, bool) {
        (outcome.tell.map(|told| (told.ok, told.consecutive_failures)), outcome.kill)
    }

    #[test]
    fn failures_count_after_the_grace_or_the_first_success() {
        let zero = Instant::now();
        let at = |ms| zero + Duration::from_millis(ms);
        let mut watch = Watch::parse(7, &check(CheckKind::Health)).expect("good");
        assert_eq!(watch.deadline(), None, "it does not run yet");
        watch.start(zero);
        assert_eq!(watch.deadline(), Some(at(100)));
        watch.begun(1, at(100));
        assert_eq!(watch.deadline(), Some(at(150)));
        assert_eq!(failed(&mut watch, at(110)), (None, false));
        assert_eq!(watch.deadline(), Some(at(120)));
        assert_eq!(failed(&mut watch, at(200)), (Some((false, 1)), false));
        assert_eq!(failed(&mut watch, at(210)), (Some((false, 2)), true));
        watch.stop();
        assert_eq!((failed(&mut watch, at(220)), watch.deadline()), ((None, false), None));

        let mut watch = Watch::parse(7, &check(CheckKind::Health)).expect("good");
        watch.start(zero);
        assert_eq!(said(watch.over(Ok(()), at(100))), (Some((true, 0)), false));
        assert_eq!(said(watch.over(Ok(()), at(105))), (None, false), "nothing new");
        assert_eq!(failed(&mut watch, at(110)), (Some((false, 1)), false), "within the grace");
        assert_eq!(said(watch.over(Ok(()), at(120))), (Some((true, 0)), false), "it has recovered");
        assert_eq!(failed(&mut watch, at(130)), (Some((false, 1)), false));
        assert_eq!(failed(&mut watch, at(140)), (Some((false, 2)), true));
    }

    #[test]
    fn a_check_that_never_kills_reports_less_and_less_often() {
        let zero = Instant::now();
        let never = Check { failures: 0, grace_ms: 0, ..check(CheckKind::Health) };
        let mut watch = Watch::parse(7, &never).expect("good");
        watch.start(zero);
        let outcomes: Vec<_> = (0..40).map(|_| failed(&mut watch, zero)).collect();
        assert!(outcomes.iter().all(|(_, kill)| !kill));
        let told: Vec<u32> = outcomes.iter().filter_map(|(told, _)| told.map(|(_, count)| count)).collect();
        assert_eq!(told, [1, 2, 3, 4, 8, 16, 32]);
    }

    #[test]
    fn tolerated_failures_are_not_reported() {
        let zero = Instant::now();
        let patient = Check { failures: 0, tolerated_failures: 2, grace_ms: 0, ..check(CheckKind::Health) };
        let mut watch = Watch::parse(7, &patient).expect("good");
        watch.start(zero);
        for _ in 0..2 {
            assert_eq!([(); 3].map(|()| failed(&mut watch, zero).0), [None, None, Some((false, 3))]);
            watch.over(Ok(()), zero);
        }
    }

    #[test]
    fn readiness_tells_changes_and_ends_nothing() {
        let zero = Instant::now();
        let mut watch = Watch::parse(7, &check(CheckKind::Readiness)).expect("good");
        watch.start(zero);
        assert_eq!(failed(&mut watch, zero), (Some((false, 1)), false));
        for _ in 0..9 {
            assert_eq!(failed(&mut watch, zero), (None, false));
        }
        assert_eq!(said(watch.over(Ok(()), zero)), (Some((true, 0)), false));
        assert_eq!(said(watch.over(Ok(()), zero)), (None, false));
        assert_eq!(failed(&mut watch, zero), (Some((false, 1)), false));
    }

    #[test]
    fn a_check_that_makes_no_sense_is_refused() {
        let refused = |change: &dyn Fn(&mut Check), part: &str| {
            let mut check = check(CheckKind::Health);
            change(&mut check);
            let Err(reason) = Watch::parse(1, &check) else { panic!("not refused: {part}") };
            assert!(reason.contains(part), "{reason}");
        };
        refused(&|check| check.kind = 0, "kind");
        refused(&|check| check.interval_ms = 0, "interval");
        refused(&|check| check.timeout_ms = 0, "timeout");
        refused(&|check| check.other_address = "node".into(), "no address");
        refused(&|check| check.probe = None, "nothing");
        refused(
            &|check| check.probe = Some(check::Probe::Command(check::Command { argv: vec![] })),
            "nothing",
        );
        refused(&|check| check.probe = Some(check::Probe::Tcp(check::Tcp { port: 0 })), "port 0");
        refused(&|check| check.probe = Some(check::Probe::Tcp(check::Tcp { port: 65536 })), "port 65536");
        for path in ["", "x", "/a b", "/a\r\nHost: b", "/\u{e4}"] {
            let path = path.to_owned();
            refused(
                &move |check| {
                    check.probe = Some(check::Probe::Http(check::Http { port: 1, path: path.clone() }));
                },
                "no path",
            );
        }
        let service = "x".repeat(SERVICE_MAX + 1);
        refused(
            &move |check| {
                check.probe = Some(check::Probe::Grpc(check::Grpc { port: 1, service: service.clone() }));
            },
            "service",
        );
    }
}
