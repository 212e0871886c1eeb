//! What operators and agents say to each other through this master. Nothing is kept but a few pieces on their way: a
//! side that is slow slows the other, and nobody else.

use std::sync::Arc;
use std::time::Duration;

use proffer_types::access::{AccessOrder, Protection};
use proffer_types::event::{DataAction, Refused};
use proffer_types::{Action, AgentId, ErrorReason, FrameworkId, LaunchId, Sight, TaskId};
use proffer_wire::admin::v1 as pb;
use proffer_wire::agent::v1 as agent_pb;
use proffer_wire::agent::v1::data_chunk::Answer;
use proffer_wire::agent::v1::data_request::Ask;
use proffer_wire::{from_proto, status};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Code, Status, Streaming};

use crate::audit::Audit;
use crate::driver::{
    AGENT_AWAY_RETRY_MS, DataLink, DataOrder, Handle, PendingData, Target, find_target, needed,
};

/// How long a caller may take to say what it wants.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// When to come again to an agent, or a master, that serves as many as it may (milliseconds).
const RETRY_MS: u64 = 1_000;
/// Connections between operators and agents that this master carries at once: with some 600 KiB in the queues of each,
/// if nobody reads, 300 MiB.
const LINKS_MAX: usize = 512;

/// A stream to an operator.
pub(super) type Answers<T> = ReceiverStream<Result<T, Status>>;

/// The first message of a stream.
pub(super) async fn first<T>(inbound: &mut Streaming<T>) -> Result<T, Status> {
    let first = timeout(FIRST_MESSAGE_TIMEOUT, inbound.message()).await;
    let first = first.map_err(|_| status::deadline("the first message did not arrive".into()))??;
    first.ok_or_else(|| out_of_place("the stream ended before its first message"))
}

pub(super) fn out_of_place(text: &str) -> Status {
    status::status(Code::InvalidArgument, ErrorReason::OutOfPlace, text.to_owned(), &[])
}

/// The task that a message names.
pub(super) fn task(framework: u64, task: &str) -> Result<Target, Status> {
    let (framework, task): (FrameworkId, TaskId) =
        from_proto::named_task(framework, task).map_err(|error| status::malformed(&error))?;
    Ok(Target::Task { framework, task })
}

/// The agent that a message names.
pub(super) fn agent(id: u64) -> Result<Target, Status> {
    let id = from_proto::given_id(id, "agent_id").map_err(|error| status::malformed(&error))?;
    Ok(Target::Agent(AgentId(id)))
}

/// Opens connections between operators and agents, and counts them.
#[derive(Clone)]
pub(super) struct Relay {
    handle: Handle,
    places: Arc<Semaphore>,
    audit: Option<Audit>,
}

/// A connection that is counted.
pub(super) struct Link {
    chunks: mpsc::Receiver<agent_pb::DataChunk>,
    requests: mpsc::Sender<agent_pb::DataRequest>,
    /// Why its operator is heard no more, if that was not meant.
    unheard: mpsc::Receiver<Status>,
    _place: OwnedSemaphorePermit,
}

impl Link {
    /// The next thing that the agent brings, or why nothing more comes.
    async fn next(&mut self) -> Result<agent_pb::DataChunk, Status> {
        tokio::select! {
            chunk = self.chunks.recv() => chunk.ok_or_else(agent_lost).and_then(faultless),
            Some(status) = self.unheard.recv() => Err(status),
        }
    }
}

impl Relay {
    pub(super) fn new(handle: Handle, audit: Option<Audit>) -> Self {
        Self { handle, places: Arc::new(Semaphore::new(LINKS_MAX)), audit }
    }

    /// Asks an agent; `ask` is what it is told first.
    pub(super) async fn open(
        &self,
        sight: Sight,
        target: Target,
        action: DataAction,
        ask: Ask,
    ) -> Result<Link, Status> {
        let first = agent_pb::DataRequest { ask: Some(ask), ..agent_pb::DataRequest::default() };
        self.open_with(sight, DataOrder { target, action, first }).await
    }

    /// Writes down who enters a task, reads what it wrote, copies a volume or changes an agent's images, before it is done:
    /// none of it leaves another trace. Changes and backups are in the masters' log; there would be too many readings for it.
    async fn note(&self, sight: &Sight, order: &DataOrder) -> Result<(), Refused> {
        let asks_nobody = self.handle.known().borrow().access.protection() == Protection::Off;
        let action = needed(order.equivalent());
        if asks_nobody || action == Action::ViewAgents {
            return Ok(());
        }
        let seen = self.handle.seen(sight.clone()).await?;
        find_target(&seen, order)?;
        let cell = seen.cluster().unwrap_or_default().tag();
        let target = match &order.target {
            Target::Task { framework, task } => format!("{}/{task}", framework.text(cell)),
            Target::Ended { task, .. } => task.to_string(),
            Target::Agent(agent) => agent.text(cell),
            Target::Volume { name, .. } => name.to_string(),
        };
        let user = order.exec_user().map(|user| format!(" as {user}")).unwrap_or_default();
        let port =
            order.exec().filter(|it| it.port > 0).map(|it| format!(" port {}", it.port)).unwrap_or_default();
        let object = format!("{} {target}{user}{port}", order.action.name());
        if matches!(
            action,
            Action::EnterTask | Action::ChangeAgents | Action::ReadVolume | Action::ChangeVolumes
        ) {
            let order = AccessOrder::Audited { action, object };
            return self.handle.change_access(sight.clone(), order).await;
        }
        if let Some(audit) = &self.audit {
            audit.read(sight.caller(), action, &object);
        }
        Ok(())
    }

    /// The same, told in full.
    pub(super) async fn open_with(&self, sight: Sight, order: DataOrder) -> Result<Link, Status> {
        self.connect(sight, order, true).await
    }

    /// Asks an agent about pushed images or backups, with the master's rights. The caller checks access, and the user's
    /// request is audited once.
    pub(super) async fn open_own(&self, agent: AgentId, ask: Ask) -> Result<Link, Status> {
        let first = agent_pb::DataRequest { ask: Some(ask), ..agent_pb::DataRequest::default() };
        let order = DataOrder { target: Target::Agent(agent), action: DataAction::ChangeImages, first };
        self.connect(Sight::master(), order, false).await
    }

    async fn connect(&self, sight: Sight, order: DataOrder, is_audited: bool) -> Result<Link, Status> {
        let full = |_| {
            let text = format!("this master is already relaying {LINKS_MAX} connections to agents");
            status::busy(ErrorReason::Busy, text, RETRY_MS)
        };
        let place = self.places.clone().try_acquire_owned().map_err(full)?;
        if is_audited {
            self.note(&sight, &order).await.map_err(|refused| status::refused(&refused))?;
        }
        let opened = self.handle.open_data(sight, order).await;
        let DataLink { chunks, requests } = opened.map_err(|refused| match refused {
            Refused::Busy { retry_ms: retry_ms @ AGENT_AWAY_RETRY_MS } => {
                let text = "its agent is not connected. `proffer problems` shows whether that machine is down, and \
                            `proffer agent gone` removes one that will not return";
                status::busy(ErrorReason::Busy, text.into(), retry_ms)
            }
            other => status::refused(&other),
        })?;
        let (_, unheard) = mpsc::channel(1);
        Ok(Link { chunks, requests, unheard, _place: place })
    }
}

/// Passes on what an operator goes on to say; `end` is said at the end of its half, if that means something. What cannot
/// be heard, as it is too large or too slow, ends the link.
pub(super) fn pass_on<T: Send + 'static>(
    mut inbound: impl Stream<Item = Result<T, Status>> + Send + Unpin + 'static,
    link: &mut Link,
    ask: fn(T) -> Ask,
    end: Option<Ask>,
) {
    let requests = link.requests.clone();
    let (why, unheard) = mpsc::channel(1);
    link.unheard = unheard;
    let said = |ask| agent_pb::DataRequest { ask: Some(ask), ..agent_pb::DataRequest::default() };
    tokio::spawn(async move {
        loop {
            let message = tokio::select! {
                message = inbound.next() => message.transpose(),
                () = requests.closed() => return,
            };
            match message {
                Ok(Some(message)) => {
                    if requests.send(said(ask(message))).await.is_err() {
                        return;
                    }
                }
                Ok(None) => {
                    if let Some(end) = end {
                        let _ = requests.send(said(end)).await;
                    }
                    return;
                }
                // Of no use to one that is gone.
                Err(status) => return drop(why.send(status).await),
            }
        }
    });
}

/// Shows an operator what an agent brings.
pub(super) fn show<T: Send + 'static>(
    mut link: Link,
    pick: fn(agent_pb::DataChunk) -> Option<T>,
) -> Answers<T> {
    let (responses, stream) = mpsc::channel(1);
    tokio::spawn(async move {
        loop {
            let chunk = tokio::select! {
                chunk = link.next() => chunk,
                () = responses.closed() => return,
            };
            let chunk = match chunk {
                Ok(chunk) => chunk,
                Err(status) => {
                    // The agent hears of it even if the operator does not read.
                    drop(link);
                    return drop(responses.send(Err(status)).await);
                }
            };
            let end = chunk.end;
            if let Some(response) = pick(chunk)
                && responses.send(Ok(response)).await.is_err()
            {
                return;
            }
            if end {
                return;
            }
        }
    });
    ReceiverStream::new(stream)
}

/// Leaves out of a measurement which tasks a caller may not see. They still count for the node.
pub(super) fn usage_seen(
    handle: Handle,
    sight: Sight,
    mut usage: Answers<pb::WatchUsageResponse>,
) -> Answers<pb::WatchUsageResponse> {
    if sight.sees_all() {
        return usage;
    }
    let (responses, stream) = mpsc::channel(1);
    tokio::spawn(async move {
        loop {
            let part = tokio::select! {
                part = usage.next() => part,
                () = responses.closed() => return,
            };
            let Some(part) = part else { return };
            let seen = handle.seen(sight.clone()).await.map_err(|refused| status::refused(&refused));
            let part = part.and_then(|mut part| {
                let seen = seen?;
                part.tasks.retain(|task| seen.task(LaunchId(task.launch_id)).is_some());
                Ok(part)
            });
            if responses.send(part).await.is_err() {
                return;
            }
        }
    });
    ReceiverStream::new(stream)
}

/// The one answer that an agent brings.
pub(super) async fn answer<T>(mut link: Link, pick: fn(Answer) -> Option<T>) -> Result<T, Status> {
    let chunk = link.next().await?;
    chunk.answer.and_then(pick).ok_or_else(|| Status::internal("the agent sent an unexpected response"))
}

fn agent_lost() -> Status {
    let text = "the connection to the agent was lost or could not be established: try again".to_owned();
    status::status(Code::Unavailable, ErrorReason::AgentLost, text, &[])
}

/// The chunk, unless it tells why there is none.
fn faultless(chunk: agent_pb::DataChunk) -> Result<agent_pb::DataChunk, Status> {
    if chunk.error.is_empty() {
        return Ok(chunk);
    }
    let word = chunk.error_code.as_str();
    let (code, reason) = match ErrorReason::from_name(word) {
        _ if word.is_empty() => (Code::FailedPrecondition, ErrorReason::LogsUnreadable.name()),
        Some(ErrorReason::Busy) => return Err(status::busy(ErrorReason::Busy, chunk.error, RETRY_MS)),
        Some(ErrorReason::NoSuchFile | ErrorReason::OutputGone) => (Code::NotFound, word),
        Some(ErrorReason::Invalid) => (Code::InvalidArgument, ErrorReason::InvalidField.name()),
        Some(ErrorReason::Unsupported) => (Code::Unimplemented, word),
        _ => (Code::FailedPrecondition, word),
    };
    Err(status::status(code, reason, chunk.error, &[]))
}

/// Carries what an agent brings to whoever asked for it, and back. Dropping `to_agent` tells the agent that it is
/// enough.
pub(super) async fn carry(
    mut inbound: Streaming<agent_pb::DataChunk>,
    data: PendingData,
    to_agent: mpsc::Sender<Result<agent_pb::DataRequest, Status>>,
) {
    let PendingData { first, mut requests, chunks } = data;
    let down = async {
        loop {
            let chunk = tokio::select! {
                chunk = inbound.message() => chunk,
                () = chunks.closed() => return,
            };
            let Ok(Some(chunk)) = chunk else { return };
            let last = chunk.end || !chunk.error.is_empty();
            if chunks.send(chunk).await.is_err() || last {
                return;
            }
        }
    };
    let up = async {
        if to_agent.send(Ok(first)).await.is_ok() {
            while let Some(request) = requests.recv().await {
                if to_agent.send(Ok(request)).await.is_err() {
                    break;
                }
            }
        }
        // The operator has said everything; the agent may not have.
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = down => {}
        () = up => {}
    }
}

/// From an exec.
pub(super) fn exec_response(chunk: agent_pb::DataChunk) -> Option<pb::ExecResponse> {
    chunk.answer.and_then(|answer| if let Answer::Exec(exec) = answer { Some(exec) } else { None })
}

/// From an attach.
pub(super) fn attach_response(chunk: agent_pb::DataChunk) -> Option<pb::AttachResponse> {
    chunk.answer.and_then(|answer| if let Answer::Attach(attach) = answer { Some(attach) } else { None })
}

/// From a reading of files.
pub(super) fn files_response(chunk: agent_pb::DataChunk) -> Option<pb::ReadFilesResponse> {
    chunk.answer.and_then(|answer| if let Answer::ReadFiles(files) = answer { Some(files) } else { None })
}

/// From a measurement.
pub(super) fn usage_response(chunk: agent_pb::DataChunk) -> Option<pb::WatchUsageResponse> {
    chunk.answer.and_then(|answer| if let Answer::WatchUsage(usage) = answer { Some(usage) } else { None })
}

/// From a pull.
pub(super) fn pull_response(chunk: agent_pb::DataChunk) -> Option<pb::PullImageResponse> {
    chunk.answer.and_then(|answer| if let Answer::PullImage(pull) = answer { Some(pull) } else { None })
}

/// Output.
pub(super) fn logs_response(chunk: agent_pb::DataChunk) -> Option<pb::ReadLogsResponse> {
    (!chunk.data.is_empty() || chunk.lost > 0).then_some(pb::ReadLogsResponse {
        offset: chunk.offset,
        data: chunk.data,
        lost: chunk.lost,
        times: chunk.times,
    })
}
