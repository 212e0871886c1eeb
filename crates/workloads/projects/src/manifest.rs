//! What a revision deploys, and in which order.

use std::collections::BTreeSet;

use proffer_jobs::{Definition, Job, Schedule, Zones, parse_job};
use proffer_marathon::project::{RolloutRequest, Step};
use proffer_marathon::{GroupSettings, Invalid, PathId, Spec, Warning, parse_document};
use proffer_types::Role;
use serde_json::json;

use crate::Set;
use crate::bridges::is_bridge;

/// Valid definitions. Those of a project are all in its group.
#[derive(Debug, Default)]
pub struct Manifest {
    /// Each must be complete before the next begins.
    pub stages: Vec<Stage>,
    /// Every service that it deploys, suspends or removes.
    pub(crate) services: BTreeSet<PathId>,
    /// The settings of the groups in a set's files.
    pub groups: Vec<GroupSettings>,
}

/// One deployment or one run, with the services that must make way for it.
#[derive(Debug)]
pub struct Stage {
    pub work: Work,
    /// The services that stop first, because this stage takes their volumes.
    pub suspend: Vec<PathId>,
    /// The services whose ports or host directories it takes.
    pub remove: Vec<PathId>,
}

/// What a stage starts. The warnings are those of its definitions.
#[derive(Debug)]
pub enum Work {
    Services(Vec<Spec>, Vec<Warning>),
    Job(Box<Migration>),
    /// In a set: the turn of a project's own revision.
    Project(PathId),
    /// In a set: jobs that are stored, and not run.
    Definitions(Vec<(Job, Vec<Schedule>)>),
}

/// A job that runs once for each revision.
#[derive(Debug)]
pub struct Migration {
    pub definition: Definition,
    pub schedules: Vec<Schedule>,
    pub(crate) may_fail: bool,
}

impl Work {
    /// Its services, or its job in the form of a service.
    pub fn specs(&self) -> &[Spec] {
        match self {
            Self::Services(specs, _) => specs,
            Self::Job(job) => job.definition.meaning().map_or(&[], |(spec, _)| std::slice::from_ref(spec)),
            Self::Project(_) | Self::Definitions(_) => &[],
        }
    }
}

impl Manifest {
    /// # Errors
    /// A definition is invalid, repeated or outside `group`.
    pub fn parse(group: &PathId, request: &RolloutRequest) -> Result<Self, Invalid> {
        let role = Role::new(group.top().name()).map_err(|why| Invalid::rule("/id", why.to_string()))?;
        let mut manifest = Self::default();
        for (index, step) in request.steps.iter().enumerate() {
            let work = match step {
                Step::Deploy(apps) => {
                    let (document, warnings) = parse_document(&json!({"id": group, "apps": apps}))?;
                    for spec in &document.services {
                        let is_repeated = !manifest.services.insert(spec.id().clone());
                        if is_repeated && !manifest.ends_bridge(spec) {
                            return Err(Invalid::rule("/id", format!("{} is defined twice", spec.id())));
                        }
                    }
                    Work::Services(document.services, warnings)
                }
                Step::Run(job) => {
                    let parsed = parse_job(job, None, &Zones::none())?;
                    let definition = Definition::new(parsed.job, role.clone());
                    definition.meaning().map_err(Clone::clone)?;
                    let may_fail = request.optional.contains(&index);
                    Work::Job(Box::new(Migration { definition, schedules: parsed.schedules, may_fail }))
                }
            };
            manifest.push(work, request);
        }
        manifest.services.extend(request.suspend.keys().chain(request.remove.keys()).cloned());
        let defined = manifest.stages.iter().flat_map(|it| it.work.specs()).map(Spec::id);
        if let Some(id) = defined.chain(&manifest.services).find(|id| id.parent() != *group) {
            return Err(Invalid::rule("/id", format!("{id} must be in the group {group}")));
        }
        Ok(manifest)
    }

    /// # Errors
    /// A definition is invalid or repeated, or there is none.
    pub(crate) fn of_set(set: &Set, request: &RolloutRequest) -> Result<Self, Invalid> {
        let mut manifest = Self::default();
        set.projects.iter().for_each(|(group, _)| manifest.push(Work::Project(group.clone()), request));
        if !set.services.is_empty() {
            let (document, _) = parse_document(&json!(set.services))?;
            manifest.services.extend(document.services.iter().map(|it| it.id().clone()));
            manifest.groups = document.groups;
            manifest.push(Work::Services(document.services, Vec::new()), request);
        }
        if !set.jobs.is_empty() {
            manifest.push(Work::Definitions(set.jobs.clone()), request);
        }
        if manifest.stages.is_empty() {
            Err(Invalid::rule("/", "there is nothing to deploy"))
        } else {
            Ok(manifest)
        }
    }

    fn push(&mut self, work: Work, request: &RolloutRequest) {
        let [suspend, remove] = [&request.suspend, &request.remove].map(|all| {
            Vec::from_iter(
                all.iter().filter(|(_, stage)| **stage == self.stages.len()).map(|(id, _)| id.clone()),
            )
        });
        self.services.extend(suspend.iter().chain(&remove).cloned());
        self.stages.push(Stage { work, suspend, remove });
    }

    /// Whether `later` is the second half of a [`bridge`](crate::bridge).
    fn ends_bridge(&self, later: &Spec) -> bool {
        self.apps().filter(|(_, it)| it.id() == later.id()).all(|(_, it)| is_bridge(it, later))
    }

    /// The ids of the jobs that it runs or stores.
    pub(crate) fn jobs(&self) -> impl Iterator<Item = &String> {
        let stored = self.stages.iter().flat_map(|stage| match &stage.work {
            Work::Definitions(all) => all.as_slice(),
            _ => &[],
        });
        self.migrations().map(|it| &it.definition.job).chain(stored.map(|(job, _)| job)).map(|it| &it.id)
    }

    /// Its services, each with the index of its stage.
    pub fn apps(&self) -> impl Iterator<Item = (usize, &Spec)> {
        let stages = self.stages.iter().enumerate().filter(|(_, it)| matches!(it.work, Work::Services(..)));
        stages.flat_map(|(index, it)| it.work.specs().iter().map(move |spec| (index, spec)))
    }

    /// The first stage that changes the deployed service `old`, or mounts one of its volumes.
    pub fn taker(&self, old: &Spec) -> usize {
        let takes = |new: &Spec| {
            // The volumes of release 0.4 have no label.
            let is_its = |name: String| {
                old.mounts().any(|(own, _)| own == name) || old.claims().any(|it| !it.is_anonymous())
            };
            new.id() == old.id() || new.settings().mounts.iter().any(|it| is_its(it.full_name(old.role())))
        };
        // Jobs run beside a service in any update, so a rename need not stop it for them.
        let of_app = self.apps().find(|(_, it)| takes(it)).map(|(index, _)| index);
        of_app.or_else(|| self.stages.iter().position(|it| it.work.specs().iter().any(takes))).unwrap_or(0)
    }

    pub fn migrations(&self) -> impl Iterator<Item = &Migration> {
        self.stages.iter().filter_map(|stage| match &stage.work {
            Work::Job(job) => Some(&**job),
            _ => None,
        })
    }
}
