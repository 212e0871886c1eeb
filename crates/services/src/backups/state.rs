//! The stored facts about backups. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use imbl::OrdMap;
use proffer_records::backup::{Attempt, CLUSTER, Mode, Schedule, Unprotected};
use proffer_restic::{Record, VolumeFacts};
use serde::{Deserialize, Serialize};

use super::world::Source;

/// A lost connection is retried so often before it counts as a failure.
const TRANSIENT_MAX: u32 = 5;
const TRANSIENT_PAUSE_MS: u64 = 3_000;
const RETRY_MS: u64 = 30_000;
const RETRY_MAX_MS: u64 = 30 * 60_000;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct State {
    pub(crate) site: Site,
    /// By the name of their source.
    pub(crate) items: OrdMap<String, Item>,
    pub(crate) restores: OrdMap<u64, Restore>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Site {
    pub(crate) mode: Mode,
    /// The sealed [`Target`](proffer_restic::Target), and its URL without a password.
    pub(crate) target: String,
    pub(crate) shown: String,
    /// The id of its repository `cluster`.
    pub(crate) target_id: String,
    /// Why the loss of the site would destroy the target too.
    pub(crate) inside: Option<String>,
    pub(crate) schedule: Schedule,
    /// The scheduled backups and verifications up to these times have been ordered.
    pub(crate) ordered_ms: u64,
    pub(crate) verified_ms: u64,
    /// This site's claim on the target, and its time.
    pub(crate) claim: u32,
    pub(crate) claimed_ms: u64,
    /// Of a drill: the start of the last backup of the state that its own state lists. It was restored from the next one.
    pub(crate) listed_state_ms: u64,
    /// The masters' recovery generation in which these facts were established.
    pub(crate) generation: u16,
    /// The number of the recovery key, and the series of the repositories that are written.
    pub(crate) key: u32,
    pub(crate) series: u32,
    /// How often each team has got new repositories after a damage.
    pub(crate) renewals: BTreeMap<String, u32>,
    pub(crate) repositories: BTreeMap<String, Repository>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Repository {
    /// Empty for the cluster's.
    pub(crate) team: String,
    pub(crate) is_log: bool,
    /// Sealed. The masters forget the recovery key that it derives from at a rotation.
    pub(crate) password: String,
    pub(crate) key: u32,
    pub(crate) exists: bool,
    /// The catalog may differ from it.
    pub(crate) must_scan: bool,
    pub(crate) scanned_ms: u64,
    /// When retention is due, and when a user has asked for it.
    pub(crate) tidy_ms: Option<u64>,
    pub(crate) prune_ms: Option<u64>,
    pub(crate) pruned_ms: u64,
    /// The agents on which restic may still run with the exclusive lock.
    pub(crate) lockers: BTreeSet<u64>,
    pub(crate) failure: Option<Failure>,
}

/// The failures in a row of one kind of job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Failure {
    pub(crate) started_ms: u64,
    /// Further lines are the output of a hook.
    pub(crate) cause: String,
    pub(crate) count: u32,
    /// Whether people are told.
    pub(crate) is_final: bool,
    pub(crate) retry_ms: u64,
}

/// Why a job has failed.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Cause {
    pub(crate) text: String,
    /// A connection or a leader was lost.
    pub(crate) is_transient: bool,
    pub(crate) is_damage: bool,
    pub(crate) is_log_damage: bool,
    pub(crate) missing_repository: Option<String>,
}

impl Cause {
    pub(crate) fn new(text: impl Into<String>) -> Self {
        Self { text: text.into(), ..Self::default() }
    }
}

impl Failure {
    pub(crate) fn after(last: Option<&Self>, cause: Cause, started_ms: u64, now: u64) -> Self {
        let count = last.map_or(0, |it| it.count).saturating_add(1);
        let is_final = !cause.is_transient || count > TRANSIENT_MAX;
        let pause =
            if is_final { (RETRY_MS << (count - 1).min(8)).min(RETRY_MAX_MS) } else { TRANSIENT_PAUSE_MS };
        let is_final = is_final || last.is_some_and(|it| it.is_final);
        Self { started_ms, cause: cause.text, count, is_final, retry_ms: now + pause }
    }

    /// Records the result of an attempt.
    pub(crate) fn note<T>(slot: &mut Option<Self>, result: &Result<T, Cause>, started_ms: u64, now: u64) {
        *slot = result.as_ref().err().map(|cause| Self::after(slot.as_ref(), cause.clone(), started_ms, now));
    }

    pub(crate) fn allows(slot: Option<&Self>, now: u64) -> bool {
        slot.is_none_or(|it| it.retry_ms <= now)
    }

    /// Ends the pause before the next attempt.
    pub(crate) fn hurry(slot: &mut Option<Self>) {
        slot.iter_mut().for_each(|it| it.retry_ms = 0);
    }

    pub(crate) fn shown(slot: Option<&Self>) -> Option<Attempt> {
        slot.filter(|it| it.is_final)
            .map(|it| Attempt { started_ms: it.started_ms, error: Some(it.cause.clone()) })
    }
}

/// The backups of one source.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Item {
    /// Oldest first.
    pub(crate) backups: Vec<Backup>,
    pub(crate) is_excluded: bool,
    /// Since when a backup is due, and how late it must start to count.
    pub(crate) due_ms: Option<u64>,
    pub(crate) wanted_ms: u64,
    pub(crate) failure: Option<Failure>,
    /// When a verification was ordered.
    pub(crate) verify_ms: Option<u64>,
    pub(crate) verification: Option<Attempt>,
    /// Of a verification, or of fetching a lost image.
    pub(crate) read_failure: Option<Failure>,
    pub(crate) log: Log,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Backup {
    pub(crate) repository: String,
    pub(crate) record: Record,
    pub(crate) verified_ms: Option<u64>,
    pub(crate) damage: Option<String>,
    /// It is no longer listed, and is being deleted.
    pub(crate) is_doomed: bool,
}

/// A database's log is a series of archives without gaps. Each is a series of batches.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Log {
    /// By the time at which they began.
    pub(crate) archives: BTreeMap<u64, Archive>,
    /// The archive that is continued, with its hook's cursor and the number of the next batch.
    pub(crate) open: Option<u64>,
    pub(crate) cursor: String,
    pub(crate) batch: u64,
    pub(crate) next_ms: u64,
    pub(crate) gap_ms: Option<u64>,
    pub(crate) failure: Option<Failure>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Archive {
    pub(crate) repository: String,
    /// It has every commit up to this time.
    pub(crate) until_ms: u64,
    /// Why a part of it cannot be read. The times before that part can still be restored.
    pub(crate) damage: Option<String>,
}

impl Item {
    pub(crate) fn listed(&self) -> impl DoubleEndedIterator<Item = &Backup> {
        self.backups.iter().filter(|it| !it.is_doomed)
    }

    /// Those that can be restored, newest first.
    pub(crate) fn good(&self) -> impl Iterator<Item = &Backup> {
        self.listed().rev().filter(|it| it.damage.is_none())
    }

    /// The newest good backup, unless that is of an earlier volume with the source's name.
    pub(crate) fn current(&self, source: &Source) -> Option<&Backup> {
        self.good().next().filter(|it| source.uid.is_none_or(|uid| uid == it.record.volume.uid))
    }

    /// Orders a backup that starts at `at_ms` or later.
    pub(crate) fn want(&mut self, at_ms: u64) {
        (self.due_ms, self.wanted_ms) = (Some(self.due_ms.map_or(at_ms, |due| due.min(at_ms))), at_ms);
    }

    pub(crate) fn add(&mut self, repository: &str, record: Record) {
        if self.due_ms.is_some() {
            self.due_ms = Some(self.wanted_ms).filter(|wanted| *wanted > record.started_ms);
        }
        if self.backups.iter().all(|it| it.record.snapshot != record.snapshot) {
            let at = self.backups.partition_point(|it| it.record.time_ms <= record.time_ms);
            self.backups.insert(at, Backup { repository: repository.into(), record, ..Backup::default() });
        }
    }

    /// The archive that continues a backup.
    pub(crate) fn archive(&self, backup: &Backup) -> Option<&Archive> {
        self.log.archives.get(&backup.record.log?).filter(|it| it.until_ms >= backup.record.time_ms)
    }
}

impl Log {
    /// The next batch starts a new archive.
    pub(crate) fn close(&mut self) {
        (self.open, self.cursor, self.batch, self.next_ms) = Default::default();
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Restore {
    /// The masters check the new volumes against its grants and limits; `None` for a whole site.
    pub(crate) author: Option<(String, u32)>,
    /// The time that a user has chosen.
    pub(crate) at_ms: Option<u64>,
    pub(crate) parts: Vec<Part>,
    pub(crate) skipped: Vec<Unprotected>,
    /// By installation: the pods that lead once their volumes are restored.
    pub(crate) leaders: BTreeMap<String, Vec<proffer_packages::plan::PodId>>,
    pub(crate) sibling: Option<Sibling>,
    /// Whether the suspended workloads start afterwards.
    pub(crate) resumes: bool,
    pub(crate) advice: Option<String>,
    pub(crate) ended_ms: Option<u64>,
    pub(crate) failure: Option<Failure>,
}

/// A package to install on the restored volumes, like an existing one.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Sibling {
    pub(crate) of: String,
    pub(crate) name: String,
    pub(crate) parent: String,
}

/// One volume of a restore.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Part {
    pub(crate) volume: String,
    pub(crate) facts: VolumeFacts,
    pub(crate) agent: u64,
    pub(crate) host: String,
    /// `None` for an empty volume.
    pub(crate) backup: Option<Backup>,
    /// The archive to replay, and how far; all of it without a time.
    pub(crate) archive: Option<Archive>,
    pub(crate) until_ms: Option<u64>,
    /// The volume that it has created, or overwrites.
    pub(crate) uid: Option<u64>,
    pub(crate) overwrites: bool,
    pub(crate) is_done: bool,
    pub(crate) failure: Option<Failure>,
}

impl Part {
    pub(crate) fn has_ended(&self) -> bool {
        self.is_done || self.failure.as_ref().is_some_and(|it| it.is_final)
    }

    pub(crate) fn repositories(&self) -> Vec<String> {
        let log = self.archive.iter().map(|it| it.repository.clone());
        self.backup.iter().map(|it| it.repository.clone()).chain(log).collect()
    }
}

impl State {
    pub(crate) fn item(&mut self, name: &str) -> &mut Item {
        self.items.entry(name.into()).or_default()
    }

    pub(crate) fn unfinished(&self) -> impl Iterator<Item = (&u64, &Restore)> {
        self.restores.iter().filter(|(_, it)| it.ended_ms.is_none())
    }

    /// Changes every item, and copies only those that differ afterwards.
    pub(crate) fn each_item(&mut self, mut change: impl FnMut(&str, &mut Item)) {
        for (name, old) in &self.items.clone() {
            let mut item = old.clone();
            change(name, &mut item);
            if item != *old {
                self.items.insert(name.clone(), item);
            }
        }
    }

    pub(crate) fn begin_drill(&mut self) {
        let listed =
            self.items.get(CLUSTER).and_then(|it| it.backups.last()).map_or(0, |it| it.record.started_ms);
        (self.site.mode, self.site.listed_state_ms, self.restores) = (Mode::Drill, listed, OrdMap::new());
    }

    /// Has the catalog compared with the target again. A cursor from before could be behind the batches there.
    pub(crate) fn distrust(&mut self) {
        for repository in self.site.repositories.values_mut() {
            (repository.must_scan, repository.failure) = (true, None);
            // They may be the agents of an original site that still runs.
            repository.lockers.clear();
        }
        self.each_item(|_, item| item.log.close());
    }
}

/// The role of a source; `None` for the cluster's state.
pub(crate) fn role_of(name: &str) -> Option<&str> {
    name.rsplit_once('/').map(|(role, _)| role)
}

/// The team of a source; empty for the cluster's state.
pub(crate) fn team_of(name: &str) -> &str {
    let role = role_of(name).unwrap_or_default();
    let public = proffer_types::Role::public();
    let tenant = role.strip_prefix(public.as_str()).and_then(|rest| rest.strip_prefix('/'));
    proffer_types::team::team_of(tenant.unwrap_or(role))
}

/// The name of the source that is a pushed image. No volume has a colon in its name.
pub(crate) fn image_name(role: &str, digest: &str) -> String {
    format!("{role}/{digest}")
}
