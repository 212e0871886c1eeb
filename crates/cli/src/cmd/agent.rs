//! `proffer agent`

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_client::admin::{DrainOptions, Error};
use proffer_client::explain::ExplainSubject;
use proffer_client::rows::{AgentRow, TaskFilter};
use proffer_client::volumes::VolumeFilter;
use proffer_records::Loss;
use proffer_types::maintenance::{DEFAULT_DEADLINE_MS, NO_DEADLINE};
use proffer_types::states::MaintenanceState;
use proffer_types::{AgentId, ErrorReason, TaskState, level};

use super::Cluster;
use super::pod_volume::{Waits, installation};
use crate::args::{AgentVerb, DrainArgs};
use crate::fail::{Code, Failure};
use crate::ids::{self, Use};
use crate::render::{Agent, Out, tell, text};

/// How often `drain --wait` looks.
const LOOK_EVERY: Duration = Duration::from_millis(500);

pub(crate) async fn agent(cluster: &Cluster, verb: AgentVerb, out: &Out) -> Result<(), Failure> {
    match verb {
        AgentVerb::List => {
            let rows = cluster.admin.agents().await?;
            out.list(&rows.into_iter().map(|row| Agent::new(row, cluster.cell())).collect::<Vec<_>>())
        }
        AgentVerb::Show { agent } => {
            let id = ids::agent(cluster, &agent, Use::Read).await?;
            let row = cluster.admin.agent(id).await?;
            if row.service == MaintenanceState::Draining {
                Waits::default().report(cluster, |pod| pod.agent == Some(id.text(cluster.cell()))).await;
            }
            out.show(&Agent::new(row, cluster.cell()))
        }
        AgentVerb::Explain { agent } => {
            let id = ids::agent(cluster, &agent, Use::Read).await?;
            out.explanation(&cluster.admin.explain(ExplainSubject::AgentId(id.0)).await?.into())
        }
        AgentVerb::Drain(args) => drain(cluster, args, out).await,
        AgentVerb::Deactivate { agent } => {
            let id = ids::agent(cluster, &agent, Use::Change).await?;
            let done = cluster.admin.deactivate_agent(id).await;
            done.map_err(|error| refused(cluster, id, error))?;
            report(cluster, id, out, |_, agent| {
                format!("{agent} receives no new tasks; its tasks keep running")
            })
            .await
        }
        AgentVerb::Reactivate { agent, windows } => {
            let id = ids::agent(cluster, &agent, Use::Change).await?;
            let done = cluster.admin.reactivate_agent(id, windows).await;
            done.map_err(|error| refused(cluster, id, error))?;
            let planned = |row: &AgentRow| match row.windows.len() {
                0 => String::new(),
                _ => "; its maintenance windows remain: `--windows` cancels them too".to_owned(),
            };
            report(cluster, id, out, |row, agent| format!("{agent} accepts tasks again{}", planned(row)))
                .await
        }
        AgentVerb::Gone { agent, yes, revoke } => {
            let id = if revoke {
                // It may be removed already, and only its key is left to revoke.
                if let Ok(id) = ids::agent(cluster, &agent, Use::Change).await {
                    warn(cluster, id, Loss::Gone, !yes).await?;
                }
                super::auth::machines::revoke_agent(cluster, &agent, yes).await?
            } else {
                let id = ids::agent(cluster, &agent, Use::Change).await?;
                warn(cluster, id, Loss::Gone, !yes).await?;
                cluster.admin.remove_agent(id, yes).await.map_err(|error| refused(cluster, id, error))?;
                id
            };
            if !out.is_quiet() {
                tell!("agent {} is removed", id.text(cluster.cell()));
            }
            Ok(())
        }
    }
}

async fn warn(cluster: &Cluster, agent: AgentId, loss: Loss, ask: bool) -> Result<(), Failure> {
    super::volume::warn(cluster, VolumeFilter { agent: Some(agent), ..VolumeFilter::default() }, loss, ask)
        .await
}

async fn drain(cluster: &Cluster, args: DrainArgs, out: &Out) -> Result<(), Failure> {
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let id = ids::agent(cluster, &args.agent, Use::Change).await?;
    let options = DrainOptions {
        deadline_ms: match args.deadline {
            Some(deadline) => ms(deadline).min(NO_DEADLINE - 1),
            None if args.force => 0,
            None if cluster.admin.cluster_version().await? < level::V0_5 => DEFAULT_DEADLINE_MS,
            None => NO_DEADLINE,
        },
        grace_max_ms: args.grace.map(ms),
        remove: args.gone,
        window: args.at.zip(args.length.map(ms)),
    };
    warn(cluster, id, if args.gone { Loss::Gone } else { Loss::Drain }, false).await?;
    if options.deadline_ms != NO_DEADLINE || options.window.is_some() {
        warn_of_outage(cluster, id, &options).await;
    }
    if !args.yes && !args.force {
        super::package::confirm_drain(cluster, &id.text(cluster.cell())).await?;
    }
    let done = cluster.admin.drain_agent(id, &options).await;
    done.map_err(|error| refused(cluster, id, error))?;
    if args.wait {
        return wait(cluster, id, out).await;
    }
    let planned = args.at;
    let text = move |row: &AgentRow, agent: String| match (planned, &row.drain) {
        (Some(at), _) => format!("{agent} will be empty from {} on", text::time(at)),
        (None, Some(drain)) if row.service == MaintenanceState::Draining => {
            format!("{agent} is being drained: {} by {}", left(row.live_tasks), text::time(drain.deadline_ms))
        }
        _ => format!("{agent} is drained: it had no tasks"),
    };
    report(cluster, id, out, text).await
}

/// A fixed time stops a pod even if another replica is out of service then.
async fn warn_of_outage(cluster: &Cluster, id: AgentId, options: &DrainOptions) -> Option<()> {
    let (from, length) = options.window.unwrap_or_else(|| (text::now_ms(), u64::MAX));
    let is_out = |row: &&AgentRow| {
        let mut windows = row
            .windows
            .iter()
            .map(|it| (it.begins_ms.saturating_sub(it.notice_ms), it.begins_ms + it.length_ms));
        row.drain.is_some()
            || !row.connected
            || windows.any(|(begins, ends)| begins < from.saturating_add(length) && from < ends)
    };
    let (agents, volumes) =
        (cluster.admin.agents().await.ok()?, cluster.admin.volumes(&VolumeFilter::default()).await.ok()?);
    for role in BTreeSet::from_iter(volumes.iter().filter(|it| it.agent_id == id.0).map(|it| &it.role)) {
        let Some(detail) = installation(cluster, role).await else { continue };
        let on = |agent: AgentId| {
            detail.pods.iter().filter(move |pod| pod.agent == Some(agent.text(cluster.cell())))
        };
        let mut absent = agents.iter().filter(|row| row.id != id).filter(is_out).flat_map(|row| on(row.id));
        if let Some(pod) = absent.find(|pod| on(id).any(|own| own.kind == pod.kind)) {
            let (name, pod) = (text::clean(&detail.summary.name), text::clean(&pod.name));
            tell!(
                "warning: {name} may stop, because the agent of its {pod} is out of service at the same time"
            );
        }
    }
    Some(())
}

/// Shows what is left until the agent is drained.
async fn wait(cluster: &Cluster, id: AgentId, out: &Out) -> Result<(), Failure> {
    let agent = id.text(cluster.cell());
    let (mut said, mut waits) = (String::new(), Waits::default());
    loop {
        let row = match cluster.admin.agent(id).await {
            Ok(row) => row,
            // It was drained to be removed, and is.
            Err(error) if error.refused().is_some_and(|refused| refused.reason == ErrorReason::AgentGone) => {
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        };
        match (MaintenanceState::from_name(&row.service), &row.drain) {
            (Some(MaintenanceState::Draining), Some(drain)) => {
                let tasks = if row.live_tasks == 1 { "task" } else { "tasks" };
                let holders = holders(cluster, id).await?;
                let progress = format!("{agent}: {} {tasks} left{holders}", row.live_tasks);
                if progress != said && !out.is_quiet() {
                    tell!("{progress}; {}s until the deadline", drain.remaining_ms / 1_000);
                    if said.is_empty() {
                        tell!(
                            "instances that cannot move stop last; `proffer agent drain {agent} --force` stops all tasks now"
                        );
                    }
                }
                said = progress;
                waits.report(cluster, |pod| pod.agent.as_ref() == Some(&agent)).await;
            }
            (Some(MaintenanceState::Drained), _) => {
                return report(cluster, id, out, |_, agent| format!("{agent} is drained")).await;
            }
            _ => {
                let what = format!("agent {agent} is no longer being drained: it is {}", row.service);
                return Err(Failure::new(Code::Conflict, what)
                    .next("it was reactivated or deactivated by another command"));
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Who has tasks on an agent, and how many.
async fn holders(cluster: &Cluster, id: AgentId) -> Result<String, Failure> {
    let states = TaskState::ALL.iter().copied().filter(|state| !state.is_terminal()).collect();
    let filter = TaskFilter { agent: Some(id), states, ..TaskFilter::default() };
    let mut tasks: BTreeMap<String, usize> = BTreeMap::new();
    for task in cluster.admin.tasks(&filter).await? {
        let service =
            proffer_marathon::InstanceName::of(task.task_id.as_str()).map(|it| it.service.to_string());
        *tasks.entry(service.unwrap_or_else(|| task.framework.text(cluster.cell()))).or_default() += 1;
    }
    let list: Vec<String> = tasks.iter().map(|(holder, count)| format!("{holder} {count}")).collect();
    Ok(if list.is_empty() { String::new() } else { format!(" ({})", list.join(", ")) })
}

fn left(tasks: u64) -> String {
    match tasks {
        1 => "its task must leave".to_owned(),
        tasks => format!("its {tasks} tasks must leave"),
    }
}

/// Says what was done: to people in a sentence, to programs as the agent's record.
async fn report(
    cluster: &Cluster,
    id: AgentId,
    out: &Out,
    sentence: impl Fn(&AgentRow, String) -> String,
) -> Result<(), Failure> {
    let row = cluster.admin.agent(id).await?;
    if out.format() != crate::args::Format::Table {
        return out.show(&Agent::new(row, cluster.cell()));
    }
    if !out.is_quiet() {
        let agent = format!("agent {} ({})", id.text(cluster.cell()), text::clean(&row.hostname));
        tell!("{}", sentence(&row, agent));
    }
    Ok(())
}

/// A refusal that names the agent, with the command that helps.
fn refused(cluster: &Cluster, id: AgentId, error: Error) -> Failure {
    let agent = id.text(cluster.cell());
    let reason = error.refused().map(|refused| refused.reason.clone()).unwrap_or_default();
    let failure = Failure::from(error);
    let next = match ErrorReason::from_name(&reason) {
        Some(ErrorReason::AgentDraining) => format!(
            "check the progress with `proffer agent show {agent}`, or stop it with `proffer agent reactivate {agent}`"
        ),
        Some(ErrorReason::AgentDrained | ErrorReason::AgentDeactivated) => {
            format!("resume scheduling with `proffer agent reactivate {agent}`")
        }
        Some(ErrorReason::AgentActive) => format!("see it with `proffer agent show {agent}`"),
        Some(ErrorReason::AgentConnected) => {
            format!("drain it with `proffer agent drain {agent} --gone`, then stop it")
        }
        Some(ErrorReason::AgentHasTasks) => {
            format!("if the node will never return, confirm with `proffer agent gone {agent} --yes`")
        }
        Some(ErrorReason::WindowOverlaps | ErrorReason::TooManyWindows) => format!(
            "`proffer agent show {agent}` lists its maintenance windows; `proffer agent reactivate {agent} --windows` \
             cancels them all"
        ),
        _ => return failure,
    };
    let what = failure.what.replacen("the agent", &format!("agent {agent}"), 1);
    Failure { what, next, ..failure }
}
