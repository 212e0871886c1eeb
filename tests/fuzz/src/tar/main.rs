//! The tar reader, as it unpacks image layers and volume backups: nothing outside the target directory changes, memory is
//! bounded, a bad archive is refused instead of failing a system call, and a restored volume survives another backup.
//!
//! The modules under test are compiled from their source files. They are private to `proffer-images`, which would also
//! bring an HTTP and TLS stack into the build.

#![no_main]

mod input;
mod jail;

#[allow(dead_code, reason = "the target uses only part of this module")]
#[path = "../../../../crates/runtime/images/src/backup.rs"]
mod backup;
#[allow(dead_code, reason = "the target uses only part of this module")]
#[path = "../../../../crates/runtime/images/src/digest.rs"]
mod digest;
#[path = "../../../../crates/runtime/images/src/fault.rs"]
mod fault;
#[path = "../../../../crates/runtime/images/src/rooted.rs"]
mod rooted;
#[allow(dead_code, unused_imports, reason = "the target uses only part of this module")]
#[path = "../../../../crates/runtime/images/src/unpack/mod.rs"]
mod unpack;
/// Used only for archives of whole images, which are not unpacked here.
mod document {
    pub(crate) const DOCUMENT_BYTES_MAX: usize = 0;
}

use std::fs::{self, File};
use std::io::{Cursor, Write};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use proffer_fuzz::bounded;
use rustix::fs::{FileType, MemfdFlags};

use crate::digest::Digest;
use crate::jail::listing;
use crate::unpack::{Failure, Limits, RestoreError, Section, Target, restore, unpack};

/// The reader's buffers, and the extensions of one entry.
const HEAP_BYTES_MAX: usize = 8 << 20;
const VOLUME_BYTES: u64 = 1 << 20;

libfuzzer_sys::fuzz_target!(init: jail::prepare(), |input: &[u8]| {
    let Some(archive) = input::archive(input) else { return };
    jail::run(|| if input.len() % 2 == 0 { layer(&archive) } else { volume(archive) });
});

fn directory(path: &str) -> OwnedFd {
    fs::create_dir(path).expect("the jail is empty");
    File::open(path).expect("it was just created").into()
}

fn layer(archive: &[u8]) {
    let mut file = File::from(rustix::fs::memfd_create("layer", MemfdFlags::CLOEXEC).expect("a file"));
    file.write_all(archive).expect("it fits in memory");
    let layer = Section::new(Arc::new(file), 0, archive.len() as u64);
    let target = Target { root: directory(jail::ROOT), trash: directory(jail::OTHER), reserve: 0 };
    match bounded(HEAP_BYTES_MAX, || unpack(layer, target, &Limits::default(), &Arc::default())) {
        Ok(unpacked) => assert_eq!(unpacked.digest, Digest::of(archive)),
        Err(Failure::Refused(_) | Failure::Full) => {}
        Err(failure) => panic!("{failure:?}"),
    }
    for (path, file) in listing(jail::ROOT) {
        let is_device = matches!(file.kind(), FileType::CharacterDevice | FileType::BlockDevice);
        assert!(!is_device || file.device == 0, "{path:?} is a device, and not a whiteout");
        assert!(file.owner.0.max(file.owner.1) <= u16::MAX.into(), "{path:?} belongs to {:?}", file.owner);
        for name in &file.attributes {
            let is_user = name.starts_with("user.") && !name.starts_with("user.overlay.");
            let is_allowed = is_user || name == "security.capability" || name == unpack::OPAQUE;
            assert!(is_allowed, "{path:?} has the attribute {name}");
        }
    }
}

fn volume(archive: Vec<u8>) {
    let root = directory(jail::ROOT);
    match bounded(HEAP_BYTES_MAX, || restore(Box::new(Cursor::new(archive)), root, VOLUME_BYTES)) {
        Ok(_) => {}
        Err(RestoreError::Archive(_) | RestoreError::TooLarge | RestoreError::Full) => return,
        Err(error) => panic!("{error}"),
    }
    let mut copy = Vec::new();
    // Through symbolic links, an archive can create paths that are too long for a backup.
    if let Err(error) = backup::back_up(File::open(jail::ROOT).expect("it exists").into(), "", &mut copy) {
        return assert!(error.to_string().contains("its path is longer"), "{error}");
    }
    restore(Box::new(Cursor::new(copy)), directory(jail::OTHER), u64::MAX).expect("a backup is restored");
    assert_eq!(listing(jail::OTHER), listing(jail::ROOT));
}
