//! `proffer service add` and `convert` for a Compose project.

pub(super) mod files;
mod orphans;
pub(super) mod removal;
mod rollout;
mod shared;
mod sites;
mod storage;
mod survey;
mod trees;

use std::time::Duration;

use proffer_client::access::{self, Order, PutSecret};
use proffer_client::networks::{NewNetwork, admits};
use proffer_compose::Project;
use proffer_marathon::preview::Preview;
use proffer_marathon::project::{Overview, PortStatus};
use proffer_marathon::status::{Changed, ServiceDetail};
use proffer_types::Role;
use proffer_types::access::{Permission, Protection, Subtree};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use self::files::{Definition, Files};
use self::orphans::Orphans;

use self::storage::Storage;
use super::{get, preview, submit, summary, wait};
use crate::args::service::{AddArgs, FileArgs, WaitArgs};
use crate::cmd::Cluster;
use crate::cmd::auth::advice;
use crate::fail::{Code, Failure};
use crate::render::text::clean;
use crate::render::{self, Out, tell};

/// The result of adding a project.
#[derive(Serialize)]
struct Added<'a> {
    #[serde(flatten)]
    changed: &'a Changed,
    /// The jobs that have run.
    jobs: Vec<&'a Value>,
    ports: Vec<PortStatus>,
    /// The services and jobs that `--prune` has removed.
    removed: Vec<String>,
}

/// What `add` has done, or would do.
pub(super) struct Done {
    /// `None` after a dry run.
    pub(super) changed: Option<Changed>,
    pub(super) record: Value,
    pub(super) text: String,
    /// The group as it is sent to the daemon.
    pub(super) definition: Value,
    /// See [`Project::planned`].
    pub(super) planned: String,
    pub(super) result: Result<u8, Failure>,
}

/// Prints the definitions. Secrets appear only by name.
pub(super) fn convert(args: &FileArgs, out: &Out) -> Result<(), Failure> {
    let Definition::Compose(files) = files::read(args)? else {
        return Err(Failure::new(Code::Usage, "the file is already in Marathon's JSON")
            .next("use `proffer service add`"));
    };
    let project = files.translate()?;
    files::warn(&project);
    let mut group = project.definition();
    if project.jobs().next().is_some() {
        group["jobs"] = project.jobs().cloned().collect();
    }
    out.document(&group)
}

pub(super) async fn add(cluster: &Cluster, mut files: Files, args: &AddArgs) -> Result<Done, Failure> {
    let query = format!("&pull={}", args.pull);
    let AddArgs { change, prune, .. } = *args;
    let draft = files.translate()?;
    let advise = |failure: Failure| {
        match failure.code {
        Code::Denied if draft.group.parent().is_root() => failure.next(format!(
            "the project's name is its role; to use another, add --project ROLE/{}, or --team ROLE with `proffer apply`",
            draft.name()
        )),
        _ => failure,
    }
    };
    if let Err(failure) = Box::pin(survey::complete(cluster, &mut files, &draft, args)).await {
        // A missing permission comes before an unreadable image, as in a dry run.
        if failure.code == Code::Conflict {
            require_permissions(cluster, &draft).await?;
        }
        return Err(advise(failure));
    }
    let project = &files.translate()?;
    files::warn(project);
    let orphans = Orphans::find(cluster, project).await?;
    if !prune {
        orphans.check_kept()?;
        orphans.warn();
    }
    // Whatever the cluster refuses must be known before the first step.
    let check = |plans: &str| {
        let query = orphans.query(prune) + &query + plans;
        Box::pin(async move {
            preview(cluster, project.definition().to_string().into_bytes(), change, &query).await
        })
    };
    let mut planned = check(&project.planned()).await.map_err(advise)?;
    // The command creates the project's network itself.
    let advice = project.network.as_ref().map(|name| format!("proffer network create {name} "));
    for warning in
        planned.warnings.iter_mut().filter(|it| advice.as_ref().is_some_and(|advice| it.contains(advice)))
    {
        *warning = "the project's network does not exist yet, and would be created".into();
    }

    shared::check(cluster, project).await?;
    require_permissions(cluster, project).await?;
    shared::check_identity(cluster, project, &files.input.survey, change.force).await?;

    let mut steps = Box::pin(sites::place(cluster, project)).await?;
    let storage = Box::pin(Storage::check(cluster, &files, project, args)).await?;
    let survey = &files.input.survey;
    let stopped = survey.deployed.iter().filter(|(id, _)| storage.plan.suspend.contains(*id));
    steps.suspend.extend(stopped.map(|(id, old)| (id.clone(), rollout::taker(project, old))));
    steps.remove.clone_from(&orphans.deferred);
    steps.pull = args.pull;
    if args.dry_run {
        return Ok(dry_run(
            project,
            planned,
            &if prune { orphans.ids() } else { Vec::new() },
            &storage.changes(),
        ));
    }
    if let Some(id) = planned.replaces.first().filter(|_| planned.needs_force) {
        return Err(Failure::new(Code::Conflict, "a deployment is still changing the project's services")
            .next(format!(
                "`proffer deployment show {}` shows its progress; --force replaces it",
                clean(id)
            )));
    }
    shared::store_identity(cluster, project).await?;
    // First, because only the attempt shows whether a cluster that is not secured takes them.
    store_secrets(cluster, project).await?;
    // Agents can check a private image only once its pull secret is stored.
    if prune && !project.secrets.is_empty() && !orphans.ids().is_empty() {
        check(&project.planned_volumes()).await?;
    }
    Box::pin(storage.apply()).await?;
    if let Some(name) = &project.network {
        let role = role_of(project)?;
        if cluster.admin.ensure_network(&NewNetwork::new(name, role)).await? && !cluster.quiet {
            tell!("network {name} created");
        }
    }

    // Only the daemon stops a service for its successor, so that a lost client leaves no outage.
    let mut all = if project.jobs().next().is_none() && steps.suspend.is_empty() && steps.remove.is_empty() {
        submit(cluster, project.definition().to_string().into_bytes(), change, &query).await?
    } else {
        Box::pin(rollout::run(cluster, project, &steps, survey.ended_rollout, change)).await?
    };
    let waited = if change.wait.wait { wait::wait(cluster, &all, change.wait.timeout).await } else { Ok(0) };
    let mut removed = orphans.replaced_ids();
    // Until its successor is healthy, a renamed service is the one that serves.
    if prune && matches!(waited, Ok(0)) {
        all.kept_volumes.extend(orphans.remove_rest(cluster).await?);
        removed = orphans.ids();
    }
    all.kept_volumes
        .retain(|name| name.rsplit('/').next().is_none_or(|it| !project.volumes.contains_key(it)));
    report(cluster, project, all, removed, waited, change.wait).await
}

/// The result, with the addresses that work by now.
async fn report(
    cluster: &Cluster,
    project: &Project,
    mut all: Changed,
    removed: Vec<String>,
    waited: Result<u8, Failure>,
    args: WaitArgs,
) -> Result<Done, Failure> {
    let ports = match ports(cluster, project, &mut all.warnings).await {
        Err(_) if waited.is_err() => Vec::new(),
        other => other?,
    };
    let added = Added { changed: &all, jobs: project.jobs().map(|job| &job["id"]).collect(), ports, removed };
    let ports = added
        .ports
        .iter()
        .map(|it| clean(&format!("{} port {} is {}", it.service, it.inside(), it.outside())));
    let lines = added.removed.iter().map(|id| format!("{} removed", clean(id))).chain(ports);
    let (record, text) = (json!(added), summary(&all, "applied", lines.collect()));
    let result = match added.ports.iter().find(|port| port.refused && args.wait && matches!(waited, Ok(0))) {
        None => waited,
        Some(port) => Err(Failure::new(
            Code::Failed,
            format!("{} runs, but its port {} is not published", clean(&port.service), port.inside()),
        )
        .next("correct the cause in the warnings above, and add the project again")),
    };
    Ok(Done {
        changed: Some(all),
        record,
        text,
        definition: project.definition(),
        planned: project.planned(),
        result,
    })
}

async fn store_secrets(cluster: &Cluster, project: &Project) -> Result<(), Failure> {
    for (name, value) in &project.secrets {
        let order =
            PutSecret { role: project.role().into(), name: name.clone(), value: value.0.clone().into() };
        let Err(error) = access::change(&cluster.admin, Order::PutSecret(order)).await else { continue };
        let is_open =
            access::get(&cluster.admin).await.is_ok_and(|access| access.encryption == Protection::Off);
        let failure = Failure::from(error);
        return Err(if is_open { Failure { code: Code::Usage, ..failure } } else { failure });
    }
    Ok(())
}

fn role_of(project: &Project) -> Result<Role, Failure> {
    Role::new(project.role())
        .map_err(|error| Failure::new(Code::Usage, format!("the project's name is not a role: {error}")))
}

/// The daemon's preview covers neither the network nor the secrets, which this command writes itself.
async fn require_permissions(cluster: &Cluster, project: &Project) -> Result<(), Failure> {
    let mut needs = Vec::new();
    if let Some(name) = &project.network {
        let role = role_of(project)?;
        if !cluster.admin.networks().await?.iter().any(|it| it.name == *name && admits(it, &role)) {
            needs.push((Permission::ChangeNetworks, Subtree::Below(role)));
        }
    }
    if !project.secrets.is_empty() {
        needs.push((Permission::ChangeSecret, Subtree::Below(role_of(project)?)));
    }
    advice::require(cluster, needs, None).await
}

fn dry_run(project: &Project, planned: Preview, removed: &[String], storage: &[String]) -> Done {
    planned.warnings.iter().for_each(|it| render::warn(it));
    let secrets = Vec::from_iter(project.secrets.keys().map(|name| format!("{}/{name}", project.role())));
    let jobs = Vec::from_iter(project.jobs().filter_map(|job| job["id"].as_str()));
    let lines = (secrets.iter().map(|name| format!("secret {name} is stored\n")))
        .chain(storage.iter().map(|line| clean(line) + "\n"))
        .chain(jobs.iter().map(|id| format!("job {id} is run\n")))
        .chain(removed.iter().map(|id| format!("{} is removed\n", clean(id))));
    let (more, mut text) = (String::from_iter(lines), render::preview::text(&planned));
    if !more.is_empty() {
        // The last line would say that nothing changes.
        text.truncate(text.trim_end().rfind('\n').map_or(0, |end| end + 1));
        text = format!("{text}{more}dry run: nothing was applied");
    }
    let mut record = json!(planned);
    (record["secrets"], record["jobs"], record["removed"]) = (json!(secrets), json!(jobs), json!(removed));
    record["storage"] = json!(storage);
    Done {
        changed: None,
        record,
        text,
        definition: project.definition(),
        planned: project.planned(),
        result: Ok(0),
    }
}

/// Where the project's ports are reached, once the proxies have reported. Adds what keeps them from working.
async fn ports(
    cluster: &Cluster,
    project: &Project,
    warnings: &mut Vec<String>,
) -> Result<Vec<PortStatus>, Failure> {
    const PROXY_TIMEOUT: Duration = Duration::from_secs(15);
    let deadline = Instant::now() + PROXY_TIMEOUT;
    let mut ports = loop {
        let overview: Option<Overview> =
            orphans::call(cluster, "GET", &format!("projects{}", project.group)).await?;
        let ports = overview.unwrap_or_default().ports;
        if ports.iter().all(|port| !port.pending) || Instant::now() > deadline {
            break ports;
        }
        sleep(Duration::from_millis(100)).await;
    };
    ports.retain(|port| project.apps().any(|app| app["id"] == port.service));
    for id in ports.chunk_by(|a, b| a.service == b.service).filter_map(|own| own[0].service.parse().ok()) {
        let detail: ServiceDetail = get(cluster, &id, "").await?;
        for warning in detail.warnings {
            if !warnings.iter().any(|known| known.ends_with(&warning)) {
                warnings.push(warning);
            }
        }
    }
    Ok(ports)
}
