//! Errors and warnings about input, with the path of the field.

use std::fmt;

use serde_json::{Value, json};

/// Marathon's codes for type errors, by the end of the message. Clients match on them.
const CODES: [(&str, &str); 6] = [
    ("expected a string", "error.expected.jsstring"),
    ("expected a number", "error.expected.jsnumber"),
    ("expected true or false", "error.expected.jsboolean"),
    ("expected an array", "error.expected.jsarray"),
    ("expected an object", "error.expected.jsobject"),
    ("is required", "error.path.missing"),
];

/// The stage at which input was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvalidKind {
    /// Not JSON.
    Json,
    /// A value has the wrong type or is out of range.
    Type,
    /// A rule is broken, or a feature is not supported.
    Rule,
}

/// What is wrong with one field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// A path such as `/healthChecks(0)/portIndex`. The document itself is `/`.
    pub path: String,
    /// The cause, for people.
    pub message: String,
}

/// A remark about input that was accepted.
pub type Warning = Problem;

/// Refused input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invalid {
    /// The stage that refused it.
    pub kind: InvalidKind,
    /// At least one problem.
    pub problems: Vec<Problem>,
}

impl Problem {
    /// An empty `path` means the document.
    pub fn new(path: impl Into<String>, message: impl Into<String>) -> Self {
        let path: String = path.into();
        Self { path: if path.is_empty() { "/".into() } else { path }, message: message.into() }
    }

    /// The same problem, seen from a document that has the checked object at `prefix`.
    pub fn under(self, prefix: &str) -> Self {
        let rest = if self.path == "/" { "" } else { &self.path };
        Self::new(format!("{prefix}{rest}"), self.message)
    }
}

impl Invalid {
    /// One problem.
    pub fn new(kind: InvalidKind, path: impl Into<String>, message: impl Into<String>) -> Self {
        Self { kind, problems: vec![Problem::new(path, message)] }
    }

    /// One broken rule.
    pub fn rule(path: impl Into<String>, message: impl Into<String>) -> Self {
        Self::new(InvalidKind::Rule, path, message)
    }

    /// Prefixes every path, as [`Problem::under`] does.
    pub fn under(self, prefix: &str) -> Self {
        Self { kind: self.kind, problems: self.problems.into_iter().map(|p| p.under(prefix)).collect() }
    }

    /// The HTTP status that Marathon responds with.
    pub fn status(&self) -> u16 {
        if self.kind == InvalidKind::Json { 400 } else { 422 }
    }

    /// Marathon's error body. In `errors`, a code such as `error.expected.jsstring` may precede the message.
    pub fn body(&self) -> Value {
        let details = || {
            self.problems.iter().map(|problem| {
                let code = CODES
                    .iter()
                    .find(|(end, _)| self.kind == InvalidKind::Type && problem.message.ends_with(end));
                let errors = code.map(|(_, code)| *code).into_iter().chain([&*problem.message]);
                json!({"path": problem.path, "errors": Value::from_iter(errors)})
            })
        };
        match self.kind {
            InvalidKind::Json => {
                json!({"message": "Invalid JSON", "details": self.problems.first().map(|p| &p.message)})
            }
            InvalidKind::Type => json!({"message": "Invalid JSON", "details": Value::from_iter(details())}),
            InvalidKind::Rule => {
                json!({"message": "Object is not valid", "details": Value::from_iter(details())})
            }
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.path == "/" {
            f.write_str(&self.message)
        } else {
            write!(f, "{}: {}", self.path, self.message)
        }
    }
}

/// One problem per line.
impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: Vec<String> = self.problems.iter().map(Problem::to_string).collect();
        f.write_str(&lines.join("\n"))
    }
}

impl std::error::Error for Invalid {}

/// User text for a message: shortened, and with control characters escaped.
pub(crate) fn printable(text: &str) -> String {
    let mut out = String::new();
    for (index, c) in text.chars().enumerate() {
        match c {
            _ if index == 80 => return out + "...",
            _ if c.is_control() => out.extend(c.escape_default()),
            _ => out.push(c),
        }
    }
    out
}

/// [`printable`], in quotes.
pub(crate) fn quote(text: &str) -> String {
    format!("'{}'", printable(text))
}
