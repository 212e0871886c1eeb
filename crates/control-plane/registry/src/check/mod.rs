//! Invariants of every state, and of every step to a later one. They are recomputed from scratch and never rely on the
//! counters that they check.

mod access;
mod claims;
mod networks;
mod state;
mod step;

/// A broken invariant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{rule}: {detail}")]
pub struct Violation {
    pub rule: &'static str,
    /// What contradicts it.
    pub detail: String,
}

fn ensure(rule: &'static str, holds: bool, detail: impl FnOnce() -> String) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation { rule, detail: detail() }) }
}
