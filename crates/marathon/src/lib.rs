//! Marathon's JSON: apps, groups and pods, parsed, normalized and validated. No I/O.

pub mod status;
