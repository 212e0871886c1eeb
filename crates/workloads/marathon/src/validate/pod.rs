//! The rules for pods.

use std::collections::BTreeSet;

use super::{DAY, Rules, Warnings};
use crate::{Claim, CommandCheck, Decimal, EndpointCheck, Invalid, IpcMode, Pod, PodContainer, limits};

/// As [`app`](super::app()).
pub(crate) fn pod(pod: &Pod, prefix: &str, warnings: &Warnings) -> Result<(), Invalid> {
    let mut rules = Rules::new(pod, &pod.secrets, prefix, warnings)?;
    rules.service(&pod.id, &pod.labels, &pod.networks);
    for (index, container) in pod.containers.iter().enumerate() {
        rules.placeholders(&format!("/containers({index})"), &container.labels);
    }
    rules.instances("/scaling/instances", pod.scaling.instances, &pod.labels);
    rules.user("/user", pod.user.as_deref());
    rules.env("/environment", &pod.environment);
    rules.linux("/linuxInfo", pod.linux_info.as_ref());
    rules.require(
        pod.legacy_shared_cgroups != Some(true),
        "/legacySharedCgroups",
        "is not supported: each container has its own limits",
    );
    let scheduling = &pod.scheduling;
    rules.constraints("/scheduling/placement/constraints", &scheduling.placement.constraints, "/value");
    rules.upgrade("/scheduling/upgrade", scheduling.upgrade, &pod.labels);
    rules.unreachable("/scheduling/unreachableStrategy", scheduling.unreachable_strategy);
    rules.backoff(
        [
            "/scheduling/backoff/backoff",
            "/scheduling/backoff/backoffFactor",
            "/scheduling/backoff/maxLaunchDelay",
        ],
        scheduling.backoff,
    );

    if pod.volumes.iter().any(|volume| volume.persistent.is_some()) {
        rules.resident(
            &pod.labels,
            ("/scheduling/upgrade", scheduling.upgrade),
            ("/scheduling/unreachableStrategy", scheduling.unreachable_strategy),
            ("/scheduling/placement/acceptedResourceRoles", &scheduling.placement.accepted_resource_roles),
        );
    }

    let mut names = BTreeSet::new();
    rules.count("/volumes", pod.volumes.len(), limits::VOLUMES);
    for (index, volume) in pod.volumes.iter().enumerate() {
        let at = format!("/volumes({index})");
        rules.name(&format!("{at}/name"), &volume.name, &mut names);
        let sources = [volume.host.is_some(), volume.secret.is_some(), volume.persistent.is_some()];
        let given = sources.into_iter().filter(|given| *given).count();
        rules.require(given <= 1, &at, "can have only one of host, secret and persistent");
        if let Some(persistent) = &volume.persistent {
            rules.persistent(&at, &pod.id, Claim { path: &volume.name, persistent }, &mut BTreeSet::new());
            let mut mounts = pod.containers.iter().flat_map(|container| &container.volume_mounts);
            rules.require(mounts.any(|mount| mount.name == volume.name), &at, "no container mounts it");
        }
        rules.source(&format!("{at}/host"), volume.host.as_deref());
        rules.secret(&format!("{at}/secret"), volume.secret.as_deref());
    }

    let mut names = BTreeSet::new();
    let mut places = Vec::new();
    rules.require(!pod.containers.is_empty(), "/containers", "a pod needs at least one container");
    rules.count("/containers", pod.containers.len(), limits::CONTAINERS);
    for (index, container) in pod.containers.iter().enumerate() {
        let at = format!("/containers({index})");
        rules.name(&format!("{at}/name"), &container.name, &mut names);
        rules.pod_container(&at, pod, container);
        places.extend((0..container.endpoints.len()).map(|number| format!("{at}/endpoints({number})")));
    }
    rules.ports("/containers", &pod.ports(), ["hostPort", ""], |index| places[index].clone());
    rules.finish()
}

impl Rules<'_> {
    fn pod_container(&mut self, at: &str, pod: &Pod, container: &PodContainer) {
        // The task id is `SAFE_ID.instance-UUID.NAME.ATTEMPT`.
        let task_id = pod.id.safe().len() + ".instance-".len() + 36 + container.name.len() + 2 + 10;
        if task_id > limits::TASK_ID_BYTES {
            let message = format!(
                "with the pod's id, task ids would have {task_id} bytes; the limit is {}",
                limits::TASK_ID_BYTES
            );
            self.refuse(&format!("{at}/name"), message);
        }
        self.require(
            container.exec.is_some() || container.image.is_some(),
            &format!("{at}/exec"),
            "one of exec and image is required",
        );
        if let Some(exec) = &container.exec {
            self.command(&format!("{at}/exec/command"), &exec.command);
        }
        if let Some(image) = &container.image {
            self.image(
                &format!("{at}/image/id"),
                &image.id,
                &format!("{at}/image"),
                image.pull_config.as_ref(),
            );
        }
        self.resources(
            &format!("{at}/resources"),
            container.resources,
            &format!("{at}/resourceLimits"),
            container.resource_limits,
        );
        self.user(&format!("{at}/user"), container.user.as_deref());
        self.env(&format!("{at}/environment"), &container.environment);
        self.artifacts(&format!("{at}/artifacts"), &container.artifacts);
        self.linux(&format!("{at}/linuxInfo"), container.linux_info.as_ref());
        let private = container
            .linux_info
            .as_ref()
            .and_then(|info| info.ipc_info)
            .is_some_and(|ipc| ipc.mode == IpcMode::Private);
        let message =
            "a private IPC namespace inside a pod is not supported; set linuxInfo.ipcInfo on the pod";
        self.require(!private || pod.containers.len() == 1, &format!("{at}/linuxInfo/ipcInfo/mode"), message);
        if let Some(grace) = container.lifecycle.and_then(|lifecycle| lifecycle.kill_grace_period_seconds) {
            self.range(
                &format!("{at}/lifecycle/killGracePeriodSeconds"),
                grace,
                Decimal::ZERO,
                Decimal::whole(DAY),
            );
        }
        for (index, endpoint) in container.endpoints.iter().enumerate() {
            self.network_names(
                &format!("{at}/endpoints({index})/networkNames"),
                &endpoint.network_names,
                &pod.networks,
            );
            let sctp = endpoint.protocol.iter().any(|name| name.eq_ignore_ascii_case("sctp"));
            self.require(!sctp, &format!("{at}/endpoints({index})/protocol"), "SCTP is not supported");
        }
        let mut targets = BTreeSet::new();
        self.count(&format!("{at}/volumeMounts"), container.volume_mounts.len(), limits::VOLUMES);
        for (index, mount) in container.volume_mounts.iter().enumerate().take(limits::VOLUMES) {
            let at = format!("{at}/volumeMounts({index})");
            let exists = pod.volumes.iter().any(|volume| volume.name == mount.name);
            self.expect(exists, &format!("{at}/name"), &mount.name, "the name of one of the pod's volumes");
            self.mount_point(&format!("{at}/mountPath"), &mount.mount_path, &mut targets);
        }
        if let Some(check) = &container.health_check {
            let at = format!("{at}/healthCheck");
            self.timing(
                &at,
                check.interval_seconds,
                check.timeout_seconds,
                check.delay_seconds,
                check.grace_period_seconds,
            );
            self.pod_probe(&at, container, [&check.http, &check.tcp], check.exec.as_ref());
        }
        if let Some(check) = &container.check {
            let at = format!("{at}/check");
            self.timing(&at, check.interval_seconds, check.timeout_seconds, check.delay_seconds, 0);
            self.pod_probe(&at, container, [&check.http, &check.tcp], check.exec.as_ref());
        }
    }

    fn pod_probe(
        &mut self,
        at: &str,
        container: &PodContainer,
        [http, tcp]: [&Option<EndpointCheck>; 2],
        exec: Option<&CommandCheck>,
    ) {
        self.one_probe(at, http.is_some(), tcp.is_some(), exec);
        for (key, target) in [("http", http), ("tcp", tcp)] {
            let Some(target) = target else { continue };
            let exists = container.endpoints.iter().any(|endpoint| endpoint.name == target.endpoint);
            self.expect(
                exists,
                &format!("{at}/{key}/endpoint"),
                &target.endpoint,
                "the name of one of the container's endpoints",
            );
            self.http_path(&format!("{at}/{key}"), target.path.as_deref());
        }
    }
}
