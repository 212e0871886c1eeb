//! Which services and jobs belong to a named set, and which it prunes. Only the ids of services start with a slash.

use std::collections::{BTreeMap, BTreeSet};

use proffer_marathon::{PathId, labels};
use serde_json::Value;

use crate::{Observed, Set, parents_first};

#[derive(Debug)]
struct Member {
    role: String,
    set: Option<String>,
    /// The jobs that it depends on.
    parents: Vec<String>,
}

/// The services and jobs that an author sees.
#[derive(Debug)]
pub struct Members(BTreeMap<String, Member>);

/// The set that each service and job has after an `apply`, if any.
#[derive(Debug, Default)]
pub struct Assignment(BTreeMap<String, String>);

fn title(id: &str) -> String {
    if id.starts_with('/') { id.into() } else { format!("job {id}") }
}

impl Members {
    pub fn of(observed: Observed<'_>, sees: impl Fn(&str) -> bool) -> Self {
        let services = observed.desired.tree().services().values().map(|it| {
            let set = it.spec.labels().get(labels::SET).cloned();
            (it.id().to_string(), Member { role: it.spec.role().into(), set, parents: Vec::new() })
        });
        let jobs = observed.jobs.all().map(|it| {
            let job = &it.record.definition.job;
            let (set, parents) =
                (job.labels.get(labels::SET).cloned(), job.parents().map(Into::into).collect());
            (job.id.clone(), Member { role: it.role().to_string(), set, parents })
        });
        Self(services.chain(jobs).filter(|(_, it)| sees(&it.role)).collect())
    }

    /// # Errors
    /// One of `ids` belongs to another set.
    pub fn assign(
        &self,
        ids: &BTreeSet<String>,
        (name, adopts): (&Option<String>, bool),
        warnings: &mut Vec<String>,
    ) -> Result<Assignment, String> {
        let mut sets = BTreeMap::new();
        for id in ids {
            match self.0.get(id).filter(|_| !adopts).map_or(name, |it| &it.set) {
                Some(other) if name.as_ref().is_some_and(|it| it != other) => {
                    return Err(format!("{id} belongs to the set {other}"));
                }
                Some(set) => _ = sets.insert(id.clone(), set.clone()),
                None => warnings.extend(name.as_ref().map(|_| {
                    format!(
                        "{} was not created by this set, and will never be pruned; --adopt adds it",
                        title(id)
                    )
                })),
            }
        }
        Ok(Assignment(sets))
    }

    /// The members of the set that are not in `kept`, each with its role. There are none unless it prunes.
    pub fn departed<'a>(
        &'a self,
        set: &'a Set,
        kept: &'a BTreeSet<String>,
    ) -> impl Iterator<Item = (&'a String, &'a str)> {
        let is_own = |it: &Member| set.prunes && set.name.is_some() && it.set == set.name;
        self.0
            .iter()
            .filter(move |(id, it)| is_own(it) && !kept.contains(*id))
            .map(|(id, it)| (id, &*it.role))
    }

    /// The departed members that are removed, children first.
    ///
    /// # Errors
    /// A job that stays depends on one of them.
    pub fn pruned(
        &self,
        set: &Set,
        kept: &BTreeSet<String>,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<String>, String> {
        let mut pruned = BTreeMap::new();
        for (id, role) in self.departed(set, kept) {
            if set.covers(role) {
                pruned.insert(id.clone(), self.0[id].parents.clone());
            } else {
                let kind = if id.starts_with('/') { "service" } else { "job" };
                warnings.push(format!(
                    "{id} is not pruned, because no file uses its role {role}; `proffer {kind} remove {id}` removes it"
                ));
            }
        }
        let defined = BTreeSet::from_iter(set.jobs.iter().map(|(job, _)| &job.id));
        let staying = self.0.iter().filter(|(id, _)| !pruned.contains_key(*id) && !defined.contains(id));
        let staying = staying.flat_map(|(id, it)| it.parents.iter().map(move |parent| (id, parent.as_str())));
        let new = set.jobs.iter().flat_map(|(job, _)| job.parents().map(move |parent| (&job.id, parent)));
        match staying.chain(new).find(|(_, parent)| pruned.contains_key(*parent)) {
            Some((child, parent)) => {
                Err(format!("the job {parent} cannot be pruned, because {child} depends on it"))
            }
            None => Ok(parents_first(pruned).into_iter().rev().collect()),
        }
    }
}

impl Assignment {
    /// Labels the apps and pods in a document.
    pub fn label_services(&self, value: &mut Value, base: &PathId) {
        let id =
            value["id"].as_str().and_then(|it| PathId::parse(it, base).ok()).unwrap_or_else(|| base.clone());
        self.label(value, id.as_str());
        if let Value::Array(documents) = value {
            documents.iter_mut().for_each(|it| self.label_services(it, base));
        }
        for (key, inner) in value.as_object_mut().into_iter().flatten() {
            match (key.as_str(), inner) {
                ("apps" | "pods" | "groups", Value::Array(list)) => {
                    list.iter_mut().for_each(|it| self.label_services(it, &id));
                }
                ("app" | "spec", wrapped) => self.label_services(wrapped, base),
                _ => {}
            }
        }
    }

    pub fn label_job(&self, job: &mut Value) {
        let id = job["id"].as_str().unwrap_or_default().to_owned();
        self.label(job, &id);
    }

    fn label(&self, definition: &mut Value, id: &str) {
        // Parsing refuses labels of another type.
        let has_room =
            definition.is_object() && (definition["labels"].is_null() || definition["labels"].is_object());
        if let Some(set) = self.0.get(id).filter(|_| has_room) {
            definition["labels"][labels::SET] = set.as_str().into();
        }
    }
}
