//! What a task asks of its container beyond cgroups and users, checked and as the supervisor takes it.

use std::path::Path;

use proffer_types::container::{Network, Rlimit, RlimitValue, UserNamespace};
use proffer_types::limits::IMAGE_OPEN_FILES;
use proffer_wire::supervisor::v1::{Limit, LimitKind};
use prost::bytes::Bytes;
use rustix::process::{Resource, getrlimit};

use super::SANDBOX_INSIDE;
use super::confine::not_contained;
use crate::{ContainerSpec, Error, Isolation, Options};

/// Docker passes on its own hard limit. Above this one, programs that close every possible descriptor take minutes.
const DOCKER_OPEN_FILES: u64 = 1 << 20;

/// Parts of the message to the supervisor.
#[derive(Debug)]
pub(super) struct Features {
    pub(super) limits: Vec<Limit>,
    pub(super) seccomp: Vec<Bytes>,
    pub(super) working_directory: String,
}

/// Checks it; what cannot be had is refused, by its field. `sandbox` is where a plain process finds its own.
pub(super) fn check(spec: &ContainerSpec, options: &Options, sandbox: &Path) -> Result<Features, Error> {
    let container = &spec.container;
    let mut rlimits = container.rlimits.clone();
    if spec.image.is_some() {
        let usual = RlimitValue { soft: IMAGE_OPEN_FILES, hard: None };
        let files = rlimits.entry(Rlimit::Nofile).or_insert(usual);
        if *files == usual {
            let wanted = if spec.options.docker_defaults { DOCKER_OPEN_FILES } else { files.soft };
            files.soft = wanted.min(highest_limit(Rlimit::Nofile));
        }
    }
    let limits = rlimits.into_iter().map(|(kind, value)| limit(kind, value, spec));
    let limits = limits.collect::<Result<_, _>>()?;
    if options.isolation != Isolation::Linux {
        let unlimited = options.isolation == Isolation::Process;
        let asks = [
            (container.seccomp != Default::default(), "container.seccomp"),
            (container.users == UserNamespace::Private, "container.users"),
            (!container.hostname.is_empty(), "container.hostname"),
            (!container.image.is_empty(), "container.image"),
            (spec.mounted != Default::default(), "container.files, secrets or volumes"),
            (container.shm_bytes > 0, "container.shm_bytes"),
            (container.no_init, "container.no_init"),
            (spec.devices != Default::default(), "devices"),
            (spec.privileges != Default::default(), "capabilities or privileges"),
            (container.network != Network::Host, "container.network"),
            (spec.burst != Default::default() && unlimited, "burst"),
        ];
        if let Some((_, field)) = asks.into_iter().find(|(asks, _)| *asks) {
            return Err(not_contained(field, options.isolation));
        }
    }
    if !spec.options.sysctls.is_empty() && container.network == Network::Host {
        return Err(Error::Refused {
            field: "run_options.sysctls".into(),
            why: "they need a network other than the host's".into(),
        });
    }
    let wanted = Path::new(&container.working_directory);
    let working_directory = match options.isolation {
        _ if wanted.as_os_str().is_empty() || wanted.is_absolute() => wanted.to_owned(),
        Isolation::Linux => Path::new(SANDBOX_INSIDE).join(wanted),
        Isolation::Cgroup | Isolation::Process => sandbox.join(wanted),
    };
    Ok(Features {
        limits,
        seccomp: options.seccomp.programs(&container.seccomp, spec.privileges)?,
        working_directory: working_directory.to_string_lossy().into_owned(),
    })
}

/// The highest value of a resource limit that containers can have.
pub fn highest_limit(kind: Rlimit) -> u64 {
    hard_limit(kind).1
}

fn hard_limit(kind: Rlimit) -> (LimitKind, u64) {
    let (resource, wire) = match kind {
        Rlimit::Core => (Resource::Core, LimitKind::Core),
        Rlimit::Cpu => (Resource::Cpu, LimitKind::Cpu),
        Rlimit::Data => (Resource::Data, LimitKind::Data),
        Rlimit::Fsize => (Resource::Fsize, LimitKind::Fsize),
        Rlimit::Memlock => (Resource::Memlock, LimitKind::Memlock),
        Rlimit::Nofile => (Resource::Nofile, LimitKind::Nofile),
        Rlimit::Nproc => (Resource::Nproc, LimitKind::Nproc),
        Rlimit::Stack => (Resource::Stack, LimitKind::Stack),
    };
    // The supervisor has the agent's own, and may be unable to raise them.
    (wire, getrlimit(resource).maximum.unwrap_or(u64::MAX))
}

fn limit(kind: Rlimit, mut value: RlimitValue, spec: &ContainerSpec) -> Result<Limit, Error> {
    let refused = |why: String| Error::Refused { field: format!("container.rlimits[{}]", kind.name()), why };
    let ((wire, most), highest) = (hard_limit(kind), value.soft.max(value.hard.unwrap_or(value.soft)));
    if highest > most {
        if spec.image.is_none() {
            return Err(refused(format!("{highest} is above this agent's own hard limit of {most}")));
        }
        // Definitions for Docker commonly ask for "unlimited", and work with less.
        tracing::warn!(
            launch.id = spec.launch.0,
            limit = kind.name(),
            most,
            "lowered a resource limit to the agent's own"
        );
        value = RlimitValue { soft: value.soft.min(most), hard: value.hard.map(|hard| hard.min(most)) };
    }
    if value.hard.is_some_and(|hard| hard < value.soft) {
        return Err(refused(format!("the soft limit {} is above the hard one", value.soft)));
    }
    Ok(Limit { kind: wire.into(), soft: value.soft, hard: value.hard })
}
