//! Rows for operators: masters that change, backups, agents that leave service.

use proffer_wire::admin::v1 as admin;
use proffer_wire::admin::v1::change_masters_request::Change;
use tonic::Code;

use super::bench::{Ask, Bench};
use super::rows::{FIELD, INVALID, Row};

const NOT_NOW: (Code, &str) = (Code::FailedPrecondition, "NOT_NOW");
/// An agent and a master that no cluster here has.
const NOBODY: u64 = 1 << 40;

pub(crate) const MASTERS: &[Row] = &[
    (
        "a change of masters without its id",
        |_| Ask::ChangeMasters(admin::ChangeMastersRequest { call: None, change: Some(remove(1)) }),
        (INVALID, FIELD, "call: must be given"),
    ),
    (
        "a change of masters with half an id",
        |_| {
            let call = Some(admin::AdminCall { request_id: vec![1; 8].into(), cluster_time_ms: 0 });
            Ask::ChangeMasters(admin::ChangeMastersRequest { call, change: Some(remove(1)) })
        },
        (INVALID, FIELD, "call.request_id"),
    ),
    (
        "no change of masters",
        |_| Ask::ChangeMasters(admin::ChangeMastersRequest { call: call(1), change: None }),
        (INVALID, FIELD, "change"),
    ),
    ("a master 0 to add", |_| change(2, add(0, 0)), (INVALID, FIELD, "add.id")),
    ("a master 0 to remove", |_| change(3, remove(0)), (INVALID, FIELD, "remove.id")),
    (
        "a master that is there",
        |_| change(4, add(1, 0)),
        (Code::AlreadyExists, "MASTER_EXISTS", "another --id"),
    ),
    (
        "a master that does not ask to join",
        |_| change(5, add(NOBODY, 0)),
        (NOT_NOW.0, NOT_NOW.1, "proffer-master --id 1099511627776 --join --peers 1="),
    ),
    (
        "a master instead of an unknown one",
        |_| change(6, add(2, NOBODY)),
        (Code::NotFound, "UNKNOWN_MASTER", "proffer master list"),
    ),
    (
        "an unknown master to remove",
        |_| change(7, remove(NOBODY)),
        (Code::NotFound, "UNKNOWN_MASTER", "proffer master list"),
    ),
    ("the last master", |_| change(8, remove(1)), (Code::FailedPrecondition, "LAST_MASTER", "")),
    (
        "an unknown master to lead",
        |_| change(9, Change::Transfer(admin::TransferLeadership { id: NOBODY })),
        (Code::NotFound, "UNKNOWN_MASTER", "proffer master list"),
    ),
    (
        "nobody else to lead",
        |_| change(10, Change::Transfer(admin::TransferLeadership { id: 0 })),
        (NOT_NOW.0, NOT_NOW.1, "no other master can lead"),
    ),
    ("a backup that nobody reads", |_| Ask::SaveSnapshot, (Code::Ok, "", "")),
];

pub(crate) const SERVICE: &[Row] = &[
    (
        "a drain without its id",
        |b| Ask::DrainAgent(admin::DrainAgentRequest { call: None, ..drain(b) }),
        (INVALID, FIELD, "call: must be given"),
    ),
    (
        "a drain of agent 0",
        |b| Ask::DrainAgent(admin::DrainAgentRequest { agent_id: 0, ..drain(b) }),
        (INVALID, FIELD, "agent_id"),
    ),
    (
        "a drain within 500 million years",
        |b| Ask::DrainAgent(admin::DrainAgentRequest { deadline_ms: u64::MAX - 1, ..drain(b) }),
        (INVALID, FIELD, "deadline_ms: must be at most"),
    ),
    (
        "a drain with a grace of 500 million years",
        |b| Ask::DrainAgent(admin::DrainAgentRequest { grace_max_ms: Some(u64::MAX), ..drain(b) }),
        (INVALID, FIELD, "grace_max_ms"),
    ),
    (
        "a planned time without length",
        |b| planned(b, 1, 0),
        (INVALID, FIELD, "window.length_ms: must not be 0"),
    ),
    (
        "a planned time of 500 million years",
        |b| planned(b, 1, u64::MAX),
        (INVALID, FIELD, "window.length_ms: must be at most"),
    ),
    (
        "a planned time at the end of the world",
        |b| planned(b, u64::MAX, 1),
        (INVALID, FIELD, "window.begins_ms"),
    ),
    (
        "a planned time after which the node is removed",
        |b| match planned(b, 1, 1) {
            Ask::DrainAgent(ask) => Ask::DrainAgent(admin::DrainAgentRequest { remove: true, ..ask }),
            other => other,
        },
        (INVALID, FIELD, "remove"),
    ),
    (
        "agent 0 to deactivate",
        |_| Ask::DeactivateAgent(admin::DeactivateAgentRequest { call: call(21), agent_id: 0 }),
        (INVALID, FIELD, "agent_id"),
    ),
    (
        "agent 0 to reactivate",
        |_| {
            Ask::ReactivateAgent(admin::ReactivateAgentRequest { call: call(22), agent_id: 0, windows: true })
        },
        (INVALID, FIELD, "agent_id"),
    ),
    (
        "agent 0 to remove",
        |_| Ask::RemoveAgent(admin::RemoveAgentRequest { call: call(23), agent_id: 0, with_tasks: true }),
        (INVALID, FIELD, "agent_id"),
    ),
    (
        "an agent in contact to remove",
        |b| {
            Ask::RemoveAgent(admin::RemoveAgentRequest {
                call: call(24),
                agent_id: agent(b),
                with_tasks: true,
            })
        },
        (Code::FailedPrecondition, "AGENT_CONNECTED", ""),
    ),
];

/// Refused by the state machine, so that each has an entry in the log.
pub(crate) const COMMITTED: &[Row] = &[
    (
        "an unknown agent to drain",
        |b| Ask::DrainAgent(admin::DrainAgentRequest { call: call(31), agent_id: NOBODY, ..drain(b) }),
        (Code::NotFound, "UNKNOWN_AGENT", "proffer agent list"),
    ),
    (
        "a planned time that is over",
        |b| match planned(b, 1, 1) {
            Ask::DrainAgent(ask) => Ask::DrainAgent(admin::DrainAgentRequest { call: call(32), ..ask }),
            other => other,
        },
        (Code::FailedPrecondition, "WINDOW_PAST", ""),
    ),
    (
        "an unknown agent to deactivate",
        |_| Ask::DeactivateAgent(admin::DeactivateAgentRequest { call: call(33), agent_id: NOBODY }),
        (Code::NotFound, "UNKNOWN_AGENT", "proffer agent list"),
    ),
    (
        "an agent in service to reactivate",
        |b| {
            Ask::ReactivateAgent(admin::ReactivateAgentRequest {
                call: call(34),
                agent_id: agent(b),
                windows: true,
            })
        },
        (Code::FailedPrecondition, "AGENT_ACTIVE", ""),
    ),
    (
        "an unknown agent to remove",
        |_| {
            Ask::RemoveAgent(admin::RemoveAgentRequest { call: call(35), agent_id: NOBODY, with_tasks: true })
        },
        (Code::NotFound, "UNKNOWN_AGENT", "proffer agent list"),
    ),
];

/// The header of an operator's call. The cluster is younger than the time for which answers are kept.
fn call(request: u8) -> Option<admin::AdminCall> {
    Some(admin::AdminCall { request_id: vec![request; 16].into(), cluster_time_ms: 0 })
}

fn change(request: u8, change: Change) -> Ask {
    Ask::ChangeMasters(admin::ChangeMastersRequest { call: call(request), change: Some(change) })
}

fn add(id: u64, replaces: u64) -> Change {
    Change::Add(admin::AddMaster { id, replaces })
}

fn remove(id: u64) -> Change {
    Change::Remove(admin::RemoveMaster { id })
}

fn agent(bench: &Bench) -> u64 {
    bench.own.offers.values().next().expect("an offer").agent_id
}

fn drain(bench: &Bench) -> admin::DrainAgentRequest {
    admin::DrainAgentRequest { call: call(20), agent_id: agent(bench), ..Default::default() }
}

fn planned(bench: &Bench, begins_ms: u64, length_ms: u64) -> Ask {
    let window = Some(admin::drain_agent_request::Window { begins_ms, length_ms });
    Ask::DrainAgent(admin::DrainAgentRequest { window, ..drain(bench) })
}
