//! The records of services.
//!
//! | Key | Value |
//! |---|---|
//! | `state/service:a_b` | the current version of `/a/b`, and the list of its earlier ones |
//! | `state/group:a` | the settings of the group `/a` |
//! | `state/…` | the planner's records: deployments, backoff, configurations still in use |
//! | `history/a_b/TIME` | an earlier version, read only on request |

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_deployments::Desired;
use proffer_marathon::{Options, PathId, Service, Tree};
use serde::{Deserialize, Serialize};

use super::{Backend, Batch, Error, Store, decode, encode, record, unreadable};

const STATE: &str = "state/";
pub(super) const HISTORY: &str = "history/";
/// How many versions of a service are stored, with the current one.
pub const VERSIONS_MAX: usize = 50;

/// The time and the stored size of each earlier version, oldest first.
type History = Vec<(u64, usize)>;

#[derive(Serialize, Deserialize)]
struct StoredService {
    service: Service,
    history: History,
}

pub(crate) async fn load(store: &Store<impl Backend>, options: Options) -> Result<Desired, Error> {
    let count = |key: &str, bytes| store.ledger().set(key.to_owned(), team_of_key(key), bytes);
    let (mut services, mut groups, mut others) = (Vec::new(), Vec::new(), Vec::new());
    for (key, stored) in record::join(store.backend.get(STATE).await?) {
        let value = record::unpack(&key, &stored)?;
        let name = &key[STATE.len()..];
        if name.starts_with("service:") {
            let StoredService { service, history } = decode(&key, &value)?;
            for (time, bytes) in &history {
                count(&history_key(service.id(), *time), *bytes);
            }
            services.push(Arc::new(service));
        } else if let Some(id) = name.strip_prefix("group:") {
            let id = PathId::from_safe(id).map_err(|why| unreadable(&key, why))?;
            groups.push((id, decode(&key, &value)?));
        } else {
            others.push((name.to_owned(), value));
        }
        count(&key, stored.len());
    }
    Desired::load(Tree::from_parts(services, groups), options, others).map_err(|why| unreadable(STATE, why))
}

#[cfg(test)]
pub(crate) async fn commit(
    store: &Store<impl Backend>,
    old: &Desired,
    new: &Desired,
    is_by_user: bool,
) -> Result<(), Error> {
    changes(store, old, new, is_by_user)?.commit().await
}

/// The batch that replaces the stored state `old` by `new`. The planner's own changes may exceed a team's share.
pub(super) fn changes<'a, B: Backend>(
    store: &'a Store<B>,
    old: &Desired,
    new: &Desired,
    is_by_user: bool,
) -> Result<Batch<'a, B>, Error> {
    let (mut batch, mut authors) = (store.batch(), BTreeSet::new());
    let before = batch.used.clone();
    let mut records = new.writes_since(old);
    // A removal changes the versions of groups, and must always be possible.
    let is_authored = |name: &str| {
        let group = name.strip_prefix("group:").and_then(|id| PathId::from_safe(id).ok());
        let is_new = |id: PathId| {
            let dependencies =
                |desired: &Desired| desired.tree().group(&id).map(|it| it.dependencies.clone());
            dependencies(old) != dependencies(new)
        };
        name.starts_with("service:") || group.is_some_and(is_new)
    };
    if !new.same_tree(old) {
        let (stored, old, new) = (old, old.tree(), new.tree());
        for id in new.changed_since(old) {
            let history = archive(&mut batch, &id, old.get(&id), new.get(&id), stored.is_incomplete(&id));
            let stored = |service: &Arc<Service>| {
                encode(&StoredService { service: Service::clone(service), history: history.clone() })
            };
            records.push((format!("service:{}", id.safe()), new.get(&id).map(stored)));
        }
        let added = new.groups().keys().filter(|id| old.group(id).is_none());
        for id in old.groups().keys().filter(|id| old.group(id) != new.group(id)).chain(added) {
            records.push((format!("group:{}", id.safe()), new.group(id).map(encode)));
        }
    }
    for (name, value) in records {
        let key = format!("{STATE}{name}");
        if is_by_user && value.is_some() && is_authored(&name) {
            authors.insert(team_of_key(&key).to_owned());
        }
        batch.set(key.clone(), team_of_key(&key), &value.as_deref().map(record::pack).unwrap_or_default());
    }
    authors.iter().try_for_each(|team| batch.used.check(&before, team))?;
    Ok(batch)
}

/// Adds the replaced version of a service to its history, and deletes the versions that are no longer kept.
fn archive(
    batch: &mut Batch<'_, impl Backend>,
    id: &PathId,
    old: Option<&Arc<Service>>,
    new: Option<&Arc<Service>>,
    is_incomplete: bool,
) -> History {
    let prefix = format!("{HISTORY}{}/", id.safe());
    let version = |(key, it): (&String, &(_, usize))| Some((key.strip_prefix(&prefix)?.parse().ok()?, it.1));
    let mut history =
        History::from_iter(batch.store.ledger().records.range(prefix.clone()..).map_while(version));
    let replaced = old.filter(|old| {
        let is_latest = history.last().is_none_or(|(time, _)| *time < old.version.0);
        is_latest && new.is_some_and(|new| new.version != old.version)
    });
    let kept = if new.is_some() { VERSIONS_MAX - 1 - usize::from(replaced.is_some()) } else { 0 };
    // A team that holds much gives up the oldest versions, so that history never fills the store.
    let team = team_of_key(&prefix);
    while !history.is_empty() && (history.len() > kept || batch.used.is_large(team)) {
        batch.set(history_key(id, history.remove(0).0), team, &[]);
    }
    if let Some(old) = replaced {
        let packed = record::pack(&encode(&Service { is_incomplete, ..Service::clone(old) }));
        batch.set(history_key(id, old.version.0), team, &packed);
        history.push((old.version.0, packed.len()));
    }
    history
}

/// The earlier versions of a service, oldest first.
pub(crate) async fn history(backend: &impl Backend, id: &PathId) -> Result<Vec<Arc<Service>>, Error> {
    let read = |(key, stored): (String, Vec<u8>)| decode(&key, &record::unpack(&key, &stored)?).map(Arc::new);
    record::join(backend.get(&format!("{HISTORY}{}/", id.safe())).await?).into_iter().map(read).collect()
}

fn history_key(id: &PathId, time: u64) -> String {
    format!("{HISTORY}{}/{time:015}", id.safe())
}

/// The team of a key: the top-level group in it, which on a secured cluster is the role.
fn team_of_key(key: &str) -> &str {
    let (id, is_group) = match key.split_once('/') {
        Some(("history", rest)) => (rest.split('/').next(), false),
        Some((_, rest)) if !rest.starts_with("deploy:") => {
            (rest.split(':').nth(1), rest.starts_with("group:"))
        }
        _ => (None, false),
    };
    id.map_or("", |id| id.split_once('_').map_or(if is_group { id } else { "services" }, |(top, _)| top))
}
