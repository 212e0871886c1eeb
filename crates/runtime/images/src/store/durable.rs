//! Makes layers durable while they are already in use.
//!
//! To wait until a layer has reached the disk would take as long as unpacking it, and much longer while a task writes: the
//! kernel writes a file system's oldest data first, whoever it belongs to. A container needs none of that, as it ends
//! with the machine.
//!
//! What makes them durable is a sync of the whole disk, during which everybody's fsync(2) waits. So it begins only when the
//! tasks for which an image was pulled have long started, and the kernel has written most of it by itself.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use rustix::fs::{Mode, OFlags};

use super::Inner;
use super::disk::DURABLE;
use crate::digest::Digest;
use crate::fault;
use crate::unpack::disk_bytes;

impl Inner {
    /// Begins to make all layers durable that are not yet.
    pub(super) fn make_durable(self: &Arc<Self>) {
        let mut state = self.state();
        if state.syncing || state.volatile().next().is_none() {
            return;
        }
        let (store, leisure) = (Arc::downgrade(self), self.leisure);
        let started =
            thread::Builder::new().name("images-sync".to_owned()).spawn(move || work(&store, leisure));
        match started {
            Ok(_) => state.syncing = true,
            Err(error) => tracing::warn!(%error, "image layers are not durable until the next pull"),
        }
    }
}

#[cfg(test)]
impl crate::Store {
    /// Whether a crash of the machine would lose nothing.
    pub(crate) fn is_durable(&self) -> bool {
        self.inner.state().volatile().next().is_none()
    }
}

/// Goes on until nothing is left to do, or the store is closed: its next owner continues.
fn work(store: &Weak<Inner>, leisure: Duration) {
    loop {
        thread::sleep(leisure);
        let Some(inner) = store.upgrade() else { return };
        let mut state = inner.state();
        let layers: Vec<Digest> = state.volatile().collect();
        if layers.is_empty() {
            state.syncing = false;
            return;
        }
        // Layers are removed only with the state locked, so all of them are there.
        let open = |layer| inner.disk.layer(layer).map(|directory| (layer, directory));
        let opened: io::Result<Vec<(Digest, File)>> = layers.into_iter().map(open).collect();
        drop(state);
        drop(inner);
        let sizes = opened.and_then(|layers| sync(&layers));

        let Some(inner) = store.upgrade() else { return };
        let mut state = inner.state();
        match sizes {
            Ok(sizes) => {
                for (layer, bytes) in sizes {
                    // It can have been removed meanwhile.
                    if let Some(known) = state.layers.get_mut(&layer) {
                        *known = Some(bytes);
                    }
                }
            }
            Err(error) => {
                tracing::warn!(%error, "image layers are not durable until the next pull");
                state.syncing = false;
                return;
            }
        }
    }
}

/// Waits until layers are on the disk, and marks them. They are opened before: what has a layer's name now could be
/// another one.
fn sync(layers: &[(Digest, File)]) -> io::Result<Vec<(Digest, u64)>> {
    fault::step("sync");
    if let Some((_, any)) = layers.first() {
        rustix::fs::syncfs(any)?;
    }
    let mark = |(layer, directory): &(Digest, File)| match mark(directory) {
        // It was removed meanwhile.
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        marked => Some(marked.map(|bytes| (*layer, bytes))),
    };
    layers.iter().filter_map(mark).collect()
}

fn mark(layer: &File) -> io::Result<u64> {
    let bytes = disk_bytes(layer.as_fd(), "tree")?;
    let flags = OFlags::CREATE | OFlags::WRONLY | OFlags::TRUNC | OFlags::CLOEXEC;
    let file = rustix::fs::openat(layer, DURABLE, flags, Mode::from_raw_mode(0o600))?;
    let mut file = File::from(file);
    file.write_all(bytes.to_string().as_bytes())?;
    file.sync_all()?;
    layer.sync_all()?;
    fault::step("layer durable");
    Ok(bytes)
}
