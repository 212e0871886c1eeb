//! The message that has a supervisor start a container.

use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use proffer_types::container::Network;
use proffer_wire::supervisor::v1::{self as pb, Descriptor, LogSettings};

use super::make::{Granted, Parts};
use super::user;
use crate::{ContainerSpec, Isolation, Options, Privileges, Probe, Supervision, Users};

pub(super) fn launch(parts: &Parts, options: &Options) -> pb::Launch {
    let Parts { spec, group, descriptors: fds, .. } = parts;
    let Granted { features, ids, account } = parts.granted();
    let isolation = match options.isolation {
        Isolation::Linux => pb::Isolation::Linux,
        Isolation::Cgroup | Isolation::Process => pb::Isolation::Process,
    };
    let has_own_users = ids.is_some() || spec.privileges.is_elevated();
    let groups = spec.image.iter().filter(|_| has_own_users).flat_map(|image| &image.groups);
    // An image may name groups that no user namespace has.
    let groups =
        groups.chain(&spec.devices.groups).copied().filter(|gid| ids.is_none() || *gid < Users::RANGE);
    let Privileges { added, dropped, unconfined, host_pids, binds_low_ports, docker_defaults, allows_setuid } =
        spec.privileges;
    let Supervision { max_completion_ms, kill_grace_ms, executor, terminal, .. } = spec.supervision;
    let own_address = match spec.container.network {
        Network::Host => spec.supervision.node_address,
        Network::Bridge => parts.bridge.as_ref().map(|(_, address)| IpAddr::V4(*address)),
        Network::None => None,
    };
    let size = terminal.unwrap_or_default();
    pb::Launch {
        launch_id: spec.launch.0,
        argv: spec.argv.clone(),
        env: environment(spec),
        uid: account.uid,
        gid: account.gid,
        groups: groups.collect(),
        user_namespace: ids.map(|first| pb::IdRange { first, count: Users::RANGE }),
        limits: features.limits.clone(),
        seccomp: features.seccomp.clone(),
        working_directory: features.working_directory.clone(),
        isolation: isolation.into(),
        hostname: spec.container.hostname.clone(),
        logs: Some(LogSettings {
            file_bytes: spec.logs.file_bytes,
            files: spec.logs.files,
            bytes_per_second: match spec.logs.bytes_per_second {
                0 => options.log_bytes_per_second,
                own => own,
            },
        }),
        descriptors: fds.iter().map(|(what, _)| (*what).into()).collect(),
        mounts: mounts(fds),
        checks: checks(&spec.supervision, own_address, spec.options.tolerated_failures),
        max_completion_ms,
        kill_grace_ms,
        group: group.as_ref().map(|members| pb::Group { first: members[0].0, size: members.len() as u32 }),
        executor,
        tty: terminal.is_some(),
        rows: size.rows.into(),
        cols: size.cols.into(),
        stop_signal: spec.container.stop_signal.into(),
        // In the host's PID namespace the command cannot be PID 1.
        no_init: spec.container.no_init && !host_pids,
        shm_bytes: spec.container.shm_bytes,
        grafts: parts.grafts.clone(),
        revocable: spec.revocable,
        privileges: (spec.privileges != Privileges::default()).then_some(pb::Privileges {
            added,
            dropped,
            unconfined,
            host_pids,
            binds_low_ports,
            docker_defaults,
            allows_setuid,
        }),
        open_stdin: spec.options.open_stdin,
    }
}

/// What the task is given, and the names of its user and its own host unless it was given others.
fn environment(spec: &ContainerSpec) -> Vec<String> {
    let mut env: Vec<_> = spec.env.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let given = |name: &str| spec.env.iter().any(|(given, _)| given == name);
    // An image has users of its own, whose names are not known here.
    let missing = ["USER", "LOGNAME"].into_iter().filter(|name| spec.image.is_none() && !given(name));
    env.extend(missing.map(|name| format!("{name}={}", user::login(&spec.user))));
    if !spec.container.hostname.is_empty() && !given("HOSTNAME") {
        env.push(format!("HOSTNAME={}", spec.container.hostname));
    }
    env
}

/// Where the directories appear that are sent to be mounted: there is but one kind.
fn mounts(fds: &[(Descriptor, Arc<OwnedFd>)]) -> Vec<pb::Mount> {
    let dirs = fds.iter().filter(|(what, _)| *what == Descriptor::MountDir);
    dirs.map(|_| pb::Mount { target: super::GROUP_INSIDE.to_owned(), read_only: false }).collect()
}

fn checks(supervision: &Supervision, own_address: Option<IpAddr>, tolerated_failures: u32) -> Vec<pb::Check> {
    let check = |kind: pb::CheckKind, check: &crate::Check| pb::Check {
        kind: kind.into(),
        probe: Some(probe(&check.probe)),
        delay_ms: check.delay_ms,
        interval_ms: check.interval_ms,
        timeout_ms: check.timeout_ms,
        good_codes: check.good_codes.iter().copied().map(u32::from).collect(),
        tls: matches!(check.probe, Probe::Https { .. }),
        other_address: own_address.map(|address| address.to_string()).unwrap_or_default(),
        ..pb::Check::default()
    };
    let health = supervision.health.iter().map(|health| pb::Check {
        grace_ms: health.grace_ms,
        failures: health.failures,
        tolerated_failures,
        ..check(pb::CheckKind::Health, &health.check)
    });
    let readiness = supervision.readiness.as_ref().map(|look| check(pb::CheckKind::Readiness, look));
    let reports = supervision.reports.iter().map(|look| check(pb::CheckKind::Report, look));
    health.chain(readiness).chain(reports).collect()
}

fn probe(probe: &Probe) -> pb::check::Probe {
    match probe.clone() {
        Probe::Command(argv) => pb::check::Probe::Command(pb::check::Command { argv }),
        Probe::Http { port, path } | Probe::Https { port, path } => {
            pb::check::Probe::Http(pb::check::Http { port: port.into(), path })
        }
        Probe::Tcp { port } => pb::check::Probe::Tcp(pb::check::Tcp { port: port.into() }),
        Probe::Grpc { port, service } => {
            pb::check::Probe::Grpc(pb::check::Grpc { port: port.into(), service })
        }
    }
}
