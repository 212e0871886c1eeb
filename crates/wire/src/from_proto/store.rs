//! Requests and responses of the state store and of subscription by name.

use std::collections::BTreeSet;

use proffer_types::call::{Call, ConnectionId};
use proffer_types::limits::{
    STATE_KEY_BYTES_MAX, STATE_PUT_BYTES_MAX, STATE_VALUE_BYTES_MAX, STATE_WRITES_MAX,
};
use proffer_types::store::{Expect, StateEntry, StatePage, StateWrite};

use super::calls::{call_id, sender, subscribe};
use crate::content::content_hash;
use crate::malformed::{Malformed, Path, parse};
use crate::scheduler::v1 as pb;

const ROOT: Path<'static> = Path::Root;

/// Converts a SubscribeByName; `connection` is its event stream.
pub fn subscribe_by_name(request: pb::SubscribeRequest, connection: ConnectionId) -> Result<Call, Malformed> {
    let call = subscribe(request, connection)?;
    parse(|problems| match call {
        Call::Subscribe { info, .. } if info.name.is_empty() => {
            problems.invalid(ROOT.field("info").field("name"), "must not be empty")
        }
        Call::Subscribe { framework: None, origin, info, suppressed, last_seq, .. } => {
            Some(Call::SubscribeByName { connection, origin, info, suppressed, last_seq })
        }
        _ => problems.invalid(ROOT.field("framework_id"), "must be absent: resume a session with Subscribe"),
    })
}

/// Converts a KeepAlive.
pub fn keep_alive(request: pb::KeepAliveRequest) -> Result<Call, Malformed> {
    let (framework, session) = parse(|problems| sender(request.call, problems))?;
    Ok(Call::KeepAlive { framework, session })
}

/// Converts a PutState.
pub fn put_state(mut request: pb::PutStateRequest) -> Result<Call, Malformed> {
    parse(|problems| {
        let header = request.call.take();
        let call = call_id(header, content_hash(b"put_state", &request), problems);
        let count = request.writes.len();
        if !(1..=STATE_WRITES_MAX).contains(&count) {
            return problems
                .invalid(ROOT.field("writes"), format_args!("must be 1 to {STATE_WRITES_MAX}, got {count}"));
        }
        let (mut keys, mut bytes) = (BTreeSet::new(), 0);
        for (i, write) in request.writes.iter().enumerate() {
            let at = ROOT.item("writes", i);
            let (key, value) = (write.key.len(), write.value.as_ref().map_or(0, |value| value.len()));
            if !(1..=STATE_KEY_BYTES_MAX).contains(&key) {
                let text = format_args!("must have 1 to {STATE_KEY_BYTES_MAX} bytes, has {key}");
                problems.invalid::<()>(at.field("key"), text);
            } else if !keys.insert(write.key.clone()) {
                problems.invalid::<()>(at.field("key"), "is listed twice");
            }
            if value > STATE_VALUE_BYTES_MAX {
                let text = format_args!("has {value} bytes, the limit is {STATE_VALUE_BYTES_MAX}");
                problems.invalid::<()>(at.field("value"), text);
            }
            bytes += key + value;
        }
        if bytes > STATE_PUT_BYTES_MAX {
            let text = format_args!("have {bytes} bytes, the limit of one call is {STATE_PUT_BYTES_MAX}");
            return problems.invalid(ROOT.field("writes"), text);
        }
        let write = |write: pb::put_state_request::Write| StateWrite {
            key: write.key,
            value: write.value.map(Into::into),
            expect: Expect::from_revision(write.expected_revision),
        };
        Some(Call::PutState { call: call?, writes: request.writes.into_iter().map(write).collect() })
    })
}

/// Converts an entry of a framework's state.
pub fn state_entry(entry: pb::StateEntry) -> StateEntry {
    StateEntry { key: entry.key, value: entry.value.into(), revision: entry.revision }
}

/// Converts the response to a GetState.
pub fn state_page(page: pb::GetStateResponse) -> StatePage {
    StatePage {
        entries: page.entries.into_iter().map(state_entry).collect(),
        more: page.more,
        index: page.index,
    }
}
