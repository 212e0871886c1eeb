//! `$NAME` and `${NAME…}` in values.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use serde_json::Value;

use crate::Host;
use crate::field::{Notes, below, short};

/// The text that variables and their files may add to a project. A file can double a value in each line.
const BYTES_MAX: usize = 8 << 20;
const DEPTH_MAX: usize = 32;
const ESCAPE: &str = "write ${NAME} or ${NAME:-DEFAULT}, or $$ for a dollar sign";

pub(crate) type Values = BTreeMap<String, String>;
/// A cause and its remedy.
type Failure = (String, &'static str);

/// The client's environment, and then the project's `.env`.
#[derive(Clone)]
pub(crate) struct Variables<'a> {
    pub(crate) host: &'a dyn Host,
    pub(crate) notes: &'a Notes,
    pub(crate) defaults: Values,
    bytes: Rc<Cell<usize>>,
}

impl<'a> Variables<'a> {
    pub(crate) fn new(host: &'a dyn Host, notes: &'a Notes) -> Self {
        Self { host, notes, defaults: Values::new(), bytes: Rc::default() }
    }

    pub(crate) fn get(&self, name: &str) -> Option<String> {
        self.host.variable(name).or_else(|| self.defaults.get(name).cloned())
    }

    /// Counts text against the limit, and refuses it once when that is exceeded.
    pub(crate) fn admits(&self, path: &str, bytes: usize) -> bool {
        let before = self.bytes.replace(self.bytes.get().saturating_add(bytes));
        if before <= BYTES_MAX && self.is_exhausted() {
            let cause = format!("the project's variables expand to more than {} MiB", BYTES_MAX >> 20);
            self.notes.refuse(path, cause, "put large values in files of the image");
        }
        !self.is_exhausted()
    }

    fn is_exhausted(&self) -> bool {
        self.bytes.get() > BYTES_MAX
    }

    /// Replaces the variables in every string of a document. Keys stay as they are.
    pub(crate) fn interpolate(&self, value: &mut Value, path: &str) {
        match value {
            Value::String(text) if text.contains('$') => *text = self.expand(text, path, &Values::new()),
            Value::Array(items) => {
                for (index, item) in items.iter_mut().enumerate() {
                    self.interpolate(item, &format!("{path}[{index}]"));
                }
            }
            Value::Object(entries) => {
                entries.iter_mut().for_each(|(key, value)| self.interpolate(value, &below(path, key)));
            }
            _ => {}
        }
    }

    /// `local` has the lowest precedence. Text that is refused is returned unchanged.
    pub(crate) fn expand(&self, text: &str, path: &str, local: &Values) -> String {
        let mut expansion = Expansion { variables: self, local, path, rest: text };
        expansion.text(0, true).unwrap_or_else(|(cause, remedy)| {
            self.notes.refuse(path, cause, remedy);
            text.into()
        })
    }
}

struct Expansion<'a> {
    variables: &'a Variables<'a>,
    local: &'a Values,
    path: &'a str,
    rest: &'a str,
}

impl<'a> Expansion<'a> {
    fn take(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    fn name(&mut self) -> &'a str {
        let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let length = self.rest.find(|c| !is_part(c)).unwrap_or(self.rest.len());
        let length = if self.rest.starts_with(|c: char| c.is_ascii_digit()) { 0 } else { length };
        let name;
        (name, self.rest) = self.rest.split_at(length);
        name
    }

    fn lookup(&self, name: &str) -> Option<String> {
        if self.variables.is_exhausted() {
            return Some(String::new());
        }
        let value = self.variables.get(name).or_else(|| self.local.get(name).cloned())?;
        Some(if self.variables.admits(self.path, value.len()) { value } else { String::new() })
    }

    fn or_empty(&self, name: &str, is_used: bool) -> String {
        self.lookup(name).unwrap_or_else(|| {
            if is_used {
                let message = format!("the variable {} is not set, so it is empty", short(name));
                self.variables.notes.warn(self.path, message);
            }
            String::new()
        })
    }

    /// Reads to the end, or at a `depth` above 0 to the closing brace. A default that is not used has no warnings.
    fn text(&mut self, depth: usize, is_used: bool) -> Result<String, Failure> {
        let (mut out, mut braces) = (String::new(), 0_usize);
        while let Some(c) = self.rest.chars().next() {
            self.rest = &self.rest[c.len_utf8()..];
            match c {
                '$' if self.take("$") => out.push('$'),
                '$' if self.take("{") => out += &self.braced(depth + 1, is_used)?,
                '$' => match self.name() {
                    "" => out.push('$'),
                    name => out += &self.or_empty(name, is_used),
                },
                '}' if depth > 0 && braces == 0 => return Ok(out),
                _ => {
                    braces = (braces + usize::from(c == '{')).saturating_sub(usize::from(c == '}'));
                    out.push(c);
                }
            }
        }
        if depth > 0 { Err(("'${' is not closed".into(), ESCAPE)) } else { Ok(out) }
    }

    fn braced(&mut self, depth: usize, is_used: bool) -> Result<String, Failure> {
        if depth > DEPTH_MAX {
            return Err((format!("defaults are nested more than {DEPTH_MAX} deep"), "nest them less"));
        }
        let name = self.name();
        if !name.is_empty() && self.take("}") {
            return Ok(self.or_empty(name, is_used));
        }
        let needs_text = self.take(":");
        let operator = ["-", "+", "?"].into_iter().find(|operator| self.take(operator));
        let Some(operator) = operator.filter(|_| !name.is_empty()) else {
            return Err(("'${' does not start a valid variable".into(), ESCAPE));
        };
        let value = self.lookup(name).filter(|value| !(needs_text && value.is_empty()));
        let word = self.text(depth, is_used && value.is_some() == (operator == "+"))?;
        match (operator, value) {
            ("+", value) => Ok(value.map(|_| word).unwrap_or_default()),
            (_, Some(value)) => Ok(value),
            ("?", None) if is_used => {
                let reason = if word.is_empty() { word } else { format!(": {}", short(&word)) };
                let cause = format!("the variable {} needs a value{reason}", short(name));
                Err((cause, "set it in the environment or in .env"))
            }
            (_, None) => Ok(word),
        }
    }
}
