//! The addresses and DNS names of tasks.

use proffer_registry::Registry;
use proffer_types::discovery::{self, Endpoint};
use proffer_types::record::Task;
use proffer_types::{Agent, FrameworkId};

/// A framework's name, if its tasks have DNS names under it.
pub fn domain(registry: &Registry, framework: FrameworkId) -> Option<&str> {
    let name = &registry.framework(framework)?.info.name;
    (discovery::is_domain(name) && registry.name_owner(name) == Some(framework)).then_some(name)
}

/// Where the ports of a task are reached.
pub fn of_task(registry: &Registry, task: &Task) -> Vec<Endpoint> {
    if !has_ports(task) {
        return Vec::new();
    }
    let text =
        |agent: &Agent| agent.info.address.map_or_else(|| agent.info.hostname.clone(), |ip| ip.to_string());
    let address = registry.agent(task.agent).map(text).unwrap_or_default();
    let mut endpoints = discovery::endpoints(task, &address, domain(registry, task.framework));
    if registry.agent(task.agent).is_some_and(Agent::is_silent) {
        endpoints.iter_mut().for_each(|endpoint| endpoint.healthy = false);
    }
    endpoints
}

/// Whether a task holds any port, or declares one in its named network.
pub fn has_ports(task: &Task) -> bool {
    task.resources.entries().iter().any(|entry| !entry.quantities.ports().is_empty())
        || task.spec.membership.as_ref().is_some_and(|membership| !membership.ports.is_empty())
}
