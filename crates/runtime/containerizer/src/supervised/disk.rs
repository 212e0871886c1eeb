//! What containers may write to the node's disk: to their sandbox, and to the layer over their image.

use std::path::{Path, PathBuf};

use proffer_disks::quota::{Kind, Quotas};
use proffer_types::LaunchId;

use crate::error::chain;
use crate::{ContainerSpec, Error, Options};

/// Which containers may write how much.
#[derive(Clone, Copy, Debug)]
pub struct DiskRule {
    default_bytes: u64,
    enforce: bool,
}

impl DiskRule {
    fn new(options: &Options) -> Self {
        Self { default_bytes: options.disk_default_bytes, enforce: options.enforce_disk }
    }

    /// The rule, if the disk with the work directory can hold containers to it.
    pub fn in_force(options: &Options) -> Option<Self> {
        matches!(Kind::of(&options.work_dir), Ok(Kind::Projects | Kind::Groups)).then(|| Self::new(options))
    }

    /// The most that a container may write (bytes), if it is to have a limit. `held` is the disk that its task holds.
    pub fn bytes(self, has_image: bool, held: u64) -> Option<u64> {
        (has_image || self.enforce).then_some(if held > 0 { held } else { self.default_bytes })
    }

    fn bytes_of(self, spec: &ContainerSpec) -> Option<u64> {
        self.bytes(spec.image.is_some(), spec.disk_bytes)
    }
}

/// The limits on the agent's disk. Most nodes never need one, so their records are opened with the first.
pub(super) struct DiskLimits {
    work: PathBuf,
    rule: DiskRule,
    found: Option<Found>,
}

enum Found {
    Quotas(Quotas),
    /// This disk limits nothing.
    Nothing,
}

impl DiskLimits {
    pub(super) fn new(options: &Options) -> Self {
        Self { work: options.work_dir.clone(), rule: DiskRule::new(options), found: None }
    }

    /// Looks whether the disk can limit, where it must.
    pub(super) fn check(&mut self) -> Result<(), Error> {
        if !self.rule.enforce {
            return Ok(());
        }
        match self.find()? {
            (_, None) => Ok(()),
            (_, Some(why)) => Err(Error::Refused { field: "enforce-disk".into(), why }),
        }
    }

    /// Whether a container is to have a limit.
    pub(super) fn is_for(&self, spec: &ContainerSpec) -> bool {
        self.rule.bytes_of(spec).is_some()
    }

    /// The most that a container may write (bytes), if it is to have a limit and the disk can have one.
    pub(super) fn of(&mut self, spec: &ContainerSpec) -> Result<Option<u64>, Error> {
        let Some(bytes) = self.rule.bytes_of(spec) else { return Ok(None) };
        Ok(matches!(self.find()?, (Found::Quotas(_), _)).then_some(bytes))
    }

    /// Limits what lies in directories, which are there and empty.
    pub(super) fn limit(&mut self, launch: LaunchId, dirs: &[&Path], bytes: u64) -> Result<(), Error> {
        match self.find()? {
            (Found::Quotas(quotas), _) => quotas.limit(launch.0, dirs, bytes).map_err(failed),
            (Found::Nothing, _) => Ok(()),
        }
    }

    /// Nothing more is written for a launch. What it has written counts until it is removed.
    pub(super) fn release(&self, launch: LaunchId) {
        if let Some(Found::Quotas(quotas)) = &self.found
            && let Err(error) = quotas.release(launch.0)
        {
            tracing::warn!(launch.id = launch.0, error = chain(&error), "release a limit of the disk");
        }
    }

    /// The launches that have a limit.
    pub(super) fn list(&mut self) -> Vec<LaunchId> {
        match self.records().exists().then(|| self.find()) {
            Some(Ok((Found::Quotas(quotas), _))) => return quotas.list().into_iter().map(LaunchId).collect(),
            Some(Ok((Found::Nothing, _))) | None => {}
            Some(Err(error)) => tracing::warn!(error = chain(&error), "look for limits of ended tasks"),
        }
        Vec::new()
    }

    fn records(&self) -> PathBuf {
        self.work.join("quotas")
    }

    /// What the disk can do; and why it can do nothing, if that is found out now.
    fn find(&mut self) -> Result<(&Found, Option<String>), Error> {
        let mut why_not = None;
        if self.found.is_none() {
            let quotas = Quotas::open(&self.work, &self.records()).map_err(failed)?;
            let found = match quotas.kind() {
                Kind::Nothing(why) => {
                    tracing::warn!("what tasks write to the disk is not limited: {why}");
                    why_not = Some(why.clone());
                    Found::Nothing
                }
                _ => Found::Quotas(quotas),
            };
            self.found = Some(found);
        }
        Ok((self.found.as_ref().expect("it was found above"), why_not))
    }
}

pub(super) fn failed(error: proffer_disks::quota::Error) -> Error {
    Error::System { operation: "limit what a task writes to the disk", source: std::io::Error::other(error) }
}
