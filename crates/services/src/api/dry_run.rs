//! Dry runs, and the precondition that ties a change to one.
//!
//! `/proffer/v1/dry-run/METHOD/ROUTE` runs the code of `METHOD /proffer/v1/ROUTE` up to the commit. It is a route and not a
//! parameter, because an older daemon would ignore a parameter and perform the change.

use std::sync::LazyLock;

use proffer_marathon::preview::{Action, Effect, Field, Preview, basis, difference, digest};
use proffer_marathon::{PathId, Spec, Tree, parse_app};
use serde_json::{Value, json};

use super::call::{Call, split_verb};
use super::change::Outcome;
use super::fault::{Fault, Reply, ok};
use super::{deployments, projects, services};

pub(super) async fn route(call: &Call, path: &[&str]) -> Reply {
    // GET is accepted, so that pages can show a dry run without filling the audit log.
    if !matches!(call.method(), "GET" | "POST") {
        return Err(Fault::method("GET, POST"));
    }
    let outcome = match path {
        [method, "services", rest @ ..] => {
            let (id, verb) = split_verb(rest)?;
            services::change(call, method, id, &verb).await?
        }
        ["POST", "projects", rest @ ..] => return Box::pin(projects::change(call, rest)).await,
        ["POST", "compose"] => return Box::pin(projects::pasted::route(call)).await,
        ["POST", "apply"] => return Box::pin(projects::sets::route(call)).await,
        ["PUT", "jobs"] => return super::jobs::dry_run(call).await,
        ["DELETE", "deployments", id] if !call.flag("force", false)? => {
            deployments::revert(call, deployments::find(call, id)?).await?
        }
        _ => return Err(call.no_route()),
    };
    ok(&preview(outcome))
}

/// Refuses a change unless `expected` is the basis or the fingerprint of its dry run.
pub(super) fn check(expected: &str, outcome: &Outcome) -> Result<(), Fault> {
    if expected == basis_of(outcome) || expected == fingerprint(outcome) {
        return Ok(());
    }
    let message = "Nothing was applied: a service was changed meanwhile, or is not one that this request expects. \
                   Review what would change now, and submit it again";
    Err(Fault::new(412, message))
}

fn basis_of(outcome: &Outcome) -> String {
    let existing = outcome.named.iter().filter_map(|id| outcome.old.get(id));
    basis(existing.map(|service| (service.id().as_str(), service.version.to_string())))
}

/// The versions alone do not decide what a rollback restores: that also depends on whether a deployment is running.
fn fingerprint(outcome: &Outcome) -> String {
    let results = outcome.named.iter().map(|id| format!("{id} {}", definition(&outcome.new, id)));
    digest([basis_of(outcome)].into_iter().chain(results))
}

fn definition(tree: &Tree, id: &PathId) -> Value {
    tree.get(id).map_or(Value::Null, |service| service.spec.to_json())
}

/// The caller may change every service that differs, and so may read its variables and files.
pub(super) fn preview(outcome: Outcome) -> Preview {
    let Outcome { deployment, old, new, .. } = &outcome;
    let service = |id: &PathId| {
        let action = deployment.changes.get(id).map_or(Action::Unchanged, |change| match change.action {
            proffer_deployments::Action::Start => Action::Create,
            proffer_deployments::Action::Scale => Action::Update,
            proffer_deployments::Action::Restart => Action::Restart,
            proffer_deployments::Action::Stop => Action::Remove,
        });
        let instances = old.get(id).map_or(0, |service| service.spec.instances());
        Effect {
            instances,
            role: new.get(id).map(|it| it.spec.role().into()).unwrap_or_default(),
            ..effect(id, action, &definition(old, id), &definition(new, id))
        }
    };
    let group = |id: &PathId| {
        let [before, after] = [old, new].map(|tree| {
            let group = tree.group(id);
            json!(group.map(|it| json!({"dependencies": it.dependencies, "enforceRole": it.enforce_role})))
        });
        let action = match (before.is_null(), after.is_null()) {
            (true, _) => Action::Create,
            (_, true) => Action::Remove,
            _ => Action::Update,
        };
        effect(id, action, &before, &after)
    };
    Preview {
        services: outcome.named.iter().map(service).collect(),
        groups: deployment.groups().map(group).collect(),
        basis: basis_of(&outcome),
        fingerprint: fingerprint(&outcome),
        needs_force: outcome.needs_force,
        replaces: outcome.replaces,
        kept_volumes: outcome.kept_volumes,
        warnings: outcome.warnings,
    }
}

fn effect(id: &PathId, action: Action, old: &Value, new: &Value) -> Effect {
    let mut fields = if action == Action::Remove { Vec::new() } else { difference(old, new) };
    if action == Action::Create {
        fields.retain(|field| !is_default(field));
    }
    Effect { id: id.to_string(), action, fields, ..Effect::default() }
}

/// Whether a field of a new service is empty or has its default value, and so would only hide the others.
fn is_default(field: &Field) -> bool {
    static DEFAULTS: LazyLock<Vec<Field>> = LazyLock::new(|| {
        let (app, _) = parse_app(&json!({"id": "a", "args": ["a"]}), &PathId::root()).expect("it is valid");
        let mut fields = difference(&Value::Null, &Spec::from(app).to_json());
        fields.retain(|field| !["args", "cpus", "mem", "instances"].contains(&field.path.as_str()));
        fields
    });
    field.path == "id"
        || [json!([]), json!({}), json!(false)].contains(&field.new)
        || DEFAULTS.contains(field)
}
