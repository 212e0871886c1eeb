//! Makes what launches need, just before they are sent.
//!
//! The root of a container with an image takes about as long as all else, and is made by a thread of its own. So it is begun
//! first, also for the launches whose turn comes next.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proffer_types::{LaunchId, Reason};
use proffer_wire::supervisor::v1::to_supervisor::Message as Order;
use proffer_wire::supervisor::v1::{self as pb, Descriptor, LogSettings, ToSupervisor};
use prost::Message as _;

use super::engine::{Engine, chain};
use super::features::{self, Features};
use super::launch::Phase;
use super::moved::Moving;
use super::supervisor::Out;
use super::user;
use crate::{ContainerSpec, InstanceId, Isolation, Probe, Supervision, Users};

/// How many of the launches that wait are begun before their turn.
const AHEAD: usize = 4;
/// How often a launch is looked at whose files are on their way into its sandbox.
const MOVING_LOOK: Duration = Duration::from_millis(5);

/// Why a launch cannot be sent.
#[derive(Debug)]
pub(super) struct Unfit {
    pub(super) reason: Reason,
    pub(super) message: String,
    /// There is no room for its sandbox.
    pub(super) no_room: bool,
}

impl Unfit {
    fn new(reason: Reason, message: String) -> Self {
        Self { reason, message, no_room: false }
    }

    fn of(error: &crate::Error) -> Self {
        let reason = match error {
            crate::Error::Refused { .. } => Reason::ContainerRefused,
            _ => Reason::LaunchFailed,
        };
        Self::new(reason, chain(error))
    }

    /// Of a step that needs room on the disk.
    fn of_disk(error: &crate::Error) -> Self {
        Self { no_room: error.is_no_room(), ..Self::of(error) }
    }
}

/// A launch that has its cgroup, and whose root is being made.
#[derive(Debug)]
pub(super) struct Begun {
    features: Features,
    /// The first of its own user ids.
    ids: Option<u32>,
    account: user::Account,
    descriptors: Vec<(Descriptor, Arc<OwnedFd>)>,
}

impl Engine {
    /// Begins `first` and the launches that are sent after it. A failure is kept until the launch's turn: a second attempt
    /// would take a cgroup that lacks some limits for a finished one.
    pub(super) fn begin_next(&mut self, instance: InstanceId, first: LaunchId) {
        let Some(supervisor) = self.supervisors.get(&instance) else { return };
        let waits = |out: &Out| match out {
            Out::Launch(id) => self
                .launches
                .get(id)
                .filter(|launch| {
                    launch.begun.is_none()
                        && matches!(launch.phase, Phase::Queued)
                        && launch.spec.as_ref().is_some_and(|spec| spec.image.is_some())
                })
                .map(|_| *id),
            Out::Ready { .. } => None,
        };
        let first = [Out::Launch(first)];
        let next: Vec<LaunchId> =
            first.iter().chain(supervisor.out.iter().take(AHEAD)).filter_map(waits).collect();
        for id in next {
            let begun = self.begin(id);
            if let Some(launch) = self.launches.get_mut(&id) {
                launch.begun = Some(Box::new(begun));
            }
        }
    }

    fn begin(&mut self, id: LaunchId) -> Result<Begun, Unfit> {
        let failed = |error: crate::Error| Unfit::of(&error);
        let Some(spec) = self.launches.get(&id).and_then(|launch| launch.spec.as_deref()) else {
            return Err(Unfit::new(Reason::LaunchFailed, "there is no specification".to_owned()));
        };
        let users = &self.options.users;
        let features = features::check(spec, &self.options, &self.dirs.sandbox(id)).map_err(failed)?;
        let group = self.launches.get(&id).and_then(|launch| launch.group);
        // Those of a group share files, and so the ids of their owners.
        let kin = group.map_or_else(Vec::new, |_| self.members(id));
        let ids = self.confinement.ids(spec, &kin, users).map_err(failed)?;
        let account = match &spec.image {
            // An image has users of its own.
            Some(image) if ids.is_some() => user::Account { uid: image.uid, gid: image.gid },
            _ => {
                let found = self.accounts.find(&spec.user, ids.is_some(), &self.options.task_users);
                found.map_err(|refused| Unfit::new(Reason::UserRefused, refused.to_string()))?
            }
        };
        let descriptors = self.confinement.make(spec, ids).map_err(failed)?;
        // An agent that was killed here, or a supervisor that never read of the launch, has left one.
        self.attachments.remove_layer(id);
        // Before anything is in them.
        let tmp = self.dirs.logs(id).join("tmp");
        let limited = self.attachments.limit(spec, &self.dirs.sandbox(id), &tmp);
        limited.map_err(|error| Unfit::of_disk(&error))?;
        self.attachments.begin_root(spec, ids).map_err(failed)?;
        Ok(Begun { features, ids, account, descriptors })
    }

    /// A launch and the others of its group, in their order.
    fn members(&self, id: LaunchId) -> Vec<LaunchId> {
        let Some(group) = self.launches.get(&id).and_then(|launch| launch.group) else { return vec![id] };
        self.launches
            .iter()
            .filter(|(_, other)| other.group == Some(group))
            .map(|(other, _)| *other)
            .collect()
    }

    /// Has a launch's downloads put into its sandbox. Returns whether they are there, and those of its group too: members are
    /// sent together and in their order.
    fn has_files(&mut self, id: LaunchId, account: user::Account) -> Result<bool, crate::Error> {
        if let Some(launch) = self.launches.get_mut(&id).filter(|launch| launch.moving.is_none())
            && let Some(spec) = launch.spec.as_deref()
            && let Some(files) = spec.files.clone()
        {
            self.dirs.make_sandbox(id, account.uid, account.gid)?;
            let limit = self.attachments.disk.of(spec)?;
            launch.moving =
                Some(Moving::begin(files, self.dirs.sandbox(id), (account.uid, account.gid), limit)?);
            self.arm(Instant::now() + MOVING_LOOK, id);
        }
        let mut specs = self.members(id).into_iter().filter_map(|id| self.launches.get(&id)?.spec.as_ref());
        Ok(specs.all(|spec| spec.files.is_none()))
    }

    /// Gives a launch and its group another turn when its files have arrived, or cannot.
    pub(super) fn go_on_moving(&mut self, id: LaunchId) {
        let Some(launch) = self.launches.get_mut(&id).filter(|launch| launch.moving.is_some()) else {
            return;
        };
        let Some(moving) = launch.moving.take_if(|moving| moving.is_finished()) else {
            return self.arm(Instant::now() + MOVING_LOOK, id);
        };
        match moving.finish() {
            Ok(()) => launch.spec.iter_mut().for_each(|spec| spec.files = None),
            Err(error) => launch.begun = Some(Box::new(Err(Unfit::of_disk(&error)))),
        }
        let (instance, members) = (launch.instance, self.members(id));
        // Before it is up, the list of what it knows decides what is sent.
        if let Some(supervisor) = self.supervisors.get_mut(&instance).filter(|it| it.is_up()) {
            supervisor.out.extend(members.into_iter().map(Out::Launch));
            self.flush(instance);
        }
    }

    /// Makes everything a launch needs and writes its message; `None` while it waits for its files. Done again after a failed
    /// delivery, it finds things made.
    pub(super) fn prepare(&mut self, id: LaunchId) -> Result<Option<Out>, Unfit> {
        let failed = |error: crate::Error| Unfit::of(&error);
        let begun = self.launches.get_mut(&id).and_then(|launch| launch.begun.take());
        let begun = begun.map_or_else(|| self.begin(id), |begun| *begun)?;
        if !self.has_files(id, begun.account).map_err(|error| Unfit::of_disk(&error))? {
            self.launches.entry(id).and_modify(|launch| launch.begun = Some(Box::new(Ok(begun))));
            return Ok(None);
        }
        let Begun { features, ids, account, mut descriptors } = begun;
        let Some(launch) = self.launches.get(&id) else {
            return Err(Unfit::new(Reason::LaunchFailed, "it is not on record".to_owned()));
        };
        let Some(spec) = launch.spec.as_deref() else {
            return Err(Unfit::new(Reason::LaunchFailed, "there is no specification".to_owned()));
        };
        let made = self.dirs.make_sandbox(id, account.uid, account.gid);
        let (sandbox, logs) = made.map_err(|error| Unfit::of_disk(&error))?;
        descriptors.push((Descriptor::SandboxDir, Arc::new(sandbox)));
        descriptors.push((Descriptor::LogDir, Arc::new(logs)));
        if let Some(network) = self.attachments.network(spec).map_err(failed)? {
            descriptors.push((Descriptor::Network, Arc::new(network)));
        }
        if let Some(group) = launch.group {
            let shared = self.dirs.join_group(group.first, id).map_err(failed)?;
            // A plain process reaches it by its path.
            if self.options.isolation == Isolation::Linux {
                descriptors.push((Descriptor::MountDir, Arc::new(shared)));
            }
        }
        if let Some(root) = self.attachments.finish_root(id).map_err(|error| Unfit::of_disk(&error))? {
            descriptors.push((Descriptor::Root, Arc::new(root)));
        }
        let groups = spec.image.iter().filter(|_| ids.is_some()).flat_map(|image| &image.groups);
        let message = pb::Launch {
            // An image may name groups that no container can have.
            groups: groups.copied().filter(|gid| *gid < Users::RANGE).collect(),
            limits: features.limits,
            seccomp: features.seccomp,
            user_namespace: ids.map(|first| pb::IdRange { first, count: Users::RANGE }),
            working_directory: features.working_directory,
            ..self.message(spec, account, &descriptors)
        };
        let body = ToSupervisor { message: Some(Order::Launch(message)) }.encode_to_vec();
        let descriptors = descriptors.into_iter().map(|(_, fd)| fd).collect();
        Ok(Some(Out::Ready { body, descriptors, launch: Some(id) }))
    }

    fn message(
        &self,
        spec: &ContainerSpec,
        user: user::Account,
        fds: &[(Descriptor, Arc<OwnedFd>)],
    ) -> pb::Launch {
        let isolation = match self.options.isolation {
            Isolation::Linux => pb::Isolation::Linux,
            Isolation::Cgroup | Isolation::Process => pb::Isolation::Process,
        };
        let group = self.launches.get(&spec.launch).and_then(|launch| launch.group);
        let Supervision { max_completion_ms, kill_grace_ms, executor, terminal, .. } = spec.supervision;
        let size = terminal.unwrap_or_default();
        pb::Launch {
            launch_id: spec.launch.0,
            argv: spec.argv.clone(),
            env: environment(spec),
            uid: user.uid,
            gid: user.gid,
            isolation: isolation.into(),
            hostname: spec.container.hostname.clone(),
            logs: Some(LogSettings {
                file_bytes: spec.logs.file_bytes,
                files: spec.logs.files,
                bytes_per_second: match spec.logs.bytes_per_second {
                    0 => self.options.log_bytes_per_second,
                    own => own,
                },
            }),
            descriptors: fds.iter().map(|(what, _)| (*what).into()).collect(),
            mounts: mounts(fds),
            checks: checks(&spec.supervision),
            max_completion_ms,
            kill_grace_ms,
            group: group.map(|group| pb::Group { first: group.first.0, size: group.size }),
            executor,
            tty: terminal.is_some(),
            rows: size.rows.into(),
            cols: size.cols.into(),
            stop_signal: spec.container.stop_signal.into(),
            ..pb::Launch::default()
        }
    }
}

/// What the task is given, and the name of its user unless it was given another.
fn environment(spec: &ContainerSpec) -> Vec<String> {
    let mut env: Vec<_> = spec.env.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let given = |name: &str| spec.env.iter().any(|(given, _)| given == name);
    // An image has users of its own, whose names are not known here.
    let missing = ["USER", "LOGNAME"].into_iter().filter(|name| spec.image.is_none() && !given(name));
    env.extend(missing.map(|name| format!("{name}={}", user::login(&spec.user))));
    env
}

/// Where the directories appear that are sent to be mounted: there is but one kind.
fn mounts(fds: &[(Descriptor, Arc<OwnedFd>)]) -> Vec<pb::Mount> {
    let dirs = fds.iter().filter(|(what, _)| *what == Descriptor::MountDir);
    dirs.map(|_| pb::Mount { target: super::GROUP_INSIDE.to_owned(), read_only: false }).collect()
}

fn checks(supervision: &Supervision) -> Vec<pb::Check> {
    let check = |kind: pb::CheckKind, check: &crate::Check| pb::Check {
        kind: kind.into(),
        probe: Some(probe(&check.probe)),
        delay_ms: check.delay_ms,
        interval_ms: check.interval_ms,
        timeout_ms: check.timeout_ms,
        good_codes: check.good_codes.iter().copied().map(u32::from).collect(),
        ..pb::Check::default()
    };
    let health = supervision.health.iter().map(|health| pb::Check {
        grace_ms: health.grace_ms,
        failures: health.failures,
        ..check(pb::CheckKind::Health, &health.check)
    });
    let readiness = supervision.readiness.as_ref().map(|look| check(pb::CheckKind::Readiness, look));
    health.chain(readiness).collect()
}

fn probe(probe: &Probe) -> pb::check::Probe {
    match probe.clone() {
        Probe::Command(argv) => pb::check::Probe::Command(pb::check::Command { argv }),
        Probe::Http { port, path } => pb::check::Probe::Http(pb::check::Http { port: port.into(), path }),
        Probe::Tcp { port } => pb::check::Probe::Tcp(pb::check::Tcp { port: port.into() }),
        Probe::Grpc { port, service } => {
            pb::check::Probe::Grpc(pb::check::Grpc { port: port.into(), service })
        }
    }
}
