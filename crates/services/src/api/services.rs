//! `/proffer/v1/services`: what the CLI and the dashboard use.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_deployments::summary;
use proffer_marathon::preview::difference;
use proffer_marathon::status::VersionInfo;
use proffer_marathon::{Document, PathId, Service, Warning, parse_document};
use serde_json::{Value, json};

use super::call::{Call, Kind, parse_version, split_verb};
use super::change::{Draft, Outcome};
use super::fault::{Fault, Reply, ok};
use super::scale::scale;
use super::{deployments, groups, packages, projects, records, volumes};

pub(super) async fn route(call: &Call, path: &[&str]) -> Reply {
    let (mut id, mut verb) = split_verb(path)?;
    if verb.is_empty() && path.len() > 1 && id.name() == "explain" && shown(call, &id).is_err() {
        (id, verb) = (id.parent(), vec!["explain"]);
    }
    if let Some(reply) = shown(call, &id).err().and_then(|_| packages::as_service(call, &id, &verb)) {
        return reply;
    }
    match (call.method(), id.is_root(), verb.as_slice()) {
        ("GET", true, []) => list(call),
        ("GET", _, []) => ok(&records::detail(call, shown(call, &id)?)),
        ("GET", _, ["explain"]) => ok(&records::explanation(call, shown(call, &id)?.id())),
        ("GET", _, ["task"]) => ok(&super::one_off::task(call, shown(call, &id)?)?),
        ("GET", _, ["endpoints"]) => {
            ok(&json!({"endpoints": records::endpoints(&call.view, shown(call, &id)?)}))
        }
        ("GET", _, ["versions"]) if let Some(all) = projects::rollback::versions(call, &id) => {
            ok(&json!({"versions": all}))
        }
        ("GET", _, ["versions"]) => versions(call, &id).await,
        ("GET", _, ["diff", from, to]) => diff(call, &id, from, to).await,
        ("POST", _, ["wipe"]) => volumes::route(call, &id).await,
        (method, _, verb) => {
            let outcome = change(call, method, id, verb).await?;
            let mut record = json!(outcome.record());
            if let Some(parts) = outcome.parts {
                (record["removed_jobs"], record["removed_networks"]) =
                    (json!(parts.jobs), json!(parts.networks));
            }
            ok(&record)
        }
    }
}

/// The writes that start a deployment. Each of them has a dry run.
pub(super) async fn change(call: &Call, method: &str, id: PathId, verb: &[&str]) -> Result<Outcome, Fault> {
    match (method, id.is_root(), verb) {
        ("POST", true, []) => add(call).await,
        ("POST", _, ["scale"]) => scale(call, id).await,
        ("POST", _, ["restart"]) => restart(call, id).await,
        ("POST", _, ["rollback"]) => roll_back(call, &id).await,
        ("DELETE", false, []) if call.flag("recursive", false)? && projects::removal::finds(call, &id) => {
            Box::pin(projects::removal::remove(call, id)).await
        }
        ("DELETE", false, []) if groups::find(call, &id).is_err() => call.remove(Kind::Any, id).await,
        ("DELETE", false, []) => {
            Err(Fault::new(409, format!("'{id}' is a group: remove it recursively to stop all its services")))
        }
        _ => Err(call.no_route()),
    }
}

/// A visible service, also while it is being removed.
fn shown<'a>(call: &'a Call, id: &PathId) -> Result<&'a Arc<Service>, Fault> {
    let desired = &call.view.desired;
    let exists = desired.exists(id);
    let found = desired.last_known(id).filter(|service| exists && call.access.sees(service.spec.role()));
    found.ok_or_else(|| Kind::Any.missing(id))
}

fn list(call: &Call) -> Reply {
    let (desired, actual) = (&call.view.desired, &call.view.actual);
    let changing = desired.deployments().flat_map(|deployment| deployment.changes.keys());
    let ids: BTreeSet<&PathId> = desired.tree().services().keys().chain(changing).collect();
    let rows = ids.into_iter().filter(|id| shown(call, id).is_ok());
    let mut locks = BTreeMap::new();
    let rows = rows.filter_map(|id| {
        let mut row = summary(desired, actual, id, call.now)?;
        if let Some(deployment) = desired.deployment_of(id).filter(|_| row.waiting.is_none()) {
            let lock = locks.entry(&deployment.id).or_insert_with(|| records::lock(call, deployment));
            row.waiting = lock.as_ref().map(|lock| lock.message.clone());
        }
        Some(row)
    });
    ok(&json!({"services": Vec::from_iter(rows.chain(packages::rows(call)))}))
}

async fn add(call: &Call) -> Result<Outcome, Fault> {
    let (document, warnings) = parse_document(&call.body()?)?;
    let removed =
        call.parameters("remove").map(|id| super::call::path_id(&[id])).collect::<Result<_, _>>()?;
    put(call, document, warnings, removed).await
}

/// Creates or replaces services, and removes others in the same deployment.
pub(super) async fn put(
    call: &Call,
    document: Document,
    warnings: Vec<Warning>,
    removed: Vec<PathId>,
) -> Result<Outcome, Fault> {
    // As `docker compose up` starts the containers that have exited.
    let ids = document.services.iter().map(|spec| spec.id());
    let exited = Vec::from_iter(ids.filter(|id| call.view.desired.exited(id) != (0, 0)).cloned());
    call.deploy_with_images(move |draft| {
        draft.warn(warnings);
        write(draft, document, &removed)?;
        exited.iter().for_each(|id| _ = draft.edit.restart(id));
        Ok(())
    })
    .await
}

pub(super) fn write<'a>(
    draft: &mut Draft<'_>,
    mut document: Document,
    removed: impl IntoIterator<Item = &'a PathId>,
) -> Result<(), Fault> {
    for id in removed {
        draft.existing(Kind::Any, id)?;
        draft.edit.remove(id);
    }
    for group in document.groups.iter().filter(|group| !group.id.is_root()) {
        draft.access.require_in(draft.tree, draft.options, &group.id)?;
    }
    let services = std::mem::take(&mut document.services);
    draft.edit.add(document);
    services.into_iter().try_for_each(|spec| draft.put(spec))
}

async fn restart(call: &Call, id: PathId) -> Result<Outcome, Fault> {
    call.deploy_with_images(move |draft| {
        for member in draft.members(&id)? {
            draft.edit.restart(&member);
        }
        Ok(())
    })
    .await
}

async fn roll_back(call: &Call, id: &PathId) -> Result<Outcome, Fault> {
    if groups::find(call, id).is_ok() {
        return Err(Fault::new(
            409,
            format!("'{id}' is a group: roll back one of its services, or add its earlier file"),
        ));
    }
    let current = call.service(Kind::Any, id)?;
    let body = if call.incoming.request.body.is_empty() { Value::Null } else { call.body()? };
    if let Some(version) = body["version"].as_str() {
        let earlier = call.version(Kind::Any, id, parse_version(version)?).await?;
        return call.restore(call.flag("force", false)?, earlier).await;
    }
    // Reverting a deployment would remove a service that it creates, and touch the others that it changes.
    let running = call.view.desired.deployment_of(id);
    // After several failed releases in a row, the previous one is no better than this one.
    let stable =
        call.view.desired.stable(id).filter(|it| it.last_config_change_at != current.last_config_change_at);
    let only_this = running.filter(|it| {
        it.changes.len() == 1
            && it
                .changes
                .values()
                .all(|it| it.from.is_some_and(|from| stable.is_none_or(|stable| stable.version == from)))
    });
    if let Some(deployment) = only_this {
        return deployments::revert(call, deployment).await;
    }
    let versions = call.versions(Kind::Any, id).await?;
    let restarts = |it: &Service| {
        proffer_marathon::Spec::needs_restart(&it.spec, &current.spec) || it.has_other_image(current)
    };
    let earlier = stable.or_else(|| {
        versions
            .iter()
            .filter(|it| !it.is_incomplete)
            .find(|it| restarts(it) || it.spec.labels() != current.spec.labels())
    });
    let mut earlier = Service::clone(earlier.ok_or_else(|| {
        Fault::new(409, format!("'{id}' has no earlier configuration that was fully deployed: name a version, change its definition or remove it"))
    })?);
    if stable.is_none() && !restarts(&earlier) {
        earlier.last_config_change_at = current.last_config_change_at;
    }
    earlier.spec.set_instances(current.spec.instances());
    call.restore(running.is_some() || call.flag("force", false)?, Arc::new(earlier)).await
}

async fn diff(call: &Call, id: &PathId, from: &str, to: &str) -> Reply {
    let definition = async |version| {
        let mut value = call.access.definition(&*call.version(Kind::Any, id, parse_version(version)?).await?);
        if let Some(object) = value.as_object_mut() {
            object.retain(|key, _| !matches!(key.as_str(), "version" | "versionInfo"));
        }
        Ok::<_, Fault>(value)
    };
    ok(&json!({"fields": difference(&definition(from).await?, &definition(to).await?)}))
}

async fn versions(call: &Call, id: &PathId) -> Reply {
    let stored = call.versions(Kind::Any, id).await?;
    let definitions: Vec<Value> = stored.iter().map(|service| service.spec.to_json()).collect();
    let records = stored.iter().enumerate().map(|(at, service)| {
        let changed = definitions.get(at + 1).map(|before| {
            let now = &definitions[at];
            let keys =
                [now, before].into_iter().filter_map(Value::as_object).flat_map(|object| object.keys());
            keys.filter(|key| now[key] != before[key]).cloned().collect::<BTreeSet<_>>()
        });
        VersionInfo {
            version: service.version.to_string(),
            current: at == 0,
            incomplete: service.is_incomplete,
            resolved_images: service.resolved_images(),
            instances: service.spec.instances(),
            changed: changed.into_iter().flatten().collect(),
        }
    });
    ok(&json!({"versions": Vec::from_iter(records)}))
}
