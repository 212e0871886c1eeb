//! The limits and messages of HTTP requests that the master passes to frameworks.

use std::time::Duration;

use bytes::Bytes;
use proffer_wire::proxy::v1 as pb;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// How long a request waits for a framework to reconnect, or for its standby to take over.
pub const FAILOVER_WAIT: Duration = Duration::from_secs(6);
/// How long a framework may take to begin its response.
pub const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// A framework or a client that reads nothing for this long is disconnected.
pub const STALL: Duration = Duration::from_secs(10);
/// The methods that frameworks receive.
pub const METHODS: [&str; 6] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"];
/// The name of the framework that runs services. Its API is also served at Marathon's own paths.
pub const MARATHON: &str = "marathon";

/// The URL by which a client has reached a framework's API.
#[derive(Clone, Debug, Default)]
pub struct Base {
    pub https: bool,
    pub host: String,
    pub prefix: String,
}

/// A framework's response.
pub struct Answer {
    pub head: pb::ResponseHead,
    pub body: AnswerBody,
}

/// Its body.
pub enum AnswerBody {
    Whole(Bytes),
    /// Ends with an error if the body is incomplete.
    Streamed(ReceiverStream<Result<Bytes, Status>>),
}
