//! Shared test code: the simulator, which runs the crates of the binaries on one thread from one seed, and helpers that
//! start real clusters.

pub mod cluster;
pub mod load;
pub mod sim;
