//! What the adapter needs from its master, besides [`proffer_web::Master`].

use proffer_queries::seen::Seen;
use proffer_types::call::{Call, ConnectionId};
use proffer_types::event::{FrameworkEvent, Refused, Reply, StreamEnd};
use proffer_types::{Action, FrameworkId, SessionId, Sight};
use tonic::async_trait;

/// The master's event loop.
#[async_trait]
pub trait Driver: Send + Sync {
    /// Fails with [`Refused::NotLeader`] unless this master leads.
    fn check_leader(&self) -> Result<(), Refused>;
    /// Makes a call, which the broker authorizes, and waits for its result.
    async fn call(&self, sight: Sight, call: Call) -> Result<Reply, Refused>;
    /// Creates the event stream for a Subscribe call. Dropping it disconnects the framework.
    fn open(&self) -> (ConnectionId, Box<dyn Events>);
    /// Counts a field that cannot be honoured.
    fn count_refusal(&self, field: &'static str);
    /// Writes a failed authentication or authorization to the audit log.
    fn audit_refusal(&self, sight: &Sight, action: Action, object: &str, why: &str);
}

/// A framework's event stream.
#[async_trait]
pub trait Events: Send + Sync {
    /// Waits for the next items. It is cancel safe.
    async fn next(&mut self) -> Result<Vec<Item>, StreamEnd>;
    /// Whether the master has closed the stream, even if items are left.
    fn has_ended(&self) -> bool;
}

/// An item of [`Events`].
#[expect(clippy::large_enum_variant, reason = "nearly every item is an event")]
pub enum Item {
    /// The first item. `state` has the statuses that are not acknowledged.
    Open {
        framework: FrameworkId,
        session: SessionId,
        state: Box<Seen>,
    },
    /// The response to a reconciliation of all tasks, to be read from this state.
    Tasks(Box<Seen>),
    Event(FrameworkEvent),
}
