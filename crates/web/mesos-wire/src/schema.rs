//! The descriptors of all messages, indexed for the codecs.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use prost::Message as _;
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};

static MESSAGES: LazyLock<Vec<Message>> = LazyLock::new(load);

pub(crate) struct Message {
    /// The full name, with a leading dot.
    name: String,
    pub(crate) fields: Vec<Field>,
    /// Whether this is the entry of a map: a key and a value.
    pub(crate) is_entry: bool,
    /// The approximate size of the decoded struct.
    pub(crate) bytes: usize,
}

pub(crate) struct Field {
    pub(crate) name: String,
    pub(crate) number: u32,
    pub(crate) label: Label,
    pub(crate) kind: Type,
    /// The names and numbers of an enum.
    pub(crate) values: Vec<(String, i32)>,
    message: Option<usize>,
}

impl Field {
    pub(crate) fn message(&self) -> Option<&'static Message> {
        self.message.map(|index| &MESSAGES[index])
    }

    pub(crate) fn value_name(&self, number: u64) -> Option<&str> {
        self.values.iter().find(|value| value.1 == number as i32).map(|value| value.0.as_str())
    }
}

/// The schema of a message of this crate.
pub(crate) fn of<M: prost::Name>() -> &'static Message {
    let name = format!(".{}", M::full_name());
    let found = MESSAGES.binary_search_by(|message| message.name.cmp(&name));
    &MESSAGES[found.expect("the codecs are only used with this crate's messages")]
}

fn load() -> Vec<Message> {
    let descriptors = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
    let set = FileDescriptorSet::decode(&descriptors[..]).expect("the build wrote valid descriptors");
    let mut index = Index::default();
    for file in &set.file {
        index.add(&format!(".{}", file.package()), &file.message_type, &file.enum_type);
    }
    let names: Vec<&str> = index.messages.keys().map(String::as_str).collect();
    let message = |(name, descriptor): (&String, &&DescriptorProto)| {
        let fields = descriptor.field.iter().map(|field| {
            let values = index.enums.get(field.type_name()).into_iter().flat_map(|found| &found.value);
            Field {
                name: field.name().to_owned(),
                number: field.number().unsigned_abs(),
                label: field.label(),
                kind: field.r#type(),
                values: values.map(|value| (value.name().to_owned(), value.number())).collect(),
                message: names.binary_search(&field.type_name()).ok(),
            }
        });
        let is_entry = descriptor.options.as_ref().is_some_and(|options| options.map_entry());
        Message { name: name.clone(), fields: fields.collect(), is_entry, bytes: index.bytes(name) }
    };
    index.messages.iter().map(message).collect()
}

#[derive(Default)]
struct Index<'a> {
    messages: BTreeMap<String, &'a DescriptorProto>,
    enums: BTreeMap<String, &'a EnumDescriptorProto>,
}

impl<'a> Index<'a> {
    fn add(&mut self, scope: &str, messages: &'a [DescriptorProto], enums: &'a [EnumDescriptorProto]) {
        self.enums.extend(enums.iter().map(|found| (format!("{scope}.{}", found.name()), found)));
        for message in messages {
            let name = format!("{scope}.{}", message.name());
            self.add(&name, &message.nested_type, &message.enum_type);
            self.messages.insert(name, message);
        }
    }

    /// Singular messages are stored inline, unless they are recursive. Only direct recursion occurs.
    fn bytes(&self, name: &str) -> usize {
        let fields = self.messages[name].field.iter().map(|field| {
            let is_inline = field.r#type() == Type::Message && field.label() != Label::Repeated;
            if is_inline && field.type_name() != name {
                self.bytes(field.type_name())
            } else {
                size_of::<String>()
            }
        });
        fields.sum()
    }
}

/// One protobuf value, before its type is known.
pub(crate) enum Raw<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// Takes the next field number and value from `input`. `None` if it is malformed.
pub(crate) fn next<'a>(input: &mut &'a [u8]) -> Option<(u32, Raw<'a>)> {
    let (number, wire_type) = decode_key(input).ok()?;
    let raw = match wire_type {
        WireType::Varint => Raw::Number(decode_varint(input).ok()?),
        WireType::SixtyFourBit => Raw::Number(u64::from_le_bytes(input.split_off(..8)?.try_into().ok()?)),
        WireType::ThirtyTwoBit => {
            Raw::Number(u32::from_le_bytes(input.split_off(..4)?.try_into().ok()?).into())
        }
        WireType::LengthDelimited => {
            let length = usize::try_from(decode_varint(input).ok()?).ok()?;
            Raw::Bytes(input.split_off(..length)?)
        }
        WireType::StartGroup | WireType::EndGroup => return None,
    };
    Some((number, raw))
}
