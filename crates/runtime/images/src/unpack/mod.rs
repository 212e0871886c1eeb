//! Unpacks a layer into a directory, as overlayfs wants it.
//!
//! A layer is a tar archive made by a stranger, and root unpacks it. So:
//!
//! - **Paths** are resolved by the kernel below the directory (`openat2` with `RESOLVE_IN_ROOT`), relative to
//!   descriptors. A name with `..` is refused; links of the layer lead to where they would lead inside a container. The
//!   last part of a name is never followed: what is there is replaced.
//! - **Hard links** lead to files of the same layer, or the layer is refused.
//! - **Devices** are left out. Images made by `debootstrap` and its like have the usual ones in `/dev`, where a container
//!   gets a directory of its own anyway.
//! - **Owners, modes and times** are kept, with setuid and setgid: the layers' directory is root's alone, and a
//!   container's root is to be mounted with `nosuid`.
//! - **Owners above 65535** become 65534 ([`container_id`]).
//! - **Extended attributes**: `user.*` and `security.capability` are kept, as those belong to programs. Others belong to
//!   the machine; `trusted.overlay.*` and `user.overlay.*` would let a layer speak to overlayfs.
//! - **Whiteouts** (`.wh.NAME`) become character devices 0:0, and opaque directories (`.wh..wh..opq`) get the attribute
//!   `trusted.overlay.opaque`.
//! - **Limits** are in [`Limits`].

mod archive;
mod attributes;
mod compression;
mod restore;
mod source;
mod tree;
mod walk;

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;

use rustix::fs::StatVfs;

use crate::digest::Digest;
use crate::document::DOCUMENT_BYTES_MAX;
use crate::fault;

pub(crate) use archive::{Archive, EXTENTS_MAX, Entry, Kind, Time};
pub(crate) use attributes::{Attributes, OPAQUE, attributes};
pub use restore::{RestoreError, restore};
pub(crate) use source::{Chunks, Section};
use tree::Tree;
pub(crate) use tree::{DEPTH_MAX, PATH_BYTES_MAX};
pub(crate) use walk::disk_bytes;

/// The id that a user or group of an image has in a container. A container's user namespace has the ids 0 to 65535, and not
/// even its root could use a file of another owner. Archives made on Windows or in a directory domain have such owners.
pub(crate) fn container_id(id: u32) -> u32 {
    const NOBODY: u32 = 65_534;
    if id > u32::from(u16::MAX) { NOBODY } else { id }
}

/// What a layer may have at most.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Files, directories and links. A whole desktop system has half a million.
    pub(crate) entries: u64,
    /// Of the archive. Layers with language models have tens of gigabytes.
    pub(crate) bytes: u64,
    /// What every layer may unpack to, however small it is…
    pub(crate) small_bytes: u64,
    /// …and how many times its compressed length beyond that. Programs and data shrink to a half or a tenth, and gzip
    /// shrinks zeroes to a thousandth.
    pub(crate) ratio: u64,
    /// Longer files are made without their content.
    pub(crate) contents_max: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self { entries: 2_000_000, bytes: 256 << 30, small_bytes: 2 << 30, ratio: 50, contents_max: u64::MAX }
    }
}

impl Limits {
    /// What a compressed archive may unpack to.
    pub(crate) fn bytes_max(&self, compressed: u64) -> u64 {
        self.bytes.min(self.small_bytes.saturating_add(compressed.saturating_mul(self.ratio)))
    }
}

/// Why a layer is not unpacked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// One entry of the archive cannot be unpacked, or must not.
    #[error("{entry:?} {why}")]
    Entry {
        /// Its name, perhaps shortened.
        entry: String,
        why: &'static str,
    },
    /// The archive ends too early, or is none.
    #[error("its archive is damaged: {0}")]
    Damaged(String),
    /// It is compressed in a way that is not supported.
    #[error("it is compressed with {0}; only gzip, zstd, bzip2 and xz are supported")]
    Compression(&'static str),
    /// It has more entries than any real archive.
    #[error("it has more than {0} files and directories")]
    Entries(u64),
    /// It is larger than any real archive, or shrinks as only zeroes do.
    #[error("it unpacks to more than {0} bytes, the limit for its compressed size")]
    Bytes(u64),
}

impl Refusal {
    pub(crate) fn entry(name: &[u8], why: &'static str) -> Self {
        let entry: String = String::from_utf8_lossy(name).chars().take(200).collect();
        Self::Entry { entry, why }
    }
}

/// Why unpacking ended early.
#[derive(Debug)]
pub(crate) enum Failure {
    Refused(Refusal),
    /// The disk has less room than is to be left.
    Full,
    /// Nobody waits for the layer any more.
    Cancelled,
    /// A system call failed that should not, whatever is in the layer.
    Io {
        operation: &'static str,
        source: io::Error,
    },
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// Errors of reading the archive. Those of writing are made with [`failed`].
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.downcast::<source::Stop>() {
            Ok(source::Stop::Refused(refusal)) => Self::Refused(refusal),
            Ok(source::Stop::Cancelled) => Self::Cancelled,
            Err(error) => Self::Refused(Refusal::Damaged(error.to_string())),
        }
    }
}

/// The failure of a system call.
fn failed(operation: &'static str) -> impl Fn(rustix::io::Errno) -> Failure {
    move |errno| match errno {
        rustix::io::Errno::NOSPC | rustix::io::Errno::DQUOT => Failure::Full,
        _ => Failure::Io { operation, source: errno.into() },
    }
}

/// What is free of a disk (bytes). Where files can run out, their share counts if it is smaller: without room for one more
/// file, a disk is full.
pub(crate) fn free_bytes(disk: &StatVfs) -> u64 {
    let bytes = |blocks: u64| u128::from(blocks) * u128::from(disk.f_frsize);
    // Some file systems make room for files as they need it, and say that they have none.
    let for_files = (bytes(disk.f_blocks) * u128::from(disk.f_favail)).checked_div(disk.f_files.into());
    bytes(disk.f_bavail).min(for_files.unwrap_or(u128::MAX)).try_into().unwrap_or(u64::MAX)
}

/// How far an unpacking is, and whether it is still wanted.
#[derive(Debug, Default)]
pub(crate) struct Watch {
    /// Of the compressed layer.
    pub(crate) bytes: AtomicU64,
    pub(crate) cancelled: AtomicBool,
}

/// An unpacked layer.
#[derive(Debug)]
pub(crate) struct Unpacked {
    /// The digest of the uncompressed archive.
    pub(crate) digest: Digest,
    /// Directories that the archive implies by what is in them, and says nothing else of.
    pub(crate) implied: Vec<Vec<u8>>,
}

/// Where an archive is unpacked.
pub(crate) struct Target {
    /// An empty directory, to which nobody else has access.
    pub(crate) root: OwnedFd,
    /// Gets directories that the archive replaces. The caller removes it.
    pub(crate) trash: OwnedFd,
    /// Bytes of the disk that are left free.
    pub(crate) reserve: u64,
}

/// Unpacks a layer. It is durable only when the kernel has written it.
pub(crate) fn unpack(
    layer: Section,
    target: Target,
    limits: &Limits,
    watch: &Arc<Watch>,
) -> Result<Unpacked, Failure> {
    let (tree, digest) = extract(layer, target, limits, watch)?;
    let (root, directories) = tree.finish();
    Ok(Unpacked { digest, implied: walk::settle(&root, &directories)? })
}

/// Unpacks an archive with images in it, only to read it. Without `contents`, long files are there with their length
/// and nothing in them.
pub(crate) fn spread(
    archive: Section,
    target: Target,
    limits: &Limits,
    contents: bool,
) -> Result<(), Failure> {
    let contents_max = if contents { u64::MAX } else { DOCUMENT_BYTES_MAX as u64 };
    let limits = Limits { contents_max, ..*limits };
    extract(archive, target, &limits, &Arc::default()).map(|_| ())
}

fn extract(
    archive: Section,
    target: Target,
    limits: &Limits,
    watch: &Arc<Watch>,
) -> Result<(Tree, Digest), Failure> {
    let bytes_max = limits.bytes_max(archive.len());
    let (chunks, decoder) = Chunks::of(archive, bytes_max, watch);
    // Decompression takes about as long as everything else.
    let decoder = thread::Builder::new().name("images-decode".to_owned()).spawn(decoder);
    let decoder = decoder.map_err(|source| Failure::Io { operation: "start a thread", source })?;
    let extracted = extract_chunks(chunks, target, limits);
    // It has the archive open, which the caller may want to remove. A damaged archive is all that its panic could mean.
    let _ = decoder.join();
    extracted
}

fn extract_chunks(chunks: Chunks, target: Target, limits: &Limits) -> Result<(Tree, Digest), Failure> {
    let mut archive = Archive::new(chunks);
    let mut tree = Tree::new(target, *limits)?;
    while let Some(mut entry) = archive.next()? {
        fault::step("entry");
        (entry.uid, entry.gid) = (container_id(entry.uid), container_id(entry.gid));
        tree.add(&entry, &mut archive)?;
    }
    Ok((tree, archive.finish()?.digest()))
}
