//! The secrets that a manifest supplies.
//!
//! Each value is first stored as a hidden copy that belongs to its revision, and is published under its name once the revision
//! is accepted. Until the services that use it are replaced, their definitions are launched with a copy of the former value.
//! If they never are, that value is published again.

use std::collections::{BTreeMap, BTreeSet};

use proffer_deployments::Desired;
use proffer_marathon::{PathId, Spec, labels};
use serde::{Deserialize, Serialize};

use crate::{Action, Manifest, Revision};

/// The value that a revision has for a secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Supplied {
    /// The name of its hidden copy.
    pub copy: String,
    pub digest: String,
}

/// The secrets of a revision, by their names in the project's role.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Secrets {
    pub supplied: BTreeMap<String, Supplied>,
    /// Those that have yet to get their value. Each has a copy of the present one, unless it is new.
    pub unpublished: BTreeMap<String, Option<String>>,
    pub(crate) displaced: BTreeMap<String, Displaced>,
}

/// The copies of a secret's former values. They pass from one unfinished revision to the next.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Displaced {
    /// The value before the first of these revisions.
    first: String,
    /// For the definitions with each content label, which covers the values of their secrets.
    by_content: BTreeMap<String, String>,
    /// The values that these revisions may have published. Any other is from a later `secret put`.
    published: BTreeSet<String>,
    /// The last of them, unless a newer one may have been published without a record. Its definitions get the secret itself,
    /// so that a `secret put` can correct it.
    current: Option<String>,
}

fn content(spec: &Spec) -> &str {
    spec.labels().get(labels::CONTENT).map_or("", String::as_str)
}

/// Whether a definition refers to the secret `name` of `role`.
pub fn uses_secret(spec: &Spec, role: &str, name: &str) -> bool {
    spec.secrets().values().any(|it| match it.source.trim_start_matches('/').rsplit_once('/') {
        Some(source) => source == (role, name),
        None => it.source == name && spec.id().top().name() == role,
    })
}

impl Secrets {
    /// Notes what the running definitions need, before anything is published.
    pub(crate) fn displace(&mut self, group: &PathId, manifest: &Manifest, desired: &Desired) {
        let team = group.top();
        let current = desired.tree().services_in(group).map(|it| &**it);
        let all = current.chain(desired.earlier_configurations()).map(|it| &it.spec);
        let all = Vec::from_iter(all.filter(|it| it.id().parent() == *group));
        for (name, Supplied { copy, .. }) in &self.supplied {
            let is_user = |spec: &&Spec| uses_secret(spec, team.name(), name);
            if let Some(Some(former)) = self.unpublished.get(name) {
                let new = || Displaced { first: former.clone(), ..Displaced::default() };
                let entry = self.displaced.entry(name.clone()).or_insert_with(new);
                for spec in all.iter().copied().filter(is_user) {
                    entry.by_content.entry(content(spec).into()).or_insert_with(|| former.clone());
                }
            }
            if let Some(entry) = self.displaced.get_mut(name) {
                entry.published.insert(copy.clone());
                let users = manifest.apps().map(|(_, it)| it).filter(is_user);
                entry.by_content.extend(users.map(|it| (content(it).into(), copy.clone())));
                entry.current = (!self.unpublished.contains_key(name)).then(|| copy.clone());
            }
        }
    }

    /// The copy that the tasks of a definition get in place of the secret `name`.
    pub(crate) fn copy_for(&self, spec: &Spec, name: &str) -> Option<&String> {
        let entry = self.displaced.get(name)?;
        entry.by_content.get(content(spec)).filter(|copy| Some(*copy) != entry.current.as_ref())
    }

    pub(crate) fn record_published(&mut self, name: &str) {
        self.unpublished.remove(name);
        if let Some((entry, supplied)) = self.displaced.get_mut(name).zip(self.supplied.get(name)) {
            entry.current = Some(supplied.copy.clone());
        }
    }

    /// The names of all copies that it refers to.
    pub(crate) fn copies(&self) -> impl Iterator<Item = &String> {
        let displaced = self.displaced.values();
        let former = displaced.flat_map(|it| it.by_content.values().chain(&it.published).chain([&it.first]));
        former.chain(self.supplied.values().map(|it| &it.copy))
    }
}

/// What becomes of the former values once no revision is active.
pub(crate) fn plan(group: &PathId, revision: &Revision, desired: &Desired) -> Option<Action> {
    let team = group.top();
    revision.secrets.displaced.iter().find_map(|(name, entry)| {
        let members = desired.tree().services_in(group).filter(|it| it.id().parent() == *group);
        let users = Vec::from_iter(members.filter(|it| uses_secret(&it.spec, team.name(), name)));
        if users.iter().any(|it| desired.deployment_of(it.id()).is_some()) {
            return None;
        }
        let former = Vec::from_iter(users.iter().filter_map(|it| revision.secrets.copy_for(&it.spec, name)));
        let restore = if revision.has_worked || (former.is_empty() && !users.is_empty()) {
            None
        } else if revision.watch.is_some()
            || former.len() < users.len()
            || former.windows(2).any(|it| it[0] != it[1])
        {
            // After a partial release, the copies stay in use until a later revision works.
            return None;
        } else {
            Some(former.first().copied().unwrap_or(&entry.first).clone())
        };
        Some(Action::SettleSecret { name: name.clone(), restore, published: entry.published.clone() })
    })
}
