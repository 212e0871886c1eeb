//! Endpoints of tasks, as operators read them and as agents receive them.

mod changes;
mod overlay;
mod publish;
mod table;

use proffer_queries::endpoints::has_ports;
use proffer_types::FrameworkId;
use proffer_types::discovery::DOMAIN;
use proffer_types::record::Task;
use proffer_wire::admin::v1 as pb;
use proffer_wire::to_proto;

use crate::seen::Seen;
pub(crate) use publish::{Publisher, Subscription};
pub(crate) use table::Position;

/// The visible tasks with ports that are not terminal, by launch id and after `after`. `dns` is one of their names, or empty.
pub(crate) fn tasks_after<'a>(
    registry: &'a Seen,
    framework: Option<FrameworkId>,
    dns: &str,
    after: u64,
) -> impl Iterator<Item = &'a Task> + use<'a> {
    let tasks: Box<dyn Iterator<Item = &'a Task> + 'a> = match framework {
        Some(framework) => Box::new(registry.tasks_of_framework(framework)),
        None => Box::new(registry.tasks()),
    };
    let dns = dns.trim().trim_end_matches('.').to_ascii_lowercase();
    let is_named = move |task: &Task| {
        let has =
            |domain| task.spec.discovery.names.iter().any(|name| format!("{name}.{domain}.{DOMAIN}") == dns);
        dns.is_empty() || registry.domain(task).is_some_and(has)
    };
    tasks.filter(move |task| {
        task.launch_id.0 > after && !task.is_terminal() && has_ports(task) && is_named(task)
    })
}

/// A row of ListEndpoints.
pub(crate) fn task_endpoints(registry: &Seen, task: &Task) -> pb::TaskEndpoints {
    pb::TaskEndpoints {
        task_id: task.task_id.as_str().into(),
        framework_id: task.framework.0,
        agent_id: task.agent.0,
        role: task.role.as_str().into(),
        endpoints: registry.endpoints(task).iter().map(to_proto::endpoint).collect(),
    }
}
