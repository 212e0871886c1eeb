//! The master: the shell around the registry, the broker and Raft. It decides nothing: it carries events to the
//! [`replica`], and does what comes back.

pub mod audit;
pub mod backup;
pub mod config;
mod crowd;
pub mod daemon;
pub mod driver;
mod endpoints;
pub mod events;
mod explain;
mod history;
pub mod listen;
mod meter;
pub mod recovery;
pub mod replica;
mod rows;
pub mod security;
pub mod seen;
pub mod serve;
mod stopwatch;
mod web;
