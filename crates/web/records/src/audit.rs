//! Lines of the audit log, and whether they are the ones that were written.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// What somebody has done. Each line has the hash of the one before, so that none can be changed or left out unnoticed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditLine {
    /// The entry of the log by which it took effect; 0 for what only one master knows, such as refusals.
    pub index: u64,
    /// RFC 3339, UTC.
    pub time: String,
    pub caller: String,
    /// Such as task.kill; `gap` where entries were not seen one by one, and `begin` in the first line.
    pub action: String,
    pub object: String,
    /// `done`, or why not.
    pub verdict: String,
    /// SHA-256 of the line before, in hexadecimal digits; empty in the first.
    pub prev: String,
}

impl AuditLine {
    /// The text of the line, without its end.
    pub fn text(&self) -> String {
        serde_json::to_string(self).expect("texts and numbers")
    }
}

/// The hash by which the next line refers to this text.
pub fn audit_hash(text: &str) -> String {
    Sha256::digest(text.as_bytes()).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// What is wrong with audit logs.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuditFault {
    #[error("{file}, line {line}: {why}")]
    Unreadable { file: String, line: usize, why: String },
    #[error("{file}, line {line}: the line before it was changed, or lines between them are missing")]
    Broken { file: String, line: usize },
    #[error("{first} and {second} disagree about log entry {index}")]
    Differ { first: String, second: String, index: u64 },
}

/// Checks the chain of each log, given as its name and text, and compares what several masters say of the same entries.
/// Returns the number of lines.
///
/// # Errors
/// The first thing that is wrong.
pub fn verify_audit<'a>(logs: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<usize, AuditFault> {
    let mut lines = 0;
    let mut said: BTreeMap<u64, (&str, String)> = BTreeMap::new();
    for (file, text) in logs {
        let mut prev: Option<String> = None;
        for (number, raw) in text.lines().enumerate() {
            let at = |why: String| AuditFault::Unreadable { file: file.into(), line: number + 1, why };
            let line: AuditLine = serde_json::from_str(raw).map_err(|error| at(error.to_string()))?;
            if prev.as_ref().is_some_and(|prev| *prev != line.prev) {
                return Err(AuditFault::Broken { file: file.into(), line: number + 1 });
            }
            prev = Some(audit_hash(raw));
            lines += 1;
            if line.index == 0 || line.action == "gap" {
                continue;
            }
            let content = AuditLine { prev: String::new(), ..line.clone() }.text();
            match said.get(&line.index) {
                Some((first, known)) if *first != file && *known != content => {
                    let (first, second) = ((*first).into(), file.into());
                    return Err(AuditFault::Differ { first, second, index: line.index });
                }
                Some(_) => {}
                None => drop(said.insert(line.index, (file, content))),
            }
        }
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(objects: &[&str]) -> String {
        let mut text = String::new();
        let mut prev = String::new();
        for (n, object) in objects.iter().enumerate() {
            let line = AuditLine {
                index: n as u64 + 1,
                action: "task.kill".into(),
                object: (*object).into(),
                prev,
                ..AuditLine::default()
            };
            prev = audit_hash(&line.text());
            text += &(line.text() + "\n");
        }
        text
    }

    #[test]
    fn what_was_changed_is_found() {
        let whole = log(&["a", "b", "c"]);
        assert_eq!(verify_audit([("one", &*whole), ("two", &*whole)]), Ok(3 + 3));
        let changed = whole.replace("\"b\"", "\"x\"");
        assert_eq!(
            verify_audit([("one", &*changed)]),
            Err(AuditFault::Broken { file: "one".into(), line: 3 })
        );
        let without: String =
            whole.lines().filter(|line| !line.contains("\"b\"")).map(|line| format!("{line}\n")).collect();
        assert_eq!(
            verify_audit([("one", &*without)]),
            Err(AuditFault::Broken { file: "one".into(), line: 2 })
        );
        // Somebody who writes the whole file anew is found by another master's.
        let rewritten = log(&["a", "x", "c"]);
        let differ = verify_audit([("one", &*whole), ("two", &*rewritten)]);
        assert_eq!(differ, Err(AuditFault::Differ { first: "one".into(), second: "two".into(), index: 2 }));
        assert!(matches!(verify_audit([("one", "x")]), Err(AuditFault::Unreadable { .. })));
    }
}
