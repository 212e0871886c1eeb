//! The encoding of log entries and snapshot segments.

use bytes::Bytes;
use proffer_types::command::Entry;
use proffer_types::snapshot::Segment;

use crate::record::RecordError;
use crate::{from_proto, to_proto};

pub use crate::generated::proffer::log::v1;

/// Encodes a log entry for masters of the cluster version `level`. Equal entries have equal encodings.
pub fn encode_entry(entry: &Entry, level: u32) -> Bytes {
    to_proto::entry(entry, level).into()
}

/// Decodes a log entry.
///
/// # Errors
/// The bytes are damaged, or the entry has a kind, a version or a field that this program does not know.
pub fn decode_entry(bytes: &[u8]) -> Result<Entry, RecordError> {
    from_proto::entry(bytes)
}

/// Encodes a snapshot segment for masters of the cluster version `level`. Equal segments have equal encodings.
pub fn encode_segment(segment: &Segment, level: u32) -> Bytes {
    to_proto::segment(segment, level).into()
}

/// Decodes a snapshot segment.
///
/// # Errors
/// The bytes are damaged, or the segment has a kind, a version or a field that this program does not know.
pub fn decode_segment(bytes: &[u8]) -> Result<Segment, RecordError> {
    from_proto::segment(bytes)
}
