//! What operators ask and see.

use proffer_types::command::AdminId;
use proffer_types::{FrameworkId, TaskId};

use super::tasks::task_state;
use super::{resources, sixteen};
use crate::admin::v1 as pb;
use crate::messages::LogRange;
pub use crate::rows::to_messages::*;
use crate::rows::{MasterRow, PageRequest, ReadOptions, StatusSummary, TaskFilter, ViewStamp};

/// How fresh a read must be.
pub fn read_options(read: ReadOptions) -> pb::ReadOptions {
    pb::ReadOptions { min_index: read.min_index, linearizable: read.linearizable }
}

/// Which page.
pub fn page(page: PageRequest) -> pb::Page {
    pb::Page { size: page.size as u32, token: page.after.map(|token| token.text()).unwrap_or_default() }
}

/// Asks for tasks; `token` is the `next` of the page before, empty for the first.
pub fn list_tasks(read: ReadOptions, token: &str, filter: &TaskFilter) -> pb::ListTasksRequest {
    pb::ListTasksRequest {
        read: Some(read_options(read)),
        page: Some(pb::Page { size: 0, token: token.into() }),
        framework_id: filter.framework.unwrap_or_default().0,
        agent_id: filter.agent.unwrap_or_default().0,
        states: filter.states.iter().map(|state| task_state(*state)).collect(),
        task_id: filter.task_id.as_ref().map(|id| id.as_str().to_owned()).unwrap_or_default(),
    }
}

/// The header of an operator's change.
pub fn admin_call(call: AdminId) -> pb::AdminCall {
    pb::AdminCall { request_id: sixteen(call.request.0), cluster_time_ms: call.time.0 }
}

/// Asks for a task's output.
pub fn read_logs(framework: FrameworkId, task: &TaskId, range: LogRange) -> pb::ReadLogsRequest {
    pb::ReadLogsRequest {
        framework_id: framework.0,
        task_id: task.as_str().into(),
        stream: range.stream.name().into(),
        offset: range.offset,
        limit: range.limit,
        follow: range.follow,
        max_age_ms: range.max_age_ms,
        times: range.times,
        since_ms: range.since_ms,
    }
}

/// The state that an answer was read from.
pub fn admin_view(view: &ViewStamp) -> pb::View {
    pb::View { index: view.index, cluster_time_ms: view.time.0, cluster_id: view.cluster.to_string() }
}

/// A master.
pub fn master_row(master: &MasterRow) -> pb::Master {
    pb::Master {
        id: master.id.0,
        addr: master.addr.clone(),
        role: master.role.clone(),
        index: master.index,
        standing: master.standing.clone(),
        log_level: master.log_level,
    }
}

/// The cluster at a glance.
pub fn status_summary(view: &ViewStamp, summary: &StatusSummary) -> pb::GetStatusResponse {
    pb::GetStatusResponse {
        view: Some(admin_view(view)),
        leader: summary.leader.clone(),
        leader_id: summary.leader_id.0,
        term: summary.term,
        masters: summary.masters.iter().map(master_row).collect(),
        agents: Some(pb::get_status_response::AgentCounts {
            reachable: summary.agents_reachable,
            unreachable: summary.agents_unreachable,
            deactivated: summary.agents_out[0],
            draining: summary.agents_out[1],
            drained: summary.agents_out[2],
            active: summary.agents_active,
        }),
        total: resources(&summary.total),
        used: resources(&summary.used),
        offered: resources(&summary.offered),
        free: resources(&summary.free),
        tasks: summary.tasks.clone(),
        frameworks: summary.frameworks.clone(),
    }
}
