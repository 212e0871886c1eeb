//! The two encodings of a message, and content negotiation.

use std::fmt;

use crate::validate::validate;
use crate::{from_json, map_values, recordio, schema, write_json};

/// The media type of a body or a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Media {
    Json,
    Protobuf,
}

/// Why a body or stream cannot be decoded. The text starts with `Failed to`, which clients look for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Malformed(pub String);

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Malformed {}

impl Media {
    /// The value of `Content-Type`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Protobuf => "application/x-protobuf",
        }
    }

    /// The media type that a `Content-Type` names, ignoring case and parameters.
    pub fn of(content_type: &str) -> Option<Self> {
        let name = content_type.split(';').next().unwrap_or_default().trim();
        [Self::Json, Self::Protobuf].into_iter().find(|media| name.eq_ignore_ascii_case(media.name()))
    }

    /// The media type of a response for an `Accept` header: JSON if it is allowed, otherwise protobuf.
    pub fn accepted(accept: Option<&str>) -> Option<Self> {
        let Some(accept) = accept.filter(|accept| !accept.trim().is_empty()) else { return Some(Self::Json) };
        let allows = |range: &str| {
            accept.split(',').find_map(|item| {
                let mut parts = item.split(';').map(str::trim);
                let is_zero = |part: &str| part.strip_prefix("q=").is_some_and(|q| q.parse() == Ok(0.0));
                parts.next()?.eq_ignore_ascii_case(range).then(|| !parts.any(is_zero))
            })
        };
        // The most specific range takes precedence.
        let is_allowed = |media: &Self| [media.name(), "application/*", "*/*"].into_iter().find_map(allows);
        [Self::Json, Self::Protobuf].into_iter().find(|media| is_allowed(media) == Some(true))
    }

    /// Decodes a message of this crate. All its required fields are present.
    pub fn decode<M: prost::Name + Default>(self, body: &[u8]) -> Result<M, Malformed> {
        let failed = |why: &dyn fmt::Display| Malformed(format!("Failed to parse the body: {why}"));
        let schema = schema::of::<M>();
        let transcoded;
        let protobuf = match self {
            Self::Protobuf => body,
            Self::Json => {
                transcoded = from_json::transcode(schema, body).map_err(|error| failed(&error))?;
                &transcoded
            }
        };
        validate(schema, protobuf).map_err(|why| failed(&why))?;
        M::decode(protobuf).map_err(|error| failed(&error))
    }

    /// Encodes a message of this crate.
    pub fn encode<M: prost::Name>(self, message: &M) -> Vec<u8> {
        match self {
            Self::Protobuf => {
                let encoded = message.encode_to_vec();
                map_values::restore(schema::of::<M>(), &encoded).unwrap_or(encoded)
            }
            Self::Json => {
                let mut out = Vec::with_capacity(512);
                write_json(message, &mut out);
                out
            }
        }
    }

    /// Encodes a message as one RecordIO record.
    pub fn record<M: prost::Name>(self, message: &M) -> Vec<u8> {
        recordio::frame(&self.encode(message))
    }
}
