//! The manual is complete: each setting of the daemons and each reason of a status has its row.

use std::collections::BTreeSet;

use anyhow::{Context, Result};

use crate::workspace;

/// The settings of each daemon, and the heading in the manual below which they are listed.
const DAEMONS: [(&[&str], &str); 3] = [
    (&["master/src/config.rs", "master/src/scaling/config.rs"], "Master"),
    (&["agent/src/config/flags.rs"], "Agent"),
    (&["crates/services/src/config.rs"], "Services"),
];
const SETTINGS_PAGE: &str = "docs/settings.md";
const REASONS: &str = "crates/types/src/task.rs";
const REASONS_PAGE: &str = "docs/troubleshooting.md";

/// A setting as the program's source declares it.
#[derive(Debug, PartialEq, Eq)]
struct Setting {
    flag: String,
    variable: Option<String>,
    /// What `--help` names as the default.
    default: Option<String>,
}

pub(super) fn check() -> Result<Vec<String>> {
    let read = |path: &str| {
        std::fs::read_to_string(workspace::root().join(path)).with_context(|| format!("read {path}"))
    };
    let mut problems = Vec::new();
    let page = read(SETTINGS_PAGE)?;
    for (sources, heading) in DAEMONS {
        let settings = settings(&sources.iter().copied().map(read).collect::<Result<String>>()?);
        anyhow::ensure!(!settings.is_empty(), "{sources:?}: no settings were found");
        problems.extend(compare(&settings, section(&page, heading), heading));
    }
    let source = read(REASONS)?;
    let reasons = reasons(&source);
    anyhow::ensure!(!reasons.is_empty(), "{REASONS}: no reasons were found in it");
    let page = read(REASONS_PAGE)?;
    let missing = reasons.iter().filter(|reason| !page.contains(&format!("\n| `{reason}` |")));
    problems.extend(missing.map(|reason| format!("{REASONS_PAGE}: the reason `{reason}` has no row")));
    Ok(problems)
}

/// What differs between the settings and the rows of their table.
fn compare(settings: &[Setting], section: &str, heading: &str) -> Vec<String> {
    let mut problems = Vec::new();
    let mut unknown: BTreeSet<&str> = section.lines().filter_map(flag_of_row).collect();
    for Setting { flag, variable, default } in settings {
        unknown.remove(flag.as_str());
        let Some(row) = section.lines().find(|line| flag_of_row(line) == Some(flag)) else {
            problems.push(format!("{SETTINGS_PAGE}: --{flag} is missing under `{heading}`"));
            continue;
        };
        let expected = variable.iter().map(|variable| format!("`{variable}`")).chain(default.clone());
        for part in expected.filter(|part| !row.contains(part.as_str())) {
            problems.push(format!("{SETTINGS_PAGE}: the row of --{flag} under `{heading}` lacks: {part}"));
        }
    }
    problems.extend(
        unknown
            .iter()
            .map(|flag| format!("{SETTINGS_PAGE}: there is no --{flag}, but a row under `{heading}`")),
    );
    problems
}

fn flag_of_row(line: &str) -> Option<&str> {
    line.strip_prefix("| `--")?.split_once('`').map(|(flag, _)| flag)
}

/// The text between a heading and the next one of its level.
fn section<'a>(page: &'a str, heading: &str) -> &'a str {
    let text = page.split_once(&format!("\n## {heading}\n")).map_or("", |(_, rest)| rest);
    text.split_once("\n## ").map_or(text, |(section, _)| section)
}

/// Every field with `#[arg(long …)]`, with the default that its comment names.
fn settings(source: &str) -> Vec<Setting> {
    let mut settings = Vec::new();
    let (mut comment, mut attribute) = (String::new(), String::new());
    for line in source.lines().map(str::trim) {
        if let Some(text) = line.strip_prefix("///") {
            comment.push_str(text);
        } else if line.starts_with("#[arg(long") || (!attribute.is_empty() && !attribute.ends_with(")]")) {
            attribute.push_str(line);
        } else {
            let field = line
                .trim_start_matches("pub(super) ")
                .trim_start_matches("pub ")
                .split_once(':')
                .map(|(name, _)| name);
            if let Some(name) = field.filter(|_| !attribute.is_empty()) {
                let between = |text: &str, from: &str, to: char| {
                    let (_, rest) = text.split_once(from)?;
                    rest.split_once(to).map(|(found, _)| found.replace('`', ""))
                };
                settings.push(Setting {
                    flag: name.replace('_', "-"),
                    variable: between(&attribute, "env = \"", '"'),
                    default: between(&comment, "[default: ", ']'),
                });
            }
            comment.clear();
            attribute.clear();
        }
    }
    settings
}

/// The words of `Reason`, but for the empty one.
fn reasons(source: &str) -> Vec<&str> {
    let body = source.split_once("\n    Reason {").map_or("", |(_, rest)| rest);
    let body = body.split_once("\n    }").map_or("", |(body, _)| body);
    let words = body.lines().filter_map(|line| line.split_once(" = ")?.1.split('"').nth(1));
    words.filter(|word| !word.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "
struct Flags {
    /// Where to listen, for
    /// others [default: 127.0.0.1:1]
    #[arg(long, env = \"PROFFER_LISTEN\")]
    listen: Option<String>,
    /// Ends everything
    #[arg(long)]
    pub clean_up: bool,
    other: u8,
}";

    #[test]
    fn settings_are_read_from_the_source() {
        let setting = |flag: &str, variable: Option<&str>, default: Option<&str>| Setting {
            flag: flag.into(),
            variable: variable.map(str::to_owned),
            default: default.map(str::to_owned),
        };
        let expected =
            [setting("listen", Some("PROFFER_LISTEN"), Some("127.0.0.1:1")), setting("clean-up", None, None)];
        assert_eq!(settings(SOURCE), expected);
    }

    #[test]
    fn what_the_manual_lacks_is_found() {
        let page = "\n## Master\n| `--listen` | `PROFFER_LISTEN` | 127.0.0.1:1 | x |\n| `--clean-up` | | | x |\n## B\n";
        assert_eq!(compare(&settings(SOURCE), section(page, "Master"), "Master"), Vec::<String>::new());
        let wrong = page.replace(":1 ", ":2 ").replace("--clean-up", "--cleanup");
        assert_eq!(compare(&settings(SOURCE), section(&wrong, "Master"), "Master").len(), 3);
    }

    #[test]
    fn reasons_are_read_from_the_source() {
        let source = "\n    Reason {\n        /// A\n        None = 0 \"\",\n        /// B = c\n        Oom = 3 \"oom\",\n    }\n";
        assert_eq!(reasons(source), ["oom"]);
    }
}
