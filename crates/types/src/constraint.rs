//! Conditions on an agent's host name and attributes.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;
use std::sync::Arc;

use regex_automata::meta::Regex;
use regex_syntax::hir::{Hir, Look};

use crate::resources::milli;
use crate::text::parse_milli;
use crate::{AttributeValue, limits};

/// Longest value or regular expression, in bytes.
pub const VALUE_BYTES_MAX: usize = 1 << 10;
/// Largest compiled regular expression, in bytes. Matching takes time proportional to this and to the text.
const COMPILED_BYTES_MAX: usize = 64 << 10;
/// The field that stands for the agent's host name.
const HOSTNAME: &str = "hostname";

/// How a constraint tests an agent's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Operator {
    /// The value is equal, as text or as a number.
    Equals,
    /// The value is missing or differs.
    NotEquals,
    /// The agent has the attribute.
    Exists,
    /// The agent does not have the attribute.
    Absent,
    /// The whole value matches a regular expression.
    Like,
    /// The value is missing or does not match.
    Unlike,
}

/// A condition that an agent must meet, such as `zone=a` or `hostname:LIKE:web-.*`.
#[derive(Clone)]
pub struct Constraint {
    field: String,
    operator: Operator,
    value: String,
    regex: Option<Arc<Regex>>,
}

/// Why a constraint is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConstraintError(String);

fn refuse<T>(reason: impl Into<String>) -> Result<T, ConstraintError> {
    Err(ConstraintError(reason.into()))
}

impl Constraint {
    /// `field` is `hostname` or the name of an attribute. Marathon's `@hostname`, `@zone` and `@region` mean the same
    /// as without `@`. `value` is empty for [`Operator::Exists`] and [`Operator::Absent`].
    pub fn new(field: &str, operator: Operator, value: &str) -> Result<Self, ConstraintError> {
        let field = if matches!(field, "@hostname" | "@zone" | "@region") { &field[1..] } else { field };
        if field.is_empty() || field.len() > limits::NAME_BYTES_MAX || field.contains(ends_field) {
            return refuse("the field must be `hostname` or the name of an attribute, as in zone=a");
        }
        if value.len() > VALUE_BYTES_MAX {
            return refuse(format!("the value is longer than {VALUE_BYTES_MAX} bytes"));
        }
        if field.contains(char::is_control) || value.contains(char::is_control) {
            return refuse("a constraint must not contain control characters");
        }
        match (matches!(operator, Operator::Exists | Operator::Absent), value.is_empty()) {
            (true, false) => return refuse("EXISTS and ABSENT take no value"),
            (false, true) => {
                return refuse(format!("the value is missing; {field}:EXISTS accepts any value"));
            }
            _ => {}
        }
        let is_pattern = matches!(operator, Operator::Like | Operator::Unlike);
        let regex = is_pattern.then(|| compile(value)).transpose()?.map(Arc::new);
        Ok(Self { field: field.into(), operator, value: value.into(), regex })
    }

    /// `hostname`, or the name of an attribute.
    pub fn field(&self) -> &str {
        &self.field
    }

    /// The operator.
    pub fn operator(&self) -> Operator {
        self.operator
    }

    /// The value or regular expression; empty if the operator takes none.
    pub fn value(&self) -> &str {
        &self.value
    }

    /// Whether an agent with this host name and these attributes meets it.
    pub fn allows(&self, hostname: &str, attributes: &BTreeMap<String, AttributeValue>) -> bool {
        let actual = match attributes.get(&self.field) {
            _ if self.field == HOSTNAME => Some(Cow::Borrowed(hostname)),
            Some(AttributeValue::Text(text)) => Some(Cow::Borrowed(text.as_str())),
            Some(AttributeValue::Milli(number)) => {
                let sign = if *number < 0 { "-" } else { "" };
                Some(Cow::Owned(format!("{sign}{}", milli(number.unsigned_abs()))))
            }
            None => None,
        };
        let is_match = actual.is_some_and(|actual| match &self.regex {
            Some(regex) => regex.is_match(&*actual),
            None if self.value.is_empty() || self.value == actual => true,
            None => number(&self.value).is_some_and(|wanted| number(&actual) == Some(wanted)),
        });
        is_match == matches!(self.operator, Operator::Equals | Operator::Exists | Operator::Like)
    }

    fn key(&self) -> (&str, Operator, &str) {
        (&self.field, self.operator, &self.value)
    }
}

fn number(text: &str) -> Option<u64> {
    text.starts_with(|c: char| c.is_ascii_digit()).then(|| parse_milli(text).ok())?
}

fn ends_field(c: char) -> bool {
    matches!(c, '=' | '!' | ':') || c.is_whitespace()
}

/// Classes such as `\w` are ASCII, as in Marathon. Their Unicode versions would exceed the size limit.
fn compile(pattern: &str) -> Result<Regex, ConstraintError> {
    let mut parser = regex_syntax::ParserBuilder::new().unicode(false).utf8(false).nest_limit(32).build();
    let parsed = parser.parse(pattern).or_else(|error| {
        let why = match &error {
            regex_syntax::Error::Parse(error) => error.kind().to_string(),
            regex_syntax::Error::Translate(error) => error.kind().to_string(),
            other => other.to_string(),
        };
        refuse(format!("invalid regular expression: {why}"))
    })?;
    let whole = Hir::concat(vec![Hir::look(Look::Start), parsed, Hir::look(Look::End)]);
    let config = Regex::config()
        .utf8_empty(false)
        .nfa_size_limit(Some(COMPILED_BYTES_MAX))
        .hybrid_cache_capacity(4 * COMPILED_BYTES_MAX)
        .onepass(false)
        .dfa(false);
    let regex = Regex::builder().configure(config).build_from_hir(&whole);
    regex.or_else(|_| refuse("the regular expression is too complex: use smaller repetition counts"))
}

/// Reads `FIELD=VALUE`, `FIELD!=VALUE`, `FIELD:OPERATOR[:VALUE]` and `FIELD OPERATOR [VALUE]`.
impl FromStr for Constraint {
    type Err = ConstraintError;

    fn from_str(text: &str) -> Result<Self, ConstraintError> {
        let text = text.trim_start();
        let (field, rest) = text.split_at(text.find(ends_field).unwrap_or(text.len()));
        let rest = rest.trim_start();
        for (sign, operator) in
            [("==", Operator::Equals), ("=", Operator::Equals), ("!=", Operator::NotEquals)]
        {
            if let Some(value) = rest.strip_prefix(sign) {
                return Self::new(field, operator, value.trim());
            }
        }
        let (word, value) = match rest.strip_prefix(':') {
            Some(rest) => rest.split_once(':').unwrap_or((rest, "")),
            None => rest.split_once(' ').map_or((rest, ""), |(word, value)| (word, value.trim())),
        };
        let operator = match word.to_ascii_uppercase().as_str() {
            "IS" | "CLUSTER" => Operator::Equals,
            "ISNOT" => Operator::NotEquals,
            "EXISTS" => Operator::Exists,
            "ABSENT" => Operator::Absent,
            "LIKE" => Operator::Like,
            "UNLIKE" => Operator::Unlike,
            word @ ("UNIQUE" | "GROUP_BY" | "MAX_PER") => {
                return refuse(format!(
                    "{word} compares instances with each other, which only services can do"
                ));
            }
            _ => {
                return refuse(
                    "expected FIELD=VALUE, FIELD!=VALUE, FIELD:LIKE:REGEX, FIELD:UNLIKE:REGEX, FIELD:EXISTS or \
                     FIELD:ABSENT, as in zone=a",
                );
            }
        };
        Self::new(field, operator, value)
    }
}

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { field, value, .. } = self;
        // The short forms would not read back as the same value.
        let is_plain = value.trim() == value && !value.starts_with('=');
        let operator = match self.operator {
            Operator::Equals if is_plain => "=",
            Operator::NotEquals if is_plain => "!=",
            Operator::Equals => ":IS:",
            Operator::NotEquals => ":ISNOT:",
            Operator::Exists => ":EXISTS",
            Operator::Absent => ":ABSENT",
            Operator::Like => ":LIKE:",
            Operator::Unlike => ":UNLIKE:",
        };
        write!(f, "{field}{operator}{value}")
    }
}

impl fmt::Debug for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.to_string())
    }
}

impl PartialEq for Constraint {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Constraint {}

impl PartialOrd for Constraint {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Constraint {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(&other.key())
    }
}

impl Hash for Constraint {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.key().hash(state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn constraints_read_back_and_select_agents() {
        let attributes = [("zone", "eu-1"), ("rack", "2.5")]
            .map(|(name, value)| (name.to_owned(), AttributeValue::parse(value)))
            .into();
        for (text, printed, allows) in [
            ("zone=eu-1", "zone=eu-1", true),
            ("@zone == eu", "zone=eu", false),
            ("zone:CLUSTER:eu-1", "zone=eu-1", true),
            ("rack IS 2.50", "rack=2.50", true),
            ("zone:IS:=a ", "zone:IS:=a ", false),
            ("zone!=eu-1", "zone!=eu-1", false),
            ("gpu!=a", "gpu!=a", true),
            ("rack:exists", "rack:EXISTS", true),
            ("gpu EXISTS", "gpu:EXISTS", false),
            ("gpu:ABSENT", "gpu:ABSENT", true),
            (r"@hostname LIKE web-\d+", r"hostname:LIKE:web-\d+", true),
            ("hostname:LIKE:web|db", "hostname:LIKE:web|db", false),
            (r"rack:LIKE:(?:2)\..", r"rack:LIKE:(?:2)\..", true),
            ("zone:UNLIKE:eu.*", "zone:UNLIKE:eu.*", false),
            ("gpu:UNLIKE:.*", "gpu:UNLIKE:.*", true),
        ] {
            let constraint: Constraint = text.parse().expect(text);
            assert_eq!(constraint.to_string(), printed);
            assert_eq!(constraint.allows("web-12", &attributes), allows, "{text}");
            assert_eq!(printed.parse(), Ok(constraint));
        }
    }

    #[test]
    fn mistakes_and_pathological_expressions_are_refused() {
        for (text, reason) in [
            ("zone", "expected FIELD=VALUE"),
            ("zone:a", "expected FIELD=VALUE"),
            ("=a", "the field must be"),
            ("zone=", "the value is missing"),
            ("hostname:UNIQUE", "only services"),
            ("zone:LIKE:a)|(b", "unopened group"),
            ("zone:LIKE:(?!a).*", "look-around"),
            ("zone:LIKE:((a{1000}){1000}){1000}", "too complex"),
            (&format!("zone:LIKE:{}", "a".repeat(2_000)), "longer than"),
        ] {
            let error = text.parse::<Constraint>().expect_err(text).to_string();
            assert!(error.contains(reason), "{text}: {error}");
        }
        // A backtracking engine would never finish this.
        let nested: Constraint = "hostname:LIKE:(a+)+b".parse().unwrap();
        assert!(!nested.allows(&"a".repeat(255), &BTreeMap::new()));
    }
}
