//! Restores the map values that prost leaves out because they equal their default.
//!
//! In proto2 such a value can have required fields, as a scalar of 0 has, and clients reject a message that lacks them.

use prost::encoding::{WireType, encode_key};
use prost_types::field_descriptor_proto::{Label, Type};

use crate::from_json::put;
use crate::schema::{self, Message, Raw};

/// The field number of a map entry's value.
const VALUE: u32 = 2;

/// Returns the encoded message with a value in every map entry, or `None` if none is missing.
pub(crate) fn restore(message: &Message, input: &[u8]) -> Option<Vec<u8>> {
    let (mut out, mut copied, mut rest, mut has_value) = (Vec::new(), 0, input, false);
    while !rest.is_empty() {
        let start = input.len() - rest.len();
        let (number, raw) = schema::next(&mut rest)?;
        has_value |= number == VALUE;
        if let Raw::Bytes(bytes) = raw
            && let Some(field) = message.fields.iter().find(|field| field.number == number)
            && let Some(restored) = field.message().and_then(|inner| restore(inner, bytes))
        {
            out.extend_from_slice(&input[copied..start]);
            put(number, &restored, &mut out);
            copied = input.len() - rest.len();
        }
    }
    let missing = if message.is_entry && !has_value { message.fields[1].message() } else { None };
    if missing.is_none() && copied == 0 {
        return None;
    }
    out.extend_from_slice(&input[copied..]);
    if let Some(value) = missing {
        put(VALUE, &default_of(value), &mut out);
    }
    Some(out)
}

/// Encodes a message that has only its required fields, all zero or empty.
pub(crate) fn default_of(message: &Message) -> Vec<u8> {
    let mut out = Vec::new();
    for field in message.fields.iter().filter(|field| field.label == Label::Required) {
        match field.kind {
            Type::Message | Type::String | Type::Bytes => {
                put(field.number, &field.message().map(default_of).unwrap_or_default(), &mut out);
            }
            Type::Double => prost::encoding::double::encode(field.number, &0.0, &mut out),
            _ => {
                encode_key(field.number, WireType::Varint, &mut out);
                out.push(0);
            }
        }
    }
    out
}
