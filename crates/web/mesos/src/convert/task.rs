//! TaskInfo and ExecutorInfo.

use std::collections::BTreeMap;

use proffer_mesos_wire::v1::{self, container_info, executor_info};
use proffer_types::record::TaskSpec;
use proffer_types::{AgentInfo, AttributeValue, Quantities, Resources, Role, features, legacy};
use proffer_wire::common::v1 as pb;
use proffer_wire::to_proto;
use prost::Message;

use super::container::{self, Builder};
use super::{
    BadField, bad, checks, display_name, from_label, label_list, label_map, nanos_to_ms, parameters,
    resources, to_label,
};

/// The label with a TaskInfo that has only what tools read back, in JSON.
const EXTRAS: &str = "mesos.task";
/// The label with the id of the default executor, which has no process here.
pub(crate) const DEFAULT_EXECUTOR: &str = "mesos.executor";
/// The agent attribute with the user that `root` becomes where there are no user namespaces.
const ROOT_USER: &str = "mesos_root_user";
const SANDBOX: &str = "/mnt/proffer/sandbox";
/// Where Mesos mounts the sandbox in an image.
const MESOS_SANDBOX: &str = "/mnt/mesos/sandbox";
/// Mesos's defaults.
const KILL_GRACE_MS: u64 = 3_000;
const SHUTDOWN_GRACE_MS: u64 = 5_000;
/// The memory of a task that asks for none.
const DEFAULT_MEMORY_BYTES: u64 = 32 << 20;

/// What the tasks of an ACCEPT have in common.
pub(crate) struct Context<'a> {
    /// With its id.
    pub(crate) framework: &'a v1::FrameworkInfo,
    pub(crate) role: &'a Role,
    pub(crate) agent: &'a AgentInfo,
    pub(crate) agent_id: &'a str,
    /// The cluster version.
    pub(crate) level: u32,
}

/// The parts of a task or an executor that describe its process.
struct Process<'a> {
    command: Option<&'a v1::CommandInfo>,
    container: Option<&'a v1::ContainerInfo>,
    resources: &'a [v1::Resource],
    parent: Option<&'a v1::ExecutorInfo>,
}

impl Context<'_> {
    /// Converts a task. `group` is the executor of its group.
    pub(crate) fn task(
        &self,
        task: &v1::TaskInfo,
        group: Option<&v1::ExecutorInfo>,
    ) -> Result<(pb::TaskSpec, pb::TaskLaunch), BadField> {
        if task.agent_id.as_ref().is_some_and(|id| id.value != self.agent_id) {
            return Err(bad("agent_id", "is not the agent of the offers"));
        }
        let mut held = resources::from_mesos(&task.resources)?;
        if held.is_empty() {
            return Err(bad("resources", "a task must use some"));
        }
        let is_default = |executor: &&v1::ExecutorInfo| executor.r#type() == executor_info::Type::Default;
        let mut launch = pb::TaskLaunch {
            task_id: task.task_id.value.clone(),
            name: display_name(&task.name),
            ..Default::default()
        };
        let mut spec = match group.or(task.executor.as_ref()) {
            Some(executor) if is_default(&executor) && group.is_none() => {
                return Err(bad("executor.type", "DEFAULT requires LAUNCH_GROUP"));
            }
            Some(_) if group.is_none() && task.command.is_some() => {
                return Err(bad("command", "must not be set together with `executor`"));
            }
            Some(executor) if !is_default(&executor) => self.for_executor(task, executor, &held)?,
            parent => {
                if held.memory_bytes() == 0 {
                    let memory = Quantities::scalars(0, DEFAULT_MEMORY_BYTES, 0, 0);
                    held.add(&memory.into()).map_err(|why| bad("resources", why))?;
                }
                let spec = self.for_agent(task, parent, &held)?;
                if !spec.env.contains_key("MESOS_TASK_ID") {
                    launch.env.insert("MESOS_TASK_ID".into(), launch.task_id.clone());
                }
                spec
            }
        };
        let grace = task.kill_policy.and_then(|policy| policy.grace_period);
        spec.kill_grace_ms = Some(grace.map_or(KILL_GRACE_MS, nanos_to_ms));
        spec.labels.extend(stored_labels(task));
        Ok((spec, launch))
    }

    /// A task that the agent runs itself.
    fn for_agent(
        &self,
        task: &v1::TaskInfo,
        parent: Option<&v1::ExecutorInfo>,
        held: &Resources,
    ) -> Result<pb::TaskSpec, BadField> {
        // The task's container in the network of its group.
        let mut shared = None;
        if let Some(container) = parent.and_then(|parent| parent.container.as_ref()) {
            let bare = v1::ContainerInfo { r#type: container_info::Type::Mesos.into(), ..Default::default() };
            let maps_ports = container.network_infos.iter().any(|network| !network.port_mappings.is_empty());
            if maps_ports
                || *container
                    != (v1::ContainerInfo { network_infos: container.network_infos.clone(), ..bare.clone() })
            {
                return Err(bad(
                    "executor.container",
                    "the DEFAULT executor supports only network_infos without port_mappings: set the rest on the tasks",
                ));
            }
            if container.network_infos.iter().any(|network| network.name.is_some()) {
                let own = task.container.clone().unwrap_or(bare);
                if own.network_infos.iter().any(|network| network.name.is_some()) {
                    return Err(bad(
                        "container.network_infos",
                        "the task is in its executor's network already",
                    ));
                }
                shared = Some(v1::ContainerInfo { network_infos: container.network_infos.clone(), ..own });
            }
        }
        let (command, container) = (task.command.as_ref(), shared.as_ref().or(task.container.as_ref()));
        let mut spec =
            self.process(&Process { command, container, resources: &task.resources, parent }, held)?;
        if shared.is_some() {
            spec.container.get_or_insert_default().group_network = true;
        }
        spec.env.entry("MESOS_ALLOCATION_ROLE".into()).or_insert_with(|| self.role.to_string());
        spec.labels
            .extend(parent.map(|parent| (DEFAULT_EXECUTOR.to_owned(), parent.executor_id.value.clone())));
        spec.health_check =
            task.health_check.as_ref().map(|check| checks::health(check, &spec.env)).transpose()?;
        spec.readiness_check =
            task.check.as_ref().map(|check| checks::readiness(check, &spec.env)).transpose()?;
        spec.max_completion_ms = task.max_completion_time.map_or(0, nanos_to_ms);
        for (name, limit) in &task.limits {
            let amount = if limit.value == f64::INFINITY {
                Some(0)
            } else {
                resources::scalar_from_mesos(name, limit.value)
            };
            let amount = Some(amount.ok_or_else(|| bad("limits", "a limit is negative or too large"))?);
            match name.as_str() {
                "cpus" => spec.burst.get_or_insert_default().cpus = amount,
                "mem" => spec.burst.get_or_insert_default().mem = amount,
                _ => return Err(bad("limits", "only cpus and mem are supported")),
            }
        }
        Ok(spec)
    }

    /// A task for a custom executor, which gets the whole TaskInfo through the agent's relay.
    fn for_executor(
        &self,
        task: &v1::TaskInfo,
        executor: &v1::ExecutorInfo,
        held: &Resources,
    ) -> Result<pb::TaskSpec, BadField> {
        if executor.framework_id.is_some() && executor.framework_id != self.framework.id {
            return Err(bad("executor.framework_id", "is not the framework's id"));
        }
        if task.resources.iter().any(|resource| !matches!(resources::volume(resource), Ok(None))) {
            return Err(bad(
                "resources.disk.persistence",
                "with a custom executor, put volumes in its resources",
            ));
        }
        let (command, container) = (executor.command.as_ref(), executor.container.as_ref());
        let process = Process { command, container, resources: &executor.resources, parent: None };
        let own = resources::from_mesos(&executor.resources).and_then(|held| self.process(&process, &held));
        let mut own =
            own.map_err(|field| BadField { why: format!("{} (in `executor`)", field.why), ..field })?;
        own.kill_grace_ms = Some(executor.shutdown_grace_period.map_or(SHUTDOWN_GRACE_MS, nanos_to_ms));
        own.needs.push(features::MESOS_EXECUTOR.to_owned());
        let handover = v1::executor::Handover {
            framework: self.framework.clone(),
            executor: v1::ExecutorInfo { framework_id: self.framework.id.clone(), ..executor.clone() },
            task: v1::TaskInfo { agent_id: Some(self.agent_id.into()), executor: None, ..task.clone() },
            takes_details: (self.level >= proffer_types::level::V0_4).then_some(true),
        };
        let executor =
            pb::ExecutorSpec { executor_id: executor.executor_id.value.clone(), spec: Some(Box::new(own)) };
        Ok(pb::TaskSpec {
            executor: Some(Box::new(executor)),
            data: handover.encode_to_vec().into(),
            ..base_spec(&TaskSpec { resources: held.clone(), ..TaskSpec::default() })
        })
    }

    fn process(&self, given: &Process<'_>, held: &Resources) -> Result<pb::TaskSpec, BadField> {
        let no_command = v1::CommandInfo::default();
        let command = given.command.unwrap_or(&no_command);
        let mut spec = base_spec(&parameters::spec(given.container, held, given.parent.is_some())?);
        let mut container = spec.container.take().unwrap_or_default();
        let (entrypoint, overrides) = (std::mem::take(&mut spec.argv), std::mem::take(&mut spec.env));
        for variable in command.environment.iter().flat_map(|environment| &environment.variables) {
            if variable.r#type() == v1::variable::Type::Secret {
                let (role, name) =
                    container::secret(variable.secret.as_ref(), self.role, "command.environment")?;
                container.secret_env.push(pb::SecretVariable { role, name, variable: variable.name.clone() });
            } else {
                spec.env.insert(variable.name.clone(), variable.value().to_owned());
            }
        }
        spec.env.extend(overrides);
        container.downloads = command.uris.iter().map(container::download).collect::<Result<_, _>>()?;
        for resource in given.resources {
            container.persistent.extend(resources::volume(resource)?.map(|volume| pb::PersistentMount {
                volume: volume.name.to_string(),
                path: volume.path,
                writable: volume.writable,
            }));
        }
        if let Some(info) = given.container {
            Builder {
                spec: &mut spec,
                container: &mut container,
                role: self.role,
                held,
                parent: given.parent,
            }
            .apply(info)?;
        }
        let is_docker = given.container.is_some_and(|info| info.r#type() == container_info::Type::Docker);
        spec.argv = match argv(command) {
            // Docker has no argv[0] in its arguments.
            Some(_) if is_docker && !command.shell() => {
                [&[command.value().to_owned()][..], &command.arguments].concat()
            }
            Some(argv) => argv,
            None if container.image.is_empty() => {
                return Err(bad("command", "`value` is required without an image"));
            }
            None => command.arguments.clone(),
        };
        // Mesos makes the shell the entrypoint.
        if !command.shell() || command.value().is_empty() {
            spec.argv.splice(..0, entrypoint);
        }
        container.no_entrypoint |= !container.image.is_empty() && !command.value().is_empty();
        // The Docker containerizer leaves the user to the image.
        if !is_docker {
            self.set_user(command.user.as_ref().unwrap_or(&self.framework.user), &mut spec, &mut container);
        }
        self.expose_sandbox(&mut spec, &mut container);
        spec.container = Some(container).filter(|container| *container != pb::Container::default());
        Ok(spec)
    }

    fn is_isolated(&self) -> bool {
        self.agent.features.contains(features::CONTAINMENT)
    }

    /// Many clients ask for `root` by default. In a user namespace, no user has privileges on the node.
    fn set_user(&self, user: &str, spec: &mut pb::TaskSpec, container: &mut pb::Container) {
        spec.user = match (user, self.agent.attributes.get(ROOT_USER)) {
            ("" | "nobody", _) => user.to_owned(),
            // A privileged task.
            _ if container.users() == pb::UserNamespace::Host => user.to_owned(),
            _ if self.is_isolated() => {
                container.set_users(pb::UserNamespace::Private);
                user.to_owned()
            }
            ("root", Some(AttributeValue::Text(other))) => other.clone(),
            ("root", _) => String::new(),
            _ => user.to_owned(),
        };
    }

    fn expose_sandbox(&self, spec: &mut pb::TaskSpec, container: &mut pb::Container) {
        let is_named = spec.argv.iter().chain(spec.env.values()).any(|text| text.contains(MESOS_SANDBOX));
        let is_taken = container.volumes.iter().any(|volume| volume.path.starts_with(MESOS_SANDBOX));
        if !container.image.is_empty() && (is_named || !container.downloads.is_empty()) && !is_taken {
            // A write through this path must not end up in the directory that a volume covers.
            let inside = container.persistent.iter().filter(|mount| !mount.path.starts_with('/'));
            let again = inside.map(|mount| pb::PersistentMount {
                path: format!("{MESOS_SANDBOX}/{}", mount.path),
                ..mount.clone()
            });
            container.persistent.extend(again.collect::<Vec<_>>());
            let source = Some(pb::volume::Source::HostPath(".".into()));
            container.volumes.push(pb::Volume { path: MESOS_SANDBOX.into(), source, writable: true });
        }
        // Without a mount namespace the sandbox has no fixed path, but it is the working directory.
        spec.env.insert("MESOS_SANDBOX".into(), if self.is_isolated() { SANDBOX } else { "." }.into());
    }
}

/// The typed fields are present even if they are empty, so that no label is read in their place.
fn base_spec(spec: &TaskSpec) -> pb::TaskSpec {
    pb::TaskSpec {
        labels: spec.labels.clone(),
        membership: Some(pb::NetworkMembership::default()),
        host_access: Some(to_proto::host_access(&spec.host_access)),
        ..to_proto::task_spec(spec)
    }
}

/// `None` without a `value`. Without a shell, the first argument is argv[0], which proffer cannot set.
pub(super) fn argv(command: &v1::CommandInfo) -> Option<Vec<String>> {
    let value = command.value.clone().filter(|value| !value.is_empty())?;
    Some(match command.shell() {
        true => vec!["/bin/sh".into(), "-c".into(), value],
        false => [value].into_iter().chain(command.arguments.iter().skip(1).cloned()).collect(),
    })
}

/// Labels that the map cannot hold as plain text are only in [`EXTRAS`].
fn stored_labels(task: &v1::TaskInfo) -> BTreeMap<String, String> {
    let mut map = label_map(task.labels.as_ref());
    map.retain(|key, _| !legacy::labels::is_reserved(key));
    let labels = task
        .labels
        .clone()
        .filter(|given| !given.labels.is_empty() && label_list(&map).as_ref() != Some(given));
    if labels.is_some() || task.discovery.is_some() {
        map.insert(
            EXTRAS.into(),
            to_label(&v1::TaskInfo { labels, discovery: task.discovery.clone(), ..Default::default() }),
        );
    }
    map
}

/// The labels of any task, as a Mesos framework gave them.
pub(crate) fn labels(spec: &TaskSpec) -> Option<v1::Labels> {
    from_label::<v1::TaskInfo>(spec.labels.get(EXTRAS))
        .and_then(|task| task.labels)
        .or_else(|| label_list(&spec.labels))
}

/// The DiscoveryInfo that a Mesos framework gave.
pub(crate) fn discovery(spec: &TaskSpec) -> Option<v1::DiscoveryInfo> {
    from_label::<v1::TaskInfo>(spec.labels.get(EXTRAS))?.discovery
}
