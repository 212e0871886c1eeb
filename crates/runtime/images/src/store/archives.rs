//! Remembers which images archives have. To find that out, a whole archive must be read, and perhaps decompressed.

use std::collections::VecDeque;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::digest::Digest;
use crate::reference::Reference;
use crate::{Error, worker};

const KNOWN_MAX: usize = 256;

/// A name in an archive, and the file as it is now.
#[derive(PartialEq, Eq)]
pub(super) struct Archived {
    reference: Reference,
    /// Device, inode and length.
    file: [u64; 3],
    /// Unlike the time of modification, no program can set this one back.
    changed: (i64, i64),
}

impl Archived {
    /// `None` if the name is not of an archive that is there.
    pub(super) async fn look(reference: &Reference) -> Result<Option<Self>, Error> {
        let Some(path) = reference.archive().map(Path::to_owned) else { return Ok(None) };
        let found = worker::read(move || Ok(std::fs::metadata(path).ok())).await?;
        Ok(found.map(|found| Self {
            reference: reference.clone(),
            file: [found.dev(), found.ino(), found.len()],
            changed: (found.ctime(), found.ctime_nsec()),
        }))
    }
}

/// The latest answers.
#[derive(Default)]
pub(super) struct Archives(VecDeque<(Archived, Digest)>);

impl Archives {
    pub(super) fn image(&self, archived: &Archived) -> Option<Digest> {
        self.0.iter().find(|(known, _)| known == archived).map(|(_, image)| *image)
    }

    /// `archived` is from before the archive was read, so that a change meanwhile is noticed.
    pub(super) fn remember(&mut self, archived: Archived, image: Digest) {
        self.0.retain(|(known, _)| known.reference != archived.reference);
        self.0.truncate(KNOWN_MAX - 1);
        self.0.push_front((archived, image));
    }
}
