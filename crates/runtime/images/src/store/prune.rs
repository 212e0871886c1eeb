//! What is there, and removing what nobody needs.

use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustix::fs::FlockOperation;

use super::{Inner, Scratch, State, Store};
use crate::digest::Digest;
use crate::{Error, worker};

/// After so long without a new byte, a half download may go for another pull. Two pulls must not take turns in that.
const ABANDONED: Duration = Duration::from_secs(300);

/// What is in a store.
#[derive(Clone, Debug)]
pub struct Listing {
    /// The latest used first.
    pub images: Vec<Listed>,
    /// What the store takes on the disk, as `du` says it. Shared layers count once.
    pub bytes: u64,
}

/// An image in a store.
#[derive(Clone, Debug)]
pub struct Listed {
    pub digest: Digest,
    /// As which it was pulled.
    pub names: Vec<String>,
    /// What its layers take on the disk.
    pub bytes: u64,
    /// What would be free without it: its layers that no other image has.
    pub own_bytes: u64,
    /// When it was last pulled, asked for by a pull, released, or found to be held by a prune.
    pub used: SystemTime,
    /// How many keys hold it.
    pub holds: usize,
}

/// What to remove. Nothing that is held or being pulled is ever removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prune {
    /// Images that were not used for so long.
    UnusedFor(Duration),
    /// The longest unused, until the disk has so many bytes free.
    UntilFree(u64),
}

/// What was removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    pub images: Vec<Digest>,
    pub bytes: u64,
}

impl Store {
    /// Lists the images. Reads the disk, and blocks.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn list(&self) -> Result<Listing, Error> {
        let inner = &self.inner;
        // Looking at files takes a while, in which others go on.
        let (images, layers, holds) = {
            let state = inner.state();
            (state.images.clone(), state.layers.clone(), state.holds.clone())
        };
        let known = |(layer, bytes): (Digest, Option<u64>)| {
            let bytes = bytes.map_or_else(|| inner.disk.tree_bytes(layer), Ok)?;
            Ok((layer, bytes))
        };
        let layers: BTreeMap<Digest, u64> = layers.into_iter().map(known).collect::<Result<_, Error>>()?;
        let sum =
            |wanted: &mut dyn Iterator<Item = &Digest>| wanted.filter_map(|layer| layers.get(layer)).sum();

        let mut listed = Vec::new();
        for (digest, record) in &images {
            // Others can remove it meanwhile.
            let Ok(used) = inner.disk.used(*digest) else { continue };
            let own: HashSet<Digest> = record.layers.iter().copied().collect();
            let others = images.iter().filter(|(other, _)| *other != digest);
            let shared: HashSet<Digest> =
                others.flat_map(|(_, record)| record.layers.iter().copied()).collect();
            listed.push(Listed {
                digest: *digest,
                names: record.names.iter().cloned().collect(),
                bytes: sum(&mut own.iter()),
                own_bytes: sum(&mut own.difference(&shared)),
                used,
                holds: holds.values().filter(|held| *held == digest).count(),
            });
        }
        listed.sort_by_key(|image| std::cmp::Reverse(image.used));
        let beside = inner.disk.bytes_beside(layers.keys().copied())?;
        Ok(Listing { images: listed, bytes: beside + layers.values().sum::<u64>() })
    }

    /// Removes images, and what interrupted pulls have left.
    ///
    /// # Errors
    /// If the disk fails. What was removed until then stays removed.
    pub async fn prune(&self, what: Prune) -> Result<Pruned, Error> {
        let inner = Arc::clone(&self.inner);
        worker::run("prune", move || inner.prune(what)).await
    }
}

impl State {
    /// Layers that neither a held image nor a pull has, with their sizes where those are known.
    fn unheld(&self) -> BTreeMap<Digest, Option<u64>> {
        let held = self.holds.values().filter_map(|image| self.images.get(image));
        let needed: HashSet<&Digest> =
            held.flat_map(|record| &record.layers).chain(self.pinned.keys()).collect();
        self.layers.clone().into_iter().filter(|(layer, _)| !needed.contains(layer)).collect()
    }

    /// Layers that no image has, and no pull is about to use.
    fn unneeded(&self) -> Vec<Digest> {
        let needed: HashSet<&Digest> = self.images.values().flat_map(|record| &record.layers).collect();
        let unneeded = |layer: &&Digest| !needed.contains(layer) && !self.pinned.contains_key(layer);
        self.layers.keys().filter(unneeded).copied().collect()
    }
}

impl Inner {
    fn prune(&self, what: Prune) -> Result<Pruned, Error> {
        let _alone = self.pruning.lock().expect("no panic inside");
        self.renew_holds();
        let now = SystemTime::now();
        // A clock that was set back makes nothing old.
        let is_old = |used: SystemTime| match what {
            Prune::UnusedFor(age) => now.duration_since(used).unwrap_or_default() >= age,
            Prune::UntilFree(_) => true,
        };
        // Blocks of removed files can be free a little later, so those of this call are added up.
        let free = self.disk.free_bytes()?;
        let is_enough = |pruned: &Pruned| match what {
            Prune::UnusedFor(_) => false,
            Prune::UntilFree(bytes) => {
                // If files had run out, more is free now than what was removed had taken.
                let free_now = self.disk.free_bytes().unwrap_or_default();
                free.saturating_add(pruned.bytes).max(free_now) >= bytes
            }
        };

        let mut pruned = Pruned::default();
        if is_enough(&pruned) {
            return Ok(pruned);
        }
        pruned.bytes += self.prune_parts(is_old)?;
        pruned.bytes += self.prune_layers(|layer| Ok(is_old(self.disk.layer_used(layer)?)))?;
        self.prune_images(&mut pruned, |used, pruned| is_old(used) && !is_enough(pruned))?;
        self.state().prunings += u64::from(pruned.bytes > 0);
        Ok(pruned)
    }

    /// Removes `bytes` for a pull that has found the disk full: what other pulls have left, then the longest unused images.
    /// Returns whether room was made since the pull read the count of `prunings`, by this call or by others.
    ///
    /// Images stay if not even the `compressed` layers would fit without them.
    pub(super) fn make_room(&self, prunings: u64, compressed: u64, bytes: u64) -> Result<bool, Error> {
        let _alone = self.pruning.lock().expect("no panic inside");
        if self.state().prunings != prunings {
            return Ok(true);
        }
        let mut pruned = Pruned::default();
        pruned.bytes += self.prune_parts(|written| written.elapsed().is_ok_and(|age| age > ABANDONED))?;
        pruned.bytes += self.prune_layers(|_| Ok(true))?;
        let mut most = self.disk.free_bytes()?;
        let unheld = self.state().unheld();
        for (layer, known) in unheld {
            most += known.map_or_else(|| self.disk.tree_bytes(layer), Ok)?;
        }
        for part in self.disk.parts()? {
            most += part.metadata().map_or(0, |part| part.len());
        }
        if most >= self.options.reserve_bytes.saturating_add(compressed) {
            self.prune_images(&mut pruned, |_, pruned| pruned.bytes < bytes)?;
        }
        self.state().prunings += u64::from(pruned.bytes > 0);
        Ok(pruned.bytes > 0)
    }

    /// Holds can end without a release: with the machine, or if somebody empties their place. So held images are noted as
    /// used, and holds that are missing are written again.
    fn renew_holds(&self) {
        let state = self.state();
        let held: HashSet<&Digest> = state.holds.values().collect();
        held.into_iter()
            .filter(|image| state.images.contains_key(image))
            .for_each(|image| self.disk.touch(*image));
        for (key, image) in state.holds.iter().filter(|(key, _)| !self.disk.has_hold(key)) {
            if let Err(error) = self.disk.hold(key, *image) {
                tracing::warn!(%error, key, "the hold of an image will not outlive this process");
            }
        }
    }

    /// Removes images, the longest unused first, for as long as `goes_on` says so of the time of their last use.
    fn prune_images(
        &self,
        pruned: &mut Pruned,
        goes_on: impl Fn(SystemTime, &Pruned) -> bool,
    ) -> Result<(), Error> {
        let mut images = Vec::new();
        for image in self.state().images.keys() {
            images.push((self.disk.used(*image)?, *image));
        }
        images.sort();
        for (used, image) in images {
            if !goes_on(used, pruned) {
                break;
            }
            let before = self.state().unneeded();
            if self.remove_image(image)? {
                pruned.images.push(image);
                // What was left over before has been judged by its own age.
                pruned.bytes += self.prune_layers(|layer| Ok(!before.contains(&layer)))?;
            }
        }
        Ok(())
    }

    /// Removes an image's record, unless somebody needs the image.
    fn remove_image(&self, image: Digest) -> Result<bool, Error> {
        let mut state = self.state();
        let Some(record) = state.images.get(&image) else { return Ok(false) };
        let held = state.holds.values().any(|held| *held == image);
        // One that only shares some layers with a pull, as an older version does, can go: those layers stay.
        let pulled =
            !state.pinned.is_empty() && record.layers.iter().all(|layer| state.pinned.contains_key(layer));
        if held || pulled {
            return Ok(false);
        }
        self.disk.remove_image(image)?;
        state.images.remove(&image);
        Ok(true)
    }

    /// Removes layers that nobody needs, and gives what they took.
    fn prune_layers(&self, is_wanted: impl Fn(Digest) -> Result<bool, Error>) -> Result<u64, Error> {
        let mut removed = Vec::new();
        // Taken out of their place while nobody can begin to use them; the files are removed afterwards.
        let mut state = self.state();
        for layer in state.unneeded() {
            if is_wanted(layer)? {
                removed.push(self.disk.remove_layer(layer)?);
                state.layers.remove(&layer);
            }
        }
        drop(state);
        removed.iter().map(Scratch::bytes).sum()
    }

    /// Removes what is there of downloads that nobody goes on with.
    fn prune_parts(&self, is_old: impl Fn(SystemTime) -> bool) -> Result<u64, Error> {
        let mut bytes = 0;
        for path in self.disk.parts()? {
            let Ok(file) = File::open(&path) else { continue };
            // Whoever downloads has the lock.
            if rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
                continue;
            }
            let metadata = file.metadata().map_err(|source| Error::path("stat", &path, source))?;
            if metadata.modified().is_ok_and(&is_old) {
                std::fs::remove_file(&path).map_err(|source| Error::path("remove", &path, source))?;
                bytes += metadata.blocks() * 512;
            }
        }
        Ok(bytes)
    }
}
