//! The tasks of a pod.

use proffer_marathon::{
    self as marathon, Claim, Command, CommandCheck, EndpointCheck, Invalid, Pod, PodContainer,
};
use proffer_types::container::{GroupVolume, HealthCheck, Probe, Volume, VolumeSource};
use proffer_types::limits::GROUP_BYTES_MAX;
use proffer_types::record::TaskSpec;

use super::{Context, argv, burst, check, download, http, linux, ms, set, set_named, set_resources, tcp};

/// An allowance for the variables that each launch adds to a spec.
const LAUNCH_BYTES: u64 = 1_024;

pub(super) fn tasks(context: &Context<'_>, pod: &Pod) -> Result<Vec<TaskSpec>, Invalid> {
    let mut tasks = Vec::new();
    for (index, container) in pod.containers.iter().enumerate() {
        let task = task(context, pod, index, container).and_then(super::validated);
        let is_shared = |error: &Invalid| error.problems.iter().any(|p| p.path.starts_with("/secrets/"));
        let place =
            |error| if is_shared(&error) { error } else { error.under(&format!("/containers({index})")) };
        tasks.push(task.map_err(place)?);
    }
    let bytes: u64 = tasks.iter().map(|task| task.plain_bytes() + LAUNCH_BYTES).sum();
    if bytes > GROUP_BYTES_MAX as u64 {
        let why =
            format!("the containers take {bytes} bytes with their variables; the limit is {GROUP_BYTES_MAX}");
        return Err(Invalid::rule("/containers", why));
    }
    // The members share /dev/shm, and the first one's size applies.
    let shm_bytes = tasks.iter().map(|task| task.container.shm_bytes).max().unwrap_or(0);
    tasks.iter_mut().for_each(|task| task.container.shm_bytes = shm_bytes);
    Ok(tasks)
}

fn task(context: &Context<'_>, pod: &Pod, index: usize, member: &PodContainer) -> Result<TaskSpec, Invalid> {
    let marathon::ContainerResources { cpus, mem, disk, gpus } = member.resources;
    let amounts = marathon::Resources::new(cpus, mem, disk, gpus);
    let mut task = context.task(index, amounts, &pod.labels, |port| format!("/endpoints({port})"))?;
    task.argv = member.exec.as_ref().map(|exec| argv(&exec.command)).unwrap_or_default();
    task.user = member.user.clone().or_else(|| pod.user.clone()).unwrap_or_default();
    task.burst = burst(member.resource_limits);
    if let Some(seconds) = member.lifecycle.and_then(|lifecycle| lifecycle.kill_grace_period_seconds) {
        task.kill_grace_ms = seconds.to_milli();
    }
    task.container.group_network = context.bridge;
    task.container.terminal = member.tty == Some(true);
    task.container.downloads = member.artifacts.iter().map(download).collect();
    linux(&mut task.container, pod.linux_info.as_ref());
    linux(&mut task.container, member.linux_info.as_ref());
    if let Some(image) = &member.image {
        context.image(&mut task.container, &image.id, image.pull_config.as_ref())?;
        task.container.no_entrypoint = member.exec.as_ref().is_some_and(|exec| {
            matches!(exec.command, Command::Shell(_)) || exec.override_entrypoint == Some(true)
        });
    }
    mounts(context, &mut task, pod, member)?;
    super::add_files(&mut task.container, &member.labels);

    set(&mut task, "MARATHON_CONTAINER_ID", &member.name);
    set_resources(&mut task, "MARATHON_CONTAINER", [cpus, mem, disk], gpus);
    for bound in &context.ports {
        let name = bound.port.name.unwrap_or_default();
        set_named(&mut task, "ENDPOINT", name, bound.inside);
        set_named(&mut task, "EP_HOST", name, bound.host);
        if context.bridge {
            set_named(&mut task, "EP_CONTAINER", name, bound.inside);
        }
    }
    let mut env = pod.environment.clone();
    env.extend(member.environment.clone());
    context.environment(&mut task, index, &env)?;
    super::expose_sandbox(&mut task, true);

    if let Some(health) = &member.health_check {
        let probe = probe(context, health.http.as_ref(), health.tcp.as_ref(), health.exec.as_ref());
        let times = [health.delay_seconds, health.interval_seconds, health.timeout_seconds];
        task.health = Some(HealthCheck {
            check: check(probe.map_err(|error| error.under("/healthCheck"))?, times),
            grace_ms: ms(health.grace_period_seconds),
            failures: health.max_consecutive_failures,
        });
    }
    if let Some(report) = &member.check {
        let probe = probe(context, report.http.as_ref(), report.tcp.as_ref(), report.exec.as_ref());
        let times = [report.delay_seconds, report.interval_seconds, report.timeout_seconds];
        task.report_checks.push(check(probe.map_err(|error| error.under("/check"))?, times));
    }
    Ok(task)
}

fn mounts(
    context: &Context<'_>,
    task: &mut TaskSpec,
    pod: &Pod,
    member: &PodContainer,
) -> Result<(), Invalid> {
    for (index, mount) in member.volume_mounts.iter().enumerate() {
        let volume = pod.volumes.iter().find(|volume| volume.name == mount.name);
        let volume =
            volume.ok_or_else(|| Invalid::rule(format!("/volumeMounts({index})/name"), "no such volume"))?;
        let (path, writable) = (mount.mount_path.clone(), mount.read_only != Some(true));
        let container = &mut task.container;
        match (&volume.secret, &volume.host, &volume.persistent) {
            (.., Some(persistent)) => {
                container.persistent.push(context.mount(
                    Claim { path: &volume.name, persistent },
                    &path,
                    writable,
                )?);
            }
            (Some(secret), ..) => container.secrets.push(context.secret_file(secret, &path)?),
            (None, Some(host), _) => {
                container.volumes.push(Volume { path, source: VolumeSource::Host(host.clone()), writable });
            }
            (None, None, None) => {
                container.group_volumes.push(GroupVolume { name: mount.name.clone(), path, writable })
            }
        }
    }
    Ok(())
}

fn probe(
    context: &Context<'_>,
    request: Option<&EndpointCheck>,
    connection: Option<&EndpointCheck>,
    exec: Option<&CommandCheck>,
) -> Result<Probe, Invalid> {
    let port = |to: &EndpointCheck, path: &str| {
        let bound = context.ports.iter().find(|bound| bound.port.name == Some(to.endpoint.as_str()));
        bound.map(|bound| bound.inside).ok_or_else(|| Invalid::rule(path, "no such endpoint"))
    };
    match (request, connection, exec) {
        (Some(to), ..) => Ok(http(to.scheme, port(to, "/http/endpoint")?, to.path.as_deref())),
        (_, Some(to), _) => Ok(tcp(port(to, "/tcp/endpoint")?)),
        (.., Some(exec)) => Ok(Probe::Command(argv(&exec.command))),
        _ => Err(Invalid::rule("/", "expected one of http, tcp and exec")),
    }
}
