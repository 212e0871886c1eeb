//! Puts a launch's devices, with their drivers' files and variables, into its container. No I/O.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use proffer_containerizer::{ContainerSpec, RootLink, Volume, VolumeFiles};
use proffer_types::record::LaunchOrder;

use crate::core::{Core, DeviceMount, Edits};

const LIBRARY_PATH: &str = "LD_LIBRARY_PATH";
/// The longest chain of links that is followed.
const LINKS_MAX: usize = 8;

/// Completes a spec that already has its image's environment and its volumes.
pub(crate) fn with_devices(core: &Core, order: &LaunchOrder, mut spec: ContainerSpec) -> ContainerSpec {
    let all = core.edits(order);
    if all.is_empty() {
        return spec;
    }
    let is_own = |name: &str| {
        order.spec.env.contains_key(name)
            || order.env.contains_key(name)
            || order.spec.container.secret_env.iter().any(|secret| secret.variable == name)
    };
    let mut env: BTreeMap<String, String> = std::mem::take(&mut spec.env).into_iter().collect();
    for edits in &all {
        env.extend(edits.env.iter().filter(|(name, _)| !is_own(name)).cloned());
        for dir in &edits.library_dirs {
            append(env.entry(LIBRARY_PATH.into()).or_default(), ':', dir);
        }
        spec.devices.nodes.extend(edits.nodes.iter().cloned());
        spec.devices.links.extend(edits.links.iter().cloned());
        spec.devices.groups.extend(&edits.groups);
    }
    let mut names: BTreeMap<String, String> = BTreeMap::new();
    for grant in core.devices_of(order.launch) {
        let resource = grant.resource.to_ascii_uppercase().replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        append(names.entry(format!("PROFFER_DEVICES_{resource}")).or_default(), ',', &grant.name);
    }
    env.extend(names);
    spec.env = env.into_iter().collect();
    add_mounts(&all, &mut spec);
    spec
}

fn append(list: &mut String, separator: char, item: &str) {
    if list.split(separator).all(|known| known != item) {
        list.extend((!list.is_empty()).then_some(separator));
        list.push_str(item);
    }
}

fn add_mounts(all: &[&Edits], spec: &mut ContainerSpec) {
    let mut mounts: Vec<DeviceMount> = all.iter().flat_map(|edits| &edits.mounts).cloned().collect();
    let volumes = match &mut spec.image {
        Some(image) => &mut image.volumes,
        None => {
            // The container has the node's files, with the links that the driver's installation made.
            mounts.retain(|mount| mount.source != mount.target);
            // No link can be made among those files, so a link to a mount becomes another mount.
            let links = &spec.devices.links;
            let linked = links.iter().filter_map(|link| {
                let end = resolve(link, links);
                let mount = mounts.iter().find(|mount| mount.target == end)?;
                Some(DeviceMount { target: link.path.clone(), ..mount.clone() })
            });
            let linked: Vec<DeviceMount> = linked.collect();
            mounts.extend(linked);
            &mut spec.mounted.volumes
        }
    };
    for DeviceMount { source, target, writable } in mounts {
        // A volume that the task declares at this path or above takes precedence.
        if !volumes.iter().any(|volume| target.starts_with(&volume.path)) {
            let path = target.to_string_lossy().into_owned();
            volumes.push(Volume { path, files: VolumeFiles::Trusted(source), writable });
        }
    }
}

/// Where a link leads through the other links, by their text alone.
fn resolve(link: &RootLink, links: &[RootLink]) -> PathBuf {
    let mut path = link.path.clone();
    for _ in 0..LINKS_MAX {
        let Some(next) = links.iter().find(|other| other.path == path) else { break };
        let joined = path.parent().unwrap_or_else(|| Path::new("/")).join(&next.target);
        path = PathBuf::new();
        for part in joined.components() {
            if part == Component::ParentDir {
                path.pop();
            } else {
                path.push(part);
            }
        }
    }
    path
}
