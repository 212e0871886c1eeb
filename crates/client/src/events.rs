//! Reads the events of a cluster from any master, and reconnects when a connection is lost.

use std::time::Duration;

use proffer_types::ErrorReason;
use proffer_wire::admin::v1 as pb;
use proffer_wire::from_proto;
use proffer_wire::rows::EventRow;
use tokio::time::{Instant, sleep};
use tonic::Streaming;

use crate::admin::{AdminClient, Error};
use crate::core::{Failure, Refused, RefusedKind};
use crate::failure::failure;

const WHAT: &str = "watch events";
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// A position in the stream of events: the log index, and the position among the events of that index.
pub type Cursor = (u64, u32);

/// Reads the events of a cluster.
#[derive(Debug)]
pub struct EventReader {
    client: AdminClient,
    after: Option<Cursor>,
    follow: bool,
    /// How long to retry when no master answers.
    patience: Duration,
    stream: Option<Streaming<pb::WatchEventsResponse>>,
    failing_since: Option<Instant>,
    pause: Duration,
}

impl EventReader {
    /// Creates a reader of the events after `after`, or of all events that are kept. With `follow` it waits for more.
    pub fn new(client: AdminClient, after: Option<Cursor>, follow: bool, patience: Duration) -> Self {
        Self { client, after, follow, patience, stream: None, failing_since: None, pause: PAUSE_MIN }
    }

    /// Waits for the next events, which may be an empty list. `None` at the end.
    ///
    /// # Errors
    /// No master has answered for longer than `patience`. Or, with the reason `RESYNC`, the next events are no longer
    /// kept: continue with a new reader without `after`.
    pub async fn next(&mut self) -> Result<Option<Vec<EventRow>>, Error> {
        loop {
            let message = match &mut self.stream {
                Some(stream) => stream.message().await,
                None => {
                    let cursor = |(index, ordinal)| pb::Cursor { index, ordinal };
                    let request =
                        pb::WatchEventsRequest { after: self.after.map(cursor), follow: self.follow };
                    match self.client.ask(WHAT, async |mut c| c.watch_events(request).await).await {
                        Ok(stream) => {
                            self.stream = Some(stream);
                            continue;
                        }
                        Err(error @ Error::Unavailable { .. }) => {
                            self.rest(error).await?;
                            continue;
                        }
                        Err(error) => return Err(named(error)),
                    }
                }
            };
            match message {
                Ok(Some(part)) => {
                    (self.failing_since, self.pause) = (None, PAUSE_MIN);
                    if let Some(at) = part.cursor {
                        self.after = Some((at.index, at.ordinal));
                    }
                    self.client.seen_cluster(&part.cluster_id);
                    return Ok(Some(part.events.into_iter().map(from_proto::event_row).collect()));
                }
                Ok(None) if !self.follow => return Ok(None),
                // A master that stops ends its streams.
                Ok(None) => {
                    self.stream = None;
                    let waited = self.failing_since.map_or(Duration::ZERO, |since| since.elapsed());
                    let masters = vec![("master".into(), "closed the stream".into())];
                    self.rest(Error::Unavailable { what: WHAT, waited, masters }).await?;
                }
                Err(status) => {
                    self.stream = None;
                    match failure(&status) {
                        Failure::Resync => return Err(resync(status.message())),
                        Failure::Refused(refused) => return Err(Error::Refused { what: WHAT, refused }),
                        other => {
                            let waited = self.failing_since.map_or(Duration::ZERO, |since| since.elapsed());
                            let masters = vec![("master".into(), format!("{other:?}"))];
                            self.rest(Error::Unavailable { what: WHAT, waited, masters }).await?;
                        }
                    }
                }
            }
        }
    }

    async fn rest(&mut self, why: Error) -> Result<(), Error> {
        let since = *self.failing_since.get_or_insert_with(Instant::now);
        if since.elapsed() >= self.patience {
            return Err(why);
        }
        sleep(self.pause).await;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        Ok(())
    }
}

fn resync(message: &str) -> Error {
    let message =
        if message.is_empty() { "some events were missed and are no longer retained" } else { message };
    let refused = Refused {
        kind: RefusedKind::Precondition,
        reason: ErrorReason::Resync.into(),
        message: message.into(),
    };
    Error::Refused { what: WHAT, refused }
}

/// A refused opening says nothing of pages.
fn named(error: Error) -> Error {
    match error {
        Error::Refused { refused, .. } if refused.reason == ErrorReason::Resync => {
            resync("earlier events are no longer retained")
        }
        other => other,
    }
}
