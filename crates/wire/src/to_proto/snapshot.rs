//! Segments of snapshots.

use bytes::Bytes;
use proffer_types::claim::Claims;
use proffer_types::command::Answer;
use proffer_types::event::LaunchKind;
use proffer_types::maintenance::{AfterDrain, Drain, GoneAgent, Moment, Window};
use proffer_types::roles::RoleChange;
use proffer_types::snapshot::{Segment, TaskImage};
use proffer_types::store::StateEntry;
use proffer_types::task::KillOrder;
use proffer_types::{Agent, AgentService, AgentState, Framework, FrameworkId, FrameworkState, Master};
use prost::Message;

use super::records::{
    agent_info, caller, framework_info, resources, sixteen, spec_version, status, status_version, task_spec,
};
use super::{access, volumes};
use crate::log::v1 as pb;
use pb::segment::Body;

const META: u32 = 16;
const AGENTS: u32 = 17;
const FRAMEWORKS: u32 = 18;
const SPECS: u32 = 22;
const TASKS: u32 = 23;
const FINISHED: u32 = 24;
const GONE_AGENTS: u32 = 45;
const ACCESS: u32 = 50;

/// The canonical encoding of a segment at the cluster version `level`.
pub fn segment(segment: &Segment, level: u32) -> Vec<u8> {
    let body = body(segment, level);
    pb::Segment { kind: kind(&body), version: version(segment), body: Some(body) }.encode_to_vec()
}

/// The kind of a body: its field number.
pub(crate) fn kind(body: &Body) -> u32 {
    match body {
        Body::Meta(_) => META,
        Body::Agents(_) => AGENTS,
        Body::Frameworks(_) => FRAMEWORKS,
        Body::Sessions(_) => 19,
        Body::Answers(_) => 20,
        Body::AdminAnswers(_) => 21,
        Body::Specs(_) => SPECS,
        Body::Tasks(_) => TASKS,
        Body::Finished(_) => FINISHED,
        Body::GoneAgents(_) => GONE_AGENTS,
        Body::Access(_) => ACCESS,
        Body::Nodes(_) => 51,
        Body::AgentKeys(_) => 52,
        Body::JoinTokens(_) => 53,
        Body::Accounts(_) => 54,
        Body::Secrets(_) => 55,
        Body::StateEntries(_) => 100,
        Body::LostVolumes(_) => 160,
        Body::Roles(_) => 230,
        Body::Networks(_) => 240,
    }
}

/// The last version of each kind; `None` for a kind that does not exist.
pub(crate) fn known_version(kind: u32) -> Option<u32> {
    match kind {
        SPECS => Some(6),
        TASKS | FINISHED => Some(5),
        AGENTS => Some(4),
        META | FRAMEWORKS => Some(3),
        GONE_AGENTS | ACCESS => Some(2),
        16..=24 | 51..=55 | 100 | 160 | 230 | 240 => Some(1),
        _ => None,
    }
}

/// The version that a segment needs: the lowest that has all it uses, as with the log's entries.
pub(crate) fn version(segment: &Segment) -> u32 {
    let newer = match segment {
        Segment::Meta(meta) if meta.recovered_at.is_some() => return 3,
        Segment::Agents(agents) if agents.iter().any(|agent| *agent.claims != Claims::default()) => return 4,
        Segment::Meta(meta) => meta.masters.iter().any(|master| master.nonce.is_some() || master.leaves),
        Segment::Agents(agents) if agents.iter().any(|agent| agent.info.address.is_some()) => return 3,
        Segment::Agents(agents) => {
            agents.iter().any(|agent| agent.service != AgentService::Active || !agent.windows.is_empty())
        }
        Segment::Frameworks(frameworks) if frameworks.iter().any(|framework| framework.by_name) => return 3,
        Segment::Frameworks(frameworks) => frameworks.iter().any(|framework| framework.given_to.is_some()),
        Segment::Specs(specs) => {
            return specs.iter().map(|image| spec_version(&image.spec)).max().unwrap_or(1);
        }
        Segment::Tasks(tasks) => return tasks.iter().map(task_version).max().unwrap_or(1),
        Segment::Finished(tasks) => {
            return tasks.iter().map(|finished| task_version(&finished.task)).max().unwrap_or(1);
        }
        Segment::GoneAgents(agents) => agents.iter().any(|agent| agent.was_empty),
        Segment::Access(meta) => !meta.machines.is_empty() || meta.unknown_agents.is_some(),
        _ => false,
    };
    if newer { 2 } else { 1 }
}

fn master(master: &Master) -> pb::Master {
    pb::Master {
        id: master.id.0,
        address: master.address.clone(),
        nonce: master.nonce.map(|nonce| nonce.to_vec().into()).unwrap_or_default(),
        leaves: master.leaves,
    }
}

fn task_version(task: &TaskImage) -> u32 {
    if task.preemption.is_some() {
        return 5;
    }
    if task.resources.is_dynamic() {
        return 4;
    }
    let statuses = task.agent_status.iter().chain(&task.pending).chain([&task.status]);
    let own = if task.group.is_some() || task.kind != LaunchKind::Task { 2 } else { 1 };
    statuses.map(status_version).chain([own]).max().unwrap_or(1)
}

fn body(segment: &Segment, level: u32) -> Body {
    match segment {
        Segment::Meta(meta) => Body::Meta(pb::Meta {
            state_version: meta.level,
            cluster: meta.cluster.map(super::cluster_id).unwrap_or_default(),
            masters: meta.masters.iter().map(master).collect(),
            time_ms: meta.time.0,
            applied: meta.applied,
            last_id: meta.last_id,
            last_finished: meta.last_finished,
            settings: meta
                .settings
                .clone()
                .into_iter()
                .map(|(name, it)| (name.number().into(), pb::Setting { set: it.set, imported: it.imported }))
                .collect(),
            encryption: (meta.encryption.step != 0).then(|| super::encryption::state(&meta.encryption)),
            recovered_at_ms: meta.recovered_at.map(|at| at.0),
        }),
        Segment::Agents(agents) => {
            Body::Agents(pb::Agents { records: agents.iter().map(|it| agent(it, level)).collect() })
        }
        Segment::Frameworks(frameworks) => {
            Body::Frameworks(pb::Frameworks { records: frameworks.iter().map(framework).collect() })
        }
        Segment::Sessions(sessions) => Body::Sessions(pb::Sessions {
            records: sessions
                .iter()
                .map(|s| pb::Session {
                    session: s.session.0,
                    framework: s.framework.0,
                    origin: sixteen(s.origin.0),
                    done_below: s.done_below,
                })
                .collect(),
        }),
        Segment::Answers(answers) => Body::Answers(pb::Answers {
            records: answers
                .iter()
                .map(|a| pb::StoredAnswer {
                    session: a.session.0,
                    seq: a.seq,
                    answer: Some(answer(&a.answer)),
                })
                .collect(),
        }),
        Segment::AdminAnswers(answers) => Body::AdminAnswers(pb::AdminAnswers {
            records: answers
                .iter()
                .map(|a| pb::StoredAdminAnswer {
                    request: sixteen(a.request.0),
                    until_ms: a.until.0,
                    answer: Some(answer(&a.answer)),
                })
                .collect(),
        }),
        Segment::Specs(specs) => Body::Specs(pb::Specs {
            records: specs
                .iter()
                .map(|s| pb::StoredSpec { framework: s.framework.0, spec: Some(task_spec(&s.spec, level)) })
                .collect(),
        }),
        Segment::StateEntries(entries) => {
            let record = |(framework, entry): &(FrameworkId, StateEntry)| pb::state_entries::Record {
                framework: framework.0,
                key: entry.key.clone(),
                value: Bytes::copy_from_slice(&entry.value),
                revision: entry.revision,
            };
            Body::StateEntries(pb::StateEntries { records: entries.iter().map(record).collect() })
        }
        Segment::GoneAgents(agents) => {
            let gone = |agent: &GoneAgent| pb::GoneAgent {
                id: agent.id.0,
                hostname: agent.hostname.clone(),
                since: Some(moment(agent.since)),
                was_empty: agent.was_empty,
            };
            Body::GoneAgents(pb::GoneAgents { records: agents.iter().map(gone).collect() })
        }
        Segment::Roles(roles) => {
            let changes = roles.iter().cloned().map(|(role, settings)| RoleChange::to(role, settings));
            Body::Roles(pb::Roles { records: changes.map(|change| super::roles::logged(&change)).collect() })
        }
        Segment::Networks(networks) => {
            Body::Networks(pb::Networks { records: networks.iter().map(super::networks::stored).collect() })
        }
        Segment::LostVolumes(lost) => {
            Body::LostVolumes(pb::LostVolumes { records: lost.iter().map(volumes::stored).collect() })
        }
        Segment::Access(meta) => Body::Access(access::meta(meta)),
        Segment::Nodes(nodes) => Body::Nodes(pb::Nodes { records: nodes.iter().map(access::node).collect() }),
        Segment::AgentKeys(keys) => {
            Body::AgentKeys(pb::AgentKeys { records: keys.iter().map(access::agent_key).collect() })
        }
        Segment::JoinTokens(tokens) => {
            Body::JoinTokens(pb::JoinTokens { records: tokens.iter().map(access::join_token).collect() })
        }
        Segment::Accounts(accounts) => Body::Accounts(pb::Accounts {
            records: accounts.iter().map(|it| access::account(it, level)).collect(),
        }),
        Segment::Secrets(secrets) => {
            Body::Secrets(pb::Secrets { records: secrets.iter().map(access::secret).collect() })
        }
        Segment::Tasks(tasks) => {
            Body::Tasks(pb::Tasks { records: tasks.iter().map(|it| task(it, level)).collect() })
        }
        Segment::Finished(tasks) => Body::Finished(pb::FinishedTasks {
            records: tasks
                .iter()
                .map(|f| pb::Finished { number: f.number, task: Some(task(&f.task, level)) })
                .collect(),
        }),
    }
}

fn agent(agent: &Agent, level: u32) -> pb::Agent {
    pb::Agent {
        id: agent.id.0,
        info: Some(agent_info(&agent.info, level)),
        instance: sixteen(agent.instance.0),
        boot_id: sixteen(agent.boot_id.0),
        unreachable_since_ms: match agent.state {
            AgentState::Reachable => None,
            AgentState::Unreachable { since } => Some(since.0),
        },
        last_seq: agent.last_seq,
        used: Some(resources(&agent.used)),
        attachment: agent.attachment,
        contact: agent.contact.number().into(),
        registered_at_ms: agent.registered_at.0,
        registered_wall_ms: agent.registered_wall_ms,
        service: match agent.service {
            AgentService::Active => 0,
            AgentService::Deactivated => 1,
            AgentService::Draining(_) => 2,
            AgentService::Drained(_) => 3,
        },
        drain: agent.service.drain().map(drain),
        windows: agent.windows.iter().map(window).collect(),
        reservations: agent.claims.reservations.iter().map(volumes::reservation).collect(),
        volumes: agent.claims.volumes.iter().map(volumes::stored).collect(),
        unreported: agent.claims.unreported,
        incoming: agent.claims.incoming.iter().map(volumes::incoming).collect(),
        first_uids: agent.claims.first_uids.clone(),
    }
}

pub(super) fn moment(moment: Moment) -> pb::Moment {
    pb::Moment { at_ms: moment.at.0, wall_ms: moment.wall_ms }
}

fn drain(drain: &Drain) -> pb::Drain {
    let (returns, remove) = match drain.then {
        AfterDrain::Stay => (None, false),
        AfterDrain::Return(end) => (Some(moment(end)), false),
        AfterDrain::Remove => (None, true),
    };
    pb::Drain {
        since: Some(moment(drain.since)),
        deadline: Some(moment(drain.deadline)),
        grace_max_ms: drain.grace_max_ms,
        returns,
        waits: drain.waits,
        remove,
    }
}

fn window(window: &Window) -> pb::Window {
    pb::Window {
        begins: Some(moment(window.begins)),
        length_ms: window.length_ms,
        notice_ms: window.notice_ms,
        grace_max_ms: window.grace_max_ms,
    }
}

fn framework(framework: &Framework) -> pb::Framework {
    use pb::framework::State;
    pb::Framework {
        id: framework.id.0,
        info: Some(framework_info(&framework.info)),
        owner: Some(caller(&framework.owner)),
        origin: sixteen(framework.origin.0),
        session: framework.session.0,
        state: match framework.state {
            FrameworkState::Connected => None,
            FrameworkState::Disconnected { deadline } => Some(State::DeadlineMs(deadline.0)),
            FrameworkState::Completed { at } => Some(State::CompletedMs(at.0)),
        },
        completion_reason: framework.completion_reason.clone(),
        launched: framework.launched,
        live_tasks: framework.live_tasks,
        spec_bytes: framework.spec_bytes,
        registered_at_ms: framework.registered_at.0,
        registered_wall_ms: framework.registered_wall_ms,
        given_to: framework.given_to.as_deref().map(str::to_owned),
        by_name: framework.by_name,
    }
}

fn answer(answer: &Answer) -> pb::Answer {
    pb::Answer {
        index: answer.index,
        content: answer.content,
        first_launch: answer.first_launch.0,
        outcomes: answer.outcomes.iter().map(|o| o.map_or(0, |refusal| refusal.number().into())).collect(),
        rejected: answer.rejected.map_or(0, |rejection| rejection.number().into()),
    }
}

fn task(task: &TaskImage, level: u32) -> pb::Task {
    let status = |of| status(of, level);
    let assignment = task.assignment.as_deref().filter(|_| level >= proffer_types::level::V0_5);
    let kill = |kill: &KillOrder| pb::KillOrder {
        grace_ms: kill.grace_ms,
        agent_seq: kill.agent_seq,
        reason: kill.reason.number().into(),
    };
    pb::Task {
        launch: task.launch_id.0,
        task_id: task.task_id.as_str().into(),
        name: task.name.clone(),
        framework: task.framework.0,
        agent: task.agent.0,
        role: task.role.as_str().into(),
        digest: Bytes::copy_from_slice(&task.digest.0),
        env: task.env.clone(),
        assignment: assignment.map(super::tasks::assignment),
        array_index: task.array.map(|(index, _)| index),
        array_count: task.array.map_or(0, |(_, count)| count),
        resources: Some(resources(&task.resources)),
        agent_seq: task.agent_seq,
        kill: task.kill.as_ref().map(kill),
        status: Some(status(&task.status)),
        agent_status: task.agent_status.as_ref().map(status),
        pending: task.pending.iter().map(status).collect(),
        created_at_ms: task.created_at.0,
        created_wall_ms: task.created_wall_ms,
        started_wall_ms: task.started_wall_ms,
        finished_wall_ms: task.finished_wall_ms,
        preemption: task.preemption.as_ref().map(super::preemption::record),
        group_first: task.group.map_or(0, |group| group.first.0),
        group_size: task.group.map_or(0, |group| group.size),
        executor: matches!(task.kind, LaunchKind::Executor(_)),
        executor_launch: match task.kind {
            LaunchKind::TaskOf(launch) => launch.0,
            LaunchKind::Task | LaunchKind::Executor(_) => 0,
        },
    }
}
