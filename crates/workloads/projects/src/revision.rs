//! An accepted manifest, and what has happened to it.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_marathon::project::{Rollout, RolloutRequest};
use proffer_marathon::status::Changed;
use proffer_marathon::{Invalid, PathId, Spec, Tree, Version};
use proffer_types::{canonical, text};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::handover::Suspension;
use crate::{Manifest, Stage, Work};

/// Release 0.5 reads and writes this record too, until an upgrade is finished.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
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
    #[serde(default)]
    pub(crate) suspended: BTreeMap<PathId, Suspension>,
}

/// A request to deploy a project.
#[derive(Debug, Default)]
pub struct Submission {
    pub request: RolloutRequest,
    pub author: String,
    pub force: bool,
    pub generation: u16,
}

/// A fact about the current stage.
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
    Complete,
    Failed(String),
    /// These suspended services need not be resumed.
    Released(Vec<PathId>),
}

impl Revision {
    /// # Errors
    /// The request is no valid [`Manifest`].
    pub fn new(group: &PathId, submission: Submission) -> Result<Self, Invalid> {
        let Submission { request, author, force, generation } = submission;
        Ok(Self {
            status: Rollout { author, steps: request.steps.len(), ..Rollout::default() },
            manifest: Arc::new(Manifest::parse(group, &request)?),
            digest: text::hex(&canonical::digest(&json!([request.steps, request.optional]).to_string())),
            request: Arc::new(request),
            force,
            generation,
            ..Self::default()
        })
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
        !self.status.is_active() && self.suspended.is_empty()
    }

    pub(crate) fn record(&mut self, fact: Fact) {
        match fact {
            Fact::Defined { last_run, warning } => {
                self.last_run = Some(last_run);
                self.status.warnings.extend(warning);
            }
            Fact::Started { job, run } => _ = self.status.runs.insert(self.status.done, (job, run)),
            Fact::Notice(text) => self.status.warnings.push(text),
            Fact::Complete => (self.status.done, self.last_run) = (self.status.done + 1, None),
            Fact::Failed(why) => self.status.error = Some(why),
            Fact::Released(ids) => ids.iter().for_each(|id| _ = self.suspended.remove(id)),
        }
        if self.status.done == self.status.steps {
            // A job has taken their volumes, so there is no successor to wait for.
            let jobs = self.manifest.stages.iter().filter(|it| matches!(it.work, Work::Job(_)));
            jobs.flat_map(|it| &it.suspend).for_each(|id| _ = self.suspended.remove(id));
        }
        if !self.status.is_active() {
            (self.request, self.manifest, self.deployed) = Default::default();
        }
    }

    /// Records that the services of the current stage are in `tree`. Nothing waits for those of the last one.
    pub(crate) fn record_deployment(&mut self, tree: &Tree, changed: Changed) {
        let own = self.stage().into_iter().flat_map(|it| it.work.specs()).filter_map(|it| tree.get(it.id()));
        self.deployed =
            own.map(|it| (it.id().clone(), (it.last_config_change_at, it.spec.instances() > 0))).collect();
        self.suspended.retain(|id, _| self.deployed.get(id).is_none_or(|(_, has_instances)| *has_instances));
        self.status.changes.insert(self.status.done, changed);
        if self.status.done + 1 == self.status.steps {
            self.record(Fact::Complete);
        }
    }
}
