//! The output of `proffer run --detach`.

use std::collections::BTreeMap;

use proffer_client::Identity;
use proffer_client::rows::TaskFilter;
use proffer_records::LaunchedTask;
use proffer_types::TaskId;

use super::Cluster;
use crate::args::Format;
use crate::fail::Failure;
use crate::render::{Out, Task, tell, text};

/// Prints the tasks' names. They are all that stdout holds, so that a script can keep it; ports go to stderr and into JSON.
pub(super) async fn print(
    cluster: &Cluster,
    identity: &Identity,
    tasks: &[TaskId],
    has_ports: bool,
    out: &Out,
) -> Result<(), Failure> {
    let cell = identity.cluster.tag();
    let mut records = BTreeMap::new();
    if has_ports {
        let filter = TaskFilter { framework: Some(identity.framework), ..TaskFilter::default() };
        match cluster.admin.tasks(&filter).await {
            Ok(rows) => {
                records.extend(rows.into_iter().map(|row| (row.task_id.clone(), Task::new(row, cell))))
            }
            // The tasks were launched, so this is no failure.
            Err(error) => tell!("proffer: cannot read the ports of the tasks: {error}; see `proffer ps`"),
        }
    }
    let framework = identity.framework.text(cell);
    let launched = |task: &TaskId| LaunchedTask::new(&framework, task.as_str(), records.get(task));
    if out.format() == Format::Json {
        return out.document(&BTreeMap::from([("tasks", tasks.iter().map(launched).collect::<Vec<_>>())]));
    }
    for task in tasks {
        out.line(&launched(task), |one| format!("{}/{}", one.framework_id, one.task_id))?;
        if let Some(record) = records.get(task).filter(|_| !out.is_quiet()) {
            tell!("{}", text::clean(&format!("ports of {task}: {}", record.endpoints().join(", "))));
        }
    }
    Ok(())
}
