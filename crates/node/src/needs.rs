//! What a container needs before it can start.

use std::fmt;

/// Something that is made for a launch, and bears its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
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

impl Need {
    pub const ALL: [Self; 6] =
        [Self::Cgroup, Self::Disk, Self::Root, Self::Sandbox, Self::Downloads, Self::Network];

    /// Whether it is made while other things go on. All others are made at once.
    pub fn is_slow(self) -> bool {
        matches!(self, Self::Root | Self::Downloads)
    }

    /// What must be there before, as far as the launch needs it.
    pub(crate) fn follows(self) -> &'static [Self] {
        match self {
            Self::Cgroup => &[],
            Self::Disk => &[Self::Cgroup],
            // Their files belong to the user ids, and only empty directories can be given a limit.
            Self::Root | Self::Sandbox => &[Self::Cgroup, Self::Disk],
            Self::Downloads => &[Self::Sandbox],
            // Last, because its ports lead nowhere until the program runs.
            Self::Network => &[Self::Sandbox, Self::Downloads],
        }
    }
}

/// A set of needs.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Needs(u8);

impl Needs {
    pub fn contains(self, need: Need) -> bool {
        self.0 & 1 << need as u8 != 0
    }

    pub fn iter(self) -> impl Iterator<Item = Need> {
        Need::ALL.into_iter().filter(move |need| self.contains(*need))
    }

    pub(crate) fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(crate) fn insert(&mut self, need: Need) {
        self.0 |= 1 << need as u8;
    }

    /// Returns whether it was there.
    pub(crate) fn remove(&mut self, need: Need) -> bool {
        let was_there = self.contains(need);
        self.0 &= !(1 << need as u8);
        was_there
    }
}

impl FromIterator<Need> for Needs {
    fn from_iter<T: IntoIterator<Item = Need>>(needs: T) -> Self {
        let mut set = Self::default();
        needs.into_iter().for_each(|need| set.insert(need));
        set
    }
}

impl fmt::Debug for Needs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}
