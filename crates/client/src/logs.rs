//! Reads a task's output, and reconnects when a connection is lost.

use std::time::Duration;

use proffer_types::{ErrorReason, FrameworkId, TaskId};
use proffer_wire::admin::v1 as pb;
use proffer_wire::messages::{LogChunk, LogRange, LogStream, OUTPUT_GONE};
use proffer_wire::to_proto;
use tokio::time::Instant;
use tonic::Streaming;

use crate::admin::{AdminClient, Error};
use crate::core::{Failure, Refused, RefusedKind};
use crate::failure::failure;

const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The output to read.
#[derive(Clone, Debug)]
pub struct LogRequest {
    /// The task's framework.
    pub framework: FrameworkId,
    pub task: TaskId,
    /// Standard output or standard error.
    pub stream: LogStream,
    /// The first byte to read. Negative: that many bytes before the current end.
    pub offset: i64,
    /// Whether to wait for more output until the task has ended.
    pub follow: bool,
    /// How long to retry when the output cannot be read, for example while its agent restarts.
    pub patience: Duration,
}

/// Reads a task's output to its end. When a connection is lost, it continues where it was.
#[derive(Debug)]
pub struct LogReader {
    client: AdminClient,
    request: LogRequest,
    /// The open stream, and when it was opened.
    stream: Option<(Streaming<pb::ReadLogsResponse>, Instant)>,
    /// When reading began to fail.
    failing_since: Option<Instant>,
    pause: Duration,
    /// The age of the oldest output that is wanted, and when it had that age.
    max_age: Option<(Duration, Instant)>,
    /// Those of the last piece, if they are wanted.
    times: Option<Vec<pb::LogTime>>,
    since_ms: u64,
}

/// A stream that was open for so long had reached its agent: what a master asks for one is good for less.
const STANDS: Duration = Duration::from_secs(20);

impl LogReader {
    /// Creates a reader. Connects with the first [`Self::next`].
    pub fn new(client: AdminClient, request: LogRequest) -> Self {
        Self {
            client,
            request,
            stream: None,
            failing_since: None,
            pause: PAUSE_MIN,
            max_age: None,
            times: None,
            since_ms: 0,
        }
    }

    /// Skips output that is older than `age` now.
    #[must_use]
    pub fn max_age(self, age: Duration) -> Self {
        Self { max_age: Some((age, Instant::now())), ..self }
    }

    /// Skips output from before a time in milliseconds since 1970, by the agent's clock.
    #[must_use]
    pub fn since_ms(self, since_ms: u64) -> Self {
        // Releases before 0.5 know only the age.
        let age = std::time::UNIX_EPOCH
            .elapsed()
            .unwrap_or_default()
            .saturating_sub(Duration::from_millis(since_ms));
        Self { since_ms, ..self.max_age(age) }
    }

    /// Also reads when the output was written, for [`Self::written_ms`].
    #[must_use]
    pub fn with_times(self) -> Self {
        Self { times: Some(Vec::new()), ..self }
    }

    /// When the byte at an offset within the last piece was written, in milliseconds since 1970, if its agent has recorded that.
    pub fn written_ms(&self, offset: u64) -> Option<u64> {
        let times = self.times.as_ref()?;
        times[..times.partition_point(|it| it.offset <= offset)].last().map(|it| it.written_ms)
    }

    /// Waits for the next piece of output. `None` at its end; with `follow` that is when the task has ended.
    pub async fn next(&mut self) -> Result<Option<LogChunk>, Error> {
        loop {
            let message = match &mut self.stream {
                Some((stream, _)) => stream.message().await,
                None => match self.client.open_logs(self.question()).await {
                    Ok(stream) => {
                        self.stream = Some((stream, Instant::now()));
                        continue;
                    }
                    Err(error @ (Error::Unavailable { .. } | Error::Refused { .. }))
                        if is_passing(&error) =>
                    {
                        self.rest(error).await?;
                        continue;
                    }
                    Err(error) => return Err(error),
                },
            };
            match message {
                Ok(Some(piece)) => {
                    (self.failing_since, self.pause) = (None, PAUSE_MIN);
                    self.request.offset =
                        (piece.offset + piece.data.len() as u64).try_into().unwrap_or(i64::MAX);
                    self.times = self.times.is_some().then_some(piece.times);
                    let (offset, data, lost) = (piece.offset, piece.data, piece.lost);
                    return Ok(Some(LogChunk { offset, data, lost, ..LogChunk::default() }));
                }
                Ok(None) => return Ok(None),
                Err(status) => {
                    let stood = self.stream.take().map_or(Duration::ZERO, |(_, since)| since.elapsed());
                    if stood >= STANDS.min(self.request.patience) {
                        // It was read, and had nothing to say.
                        (self.failing_since, self.pause) = (None, PAUSE_MIN);
                    }
                    let what = "read a task's output";
                    match failure(&status) {
                        Failure::Refused(refused) => {
                            let error = Error::Refused { what, refused };
                            if !is_passing(&error) {
                                return Err(error);
                            }
                            self.rest(error).await?;
                        }
                        other => {
                            let masters = vec![("leader".into(), format!("{other:?}"))];
                            let waited = self.failing_since.map_or(Duration::ZERO, |since| since.elapsed());
                            self.rest(Error::Unavailable { what, waited, masters }).await?;
                        }
                    }
                }
            }
        }
    }

    fn question(&self) -> pb::ReadLogsRequest {
        let LogRequest { framework, task, stream, offset, follow, .. } = &self.request;
        let age = self.max_age.map(|(age, at)| age.saturating_add(at.elapsed()).as_millis().max(1));
        let max_age_ms = age.map_or(0, |ms| ms.try_into().unwrap_or(u64::MAX));
        let range = LogRange {
            stream: *stream,
            offset: *offset,
            limit: 0,
            follow: *follow,
            max_age_ms,
            times: self.times.is_some(),
            since_ms: self.since_ms,
        };
        to_proto::read_logs(*framework, task, range)
    }

    /// Waits before the next attempt, or gives up with `why`.
    async fn rest(&mut self, why: Error) -> Result<(), Error> {
        let since = *self.failing_since.get_or_insert_with(Instant::now);
        if since.elapsed() >= self.request.patience {
            return Err(why);
        }
        tokio::time::sleep(self.pause).await;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        Ok(())
    }
}

/// Whether the next attempt may go better: the agent is away, or the task has not begun.
fn is_passing(error: &Error) -> bool {
    match error {
        Error::Unavailable { .. } => true,
        // The framework and the task have words of their own; plain NOT_FOUND is the connection to the agent.
        Error::Refused { refused: Refused { kind, reason, .. }, .. } => {
            *kind == RefusedKind::Precondition && reason != OUTPUT_GONE || *reason == ErrorReason::NotFound
        }
        Error::Malformed { .. } | Error::Random(_) => false,
    }
}
