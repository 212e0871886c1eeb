//! Checks that what a service, job or package refers to exists: in the cluster, and on the agents that would run it.
//!
//! The caller must already be authorized for the tasks, or the result would reveal the secrets of other roles.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use proffer_cluster::AgentState;
use proffer_marathon::Spec;
use proffer_types::record::TaskSpec;
use proffer_types::{AgentId, Role};
use proffer_wire::admin::v1::InspectImageRequest;
use proffer_wire::common::v1::PullSecret;
use proffer_wire::scheduler::v1::GetCertificatesRequest;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use super::call::Call;
use super::change::require_network;
use super::fault::Fault;

/// From the arrival of a request, for whose response the masters wait 30 s.
const TIMEOUT: Duration = Duration::from_secs(24);
/// How many agents are asked about one workload, and how many questions are open at once.
const AGENTS_MAX: usize = 8;
const PROBLEMS_MAX: usize = 8;

/// A definition that is about to be stored or started.
#[derive(Default)]
pub(super) struct Workload {
    pub name: String,
    pub role: Role,
    pub tasks: Vec<TaskSpec>,
    /// The volumes that it mounts and does not create.
    pub volumes: Vec<String>,
    /// Whether it replaces something that works. Otherwise what is missing may still be created, and is only a warning.
    pub replaces: bool,
    /// It must be able to start on each of these agents.
    pub homes: Vec<AgentId>,
    /// Without homes, it must be able to start on one of these. With neither, no agent is asked.
    pub candidates: Vec<AgentId>,
    /// What is already known to keep it off its agents.
    pub misfit: Option<String>,
}

impl Workload {
    pub(super) fn of(spec: &Spec) -> Self {
        Self {
            name: spec.id().to_string(),
            role: Role::new(spec.role()).unwrap_or_default(),
            tasks: crate::task_spec::sample(spec).unwrap_or_default(),
            volumes: spec.mounts().map(|(name, _)| name).collect(),
            ..Self::default()
        }
    }

    pub(super) fn of_job(definition: &proffer_jobs::Definition) -> Self {
        let workload = definition.meaning().map(|(spec, _)| Self::of(spec)).unwrap_or_default();
        Self { name: format!("job {}", definition.job.id), ..workload }
    }

    pub(super) fn of_package(installation: &proffer_packages::plan::Installation) -> Self {
        Self {
            role: Role::new(&installation.role).unwrap_or_default(),
            tasks: installation.samples().unwrap_or_default().into_iter().map(|(_, task)| task).collect(),
            ..Self::default()
        }
    }

    /// As `ROLE/NAME`.
    pub(super) fn secrets(&self) -> BTreeSet<String> {
        let all = self.tasks.iter().flat_map(|it| it.container.all_secrets());
        all.map(|(role, name)| format!("{role}/{name}")).collect()
    }

    /// Whether it refers to something else that only an agent can check.
    pub(super) fn differs_on_agents(&self, other: &Self) -> bool {
        self.tasks.iter().zip(&other.tasks).any(|(a, b)| a.user != b.user || a.container != b.container)
    }

    fn network(&self) -> Option<&str> {
        self.tasks.iter().find_map(|it| Some(&*it.membership.as_ref()?.network))
    }
}

impl Call {
    /// Whether the client of a dry run will create a secret, volume or network before the real change.
    pub(super) fn plans(&self, kind: &str, name: &str) -> bool {
        self.is_dry_run() && self.parameters(kind).any(|it| it == name)
    }

    /// The pull secret that an agent can get for `ROLE/NAME` now; `None` if it is only planned.
    pub(super) fn pull_secret(&self, role: String, name: String) -> Option<PullSecret> {
        let full = format!("{role}/{name}");
        let name = if self.plans("secret", &full) { self.secret_copies.get(&full)?.clone() } else { name };
        Some(PullSecret { role, name })
    }

    /// Whether this is a dry run whose client does not list what it will create, as that of release 0.5.
    pub(super) fn has_unknown_plans(&self) -> bool {
        self.is_dry_run() && self.parameter("planned").is_none()
    }
}

/// Refuses a replacement that could not start. Returns the warnings.
pub(super) async fn check(call: &Call, all: &[Workload]) -> Result<Vec<String>, Fault> {
    let (mut warnings, mut refusals) = (Vec::new(), Vec::new());
    for (it, missing) in all.iter().zip(Box::pin(missing(call, all)).await?) {
        let found = missing.into_iter().map(|why| format!("{} cannot start: {why}", it.name));
        if it.replaces { &mut refusals } else { &mut warnings }.extend(found);
    }
    refuse(&refusals, "What runs now was not stopped")?;

    // Marathon's clients send `force` routinely, to override locks.
    let may_force = call.segments().starts_with(&["proffer"]);
    let force = may_force && call.flag("force", false)?;
    let left = TIMEOUT.saturating_sub(Duration::from_millis(crate::now_ms().saturating_sub(call.now)));
    let agents = Agents { call, deadline: Instant::now() + left, turns: Semaphore::new(AGENTS_MAX) };
    for (it, found) in all.iter().zip(join_all(all.iter().map(|it| agents.objection(it))).await) {
        match found {
            Ok(why) => if it.replaces && !force { &mut refusals } else { &mut warnings }.extend(why),
            Err(host) => warnings.push(format!(
                "{}: its images, users, host paths and downloads were not checked, because {host} is too old or has not responded", it.name
            )),
        }
    }
    let other = if may_force { "use --force" } else { "scale it to 0 first" };
    refuse(&refusals, &format!("What runs now would stop first: correct that, or {other}"))?;
    Ok(warnings)
}

pub(super) fn refuse(problems: &[String], outcome: &str) -> Result<(), Fault> {
    match &problems[..problems.len().min(PROBLEMS_MAX)] {
        [] => Ok(()),
        // Marathon's clients would take a conflict for a lock, and retry.
        shown => Err(Fault::new(422, format!("{}. {outcome}", shown.join(". ")))),
    }
}

/// For each workload, the secrets, networks and volumes that the cluster lacks.
pub(super) async fn missing(call: &Call, all: &[Workload]) -> Result<Vec<Vec<String>>, Fault> {
    let secrets = missing_secrets(call, all.iter().flat_map(Workload::secrets).collect()).await?;
    let networks = if all.iter().any(|it| it.network().is_some()) { call.networks().await } else { None };
    let mut volumes = Vec::new();
    for role in BTreeSet::from_iter(all.iter().filter(|it| !it.volumes.is_empty()).map(|it| &it.role)) {
        let filter = proffer_client::volumes::VolumeFilter { role: Some(role.clone()), ..Default::default() };
        volumes.extend(call.services.jobs.admin.volumes(&filter).await.map_err(|why| Fault::new(503, why))?);
    }
    let of = |it: &Workload| {
        let mut found = Vec::from_iter(it.secrets().intersection(&secrets).map(|name| no_secret(name)));
        if let Some((name, all)) = it.network().filter(|it| !call.plans("network", it)).zip(networks.as_ref())
        {
            found.extend(require_network(all, name, it.role.as_str(), it.role.as_str()).err());
        }
        let absent = it
            .volumes
            .iter()
            .filter(|it| !call.plans("volume", it) && volumes.iter().all(|row| row.name != **it));
        found.extend(BTreeSet::from_iter(absent).into_iter().map(|name| {
            format!("there is no volume {name}: correct its name, or run `proffer volume create {name} --size SIZE`")
        }));
        found
    };
    Ok(all.iter().map(of).collect())
}

pub(super) async fn require_secrets(
    call: &Call,
    names: BTreeSet<String>,
    outcome: &str,
) -> Result<(), Fault> {
    refuse(&Vec::from_iter(missing_secrets(call, names).await?.iter().map(|it| no_secret(it))), outcome)
}

fn no_secret(name: &str) -> String {
    format!("there is no secret {name}: correct its name, or run `proffer secret put {name} < FILE`")
}

/// This daemon may not list secrets, but the masters report each one whose fingerprint differs from a given one.
async fn missing_secrets(call: &Call, names: BTreeSet<String>) -> Result<BTreeSet<String>, Fault> {
    let (mut request, mut missing) = (GetCertificatesRequest::default(), BTreeSet::new());
    request
        .known
        .extend(names.into_iter().filter(|it| !call.plans("secret", it)).map(|it| (it, vec![0].into())));
    // A response has a size limit.
    while !request.known.is_empty() {
        let changed = match call.services.handle.certificates(request.clone()).await {
            Ok(response) if !response.changed.is_empty() => response.changed,
            Err(why) if why.refused().is_none() => return Err(Fault::new(503, why)),
            // Masters of 0.5 refuse that in an insecure cluster, but list its secrets for anyone.
            _ => {
                if let Ok(all) = proffer_client::access::get(&call.services.jobs.admin).await {
                    let stored =
                        BTreeSet::from_iter(all.secrets.iter().map(|it| format!("{}/{}", it.role, it.name)));
                    missing.extend(request.known.into_keys().filter(|name| !stored.contains(name)));
                }
                break;
            }
        };
        request.known.retain(|name, _| !changed.contains_key(name));
        missing.extend(changed.into_iter().filter(|(_, it)| it.fingerprint.is_empty()).map(|(name, _)| name));
    }
    Ok(missing)
}

struct Agents<'a> {
    call: &'a Call,
    deadline: Instant,
    turns: Semaphore,
}

impl Agents<'_> {
    /// Why a workload cannot start. The error is the host name of an agent that could not be asked.
    async fn objection(&self, it: &Workload) -> Result<Option<String>, &str> {
        if it.misfit.is_some() {
            return Ok(it.misfit.clone());
        }
        let (needs_all, mut objection, mut silent) = (!it.homes.is_empty(), None, None);
        for &agent in if needs_all { &it.homes } else { &it.candidates }.iter().take(AGENTS_MAX) {
            let host = self.call.view.actual.cluster().host(agent);
            match timeout_at(self.deadline, Box::pin(self.ask(it, agent))).await.ok().flatten() {
                None => silent = silent.or(Some(host)),
                Some(problems) if !problems.is_empty() => {
                    objection.get_or_insert_with(|| {
                        format!("{} cannot start on {host}: {}", it.name, problems.join("; "))
                    });
                }
                Some(_) if needs_all => {}
                Some(_) => return Ok(None),
            }
        }
        silent.filter(|_| objection.is_none()).map_or(Ok(objection), Err)
    }

    async fn ask(&self, it: &Workload, agent: AgentId) -> Option<Vec<String>> {
        self.call.view.actual.agent(agent).filter(|it| it.state() != AgentState::Away)?;
        let _turn = self.turns.acquire().await;
        let admin = self.call.services.jobs.admin.clone().with_deadline(TIMEOUT);
        for task in &it.tasks {
            let secret = task.container.pull_secret.as_ref();
            let pull_secret =
                secret.and_then(|it| self.call.pull_secret(it.role.to_string(), it.name.clone()));
            if secret.is_some() && pull_secret.is_none() {
                continue;
            }
            // Without an image's name, an agent that does not know `task` responds with an error.
            let request = InspectImageRequest {
                agent_id: agent.0,
                role: it.role.to_string(),
                pull_secret,
                task: Some(proffer_wire::to_proto::task_spec(task)),
                ..Default::default()
            };
            let problems = Box::pin(admin.inspect_image(request)).await.ok()?.problems;
            if !problems.is_empty() {
                return Some(problems);
            }
        }
        Some(Vec::new())
    }
}
