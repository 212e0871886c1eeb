//! The hidden copies of a project's secrets. The project's [lock](super::Locks) must be held.

use std::collections::{BTreeMap, BTreeSet};

use proffer_client::delegation::Order;
use proffer_marathon::PathId;
use proffer_marathon::project::SecretValue;
use proffer_projects::{Author, Release, Secrets, Supplied, uses_secret};
use proffer_types::access::{Permission, REVISION_SECRET};
use proffer_types::canonical::digest;
use proffer_types::text::hex;
use proffer_wire::access::v1::{DeleteSecret, PutSecret};
use proffer_wire::delegation::v1::CopySecret;

use super::ProjectCall;
use super::delegation::order;
use crate::Services;
use crate::api::fault::Fault;

fn prefix(group: &PathId) -> String {
    format!("{REVISION_SECRET}{}.", group.safe())
}

fn new_name(group: &PathId) -> Result<String, Fault> {
    let random = getrandom::u64().map_err(|error| Fault::new(503, error))?;
    Ok(format!("{}{random:016x}", prefix(group)))
}

/// Gives `to` the value of `from`, if it has that of one of `if_equal_to` or there are none. Returns whether it has it then.
pub(super) async fn copy(
    services: &Services,
    author: Option<&Author>,
    group: &PathId,
    (from, to): (&str, &str),
    if_equal_to: Vec<String>,
) -> Result<bool, Fault> {
    let copy = CopySecret { role: group.top().name().into(), from: from.into(), to: to.into(), if_equal_to };
    Ok(order(services, author, Order::CopySecret(copy)).await?.is_equal)
}

async fn has_value(project: ProjectCall<'_>, name: &str, of: &str) -> Result<bool, Fault> {
    copy(&project.call.services, None, project.group, (of, name), vec![of.into()]).await
}

/// The names of all secrets of the project's role.
pub(super) async fn list(ProjectCall { call, role, .. }: ProjectCall<'_>) -> Result<BTreeSet<String>, Fault> {
    Ok(order(&call.services, None, Order::ListSecrets(role.to_string())).await?.secrets.into_iter().collect())
}

/// Stores a value as a new copy, and returns its name.
pub(super) async fn stage(
    ProjectCall { call, group, role }: ProjectCall<'_>,
    value: &SecretValue,
) -> Result<String, Fault> {
    let name = new_name(group)?;
    let secret = PutSecret { role: role.to_string(), name: name.clone(), value: value.0.clone().into() };
    match order(&call.services, Some(&call.access.principal()), Order::StageSecret(secret)).await {
        // Only the attempt shows whether a cluster that is not secured takes secrets.
        Err(fault) if fault.0.status == 409 && !call.view.secured => Err(Fault::new(422, fault.text())),
        other => other.map(|_| name),
    }
}

/// After a failure, the next [`sweep`] deletes it.
pub(super) async fn discard(ProjectCall { call, role, .. }: ProjectCall<'_>, name: String) {
    let secret = DeleteSecret { role: role.to_string(), name };
    if let Err(fault) = order(&call.services, None, Order::DiscardSecret(secret)).await {
        tracing::warn!(%role, error = fault.text(), "cannot delete a copy of a project's secret");
    }
}

/// Deletes the copies that no revision refers to.
pub(super) async fn sweep(project: ProjectCall<'_>) {
    let (services, prefix) = (&project.call.services, prefix(project.group));
    let mut unused = list(project).await.unwrap_or_default();
    let view = services.view();
    let used = view.projects.secret_copies(project.group);
    unused.retain(|name| {
        name.strip_prefix(&prefix).is_some_and(|rest| !rest.contains('.')) && !used.contains(name)
    });
    // An instance that is no longer active may not know the newest revision. Its commit fails.
    if unused.is_empty() || services.change_projects(|_, _, _| ()).await.is_err() {
        return;
    }
    for name in unused {
        discard(project, name).await;
    }
}

/// Refuses to overwrite a secret that is not the project's. `own` is `None` for a project of release 0.4, which did not record them.
pub(super) fn check_owner(
    project: ProjectCall<'_>,
    names: &BTreeMap<String, SecretValue>,
    stored: &BTreeSet<String>,
    own: Option<&BTreeSet<String>>,
) -> Result<(), Fault> {
    let ProjectCall { call, group, role } = project;
    let may_change_any = || call.access.require_in_role(Permission::ChangeSecret, role);
    let others = call.view.desired.tree().services_in(&group.top()).filter(|it| it.id().parent() != *group);
    let others = Vec::from_iter(others.filter(|it| call.access.sees(it.spec.role())));
    let has_prefix =
        |name: &str, of: &PathId| name.strip_prefix(of.name()).is_some_and(|it| it.starts_with('-'));
    for name in names.keys() {
        let full = project.name(name);
        if !has_prefix(name, group) || name.starts_with(REVISION_SECRET) {
            return Err(Fault::rule("/secrets", format!("{full} must start with {}-", group.name())));
        }
        // The secret `password` of the project `shop-db` has the same name as `db-password` of `shop`.
        let user = others
            .iter()
            .find(|it| uses_secret(&it.spec, role.as_str(), name) && has_prefix(name, &it.id().parent()));
        if let Some(user) = user {
            let cause = format!("the secret {full} belongs to {}, and would be overwritten", user.id());
            return Err(Fault::conflict(cause, "rename the secret, or the project"));
        }
        if stored.contains(name) && !own.is_some_and(|it| it.contains(name)) {
            if own.is_some() && !call.flag("force", false)? {
                let cause = format!("the secret {full} exists, and this project did not store it");
                return Err(Fault::conflict(
                    cause,
                    "rename the project's secret, or overwrite it with --force",
                ));
            }
            may_change_any()?;
        }
    }
    Ok(())
}

/// The values that the project's revisions have had for a secret.
fn known(project: ProjectCall<'_>, name: &str) -> Vec<Supplied> {
    let (view, group) = (project.call.services.view(), project.group);
    let newest = view.projects.get(group).map(|it| &it.secrets.supplied);
    let all = newest.into_iter().chain(view.projects.releases(group).iter().rev().map(|it| &it.secrets));
    let mut values = Vec::from_iter(all.filter_map(|it| it.get(name)).cloned());
    values.dedup();
    values
}

/// Whether a secret has a value that one of the project's revisions has supplied.
async fn is_own(project: ProjectCall<'_>, name: &str) -> Result<bool, Fault> {
    for value in known(project, name) {
        if has_value(project, name, &value.copy).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn digest_of(name: &str, value: &SecretValue) -> String {
    hex(&digest(&(name, &value.0)))
}

/// The secrets that a user has changed since the last release, while the manifest's values have not changed. These are kept.
/// Warns of them, and of those that have changed in both places.
pub(super) async fn find_rotated<'a>(
    project: ProjectCall<'_>,
    values: &'a BTreeMap<String, SecretValue>,
    stored: &BTreeSet<String>,
    warnings: &mut Vec<String>,
) -> Result<Vec<&'a String>, Fault> {
    let (view, mut kept) = (project.call.services.view(), Vec::new());
    let Some(release) = view.projects.releases(project.group).last() else { return Ok(kept) };
    for (name, value) in values.iter().filter(|(name, _)| stored.contains(*name)) {
        let Some(last) = release.secrets.get(name) else { continue };
        if is_own(project, name).await? {
            continue;
        }
        let changed = format!("the secret {} was changed outside the project", project.name(name));
        if last.digest == digest_of(name, value) && release.is_in(view.desired.tree()) {
            warnings.push(format!("{changed}, and is kept; change its value in the project to replace it"));
            kept.push(name);
        } else {
            warnings.push(format!("{changed}, and gets the project's value"));
        }
    }
    Ok(kept)
}

/// Stores the values of a manifest as copies, unless an earlier revision has them.
pub(super) async fn supply(
    project: ProjectCall<'_>,
    values: &BTreeMap<String, SecretValue>,
    stored: &BTreeSet<String>,
) -> Result<Secrets, Fault> {
    let mut secrets = Secrets::default();
    for (name, value) in values {
        let digest = digest_of(name, value);
        let supplied = match known(project, name)
            .into_iter()
            .find(|it| it.digest == digest && stored.contains(&it.copy))
        {
            Some(same) => same,
            None => Supplied { copy: stage(project, value).await?, digest },
        };
        if !has_value(project, name, &supplied.copy).await? {
            secrets.unpublished.insert(name.clone(), None);
        }
        secrets.supplied.insert(name.clone(), supplied);
    }
    Ok(secrets)
}

/// The secrets of a release. Those that a user has changed since are not published again, and get a warning.
pub(super) async fn recall(
    project: ProjectCall<'_>,
    release: &Release,
    warnings: &mut Vec<String>,
) -> Result<Secrets, Fault> {
    let mut secrets = Secrets::default();
    secrets.supplied.clone_from(&release.secrets);
    for (name, supplied) in &release.secrets {
        if has_value(project, name, &supplied.copy).await? {
            continue;
        }
        if is_own(project, name).await? {
            secrets.unpublished.insert(name.clone(), None);
        } else {
            let name = project.name(name);
            warnings.push(format!(
                "the secret {name} is not restored, because it was changed outside the project"
            ));
        }
    }
    Ok(secrets)
}

/// Copies the present values of the secrets that are about to change.
pub(super) async fn keep_former(project: ProjectCall<'_>, secrets: &mut Secrets) -> Result<(), Fault> {
    let ProjectCall { call, group, .. } = project;
    for (name, former) in &mut secrets.unpublished {
        let own = new_name(group)?;
        let exists =
            copy(&call.services, Some(&call.access.principal()), group, (name, &own), Vec::new()).await?;
        *former = exists.then_some(own);
    }
    Ok(())
}
