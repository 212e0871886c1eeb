//! Directories that a layer changes without wanting to.
//!
//! Some tools write `tmp/file` into a layer, but no entry for `tmp`. The layer's own `tmp` then has the usual owner and
//! mode, and overlayfs shows those of the highest layer: `/tmp` is no longer writable for everybody. Layers are unpacked
//! once and shared between images, so the right description cannot be put there. An image that needs it gets one more
//! layer on top, with nothing but directories.

use std::collections::{BTreeMap, HashSet};
use std::io;

use tar::{EntryType, Header};

use crate::Error;
use crate::merged::{Description, Known, Merged, Node};

/// What a directory without an entry gets.
const USUAL: Description = Description { mode: 0o755, uid: 0, gid: 0, attributes: Vec::new() };

/// Makes the additional layer, if one is needed. `implied` has the directories without an entry of each layer, the
/// highest layer first.
pub(crate) fn layer(merged: &Merged, implied: &[HashSet<Vec<u8>>]) -> Result<Option<Vec<u8>>, Error> {
    let mut known = Known::new();
    let described =
        |path: &[u8], layers: &[usize]| match layers.iter().find(|layer| !implied[**layer].contains(path)) {
            Some(layer) => merged.describe(*layer, path),
            None => Ok(USUAL),
        };
    let mut directories = BTreeMap::new();
    for (layer, paths) in implied.iter().enumerate() {
        for path in paths {
            // Only the highest layer's description is seen.
            let Node::Directory(layers) = merged.look(path, &mut known)? else { continue };
            if layers.len() > 1 && layers[0] == layer {
                let right = described(path, &layers)?;
                if right != merged.describe(layer, path)? {
                    directories.insert(path.clone(), right);
                }
            }
        }
    }
    if directories.is_empty() {
        return Ok(None);
    }
    // The directories above them are in the new layer as well, and have to be as they are.
    let above: Vec<Vec<u8>> = directories.keys().flat_map(|path| ancestors(path)).collect();
    for path in above {
        if let Node::Directory(layers) = merged.look(&path, &mut known)? {
            directories.entry(path.clone()).or_insert(described(&path, &layers)?);
        }
    }
    let written = archive(&directories);
    written.map(Some).map_err(|source| Error::system("write an archive of directories", source))
}

/// The root and every directory on the way to a path.
fn ancestors(path: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let slashes = path.iter().enumerate().filter(|(_, byte)| **byte == b'/').map(|(at, _)| at);
    std::iter::once(0).chain(slashes).map(|end| path[..end].to_vec())
}

fn archive(directories: &BTreeMap<Vec<u8>, Description>) -> io::Result<Vec<u8>> {
    use std::os::unix::ffi::OsStrExt;

    let mut archive = tar::Builder::new(Vec::new());
    for (path, description) in directories {
        let attributes: Vec<(String, &[u8])> = description
            .attributes
            .iter()
            .map(|(name, value)| {
                (format!("SCHILY.xattr.{}", String::from_utf8_lossy(name)), value.as_slice())
            })
            .collect();
        archive.append_pax_extensions(attributes.iter().map(|(name, value)| (name.as_str(), *value)))?;
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::Directory);
        header.set_mode(description.mode);
        header.set_uid(description.uid.into());
        header.set_gid(description.gid.into());
        header.set_size(0);
        header.set_mtime(0);
        let path = [b"./", path.as_slice()].concat();
        archive.append_data(&mut header, std::ffi::OsStr::from_bytes(&path), io::empty())?;
    }
    archive.into_inner()
}
