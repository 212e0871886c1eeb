//! Gives a launch's empty volumes the files that its image has at their paths.

use std::path::PathBuf;
use std::time::Duration;

use proffer_types::record::LaunchOrder;
use proffer_types::volume::Mount;

use super::Unmade;
use crate::volumes::Volumes;

/// The core refuses the volumes of other roles only later.
pub(super) fn wanted(order: &LaunchOrder) -> Vec<Mount> {
    let is_wanted = |mount: &&Mount| {
        *mount.volume.role() == order.role
            && order.spec.options.mounts.get(&mount.path).is_some_and(|it| it.copy_from_image)
    };
    order.spec.container.persistent.iter().filter(is_wanted).cloned().collect()
}

pub(super) async fn all(order: &LaunchOrder, layers: &[PathBuf], volumes: &Volumes) -> Result<(), Unmade> {
    for Mount { volume, path, .. } in wanted(order) {
        let (dir, layers) =
            (volumes.locate(&volume, Duration::MAX).await.map_err(Unmade::Fill)?, layers.to_vec());
        let filled =
            tokio::task::spawn_blocking(move || proffer_images::fill(&layers, path.as_ref(), &dir)).await;
        filled.expect("copying does not panic").map_err(|error| {
            Unmade::Fill(format!("cannot copy the image's files to volume {volume}: {error}"))
        })?;
    }
    Ok(())
}
