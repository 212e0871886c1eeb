//! A container's own /dev.

use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use proffer_launcher::{DeviceNode, RootLink, device_tree};

use super::user::Account;
use crate::{ContainerSpec, Error, HostNode};

/// The type and the numbers that a container's devices have now.
pub(super) fn nodes(spec: &ContainerSpec) -> Result<Vec<DeviceNode>, Error> {
    let one = |HostNode { host_path, path, writable }: &HostNode| {
        let refused = |why: String| Error::Refused {
            field: "devices".into(),
            why: format!(
                "{}: {why}; `proffer agent explain` shows the state of this agent's devices",
                host_path.display()
            ),
        };
        let found = fs::metadata(host_path).map_err(|error| refused(error.to_string()))?;
        node(path.clone(), &found, *writable).ok_or_else(|| refused("not a device".into()))
    };
    spec.devices.nodes.iter().map(one).collect()
}

fn node(path: PathBuf, found: &fs::Metadata, writable: bool) -> Option<DeviceNode> {
    let is_block = found.file_type().is_block_device();
    let (major, minor) = (rustix::fs::major(found.rdev()), rustix::fs::minor(found.rdev()));
    (is_block || found.file_type().is_char_device()).then_some(DeviceNode {
        path,
        is_block,
        major,
        minor,
        writable,
    })
}

/// The container's /dev, unless the shared one will do. `ids` is the first id of its user namespace.
pub(super) fn tree(
    spec: &ContainerSpec,
    mut nodes: Vec<DeviceNode>,
    account: Account,
    ids: Option<u32>,
) -> Result<Option<OwnedFd>, Error> {
    let unconfined = spec.privileges.unconfined;
    // Programs such as syslogd create sockets there.
    let writer = if unconfined { Some(0) } else { ids.filter(|_| spec.privileges.docker_defaults) };
    if nodes.is_empty() && writer.is_none() && !spec.devices.links.iter().any(is_in_dev) {
        return Ok(None);
    }
    let mut links: Vec<RootLink> =
        spec.devices.links.iter().filter(|link| is_in_dev(link)).cloned().collect();
    if unconfined {
        let top = Path::new("/dev");
        let failed = |source| Error::Path { operation: "read", path: top.to_owned(), source };
        copy(top, fs::metadata(top).map_err(failed)?.dev(), &mut nodes, &mut links);
    }
    let first = ids.unwrap_or(0);
    let made = device_tree(&nodes, &links, (first + account.uid, first + account.gid), writer);
    made.map(Some)
        .map_err(|error| Error::System { operation: "create the container's /dev", source: error.into() })
}

pub(super) fn is_in_dev(link: &RootLink) -> bool {
    link.path.starts_with("/dev")
}

/// Lists the host's nodes and links below `dir`, without entering other file systems. What vanishes meanwhile is left out.
fn copy(dir: &Path, file_system: u64, nodes: &mut Vec<DeviceNode>, links: &mut Vec<RootLink>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        let Ok(found) = entry.metadata() else { continue };
        if found.is_symlink() {
            links.extend(fs::read_link(&path).ok().map(|target| RootLink { path, target }));
        } else if !found.is_dir() {
            nodes.extend(node(path, &found, true));
        } else if found.dev() == file_system {
            copy(&path, file_system, nodes, links);
        }
    }
}
