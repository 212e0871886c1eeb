//! The framework's stored state: a small key-value store that the masters replicate.

use std::time::Duration;

use proffer_types::FrameworkId;
use proffer_types::command::CallId;
use proffer_types::store::{StateEntry, StatePage, StateWrite};
use proffer_wire::scheduler::v1 as pb;
use proffer_wire::scheduler::v1::scheduler_service_client::SchedulerServiceClient;
use proffer_wire::{from_proto, to_proto};
use tonic::Streaming;

use crate::admin::{AdminClient, Error};
use crate::channel::RECEIVE_BYTES_MAX;
use crate::core::{CallError, Failure, Reply, Request};
use crate::failure::failure;
use crate::scheduler::{Handle, Identity};

/// Pause before a broken watch is opened again.
const REOPEN_PAUSE: Duration = Duration::from_millis(50);

impl Handle {
    /// Writes and deletes keys, all or none. Returns the new revision of every written key.
    ///
    /// If a key does not have the expected revision, the call is refused with
    /// [`is_state_conflict`](crate::Refused::is_state_conflict).
    pub async fn put_state(&self, writes: Vec<StateWrite>) -> Result<u64, CallError> {
        // A master cannot say what is wrong with a request that is too large for it to read.
        let Identity { framework, session, .. } = self.identity();
        let call = CallId { framework, session, ..CallId::default() };
        if let Err(error) = from_proto::put_state(to_proto::put_state(&call, &writes))
            && let Failure::Refused(refused) = failure(&proffer_wire::status::malformed(&error))
        {
            return Err(refused.into());
        }
        match self.call(Request::PutState(writes)).await? {
            Reply::Done { index } => Ok(index),
            Reply::Accepted(_) | Reply::State(_) => Err(CallError::Lost),
        }
    }

    /// Reads all keys that start with `prefix`, sorted. The result includes every write that has returned. It is read in
    /// pages, so it can include a part of a write that this process makes at the same time.
    pub async fn get_state(&self, prefix: &str) -> Result<Vec<StateEntry>, CallError> {
        let mut entries: Vec<StateEntry> = Vec::new();
        loop {
            let after = entries.last().map_or("", |entry| entry.key.as_str());
            let page = self.get_state_page(prefix, after, 0).await?;
            entries.extend(page.entries);
            if !page.more {
                return Ok(entries);
            }
        }
    }

    /// Reads keys that start with `prefix` and are greater than `after`: at most `limit` (0: no limit) and about 1 MiB.
    pub async fn get_state_page(
        &self,
        prefix: &str,
        after: &str,
        limit: u32,
    ) -> Result<StatePage, CallError> {
        match self.call(Request::GetState { prefix: prefix.into(), after: after.into(), limit }).await? {
            Reply::State(page) => Ok(page),
            Reply::Done { .. } | Reply::Accepted(_) => Err(CallError::Lost),
        }
    }

    /// Watches the keys that start with `prefix`.
    pub fn watch_state(&self, prefix: &str) -> StateWatcher {
        self.admin.watch_state(self.identity().framework, prefix)
    }
}

impl AdminClient {
    /// Watches the keys that start with `prefix` in a framework that the caller owns. This needs no session.
    pub fn watch_state(&self, framework: FrameworkId, prefix: &str) -> StateWatcher {
        let request = pb::WatchStateRequest { framework_id: framework.0, prefix: prefix.into() };
        StateWatcher { client: self.clone(), request, stream: None, batch: StateChanges::default() }
    }
}

/// The changes of one or more whole writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StateChanges {
    /// Whether `entries` is the whole state and replaces what the caller has: at the start, and after a reconnect.
    pub reset: bool,
    /// Keys that were written, with their newest values.
    pub entries: Vec<StateEntry>,
    /// Keys that were deleted.
    pub deleted: Vec<String>,
    /// The log index that these changes lead to.
    pub index: u64,
}

/// Reads the changes of a framework's state, and follows the leader.
#[derive(Debug)]
pub struct StateWatcher {
    client: AdminClient,
    request: pb::WatchStateRequest,
    stream: Option<Streaming<pb::WatchStateResponse>>,
    batch: StateChanges,
}

impl StateWatcher {
    /// Waits for the next changes. Cancel safe.
    ///
    /// # Errors
    /// The framework is completed or is not the caller's. Or no leader responded within the client's deadline; the
    /// watcher can be used again then.
    pub async fn next(&mut self) -> Result<StateChanges, Error> {
        loop {
            let Some(stream) = &mut self.stream else {
                let open = |channel| {
                    let mut client =
                        SchedulerServiceClient::new(channel).max_decoding_message_size(RECEIVE_BYTES_MAX);
                    let request = self.request.clone();
                    async move { client.watch_state(request).await }
                };
                let stream = self.client.ask_any("watch the framework's state", open).await?;
                self.stream = Some(stream);
                self.batch = StateChanges { reset: true, ..StateChanges::default() };
                continue;
            };
            // If the stream ended for a lasting reason, opening it again reports that.
            let Ok(Some(part)) = stream.message().await else {
                self.stream = None;
                tokio::time::sleep(REOPEN_PAUSE).await;
                continue;
            };
            self.batch.entries.extend(part.entries.into_iter().map(from_proto::state_entry));
            self.batch.deleted.extend(part.deleted);
            self.batch.index = part.index;
            if !part.more {
                return Ok(std::mem::take(&mut self.batch));
            }
        }
    }
}
