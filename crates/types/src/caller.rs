//! Callers: who a call comes from.

use std::fmt;
use std::sync::Arc;

use crate::access::KeyId;

/// The kind of a caller.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CallerKind {
    /// A caller without credentials.
    #[default]
    Anonymous,
    /// A master itself: timers and clean-up.
    Master,
    /// An agent; its principal is the SHA-256 of its public key.
    Agent,
    /// A person or a program with a token; its principal is the account's name.
    Account,
    /// Root on a master; its principal is `master/ID`.
    Root,
}

impl CallerKind {
    /// Every kind, by its number in the log.
    pub const ALL: [Self; 5] = [Self::Anonymous, Self::Master, Self::Agent, Self::Account, Self::Root];

    /// The number in the log; never reused.
    pub fn number(self) -> u8 {
        self as u8
    }

    /// The kind with this number.
    pub fn from_number(number: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| u32::from(kind.number()) == number)
    }
}

/// The caller of a request; every call and command carries one.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Caller {
    /// The authenticated name; empty for anonymous callers.
    pub principal: Arc<str>,
    /// What sort of party.
    pub kind: CallerKind,
    /// The account's revision when its rights were looked at; 0 for all others. What an account asked for before a change
    /// of its rights is not applied after it.
    pub revision: u64,
}

impl Caller {
    /// A caller without credentials.
    pub fn anonymous() -> Self {
        Self::default()
    }

    /// A master's own timers.
    pub fn master() -> Self {
        Self { principal: "master".into(), kind: CallerKind::Master, revision: 0 }
    }

    /// An agent that has proved that it has this key.
    pub fn agent(key: KeyId) -> Self {
        Self { principal: key.to_string().into(), kind: CallerKind::Agent, revision: 0 }
    }

    /// The key of an agent.
    pub fn key(&self) -> Option<KeyId> {
        if self.kind == CallerKind::Agent { KeyId::parse(&self.principal) } else { None }
    }

    /// Whether both are the same party, whatever has changed between them.
    pub fn is(&self, other: &Self) -> bool {
        (self.kind, &*self.principal) == (other.kind, &*other.principal)
    }

    /// The owner of what this account leaves behind when it is revoked. No account has a slash in its name.
    #[must_use]
    pub fn revoked(&self) -> Self {
        Self { principal: format!("revoked/{}", self.principal).into(), kind: self.kind, revision: 0 }
    }

    /// The same party at any time: what records keep as an owner, and compare.
    pub fn party(&self) -> Self {
        Self { revision: 0, ..self.clone() }
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            CallerKind::Anonymous => f.write_str("anonymous"),
            CallerKind::Master => f.write_str("master"),
            CallerKind::Agent => write!(f, "agent {:.16}", self.principal),
            CallerKind::Account => write!(f, "account {}", self.principal),
            CallerKind::Root => write!(f, "root on {}", self.principal),
        }
    }
}
