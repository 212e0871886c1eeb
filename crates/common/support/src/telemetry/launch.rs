//! The `launch` span, which masters and agents share so that one search of their logs shows a task's history.

use std::fmt::Display;

/// The target of the span and of the history's events: `--log info,proffer_task=debug` enables them.
pub const TARGET: &str = "proffer_task";

/// Whether the history is logged. Callers check this first, so that a launch costs nothing otherwise.
pub fn is_logged() -> bool {
    tracing::enabled!(target: TARGET, tracing::Level::DEBUG)
}

/// The span of one launch.
pub fn span(launch: u64, task: &dyn Display, framework: &dyn Display) -> tracing::Span {
    tracing::debug_span!(target: TARGET, "launch", task.id = %task, framework.id = %framework, launch.id = launch)
}
