//! A node's disks: limits on what containers write, and persistent volumes.

pub mod mirror;
pub mod quota;
mod rename;
pub mod space;
pub mod volumes;
