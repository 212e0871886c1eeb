//! Unix sockets of the host that are bound after a supervisor has built the view of its containers.
//!
//! A read-only mount does not keep anyone from connecting, so that view covers every place where a socket is bound when
//! it is built. What is bound later, elsewhere, a container can reach. It is therefore looked for such sockets now and
//! then, and the next launches go to a new supervisor with a new view. Containers that run keep the view they have.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Instant, UNIX_EPOCH};

use proffer_launcher::host_mounts::{self, HostMount};

use super::link::Link;
use super::machine::Machine;
use crate::{Error, InstanceId, Isolation};

impl Machine {
    /// Writes down what a supervisor that is about to start is going to find, or more.
    pub(super) fn note_sockets(&self, instance: InstanceId) -> Result<(), Error> {
        match self.options.isolation {
            Isolation::Linux => self.dirs.write_seen(instance, &self.view(&host_mounts::list())),
            Isolation::Cgroup | Isolation::Process => Ok(()),
        }
    }

    /// What a new view would hide, and the mounts that it would show.
    fn view(&self, mounts: &[HostMount]) -> BTreeSet<PathBuf> {
        self.covered().chain(proffer_launcher::socket_places()).chain(self.shown(mounts)).collect()
    }

    /// The configured directories, each with its inode number: a directory that replaces a hidden one is not hidden.
    fn covered(&self) -> impl Iterator<Item = PathBuf> {
        let covers = self.options.covers.iter().filter(|_| self.options.isolation == Isolation::Linux);
        let covers = covers.filter_map(|dir| Some(dir.join(format!("#{}", dir.metadata().ok()?.ino()))));
        covers.chain(self.replaced_files())
    }

    /// The files of `etc_dir` and those that they replace, likewise. When a DHCP client renames a new file over the node's, the
    /// kernel detaches what is mounted on the old one. The birth time tells files apart that reuse an inode number.
    fn replaced_files(&self) -> impl Iterator<Item = PathBuf> {
        let dirs = self.options.etc_dir.iter().flat_map(|dir| [dir.as_path(), Path::new("/etc")]);
        dirs.flat_map(|dir| proffer_launcher::ETC_FILES.map(|name| dir.join(name))).filter_map(|file| {
            let found = file.symlink_metadata().ok()?;
            let born =
                found.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
            Some(file.join(format!("#{}.{}", found.ino(), born.as_nanos())))
        })
    }

    /// Whether a supervisor that an earlier agent started hides the directories that are configured now.
    pub(super) fn hides_covers(&self, instance: InstanceId) -> bool {
        let seen = self.dirs.read_seen(instance);
        self.covered().all(|dir| seen.contains(&dir))
    }

    /// When it is to be looked again.
    pub(super) fn look_due(&self) -> Option<Instant> {
        let looks = self.options.isolation == Isolation::Linux && self.options.socket_look.is_some();
        let needed = || self.links.values().any(Link::is_up) || self.attachments.has_spares();
        (looks && needed()).then_some(self.look_at)
    }

    pub(super) fn look_for_sockets(&mut self) {
        let Some(every) = self.options.socket_look else { return };
        self.look_at = Instant::now() + every;
        self.attachments.refresh();
        let mounts = host_mounts::list();
        let places = self.view(&mounts);
        self.release_mounts(mounts, &places);
        let current: Vec<InstanceId> = self.shared.current().values().copied().collect();
        for instance in current {
            let Some(link) = self.links.get_mut(&instance).filter(|other| other.is_up()) else {
                continue;
            };
            let seen = link.seen.get_or_insert_with(|| self.dirs.read_seen(instance));
            let Some(new) = places.difference(seen).next() else { continue };
            tracing::info!(%instance, path = %new.display(), "a socket, mount, hidden directory or replaced file is new: the next tasks get a new supervisor");
            // It ends when its last launch is forgotten and it has been idle for a while.
            self.shared.current().retain(|_, current| *current != instance);
        }
    }
}
