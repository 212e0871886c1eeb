//! What frameworks are told. Whoever serves a stream adds what only it knows: the cluster, the leadership, an agent's
//! host.

use proffer_types::call::AcceptCallPart;
use proffer_types::command::{Answer, Operation, Refusal};
use proffer_types::event::{StreamEnd, Update};
use proffer_types::record::{Status, Task};
use proffer_types::resources::Attribution;
use proffer_types::{AgentId, AgentInfo, ExecutorId, LaunchId, Offer, OfferId, Unavailability};

use super::agents::attributes;
use super::{epoch, offer_id, resources, status, unknown_status};
use crate::messages::{EXECUTOR_ENDED, Subscribed, refusal_code};
use crate::scheduler::v1 as pb;
use pb::event::Event;

/// A task of a snapshot.
pub type SnapshotTask = pb::Task;

fn event(event: Event) -> pb::Event {
    pb::Event { event: Some(event) }
}

/// The first event.
pub fn subscribed(subscribed: &Subscribed) -> pb::Event {
    event(Event::Subscribed(pb::Subscribed {
        framework_id: subscribed.framework.0,
        session: subscribed.session.0,
        heartbeat_ms: subscribed.heartbeat_ms,
        cluster_id: subscribed.cluster.to_string(),
        epoch: Some(epoch(subscribed.epoch)),
        last_seq: subscribed.last_seq,
    }))
}

/// A task as the framework's snapshot tells it.
pub fn snapshot_task(task: &Task) -> SnapshotTask {
    pb::Task {
        launch_id: task.launch_id.0,
        task_id: task.task_id.as_str().into(),
        agent_id: task.agent.0,
        role: task.role.as_str().into(),
        resources: resources(&task.resources.without_claims()),
        status: Some(status(&task.status)),
        unacknowledged: !task.pending.is_empty(),
    }
}

/// Some of the tasks of a snapshot.
pub fn snapshot(tasks: Vec<SnapshotTask>) -> pb::Event {
    event(Event::Snapshot(pb::Snapshot { tasks }))
}

/// The snapshot is complete.
pub fn snapshot_end(index: u64, unchanged: Vec<bool>) -> pb::Event {
    event(Event::SnapshotEnd(pb::SnapshotEnd { index, unchanged }))
}

/// One offer of an agent.
pub fn offer(offer: &Offer, info: &AgentInfo) -> pb::Offer {
    pb::Offer {
        tag: offer.allotment.as_ref().map_or(0, |it| it.tag),
        id: Some(offer_id(offer.id)),
        agent_id: offer.agent.0,
        role: offer.role.as_str().into(),
        resources: resources(&offer.resources.filter(Attribution::is_static)),
        claimed: resources(&offer.resources.filter(|attribution| !attribution.is_static())),
        hostname: info.hostname.clone(),
        address: super::ip_address(info.address),
        attributes: attributes(&info.published_attributes()),
        unavailability: offer.unavailability.map(unavailability),
    }
}

/// Offers that are no more.
pub fn rescind(offers: &[OfferId]) -> pb::Event {
    event(Event::Rescind(pb::Rescind { offer_ids: offers.iter().map(|offer| offer_id(*offer)).collect() }))
}

/// A task's status.
pub fn update(update: &Update) -> pb::Event {
    event(Event::Update(pb::Update {
        launch_id: update.launch.unwrap_or_default().0,
        task_id: update.task_id.as_str().into(),
        agent_id: update.agent.0,
        status: Some(update.status.as_ref().map_or_else(unknown_status, status)),
        no_acknowledgement: !update.acknowledge,
    }))
}

/// An agent is out of contact, or gone for good.
pub fn failure(agent: AgentId, removed: bool) -> pb::Event {
    let what = if removed { "removed" } else { "unreachable" };
    event(Event::Failure(pb::Failure { agent_id: agent.0, what: what.into(), ..Default::default() }))
}

/// An agent will be without tasks, or will not after all.
pub fn agent_unavailability(agent: AgentId, planned: Option<Unavailability>) -> pb::Event {
    event(Event::AgentUnavailability(pb::AgentUnavailability {
        agent_id: agent.0,
        unavailability: planned.map(unavailability),
    }))
}

fn unavailability(planned: Unavailability) -> pb::Unavailability {
    pb::Unavailability {
        begins_in_ms: planned.begins_in_ms,
        begins_ms: planned.begins_wall_ms,
        length_ms: planned.length_ms,
    }
}

/// An executor has ended.
pub fn executor_ended(agent: AgentId, executor: &ExecutorId, ended: &Status) -> pb::Event {
    event(Event::Failure(pb::Failure {
        agent_id: agent.0,
        what: EXECUTOR_ENDED.into(),
        executor_id: executor.as_str().into(),
        executor_status: Some(status(ended)),
    }))
}

/// Bytes from an executor.
pub fn message(agent: AgentId, executor: &ExecutorId, data: Vec<u8>) -> pb::Event {
    event(Event::Message(pb::Message {
        executor_id: executor.as_str().into(),
        agent_id: agent.0,
        data: data.into(),
    }))
}

/// The subscription ends.
pub fn error(end: StreamEnd) -> pb::Event {
    let message = match end {
        StreamEnd::SessionFenced => "a newer session of this framework exists",
        StreamEnd::Replaced => "this session was resumed on another connection",
        StreamEnd::FrameworkCompleted => "the framework is completed",
        StreamEnd::NotLeader => "this master is no longer the leader",
        StreamEnd::Resync => "the reader was too slow: subscribe again",
        StreamEnd::Silent => "the connection timed out",
    };
    event(Event::Error(pb::Error { code: end.code().into(), message: message.into() }))
}

/// Nothing happened for a while.
pub fn heartbeat(index: u64) -> pb::Event {
    event(Event::Heartbeat(pb::Heartbeat { index }))
}

/// How many tasks each operation of each part has: an [`Answer`] tells its outcomes in this order, without gaps.
/// 0 stands for a conversion, which has one outcome.
pub fn shape(parts: &[AcceptCallPart]) -> Vec<Vec<usize>> {
    let tasks = |operation: &Operation| operation.tasks().count();
    parts.iter().map(|part| part.operations.iter().map(tasks).collect()).collect()
}

/// What became of an Accept of this [`shape`].
pub fn accept_response(answer: &Answer, shape: &[Vec<usize>]) -> pb::AcceptResponse {
    let mut next = answer.first_launch;
    let mut outcomes = answer.outcomes.iter();
    let words = |refusal: Refusal| (refusal_code(refusal).to_owned(), refusal.text().to_owned());
    let mut operation = |tasks: &usize| {
        if *tasks == 0 {
            let (refused, message) = outcomes.next().copied().flatten().map(words).unwrap_or_default();
            return pb::OperationOutcome { tasks: Vec::new(), refused, message };
        }
        let task = |outcome: &Option<Refusal>| match outcome.map(words) {
            Some((refused, message)) => pb::TaskOutcome { launch_id: 0, refused, message },
            None => {
                let launch_id = next.0;
                next = LaunchId(launch_id + 1);
                pb::TaskOutcome { launch_id, ..Default::default() }
            }
        };
        pb::OperationOutcome {
            tasks: outcomes.by_ref().take(*tasks).map(task).collect(),
            ..Default::default()
        }
    };
    let part =
        |counts: &Vec<usize>| pb::PartOutcome { operations: counts.iter().map(&mut operation).collect() };
    let parts = shape.iter().map(part).collect();
    pb::AcceptResponse { index: answer.index, parts }
}
