//! States and reasons are compared with enums, because the compiler cannot find a misspelled string.
//!
//! The check reads formatted source text, and recognizes a state or a reason by the name of its field or variable.

use anyhow::Result;

use crate::workspace;

const SUBJECTS: [&str; 6] = ["state", "reason", "standing", "service", "encryption", "error_code"];
/// `role` is a subject only with these words: other roles are named by users.
const MASTER_ROLES: [&str; 4] = ["leader", "follower", "candidate", "unknown"];
/// Tests spell the words out to pin the API, and examples use only the stable SDK.
const EXEMPT: [&str; 4] = ["tests", "stories", "examples/", "xtask/"];

pub(super) fn check() -> Result<Vec<String>> {
    let mut problems = Vec::new();
    for file in workspace::tracked()? {
        let path = file.to_string_lossy();
        let is_source = path.ends_with(".rs") || path.ends_with(".html");
        if is_source && !EXEMPT.iter().any(|part| path.contains(part)) {
            let source = std::fs::read_to_string(workspace::root().join(&file))?;
            problems.extend(comparisons(&source).into_iter().map(|(line, word)| {
                format!("{path}:{line}: \"{word}\" is compared as a string: use its enum, as crates/types/src/states.rs shows")
            }));
        }
    }
    Ok(problems)
}

/// The line and text of each literal that a state or a reason is compared with.
fn comparisons(source: &str) -> Vec<(usize, &str)> {
    let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or(source);
    let mut found = Vec::new();
    for (at, _) in product.match_indices('"') {
        let Some((word, after)) = product[at + 1..].split_once('"') else { break };
        if word.is_empty() || !word.chars().all(is_name) {
            continue;
        }
        let is_subject = |name| SUBJECTS.contains(&name) || name == "role" && MASTER_ROLES.contains(&word);
        if operand(&product[..at], after).is_some_and(|text| text.split(',').map(last_name).any(is_subject)) {
            found.push((product[..=at].lines().count(), word));
        }
    }
    found
}

/// The text that ends in what a literal is compared with, given the source around the literal.
fn operand<'a>(before: &'a str, after: &'a str) -> Option<&'a str> {
    let (left, right) = (before.rsplit('\n').next()?.trim(), after.lines().next().unwrap_or_default());
    if left.starts_with("//") {
        return None;
    }
    let bare = before.trim_end_matches("Some(").trim_end();
    if let Some(text) = bare.strip_suffix("==").or_else(|| bare.strip_suffix("!=")) {
        return text.rsplit(',').next();
    }
    if let Some((_, argument)) = right.split_once("].contains(") {
        return argument.split(')').next();
    }
    if let Some((_, arguments)) = before.rsplit_once("matches!(")
        && is_unclosed(arguments)
    {
        return arguments.split(',').next();
    }
    let is_arm = right.contains(" =>") && !left.contains("if ") || left.ends_with(" when");
    before.rsplit_once("match ").filter(|_| is_arm)?.1.lines().next()
}

/// Whether the text after an opening parenthesis lacks the closing one.
fn is_unclosed(text: &str) -> bool {
    let step = |depth: usize, c| (depth + usize::from(c == '(')).checked_sub(usize::from(c == ')'));
    text.chars().try_fold(0, step).is_some()
}

/// The field or variable at the end of an expression, ignoring conversions.
fn last_name(expression: &str) -> &str {
    expression
        .rsplit(|c| !is_name(c))
        .find(|name| !name.is_empty() && !name.starts_with("as_"))
        .unwrap_or_default()
}

fn is_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_of_comparison_is_found() {
        for (source, line, word) in [
            (r#"if row.state == "READY" {"#, 1, "READY"),
            (r#"task.reason != Some("oom")"#, 1, "oom"),
            (r#"master.role == "leader""#, 1, "leader"),
            (r#"["LOST"].contains(&row.state.as_str())"#, 1, "LOST"),
            ("matches!(\n    refused.reason.as_str(),\n    \"BUSY\"\n)", 3, "BUSY"),
            ("match (row.standing.as_str(), up) {\n    (\"voter\", _) => \"votes\",\n}", 2, "voter"),
            ("{%- match volume.state.as_str() -%}\n{%- when \"LOST\" -%}", 2, "LOST"),
        ] {
            assert_eq!(comparisons(source), [(line, word)], "{source}");
        }
    }

    #[test]
    fn other_strings_comments_and_tests_are_allowed() {
        for source in [
            r#"row.state == VolumeState::Ready && method == "GET""#,
            r#"state.class == "bad" || role == "services""#,
            "match state {\n    State::Ready => \"ready\",\n}",
            r#"matches!(state, State::Ready).then_some("ready")"#,
            r#"// row.state == "READY""#,
            "#[cfg(test)]\nmod tests { row.state == \"READY\" }",
        ] {
            assert_eq!(comparisons(source), [], "{source}");
        }
    }
}
