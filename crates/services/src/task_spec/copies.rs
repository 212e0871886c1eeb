//! Makes the copied files of a Compose project read-only.
//!
//! A file in an image's root can be changed whatever its mode, and the change is lost with the task. So copies are written
//! to the sandbox, and mounted from there.

use std::path::Path;

use proffer_marathon::labels::Settings;
use proffer_types::container::{Volume, VolumeSource};
use proffer_types::limits::VOLUMES_MAX;
use proffer_types::record::TaskSpec;
use proffer_wire::from_proto::check_spec;

const DIRECTORY: &str = ".copies";
/// A mount there would hide what the agent provides, such as `/etc/resolv.conf`. Their files are mounted one by one.
const SHARED_DIRS: [&str; 3] = ["/", "/etc", "/mnt"];

/// What exceeds the limits of a spec remains in the root.
pub(super) fn protect(task: TaskSpec, settings: &Settings) -> TaskSpec {
    if task.container.files.is_empty() || task.container.image.is_empty() || settings.project.is_none() {
        return task;
    }
    let mut dirs = settings.copied_dirs.clone();
    dirs.retain(|dir| !SHARED_DIRS.contains(&dir.as_str()));
    // The outermost directory takes everything below it.
    dirs.sort();
    let mut protected = task.clone();
    let (files, volumes) = (&mut protected.container.files, &mut protected.container.volumes);
    for file in files.iter_mut().filter(|file| file.path.starts_with('/')) {
        let path = dirs.iter().find(|dir| Path::new(&file.path).starts_with(dir)).unwrap_or(&file.path);
        if !volumes.iter().any(|volume| volume.path == *path) {
            if volumes.len() >= VOLUMES_MAX {
                continue;
            }
            let source = VolumeSource::Host(format!("{DIRECTORY}{path}"));
            volumes.push(Volume { path: path.clone(), source, writable: false });
        }
        file.path.insert_str(0, DIRECTORY);
    }
    if check_spec(&protected).is_ok() { protected } else { task }
}
