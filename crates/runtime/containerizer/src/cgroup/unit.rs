//! The systemd unit below whose group those of tasks lie, if the agent is given one (v2).
//!
//! systemd hands over what is below the group of a unit with `Delegate=`. The group's own attributes stay systemd's, so
//! they are changed by way of the unit's properties.

use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{Sender, channel};

use super::{Layout, detect, write};
use crate::Error;

/// The most that `CPUWeight=` may be.
const WEIGHT_MAX: u64 = 10_000;

/// Puts the groups of a layout of v2 below that of a unit, which must run. On v1 systemd has no part in most hierarchies,
/// and groups stay where they are without a unit.
pub(crate) fn enter(layout: Layout, unit: &str) -> Result<Layout, Error> {
    let Layout::V2 { mount, .. } = &layout else { return Ok(layout) };
    let failed = |why: String| Error::Unit { unit: unit.to_owned(), why };
    let group = systemctl(&["show", "--property=ControlGroup", "--value", unit]).map_err(failed)?;
    let group = group.trim().trim_start_matches('/');
    if group.is_empty() {
        return Err(failed("it does not run: start it first".into()));
    }
    enable_hugetlb(mount, Path::new(group));
    let entered = below(&layout, &mount.join(group), Some(unit));
    entered
        .ok_or_else(|| failed("it lacks one of the controllers cpu, memory, pids: set Delegate=yes".into()))
}

/// The layout of v2 with another root, if that has the controllers that limits need.
pub(super) fn below(layout: &Layout, root: &Path, unit: Option<&str>) -> Option<Layout> {
    let Layout::V2 { mount, .. } = layout else { return None };
    let present = std::fs::read_to_string(root.join("cgroup.controllers")).unwrap_or_default();
    let controllers = detect::used(&present)?;
    let (mount, unit) = (mount.clone(), unit.map(str::to_owned));
    Some(Layout::V2 { root: root.to_owned(), mount, controllers, unit })
}

/// systemd delegates every controller that it knows. It does not know hugetlb, and leaves it alone.
fn enable_hugetlb(mount: &Path, group: &Path) {
    let above = group.ancestors().skip(1).collect::<Vec<_>>();
    for dir in above.into_iter().rev().map(|dir| mount.join(dir)) {
        if let Err(error) = write(&dir.join("cgroup.subtree_control"), "+hugetlb") {
            tracing::debug!(%error, "no huge pages for tasks");
            return;
        }
    }
}

/// What the unit weighs, and how much of its memory is kept for tasks.
#[derive(Clone, Debug)]
pub(super) struct Properties {
    kept: Sender<u64>,
}

impl Properties {
    /// Sets the unit's share of processor time to that of so many cpus (milli).
    pub(super) fn set(unit: &str, cpus_milli: u64) -> Result<Self, Error> {
        let weight = (cpus_milli / 10).clamp(1, WEIGHT_MAX);
        let set = set_property(unit, &format!("CPUWeight={weight}"));
        set.map_err(|why| Error::Unit { unit: unit.to_owned(), why })?;
        let (kept, changes) = channel();
        let unit = unit.to_owned();
        // A call takes milliseconds, which no launch should wait for.
        let follow = move || {
            let mut before = 0;
            while let Ok(first) = changes.recv() {
                let bytes = changes.try_iter().last().unwrap_or(first);
                if bytes == before {
                    continue;
                }
                match set_property(&unit, &format!("MemoryLow={bytes}")) {
                    Ok(()) => before = bytes,
                    Err(why) => tracing::warn!(unit, why, "keep memory for containers"),
                }
            }
        };
        let thread = std::thread::Builder::new().name("unit".into()).spawn(follow);
        thread.map_err(|source| Error::System { operation: "start a thread", source })?;
        Ok(Self { kept })
    }

    /// Protects so much memory of the unit from being reclaimed, soon.
    pub(super) fn keep_memory(&self, bytes: u64) {
        // The thread ends after this.
        let _ = self.kept.send(bytes);
    }
}

fn set_property(unit: &str, property: &str) -> Result<(), String> {
    systemctl(&["set-property", "--runtime", unit, property]).map(drop)
}

fn systemctl(args: &[&str]) -> Result<String, String> {
    // From version 254, systemctl would report its own exit there.
    let output = Command::new("systemctl")
        .args(args)
        .env_remove("NOTIFY_SOCKET")
        .output()
        .map_err(|error| format!("systemctl: {error}"))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    match output.status.success() {
        true => Ok(text(&output.stdout)),
        false => Err(format!("systemctl {}: {}", args[0], text(&output.stderr))),
    }
}
