//! Looks at several layers as overlayfs would join them, without mounting anything.
//!
//! Paths in layers are strangers' and lead through links of theirs, so each step is taken here: no directory of a layer
//! is ever left.

use std::collections::HashMap;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, Mode, OFlags, ResolveFlags, Stat};
use rustix::io::Errno;

use crate::Error;
use crate::unpack::{Attributes, OPAQUE, attributes};

/// The kernel's limit for links on the way to one file.
const LINKS_MAX: usize = 40;

/// Unpacked layers, the highest first.
pub(crate) struct Merged {
    layers: Vec<(PathBuf, OwnedFd)>,
}

/// What a path without links leads to.
#[derive(Clone, Debug)]
pub(crate) enum Node {
    Nothing,
    /// A directory, of which these layers have a part, the highest first.
    Directory(Vec<usize>),
    /// Something else, of one layer.
    Other(usize, FileType),
}

/// Owner, mode and attributes of a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Description {
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) attributes: Attributes,
}

/// Paths that were looked at, so that each directory is looked up once.
pub(crate) type Known = HashMap<Vec<u8>, Node>;

impl Merged {
    /// Opens layers, given lowest first.
    pub(crate) fn open(layers: &[PathBuf]) -> Result<Self, Error> {
        let open = |path: &PathBuf| {
            let opened = rustix::fs::open(path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
            Ok((path.clone(), opened.map_err(|errno| Error::path("open", path, errno))?))
        };
        Ok(Self { layers: layers.iter().rev().map(open).collect::<Result<_, Error>>()? })
    }

    /// Opens a regular file, over links as a container would. `None` if there is none.
    pub(crate) fn file(&self, path: &Path) -> Result<Option<File>, Error> {
        match self.resolve(path)? {
            Some((path, Node::Other(layer, FileType::RegularFile))) => {
                self.entry(layer, &path, OFlags::RDONLY).map(|file| Some(File::from(file)))
            }
            _ => Ok(None),
        }
    }

    /// Follows links as a container would. Returns the path without links, and the file or directory there.
    pub(crate) fn resolve(&self, path: &Path) -> Result<Option<(Vec<u8>, Node)>, Error> {
        let mut known = Known::new();
        // The directories from the root to where the way has led, and the names that are left, the next one last.
        let mut here: Vec<Vec<u8>> = vec![Vec::new()];
        let names = |path: &[u8]| -> Vec<Vec<u8>> {
            path.split(|byte| *byte == b'/').rev().map(<[u8]>::to_vec).collect()
        };
        let mut left = names(path.as_os_str().as_encoded_bytes());
        let mut links = 0;
        while let Some(name) = left.pop() {
            match name.as_slice() {
                b"" | b"." => continue,
                b".." => {
                    here.truncate((here.len() - 1).max(1));
                    continue;
                }
                _ => {}
            }
            let path = join(here.last().expect("the root stays"), &name);
            match self.look(&path, &mut known)? {
                Node::Nothing => return Ok(None),
                Node::Directory(_) => here.push(path),
                Node::Other(layer, FileType::Symlink) => {
                    links += 1;
                    if links > LINKS_MAX {
                        return Ok(None);
                    }
                    let link = self.entry(layer, &path, OFlags::PATH)?;
                    let target = rustix::fs::readlinkat(&link, "", Vec::new())
                        .map_err(|errno| self.error("read the link", layer, &path, errno))?;
                    if target.as_bytes().starts_with(b"/") {
                        here.truncate(1);
                    }
                    left.extend(names(target.as_bytes()));
                }
                file @ Node::Other(_, FileType::RegularFile) if left.iter().all(Vec::is_empty) => {
                    return Ok(Some((path, file)));
                }
                Node::Other(..) => return Ok(None),
            }
        }
        let path = here.pop().unwrap_or_default();
        self.look(&path, &mut known).map(|node| Some((path, node)))
    }

    /// Looks a path up that has no links in it.
    pub(crate) fn look(&self, path: &[u8], known: &mut Known) -> Result<Node, Error> {
        if path.is_empty() {
            return Ok(Node::Directory((0..self.layers.len()).collect()));
        }
        if let Some(node) = known.get(path) {
            return Ok(node.clone());
        }
        let parent = path.iter().rposition(|byte| *byte == b'/').map_or(&path[..0], |slash| &path[..slash]);
        let node = match self.look(parent, known)? {
            Node::Directory(layers) => self.look_in(path, &layers)?,
            _ => Node::Nothing,
        };
        known.insert(path.to_vec(), node.clone());
        Ok(node)
    }

    pub(crate) fn look_in(&self, path: &[u8], layers: &[usize]) -> Result<Node, Error> {
        let mut parts = Vec::new();
        for &layer in layers {
            let Some(stat) = self.stat(layer, path)? else { continue };
            let kind = FileType::from_raw_mode(stat.st_mode);
            if kind != FileType::Directory {
                let is_whiteout = kind == FileType::CharacterDevice && stat.st_rdev == 0;
                if parts.is_empty() && !is_whiteout {
                    return Ok(Node::Other(layer, kind));
                }
                break;
            }
            parts.push(layer);
            if self.is_opaque(layer, path)? {
                break;
            }
        }
        Ok(if parts.is_empty() { Node::Nothing } else { Node::Directory(parts) })
    }

    /// Whether a layer's directory hides what lower layers have in it.
    pub(crate) fn is_opaque(&self, layer: usize, path: &[u8]) -> Result<bool, Error> {
        let directory = self.entry(layer, path, OFlags::DIRECTORY)?;
        let mut value = [0; 8];
        match rustix::fs::fgetxattr(&directory, OPAQUE, &mut value) {
            Ok(length) => Ok(&value[..length] == b"y"),
            Err(Errno::NODATA | Errno::OPNOTSUPP) => Ok(false),
            Err(errno) => Err(self.error("read the attributes of", layer, path, errno)),
        }
    }

    /// How a layer describes one of its directories.
    pub(crate) fn describe(&self, layer: usize, path: &[u8]) -> Result<Description, Error> {
        let directory = self.entry(layer, path, OFlags::DIRECTORY)?;
        let failed = |errno| self.error("stat", layer, path, errno);
        let stat = rustix::fs::fstat(&directory).map_err(failed)?;
        Ok(Description {
            mode: stat.st_mode & 0o7777,
            uid: stat.st_uid,
            gid: stat.st_gid,
            attributes: attributes(&directory).map_err(failed)?,
        })
    }

    fn stat(&self, layer: usize, path: &[u8]) -> Result<Option<Stat>, Error> {
        match self.open_in(layer, path, OFlags::PATH) {
            Err(Errno::NOENT) => Ok(None),
            opened => {
                let stat = opened.and_then(rustix::fs::fstat);
                stat.map(Some).map_err(|errno| self.error("stat", layer, path, errno))
            }
        }
    }

    pub(crate) fn entry(&self, layer: usize, path: &[u8], flags: OFlags) -> Result<OwnedFd, Error> {
        self.open_in(layer, path, flags).map_err(|errno| self.error("open", layer, path, errno))
    }

    fn open_in(&self, layer: usize, path: &[u8], flags: OFlags) -> Result<OwnedFd, Errno> {
        let path = if path.is_empty() { b"." } else { path };
        // Without it, a fifo would wait; the kernel refuses it where nothing is opened.
        let patient = if flags.contains(OFlags::PATH) { OFlags::empty() } else { OFlags::NONBLOCK };
        let flags = flags | patient | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_MAGICLINKS;
        rustix::fs::openat2(&self.layers[layer].1, path, flags, Mode::empty(), resolve)
    }

    fn error(&self, operation: &'static str, layer: usize, path: &[u8], errno: Errno) -> Error {
        Error::path(operation, &self.layers[layer].0.join(&*String::from_utf8_lossy(path)), errno)
    }
}

pub(crate) fn join(directory: &[u8], name: &[u8]) -> Vec<u8> {
    if directory.is_empty() { name.to_vec() } else { [directory, name].join(&b'/') }
}
