//! Jobs.

pub mod status;
