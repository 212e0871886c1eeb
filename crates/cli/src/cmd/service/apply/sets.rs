//! Decides which services and jobs belong to a named set, and which it prunes. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use proffer_marathon::{PathId, labels};
use serde_json::Value;

use crate::args::apply::ApplyArgs;
use crate::fail::{Code, Failure};
use crate::render::text::clean;

/// A service or job in the cluster.
pub(super) struct Member {
    pub(super) role: String,
    pub(super) set: Option<String>,
    /// The jobs that it depends on.
    pub(super) parents: Vec<String>,
}

pub(super) type Members = BTreeMap<String, Member>;

/// The set that each of `ids` has afterwards, if any.
pub(super) fn assign<'a>(
    ids: impl Iterator<Item = &'a String>,
    existing: &Members,
    args: &ApplyArgs,
) -> Result<BTreeMap<String, String>, Failure> {
    let mut sets = BTreeMap::new();
    for id in ids {
        let set = existing.get(id).filter(|_| !args.adopt).map_or(&args.set, |it| &it.set);
        if let Some(other) = set.as_ref().filter(|_| args.set.is_some() && *set != args.set) {
            return Err(Failure::new(Code::Conflict, format!("{id} belongs to the set {}", clean(other)))
                .next("--adopt moves it to this set"));
        }
        sets.extend(set.clone().map(|set| (id.clone(), set)));
    }
    Ok(sets)
}

/// Labels the apps and pods in a document.
pub(super) fn label_services(value: &mut Value, base: &PathId, sets: &BTreeMap<String, String>) {
    let id = value["id"].as_str().and_then(|it| PathId::parse(it, base).ok()).unwrap_or_else(|| base.clone());
    label(value, sets.get(id.as_str()));
    for (key, inner) in value.as_object_mut().into_iter().flatten() {
        match (key.as_str(), inner) {
            ("apps" | "pods" | "groups", Value::Array(list)) => {
                list.iter_mut().for_each(|it| label_services(it, &id, sets))
            }
            ("app" | "spec", wrapped) => label_services(wrapped, base, sets),
            _ => {}
        }
    }
}

pub(super) fn label(definition: &mut Value, set: Option<&String>) {
    // The daemon refuses labels of another type.
    if let Some(set) = set.filter(|_| {
        definition.is_object() && (definition["labels"].is_null() || definition["labels"].is_object())
    }) {
        definition["labels"][labels::SET] = set.as_str().into();
    }
}

/// Whether files that use `roles` speak for `role`. Teams may choose the same name for their sets.
pub(super) fn covers(roles: &BTreeSet<String>, role: &str) -> bool {
    const DEFAULTS: [&str; 2] = ["services", "jobs"];
    roles.contains(role) || (DEFAULTS.contains(&role) && DEFAULTS.iter().any(|it| roles.contains(*it)))
}
