//! What the scheduler protocol makes of calls, responses and events between the SDK's core and a master.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use proffer_client::core::{
    Accepted, Failure, Header, Heard, Launch, Member, Offer, Operation, Plan, Refused as SdkRefused,
    RefusedKind, RefusedTask, Reply as SdkReply, Request, SnapshotTask, Step, TaskView, Unavailability,
    Update,
};
use proffer_registry::Registry;
use proffer_types::call::{AcceptCallPart, Call};
use proffer_types::command::{self, CallId, Rejection};
use proffer_types::event::{FrameworkEvent, Refused, Reply, StreamEnd};
use proffer_types::record::Task;
use proffer_types::record::TaskSpec;
use proffer_types::{Epoch, LaunchId, limits};

fn content(request: &Request) -> u64 {
    let mut hasher = DefaultHasher::new();
    format!("{request:?}").hash(&mut hasher);
    hasher.finish()
}

pub(super) fn call_of(header: &Header, request: &Request) -> Call {
    let Header { framework, session, seq, done_below } = *header;
    let call = CallId { framework, session, seq, done_below, content: content(request) };
    let accept = |plans: Vec<Plan>, atomic, filter_ms: Option<u64>| {
        let part = |plan: Plan| AcceptCallPart {
            offers: plan.offers,
            operations: plan.steps.into_iter().map(operation_of).collect(),
        };
        let parts = plans.into_iter().map(part).collect();
        Call::Accept { call, atomic, parts, filter_ms: filter_ms.unwrap_or(limits::FILTER_DEFAULT_MS) }
    };
    match request.clone() {
        Request::Accept { parts, atomic, filter_ms } => {
            accept(parts.into_iter().map(Plan::from).collect(), atomic, filter_ms)
        }
        Request::AcceptPlans { plans, atomic, filter_ms } => accept(plans, atomic, filter_ms),
        Request::Decline { offers, filter_ms } => Call::Decline {
            framework,
            session,
            offers,
            filter_ms: filter_ms.unwrap_or(limits::FILTER_DEFAULT_MS),
        },
        Request::Suppress(roles) => Call::Suppress { call, roles },
        Request::Revive(roles) => Call::Revive { call, roles },
        Request::SetDemand { role, demand } => {
            // Some frameworks ask for everything twice, so that the offers of queues meet every fault.
            let again = demand
                .iter()
                .filter(|it| call.framework.0.is_multiple_of(2) && !it.gang)
                .map(|it| proffer_types::demand::QueueEntry::new(1, it.clone()));
            Call::SetDemand { call, role, queue: again.filter(|it| !it.is_revocable()).collect(), demand }
        }
        Request::Kill { task, grace_ms } => Call::Kill { call, task, grace_ms },
        Request::ShutdownExecutor { agent, executor } => Call::ShutdownExecutor { call, agent, executor },
        Request::SendMessage { agent, executor, data } => {
            Call::SendMessage { framework, session, agent, executor, data }
        }
        Request::UpdateFramework(info) => Call::UpdateFramework { call, info },
        Request::Acknowledge(acks) => Call::Acknowledge { call, acks },
        Request::Reconcile(tasks) => Call::Reconcile { framework, session, tasks },
        Request::PutState(writes) => Call::PutState { call, writes },
        // A master reads the state outside of the replica, and then makes this call.
        Request::KeepAlive | Request::GetState { .. } => Call::KeepAlive { framework, session },
        Request::Teardown => Call::Teardown { call },
    }
}

fn operation_of(step: Step) -> command::Operation {
    let member = |member: Member| command::Member {
        spec: TaskSpec::from_frozen(&member.spec).into(),
        task: Ok(member.task),
    };
    match step {
        Step::Run(Operation::Launch(Launch { spec, tasks })) => {
            let spec = TaskSpec::from_frozen(&spec).into();
            command::Operation::Launch(command::Launch { spec, tasks: tasks.into_iter().map(Ok).collect() })
        }
        Step::Run(Operation::LaunchGroup(members)) => {
            command::Operation::LaunchGroup(members.into_iter().map(member).collect())
        }
        Step::Convert(conversion) => command::Operation::Convert(conversion),
        other => unreachable!("no author takes the step {other:?}"),
    }
}

/// The number of tasks of each operation of each part of an Accept; `None` for a conversion.
pub(super) type Shape = Vec<Vec<Option<usize>>>;

pub(super) fn shape_of(request: &Request) -> Shape {
    let tasks = |operation: &Operation| operation.tasks().count();
    match request {
        Request::Accept { parts, .. } => {
            parts.iter().map(|part| part.operations.iter().map(|run| Some(tasks(run))).collect()).collect()
        }
        Request::AcceptPlans { plans, .. } => plans
            .iter()
            .map(|plan| plan.steps.iter().map(|step| step.operation().map(tasks)).collect())
            .collect(),
        _ => Vec::new(),
    }
}

/// What the protocol makes of a refusal, on its way to the SDK.
pub(super) fn failure(refused: Refused) -> Failure {
    let (kind, reason) = match &refused {
        Refused::NotLeader { leader } => return Failure::NotLeader { leader: leader.clone() },
        Refused::OutcomeUnknown => return Failure::OutcomeUnknown,
        Refused::Busy { retry_ms } => return Failure::Busy { retry_after_ms: *retry_ms },
        // On the wire it is BUSY.
        Refused::Rejected(Rejection::AccessChanged) => return Failure::Busy { retry_after_ms: 10 },
        Refused::Rejected(Rejection::SessionFenced) => return Failure::Fenced,
        Refused::Rejected(Rejection::FrameworkCompleted) => return Failure::Completed(refused.to_string()),
        Refused::Rejected(Rejection::UnknownFramework) | Refused::NotFound { .. } => {
            (RefusedKind::NotFound, "")
        }
        Refused::Rejected(Rejection::ContentDiffers) | Refused::Invalid { .. } => (RefusedKind::Invalid, ""),
        Refused::Rejected(Rejection::FrameworkActive) => (RefusedKind::Precondition, "FRAMEWORK_ACTIVE"),
        Refused::Rejected(Rejection::StateConflict) => (RefusedKind::Precondition, "STATE_CONFLICT"),
        Refused::Rejected(Rejection::UpgradeUnfinished | Rejection::FrameworkNotGiven) => {
            (RefusedKind::Precondition, "CANNOT_CLAIM")
        }
        Refused::InvalidOffer { .. } => (RefusedKind::Precondition, "INVALID_OFFER"),
        Refused::Atomic { .. }
        | Refused::Claim { .. }
        | Refused::TaskNotRunning { .. }
        | Refused::NotNow { .. }
        | Refused::AgentUnreachable { .. }
        | Refused::Rejected(_) => (RefusedKind::Precondition, ""),
        Refused::Denied(_) => (RefusedKind::Denied, ""),
    };
    Failure::Refused(SdkRefused { kind, reason: reason.into(), message: refused.to_string() })
}

pub(super) fn sdk_reply(reply: Reply, shape: &Shape) -> SdkReply {
    let Reply::Accepted(answer) = reply else { return SdkReply::Done { index: reply.index() } };
    if shape.is_empty() {
        return SdkReply::Done { index: answer.index };
    }
    let mut launches = (answer.first_launch.0..).map(LaunchId);
    let mut outcomes = answer.outcomes.iter();
    let mut next = || match outcomes.next().copied().flatten() {
        None => Ok(()),
        Some(refusal) => Err(RefusedTask { reason: format!("{refusal:?}"), message: refusal.text().into() }),
    };
    let mut conversions = Vec::new();
    let mut operation = |tasks: Option<usize>| {
        conversions.extend(tasks.is_none().then(&mut next));
        (0..tasks.unwrap_or(0)).map(|_| next().map(|()| launches.next().expect("endless"))).collect()
    };
    let parts = shape.iter().map(|part| part.iter().copied().map(&mut operation).collect()).collect();
    SdkReply::Accepted(Accepted { index: answer.index, parts, conversions })
}

/// What the protocol makes of an event, on its way to the SDK.
pub(crate) fn heard(event: FrameworkEvent, registry: &Registry, epoch: Epoch) -> Vec<Heard> {
    match event {
        FrameworkEvent::Subscribed { framework, session, last_seq } => {
            let cluster = registry.cluster().expect("the cluster is formed");
            let mut heard =
                vec![Heard::Subscribed { framework, session, heartbeat_ms: 1_000, cluster, epoch, last_seq }];
            let tasks: Vec<&Task> = registry.tasks_of_framework(framework).collect();
            heard.push(Heard::Snapshot(tasks.iter().map(|task| snapshot_task(task)).collect()));
            heard.push(Heard::SnapshotEnd { index: registry.applied() });
            for task in tasks {
                heard.extend(task.pending.iter().map(|status| {
                    Heard::Update(Update {
                        launch: task.launch_id,
                        task: task.task_id.clone(),
                        agent: task.agent,
                        status: status.to_frozen(),
                    })
                }));
            }
            heard
        }
        FrameworkEvent::Offers(offers) => vec![Heard::Offers(
            offers
                .into_iter()
                .map(|offer| Offer {
                    id: offer.id,
                    agent: offer.agent,
                    role: offer.role,
                    resources: offer.resources,
                    hostname: String::new(),
                    attributes: BTreeMap::new(),
                    unavailability: offer.unavailability.map(unavailability),
                })
                .collect(),
        )],
        FrameworkEvent::Rescind(ids) => vec![Heard::Rescind(ids)],
        FrameworkEvent::Update(update) => {
            let full = update.launch.zip(update.status).map(|(launch, status)| Update {
                launch,
                task: update.task_id.clone(),
                agent: update.agent,
                status: status.to_frozen(),
            });
            match full {
                Some(full) if update.acknowledge => vec![Heard::Update(full)],
                full => vec![Heard::Reconciled { task: update.task_id, update: full }],
            }
        }
        FrameworkEvent::Tasks { framework } => registry
            .tasks_of_framework(framework)
            .map(|task| {
                let update = Update {
                    launch: task.launch_id,
                    task: task.task_id.clone(),
                    agent: task.agent,
                    status: task.status.to_frozen(),
                };
                Heard::Reconciled { task: task.task_id.clone(), update: Some(update) }
            })
            .collect(),
        FrameworkEvent::Unavailability { agent, unavailability: planned } => {
            vec![Heard::AgentUnavailability { agent, unavailability: planned.map(unavailability) }]
        }
        FrameworkEvent::Failure { agent, removed } => vec![Heard::AgentLost { agent, removed }],
        FrameworkEvent::ExecutorEnded { agent, executor, status } => {
            vec![Heard::ExecutorEnded { agent, executor, status: status.to_frozen().into() }]
        }
        FrameworkEvent::Message { agent, executor, data } => vec![Heard::Message { agent, executor, data }],
        FrameworkEvent::Heartbeat => vec![Heard::Heartbeat],
        FrameworkEvent::Error(end) => vec![Heard::End(match end {
            StreamEnd::SessionFenced => Failure::Fenced,
            StreamEnd::FrameworkCompleted => Failure::Completed(String::new()),
            StreamEnd::NotLeader => Failure::NotLeader { leader: None },
            StreamEnd::Resync | StreamEnd::Replaced | StreamEnd::Silent => Failure::Resync,
        })],
    }
}

fn unavailability(planned: proffer_types::Unavailability) -> Unavailability {
    Unavailability {
        begins_in: Duration::from_millis(planned.begins_in_ms),
        length: planned.length_ms.map(Duration::from_millis),
    }
}

fn snapshot_task(task: &Task) -> SnapshotTask {
    SnapshotTask {
        view: TaskView {
            launch: task.launch_id,
            task: task.task_id.clone(),
            agent: task.agent,
            role: Some(task.role.clone()),
            resources: Some(task.resources.clone()),
            status: task.status.to_frozen(),
        },
        unacknowledged: !task.pending.is_empty(),
    }
}
