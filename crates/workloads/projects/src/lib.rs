//! Decides the order in which a project's services and jobs are deployed. No I/O, clock or randomness.
//!
//! [`Projects`] holds each project's newest [`Revision`]: a [`Manifest`], and the facts about its progress. It is committed
//! together with the services. [`plan`] derives the next [`Step`]. Performing one takes time, so every write that it makes
//! first checks that it [is still due](Step::is_due).

mod handover;
mod manifest;
mod plan;
mod revision;
mod state;
#[cfg(test)]
mod tests;

pub use manifest::{Manifest, Migration, Stage, Work};
pub use plan::{Action, Observed, Step, plan};
pub use revision::{Fact, Revision, Submission};
pub use state::{Projects, Write};
