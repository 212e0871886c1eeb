//! Persistent volumes. A service that has one is *resident*: each of its instances stays with its data.

use serde::{Deserialize, Serialize};

use crate::{Constraint, Decimal, PathId, Spec, UpgradeStrategy};

/// The default of resident services. An instance cannot run beside its successor, which needs its volume.
pub(crate) const UPGRADE: UpgradeStrategy =
    UpgradeStrategy { minimum_health_capacity: Decimal::milli(500), maximum_over_capacity: Decimal::ZERO };

const ANONYMOUS_PREFIX: &str = "anonymous--";

/// The components of a path.
pub(crate) fn parts(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|part| !matches!(*part, "" | "."))
}

/// Which of an agent's disks holds a persistent volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DiskType {
    /// That of the work directory.
    #[default]
    Root,
    /// An extra disk.
    Path,
    /// As `Path`.
    Mount,
}

/// The `persistent` section of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Persistent {
    /// The kind of disk.
    #[serde(rename = "type", default)]
    pub kind: DiskType,
    /// The size in MiB.
    pub size: u64,
    /// Kept, without effect: a volume never takes more than `size`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_size: Option<u64>,
    /// Only [`Claim::ANONYMOUS`] is valid.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub profile_name: Option<String>,
    /// Rules about the name of the extra disk, which is the field `path`.
    #[serde(with = "crate::constraint::arrays", default)]
    pub constraints: Vec<Constraint>,
}

/// A persistent volume that each instance of a service has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim<'a> {
    /// An app's `containerPath`, or the name of a pod's volume.
    pub path: &'a str,
    /// Its definition.
    pub persistent: &'a Persistent,
}

impl Claim<'_> {
    /// The profile of a volume that starts with the image's files and grows with its use, as Docker's anonymous ones do.
    pub const ANONYMOUS: &'static str = "anonymous";

    /// Whether it has that profile.
    pub fn is_anonymous(&self) -> bool {
        self.persistent.profile_name.as_deref() == Some(Self::ANONYMOUS)
    }

    /// Whether a [name](Self::name) is that of such a volume.
    pub fn is_anonymous_name(name: &str) -> bool {
        name.rsplit('.').next().is_some_and(|key| key.starts_with(ANONYMOUS_PREFIX))
    }

    /// The size.
    pub fn bytes(&self) -> u64 {
        self.persistent.size.saturating_mul(1 << 20)
    }

    /// Whether it may be created on an extra disk of this name, or with `None` on the work directory's.
    pub fn allows(&self, disk: Option<&str>) -> bool {
        disk.is_none() == (self.persistent.kind == DiskType::Root)
            && self.persistent.constraints.iter().all(|constraint| constraint.allows(disk))
    }

    /// The name of one instance's volume, without the role, such as `shop_db.0.pgdata`.
    ///
    /// It depends on nothing that is stored, so a volume is recognized even if the masters have forgotten it.
    pub fn name(&self, service: &PathId, number: u16) -> String {
        let is_kept = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let key = Vec::from_iter(parts(self.path)).join("-").replace(|c| !is_kept(c), "-");
        let prefix = if self.is_anonymous() { ANONYMOUS_PREFIX } else { "" };
        format!("{}.{number}.{prefix}{key}", service.safe())
    }

    /// The service and the instance number in a [name](Self::name).
    pub fn owner(name: &str) -> Option<(PathId, u16)> {
        let mut parts = name.rsplitn(3, '.').skip(1);
        let (digits, safe) = (parts.next()?, parts.next()?);
        let (service, number) = (PathId::from_safe(safe).ok()?, digits.parse::<u16>().ok()?);
        (!service.is_root() && service.safe() == safe && number.to_string() == digits)
            .then_some((service, number))
    }
}

impl Spec {
    /// The persistent volumes of one instance.
    pub fn claims(&self) -> impl Iterator<Item = Claim<'_>> {
        let of_app = self.as_app().into_iter().flat_map(crate::App::volumes);
        let of_pod = self.as_pod().into_iter().flat_map(|pod| &pod.volumes);
        let all = (of_app.map(|volume| (&volume.container_path, &volume.persistent)))
            .chain(of_pod.map(|volume| (&volume.name, &volume.persistent)));
        all.filter_map(|(path, persistent)| Some(Claim { path, persistent: persistent.as_ref()? }))
    }

    /// Whether it has persistent volumes.
    pub fn is_resident(&self) -> bool {
        self.claims().next().is_some() || !self.settings().mounts.is_empty()
    }

    /// Whether several containers of a pod mount the volume, which must then be a shared one.
    pub fn shares(&self, claim: Claim<'_>) -> bool {
        let containers = self.as_pod().into_iter().flat_map(|pod| &pod.containers);
        containers.filter(|it| it.volume_mounts.iter().any(|mount| mount.name == claim.path)).count() > 1
    }

    /// The paths of the fields that `new` changes although instances are bound to them.
    ///
    /// CPUs and memory may change: the planner stops an instance only if its agent has room for more.
    pub fn changed_bindings(old: &Spec, new: &Spec) -> Vec<&'static str> {
        // Mounted and anonymous volumes come and go. A project's earlier claims become mounts.
        let has_fixed = |spec: &Spec| spec.claims().any(|claim| !claim.is_anonymous());
        let in_project = old.settings().project.is_some() && new.settings().project.is_some();
        // The CLI of release 0.4 would replace a project's volumes by empty ones.
        let is_mounted = |claim: Claim| {
            claim.is_anonymous()
                || old.settings().mounts.iter().any(|it| it.volume == claim.name(new.id(), 0))
        };
        let is_bound = if in_project {
            has_fixed(new) && !new.claims().all(is_mounted)
        } else {
            has_fixed(old) || has_fixed(new)
        };
        if !is_bound && (old.role() == new.role() || !old.is_resident()) {
            return Vec::new();
        }
        let path = |of_app, of_pod| if new.as_app().is_some() { of_app } else { of_pod };
        if !old.claims().eq(new.claims()) || new.claims().any(|it| new.shares(it) != old.shares(it)) {
            return vec![path("/container/volumes", "/volumes")];
        }
        let fixed = |spec: &Spec| {
            let ports = spec.ports().into_iter().map(|port| port.host_port).filter(|port| *port != 0);
            std::collections::BTreeSet::from_iter(ports)
        };
        let ports = if new.is_bridge() { "/container/portMappings" } else { "/portDefinitions" };
        let (before, after) = (old.resources(), new.resources());
        let fields = [
            (before.disk_bytes != after.disk_bytes, path("/disk", "/containers")),
            (fixed(old) != fixed(new), path(ports, "/containers")),
            (old.role() != new.role(), "/role"),
        ];
        let mut paths: Vec<_> =
            fields.into_iter().filter(|(changed, _)| *changed).map(|(_, at)| at).collect();
        paths.dedup();
        paths
    }
}
