//! What the programs share that has nothing to do with scheduling: settings, logging and metrics, and the HTTP client.

pub mod http;
pub mod settings;
pub mod telemetry;
pub mod used_dirs;
