//! The state store: a small replicated key-value store for each framework.

/// A key with its value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StateEntry {
    pub key: String,
    pub value: Vec<u8>,
    /// The log index of the call that last wrote the key.
    pub revision: u64,
}

/// The condition of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Expect {
    /// No condition.
    #[default]
    Any,
    /// The key must not exist.
    Absent,
    /// The key must have this revision. No key has revision 0, so that means [`Expect::Absent`].
    Revision(u64),
}

impl Expect {
    /// The revision that the key must have, where 0 stands for a key that does not exist.
    pub fn revision(self) -> Option<u64> {
        match self {
            Self::Any => None,
            Self::Absent => Some(0),
            Self::Revision(revision) => Some(revision),
        }
    }

    /// The inverse of [`Expect::revision`].
    pub fn from_revision(revision: Option<u64>) -> Self {
        match revision {
            None => Self::Any,
            Some(0) => Self::Absent,
            Some(revision) => Self::Revision(revision),
        }
    }
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateWrite {
    pub key: String,
    /// The new value; `None` deletes the key.
    pub value: Option<Vec<u8>>,
    pub expect: Expect,
}

impl StateWrite {
    /// Sets a key.
    pub fn put(key: impl Into<String>, value: impl Into<Vec<u8>>, expect: Expect) -> Self {
        Self { key: key.into(), value: Some(value.into()), expect }
    }

    /// Deletes a key.
    pub fn delete(key: impl Into<String>, expect: Expect) -> Self {
        Self { key: key.into(), value: None, expect }
    }
}

/// A page of a framework's state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatePage {
    /// The entries, sorted by key.
    pub entries: Vec<StateEntry>,
    /// Whether more keys follow.
    pub more: bool,
    /// The log index at which the page was read.
    pub index: u64,
}
