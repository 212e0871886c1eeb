//! Checks a container against its node without creating anything.

use std::path::Path;

use proffer_types::container::VolumeSource;

use super::role_dirs::HostDirs;
use super::user::Accounts;
use super::{confine, features, volumes};
use crate::{ContainerSpec, Isolation, Options};

impl Options {
    /// Why the container's user, seccomp profile, limits or host directories would be refused. Blocks.
    pub fn objections(&self, spec: &ContainerSpec) -> Vec<String> {
        let mut all =
            Vec::from_iter(features::check(spec, self, &self.work_dir).err().map(|it| it.to_string()));
        let private = self.isolation != Isolation::Process && confine::is_private(spec, &self.users);
        all.extend(Accounts::default().of(spec, private, &self.task_users).err().map(|it| it.to_string()));
        let dirs = HostDirs {
            role: &spec.role,
            shared: &self.volume_dirs,
            scoped: &self.role_volume_dirs,
            stores: &self.volume_stores,
        };
        for volume in spec.container.volumes.iter().filter(|it| !it.is_from_sandbox()) {
            let VolumeSource::Host(source) = &volume.source else { continue };
            let path = Path::new(source);
            let is_exported = spec.privileges.is_elevated() && volumes::is_for_exporters(path);
            if !volume.writable && (volumes::is_built_in(path) || is_exported) {
                continue;
            }
            // A launch that creates the directory needs only the nearest existing one.
            let creates = spec.options.mounts.get(&volume.path).is_some_and(|it| it.mode.is_some());
            let needed =
                path.ancestors().find(|it| !creates || it.symlink_metadata().is_ok()).unwrap_or(path);
            let refusal = dirs.open(needed, volume.writable || needed != path).err();
            all.extend(refusal.map(|why| format!("the host path {source}: {why}")));
        }
        all
    }
}
