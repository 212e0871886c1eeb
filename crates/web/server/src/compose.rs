//! The form that deploys a pasted Compose file. It passes the text on to `proffer-services`, as the caller.

use axum::response::Response;
use proffer_client::api::Request;
use proffer_marathon::project::{ComposeRequest, DeployPlan};
use proffer_pages::data::Frame;
use proffer_pages::{self as html, Form, FormKind, Page, Typed, service_url};
use proffer_records::text::size;
use proffer_types::ErrorReason;
use serde_json::json;

use super::problem::Problem;
use super::routes::Call;
use super::service_pages::{may_act, send};
use super::{Connection, Fault, forms};

/// `/ui/compose`, for the project `group` unless that is empty.
pub(super) fn page(frame: Frame, connection: &Connection, group: &str) -> Page {
    let mut form = Form::new(FormKind::Compose, Typed::default());
    form.typed.set("project", group.trim_start_matches('/'));
    html::form(&Frame { may_act: may_act(connection, None), ..frame }, &form)
}

/// Previews the form, or deploys what its last preview has shown.
pub(super) async fn submit(call: &Call) -> Result<Response, Fault> {
    let mut form = forms::submitted(call, FormKind::Compose);
    let next = Box::pin(deploy(call, &mut form)).await;
    forms::respond(call, form, next).await
}

/// Returns the project's page, once it is deployed.
async fn deploy(call: &Call, form: &mut Form) -> Result<Option<String>, Fault> {
    let typed = |name| form.typed.get(name).to_owned();
    let body =
        ComposeRequest { project: typed("project"), file: typed("file"), variables: typed("variables") };
    let (force, is_preview) = (!typed("force").is_empty(), !typed("preview").is_empty());
    let expected = String::from_iter(form_urlencoded::byte_serialize(typed("expect").as_bytes()));
    let route = if is_preview { "/dry-run/POST/compose" } else { "/compose" };
    let request = Request::new("POST", &format!("{route}?force={force}&expect={expected}"));
    let reply =
        Box::pin(send(&call.web, &call.connection, request.with_json(json!(body).to_string()))).await?;
    let (_, problems) = reply.error();
    if reply.status == 422 && !problems.is_empty() {
        let problems = problems.into_iter().map(|(path, why)| proffer_marathon::Problem::new(path, why));
        return Err(forms::refuse(form, problems.collect()).into());
    }
    let plan: DeployPlan = reply.parse()?;
    if plan.rollout.is_some() {
        return Ok(Some(service_url(plan.group.as_str())));
    }
    show(form, plan);
    if is_preview {
        return Ok(None);
    }
    let cause = "nothing was deployed: the input or the project has changed since the preview";
    let problem = Problem::new(412, ErrorReason::Refused, cause);
    Err(problem.advice("review what would change now, and deploy it again").into())
}

fn show(form: &mut Form, plan: DeployPlan) {
    let notes = &mut form.notes;
    notes.extend(plan.network.map(|name| format!("The network {name} is created.")));
    notes.extend(
        plan.created_volumes
            .iter()
            .map(|(name, bytes)| format!("The volume {name} is created with {}.", size(*bytes))),
    );
    notes.extend(
        plan.grown_volumes
            .iter()
            .map(|(name, bytes)| format!("The volume {name} grows to {}.", size(*bytes))),
    );
    notes.extend(
        plan.suspended
            .iter()
            .map(|id| format!("{id} is stopped first, because another service takes its volume.")),
    );
    notes.extend(plan.jobs.iter().map(|id| format!("The job {id} is run.")));
    let orphans = plan
        .orphans
        .iter()
        .map(|id| format!("{id} is no longer in the file, and stays until you remove it on its page"));
    let mut preview = plan.preview;
    preview.warnings.extend(plan.warnings.into_iter().chain(orphans));
    form.typed.set("expect", plan.fingerprint);
    form.preview = Some(preview);
}
