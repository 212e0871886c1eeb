//! The stored form of a job: its record, each of its runs, and each version of its definition that one of them uses.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::{Definition, Entry, Record, Run, Zones};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Key<'a> {
    Record,
    Run(&'a str),
    Version(u64),
}

#[derive(Clone, Copy)]
enum Part<'a> {
    Record(&'a Record),
    Run(&'a Run),
    Definition(&'a Definition),
}

impl Part<'_> {
    fn is(self, other: Self) -> bool {
        match (self, other) {
            (Self::Record(one), Self::Record(other)) => std::ptr::eq(one, other),
            (Self::Run(one), Self::Run(other)) => std::ptr::eq(one, other),
            (Self::Definition(one), Self::Definition(other)) => std::ptr::eq(one, other),
            _ => false,
        }
    }

    fn encode(self) -> Vec<u8> {
        let encoded = match self {
            Self::Record(record) => serde_json::to_vec(record),
            Self::Run(run) => serde_json::to_vec(run),
            Self::Definition(definition) => serde_json::to_vec(definition),
        };
        encoded.expect("all keys are strings or numbers")
    }
}

fn parts(entry: Option<&Entry>) -> BTreeMap<Key<'_>, Part<'_>> {
    let Some(entry) = entry else { return BTreeMap::new() };
    let in_use = entry.active.iter().filter_map(|run| Some((run.version, run.definition.as_ref()?)));
    let versions = in_use.chain([(entry.record.version, &entry.record.definition)]);
    (entry.runs().map(|run| (Key::Run(&run.id), Part::Run(run))))
        .chain(versions.map(|(version, definition)| (Key::Version(version), Part::Definition(definition))))
        .chain([(Key::Record, Part::Record(&entry.record))])
        .collect()
}

/// What to write, or with `None` to delete, so that `new` replaces `old`. The names are `record`, `run/ID` and
/// `version/NUMBER`. All of it must be written at once.
pub fn writes(old: Option<&Entry>, new: Option<&Entry>) -> Vec<(String, Option<Vec<u8>>)> {
    let (old, new) = (parts(old), parts(new));
    let changed = new.iter().filter(|(key, part)| !old.get(key).is_some_and(|old| old.is(**part)));
    let removed = old.keys().filter(|key| !new.contains_key(key)).map(|key| (key, None));
    let name = |key: &Key| match key {
        Key::Record => "record".to_owned(),
        Key::Run(id) => format!("run/{id}"),
        Key::Version(number) => format!("version/{number}"),
    };
    let all = removed.chain(changed.map(|(key, part)| (key, Some(part.encode()))));
    all.map(|(key, value)| (name(key), value)).collect()
}

impl Entry {
    /// From the values that [`writes`] has produced, by name.
    pub fn load(values: &BTreeMap<String, Vec<u8>>, zones: &Zones) -> Result<Self, String> {
        fn decode<T: serde::de::DeserializeOwned>(name: &str, value: Option<&Vec<u8>>) -> Result<T, String> {
            let value = value.ok_or_else(|| format!("{name} is missing"))?;
            serde_json::from_slice(value).map_err(|error| format!("{name}: {error}"))
        }
        let mut versions: BTreeMap<u64, Arc<Definition>> = BTreeMap::new();
        let mut version = |number: u64| {
            let name = format!("version/{number}");
            let decoded = versions.remove(&number).map_or_else(|| decode(&name, values.get(&name)), Ok)?;
            Ok::<_, String>(Arc::clone(versions.entry(number).or_insert(decoded)))
        };
        let mut record: Record = decode("record", values.get("record"))?;
        record.definition = version(record.version)?;
        record.schedules.iter_mut().for_each(|schedule| schedule.prepare(zones));
        let (mut active, mut history) = (Vec::new(), Vec::new());
        for (name, value) in values.iter().filter(|(name, _)| name.starts_with("run/")) {
            let run: Run = decode(name, Some(value))?;
            match run.ended_ms {
                Some(_) => history.push(Arc::new(run)),
                None => active.push(Arc::new(Run { definition: Some(version(run.version)?), ..run })),
            }
        }
        active.sort_by_key(|run| run.number);
        history.sort_by_key(|run| std::cmp::Reverse((run.ended_ms, run.number)));
        Ok(Self { record: Arc::new(record), active, history: history.into() })
    }

    /// Whether it has a definition, schedule or run that `old` lacks. Other changes must always be stored.
    pub fn extends(&self, old: Option<&Self>) -> bool {
        let extent =
            |Self { record, .. }: &Self| [record.version, record.runs, record.schedules.len() as u64];
        old.is_none_or(|old| extent(self).iter().zip(extent(old)).any(|(new, old)| *new > old))
    }
}
