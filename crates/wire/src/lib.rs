//! The protocol: generated messages, and the only two places where they turn into values and back. This crate decides
//! nothing.
//!
//! Feature `rpc` adds the generated gRPC clients and servers.

/// What protox and prost generated from `/proto`.
#[allow(unreachable_pub, clippy::all, reason = "generated")]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/packages.rs"));
}

pub use generated::proffer::*;

pub mod checksums;
#[cfg(feature = "rpc")]
mod codec;
mod content;
pub mod from_proto;
pub mod http2;
pub mod journal;
pub mod log;
pub mod malformed;
pub mod messages;
pub mod operations;
mod principal;
pub mod record;
pub mod rows;
pub mod sealed;
pub mod spec_text;
#[cfg(feature = "rpc")]
pub mod status;
pub mod to_proto;

pub use malformed::{InvalidField, Malformed};
pub use record::RecordError;

/// A struct literal for a `#[non_exhaustive]` message. Fields that are left out have their defaults.
#[doc(hidden)]
#[macro_export]
macro_rules! message {
    ($kind:path { $($field:ident $(: $value:expr)?),+ , ..$rest:expr }) => {{
        let mut message: $kind = $rest;
        $(message.$field = $crate::message!(@value $field $($value)?);)+
        message
    }};
    ($kind:path { $($field:ident $(: $value:expr)?),+ $(,)? }) => {
        $crate::message!($kind { $($field $(: $value)?),+ , ..Default::default() })
    };
    (@value $field:ident) => { $field };
    (@value $field:ident $value:expr) => { $value };
}

/// The descriptor set of everything in `/proto`, for reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// Why a supervisor refuses launches after `Shutdown`. Agents know it by these words, which every release has used.
pub const SUPERVISOR_DRAINING: &str = "this supervisor is draining";

/// With a launch id, the name of a file beside the supervisors' directories. Its modification time is when that container's
/// last pause ends.
pub const PAUSE_MARKER: &str = "paused-";
