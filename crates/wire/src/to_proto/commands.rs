//! Entries of the replicated log. The rules of their encoding are in `log.proto`.

use proffer_types::TaskLaunch;
use proffer_types::command::{
    AcceptPart, AdminId, Attach, Command, CompletionReason, Entry, Held, Operation, Refusal,
};
use proffer_types::maintenance::ServiceOrder;
use proffer_types::record::TaskSpec;
use proffer_types::store::StateWrite;
use prost::Message;

use super::records::{
    agent_info, call_id, caller, framework_info, launch_status, resources, sixteen, spec_version,
    status_version, task_spec,
};
use super::{access, volumes};
use crate::log::v1 as pb;
use pb::entry::Body;

const REGISTER_AGENT: u32 = 18;
const ATTACH_AGENT: u32 = 19;
const ACCEPT: u32 = 25;
const STATUSES: u32 = 32;
const CHANGE_ACCESS: u32 = 50;
const PREEMPT: u32 = 200;

/// The canonical encoding of an entry at the cluster version `level`.
pub fn entry(entry: &Entry, level: u32) -> Vec<u8> {
    let body = body(&entry.command, level);
    pb::Entry {
        kind: kind(&body),
        version: version(&entry.command),
        term: entry.term,
        time_ms: entry.time.0,
        wall_ms: entry.wall_ms,
        caller: Some(caller(&entry.caller)),
        body: Some(body),
    }
    .encode_to_vec()
}

/// The kind of a body: its field number.
pub(crate) fn kind(body: &Body) -> u32 {
    match body {
        Body::Form(_) => 16,
        Body::Tick(_) => 17,
        Body::RegisterAgent(_) => REGISTER_AGENT,
        Body::AttachAgent(_) => ATTACH_AGENT,
        Body::MarkUnreachable(_) => 20,
        Body::RemoveAgent(_) => 21,
        Body::OpenSession(_) => 22,
        Body::Reconnect(_) => 23,
        Body::Disconnect(_) => 24,
        Body::Accept(_) => ACCEPT,
        Body::Kill(_) => 26,
        Body::Acknowledge(_) => 27,
        Body::Teardown(_) => 28,
        Body::AdminKill(_) => 29,
        Body::AdminTeardown(_) => 30,
        Body::Complete(_) => 31,
        Body::Statuses(_) => STATUSES,
        Body::UpdateFramework(_) => 33,
        Body::ShutdownExecutor(_) => 34,
        Body::Upgrade(_) => 35,
        Body::AddMaster(_) => 36,
        Body::RemoveMaster(_) => 37,
        Body::MoveMaster(_) => 38,
        Body::ForgetMaster(_) => 39,
        Body::OrderService(_) => 45,
        Body::AgentDue(_) => 46,
        Body::Preempt(_) => PREEMPT,
        Body::ChangeAccess(_) => CHANGE_ACCESS,
        Body::ClaimName(_) => 100,
        Body::PutState(_) => 101,
        Body::Claim(_) => 160,
        Body::ReportVolumes(_) => 161,
        Body::SetRoles(_) => 230,
        Body::ChangeNetwork(_) => 240,
        Body::NoteContact(_) => 250,
        Body::SetSetting(_) => 251,
        Body::ResumeAgents(_) => 252,
    }
}

/// The last version of each kind; `None` for a kind that does not exist.
pub(crate) fn known_version(kind: u32) -> Option<u32> {
    match kind {
        PREEMPT => Some(1),
        ACCEPT => Some(6),
        ATTACH_AGENT => Some(4),
        STATUSES => Some(3),
        REGISTER_AGENT | CHANGE_ACCESS => Some(2),
        16..=39 | 45..=46 | 100..=101 | 160..=161 | 230 | 240 | 250..=252 => Some(1),
        _ => None,
    }
}

/// The version that a command's entry needs: the lowest that has all it uses. Masters of several versions live side by
/// side during an upgrade, and an older one goes on as long as nobody uses what it does not know.
pub(crate) fn version(command: &Command) -> u32 {
    let newer = |newer: bool| if newer { 2 } else { 1 };
    match command {
        Command::Accept { parts, .. } if parts.iter().any(has_claims) => 6,
        Command::Accept { parts, .. } => {
            let operations = parts.iter().flat_map(|part| &part.operations);
            let versions = operations.flat_map(|operation| {
                let group = newer(matches!(operation, Operation::LaunchGroup(_)));
                operation.specs().map(|spec| spec_version(spec)).chain([group])
            });
            versions.max().unwrap_or(1)
        }
        Command::Statuses { statuses, .. } => {
            statuses.iter().map(|(_, status)| status_version(status)).max().unwrap_or(1)
        }
        Command::ChangeAccess { .. } => newer(command.level() >= proffer_types::level::V0_4),
        Command::RegisterAgent { info, .. } => newer(info.address.is_some()),
        Command::AttachAgent(attach) if attach.info.address.is_some() => 4,
        Command::AttachAgent(attach) => {
            attach.held.iter().flatten().map(|held| status_version(&held.status)).max().unwrap_or(1)
        }
        _ => 1,
    }
}

fn has_claims(part: &AcceptPart) -> bool {
    part.offered.is_dynamic()
        || part.operations.iter().any(|operation| matches!(operation, Operation::Convert(_)))
}

fn body(command: &Command, level: u32) -> Body {
    match command {
        Command::Form { cluster, masters } => Body::Form(pb::Form {
            cluster: super::cluster_id(*cluster),
            masters: masters
                .iter()
                .map(|(id, address)| pb::Master {
                    id: id.0,
                    address: address.clone(),
                    ..pb::Master::default()
                })
                .collect(),
        }),
        Command::Tick => Body::Tick(pb::Tick {}),
        Command::ResumeAgents(agents) => Body::ResumeAgents(pb::ResumeAgents {
            agents: Vec::from_iter(agents.iter().map(|it| pb::resume_agents::Resume {
                agent: it.agent.0,
                caller: Some(caller(&it.caller)),
                attachment: it.attachment,
                last_seq: it.last_seq,
                digest: it.digest,
            })),
        }),
        Command::RegisterAgent { instance, info, boot_id } => Body::RegisterAgent(pb::RegisterAgent {
            instance: sixteen(instance.0),
            info: Some(agent_info(info, level)),
            boot_id: sixteen(boot_id.0),
        }),
        Command::AttachAgent(given) => Body::AttachAgent(attach(given, level)),
        Command::MarkUnreachable { agent, attachment } => {
            Body::MarkUnreachable(pb::MarkUnreachable { agent: agent.0, attachment: *attachment })
        }
        Command::RemoveAgent { agent } => Body::RemoveAgent(pb::RemoveAgent { agent: agent.0 }),
        Command::OpenSession { framework, origin, info } => Body::OpenSession(pb::OpenSession {
            framework: framework.map(|id| id.0),
            origin: sixteen(origin.0),
            info: Some(framework_info(info)),
        }),
        Command::ClaimName { origin, info, expired } => Body::ClaimName(pb::ClaimName {
            origin: sixteen(origin.0),
            info: Some(framework_info(info)),
            expired_session: expired.map(|session| session.0),
        }),
        Command::PutState { call, writes } => {
            let write = |write: &StateWrite| pb::put_state::Write {
                key: write.key.clone(),
                value: write.value.clone().map(Into::into),
                expected_revision: write.expect.revision(),
            };
            Body::PutState(pb::PutState {
                call: Some(call_id(call)),
                writes: writes.iter().map(write).collect(),
            })
        }
        Command::Reconnect { framework, session } => {
            Body::Reconnect(pb::Reconnect { framework: framework.0, session: session.0 })
        }
        Command::Disconnect { framework, session } => {
            Body::Disconnect(pb::Disconnect { framework: framework.0, session: session.0 })
        }
        Command::Accept { call, atomic, parts } => Body::Accept(pb::Accept {
            call: Some(call_id(call)),
            atomic: *atomic,
            parts: parts.iter().map(|it| part(it, level)).collect(),
        }),
        Command::Kill { call, task, grace_ms } => Body::Kill(pb::Kill {
            call: Some(call_id(call)),
            task: task.as_str().into(),
            grace_ms: *grace_ms,
        }),
        Command::Acknowledge { call, acks } => {
            let ack = |ack: &proffer_types::command::Ack| pb::acknowledge::Ack {
                launch: ack.launch.0,
                master_seq: ack.master_seq,
                task_seq: ack.task_seq,
            };
            Body::Acknowledge(pb::Acknowledge {
                call: Some(call_id(call)),
                acks: acks.iter().map(ack).collect(),
            })
        }
        Command::Teardown { call } => Body::Teardown(pb::Teardown { call: Some(call_id(call)) }),
        Command::AdminKill { call, framework, task, grace_ms } => Body::AdminKill(pb::AdminKill {
            call: Some(admin_id(call)),
            framework: framework.0,
            task: task.as_str().into(),
            grace_ms: *grace_ms,
        }),
        Command::Upgrade { call, level } => {
            Body::Upgrade(pb::Upgrade { call: Some(admin_id(call)), level: *level })
        }
        Command::AddMaster { call, master, address, nonce, replaces } => Body::AddMaster(pb::AddMaster {
            call: Some(admin_id(call)),
            master: master.0,
            address: address.clone(),
            nonce: nonce.to_vec().into(),
            replaces: replaces.map_or(0, |id| id.0),
        }),
        Command::RemoveMaster { call, master } => {
            Body::RemoveMaster(pb::RemoveMaster { call: Some(admin_id(call)), master: master.0 })
        }
        Command::MoveMaster { master, address } => {
            Body::MoveMaster(pb::MoveMaster { master: master.0, address: address.clone() })
        }
        Command::ForgetMaster { master } => Body::ForgetMaster(pb::ForgetMaster { master: master.0 }),
        Command::AdminTeardown { call, framework } => {
            Body::AdminTeardown(pb::AdminTeardown { call: Some(admin_id(call)), framework: framework.0 })
        }
        Command::Complete { framework, session, reason } => Body::Complete(pb::Complete {
            framework: framework.0,
            session: session.0,
            reason: completion(*reason),
        }),
        Command::UpdateFramework { call, info } => Body::UpdateFramework(pb::UpdateFramework {
            call: Some(call_id(call)),
            info: Some(framework_info(info)),
        }),
        Command::ShutdownExecutor { call, agent, executor } => Body::ShutdownExecutor(pb::ShutdownExecutor {
            call: Some(call_id(call)),
            agent: agent.0,
            executor: executor.as_str().into(),
        }),
        Command::OrderService { call, agent, order } => Body::OrderService(pb::OrderService {
            call: Some(admin_id(call)),
            agent: agent.0,
            order: Some(service_order(order)),
        }),
        Command::SetRoles { call, order } => Body::SetRoles(pb::SetRoles {
            call: Some(admin_id(call)),
            changes: order.changes.iter().map(super::roles::logged).collect(),
            force: order.force,
        }),
        Command::NoteContact { agent, attachment, contact } => Body::NoteContact(pb::NoteContact {
            agent: agent.0,
            attachment: *attachment,
            contact: contact.number().into(),
        }),
        Command::SetSetting { call, order } => Body::SetSetting(pb::SetSetting {
            call: Some(admin_id(call)),
            name: order.name.number().into(),
            value: order.value.clone(),
            is_import: order.is_import,
        }),
        Command::ChangeNetwork { call, order } => Body::ChangeNetwork(pb::ChangeNetwork {
            call: Some(admin_id(call)),
            order: Some(super::networks::order(order)),
        }),
        Command::Claim { call, order } => {
            Body::Claim(pb::Claim { call: Some(admin_id(call)), order: Some(volumes::claim_order(order)) })
        }
        Command::ReportVolumes { agent, attachment, volumes } => Body::ReportVolumes(pb::ReportVolumes {
            agent: agent.0,
            attachment: *attachment,
            volumes: volumes.iter().map(volumes::held).collect(),
        }),
        Command::Preempt(order) => Body::Preempt(super::preemption::order(order)),
        Command::AgentDue { agent } => Body::AgentDue(pb::AgentDue { agent: agent.0 }),
        Command::ChangeAccess { call, order } => Body::ChangeAccess(pb::ChangeAccess {
            call: Some(admin_id(call)),
            order: Some(access::order(order, level)),
        }),
        Command::Statuses { agent, attachment, statuses } => Body::Statuses(pb::Statuses {
            agent: agent.0,
            attachment: *attachment,
            statuses: statuses.iter().map(|(launch, status)| launch_status(*launch, status, level)).collect(),
        }),
    }
}

fn service_order(order: &ServiceOrder) -> pb::order_service::Order {
    use pb::order_service::{self as of, Order};
    match *order {
        ServiceOrder::Drain { deadline_ms, grace_max_ms, remove } => {
            Order::Drain(of::Drain { deadline_ms, grace_max_ms, remove })
        }
        ServiceOrder::Plan { begins_wall_ms, length_ms, notice_ms, grace_max_ms } => {
            Order::Plan(of::Plan { begins_wall_ms, length_ms, notice_ms, grace_max_ms })
        }
        ServiceOrder::Deactivate => Order::Deactivate(of::Deactivate {}),
        ServiceOrder::Reactivate { windows } => Order::Reactivate(of::Reactivate { windows }),
        ServiceOrder::Remove { with_tasks } => Order::Remove(of::Remove { with_tasks }),
    }
}

fn admin_id(call: &AdminId) -> pb::AdminId {
    pb::AdminId { request: sixteen(call.request.0), time_ms: call.time.0 }
}

fn completion(reason: CompletionReason) -> u32 {
    match reason {
        CompletionReason::Teardown => 1,
        CompletionReason::TeardownByOperator => 2,
        CompletionReason::FailoverTimeout => 3,
        CompletionReason::EndsWithTasks => 4,
    }
}

fn attach(attach: &Attach, level: u32) -> pb::AttachAgent {
    let held = |held: &Vec<Held>| pb::attach_agent::Held {
        launches: held.iter().map(|held| launch_status(held.launch, &held.status, level)).collect(),
    };
    pb::AttachAgent {
        agent: attach.agent.0,
        instance: sixteen(attach.instance.0),
        info: Some(agent_info(&attach.info, level)),
        boot_id: sixteen(attach.boot_id.0),
        last_seq: attach.last_seq,
        digest: attach.digest,
        held: attach.held.as_ref().map(held),
    }
}

fn part(part: &AcceptPart, level: u32) -> pb::accept::Part {
    pb::accept::Part {
        agent: part.agent.0,
        role: part.role.as_str().into(),
        offered: Some(resources(&part.offered)),
        launches: part.operations.iter().flat_map(|it| launches(it, level)).collect(),
    }
}

/// A group's members become a launch each.
fn launches(operation: &Operation, level: u32) -> Vec<pb::accept::Launch> {
    let one = |spec: &TaskSpec, tasks, group_size| pb::accept::Launch {
        spec: Some(task_spec(spec, level)),
        tasks,
        group_size,
        convert: None,
    };
    match operation {
        Operation::Convert(conversion) => {
            vec![pb::accept::Launch { convert: Some(volumes::conversion(conversion)), ..Default::default() }]
        }
        Operation::Launch(launch) => {
            vec![one(&launch.spec, launch.tasks.iter().map(task).collect(), 0)]
        }
        Operation::LaunchGroup(members) => {
            let sizes = std::iter::once(members.len() as u32).chain(std::iter::repeat(0));
            let members = members.iter().zip(sizes);
            members.map(|(m, size)| one(&m.spec, vec![task(&m.task)], size)).collect()
        }
    }
}

fn task(task: &Result<TaskLaunch, Refusal>) -> pb::LaunchTask {
    match task {
        Ok(task) => pb::LaunchTask {
            refused: 0,
            task_id: task.task_id.as_str().into(),
            name: task.name.clone(),
            env: task.env.clone(),
            array_index: task.array.map(|(index, _)| index),
            array_count: task.array.map_or(0, |(_, count)| count),
        },
        Err(refusal) => pb::LaunchTask { refused: refusal.number().into(), ..Default::default() },
    }
}
