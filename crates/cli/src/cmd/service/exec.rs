//! `proffer service exec`

use std::collections::BTreeSet;

use proffer_marathon::InstanceName;
use proffer_marathon::status::{ServiceDetail, Task};
use proffer_types::{FrameworkId, TaskId, TaskState};

use super::logs::{framework, short, task_id};
use crate::args::service::ServiceExecArgs;
use crate::cmd::{Cluster, interactive};
use crate::fail::{Code, Failure};
use crate::render::tell;
use crate::render::text::clean;

pub(super) async fn exec(cluster: &Cluster, args: ServiceExecArgs) -> Result<u8, Failure> {
    let detail: ServiceDetail = super::get(cluster, &args.id.service, "").await?;
    let (framework, task) = select(cluster, &detail, args.instance.as_deref(), args.container.as_deref())?;
    interactive::exec::run(cluster, framework, task, args.program).await
}

pub(crate) fn select(
    cluster: &Cluster,
    detail: &ServiceDetail,
    instance: Option<&str>,
    container: Option<&str>,
) -> Result<(FrameworkId, TaskId), Failure> {
    let leader = detail.tasks.iter().find(|it| it.leads).and_then(|it| it.container.as_deref());
    let task = choose(detail, instance, container.or(leader))?;
    if detail.tasks.len() > 1 && instance.is_none() && !cluster.quiet {
        tell!("proffer: using {} on {}", clean(&name(task)), clean(&task.host));
    }
    Ok((framework(detail)?, task_id(&task.id)?))
}

fn name(task: &Task) -> String {
    InstanceName::of(&task.id).map_or_else(|| short(&task.id), |name| name.to_string())
}

pub(crate) fn choose<'a>(
    detail: &'a ServiceDetail,
    instance: Option<&str>,
    container: Option<&str>,
) -> Result<&'a Task, Failure> {
    let id = clean(&detail.service.id);
    let running = || {
        detail.tasks.iter().filter(|task| {
            matches!(TaskState::from_name(&task.state), Some(TaskState::Running | TaskState::Starting))
        })
    };
    let containers: BTreeSet<&str> = running().filter_map(|task| task.container.as_deref()).collect();
    if container.is_none() && containers.len() > 1 {
        let names = clean(&Vec::from_iter(containers).join(", "));
        return Err(Failure::new(Code::Usage, format!("{id} has several containers: {names}"))
            .next(format!("choose one with --container in `proffer service exec`, or name a task of `proffer service show {id}`")));
    }
    let is_instance = |task: &Task, given: &str| {
        let given = given.trim_start_matches('#');
        InstanceName::of(&task.id).is_some_and(|name| {
            name.short().trim_start_matches('#') == given || format!("{:08x}", name.uuid as u32) == given
        })
    };
    let found = running()
        .filter(|task| instance.is_none_or(|given| is_instance(task, given)))
        .filter(|task| container.is_none() || task.container.as_deref() == container)
        .min_by_key(|task| {
            (
                task.state != TaskState::Running,
                task.healthy == Some(false),
                task.ready == Some(false),
                !task.current,
            )
        });
    found.ok_or_else(|| match Vec::from_iter(running().take(20).map(name)).join(", ") {
        all if all.is_empty() => Failure::new(Code::Conflict, format!("no instance of {id} is running"))
            .next(format!("`proffer service explain {id}` says why")),
        all => Failure::new(Code::NotFound, format!("{id} has no such instance or container running"))
            .next(format!("these run: {}", clean(&all))),
    })
}
