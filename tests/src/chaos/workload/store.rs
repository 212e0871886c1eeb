//! Clients of the framework's state store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use proffer_client::{CallError, Expect, Handle, StateEntry, StateWrite};
use proffer_simulate::Rng;
use proffer_types::limits::STATE_VALUE_BYTES_MAX;
use tokio::time::{Instant, sleep, timeout};

use super::{Part, Shared};
use crate::chaos::Result;
use crate::chaos::history::{ABSENT, Operation, Outcome};

/// All writers use one key, and move on after so many writes. This bounds the linearizability checker's search.
const WRITES_PER_KEY: u64 = 40;
const PREFIX: &str = "key-";
const PAUSE_MAX_MS: u64 = 300;
/// With values of the largest size, an idle machine's masters start a log segment twice a minute.
const BALLAST_INTERVAL: Duration = Duration::from_millis(500);

/// The key that is in use after so many writes. No key is a prefix of another.
pub(super) fn key(writes: u64) -> String {
    format!("{PREFIX}{:08}", writes / WRITES_PER_KEY)
}

/// The value of a key as the history has it. One that cannot be parsed becomes a value that was never written.
pub(super) fn value_of(entry: Option<&StateEntry>) -> u64 {
    entry.map_or(ABSENT, |entry| String::from_utf8_lossy(&entry.value).parse().unwrap_or(u64::MAX))
}

/// Reads the current key and then sets or deletes it, with or without a condition.
pub(super) async fn write(shared: Arc<Shared>, mut rng: Rng) {
    loop {
        sleep(Duration::from_millis(rng.below(PAUSE_MAX_MS))).await;
        let handle = shared.handle().await;
        let (key, start_us) = (key(shared.writes.load(Relaxed)), shared.now_us());
        let Ok(entries) = handle.get_state(&key).await else { continue };
        let seen = value_of(entries.first());
        shared.read(&key, Operation::Read(seen), start_us);
        // Lets another writer get in between.
        sleep(Duration::from_millis(rng.below(PAUSE_MAX_MS / 3))).await;
        let unique = shared.writes.fetch_add(1, Relaxed) + 1;
        let value = if rng.percent(10) { ABSENT } else { unique };
        // Values are unique, so expecting the revision that was read is the same as expecting its value.
        let expect = rng.percent(60).then(|| (seen, entries.first().map_or(0, |entry| entry.revision)));
        put(&shared, &handle, key, value, expect).await;
    }
}

/// `expect` is a value with its revision.
async fn put(shared: &Shared, handle: &Handle, key: String, value: u64, expect: Option<(u64, u64)>) {
    let operation = |outcome| Operation::Write { value, expect: expect.map(|(value, _)| value), outcome };
    let call = shared.begin(&key, operation(Outcome::Unknown));
    let write = StateWrite {
        key,
        value: (value != ABSENT).then(|| value.to_string().into_bytes()),
        expect: Expect::from_revision(expect.map(|(_, revision)| revision)),
    };
    let outcome = match handle.put_state(vec![write]).await {
        Ok(_) => {
            shared.advance(Part::StateWrites);
            Outcome::Done(())
        }
        Err(CallError::Refused(refused)) if refused.is_state_conflict() => Outcome::Conflict,
        Err(CallError::Refused(_)) => Outcome::Refused,
        Err(_) => return,
    };
    shared.complete(call, operation(outcome));
}

/// Writes large values, so that the faults also hit segment rotation, snapshots and their transfer.
pub(super) async fn grow_log(shared: Arc<Shared>) {
    loop {
        let write = StateWrite::put("ballast", vec![0x5a; STATE_VALUE_BYTES_MAX], Expect::Any);
        let start = Instant::now();
        drop(shared.handle().await.put_state(vec![write]).await);
        // Backs off on a slow machine, so that the other clients are not starved.
        sleep((start.elapsed() * 4).clamp(BALLAST_INTERVAL, BALLAST_INTERVAL * 10)).await;
    }
}

/// Records a read of every key that was ever used.
pub(super) async fn read_all(shared: &Shared) -> Result<()> {
    let (writes, start_us) = (shared.writes.load(Relaxed), shared.now_us());
    let read = async { shared.handle().await.get_state(PREFIX).await };
    let entries = timeout(Duration::from_secs(30), read).await??;
    let entries: BTreeMap<&String, &StateEntry> = entries.iter().map(|entry| (&entry.key, entry)).collect();
    for key in (0..=writes).step_by(WRITES_PER_KEY as usize).map(key) {
        shared.read(&key, Operation::Read(value_of(entries.get(&key).copied())), start_us);
    }
    Ok(())
}
