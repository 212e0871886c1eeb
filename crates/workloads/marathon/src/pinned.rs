//! Services that keep data in a directory of their agent.

use std::path::Path;

use crate::{Mode, Sizing, Spec};

/// Whether a path is part of every node's system, so that services which mount it share no data.
fn is_system(path: &Path) -> bool {
    let exact = [
        "/",
        "/etc",
        "/etc/hosts",
        "/etc/localtime",
        "/etc/machine-id",
        "/etc/resolv.conf",
        "/etc/timezone",
        "/run",
        "/var/run",
    ];
    let trees = ["/dev", "/etc/ssl/certs", "/lib/modules", "/proc", "/sys", "/usr/share/zoneinfo"];
    exact.iter().any(|it| path == Path::new(it))
        || trees.iter().any(|it| path.starts_with(it))
        || path.extension().is_some_and(|it| it == "sock")
}

impl Spec {
    /// The paths on the agent that it mounts, and whether each is writable.
    fn host_mounts(&self) -> impl Iterator<Item = (&str, bool)> {
        let of_app = self.as_app().into_iter().flat_map(crate::App::volumes);
        let of_app = of_app.filter_map(|it| Some((it.host_path.as_deref()?, it.mode == Some(Mode::Rw))));
        let of_pod = self.as_pod().into_iter().flat_map(|pod| {
            pod.containers.iter().flat_map(|container| &container.volume_mounts).filter_map(|mount| {
                let volume = pod.volumes.iter().find(|it| it.name == mount.name)?;
                Some((volume.host.as_deref()?, mount.read_only != Some(true)))
            })
        });
        let of_docker =
            self.as_app().and_then(crate::App::docker).into_iter().flat_map(crate::Docker::host_mounts);
        of_app.chain(of_docker).chain(of_pod).filter(|(path, _)| path.starts_with('/'))
    }

    /// The first path on the agent that it mounts writable.
    pub fn written_host_path(&self) -> Option<&str> {
        self.host_mounts().find_map(|(path, is_written)| is_written.then_some(path))
    }

    /// The host directories in which it can keep data.
    pub fn written_directories(&self) -> impl Iterator<Item = &Path> {
        let written = self.host_mounts().filter(|(_, is_written)| *is_written);
        written.map(|(path, _)| Path::new(path)).filter(|path| !is_system(path))
    }

    /// The written directories that decide its agent.
    pub fn pinned_directories(&self) -> impl Iterator<Item = &Path> {
        self.follows_directories().then(|| self.written_directories()).into_iter().flatten()
    }

    /// The host directories, written or read, in which it must see the files of other services.
    pub fn shared_directories(&self) -> impl Iterator<Item = &Path> {
        let mounts = self.follows_directories().then(|| self.host_mounts()).into_iter().flatten();
        mounts.map(|(path, _)| Path::new(path)).filter(|path| !is_system(path))
    }

    /// One of its written directories that equals, contains or is inside one of `other`.
    pub fn common_directory(&self, other: &Spec) -> Option<&Path> {
        self.written_directories()
            .find(|own| other.written_directories().any(|it| it.starts_with(own) || own.starts_with(it)))
    }

    fn follows_directories(&self) -> bool {
        self.pinning() == Some(true) && self.sizing() != Sizing::PerAgent
    }

    /// Whether it asks to be pinned, which is the default in a Compose project. Marathon's definitions have no
    /// default: many mount a directory for logs, and rely on their upgrade strategy.
    pub fn pinning(&self) -> Option<bool> {
        self.settings().pinned.or_else(|| self.settings().project.is_some().then_some(true))
    }

    /// Whether each instance stays on the agent of its host directory, and stops before its successor starts.
    pub fn is_pinned(&self) -> bool {
        self.written_host_path().is_some() && self.pinning() == Some(true)
    }

    /// Whether an instance may stop before any successor works.
    pub fn stops_first(&self) -> bool {
        let size = u64::from(self.instances());
        self.has_own_data()
            || self.sizing() == Sizing::PerAgent
            || self.upgrade_strategy().minimum_health_capacity.mul_ceil(size) < size
    }

    /// Whether a further instance would lack the data of the others, or overwrite it.
    pub fn has_own_data(&self) -> bool {
        self.is_resident() || self.is_pinned()
    }
}
