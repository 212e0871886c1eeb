//! The record of a complete backup.
//!
//! Whether a snapshot is consistent is known only after restic has stored it. So a second, small snapshot records that, and
//! a repository describes itself: the catalog in the cluster is only a copy.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

/// The host name of the snapshots that are records.
pub const RECORDS_HOST: &str = "records";
/// The host name of the snapshots by which a restored site takes over the target.
pub const CLAIMS_HOST: &str = "claims";
/// The only file in a backup of the cluster's state.
pub const STATE_FILE: &str = "proffer.backup";

/// What a backup contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    #[default]
    Volume,
    Image,
    State,
}

/// What is needed to create a volume again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeFacts {
    /// Tells it from earlier volumes with its name.
    pub uid: u64,
    pub size_bytes: u64,
    pub shared: bool,
    pub disk: String,
    pub labels: BTreeMap<String, String>,
    pub host: String,
    /// The pod of a package that used it, as in `server-0`.
    pub pod: Option<String>,
    pub leads: bool,
    /// How many pods of that type had volumes.
    pub peers: usize,
    /// The pod type whose data must not be newer than this.
    pub after: Option<String>,
}

impl VolumeFacts {
    pub fn pod_type(&self) -> Option<&str> {
        Some(self.pod.as_ref()?.rsplit_once('-')?.0)
    }
}

/// Times are milliseconds since 1970, by the clock of `proffer-services`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// What it is a backup of.
    pub name: String,
    pub kind: Kind,
    pub started_ms: u64,
    /// The instant that the data is from.
    pub time_ms: u64,
    /// The claim of the site that has written it.
    pub claim: u32,
    /// Of the cluster's state: the number of the recovery key that decrypts it.
    pub key: u32,
    pub volume: VolumeFacts,
    /// If the data is a package's tar archive: its directory in the volume.
    pub archive: Option<String>,
    /// The archive of the log that continues it.
    pub log: Option<u64>,
    /// The id of the snapshot with the data.
    pub snapshot: String,
    /// The snapshot that has the files' real inodes and change times, for the next backup.
    pub parent: String,
    /// The disk space that the data takes.
    pub bytes: u64,
    /// What was sent to the target.
    pub added_bytes: u64,
    pub files: u64,
    /// How long its tasks were frozen.
    pub pause_ms: u64,
}

impl Record {
    pub fn json(&self) -> String {
        serde_json::to_string(self).expect("all keys are strings")
    }

    /// The tags of its snapshot. The first two are for people who have only restic.
    pub fn tags(&self) -> Vec<String> {
        vec![
            format!("of={}", self.name.replace(',', "_")),
            format!("data={:.8}", self.snapshot),
            format!("record={}", URL_SAFE_NO_PAD.encode(self.json())),
        ]
    }

    pub fn from_tags(tags: &[String]) -> Option<Self> {
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(tag::<String>(tags, "record")?).ok()?).ok()
    }
}

/// The value of the tag `NAME=VALUE`.
pub fn tag<T: std::str::FromStr>(tags: &[String], name: &str) -> Option<T> {
    tags.iter().find_map(|it| it.strip_prefix(name)?.strip_prefix('=')?.parse().ok())
}
