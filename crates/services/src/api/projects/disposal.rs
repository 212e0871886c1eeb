//! Decides which volumes are deleted with a project. The client confirms and destroys them, with its own grants.

use proffer_client::volumes::Volume;
use proffer_marathon::project::{Disposal, FileCopy, Identity};
use proffer_marathon::{Claim, PathId, Spec, labels};

use super::{ProjectCall, observe, spec_of};
use crate::api::fault::Fault;

/// With `?planned=true`, the project's own services and jobs do not count as users, because they are about to be removed.
pub(super) async fn plan(project: ProjectCall<'_>) -> Result<Disposal, Fault> {
    let ProjectCall { call, group, role } = project;
    call.access.require_volumes(role.as_str())?;
    let (rows, is_planned) = (observe(call).await?.1, call.flag("planned", false)?);
    let identity = call.services.identities.get(group).await.unwrap_or_default();
    let (view, jobs) = (call.services.view(), call.services.jobs.snapshot());
    let services = view.desired.tree().services().values().map(|it| &it.spec);
    // The later steps of a revision are not in the tree yet.
    let pending = view.projects.all().flat_map(|(_, revision)| revision.pending());
    let all = services.chain(jobs.jobs.all().filter_map(spec_of)).chain(pending);
    let users = Vec::from_iter(
        all.filter(|it| it.role() == role.as_str() && !(is_planned && it.id().is_child_of(group))),
    );
    let (mut disposal, prefix) = (Disposal::default(), project.name(""));
    for row in &rows {
        let Some(name) = row.name.strip_prefix(&prefix) else { continue };
        let Some(objection) = objection(group, &identity, name, row) else { continue };
        let owner = Claim::owner(name).map(|(id, _)| id);
        let uses =
            |spec: &&&Spec| owner.as_ref() == Some(spec.id()) || spec.mounts().any(|(it, _)| it == row.name);
        let user = || users.iter().find(uses).map(|it| format!("{} uses it", it.id()));
        match objection.err().map(String::from).or_else(user) {
            Some(why) => drop(disposal.kept.insert(row.name.clone(), why)),
            None => drop(disposal.deleted.insert(row.name.clone())),
        }
    }
    Ok(disposal)
}

/// Why a volume is kept even without users; `None` if it does not concern the project.
fn objection(
    group: &PathId,
    identity: &Identity,
    name: &str,
    row: &Volume,
) -> Option<Result<(), &'static str>> {
    let kind = name.strip_prefix(&format!("{}__", group.safe()));
    let is_claim = Claim::owner(name).is_some_and(|(id, _)| id.parent() == *group);
    let is_created = kind.is_some() || row.labels.get(labels::PROJECT).is_some_and(|it| it == group.as_str());
    let is_declared = identity.volumes.contains(name);
    Some(match kind {
        _ if identity.external.contains(name) => Err("it is external"),
        Some(kind) if kind.starts_with("files") || FileCopy::stem(name).is_some() => {
            Err("it holds a local path")
        }
        _ if is_claim && Claim::is_anonymous_name(name) && !identity.name.is_empty() => Ok(()),
        _ if is_created && is_declared => Ok(()),
        _ if is_declared => Err("the project has not created it"),
        _ if is_created || is_claim => Err("the project's last file does not declare it"),
        _ => return None,
    })
}
