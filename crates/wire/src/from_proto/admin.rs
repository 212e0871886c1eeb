//! What operators ask and see.

use std::collections::BTreeMap;

use proffer_types::call::Call;
use proffer_types::command::AdminId;
use proffer_types::limits::{DURATION_MAX_MS, PAGE_ROWS_MAX};
use proffer_types::maintenance::{DEFAULT_DEADLINE_MS, NO_DEADLINE, ServiceOrder};
use proffer_types::resources::Resources;
use proffer_types::{AgentId, AgentService, ClusterTime, FrameworkId, MasterId, TaskId};

use super::resources::{Attributions, resources};
use super::tasks::{kill_grace, task_id, task_state};
use super::{cluster_id, id, request_id};
use crate::admin::v1 as pb;
use crate::common::v1 as common;
use crate::malformed::{Malformed, Path, Problems, parse};
use crate::messages::{LogRange, LogStream};
pub use crate::rows::from_messages::{executor_row, framework_row, offer_row, task_row};
use crate::rows::{
    AgentRow, MasterRow, PageRequest, PageToken, ReadOptions, StatusSummary, TaskFilter, ViewStamp,
};

const ROOT: Path<'static> = Path::Root;

/// How fresh a read must be.
pub fn read_options(options: Option<pb::ReadOptions>) -> ReadOptions {
    options.map_or_else(ReadOptions::default, |o| ReadOptions {
        min_index: o.min_index,
        linearizable: o.linearizable,
    })
}

/// Which page.
pub fn page(given: Option<pb::Page>) -> Result<PageRequest, Malformed> {
    parse(|problems| page_at(given, problems))
}

fn page_at(given: Option<pb::Page>, problems: &mut Problems) -> Option<PageRequest> {
    let at = ROOT.field("page");
    let page = given.unwrap_or_default();
    let size = match page.size as usize {
        0 => PAGE_ROWS_MAX,
        size if size > PAGE_ROWS_MAX => {
            return problems.invalid(at.field("size"), format_args!("must be at most {PAGE_ROWS_MAX}"));
        }
        size => size,
    };
    let after = match page.token.as_str() {
        "" => None,
        text => match PageToken::parse(text) {
            Some(token) => Some(token),
            None => return problems.invalid(at.field("token"), "is not a valid page token"),
        },
    };
    Some(PageRequest { size, after })
}

/// A list of agents that is asked for.
pub fn list_agents(request: pb::ListAgentsRequest) -> Result<(ReadOptions, PageRequest), Malformed> {
    Ok((read_options(request.read), page(request.page)?))
}

/// A list of frameworks that is asked for, and whether completed ones are wanted.
pub fn list_frameworks(
    request: pb::ListFrameworksRequest,
) -> Result<(ReadOptions, PageRequest, bool), Malformed> {
    Ok((read_options(request.read), page(request.page)?, request.completed))
}

/// A list of tasks that is asked for.
pub fn list_tasks(
    request: pb::ListTasksRequest,
) -> Result<(ReadOptions, PageRequest, TaskFilter), Malformed> {
    parse(|problems| {
        let read = read_options(request.read);
        let page = page_at(request.page, problems);
        let mut filter = TaskFilter {
            framework: (request.framework_id > 0).then_some(FrameworkId(request.framework_id)),
            agent: (request.agent_id > 0).then_some(AgentId(request.agent_id)),
            ..TaskFilter::default()
        };
        for (i, number) in request.states.into_iter().enumerate() {
            match task_state(number, ROOT.item("states", i), problems)? {
                Some(state) => drop(filter.states.insert(state)),
                None => return problems.invalid(ROOT.item("states", i), "no task is in the state UNKNOWN"),
            }
        }
        if !request.task_id.is_empty() {
            filter.task_id = Some(task_id(&request.task_id, ROOT.field("task_id"), problems)?);
        }
        Some((read, page?, filter))
    })
}

/// A task that is named.
pub fn named_task(framework: u64, task: &str) -> Result<(FrameworkId, TaskId), Malformed> {
    parse(|problems| {
        let framework = id(framework, ROOT.field("framework_id"), problems);
        let task = task_id(task, ROOT.field("task_id"), problems);
        Some((FrameworkId(framework?), task?))
    })
}

/// An id that must be given, in the field of this name.
pub fn given_id(number: u64, field: &'static str) -> Result<u64, Malformed> {
    parse(|problems| id(number, ROOT.field(field), problems))
}

/// An operator ends a task.
pub fn kill_task(request: pb::KillTaskRequest) -> Result<Call, Malformed> {
    parse(|problems| {
        let call = admin_id(request.call, problems);
        let framework = id(request.framework_id, ROOT.field("framework_id"), problems);
        let task = task_id(&request.task_id, ROOT.field("task_id"), problems);
        let grace_ms = kill_grace(request.grace_ms, ROOT.field("grace_ms"), problems);
        Some(Call::AdminKill {
            call: call?,
            framework: FrameworkId(framework?),
            task: task?,
            grace_ms: grace_ms?,
        })
    })
}

/// An operator ends a framework.
pub fn teardown_framework(request: pb::TeardownFrameworkRequest) -> Result<Call, Malformed> {
    parse(|problems| {
        let call = admin_id(request.call, problems);
        let framework = id(request.framework_id, ROOT.field("framework_id"), problems);
        Some(Call::AdminTeardown { call: call?, framework: FrameworkId(framework?) })
    })
}

/// The header of an operator's change of the masters.
pub fn admin_call(call: Option<pb::AdminCall>) -> Result<AdminId, Malformed> {
    parse(|problems| admin_id(call, problems))
}

/// An operator has an agent's tasks leave, now or at a planned time.
pub fn drain_agent(request: pb::DrainAgentRequest) -> Result<Call, Malformed> {
    parse(|problems| {
        let deadline_ms = match request.deadline_ms {
            NO_DEADLINE if request.window.is_some() => Some(DEFAULT_DEADLINE_MS),
            NO_DEADLINE => Some(NO_DEADLINE),
            given => duration(given, ROOT.field("deadline_ms"), problems),
        };
        let grace_max_ms = kill_grace(request.grace_max_ms, ROOT.field("grace_max_ms"), problems);
        let planned = request.window.map(|window| {
            let at = ROOT.field("window");
            if request.remove {
                return problems
                    .invalid(ROOT.field("remove"), "an agent that is expected to return cannot be removed");
            }
            if window.length_ms == 0 {
                return problems.invalid(at.field("length_ms"), "must not be 0");
            }
            let ahead_max = DURATION_MAX_MS.saturating_mul(100);
            if window.begins_ms > ahead_max {
                return problems.invalid(at.field("begins_ms"), "is too far in the future");
            }
            Some((window.begins_ms, duration(window.length_ms, at.field("length_ms"), problems)?))
        });
        let (deadline_ms, grace_max_ms) = (deadline_ms?, grace_max_ms?);
        let order = match planned {
            None => ServiceOrder::Drain { deadline_ms, grace_max_ms, remove: request.remove },
            Some(window) => {
                let (begins_wall_ms, length_ms) = window?;
                ServiceOrder::Plan { begins_wall_ms, length_ms, notice_ms: deadline_ms, grace_max_ms }
            }
        };
        service_order(request.call, request.agent_id, order, problems)
    })
}

/// An operator gives an agent no more tasks.
pub fn deactivate_agent(request: pb::DeactivateAgentRequest) -> Result<Call, Malformed> {
    parse(|problems| service_order(request.call, request.agent_id, ServiceOrder::Deactivate, problems))
}

/// An operator gives an agent tasks again.
pub fn reactivate_agent(request: pb::ReactivateAgentRequest) -> Result<Call, Malformed> {
    let order = ServiceOrder::Reactivate { windows: request.windows };
    parse(|problems| service_order(request.call, request.agent_id, order, problems))
}

/// An operator removes an agent.
pub fn remove_agent(request: pb::RemoveAgentRequest) -> Result<Call, Malformed> {
    let order = ServiceOrder::Remove { with_tasks: request.with_tasks };
    parse(|problems| service_order(request.call, request.agent_id, order, problems))
}

fn service_order(
    call: Option<pb::AdminCall>,
    agent: u64,
    order: ServiceOrder,
    problems: &mut Problems,
) -> Option<Call> {
    let call = admin_id(call, problems);
    let agent = AgentId(id(agent, ROOT.field("agent_id"), problems)?);
    Some(Call::OrderService { call: call?, agent, order })
}

fn duration(ms: u64, at: Path<'_>, problems: &mut Problems) -> Option<u64> {
    if ms > DURATION_MAX_MS {
        return problems.invalid(at, format_args!("must be at most {DURATION_MAX_MS}"));
    }
    Some(ms)
}

pub(super) fn admin_id(call: Option<pb::AdminCall>, problems: &mut Problems) -> Option<AdminId> {
    let at = ROOT.field("call");
    let Some(call) = call else { return problems.invalid(at, "must be given") };
    let request = request_id(&call.request_id, at.field("request_id"), problems)?;
    Some(AdminId { request, time: ClusterTime(call.cluster_time_ms) })
}

/// A task's output that is asked for.
pub fn read_logs(request: pb::ReadLogsRequest) -> Result<(FrameworkId, TaskId, LogRange), Malformed> {
    parse(|problems| {
        let framework = id(request.framework_id, ROOT.field("framework_id"), problems);
        let task = task_id(&request.task_id, ROOT.field("task_id"), problems);
        let stream = match request.stream.as_str() {
            "stdout" => Some(LogStream::Stdout),
            "stderr" => Some(LogStream::Stderr),
            _ => problems.invalid(ROOT.field("stream"), "must be `stdout` or `stderr`"),
        };
        let range = LogRange {
            stream: stream?,
            offset: request.offset,
            limit: request.limit,
            follow: request.follow,
            max_age_ms: request.max_age_ms,
            times: request.times,
            since_ms: request.since_ms,
        };
        Some((FrameworkId(framework?), task?, range))
    })
}

/// The state that an answer was read from.
pub fn admin_view(view: Option<pb::View>) -> Result<ViewStamp, Malformed> {
    parse(|problems| {
        let at = ROOT.field("view");
        let Some(view) = view else { return problems.invalid(at, "must be given") };
        let cluster = cluster_id(&view.cluster_id, at.field("cluster_id"), problems)?;
        Some(ViewStamp { index: view.index, time: ClusterTime(view.cluster_time_ms), cluster })
    })
}

fn amounts(list: Vec<common::Resource>, name: &'static str, problems: &mut Problems) -> Option<Resources> {
    resources(list, &ROOT, name, Attributions::Allowed, problems)
}

/// A list of executors that is asked for: of which framework, and whether ended ones are wanted.
pub fn list_executors(
    request: pb::ListExecutorsRequest,
) -> Result<(ReadOptions, PageRequest, Option<FrameworkId>, bool), Malformed> {
    let framework = (request.framework_id > 0).then_some(FrameworkId(request.framework_id));
    Ok((read_options(request.read), page(request.page)?, framework, request.ended))
}

/// An agent.
pub fn agent_row(mut agent: pb::Agent) -> Result<AgentRow, Malformed> {
    // Masters from before drains do not send it.
    if agent.service.is_empty() {
        agent.service = AgentService::Active.name().to_owned();
    }
    crate::rows::from_messages::agent_row(agent)
}

/// A master.
pub fn master_row(master: pb::Master) -> MasterRow {
    MasterRow {
        id: MasterId(master.id),
        addr: master.addr,
        role: master.role,
        index: master.index,
        standing: master.standing,
        log_level: master.log_level,
    }
}

/// The cluster at a glance.
pub fn status_summary(response: pb::GetStatusResponse) -> Result<(ViewStamp, StatusSummary), Malformed> {
    let view = admin_view(response.view.clone())?;
    parse(|problems| {
        let agents = response.agents.unwrap_or_default();
        let summary = StatusSummary {
            leader: response.leader,
            leader_id: MasterId(response.leader_id),
            term: response.term,
            masters: response.masters.into_iter().map(master_row).collect(),
            agents_reachable: agents.reachable,
            agents_unreachable: agents.unreachable,
            agents_active: agents.active,
            agents_out: [agents.deactivated, agents.draining, agents.drained],
            total: amounts(response.total, "total", problems)?,
            used: amounts(response.used, "used", problems)?,
            offered: amounts(response.offered, "offered", problems)?,
            free: amounts(response.free, "free", problems)?,
            tasks: response.tasks.into_iter().collect::<BTreeMap<_, _>>(),
            frameworks: response.frameworks,
        };
        Some((view, summary))
    })
}
