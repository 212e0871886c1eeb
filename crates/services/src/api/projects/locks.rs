//! Orders the work on one project that takes several calls to the masters. Other projects do not wait for it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use proffer_marathon::PathId;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

#[derive(Debug, Default)]
pub(crate) struct Locks(Mutex<BTreeMap<PathId, Weak<RwLock<()>>>>);

impl Locks {
    fn of(&self, group: &PathId) -> Arc<RwLock<()>> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, it| it.strong_count() > 0);
        let lock = all.get(group).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(group.clone(), Arc::downgrade(&lock));
        lock
    }

    /// For admitting a revision, and for changing the project's secrets or removing its network.
    pub(super) async fn hold(&self, group: &PathId) -> OwnedRwLockWriteGuard<()> {
        self.of(group).write_owned().await
    }

    /// For using a hidden copy of a secret that no revision refers to.
    pub(super) async fn share(&self, group: &PathId) -> OwnedRwLockReadGuard<()> {
        self.of(group).read_owned().await
    }
}
