//! Downloads a blob into a file, and goes on where an earlier attempt or process stopped.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use http::StatusCode;
use http::header::{CONTENT_LENGTH, CONTENT_RANGE};
use rustix::fs::FlockOperation;
use tokio::sync::mpsc;

use super::http::{Answer, Pace};
use super::registry::Registry;
use crate::digest::Hasher;
use crate::document::Blob;
use crate::{Error, fault, worker};

/// Attempts in a row that bring no new byte before the download is given up.
const ATTEMPTS: u32 = 3;
/// Pieces from the network that wait for the disk.
const PIECES_MAX: usize = 16;

/// What is there of a blob. The file is locked: another download of the same blob waits, and then finds more.
struct Part {
    file: File,
    path: PathBuf,
    hasher: Hasher,
    bytes: u64,
}

/// Downloads a blob to `path` and verifies it. `done` counts the bytes that are there.
pub(crate) async fn download(
    registry: &Registry,
    blob: Blob,
    path: PathBuf,
    done: &AtomicU64,
) -> Result<Arc<File>, Error> {
    let what = format!("{}@{}", registry.name(), blob.digest);
    let mut part = worker::run("download", move || Part::open(path, blob.bytes)).await?;
    let mut from_before = part.bytes > 0;
    let mut failures = 0;
    let mut pace = Pace::default();
    loop {
        done.store(part.bytes, Ordering::Relaxed);
        let before = part.bytes;
        let mut ended = Ok(());
        if part.bytes < blob.bytes {
            match registry.blob(blob.digest, part.bytes).await {
                Ok(answer) => (part, ended) = receive(answer, part, blob, &what, done, &mut pace).await?,
                Err(error) => ended = Err(error),
            }
        }
        match ended {
            Ok(()) if part.bytes == blob.bytes => {
                let found = part.hasher.clone().digest();
                if found == blob.digest {
                    return Ok(Arc::new(part.file));
                }
                // What another process left could have been damaged by a crash of the machine.
                part = worker::run("download", move || part.restart()).await?;
                if !std::mem::take(&mut from_before) {
                    return Err(Error::Mismatch { what, expected: blob.digest, found });
                }
            }
            Err(error) if !error.is_temporary() => return Err(error),
            // An answer that ends too early, without an error, is one all the same.
            short => {
                failures = if part.bytes > before { 1 } else { failures + 1 };
                if failures == ATTEMPTS {
                    let short = short.err();
                    return Err(short.unwrap_or(Error::Length {
                        what,
                        expected: blob.bytes,
                        found: part.bytes,
                    }));
                }
                registry.pause(failures).await;
            }
        }
    }
}

/// Writes the body of an answer, on a thread of its own. Gives the part back, and how the answer ended.
async fn receive(
    mut answer: Answer,
    mut part: Part,
    blob: Blob,
    what: &str,
    done: &AtomicU64,
    pace: &mut Pace,
) -> Result<(Part, Result<(), Error>), Error> {
    // A server that does not know ranges begins again, and so does a hasher.
    let skip = match answer.head.status {
        StatusCode::PARTIAL_CONTENT if begins_at(&answer, part.bytes) => 0,
        StatusCode::PARTIAL_CONTENT => {
            return Err(Error::document(what, "the registry sent a different range than requested"));
        }
        _ => part.bytes,
    };
    let announced =
        answer.head.headers.get(CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
    let total = announced.map(|length| length.saturating_add(part.bytes - skip));
    if let Some(found) = total.filter(|total| *total != blob.bytes) {
        return Err(Error::Length { what: what.to_owned(), expected: blob.bytes, found });
    }

    let (pieces, received) = mpsc::channel::<Bytes>(PIECES_MAX);
    let mut at = part.bytes - skip;
    let writer = worker::run("download", move || {
        let written = part.write(received);
        Ok((part, written))
    });
    let read = async move {
        loop {
            let Some(mut piece) = answer.paced_chunk(pace).await? else { return Ok(()) };
            let known = skip.saturating_sub(at).min(piece.len() as u64);
            at += piece.len() as u64;
            if at > blob.bytes {
                return Err(Error::Length { what: what.to_owned(), expected: blob.bytes, found: at });
            }
            let piece = piece.split_off(usize::try_from(known).expect("no more than its length"));
            done.fetch_add(piece.len() as u64, Ordering::Relaxed);
            // The writer ends early only with an error, which is reported below.
            if pieces.send(piece).await.is_err() {
                return Ok(());
            }
        }
    };
    let (written, ended) = futures_util::future::join(writer, read).await;
    let (part, written) = written?;
    written?;
    Ok((part, ended))
}

fn begins_at(answer: &Answer, byte: u64) -> bool {
    let range = answer.head.headers.get(CONTENT_RANGE).and_then(|value| value.to_str().ok());
    range.is_some_and(|range| range.starts_with(&format!("bytes {byte}-")))
}

impl Part {
    /// Opens or creates the file, waits until nobody else writes it, and hashes what is there.
    fn open(path: PathBuf, bytes_max: u64) -> Result<Self, Error> {
        let file = loop {
            let mut options = OpenOptions::new();
            let file = options.read(true).append(true).create(true).mode(0o600).open(&path);
            let file = file.map_err(|source| Error::path("create", &path, source))?;
            rustix::fs::flock(&file, FlockOperation::LockExclusive)
                .map_err(|source| Error::path("lock", &path, source))?;
            // Who had it before may have finished with it, and removed it.
            if file.metadata().is_ok_and(|metadata| metadata.nlink() > 0) {
                break file;
            }
        };
        fault::step("part opened");
        let mut part = Self { file, path, hasher: Hasher::default(), bytes: 0 };
        let mut buffer = vec![0; 256 << 10];
        loop {
            match part.file.read(&mut buffer) {
                Ok(0) => return Ok(part),
                Ok(read) => {
                    part.hasher.update(&buffer[..read]);
                    part.bytes += read as u64;
                }
                Err(source) => return Err(Error::path("read", &part.path, source)),
            }
            if part.bytes > bytes_max {
                return part.restart();
            }
        }
    }

    fn write(&mut self, mut pieces: mpsc::Receiver<Bytes>) -> Result<(), Error> {
        while let Some(piece) = pieces.blocking_recv() {
            fault::step("piece");
            self.file.write_all(&piece).map_err(|source| written(&self.path, source))?;
            self.hasher.update(&piece);
            self.bytes += piece.len() as u64;
        }
        Ok(())
    }

    fn restart(mut self) -> Result<Self, Error> {
        self.file.set_len(0).map_err(|source| Error::path("empty", &self.path, source))?;
        self.hasher = Hasher::default();
        self.bytes = 0;
        Ok(self)
    }
}

fn written(path: &Path, source: io::Error) -> Error {
    if source.kind() == io::ErrorKind::StorageFull {
        // What is there helps nobody while there is no room for the rest.
        let _ = std::fs::remove_file(path);
    }
    Error::path("write", path, source)
}
