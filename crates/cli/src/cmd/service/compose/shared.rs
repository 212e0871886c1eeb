//! Refuses a project that would share its network with another team, or a secret with another project.

use proffer_client::networks::admits;
use proffer_compose::Project;
use proffer_marathon::PathId;
use proffer_marathon::project::{Identity, Survey};
use proffer_marathon::status::ServiceDetail;
use proffer_types::Role;

use crate::cmd::Cluster;
use crate::cmd::service::{api, get};
use crate::fail::{Code, Failure};
use crate::render::text::clean;

pub(super) async fn check(cluster: &Cluster, project: &Project) -> Result<(), Failure> {
    network(cluster, project).await?;
    secrets(cluster, project).await
}

/// Refuses to replace a project whose name only looks the same as an id, and a secret that the project has not stored itself.
pub(super) async fn check_identity(
    cluster: &Cluster,
    project: &Project,
    survey: &Survey,
    force: bool,
) -> Result<(), Failure> {
    let prefix = format!("{}_", project.group.safe());
    let exists = !survey.deployed.is_empty() || survey.volumes.iter().any(|name| name.starts_with(&prefix));
    if let Some(other) =
        survey.identity.as_ref().filter(|it| exists && it.name != project.spelling).map(|it| clean(&it.name))
    {
        return Err(Failure::new(
            Code::Conflict,
            format!("the project {other} already has the group {} and its volumes", project.group),
        )
        .next(format!("choose another name with --project, or update that project with --project {other}")));
    }
    // Release 0.4 did not record a project's secrets.
    if force || project.secrets.is_empty() || (exists && survey.identity.is_none()) {
        return Ok(());
    }
    let stored = proffer_client::access::list_secrets(&cluster.admin).await?;
    // Read after them, because a concurrent command may have stored both.
    let current: Option<Survey> =
        super::orphans::call(cluster, "GET", &format!("projects{}::survey", project.group)).await?;
    let Some(own) = current.map(|it| it.identity.unwrap_or_default().secrets) else { return Ok(()) };
    match stored.iter().find(|it| {
        it.role == project.role() && project.secrets.contains_key(&it.name) && !own.contains(&it.name)
    }) {
        None => Ok(()),
        Some(it) => Err(Failure::new(
            Code::Conflict,
            clean(&format!("the secret {}/{} exists, and this project did not store it", it.role, it.name)),
        )
        .next("rename the project's secret, or overwrite it with --force")),
    }
}

pub(super) async fn store_identity(cluster: &Cluster, project: &Project) -> Result<(), Failure> {
    let identity =
        Identity { name: project.spelling.clone(), secrets: project.secrets.keys().cloned().collect() };
    let request = api::request("POST", &format!("projects{}::identity", project.group));
    match api::call(cluster, request.with_json(serde_json::json!(identity).to_string())).await {
        // An older daemon has no such route.
        Err(failure) if failure.code == Code::NotFound => Ok(()),
        other => other,
    }
}

async fn network(cluster: &Cluster, project: &Project) -> Result<(), Failure> {
    let (Some(name), Ok(role)) = (&project.network, Role::new(project.role())) else { return Ok(()) };
    let is_own = |other: &String| other.split('/').next() == Some(project.role());
    let networks = cluster.admin.networks().await?;
    match networks.iter().find(|it| it.name == *name && admits(it, &role) && !it.roles.iter().all(is_own)) {
        None => Ok(()),
        Some(shared) => {
            let roles = clean(&shared.roles.join(", "));
            let what = format!(
                "the network {name} is shared with other teams (roles: {roles}), whose tasks could reach the project"
            );
            Err(Failure::new(Code::Conflict, what).next("choose another name with --project"))
        }
    }
}

/// The secret `password` of the project `shop-db` has the same name as `db-password` of `shop`.
async fn secrets(cluster: &Cluster, project: &Project) -> Result<(), Failure> {
    if project.secrets.is_empty() {
        return Ok(());
    }
    for id in api::services(cluster).await?.iter().filter_map(|service| service.id.parse::<PathId>().ok()) {
        let group = id.parent();
        let prefix = format!("{}-", group.segments().last().unwrap_or_default());
        let is_sibling = group != project.group && id.segments().next() == Some(project.role());
        if !is_sibling || !project.secrets.keys().any(|name| name.starts_with(&prefix)) {
            continue;
        }
        let detail: ServiceDetail = get(cluster, &id, "").await?;
        let used = detail.definition["secrets"].as_object().into_iter().flat_map(|all| all.values());
        let mut names = used.filter_map(|secret| secret["source"].as_str()?.rsplit('/').next());
        if let Some(name) =
            names.find(|name| name.starts_with(&prefix) && project.secrets.contains_key(*name))
        {
            let what = format!(
                "the secret {}/{} belongs to {id}, and would be overwritten",
                project.role(),
                clean(name)
            );
            return Err(Failure::new(Code::Conflict, what).next("rename the secret, or the project"));
        }
    }
    Ok(())
}
