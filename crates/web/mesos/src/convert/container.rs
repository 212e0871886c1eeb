//! ContainerInfo, URIs and secrets.

use proffer_mesos_wire::v1::{self, container_info, docker_info, sandbox_path, volume_source};
use proffer_types::network::{self, Membership};
use proffer_types::{Resources, Role};
use proffer_wire::common::v1 as pb;
use proffer_wire::to_proto;

use super::{BadField, bad, resources, unsupported};

/// The file names that Mesos extracts.
const ARCHIVES: [&str; 8] = [".tar", ".tgz", ".tbz2", ".txz", ".zip", ".tar.gz", ".tar.bz2", ".tar.xz"];

/// The role and name of a secret. A reference is `NAME` in the task's role, or `ROLE/NAME`.
pub(super) fn secret(
    given: Option<&v1::Secret>,
    role: &Role,
    path: &'static str,
) -> Result<(String, String), BadField> {
    let Some(reference) = given.and_then(|secret| secret.reference.as_ref()) else {
        return Err(bad(
            path,
            "only secrets of type REFERENCE are supported: store the value with `proffer secret`",
        ));
    };
    if reference.key.is_some() {
        return Err(bad(path, "a secret's `key` is not supported"));
    }
    let name = reference.name.trim_start_matches('/');
    let (role, name) = name.rsplit_once('/').unwrap_or((role.as_str(), name));
    Ok((role.to_owned(), name.to_owned()))
}

pub(super) fn download(uri: &v1::Uri) -> Result<pb::Download, BadField> {
    if !uri.value.starts_with("http://") && !uri.value.starts_with("https://") {
        return Err(bad("command.uris", "only http:// and https:// URIs are supported"));
    }
    let name =
        uri.output_file.as_deref().unwrap_or_else(|| uri.value.split(['?', '#']).next().unwrap_or_default());
    let unpack = uri.extract() && !uri.executable() && ARCHIVES.iter().any(|suffix| name.ends_with(suffix));
    Ok(pb::Download {
        url: uri.value.clone(),
        unverified: true,
        // Mesos extracts into the sandbox, wherever it stores the archive.
        path: if unpack { String::new() } else { uri.output_file().to_owned() },
        unpack,
        executable: uri.executable(),
        ..Default::default()
    })
}

/// Builds a spec's container.
pub(super) struct Builder<'a> {
    pub(super) spec: &'a mut pb::TaskSpec,
    pub(super) container: &'a mut pb::Container,
    pub(super) role: &'a Role,
    pub(super) held: &'a Resources,
    /// The default executor, if the task is in a group.
    pub(super) parent: Option<&'a v1::ExecutorInfo>,
}

impl Builder<'_> {
    pub(super) fn apply(mut self, given: &v1::ContainerInfo) -> Result<(), BadField> {
        self.container.terminal = given.tty_info.is_some();
        let named = given.network_infos.iter().find(|network| network.name.is_some());
        let is_bridge = |network: &v1::NetworkInfo| matches!(network.name(), "mesos-bridge" | "bridge");
        if given.network_infos.len() > 1 {
            return Err(bad("container.network_infos", "a task can join only one network"));
        }
        let mut addresses = given.network_infos.iter().flat_map(|network| &network.ip_addresses);
        unsupported([(addresses.any(|of| of.ip_address.is_some()), "container.network_infos.ip_addresses")])?;
        if let Some(network) = named {
            self.bridge(&network.port_mappings)?;
            if !is_bridge(network) {
                self.join(network)?;
            }
        }
        match (given.r#type(), &given.docker) {
            (container_info::Type::Docker, Some(docker)) => self.docker(docker)?,
            (container_info::Type::Docker, None) => {
                return Err(bad("container.docker", "is required for type DOCKER"));
            }
            (container_info::Type::Mesos, _) => {
                self.image(given.mesos.as_ref().and_then(|of| of.image.as_ref()))?
            }
        }
        // As in an app, the parameters' mounts come last.
        let of_parameters = std::mem::take(&mut self.container.volumes);
        given.volumes.iter().try_for_each(|volume| self.volume(volume))?;
        self.container.volumes.extend(of_parameters);
        let of_parameters = std::mem::take(&mut self.container.rlimits);
        for limit in given.rlimit_info.iter().flat_map(|limits| &limits.rlimits) {
            let kind = limit.r#type().as_str_name().trim_start_matches("RLMT_").to_lowercase();
            self.container.rlimits.push(pb::Rlimit { kind, soft: limit.soft, hard: limit.hard });
        }
        self.container.rlimits.retain(|limit| of_parameters.iter().all(|other| other.kind != limit.kind));
        self.container.rlimits.extend(of_parameters);
        Ok(())
    }

    fn image(&mut self, image: Option<&v1::Image>) -> Result<(), BadField> {
        let Some(image) = image else { return Ok(()) };
        let docker = image.docker.as_ref().filter(|_| image.r#type() == v1::image::Type::Docker);
        let docker = docker.ok_or_else(|| bad("container.mesos.image", "only type DOCKER is supported"))?;
        unsupported([(docker.credential.is_some(), "container.mesos.image.docker.credential")])?;
        self.container.image.clone_from(&docker.name);
        if docker.config.is_some() {
            let (role, name) =
                secret(docker.config.as_ref(), self.role, "container.mesos.image.docker.config")?;
            self.container.pull_secret = Some(pb::PullSecret { role, name });
        }
        Ok(())
    }

    /// `force_pull_image` always holds: the agent resolves a tag at every launch.
    fn docker(&mut self, docker: &v1::DockerInfo) -> Result<(), BadField> {
        unsupported([(!docker.volume_driver().is_empty(), "container.docker.volume_driver")])?;
        if docker.image.is_empty() {
            return Err(bad("container.docker.image", "must not be empty"));
        }
        self.container.image.clone_from(&docker.image);
        match docker.network() {
            docker_info::Network::User if self.container.network() != pb::Network::Bridge => {
                return Err(bad(
                    "container.docker.network",
                    "USER requires a named network in container.network_infos",
                ));
            }
            docker_info::Network::User if docker.port_mappings.is_empty() => {}
            docker_info::Network::Bridge | docker_info::Network::User => {
                self.spec.membership.iter_mut().for_each(|membership| membership.unpublished = false);
                return self.bridge(&docker.port_mappings);
            }
            docker_info::Network::None => self.container.set_network(pb::Network::None),
            docker_info::Network::Host => {}
        }
        match docker.port_mappings.is_empty() {
            true => Ok(()),
            false => Err(bad("container.docker.port_mappings", "requires the network BRIDGE")),
        }
    }

    /// As in Mesos, only port mappings publish ports. Aliases are the network's label `aliases`.
    fn join(&mut self, network: &v1::NetworkInfo) -> Result<(), BadField> {
        const PATH: &str = "container.network_infos";
        network::check_name(network.name()).map_err(|why| bad(PATH, format!("the name {why}")))?;
        let mut membership = Membership::new(network.name());
        let labels = network.labels.iter().flat_map(|labels| &labels.labels);
        for label in labels.filter(|label| label.key == "aliases") {
            membership.aliases.extend(network::parse_aliases(label.value()).map_err(|why| bad(PATH, why))?);
        }
        membership.unpublished = network.port_mappings.is_empty();
        self.spec.membership = Some(to_proto::membership(&membership));
        Ok(())
    }

    /// proffer maps the task's ports in the order of the variables `PORTn`, so the mappings are put in that order.
    fn bridge(&mut self, mappings: &[v1::PortMapping]) -> Result<(), BadField> {
        const PATH: &str = "container.port_mappings";
        const MAPPINGS_MAX: usize = 1_000;
        if mappings.len() > MAPPINGS_MAX {
            return Err(bad(PATH, format!("has more than {MAPPINGS_MAX} entries")));
        }
        self.container.set_network(pb::Network::Bridge);
        let held = self.held.ports();
        let mut ports: Vec<(u32, pb::ContainerPort)> = Vec::new();
        for mapping in mappings {
            let host = mapping.host_port;
            if !held.iter().any(|(first, last)| (first..=last).contains(&host.into())) {
                return Err(bad(PATH, format!("host port {host} is not in the task's resources")));
            }
            let udp = match mapping.protocol().to_ascii_lowercase().as_str() {
                "" | "tcp" => false,
                "udp" => true,
                _ => return Err(bad(PATH, "the protocol must be tcp or udp")),
            };
            match ports.iter_mut().find(|(other, _)| *other == host) {
                None => ports.push((
                    host,
                    pb::ContainerPort { port: mapping.container_port, udp, tcp_and_udp: false },
                )),
                Some((_, port)) if port.port == mapping.container_port && port.udp != udp => {
                    (port.udp, port.tcp_and_udp) = (false, true);
                }
                Some(_) => return Err(bad(PATH, format!("host port {host} is mapped twice"))),
            }
        }
        let asked: Vec<Option<u32>> =
            (0..ports.len()).map(|n| self.spec.env.get(&format!("PORT{n}"))?.parse().ok()).collect();
        ports.sort_by_cached_key(|(host, _)| {
            asked.iter().position(|of| *of == Some(*host)).unwrap_or(usize::MAX)
        });
        self.spec
            .env
            .extend(ports.iter().enumerate().map(|(n, (host, _))| (format!("PORT{n}"), host.to_string())));
        self.container.ports = ports.into_iter().map(|(_, port)| port).collect();
        Ok(())
    }

    fn volume(&mut self, given: &v1::Volume) -> Result<(), BadField> {
        const PATH: &str = "container.volumes.source";
        unsupported([(given.image.is_some(), "container.volumes.image")])?;
        let (path, writable) = (given.container_path.clone(), given.mode() == v1::volume::Mode::Rw);
        let missing = || bad(PATH, "the field for its type is missing");
        let from = match given.source.as_ref().map(|source| (source.r#type(), source)) {
            None => given
                .host_path
                .as_ref()
                .ok_or_else(|| bad("container.volumes", "needs `host_path` or `source`"))?,
            Some((volume_source::Type::HostPath, source)) => {
                let host = source.host_path.as_ref().ok_or_else(missing)?;
                let is_shared =
                    |of: &v1::MountPropagation| of.mode() == v1::mount_propagation::Mode::Bidirectional;
                unsupported([(
                    host.mount_propagation.as_ref().is_some_and(is_shared),
                    "container.volumes.mount_propagation",
                )])?;
                &host.path
            }
            // Docker takes a name that is a path for a bind mount, whatever the driver.
            Some((volume_source::Type::DockerVolume, source)) => {
                let name = &source.docker_volume.as_ref().ok_or_else(missing)?.name;
                if !name.starts_with('/') {
                    return Err(bad(
                        PATH,
                        "there are no Docker volume drivers: use an absolute host path as the name",
                    ));
                }
                name
            }
            Some((volume_source::Type::Secret, source)) => {
                let (role, name) = secret(source.secret.as_ref(), self.role, PATH)?;
                // A bare name would be in /run/secrets, and Mesos means the sandbox.
                let file = if path.contains('/') { path } else { format!("./{path}") };
                self.container.secrets.push(pb::SecretFile { role, name, file });
                return Ok(());
            }
            Some((volume_source::Type::SandboxPath, source)) => {
                let sandbox = source.sandbox_path.as_ref().ok_or_else(missing)?;
                if sandbox.r#type() == sandbox_path::Type::Parent {
                    return self.of_parent(&sandbox.path, path, writable);
                }
                &sandbox.path
            }
            Some(_) => {
                return Err(bad(
                    PATH,
                    "only HOST_PATH, DOCKER_VOLUME, SANDBOX_PATH and SECRET are supported",
                ));
            }
        };
        // Mesos mounts a persistent volume into the sandbox. A second entry gives it a path in the image.
        if let Some(mount) = self.container.persistent.iter().find(|mount| mount.path == *from) {
            let (volume, writable) = (mount.volume.clone(), writable && mount.writable);
            self.container.persistent.push(pb::PersistentMount { volume, path, writable });
        } else {
            let source = Some(pb::volume::Source::HostPath(from.clone()));
            self.container.volumes.push(pb::Volume { path, source, writable });
        }
        Ok(())
    }

    /// A path in the default executor's sandbox is one of its persistent volumes, or a directory that the group shares.
    fn of_parent(&mut self, from: &str, path: String, writable: bool) -> Result<(), BadField> {
        let parent =
            self.parent.ok_or_else(|| bad("container.volumes.source", "PARENT requires a task group"))?;
        for resource in &parent.resources {
            if let Some(volume) = resources::volume(resource)?.filter(|volume| volume.path == from) {
                let (volume, writable) = (volume.name.to_string(), writable && volume.writable);
                self.container.persistent.push(pb::PersistentMount { volume, path, writable });
                return Ok(());
            }
        }
        self.container.group_volumes.push(pb::GroupVolume { name: from.replace('/', "_"), path, writable });
        Ok(())
    }
}
