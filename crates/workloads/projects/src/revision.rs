//! An accepted manifest, and what has happened to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_marathon::project::{Prune, Rollout, RolloutRequest};
use proffer_marathon::status::Changed;
use proffer_marathon::{Invalid, PathId, Spec, Tree, Version};
use proffer_types::{canonical, text};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::handover::Suspension;
use crate::release::Watch;
use crate::{Manifest, Release, Secrets, Set, Stage, Work};

/// Release 0.5 reads and writes this record too, until an upgrade is finished.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Revision {
    pub status: Rollout,
    /// The source of `manifest`. Both are empty once the revision has ended.
    pub request: Arc<RolloutRequest>,
    #[serde(skip)]
    pub manifest: Arc<Manifest>,
    pub(crate) digest: String,
    pub force: bool,
    /// The masters' generation. After a restore, nobody knows which stages have run.
    pub(crate) generation: u16,
    /// The configurations that the current stage has deployed, and whether each has instances.
    pub(crate) deployed: BTreeMap<PathId, (Version, bool)>,
    /// The current stage's run is the first with a higher number.
    pub(crate) last_run: Option<u64>,
    /// The services that this revision or an earlier one has stopped, until a successor works.
    pub(crate) suspended: BTreeMap<PathId, Suspension>,
    /// Release 0.5 did not store it, and checked grants only at the submission.
    pub author: Option<Author>,
    pub secrets: Secrets,
    pub(crate) prune: Prune,
    /// What a rollback deploys, until the revision has ended.
    pub restores: Option<Arc<Release>>,
    pub(crate) restored_jobs: usize,
    /// Until it is known whether the revision works, and it has pruned.
    pub(crate) watch: Option<Watch>,
    pub(crate) has_worked: bool,
    pub(crate) was_refused: bool,
    /// `None` for a project. Release 0.5 does not read the records of sets.
    pub set: Option<Arc<Set>>,
    /// The set that this project belongs to, until its turn has come.
    pub(crate) awaited_set: Option<PathId>,
}

/// An account, root or an anonymous caller.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Author {
    pub name: String,
    /// The number of its `CallerKind`.
    pub kind: u32,
}

/// A request to deploy a project.
#[derive(Debug, Default)]
pub struct Submission {
    pub request: RolloutRequest,
    /// The author, for messages.
    pub shown_author: String,
    pub author: Option<Author>,
    pub force: bool,
    pub generation: u16,
    /// Whether it has all of the project. The client of release 0.5 stores the secrets itself, so its revisions are not kept.
    pub is_whole: bool,
    pub secrets: Secrets,
    pub prune: Prune,
    /// The ids of the services and jobs to prune.
    pub orphans: BTreeSet<String>,
    pub restores: Option<Arc<Release>>,
    pub set: Option<Set>,
}

/// A fact about a revision's progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fact {
    /// Its job is defined, and had this many runs then.
    Defined {
        last_run: u64,
        warning: Option<String>,
    },
    Started {
        job: String,
        run: String,
    },
    /// The reason for a wait.
    Notice(String),
    /// Its set has reached it.
    Opened,
    Complete,
    Failed(String),
    /// A step was refused, as when its author has lost a grant.
    Refused(String),
    /// These suspended services need not be resumed.
    Released(Vec<PathId>),
    Published(String),
    /// No definition needs a former value of this secret any more.
    Settled(String),
    /// With the reason if it was refused, which must not keep the services from being restored.
    JobRestored(Option<String>),
    Pruned(String),
    NotPruned(String),
    /// Its services will not work as it has deployed them.
    Abandoned(String),
    /// It has worked, and has nothing more to prune.
    Concluded,
}

pub(crate) fn parse(
    group: &PathId,
    request: &RolloutRequest,
    set: Option<&Set>,
) -> Result<Manifest, Invalid> {
    set.map_or_else(|| Manifest::parse(group, request), |set| Manifest::of_set(set, request))
}

impl Revision {
    /// # Errors
    /// The request is no valid [`Manifest`].
    pub fn new(group: &PathId, submission: Submission) -> Result<Self, Invalid> {
        let Submission { request, secrets, prune, restores, .. } = submission;
        let set = submission.set.map(Arc::new);
        let manifest = parse(group, &request, set.as_deref())?;
        let migrations = manifest.migrations().map(|it| &it.definition.job);
        let jobs = migrations.chain(restores.iter().flat_map(|it| &it.jobs).map(|(job, _)| job));
        let named = || manifest.apps().flat_map(|(_, it)| it.ports()).map(|it| it.service_port).collect();
        let chosen_ports = restores.as_ref().map_or_else(named, |it| it.chosen_ports.clone());
        let watch = Watch { jobs: jobs.map(|it| it.id.clone()).collect(), chosen_ports, ..Watch::default() };
        let values = Vec::from_iter(secrets.supplied.iter().map(|(name, it)| (name, &it.digest)));
        let restored = restores.as_ref().map(|it| it.id);
        let content = json!([request.steps, request.optional, request.pull, values, prune, restored]);
        Ok(Self {
            status: Rollout {
                author: submission.shown_author,
                steps: manifest.stages.len(),
                to_prune: submission.orphans,
                ..Rollout::default()
            },
            manifest: Arc::new(manifest),
            digest: text::hex(&canonical::digest(&content.to_string())),
            request: Arc::new(request),
            force: submission.force,
            generation: submission.generation,
            author: submission.author,
            watch: submission.is_whole.then_some(watch),
            secrets,
            prune,
            restores,
            set,
            ..Self::default()
        })
    }

    /// For messages.
    pub fn title(&self, group: &PathId) -> String {
        match self.set.as_ref().map(|it| &it.name) {
            None => format!("the project {group}"),
            Some(Some(name)) => format!("the set {name}"),
            Some(None) => "an earlier `proffer apply`".into(),
        }
    }

    /// Whether an account that sees those roles may read its status.
    pub fn is_visible(&self, group: &PathId, sees: impl Fn(&str) -> bool) -> bool {
        self.set.as_ref().map_or_else(|| sees(group.top().name()), |set| set.roles.iter().all(|it| sees(it)))
    }

    /// Why a step was refused after others had been performed. No failing service or job shows that.
    pub fn interruption(&self) -> Option<&str> {
        self.status.error.as_deref().filter(|_| self.was_refused && self.status.done > 0)
    }

    /// Whether it has yet to define or run this job.
    pub(crate) fn defines_job(&self, id: &str) -> bool {
        let restored = self.restores.iter().flat_map(|it| &it.jobs).map(|(job, _)| &job.id);
        self.manifest.jobs().chain(restored).any(|it| it == id)
    }

    /// The first incomplete stage, unless the revision has ended.
    pub fn stage(&self) -> Option<&Stage> {
        self.manifest.stages.get(self.status.done)
    }

    /// The definitions of the incomplete stages.
    pub fn pending(&self) -> impl Iterator<Item = &Spec> {
        self.manifest.stages.iter().skip(self.status.done).flat_map(|it| it.work.specs())
    }

    /// Whether the planner will never have anything to do for it.
    pub fn is_settled(&self) -> bool {
        !self.status.is_active()
            && self.suspended.is_empty()
            && self.secrets.displaced.is_empty()
            && self.watch.is_none()
    }

    pub(crate) fn record(&mut self, fact: Fact) {
        match fact {
            Fact::Defined { last_run, warning } => {
                self.last_run = Some(last_run);
                self.status.warnings.extend(warning);
            }
            Fact::Started { job, run } => _ = self.status.runs.insert(self.status.done, (job, run)),
            Fact::Notice(text) => self.status.warnings.push(text),
            Fact::Opened => self.awaited_set = None,
            Fact::Complete => (self.status.done, self.last_run) = (self.status.done + 1, None),
            Fact::Failed(why) => {
                (self.status.error, self.watch) = (Some(why), None);
                self.status.to_prune.clear();
            }
            Fact::Refused(why) => {
                self.was_refused = true;
                self.record(Fact::Failed(why));
            }
            Fact::Published(name) => self.secrets.record_published(&name),
            Fact::Settled(name) => _ = self.secrets.displaced.remove(&name),
            Fact::JobRestored(warning) => {
                self.restored_jobs += 1;
                self.status.warnings.extend(warning);
            }
            Fact::Pruned(id) => self.status.pruned.extend(self.status.to_prune.take(&id)),
            Fact::NotPruned(why) => self.stop_pruning(why),
            Fact::Abandoned(why) => {
                self.stop_pruning(why);
                self.watch = None;
            }
            Fact::Concluded => self.watch = None,
            Fact::Released(ids) => ids.iter().for_each(|id| _ = self.suspended.remove(id)),
        }
        if self.status.done == self.status.steps {
            // A job has taken their volumes, so there is no successor to wait for.
            let jobs = self.manifest.stages.iter().filter(|it| matches!(it.work, Work::Job(_)));
            jobs.flat_map(|it| &it.suspend).for_each(|id| _ = self.suspended.remove(id));
        }
        if !self.status.is_active() {
            (self.request, self.manifest, self.deployed, self.restores) = Default::default();
            self.secrets.unpublished.clear();
            if let Some(set) = self.set.as_mut().map(Arc::make_mut) {
                (set.services, set.jobs) = Default::default();
            }
        }
    }

    fn stop_pruning(&mut self, why: String) {
        if !std::mem::take(&mut self.status.to_prune).is_empty() {
            self.status.prune_error = Some(why);
        }
    }

    /// Records that the services of the current stage are in `tree`. Nothing waits for those of the last one.
    pub(crate) fn record_deployment(&mut self, tree: &Tree, changed: Changed) {
        let own = self.stage().into_iter().flat_map(|it| it.work.specs()).filter_map(|it| tree.get(it.id()));
        self.deployed =
            own.map(|it| (it.id().clone(), (it.last_config_change_at, it.spec.instances() > 0))).collect();
        self.suspended.retain(|id, _| self.deployed.get(id).is_none_or(|(_, has_instances)| *has_instances));
        if let Some(watch) = &mut self.watch {
            watch.services.extend(self.deployed.iter().map(|(id, (config, _))| (id.clone(), *config)));
        }
        self.status.changes.insert(self.status.done, changed);
        if self.status.done + 1 == self.status.steps {
            self.record(Fact::Complete);
        }
    }
}
