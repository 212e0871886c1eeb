//! What a task asks of its container, and what watches it there. Requests and the log share these messages: reading
//! one refuses only what has no meaning, so that what was once written is readable for ever. What a request may ask
//! for is checked apart, by [`permitted`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path as FilePath, PathBuf};

use proffer_types::container::{
    Burst, Check, Container, ContainerPort, Download, File, GroupVolume, HealthCheck, Io, IoLimit, Network,
    Probe, ProbePort, PullSecret, Rlimit, RlimitValue, SECRETS_DIR, Seccomp, SecretFile, SecretVariable,
    UserNamespace, Volume, VolumeSource, absolute,
};
use proffer_types::limits::{
    CHECK_DELAY_MS, CHECK_FAILURES, CHECK_GRACE_MS, CHECK_INTERVAL_MS, CHECK_PERIOD_MIN_MS, CHECK_TIMEOUT_MS,
    CHECKS_MAX, CODES_MAX, DOWNLOADS_MAX, DURATION_MAX_MS, MOUNTED_FILES_MAX, REPORT_CHECKS_MAX,
    SECCOMP_BYTES_MAX, SECRETS_PER_TASK_MAX, TASK_FILES_BYTES_MAX, URL_BYTES_MAX, VOLUMES_MAX,
};
use proffer_types::record::TaskSpec;
use proffer_types::text::unhex;
use proffer_types::{Ranges, names};

use crate::common::v1 as pb;
use crate::malformed::{Path, Problems};

/// Longest name of an image: a registry, a path, a tag and a digest.
const IMAGE_NAME_BYTES_MAX: usize = 1024;

/// Reads a container; the default one if there is none.
pub(crate) fn container(
    given: Option<pb::Container>,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<Container> {
    let Some(given) = given else { return Some(Container::default()) };
    let users = match UserNamespace::from_number(given.users) {
        Some(users) => users,
        None => return problems.invalid(at.field("users"), format_args!("{} is not known", given.users)),
    };
    let mut rlimits = BTreeMap::new();
    for (i, rlimit) in given.rlimits.into_iter().enumerate() {
        let (kind, value) = self::rlimit(&rlimit, &at.item("rlimits", i), problems)?;
        if rlimits.insert(kind, value).is_some() {
            return problems.invalid(at.item("rlimits", i), format_args!("{kind} is given twice"));
        }
    }
    let bounds = given.cpuset.into_iter().flat_map(|set| set.ranges).map(|range| (range.first, range.last));
    let cpuset = match Ranges::new("cpuset", bounds) {
        Ok(cpuset) => cpuset,
        Err(error) => return problems.invalid(at.field("cpuset"), error),
    };
    let seccomp = given.seccomp.unwrap_or_default();
    let network = match Network::from_number(given.network) {
        Some(network) => network,
        None => return problems.invalid(at.field("network"), format_args!("{} is not known", given.network)),
    };
    let mut ports = Vec::with_capacity(given.ports.len());
    let mut dual_ports = BTreeSet::new();
    for (i, of) in given.ports.into_iter().enumerate() {
        dual_ports.extend(of.tcp_and_udp.then_some(i as u32));
        match u16::try_from(of.port) {
            Ok(port) if port > 0 => ports.push(ContainerPort { port, udp: of.udp }),
            _ => return problems.invalid(at.item("ports", i).field("port"), "must be 1 to 65535"),
        }
    }
    let Ok(stop_signal) = u8::try_from(given.stop_signal) else {
        return problems
            .invalid(at.field("stop_signal"), format_args!("there is no signal {}", given.stop_signal));
    };
    let files = given.files.into_iter().map(|file| File {
        path: file.path,
        content: file.content.into(),
        mode: file.mode.unwrap_or(0o644),
        owner: file.owner.map(|owner| (owner.uid, owner.gid)),
    });
    let mut secrets = Vec::with_capacity(given.secrets.len());
    for (i, secret) in given.secrets.into_iter().enumerate() {
        let role = super::role(&secret.role, at.item("secrets", i).field("role"), problems)?;
        let in_dir = secret.file.strip_prefix(SECRETS_DIR).and_then(|rest| rest.strip_prefix('/'));
        let file = match in_dir {
            // One spelling, so that it can be combined with secrets that are given by name.
            Some(name) if names::check_name(name).is_ok() => name.to_owned(),
            _ if secret.file.is_empty() => secret.name.clone(),
            _ => secret.file.clone(),
        };
        secrets.push(SecretFile { role, name: secret.name, file });
    }
    let mut secret_env = Vec::with_capacity(given.secret_env.len());
    for (i, secret) in given.secret_env.into_iter().enumerate() {
        let role = super::role(&secret.role, at.item("secret_env", i).field("role"), problems)?;
        secret_env.push(SecretVariable { role, name: secret.name, variable: secret.variable });
    }
    let mut downloads = Vec::with_capacity(given.downloads.len());
    for (i, given) in given.downloads.into_iter().enumerate() {
        downloads.push(download(given, &at.item("downloads", i), problems)?);
    }
    let mut volumes = Vec::with_capacity(given.volumes.len());
    for (i, given) in given.volumes.into_iter().enumerate() {
        volumes.push(volume(given, &at.item("volumes", i), problems)?);
    }
    let pull_secret = match given.pull_secret {
        None => None,
        Some(secret) => {
            let role = super::role(&secret.role, at.field("pull_secret").field("role"), problems)?;
            Some(PullSecret { role, name: secret.name })
        }
    };
    let group_volumes = given
        .group_volumes
        .into_iter()
        .map(|pb::GroupVolume { name, path, writable }| GroupVolume { name, path, writable });
    Some(Container {
        working_directory: given.working_directory,
        hostname: given.hostname,
        terminal: given.terminal,
        seccomp: Seccomp { profile: seccomp.profile, also: seccomp.also },
        users,
        rlimits,
        cpuset,
        io: io(given.io.unwrap_or_default(), &at.field("io"), problems)?,
        hugetlb: given.hugetlb,
        image: given.image,
        no_entrypoint: given.no_entrypoint,
        network,
        ports,
        stop_signal,
        files: files.collect(),
        secrets,
        downloads,
        volumes,
        no_init: given.no_init,
        secret_env,
        shm_bytes: given.shm_bytes,
        dual_ports,
        pull_secret,
        group_network: given.group_network,
        group_volumes: group_volumes.collect(),
        persistent: super::records::each(
            given.persistent,
            at,
            "persistent",
            problems,
            super::volumes::mount,
        )?,
    })
}

fn download(given: pb::Download, at: &Path<'_>, problems: &mut Problems) -> Option<Download> {
    let sha256 = match (given.sha256.as_str(), given.unverified) {
        ("", true) => None,
        ("", false) => {
            let why = "must be given, or `unverified` to accept any content";
            return problems.invalid(at.field("sha256"), why);
        }
        (_, true) => {
            return problems.invalid(at.field("unverified"), "must not be set together with `sha256`");
        }
        (text, false) => match unhex(text) {
            Some(digest) => Some(digest),
            None => return problems.invalid(at.field("sha256"), "must be 64 hexadecimal digits"),
        },
    };
    let pb::Download { url, path, unpack, executable, .. } = given;
    Some(Download { url, sha256, path, unpack, executable })
}

fn volume(given: pb::Volume, at: &Path<'_>, problems: &mut Problems) -> Option<Volume> {
    use pb::volume::Source;
    let source = match given.source {
        None => return problems.invalid(*at, "must have a source: image, host_path or memory_bytes"),
        Some(Source::Image(name)) => VolumeSource::Image(name),
        Some(Source::HostPath(path)) => VolumeSource::Host(path),
        Some(Source::MemoryBytes(bytes)) => VolumeSource::Memory(bytes),
    };
    let writable = given.writable || matches!(source, VolumeSource::Memory(_));
    Some(Volume { path: given.path, source, writable })
}

fn rlimit(given: &pb::Rlimit, at: &Path<'_>, problems: &mut Problems) -> Option<(Rlimit, RlimitValue)> {
    let Some(kind) = Rlimit::ALL.iter().copied().find(|kind| kind.name() == given.kind) else {
        return problems.invalid(at.field("kind"), format_args!("{:?} is not a resource limit", given.kind));
    };
    Some((kind, RlimitValue { soft: given.soft.unwrap_or(u64::MAX), hard: given.hard }))
}

fn io(given: pb::Io, at: &Path<'_>, problems: &mut Problems) -> Option<Io> {
    let mut limits = BTreeMap::new();
    for (i, limit) in given.limits.into_iter().enumerate() {
        let of = IoLimit {
            read_bytes: limit.read_bytes,
            write_bytes: limit.write_bytes,
            read_ops: limit.read_ops,
            write_ops: limit.write_ops,
        };
        if limits.insert(limit.device, of).is_some() {
            return problems.invalid(at.item("limits", i), "the device is given twice");
        }
    }
    Some(Io { weight: given.weight, limits })
}

/// Reads what may be used above what is held.
pub(crate) fn burst(given: Option<pb::Burst>) -> Burst {
    given.map_or_else(Burst::default, |given| Burst { cpus_milli: given.cpus, memory_bytes: given.mem })
}

/// Reads a check.
pub(crate) fn check(given: pb::Check, at: &Path<'_>, problems: &mut Problems) -> Option<Check> {
    use pb::check::Probe as Wire;
    let probe = match given.probe {
        None => return problems.invalid(*at, "must have a probe: command, http, tcp or grpc"),
        Some(Wire::Command(command)) => Probe::Command(command.argv),
        Some(Wire::Http(http)) => {
            let path = if http.path.is_empty() { "/".to_owned() } else { http.path };
            let port = probe_port(http.port, at.field("http").field("port"), problems)?;
            if http.tls { Probe::Https { port, path } } else { Probe::Http { port, path } }
        }
        Some(Wire::Tcp(tcp)) => {
            Probe::Tcp { port: probe_port(tcp.port, at.field("tcp").field("port"), problems)? }
        }
        Some(Wire::Grpc(grpc)) => Probe::Grpc {
            port: probe_port(grpc.port, at.field("grpc").field("port"), problems)?,
            service: grpc.service,
        },
    };
    let mut good = Vec::with_capacity(given.good_codes.len());
    for (i, code) in given.good_codes.into_iter().enumerate() {
        match u16::try_from(code) {
            Ok(code) => good.push(code),
            Err(_) => {
                return problems
                    .invalid(at.item("good_codes", i), format_args!("{code} is not a valid code"));
            }
        }
    }
    let probe = if good.is_empty() { probe } else { Probe::Codes { of: Box::new(probe), good } };
    Some(Check {
        probe,
        delay_ms: given.delay_ms.unwrap_or(CHECK_DELAY_MS),
        interval_ms: given.interval_ms.unwrap_or(CHECK_INTERVAL_MS),
        timeout_ms: given.timeout_ms.unwrap_or(CHECK_TIMEOUT_MS),
    })
}

fn probe_port(given: Option<pb::ProbePort>, at: Path<'_>, problems: &mut Problems) -> Option<ProbePort> {
    use pb::probe_port::Port;
    match given.and_then(|given| given.port) {
        None => problems.invalid(at, "must have a number or an index"),
        Some(Port::Index(index)) => Some(ProbePort::Index(index)),
        Some(Port::Number(number)) => match u16::try_from(number) {
            Ok(number) if number > 0 => Some(ProbePort::Number(number)),
            _ => problems.invalid(at.field("number"), "must be 1 to 65535"),
        },
    }
}

/// Reads the checks of the spec `at` that only report.
pub(crate) fn report_checks(
    given: Vec<pb::Check>,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<Vec<Check>> {
    given.into_iter().enumerate().map(|(i, of)| check(of, &at.item("report_checks", i), problems)).collect()
}

/// Reads a health check.
pub(crate) fn health_check(
    given: pb::HealthCheck,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<HealthCheck> {
    let Some(of) = given.check else { return problems.invalid(at.field("check"), "must be given") };
    Some(HealthCheck {
        check: check(of, &at.field("check"), problems)?,
        grace_ms: given.grace_ms.unwrap_or(CHECK_GRACE_MS),
        failures: given.failures.unwrap_or(CHECK_FAILURES),
    })
}

/// Says what of a spec's container and checks a request may not ask for.
pub(crate) fn permitted(spec: &TaskSpec, at: &Path<'_>, problems: &mut Problems) -> Option<()> {
    let container = permitted_container(&spec.container, &at.field("container"), problems);
    let image = permitted_image(spec, &at.field("container"), problems);
    let burst = permitted_burst(spec, &at.field("burst"), problems);
    let volumes = permitted_volumes(&spec.container, &at.field("container"), problems);
    let secret_env = permitted_secret_env(spec, &at.field("container"), problems);
    let sharing = permitted_sharing(&spec.container, &at.field("container"), problems);
    let mut checks = volumes.and(secret_env).and(sharing);
    for (i, check) in spec.report_checks.iter().enumerate() {
        let good = permitted_check(check, spec, &at.item("report_checks", i), problems);
        checks = checks.and(good);
    }
    if spec.report_checks.len() > REPORT_CHECKS_MAX {
        checks =
            problems.invalid(at.field("report_checks"), format_args!("are more than {REPORT_CHECKS_MAX}"));
    }
    if let Some(health) = &spec.health {
        let good = permitted_health(health, spec, &at.field("health_check"), problems);
        checks = checks.and(good);
    }
    for (i, health) in spec.more_health.iter().enumerate() {
        let good = permitted_health(health, spec, &at.item("more_health_checks", i), problems);
        checks = checks.and(good);
    }
    if spec.health_checks().count() > CHECKS_MAX {
        checks = problems
            .invalid(at.field("more_health_checks"), format_args!("are more than {CHECKS_MAX} in all"));
    }
    if let Some(readiness) = &spec.readiness {
        let check = permitted_check(readiness, spec, &at.field("readiness_check"), problems);
        checks = checks.and(check);
    }
    let completion = duration(spec.max_completion_ms, 0, at.field("max_completion_ms"), problems);
    container.and(image).and(burst).and(checks).and(completion)
}

fn permitted_health(
    health: &HealthCheck,
    spec: &TaskSpec,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<()> {
    let check = permitted_check(&health.check, spec, &at.field("check"), problems);
    let grace = duration(health.grace_ms, 0, at.field("grace_ms"), problems);
    check.and(grace)
}

fn permitted_container(given: &Container, at: &Path<'_>, problems: &mut Problems) -> Option<()> {
    let mut good = Some(());
    if given.working_directory.contains('\0') {
        good = problems.invalid(at.field("working_directory"), "contains a NUL byte");
    }
    if given.working_directory.len() > 4095 {
        good = problems.invalid(at.field("working_directory"), "is longer than 4095 bytes");
    }
    // What sethostname(2) takes, and nothing that a prompt or a log would misread.
    let letter = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '.';
    if given.hostname.len() > 64 || !given.hostname.chars().all(letter) {
        good = problems.invalid(at.field("hostname"), "must be at most 64 letters, digits, `-` and `.`");
    }
    let seccomp = at.field("seccomp");
    if !given.seccomp.profile.is_empty()
        && let Err(error) = names::check_name(&given.seccomp.profile)
    {
        good = problems.invalid(seccomp.field("profile"), error);
    }
    if given.seccomp.also.len() > SECCOMP_BYTES_MAX {
        good =
            problems.invalid(seccomp.field("also"), format_args!("is longer than {SECCOMP_BYTES_MAX} bytes"));
    }
    for (i, (kind, value)) in given.rlimits.iter().enumerate() {
        if value.hard.is_some_and(|hard| hard < value.soft) {
            good = problems.invalid(at.item("rlimits", i), format_args!("{kind}: soft is above hard"));
        }
    }
    if given.io.weight > 10_000 {
        good = problems.invalid(at.field("io").field("weight"), "must be 0 to 10000");
    }
    for (i, device) in given.io.limits.keys().enumerate() {
        let number = |text: &str| text.parse::<u32>().is_ok() && text.bytes().all(|b| b.is_ascii_digit());
        if !device.split_once(':').is_some_and(|(major, minor)| number(major) && number(minor)) {
            let at = at.field("io");
            good = problems.invalid(at.item("limits", i), format_args!("{device:?} is not MAJOR:MINOR"));
        }
    }
    for (i, size) in given.hugetlb.keys().enumerate() {
        if !size.is_power_of_two() {
            good = problems.invalid(at.item("hugetlb", i), format_args!("{size} is not the size of a page"));
        }
    }
    good
}

/// What belongs to an image, or to a network of its own.
fn permitted_image(spec: &TaskSpec, at: &Path<'_>, problems: &mut Problems) -> Option<()> {
    let given = &spec.container;
    let mut good = Some(());
    if !is_image(&given.image) {
        good = problems.invalid(at.field("image"), "is too long for a name, or has a control character");
    }
    if given.stop_signal > 64 {
        good = problems.invalid(at.field("stop_signal"), "must be 1 to 64, or 0 for the default");
    }
    let entries = spec.resources.entries();
    let held: u64 = entries.iter().map(|entry| entry.quantities.ports().count()).sum();
    if !given.ports.is_empty() && given.network != Network::Bridge {
        good = problems.invalid(at.field("ports"), "requires the network `bridge`");
    } else if given.ports.len() as u64 > held {
        let count = given.ports.len();
        good = problems
            .invalid(at.field("ports"), format_args!("has {count} entries, and the task holds {held} ports"));
    }
    for (i, port) in given.ports.iter().enumerate() {
        if given.ports[..i].contains(port) {
            good = problems.invalid(at.item("ports", i), format_args!("port {} is given twice", port.port));
        }
    }
    if given.files.len() > MOUNTED_FILES_MAX && given.image.is_empty() {
        let why = format_args!("are more than {MOUNTED_FILES_MAX}, the limit without an image");
        good = problems.invalid(at.field("files"), why);
    }
    if given.file_bytes() > TASK_FILES_BYTES_MAX as u64 {
        good = problems
            .invalid(at.field("files"), format_args!("hold more than {TASK_FILES_BYTES_MAX} bytes in all"));
    }
    if given.secrets.len() > SECRETS_PER_TASK_MAX {
        good = problems.invalid(at.field("secrets"), format_args!("are more than {SECRETS_PER_TASK_MAX}"));
    }
    for (i, secret) in given.secrets.iter().enumerate() {
        let at = at.item("secrets", i);
        let file = secret.is_named().then_some(("file", &secret.file));
        for (field, name) in [("name", &secret.name)].into_iter().chain(file) {
            if let Err(error) = names::check_name(name) {
                good = problems.invalid(at.field(field), error);
            }
        }
        if !secret.is_named() && !is_file(&secret.file) {
            good = problems.invalid(at.field("file"), NOT_A_FILE);
        }
        if given.secrets[..i].iter().any(|other| other.file == secret.file) {
            good = problems.invalid(at.field("file"), "is given twice");
        }
    }
    for (i, file) in given.files.iter().enumerate() {
        let at = at.item("files", i);
        if !is_file(&file.path) {
            good = problems.invalid(at.field("path"), NOT_A_FILE);
        }
        if file.mode > 0o777 {
            good = problems.invalid(at.field("mode"), "must be at most 0777");
        }
        if given.files[..i].iter().any(|other| other.path == file.path) {
            good = problems.invalid(at.field("path"), "is given twice");
        }
    }
    good
}

/// Variables that the agent sets and that nothing overrides, besides `PORT0`, `PORT1` and so on.
const RESERVED_VARIABLES: [&str; 12] = [
    "PROFFER_TASK_ID",
    "PROFFER_FRAMEWORK_ID",
    "PROFFER_AGENT_ID",
    "PROFFER_ROLE",
    "PROFFER_SANDBOX",
    "PROFFER_CPUS",
    "PROFFER_MEMORY_BYTES",
    "PROFFER_ARRAY_INDEX",
    "PROFFER_ARRAY_COUNT",
    "PROFFER_GROUP",
    "PROFFER_EXECUTOR_ID",
    "PROFFER_EXECUTOR_SOCKET",
];

fn permitted_secret_env(spec: &TaskSpec, at: &Path<'_>, problems: &mut Problems) -> Option<()> {
    let given = &spec.container.secret_env;
    let mut good = Some(());
    if !given.is_empty() && spec.container.all_secrets().count() > SECRETS_PER_TASK_MAX {
        let why = format_args!("a task can have at most {SECRETS_PER_TASK_MAX} secrets, files included");
        return problems.invalid(at.field("secret_env"), why);
    }
    for (i, SecretVariable { name, variable, .. }) in given.iter().enumerate() {
        let at = at.item("secret_env", i);
        if let Err(error) = names::check_name(name) {
            good = problems.invalid(at.field("name"), error);
        }
        let is_port = variable.strip_prefix("PORT").is_some_and(|number| number.parse::<u16>().is_ok());
        let why = if variable.is_empty() || variable.contains(['=', '\0']) {
            "must not be empty or contain `=` or a NUL byte"
        } else if is_port || RESERVED_VARIABLES.contains(&variable.as_str()) {
            "is set by proffer; choose another name"
        } else if spec.env.contains_key(variable) {
            "is also set in `env`; remove one of them"
        } else if given[..i].iter().any(|other| other.variable == *variable) {
            "is given twice"
        } else {
            continue;
        };
        good = problems.invalid(at.field("variable"), format_args!("{variable:?} {why}"));
    }
    good
}

/// Refuses what a mount would hide. Only for requests: earlier versions took such specs, and agents still have them on record.
pub(crate) fn nothing_hidden(given: &Container, at: &Path<'_>, problems: &mut Problems) -> Option<()> {
    let has_dir = given.secrets.iter().any(SecretFile::is_named);
    let volumes = given.volumes.iter().enumerate().map(|(i, volume)| ("volumes", i, "path", &*volume.path));
    let shared =
        given.group_volumes.iter().enumerate().map(|(i, volume)| ("group_volumes", i, "path", &*volume.path));
    let persistent =
        given.persistent.iter().enumerate().map(|(i, mount)| ("persistent", i, "path", &*mount.path));
    let secrets = given.secrets.iter().enumerate().filter(|(_, secret)| !secret.is_named());
    let secrets = secrets.map(|(i, secret)| ("secrets", i, "file", &*secret.file));
    let fields: Vec<_> = volumes.chain(shared).chain(persistent).chain(secrets).collect();
    let paths = fields.iter().map(|(.., path)| *path).chain(has_dir.then_some(SECRETS_DIR));
    let mounts: Vec<(&str, PathBuf)> = paths.map(|path| (path, absolute(path))).collect();
    let mut good = Some(());
    for (i, file) in given.files.iter().enumerate() {
        let path = absolute(&file.path);
        if let Some((mount, _)) = mounts.iter().find(|(_, mount)| path.starts_with(mount)) {
            let why = format_args!("would be hidden by what is mounted at {mount:?}; put the file elsewhere");
            good = problems.invalid(at.item("files", i).field("path"), why);
        }
    }
    for (place, &(list, i, field, _)) in fields.iter().enumerate() {
        if let Some((other, _)) = mounts[place + 1..].iter().find(|(_, other)| *other == mounts[place].1) {
            let why = format_args!("is where something else is mounted, {other:?}");
            good = problems.invalid(at.item(list, i).field(field), why);
        }
    }
    good
}

/// What is downloaded, and what is mounted.
fn permitted_volumes(given: &Container, at: &Path<'_>, problems: &mut Problems) -> Option<()> {
    let mut good = Some(());
    if given.downloads.len() > DOWNLOADS_MAX {
        good = problems.invalid(at.field("downloads"), format_args!("are more than {DOWNLOADS_MAX}"));
    }
    for (i, download) in given.downloads.iter().enumerate() {
        let at = at.item("downloads", i);
        let Download { url, path, .. } = download;
        let is_web = url.starts_with("https://") || url.starts_with("http://");
        if !is_web || url.len() > URL_BYTES_MAX || url.contains(|c: char| c.is_control() || c == ' ') {
            good =
                problems.invalid(at.field("url"), "must begin with `https://` or `http://`, without spaces");
        }
        if path.starts_with('/') || path.split('/').any(|name| name == "..") || path.contains('\0') {
            good = problems.invalid(at.field("path"), "must be in the sandbox: relative, without `..`");
        }
        if download.unpack && download.executable {
            good = problems.invalid(at.field("executable"), "an archive's files have their own permissions");
        }
    }
    if given.volumes.len() + given.group_volumes.len() + given.persistent.len() > VOLUMES_MAX {
        good = problems.invalid(at.field("volumes"), format_args!("are more than {VOLUMES_MAX}"));
    }
    for (i, volume) in given.volumes.iter().enumerate() {
        let at = at.item("volumes", i);
        if !is_mount_point(&volume.path) {
            good = problems.invalid(at.field("path"), NOT_A_MOUNT_POINT);
        }
        if given.volumes[..i].iter().any(|other| other.path == volume.path) {
            good = problems.invalid(at.field("path"), "is given twice");
        }
        match &volume.source {
            VolumeSource::Image(_) if volume.writable => {
                good = problems.invalid(at.field("writable"), "the files of an image cannot be changed");
            }
            VolumeSource::Image(name) if !is_image(name) || name.is_empty() => {
                good = problems.invalid(at.field("image"), "is not an image name");
            }
            VolumeSource::Host(path) if !is_inside(path) => {
                good = problems.invalid(
                    at.field("host_path"),
                    "must be an absolute path or one in the sandbox, without `..`",
                );
            }
            VolumeSource::Memory(0) => {
                good = problems.invalid(at.field("memory_bytes"), "must be at least 1");
            }
            _ => {}
        }
    }
    good
}

/// Credentials for the pull, ports for both protocols, and what is shared with a task group.
fn permitted_sharing(given: &Container, at: &Path<'_>, problems: &mut Problems) -> Option<()> {
    let mut good = Some(());
    if let Some(secret) = &given.pull_secret {
        let at = at.field("pull_secret");
        let is_pulled = |volume: &Volume| matches!(volume.source, VolumeSource::Image(_));
        if let Err(error) = names::check_name(&secret.name) {
            good = problems.invalid(at.field("name"), error);
        } else if given.image.is_empty() && !given.volumes.iter().any(is_pulled) {
            good = problems.invalid(at, "requires an image or an image volume");
        } else if given.all_secrets().count() > SECRETS_PER_TASK_MAX {
            good =
                problems.invalid(at, format_args!("a task can have at most {SECRETS_PER_TASK_MAX} secrets"));
        }
    }
    for (i, port) in given.ports.iter().enumerate().filter(|(i, _)| given.dual_ports.contains(&(*i as u32))) {
        if given.ports.contains(&ContainerPort { udp: true, ..*port }) {
            let why = format_args!("port {} is given both as `udp` and as `tcp_and_udp`", port.port);
            good = problems.invalid(at.item("ports", i), why);
        }
    }
    if given.shm_bytes > i64::MAX as u64 {
        good = problems.invalid(at.field("shm_bytes"), "must be less than 2^63");
    }
    if given.group_network && given.network != Network::Bridge {
        good = problems.invalid(at.field("group_network"), "requires the network `bridge`");
    }
    if let Some(i) = given.persistent.iter().position(|mount| !is_mount_point(&mount.path)) {
        good = problems.invalid(at.item("persistent", i).field("path"), NOT_A_MOUNT_POINT);
    }
    for (i, volume) in given.group_volumes.iter().enumerate() {
        let at = at.item("group_volumes", i);
        if let Err(error) = names::check_name(&volume.name) {
            good = problems.invalid(at.field("name"), error);
        }
        if !is_mount_point(&volume.path) {
            good = problems.invalid(at.field("path"), NOT_A_MOUNT_POINT);
        }
    }
    good
}

const NOT_A_FILE: &str = "must be the path of a file, absolute or relative to the sandbox, without `..`";
const NOT_A_MOUNT_POINT: &str =
    "must be an absolute path or one in the sandbox, without `..`, and not `/` or `.`";

/// Whether it is a path, absolute or relative to the sandbox, that leads nowhere else.
fn is_inside(path: &str) -> bool {
    (1..=4095).contains(&path.len()) && !path.contains('\0') && path.split('/').all(|name| name != "..")
}

fn is_mount_point(path: &str) -> bool {
    let has_name = FilePath::new(path).components().any(|part| matches!(part, Component::Normal(_)));
    // Earlier versions accepted such paths as `//`, and agents still have them on record.
    is_inside(path) && path != "/" && (has_name || path.starts_with('/'))
}

fn is_file(path: &str) -> bool {
    is_mount_point(path) && !path.ends_with('/')
}

/// Whether it may be an image's name; what it means is the agent's to find out.
fn is_image(name: &str) -> bool {
    name.len() <= IMAGE_NAME_BYTES_MAX && !name.contains(char::is_control)
}

fn permitted_burst(spec: &TaskSpec, at: &Path<'_>, problems: &mut Problems) -> Option<()> {
    let below = |limit: Option<u64>, held: u64| limit.is_some_and(|limit| limit > 0 && limit < held);
    let mut good = Some(());
    if below(spec.burst.cpus_milli, spec.resources.cpus_milli()) {
        good = problems.invalid(at.field("cpus"), "is less than the task holds");
    }
    if below(spec.burst.memory_bytes, spec.resources.memory_bytes()) {
        good = problems.invalid(at.field("mem"), "is less than the task holds");
    }
    good
}

fn permitted_check(given: &Check, spec: &TaskSpec, at: &Path<'_>, problems: &mut Problems) -> Option<()> {
    let mut good = duration(given.delay_ms, 0, at.field("delay_ms"), problems);
    for (name, value) in [("interval_ms", given.interval_ms), ("timeout_ms", given.timeout_ms)] {
        let period = duration(value, CHECK_PERIOD_MIN_MS, at.field(name), problems);
        good = good.and(period);
    }
    let probe = match &given.probe {
        Probe::Codes { of, good: codes } => {
            let most = match **of {
                Probe::Command(_) => 255,
                Probe::Http { .. } | Probe::Https { .. } => 999,
                _ => return problems.invalid(at.field("good_codes"), "only `command` and `http` have codes"),
            };
            if codes.len() > CODES_MAX || codes.iter().any(|code| *code > most) {
                let what = format_args!("must be at most {CODES_MAX}, each at most {most}");
                good = problems.invalid(at.field("good_codes"), what);
            }
            &**of
        }
        usual => usual,
    };
    let (port, text) = match probe {
        Probe::Codes { .. } => return problems.invalid(at.field("good_codes"), "are given twice"),
        Probe::Command(argv) => {
            let at = at.field("command");
            super::tasks::argv(argv.clone(), &at, problems)?;
            return good;
        }
        Probe::Http { port, path } | Probe::Https { port, path } => (*port, path.as_str()),
        Probe::Tcp { port } => (*port, ""),
        Probe::Grpc { port, service } => (*port, service.as_str()),
    };
    // The path goes into a request line.
    if text.chars().any(|c| c.is_control() || c == ' ') || text.len() > 2048 {
        good = problems.invalid(*at, "path or service has a space, a control character or over 2048 bytes");
    }
    if matches!(probe, Probe::Http { path, .. } | Probe::Https { path, .. } if !path.starts_with('/')) {
        good = problems.invalid(at.field("http").field("path"), "must begin with `/`");
    }
    if let ProbePort::Index(index) = port {
        let entries = spec.resources.entries();
        let ports: u64 = entries.iter().map(|entry| entry.quantities.ports().count()).sum();
        if u64::from(index) >= ports {
            good = problems
                .invalid(*at, format_args!("the port index is {index}, but the task holds {ports} ports"));
        }
    }
    good
}

fn duration(ms: u64, least: u64, at: Path<'_>, problems: &mut Problems) -> Option<()> {
    if (least..=DURATION_MAX_MS).contains(&ms) {
        return Some(());
    }
    problems.invalid(at, format_args!("must be {least} to {DURATION_MAX_MS}"))
}
