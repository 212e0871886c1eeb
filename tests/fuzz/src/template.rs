//! Package templates: rendering is bounded, and an inserted value stays that value in each file format.
//!
//! The input is a template, optionally followed by a NUL byte and its context in JSON.

#![no_main]

use proffer_packages::template::{Escape, render};
use proffer_fuzz::bounded;
use serde_json::{Value, json};

const ESCAPES: [Escape; 6] =
    [Escape::None, Escape::Json, Escape::Xml, Escape::Properties, Escape::Shell, Escape::Line];
/// The renderer's limit of 4 MiB, and the one node that exceeds it.
const OUTPUT_BYTES_MAX: usize = 5 << 20;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let Ok(text) = str::from_utf8(input) else { return };
    let (template, context) = text.split_once('\0').unwrap_or((text, ""));
    let context = serde_json::from_str(context)
        .unwrap_or_else(|_| json!({"s": context, "n": 0.5, "l": [1, "<'\"", {"l": [null, true]}]}));
    let escape = ESCAPES[input.len() % ESCAPES.len()];
    // A growing string briefly needs three times its length.
    if let Ok(output) = bounded(4 * OUTPUT_BYTES_MAX, || render(template, &context, escape)) {
        assert!(output.len() <= OUTPUT_BYTES_MAX);
        assert!(template.contains("{{") || output == template);
    }
    // Only the end, which keeps executions fast.
    value_survives(&text[text.ceil_char_boundary(text.len().saturating_sub(64))..]);
});

fn value_survives(value: &str) {
    let context = json!({"v": value});
    for escape in ESCAPES {
        let Ok(output) = render("{{v}}", &context, escape) else {
            assert!(matches!(escape, Escape::Xml | Escape::Line) && value.contains(char::is_control));
            continue;
        };
        let read = match escape {
            Escape::None => Some(output.clone()),
            Escape::Line => Some(output.clone()).filter(|line| !line.contains(['\n', '\r', '\0'])),
            Escape::Json => from_json(&output),
            Escape::Xml => from_xml(&output),
            Escape::Properties => from_properties(&output),
            Escape::Shell => from_shell(&format!("'{output}'")),
        };
        assert_eq!(read.as_deref(), Some(value), "{escape:?}: {output:?}");
    }
}

fn from_json(text: &str) -> Option<String> {
    serde_json::from_str::<Value>(&format!("\"{text}\"")).ok()?.as_str().map(str::to_owned)
}

fn from_xml(text: &str) -> Option<String> {
    // Parsers replace literal line breaks and tabs in attributes with spaces.
    if text.contains(['<', '>', '"', '\'', '\n', '\r', '\t']) {
        return None;
    }
    let mut parts = text.split('&');
    let mut value = parts.next()?.to_owned();
    for part in parts {
        let (number, rest) = part.strip_prefix('#')?.split_once(';')?;
        value.push(char::from_u32(number.parse().ok()?)?);
        value.push_str(rest);
    }
    Some(value)
}

/// As `java.util.Properties` reads a value from a file in ISO 8859-1.
fn from_properties(text: &str) -> Option<String> {
    let line = text.split(['\n', '\r']).next()?;
    let mut bytes = line.trim_start_matches([' ', '\t', '\x0c']).bytes();
    let mut units = Vec::new();
    while let Some(byte) = bytes.next() {
        units.push(match byte {
            b'\\' => match bytes.next()? {
                b'u' => u16::from_str_radix(&String::from_iter(bytes.by_ref().take(4).map(char::from)), 16)
                    .ok()?,
                b'n' | b'r' | b't' | b'f' => return None,
                other => other.into(),
            },
            other => other.into(),
        });
    }
    String::from_utf16(&units).ok()
}

/// One word of a shell, in which everything is quoted.
fn from_shell(word: &str) -> Option<String> {
    let (mut value, mut quoted, mut chars) = (String::new(), false, word.chars());
    while let Some(c) = chars.next() {
        match c {
            '\'' => quoted = !quoted,
            c if quoted => value.push(c),
            '\\' => value.push(chars.next()?),
            _ => return None,
        }
    }
    (!quoted).then_some(value)
}
