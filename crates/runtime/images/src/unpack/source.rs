//! The bytes of a layer: read and decompressed on one thread, hashed and used on another.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Receiver, SyncSender};

use super::compression::decode;
use super::{Refusal, Watch};
use crate::digest::Hasher;

/// Decompressed at once. Files are written in pieces of up to this size.
const CHUNK_BYTES: usize = 256 << 10;
/// Decompressed ahead.
const CHUNKS_MAX: usize = 4;

/// Part of a file, read from its beginning.
#[derive(Debug)]
pub(crate) struct Section {
    file: Arc<File>,
    at: u64,
    end: u64,
    watch: Option<Arc<Watch>>,
}

/// Why bytes stopped coming, inside an [`io::Error`].
#[derive(Debug, thiserror::Error)]
pub(super) enum Stop {
    #[error(transparent)]
    Refused(Refusal),
    #[error("cancelled")]
    Cancelled,
}

impl Section {
    pub(crate) fn new(file: Arc<File>, offset: u64, bytes: u64) -> Self {
        Self { file, at: offset, end: offset.saturating_add(bytes), watch: None }
    }

    pub(crate) fn len(&self) -> u64 {
        self.end - self.at
    }
}

impl Read for Section {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = usize::try_from(self.end - self.at).unwrap_or(usize::MAX);
        let length = buffer.len().min(left);
        let read = self.file.read_at(&mut buffer[..length], self.at)?;
        if read == 0 && length > 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the file became shorter"));
        }
        self.at += read as u64;
        if let Some(watch) = &self.watch {
            watch.bytes.fetch_add(read as u64, Ordering::Relaxed);
            if watch.cancelled.load(Ordering::Relaxed) {
                return Err(io::Error::other(Stop::Cancelled));
            }
        }
        Ok(read)
    }
}

/// The decompressed bytes, counted and hashed as they are used.
pub(crate) struct Chunks {
    chunks: Receiver<io::Result<Vec<u8>>>,
    used: SyncSender<Vec<u8>>,
    chunk: Vec<u8>,
    at: usize,
    hasher: Hasher,
    left: u64,
    bytes_max: u64,
}

impl Chunks {
    /// Also gives what has to run on another thread. It ends when the chunks are dropped.
    pub(crate) fn of(
        mut section: Section,
        bytes_max: u64,
        watch: &Arc<Watch>,
    ) -> (Self, impl FnOnce() + Send + 'static) {
        section.watch = Some(Arc::clone(watch));
        Self::of_stream(Box::new(section), bytes_max)
    }

    /// The same for bytes that are not in a file.
    pub(super) fn of_stream(
        input: Box<dyn Read + Send>,
        bytes_max: u64,
    ) -> (Self, impl FnOnce() + Send + 'static) {
        let (full, chunks) = mpsc::sync_channel(CHUNKS_MAX);
        let (used, empty) = mpsc::sync_channel(CHUNKS_MAX + 2);
        let chunks = Self {
            chunks,
            used,
            chunk: Vec::new(),
            at: 0,
            hasher: Hasher::default(),
            left: bytes_max,
            bytes_max,
        };
        (chunks, move || work(input, &full, &empty))
    }

    /// Refuses to go on if this many further bytes would be too many.
    pub(super) fn expect(&self, bytes: u64) -> Result<(), Refusal> {
        let there = (self.chunk.len() - self.at) as u64;
        if bytes > self.left.saturating_add(there) { Err(Refusal::Bytes(self.bytes_max)) } else { Ok(()) }
    }

    /// The hash of all bytes, which must have been read to their end.
    pub(super) fn into_hasher(self) -> Hasher {
        self.hasher
    }
}

fn work(input: Box<dyn Read + Send>, full: &SyncSender<io::Result<Vec<u8>>>, empty: &Receiver<Vec<u8>>) {
    let mut input = match decode(BufReader::with_capacity(CHUNK_BYTES, input)) {
        Ok(input) => input,
        Err(error) => {
            let _ = full.send(Err(error));
            return;
        }
    };
    loop {
        // Buffers come back: new ones would have to be zeroed by the kernel.
        let mut chunk = empty.try_recv().unwrap_or_default();
        chunk.resize(CHUNK_BYTES, 0);
        let mut length = 0;
        let ended = loop {
            if length == CHUNK_BYTES {
                break Ok(false);
            }
            match input.read(&mut chunk[length..]) {
                Ok(0) => break Ok(true),
                Ok(read) => length += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => break Err(error),
            }
        };
        chunk.truncate(length);
        // Whoever does not take it has ended.
        if length > 0 && full.send(Ok(chunk)).is_err() {
            return;
        }
        match ended {
            Ok(false) => {}
            Ok(true) => return,
            Err(error) => {
                let _ = full.send(Err(error));
                return;
            }
        }
    }
}

impl BufRead for Chunks {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.at == self.chunk.len() {
            let next = match self.chunks.recv() {
                Ok(next) => next?,
                Err(_) => Vec::new(),
            };
            self.left = self
                .left
                .checked_sub(next.len() as u64)
                .ok_or_else(|| io::Error::other(Stop::Refused(Refusal::Bytes(self.bytes_max))))?;
            self.hasher.update(&next);
            let used = std::mem::replace(&mut self.chunk, next);
            self.at = 0;
            // A full channel means that there are enough.
            let _ = self.used.try_send(used);
        }
        Ok(&self.chunk[self.at..])
    }

    fn consume(&mut self, bytes: usize) {
        self.at += bytes;
    }
}

impl Read for Chunks {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let there = self.fill_buf()?;
        let length = there.len().min(buffer.len());
        buffer[..length].copy_from_slice(&there[..length]);
        self.consume(length);
        Ok(length)
    }
}
