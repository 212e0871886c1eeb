//! The endpoint table in a file: a sequence of length-delimited changes, of which the first is the whole table.
//!
//! The agent appends and the DNS server follows, so a change costs both only its own size.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use proffer_wire::agent::v1::{EndpointRecord, EndpointTable};
use prost::Message;

/// A file is rewritten when the appended changes exceed its first one by this much (bytes).
const SLACK_BYTES: usize = 256 << 10;

/// Takes the complete changes from the start of `bytes`.
fn take_changes(bytes: &mut Vec<u8>) -> Vec<EndpointTable> {
    let (mut changes, mut rest) = (Vec::new(), &bytes[..]);
    loop {
        let mut next = rest;
        let Ok(change) = EndpointTable::decode_length_delimited(&mut next) else { break };
        changes.push(change);
        rest = next;
    }
    let taken = bytes.len() - rest.len();
    bytes.drain(..taken);
    changes
}

/// Replaces a file so that readers see the old or the new one.
pub(crate) fn replace(path: &Path, bytes: &[u8]) -> io::Result<File> {
    let new = path.with_extension("new");
    let mut file = File::create(&new)?;
    file.write_all(bytes)?;
    fs::rename(new, path)?;
    Ok(file)
}

/// The agent's copy of the table.
#[derive(Default)]
pub(super) struct Table {
    records: BTreeMap<u64, EndpointRecord>,
    /// As the leader has given it; 0 for an empty table.
    pub(super) digest: u64,
    /// The file, and how much may still be appended to it. `None` if it is not current.
    file: Option<(File, usize)>,
}

impl Table {
    /// Reads a file, up to any damage. `None` if it has no table.
    pub(super) fn load(path: &Path) -> Option<Self> {
        let changes = take_changes(&mut fs::read(path).ok()?);
        changes.first().filter(|first| first.reset)?;
        let mut table = Self::default();
        changes.into_iter().for_each(|change| table.apply(change));
        Some(table)
    }

    pub(super) fn get(&self, id: u64) -> Option<&EndpointRecord> {
        self.records.get(&id)
    }

    /// Applies a complete change, and appends it to the file if that has room.
    pub(super) fn apply(&mut self, change: EndpointTable) {
        self.file = self.file.take().and_then(|(mut file, room)| {
            let bytes = change.encode_length_delimited_to_vec();
            let room = room.checked_sub(bytes.len())?;
            file.write_all(&bytes).ok().map(|()| (file, room))
        });
        if change.reset {
            self.records.clear();
        }
        for id in &change.removed {
            self.records.remove(id);
        }
        self.records.extend(change.records.into_iter().map(|record| (record.id, record)));
        self.digest = change.digest.unwrap_or_default();
    }

    pub(super) fn records(&self) -> impl Iterator<Item = &EndpointRecord> {
        self.records.values()
    }

    /// The content of a file with the whole table.
    pub(super) fn encode(&self) -> Vec<u8> {
        let records = self.records.values().cloned().collect();
        let whole = EndpointTable { reset: true, records, digest: Some(self.digest), ..Default::default() };
        whole.encode_length_delimited_to_vec()
    }

    /// Writes the file again unless it is current.
    pub(super) fn sync(&mut self, path: &Path) -> io::Result<()> {
        if self.file.is_none() || !path.exists() {
            self.file = None;
            let bytes = self.encode();
            self.file = Some((replace(path, &bytes)?, bytes.len() + SLACK_BYTES));
        }
        Ok(())
    }
}

/// Follows the file.
pub(super) struct Reader {
    path: PathBuf,
    file: Option<File>,
    /// The start of a change that is still being written.
    pending: Vec<u8>,
}

impl Reader {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, file: None, pending: Vec::new() }
    }

    /// The changes since the last call.
    pub(super) fn changes(&mut self) -> io::Result<Vec<EndpointTable>> {
        let inode = fs::metadata(&self.path)?.ino();
        let current = self.file.take().filter(|file| file.metadata().is_ok_and(|open| open.ino() == inode));
        let mut file = match current {
            Some(file) => file,
            None => {
                self.pending.clear();
                File::open(&self.path)?
            }
        };
        file.read_to_end(&mut self.pending)?;
        self.file = Some(file);
        Ok(take_changes(&mut self.pending))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_follows_appends_and_rewrites() {
        let dir = tempfile::Builder::new().prefix("proffer-agent").tempdir().expect("a directory");
        let path = dir.path().join("table");
        let (mut table, mut copy, mut reader) =
            (Table::default(), Table::default(), Reader::new(path.clone()));
        let mut rewrites = 0;
        for id in 1..=100 {
            let records = vec![EndpointRecord { id, hostname: "n".repeat(10_000), ..Default::default() }];
            table.apply(EndpointTable {
                records,
                removed: vec![id / 2],
                digest: Some(id),
                ..Default::default()
            });
            table.sync(&path).expect("written");
            for change in reader.changes().expect("read") {
                rewrites += usize::from(change.reset);
                copy.apply(change);
            }
            assert_eq!((&copy.records, copy.digest), (&table.records, id));
        }
        assert_eq!((rewrites, table.records.len()), (3, 50));

        // A crash in the middle of an append leaves the table before it.
        let bytes = fs::read(&path).expect("read");
        fs::write(&path, &bytes[..bytes.len() - 1]).expect("written");
        assert_eq!(Table::load(&path).map(|table| table.digest), Some(99));
    }
}
