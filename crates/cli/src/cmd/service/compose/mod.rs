//! `proffer service add` and `convert` for a Compose project.

pub(super) mod files;
mod orphans;
pub(super) mod removal;
mod shared;
mod sites;
mod storage;
mod survey;
mod trees;

use proffer_client::access::{self, Order, PutSecret};
use proffer_client::networks::{NewNetwork, admits};
use proffer_compose::{Project, Step};
use proffer_marathon::preview::Preview;
use proffer_marathon::status::{Changed, ServiceDetail};
use proffer_types::Role;
use proffer_types::access::{Permission, Protection, Subtree};
use serde::Serialize;
use serde_json::{Value, json};

use self::files::{Definition, Files};
use self::orphans::Orphans;
use self::sites::Sites;
use self::storage::Storage;
use super::{announce, apply, get, preview, wait};
use crate::args::service::{AddArgs, FileArgs};
use crate::cmd::auth::advice;
use crate::cmd::{Cluster, job};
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
    ports: Vec<Port>,
    /// The services and jobs that `--prune` has removed.
    removed: Vec<String>,
}

/// Where a published port is reached.
#[derive(Serialize)]
struct Port {
    service: String,
    container_port: u16,
    edge_port: u64,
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

pub(super) async fn add(
    cluster: &Cluster,
    mut files: Files,
    args: &AddArgs,
    out: &Out,
) -> Result<u8, Failure> {
    let AddArgs { change, prune, .. } = *args;
    let draft = files.translate()?;
    let advise = |failure: Failure| match failure.code {
        Code::Denied if draft.group.parent().is_root() => failure.next(format!(
            "the project's name is its role; to use another, add --project ROLE/{}",
            draft.name()
        )),
        _ => failure,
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
    // Whatever the cluster refuses must be known before the first step.
    let mut planned =
        preview(cluster, project.definition().to_string().into_bytes(), change).await.map_err(advise)?;
    // The command creates the project's network itself.
    let advice = project.network.as_ref().map(|name| format!("proffer network create {name} "));
    for warning in
        planned.warnings.iter_mut().filter(|it| advice.as_ref().is_some_and(|advice| it.contains(advice)))
    {
        *warning = "the project's network does not exist yet, and would be created".into();
    }
    require_secured(cluster, project).await?;
    shared::check(cluster, project).await?;
    require_permissions(cluster, project).await?;
    let orphans = Orphans::find(cluster, project).await?;
    if !prune {
        orphans.check_kept()?;
        orphans.warn();
    }
    let mut sites = Box::pin(Sites::check(cluster, project)).await?;
    let storage = Box::pin(Storage::check(cluster, &files, project, args)).await?;
    if args.dry_run {
        return dry_run(
            project,
            planned,
            &if prune { orphans.ids() } else { Vec::new() },
            &storage.changes(),
            out,
        )
        .map(|()| 0);
    }
    if let Some(id) = planned.replaces.first().filter(|_| planned.needs_force) {
        return Err(Failure::new(Code::Conflict, "a deployment is still changing the project's services")
            .next(format!(
                "`proffer deployment show {}` shows its progress; --force replaces it",
                clean(id)
            )));
    }
    if let code @ 1.. = Box::pin(storage.apply()).await? {
        tell!("  {INCOMPLETE}");
        return Ok(code);
    }
    if let Some(name) = &project.network {
        let role = role_of(project)?;
        if cluster.admin.ensure_network(&NewNetwork::new(name, role)).await? && !cluster.quiet {
            tell!("network {name} created");
        }
    }
    for (name, value) in &project.secrets {
        let order =
            PutSecret { role: project.role().into(), name: name.clone(), value: value.0.clone().into() };
        access::change(&cluster.admin, Order::PutSecret(order)).await?;
    }

    // The daemon makes a new writer wait only for one that is removed. Otherwise the two would share the directory.
    let kept_volumes = if prune { orphans.remove_replaced(cluster).await? } else { Vec::new() };
    let mut all = Changed { kept_volumes, ..Changed::default() };
    for (index, step) in project.steps.iter().enumerate() {
        let apps = match step {
            Step::Deploy(apps) => apps,
            Step::Run(definition) => {
                let run = async {
                    let placed = sites.place(cluster, project, index, definition).await?;
                    job::run_once(cluster, &placed, project.role(), change.wait.timeout).await
                };
                let ran = Box::pin(run).await;
                ran.map_err(|failure| Failure {
                    what: format!("{}\n  {INCOMPLETE}", failure.what),
                    ..failure
                })?;
                continue;
            }
        };
        let group = json!({"id": project.group, "apps": apps});
        let changed = apply(cluster, group.to_string().into_bytes(), change).await?;
        if index + 1 < project.steps.len() {
            let code = wait::wait(cluster, &changed, change.wait.timeout).await?;
            if code != 0 {
                tell!("  {INCOMPLETE}");
                return Ok(code);
            }
        }
        all.version = changed.version;
        all.deployment = changed.deployment.or(all.deployment);
        all.services.extend(changed.services);
        all.created.extend(changed.created);
        all.warnings.extend(changed.warnings);
        all.kept_volumes.extend(changed.kept_volumes);
    }

    let mut removed = Vec::new();
    if prune {
        all.kept_volumes.extend(orphans.remove_rest(cluster).await?);
        removed = orphans.ids();
    }
    all.kept_volumes
        .retain(|name| name.rsplit('/').next().is_none_or(|it| !project.volumes.contains_key(it)));
    let ports = ports(cluster, project, &mut all.warnings).await?;
    let added = Added { changed: &all, jobs: project.jobs().map(|job| &job["id"]).collect(), ports, removed };
    let ports = added.ports.iter().map(|Port { service, container_port, edge_port }| {
        format!("{service} port {container_port} is port {edge_port} of the edge proxy")
    });
    let lines = added.removed.iter().map(|id| format!("{} removed", clean(id))).chain(ports);
    announce(&all, &added, "applied", lines.collect(), out)?;
    if change.wait.wait { wait::wait(cluster, &all, change.wait.timeout).await } else { Ok(0) }
}

const INCOMPLETE: &str = "the rest of the project was not deployed; adding it again continues";

async fn require_secured(cluster: &Cluster, project: &Project) -> Result<(), Failure> {
    if project.secrets.is_empty() {
        return Ok(());
    }
    // Only a secured cluster denies the request.
    if access::get(&cluster.admin).await.is_ok_and(|access| access.encryption == Protection::Off) {
        return Err(Failure::new(Code::Usage, "the project has secrets, which need a secured cluster")
            .next("use one, such as `proffer dev --secure`, or pass the values in environment"));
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

fn dry_run(
    project: &Project,
    planned: Preview,
    removed: &[String],
    storage: &[String],
    out: &Out,
) -> Result<(), Failure> {
    for warning in &planned.warnings {
        tell!("proffer: warning: {}", clean(warning));
    }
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
    out.said(&record, &text)
}

/// Reads the numbers from the cluster, which assigns those that the project leaves open. Adds what keeps them from working.
async fn ports(
    cluster: &Cluster,
    project: &Project,
    warnings: &mut Vec<String>,
) -> Result<Vec<Port>, Failure> {
    let mut ports = Vec::new();
    for own in project.ports.chunk_by(|a, b| a.service == b.service) {
        let detail: ServiceDetail = get(cluster, &own[0].service, "").await?;
        let mappings = &detail.definition["container"]["portMappings"];
        ports.extend(own.iter().filter_map(|port| {
            let edge_port = mappings[port.index]["servicePort"].as_u64()?;
            Some(Port { service: port.service.to_string(), container_port: port.container_port, edge_port })
        }));
        for warning in detail.warnings {
            if !warnings.iter().any(|known| known.ends_with(&warning)) {
                warnings.push(warning);
            }
        }
    }
    Ok(ports)
}
