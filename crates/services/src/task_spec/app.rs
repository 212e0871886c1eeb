//! The task of an app.

use proffer_marathon::{self as marathon, App, ContainerType, Docker, HealthProtocol, Invalid, Mode};
use proffer_types::container::{Check, HealthCheck, Network, Probe, Volume, VolumeSource};
use proffer_types::record::{MountOptions, TaskSpec};
use proffer_types::volume::{Mount, VolumeName};

use super::{
    Context, argv, burst, check, download, http, linux, ms, set, set_named, set_resources, shell, tcp,
};

pub(super) fn task(context: &Context<'_>, app: &App) -> Result<TaskSpec, Invalid> {
    let list = if context.bridge { "/container/portMappings" } else { "/portDefinitions" };
    let amounts = marathon::Resources::new(app.cpus, app.mem, app.disk, app.gpus);
    let mut task = context.task(0, amounts, &app.labels, |index| format!("{list}({index})"))?;
    task.argv = app.cmd.as_deref().map_or_else(|| app.args.clone(), shell);
    task.user = app.user.clone().unwrap_or_default();
    task.burst = burst(app.resource_limits);
    task.kill_grace_ms = app.task_kill_grace_period_seconds.map_or(task.kill_grace_ms, ms);
    task.container.terminal = app.tty == Some(true);
    task.container.downloads = app.fetch.iter().map(download).collect();
    linux(&mut task.container, app.container.as_ref().and_then(|container| container.linux_info.as_ref()));
    for volume in app.volumes() {
        if let Some(secret) = &volume.secret {
            task.container.secrets.push(context.secret_file(secret, &volume.container_path)?);
        } else if let Some(claim) = app.claim(volume) {
            let mount = context.mount(claim, &volume.container_path, volume.mode == Some(Mode::Rw))?;
            if claim.is_anonymous() {
                task.options.mounts.insert(
                    mount.path.clone(),
                    MountOptions { copy_from_image: true, ..MountOptions::default() },
                );
            }
            task.container.persistent.push(mount);
        } else if let Some(host) = &volume.host_path {
            let (path, source) = (volume.container_path.clone(), VolumeSource::Host(host.clone()));
            if app.labels.settings().created_dirs.contains(&path) {
                task.options
                    .mounts
                    .insert(path.clone(), MountOptions { mode: Some(0o755), ..MountOptions::default() });
            }
            task.container.volumes.push(Volume { path, source, writable: volume.mode == Some(Mode::Rw) });
        }
    }

    mounts(context, &mut task, app)?;
    set_resources(&mut task, "MARATHON_APP", [app.cpus, app.mem, app.disk], app.gpus);
    if !app.labels.settings().plain_env {
        port_variables(context, &mut task);
    }
    let is_docker = app.container.as_ref().is_some_and(|container| container.kind == ContainerType::Docker);
    if let Some(docker) = app.docker() {
        context.image(&mut task.container, &docker.image, docker.pull_config.as_ref())?;
        task.container.no_entrypoint = app.cmd.is_some();
        if let Some(line) = app.cmd.as_deref().filter(|it| is_one_program(it)) {
            // Some shells would stay its parent, and not pass on the stop signal.
            task.argv = shell(&format!("exec {line}"));
        }
        task.container.no_init = is_docker;
        set(&mut task, "MARATHON_APP_DOCKER_IMAGE", &docker.image);
        parameters(&mut task, docker)?;
    }
    context.environment(&mut task, 0, &app.env)?;
    super::expose_sandbox(&mut task, !is_docker);
    checks(context, &mut task, app)?;
    Ok(task)
}

/// Adds the existing volumes.
fn mounts(context: &Context<'_>, task: &mut TaskSpec, app: &App) -> Result<(), Invalid> {
    let settings = app.labels.settings();
    for mount in &settings.mounts {
        let invalid = |why| Invalid::rule(format!("/labels/{}", mount.label().0), why);
        let volume: VolumeName = mount
            .full_name(context.role.as_str())
            .parse()
            .map_err(|why| invalid(format!("the volume {why}")))?;
        if *volume.role() != context.role {
            return Err(invalid(format!(
                "tasks of the role {} cannot mount the volume {volume}; use an id in its role",
                context.role
            )));
        }
        task.container.persistent.push(Mount {
            volume,
            path: mount.path.clone(),
            writable: !mount.read_only,
        });
        let options = MountOptions {
            subpath: mount.subpath.clone(),
            copy_from_image: mount.copies,
            ..MountOptions::default()
        };
        if options != MountOptions::default() || settings.project.is_some() {
            task.options.mounts.insert(mount.path.clone(), options);
        }
    }
    Ok(())
}

/// Whether a shell line certainly means the same after `exec`.
fn is_one_program(line: &str) -> bool {
    const BUILT_IN: &str = ". alias builtin cd command echo eval exec exit export false kill printf pwd read set source test time trap true type ulimit umask unset wait";
    let first = line.split_whitespace().next().unwrap_or("exit");
    !line.trim_end().contains([';', '&', '|', '(', '`', '\n'])
        && first.bytes().all(|it| it.is_ascii_alphanumeric() || b"./_-".contains(&it))
        && !BUILT_IN.split(' ').any(|it| it == first)
}

/// The words of `exec 'a' 'b'`, which is how a Compose project writes a check that needs no shell.
fn plain_words(line: &str) -> Option<Vec<String>> {
    let quoted = line.strip_prefix("exec '")?.strip_suffix('\'')?.replace(r"'\''", "\0");
    quoted.split("' '").map(|word| (!word.contains('\'')).then(|| word.replace('\0', "'"))).collect()
}

fn port_variables(context: &Context<'_>, task: &mut TaskSpec) {
    let Some(first) = context.ports.first() else { return };
    set(task, "PORT", first.host);
    set(
        task,
        "PORTS",
        context.ports.iter().map(|bound| bound.host.to_string()).collect::<Vec<_>>().join(","),
    );
    for bound in &context.ports {
        let requested = if context.bridge { bound.port.container_port } else { bound.port.service_port };
        set(task, &format!("PORT_{}", if requested > 0 { requested } else { bound.host }), bound.host);
        if let Some(name) = bound.port.name {
            set_named(task, "PORT", name, bound.host);
        }
    }
}

/// Applies the flags of `docker run`.
fn parameters(task: &mut TaskSpec, docker: &Docker) -> Result<(), Invalid> {
    let invalid = |why: String| Invalid::rule("/container/docker/parameters", why);
    docker.options().apply(task, docker.privileged).map_err(invalid)?;
    if !task.options.sysctls.is_empty() && task.container.network == Network::Host {
        return Err(invalid(
            "sysctl: cannot change the host's network; use a bridge or a named network".into(),
        ));
    }
    Ok(())
}

fn checks(context: &Context<'_>, task: &mut TaskSpec, app: &App) -> Result<(), Invalid> {
    // Marathon checks from outside, at the host port. Here checks run in the container's network.
    let inside = |number: u16| {
        let is_inside = context.ports.iter().any(|bound| bound.port.container_port == number);
        let mapped = context.ports.iter().find(|bound| !is_inside && bound.port.host_port == number);
        mapped.map_or(number, |bound| bound.inside)
    };
    let port = |number: Option<u16>, index: Option<u16>, path: &str| {
        let indexed = || context.ports.get(usize::from(index.unwrap_or(0))).map(|bound| bound.inside);
        number
            .map(inside)
            .or_else(indexed)
            .ok_or_else(|| Invalid::rule(format!("{path}/portIndex"), "no such port"))
    };
    for (index, health) in app.health_checks.iter().enumerate() {
        let port = || port(health.port, health.port_index, &format!("/healthChecks({index})"));
        let probe = match (health.protocol, health.protocol.scheme()) {
            (HealthProtocol::Command, _) => {
                let line = health.command.as_ref().map_or("", |command| &command.value);
                Probe::Command(
                    app.labels
                        .settings()
                        .project
                        .as_ref()
                        .and_then(|_| plain_words(line))
                        .unwrap_or_else(|| shell(line)),
                )
            }
            (_, None) => tcp(port()?),
            (_, scheme) => http(scheme, port()?, health.path.as_deref()),
        };
        let health = HealthCheck {
            check: check(probe, [health.delay_seconds, health.interval_seconds, health.timeout_seconds]),
            grace_ms: ms(health.grace_period_seconds),
            failures: health.max_consecutive_failures,
        };
        if index == 0 {
            task.health = Some(health);
        } else {
            task.more_health.push(health);
        }
    }
    if let Some(report) = &app.check {
        let probe = match (&report.http, &report.tcp, &report.exec) {
            (Some(to), ..) => {
                http(to.scheme, port(to.port, to.port_index, "/check/http")?, to.path.as_deref())
            }
            (_, Some(to), _) => tcp(port(to.port, to.port_index, "/check/tcp")?),
            (.., Some(exec)) => Probe::Command(argv(&exec.command)),
            _ => return Err(Invalid::rule("/check", "expected one of http, tcp and exec")),
        };
        let times = [report.delay_seconds, report.interval_seconds, report.timeout_seconds];
        task.report_checks.push(check(probe, times));
    }
    task.readiness = app.readiness_checks.first().map(|ready| readiness(context, ready)).transpose()?;
    Ok(())
}

fn readiness(context: &Context<'_>, ready: &marathon::ReadinessCheck) -> Result<Check, Invalid> {
    let bound = context.ports.iter().find(|bound| bound.port.name == Some(ready.port_name.as_str()));
    let bound = bound.ok_or_else(|| Invalid::rule("/readinessChecks(0)/portName", "no such port"))?;
    let of = Box::new(http(Some(ready.protocol), bound.inside, Some(&ready.path)));
    let probe = Probe::Codes { of, good: ready.http_status_codes_for_ready.clone() };
    Ok(check(probe, [0, ready.interval_seconds, ready.timeout_seconds]))
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_a_single_program_replaces_its_shell() {
        assert!(["node app.js --port $PORT0", "./run >log\n"].into_iter().all(super::is_one_program));
        assert!(
            !["", "exec a", "A=1 a", "a && b", "a\nb", ". ./run", "$RUN", "exit 3"]
                .into_iter()
                .any(super::is_one_program)
        );
    }
}
