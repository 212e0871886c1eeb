//! Checks of a protobuf message that prost does not make: required fields, depth and decoded size.

use prost_types::field_descriptor_proto::{Label, Type};

use crate::schema::{self, Message, Raw};

const DEPTH_MAX: usize = 32;
/// Two bytes of an empty list element can decode to a struct of kilobytes.
const DECODED_BYTES_MAX: usize = 96 << 20;

struct Fault {
    /// Innermost field first.
    path: Vec<&'static str>,
    what: &'static str,
}

pub(crate) fn validate(message: &'static Message, input: &[u8]) -> Result<(), String> {
    walk(message, input, 0, &mut 0).map_err(|Fault { mut path, what }| {
        path.reverse();
        if path.is_empty() { what.to_owned() } else { format!("{}: {what}", path.join(".")) }
    })
}

fn walk(message: &'static Message, mut input: &[u8], depth: usize, decoded: &mut usize) -> Result<(), Fault> {
    let fault = |what| Fault { path: Vec::new(), what };
    if depth > DEPTH_MAX {
        return Err(fault("nested too deeply"));
    }
    let mut present = 0_u128;
    while !input.is_empty() {
        let (number, raw) = schema::next(&mut input).ok_or_else(|| fault("malformed protobuf"))?;
        let Some(index) = message.fields.iter().position(|field| field.number == number) else { continue };
        let field = &message.fields[index];
        if field.label == Label::Repeated {
            // A growing list holds up to twice its length.
            *decoded += 2 * field.message().map_or(size_of::<String>(), |inner| inner.bytes);
            if *decoded > DECODED_BYTES_MAX {
                return Err(Fault { path: vec![&field.name], what: "too many elements for one call" });
            }
        }
        match (raw, field.message()) {
            (Raw::Bytes(bytes), Some(inner)) => {
                walk(inner, bytes, depth + 1, decoded).map_err(|mut fault| {
                    fault.path.push(&field.name);
                    fault
                })?
            }
            (Raw::Number(value), _) if field.kind == Type::Enum && field.value_name(value).is_none() => {
                continue;
            }
            _ => {}
        }
        present |= 1 << index;
    }
    let mut fields = message.fields.iter().enumerate();
    match fields.find(|(index, field)| field.label == Label::Required && present & (1 << index) == 0) {
        Some((_, field)) if field.kind == Type::Enum => {
            Err(Fault { path: vec![&field.name], what: "required field is missing or has an unknown value" })
        }
        Some((_, field)) => Err(Fault { path: vec![&field.name], what: "required field is missing" }),
        None => Ok(()),
    }
}
