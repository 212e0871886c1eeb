//! The Mesos v1 HTTP API without I/O: its messages, their JSON and protobuf encodings, and RecordIO.
//!
//! prost does not report missing required fields, and has no JSON. So both are driven by the descriptors: JSON is
//! transcoded to and from protobuf, and protobuf is validated before prost decodes it. `prost-reflect` takes three
//! to five times the CPU time for JSON, and rejects the lenient forms that Mesos clients send.

mod from_json;
mod map_values;
mod media;
pub mod recordio;
mod schema;
#[cfg(test)]
mod tests;
mod to_json;
mod validate;

pub use generated::mesos::v1;
pub use media::{Malformed, Media};
pub use to_json::{write_json, write_string};

#[allow(clippy::all, clippy::pedantic, unreachable_pub, reason = "generated code")]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/packages.rs"));
}

/// The Mesos version whose API is served. Clients compare it to decide which calls they use.
pub const VERSION: &str = "1.11.0";

impl<T: Into<String>> From<T> for v1::Id {
    fn from(value: T) -> Self {
        Self { value: value.into() }
    }
}

impl v1::FrameworkInfo {
    /// Whether the framework declares a capability.
    pub fn has(&self, capability: v1::capability::Type) -> bool {
        self.capabilities.iter().any(|declared| declared.r#type() == capability)
    }
}
