//! Tries cgroups without touching those of an agent.

use std::fs;
use std::path::Path;

use super::{detect, make};
use crate::Error;

/// Finds the controllers that limits need, and as root creates and removes a group. Returns the cgroup version.
pub fn probe_cgroups(root: Option<&Path>) -> Result<u8, Error> {
    let layout = detect(root)?;
    if rustix::process::geteuid().is_root() {
        // Process ids repeat among the PID namespaces that share a hierarchy.
        let name = format!("proffer-check-{:x}", getrandom::u64().expect("the kernel has random numbers"));
        for path in layout.roots().into_iter().map(|root| root.join(&name)) {
            make(&path)?;
            fs::remove_dir(&path).map_err(|source| Error::Path {
                operation: "remove cgroup",
                path,
                source,
            })?;
        }
    }
    Ok(if layout.is_v2() { 2 } else { 1 })
}
