//! What a launch needs before it can start, and the state machine that provisions it.
//!
//! A launch is checkpointed before anything is provisioned for it, and everything provisioned is tagged with its id. So no
//! progress is stored: after a crash the requests are repeated, and whatever belongs to no live launch is released.

use std::collections::BTreeSet;

use proffer_types::container::VolumeSource;
use proffer_types::record::TaskSpec;

/// Something that is provisioned for a launch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// The image of its root file system.
    Image,
    /// The image of a volume, by the volume's index in the spec.
    Volume(usize),
    /// The values of its secrets.
    Secrets,
    /// Its files by URL, downloaded to a staging directory.
    Fetch,
    /// Its place in a named network: the installed overlay, or a namespace that CNI plugins have connected.
    Attachment,
    /// Its cgroup and its user ids, which one record holds together.
    Cgroup,
    /// A limit on what it writes.
    Disk,
    /// Its image, files and volumes, as one mount tree.
    Root,
    /// Its own directory and that of its logs. Releasing them leaves them to the garbage collector.
    Sandbox,
    /// Its downloads, in the sandbox. They go with that.
    Downloads,
    /// Its network, and what else is made last: listening sockets, and mounts that need the complete sandbox.
    Network,
}

/// A set of needs.
pub type Needs = BTreeSet<Need>;

impl Need {
    /// These hold file descriptors, so [`Node`](crate::Node) provisions them just before it sends the launch.
    pub const OF_CONTAINER: [Self; 6] =
        [Self::Cgroup, Self::Disk, Self::Root, Self::Sandbox, Self::Downloads, Self::Network];

    /// What the agent provisions before it assigns a supervisor, because it may take minutes.
    pub fn of(spec: &TaskSpec) -> Needs {
        let container = &spec.container;
        let volumes = container.volumes.iter().enumerate();
        let volumes = volumes.filter(|(_, volume)| matches!(volume.source, VolumeSource::Image(_)));
        let others = [
            (!container.image.is_empty(), Self::Image),
            (container.all_secrets().next().is_some(), Self::Secrets),
            (!container.downloads.is_empty(), Self::Fetch),
            (spec.membership.is_some(), Self::Attachment),
        ];
        let others = others.into_iter().filter_map(|(needed, need)| needed.then_some(need));
        others.chain(volumes.map(|(at, _)| Self::Volume(at))).collect()
    }

    /// Whether it is made while other things go on. All others are made at once.
    pub fn is_slow(self) -> bool {
        !matches!(self, Self::Cgroup | Self::Disk | Self::Sandbox | Self::Network)
    }

    /// What must be there before, as far as the launch needs it.
    fn follows(self) -> &'static [Self] {
        match self {
            Self::Image | Self::Volume(_) | Self::Secrets | Self::Fetch | Self::Attachment | Self::Cgroup => {
                &[]
            }
            Self::Disk => &[Self::Cgroup],
            // Their files belong to the user ids, and only empty directories can be given a limit.
            Self::Root | Self::Sandbox => &[Self::Cgroup, Self::Disk],
            Self::Downloads => &[Self::Sandbox],
            // Last, because its ports lead nowhere until the program runs, and its mounts may use the root's owner layers.
            Self::Network => &[Self::Root, Self::Sandbox, Self::Downloads],
        }
    }
}

/// The provisioning state of one launch.
#[derive(Clone, Debug, Default)]
pub struct Provision {
    /// What the current attempt still lacks.
    pub(crate) missing: Needs,
    /// Requests without a response.
    pub(crate) making: Needs,
    /// What may exist, whole or in part.
    pub(crate) held: Needs,
}

impl Provision {
    /// For a launch whose needs a previous run of the agent may have provisioned.
    pub fn resumed(needs: Needs) -> Self {
        Self { missing: needs.clone(), making: Needs::new(), held: needs }
    }

    /// Returns the needs to request now: those that are missing, not yet requested, and wait for no other.
    pub fn request(&mut self) -> Vec<Need> {
        let is_due = |need: &Need| !need.follows().iter().any(|before| self.missing.contains(before));
        let due: Vec<Need> = self.missing.difference(&self.making).copied().filter(is_due).collect();
        self.making.extend(&due);
        self.held.extend(&due);
        due
    }

    /// Records that a request has succeeded. Returns whether it was the last that the launch waited for.
    pub fn made(&mut self, need: Need) -> bool {
        self.making.remove(&need) && self.missing.remove(&need) && self.is_complete()
    }

    /// Whether nothing is missing.
    pub fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }

    /// Gives up all needs. Returns whether there is anything to release.
    pub fn abandon(&mut self) -> bool {
        !std::mem::take(self).held.is_empty()
    }
}
