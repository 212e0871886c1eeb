//! The master: the shell around the registry, the broker and Raft. It decides nothing: it carries events to the
//! [`replica`], and does what comes back.

pub mod audit;
pub mod backup;
pub mod config;
mod crowd;
pub mod daemon;
pub mod driver;
pub mod embedded;
mod endpoints;
mod handshakes;
mod head_timer;
mod history;
pub mod listen;
mod meter;
mod metrics;
pub mod recovery;
pub mod replica;
pub mod scaling;
pub mod security;
pub mod serve;
mod sign_in;
mod stopwatch;

use proffer_queries::{events, explain, rows, seen};
