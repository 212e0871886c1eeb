//! Reads of a framework's stored state.

use std::time::Duration;

use proffer_registry::Store;
use proffer_types::store::StateEntry;
use proffer_types::{FrameworkId, Sight};
use proffer_wire::scheduler::v1 as pb;
use proffer_wire::{from_proto, status, to_proto};
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::pack::{Gone, Outlet};
use crate::driver::Handle;

/// A page, or a message of a watch, ends once it has this many bytes.
const PAGE_BYTES: usize = 1 << 20;
/// The bytes of an encoded entry besides its key and value, at most.
const ENTRY_BYTES: usize = 32;
/// A watch compares the state at most this often, so that a busy log does not keep it busy.
const WATCH_PAUSE: Duration = Duration::from_millis(20);
/// A watch checks at least this often that this master still leads.
const WATCH_CHECK: Duration = Duration::from_secs(1);

/// Serves a GetState.
pub(super) async fn get(
    handle: &Handle,
    sight: Sight,
    request: pb::GetStateRequest,
) -> Result<pb::GetStateResponse, Status> {
    // The broker fences the session, as for any other call. The call also shows that the instance is alive.
    let fence = from_proto::keep_alive(pb::KeepAliveRequest { call: request.call });
    let fence = fence.map_err(|error| status::malformed(&error))?;
    let framework = fence.speaks_for().unwrap_or_default();
    let view = handle.view(sight.clone(), true, 0).await.map_err(|refused| status::refused(&refused))?;
    // After the read, so that a session that was fenced before it gets nothing.
    handle.call(sight, fence).await.map_err(|refused| status::refused(&refused))?;
    let store = view.registry.store(framework).map_err(|refused| status::refused(&refused))?;
    let mut entries = store.scan(&request.prefix, &request.after).peekable();
    let limit = if request.limit == 0 { usize::MAX } else { request.limit as usize };
    let page = page(&mut entries.by_ref().take(limit));
    Ok(pb::GetStateResponse { entries: page, more: entries.peek().is_some(), index: view.registry.applied() })
}

fn page<'a>(entries: &mut impl Iterator<Item = &'a StateEntry>) -> Vec<pb::StateEntry> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    while bytes < PAGE_BYTES
        && let Some(entry) = entries.next()
    {
        bytes += entry.key.len() + entry.value.len() + ENTRY_BYTES;
        page.push(to_proto::state_entry(entry));
    }
    page
}

/// A WatchState.
pub(super) struct Watch {
    pub(super) handle: Handle,
    pub(super) sight: Sight,
    pub(super) framework: FrameworkId,
    pub(super) prefix: String,
}

impl Watch {
    /// The current state and its log index.
    pub(super) async fn read(&self) -> Result<(Store, u64), Status> {
        let seen = self.handle.seen(self.sight.clone()).await;
        let read = seen.and_then(|seen| Ok((seen.store(self.framework)?, seen.applied())));
        read.map_err(|refused| status::refused(&refused))
    }

    /// Sends `first`, and then the differences between the states that follow. A slow reader skips states.
    pub(super) async fn run(self, first: (Store, u64), outlet: Outlet<pb::WatchStateResponse>) {
        let mut applied = self.handle.feed().watch();
        let (mut sent, (mut store, mut index)) = (None::<Store>, first);
        loop {
            let is_first = sent.is_none();
            let before = sent.replace(store.clone()).unwrap_or_default();
            let (written, deleted) = store.changes_since(&before, &self.prefix);
            let is_news = is_first || !written.is_empty() || !deleted.is_empty();
            if is_news && send(&outlet, &written, &deleted, index).await.is_err() {
                return;
            }
            sleep(WATCH_PAUSE).await;
            tokio::select! {
                _ = timeout(WATCH_CHECK, applied.changed()) => {}
                () = outlet.closed() => return,
            }
            (store, index) = match self.read().await {
                Ok(read) => read,
                Err(status) => return outlet.end(None, status).await,
            };
        }
    }
}

async fn send(
    outlet: &Outlet<pb::WatchStateResponse>,
    written: &[&StateEntry],
    deleted: &[&str],
    index: u64,
) -> Result<(), Gone> {
    let (mut written, mut deleted) = (written.iter().copied(), deleted.iter());
    loop {
        let entries = page(&mut written);
        let keys = deleted
            .by_ref()
            .take(proffer_types::limits::PAGE_ROWS_MAX)
            .map(|key| (*key).to_owned())
            .collect();
        let more = written.len() + deleted.len() > 0;
        outlet.send(pb::WatchStateResponse { entries, deleted: keys, more, index }, || false).await?;
        if !more {
            return Ok(());
        }
    }
}
