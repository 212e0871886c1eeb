//! Gives running tasks without an image their `hosts` and `resolv.conf` back after the node's were replaced.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::time::Duration;

use proffer_containerizer::Containerizer;
use proffer_types::record::LaunchOrder;

use super::Discovery;
use crate::core::{Core, Phase};

/// Supervisors keep launching from an outdated template for up to 30 s after a change.
const RECENT: Duration = Duration::from_secs(60);

impl Discovery {
    /// Checks the files that have changed recently, or `all` of them.
    pub(crate) fn restore_files(&self, core: &Core, containerizer: &dyn Containerizer, all: bool) {
        let (Some(node), Some(names)) = (&self.0, self.names()) else { return };
        let now = (crate::driver::wall_ms() / 1_000).cast_signed();
        for name in ["hosts", "resolv.conf"] {
            let path = format!("/etc/{name}");
            if !fs::symlink_metadata(&path).is_ok_and(|it| all || it.ctime().abs_diff(now) < RECENT.as_secs())
            {
                continue;
            }
            let restore = |order: &LaunchOrder| -> io::Result<()> {
                let mut own = order.spec.container.files.iter().cloned().chain(names.node_files(order));
                let Some(file) = own.find(|file| file.path == path) else {
                    return containerizer.restore_file(order.launch, &path, &node.files.etc().join(name));
                };
                let source = node.files.dir().join("restored");
                super::journal::replace(&source, &file.content)?
                    .set_permissions(fs::Permissions::from_mode(0o644))?;
                let restored = containerizer.restore_file(order.launch, &path, &source);
                fs::remove_file(source).and(restored)
            };
            for order in core.held().filter(|held| held.phase == Phase::Running).filter_map(|held| held.order)
            {
                let container = &order.spec.container;
                let has_volume =
                    container.volumes.iter().any(|it| std::path::Path::new(&path).starts_with(&it.path));
                if container.image.is_empty()
                    && !has_volume
                    && let Err(error) = restore(order)
                {
                    tracing::debug!(launch.id = order.launch.0, %error, path, "cannot restore a task's file");
                }
            }
        }
    }
}
