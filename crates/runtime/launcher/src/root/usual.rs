//! Files that many launches have alike, as layers which they share.
//!
//! To write them for each launch and to remove them with it takes most disks longer than everything else of a root. A
//! layer stays as long as a root may have it, so they are removed only when an agent starts and no launch has a root
//! ([`Roots::remove_usual`](super::Roots::remove_usual)). Its name says what is in it, and later agents use it again.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags, openat};
use rustix::io::Errno;

use super::image::{End, Images};
use super::kept::Kept;
use super::place::{self, Dir};
use super::stage::Stage;
use super::{LAYERS_MAX, RootFile, at};
use crate::error::{Error, Step};
use crate::spawn::errno_of;

/// The directory of these layers, in the place of all.
pub(super) const DIR: &str = "usual";
/// How many there may be. Launches that would need more get their files written.
const LAYERS: usize = 1_024;
/// How many images with their files are remembered.
const KNOWN_MAX: usize = 1_024;

pub(super) struct Usual {
    /// As the host calls it.
    dir: PathBuf,
    known: Kept<(Vec<PathBuf>, Vec<RootFile>), PathBuf>,
}

impl Usual {
    pub(super) fn new(place: &Path) -> Self {
        Usual { dir: place.join(DIR), known: Kept::new(KNOWN_MAX) }
    }

    /// Puts a layer with these files over those of an image; `false` if that cannot be.
    pub(super) fn add(
        &mut self,
        stage: &mut Stage,
        images: &mut Images,
        layers: &mut Vec<PathBuf>,
        files: &[RootFile],
    ) -> Result<bool, Error> {
        if files.is_empty() || layers.len() >= LAYERS_MAX {
            return Ok(files.is_empty());
        }
        let key = (layers.clone(), files.to_vec());
        if let Some(layer) = self.known.get(&key) {
            layers.push(layer.clone());
            return Ok(true);
        }
        let image = images.get(layers)?;
        let mut ways = Vec::with_capacity(files.len());
        for file in files {
            ways.push(image.way(stage, Step::RootFile, &file.path, End::File)?.to_vec());
        }
        let Some(name) = layer(&Stage::plain(Path::new(DIR)), &ways, files)? else { return Ok(false) };
        let layer = self.dir.join(name);
        let _ = self.known.evict();
        self.known.insert(key, layer.clone());
        layers.push(layer);
        Ok(true)
    }
}

/// The name of the layer in `dir` that has exactly these files. It is made if it is not there.
fn layer(dir: &Path, ways: &[Vec<Dir>], files: &[RootFile]) -> Result<Option<String>, Error> {
    for attempt in 0..LAYERS {
        let mut hasher = DefaultHasher::new();
        (ways, files, attempt).hash(&mut hasher);
        let name = format!("{:016x}", hasher.finish());
        let path = dir.join(&name);
        if !path.exists() {
            return Ok(make(dir, &path, ways, files)?.then_some(name));
        }
        // The name alone proves little, and a machine that lost power may have lost the content. What is there stays all the
        // same: a root may have it.
        if has(&path, ways, files) {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Makes the layer `path` in `dir`, unless there are too many.
fn make(dir: &Path, path: &Path, ways: &[Vec<Dir>], files: &[RootFile]) -> Result<bool, Error> {
    let failed = |error: io::Error| Error::at(Step::RootFile, dir.display().to_string(), errno_of(&error));
    if fs::read_dir(dir).map_err(failed)?.count() >= LAYERS {
        return Ok(false);
    }
    let new = dir.join("new");
    match fs::remove_dir_all(&new) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
        _ => fs::create_dir(&new).map_err(failed)?,
    }
    let root = open(&new).map_err(at(Step::RootFile, &new))?;
    for (way, file) in ways.iter().zip(files) {
        let name = file.path.file_name().ok_or_else(|| at(Step::RootFile, &file.path)(Errno::INVAL))?;
        place::enter(root.as_fd(), way)
            .and_then(|dir| place::write(dir.as_fd(), name, file, file.uid, file.gid))
            .map_err(at(Step::RootFile, &file.path))?;
    }
    fs::rename(&new, path).map_err(failed)?;
    Ok(true)
}

/// Whether a layer has these files.
fn has(layer: &Path, ways: &[Vec<Dir>], files: &[RootFile]) -> bool {
    ways.iter().zip(files).all(|(way, file)| {
        let path = layer.join(place::path_of(way)).join(file.path.file_name().unwrap_or_default());
        fs::read(path).is_ok_and(|bytes| bytes == file.bytes)
    })
}

fn open(path: &Path) -> Result<OwnedFd, Errno> {
    openat(CWD, path, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
}
