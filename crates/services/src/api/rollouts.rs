//! Deploys a Compose project with jobs, step by step, whether or not its client stays.
//!
//! All steps are authorized when they are submitted. Each can be repeated after a failover: deploying the same definitions changes
//! nothing, and the number of a job's run is stored before the run is created.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proffer_client::api::{Incoming, Request};
use proffer_compose::{Placement, Project};
use proffer_deployments::{Instance, State};
use proffer_jobs::{Definition, Zones, parse_job};
use proffer_marathon::project::{Identity, Rollout, RolloutRequest, Step};
use proffer_marathon::status::Changed;
use proffer_marathon::{PathId, Service, Spec, Version, parse_app};
use proffer_types::record::Rights;
use proffer_types::{Caller, Role, Sight};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::{Mutex, MutexGuard, watch};

use super::access::Access;
use super::call::{Call, Kind};
use super::fault::{Fault, Reply, ok};
use super::jobs::{JobCall, Mode, require_launch};
use super::references::{self, Workload};
use crate::store::projects::{self as records, IDENTITY, ROLLOUT};
use crate::store::{self, Store};
use crate::{Services, View};

const PERIOD: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Record {
    status: Rollout,
    /// Empty once it has ended.
    request: Arc<RolloutRequest>,
    digest: String,
    force: bool,
    /// Of the masters. After a restore, nobody knows which steps have run.
    generation: u16,
    /// The configurations that the current step has deployed, and whether each has instances.
    deployed: BTreeMap<PathId, (Version, bool)>,
    /// The current step's run is the first with a higher number.
    last_run: Option<u64>,
}

type All = BTreeMap<PathId, Arc<Record>>;

/// The newest rollout of each project. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Rollouts {
    all: watch::Receiver<All>,
    writer: Arc<Mutex<Writer>>,
}

#[derive(Debug)]
pub(super) struct Writer {
    store: Store,
    all: watch::Sender<All>,
    pub(super) identities: BTreeMap<PathId, Identity>,
}

impl Rollouts {
    pub(crate) async fn load(store: &Store) -> Result<Self, store::Error> {
        let (sender, all) = watch::channel(records::load(store, ROLLOUT).await?);
        Ok(Self {
            all,
            writer: Arc::new(Mutex::new(Writer {
                store: store.clone(),
                all: sender,
                identities: records::load(store, IDENTITY).await?,
            })),
        })
    }

    pub(super) fn get(&self, group: &PathId) -> Option<Rollout> {
        Some(self.record(group)?.status.clone())
    }

    /// The services and jobs that the active rollouts have yet to complete.
    pub(super) fn pending(&self) -> Vec<Spec> {
        let (all, mut specs) = (self.all.borrow().clone(), Vec::new());
        for (group, record) in &all {
            let job = |value| {
                let job = parse_job(value, None, &Zones::none()).ok()?.job;
                Some(Definition::new(job, Role::new(group.top().name()).ok()?).meaning().ok()?.0.clone())
            };
            for step in record.request.steps.iter().skip(record.status.done) {
                match step {
                    Step::Deploy(apps) => specs
                        .extend(apps.iter().filter_map(|it| Some(Spec::from(parse_app(it, group).ok()?.0)))),
                    Step::Run(value) => specs.extend(job(value)),
                }
            }
        }
        specs
    }

    fn record(&self, group: &PathId) -> Option<Arc<Record>> {
        self.all.borrow().get(group).cloned()
    }

    /// No step is taken while this is held.
    pub(super) async fn lock(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock().await
    }
}

impl Writer {
    async fn put(&mut self, group: &PathId, mut record: Record, is_new: bool) -> Result<(), store::Error> {
        if !record.status.is_active() {
            record.request = Arc::default();
        }
        records::put(&self.store, ROLLOUT, group, Some(&record), is_new).await?;
        self.all.send_modify(|all| drop(all.insert(group.clone(), Arc::new(record))));
        Ok(())
    }

    /// Stores a project's name, and adds to its secrets.
    pub(super) async fn identify(&mut self, group: PathId, mut identity: Identity) -> Result<(), Fault> {
        let known = self.identities.get(&group);
        identity.secrets.extend(known.iter().flat_map(|it| it.secrets.clone()));
        if known != Some(&identity) {
            records::put(&self.store, IDENTITY, &group, Some(&identity), true).await.map_err(fault)?;
            self.identities.insert(group, identity);
        }
        Ok(())
    }

    /// Deletes the caller's rollouts in a group that was removed.
    pub(super) async fn forget(&mut self, removed: &PathId, access: &Access) -> Result<(), Fault> {
        let is_inside = |group: &&PathId| {
            (*group == removed || group.is_child_of(removed)) && access.changes(group.top().name())
        };
        let groups = Vec::from_iter(self.all.borrow().keys().filter(is_inside).cloned());
        for group in groups {
            records::put(&self.store, ROLLOUT, &group, None::<&Record>, false).await.map_err(fault)?;
            self.all.send_modify(|all| drop(all.remove(&group)));
        }
        Ok(())
    }
}

fn fault(error: store::Error) -> Fault {
    Fault::new(if matches!(error, store::Error::Lost(_)) { 503 } else { 507 }, error)
}

/// Deletes all stored rollouts, so that none starts anything after a teardown.
pub(crate) async fn abandon(store: &Store) -> Result<(), store::Error> {
    for group in records::load::<Record>(store, ROLLOUT).await?.keys() {
        records::put(store, ROLLOUT, group, None::<&Record>, false).await?;
    }
    Ok(())
}

/// Replaces the project's rollout. An equal one that has ended after `?since=`, or is active, is joined instead.
pub(super) async fn submit(call: &Call, group: PathId, role: &Role) -> Reply {
    let request: RolloutRequest =
        serde_json::from_value(call.body()?).map_err(|error| Fault::new(400, error))?;
    Box::pin(authorize(call, &group, role, &request)).await?;
    let digest = proffer_types::text::hex(&proffer_types::canonical::digest(
        &json!([request.steps, request.optional]).to_string(),
    ));
    let since = call.parameter("since").and_then(|text| text.parse().ok()).unwrap_or(u64::MAX);
    let mut writer = call.services.rollouts.lock().await;
    let last = call.services.rollouts.record(&group);
    if let Some(same) =
        last.as_ref().filter(|it| it.digest == digest && (it.status.is_active() || it.status.id > since))
    {
        return ok(&same.status);
    }
    let id = last.map_or(0, |it| it.status.id + 1).max(call.now);
    let status =
        Rollout { id, author: call.access.author(), steps: request.steps.len(), ..Rollout::default() };
    let (force, generation) = (call.flag("force", false)?, call.services.handle.generation());
    let record = Record {
        status: status.clone(),
        request: Arc::new(request),
        digest,
        force,
        generation,
        deployed: BTreeMap::new(),
        last_run: None,
    };
    writer.put(&group, record, true).await.map_err(fault)?;
    ok(&status)
}

/// The steps run with the daemon's rights, so the caller must be allowed each definition, even one that is deployed already.
async fn authorize(call: &Call, group: &PathId, role: &Role, request: &RolloutRequest) -> Result<(), Fault> {
    let (mut apps, mut runs) = (BTreeMap::new(), Vec::new());
    let check = |spec: &Spec| match spec.id().parent() == *group {
        true => call.access.require(spec.role()),
        false => Err(Fault::rule("/id", format!("{} must be in the group {group}", spec.id()))),
    };
    for step in &request.steps {
        match step {
            Step::Deploy(definitions) => {
                for definition in definitions {
                    let spec = Spec::from(parse_app(definition, group)?.0);
                    check(&spec)?;
                    call.access.require_for_tasks(&crate::task_spec::needs(&spec)?)?;
                    if let Some(twin) = apps.insert(spec.id().clone(), spec) {
                        return Err(Fault::rule("/id", format!("{} is defined twice", twin.id())));
                    }
                }
            }
            Step::Run(job) => {
                let definition = Definition::new(parse_job(job, None, &Zones::none())?.job, role.clone());
                check(&definition.meaning().map_err(Clone::clone)?.0)?;
                require_launch(&call.access, &definition)?;
                runs.push(Workload { replaces: true, ..Workload::of_job(&definition) });
                let jobs = call.services.jobs.snapshot();
                if let Some(old) = jobs.jobs.get(&definition.job.id) {
                    require_launch(&call.access, &Definition::new(definition.job, old.role().clone()))?;
                }
            }
        }
    }
    let target = super::change::target(&call.view, call.now, &call.access, |draft| {
        for id in request.suspend.keys().chain(request.remove.keys()) {
            check(&draft.existing(Kind::Any, id)?.spec)?;
        }
        request.remove.keys().for_each(|id| _ = draft.edit.remove(id));
        apps.into_values().try_for_each(|it| draft.put(it))
    })?;
    // Otherwise the step would be refused only after the migration.
    super::successors::check(call, &target.tree).await?;
    references::check(call, &runs).await?;
    match target.outage {
        Some(why) if !call.flag("force", false)? => Err(Fault::rule("/labels", why)),
        _ => Ok(()),
    }
}

/// Advances the active rollouts. Returns if their stored state is no longer known.
pub(crate) async fn run(services: Services) -> store::Error {
    let mut all = services.rollouts.all.clone();
    loop {
        let active = Vec::from_iter(
            all.borrow_and_update()
                .iter()
                .filter(|(_, it)| it.status.is_active())
                .map(|(group, _)| group.clone()),
        );
        for group in &active {
            let mut writer = services.rollouts.lock().await;
            let Some(mut record) =
                services.rollouts.record(group).filter(|it| it.status.is_active()).map(Arc::unwrap_or_clone)
            else {
                continue;
            };
            match Box::pin(advance(&services, group, &mut record)).await {
                Ok(true) => {}
                Err(fault) if fault.0.status != 503 => record.status.error = Some(fault.text()),
                Ok(false) | Err(_) => continue,
            }
            if let Err(error @ store::Error::Lost(_)) = writer.put(group, record, false).await {
                return error;
            }
        }
        tokio::select! {
            _ = all.changed() => {}
            () = tokio::time::sleep(PERIOD), if !active.is_empty() => {}
        }
    }
}

/// A request that the daemon makes for the author of a rollout.
fn call(services: &Services, record: &Record, target: &str, body: &Value) -> Call {
    let (client, prefix, host, https, leader) = Default::default();
    let request = Request::new("POST", &format!("/proffer/v1/{target}")).with_json(body.to_string());
    let incoming = Incoming {
        request,
        caller: Caller::default(),
        rights: proffer_types::access::Rights::Open,
        client,
        prefix,
        host,
        https,
        leader,
    };
    let mut call = Call::new(services.clone(), incoming, &Sight::new(Caller::default(), Rights::Open));
    call.access.acts_for = Some(record.status.author.clone());
    call
}

/// Returns whether it has changed the record.
async fn advance(services: &Services, group: &PathId, record: &mut Record) -> Result<bool, Fault> {
    if record.generation != services.handle.generation() {
        return Err(Fault::new(409, "the masters were restored from a backup"));
    }
    let (request, index) = (record.request.clone(), record.status.done);
    let has_begun = record.status.changes.contains_key(&index) || record.last_run.is_some();
    if !has_begun && !make_way(services, record).await? {
        return Ok(false);
    }
    let is_complete = match (&request.steps[index], record.status.runs.get(&index)) {
        (Step::Deploy(apps), _) if !record.status.changes.contains_key(&index) => {
            let changed = deploy(services, group, record, apps).await?;
            record.status.changes.insert(index, changed);
            record.status.done += usize::from(index + 1 == request.steps.len());
            return Ok(true);
        }
        (Step::Deploy(_), _) => is_deployed(&services.view(), record)?,
        (Step::Run(job), None) => return start(services, group, record, job).await,
        (Step::Run(_), Some((job, id))) => {
            let jobs = services.jobs.snapshot();
            let run = jobs
                .jobs
                .get(job)
                .and_then(|it| it.run(id))
                .ok_or_else(|| Fault::new(409, format!("the job {job} was removed")))?;
            if let Some(why) = run.failure.as_ref().filter(|_| !request.optional.contains(&index)) {
                return Err(Fault::new(409, format!("run {id} of {job} failed: {why}")));
            }
            run.ended_ms.is_some()
        }
    };
    if is_complete {
        (record.status.done, record.last_run) = (index + 1, None);
    }
    Ok(is_complete)
}

/// Stops the services whose volumes or ports the current step takes. Returns whether they are gone.
async fn make_way(services: &Services, record: &Record) -> Result<bool, Fault> {
    let (view, mut is_clear) = (services.view(), true);
    for (all, method, verb) in
        [(&record.request.remove, "DELETE", &[][..]), (&record.request.suspend, "POST", &["scale"])]
    {
        for (id, _) in all.iter().filter(|(_, step)| **step == record.status.done) {
            if services
                .view()
                .desired
                .tree()
                .get(id)
                .is_some_and(|it| method == "DELETE" || it.spec.instances() > 0)
            {
                let call = call(services, record, "services?force=true", &json!({"instances": 0}));
                super::services::change(&call, method, id.clone(), verb).await?;
                is_clear = false;
            }
            is_clear &= method == "DELETE" || view.desired.deployment_of(id).is_none();
        }
    }
    Ok(is_clear)
}

async fn deploy(
    services: &Services,
    group: &PathId,
    record: &mut Record,
    apps: &[Value],
) -> Result<Changed, Fault> {
    let call = call(
        services,
        record,
        &format!("services?force={}&pull={}", record.force, record.request.pull),
        &json!({"id": group, "apps": apps}),
    );
    let outcome = super::services::change(&call, "POST", PathId::root(), &[]).await?;
    let own = apps.iter().filter_map(|app| outcome.new.get(&PathId::parse(app["id"].as_str()?, group).ok()?));
    record.deployed =
        own.map(|it| (it.id().clone(), (it.last_config_change_at, it.spec.instances() > 0))).collect();
    Ok(outcome.record())
}

/// The running instances of a service's current configuration.
pub(super) fn running<'a>(view: &'a View, service: &'a Service) -> impl Iterator<Item = &'a Arc<Instance>> {
    view.actual
        .instances(service.id())
        .filter(|it| it.id.config() == service.last_config_change_at && it.state() == State::Running)
}

fn is_deployed(view: &View, record: &Record) -> Result<bool, Fault> {
    let mut is_complete = true;
    for (id, expected) in &record.deployed {
        let service = view
            .desired
            .tree()
            .get(id)
            .filter(|it| (it.last_config_change_at, it.spec.instances() > 0) == *expected);
        let service = service
            .ok_or_else(|| Fault::new(409, format!("{id} was changed, reverted or removed meanwhile")))?;
        let has_exited = view.desired.exited(id).0 > 0;
        is_complete &= match record.request.only_started.contains(id) {
            true => has_exited || running(view, service).count() >= service.spec.instances() as usize,
            false => {
                view.desired.deployment_of(id).is_none()
                    && (has_exited
                        || !expected.1
                        || running(view, service).any(|it| it.serves(&service.spec)))
            }
        };
    }
    Ok(is_complete)
}

/// Defines the job and notes its last run. The next call starts it.
async fn start(
    services: &Services,
    group: &PathId,
    record: &mut Record,
    definition: &Value,
) -> Result<bool, Fault> {
    let call = call(services, record, &format!("jobs?role={}", group.top().name()), &Value::Null);
    let (jobs, id) = (JobCall::new(&call), definition["id"].as_str().unwrap_or_default());
    let Some(last) = record.last_run else {
        // A replaced rollout leaves its run active, and two migrations must not overlap.
        if jobs.job(id).is_ok_and(|entry| !entry.active.is_empty()) {
            let notice = format!("waiting for the earlier run of {id}; `proffer job stop {id}` stops it");
            let is_new = !record.status.warnings.contains(&notice);
            record.status.warnings.extend(is_new.then_some(notice));
            return Ok(is_new);
        }
        let parsed =
            parse_job(&placed(&call.view, group, record, definition)?, None, &jobs.snapshot.jobs.zones)?;
        let (entry, ..) = jobs.define(parsed.job, Some(parsed.schedules), Mode::Either).await?;
        let misfit = proffer_jobs::fit_warning(&entry.record.definition, call.view.actual.cluster());
        record.status.warnings.extend(misfit.map(|text| format!("{id}: {text}")));
        record.last_run = Some(entry.runs().map(|run| run.number).max().unwrap_or(0));
        return Ok(true);
    };
    let run = match jobs.job(id)?.runs().find(|run| run.number > last) {
        Some(run) => run.clone(),
        None => jobs.start(id).await?,
    };
    record.status.runs.insert(record.status.done, (id.to_owned(), run.id.to_string()));
    Ok(true)
}

/// The job with the constraint that takes it to the host directories of its services.
fn placed(view: &View, group: &PathId, record: &Record, job: &Value) -> Result<Value, Fault> {
    let step = record.status.done;
    if !record.request.unplaced.contains(&step) {
        return Ok(job.clone());
    }
    let project = Project { group: group.clone(), steps: record.request.steps.clone(), ..Project::default() };
    let mut placement = Placement::of(&project)?.unwrap_or_default();
    for service in view
        .desired
        .tree()
        .services_in(group)
        .filter(|it| it.spec.settings().project.as_deref() == Some(project.name()))
    {
        let hosts = running(view, service).filter_map(|it| Some(view.actual.agent(it.agent)?.host.clone()));
        placement.observe(service.spec.clone(), hosts.collect());
    }
    let site =
        placement.site(step, step).map_err(|it| Fault::new(409, format!("{}; {}", it.cause, it.remedy)))?;
    Ok(site.constrain(job))
}
