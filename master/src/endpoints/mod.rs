//! Endpoints of tasks, as operators read them and as agents receive them.

mod publish;
mod table;

use proffer_registry::Registry;
use proffer_types::discovery::{self, DOMAIN, Endpoint};
use proffer_types::{Agent, FrameworkId, Task};
use proffer_wire::admin::v1 as pb;
use proffer_wire::to_proto;

use crate::seen::Seen;
pub(crate) use publish::{Publisher, Subscription};

/// A framework's name, if its tasks have DNS names under it.
pub(crate) fn domain(registry: &Registry, framework: FrameworkId) -> Option<&str> {
    let name = &registry.framework(framework)?.info.name;
    (discovery::is_domain(name) && registry.name_owner(name) == Some(framework)).then_some(name)
}

/// Where the ports of a task are reached.
pub(crate) fn of_task(registry: &Registry, task: &Task) -> Vec<Endpoint> {
    if !has_ports(task) {
        return Vec::new();
    }
    let text =
        |agent: &Agent| agent.info.address.map_or_else(|| agent.info.hostname.clone(), |ip| ip.to_string());
    let address = registry.agent(task.agent).map(text).unwrap_or_default();
    discovery::endpoints(task, &address, domain(registry, task.framework))
}

fn has_ports(task: &Task) -> bool {
    task.resources.entries().iter().any(|entry| !entry.quantities.ports().is_empty())
}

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
