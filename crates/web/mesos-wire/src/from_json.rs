//! Transcodes JSON to protobuf in one pass, as leniently as existing clients need.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use prost::encoding::{WireType, encode_key, encode_varint};
use prost_types::field_descriptor_proto::{Label, Type};
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use crate::schema::{Field, Message};

/// Lengths are written after the content, as varints of this fixed width.
const LENGTH_BYTES: usize = 5;

pub(crate) fn transcode(message: &'static Message, json: &[u8]) -> Result<Vec<u8>, serde_json::Error> {
    let mut out = Vec::with_capacity(json.len());
    let mut input = serde_json::Deserializer::from_slice(json);
    input.deserialize_map(Members { message, out: &mut out })?;
    input.end()?;
    Ok(out)
}

/// The members of an object.
struct Members<'a> {
    message: &'static Message,
    out: &'a mut Vec<u8>,
}

impl<'de> Visitor<'de> for Members<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(field) = map.next_key_seed(Name(self.message))? {
            map.next_value_seed(Value { field, in_list: false, out: self.out })?;
        }
        Ok(())
    }
}

/// A member's name, which selects a field.
struct Name(&'static Message);

impl<'de> DeserializeSeed<'de> for Name {
    type Value = Option<&'static Field>;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<Self::Value, D::Error> {
        input.deserialize_str(self)
    }
}

impl Visitor<'_> for Name {
    type Value = Option<&'static Field>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_str<E>(self, name: &str) -> Result<Self::Value, E> {
        let name = if name == "slave_id" { "agent_id" } else { name };
        Ok(self.0.fields.iter().find(|field| field.name == name))
    }
}

/// A member's value. Without a field it is skipped, but unlike `IgnoredAny` within the parser's depth limit.
struct Value<'a> {
    field: Option<&'static Field>,
    in_list: bool,
    out: &'a mut Vec<u8>,
}

impl<'de> DeserializeSeed<'de> for Value<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<(), D::Error> {
        input.deserialize_any(self)
    }
}

impl Value<'_> {
    fn integer<E: Error>(self, value: i128) -> Result<(), E> {
        let Some(field) = self.field else { return Ok(()) };
        let fits = match field.kind {
            Type::Double => return self.visit_f64(value as f64),
            Type::Int32 | Type::Enum => i32::try_from(value).is_ok(),
            Type::Uint32 => u32::try_from(value).is_ok(),
            Type::Int64 => i64::try_from(value).is_ok(),
            Type::Uint64 => u64::try_from(value).is_ok(),
            Type::Bool => matches!(value, 0 | 1),
            _ => false,
        };
        if !fits {
            return Err(mismatch(field));
        }
        encode_key(field.number, WireType::Varint, self.out);
        encode_varint(value as u64, self.out);
        Ok(())
    }
}

impl<'de> Visitor<'de> for Value<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        match self.field {
            Some(field) if field.kind != Type::Bool => Err(mismatch(field)),
            _ => self.integer(value.into()),
        }
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<(), E> {
        self.integer(value.into())
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<(), E> {
        self.integer(value.into())
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<(), E> {
        let Some(field) = self.field else { return Ok(()) };
        match field.kind {
            Type::Double => {
                prost::encoding::double::encode(field.number, &value, self.out);
                Ok(())
            }
            // Clients compute nanoseconds with floats.
            _ if value.is_finite() => self.integer(value as i128),
            _ => Err(mismatch(field)),
        }
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        let Some(field) = self.field else { return Ok(()) };
        match field.kind {
            Type::String => put(field.number, text.as_bytes(), self.out),
            Type::Bytes => {
                let digits: Vec<u8> = text.bytes().filter(|byte| !byte.is_ascii_whitespace()).collect();
                let padding = digits.iter().rev().take_while(|byte| **byte == b'=').count();
                let bytes = STANDARD_NO_PAD.decode(&digits[..digits.len() - padding]);
                put(field.number, &bytes.map_err(|_| mismatch(field))?, self.out);
            }
            Type::Enum => {
                if let Some((_, number)) = field.values.iter().find(|value| value.0 == text) {
                    return self.integer((*number).into());
                }
            }
            Type::Bool => return self.visit_bool(text.parse().map_err(|_| mismatch(field))?),
            _ => {
                return match text.parse() {
                    Ok(integer) => self.integer(integer),
                    Err(_) => self.visit_f64(text.parse().map_err(|_| mismatch(field))?),
                };
            }
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        if let Some(field) = self.field.filter(|field| self.in_list || field.label != Label::Repeated) {
            return Err(mismatch(field));
        }
        while list.next_element_seed(Value { field: self.field, in_list: true, out: self.out })?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let Some(field) = self.field else {
            while map.next_key::<serde::de::IgnoredAny>()?.is_some() {
                map.next_value_seed(Value { field: None, in_list: false, out: self.out })?;
            }
            return Ok(());
        };
        let message = field.message().ok_or_else(|| mismatch(field))?;
        // A map is an object, or a list of objects with `key` and `value`.
        if !message.is_entry || self.in_list {
            return nested(field.number, self.out, |out| Members { message, out }.visit_map(map));
        }
        while let Some(key) = map.next_key::<String>()? {
            nested(field.number, self.out, |out| {
                put(1, key.as_bytes(), out);
                map.next_value_seed(Value { field: message.fields.get(1), in_list: false, out })
            })?;
        }
        Ok(())
    }
}

/// Appends a length-delimited field.
pub(crate) fn put(number: u32, bytes: &[u8], out: &mut Vec<u8>) {
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

fn nested<E>(
    number: u32,
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
) -> Result<(), E> {
    encode_key(number, WireType::LengthDelimited, out);
    let start = out.len();
    out.extend_from_slice(&[0; LENGTH_BYTES]);
    write(out)?;
    let length = out.len() - start - LENGTH_BYTES;
    for index in 0..LENGTH_BYTES {
        let more = if index + 1 < LENGTH_BYTES { 0x80 } else { 0 };
        out[start + index] = (length >> (7 * index)) as u8 & 0x7f | more;
    }
    Ok(())
}

fn mismatch<E: Error>(field: &Field) -> E {
    let expected = match field.kind {
        Type::Message => "an object",
        Type::String | Type::Enum => "a string",
        Type::Bytes => "base64",
        Type::Bool => "true or false",
        Type::Double => "a number",
        _ => "an integer in its range",
    };
    E::custom(format_args!("`{}` must be {expected}", field.name))
}
