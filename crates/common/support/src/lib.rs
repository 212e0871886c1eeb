//! What the programs share that has nothing to do with scheduling: settings, logging and metrics, the HTTP client,
//! and facts about this machine.

pub mod address;
pub mod finding;
pub mod http;
#[cfg(target_os = "linux")]
pub mod low_disk;
pub mod settings;
pub mod telemetry;
#[cfg(feature = "tls")]
pub mod tls;
pub mod used_dirs;
