//! Docker parameters and LinuxInfo, by the rules for apps and jobs.

use proffer_marathon::{DockerOptions, Parameter};
use proffer_mesos_wire::v1::{self, container_info};
use proffer_types::Resources;
use proffer_types::host_access::HostAccess;
use proffer_types::record::TaskSpec;

use super::{BadField, bad, unsupported};

const PARAMETERS: &str = "container.docker.parameters";
const LINUX: &str = "container.linux_info";
/// The seccomp profile for `unconfined`, which only an agent's operator can install.
const UNCONFINED: &str = "unconfined";

/// A spec with only these settings. Its command is the parameter `entrypoint`.
pub(super) fn spec(
    given: Option<&v1::ContainerInfo>,
    held: &Resources,
    is_nested: bool,
) -> Result<TaskSpec, BadField> {
    let mut spec = TaskSpec { resources: held.clone(), ..TaskSpec::default() };
    let Some(given) = given else { return Ok(spec) };
    let docker = given.docker.as_ref().filter(|_| given.r#type() == container_info::Type::Docker);
    let mut options = DockerOptions { hostname: given.hostname.clone(), ..DockerOptions::default() };
    if let Some(linux) = &given.linux_info {
        unsupported([
            (linux.share_pid_namespace() && is_nested, "container.linux_info.share_pid_namespace"),
            (
                linux.ipc_mode() == v1::linux_info::IpcMode::ShareParent && !is_nested,
                "container.linux_info.ipc_mode",
            ),
        ])?;
        options.host_pid = linux.share_pid_namespace();
        options.shm_bytes = Some(u64::from(linux.shm_size()) << 20);
        if let Some(names) = capabilities(linux)? {
            if docker.is_some() {
                return Err(bad(LINUX, "with type DOCKER, use the parameters cap-add and cap-drop"));
            }
            (options.cap_drop, options.cap_add) = (vec!["ALL".into()], names);
        }
        spec.container.seccomp.profile =
            match linux.seccomp.as_ref().map(|it| (it.unconfined(), it.profile_name())) {
                None => String::new(),
                Some((false, name)) => name.into(),
                Some((true, "")) => UNCONFINED.into(),
                Some((true, _)) => {
                    return Err(bad(LINUX, "set only one of seccomp's unconfined and profile_name"));
                }
            };
    }
    for v1::Parameter { key, value } in docker.iter().flat_map(|docker| &docker.parameters) {
        // Frameworks pass on settings that their users left empty.
        let value = match key.as_str() {
            "user" | "workdir" | "hostname" if value.is_empty() => continue,
            "env" if !value.contains('=') => format!("{value}="),
            _ => value.clone(),
        };
        options.add(&Parameter { key: key.clone(), value }).map_err(|why| bad(PARAMETERS, why))?;
    }
    let path = if docker.is_some() { PARAMETERS } else { LINUX };
    options.apply(&mut spec, docker.is_some_and(v1::DockerInfo::privileged)).map_err(|why| bad(path, why))?;
    Ok(spec)
}

/// All capabilities of the task; `None` for the default ones.
fn capabilities(given: &v1::LinuxInfo) -> Result<Option<Vec<String>>, BadField> {
    if given.capability_info.is_some() && given.effective_capabilities.is_some() {
        return Err(bad(LINUX, "set only one of capability_info and effective_capabilities"));
    }
    let names = |set: &v1::CapabilityInfo| {
        let unique = std::collections::BTreeSet::from_iter(set.capabilities());
        Vec::from_iter(unique.into_iter().map(|it| it.as_str_name().to_owned()))
    };
    let effective = given.effective_capabilities.as_ref().or(given.capability_info.as_ref());
    match (effective.map(names), given.bounding_capabilities.as_ref().map(names)) {
        (Some(effective), Some(bounding)) if effective.iter().any(|name| !bounding.contains(name)) => {
            Err(bad(LINUX, "bounding_capabilities must include the effective ones"))
        }
        // A bound grants nothing.
        (None, Some(bounding)) => Ok(Some(bounding.into_iter().filter(|name| is_default(name)).collect())),
        (effective, _) => Ok(effective),
    }
}

fn is_default(capability: &str) -> bool {
    let mut access = HostAccess::default();
    access.cap_add.push(capability.to_owned());
    !access.is_elevated()
}
