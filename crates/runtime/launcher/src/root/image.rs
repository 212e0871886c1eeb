//! What is kept of images: names for their layers, and where paths lead in them.

use std::collections::HashMap;
use std::fs;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use super::kept::Kept;
use super::place::{self, Dir};
use super::stage::{self, AsRoot, Found, Stage};
use super::{LAYERS_MAX, Owners, Upper, at, overlay};
use crate::error::{Error, Step};
use crate::spawn::errno_of;
use crate::user_namespace::IdRange;

const IMAGES_MAX: usize = 256;
/// How many paths are remembered for an image.
const WAYS_MAX: usize = 256;
/// The link to the owner layer of the root that is being made.
const OWNERS: &str = "_";

/// What a path is to have at its end.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum End {
    Directory,
    File,
}

pub(super) struct Image {
    /// As the host calls them, the highest first.
    layers: Vec<PathBuf>,
    /// With links to ours and these.
    dir: PathBuf,
    lower: String,
    ways: HashMap<(PathBuf, End), Vec<Dir>>,
}

pub(super) struct Images {
    /// The place of all layers, as the host calls it.
    place: PathBuf,
    kept: Kept<Vec<PathBuf>, Image>,
    made: u64,
}

impl Images {
    pub(super) fn new(place: PathBuf) -> Self {
        Images { place, kept: Kept::new(IMAGES_MAX), made: 0 }
    }

    /// The image of these layers, the lowest first.
    pub(super) fn get(&mut self, layers: &Vec<PathBuf>) -> Result<&mut Image, Error> {
        if self.kept.get(layers).is_none() {
            let image = self.add(layers)?;
            self.kept.insert(layers.clone(), image);
        }
        self.kept.get(layers).ok_or_else(|| Error::new(Step::RootLayer, libc::ENOENT))
    }

    fn add(&mut self, layers: &[PathBuf]) -> Result<Image, Error> {
        if layers.is_empty() || layers.len() > LAYERS_MAX {
            let text = format!("{} layers: an image has 1 to {LAYERS_MAX}", layers.len());
            return Err(Error::at(Step::RootLayer, text, libc::EINVAL));
        }
        let mut highest = Vec::with_capacity(layers.len());
        for layer in layers.iter().rev() {
            // Overlayfs takes none twice. The lower one would add nothing to the higher.
            if !highest.contains(layer) {
                highest.push(layer.clone());
            }
        }
        let mut targets = vec![Path::new(stage::IMAGES).join(place::LAYER)];
        for layer in &highest {
            let below =
                layer.strip_prefix(&self.place).map_err(|_| at(Step::RootLayer, layer)(Errno::XDEV))?;
            targets.push(Path::new(stage::IMAGES).join(below));
        }
        if let Some(old) = self.kept.evict() {
            let _ = fs::remove_dir_all(old.dir);
        }
        self.made += 1;
        let dir = Path::new("/links").join(self.made.to_string());
        let link = |(index, target): (usize, &PathBuf)| symlink(target, dir.join(overlay::name(index)));
        fs::create_dir(&dir)
            .and_then(|()| targets.iter().enumerate().try_for_each(link))
            .map_err(|error| Error::at(Step::RootLayer, "links", errno_of(&error)))?;
        Ok(Image { layers: highest, dir, lower: overlay::lower(targets.len()), ways: HashMap::new() })
    }
}

impl Image {
    /// Joins the layers as a range of ids sees them.
    pub(super) fn join(
        &self,
        stage: &mut Stage,
        ids: Option<IdRange>,
        owners: &Owners,
        upper: Option<&Upper>,
    ) -> Result<OwnedFd, Error> {
        let failed = |(errno, said): overlay::Failed| {
            let missing = |(index, _): &(usize, &PathBuf)| !Path::new(&overlay::name(index + 1)).is_dir();
            match self.layers.iter().enumerate().find(missing) {
                Some((_, layer)) => at(Step::RootLayer, layer)(Errno::NOENT),
                None => Error::at(Step::RootOverlay, format!("({said})"), errno.raw_os_error()),
            }
        };
        let of_links = |error| Error::at(Step::RootOverlay, "links", errno_of(&error));
        std::env::set_current_dir(&self.dir).map_err(of_links)?;
        let mut lower = self.lower.clone();
        if let Owners::Layer(layer) = owners {
            let _ = fs::remove_file(OWNERS);
            symlink(layer, OWNERS).map_err(of_links)?;
            lower = format!("{OWNERS}:{lower}");
        }
        let is_idmapped = *owners == Owners::Idmapped;
        let inside = stage.go_inside(ids.filter(|_| is_idmapped))?;
        let found = upper.map(|upper| Found::of(upper, inside.users)).transpose()?;
        let _maker = ids.map(AsRoot::of);
        overlay::mount(lower, found.as_ref().map(Found::paths), !is_idmapped).map_err(failed)
    }

    /// The directories that `path` leads through; the last of them is what it names, unless that is a file.
    pub(super) fn way(
        &mut self,
        stage: &mut Stage,
        step: Step,
        path: &Path,
        end: End,
    ) -> Result<&[Dir], Error> {
        let key = (path.to_owned(), end);
        if !self.ways.contains_key(&key) {
            let way = self.find(stage, step, path, end)?;
            if self.ways.len() >= WAYS_MAX {
                self.ways.clear();
            }
            self.ways.insert(key.clone(), way);
        }
        Ok(&self.ways[&key])
    }

    fn find(&self, stage: &mut Stage, step: Step, path: &Path, end: End) -> Result<Vec<Dir>, Error> {
        // With the owners that the disk says, since what is made for it is made there.
        let view = self.join(stage, None, &Owners::Idmapped, None)?;
        let find = || {
            let (parent, name) = match end {
                End::Directory => (path, None),
                End::File => {
                    (path.parent().ok_or(Errno::INVAL)?, Some(path.file_name().ok_or(Errno::INVAL)?))
                }
            };
            let way = place::follow(view.as_fd(), parent)?;
            if place::is_taken(&way, name) {
                return Err(Errno::BUSY);
            }
            match name {
                Some(name) if place::is_directory(view.as_fd(), &way, name)? => Err(Errno::ISDIR),
                _ => Ok(way),
            }
        };
        find().map_err(at(step, path))
    }
}
