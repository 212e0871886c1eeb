//! Gathers what an explanation is made of.

use proffer_broker::Verdict;
use proffer_records::{Explanation, text};
use proffer_types::command::Rejection;
use proffer_types::{AgentId, FrameworkId, Sight, TaskId};
use proffer_wire::status;
use tonic::Status;

use crate::driver::Handle;
use crate::{explain, rows};

/// Frameworks that are asked about when an agent is explained.
const FRAMEWORKS_MAX: usize = 100;

pub(super) async fn framework(handle: &Handle, sight: Sight, id: FrameworkId) -> Result<Explanation, Status> {
    let verdicts = handle.verdicts(id).await.map_err(|refused| status::refused(&refused))?;
    let view = handle.view(sight, false, 0).await.map_err(|refused| status::refused(&refused))?;
    let explain = move || {
        let framework = view.registry.framework(id)?;
        Some(explain::framework(&view, framework, &verdicts, text::now_ms()))
    };
    let explained = tokio::task::spawn_blocking(explain).await;
    let explained = explained.map_err(|error| Status::internal(error.to_string()))?;
    explained.ok_or_else(|| status::rejected(Rejection::UnknownFramework))
}

pub(super) async fn agent(handle: &Handle, sight: Sight, id: AgentId) -> Result<Explanation, Status> {
    let view = handle.view(sight, false, 0).await.map_err(|refused| status::refused(&refused))?;
    let agent = view.registry.agent(id).ok_or_else(|| status::rejected(Rejection::UnknownAgent))?;
    let mut verdicts: Vec<(FrameworkId, Verdict)> = Vec::new();
    for framework in view.registry.frameworks().filter(|f| !f.is_completed()).take(FRAMEWORKS_MAX) {
        let id = framework.id;
        let on_agent = handle.verdicts_on(id, agent.id).await.map_err(|refused| status::refused(&refused))?;
        verdicts.extend(on_agent.into_iter().map(|verdict| (id, verdict)));
    }
    Ok(explain::agent(&view, agent, &verdicts))
}

pub(super) async fn task(
    handle: &Handle,
    sight: Sight,
    framework: FrameworkId,
    task: &TaskId,
) -> Result<Explanation, Status> {
    let view = handle.view(sight, false, 0).await.map_err(|refused| status::refused(&refused))?;
    let (task, _) = rows::find_task(&view, framework, task).map_err(status::rejected)?;
    Ok(explain::task(&view, task))
}
