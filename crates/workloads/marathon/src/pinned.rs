//! Services that keep data in a directory of their agent.

use crate::{Mode, Spec};

impl Spec {
    /// The first path on the agent that it mounts writable.
    pub fn written_host_path(&self) -> Option<&str> {
        let of_app = self.as_app().into_iter().flat_map(crate::App::volumes);
        let of_app = of_app.filter(|volume| volume.mode == Some(Mode::Rw)).map(|volume| &volume.host_path);
        let of_pod = self.as_pod().into_iter().flat_map(|pod| {
            let mounts = pod.containers.iter().flat_map(|container| &container.volume_mounts);
            let written = mounts.filter(|mount| mount.read_only != Some(true));
            written.filter_map(|mount| Some(&pod.volumes.iter().find(|it| it.name == mount.name)?.host))
        });
        of_app.chain(of_pod).filter_map(Option::as_deref).find(|path| path.starts_with('/'))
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

    /// Whether a further instance would lack the data of the others, or overwrite it.
    pub fn has_own_data(&self) -> bool {
        self.is_resident() || self.is_pinned()
    }
}
