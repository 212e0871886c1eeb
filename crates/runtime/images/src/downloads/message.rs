//! What the agent and a download process say to each other: one order, and then reports.
//!
//! Orders cannot be printed, because they may have a password.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::digest::Digest;
use crate::net::Proxies;

/// The first message to the process. Descriptors come with it, in the order that each kind of work says.
#[derive(Serialize, Deserialize)]
pub(super) struct Order {
    /// Whose pid the process's parent has.
    pub(super) parent: u32,
    /// As which user and group it works; `None` to remain who it is.
    pub(super) user: Option<u32>,
    pub(super) work: Work,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Work {
    Fetch(Fetch),
    Keep(Keep),
    Place(Place),
}

/// Asks a server, and writes what it sends to a pipe: descriptor 0.
#[derive(Serialize, Deserialize)]
pub(super) struct Fetch {
    pub(super) url: String,
    /// The value of a `Basic` header.
    pub(super) password: Option<String>,
    /// The first byte that is wanted.
    pub(super) from: u64,
    /// Whether a broken answer may be continued by another: only a digest shows whether both belong together.
    pub(super) resumes: bool,
    pub(super) loopback: Loopback,
    pub(super) proxies: Proxies,
    pub(super) metadata_addresses: Vec<String>,
    pub(super) bytes_max: u64,
    /// How long the server may say nothing.
    pub(super) silence: Duration,
    /// Before the first repeated request; each further one waits twice as long.
    pub(super) pause: Duration,
}

/// Whether the node's own loopback may be connected to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Loopback {
    Refused,
    Allowed,
    /// If the URL itself leads there, because it is the operator's.
    Followed,
}

/// Appends what comes through a pipe (descriptor 0) to a file (1), and computes the digest of the whole.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Keep {
    /// What stays free on the disk.
    pub(super) reserve: u64,
}

/// Copies or unpacks a file (descriptor 0) into a directory (1).
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Place {
    /// Where in the directory.
    pub(super) path: String,
    pub(super) unpack: bool,
    pub(super) executable: bool,
    pub(super) reserve: u64,
    /// What earlier files of the task take, and what all may take.
    pub(super) bytes_before: u64,
    pub(super) bytes_max: u64,
}

/// What the process says. The last message is `Done` or `Failed`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Report {
    /// The server has announced so many bytes for the whole file.
    Length(u64),
    /// So many bytes are done.
    Bytes(u64),
    /// What a file has: at first, and at last.
    Has {
        bytes: u64,
        digest: Digest,
    },
    /// What the task's directory now takes.
    Takes(u64),
    Done,
    Failed(Failure),
}

/// Why the work could not be done. No text in it has a URL's password or query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Failure {
    NotFound,
    /// With the answer's status, and whether a password was shown.
    Denied {
        status: u16,
        shown: bool,
    },
    Answer {
        status: u16,
        retry_after: Option<Duration>,
    },
    /// There is nothing from the wanted byte on.
    Range,
    Unreachable {
        host: String,
        why: String,
    },
    Certificate {
        host: String,
        why: String,
    },
    Proxy(String),
    Silent {
        host: String,
        after: Duration,
    },
    Forbidden {
        host: String,
        address: String,
        why: String,
    },
    Redirect {
        host: String,
        why: String,
    },
    /// The connection ended too early, again and again.
    Short {
        bytes: u64,
        announced: Option<u64>,
    },
    Long {
        bytes_max: u64,
    },
    /// The disk has no room.
    Full,
    /// The archive is none, or has something that is not unpacked.
    Archive(String),
    /// Nothing can be put there.
    Path(String),
    /// Something that should always work.
    System(String),
    /// The process ended without a last word, or had to be ended.
    Died(String),
    /// Nobody waits for it any more.
    Cancelled,
}
