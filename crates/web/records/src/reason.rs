//! What the reason of a task's state means.

use proffer_types::Reason;

/// The manual's page about reasons, so that the same words are shown everywhere.
const MANUAL: &str = include_str!("../../../../docs/troubleshooting.md");

/// What happened to a task whose status has this reason, and what to do about it.
pub fn meaning(reason: &str) -> Option<(&'static str, &'static str)> {
    MANUAL.lines().find_map(|line| {
        let mut cells = line.strip_prefix("| `")?.strip_prefix(reason)?.strip_prefix("` |")?.split(" | ");
        let what = cells.next()?;
        let advice = cells.next().unwrap_or_default();
        let bare = |text: &'static str| text.trim().trim_end_matches('|').trim();
        Some((bare(what), bare(advice)))
    })
}

/// A status's reason, exit code and signal in a few words: `exit code 7`, `out of memory, signal 9 (SIGKILL)`.
pub fn outcome(reason: &str, exit_code: Option<i32>, signal: Option<i32>) -> String {
    let reason = match Reason::from_name(reason) {
        Some(Reason::ExitCode) if exit_code.is_some() => String::new(),
        Some(Reason::Signal) if signal.is_some() => String::new(),
        Some(Reason::OutOfMemory) => "out of memory".into(),
        Some(Reason::MaxCompletion) => "time limit exceeded".into(),
        _ => reason.replace('_', " "),
    };
    let end = match (signal, exit_code) {
        (Some(signal), _) => match SIGNALS.iter().find(|(number, _)| *number == signal) {
            Some((_, name)) => format!("signal {signal} (SIG{name})"),
            None => format!("signal {signal}"),
        },
        (None, Some(code)) => format!("exit code {code}"),
        (None, None) => String::new(),
    };
    [reason, end].into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(", ")
}

/// Signals that commonly terminate a process and have the same number on every architecture.
const SIGNALS: [(i32, &str); 10] = [
    (1, "HUP"),
    (2, "INT"),
    (3, "QUIT"),
    (4, "ILL"),
    (6, "ABRT"),
    (8, "FPE"),
    (9, "KILL"),
    (11, "SEGV"),
    (13, "PIPE"),
    (15, "TERM"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcomes_name_the_exit_code_or_signal() {
        assert_eq!(outcome("exit_code", Some(7), None), "exit code 7");
        assert_eq!(outcome("signal", None, Some(11)), "signal 11 (SIGSEGV)");
        assert_eq!(outcome("oom", None, Some(9)), "out of memory, signal 9 (SIGKILL)");
        assert_eq!(outcome("exec_failed", Some(127), None), "exec failed, exit code 127");
        assert_eq!(outcome("", None, None), "");
    }

    #[test]
    fn every_reason_has_a_meaning() {
        let reasons = (1..).map_while(Reason::from_number);
        assert!(reasons.clone().count() > 25);
        for reason in reasons {
            let (what, _) = meaning(reason.name()).unwrap_or_else(|| panic!("{reason} is not in the manual"));
            assert!(!what.is_empty() && !what.contains('|'), "{what}");
        }
        let (what, advice) = meaning("exit_code").unwrap();
        assert_eq!((what, advice), ("the program exited with a code other than 0", "read its output"));
    }
}
