//! What all ways of limiting have in common.

use std::path::Path;

use crate::quota::Error;

/// A way to limit directories together. Each limit has a number.
pub(crate) trait Limiter: Send + Sync {
    /// Whether neither a file nor a limit on this disk has the number.
    fn is_free(&self, number: u32) -> Result<bool, Error>;
    /// Has empty directories count. One that does already stays as it is.
    fn add(&self, number: u32, dirs: &[&Path]) -> Result<(), Error>;
    /// Sets the limit or changes it. This comes after [`add`](Self::add), which may itself need more than a small limit allows.
    fn limit(&self, number: u32, bytes: u64) -> Result<(), Error>;
    /// The bytes that are used.
    fn usage(&self, number: u32) -> Result<u64, Error>;
    /// Removes the limit, unless something still counts.
    fn end(&self, number: u32) -> Result<bool, Error>;
}
