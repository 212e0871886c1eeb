//! The order of a package's backups: with `backup_after`, the data of one pod type must not be older than that of another.
//! No I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::state::{Part, State, role_of};
use super::world::World;

impl State {
    /// The sources whose last backup began before one of the type that precedes them.
    pub(super) fn overtaken<'a>(&self, world: &'a World) -> BTreeSet<&'a str> {
        let newest = |name: &String| Some(&self.items.get(name)?.good().next()?.record);
        let mut last_ms = BTreeMap::new();
        for (name, source) in &world.sources {
            if let Some((kind, record)) = source.pod_type.as_ref().zip(newest(name)) {
                let known = last_ms.entry(kind).or_default();
                *known = record.time_ms.max(*known);
            }
        }
        let overtaken = world.sources.iter().filter(|(name, source)| {
            let earlier = source.after.as_ref().and_then(|kind| last_ms.get(kind));
            earlier.zip(newest(name)).is_some_and(|(ms, own)| own.started_ms < *ms)
        });
        overtaken.map(|(name, _)| name.as_str()).collect()
    }

    /// The pod types with a backup that is due. Nothing waits for one that fails or cannot run.
    pub(super) fn awaited<'a>(&self, world: &'a World, now: u64) -> BTreeSet<&'a str> {
        let due = world.sources.iter().filter(|(name, source)| {
            let item = self.items.get(*name).filter(|it| !it.is_excluded && source.obstacle.is_none());
            item.is_some_and(|it| {
                it.due_ms.is_some_and(|at| at <= now) && it.failure.as_ref().is_none_or(|it| !it.is_final)
            })
        });
        due.filter_map(|(_, source)| source.pod_type.as_deref()).collect()
    }

    /// Replaces the backups that most pods of the next type have not followed, as after an interrupted run, by earlier ones.
    /// Returns their volumes.
    pub(crate) fn align(&self, parts: &mut [Part]) -> BTreeSet<String> {
        let mut changed = BTreeSet::new();
        loop {
            let mut starts = BTreeMap::<_, Vec<u64>>::new();
            for part in &*parts {
                if let Some((after, backup)) = part.facts.after.clone().zip(part.backup.as_ref()) {
                    let role = role_of(&part.volume).map(str::to_owned);
                    starts.entry((role, after)).or_default().push(backup.record.started_ms);
                }
            }
            starts.values_mut().for_each(|all| all.sort_unstable());
            let earlier = |part: &Part| {
                let all =
                    starts.get(&(role_of(&part.volume).map(str::to_owned), part.facts.pod_type()?.into()))?;
                let limit_ms = all[(all.len() - 1) / 2];
                let chosen = &part.backup.as_ref().filter(|it| it.record.time_ms > limit_ms)?.record;
                let mut same = self
                    .items
                    .get(&chosen.name)?
                    .good()
                    .filter(|it| it.record.volume.uid == chosen.volume.uid);
                same.find(|it| it.record.time_ms <= limit_ms).cloned()
            };
            let mut is_aligned = true;
            for part in parts.iter_mut().filter(|it| it.archive.is_none()) {
                if let Some(backup) = earlier(part) {
                    (part.backup, is_aligned) = (Some(backup), false);
                    changed.insert(part.volume.clone());
                }
            }
            if is_aligned {
                return changed;
            }
        }
    }
}
