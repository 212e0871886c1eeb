//! `proffer service logs`

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use proffer_client::rows::TaskFilter;
use proffer_marathon::status::ServiceDetail;
use proffer_marathon::{InstanceName, PathId};
use proffer_packages::plan::TaskName;
use proffer_types::{FrameworkId, TaskId, TaskState};

use super::api;
use crate::args::OutputArgs;
use crate::args::service::ServiceLogsArgs;
use crate::cmd::Cluster;
use crate::cmd::logs::read_streams;
use crate::cmd::run::output::{Cut, Printer, Sink};
use crate::fail::{Code, Failure};
use crate::render::tell;
use crate::render::text::clean;

/// Most tasks that are read at once.
const TASKS_MAX: usize = 50;
/// Most services of a group that are followed.
const FOLLOWED_MAX: usize = 100;
/// How often `--follow` looks for new tasks.
const POLL: Duration = Duration::from_secs(1);

pub(crate) async fn logs(cluster: &Cluster, args: ServiceLogsArgs) -> Result<(), Failure> {
    let id = &args.id.service;
    let detail = match super::get(cluster, id, "").await {
        Err(failure) if failure.code == Code::NotFound && !api::members(cluster, id).await?.is_empty() => {
            None
        }
        other => Some(other?),
    };
    let (printer, done) = Printer::start();
    let read = Box::pin(async {
        match detail {
            Some(detail) => read_all(cluster, &args, id, detail, &printer).await,
            None => read_group(cluster, &args, &printer).await,
        }
    });
    let result = tokio::select! {
        result = read => result,
        () = printer.closed() => Ok(()),
    };
    drop(printer);
    done.wait().await?;
    result
}

/// Reads the services of a group. `--follow` also reads those that are added, until the group is empty.
async fn read_group(cluster: &Cluster, args: &ServiceLogsArgs, printer: &Printer) -> Result<(), Failure> {
    let group = &args.id.service;
    let read =
        async |id: &PathId| read_all(cluster, args, id, super::get(cluster, id, "").await?, printer).await;
    let mut members = api::members(cluster, group).await?;
    if !args.output.follow {
        let mut failures = Vec::new();
        for id in &members {
            failures.extend(read(id).await.err());
        }
        // With `--previous`, most services have nothing to show.
        if failures.len() < members.len() {
            failures.retain(|failure| failure.code != Code::NotFound);
        }
        let last = failures.pop();
        failures.into_iter().map(Err).for_each(notify);
        return last.map_or(Ok(()), Err);
    }
    let (mut seen, mut readers) = (BTreeSet::new(), FuturesUnordered::new());
    while !members.is_empty() || !readers.is_empty() {
        if members.len() > FOLLOWED_MAX {
            return Err(Failure::new(
                Code::Usage,
                format!("cannot follow more than {FOLLOWED_MAX} services"),
            )
            .next("name a smaller group, or leave out --follow"));
        }
        for id in members.iter().filter(|id| seen.insert(PathId::clone(id))).cloned() {
            readers.push(async move { (read(&id).await, id) });
        }
        let mut poll = Box::pin(async {
            tokio::time::sleep(POLL).await;
            api::members(cluster, group).await
        });
        let polled = loop {
            tokio::select! {
                polled = &mut poll => break polled,
                Some((result, id)) = readers.next() => match result {
                    // The service was removed, and may be added again.
                    Ok(()) => drop(seen.remove(&id)),
                    failed => notify(failed),
                },
            }
        };
        match polled {
            Err(failure) if failure.code == Code::Unavailable => {}
            other => members = other?,
        }
    }
    Ok(())
}

/// The tasks that have output: those that have started, or else the last one that failed.
fn tasks(detail: &ServiceDetail) -> Vec<String> {
    let started = detail.tasks.iter().filter(|task| {
        !matches!(TaskState::from_name(&task.state), Some(TaskState::Staging | TaskState::Unreachable))
    });
    let mut ids: Vec<String> = started.map(|task| task.id.clone()).collect();
    if ids.is_empty() {
        ids.extend(detail.last_failure.iter().map(|failure| failure.task.clone()));
    }
    ids
}

/// Names the agents whose tasks [`tasks`] leaves out although they have output.
fn unreachable(detail: &ServiceDetail) -> Option<String> {
    let lost =
        detail.tasks.iter().filter(|task| TaskState::from_name(&task.state) == Some(TaskState::Unreachable));
    let hosts = Vec::from_iter(BTreeSet::from_iter(lost.map(|task| task.host.as_str()))).join(", ");
    (!hosts.is_empty())
        .then(|| format!("cannot read the output of tasks on unreachable agents: {}", clean(&hosts)))
}

pub(crate) fn framework(detail: &ServiceDetail) -> Result<FrameworkId, Failure> {
    let parsed = FrameworkId::parse(&detail.framework);
    Ok(parsed.map_err(|_| Failure::new(Code::Failed, "proffer-services named no valid framework"))?.1)
}

pub(crate) fn task_id(task: &str) -> Result<TaskId, Failure> {
    TaskId::new(task).map_err(|error| Failure::new(Code::Failed, format!("invalid task id: {error}")))
}

/// The service's tasks that have run and ended, each with the time of its end, the earliest first.
async fn ended(cluster: &Cluster, detail: &ServiceDetail) -> Result<Vec<(u64, String)>, Failure> {
    let states = [TaskState::Finished, TaskState::Failed, TaskState::Killed].into();
    let filter = TaskFilter { framework: Some(framework(detail)?), states, ..TaskFilter::default() };
    let mut ended = Vec::new();
    for row in cluster.admin.tasks(&filter).await? {
        let is_own = match InstanceName::of(row.task_id.as_str()) {
            Some(name) => name.service.as_str() == detail.service.id,
            // A team may know its package by a shorter name than the tasks have.
            None => detail.service.kind == "package" && row.role.as_str() == detail.service.role,
        };
        if is_own && row.started_ms.is_some() {
            ended.extend(row.finished_ms.map(|at_ms| (at_ms, row.task_id.to_string())));
        }
    }
    ended.sort();
    Ok(ended)
}

/// The tasks to read first.
async fn first_tasks(
    cluster: &Cluster,
    args: &ServiceLogsArgs,
    detail: &ServiceDetail,
) -> Result<Vec<String>, Failure> {
    let mut live = tasks(detail);
    if args.previous {
        let mut ids = Vec::from_iter(ended(cluster, detail).await?.into_iter().map(|(_, id)| id));
        // The masters keep only the most recent tasks of all services together.
        let last =
            ids.last().or_else(|| Some(&detail.last_failure.as_ref()?.task)).cloned().ok_or_else(|| {
                Failure::new(
                    Code::NotFound,
                    format!("no instance of {} has ended recently", clean(&detail.service.id)),
                )
                .next("leave out --previous to see those that run")
            })?;
        let instance = |id: &str| InstanceName::of(id).map(|name| name.uuid);
        ids.retain(|id| *id != last && instance(id).is_some() && instance(id) == instance(&last));
        ids.push(last);
        return Ok(ids);
    }
    let Some(since) = args.output.since else { return Ok(live) };
    let is_recent = |at_ms: u64| at_ms >= since;
    live.retain(|id| detail.tasks.iter().any(|task| task.id == *id));
    let ended = ended(cluster, detail).await?.into_iter();
    let mut ids =
        Vec::from_iter(ended.filter(|(at_ms, id)| is_recent(*at_ms) && !live.contains(id)).map(|(_, id)| id));
    let surplus = (ids.len() + live.len()).saturating_sub(TASKS_MAX).min(ids.len());
    if surplus > 0 && !cluster.quiet {
        tell!("proffer: leaving out the {surplus} tasks that ended first; choose a shorter --since");
    }
    ids.drain(..surplus);
    ids.extend(live);
    Ok(ids)
}

async fn read_all(
    cluster: &Cluster,
    args: &ServiceLogsArgs,
    id: &PathId,
    detail: ServiceDetail,
    printer: &Printer,
) -> Result<(), Failure> {
    let framework = framework(&detail)?;
    let mut new = first_tasks(cluster, args, &detail).await?;
    let unreachable = unreachable(&detail).filter(|_| !args.previous);
    if let Some(what) = &unreachable {
        if new.is_empty() && !args.output.follow {
            let next =
                "output is kept on the agent: try again when `proffer agent list` shows it as connected";
            return Err(Failure::new(Code::Unavailable, what).next(next));
        }
        tell!("proffer: {what}");
    }
    if !cluster.quiet && (!new.is_empty() || unreachable.is_none()) {
        if new.is_empty() && args.output.since.is_some() {
            tell!("proffer: no task of {id} has run in that period");
        } else if new.is_empty() {
            tell!("proffer: no task of {id} has started; see `proffer service explain {id}`");
        } else if new.len() > TASKS_MAX {
            tell!("proffer: showing {TASKS_MAX} of {} tasks; `proffer logs TASK` shows any other", new.len());
        }
    }
    let labelled = new.len() > 1 || detail.service.instances > 1 || detail.service.kind == "pod";
    let member =
        id.as_str().strip_prefix(args.id.service.as_str()).unwrap_or_default().trim_start_matches('/');
    let read = |task: String, last: Option<usize>| {
        let name = format!("{member} {}", if labelled { short(&task) } else { String::new() });
        let label = if name.trim().is_empty() { String::new() } else { format!("[{}] ", clean(name.trim())) };
        Box::pin(async move {
            let sink = |stream| Sink::new(printer.clone(), stream, Cut::Lines).labelled(&label);
            read_streams(cluster, framework, &task_id(&task)?, OutputArgs { tail: last, ..args.output }, sink)
                .await
        })
    };
    if !args.output.follow {
        let (mut result, mut lost) = (Ok(()), BTreeSet::new());
        for task in new.into_iter().take(TASKS_MAX) {
            let one =
                if lost.contains(&task) { continue } else { read(task.clone(), args.output.tail).await };
            // Each further task of that agent would take as long to fail.
            if one.as_ref().is_err_and(|it| it.code == Code::Unavailable) {
                let rows = cluster
                    .admin
                    .tasks(&TaskFilter { framework: Some(framework), ..TaskFilter::default() })
                    .await?;
                let agent = rows.iter().find(|it| it.task_id.as_str() == task).map(|it| it.agent);
                lost.extend(
                    rows.iter().filter(|it| Some(it.agent) == agent).map(|it| it.task_id.to_string()),
                );
            }
            result = result.and(one);
        }
        return result;
    }

    let (mut seen, mut readers, mut last) = (BTreeSet::new(), FuturesUnordered::new(), args.output.tail);
    loop {
        for task in new {
            if readers.len() < TASKS_MAX && seen.insert(task.clone()) {
                readers.push(read(task, last));
            }
        }
        last = None;
        let mut poll = Box::pin(async {
            tokio::time::sleep(POLL).await;
            api::call::<ServiceDetail>(cluster, api::request("GET", &format!("services{id}"))).await
        });
        let polled = loop {
            tokio::select! {
                polled = &mut poll => break polled,
                Some(result) = readers.next() => notify(result),
            }
        };
        new = match polled {
            Ok(detail) => tasks(&detail),
            Err(failure) if failure.code == Code::Unavailable => Vec::new(),
            Err(failure) if failure.code == Code::NotFound => break,
            Err(failure) => return Err(failure),
        };
    }
    while let Some(result) = readers.next().await {
        notify(result);
    }
    Ok(())
}

/// One unreadable task does not stop the others.
fn notify(result: Result<(), Failure>) {
    if let Err(failure) = result {
        tell!("{failure}");
    }
}

/// `9d2e4b11` for `web.instance-…9d2e4b11._app.1`; in a pod, followed by the container's name. For a package, its pod.
pub(super) fn short(task: &str) -> String {
    if let Some(name) = TaskName::parse(task) {
        return name.pod.to_string();
    }
    let mut parts = task.rsplit('.').skip(1);
    let (Some(container), Some(instance)) = (parts.next(), parts.next()) else { return task.into() };
    let end = instance.get(instance.len().saturating_sub(8)..).unwrap_or(instance);
    if container == "_app" { end.into() } else { format!("{end} {container}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_agents_are_named_once() {
        let named = |tasks: &[(&str, TaskState)]| {
            let tasks = tasks.iter().map(|(host, state)| proffer_marathon::status::Task {
                host: (*host).into(),
                state: state.name().into(),
                ..Default::default()
            });
            unreachable(&ServiceDetail { tasks: tasks.collect(), ..Default::default() })
        };
        let (running, lost) = (("n1", TaskState::Running), ("n2", TaskState::Unreachable));
        assert_eq!(named(&[running]), None);
        assert!(named(&[lost, running, lost]).unwrap().ends_with("agents: n2"));
    }
}
