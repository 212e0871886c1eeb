//! What Mesos's tools use: the operator API, the older read-only endpoints, files and exec.
//!
//! Reads come from an immutable view that is filtered for the caller. Everything else is a call of the admin service in this
//! process, so it is authorized and audited like any other.

mod calls;
mod document;
mod endpoints;
mod events;
mod exec;
mod files;
mod metrics;
mod orders;
mod output;
mod records;
mod roles;
mod routes;
mod snapshot;
mod summary;
mod tasks;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::response::{IntoResponse, Response};
use http::header;
use proffer_mesos_wire::Media;
use proffer_queries::seen::Seen;
use proffer_types::event::Refused;
use proffer_types::{Epoch, Sight};
use proffer_web::Connection;
use proffer_wire::admin::v1::admin_service_client::AdminServiceClient;
use proffer_wire::operations::Rpc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;
use tonic::service::Routes;

use crate::Adapter;
use crate::Failure;
use crate::convert::ids;
use output::{Chunks, Gone};
pub(crate) use routes::{Route, serve};
use snapshot::Snapshot;

/// Room for responses with the cluster's state. One that is streamed takes one place.
const PLACES: u32 = 64;
/// One that is encoded in memory takes another place for so many tasks, which is about 8 MiB.
const TASKS_PER_PLACE: usize = 8_000;
const PLACE_TIMEOUT: Duration = Duration::from_secs(10);
/// A client that reads slowly must not keep its place.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);
const SUBSCRIBERS_MAX: usize = 128;

/// What a master keeps for operators.
pub(crate) struct State {
    /// When this master started, and when it was last elected (seconds since 1970).
    started: f64,
    elected: Mutex<(Epoch, f64)>,
    room: Arc<Semaphore>,
    subscribers: Arc<Semaphore>,
    sessions: exec::Sessions,
}

impl Default for State {
    fn default() -> Self {
        Self {
            started: snapshot::now(),
            elected: Mutex::default(),
            room: Arc::new(Semaphore::new(PLACES as usize)),
            subscribers: Arc::new(Semaphore::new(SUBSCRIBERS_MAX)),
            sessions: exec::Sessions::default(),
        }
    }
}

/// An authenticated request.
struct Asked {
    adapter: Adapter,
    caller: Connection,
}

impl Asked {
    fn state(&self) -> &State {
        &self.adapter.operator
    }

    fn admin(&self) -> AdminServiceClient<Routes> {
        AdminServiceClient::new(self.adapter.grpc.clone()).max_decoding_message_size(usize::MAX)
    }

    fn request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        self.caller.identify(request.extensions_mut());
        request
    }

    /// Counts a call, endpoint or field that is not served, and returns its error.
    fn unsupported(&self, what: &'static str, advice: &str) -> Failure {
        self.adapter.refuse(what);
        Failure::new(501, format!("{what} is not supported: {advice}"))
    }

    async fn seen(&self) -> Result<Seen, Refused> {
        self.adapter.master.seen(self.caller.sight()).await
    }

    /// The number of the framework with this id. Mesos's calls differ in their status for an unknown one.
    async fn framework(&self, id: &str, unknown: u16) -> Result<u64, Failure> {
        let found = ids::find_framework(&self.seen().await?, id).map(|framework| framework.id.0);
        found.ok_or_else(|| {
            Failure::new(unknown, "there is no framework with this id: /frameworks lists them")
        })
    }

    async fn snapshot(&self) -> Result<Snapshot, Refused> {
        let (master, started) = (&self.adapter.master, self.state().started);
        let view = master.view(self.caller.sight()).await?;
        let mut elected = self.state().elected.lock().unwrap_or_else(PoisonError::into_inner);
        if elected.0 != view.epoch {
            let (found, ..) =
                master.feed().latest(&Sight::master(), None, 1, |event| event.change().is_none());
            *elected = (view.epoch, found.first().map_or(started, |event| snapshot::seconds(event.wall_ms)));
        }
        Ok(Snapshot { cell: ids::cell(&view.registry), view, started, elected: elected.1 })
    }

    /// Authorizes a read like `rpc`, and waits for room for its response.
    async fn room(&self, rpc: Rpc, places: u32) -> Result<OwnedSemaphorePermit, Failure> {
        let _waiting = self.caller.admit(rpc)?;
        let room = timeout(PLACE_TIMEOUT, self.state().room.clone().acquire_many_owned(places)).await;
        room.ok()
            .and_then(Result::ok)
            .ok_or_else(|| Failure::new(503, "too many concurrent reads of the state: retry"))
    }

    /// A snapshot, with room for all of it as one message.
    async fn snapshot_in_memory(&self, rpc: Rpc) -> Result<(Snapshot, OwnedSemaphorePermit), Failure> {
        let all = self.adapter.master.seen(Sight::master()).await?;
        let tasks = all.whole().filter(|_| rpc != Rpc::ListAgents).map_or(0, |registry| registry.tasks_len());
        let room = self.room(rpc, (1 + tasks / TASKS_PER_PLACE).min(PLACES as usize / 2) as u32).await?;
        Ok((self.snapshot().await?, room))
    }

    /// Computes something small from a snapshot, at low priority.
    async fn compute<T: Send + 'static>(
        &self,
        rpc: Rpc,
        work: impl FnOnce(&Snapshot) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let room = self.room(rpc, 1).await?;
        let snapshot = self.snapshot().await?;
        let (sender, done) = oneshot::channel();
        output::spawn(|| async move {
            let _ = sender.send(work(&snapshot));
            drop(room);
        });
        done.await.map_err(|_| Failure::new(500, "cannot compute the response: see the master's log"))
    }

    /// Every master has metrics, and a follower those of its own only.
    async fn metrics(&self) -> Result<BTreeMap<String, f64>, Failure> {
        let started = self.state().started;
        if self.adapter.driver.check_leader().is_err() {
            return Ok(self.caller.admit(Rpc::GetStatus).map(|_| metrics::metrics(None, started))?);
        }
        self.compute(Rpc::GetStatus, move |snapshot| metrics::metrics(Some(snapshot), started)).await
    }

    fn subscription(&self) -> Result<OwnedSemaphorePermit, Failure> {
        let full =
            |_| Failure::new(503, format!("the master already has {SUBSCRIBERS_MAX} subscribers: close one"));
        self.state().subscribers.clone().try_acquire_owned().map_err(full)
    }

    /// A response whose body is written at low priority.
    fn stream<F: Future<Output = Result<(), Gone>> + 'static>(
        &self,
        content_type: &'static str,
        room: OwnedSemaphorePermit,
        write: impl FnOnce(Chunks) -> F + Send + 'static,
    ) -> Response {
        let hang_up = self.caller.hang_up();
        let (chunks, body) = Chunks::new(hang_up.clone());
        output::spawn(|| async move {
            if timeout(RESPONSE_TIMEOUT, write(chunks)).await.is_err() {
                hang_up.notify_one();
            }
            drop(room);
        });
        ([(header::CONTENT_TYPE, content_type)], body).into_response()
    }
}

fn reply(media: Media, message: &impl prost::Name) -> Response {
    ([(header::CONTENT_TYPE, media.name())], media.encode(message)).into_response()
}
