//! `command`, `entrypoint` and `healthcheck`.

use serde_json::{Value, json};

use crate::field::Field;
use crate::keys;

/// The arguments of `command` or `entrypoint`; `None` if the image's apply.
pub(crate) fn arguments(field: &Field<'_>) -> Option<Vec<String>> {
    if field.value.is_array() {
        return Some(texts(field));
    }
    let Some((words, operator)) = split(&field.text()?) else {
        field.refuse("has a quote that is not closed, or ends with a backslash", "write it as a list");
        return None;
    };
    if let Some(operator) = operator {
        field.warn(format!(
            "is not run by a shell, so it ends at '{operator}', as in Compose; write sh -c '...' to run all of it"
        ));
    }
    Some(words)
}

fn texts(list: &Field<'_>) -> Vec<String> {
    list.items().iter().map(|item| item.text().unwrap_or_default()).collect()
}

/// The words of a line, up to the first operator of a shell, and that operator.
fn split(line: &str) -> Option<(Vec<String>, Option<char>)> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match (quote, c) {
            (Some(open), _) if c == open => quote = None,
            (None | Some('"'), '\\') => word.get_or_insert_default().push(match chars.next()? {
                'n' => '\n',
                't' => '\t',
                other => other,
            }),
            (None, '"' | '\'') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (None, ' ' | '\t' | '\r' | '\n') => words.extend(word.take()),
            (None, ';' | '&' | '|' | '<' | '>') => {
                // The number in `2>` belongs to the operator.
                words.extend(word.filter(|word| c != '>' || !word.starts_with(|c: char| c.is_ascii_digit())));
                return Some((words, Some(c)));
            }
            _ => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    quote.is_none().then_some((words, None))
}

/// Whether a service has a `healthcheck` with a command.
pub(crate) fn has_health_check(service: &Field<'_>) -> bool {
    let check = service.get("healthcheck");
    let test = check.get("test");
    test.is_set() && test.value[0] != "NONE" && check.get("disable").flag() != Some(true)
}

/// The app's health check. As in Docker, it never kills.
pub(crate) fn health_check(service: &Field<'_>) -> Option<Value> {
    let check = service.get("healthcheck");
    keys::HEALTHCHECK.check(&check);
    let test = check.get("test");
    if !has_health_check(service) {
        if check.is_set() && !test.is_set() && !check.get("disable").is_set() {
            check.warn("is ignored: it has no test");
        }
        return None;
    }
    let words = if test.value.is_array() { texts(&test) } else { vec!["CMD-SHELL".into(), test.text()?] };
    let quoted = |word: &String| format!(" '{}'", word.replace('\'', r"'\''"));
    let line = match words.split_first().map(|(kind, rest)| (kind.as_str(), rest)) {
        Some(("CMD", rest @ [_, ..])) => format!("exec{}", String::from_iter(rest.iter().map(quoted))),
        Some(("CMD-SHELL", [line, ..])) => line.clone(),
        _ => {
            test.refuse(
                "is not a command",
                r#"write ["CMD", PROGRAM, ...], ["CMD-SHELL", LINE] or ["NONE"]"#,
            );
            return None;
        }
    };
    let seconds = |key, default| check.get(key).seconds().filter(|seconds| *seconds > 0).unwrap_or(default);
    let interval = seconds("interval", 30);
    Some(json!({
        "protocol": "COMMAND", "command": {"value": line}, "maxConsecutiveFailures": 0,
        "intervalSeconds": interval, "timeoutSeconds": seconds("timeout", 30),
        "gracePeriodSeconds": seconds("start_period", 0), "delaySeconds": seconds("start_interval", 5).min(interval),
    }))
}
