//! From flags to a running agent, and its orderly end.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use proffer_containerizer::{
    Cause, DiskRule, End, Error, Event, InstanceId, Isolation, KillSent, Options, SeccompProfiles, Users,
    make_room, remove_all,
};
use proffer_support::telemetry::{Level, service};
use proffer_support::used_dirs::StateDir;
use proffer_types::{AgentInfo, BootId, LaunchId, Role, features};
use proffer_wal::FsDisk;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use sha2::{Digest, Sha256};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use crate::config::{Config, Containerizer, Flags};
use crate::core::{self, Core, Effect, Phase, Record};
use crate::detect::{self, Totals};
use crate::driver::{Driver, Handle, fresh_instance, wall_ms};
use crate::keys::Keys;
use crate::make::{Makers, holds};
use crate::networks::Networks;
use crate::networks::cni::Cni;
use crate::recover::{self, Recovered, Store};
use crate::{devices, discovery, firewall, serve, volumes};

/// The supervisor's program, beside the agent's own.
const EXECUTOR: &str = "proffer-executor";
/// A supervisor that has nothing to do ends after this.
const SUPERVISOR_IDLE: Duration = Duration::from_secs(60);
/// How long a supervisor that lives may answer nothing before others do without it.
const SUPERVISOR_ANSWERS: Duration = Duration::from_secs(15);
/// How soon a socket that is bound on the host is out of reach for the next containers.
const SOCKET_LOOK: Duration = Duration::from_secs(30);
/// Where profiles of system calls are looked for.
const SECCOMP_PROFILES: &str = "/etc/proffer/seccomp";
/// How long the end of what an agent has left may take.
const CLEAN_UP: Duration = Duration::from_secs(30);
/// What tasks must not see, where it exists, besides the agent's own directories.
const COVERS: &[&str] = &["/etc/proffer", "/var/lib/proffer"];

/// Runs the agent until SIGTERM or SIGINT. Tasks keep running, unless the machine is shutting down.
///
/// # Errors
/// Whatever keeps it from starting or going on, for people.
pub async fn run(flags: Flags, mut config: Config) -> Result<()> {
    let level = proffer_support::telemetry::init(config.log_format, &config.log)?;
    if flags.shut_down && !has_tasks(&config)? {
        return Ok(());
    }
    tracing::info!(version = env!("CARGO_PKG_VERSION"), ?config, "proffer-agent starts");
    // Not resolved: a symbolic link may lead to the disk that is missing.
    let configured_dir = config.work_dir.clone();
    let state_dir = StateDir::of_agent(flags.config_file(), &configured_dir);
    state_dir.check(config.volume_disks.iter().filter_map(volumes::ExtraDisk::any_volume))?;
    check_role_dirs(&config)?;
    allow_descriptors();
    let translation = crate::cloud::translation::detect(&config).await?;
    let listener = serve::listen(config.listen).await?;
    let boot_id = detect::boot_id()?;
    make_room(&config.work_dir);
    let (store, found) = open_store(&config.work_dir, boot_id).await?;
    // The containerizer resolves symbolic links, and accepts only image layers under the real path.
    config.work_dir = std::fs::canonicalize(&config.work_dir)
        .with_context(|| format!("resolve {}", config.work_dir.display()))?;
    let volume_store = volumes::Store::new(&config.work_dir, &config.volume_disks);
    crate::public::check_change(&config.work_dir, config.public, &volume_store)?;
    let hostname = config.hostname.clone().map_or_else(detect::hostname, Ok)?;
    let keys = Keys::open(&config.work_dir, &hostname, !config.no_enrol)?;
    let (to_driver, container) = mpsc::unbounded_channel();
    let mut options = options(&config)?;
    if let Some(found) =
        crate::check::shared_ids(&options.users).filter(|_| options.isolation == Isolation::Linux)
    {
        tracing::warn!(remedy = found.remedy, "{}", found.message);
    }
    let dns = discovery::Claim::new(&config, &mut options);
    let disk = DiskRule::in_force(&options);
    let missing = crate::probe::missing_features(&mut options, &volume_store);
    let lacks_images = missing.contains_key(features::IMAGES);
    let mut containerizer = open_containerizer(&config, options.clone(), to_driver)?;
    let mut resources = match &config.resources {
        Some(given) => given.clone(),
        None => Totals::detect(&config.work_dir)?.offered()?,
    };
    let host_ports = config.host_ports.without(&resources.ports());
    resources.add(&proffer_types::Quantities::default().with_ports(host_ports).into())?;
    let mut info = AgentInfo {
        hostname,
        resources,
        attributes: config.usable_attributes(),
        features: features(containerizer.isolation(), disk.is_some()),
        isolation: containerizer.isolation().to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        address: config.advertise,
        consents: config.devices.consents.iter().cloned().collect(),
        conditions: Box::default(),
    };
    info.features.retain(|feature| feature == features::IMAGES || !missing.contains_key(feature));
    info.conditions.missing_features = missing;
    info.features.extend(config.oversubscribe.map(|_| features::REVOCABLE.to_owned()));
    info.features.extend(crate::cloud::feature(&*containerizer));
    let network_keys = crate::networks::keys::Keys::load(&config.runtime_dir);
    if dns.has_server() {
        info.features.extend([features::NAMED_NETWORKS, features::NETWORK_ENCRYPTION].map(str::to_owned));
        // A Hello without them would make the other nodes drop this one.
        info.conditions.encryption.keys = network_keys.public();
        info.features.extend(config.cni.names().map(|name| proffer_types::network::cni_feature(&name)));
    }
    let has_default_ports =
        info.resources.filter(|attribution| attribution.role().is_some()).ports().is_empty();
    if (config.public || config.edge) && config.edge_any_port.unwrap_or(has_default_ports) {
        info.features.insert(features::EDGE_ANY_PORT.to_owned());
    }
    if config.public {
        crate::public::make_public(&mut info);
    } else if config.edge {
        crate::public::add_edge(&mut info);
    }
    let disks = volumes::offered(&config.volume_disks, &volume_store)?;
    info.resources.add(&if config.public { disks.reserved_for(&Role::public()) } else { disks })?;
    let mut scanner = (options.isolation == Isolation::Linux).then(|| {
        devices::Scanner::new(config.devices.clone(), config.public.then(Role::public), &config.work_dir)
    });
    let inventory = scanner.as_mut().map(devices::Scanner::scan).unwrap_or_default();
    devices::check_counts(&inventory, &info.resources)?;
    let core_config = core::Config { info, boot_id, registration_ms: config.executor_registration_ms };
    let is_new = found.identity.is_none();
    let mut core = Core::recover(core_config, found.identity, found.records, fresh_instance());
    core.on_devices(inventory.clone());
    if is_new {
        // Before the record, or a crash in between would look like a missing disk.
        store.write_identity(core.identity())?;
    }
    state_dir.record();
    if flags.shut_down {
        core.on_shutdown();
    }
    tracing::info!(resources = %core.resources(), isolation = core.info().isolation, "offering");
    if config.advertise.is_none() {
        // Recovered launches may start before there is a session.
        core.detect_address(crate::advertise::detect(&config.masters).await);
    }
    let cloud = crate::cloud::Cloud::start(&config.runtime_dir, translation, &core, &mut *containerizer);
    let discovery = dns.start(&config, core.info().hostname.clone(), core.info().address);
    let masters = config.masters.clone();
    let (work_dir, runtime_dir) = (&config.work_dir, &config.runtime_dir);
    let mut makers = Makers::new(
        work_dir,
        runtime_dir,
        config.images.clone(),
        (disk, volume_store),
        masters.clone(),
        keys.clone(),
        discovery,
    );
    makers.0.options = Some(options.clone().into());
    makers.0.cloud = cloud;
    makers.0.shared_dirs.clone_from(&config.role_shared_dirs);
    let cni = Cni::new(config.cni.clone(), &options.agent_instance, work_dir, runtime_dir);
    makers.0.networks = Networks::start(
        options.clone(),
        makers.0.discovery.clone(),
        cni,
        network_keys,
        makers.0.news.clone(),
    );
    let (driver, handle) = Driver::new(core, store, containerizer, container, masters, keys.clone(), makers);
    if let Some(settings) = config.oversubscribe {
        driver.oversubscribe(settings, handle.clone());
    }
    if let Some(scanner) = scanner {
        tokio::spawn(devices::watch(scanner, inventory, handle.clone()));
    }
    if lacks_images {
        tokio::spawn(crate::probe::retry_images(options.clone(), handle.clone()));
    }
    tokio::spawn(crate::low_disk::watch(config.work_dir.clone(), handle.clone()));
    let _firewall = firewall::watch(&options, handle.clone());
    // The handlers are installed before readiness is reported, because systemd may then send a signal at once.
    tokio::spawn(watch_signals(handle.clone(), flags, level));
    let socket = state_socket(&config);
    tokio::spawn(serve::serve(listener, handle.clone(), keys.clone(), socket.clone()));
    tokio::spawn(serve::serve_state(socket, handle.clone(), keys));
    tokio::spawn(report_life(handle));
    driver
        .run()
        .await
        .with_context(|| format!("the agent with the work directory {}", config.work_dir.display()))
}

/// Whether the stopped agent has left a task that may still run.
fn has_tasks(config: &Config) -> Result<bool> {
    if !config.work_dir.join("identity").exists() {
        return Ok(false);
    }
    let boot_id = detect::boot_id()?;
    let (_store, found) = Store::open(Arc::new(FsDisk), &config.work_dir, boot_id)?;
    let core_config = core::Config { info: AgentInfo::default(), boot_id, registration_ms: 0 };
    let core = Core::recover(core_config, found.identity, found.records, fresh_instance());
    Ok(core.held().any(|held| held.phase != Phase::Ended))
}

/// Only a directory that exists can be hidden from tasks.
fn check_role_dirs(config: &Config) -> Result<()> {
    let volumes = config.role_volume_dirs.iter().map(|scope| ("role-volume-dirs", scope));
    for (key, scope) in volumes.chain(config.role_shared_dirs.iter().map(|scope| ("role-shared-dirs", scope)))
    {
        let (role, dir) = (&scope.role, scope.dir.display());
        let real = std::fs::canonicalize(&scope.dir).with_context(|| {
            format!("{key}: {role}={dir} must exist when the agent starts: create it, or correct the path")
        })?;
        if !real.is_dir() || real.parent().is_none() {
            bail!("{key}: {role}={dir} must be a directory other than /");
        }
    }
    for scope in &config.role_shared_dirs {
        if let Err(why) = scope.check_writable() {
            bail!("role-shared-dirs: {}={} {why}", scope.role, scope.dir.display());
        }
    }
    Ok(())
}

/// Where `/state` is served once the node has joined a secured cluster.
fn state_socket(config: &Config) -> PathBuf {
    config.runtime_dir.join("state.sock")
}

/// Opens the work directory, whose lock a predecessor may leave to a process that it was starting, like its port.
async fn open_store(dir: &Path, boot_id: BootId) -> Result<(Store, Recovered), recover::Error> {
    let given_up = Instant::now() + serve::BUSY;
    loop {
        match Store::open(Arc::new(FsDisk), dir, boot_id) {
            Err(recover::Error::Locked { .. }) if Instant::now() < given_up => {
                sleep(serve::BUSY_PAUSE).await;
            }
            opened => return opened,
        }
    }
}

/// Takes as many descriptors as the agent may have: connections, executors and the files of cgroups need some each, and
/// nothing here passes descriptors to select(2), for whose sake the usual limit is low.
fn allow_descriptors() {
    let limit = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }) {
        tracing::warn!(%error, "cannot raise the agent's limit of open files");
    }
}

/// Ends everything that an agent with these settings has left, and writes down that it has ended, so that the next
/// start tells the masters and starts nothing of it again.
///
/// # Errors
/// If an agent runs, or something cannot be ended.
pub fn clean_up(config: &Config) -> Result<()> {
    let boot_id = detect::boot_id()?;
    let (mut store, found) = Store::open(Arc::new(FsDisk), &config.work_dir, boot_id)?;
    // Or the runtime directory would stay. Without one there is nothing to remove.
    let _ = std::fs::remove_file(state_socket(config));
    let _ = std::fs::remove_dir_all(holds(&config.runtime_dir));
    let _ = std::fs::remove_file(crate::cloud::file(&config.runtime_dir));
    let _ = std::fs::remove_file(crate::networks::keys::file(&config.runtime_dir));
    discovery::clean_up(&config.runtime_dir);
    let options = options(config)?;
    let cni = Cni::new(config.cni.clone(), &options.agent_instance, &config.work_dir, &config.runtime_dir);
    // First, or the runtime directory would stay.
    let disconnected = cni.remove_all().context("disconnect tasks from their CNI networks");
    remove_all(&options, CLEAN_UP)?;
    disconnected?;
    let Some(identity) = found.identity else { return Ok(()) };
    let registration_ms = config.executor_registration_ms;
    let core_config = core::Config { info: AgentInfo::default(), boot_id, registration_ms };
    let mut core = Core::recover(core_config, Some(identity), found.records, fresh_instance());
    let begun: Vec<LaunchId> =
        core.held().filter(|h| h.phase == Phase::Recovering).map(|h| h.launch).collect();
    for launch in begun {
        let end = End {
            cause: Cause::SupervisorLost,
            exit_code: None,
            signal: None,
            oom: None,
            oom_kills: 0,
            memory_peak_bytes: None,
            kill_sent: KillSent::None,
            started_unix_ms: 0,
            finished_unix_ms: wall_ms(),
            ..End::default()
        };
        core.on_container_event(Event::Ended { launch, end });
    }
    // Everything else is for a containerizer or for a master.
    for effect in core.take_effects(&mut |_| InstanceId(0)) {
        match effect {
            Effect::Checkpoint(Record::Assigned { .. } | Record::Devices(_)) => {}
            Effect::Checkpoint(record) => store.append(&[record])?,
            Effect::PersistIdentity(identity) => store.write_identity(&identity)?,
            _ => {}
        }
    }
    Ok(())
}

fn open_containerizer(
    config: &Config,
    options: Options,
    events: mpsc::UnboundedSender<Event>,
) -> Result<Box<dyn proffer_containerizer::Containerizer>> {
    // The driver is gone only when the process ends.
    let opened = proffer_containerizer::open(options, move |event| drop(events.send(event)));
    match opened {
        Ok(containerizer) => Ok(Box::new(containerizer)),
        Err(
            error @ (Error::RuntimeInUse { .. }
            | Error::OtherWorkDir { .. }
            | Error::Unit { .. }
            | Error::Controllers { .. }
            | Error::Kernel(_)),
        ) => Err(error.into()),
        Err(error) if config.containerizer == Containerizer::Auto && !is_of_own_dirs(&error, config) => {
            let advice = "this node cannot isolate tasks; to run them as plain processes, without limits, use \
                          `--containerizer process`";
            Err(error).context(advice)
        }
        Err(error) => Err(error).context("open the containerizer"),
    }
}

/// What this agent can do with a task beyond running a command. Only `linux` contains all that a task may ask for.
fn features(isolation: &str, limits_disk: bool) -> BTreeSet<String> {
    let contained = isolation == Isolation::Linux.name();
    let always = [
        features::CHECKS,
        features::MORE_CHECKS,
        features::CHECK_RESULTS,
        features::HTTPS_CHECKS,
        features::MAX_COMPLETION,
        features::TASK_GROUP,
        features::EXECUTOR,
        features::EXEC_USER,
        features::MESOS_EXECUTOR,
        features::STATUS_BACKLOG,
    ];
    let contained = [features::CONTAINMENT, features::IMAGES, features::VOLUMES, features::DOWNLOADS]
        .into_iter()
        .chain([features::NO_INIT, features::SECRET_ENV, features::USER_GROUP])
        .chain([features::MOUNTS, features::SHM_SIZE, features::DUAL_PORTS, features::PULL_SECRET])
        .chain([features::GROUP_NETWORK, features::GROUP_VOLUMES, features::LOW_PORTS])
        .chain([features::PERSISTENT_VOLUMES, features::HOST_ACCESS, features::RUN_OPTIONS])
        .chain([features::DOCKER_DEFAULTS, features::PUSHED_IMAGES, features::BACKUPS])
        .chain(features::of_architecture(std::env::consts::ARCH))
        .chain(limits_disk.then_some(features::DISK_LIMITS))
        .filter(|_| contained);
    always.into_iter().chain(contained).map(str::to_owned).collect()
}

/// Whether it is a directory of ours that cannot be made, which has nothing to do with how tasks are separated.
fn is_of_own_dirs(error: &Error, config: &Config) -> bool {
    let Error::Path { path, .. } = error else { return false };
    path.starts_with(&config.work_dir) || path.starts_with(&config.runtime_dir)
}

fn options(config: &Config) -> Result<Options> {
    let isolation = match config.containerizer {
        Containerizer::Auto | Containerizer::Linux => Isolation::Linux,
        Containerizer::Cgroup => Isolation::Cgroup,
        Containerizer::Process => Isolation::Process,
    };
    // One supervisor runs tasks of all roles of its framework, so these are hidden from every task without an image.
    let role_volume_dirs = [&config.role_volume_dirs[..], &config.role_shared_dirs].concat();
    // Such a task has a /proc and a /sys of its own, which the launcher masks.
    let is_kernels = |dir: &PathBuf| dir.starts_with("/proc") || dir.starts_with("/sys");
    let role_dirs = role_volume_dirs.iter().map(|scope| scope.dir.clone()).filter(|dir| !is_kernels(dir));
    let disks = || config.volume_disks.iter().map(|disk| disk.dir.clone());
    Ok(Options {
        isolation,
        agent_instance: instance_name(&config.work_dir)?,
        cgroup_root: config.cgroup_root.clone(),
        cgroup_unit: config.cgroup_unit.clone(),
        work_dir: config.work_dir.clone(),
        runtime_dir: config.runtime_dir.clone(),
        executor: executor(config)?,
        covers: COVERS
            .iter()
            .map(PathBuf::from)
            .filter(|dir| dir.is_dir())
            .chain(role_dirs)
            .chain(disks())
            .collect(),
        task_users: config.task_users.clone(),
        supervisor_idle: SUPERVISOR_IDLE,
        supervisor_answers: SUPERVISOR_ANSWERS,
        socket_look: Some(SOCKET_LOOK),
        // What supervisors take above it would be a task's, or the host's.
        supervisors_memory_bytes: Totals::detect(&config.work_dir)?.reserve_bytes(),
        log_bytes_per_second: config.task_log_rate,
        disk_default_bytes: config.task_disk,
        enforce_disk: config.enforce_disk,
        volume_dirs: config.volume_dirs.clone(),
        role_volume_dirs,
        volume_stores: disks().chain([volumes::Store::in_work_dir(&config.work_dir)]).collect(),
        bridge_subnet: config.bridge_subnet,
        bridge_redirects: Vec::new(),
        maker: Default::default(),
        etc_dir: None,
        image_mounts: config.image_mounts,
        users: users(config, isolation)?,
        seccomp: seccomp_profiles(config)?,
    })
}

/// The user ids of tasks: their own where that was asked for, or can be had and was not declined.
fn users(config: &Config, isolation: Isolation) -> Result<Users> {
    if isolation != Isolation::Linux || config.user_namespaces == Some(false) {
        return Ok(Users { private: false, ..config.users });
    }
    let private =
        match (proffer_containerizer::user_namespaces_unavailable(&config.users), config.user_namespaces) {
            (None, _) => config.users.ranges > 0,
            (Some(why), Some(true)) => {
                return Err(why)
                    .context("user namespaces are not available on this node; pass `--user-namespaces off`");
            }
            (Some(why), _) => {
                let why: &dyn std::error::Error = &why;
                tracing::warn!(
                    error = why,
                    "tasks run with host user IDs, because user namespaces are not available"
                );
                false
            }
        };
    Ok(Users { private, ..config.users })
}

fn seccomp_profiles(config: &Config) -> Result<SeccompProfiles> {
    let usual = Path::new(SECCOMP_PROFILES);
    let dir = match &config.seccomp_profiles {
        Some(dir) => dir,
        None if usual.is_dir() => usual,
        None => return Ok(SeccompProfiles::default()),
    };
    let profiles = SeccompProfiles::load(dir).context("read the seccomp profiles")?;
    tracing::info!(dir = %dir.display(), profiles = ?profiles.names().collect::<Vec<_>>(), "seccomp profiles");
    Ok(profiles)
}

/// Names this agent among those of the machine by its work directory: the same after a restart, and after the
/// directory was emptied, so that what an earlier one left is found.
fn instance_name(work_dir: &Path) -> Result<String> {
    let path = std::fs::canonicalize(work_dir).with_context(|| format!("resolve {}", work_dir.display()))?;
    let digest = Sha256::digest(path.as_os_str().as_encoded_bytes());
    Ok(digest.iter().take(8).map(|byte| format!("{byte:02x}")).collect())
}

pub(crate) fn executor(config: &Config) -> Result<PathBuf> {
    let path = match &config.executor {
        Some(path) => path.clone(),
        None => std::env::current_exe().context("find the agent's binary")?.with_file_name(EXECUTOR),
    };
    if !path.is_file() {
        bail!(
            "the supervisor binary {} does not exist: install it, or specify it with --executor",
            path.display()
        );
    }
    Ok(path)
}

/// SIGTERM and SIGINT end the agent; SIGHUP takes the log filter from the configuration file anew.
fn watch_signals(handle: Handle, flags: Flags, level: Level) -> impl Future<Output = ()> {
    let listen = |kind| signal(kind).expect("handlers for the standard signals can be set");
    let mut terminate = listen(SignalKind::terminate());
    let mut interrupt = listen(SignalKind::interrupt());
    let mut hangup = listen(SignalKind::hangup());
    async move {
        loop {
            tokio::select! {
                _ = terminate.recv() => break,
                _ = interrupt.recv() => break,
                _ = hangup.recv() => {
                    service::reloading();
                    reload(&flags, &level);
                    service::ready();
                }
            }
        }
        service::stopping();
        if is_shutting_down().await { handle.shut_down().await } else { handle.stop_announced().await }
    }
}

/// Whether systemd is stopping the machine, and the tasks with it.
async fn is_shutting_down() -> bool {
    const SHUTDOWN_OUTPUT: &[u8] = b"stopping";
    let state = tokio::process::Command::new("systemctl")
        .arg("is-system-running")
        .env_remove("NOTIFY_SOCKET")
        .kill_on_drop(true)
        .output();
    // systemd is at its busiest when a shutdown begins.
    let state = tokio::time::timeout(Duration::from_secs(15), state).await;
    matches!(state, Ok(Ok(output)) if output.stdout.starts_with(SHUTDOWN_OUTPUT))
}

fn reload(flags: &Flags, level: &Level) {
    match Config::load(flags) {
        Ok(config) => match level.set(&config.log) {
            Ok(()) => tracing::info!(log = config.log, "settings read again"),
            Err(error) => tracing::warn!(%error, "keeping the current log filter"),
        },
        Err(problems) => tracing::warn!(%problems, "keeping the current log filter"),
    }
}

/// Tells the service manager that the driver works, as long as it answers.
async fn report_life(handle: Handle) {
    let Some(period) = service::watchdog() else { return };
    let mut ticks = tokio::time::interval(period);
    while handle.is_alive().await {
        service::alive();
        ticks.tick().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_directory_that_is_let_go_soon_is_opened() {
        let dir = tempfile::Builder::new().prefix("proffer-agent").tempdir().expect("a directory");
        let held = Store::open(Arc::new(FsDisk), dir.path(), BootId(1)).expect("free");
        let mut opening = std::pin::pin!(open_store(dir.path(), BootId(1)));
        let early = std::future::poll_fn(|context| std::task::Poll::Ready(opening.as_mut().poll(context)));
        assert!(early.await.is_pending(), "the first attempt fails and is not the last");
        drop(held);
        opening.await.expect("free now");
    }
}
