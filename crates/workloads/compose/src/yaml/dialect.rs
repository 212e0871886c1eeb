//! Rewrites what Compose's parser accepts, and YAML 1.2 does not.
//!
//! Only the place where the parser has stopped is changed, so the same characters inside a scalar or a comment stay.

use granit_parser::{ErrorKind, Parser};

/// They end a line in YAML 1.1.
pub(super) const OLD_BREAKS: [char; 3] = ['\u{85}', '\u{2028}', '\u{2029}'];

/// `text` without the error at the byte `at`; `None` if Compose refuses that too.
pub(super) fn rewrite(text: &str, kind: &ErrorKind, at: usize) -> Option<String> {
    let (before, rest) = text.split_at_checked(at)?;
    let (above, line) = before.split_at(before.rfind(['\n', '\r']).map_or(0, |end| end + 1));
    Some(match kind {
        _ if rest.starts_with(OLD_BREAKS) => format!("{before}\n{}", rest.strip_prefix(OLD_BREAKS)?),
        ErrorKind::CommentNotSeparated => format!("{before} {rest}"),
        ErrorKind::PlainScalarStartsWithDashFlowIndicator => {
            format!("{before}'-'{}", rest.strip_prefix('-')?)
        }
        ErrorKind::UnknownQuotedScalarEscape => format!("{before}{}", unescape_apostrophes(rest)?),
        // The header of a block, directly below its key.
        ErrorKind::SimpleKeyExpected if rest.starts_with(['|', '>']) && lacks_value(above) => {
            format!("{before} {rest}")
        }
        ErrorKind::InvalidBlockScalarIndent if rest.starts_with('#') && line.trim().is_empty() => {
            format!("{above}{rest}")
        }
        ErrorKind::TabInBlockIndentation if is_in_brackets(above) => {
            format!("{above}{}{rest}", line.replace('\t', " "))
        }
        ErrorKind::MissingDocumentEndBeforeDirective => format!("{before}...\n{rest}"),
        // An alias as a key, whose colon YAML 1.2 takes as part of the name.
        ErrorKind::UnknownAnchor => {
            let alias = rest.split_whitespace().next()?.strip_suffix(':')?;
            format!("{before}{alias} {}", rest.strip_prefix(alias)?)
        }
        _ => return None,
    })
    .filter(|changed| changed != text)
}

/// Replaces each `\'` in the double-quoted scalar with which `text` starts.
fn unescape_apostrophes(text: &str) -> Option<String> {
    let (mut chars, mut out) = (text.strip_prefix('"')?.chars(), String::from('"'));
    loop {
        match chars.next()? {
            '"' => return Some(out + "\"" + chars.as_str()),
            '\\' => match chars.next()? {
                '\'' => out.push('\''),
                escaped => out.extend(['\\', escaped]),
            },
            other => out.push(other),
        }
    }
}

/// Whether `start` ends with a key or a dash. After a value, an indented line would continue that.
fn lacks_value(start: &str) -> bool {
    let mut lines = start.lines().filter_map(|line| line.split(" #").next()).map(str::trim);
    lines.rfind(|it| !it.is_empty() && !it.starts_with('#')).is_some_and(|it| it.ends_with(':') || it == "-")
}

fn is_in_brackets(start: &str) -> bool {
    let options = granit_parser::options! { emit_unresolved_aliases: true };
    let error = Parser::new_from_str_with_options(start, options).find_map(Result::err);
    error.is_some_and(|it| matches!(it.kind(), ErrorKind::UnclosedFlowCollection { .. }))
}
