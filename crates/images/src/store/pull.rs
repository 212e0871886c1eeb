//! From a name to an image: its manifest, its configuration, and the layers that are not there yet.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::File;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::try_join_all;
use rustix::fs::MemfdFlags;
use tokio::sync::SemaphorePermit;

use super::archives::Archived;
use super::disk::Record;
use super::{Inner, LayerProgress, RECENT_BYTES_MAX, RECENT_MAX, Store};
use crate::digest::Digest;
use crate::document::{Blob, Document, Fetched, Manifest, choose, configuration};
use crate::flights::Flight;
use crate::image::Image;
use crate::merged::Merged;
use crate::reference::Reference;
use crate::source::Source;
use crate::unpack::Section;
use crate::{Error, implied, worker};

/// How often progress is told.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// Indexes within indexes.
const INDEXES_MAX: usize = 4;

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
    /// Asks which image a name means now, for this machine's processor. Record the digest: a tag can be moved, and a
    /// digest always means the same image.
    ///
    /// # Errors
    /// If nothing of that name can be found, or only for other processors.
    pub async fn resolve(&self, reference: &Reference) -> Result<Digest, Error> {
        Ok(self.pin(reference).await?.image)
    }

    /// Does the same, and also gives the name a digest.
    ///
    /// # Errors
    /// The same.
    pub async fn pin(&self, reference: &Reference) -> Result<Pinned, Error> {
        if let Some(image) = self.at_hand(reference) {
            return Ok(Pinned { image, name: reference.clone() });
        }
        let archived = Archived::look(reference).await?;
        let known = || {
            let image = self.inner.state().archives.image(archived.as_ref()?)?;
            Some(Pinned { image, name: reference.clone() })
        };
        if let Some(pinned) = known() {
            return Ok(pinned);
        }
        let _turn = self.inner.turn(reference).await;
        if let Some(pinned) = known() {
            return Ok(pinned);
        }
        let source = self.inner.source(reference, false).await?;
        let resolved = self.inner.resolve(reference, &source).await;
        source.close().await;
        let (named, image) = resolved?;
        if let Some(archived) = archived {
            self.inner.state().archives.remember(archived, image);
        }
        Ok(Pinned { image, name: reference.with_digest(named) })
    }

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
        let _turn = if self.image(image).is_none() { inner.turn(reference).await } else { None };
        if self.image(image).is_some() {
            let (inner, names) = (Arc::clone(inner), Names::of(reference, image));
            worker::run("record", move || inner.rename(image, names)).await?;
            return self.image(image).ok_or_else(|| gone(image));
        }
        let source = inner.source(reference, true).await?;
        let pulled = inner.pull(reference, image, &source, &mut progress).await;
        source.close().await;
        pulled?;
        self.image(image).ok_or_else(|| gone(image))
    }
}

/// What a name means.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pinned {
    /// The image for this machine's processor.
    pub image: Digest,
    /// The name with the digest that its tag leads to. It always means the same, and on machines with other processors the
    /// image that was built for those. Images on this machine's disk keep their names.
    pub name: Reference,
}

/// Somebody pruned it in this very moment.
fn gone(image: Digest) -> Error {
    Error::document(
        &image.to_string(),
        "it was removed while it was pulled; hold an image before you pull it",
    )
}

/// What an image is called when it is pulled.
struct Names {
    names: BTreeSet<String>,
    indexes: BTreeSet<Digest>,
}

impl Names {
    fn of(reference: &Reference, image: Digest) -> Self {
        Self {
            names: [reference.to_string()].into(),
            indexes: reference.digest().filter(|digest| *digest != image).into_iter().collect(),
        }
    }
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
    async fn turn(&self, reference: &Reference) -> Option<SemaphorePermit<'_>> {
        reference.archive()?;
        Some(self.archives.acquire().await.expect("never closed"))
    }

    async fn resolve(
        self: &Arc<Self>,
        reference: &Reference,
        source: &Source,
    ) -> Result<(Digest, Digest), Error> {
        let what = reference.to_string();
        let (mut digest, mut fetched) = self.first(reference, source).await?;
        let named = digest;
        for _ in 0..INDEXES_MAX {
            match Document::parse(&what, &fetched.bytes, fetched.media_type.as_deref())? {
                Document::Manifest(_) => return Ok((named, digest)),
                Document::Index(index) => digest = choose(&what, &index, &self.machine)?.digest,
            }
            fetched = self.manifest(digest, source).await?;
        }
        Err(Error::document(&what, "its indexes are nested too deeply"))
    }

    /// Gets an image that is not there.
    async fn pull(
        self: &Arc<Self>,
        reference: &Reference,
        image: Digest,
        source: &Source,
        progress: &mut (impl FnMut(Progress) + Send),
    ) -> Result<(), Error> {
        let what = format!("{}@{image}", source.name());
        let fetched = self.manifest(image, source).await?;
        let Document::Manifest(manifest) =
            Document::parse(&what, &fetched.bytes, fetched.media_type.as_deref())?
        else {
            return Err(Error::document(&what, "this is an index of several images; resolve its name first"));
        };
        let fetched = self.config(manifest.config, source).await?;
        let (config, layers) = configuration(&what, &fetched.bytes, &manifest, &self.machine)?;

        let kept = Kept::new(self, &layers);
        for round in 0.. {
            let prunings = self.state().prunings;
            let full = match self.layers(source, &manifest, &layers, progress).await {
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
        let (own, names) = (Arc::clone(self), Names::of(reference, image));
        worker::run("record", move || {
            // Needed until the image is written, even if nobody waits for that any more.
            let _kept = kept;
            let mut added = None;
            let layers = own.complete(layers, &mut added)?;
            let mut record =
                Record { names: names.names, indexes: names.indexes, layers, config, texts: Arc::default() };
            let mut state = own.state();
            // Somebody else can have pulled it as well, by another name.
            if let Some(known) = state.images.get(&image) {
                record.names.extend(known.names.iter().cloned());
                record.indexes.extend(&known.indexes);
            }
            own.disk.write_image(image, &record).map_err(|error| own.or_full(error))?;
            state.images.insert(image, record);
            drop(state);
            own.make_durable();
            Ok(())
        })
        .await
    }

    /// The image that a digest means, if it is there: its own, or that of an index that led to it.
    pub(super) fn known(&self, digest: Digest) -> Option<Digest> {
        let state = self.state();
        let through = |(_, record): &(&Digest, &Record)| record.indexes.contains(&digest);
        match state.images.contains_key(&digest) {
            true => Some(digest),
            false => state.images.iter().find(through).map(|(image, _)| *image),
        }
    }

    /// Fetches what a reference names: by digest, by tag, or the one that a directory has.
    async fn first(
        self: &Arc<Self>,
        reference: &Reference,
        source: &Source,
    ) -> Result<(Digest, Fetched), Error> {
        let (registry, digest) = match source {
            Source::Registry(registry) => (Arc::clone(registry), reference.digest()),
            Source::Local(local) => return Ok((local.first(), self.manifest(local.first(), source).await?)),
        };
        if let Some(digest) = digest {
            return Ok((digest, self.manifest(digest, source).await?));
        }
        let tag = reference.tag().to_owned();
        let flight =
            self.documents.join(format!("{}:{tag}", source.name()), &source.name(), |_| async move {
                let fetched = registry.manifest(&tag).await?;
                Ok((Digest::of(&fetched.bytes), fetched))
            });
        let (digest, fetched) = flight.outcome().await?;
        self.remember(digest, &fetched);
        Ok((digest, fetched))
    }

    /// Fetches a manifest or index by its digest.
    async fn manifest(self: &Arc<Self>, digest: Digest, source: &Source) -> Result<Fetched, Error> {
        let own = source.clone();
        self.once(digest, source, async move { own.manifest(digest).await }).await
    }

    async fn config(self: &Arc<Self>, blob: Blob, source: &Source) -> Result<Fetched, Error> {
        let own = source.clone();
        let fetch = async move { Ok(Fetched { bytes: own.config(blob).await?, media_type: None }) };
        self.once(blob.digest, source, fetch).await
    }

    /// Fetches a document, unless that was just done or is being done.
    async fn once(
        self: &Arc<Self>,
        digest: Digest,
        source: &Source,
        fetch: impl Future<Output = Result<Fetched, Error>> + Send + 'static,
    ) -> Result<Fetched, Error> {
        let flight = {
            let state = self.state();
            if let Some((_, fetched)) = state.recent.iter().find(|(known, _)| *known == digest) {
                return Ok(fetched.clone());
            }
            let (inner, key) = (Arc::clone(self), format!("{}@{digest}", source.name()));
            self.documents.join(key, &source.name(), |_| async move {
                let fetched = fetch.await?;
                inner.remember(digest, &fetched);
                Ok((digest, fetched))
            })
        };
        Ok(flight.outcome().await?.1)
    }

    fn remember(&self, digest: Digest, fetched: &Fetched) {
        let mut state = self.state();
        let is_new = state.recent.iter().all(|(known, _)| *known != digest);
        if is_new && fetched.bytes.len() <= RECENT_BYTES_MAX {
            state.recent.push_back((digest, fetched.clone()));
            let surplus = state.recent.len().saturating_sub(RECENT_MAX);
            state.recent.drain(..surplus);
        }
    }

    /// Gets the layers that are not there, side by side.
    async fn layers(
        self: &Arc<Self>,
        source: &Source,
        manifest: &Manifest,
        digests: &[Digest],
        progress: &mut (impl FnMut(Progress) + Send),
    ) -> Result<(), Error> {
        // An image can have the same layer twice.
        let wanted: HashMap<Digest, Blob> =
            digests.iter().copied().zip(manifest.layers.iter().copied()).collect();
        let begin = |(expected, blob)| Some((expected, blob, self.begin(source, expected, blob)?));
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
                        Err(_) if !flight.is_from(name) => match self.begin(source, expected, blob) {
                            Some(next) => flight = next,
                            None => return Ok(()),
                        },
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
        source: &Source,
        layer: Digest,
        blob: Blob,
    ) -> Option<Arc<Flight<Digest, LayerProgress>>> {
        let state = self.state();
        let work = |progress| Arc::clone(self).layer(source.clone(), blob, progress);
        (!state.layers.contains_key(&layer)).then(|| self.layers.join(blob.digest, &source.name(), work))
    }

    /// The layers that overlayfs needs for an image, lowest first: without those that a higher one hides altogether, and
    /// with one more if directories would otherwise have wrong owners or modes.
    fn complete(
        self: &Arc<Self>,
        mut layers: Vec<Digest>,
        pinned: &mut Option<Kept>,
    ) -> Result<Vec<Digest>, Error> {
        let paths: Vec<_> = layers.iter().map(|layer| self.disk.tree(*layer)).collect();
        let merged = Merged::open(&paths)?;
        for layer in 0..layers.len() {
            // Overlayfs does not look at this attribute of a layer's root.
            if merged.is_opaque(layer, b"")? {
                layers.drain(..layers.len() - 1 - layer);
                break;
            }
        }
        let merged = Merged::open(&paths[paths.len() - layers.len()..])?;
        let implied = layers.iter().rev().map(|layer| Ok(self.disk.implied(*layer)?.into_iter().collect()));
        let implied: Vec<HashSet<Vec<u8>>> = implied.collect::<Result<_, Error>>()?;
        let Some(archive) = implied::layer(&merged, &implied)? else { return Ok(layers) };
        let digest = Digest::of(&archive);
        layers.push(digest);
        *pinned = Some(Kept::new(self, &[digest]));
        if !self.state().layers.contains_key(&digest) {
            let file =
                in_memory(&archive).map_err(|source| Error::system("keep a layer of directories", source))?;
            self.unpack(Section::new(Arc::new(file), 0, archive.len() as u64), digest, &Arc::default())?;
        }
        Ok(layers)
    }

    /// Adds names to an image that is there, and notes its use.
    fn rename(&self, image: Digest, names: Names) -> Result<(), Error> {
        // Kept until the end, so that nobody removes the image meanwhile.
        let mut state = self.state();
        let Some(record) = state.images.get_mut(&image) else { return Ok(()) };
        let known = (record.names.len(), record.indexes.len());
        record.names.extend(names.names);
        record.indexes.extend(names.indexes);
        if known == (record.names.len(), record.indexes.len()) {
            self.disk.touch(image);
            return Ok(());
        }
        self.disk.write_image(image, record)
    }
}

/// A file that takes no room on the disk.
fn in_memory(bytes: &[u8]) -> io::Result<File> {
    let file = rustix::fs::memfd_create("proffer-layer", MemfdFlags::CLOEXEC)?;
    let mut file = File::from(file);
    file.write_all(bytes)?;
    Ok(file)
}
