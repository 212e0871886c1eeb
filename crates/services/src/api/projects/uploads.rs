//! The copies of read-only files that clients are uploading to. No revision names them yet, so this keeps two clients apart.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use proffer_marathon::PathId;
use proffer_projects::Uploads;

/// A client that has not sent its manifest again by then is assumed to have gone.
const LEASE_MS: u64 = 3_600_000;

/// By project and volume: the content label, and the end of the lease.
type All = BTreeMap<(PathId, String), (Option<String>, u64)>;

#[derive(Debug, Default)]
pub(crate) struct Leases(Mutex<All>);

impl Leases {
    fn current(&self) -> MutexGuard<'_, All> {
        let (mut all, now) = (self.0.lock().unwrap_or_else(PoisonError::into_inner), crate::now_ms());
        all.retain(|_, (_, until_ms)| now < *until_ms);
        all
    }

    pub(super) fn of(&self, group: &PathId) -> Uploads {
        let all = self.current();
        let own = all.iter().filter(|((project, _), _)| project == group);
        own.map(|((_, volume), (content, _))| (volume.clone(), content.clone())).collect()
    }

    pub(super) fn grant(&self, group: &PathId, copies: Uploads) {
        let until_ms = crate::now_ms() + LEASE_MS;
        self.current().extend(
            copies.into_iter().map(|(volume, content)| ((group.clone(), volume), (content, until_ms))),
        );
    }

    pub(super) fn end(&self, group: &PathId, copies: &Uploads) {
        self.current().retain(|(project, volume), _| project != group || !copies.contains_key(volume));
    }
}
