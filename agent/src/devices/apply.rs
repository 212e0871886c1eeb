//! Puts a launch's devices, with their drivers' files and variables, into its container.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use proffer_containerizer::{ContainerSpec, RootLink, Volume, VolumeFiles};
use proffer_types::container::{File, Network};
use proffer_types::record::LaunchOrder;

use super::{gang, linker_cache};
use crate::core::{Core, DeviceMount, Edits};

const LIBRARY_PATH: &str = "LD_LIBRARY_PATH";
/// Has links to the driver's libraries and nothing else. Only in /dev can every container get links.
const LIBRARY_LINKS: &str = "/dev/proffer-libraries";
/// Keeps the driver in the cache when the task runs `ldconfig`, as package managers do.
const LINKER_CONFIG: &str = "/etc/ld.so.conf.d/zz-proffer-devices.conf";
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
    add_mounts(&all, &mut spec);
    for dir in add_libraries(&all, &mut spec) {
        append(env.entry(LIBRARY_PATH.into()).or_default(), ':', dir);
    }
    if order.spec.container.network == Network::Host {
        gang::name_interface(&mut env);
    }
    spec.env = env.into_iter().collect();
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

/// Lets the loader find the driver's libraries, and returns the directories that it must search for that. The system's are never
/// among them, because `LD_LIBRARY_PATH` takes precedence over a program's `RUNPATH`.
fn add_libraries<'a>(all: &[&'a Edits], spec: &mut ContainerSpec) -> Vec<&'a str> {
    let dirs = Vec::from_iter(all.iter().flat_map(|edits| &edits.library_dirs).map(String::as_str));
    let is_mounted = |dir: &&str| {
        all.iter().flat_map(|edits| &edits.mounts).any(|it| Path::new(dir).starts_with(&it.target))
    };
    let mut searched = Vec::from_iter(dirs.iter().copied().filter(is_mounted));

    let mut libraries =
        BTreeMap::from_iter(all.iter().flat_map(|edits| &edits.libraries).map(|it| (it.clone(), it.clone())));
    for link in &spec.devices.links {
        let file = resolve(link, &spec.devices.links);
        if libraries.contains_key(&file) && dirs.iter().any(|dir| link.path.parent() == Some(Path::new(dir)))
        {
            libraries.insert(link.path.clone(), file);
        }
    }
    if libraries.is_empty() {
        return searched;
    }
    if let Some(image) = &mut spec.image
        && let Some(cache) = image.files.iter_mut().find(|it| it.path == linker_cache::PATH)
        && let Some(merged) =
            linker_cache::with_libraries(&cache.content, libraries.keys().map(PathBuf::as_path))
    {
        cache.content = merged;
        let content = (dirs.join("\n") + "\n").into_bytes();
        image.files.push(File { path: LINKER_CONFIG.into(), content, mode: 0o644, owner: Some((0, 0)) });
    } else {
        let link = |(path, target): (PathBuf, _)| {
            Some(RootLink { path: Path::new(LIBRARY_LINKS).join(path.file_name()?), target })
        };
        spec.devices.links.extend(libraries.into_iter().filter_map(link));
        searched.push(LIBRARY_LINKS);
    }
    searched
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
