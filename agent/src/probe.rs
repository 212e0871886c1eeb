//! Tests the features that depend on the kernel and the work directory, so that the agent offers only what it can do.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_containerizer::{Isolation, Options, lack_of_room, lacks_idmap, probe_images};
use proffer_types::agent::one_line;
use proffer_types::features::{IMAGES, PERSISTENT_VOLUMES};

use crate::driver::Handle;
use crate::volumes::Store;

const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Each failed mount adds a line to the kernel's log.
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// Chooses how images are mounted. Returns the features that do not work, each with its cause and remedy.
pub(crate) fn missing_features(options: &mut Options, volumes: &Store) -> BTreeMap<String, String> {
    let mut missing = BTreeMap::new();
    if options.isolation != Isolation::Linux {
        return missing;
    }
    match probe_images(&options.work_dir, &options.users, options.image_mounts) {
        Ok(method) => {
            tracing::info!(%method, "images can be mounted");
            options.image_mounts = Some(method);
        }
        Err(why) => drop(missing.insert(IMAGES.to_owned(), why)),
    }
    let mut disks =
        options.volume_stores.iter().map(|dir| dir.ancestors().find(|it| it.exists()).unwrap_or(dir));
    // Existing volumes need the feature to be backed up or destroyed.
    if options.users.private
        && disks.all(|dir| lacks_idmap(dir, &options.users))
        && volumes.run(&Default::default()).held.is_empty()
    {
        let why = "its disks do not support idmapped mounts; use ext4 or XFS, or upgrade the kernel, and restart the agent";
        missing.insert(PERSISTENT_VOLUMES.to_owned(), why.to_owned());
    }
    for (feature, why) in &mut missing {
        tracing::warn!("this agent does not offer the feature {feature}: {why}");
        *why = one_line(why);
    }
    missing
}

/// Retries until an image can be mounted: the cause may be a full disk, or a module that is loaded later.
pub(crate) async fn retry_images(options: Options, driver: Handle) {
    let mut pause = PAUSE_MIN;
    loop {
        tokio::time::sleep(pause).await;
        let (dir, users, forced) = (options.work_dir.clone(), options.users, options.image_mounts);
        let probe = move || lack_of_room(&dir).is_none().then(|| probe_images(&dir, &users, forced));
        match tokio::task::spawn_blocking(probe).await {
            Ok(Some(Ok(method))) => {
                tracing::info!(%method, "images can be mounted now");
                return driver.report_feature(IMAGES).await;
            }
            Ok(None) => pause = PAUSE_MIN,
            _ => pause = (pause * 2).min(PAUSE_MAX),
        }
    }
}
