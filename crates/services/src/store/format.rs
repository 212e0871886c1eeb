//! The format number, which keeps a daemon from becoming active on data that it would misread.
//!
//! Decoding alone would not: it skips unknown keys and fields. So a release that stores new facts gets a new format, and
//! marks the data with it once `finish-upgrade` has ruled out a rollback.

use std::time::Duration;

use proffer_client::Expect;
use proffer_types::level;

use super::{Backend, Error, Store, decode};
use crate::active::{Outcome, Term};

pub(super) const KEY: &str = "format";
/// The only format that releases up to 0.4 accept.
const FIRST: u32 = 1;
/// Adds pinned agents, suspension after a teardown, and pods that hand over their data.
const V0_5: u32 = 2;
/// Adds the defaults of 0.6, held runs and stored host names.
pub(super) const LATEST: u32 = 3;
/// No event reports the end of an upgrade.
const PERIOD: Duration = Duration::from_secs(1);

/// The stored format and its revision, if this version understands it.
pub(super) async fn read(backend: &impl Backend) -> Result<(u32, Expect), Error> {
    let Some(entry) = backend.get(KEY).await?.into_iter().find(|entry| entry.key == KEY) else {
        return Ok((FIRST, Expect::Absent));
    };
    match decode(KEY, &entry.value)? {
        format @ ..=LATEST => Ok((format, Expect::Revision(entry.revision))),
        later => Err(Error::LaterFormat(later)),
    }
}

impl<B: Backend> Store<B> {
    /// Marks the data with the format of the cluster version. Returns the cluster version that the data then requires.
    pub(crate) async fn upgrade(&self, cluster_version: u32) -> Result<u32, Error> {
        const FORMATS: [(u32, u32); 2] = [(LATEST, level::V0_6), (V0_5, level::V0_5)];
        let mut writer = self.writer.lock().await;
        let allowed = FORMATS.into_iter().find(|(_, version)| cluster_version >= *version);
        if let Some((format, _)) = allowed.filter(|(format, _)| writer.format < *format) {
            writer.put_as(format, Vec::new()).await?;
            tracing::info!(format, "earlier releases of proffer-services can no longer become active");
        }
        Ok(FORMATS.into_iter().find(|(format, _)| writer.format == *format).map_or(0, |(_, version)| version))
    }
}

/// Upgrades the store as soon as the cluster's upgrade is finished. Returns only if that write fails.
pub(crate) async fn follow(term: Term) -> Error {
    loop {
        match term.store.upgrade(term.admin.cluster_version().await.unwrap_or(0)).await {
            Ok(level::KNOWN) => {
                term.report(Outcome::Upgraded);
                return std::future::pending().await;
            }
            Ok(_) | Err(Error::Refused(_)) => tokio::time::sleep(PERIOD).await,
            Err(error) => return error,
        }
    }
}
