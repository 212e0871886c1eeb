//! A task spec as a string in JSON, for a server that prepares a task which its client launches.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use proffer_types::record::TaskSpec;
use prost::Message;

/// Its protobuf message in Base64.
pub fn encode(spec: &TaskSpec) -> String {
    BASE64_STANDARD.encode(crate::to_proto::task_spec(spec).encode_to_vec())
}

/// The inverse of [`encode`].
///
/// # Errors
/// Why it is no valid spec.
pub fn decode(text: &str) -> Result<TaskSpec, String> {
    let bytes = BASE64_STANDARD.decode(text).map_err(|error| error.to_string())?;
    let message = Message::decode(bytes.as_slice()).map_err(|error| error.to_string())?;
    crate::from_proto::lone_spec(message)
        .map(std::sync::Arc::unwrap_or_clone)
        .map_err(|error| error.to_string())
}
