//! The Mesos API's RecordIO, and the JSON and protobuf in its records: chunk boundaries do not matter, memory is bounded,
//! and a decoded message survives both encodings.

#![no_main]

use proffer_fuzz::{bounded, mutate_json};
use proffer_mesos_wire::recordio::{Decoder, frame};
use proffer_mesos_wire::{Media, v1};

const RECORD_BYTES_MAX: usize = 512;
/// The validator's limit of 96 MiB for a decoded message, and a growing list's copy.
const DECODED_BYTES_MAX: usize = 144 << 20;

libfuzzer_sys::fuzz_mutator!(|data: &mut [u8], size: usize, size_max: usize, seed: u32| {
    mutate_json(data, size, size_max, seed)
});

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let whole = split(input, input.len().max(1));
    assert_eq!(split(input, 1 + input.len() % 7), whole);
    let framed: Vec<u8> = whole.records.iter().flat_map(|record| frame(record)).collect();
    assert_eq!(split(&framed, 64), Split { records: whole.records.clone(), complete: Some(true) });

    // A mutation seldom keeps a record's length right, so the input is also decoded without a frame.
    let body = whole.records.first().map_or(input, Vec::as_slice);
    message::<v1::scheduler::Call>(body);
    message::<v1::executor::Call>(body);
    message::<v1::master::Call>(body);
    message::<v1::agent::Call>(body);
    message::<v1::TaskInfo>(body);
});

#[derive(Debug, PartialEq)]
struct Split {
    records: Vec<Vec<u8>>,
    /// Whether the stream ended between two records. `None` if it is malformed.
    complete: Option<bool>,
}

fn split(stream: &[u8], chunk_bytes: usize) -> Split {
    let mut records = Vec::new();
    let complete = decode(stream, chunk_bytes, |record| records.push(record));
    // The decoder holds one chunk and one record, however long the stream is.
    bounded(4 * (chunk_bytes + RECORD_BYTES_MAX), || decode(stream, chunk_bytes, drop));
    assert!(records.iter().all(|record| record.len() <= RECORD_BYTES_MAX));
    Split { records, complete }
}

fn decode(stream: &[u8], chunk_bytes: usize, mut each: impl FnMut(Vec<u8>)) -> Option<bool> {
    let mut decoder = Decoder::new(RECORD_BYTES_MAX);
    for chunk in stream.chunks(chunk_bytes) {
        decoder.push(chunk);
        while let Some(record) = decoder.record().ok()? {
            each(record);
        }
    }
    Some(decoder.is_empty())
}

/// Messages are compared in encoded form, since they can contain NaN.
fn message<M: prost::Name + Default>(body: &[u8]) {
    let media = if body.starts_with(b"{") { Media::Json } else { Media::Protobuf };
    let Ok(message) = bounded(DECODED_BYTES_MAX, || media.decode::<M>(body)) else { return };
    let json = Media::Json.encode(&message);
    let text = String::from_utf8_lossy(&json);
    assert!(json.iter().all(|byte| matches!(byte, b' '..=b'~')), "not one line of ASCII: {text}");
    serde_json::from_slice::<serde_json::Value>(&json).unwrap_or_else(|error| panic!("{text}: {error}"));
    for media in [Media::Protobuf, Media::Json] {
        let again: M = media.decode(&media.encode(&message)).unwrap_or_else(|why| panic!("{text}: {why}"));
        assert_eq!(String::from_utf8_lossy(&Media::Json.encode(&again)), text, "through {media:?}");
    }
}
