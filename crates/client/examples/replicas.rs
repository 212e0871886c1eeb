//! A highly available scheduler: keeps N copies of a command running. Start it on several machines.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;

use proffer_client::{CallError, Event, Expect, Launch, Options, Scheduler, StateWrite};
use proffer_types::{FrameworkInfo, Resources, Role, TaskId, TaskLaunch, TaskSpec, TaskState};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut args = std::env::args().skip(1);
    let usage = "usage: replicas MASTER[,MASTER…] N COMMAND…";
    let masters = args.next().ok_or(usage)?.split(',').map(str::to_owned).collect();
    let wanted = args.next().ok_or(usage)?.parse()?;
    run(masters, wanted, args.collect()).await
}

/// Fails when another instance has taken over. Let a service manager start it again.
pub(crate) async fn run(
    masters: Vec<String>,
    wanted: usize,
    argv: Vec<String>,
) -> Result<(), Box<dyn Error>> {
    let resources = Resources::parse("cpus:0.1;mem:32MiB")?;
    let spec = Arc::new(TaskSpec { argv, resources, ..TaskSpec::default() });
    let info = FrameworkInfo { name: "replicas".into(), roles: vec![Role::star()], ..Default::default() };
    let (handle, mut events) = Scheduler::standby(&masters, info, Options::default()).await?;
    // No two writes have the same revision, so task ids differ from those of all earlier instances.
    let term = handle.put_state(vec![StateWrite::put("term", "", Expect::Any)]).await?;
    // The tasks that count as replicas, oldest first.
    let mut replicas = BTreeMap::new();
    let (mut launched, mut suppressed) = (0, false);
    loop {
        let (mut changed, mut offers) = (Vec::new(), Vec::new());
        match events.next().await? {
            Event::Synced { changed: tasks, gone } => {
                changed = tasks;
                gone.iter().for_each(|task| drop(replicas.remove(&task.launch)));
            }
            Event::Update(task) => changed.push(task),
            Event::Offers(new) => offers = new,
            _ => continue,
        }
        for task in changed {
            match task.status.state {
                TaskState::Staging | TaskState::Starting | TaskState::Running => {
                    replicas.insert(task.launch, task.task)
                }
                // An unreachable task is replaced too. If it returns, there is one too many.
                _ => replicas.remove(&task.launch),
            };
        }
        for offer in offers {
            let (mut left, mut tasks) = (offer.resources.flattened(), Vec::new());
            while replicas.len() + tasks.len() < wanted && left.sub(&spec.resources).is_ok() {
                launched += 1;
                let task_id = TaskId::new(&format!("replica-{term}-{launched}"))?;
                tasks.push(TaskLaunch { task_id, name: String::new(), env: BTreeMap::new(), array: None });
            }
            if tasks.is_empty() {
                handle.decline(vec![offer.id], None).await?;
                continue;
            }
            match handle.launch(&offer, Launch { spec: spec.clone(), tasks: tasks.clone() }, None).await {
                Ok(accepted) => {
                    for (outcome, task) in accepted.tasks().zip(tasks) {
                        replicas.extend(outcome.as_ref().map(|launch| (*launch, task.task_id)));
                    }
                }
                // The offer was rescinded, and nothing was launched.
                Err(CallError::Refused(refused)) if refused.reason == "INVALID_OFFER" => {}
                Err(error) => return Err(error.into()),
            }
        }
        while replicas.len() > wanted
            && let Some((_, newest)) = replicas.pop_last()
        {
            handle.kill(&newest, None).await?;
        }
        if suppressed != (replicas.len() == wanted) {
            suppressed = !suppressed;
            match suppressed {
                true => handle.suppress(Vec::new()).await?,
                false => handle.revive(Vec::new()).await?,
            }
        }
    }
}
