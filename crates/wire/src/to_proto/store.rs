//! Requests and responses of the state store.

use bytes::Bytes;
use proffer_types::command::CallId;
use proffer_types::store::{StateEntry, StateWrite};

use super::call_header;
use crate::scheduler::v1 as pb;

/// Changes keys of the framework's state.
pub fn put_state(call: &CallId, writes: &[StateWrite]) -> pb::PutStateRequest {
    let write = |write: &StateWrite| pb::put_state_request::Write {
        key: write.key.clone(),
        value: write.value.as_deref().map(Bytes::copy_from_slice),
        expected_revision: write.expect.revision(),
    };
    pb::PutStateRequest { call: Some(call_header(call)), writes: writes.iter().map(write).collect() }
}

/// An entry of a framework's state.
pub fn state_entry(entry: &StateEntry) -> pb::StateEntry {
    pb::StateEntry {
        key: entry.key.clone(),
        value: Bytes::copy_from_slice(&entry.value),
        revision: entry.revision,
    }
}
