//! Copies a directory of an image into an empty volume. Tasks may have mounted the volume already.

use std::collections::{BTreeSet, HashMap};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use proffer_launcher::beneath;
use rustix::fs::{
    AtFlags, Dir, FileType, OFlags, XattrFlags, fsetxattr, linkat, readlinkat, renameat, statat,
};
use rustix::io::Errno;

use crate::merged::{Merged, Node, join};
use crate::unpack::{DEPTH_MAX, attributes};
use crate::upload::{PARTIAL, create_link, create_partial, lock};

/// Beside the volume's data while a copy is incomplete.
const MARKER: &str = "filling";

/// Copies what `layers` have at `path` into `volume`, if that is empty. An interrupted copy is continued, and never replaces a
/// file that has content. Blocks.
///
/// # Errors
/// If the image cannot be read, or the volume is full.
pub fn fill(layers: &[PathBuf], path: &Path, volume: &Path) -> io::Result<()> {
    let (parent, marker) = (lock(volume)?, volume.with_file_name(MARKER));
    if fs::read_dir(volume)?.next().is_some() && !marker.exists() {
        return Ok(());
    }
    let image = Merged::open(layers).map_err(io::Error::other)?;
    let Some((source, Node::Directory(parts))) = image.resolve(path).map_err(io::Error::other)? else {
        return Ok(());
    };
    let root = OwnedFd::from(File::open(volume)?);
    let mut copier = Copier { image, root: &root, links: HashMap::new() };
    if copier.names(&source, &parts)?.is_empty() {
        return copier.directory(&source, &parts, &root, Path::new(""));
    }
    File::create(&marker)?;
    parent.sync_all()?;
    copier.directory(&source, &parts, &root, Path::new(""))?;
    rustix::fs::syncfs(&root)?;
    fs::remove_file(marker)?;
    parent.sync_all()
}

struct Copier<'a> {
    image: Merged,
    root: &'a OwnedFd,
    /// By inode in the image: the first copy of a file with several hard links.
    links: HashMap<u64, PathBuf>,
}

impl Copier<'_> {
    fn open(&self, layer: usize, source: &[u8], flags: OFlags) -> io::Result<File> {
        self.image.entry(layer, source, flags).map(File::from).map_err(io::Error::other)
    }

    fn names(&self, source: &[u8], layers: &[usize]) -> io::Result<BTreeSet<Vec<u8>>> {
        let mut names = BTreeSet::new();
        for &layer in layers {
            for entry in Dir::new(self.open(layer, source, OFlags::DIRECTORY)?)? {
                names.insert(entry?.file_name().to_bytes().to_vec());
            }
        }
        names.retain(|name| !matches!(&name[..], b"." | b".."));
        Ok(names)
    }

    /// `at` is the path of `target` in the volume.
    fn directory(&mut self, source: &[u8], layers: &[usize], target: &OwnedFd, at: &Path) -> io::Result<()> {
        if at.iter().count() > DEPTH_MAX.into() {
            return Err(Errno::NAMETOOLONG.into());
        }
        copy_metadata(&self.open(layers[0], source, OFlags::DIRECTORY)?, &target.try_clone()?.into())?;
        for name in self.names(source, layers)? {
            let (source, name) = (join(source, &name), OsStr::from_bytes(&name));
            // A power loss can leave a copied file empty.
            let is_copied = statat(target, name, AtFlags::SYMLINK_NOFOLLOW).is_ok_and(|it| it.st_size > 0);
            match self.image.look_in(&source, layers).map_err(io::Error::other)? {
                Node::Directory(parts) => self.directory(
                    &source,
                    &parts,
                    &beneath::directory(target, name, 0o700)?,
                    &at.join(name),
                )?,
                _ if is_copied => {}
                Node::Other(layer, FileType::RegularFile) => {
                    self.file(self.open(layer, &source, OFlags::RDONLY)?, target, at, name)?
                }
                Node::Other(layer, FileType::Symlink) => {
                    let link = self.open(layer, &source, OFlags::PATH)?;
                    let found = link.metadata()?;
                    create_link(
                        readlinkat(&link, "", Vec::new())?.as_bytes(),
                        target,
                        name,
                        (found.uid(), found.gid()),
                    )?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn file(&mut self, mut file: File, target: &OwnedFd, at: &Path, name: &OsStr) -> io::Result<()> {
        let found = file.metadata()?;
        if let Some((parent, first)) =
            self.links.get(&found.ino()).and_then(|it| it.parent().zip(it.file_name()))
            && linkat(
                beneath::open(self.root, parent, OFlags::DIRECTORY)?,
                first,
                target,
                name,
                AtFlags::empty(),
            )
            .is_ok()
        {
            return Ok(());
        }
        let mut copy = create_partial(target)?;
        io::copy(&mut file, &mut copy)?;
        copy_metadata(&file, &copy)?;
        self.links.extend((found.nlink() > 1).then(|| (found.ino(), at.join(name))));
        Ok(renameat(target, PARTIAL, target, name)?)
    }
}

fn copy_metadata(from: &File, to: &File) -> io::Result<()> {
    let found = from.metadata()?;
    beneath::set_owner_and_mode(to, (found.uid(), found.gid()), found.mode())?;
    for (name, value) in attributes(from)? {
        fsetxattr(to, name, &value, XattrFlags::empty())?;
    }
    to.set_modified(found.modified()?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_an_empty_or_half_filled_volume_gets_the_merged_layers() {
        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().join(path);
        for (path, text) in [("low/app/a", "old"), ("low/app/sub/b", "b"), ("high/app/a", "new")] {
            fs::create_dir_all(at(path).parent().unwrap()).unwrap();
            fs::write(at(path), text).unwrap();
        }
        symlink("/app", at("high/link")).unwrap();
        symlink("sub/b", at("high/app/c")).unwrap();
        fs::create_dir(at("data")).unwrap();
        let filled = || {
            fill(&[at("low"), at("high")], Path::new("/link"), &at("data")).unwrap();
            ["data/a", "data/c"].map(|path| fs::read_to_string(at(path)).unwrap_or_default())
        };
        assert_eq!(filled(), ["new", "b"]);
        fs::write(at("data/a"), "mine").unwrap();
        fs::remove_file(at("data/sub/b")).unwrap();
        assert_eq!(filled(), ["mine", ""]);
        fs::write(at(MARKER), "").unwrap();
        assert_eq!(filled(), ["mine", "b"]);
    }
}
