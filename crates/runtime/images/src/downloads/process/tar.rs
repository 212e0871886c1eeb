//! Unpacks tar archives, whatever they are compressed with.

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;

use super::super::FILE_BYTES_MAX;
use super::super::message::{Failure, Report};
use super::system;
use super::tree::{Tree, parts, refused};
use crate::unpack::{self, Archive, Chunks, Entry, Kind, Limits, Refusal, Section, Watch};

/// Unpacks the archive below `base`.
pub(super) fn unpack(
    file: File,
    bytes: u64,
    base: &[Vec<u8>],
    tree: &mut Tree<'_, '_>,
) -> Result<(), Failure> {
    let is_page = is_page(&file);
    let watch = Arc::new(Watch::default());
    let section = Section::new(Arc::new(file), 0, bytes);
    let (chunks, decoder) = Chunks::of(section, Limits::default().bytes_max(bytes), &watch);
    // Decompression takes about as long as everything else.
    thread::Builder::new().spawn(decoder).map_err(|error| system("start a thread", error))?;

    let mut archive = Archive::new(chunks);
    let first = archive.next().map_err(|failure| match failure {
        unpack::Failure::Refused(Refusal::Damaged(_)) if is_page => {
            Failure::Archive("the server sent a web page; use the URL of the file itself".to_owned())
        }
        unpack::Failure::Refused(Refusal::Damaged(why)) => {
            Failure::Archive(format!("it is not a tar or zip archive: {why}"))
        }
        other => other.into(),
    })?;
    let mut next = first;
    while let Some(entry) = next {
        add(&entry, &mut archive, base, tree)?;
        tree.reporter.tell(&Report::Bytes(watch.bytes.load(Ordering::Relaxed)));
        next = archive.next()?;
    }
    // A damaged end shows only when it is read.
    archive.finish()?;
    Ok(())
}

/// Servers answer with a page when they want a password, or have moved the file.
fn is_page(file: &File) -> bool {
    use std::os::unix::fs::FileExt;
    let mut head = [0; 256];
    let read = file.read_at(&mut head, 0).unwrap_or_default();
    let head = String::from_utf8_lossy(&head[..read]).trim_start().to_ascii_lowercase();
    head.starts_with("<!doctype html") || head.starts_with("<html")
}

fn add(
    entry: &Entry,
    archive: &mut Archive,
    base: &[Vec<u8>],
    tree: &mut Tree<'_, '_>,
) -> Result<(), Failure> {
    let below = |name: &[u8]| parts(name).map(|parts| [base, &parts].concat());
    let path =
        below(&entry.path).map_err(|why| Failure::Archive(Refusal::entry(&entry.path, why).to_string()))?;
    match entry.kind {
        Kind::Directory => tree.directory(&path, entry.mode),
        Kind::File => write(entry, archive, &path, tree),
        Kind::SymbolicLink => tree.symbolic_link(&path, &entry.link),
        Kind::HardLink => {
            let target = below(&entry.link);
            tree.hard_link(&path, &target.map_err(|_| refused(&path, "is a hard link out of the archive"))?)
        }
        Kind::Fifo | Kind::Device => Ok(()),
    }
}

fn write(
    entry: &Entry,
    archive: &mut Archive,
    path: &[Vec<u8>],
    tree: &mut Tree<'_, '_>,
) -> Result<(), Failure> {
    if entry.bytes > FILE_BYTES_MAX {
        return Err(refused(path, "exceeds the maximum file size"));
    }
    let file = tree.file(path)?;
    let whole = [(0, entry.bytes)];
    for (start, length) in entry.extents.as_deref().unwrap_or(&whole) {
        let (mut at, end) = (*start, start + length);
        while at < end {
            let data = archive.data()?;
            let data = &data[..data.len().min(usize::try_from(end - at).unwrap_or(usize::MAX))];
            tree.write(&file, data, at)?;
            at += data.len() as u64;
            let length = data.len();
            archive.used(length);
        }
    }
    if entry.extents.is_some() {
        // It can end in a hole.
        file.set_len(entry.bytes).map_err(|error| system("write a file", error))?;
    }
    tree.finish(&file, entry.mode, Some(entry.mtime))
}

impl From<unpack::Failure> for Failure {
    fn from(failure: unpack::Failure) -> Self {
        match failure {
            unpack::Failure::Refused(refusal) => Self::Archive(refusal.to_string()),
            unpack::Failure::Full => Self::Full,
            unpack::Failure::Cancelled => Self::Cancelled,
            unpack::Failure::Io { operation, source } => system(operation, source),
        }
    }
}
