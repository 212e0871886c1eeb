//! A node's disks: limits on what containers write, and persistent volumes.

pub mod quota;
pub mod space;
pub mod volumes;
