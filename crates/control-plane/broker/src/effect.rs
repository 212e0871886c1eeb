//! What the leader must do.

use proffer_types::Caller;
use proffer_types::call::{ConnectionId, ReplyId};
use proffer_types::command::Command;
use proffer_types::event::{AgentOrder, FrameworkEvent, Refused, Reply, StreamEnd};

/// Identifies a proposal within this process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tag(pub u64);

/// An action of the leader.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Put a command into the log.
    Propose {
        /// Returned with the outcome.
        tag: Tag,
        caller: Caller,
        command: Box<Command>,
    },
    /// Answer a call.
    Answer { reply: ReplyId, result: Result<Reply, Refused> },
    /// Send an event to a framework. A [`FrameworkEvent::Message`] is dropped if the stream's queue is long.
    ToFramework { connection: ConnectionId, event: FrameworkEvent },
    /// Send an order to an agent.
    ToAgent { connection: ConnectionId, order: AgentOrder },
    /// Send an order to an agent, unless its queue is long. The call is answered accordingly.
    Deliver { reply: Option<ReplyId>, connection: ConnectionId, order: AgentOrder },
    /// End a stream or session.
    Close { connection: ConnectionId, end: StreamEnd },
    /// Log a broken invariant.
    Alarm { message: String },
}
