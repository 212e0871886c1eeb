//! Between the protocol's values and the core's.

use proffer_types::call::AcceptCallPart;
use proffer_types::command::{self, CallId};
use proffer_types::event::StreamEnd;
use proffer_types::record::TaskSpec;
use proffer_wire::messages;

use crate::core::{
    Accepted, Failure, Header, Heard, Member, Offer, Operation, Part, Plan, Refused, RefusedKind,
    RefusedTask, SnapshotTask, Step, TaskView, Update,
};
use crate::failure::COMPLETED;

/// What the core hears; `None` for what it need not.
pub(crate) fn heard(event: messages::Event) -> Option<Heard> {
    Some(match event {
        messages::Event::Subscribed(told) => Heard::Subscribed {
            framework: told.framework,
            session: told.session,
            heartbeat_ms: told.heartbeat_ms,
            cluster: told.cluster,
            epoch: told.epoch,
            last_seq: told.last_seq,
        },
        messages::Event::Snapshot(tasks) => Heard::Snapshot(tasks.into_iter().map(snapshot_task).collect()),
        messages::Event::SnapshotEnd { index } => Heard::SnapshotEnd { index },
        messages::Event::Offers(offers) => Heard::Offers(offers.into_iter().map(offer).collect()),
        messages::Event::Rescind(offers) => Heard::Rescind(offers),
        messages::Event::Update(told) => {
            let update = match (told.launch, told.status) {
                (Some(launch), Some(status)) => Some(Update {
                    launch,
                    task: told.task_id.clone(),
                    agent: told.agent,
                    status: status.to_frozen(),
                }),
                _ => None,
            };
            match update {
                Some(update) if told.acknowledge => Heard::Update(update),
                update => Heard::Reconciled { task: told.task_id, update },
            }
        }
        messages::Event::Failure { agent, removed } => Heard::AgentLost { agent, removed },
        messages::Event::Error { end, code, message } => Heard::End(stream_end(end, code, message)),
        messages::Event::Heartbeat { .. } => Heard::Heartbeat,
        messages::Event::AgentUnavailability { agent, unavailability } => {
            Heard::AgentUnavailability { agent, unavailability }
        }
        messages::Event::ExecutorEnded { agent, executor, status } => {
            Heard::ExecutorEnded { agent, executor, status: Box::new(status.to_frozen()) }
        }
        messages::Event::Message { agent, executor, data } => {
            Heard::Message { agent, executor, data: data.into() }
        }
        messages::Event::Other => return None,
    })
}

fn stream_end(end: Option<StreamEnd>, code: String, message: String) -> Failure {
    match end {
        Some(StreamEnd::SessionFenced) => Failure::Fenced,
        Some(StreamEnd::FrameworkCompleted) => Failure::Completed(COMPLETED.into()),
        Some(StreamEnd::NotLeader) => Failure::NotLeader { leader: None },
        Some(StreamEnd::Resync) => Failure::Resync,
        Some(StreamEnd::Replaced | StreamEnd::Silent) => Failure::Transport(format!("{code}: {message}")),
        // A later version's way to end a stream: not ours to overrule.
        None => Failure::Refused(Refused { kind: RefusedKind::Precondition, reason: code, message }),
    }
}

fn snapshot_task(task: messages::KnownTask) -> SnapshotTask {
    let view = TaskView {
        launch: task.launch,
        task: task.task_id,
        agent: task.agent,
        role: Some(task.role),
        resources: Some(task.resources),
        status: task.status.to_frozen(),
    };
    SnapshotTask { view, unacknowledged: task.unacknowledged }
}

fn offer(offer: messages::HostOffer) -> Offer {
    Offer {
        id: offer.id,
        agent: offer.agent,
        role: offer.role,
        resources: offer.resources,
        hostname: offer.hostname,
        attributes: offer.attributes,
        unavailability: offer.unavailability,
    }
}

/// The protocol's header.
pub(crate) fn call_id(header: Header) -> CallId {
    let Header { framework, session, seq, done_below } = header;
    CallId { framework, session, seq, done_below, content: 0 }
}

/// The protocol's parts.
pub(crate) fn parts(parts: &[Part]) -> Vec<AcceptCallPart> {
    let part = |part: &Part| AcceptCallPart {
        offers: part.offers.clone(),
        operations: part.operations.iter().map(operation).collect(),
    };
    parts.iter().map(part).collect()
}

/// The same for plans.
pub(crate) fn plans(plans: &[Plan]) -> Vec<AcceptCallPart> {
    let step = |step: &Step| match step {
        Step::Run(run) => operation(run),
        Step::Start(definitions) => definitions.0.clone(),
        Step::Convert(conversion) => command::Operation::Convert(conversion.clone()),
    };
    let part = |plan: &Plan| AcceptCallPart {
        offers: plan.offers.clone(),
        operations: plan.steps.iter().map(step).collect(),
    };
    plans.iter().map(part).collect()
}

fn operation(operation: &Operation) -> command::Operation {
    let member = |member: &Member| command::Member {
        spec: TaskSpec::from_frozen(&member.spec).into(),
        task: Ok(member.task.clone()),
    };
    match operation {
        Operation::Launch(launch) => command::Operation::Launch(command::Launch {
            spec: TaskSpec::from_frozen(&launch.spec).into(),
            tasks: launch.tasks.iter().cloned().map(Ok).collect(),
        }),
        Operation::LaunchGroup(members) => {
            command::Operation::LaunchGroup(members.iter().map(member).collect())
        }
    }
}

/// What became of an Accept. `plans` say which of its operations were conversions.
pub(crate) fn accepted(told: messages::Accepted, plans: &[Plan]) -> Accepted {
    let task = |outcome: Result<_, messages::TaskRefused>| {
        outcome.map_err(|refused| RefusedTask { reason: refused.code, message: refused.message })
    };
    let launch = |launch: Vec<_>| launch.into_iter().map(task).collect();
    let part = |part: Vec<_>| part.into_iter().map(launch).collect();
    let mut parts: Vec<Vec<Vec<_>>> = told.parts.into_iter().map(part).collect();
    let steps = plans.iter().zip(&mut parts).flat_map(|(plan, part)| plan.steps.iter().zip(part));
    // A conversion has no outcome if it succeeded, and one error if it was refused.
    let conversions = steps
        .filter(|(step, _)| matches!(step, Step::Convert(_)))
        .map(|(_, outcomes)| outcomes.pop().map_or(Ok(()), |refused| refused.map(drop)))
        .collect();
    Accepted { index: told.index, parts, conversions }
}
