//! Keeps the supervisors' views in step with the host's mounts: a new disk becomes visible, and an unmounted one is released.

use std::collections::BTreeSet;
use std::path::PathBuf;

use proffer_launcher::host_mounts::{HostMount, release_unmounted};

use super::machine::Machine;

/// Marks the mounts in the record of what a supervisor has seen.
const MARK: &str = "mount:";

impl Machine {
    /// The mounts that a new view would show, as entries of that record.
    pub(super) fn shown(&self, mounts: &[HostMount]) -> BTreeSet<PathBuf> {
        let own = [&self.dirs.work, &self.dirs.runtime];
        let covers = Vec::from_iter(own.into_iter().chain(&self.options.covers).cloned());
        let entry =
            |mount: &HostMount| PathBuf::from(format!("{MARK}{}#{}", mount.point.display(), mount.device));
        proffer_launcher::shown_mounts(mounts, &covers).into_iter().map(entry).collect()
    }

    /// Supervisors that show a mount which is not among `places` any more lose it, and get no further launches.
    pub(super) fn release_mounts(&mut self, mounts: Vec<HostMount>, places: &BTreeSet<PathBuf>) {
        let mut pids = Vec::new();
        for (instance, link) in self.links.iter_mut().filter(|(_, link)| link.is_up()) {
            let seen = link.seen.get_or_insert_with(|| self.dirs.read_seen(*instance));
            let before = seen.len();
            seen.retain(|entry| !entry.starts_with(MARK) || places.contains(entry));
            if seen.len() < before {
                tracing::info!(%instance, "a file system was unmounted: the next tasks get a new supervisor");
                self.shared.current().retain(|_, current| current != instance);
                pids.extend(self.dirs.living(*instance).map(|identity| identity.pid));
            }
        }
        if pids.is_empty() {
            return;
        }
        let warn = |error: std::io::Error| tracing::warn!(%error, "release an unmounted file system");
        let release =
            move || pids.into_iter().filter_map(|pid| release_unmounted(pid, &mounts).err()).for_each(warn);
        std::thread::Builder::new().name("unmount".into()).spawn(release).map_or_else(warn, drop);
    }
}
