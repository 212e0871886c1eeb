//! Who this agent is to the masters of a secured cluster.
//!
//! A node that has joined has a key in its work directory. From then on the agent encrypts all its connections, and
//! says nothing to anybody who is no master of its cluster. It keeps its key whatever the masters answer.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use proffer_client::access::{self, JoinError};
use proffer_client::credentials::Credentials;
use proffer_client::node::{Error, NodeKeys};
use proffer_types::ClusterId;
use tokio::sync::{Mutex, watch};
use tokio::task::block_in_place;

use crate::session::chain;

/// This agent's keys. Cheap to clone; clones share them.
#[derive(Clone, Debug)]
pub struct Keys(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    work_dir: PathBuf,
    hostname: String,
    /// Whether the node joins when the masters ask for it.
    enrols: bool,
    /// What connections use; `None` as long as they are not encrypted.
    credentials: watch::Sender<Option<Credentials>>,
    /// The files, if the node has joined. Only the holder changes them.
    files: Mutex<Option<NodeKeys>>,
}

/// Why a node has not joined by itself.
#[derive(Debug, thiserror::Error)]
enum EnrolError {
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error(transparent)]
    Files(#[from] Error),
    #[error("the token is for cluster {0}, and this agent belongs to another one")]
    OtherCluster(ClusterId),
    #[error("this node could not reach the masters afterwards: {0}")]
    Problem(String),
}

impl Keys {
    /// The keys in this work directory. With `enrols`, a node that has none makes them when the masters ask for it.
    ///
    /// # Errors
    /// If there are keys that cannot be used: the agent must not go on without them.
    pub fn open(work_dir: &Path, hostname: &str, enrols: bool) -> Result<Self, Error> {
        let files = NodeKeys::open(work_dir)?;
        Ok(Self(Arc::new(Shared {
            work_dir: work_dir.into(),
            hostname: hostname.to_owned(),
            enrols,
            credentials: watch::Sender::new(files.as_ref().and_then(NodeKeys::credentials)),
            files: Mutex::new(files),
        })))
    }

    /// What the next connection uses; `None` for plaintext.
    pub(crate) fn credentials(&self) -> Option<Credentials> {
        self.0.credentials.borrow().clone()
    }

    pub(crate) fn work_dir(&self) -> &Path {
        &self.0.work_dir
    }

    pub(crate) fn have_joined(&self) -> bool {
        self.0.credentials.borrow().is_some()
    }

    /// Waits until the node has joined.
    pub(crate) async fn joined(&self) {
        let mut credentials = self.0.credentials.subscribe();
        credentials.wait_for(Option::is_some).await.expect("the sender lives as long as this");
    }

    /// Takes up what `proffer join` has written since.
    ///
    /// # Errors
    /// If there are keys now that cannot be used. Then nobody may be spoken to.
    pub(crate) fn refresh(&self) -> Result<(), Error> {
        // Whoever changes the files says so.
        let Ok(mut files) = self.0.files.try_lock() else { return Ok(()) };
        match NodeKeys::open(&self.0.work_dir) {
            Ok(Some(keys)) => self.use_these(&mut files, keys),
            Ok(None) => {}
            Err(error) if files.is_some() => {
                tracing::warn!(error = %chain(&error), "cannot reload the node's keys; keeping the loaded ones");
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn use_these(&self, files: &mut Option<NodeKeys>, keys: NodeKeys) {
        self.0.credentials.send_replace(keys.credentials());
        *files = Some(keys);
    }

    /// Joins the cluster that is being secured. If that fails, the agent goes on as before, and is asked again.
    pub(crate) async fn enrol(self, masters: Vec<String>, token: String, cluster: Option<ClusterId>) {
        // Or another attempt is under way.
        let Ok(mut files) = self.0.files.try_lock() else { return };
        if files.is_some() {
            return;
        }
        if !self.0.enrols {
            tracing::warn!("this cluster is being secured: run `proffer join` on this node (--no-enrol)");
            return;
        }
        match self.join(&masters, &token, cluster).await {
            Ok(keys) => {
                tracing::info!("joined the cluster that is being secured: connections are encrypted now");
                self.use_these(&mut files, keys);
            }
            Err(error) => {
                let error = chain(&error);
                tracing::warn!(
                    error,
                    "cannot join the cluster that is being secured; continuing without TLS"
                );
            }
        }
    }

    async fn join(
        &self,
        masters: &[String],
        token: &str,
        cluster: Option<ClusterId>,
    ) -> Result<NodeKeys, EnrolError> {
        let mut keys = block_in_place(|| NodeKeys::create(&self.0.work_dir))?;
        let joined = access::join(masters, token, keys.key(), &self.0.hostname, None).await?;
        if cluster.is_some_and(|mine| mine != joined.cluster) {
            return Err(EnrolError::OtherCluster(joined.cluster));
        }
        if let Some(problem) = joined.problem {
            return Err(EnrolError::Problem(problem));
        }
        block_in_place(|| keys.save_cluster(joined.cluster, &joined.authorities))?;
        Ok(keys)
    }

    /// Trusts the masters of these authorities from the next connection on.
    pub(crate) async fn trust(self, certificates: Vec<Bytes>) {
        let mut files = self.0.files.lock().await;
        let Some((keys, cluster)) = files.as_mut().and_then(|keys| keys.cluster().map(|id| (keys, id)))
        else {
            return;
        };
        let known = keys.authorities().iter().map(|known| known.as_ref());
        if known.eq(certificates.iter().map(Bytes::as_ref)) {
            return;
        }
        let authorities: Vec<_> = certificates.iter().map(|der| der.to_vec().into()).collect();
        match block_in_place(|| keys.save_cluster(cluster, &authorities)) {
            Ok(()) => {
                tracing::info!(authorities = authorities.len(), "trusting the cluster's new CA certificates");
                self.0.credentials.send_replace(keys.credentials());
            }
            Err(error) => {
                tracing::warn!(error = %chain(&error), "cannot store the cluster's new CA certificates");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A master of the wrong kind of answer would be an error; here nobody is asked at all.
    #[tokio::test]
    async fn a_node_that_must_not_enrol_makes_no_keys() {
        let dir = tempfile::Builder::new().prefix("proffer-agent").tempdir().expect("a directory");
        for (enrols, made) in [(false, false), (true, true)] {
            let keys = Keys::open(dir.path(), "node", enrols).expect("there are none");
            let joining = tokio::task::spawn_blocking(move || {
                let runtime =
                    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
                runtime.expect("a runtime").block_on(keys.enrol(Vec::new(), "no token".into(), None));
            });
            joining.await.expect("it ends");
            assert_eq!(dir.path().join("keys.new").exists(), made);
            assert!(!dir.path().join("keys").exists());
        }
    }

    #[test]
    fn keys_that_others_can_read_are_not_passed_over() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::Builder::new().prefix("proffer-agent").tempdir().expect("a directory");
        let keys = Keys::open(dir.path(), "node", true).expect("there are none");
        keys.refresh().expect("there are none");
        std::fs::create_dir(dir.path().join("keys")).expect("it is new");
        let key = dir.path().join("keys/node.key");
        std::fs::write(&key, "x").expect("there is room");
        std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o644)).expect("it is ours");
        let error = keys.refresh().expect_err("others can read it");
        assert!(error.to_string().contains("chmod 600"), "{error}");
        assert!(Keys::open(dir.path(), "node", true).is_err());
    }
}
