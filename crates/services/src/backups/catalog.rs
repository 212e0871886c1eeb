//! The catalog and the snapshots in the target: what to list, what to keep, and what a restore needs. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use proffer_records::backup::Keep;
use proffer_records::text::{second, time};
use proffer_restic::{CLAIMS_HOST, Kind, RECORDS_HOST, Record, tag};
use proffer_wire::backups::v1::Snapshot;

use super::state::{Archive, Backup, Item, State, team_of};

const HOUR_MS: u64 = 3_600_000;
pub(super) const DAY_MS: u64 = 24 * HOUR_MS;
/// A redeployment after an accident creates an empty volume, whose backups must not displace those with the data.
const EARLIER_VOLUMES: usize = 5;
/// The state is saved several times an hour.
const STATES_MIN: u32 = 8;

/// Names the period that a time is in.
type Period = fn(u64) -> String;

/// A snapshot of a log. A later one with the same number has all that it has.
#[derive(Clone, Copy, Debug)]
struct Batch<'a> {
    /// It has every commit up to this time.
    at_ms: u64,
    snapshot: &'a Snapshot,
}

/// The newest snapshot of each batch, by source, archive and number.
type Batches<'a> = BTreeMap<(&'a str, u64), BTreeMap<u64, Batch<'a>>>;

pub(super) fn batch_tags(archive: u64, number: u64, at_ms: u64) -> Vec<String> {
    vec![format!("log={archive}"), format!("batch={number}"), format!("at={at_ms}")]
}

fn batches(snapshots: &[Snapshot]) -> Batches<'_> {
    let mut all = Batches::new();
    for snapshot in snapshots {
        let [Some(archive), Some(number), Some(at_ms)] =
            ["log", "batch", "at"].map(|name| tag(&snapshot.tags, name))
        else {
            continue;
        };
        let (batch, archive) = (Batch { at_ms, snapshot }, all.entry((&snapshot.host, archive)).or_default());
        if archive.get(&number).is_none_or(|other| other.at_ms < at_ms) {
            archive.insert(number, batch);
        }
    }
    all
}

/// The first batch that a backup needs. The one that was ordered just before it may have run after it.
fn first_batch(archive: &BTreeMap<u64, Batch<'_>>, record: &Record) -> u64 {
    archive.iter().rev().find(|(_, it)| it.at_ms < record.started_ms).map_or(0, |(number, _)| *number)
}

/// The snapshots of the log that bring a backup up to `until_ms`, or to the end of its archive.
pub(super) fn log_for<'a>(
    record: &Record,
    until_ms: Option<u64>,
    snapshots: &'a [Snapshot],
) -> Result<Vec<&'a Snapshot>, String> {
    let all = batches(snapshots);
    let lacks = |what: String| format!("the target lacks {what} of the archived log of {}", record.name);
    let archive =
        record.log.and_then(|id| all.get(&(&*record.name, id))).ok_or_else(|| lacks("all".into()))?;
    let (first, mut needed) = (first_batch(archive, record), Vec::new());
    for ((number, batch), expected) in archive.range(first..).zip(first..) {
        if *number != expected {
            let covered = needed.last().map_or(record.time_ms, |it: &Batch<'_>| it.at_ms.max(record.time_ms));
            return Err(
                lacks(format!("the part after {}", second(covered))) + "; restore to that time with --at"
            );
        }
        needed.push(*batch);
        if until_ms.is_some_and(|until| batch.at_ms >= until) {
            break;
        }
    }
    // An older copy of the last file would replace the backup's own.
    let is_newer = needed.last().is_some_and(|it| it.at_ms >= record.time_ms);
    Ok(needed.into_iter().filter(|_| is_newer).map(|it| it.snapshot).collect())
}

/// The highest claim on the target.
pub(super) fn last_claim(snapshots: &[Snapshot]) -> u32 {
    snapshots
        .iter()
        .filter(|it| it.host == CLAIMS_HOST)
        .filter_map(|it| tag(&it.tags, "claim"))
        .max()
        .unwrap_or(0)
}

fn records(snapshots: &[Snapshot]) -> impl Iterator<Item = (&Snapshot, Record)> {
    snapshots
        .iter()
        .filter(|it| it.host == RECORDS_HOST)
        .filter_map(|it| Some((it, Record::from_tags(&it.tags)?)))
}

impl Item {
    /// The backup for a restore to `at_ms`, with the archive that continues it.
    pub(crate) fn choose(&self, at_ms: Option<u64>) -> Result<(&Backup, Option<&Archive>), String> {
        let newest = self.good().next().ok_or("has no backup that can be restored")?;
        let Some(at_ms) = at_ms else { return Ok((newest, self.archive(newest))) };
        let with_log = || self.good().filter_map(|it| Some((it, self.archive(it)?)));
        if let Some((backup, archive)) =
            with_log().find(|(it, log)| (it.record.time_ms..=log.until_ms).contains(&at_ms))
        {
            return Ok((backup, Some(archive)));
        }
        // Lists show whole seconds. A database must not silently lack the hours since its last backup.
        let has_log = !self.log.archives.is_empty() || self.good().any(|it| it.record.archive.is_some());
        let earlier = self.good().find(|it| it.record.time_ms / 1_000 <= at_ms / 1_000);
        if let Some(backup) = earlier.filter(|it| !has_log || it.record.time_ms / 1_000 == at_ms / 1_000) {
            return Ok((backup, None));
        }
        let mut ranges = BTreeMap::new();
        ranges.extend(with_log().map(|(it, log)| (log.until_ms, it.record.time_ms)));
        let ranges =
            ranges.iter().map(|(to, from)| format!("from {} to {}", second(from + 999), second(*to)));
        Err(match Vec::from_iter(ranges).join(", and ") {
            ranges if self.archive(newest).is_some_and(|it| it.until_ms < at_ms) => format!(
                "has no log for {} yet, which only a running database archives; it can be restored to any time {ranges}",
                second(at_ms)
            ),
            _ if !has_log => format!("has no backup from {} or earlier", second(at_ms)),
            none if none.is_empty() => {
                format!("has no log for {}; give the time of one of its backups", second(at_ms))
            }
            ranges => format!(
                "has no log for {}; it can be restored to any time {ranges}, or to that of a backup",
                second(at_ms)
            ),
        })
    }

    /// The last good backup of each earlier volume with this name, newest first.
    pub(crate) fn of_earlier_volumes(&self) -> impl Iterator<Item = &Backup> {
        let mut seen = BTreeSet::new();
        self.good().filter(move |it| seen.insert(it.record.volume.uid)).skip(1)
    }

    /// Dooms the backups that `keep` does not cover, and cuts older ones from the log. The newest good one always stays.
    fn thin_out(&mut self, keep: Keep, now: u64) {
        let periods: [(u32, Period); 6] = [
            (keep.last.max(1), |ms| ms.to_string()),
            (keep.hourly, |ms| (ms / HOUR_MS).to_string()),
            (keep.daily, |ms| (ms / DAY_MS).to_string()),
            // 1970 began on a Thursday.
            (keep.weekly, |ms| ((ms / DAY_MS + 3) / 7).to_string()),
            (keep.monthly, |ms| format!("{:.7}", time(ms))),
            (keep.yearly, |ms| format!("{:.4}", time(ms))),
        ];
        let mut kept = BTreeSet::new();
        for (count, period) in periods {
            let mut seen = BTreeSet::new();
            let newest = self.good().map(|it| it.record.time_ms).filter(|ms| seen.insert(period(*ms)));
            kept.extend(newest.take(count as usize));
        }
        kept.extend(self.of_earlier_volumes().take(EARLIER_VOLUMES).map(|it| it.record.time_ms));
        // Every time since the horizon needs a base before it, in its own archive.
        let horizon = now.saturating_sub(u64::from(keep.log_days) * DAY_MS);
        let mut bases = BTreeMap::new();
        for (at, backup) in self.good().enumerate() {
            let Some((id, archive)) =
                backup.record.log.and_then(|id| Some((id, self.log.archives.get(&id)?)))
            else {
                continue;
            };
            if (archive.until_ms >= horizon || at == 0) && bases.get(&id).is_none_or(|base| *base > horizon) {
                bases.insert(id, backup.record.time_ms);
            }
        }
        kept.extend(bases.values());
        let oldest = kept.first().copied().unwrap_or(0);
        for Backup { record, damage, is_doomed, .. } in &mut self.backups {
            // Most files of a damaged backup can still be read with restic.
            *is_doomed |=
                if damage.is_some() { record.time_ms < oldest } else { !kept.contains(&record.time_ms) };
            record.log = record.log.filter(|id| bases.get(id).is_some_and(|base| *base <= record.time_ms));
        }
    }
}

impl State {
    /// Brings the catalog in line with all snapshots of a repository. With `is_whole`, none was unreadable.
    pub(super) fn merge(&mut self, name: &str, snapshots: &[Snapshot], is_whole: bool) {
        let Some(team) = self.site.repositories.get(name).map(|it| it.team.clone()) else { return };
        let (present, site) = (BTreeSet::from_iter(snapshots.iter().map(|it| &it.id)), self.site.clone());
        for (_, record) in records(snapshots) {
            // A holder of one team's password must not be able to add a backup to another team's catalog.
            let is_own = team_of(&record.name) == team && (record.kind == Kind::State) == team.is_empty();
            let is_late = record.claim < site.claim && record.started_ms > site.claimed_ms;
            if is_own && !is_late && present.contains(&record.snapshot) {
                self.item(&record.name.clone()).add(name, record);
            }
        }
        let all = batches(snapshots);
        for ((source, id), batches) in
            all.iter().filter(|((source, _), _)| team_of(source) == team && !team.is_empty())
        {
            let archive = self.item(source).log.archives.entry(*id).or_default();
            archive.until_ms = batches.values().map(|it| it.at_ms).fold(archive.until_ms, u64::max);
            archive.repository = name.into();
        }
        if !is_whole {
            return;
        }
        self.each_item(|source, item| {
            item.backups.retain(|it| it.repository != name || present.contains(&it.record.snapshot));
            for backup in item
                .backups
                .iter_mut()
                .filter(|it| it.repository == name && !present.contains(&it.record.parent))
            {
                backup.record.parent.clear();
            }
            item.log.archives.retain(|id, it| it.repository != name || all.contains_key(&(source, *id)));
            if item.log.open.is_some_and(|id| !item.log.archives.contains_key(&id)) {
                item.log.close();
            }
        });
    }

    /// Applies retention, and returns the snapshots to delete. No job may be writing to the repository.
    pub(super) fn expire(
        &mut self,
        name: &str,
        snapshots: &[Snapshot],
        has_image: impl Fn(&str) -> bool,
        now: u64,
    ) -> Vec<String> {
        let keep = self.site.schedule.keep;
        self.each_item(|source, item| {
            match item.backups.iter().find(|it| it.repository == name).map(|it| it.record.kind) {
                Some(Kind::Volume) => item.thin_out(keep, now),
                Some(Kind::State) => item.thin_out(Keep { last: keep.last.max(STATES_MIN), ..keep }, now),
                Some(Kind::Image) if !has_image(source) => {
                    item.backups.iter_mut().for_each(|it| it.is_doomed = true)
                }
                _ => {}
            }
        });
        let doomed =
            self.items.values().flat_map(|it| &it.backups).filter(|it| it.is_doomed && it.repository != name);
        BTreeSet::from_iter(doomed.map(|it| it.repository.clone()))
            .iter()
            .for_each(|other| self.touch(other, now));
        let (mut needed, all) = (BTreeSet::new(), batches(snapshots));
        for (source, item) in &self.items {
            needed.extend(item.listed().map(|it| &it.record.snapshot));
            needed.extend(item.listed().next_back().map(|it| &it.record.parent));
            for (id, archive) in
                item.log.archives.keys().filter_map(|id| Some((*id, all.get(&(&**source, *id))?)))
            {
                let bases = item.listed().filter(|it| it.record.log == Some(id));
                let first = bases.map(|it| first_batch(archive, &it.record)).min();
                let first = first.or_else(|| (item.log.open == Some(id)).then_some(0));
                needed.extend(
                    first.into_iter().flat_map(|first| archive.range(first..)).map(|(_, it)| &it.snapshot.id),
                );
            }
        }
        let records = Vec::from_iter(
            records(snapshots).filter(|(_, it)| needed.contains(&it.snapshot)).map(|(it, _)| &it.id),
        );
        needed.extend(records);
        // A record that cannot be read may be a later release's.
        let is_known = |it: &Snapshot| it.host != RECORDS_HOST || Record::from_tags(&it.tags).is_some();
        if !snapshots.iter().all(is_known) {
            return Vec::new();
        }
        let own = snapshots
            .iter()
            .filter(|it| it.host != CLAIMS_HOST && it.tags.iter().any(|tag| tag == "proffer"));
        own.filter(|it| !needed.contains(&it.id)).map(|it| it.id.clone()).collect()
    }
}
