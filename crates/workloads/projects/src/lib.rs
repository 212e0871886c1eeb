//! Decides how the services, jobs and secrets of a project or a [`Set`] are deployed. No I/O, clock or randomness.
//!
//! [`Projects`] holds each project's newest [`Revision`]: a [`Manifest`], and the facts about its progress. It is committed
//! together with the services. [`plan`] derives the next [`Step`]. Performing one takes time, so every write that it makes
//! first checks that it [is still due](Step::is_due). A revision that works is kept as a [`Release`], for rollbacks.

mod bridges;
mod copies;
mod handover;
mod manifest;
mod members;
mod orphans;
mod plan;
mod release;
mod revision;
mod secrets;
mod sets;
mod state;
#[cfg(test)]
mod tests;

pub use bridges::bridge;
pub use copies::Uploads;
pub use manifest::{Manifest, Migration, Stage, Work};
pub use members::{Assignment, Members};
pub use orphans::Orphans;
pub use plan::{Action, Observed, Step, plan};
pub use release::Release;
pub use revision::{Author, Fact, Revision, Submission};
pub use secrets::{Secrets, Supplied, uses_secret};
pub use sets::{Set, obstacles, parents_first};
pub use state::{Projects, Write};
