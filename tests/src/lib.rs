//! Shared test code: the simulator, which runs the crates of the binaries on one thread from one seed, helpers that
//! start real clusters, and the chaos test.

pub mod chaos;
pub mod cluster;
pub mod escapes;
pub mod load;
pub mod sim;
