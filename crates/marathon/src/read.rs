//! JSON files as people save them.

use serde_json::Value;

use crate::{Invalid, InvalidKind, limits};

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

fn decode(bytes: &[u8]) -> Result<String, String> {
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
