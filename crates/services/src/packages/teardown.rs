//! Stops all pods after a teardown of the framework, and starts them again. The key `suspended:NAME` lists them, so that
//! those which a user had stopped stay stopped.

use std::collections::{BTreeMap, BTreeSet};

use proffer_packages::plan::{Actual, Installation, PodId, Survey, Verb};

use super::{Packages, Snapshot};
use crate::store::packages::PackageRecords;
use crate::store::{Error, Store, decode, encode};

const PREFIX: &str = "suspended:";

async fn suspended(store: &Store) -> Result<BTreeMap<String, BTreeSet<PodId>>, Error> {
    let all = store.get_plain(PREFIX).await?.into_iter();
    all.map(|(name, pods)| Ok((name.clone(), decode(&format!("{PREFIX}{name}"), &pods)?))).collect()
}

/// Gives an order to those of `pods` that it applies to, and returns them too.
fn order_all(
    old: &Installation,
    mut pods: BTreeSet<PodId>,
    verb: Verb,
    now: u64,
) -> (Installation, BTreeSet<PodId>) {
    let mut new = old.clone();
    pods.retain(|id| match new.order(id, verb, false, now) {
        Ok(next) => std::mem::replace(&mut new, next) != new,
        Err(_) => false,
    });
    (new, pods)
}

/// Suspends the stored installations, before the engine loads them.
pub(crate) async fn suspend(store: &Store, now: u64) -> Result<(), Error> {
    let (mut records, mut earlier) = (PackageRecords::new(store), suspended(store).await?);
    for (name, old) in records.load().await? {
        let all = Survey::new(&old, &Actual::default(), now).describe(&|_| String::new()).pods;
        let all = all.into_iter().filter_map(|pod| pod.name.try_into().ok()).collect();
        let (new, mut pods) = order_all(&old, all, Verb::Stop, now);
        if !pods.is_empty() {
            pods.extend(earlier.remove(&name).unwrap_or_default());
            store.put_plain(vec![(format!("{PREFIX}{name}"), Some(encode(&pods)))]).await?;
            records.put(&old, Some(&new), false).await?;
        }
    }
    Ok(())
}

impl Packages {
    /// Starts the pods that a teardown has stopped. Returns the names of their installations.
    pub(crate) async fn resume(&self) -> Result<Vec<String>, crate::Error> {
        let failed = |error: Error| crate::Error::Storage(error.to_string());
        let mut resumed = Vec::new();
        for (name, pods) in suspended(&self.term.store).await.map_err(failed)? {
            let done = (format!("{PREFIX}{name}"), None);
            let start = move |snapshot: &Snapshot, now| {
                let old = snapshot.installations.get(&name).ok_or(())?;
                let (new, started) = order_all(old, pods, Verb::Start, now);
                (!started.is_empty()).then_some((Some(new), name)).ok_or(())
            };
            resumed.extend(self.change(start).await?);
            self.term.store.put_plain(vec![done]).await.map_err(failed)?;
        }
        Ok(resumed)
    }
}
