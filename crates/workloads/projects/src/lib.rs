//! Decides how a project's services, jobs and secrets are deployed. No I/O, clock or randomness.
//!
//! [`Projects`] holds each project's newest [`Revision`]: a [`Manifest`], and the facts about its progress. It is committed
//! together with the services. [`plan`] derives the next [`Step`]. Performing one takes time, so every write that it makes
//! first checks that it [is still due](Step::is_due). A revision that works is kept as a [`Release`], for rollbacks.

mod handover;
mod manifest;
mod orphans;
mod plan;
mod release;
mod revision;
mod secrets;
mod segments;
mod state;
#[cfg(test)]
mod tests;

pub use manifest::{Manifest, Migration, Stage, Work};
pub use orphans::Orphans;
pub use plan::{Action, Observed, Step, plan};
pub use release::Release;
pub use revision::{Author, Fact, Revision, Submission};
pub use secrets::{Secrets, Supplied, uses_secret};
pub use segments::bridge_segments;
pub use state::{Projects, Write};
