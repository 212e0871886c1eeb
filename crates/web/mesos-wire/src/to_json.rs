//! Transcodes protobuf to JSON. The output is one line of ASCII, because some clients read by line or count characters.

use std::io::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost_types::field_descriptor_proto::{Label, Type};

use crate::map_values::default_of;
use crate::schema::{self, Field, Message, Raw};

/// Appends a message of this crate as JSON.
pub fn write_json<M: prost::Name>(message: &M, out: &mut Vec<u8>) {
    object(schema::of::<M>(), &message.encode_to_vec(), out);
}

/// Appends a JSON string in ASCII.
pub fn write_string(text: &str, out: &mut Vec<u8>) {
    out.push(b'"');
    let mut rest = text;
    while let Some(at) =
        rest.bytes().position(|byte| !matches!(byte, b' '..=b'~') || byte == b'"' || byte == b'\\')
    {
        out.extend_from_slice(&rest.as_bytes()[..at]);
        let mut chars = rest[at..].chars();
        match chars.next() {
            Some(quoted @ ('"' | '\\')) => out.extend_from_slice(&[b'\\', quoted as u8]),
            other => {
                for unit in other.unwrap_or_default().encode_utf16(&mut [0; 2]) {
                    let _ = write!(out, "\\u{unit:04x}");
                }
            }
        }
        rest = chars.as_str();
    }
    out.extend_from_slice(rest.as_bytes());
    out.push(b'"');
}

/// Relies on prost writing the elements of a list consecutively.
fn object(message: &Message, mut input: &[u8], out: &mut Vec<u8>) {
    out.push(b'{');
    let (mut previous, mut close) = (0, &b""[..]);
    while !input.is_empty() {
        let Some((number, raw)) = schema::next(&mut input) else { break };
        let Some(field) = message.fields.iter().find(|field| field.number == number) else { continue };
        if matches!(raw, Raw::Number(n) if field.kind == Type::Enum && field.value_name(n).is_none()) {
            continue;
        }
        let entry = field.message().filter(|inner| inner.is_entry);
        if number == previous {
            out.push(b',');
        } else {
            out.extend_from_slice(close);
            out.extend_from_slice(if previous == 0 { b"\"" } else { b",\"" });
            out.extend_from_slice(field.name.as_bytes());
            let (open, end): (&[u8], &[u8]) = match field.label {
                Label::Repeated if entry.is_some() => (b"\":{", b"}"),
                Label::Repeated => (b"\":[", b"]"),
                _ => (b"\":", b""),
            };
            out.extend_from_slice(open);
            (previous, close) = (number, end);
        }
        match (entry, raw) {
            (Some(entry), Raw::Bytes(bytes)) => map_entry(entry, bytes, out),
            (_, raw) => value(field, raw, out),
        }
    }
    out.extend_from_slice(close);
    out.push(b'}');
}

/// prost leaves out a key or value that equals its default.
fn map_entry(entry: &Message, mut input: &[u8], out: &mut Vec<u8>) {
    let is_delimited = matches!(entry.fields[1].kind, Type::Message | Type::String | Type::Bytes);
    let default = entry.fields[1].message().map(default_of).unwrap_or_default();
    let (mut key, mut content) =
        (Raw::Bytes(b""), if is_delimited { Raw::Bytes(&default) } else { Raw::Number(0) });
    while let Some((number, raw)) = schema::next(&mut input) {
        *(if number == 1 { &mut key } else { &mut content }) = raw;
    }
    value(&entry.fields[0], key, out);
    out.push(b':');
    value(&entry.fields[1], content, out);
}

fn value(field: &Field, raw: Raw<'_>, out: &mut Vec<u8>) {
    let number = match raw {
        Raw::Number(number) => number,
        Raw::Bytes(bytes) => {
            return match field.message() {
                Some(message) => object(message, bytes, out),
                None if field.kind == Type::Bytes => write_string(&STANDARD.encode(bytes), out),
                None => write_string(&String::from_utf8_lossy(bytes), out),
            };
        }
    };
    let _ = match field.kind {
        Type::Enum => write!(out, "\"{}\"", field.value_name(number).unwrap_or_default()),
        Type::Bool => write!(out, "{}", number != 0),
        Type::Int32 | Type::Int64 => write!(out, "{}", number as i64),
        Type::Double => match f64::from_bits(number) {
            f64::INFINITY => write!(out, "\"Infinity\""),
            f64::NEG_INFINITY => write!(out, "\"-Infinity\""),
            double if double.is_nan() => write!(out, "\"NaN\""),
            double => write!(out, "{double:?}"),
        },
        _ => write!(out, "{number}"),
    };
}
