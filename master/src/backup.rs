//! The file of a backup: the whole replicated state at one index of the log.
//!
//! It begins with `PROFFERB`, the version (2 bytes), the term of the last entry (8) and, from version 2, the time at which it
//! was saved (8, milliseconds since 1970). Each snapshot segment follows behind its length (4). After a length of 0 comes the
//! SHA-256 of everything before. All numbers are little-endian.
//!
//! In version 3, which a secured cluster writes, the first segment is a [`Summary`] in JSON, and the others are encrypted with
//! the cluster key.

use std::io::{self, Read};

use bytes::Bytes;
use proffer_identity::seal::{ClusterKey, Context, key_number};
use proffer_records::text::now_ms;
use proffer_registry::Registry;
use proffer_types::{ClusterId, level};
use proffer_wire::log::{decode_segment, encode_segment};
use sha2::{Digest, Sha256};

use crate::recovery::Summary;

const MAGIC: &[u8; 8] = b"PROFFERB";
const VERSION: u16 = 3;
const VERSION_UNENCRYPTED: u16 = 2;
/// Written until the upgrade to 0.3 is finished, so that a master that is downgraded can still restore it.
const VERSION_WITHOUT_TIME: u16 = 1;
const DIGEST_BYTES: usize = 32;
/// A segment has about a thousand records.
const SEGMENT_BYTES_MAX: usize = 1 << 30;

/// Why a file is no backup that can be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read it")]
    Io(#[from] io::Error),
    #[error("not a proffer backup: create one with `proffer admin snapshot save`")]
    Other,
    #[error(
        "it was written by a newer version of proffer (format {found}; this release supports up to {VERSION})"
    )]
    Newer { found: u16 },
    #[error("the backup is truncated or damaged: copy it again")]
    Short,
    #[error("the backup is damaged: its checksum does not match. Copy it again")]
    Damaged,
    #[error("it is encrypted with recovery key {0}")]
    Encrypted(u32),
    /// A segment of another version, or a state that contradicts itself.
    #[error("its state cannot be read: {0}")]
    State(String),
}

/// Encodes a backup and passes it on piece by piece, until `write` says that nobody reads it any more.
pub(crate) fn encode(
    registry: &Registry,
    term: u64,
    key: Option<&ClusterKey>,
    mut write: impl FnMut(Bytes) -> bool,
) {
    let mut hash = Sha256::new();
    let head = if registry.level() >= level::V0_3 {
        let version = if key.is_some() { VERSION } else { VERSION_UNENCRYPTED };
        [&MAGIC[..], &version.to_le_bytes(), &term.to_le_bytes(), &now_ms().to_le_bytes()].concat()
    } else {
        [&MAGIC[..], &VERSION_WITHOUT_TIME.to_le_bytes(), &term.to_le_bytes()].concat()
    };
    let cluster = registry.cluster().unwrap_or_default();
    let summary = key.map(|_| serde_json::to_vec(&Summary::of(registry)).expect("texts and numbers").into());
    let segments = registry.image().zip(0..).map(|(segment, index)| {
        let bytes = encode_segment(&segment, registry.level());
        key.map_or_else(|| bytes.clone(), |key| key.seal(&context(cluster, index), &bytes).into())
    });
    let segments = summary.into_iter().chain(segments).flat_map(|bytes: Bytes| {
        let length = u32::try_from(bytes.len()).expect("segments are small").to_le_bytes();
        [Bytes::copy_from_slice(&length), bytes]
    });
    let end = Bytes::from_static(&[0; 4]);
    for piece in std::iter::once(Bytes::from(head)).chain(segments).chain([end]) {
        hash.update(&piece);
        if !write(piece) {
            return;
        }
    }
    write(Bytes::copy_from_slice(&hash.finalize()));
}

fn context(cluster: ClusterId, segment: u64) -> Context<'static> {
    Context { cluster, kind: "backup", name: "", version: segment }
}

/// The content of a backup.
#[derive(Debug)]
pub struct Backup {
    pub registry: Registry,
    /// The term of its last entry.
    pub term: u64,
    /// When it was saved, in milliseconds since 1970; `None` in the first format.
    pub saved_ms: Option<u64>,
}

/// A backup whose checksum is verified.
pub(crate) struct Verified {
    pub(crate) term: u64,
    pub(crate) saved_ms: Option<u64>,
    /// Present if it is encrypted.
    pub(crate) encrypted: Option<(ClusterId, Summary)>,
    segments: Vec<Vec<u8>>,
}

/// Reads a backup that is not encrypted.
///
/// # Errors
/// See [`Error`].
pub fn read(file: impl Read) -> Result<Backup, Error> {
    verify(file)?.decode(&[])
}

pub(crate) fn verify(mut file: impl Read) -> Result<Verified, Error> {
    let mut hash = Sha256::new();
    let mut take = |length: usize| -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        file.by_ref().take(length as u64).read_to_end(&mut bytes)?;
        if bytes.len() < length { Err(Error::Short) } else { Ok(bytes) }
    };
    let magic = take(MAGIC.len())
        .map_err(|error| if matches!(error, Error::Short) { Error::Other } else { error })?;
    if magic != MAGIC {
        return Err(Error::Other);
    }
    let head = take(10)?;
    let version = u16::from_le_bytes([head[0], head[1]]);
    if !(VERSION_WITHOUT_TIME..=VERSION).contains(&version) {
        return Err(Error::Newer { found: version });
    }
    let term = u64::from_le_bytes(head[2..].try_into().expect("eight bytes"));
    hash.update(&magic);
    hash.update(&head);
    let saved = if version == VERSION_WITHOUT_TIME { Vec::new() } else { take(8)? };
    hash.update(&saved);
    let saved_ms = saved.try_into().ok().map(u64::from_le_bytes);
    let mut segments = Vec::new();
    loop {
        let length = take(4)?;
        hash.update(&length);
        let length = u32::from_le_bytes(length.try_into().expect("four bytes")) as usize;
        if length == 0 {
            break;
        }
        if length > SEGMENT_BYTES_MAX {
            return Err(Error::Damaged);
        }
        let bytes = take(length)?;
        hash.update(&bytes);
        segments.push(bytes);
    }
    if take(DIGEST_BYTES)? != hash.finalize().as_slice() {
        return Err(Error::Damaged);
    }
    let mut encrypted = None;
    if version == VERSION && !segments.is_empty() {
        let summary: Summary =
            serde_json::from_slice(&segments.remove(0)).map_err(|error| Error::State(error.to_string()))?;
        encrypted = Some((summary.cluster_id.parse().map_err(|_| Error::Damaged)?, summary));
    }
    Ok(Verified { term, saved_ms, encrypted, segments })
}

impl Verified {
    /// Decodes the state, with the one of `keys` that decrypts it.
    pub(crate) fn decode(self, keys: &[ClusterKey]) -> Result<Backup, Error> {
        let Self { term, saved_ms, encrypted, mut segments } = self;
        if let Some((cluster, _)) = encrypted {
            let first = segments.first().ok_or(Error::Damaged)?;
            let number = key_number(first).ok_or(Error::Damaged)?;
            let key = keys.iter().find(|key| key.open(&context(cluster, 0), first).is_ok());
            let key = key.ok_or(Error::Encrypted(number))?;
            for (segment, index) in segments.iter_mut().zip(0..) {
                *segment = key.open(&context(cluster, index), segment).map_err(|_| Error::Damaged)?.to_vec();
            }
        }
        let decoded: Result<Vec<_>, _> = segments.iter().map(|bytes| decode_segment(bytes)).collect();
        let registry = Registry::from_image(decoded.map_err(|error| Error::State(error.to_string()))?);
        // What exactly contradicts what is the error's source.
        let registry = registry.map_err(|error| Error::State(format!("{:#}", anyhow::Error::new(error))))?;
        Ok(Backup { registry, term, saved_ms })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup() -> Vec<u8> {
        let mut bytes = Vec::new();
        encode(&Registry::new(), 7, None, |piece| {
            bytes.extend_from_slice(&piece);
            true
        });
        bytes
    }

    #[test]
    fn a_backup_comes_back_or_says_what_is_wrong() {
        let bytes = backup();
        let Backup { registry, term, .. } = read(bytes.as_slice()).expect("a backup");
        assert_eq!((registry.state_hash(), term), (Registry::new().state_hash(), 7));
        for end in 0..bytes.len() {
            let error = read(&bytes[..end]).expect_err("cut short");
            assert!(
                if end < 8 { matches!(error, Error::Other) } else { matches!(error, Error::Short) },
                "{end}"
            );
        }
        for at in 0..bytes.len() {
            let mut bad = bytes.clone();
            bad[at] ^= 1;
            assert!(read(bad.as_slice()).is_err(), "byte {at}");
        }
        let mut newer = bytes.clone();
        newer[8] = 9;
        assert!(matches!(read(newer.as_slice()), Err(Error::Newer { found: 9 })));
    }
}
