//! `depends_on`: which services are jobs, and the order of a deployment.

use std::collections::{BTreeMap, BTreeSet};

use crate::command::has_health_check;
use crate::field::{Field, quote, short};
use crate::keys;

pub(crate) type Services<'a> = BTreeMap<&'a str, Field<'a>>;

/// The dependencies among the active services, by their names in the file.
#[derive(Default)]
pub(crate) struct Graph<'a> {
    pub(crate) needs: BTreeMap<&'a str, BTreeSet<&'a str>>,
    /// The services, each with a dependency whose health check it waits for.
    pub(crate) awaits_health: BTreeSet<(&'a str, &'a str)>,
    /// The services whose completion another one waits for.
    pub(crate) jobs: BTreeSet<&'a str>,
    /// Those whose success another one requires.
    pub(crate) required: BTreeSet<&'a str>,
    /// The services, each with a dependency whose update restarts it.
    pub(crate) follows: BTreeSet<(&'a str, &'a str)>,
}

/// A step of [`crate::Project::steps`], by name.
pub(crate) enum Stage<'a> {
    Apps(Vec<&'a str>),
    Job(&'a str),
}

/// The entries of `links`, each with its service and its alias.
pub(crate) fn links<'a>(service: &Field<'a>) -> Vec<(Field<'a>, String, String)> {
    let link = |item: Field<'a>| {
        let text = item.required("SERVICE or SERVICE:ALIAS")?;
        let (target, alias) = text.split_once(':').unwrap_or((&text, &text));
        Some((item, target.to_owned(), alias.to_owned()))
    };
    service.get("links").items().into_iter().filter_map(link).collect()
}

impl<'a> Graph<'a> {
    /// `all` is the mapping that also has the inactive services.
    pub(crate) fn new(active: &Services<'a>, all: &Field<'a>) -> Self {
        let mut graph = Self::default();
        let find = |field: &Field<'_>, name: &str, is_required: bool| {
            let found = active.get_key_value(name);
            if found.is_none() && !all.has(name) {
                field.refuse(format!("there is no service {}", quote(name)), "correct the name");
            } else if found.is_none() && is_required {
                field.refuse(format!("{} is in no active profile", quote(name)), "add --profile");
            }
            found
        };
        for (&name, service) in active {
            let needs = graph.needs.entry(name).or_default();
            for (link, target, _) in links(service) {
                needs.extend(find(&link, &target, true).map(|(target, _)| *target));
            }
            for (target, field) in service.get("depends_on").entries() {
                keys::DEPENDENCY.check(&field);
                let is_required = field.get("required").flag() != Some(false);
                let Some((_, other)) = find(&field, target, is_required) else { continue };
                needs.insert(target);
                graph.follows.extend((field.get("restart").flag() == Some(true)).then_some((name, target)));
                let condition = field.get("condition");
                match condition.text().as_deref() {
                    None | Some("service_started") => {}
                    Some("service_healthy") if has_health_check(other) => {
                        graph.awaits_health.insert((name, target));
                    }
                    Some("service_healthy") => condition
                        .warn(format!("waits only until {} runs: it has no healthcheck", short(target))),
                    Some("service_completed_successfully") => {
                        graph.jobs.insert(target);
                        graph.required.extend(is_required.then_some(target));
                    }
                    Some(other) => condition.refuse(
                        format!("{} is not valid", quote(other)),
                        "write service_started, service_healthy or service_completed_successfully",
                    ),
                }
            }
        }
        graph
    }

    /// Each job after the apps that it needs, and then all other apps. Refuses a cycle.
    pub(crate) fn stages(&self, all: &Field<'_>) -> Vec<Stage<'a>> {
        let (mut done, mut stages, mut apps) = (BTreeSet::new(), Vec::new(), Vec::new());
        for &start in self.jobs.iter().chain(self.needs.keys()) {
            let mut trail =
                Vec::from_iter((!done.contains(start)).then(|| (start, self.needs[start].iter())));
            while let Some((name, rest)) = trail.last_mut() {
                let name = *name;
                match rest.find(|next| !done.contains(**next)) {
                    Some(&next) => match trail.iter().position(|(name, _)| *name == next) {
                        Some(from) => {
                            let names = trail[from..].iter().map(|(name, _)| *name).chain([next]);
                            let cause =
                                format!("forms a cycle: {}", short(&Vec::from_iter(names).join(" -> ")));
                            all.get(name).get("depends_on").refuse(cause, "remove one of these dependencies");
                        }
                        None => trail.push((next, self.needs[next].iter())),
                    },
                    None => {
                        trail.pop();
                        done.insert(name);
                        if self.jobs.contains(name) {
                            stages.extend((!apps.is_empty()).then(|| Stage::Apps(std::mem::take(&mut apps))));
                            stages.push(Stage::Job(name));
                        } else {
                            apps.push(name);
                        }
                    }
                }
            }
        }
        stages.extend((!apps.is_empty()).then_some(Stage::Apps(apps)));
        stages
    }
}
