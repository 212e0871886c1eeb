//! Groups that the agent made below another root, before it was given a unit or another one. What runs there stays there
//! until it ends.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::Layout;
use crate::Error;

/// Beside the links that say which container has which group: the roots below which groups may be, one a line.
const RECORD: &str = "roots";

/// The agent's groups below one such root.
#[derive(Debug)]
pub(super) struct Former {
    pub(super) layout: Arc<Layout>,
    /// The agent's own group.
    pub(super) own: PathBuf,
    /// The names of those that were in it.
    names: BTreeSet<String>,
}

impl Former {
    /// Finds the groups of an agent, whose own is `own` below each root.
    pub(super) fn find(layout: &Layout, own: &Path, held: &Path) -> Vec<Self> {
        let roots = roots(layout, &held.join(RECORD));
        let find = |root: PathBuf| {
            let own = root.join(own);
            let entries = fs::read_dir(&own).ok()?.flatten();
            let dirs = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
            let names = dirs.filter_map(|entry| entry.file_name().into_string().ok()).collect();
            Some(Self { layout: Arc::new(layout.with_root(root)), own, names })
        };
        roots.into_iter().filter_map(find).collect()
    }

    /// Whether a group is there still. A new one below the agent's root may have the name of one that is gone.
    pub(super) fn has(&self, name: &str) -> bool {
        self.names.contains(name) && self.own.join(name).is_dir()
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        self.names.iter()
    }
}

/// Writes down where groups are, for an agent that is given another root. The root that all agents know needs no record.
pub(super) fn record(layout: &Layout, former: &[Former], held: &Path) -> Result<(), Error> {
    let is_known = !matches!(layout, Layout::V2 { root, mount, .. } if root != mount);
    if is_known && former.is_empty() {
        forget(held);
        return Ok(());
    }
    let path = held.join(RECORD);
    let roots = layout.roots().into_iter().chain(former.iter().flat_map(|former| former.layout.roots()));
    let lines: Vec<String> = roots.map(|root| format!("{}\n", root.display())).collect();
    fs::write(&path, lines.concat()).map_err(|source| Error::Path { operation: "write", path, source })
}

/// Removes that.
pub(super) fn forget(held: &Path) {
    let _ = fs::remove_file(held.join(RECORD));
}

/// Where an agent may have made groups before, most recent first: below another unit, or without one.
fn roots(layout: &Layout, record: &Path) -> Vec<PathBuf> {
    let Layout::V2 { root, mount, .. } = layout else { return Vec::new() };
    let recorded = fs::read_to_string(record).unwrap_or_default();
    let mut roots: Vec<PathBuf> = Vec::new();
    // An agent of the first release wrote nothing down, and had no unit.
    for before in recorded.lines().map(PathBuf::from).chain([mount.clone()]) {
        if before != *root && !roots.contains(&before) {
            roots.push(before);
        }
    }
    roots
}
