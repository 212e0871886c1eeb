//! From a name to an image: its manifest, its configuration, and the layers that are not there yet.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::try_join_all;
use rustix::fs::MemfdFlags;
use tokio::sync::SemaphorePermit;

use super::access::{self, Access};
use super::disk::Record;
use super::{Inner, LayerProgress, Store};
use crate::digest::Digest;
use crate::document::{Blob, Document, Manifest, configuration};
use crate::flights::Flight;
use crate::image::Image;
use crate::merged::Merged;
use crate::reference::Reference;
use crate::source::Source;
use crate::unpack::Section;
use crate::{Config, Error, implied, worker};

/// How often progress is told.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// A tar archive without entries.
const EMPTY_ARCHIVE: [u8; 1024] = [0; 1024];

/// How far a pull or a download is. Layers that were there before do not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    pub phase: Phase,
    /// Done in this phase.
    pub bytes: u64,
    /// The length of the compressed layers, or of the files as far as it is known.
    pub total_bytes: u64,
}

/// What a pull or a download is doing. Layers that are there are unpacked while others are still downloaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Downloading,
    /// Everything is downloaded.
    Unpacking,
}

impl Store {
    /// Gets an image, by the digest that [`resolve`](Self::resolve) gave, from where the reference says. `progress` is
    /// told how far it is, several times a second.
    ///
    /// Calls for the same image share their downloads. If the future is dropped, and nobody else waits, the download
    /// stops; the next one goes on where it was. If the disk is full, images that nobody holds are removed.
    ///
    /// # Errors
    /// If the image cannot be had, is for another processor, or has something in it that is not unpacked.
    pub async fn pull(
        &self,
        reference: &Reference,
        image: Digest,
        mut progress: impl FnMut(Progress) + Send,
    ) -> Result<Image, Error> {
        let inner = &self.inner;
        let is_there = || self.permits(reference, image);
        let _turn = if is_there() { None } else { inner.turn(reference).await };
        if is_there() {
            let (store, reference) = (self.clone(), reference.clone());
            worker::run("record", move || store.record_use(&reference, image, true)).await?;
            return self.image(image).ok_or_else(|| gone(image));
        }
        let source = inner.source(&self.access, reference, true).await?;
        let pulled = Box::pin(inner.pull(&self.access, reference, image, &source, &mut progress)).await;
        source.close().await;
        pulled?;
        self.image(image).ok_or_else(|| gone(image))
    }

    /// Reads an image's configuration, without its layers.
    ///
    /// # Errors
    /// As for [`pull`](Self::pull).
    pub async fn inspect(&self, reference: &Reference) -> Result<Config, Error> {
        let (super::Pinned { image, name }, outage) = self.pin_or_cached(reference).await?;
        let cached = self.image(image).filter(|_| self.permits(&name, image));
        if let Some(cached) = cached.filter(|it| it.config.health_check.is_some() || outage.is_some()) {
            return Ok(cached.config);
        }
        let _turn = self.inner.turn(&name).await;
        let source = self.inner.source(&self.access, &name, false).await?;
        let described = Box::pin(self.inner.describe(&self.access, &name, image, &source)).await;
        source.close().await;
        Ok(described?.1)
    }

    /// Records that a reference led to an image that is there. With `as_name`, this counts as a pull by that name. Blocks.
    pub(super) fn record_use(
        &self,
        reference: &Reference,
        image: Digest,
        as_name: bool,
    ) -> Result<(), Error> {
        let inner = &self.inner;
        // Kept until the end, so that nobody removes the image meanwhile.
        let mut guard = inner.state();
        let state = &mut *guard;
        let Some(record) = state.images.get_mut(&image) else { return Ok(()) };
        let mut changed = add_index(record, reference, image);
        // In a scoped store, a name says that its repository has the image. Only a download from there shows that.
        if as_name && (!inner.is_scoped() || access::is_from(record, reference)) {
            changed |= record.names.insert(reference.to_string());
        }
        changed |= state.proofs.grant(&self.access, reference, record);
        if changed {
            return inner.disk.write_image(image, record);
        }
        if as_name {
            inner.disk.touch(image);
        }
        Ok(())
    }
}

/// Somebody pruned it in this very moment.
fn gone(image: Digest) -> Error {
    Error::document(
        &image.to_string(),
        "it was removed while it was pulled; hold an image before you pull it",
    )
}

/// Notes the index through which a reference led to an image. Returns whether it is new.
fn add_index(record: &mut Record, reference: &Reference, image: Digest) -> bool {
    reference.digest().is_some_and(|digest| digest != image && record.indexes.insert(digest))
}

/// Keeps layers from being pruned before an image names them.
struct Kept {
    inner: Arc<Inner>,
    layers: Vec<Digest>,
}

impl Kept {
    fn new(inner: &Arc<Inner>, layers: &[Digest]) -> Self {
        let mut state = inner.state();
        for layer in layers {
            *state.pinned.entry(*layer).or_default() += 1;
        }
        drop(state);
        Self { inner: Arc::clone(inner), layers: layers.to_vec() }
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        let mut state = self.inner.state();
        for layer in &self.layers {
            let count = state.pinned.get_mut(layer).expect("pinned by this");
            *count -= 1;
            if *count == 0 {
                state.pinned.remove(layer);
            }
        }
    }
}

impl Inner {
    /// Archives are read one at a time. Tasks that start together then find what the first has read.
    pub(super) async fn turn(&self, reference: &Reference) -> Option<SemaphorePermit<'_>> {
        reference.archive()?;
        Some(self.archives.acquire().await.expect("never closed"))
    }

    /// An image's manifest, its configuration, and the digests of its unpacked layers.
    async fn describe(
        self: &Arc<Self>,
        access: &Access,
        reference: &Reference,
        image: Digest,
        source: &Source,
    ) -> Result<(Manifest, Config, Vec<Digest>), Error> {
        let what = format!("{}@{image}", source.name());
        if !self.has_proof(access, reference) {
            self.look_up(access, &reference.with_digest(image), source).await?;
        }
        let fetched = self.manifest(image, source).await?;
        let Document::Manifest(manifest) =
            Document::parse(&what, &fetched.bytes, fetched.media_type.as_deref())?
        else {
            return Err(Error::document(&what, "this is an index of several images; resolve its name first"));
        };
        let fetched = self.config(manifest.config, source).await?;
        let (config, layers) = configuration(&what, &fetched.bytes, &manifest, &self.machine)?;
        Ok((manifest, config, layers))
    }

    /// Gets an image that is not there.
    async fn pull(
        self: &Arc<Self>,
        access: &Access,
        reference: &Reference,
        image: Digest,
        source: &Source,
        progress: &mut (impl FnMut(Progress) + Send),
    ) -> Result<(), Error> {
        let (manifest, config, layers) = self.describe(access, reference, image, source).await?;

        let kept = Kept::new(self, &layers);
        for round in 0.. {
            let prunings = self.state().prunings;
            let full = match self.layers(reference, source, &manifest, &layers, progress).await {
                Ok(()) => break,
                Err(full @ Error::Full { .. }) => full,
                Err(other) => return Err(other),
            };
            let missing = layers
                .iter()
                .zip(&manifest.layers)
                .filter(|(layer, _)| !self.state().layers.contains_key(layer));
            let compressed = missing.fold(0, |sum: u64, (_, blob)| sum.saturating_add(blob.bytes));
            // How large layers are when unpacked is not known before, so each round makes twice as much room.
            let (own, room) = (Arc::clone(self), compressed.saturating_mul(2_u64.saturating_pow(round)));
            if !worker::run("prune", move || own.make_room(prunings, compressed, room)).await? {
                return Err(full);
            }
        }
        let (own, access, reference) = (Arc::clone(self), access.clone(), reference.clone());
        worker::run("record", move || {
            // Needed until the image is written, even if nobody waits for that any more.
            let _kept = kept;
            let mut added = None;
            let layers = own.complete(layers, &mut added)?;
            let mut state = own.state();
            // Somebody else can have pulled it as well, by another name.
            let known = state.images.get(&image).cloned();
            let mut record = known.unwrap_or_else(|| Record { layers, config, ..Record::default() });
            record.names.insert(reference.to_string());
            add_index(&mut record, &reference, image);
            state.proofs.grant(&access, &reference, &mut record);
            own.disk.write_image(image, &record).map_err(|error| own.or_full(error))?;
            state.images.insert(image, record);
            drop(state);
            own.make_durable();
            Ok(())
        })
        .await
    }

    /// Gets the layers that are not there, side by side.
    async fn layers(
        self: &Arc<Self>,
        reference: &Reference,
        source: &Source,
        manifest: &Manifest,
        digests: &[Digest],
        progress: &mut (impl FnMut(Progress) + Send),
    ) -> Result<(), Error> {
        // An image can have the same layer twice.
        let wanted: HashMap<Digest, Blob> =
            digests.iter().copied().zip(manifest.layers.iter().copied()).collect();
        let begin = |(expected, blob)| Some((expected, blob, self.begin(reference, source, expected, blob)?));
        let started: Vec<_> = wanted.into_iter().filter_map(begin).collect();
        let total_bytes = started.iter().map(|(_, blob, _)| blob.bytes).sum();
        let name = source.name();
        let flights: Vec<_> = started.iter().map(|(_, _, flight)| Arc::clone(flight)).collect();

        let all = try_join_all(started.into_iter().map(|(expected, blob, mut flight)| {
            let name = &name;
            async move {
                let found = loop {
                    match flight.outcome().await {
                        // Another registry could not give it. Perhaps this one can.
                        Err(_) if !flight.is_from(name) => {
                            match self.begin(reference, source, expected, blob) {
                                Some(next) => flight = next,
                                None => return Ok(()),
                            }
                        }
                        outcome => break outcome?,
                    }
                };
                if found == expected {
                    return Ok(());
                }
                let what = format!("layer {} of {name}, unpacked,", blob.digest);
                Err(Error::Mismatch { what, expected, found })
            }
        }));
        tokio::pin!(all);
        let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
        loop {
            let sum = |count: fn(&LayerProgress) -> u64| -> u64 {
                flights.iter().map(|flight| count(&flight.progress)).sum()
            };
            let downloaded: u64 = sum(|progress| progress.downloaded.load(Ordering::Relaxed));
            let unpacked: u64 = sum(|progress| progress.unpacking.bytes.load(Ordering::Relaxed));
            tokio::select! {
                ended = &mut all => {
                    ended?;
                    progress(Progress { phase: Phase::Unpacking, bytes: total_bytes, total_bytes });
                    return Ok(());
                }
                _ = ticks.tick() => progress(match downloaded < total_bytes {
                    true => Progress { phase: Phase::Downloading, bytes: downloaded, total_bytes },
                    false => Progress { phase: Phase::Unpacking, bytes: unpacked.min(total_bytes), total_bytes },
                }),
            }
        }
    }

    /// Joins or begins the work for a layer, unless the layer is there.
    fn begin(
        self: &Arc<Self>,
        reference: &Reference,
        source: &Source,
        layer: Digest,
        blob: Blob,
    ) -> Option<Arc<Flight<Digest, LayerProgress>>> {
        let state = self.state();
        let work = |progress| Arc::clone(self).layer(source.clone(), blob, progress);
        let is_there = state.layers.contains_key(&layer) && self.may_share(&state, reference, source, layer);
        (!is_there).then(|| self.layers.join(self.key(source, blob.digest), &source.name(), work))
    }

    /// The layers that overlayfs needs for an image, lowest first: without those that a higher one hides altogether, and
    /// with one more if directories would otherwise have wrong owners or modes.
    fn complete(
        self: &Arc<Self>,
        mut layers: Vec<Digest>,
        pinned: &mut Option<Kept>,
    ) -> Result<Vec<Digest>, Error> {
        // Overlayfs needs a layer, and an image built from `scratch` may have none.
        if layers.is_empty() {
            return Ok(vec![self.add_layer(&EMPTY_ARCHIVE, pinned)?]);
        }
        let paths: Vec<_> = layers.iter().map(|layer| self.disk.tree(*layer)).collect();
        let merged = Merged::open(&paths)?;
        for layer in 0..layers.len() {
            // Overlayfs does not look at this attribute of a layer's root.
            if merged.is_opaque(layer, b"")? {
                layers.drain(..layers.len() - 1 - layer);
                break;
            }
        }
        // Each has a descriptor for every layer.
        drop(merged);
        let merged = Merged::open(&paths[paths.len() - layers.len()..])?;
        let implied = layers.iter().rev().map(|layer| Ok(self.disk.implied(*layer)?.into_iter().collect()));
        let implied: Vec<HashSet<Vec<u8>>> = implied.collect::<Result<_, Error>>()?;
        if let Some(archive) = implied::layer(&merged, &implied)? {
            layers.push(self.add_layer(&archive, pinned)?);
        }
        Ok(layers)
    }

    /// Unpacks a layer that was generated here, and pins it.
    fn add_layer(self: &Arc<Self>, archive: &[u8], pinned: &mut Option<Kept>) -> Result<Digest, Error> {
        let digest = Digest::of(archive);
        *pinned = Some(Kept::new(self, &[digest]));
        if !self.state().layers.contains_key(&digest) {
            let file =
                in_memory(archive).map_err(|source| Error::system("keep a layer of directories", source))?;
            self.unpack(Section::new(Arc::new(file), 0, archive.len() as u64), digest, &Arc::default())?;
        }
        Ok(digest)
    }
}

/// A file that takes no room on the disk.
fn in_memory(bytes: &[u8]) -> io::Result<File> {
    let file = rustix::fs::memfd_create("proffer-layer", MemfdFlags::CLOEXEC)?;
    let mut file = File::from(file);
    file.write_all(bytes)?;
    Ok(file)
}
