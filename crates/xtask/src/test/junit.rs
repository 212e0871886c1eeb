//! Counts the results in nextest's JUnit report.

use std::time::Duration;

use anyhow::{Context, Result};

use super::output::{self, Report};
use super::suites;

const PANIC_LINES: usize = 5;
const PANIC_COLUMNS: usize = 300;

pub(super) fn read(xml: &str) -> Result<Report> {
    let document = roxmltree::Document::parse(xml).context("parse the JUnit report")?;
    let mut report = Report::default();
    for case in document.descendants().filter(|node| node.has_tag_name("testcase")) {
        let attribute = |name| case.attribute(name).with_context(|| format!("a test case has no {name}"));
        let child = |name| case.children().find(|node| node.has_tag_name(name));
        if child("skipped").is_some() {
            continue;
        }
        let streams = ["system-out", "system-err"].map(|name| child(name).and_then(|node| node.text()));
        let text = streams.map(Option::unwrap_or_default).join("\n");
        let passed = child("failure").is_none() && child("error").is_none();
        let inner = text.lines().find_map(|line| line.strip_prefix(suites::REPORT));
        let inner =
            inner.map(serde_json::from_str::<Report>).transpose().context("parse a suite's report")?;
        if let Some(inner) = inner.filter(|inner| passed || inner.failed > 0) {
            report.join(inner);
            continue;
        }
        let (program, name) = (attribute("classname")?, attribute("name")?);
        if passed {
            let took = Duration::try_from_secs_f64(attribute("time")?.parse()?)?;
            report.add(program, output::count_success(name, took, &text));
        } else {
            report.add_one(&format!("{program} {name}{}", panic_message(&text)), false);
        }
    }
    Ok(report)
}

/// The start of the first panic in a test's output, on indented lines of its own.
fn panic_message(output: &str) -> String {
    let lines =
        output.lines().skip_while(|line| !(line.starts_with("thread '") && line.contains(" panicked at ")));
    let lines = lines
        .take_while(|line| !line.starts_with("note: run with ") && *line != "stack backtrace:")
        .take(PANIC_LINES);
    lines.flat_map(|line| "\n    ".chars().chain(line.chars().take(PANIC_COLUMNS))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(cases: &[&str]) -> String {
        let case = |(n, body)| format!(r#"<testcase name="t{n}" classname="p" time="1.5">{body}</testcase>"#);
        let cases: String = cases.iter().enumerate().map(case).collect();
        read(&format!("<testsuite>{cases}</testsuite>")).expect("valid").to_string()
    }

    #[test]
    fn skips_are_not_passes_and_hide_no_failure() {
        let text = report(&[
            "<system-out>RAN: cgroup v2</system-out>",
            "<system-err>SKIPPED: needs &lt;root&gt;</system-err>",
            "<failure/><system-out>SKIPPED: one part</system-out>",
            "<error/>",
        ]);
        let expected = "skipped: p t1: needs <root>\nFAILED: p t2\nFAILED: p t3\n\
            0 tests ran containers on cgroup v1, 1 on v2\n1 passed, 2 failed, 1 skipped";
        assert!(text.ends_with(expected), "{text}");
    }

    #[test]
    fn the_summary_repeats_why_a_test_failed() {
        let stderr =
            "noise\nthread 't0' (7) panicked at a.rs:1:2:\nleft: 1\nnote: run with `RUST_BACKTRACE=1`\na log";
        let text = report(&[&format!("<failure/><system-err>{stderr}</system-err>")]);
        let expected = "FAILED: p t0\n    thread 't0' (7) panicked at a.rs:1:2:\n    left: 1\n0 passed, 1 failed, 0 skipped";
        assert_eq!(text, expected);
    }

    #[test]
    fn a_suite_counts_as_its_tests_unless_it_failed_without_them() {
        let mut inner = Report::default();
        inner.add_one("a", true);
        inner.add_one("b", true);
        inner.skip("c", "no JDK");
        let json = serde_json::to_string(&inner).expect("JSON");
        let output = format!("<system-out>{}{json}</system-out>", suites::REPORT);
        assert!(report(&[&output]).ends_with("2 passed, 0 failed, 1 skipped"));
        assert!(report(&[&format!("<failure/>{output}")]).ends_with("0 passed, 1 failed, 0 skipped"));
    }
}
