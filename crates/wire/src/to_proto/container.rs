//! What a task asks of its container, and what watches it there. Requests and the log share these messages.

use bytes::Bytes;
use proffer_types::Ranges;
use proffer_types::container::{
    Burst, Check, Container, Download, File, GroupVolume, HealthCheck, Io, Network, Probe, ProbePort,
    SecretFile, SecretVariable, UserNamespace, Volume, VolumeSource,
};
use proffer_types::text::hex;

use crate::common::v1 as pb;

/// A container; `None` for the default one.
pub(crate) fn container(given: &Container) -> Option<pb::Container> {
    if *given == Container::default() {
        return None;
    }
    let finite = |value: u64| (value != u64::MAX).then_some(value);
    let seccomp = pb::Seccomp { profile: given.seccomp.profile.clone(), also: given.seccomp.also.clone() };
    Some(pb::Container {
        working_directory: given.working_directory.clone(),
        hostname: given.hostname.clone(),
        terminal: given.terminal,
        seccomp: (seccomp != pb::Seccomp::default()).then_some(seccomp),
        users: match given.users {
            UserNamespace::Default => pb::UserNamespace::Unspecified,
            UserNamespace::Private => pb::UserNamespace::Private,
            UserNamespace::Host => pb::UserNamespace::Host,
        }
        .into(),
        rlimits: given
            .rlimits
            .iter()
            .map(|(kind, value)| pb::Rlimit {
                kind: kind.name().into(),
                soft: finite(value.soft),
                hard: value.hard,
            })
            .collect(),
        cpuset: (!given.cpuset.is_empty()).then(|| ranges(&given.cpuset)),
        io: (given.io != Io::default()).then(|| io(&given.io)),
        hugetlb: given.hugetlb.clone(),
        image: given.image.clone(),
        no_entrypoint: given.no_entrypoint,
        network: match given.network {
            Network::Host => pb::Network::Unspecified,
            Network::None => pb::Network::None,
            Network::Bridge => pb::Network::Bridge,
        }
        .into(),
        ports: given
            .ports
            .iter()
            .zip(0..)
            .map(|(port, place)| pb::ContainerPort {
                port: port.port.into(),
                udp: port.udp,
                tcp_and_udp: given.dual_ports.contains(&place),
            })
            .collect(),
        stop_signal: given.stop_signal.into(),
        files: given.files.iter().map(file).collect(),
        secrets: given.secrets.iter().map(secret).collect(),
        downloads: given.downloads.iter().map(download).collect(),
        volumes: given.volumes.iter().map(volume).collect(),
        no_init: given.no_init,
        secret_env: given.secret_env.iter().map(secret_variable).collect(),
        shm_bytes: given.shm_bytes,
        pull_secret: given
            .pull_secret
            .as_ref()
            .map(|secret| pb::PullSecret { role: secret.role.as_str().into(), name: secret.name.clone() }),
        group_network: given.group_network,
        group_volumes: given.group_volumes.iter().map(group_volume).collect(),
        persistent: given.persistent.iter().map(super::volumes::mount).collect(),
    })
}

fn group_volume(given: &GroupVolume) -> pb::GroupVolume {
    pb::GroupVolume { name: given.name.clone(), path: given.path.clone(), writable: given.writable }
}

fn download(given: &Download) -> pb::Download {
    pb::Download {
        url: given.url.clone(),
        sha256: given.sha256.map(|digest| hex(&digest)).unwrap_or_default(),
        unverified: given.sha256.is_none(),
        path: given.path.clone(),
        unpack: given.unpack,
        executable: given.executable,
    }
}

fn volume(given: &Volume) -> pb::Volume {
    use pb::volume::Source;
    let source = match &given.source {
        VolumeSource::Image(name) => Source::Image(name.clone()),
        VolumeSource::Host(path) => Source::HostPath(path.clone()),
        VolumeSource::Memory(bytes) => Source::MemoryBytes(*bytes),
    };
    pb::Volume { path: given.path.clone(), source: Some(source), writable: given.writable }
}

fn secret(given: &SecretFile) -> pb::SecretFile {
    pb::SecretFile { role: given.role.as_str().into(), name: given.name.clone(), file: given.file.clone() }
}

fn secret_variable(given: &SecretVariable) -> pb::SecretVariable {
    let SecretVariable { role, name, variable } = given;
    pb::SecretVariable { role: role.as_str().into(), name: name.clone(), variable: variable.clone() }
}

fn file(given: &File) -> pb::File {
    pb::File {
        path: given.path.clone(),
        content: Bytes::copy_from_slice(&given.content),
        mode: Some(given.mode),
        owner: given.owner.map(|(uid, gid)| pb::Owner { uid, gid }),
    }
}

fn ranges(given: &Ranges) -> pb::Ranges {
    pb::Ranges { ranges: given.iter().map(|(first, last)| pb::Range { first, last }).collect() }
}

fn io(given: &Io) -> pb::Io {
    let limits = given.limits.iter().map(|(device, limit)| pb::IoLimit {
        device: device.clone(),
        read_bytes: limit.read_bytes,
        write_bytes: limit.write_bytes,
        read_ops: limit.read_ops,
        write_ops: limit.write_ops,
    });
    pb::Io { weight: given.weight, limits: limits.collect() }
}

/// What may be used above what is held; `None` for nothing.
pub(crate) fn burst(given: Burst) -> Option<pb::Burst> {
    (given != Burst::default()).then_some(pb::Burst { cpus: given.cpus_milli, mem: given.memory_bytes })
}

/// A check with everything filled in.
pub(crate) fn check(given: &Check) -> pb::Check {
    let (of, good) = match &given.probe {
        Probe::Codes { of, good } => (&**of, good.as_slice()),
        usual => (usual, [].as_slice()),
    };
    pb::Check {
        probe: Some(probe(of)),
        delay_ms: Some(given.delay_ms),
        interval_ms: Some(given.interval_ms),
        timeout_ms: Some(given.timeout_ms),
        good_codes: good.iter().copied().map(u32::from).collect(),
    }
}

fn probe(given: &Probe) -> pb::check::Probe {
    use pb::check::Probe as Wire;
    match given {
        Probe::Command(argv) => Wire::Command(pb::CommandProbe { argv: argv.clone() }),
        Probe::Http { port, path } | Probe::Https { port, path } => {
            let tls = matches!(given, Probe::Https { .. });
            Wire::Http(pb::HttpProbe { port: probe_port(*port), path: path.clone(), tls })
        }
        Probe::Tcp { port } => Wire::Tcp(pb::TcpProbe { port: probe_port(*port) }),
        Probe::Grpc { port, service } => {
            Wire::Grpc(pb::GrpcProbe { port: probe_port(*port), service: service.clone() })
        }
        // There is one set of codes; those within another do not count.
        Probe::Codes { of, .. } => probe(of),
    }
}

fn probe_port(given: ProbePort) -> Option<pb::ProbePort> {
    use pb::probe_port::Port;
    let port = match given {
        ProbePort::Number(number) => Port::Number(number.into()),
        ProbePort::Index(index) => Port::Index(index),
    };
    Some(pb::ProbePort { port: Some(port) })
}

/// A health check with everything filled in.
pub(crate) fn health_check(given: &HealthCheck) -> pb::HealthCheck {
    pb::HealthCheck {
        check: Some(check(&given.check)),
        grace_ms: Some(given.grace_ms),
        failures: Some(given.failures),
    }
}
