//! RecordIO: each record is its length in decimal, a line feed, and that many bytes.

use crate::Malformed;

/// The digits of the largest 64-bit length.
const DIGITS_MAX: usize = 20;

/// Prefixes a record with its length.
pub fn frame(record: &[u8]) -> Vec<u8> {
    [format!("{}\n", record.len()).as_bytes(), record].concat()
}

/// Splits a stream into records, wherever its chunks end.
#[derive(Debug)]
pub struct Decoder {
    buffer: Vec<u8>,
    /// How much of `buffer` was returned already.
    consumed: usize,
    record_bytes_max: usize,
}

impl Decoder {
    /// A decoder that rejects longer records as soon as it has read their length.
    pub fn new(record_bytes_max: usize) -> Self {
        Self { buffer: Vec::new(), consumed: 0, record_bytes_max }
    }

    /// Adds bytes of the stream. Call [`Self::record`] until it returns `None` before adding more.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.drain(..std::mem::take(&mut self.consumed));
        self.buffer.extend_from_slice(bytes);
    }

    /// The next complete record.
    pub fn record(&mut self) -> Result<Option<Vec<u8>>, Malformed> {
        let failed = |why: &str| Malformed(format!("Failed to decode RecordIO: {why}"));
        let rest = &self.buffer[self.consumed..];
        let digits = rest.iter().take(DIGITS_MAX).take_while(|byte| byte.is_ascii_digit()).count();
        match rest.get(digits) {
            None => return Ok(None),
            Some(b'\n') if digits > 0 => {}
            Some(_) => return Err(failed("a record must start with its length and a line feed")),
        }
        let length = str::from_utf8(&rest[..digits]).ok().and_then(|text| text.parse::<usize>().ok());
        let length = length
            .filter(|length| *length <= self.record_bytes_max)
            .ok_or_else(|| failed(&format!("a record is larger than {} bytes", self.record_bytes_max)))?;
        let Some(record) = rest[digits + 1..].get(..length) else { return Ok(None) };
        self.consumed += digits + 1 + length;
        Ok(Some(record.to_vec()))
    }

    /// Whether the stream may end here, between two records.
    pub fn is_empty(&self) -> bool {
        self.consumed == self.buffer.len()
    }
}
