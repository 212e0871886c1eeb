//! The keys of an agent that has joined a secured cluster, as files in its work directory.
//!
//! ```text
//! <work-dir>/
//!   keys/              there once the node has joined; from then on it never speaks plaintext
//!     node.key         its private key, which never leaves the machine
//!     authorities.pem  whose masters it believes
//!     cluster          the cluster's id
//!   keys.new/          the same while it joins
//! ```
//!
//! The directory gets its name when it is complete, so no crash leaves a node that can neither encrypt nor may speak
//! plaintext.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proffer_identity::authority::{Key, certificate_pem, certificates_from_pem};
use proffer_identity::{Credentials as KeyPair, Trust, authority};
use proffer_types::ClusterId;
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::credentials::Credentials;

const JOINED: &str = "keys";
const JOINING: &str = "keys.new";
const KEY: &str = "node.key";
const AUTHORITIES: &str = "authorities.pem";
const CLUSTER_FILE: &str = "cluster";

/// Why a node's keys cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{operation} {}", path.display())]
    File {
        /// What was tried.
        operation: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(
        "{} can be read by others (mode {mode:03o}): run `chmod 600` on it; if it may have leaked, revoke this \
         agent, then run `proffer reset` and `proffer join`",
        path.display()
    )]
    Exposed { path: PathBuf, mode: u32 },
    #[error("{} is damaged: run `proffer reset`, then `proffer join` again", path.display())]
    Damaged {
        path: PathBuf,
        #[source]
        source: authority::Error,
    },
    #[error("{} does not contain a cluster id: run `proffer reset`, then `proffer join` again", path.display())]
    NoCluster { path: PathBuf },
    #[error(
        "this node belongs to cluster {mine}, not {theirs}: to move it, run `proffer reset`, which removes {} and \
         the node's identity",
        path.display()
    )]
    OtherCluster { mine: ClusterId, theirs: ClusterId, path: PathBuf },
}

/// The cluster that a node has joined.
#[derive(Clone, Debug)]
struct Membership {
    cluster: ClusterId,
    authorities: Vec<CertificateDer<'static>>,
}

/// A node's key, and whom it trusts once it has joined.
#[derive(Debug)]
pub struct NodeKeys {
    work_dir: PathBuf,
    pair: Arc<KeyPair>,
    membership: Option<Membership>,
}

impl NodeKeys {
    /// The keys of a node that has joined; `None` if it has not.
    ///
    /// # Errors
    /// If they cannot be read, or others can read the private key. The node must not go on without them.
    pub fn open(work_dir: &Path) -> Result<Option<Self>, Error> {
        let dir = work_dir.join(JOINED);
        match fs::symlink_metadata(&dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(Error::File { operation: "look for", path: dir, source }),
            Ok(_) => {}
        }
        let pair = read_key(&dir.join(KEY))?;
        let path = dir.join(AUTHORITIES);
        let authorities =
            certificates_from_pem(&read(&path)?).map_err(|source| Error::Damaged { path, source })?;
        let path = dir.join(CLUSTER_FILE);
        let cluster = read(&path)?.trim().parse().map_err(|_| Error::NoCluster { path })?;
        let membership = Some(Membership { cluster, authorities });
        Ok(Some(Self { work_dir: work_dir.into(), pair, membership }))
    }

    /// The key with which to join: the one that the node has, or a new one. A join that was interrupted goes on with
    /// its key, so that it does not count twice.
    ///
    /// # Errors
    /// If it cannot be read or written.
    pub fn create(work_dir: &Path) -> Result<Self, Error> {
        if let Some(joined) = Self::open(work_dir)? {
            return Ok(joined);
        }
        let dir = work_dir.join(JOINING);
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&dir);
        made.map_err(|source| Error::File { operation: "make", path: dir.clone(), source })?;
        let path = dir.join(KEY);
        let exists = path.try_exists();
        if !exists.map_err(|source| Error::File { operation: "look for", path: path.clone(), source })? {
            write(&path, Key::generate().pem().as_bytes())?;
        }
        Ok(Self { work_dir: work_dir.into(), pair: read_key(&path)?, membership: None })
    }

    /// Writes down which cluster the node has joined, and whom it trusts there. From then on it encrypts.
    ///
    /// # Errors
    /// If it belongs to another cluster, or that cannot be written. What was there before still counts then.
    pub fn save_cluster(
        &mut self,
        cluster: ClusterId,
        authorities: &[CertificateDer<'static>],
    ) -> Result<(), Error> {
        let joined = self.work_dir.join(JOINED);
        if let Some(mine) = self.cluster().filter(|mine| *mine != cluster) {
            return Err(Error::OtherCluster { mine, theirs: cluster, path: joined });
        }
        let text: String = authorities.iter().map(certificate_pem).collect();
        let dir = if self.membership.is_some() { joined.clone() } else { self.work_dir.join(JOINING) };
        let path = dir.join(AUTHORITIES);
        // Without one the node could never connect again.
        certificates_from_pem(&text).map_err(|source| Error::Damaged { path: path.clone(), source })?;
        write(&path, text.as_bytes())?;
        if self.membership.is_none() {
            write(&dir.join(CLUSTER_FILE), format!("{cluster}\n").as_bytes())?;
            fs::rename(&dir, &joined).map_err(|source| Error::File {
                operation: "rename",
                path: dir,
                source,
            })?;
            sync_dir(&self.work_dir)?;
        }
        self.membership = Some(Membership { cluster, authorities: authorities.to_vec() });
        Ok(())
    }

    /// The cluster that the node has joined.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.membership.as_ref().map(|membership| membership.cluster)
    }

    /// Whom the node trusts; nobody before it has joined.
    pub fn authorities(&self) -> &[CertificateDer<'static>] {
        self.membership.as_ref().map(|membership| membership.authorities.as_slice()).unwrap_or_default()
    }

    /// What proves that it is this node.
    pub fn key(&self) -> &Arc<KeyPair> {
        &self.pair
    }

    /// What it connects with, once it has joined.
    pub fn credentials(&self) -> Option<Credentials> {
        let Membership { cluster, authorities } = self.membership.clone()?;
        Some(Credentials::node(Trust::authorities(authorities).of_cluster(cluster), &self.pair))
    }
}

fn read_key(path: &Path) -> Result<Arc<KeyPair>, Error> {
    let failed = |source| Error::File { operation: "read", path: path.into(), source };
    let file = File::open(path).map_err(failed)?;
    let mode = file.metadata().map_err(failed)?.permissions().mode() & 0o777;
    if mode & 0o077 != 0 {
        return Err(Error::Exposed { path: path.into(), mode });
    }
    let text = io::read_to_string(file).map(zeroize::Zeroizing::new).map_err(failed)?;
    let key = Key::from_pem(&text).map_err(|source| Error::Damaged { path: path.into(), source })?;
    Ok(KeyPair::node(&key))
}

fn read(path: &Path) -> Result<String, Error> {
    fs::read_to_string(path).map_err(|source| Error::File { operation: "read", path: path.into(), source })
}

/// Replaces a file durably, or leaves the former one.
fn write(path: &Path, bytes: &[u8]) -> Result<(), Error> {
    let new = path.with_extension("new");
    let write = || {
        match fs::remove_file(&new) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&new, path)
    };
    write().map_err(|source| Error::File { operation: "write", path: path.into(), source })?;
    sync_dir(path.parent().expect("a file in a directory"))
}

fn sync_dir(dir: &Path) -> Result<(), Error> {
    let synced = File::open(dir).and_then(|dir| dir.sync_all());
    synced.map_err(|source| Error::File { operation: "sync", path: dir.into(), source })
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use proffer_identity::authority::Authority;

    use super::*;

    const CLUSTER: ClusterId = ClusterId([7; 16]);

    fn work_dir() -> tempfile::TempDir {
        tempfile::Builder::new().prefix("proffer-node-").tempdir().expect("a directory")
    }

    fn authority() -> CertificateDer<'static> {
        let authority = Authority::new(CLUSTER, 1, SystemTime::now()).expect("the clock is right");
        authority.certificate().clone()
    }

    fn key(dir: &Path) -> String {
        fs::read_to_string(dir.join(KEY)).expect("it is there")
    }

    #[test]
    fn a_node_has_joined_only_when_all_of_it_is_there() {
        let dir = work_dir();
        let mut keys = NodeKeys::create(dir.path()).unwrap();
        assert!(keys.credentials().is_none());
        let first = key(&dir.path().join(JOINING));
        // The join was interrupted.
        assert!(NodeKeys::open(dir.path()).unwrap().is_none());
        NodeKeys::create(dir.path()).unwrap();
        assert_eq!(key(&dir.path().join(JOINING)), first);
        assert!(matches!(keys.save_cluster(CLUSTER, &[]), Err(Error::Damaged { .. })));
        assert!(NodeKeys::open(dir.path()).unwrap().is_none());

        keys.save_cluster(CLUSTER, &[authority()]).unwrap();
        assert!(!dir.path().join(JOINING).exists());
        let mut again = NodeKeys::create(dir.path()).unwrap();
        assert_eq!((again.cluster(), again.authorities().len()), (Some(CLUSTER), 1));
        assert_eq!(key(&dir.path().join(JOINED)), first);
        let elsewhere = again.save_cluster(ClusterId([8; 16]), &[authority()]);
        assert!(matches!(elsewhere, Err(Error::OtherCluster { mine: CLUSTER, .. })), "{elsewhere:?}");
        let modes = [JOINED, "keys/node.key", "keys/cluster"]
            .map(|path| fs::metadata(dir.path().join(path)).unwrap().permissions().mode() & 0o777);
        assert_eq!(modes, [0o700, 0o600, 0o600]);
    }

    #[test]
    fn keys_that_cannot_be_used_are_never_taken_for_none() {
        let dir = work_dir();
        NodeKeys::create(dir.path()).unwrap().save_cluster(CLUSTER, &[authority()]).unwrap();
        let path = dir.path().join(JOINED).join(KEY);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        let exposed = NodeKeys::open(dir.path()).unwrap_err();
        assert!(matches!(exposed, Error::Exposed { mode: 0o640, .. }), "{exposed:?}");
        assert!(exposed.to_string().contains("chmod 600"), "{exposed}");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        for file in [KEY, AUTHORITIES, CLUSTER_FILE] {
            let path = dir.path().join(JOINED).join(file);
            let good = fs::read(&path).unwrap();
            fs::write(&path, "x").unwrap();
            assert!(NodeKeys::open(dir.path()).is_err(), "{file}");
            fs::remove_file(&path).unwrap();
            assert!(NodeKeys::create(dir.path()).is_err(), "{file}");
            fs::write(&path, good).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        }
        NodeKeys::open(dir.path()).unwrap().expect("all is there again");
    }
}
