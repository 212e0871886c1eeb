//! Tests a scheduler against the real master, with simulated agents and faults, in one process and in virtual time.
//!
//! ```no_run
//! # async fn my_scheduler(masters: Vec<String>) -> Result<(), String> { Ok(()) }
//! proffer_testkit::Scenario::new(my_scheduler)
//!     .goal("three tasks run", |state| state.running().count() == 3)
//!     .check(0..20);
//! ```
//!
//! The guide is `docs/testing-frameworks.md`.

mod instance;
mod report;
mod run;
mod scenario;
#[cfg(test)]
mod tests;

pub use proffer_simulate::{Fault, Finding, Kind, Node, Program, Run, State};
pub use report::Report;
pub use run::wall_ms;
pub use scenario::Scenario;
