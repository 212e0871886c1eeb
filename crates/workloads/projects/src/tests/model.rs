//! The daemon and one agent, with the real planners of services and jobs. A task whose command starts with `bad` fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_cluster::testing::{Masters, agent, unreserved};
use proffer_cluster::{AgentId, NewVolume, Pools, port_ranges, quantities};
use proffer_deployments::project::Project;
use proffer_deployments::{
    Actual, Deployment, Desired, Group, Offer, Owner, Refusal, Report, Request, State, TaskId,
};
use proffer_jobs::{Jobs, Room, Task, TaskName, Tasks, Zones};
use proffer_marathon::project::{self, Prune, Rollout, RolloutRequest};
use proffer_marathon::{Edit, PathId, Spec, labels, parse_app};
use serde_json::{Value, json};

use crate::*;

const AGENT: AgentId = AgentId(0);
/// The project's secret.
pub(super) const KEY: &str = "shop-key";

pub(super) fn shop() -> PathId {
    "/shop".parse().unwrap()
}

pub(super) fn id(name: &str) -> PathId {
    PathId::parse(name, &shop()).unwrap()
}

/// Those whose name starts with `db` write to the project's volume.
pub(super) fn app(name: &str, cmd: &str) -> Value {
    let mut app = json!({"id": id(name), "cmd": cmd, "role": "shop", "labels": {labels::PROJECT: "shop"}});
    if name.starts_with("db") {
        app["labels"][format!("{}/data", labels::VOLUME)] = json!("shop__data");
    }
    app
}

/// An app that needs the value `key` of the project's secret.
pub(super) fn with_key(mut app: Value, key: &str) -> Value {
    (app["secrets"], app["env"]) = (json!({"key": {"source": KEY}}), json!({"KEY": {"secret": "key"}}));
    app["labels"][labels::CONTENT] = key.into();
    app
}

pub(super) fn key_of(spec: &Spec) -> Option<&String> {
    spec.labels().get(labels::CONTENT)
}

pub(super) fn spec(app: &Value) -> Spec {
    parse_app(app, &shop()).unwrap().0.into()
}

pub(super) fn deploy(name: &str, cmd: &str) -> project::Step {
    project::Step::Deploy(vec![app(name, cmd)])
}

pub(super) fn migrate(name: &str, cmd: &str) -> project::Step {
    let run = json!({"cmd": cmd, "cpus": 1, "mem": 32});
    project::Step::Run(json!({"id": format!("shop.{name}"), "labels": {labels::PROJECT: "shop"}, "run": run}))
}

pub(super) fn cmd(spec: &Spec) -> &str {
    spec.as_app().and_then(|it| it.cmd.as_deref()).unwrap()
}

type Submitted = Result<(Desired, Arc<Deployment>), Refusal>;

pub(super) struct Model {
    pub now: u64,
    pub generation: u16,
    pub projects: Projects,
    pub desired: Desired,
    actual: Actual,
    pub jobs: Jobs,
    tasks: Tasks,
    masters: Masters,
    /// The services' tasks, each with its resources and its next state.
    instances: BTreeMap<TaskId, (Spec, Pools, State)>,
    /// The step that is being performed for each revision, with a fact that it has yet to record.
    steps: BTreeMap<PathId, (Step, Option<Fact>)>,
    /// The commands of all migrations that were started.
    pub migrations: Vec<String>,
    /// With the hidden copies. A value that starts with `put` is a user's.
    pub secrets: BTreeMap<String, String>,
    /// Whether the author of the revisions has lost their grants.
    pub is_revoked: bool,
}

impl Model {
    pub(super) fn new() -> Self {
        let mut masters = Masters::default();
        let total = quantities([100_000, 1 << 40, 1 << 40, 0]).with_ports(port_ranges(31000..=32000));
        masters.join(agent(AGENT.0, unreserved(total)));
        let (generation, projects, desired, tasks, instances, steps, migrations) = Default::default();
        let (now, actual, jobs) = (1_772_355_600_000, Actual::new(1), Jobs::new(Zones::none()));
        let mut model = Self {
            now,
            generation,
            projects,
            desired,
            actual,
            jobs,
            tasks,
            masters,
            instances,
            steps,
            migrations,
            secrets: BTreeMap::new(),
            is_revoked: false,
        };
        model.create_volume("shop__data");
        model
    }

    pub(super) fn create_volume(&mut self, name: &str) {
        self.masters
            .create(AGENT, NewVolume { name: format!("shop/{name}"), bytes: 1 << 20, ..Default::default() });
        self.run_services();
    }

    pub(super) fn observed(&self) -> Observed<'_> {
        let Self { projects, desired, actual, jobs, tasks, .. } = self;
        Observed { projects, desired, actual, jobs, tasks, generation: self.generation, now: self.now }
    }

    pub(super) fn status(&self) -> Rollout {
        self.projects.get(&shop()).map(|it| it.status.clone()).unwrap_or_default()
    }

    /// The running tasks of services, as in `db=v1 web=v2`.
    pub(super) fn census(&self) -> String {
        let running = self.instances.values().filter(|(.., state)| *state == State::Running);
        Vec::from_iter(running.map(|(spec, ..)| format!("{}={}", spec.id().name(), cmd(spec)))).join(" ")
    }

    /// As `proffer service add --force`. With `replaces`, the former writer of the volume is removed too.
    pub(super) fn add(&mut self, steps: Vec<project::Step>, replaces: bool) {
        self.submit(steps, replaces, Prune::Never, None);
    }

    /// Returns the release that it restores.
    pub(super) fn roll_back(&mut self) -> Option<Arc<Release>> {
        let release = self.projects.previous_release(&shop(), self.desired.tree()).cloned()?;
        let step =
            project::Step::Deploy(release.specs(self.desired.tree()).iter().map(Spec::to_json).collect());
        self.submit(vec![step], false, Prune::WhenHealthy, Some(Arc::clone(&release)));
        Some(release)
    }

    pub(super) fn submit(
        &mut self,
        steps: Vec<project::Step>,
        replaces: bool,
        prune: Prune,
        restores: Option<Arc<Release>>,
    ) {
        let (revision, mut projects) =
            (self.revision(steps, replaces, prune, restores), self.projects.clone());
        projects.submit(shop(), revision, u64::MAX, self.observed());
        let used = projects.secret_copies(&shop());
        self.secrets.retain(|name, _| name == KEY || used.contains(name));
        self.projects = projects;
    }

    pub(super) fn revision(
        &mut self,
        steps: Vec<project::Step>,
        replaces: bool,
        prune: Prune,
        restores: Option<Arc<Release>>,
    ) -> Revision {
        let mut request = RolloutRequest { steps, ..RolloutRequest::default() };
        let (group, manifest) = (shop(), Manifest::parse(&shop(), &request).unwrap());
        let parts = Group { apps: manifest.apps().map(|(_, it)| it).collect(), jobs: Vec::new() };
        let project = Project { group: &group, desired: &self.desired, actual: &self.actual };
        for old in project.plan(&Default::default(), &parts, |_| Vec::new()).unwrap().suspend {
            let stage = manifest.taker(&self.desired.tree().get(&old).unwrap().spec);
            request.suspend.insert(old, stage);
        }
        if replaces {
            request.remove.clone_from(&request.suspend);
        }
        let spared = restores.as_ref().map(|it| it.spared.clone()).unwrap_or_default();
        let Orphans { services, jobs, .. } = manifest.orphans(&group, &spared, self.observed(), |_| true);
        let orphans =
            services.iter().map(PathId::to_string).chain(jobs).filter(|_| prune != Prune::Never).collect();
        let key = manifest.apps().find_map(|(_, it)| key_of(it));
        let secrets = key.map(|it| self.supply(it)).unwrap_or_default();
        let (generation, force, is_whole) = (self.generation, true, true);
        let submission = Submission {
            request,
            force,
            generation,
            is_whole,
            secrets,
            prune,
            orphans,
            restores,
            ..Default::default()
        };
        Revision::new(&group, submission).unwrap()
    }

    fn supply(&mut self, key: &str) -> Secrets {
        self.now += 1;
        let (mut secrets, copy, former) =
            (Secrets::default(), format!("copy-{key}"), format!("former-{}", self.now));
        self.secrets.insert(copy.clone(), key.into());
        secrets.supplied.insert(KEY.into(), Supplied { copy, digest: key.into() });
        let present = self.secrets.get(KEY).cloned();
        if present.as_deref() != Some(key) {
            secrets.unpublished.insert(KEY.into(), present.as_ref().map(|_| former.clone()));
            self.secrets.extend(present.map(|value| (former, value)));
        }
        secrets
    }

    /// The value of the secret that a new task of this definition gets.
    pub(super) fn key_for(&self, spec: &Spec) -> &String {
        &self.secrets[self.projects.secret_copy(spec, "shop", KEY).map_or(KEY, String::as_str)]
    }

    fn request(&mut self, named: Vec<PathId>) -> Request {
        self.now += 1;
        Request { now: self.now, author: "ada".into(), force: true, named, ..Request::default() }
    }

    fn edit(&mut self, step: Option<&Step>, named: Vec<PathId>, change: impl FnOnce(&mut Edit)) {
        let request = self.request(named);
        let mut edit = self.desired.edit(self.now);
        change(&mut edit);
        self.commit(step, &request, self.desired.submit(edit.finish().unwrap(), &request));
    }

    fn commit(&mut self, step: Option<&Step>, request: &Request, submitted: Submitted) {
        let (desired, deployment) = submitted.unwrap();
        let named = BTreeSet::from_iter(request.named.iter().chain(deployment.changes.keys()).cloned());
        let write =
            Write { before: &self.desired, after: desired.tree(), deployment: &deployment, named: &named };
        match step {
            Some(step) => self.projects.record_step(step, &write, Default::default()),
            None => _ = self.projects.overrule(&write, |_| true),
        }
        self.desired = desired;
    }

    pub(super) fn put(&mut self, spec: Spec) {
        self.edit(None, vec![spec.id().clone()], |edit| edit.put(spec));
    }

    pub(super) fn remove(&mut self, id: &PathId) {
        self.edit(None, vec![id.clone()], |edit| _ = edit.remove(id));
    }

    pub(super) fn remove_group(&mut self) {
        self.edit(None, Vec::new(), |edit| _ = edit.remove_group(&shop()));
    }

    pub(super) fn cancel(&mut self, name: &str) {
        let (request, deployment) =
            (self.request(Vec::new()), self.desired.deployment_of(&id(name)).unwrap());
        self.commit(None, &request, self.desired.roll_back(&deployment.id, &request));
    }

    pub(super) fn remove_job(&mut self, job: &str) {
        for holder in self.projects.of_job(job, |_| true) {
            self.projects.overrule_job(&holder, job, "ada");
        }
        self.jobs.set(&job.into(), None);
    }

    /// Loses the current step, and reads the projects from their records.
    pub(super) fn fail_over(&mut self) {
        let stored = serde_json::to_string(&BTreeMap::from_iter(self.projects.all())).unwrap();
        let releases = json!({"/shop": self.projects.releases(&shop())});
        self.projects =
            Projects::load(serde_json::from_str(&stored).unwrap(), serde_json::from_value(releases).unwrap());
        self.steps.clear();
    }

    /// Plans a step, or makes one of its writes.
    pub(super) fn run_project(&mut self) {
        self.run_revision(&shop());
    }

    pub(super) fn unsettled(&self) -> Vec<PathId> {
        self.projects.all().filter(|(_, it)| !it.is_settled()).map(|(id, _)| id.clone()).collect()
    }

    fn remember(&mut self, step: Step, fact: Fact) {
        self.steps.insert(step.group.clone(), (step, Some(fact)));
    }

    fn define(&mut self, job: proffer_jobs::Job) {
        let definition = proffer_jobs::Definition::new(job, proffer_types::Role::new("shop").unwrap());
        let entry = self.jobs.define(definition, None, self.now).unwrap();
        self.jobs.set(&entry.id().into(), Some(Arc::new(entry)));
    }

    pub(super) fn run_revision(&mut self, id: &PathId) {
        let Some((step, fact)) = self.steps.remove(id).filter(|(step, _)| step.is_due(&self.observed()))
        else {
            self.steps.extend(plan(id, &self.observed()).map(|step| (id.clone(), (step, None))));
            return;
        };
        let fact = fact.or_else(|| step.refused("denied".into()).filter(|_| self.is_revoked));
        match (
            fact.map_or_else(|| step.action.clone(), Action::Record),
            step.revision.stage().map(|it| &it.work),
        ) {
            (Action::Record(fact), _) => self.projects.record(&step.group, fact),
            (Action::Deploy { remove }, Some(work)) => {
                let tree = self.desired.tree().clone();
                self.edit(Some(&step), work.specs().iter().map(|it| it.id().clone()).collect(), |edit| {
                    remove.iter().for_each(|id| _ = edit.remove(id));
                    match &step.revision.restores {
                        Some(release) => release.restore(work.specs(), &tree, edit),
                        None => work.specs().iter().for_each(|spec| edit.put(spec.clone())),
                    }
                });
            }
            (Action::DefineJob, Some(Work::Job(job))) => {
                let entry = self.jobs.define(job.definition.clone(), None, self.now).unwrap();
                let last_run = entry.runs().map(|it| it.number).max().unwrap_or(0);
                self.jobs.set(&entry.id().into(), Some(Arc::new(entry)));
                self.remember(step, Fact::Defined { last_run, warning: None });
            }
            (Action::PublishSecret(name), _) => {
                self.secrets
                    .insert(name.clone(), self.secrets[&step.revision.secrets.supplied[&name].copy].clone());
                self.remember(step, Fact::Published(name));
            }
            (Action::SettleSecret { name, restore, published }, _) => {
                let is_own = published.iter().any(|it| self.secrets[it] == self.secrets[&name]);
                let former = restore.filter(|_| is_own).map(|it| self.secrets[&it].clone());
                self.secrets.extend(former.map(|value| (name.clone(), value)));
                self.remember(step, Fact::Settled(name));
            }
            (Action::KeepRelease, _) => {
                let mut projects = self.projects.clone();
                projects.keep_release(&step.group, self.observed());
                self.projects = projects;
            }
            (Action::RestoreJob(index), _) => {
                self.define(step.revision.restores.as_ref().unwrap().jobs[index].0.clone());
                self.remember(step, Fact::JobRestored(None));
            }
            (Action::StoreJobs, Some(Work::Definitions(all))) => {
                all.iter().for_each(|(job, _)| self.define(job.clone()));
                self.remember(step, Fact::Complete);
            }
            (Action::PruneJob(job), _) => {
                self.jobs.check_removal(self.jobs.get(&job).unwrap(), true).unwrap();
                assert!(self.jobs.get(&job).unwrap().active.is_empty(), "a migration is killed");
                self.jobs.set(&job.into(), None);
            }
            (Action::StartJob(job), _) => self.start(&job),
            _ => self.edit(Some(&step), Vec::new(), |edit| step.resize(edit)),
        }
    }

    fn start(&mut self, job: &str) {
        assert!(self.tasks.by_name.is_empty(), "migrations overlap");
        self.now += 1000;
        let entry =
            self.jobs.start(self.jobs.get(job).unwrap(), "ci".into(), Default::default(), self.now).unwrap();
        self.migrations.push(cmd(&entry.record.definition.meaning().unwrap().0).into());
        let name = TaskName { job: job.into(), run: entry.active[0].id.clone(), index: 1, attempt: 1 };
        self.tasks.update(name, Task::staged(AGENT, String::new()));
        self.jobs.set(&job.into(), Some(Arc::new(entry)));
    }

    pub(super) fn end_migration(&mut self) {
        let Some(name) = self.tasks.by_name.keys().next().cloned() else { return };
        let fails = self.migrations.last().unwrap().starts_with("bad");
        self.tasks.end(&name, if fails { State::Failed } else { State::Finished }, String::new(), self.now);
        for _ in 0..2 {
            self.jobs.advance(&self.tasks, self.now, |_| Room::Ample);
            self.tasks.settle(&self.jobs);
        }
    }

    /// Lets the tasks of services reach their next state.
    pub(super) fn run_agent(&mut self) {
        for (task, (.., state)) in &self.instances {
            if let Some(failure) = self.actual.update(Report::new(task.clone(), AGENT, *state, self.now)) {
                self.desired.record_failure(failure);
            }
        }
        self.instances.retain(|_, (.., state)| !state.is_terminal());
    }

    /// One turn of the services' planner.
    pub(super) fn run_services(&mut self) {
        self.now += 1000;
        self.actual.observe(self.masters.observe(self.instances.iter().map(
            |(task, (spec, resources, _))| {
                (AGENT, task.instance.number().map(|it| Owner::new(spec, it).holder()), resources.clone())
            },
        )));
        let plan = proffer_deployments::plan(&self.desired, &self.actual, self.now);
        self.actual.apply(&plan, self.now);
        plan.kill.iter().for_each(|task| self.instances.get_mut(task).unwrap().2 = State::Killed);
        for chore in &plan.chores {
            assert_eq!(chore.destroy, None, "a volume is deleted");
            self.masters.reserved.remove(&(AGENT, chore.owner.holder()));
        }
        let agent = self.actual.agent(AGENT).unwrap();
        let offer = Offer {
            agent: AGENT,
            role: plan.roles.first().cloned().unwrap_or_default(),
            resources: agent.free.clone(),
            storage: agent.storage.clone(),
            volumes: self.masters.volumes.keys().cloned().collect(),
            ..Offer::default()
        };
        for launch in proffer_deployments::place(&plan.wants, &[offer], &mut self.actual, self.now) {
            let (spec, task) = (&launch.service.spec, &launch.tasks[0]);
            if let Some(binding) = &launch.binding {
                assert!(
                    self.instances.values().all(|(it, ..)| !it.is_resident()),
                    "the volume has two writers"
                );
                self.masters.reserved.insert((AGENT, binding.owner.holder()), task.resources.clone());
            }
            if let Some(key) = key_of(spec) {
                let given = self.key_for(spec);
                assert!(
                    given == key || given.starts_with("put"),
                    "a task gets the secret {given} of another revision"
                );
            }
            let state = if cmd(spec).starts_with("bad") { State::Failed } else { State::Running };
            self.instances.insert(task.id.clone(), (spec.clone(), task.resources.clone(), state));
        }
        self.desired = plan.desired.unwrap_or_else(|| self.desired.clone());
    }

    /// Does everything but end a migration.
    pub(super) fn work(&mut self) {
        for _ in 0..40 {
            self.unsettled().iter().for_each(|id| self.run_revision(id));
            self.run_services();
            self.run_agent();
        }
    }

    pub(super) fn settle(&mut self) {
        self.work();
        while !self.tasks.by_name.is_empty() {
            self.end_migration();
            self.work();
        }
    }
}
