//! What the leader knows about a subscription, for as long as its stream is open.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use proffer_mesos_wire::Media;
use proffer_mesos_wire::v1::TaskStatus;
use proffer_mesos_wire::v1::capability::Type as Capability;
use proffer_mesos_wire::v1::scheduler::{self, Event, event};
use proffer_types::command::CallId;
use proffer_types::{AgentId, AgentInfo, Caller, CellTag, OfferId, Role};
use tokio::sync::Notify;

use super::delivered::Delivered;
use crate::convert::framework::Profile;

/// The most bytes of the adapter's own events that wait for a client. Beyond it, the client loses its stream.
const BACKLOG_BYTES_MAX: usize = 64 << 20;
/// How many ACCEPT calls are remembered to recognize a retry.
const ACCEPTS_KEPT: usize = 1_000;

/// The open subscriptions, by the framework id that their clients use.
#[derive(Clone, Default)]
pub(crate) struct Sessions(Arc<Mutex<HashMap<String, Arc<Session>>>>);

impl Sessions {
    pub(super) fn get(&self, framework: &str) -> Option<Arc<Session>> {
        lock(&self.0).get(framework).cloned()
    }

    /// Of two concurrent subscriptions the later session stays, whichever arrives here last.
    pub(super) fn insert(&self, session: &Arc<Session>) {
        let mut sessions = lock(&self.0);
        if sessions.get(&session.framework_id).is_none_or(|old| old.order() < session.order()) {
            sessions.insert(session.framework_id.clone(), session.clone());
        }
    }

    pub(super) fn remove(&self, session: &Arc<Session>) {
        let mut sessions = lock(&self.0);
        if sessions.get(&session.framework_id).is_some_and(|current| Arc::ptr_eq(current, session)) {
            sessions.remove(&session.framework_id);
        }
    }
}

pub(super) struct Session {
    pub(super) framework_id: String,
    pub(super) stream_id: String,
    /// The header of its calls. They have no sequence number, because the adapter never retries them.
    pub(super) header: CallId,
    /// The log index at which it was opened.
    pub(super) opened_at: u64,
    pub(super) owner: Caller,
    pub(super) cell: CellTag,
    pub(super) media: Media,
    /// Closes the stream's connection.
    pub(super) hang_up: Arc<Notify>,
    /// Whether the framework has sent TEARDOWN.
    pub(super) is_leaving: AtomicBool,
    /// Notified when the backlog has grown.
    pub(super) has_backlog: Notify,
    pub(super) state: Mutex<State>,
}

pub(super) struct State {
    pub(super) profile: Arc<Profile>,
    /// The offers that the client was sent and has not used.
    pub(super) offers: HashMap<OfferId, Held>,
    /// Hashes of recent ACCEPT calls.
    accepts: VecDeque<u128>,
    /// Records of events that the adapter creates. Calls must not wait for the client to read them.
    backlog: VecDeque<Vec<u8>>,
    pub(super) backlog_bytes: usize,
    pub(super) delivered: Delivered,
}

/// An outstanding offer.
#[derive(Clone)]
pub(super) struct Held {
    pub(super) agent: AgentId,
    pub(super) role: Role,
    pub(super) info: Arc<AgentInfo>,
    /// The cluster version at the time of the offer.
    pub(super) level: u32,
}

impl State {
    pub(super) fn new(profile: Profile) -> Self {
        let (offers, accepts, backlog) = Default::default();
        Self {
            profile: Arc::new(profile),
            offers,
            accepts,
            backlog,
            backlog_bytes: 0,
            delivered: Delivered::default(),
        }
    }

    pub(super) fn is_retry(&self, accept: u128) -> bool {
        self.accepts.contains(&accept)
    }

    pub(super) fn remember(&mut self, accept: u128) {
        self.accepts.truncate(ACCEPTS_KEPT - 1);
        self.accepts.push_front(accept);
    }

    pub(super) fn forget(&mut self, accept: u128) {
        self.accepts.retain(|other| *other != accept);
    }

    pub(super) fn take_record(&mut self) -> Option<Vec<u8>> {
        let record = self.backlog.pop_front()?;
        self.backlog_bytes -= record.len();
        Some(record)
    }
}

impl Session {
    fn order(&self) -> (proffer_types::SessionId, u64) {
        (self.header.session, self.opened_at)
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    pub(super) fn profile(&self) -> Arc<Profile> {
        self.state().profile.clone()
    }

    pub(super) fn is_partition_aware(&self) -> bool {
        self.profile().info.has(Capability::PartitionAware)
    }

    /// Queues an event for the stream.
    pub(super) fn send(&self, event: &Event) {
        let record = self.media.record(event);
        let mut state = self.state();
        if state.backlog_bytes > BACKLOG_BYTES_MAX {
            return self.hang_up.notify_one();
        }
        state.backlog_bytes += record.len();
        state.backlog.push_back(record);
        self.has_backlog.notify_one();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// An event of this type, without a body.
pub(super) fn event(kind: event::Type) -> Event {
    Event { r#type: Some(kind.into()), ..Default::default() }
}

pub(super) fn update(status: TaskStatus) -> Event {
    Event { update: Some(scheduler::Update { status }), ..event(event::Type::Update) }
}

pub(super) fn error(message: impl Into<String>) -> Event {
    Event { error: Some(scheduler::Error { message: message.into() }), ..event(event::Type::Error) }
}

pub(super) fn operation_update(status: proffer_mesos_wire::v1::OperationStatus) -> Event {
    let update_operation_status = Some(scheduler::UpdateOperationStatus { status });
    Event { update_operation_status, ..event(event::Type::UpdateOperationStatus) }
}
