//! Encodes a message whose lists are too long to be built as structs first, which would take five times the memory.

use proffer_mesos_wire::{Media, write_json, write_string};
use prost::encoding::{WireType, double, encode_key, encode_varint, message};

/// The name and number of a field.
pub(super) type Field = (&'static str, u32);

/// Lengths are filled in afterwards, as varints that are padded to this size.
const LENGTH_BYTES: usize = 5;

pub(super) struct Document {
    media: Media,
    bytes: Vec<u8>,
}

impl Document {
    /// A response or an event of the type with this name and number.
    pub(super) fn encode(
        media: Media,
        (name, number): (&str, i32),
        members: impl FnOnce(&mut Self),
    ) -> Vec<u8> {
        let mut document = Self { media, bytes: Vec::new() };
        if media == Media::Json {
            document.bytes.extend(format!(r#"{{"type":"{name}""#).bytes());
            members(&mut document);
            document.bytes.push(b'}');
        } else {
            encode_key(1, WireType::Varint, &mut document.bytes);
            encode_varint(number as u64, &mut document.bytes);
            members(&mut document);
        }
        document.bytes
    }

    pub(super) fn message(&mut self, (name, tag): Field, members: impl FnOnce(&mut Self)) {
        if self.media == Media::Json {
            self.key(name);
            self.bytes.push(b'{');
            members(self);
            return self.bytes.push(b'}');
        }
        encode_key(tag, WireType::LengthDelimited, &mut self.bytes);
        self.bytes.extend([0; LENGTH_BYTES]);
        let start = self.bytes.len();
        members(self);
        let length = self.bytes.len() - start;
        for (index, byte) in self.bytes[start - LENGTH_BYTES..start].iter_mut().enumerate() {
            *byte = (length >> (7 * index)) as u8 & 0x7f | if index + 1 < LENGTH_BYTES { 0x80 } else { 0 };
        }
    }

    pub(super) fn list(&mut self, (name, tag): Field, items: impl Iterator<Item: prost::Name>) {
        let mut items = items.peekable();
        if self.media == Media::Protobuf {
            items.for_each(|item| message::encode(tag, &item, &mut self.bytes));
        } else if items.peek().is_some() {
            self.key(name);
            for (index, item) in items.enumerate() {
                self.bytes.push(if index == 0 { b'[' } else { b',' });
                write_json(&item, &mut self.bytes);
            }
            self.bytes.push(b']');
        }
    }

    pub(super) fn double(&mut self, (name, tag): Field, value: f64) {
        if self.media == Media::Protobuf {
            return double::encode(tag, &value, &mut self.bytes);
        }
        self.key(name);
        self.bytes.extend(format!("{value:?}").bytes());
    }

    fn key(&mut self, name: &str) {
        if !self.bytes.ends_with(b"{") {
            self.bytes.push(b',');
        }
        write_string(name, &mut self.bytes);
        self.bytes.push(b':');
    }
}

#[cfg(test)]
mod tests {
    use proffer_mesos_wire::v1::master::{Event, State, Task, Tasks, event};

    use super::*;

    #[test]
    fn a_document_decodes_as_its_message() {
        let tasks: Vec<Task> =
            (0..3_000).map(|n| Task { name: format!("ü{n}"), ..Task::default() }).collect();
        let get_tasks = Some(Tasks { tasks: tasks.clone(), ..Tasks::default() });
        let get_state = Some(State { get_tasks, get_agents: Some(Default::default()), ..State::default() });
        let subscribed = Some(event::Subscribed { get_state, heartbeat_interval_seconds: Some(15.0) });
        let expected = Event { r#type: Some(1), subscribed, ..Event::default() };
        for media in [Media::Json, Media::Protobuf] {
            let encoded = Document::encode(media, ("SUBSCRIBED", 1), |event| {
                event.message(("subscribed", 2), |subscribed| {
                    subscribed.message(("get_state", 1), |state| {
                        state.message(("get_tasks", 1), |all| {
                            all.list(("completed_tasks", 3), std::iter::empty::<Task>());
                            all.list(("tasks", 2), tasks.iter().cloned());
                        });
                        state.message(("get_agents", 4), |_| {});
                    });
                    subscribed.double(("heartbeat_interval_seconds", 2), 15.0);
                });
            });
            assert!(media.decode::<Event>(&encoded).unwrap() == expected, "{media:?}");
        }
    }
}
