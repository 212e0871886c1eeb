//! Sends requests to a framework's API.

use std::time::Duration;

use bytes::Bytes;
use proffer_types::ErrorReason;
use proffer_wire::proxy::v1 as pb;
use proffer_wire::proxy::v1::proxy_service_client::ProxyServiceClient;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Status, Streaming};

use super::{BODY_BYTES_MAX, Request, Response, decode};
use crate::admin::{AdminClient, Error};
use crate::core::{Failure, Refused, RefusedKind};
use crate::failure::failure;

const WHAT: &str = "call a framework's API";
/// Longer than a master waits for the framework to connect and then to respond.
const HEAD_TIMEOUT: Duration = Duration::from_secs(45);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The body of a response. Dropping it closes the request.
#[derive(Debug)]
pub struct BodyReader {
    first: Bytes,
    rest: Streaming<pb::CallResponse>,
}

impl BodyReader {
    /// The next piece, or `None` when the body is complete. Cancel safe.
    ///
    /// # Errors
    /// The response was interrupted, for example by a change of the leader.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        if !self.first.is_empty() {
            return Ok(Some(std::mem::take(&mut self.first)));
        }
        match self.rest.message().await {
            Ok(piece) => Ok(piece.map(|piece| piece.data)),
            Err(status) => Err(refusal(
                ErrorReason::Interrupted,
                format!("the response was interrupted: {}", status.message()),
            )),
        }
    }
}

impl AdminClient {
    /// Sends a request to the framework that owns `name`, and reads the whole response. Any HTTP status is `Ok`.
    ///
    /// GET and HEAD are retried until the deadline. Other methods are retried only if the request has certainly not
    /// reached the framework; otherwise the error's reason is `OUTCOME_UNKNOWN`.
    pub async fn call_framework(&self, name: &str, request: Request) -> Result<Response, Error> {
        let until = Instant::now() + self.deadline();
        loop {
            let (head, mut reader) = self.stream_framework(name, request.clone()).await?;
            let mut body = Vec::new();
            let error = loop {
                match reader.next().await {
                    Ok(Some(piece)) => body.extend_from_slice(&piece),
                    Ok(None) => return Ok(Response { body: body.into(), ..head }),
                    Err(error) => break error,
                }
            };
            if !is_read(&request.method) || Instant::now() >= until {
                return Err(error);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Like [`call_framework`](Self::call_framework), but returns as soon as the response begins. Its body is in the reader.
    pub async fn stream_framework(
        &self,
        name: &str,
        request: Request,
    ) -> Result<(Response, BodyReader), Error> {
        if request.body.len() > BODY_BYTES_MAX {
            let (bytes, most) = (request.body.len(), BODY_BYTES_MAX >> 20);
            return Err(refusal(
                ErrorReason::TooLarge,
                format!("the request has {bytes} bytes; the limit is {most} MiB"),
            ));
        }
        let is_read = is_read(&request.method);
        let call = pb::CallRequest { name: name.into(), request: Some(request.into()) };
        let until = Instant::now() + self.deadline();
        loop {
            // A failure to connect cannot be told from a lost response, so a harmless call finds the leader first.
            let find = async |channel| {
                let mut client = ProxyServiceClient::new(channel);
                let found = client.get_service(pb::GetServiceRequest { name: name.into() }).await?;
                Ok(found.map(|_| client))
            };
            let client = self.ask_any(WHAT, find).await?;
            let attempt = timeout(HEAD_TIMEOUT, begin(client, call.clone())).await;
            let status = match attempt.unwrap_or_else(|_| Err(Status::unavailable("there was no response"))) {
                Ok(response) => return Ok(response),
                Err(status) => status,
            };
            let (reason, pause) = match failure(&status) {
                Failure::Refused(refused) if refused.reason == ErrorReason::NotServing => {
                    (ErrorReason::NotServing, RETRY_PAUSE)
                }
                Failure::Refused(refused) => return Err(Error::Refused { what: WHAT, refused }),
                Failure::NotLeader { .. } => (ErrorReason::NotLeader, RETRY_PAUSE),
                Failure::Busy { retry_after_ms } => {
                    (ErrorReason::Busy, Duration::from_millis(retry_after_ms))
                }
                _ if is_read => (ErrorReason::Interrupted, RETRY_PAUSE),
                _ => {
                    let advice = "The request may have taken effect: check before you retry";
                    return Err(refusal(
                        ErrorReason::OutcomeUnknown,
                        format!("{}. {advice}", status.message()),
                    ));
                }
            };
            if Instant::now() + pause >= until {
                return Err(refusal(reason, status.message().into()));
            }
            sleep(pause).await;
        }
    }
}

async fn begin(
    mut client: ProxyServiceClient<crate::channel::Channel>,
    call: pb::CallRequest,
) -> Result<(Response, BodyReader), Status> {
    let mut rest = client.call(call).await?.into_inner();
    let Some(pb::CallResponse { head: Some(head), data }) = rest.message().await? else {
        return Err(Status::unavailable("the response has no status"));
    };
    let status = head.status.try_into().unwrap_or_default();
    let response = Response { status, headers: decode(head.headers), body: Bytes::new() };
    Ok((response, BodyReader { first: data, rest }))
}

fn is_read(method: &str) -> bool {
    matches!(method, "GET" | "HEAD")
}

fn refusal(reason: ErrorReason, message: String) -> Error {
    let refused = Refused { kind: RefusedKind::Precondition, reason: reason.into(), message };
    Error::Refused { what: WHAT, refused }
}
