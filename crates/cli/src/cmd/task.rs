//! `proffer task`

use proffer_client::explain::{self, ExplainSubject};
use proffer_client::rows::TaskFilter;
use proffer_types::TaskState;

use super::{Cluster, interactive, logs};
use crate::args::{KillArgs, ListArgs, PsArgs, TaskVerb};
use crate::fail::{Code, Failure};
use crate::ids::{self, TaskName, Use};
use crate::render::{Out, Task, tell, text};

pub(crate) async fn task(cluster: &Cluster, verb: TaskVerb, out: &Out) -> Result<u8, Failure> {
    match verb {
        TaskVerb::List(args) => list(cluster, args, out).await?,
        TaskVerb::Show { task } => {
            let (framework, task) = ids::task(cluster, &task, Use::Read).await?;
            let row = cluster.admin.task(framework, &task).await?;
            out.show(&Task::new(row, cluster.cell()))?;
        }
        TaskVerb::Explain { task } => {
            let (framework, task) = ids::task(cluster, &task, Use::Read).await?;
            let subject = ExplainSubject::Task(explain::TaskName {
                framework_id: framework.0,
                task_id: task.to_string(),
            });
            out.explanation(&cluster.admin.explain(subject).await?.into())?;
        }
        TaskVerb::Logs(args) => logs::logs(cluster, args).await?,
        TaskVerb::Exec(args) => return interactive::exec::exec(cluster, args).await,
        TaskVerb::Attach(args) => return interactive::attach::attach(cluster, args, out).await,
        TaskVerb::Files { task, path, all } => {
            return interactive::files::files(cluster, &task, &path, all, out).await;
        }
        TaskVerb::Cp(args) => return interactive::copy::copy(cluster, args, out).await,
        TaskVerb::Kill(args) => return kill(cluster, args, out).await,
    }
    Ok(0)
}

/// `proffer ps`
pub(crate) async fn ps(cluster: &Cluster, args: PsArgs, out: &Out) -> Result<(), Failure> {
    let PsArgs { mut list, all } = args;
    if !all && list.state.is_empty() {
        list.state = TaskState::ALL.iter().copied().filter(|state| !state.is_terminal()).collect();
    }
    self::list(cluster, list, out).await
}

async fn list(cluster: &Cluster, args: ListArgs, out: &Out) -> Result<(), Failure> {
    let mut filter = TaskFilter { states: args.state.into_iter().collect(), ..TaskFilter::default() };
    if let Some(given) = args.framework {
        filter.framework = Some(ids::framework(cluster, &given, Use::Read).await?);
    }
    if let Some(given) = args.agent {
        filter.agent = Some(ids::agent(cluster, &given, Use::Read).await?);
    }
    let rows = cluster.admin.tasks(&filter).await?;
    out.list(&rows.into_iter().map(|row| Task::new(row, cluster.cell())).collect::<Vec<_>>())
}

async fn kill(cluster: &Cluster, args: KillArgs, out: &Out) -> Result<u8, Failure> {
    let end = async |given: &TaskName| {
        let (framework, task) = ids::task(cluster, given, Use::Change).await?;
        let name = text::clean(&format!("{}/{task}", framework.text(cluster.cell())));
        if let Err(error) = cluster.admin.kill_task(framework, &task, args.grace).await {
            // To the scheduler a task that has ended is no more; to people it is still listed.
            let row =
                if error.is_not_found() { cluster.admin.task(framework, &task).await.ok() } else { None };
            return Err(match row.map(|row| row.status.state).filter(|state| state.is_terminal()) {
                Some(state) => {
                    Failure::new(Code::NotFound, format!("task {name} has already terminated ({state})"))
                }
                None => error.into(),
            });
        }
        if !out.is_quiet() {
            tell!("task {name} is being killed");
        }
        Ok::<(), Failure>(())
    };
    let mut first = None;
    for given in &args.task {
        match end(given).await {
            Ok(()) => {}
            // Nobody answers: the next would wait as long, for nothing.
            Err(failure) if args.task.len() == 1 || failure.code == Code::Unavailable => return Err(failure),
            Err(failure) => {
                tell!("{failure}");
                first.get_or_insert(failure.code);
            }
        }
    }
    Ok(first.map_or(0, Code::number))
}
