//! The skips that CI accepts. Any other skip hides a test that nobody runs, and is a failure.

use anyhow::{Context, Result};

use crate::workspace;

/// One skip per line: `PART OF THE TEST'S NAME | PART OF THE REASON`.
pub(crate) const FILE: &str = ".ci/expected-skips";

#[derive(Debug)]
pub(crate) struct Expected(Vec<(String, String)>);

impl Expected {
    pub(crate) fn read() -> Result<Self> {
        let text = std::fs::read_to_string(workspace::root().join(FILE));
        Self::parse(&text.with_context(|| format!("read {FILE}"))?)
    }

    pub(crate) fn parse(text: &str) -> Result<Self> {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        let entry = |line: &str| {
            let parts = line.split_once('|').map(|(test, reason)| (test.trim(), reason.trim()));
            // An empty part would match every skip.
            let parts = parts.filter(|(test, reason)| !test.is_empty() && !reason.is_empty());
            let (test, reason) =
                parts.with_context(|| format!("{FILE}: expected `TEST | REASON`: {line}"))?;
            Ok((test.to_owned(), reason.to_owned()))
        };
        lines.map(entry).collect::<Result<_>>().map(Self)
    }

    pub(crate) fn contains(&self, test: &str, reason: &str) -> bool {
        self.0.iter().any(|(name, why)| test.contains(name.as_str()) && reason.contains(why.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test::output::Report;

    #[test]
    fn a_skip_fails_unless_test_and_reason_are_listed() {
        let expected = Expected::parse("# comment\n\nquota every:: | cannot mount\n").expect("valid");
        let mut report = Report::default();
        report.skip("quota every::xfs", "this kernel cannot mount xfs");
        report.skip("quota every::ext4", "there is no mkfs");
        report.skip("browser", "cannot mount");
        report.fail_skips_except(&expected);
        let text = report.to_string();
        assert!(text.ends_with("0 passed, 2 failed, 1 skipped"), "{text}");
        assert!(text.contains("FAILED: browser: skipped, but not listed in .ci/expected-skips"), "{text}");
    }

    #[test]
    fn the_list_is_valid_and_has_no_wildcard() {
        Expected::read().expect("valid");
        for line in ["only a test", "test |", "| reason"] {
            assert!(Expected::parse(line).is_err(), "{line}");
        }
    }
}
