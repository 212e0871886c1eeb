//! Lists and hashes the local files that a project uploads.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use proffer_types::canonical::digest;
use proffer_types::text::hex;
use sha2::{Digest, Sha256};

const BYTES_MAX: u64 = 1 << 30;
const ENTRIES_MAX: usize = 50_000;

/// A file, directory or symbolic link.
pub(super) struct Entry {
    pub(super) path: PathBuf,
    /// The path below the tree's top: empty, or starting with a slash.
    pub(super) suffix: String,
    pub(super) metadata: Metadata,
    /// A file's SHA-256, or a link's target.
    pub(super) content: String,
}

/// Each directory precedes its entries. Empty if the top does not exist.
pub(super) struct Tree(pub(super) Vec<Entry>);

/// Each path is read once, so that all services see the same state.
#[derive(Default)]
pub(super) struct Trees(RefCell<BTreeMap<PathBuf, Result<Rc<Tree>, String>>>);

impl Trees {
    pub(super) fn get(&self, top: &Path) -> Result<Rc<Tree>, String> {
        self.0.borrow_mut().entry(top.to_owned()).or_insert_with(|| Tree::read(top).map(Rc::new)).clone()
    }
}

impl Tree {
    /// The limits are checked before any content is read. Only a link at the top is followed.
    fn read(top: &Path) -> Result<Self, String> {
        let (mut entries, mut pending, mut bytes) = (Vec::new(), vec![(top.to_owned(), String::new())], 0u64);
        while let Some((path, suffix)) = pending.pop() {
            let failed = |error: io::Error| format!("{}: {error}", path.display());
            let metadata = match if path == top { path.metadata() } else { path.symlink_metadata() } {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                found => found.map_err(failed)?,
            };
            if metadata.is_dir() {
                for child in fs::read_dir(&path).map_err(failed)?.take(ENTRIES_MAX) {
                    let name = child
                        .map_err(failed)?
                        .file_name()
                        .into_string()
                        .map_err(|_| format!("a name in {} is not UTF-8", path.display()))?;
                    pending.push((path.join(&name), format!("{suffix}/{name}")));
                }
            } else if metadata.is_file() {
                bytes = bytes.saturating_add(metadata.len());
            } else if !metadata.is_symlink() {
                return Err(format!(
                    "{} is a socket, FIFO or device, so a program may be using the directory",
                    path.display()
                ));
            }
            entries.push(Entry { path, suffix, metadata, content: String::new() });
            if bytes > BYTES_MAX || entries.len() + pending.len() > ENTRIES_MAX {
                return Err(format!("it has more than {} GiB or {ENTRIES_MAX} files", BYTES_MAX >> 30));
            }
        }
        entries.sort_by(|a, b| a.path.cmp(&b.path));
        for entry in entries.iter_mut().filter(|it| !it.metadata.is_dir()) {
            entry.content = content(entry).map_err(|error| format!("{}: {error}", entry.path.display()))?;
        }
        Ok(Self(entries))
    }

    /// Ignores what differs between two checkouts: owners, times, and the umask.
    pub(super) fn fingerprint(&self) -> Option<String> {
        let all =
            Vec::from_iter(self.0.iter().map(|it| (&it.suffix, (it.metadata.mode() & !0o7077, &it.content))));
        (!all.is_empty()).then(|| hex(&digest(&all)))
    }
}

fn content(entry: &Entry) -> io::Result<String> {
    if entry.metadata.is_symlink() {
        return entry
            .path
            .read_link()?
            .into_os_string()
            .into_string()
            .map_err(|_| io::Error::other("its target is not UTF-8"));
    }
    let (mut file, mut hasher, mut buffer) =
        (File::open(&entry.path)?.take(BYTES_MAX), Sha256::new(), vec![0; 64 << 10]);
    while let length @ 1.. = file.read(&mut buffer)? {
        hasher.update(&buffer[..length]);
    }
    Ok(hex(&hasher.finalize()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_huge_file_or_a_socket_is_refused_unread() {
        let dir = tempfile::tempdir().unwrap();
        let huge = File::create(dir.path().join("huge")).unwrap();
        huge.set_len(100 << 30).unwrap();
        assert!(Tree::read(dir.path()).is_err_and(|why| why.contains("more than 1 GiB")));
        huge.set_len(1).unwrap();
        assert_eq!(Tree::read(dir.path()).unwrap().0.len(), 2);
        let _socket = std::os::unix::net::UnixListener::bind(dir.path().join("s")).unwrap();
        assert!(Tree::read(dir.path()).is_err_and(|why| why.contains("/s is a socket")));
    }
}
