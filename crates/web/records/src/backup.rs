//! Scheduled backups, and restores from them. Times are milliseconds since 1970.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The name of the backups of the cluster's state.
pub const CLUSTER: &str = "cluster";

/// What a site may do with its target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// It has none.
    #[default]
    Off,
    Active,
    /// It was restored from the target, and only reads it.
    Drill,
    /// A restored site has taken the target over, so this one only reads it.
    Replaced,
}

/// How many backups of each volume are kept: the last ones, and the last of so many hours, days and so on in UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keep {
    pub last: u32,
    pub hourly: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
    pub yearly: u32,
    /// For how many days a database can be restored to any time.
    pub log_days: u32,
}

impl Default for Keep {
    fn default() -> Self {
        Self { last: 3, hourly: 0, daily: 7, weekly: 4, monthly: 6, yearly: 0, log_days: 7 }
    }
}

impl Keep {
    /// The most backups of one volume.
    const TOTAL_MAX: u64 = 500;

    fn fields(&mut self) -> [(&'static str, &mut u32); 7] {
        let Self { last, hourly, daily, weekly, monthly, yearly, log_days } = self;
        [
            ("last", last),
            ("hourly", hourly),
            ("daily", daily),
            ("weekly", weekly),
            ("monthly", monthly),
            ("yearly", yearly),
            ("log-days", log_days),
        ]
    }

    /// # Errors
    /// It keeps too many.
    pub fn check(mut self) -> Result<Self, String> {
        match self.fields().iter().map(|(_, count)| u64::from(**count)).sum::<u64>() <= Self::TOTAL_MAX {
            true => Ok(self),
            false => Err(format!("the numbers may add up to {}", Self::TOTAL_MAX)),
        }
    }
}

/// Reads `daily=7,weekly=4`. Periods that are left out keep nothing, and the log keeps its default.
impl FromStr for Keep {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut keep = Self { last: 1, daily: 0, weekly: 0, monthly: 0, ..Self::default() };
        for part in text.split(',') {
            let found = part.split_once('=').and_then(|(name, count)| {
                let (_, field) = keep.fields().into_iter().find(|(known, _)| *known == name.trim())?;
                count.trim().parse().ok().map(|count| *field = count)
            });
            found.ok_or("expected NAME=COUNT with last, hourly, daily, weekly, monthly, yearly or log-days, as in daily=7,weekly=4")?;
        }
        keep.check()
    }
}

impl fmt::Display for Keep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut keep = *self;
        let parts = keep.fields().into_iter().filter(|(_, count)| **count > 0);
        f.write_str(&Vec::from_iter(parts.map(|(name, count)| format!("{name}={count}"))).join(","))
    }
}

/// When backups are taken, and how many are kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Schedule {
    pub cron: String,
    pub time_zone: String,
    pub keep: Keep,
    /// When the newest backups are verified; null for never.
    pub verify: Option<String>,
    /// How long a backup may freeze a volume's tasks.
    pub max_pause_ms: u64,
}

impl Default for Schedule {
    fn default() -> Self {
        Self {
            cron: "0 3 * * *".into(),
            time_zone: "UTC".into(),
            keep: Keep::default(),
            verify: None,
            max_pause_ms: 10_000,
        }
    }
}

/// A complete backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Backup {
    pub name: String,
    pub role: Option<String>,
    /// The directory of its restic repository in the target, and its snapshot there.
    pub repository: String,
    pub snapshot: String,
    pub started_ms: u64,
    /// The instant that its data is from.
    pub time_ms: u64,
    /// Up to when a database's log continues it.
    pub until_ms: Option<u64>,
    pub bytes: u64,
    /// What was sent to the target.
    pub added_bytes: u64,
    pub files: u64,
    /// How long its tasks were frozen.
    pub pause_ms: u64,
    pub verified_ms: Option<u64>,
    /// Whether another volume has taken its volume's name since.
    pub of_earlier_volume: bool,
    /// Why it cannot be restored.
    pub damage: Option<String>,
}

/// How an attempt has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Attempt {
    pub started_ms: u64,
    pub error: Option<String>,
}

/// The state of a source's backups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Protection {
    /// It waits for its first backup.
    #[default]
    Pending,
    Good,
    Running,
    Failed,
    Overdue,
    Excluded,
    /// Only its backups are left.
    Removed,
}

impl Protection {
    pub fn name(self) -> &'static str {
        ["pending", "good", "running", "failed", "overdue", "excluded", "removed"][self as usize]
    }
}

/// What is backed up: a volume, a package's replicated data, a pushed image or the cluster's state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Source {
    pub name: String,
    pub role: Option<String>,
    /// The volume that is read now.
    pub volume: Option<String>,
    pub state: Protection,
    /// Why it cannot be backed up now.
    pub waits_for: Option<String>,
    pub last_good: Option<Backup>,
    /// The last backup, if that has failed.
    pub failure: Option<Attempt>,
    /// Why a database's log is not being archived, or has a gap.
    pub log_error: Option<String>,
    pub verification: Option<Attempt>,
    /// Of a running backup or verification: the bytes that are done, and all.
    pub progress: Option<(u64, u64)>,
}

/// Data that no backup has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Unprotected {
    pub name: String,
    pub why: String,
}

/// One volume of a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoredVolume {
    pub volume: String,
    pub host: String,
    /// The time of its backup; null if it starts empty.
    pub backup_ms: Option<u64>,
    /// Up to when a database's log is replayed.
    pub until_ms: Option<u64>,
    pub overwrites: bool,
    pub done: bool,
    pub progress: Option<(u64, u64)>,
    pub error: Option<String>,
}

/// A restore that is planned, running or ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Restore {
    /// The time of its request.
    pub id: u64,
    pub volumes: Vec<RestoredVolume>,
    /// The volumes that it leaves as they are.
    pub skipped: Vec<Unprotected>,
    /// The package that it installs.
    pub installs: Option<String>,
    /// What to do once it has ended.
    pub advice: Option<String>,
    pub ended: bool,
    /// Why the last step, after the volumes, has failed.
    pub error: Option<String>,
}

/// The backups of a site, as far as the caller may see them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    pub mode: Mode,
    /// Without its password; null for those who may not see the whole cluster.
    pub target: Option<String>,
    /// The last check of the target, if that has failed.
    pub target_failure: Option<Attempt>,
    /// Whether the current recovery key opens every repository and the last backup of the cluster's state.
    pub has_current_key: bool,
    /// The repositories that wait for retention and pruning, each with its last attempt if that has failed.
    pub pruning: BTreeMap<String, Option<Attempt>>,
    pub schedule: Schedule,
    pub next_run_ms: Option<u64>,
    pub sources: Vec<Source>,
    pub unprotected: Vec<Unprotected>,
    pub restores: Vec<Restore>,
}

/// The response to an order that continues in the background.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ordered {
    pub names: Vec<String>,
    /// Attempts that start at this time or later fulfil it.
    pub since_ms: u64,
}

/// The arguments of `proffer backup restore`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RestoreRequest {
    /// A volume, service, project or package.
    pub id: Option<String>,
    /// Instead: the host name of a removed agent, whose lost volumes are restored.
    pub machine: Option<String>,
    pub at_ms: Option<u64>,
    pub new_name: Option<String>,
    /// The host name or id of the agent for new volumes.
    pub agent: Option<String>,
    pub overwrite: bool,
    pub dry_run: bool,
}
