//! The rules for apps.

use std::collections::BTreeSet;

use super::{DAY, Rules, Warnings};
use crate::resident::parts;
use crate::{
    App, Backoff, Claim, ContainerResources, DockerOptions, HealthProtocol, Invalid, PortCheck, Volume,
    limits,
};

/// Paths are relative to the app. `prefix` is its place in the document, for warnings.
pub(crate) fn app(app: &App, prefix: &str, warnings: &Warnings) -> Result<(), Invalid> {
    let mut rules = Rules::new(app, &app.secrets, prefix, warnings)?;
    rules.service(&app.id, &app.labels, &app.networks);
    rules.instances("/instances", app.instances, &app.labels);
    let has_args = !app.args.is_empty();
    rules.require(app.cmd.is_none() || !has_args, "/cmd", "cannot be combined with args");
    rules.require(
        app.cmd.is_some() || has_args || app.docker().is_some(),
        "/cmd",
        "one of cmd, args and container.docker.image is required",
    );
    rules.require(matches!(&*app.executor, "" | "//cmd"), "/executor", "custom executors are not supported");
    rules.user("/user", app.user.as_deref());
    rules.env("/env", &app.env);
    let request = ContainerResources { cpus: app.cpus, mem: app.mem, disk: app.disk, gpus: app.gpus };
    rules.resources("", request, "/resourceLimits", app.resource_limits);
    rules.constraints("/constraints", &app.constraints, "(2)");
    rules.artifacts("/fetch", &app.fetch);
    rules.upgrade("/upgradeStrategy", app.upgrade_strategy, &app.labels);
    rules.unreachable("/unreachableStrategy", app.unreachable_strategy);
    rules.backoff(
        ["/backoffSeconds", "/backoffFactor", "/maxLaunchDelaySeconds"],
        Backoff {
            backoff: app.backoff_seconds,
            backoff_factor: app.backoff_factor,
            max_launch_delay: app.max_launch_delay_seconds,
        },
    );
    rules.range("/taskKillGracePeriodSeconds", app.task_kill_grace_period_seconds.unwrap_or(0), 0, DAY);
    rules.app_container(app);
    if app.volumes().iter().any(|volume| volume.persistent.is_some())
        || !app.labels.settings().mounts.is_empty()
    {
        rules.resident(
            &app.labels,
            ("/upgradeStrategy", app.upgrade_strategy),
            ("/unreachableStrategy", app.unreachable_strategy),
            ("/acceptedResourceRoles", app.accepted_resource_roles.as_deref().unwrap_or_default()),
        );
    }
    let list = if app.port_definitions.is_some() { "/portDefinitions" } else { "/container/portMappings" };
    let keys = if app.port_definitions.is_some() { ["port", "port"] } else { ["hostPort", "servicePort"] };
    rules.ports(list, &app.ports(), keys, |index| format!("{list}({index})"));
    rules.app_checks(app);
    rules.finish()
}

impl Rules<'_> {
    fn app_container(&mut self, app: &App) {
        let Some(container) = &app.container else { return };
        self.linux("/container/linuxInfo", container.linux_info.as_ref());
        if let Some(docker) = &container.docker {
            self.image(
                "/container/docker/image",
                &docker.image,
                "/container/docker",
                docker.pull_config.as_ref(),
            );
            if let Some(program) = docker.options().entrypoint {
                let (has_cmd, is_empty) = (app.cmd.is_some(), program.is_empty() && app.args.is_empty());
                self.require(!has_cmd, "/cmd", "cannot be combined with the parameter entrypoint; use args");
                self.require(
                    has_cmd || !is_empty,
                    "/args",
                    "are required if the parameter entrypoint is empty",
                );
            }
            for (index, parameter) in docker.parameters.iter().enumerate() {
                let path = format!("/container/docker/parameters({index})");
                let mut options = DockerOptions::default();
                if let Err(message) = options.add(parameter) {
                    self.refuse(&path, message);
                }
                self.user(&path, options.user.as_deref());
            }
        }
        let (mut targets, mut names) = (BTreeSet::new(), BTreeSet::new());
        self.count("/container/volumes", container.volumes.len(), limits::VOLUMES);
        for (index, volume) in container.volumes.iter().enumerate().take(limits::VOLUMES) {
            let at = format!("/container/volumes({index})");
            let sources = [volume.host_path.is_some(), volume.secret.is_some(), volume.persistent.is_some()];
            let given = sources.into_iter().filter(|given| *given).count();
            self.require(given == 1, &at, "needs exactly one of hostPath, secret and persistent");
            if let Some(persistent) = &volume.persistent {
                self.persistent(&at, &app.id, Claim { path: &volume.container_path, persistent }, &mut names);
            } else if let Some(host) = volume.host_path.as_deref().filter(|_| app.claim(volume).is_none()) {
                // The agent would look in the sandbox, where the volume is not mounted yet, and the data would not persist.
                let covers =
                    |other: &Volume| other.persistent.is_some() && is_inside(host, &other.container_path);
                self.require(
                    !container.volumes.iter().take(limits::VOLUMES).any(covers),
                    &format!("{at}/hostPath"),
                    "can name a persistent volume, but not a directory in it",
                );
            }
            self.mount_point(&format!("{at}/containerPath"), &volume.container_path, &mut targets);
            self.source(&format!("{at}/hostPath"), volume.host_path.as_deref());
            self.secret(&format!("{at}/secret"), volume.secret.as_deref());
        }
        for (index, mapping) in app.port_mappings().iter().enumerate() {
            self.network_names(
                &format!("/container/portMappings({index})/networkNames"),
                &mapping.network_names,
                &app.networks,
            );
        }
    }

    fn port_index(&mut self, at: &str, index: Option<u16>, ports: usize) {
        if let Some(index) = index.filter(|index| usize::from(*index) >= ports) {
            self.refuse(
                &format!("{at}/portIndex"),
                format!("got {index}, expected an index below {ports}, the number of the app's ports"),
            );
        }
    }

    fn app_checks(&mut self, app: &App) {
        let ports = app.ports();
        self.count("/healthChecks", app.health_checks.len(), limits::HEALTH_CHECKS);
        for (index, check) in app.health_checks.iter().enumerate() {
            let at = format!("/healthChecks({index})");
            self.timing(
                &at,
                check.interval_seconds,
                check.timeout_seconds,
                check.delay_seconds,
                check.grace_period_seconds,
            );
            self.http_path(&at, check.path.as_deref());
            self.port_index(&at, check.port_index, ports.len());
            let has_command = check.command.as_ref().is_some_and(|command| !command.value.is_empty());
            self.require(
                has_command || check.protocol != HealthProtocol::Command,
                &format!("{at}/command"),
                "is required with the protocol COMMAND",
            );
            let ipv4 =
                check.ip_protocol.as_ref().is_none_or(|protocol| protocol.eq_ignore_ascii_case("IPv4"));
            self.require(ipv4, &format!("{at}/ipProtocol"), "only IPv4 checks are supported");
        }
        if let Some(check) = &app.check {
            self.timing("/check", check.interval_seconds, check.timeout_seconds, check.delay_seconds, 0);
            self.one_probe("/check", check.http.is_some(), check.tcp.is_some(), check.exec.as_ref());
            for (at, target) in [("/check/http", &check.http), ("/check/tcp", &check.tcp)] {
                let Some(PortCheck { port, port_index, path, .. }) = target else { continue };
                self.require(
                    port.is_none() || port_index.is_none(),
                    at,
                    "cannot have both port and portIndex",
                );
                self.range(&format!("{at}/port"), port.unwrap_or(1), 1, u16::MAX);
                self.port_index(at, *port_index, ports.len());
                self.http_path(at, path.as_deref());
            }
        }
        self.count("/readinessChecks", app.readiness_checks.len(), 1);
        if let Some(check) = app.readiness_checks.first() {
            let at = "/readinessChecks(0)";
            self.timing(at, check.interval_seconds, check.timeout_seconds, 0, 0);
            self.require(
                check.timeout_seconds < check.interval_seconds,
                &format!("{at}/timeoutSeconds"),
                "must be less than intervalSeconds",
            );
            self.http_path(at, Some(&check.path));
            let exists = ports.iter().any(|port| port.name == Some(&check.port_name));
            self.expect(
                exists,
                &format!("{at}/portName"),
                &check.port_name,
                "the name of one of the app's ports",
            );
            let codes = &check.http_status_codes_for_ready;
            let valid =
                (1..=64).contains(&codes.len()) && codes.iter().all(|code| (100..=999).contains(code));
            self.require(
                valid,
                &format!("{at}/httpStatusCodesForReady"),
                "must list 1 to 64 codes from 100 to 999",
            );
            if check.preserve_last_response {
                self.warnings.add(
                    format!("{}{at}/preserveLastResponse", self.prefix),
                    "has no effect: results have no response body",
                );
            }
        }
    }
}

/// Whether both paths are in the sandbox, and the first is at or below the second.
fn is_inside(path: &str, directory: &str) -> bool {
    let mut own = parts(path);
    !path.starts_with('/')
        && !directory.starts_with('/')
        && parts(directory).all(|part| own.next() == Some(part))
}
