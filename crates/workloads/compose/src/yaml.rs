//! YAML documents as JSON values, with the scalars that Compose reads and a limit on what anchors expand to.

mod dialect;

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use granit_parser::{ErrorKind, Event, Parser, ScalarStyle, ScanError, Tag};
use serde_json::{Map, Value, json};

use crate::field::{quote, scalar};

/// A value with one of these tags becomes an object with the tag as its only key.
pub(crate) const RESET: &str = "!reset";
pub(crate) const OVERRIDE: &str = "!override";

/// The memory that the values of a file may take, with all copies that aliases make.
const BYTES_MAX: usize = 8 << 20;
const VALUE_BYTES: usize = size_of::<Value>();
const DEPTH_MAX: usize = 64;
/// A file is parsed again after each rewrite, up to this many bytes in total.
const REPARSED_MAX: usize = 16 << 20;

/// Why a file is not valid.
pub(crate) struct Error {
    pub(crate) line: usize,
    pub(crate) cause: String,
    pub(crate) remedy: &'static str,
}

/// A value with what a copy of it costs.
#[derive(Clone)]
struct Node {
    value: Value,
    bytes: usize,
    depth: usize,
}

struct Reader<'a> {
    text: &'a str,
    events: Parser<'a, granit_parser::StrInput<'a>>,
    anchors: BTreeMap<usize, Node>,
    names: BTreeMap<String, usize>,
    /// The anchors of earlier documents, which Compose keeps.
    earlier: BTreeMap<String, Node>,
    bytes: usize,
    line: usize,
    /// The text to try next, after an error that Compose tolerates.
    rewritten: Option<String>,
    /// The keys below which numbers and booleans stay as they are written.
    text_keys: &'a [&'a str],
    keeps_text: bool,
}

/// The documents of a file of services or jobs, without the empty ones. A variable such as `VERSION: 1.10` is text.
pub fn read_yaml(text: &str) -> Result<Vec<Value>, String> {
    let mut all = read(text, &["env", "environment", "labels"], false)
        .map_err(|it| format!("line {}: {}; {}", it.line, it.cause, it.remedy))?;
    all.retain(|document| !document.is_null());
    Ok(all)
}

/// The documents of a file.
pub(crate) fn documents(text: &str) -> Result<Vec<Value>, Error> {
    read(text, &[], true)
}

fn read(text: &str, text_keys: &[&str], is_compose: bool) -> Result<Vec<Value>, Error> {
    let (mut text, mut parsed) = (text.to_owned(), 0);
    loop {
        let (documents, rewritten) = {
            let mut reader = Reader::new(&text, text_keys, is_compose);
            (reader.documents(), reader.rewritten)
        };
        parsed += text.len();
        match rewritten.filter(|_| parsed < REPARSED_MAX) {
            Some(rewritten) => text = rewritten,
            None => return documents,
        }
    }
}

impl<'a> Reader<'a> {
    fn new(text: &'a str, text_keys: &'a [&'a str], is_compose: bool) -> Self {
        let options = granit_parser::options! {
            block_scalar_eof_without_line_feed: is_compose,
            emit_anchor_events: true,
            emit_unresolved_aliases: true
        };
        let (anchors, names, earlier, rewritten) = Default::default();
        let events = Parser::new_from_str_with_options(text, options);
        Self {
            text,
            events,
            anchors,
            names,
            earlier,
            bytes: 0,
            line: 1,
            rewritten,
            text_keys,
            keeps_text: false,
        }
    }

    fn documents(&mut self) -> Result<Vec<Value>, Error> {
        let mut documents = Vec::new();
        loop {
            match self.next()? {
                Event::StreamEnd { .. } => return Ok(documents),
                Event::DocumentEnd { .. } => {
                    let names = std::mem::take(&mut self.names).into_iter();
                    self.earlier
                        .extend(names.filter_map(|(name, id)| Some((name, self.anchors.remove(&id)?))));
                }
                event if event.is_node() => documents.push(self.node(event, 0)?.value),
                _ => {}
            }
        }
    }

    fn fail<T>(&self, cause: impl Into<String>, remedy: &'static str) -> Result<T, Error> {
        Err(Error { line: self.line, cause: cause.into(), remedy })
    }

    fn next(&mut self) -> Result<Event<'a>, Error> {
        match self.events.next_event() {
            Some(Ok((Event::Anchor { anchor_id, name, .. }, _))) => {
                self.names.insert(name.into_owned(), anchor_id);
                self.next()
            }
            Some(Ok((event, span))) => {
                self.line = span.start.line();
                if let Event::UnresolvedAlias { name, .. } = &event
                    && !self.earlier.contains_key(&**name)
                {
                    self.rewritten = span
                        .start
                        .byte_offset()
                        .and_then(|at| dialect::rewrite(self.text, &ErrorKind::UnknownAnchor, at));
                    let cause = format!("the anchor {} is unknown", quote(name));
                    return self
                        .fail(cause, "define it above, or put a value that starts with '*' in quotes");
                }
                Ok(event)
            }
            Some(Err(error)) => {
                self.rewritten =
                    error.marker().byte_offset().and_then(|at| dialect::rewrite(self.text, error.kind(), at));
                Err(syntax(self.text, &error))
            }
            None => self.fail("the file ends too early", "check that it is complete"),
        }
    }

    fn charge(&mut self, bytes: usize) -> Result<(), Error> {
        self.bytes += bytes;
        if self.bytes > BYTES_MAX {
            let cause =
                format!("with its aliases expanded, the file takes more than {} MiB", BYTES_MAX >> 20);
            return self.fail(cause, "use fewer aliases inside anchors, or split the project");
        }
        Ok(())
    }

    fn within_depth(&self, depth: usize) -> Result<(), Error> {
        if depth > DEPTH_MAX {
            return self.fail(format!("values are nested more than {DEPTH_MAX} deep"), "nest them less");
        }
        Ok(())
    }

    fn node(&mut self, event: Event<'a>, level: usize) -> Result<Node, Error> {
        self.within_depth(level)?;
        let (anchor, before) = (event.anchor_id(), self.bytes);
        let tag = event.tag().cloned();
        let written = tag.as_ref().filter(|tag| !tag.is_yaml_core_schema()).map(Tag::original);
        let (value, depth) = match event {
            Event::UnresolvedAlias { name, .. } => {
                let Node { bytes, depth, .. } = self.earlier[&*name];
                self.within_depth(level + depth)?;
                self.charge(bytes)?;
                return Ok(self.earlier[&*name].clone());
            }
            Event::Alias { anchor_id, .. } => {
                let Some(&Node { bytes, depth, .. }) = self.anchors.get(&anchor_id) else {
                    return self.fail("an alias is inside its own anchor", "remove the alias");
                };
                self.within_depth(level + depth)?;
                self.charge(bytes)?;
                return Ok(self.anchors[&anchor_id].clone());
            }
            Event::Scalar { value, style, .. } => {
                self.charge(value.len())?;
                let is_text = !matches!(style, ScalarStyle::Plain { .. })
                    || tag.as_ref().and_then(Tag::core_suffix) == Some("str")
                    || matches!(written.as_deref(), Some("!" | "!!binary"))
                    || (self.keeps_text && !plain(&value).is_null());
                (if is_text { value.into() } else { plain(value.trim_end_matches(dialect::OLD_BREAKS)) }, 0)
            }
            Event::SequenceStart { .. } => self.sequence(level + 1)?,
            Event::MappingStart { .. } => self.mapping(level + 1)?,
            _ => return self.fail("a value is missing", "check the indentation"),
        };
        self.charge(VALUE_BYTES)?;
        let value = match written.as_deref() {
            None | Some("!" | "!!timestamp" | "!!merge" | "!!set" | "!!omap") => value,
            Some("!!binary") => match binary(&value) {
                Some(text) => text.into(),
                None => return self.fail("a !!binary value is not UTF-8 text in base64", "put it in a file"),
            },
            Some(tag @ (RESET | OVERRIDE)) => json!({tag: value}),
            Some(tag) => {
                let cause = format!("the tag {} is unknown", quote(tag));
                return self.fail(cause, "put a value that starts with '!' in quotes");
            }
        };
        let node = Node { value, bytes: self.bytes - before, depth };
        if let Some(anchor) = anchor {
            self.charge(node.bytes)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn sequence(&mut self, level: usize) -> Result<(Value, usize), Error> {
        let (mut items, mut depth) = (Vec::new(), 0);
        loop {
            let item = match self.next()? {
                Event::SequenceEnd { .. } => return Ok((items.into(), depth + 1)),
                event => self.node(event, level)?,
            };
            depth = depth.max(item.depth);
            items.push(item.value);
        }
    }

    fn mapping(&mut self, level: usize) -> Result<(Value, usize), Error> {
        let (mut entries, mut merged, mut depth) = (Map::new(), Vec::new(), 0);
        loop {
            let event = match self.next()? {
                Event::MappingEnd { .. } => break,
                event => event,
            };
            let is_merge = matches!(event.scalar(), Some(("<<", ScalarStyle::Plain { .. })));
            // As written, so that `010` and `8` are different keys.
            let written = event.scalar().map(|(text, _)| text.to_owned());
            let key = self.node(event, level)?;
            let Some(key) = written.or_else(|| scalar(&key.value)) else {
                return self
                    .fail("a key is a list or a mapping", "put a value that starts with '{' in quotes");
            };
            if entries.contains_key(&key) {
                return self.fail(format!("the key {} occurs twice", quote(&key)), "remove one of them");
            }
            let event = self.next()?;
            let outer = self.keeps_text;
            self.keeps_text |= self.text_keys.contains(&key.as_str());
            let node = self.node(event, level)?;
            self.keeps_text = outer;
            depth = depth.max(node.depth);
            match node.value {
                Value::Array(several) if is_merge => merged.extend(several),
                one if is_merge => merged.push(one),
                value => drop(entries.insert(key, value)),
            }
        }
        for other in merged {
            let Value::Object(other) = other else {
                return self.fail("'<<' is not followed by a mapping", "write `<<: *NAME`");
            };
            for (key, value) in other {
                entries.entry(key).or_insert(value);
            }
        }
        Ok((entries.into(), depth + 1))
    }
}

fn binary(value: &Value) -> Option<String> {
    String::from_utf8(BASE64_STANDARD.decode(String::from_iter(value.as_str()?.split_whitespace())).ok()?)
        .ok()
}

/// A scalar without quotes. As in Compose, `no` and `22:22` are text, and `010` is octal.
fn plain(text: &str) -> Value {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "true" | "True" | "TRUE" => true.into(),
        "false" | "False" | "FALSE" => false.into(),
        _ => number(text).unwrap_or_else(|| text.into()),
    }
}

fn number(text: &str) -> Option<Value> {
    if !text.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c)) {
        return None;
    }
    let text = text.replace('_', "").to_ascii_lowercase();
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(&text);
    let prefixed = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8), ("", 10)].into_iter();
    let mut prefixed = prefixed.filter_map(|(prefix, radix)| Some((unsigned.strip_prefix(prefix)?, radix)));
    let whole = prefixed.find_map(|(digits, radix)| {
        u64::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with('+'))
    });
    match whole {
        Some(whole) if text.starts_with('-') => Some(0_i64.checked_sub_unsigned(whole)?.into()),
        Some(whole) => Some(whole.into()),
        None => text.parse::<f64>().ok().filter(|number| number.is_finite()).map(Value::from),
    }
}

fn syntax(text: &str, error: &ScanError) -> Error {
    let line = error.marker().line();
    let near = || text.lines().skip(line.saturating_sub(2)).take(3);
    let is_tabbed = |line: &str| line.trim_start_matches(' ').starts_with('\t');
    let remedy = if text.lines().any(|line| line.starts_with("```")) {
        "remove the Markdown code fence"
    } else if near().any(is_tabbed) {
        "indent with spaces, not tabs"
    } else if near().any(|line| line.contains('\u{a0}')) {
        "replace the no-break spaces by spaces"
    } else {
        "check the indentation and the quotes"
    };
    Error { line, cause: format!("{} (column {})", error.info(), error.marker().col() + 1), remedy }
}
