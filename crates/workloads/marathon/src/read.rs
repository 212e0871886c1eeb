//! JSON files as people save them.

use std::collections::BTreeSet;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use crate::invalid::printable;
use crate::{Invalid, InvalidKind, Warning, limits};

/// Most repeated keys that are reported.
const REPEATED_MAX: usize = 20;

/// Parses JSON in UTF-8 or UTF-16, with or without a byte order mark. Comments and trailing commas are allowed.
pub fn read_json(bytes: &[u8]) -> Result<Value, Invalid> {
    let invalid = |message: String| Invalid::new(InvalidKind::Json, "/", message);
    if bytes.len() > limits::DOCUMENT_BYTES {
        return Err(invalid(format!("the document is larger than {} MiB", limits::DOCUMENT_BYTES >> 20)));
    }
    let text = decode(bytes).map_err(invalid)?;
    let text = text.trim_start_matches('\u{feff}');
    if text.trim().is_empty() {
        return Err(invalid("the document is empty".into()));
    }
    let mut stripped = text.as_bytes().to_vec();
    // This fails at a stray slash, which the parser then reports with its position.
    if json_strip_comments::strip_slice(&mut stripped).is_err() {
        stripped = text.into();
    }
    // Block comments were blanked with their line breaks, which error positions need.
    for (byte, _) in stripped.iter_mut().zip(text.bytes()).filter(|(_, original)| *original == b'\n') {
        *byte = b'\n';
    }
    serde_json::from_slice(&stripped).map_err(|error| {
        let line = text.lines().nth(error.line().saturating_sub(1)).unwrap_or("");
        let hint = match line.get(error.column().saturating_sub(1)..).and_then(|rest| rest.chars().next()) {
            Some('\'' | '“' | '”' | '‘' | '’') => "; JSON needs straight double quotes",
            Some('`') => "; remove the Markdown code fence",
            Some('\u{a0}') => "; that is a no-break space",
            _ if !stripped.trim_ascii_start().starts_with(b"{")
                && text.contains(": ")
                && error.line() == 1 =>
            {
                "; the definition must be JSON, not YAML"
            }
            _ => "",
        };
        invalid(format!("{error}{hint}"))
    })
}

/// A warning for each key that occurs twice in an object of a document that [`read_json`] accepts.
pub fn repeated_keys(bytes: &[u8]) -> Vec<Warning> {
    let mut text = decode(bytes).unwrap_or_default().trim_start_matches('\u{feff}').as_bytes().to_vec();
    let mut found = Vec::new();
    if json_strip_comments::strip_slice(&mut text).is_ok() {
        let walk = Walk { path: &mut String::new(), found: &mut found };
        // Syntax errors are reported by `read_json`.
        drop(walk.deserialize(&mut serde_json::Deserializer::from_slice(&text)));
    }
    found
}

/// Visits the value at `path`, and all below it.
struct Walk<'a> {
    path: &'a mut String,
    found: &'a mut Vec<Warning>,
}

impl<'de> DeserializeSeed<'de> for Walk<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

macro_rules! ignore {
    ($($visit:ident($($kind:ty)?)),*) => {
        $(fn $visit<E>(self $(, _: $kind)?) -> Result<(), E> {
            Ok(())
        })*
    };
}

impl<'de> Visitor<'de> for Walk<'_> {
    type Value = ();

    ignore!(visit_unit(), visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64), visit_str(&str));

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let length = self.path.len();
        for index in 0usize.. {
            self.path.replace_range(length.., &format!("({index})"));
            if items.next_element_seed(Walk { path: self.path, found: self.found })?.is_none() {
                break;
            }
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        let (length, mut seen) = (self.path.len(), BTreeSet::new());
        while let Some(key) = fields.next_key::<String>()? {
            self.path.replace_range(length.., &format!("/{}", printable(&key)));
            if !seen.insert(key) && self.found.len() < REPEATED_MAX {
                let message = "occurs more than once, and only the last value is used; merge them";
                self.found.push(Warning::new(self.path.as_str(), message));
            }
            fields.next_value_seed(Walk { path: self.path, found: self.found })?;
        }
        Ok(())
    }
}

/// Text in UTF-8 or UTF-16. A byte order mark is kept.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let unit: fn([u8; 2]) -> u16 = match bytes {
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => u16::from_be_bytes,
        _ => {
            return str::from_utf8(bytes).map(Into::into).map_err(|error| {
                let line = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
                format!("line {line} is not valid UTF-8; save the file as UTF-8")
            });
        }
    };
    let (pairs, rest) = bytes.as_chunks::<2>();
    let text = String::from_utf16(&pairs.iter().copied().map(unit).collect::<Vec<_>>()).ok();
    text.filter(|_| rest.is_empty())
        .ok_or_else(|| "the document is not valid UTF-16; save the file as UTF-8".into())
}
