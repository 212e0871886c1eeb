//! Refuses a project that would share its network with another team, or a secret with another project.

use proffer_client::networks::admits;
use proffer_compose::Project;
use proffer_marathon::PathId;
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
