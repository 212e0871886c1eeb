//! Data directories made and read while no node runs: for restoring a backup, and for going on with what is left after a
//! disaster.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use proffer_wal::{Disk, FsDisk, SnapshotStore, read_sealed};

use crate::bootstrap::{ClusterId, Identity, IdentityError, MAGIC, Membership, Nonce, VERSION_CHANGED};
use crate::store::{Store, StoreOptions};
use crate::types::{Conf, Entry, Snapshot};

/// What a node keeps in its directory.
pub const PARTS: [&str; 3] = ["identity", "log", "snapshot"];

/// An image of a state machine, and where in a log it stands.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Image {
    /// The last entry in it.
    pub index: u64,
    /// That entry's term.
    pub term: u64,
    pub segments: Vec<Bytes>,
}

/// What a node's directory holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Content {
    /// The node.
    pub id: u64,
    pub cluster_id: ClusterId,
    /// The current snapshot, if there is one.
    pub image: Option<Image>,
    /// The log after it. The last entries may never have been committed.
    pub entries: Vec<Entry>,
    /// The last entry that the node knew to be committed.
    pub commit: u64,
}

/// Keeps other processes out of a data directory until it is dropped.
pub struct DirLock(#[expect(dead_code, reason = "held, not read")] Box<dyn Send + Sync>);

impl DirLock {
    /// Creates the directory if it is missing.
    ///
    /// # Errors
    /// A node runs in it.
    pub fn take(dir: &Path) -> Result<DirLock, proffer_wal::Error> {
        let fault = |op, path: &Path, source| proffer_wal::Error::Io { op, path: path.to_owned(), source };
        FsDisk.create_dir_all(dir).map_err(|e| fault("create directory", dir, e))?;
        let path = dir.join("lock");
        match FsDisk.lock(&path) {
            Ok(lock) => Ok(DirLock(lock)),
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => Err(proffer_wal::Error::Locked { path }),
            Err(e) => Err(fault("lock", &path, e)),
        }
    }
}

/// Reads a data directory. `None` if no node has formed a cluster in it.
///
/// # Errors
/// It is damaged, or was written by a newer version.
pub fn read(dir: &Path) -> Result<Option<Content>, IdentityError> {
    let disk: Arc<dyn Disk> = Arc::new(FsDisk);
    let path = dir.join("identity");
    let Some((_, body)) = read_sealed(disk.as_ref(), &path, MAGIC, VERSION_CHANGED)? else { return Ok(None) };
    let Some(Identity { id, cluster: Some(cluster), .. }) = Identity::decode(&body) else { return Ok(None) };
    let (store, recovered) = Store::open(&disk, dir, StoreOptions::default())?;
    let image = match recovered.snapshot {
        Some(snapshot) => {
            let read = |segment| store.snapshots().read(segment);
            let segments = snapshot.segments.iter().map(read).collect::<Result<_, _>>()?;
            Some(Image { index: snapshot.index, term: snapshot.term, segments })
        }
        None => None,
    };
    let behind = image.as_ref().map_or(0, |image| image.index);
    let entries = recovered.entries.into_iter().filter(|entry| entry.index > behind).collect();
    Ok(Some(Content {
        id,
        cluster_id: cluster.cluster_id,
        image,
        entries,
        commit: recovered.hard_state.commit,
    }))
}

/// Makes a data directory in which a node begins as the only member of a new cluster, with this state.
///
/// # Errors
/// The directory belongs to a node already, or cannot be written; then nothing is left in it.
pub fn create(dir: &Path, id: u64, image: &Image) -> Result<(), IdentityError> {
    let disk: Arc<dyn Disk> = Arc::new(FsDisk);
    disk.create_dir_all(dir).map_err(|source| io_error("create directory", dir, source))?;
    let names = disk.list(dir).map_err(|source| io_error("list", dir, source))?;
    if let Some(found) = names.into_iter().find(|name| PARTS.contains(&name.as_str())) {
        return Err(IdentityError::NotEmpty { dir: dir.to_owned(), found });
    }
    let made = fill(&disk, dir, id, image);
    if made.is_err() {
        // The next try would take it for a node's.
        let _ = fs::remove_file(dir.join("identity"));
        let _ = fs::remove_file(dir.join("identity.tmp"));
        let _ = fs::remove_dir_all(dir.join("snapshot"));
    }
    made
}

fn fill(disk: &Arc<dyn Disk>, dir: &Path, id: u64, image: &Image) -> Result<(), IdentityError> {
    let (snapshots, _) = SnapshotStore::open(Arc::clone(disk), &dir.join("snapshot"))?;
    let segments = image.segments.iter().map(|bytes| snapshots.put(bytes)).collect::<Result<_, _>>()?;
    let snapshot = Snapshot { index: image.index, term: image.term, conf: Conf::of(vec![id]), segments };
    snapshots.publish(&snapshot.to_manifest())?;
    let mut nonce = [0; 16];
    getrandom::fill(&mut nonce).map_err(|e| io_error("draw random bytes for", dir, io::Error::other(e)))?;
    let nonce = Nonce(nonce);
    let cluster = Some(Membership::of(BTreeMap::from([(id, nonce)])));
    // Last: without it the directory is not whole.
    Ok(Identity { id, nonce, cluster }.store(disk.as_ref(), dir)?)
}

fn io_error(op: &'static str, path: &Path, source: io::Error) -> IdentityError {
    proffer_wal::Error::Io { op, path: path.to_owned(), source }.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_made_directory_is_read_back_and_not_made_twice() {
        let temp = tempfile::Builder::new().prefix("proffer-raft-").tempdir().unwrap();
        let dir = temp.path().join("data");
        assert_eq!(read(&dir).unwrap(), None);
        let image = Image { index: 70, term: 3, segments: vec!["one".into(), "two".into()] };
        create(&dir, 4, &image).unwrap();
        let content = read(&dir).unwrap().unwrap();
        assert_eq!((content.id, content.image, content.entries), (4, Some(image.clone()), vec![]));
        assert!(matches!(create(&dir, 4, &image), Err(IdentityError::NotEmpty { .. })));
        let _lock = DirLock::take(&dir).unwrap();
        assert!(matches!(DirLock::take(&dir), Err(proffer_wal::Error::Locked { .. })));
    }
    #[test]
    fn what_cannot_be_finished_can_be_tried_again() {
        let temp = tempfile::Builder::new().prefix("proffer-raft-").tempdir().unwrap();
        // Where the identity is written first.
        let obstacle = temp.path().join("identity.tmp");
        fs::create_dir(&obstacle).unwrap();
        let image = Image { index: 70, term: 3, segments: vec!["one".into()] };
        let failed = create(temp.path(), 4, &image).unwrap_err();
        assert!(!matches!(failed, IdentityError::NotEmpty { .. }), "{failed}");
        fs::remove_dir(&obstacle).unwrap();
        create(temp.path(), 4, &image).unwrap();
    }
}
