//! The dashboard's actions on services, groups and deployments. Each sends the request of its CLI command: first as a dry
//! run, whose result its form shows, and then with that result as the precondition.

use axum::response::Response;
use percent_encoding::percent_decode_str;
use proffer_client::api::Request;
use proffer_marathon::preview::basis;
use proffer_marathon::project::DeployPlan;
use proffer_marathon::status::Service;
use proffer_pages::data::Frame;
use proffer_pages::{self as html, ActionForm, Page, Verb};
use proffer_types::ErrorReason;
use serde_json::{Value, json};

use super::problem::Problem;
use super::query::invalid;
use super::service_pages::{api_path, send, sentences, titled};
use super::session::{field, lead_to};
use super::{Connection, Fault, Web, packages, unsent};

/// The view of `/ui/service-action` that rolls a whole project back.
const PROJECT_ROLLBACK: &str = "project-rollback";

/// The request that performs an action, without `force` and `expect`.
fn request(form: &ActionForm) -> Result<Request, Problem> {
    let post = || {
        Ok::<_, Problem>(Request::new("POST", &format!("{}::{}", api_path(&form.service)?, form.verb.name())))
    };
    Ok(match form.verb {
        Verb::Scale => {
            let instances = form.instances.parse::<u32>();
            let instances =
                instances.map_err(|_| invalid("instances", "must be a whole number, 0 or more"))?;
            post()?.with_json(json!({ "instances": instances }).to_string())
        }
        Verb::Rollback if form.is_project_rollback() => {
            let mut request = post()?;
            request.path = request.path.replacen("/services", "/projects", 1);
            let version = (!form.version.is_empty()).then_some(("version", &form.version));
            Request {
                query: form_urlencoded::Serializer::new(String::new()).extend_pairs(version).finish(),
                ..request
            }
        }
        Verb::Rollback if !form.version.is_empty() => {
            post()?.with_json(json!({ "version": form.version }).to_string())
        }
        Verb::Restart | Verb::Rollback => post()?,
        Verb::Remove => Request::new(
            "DELETE",
            &format!("{}?force=true&networks=true&recursive={}", api_path(&form.service)?, form.is_group),
        ),
        Verb::Cancel => Request::new("DELETE", &deployment_path(&form.deployment)?),
    })
}

fn deployment_path(id: &str) -> Result<String, Problem> {
    if id.is_empty() || !id.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
        return Err(Problem::new(409, ErrorReason::NoDeployment, "the deployment has already ended"));
    }
    Ok(format!("/deployments/{id}"))
}

/// The dry run of a request.
pub(super) fn dry(request: Request) -> Request {
    let method = if request.body.is_empty() { "GET" } else { "POST" };
    Request { path: format!("/dry-run/{}{}", request.method, request.path), method: method.into(), ..request }
}

/// Adds the precondition of a submitted form, and its consent to replace a deployment or restore secrets.
pub(super) fn confirmed(request: Request, form: &[u8]) -> Request {
    let mut query = form_urlencoded::Serializer::new(request.query.clone());
    for consent in ["force", "secrets"].into_iter().filter(|it| !field(form, it).is_empty()) {
        query.append_pair(consent, "true");
    }
    if let Some(expect) = Some(field(form, "expect")).filter(|expect| !expect.is_empty()) {
        query.append_pair("expect", &expect);
    }
    Request { query: query.finish(), ..request }
}

/// Adds the result of its dry run to a form.
async fn previewed(web: &Web, connection: &Connection, form: ActionForm) -> Result<ActionForm, Fault> {
    let run = async {
        let reply = send(web, connection, dry(request(&form)?)).await?;
        Ok::<_, Fault>(match form.is_project_rollback() {
            true => reply.parse()?,
            false => DeployPlan { preview: reply.parse()?, ..DeployPlan::default() },
        })
    };
    Ok(match run.await {
        Ok(DeployPlan {
            restores: Some(version),
            mut preview,
            fingerprint,
            secrets,
            orphans,
            warnings,
            ..
        }) => {
            preview.warnings.extend(warnings);
            preview
                .warnings
                .extend(orphans.iter().map(|id| format!("{id} is removed once the other services work")));
            ActionForm {
                version: version.to_string(),
                expect: fingerprint,
                secrets,
                preview: Some(preview),
                ..form
            }
        }
        Ok(DeployPlan { preview, .. }) => ActionForm {
            // The count can still be edited, so the result of scaling is not part of the precondition.
            expect: if form.verb == Verb::Scale { &preview.basis } else { &preview.fingerprint }.clone(),
            needs_force: preview.needs_force,
            preview: Some(preview),
            ..form
        },
        Err(Fault::Problem(problem)) => ActionForm { problem: sentences(&problem), ..form },
        Err(other) => return Err(other),
    })
}

/// The precondition that these services are as they were read.
pub(super) fn basis_of(services: &[&Service]) -> String {
    basis(services.iter().map(|service| (service.id.as_str(), service.version.clone())))
}

/// The dialogs on the page of a service, or of a group with these members.
pub(super) async fn dialogs(
    web: &Web,
    connection: &Connection,
    id: &str,
    members: &[&Service],
) -> Result<Vec<ActionForm>, Fault> {
    let Some(first) = members.first() else { return Ok(Vec::new()) };
    let is_group = first.id != id;
    let mut forms = Vec::new();
    for verb in
        Verb::ALL.into_iter().filter(|verb| !is_group || !matches!(verb, Verb::Rollback | Verb::Cancel))
    {
        let mut form = ActionForm {
            verb,
            service: id.into(),
            is_group,
            expect: basis_of(members),
            ..ActionForm::default()
        };
        if verb == Verb::Scale {
            if members.iter().all(|service| service.instances == first.instances) {
                form.instances = first.instances.to_string();
            }
            form.needs_force = members.iter().any(|service| service.deployment.is_some());
            forms.push(form);
            continue;
        }
        if verb == Verb::Cancel {
            form.deployment = first.deployment.clone().unwrap_or_default();
        }
        forms.push(Box::pin(previewed(web, connection, form)).await?);
    }
    Ok(forms)
}

fn unknown_form() -> Problem {
    Problem::new(404, ErrorReason::UnknownRoute, "there is no such form")
}

fn verb(name: &str) -> Result<Verb, Problem> {
    Verb::ALL.into_iter().find(|verb| verb.name() == name).ok_or_else(unknown_form)
}

/// `/ui/service-action`: a rollback of a project or to a chosen version, or the cancellation of a deployment.
pub(super) async fn page(
    web: &Web,
    connection: &Connection,
    frame: Frame,
    query: &str,
) -> Result<Page, Fault> {
    let given = |name| field(query.as_bytes(), name);
    let form = ActionForm {
        verb: if given("view") == PROJECT_ROLLBACK { Verb::Rollback } else { verb(&given("view"))? },
        service: given("service"),
        is_group: given("view") == PROJECT_ROLLBACK,
        deployment: given("deployment"),
        version: given("from"),
        ..ActionForm::default()
    };
    Ok(html::service_action(&frame, &previewed(web, connection, form).await?, ""))
}

/// Performs a form. `path` is `ID/ACTION`, with an empty id on the page of deployments.
pub(super) async fn act(
    web: &Web,
    connection: &Connection,
    path: &str,
    body: &[u8],
) -> Result<Response, Fault> {
    let (id, action) = path.rsplit_once('/').unwrap_or_default();
    let form = ActionForm {
        service: percent_decode_str(id).decode_utf8_lossy().into_owned(),
        is_group: !field(body, "group").is_empty(),
        deployment: field(body, "deployment"),
        version: field(body, "version"),
        instances: field(body, "instances"),
        expect: field(body, "expect"),
        ..ActionForm::default()
    };
    let (request, next) = match action {
        "uninstall" => (packages::uninstall(&form.service, body)?, "/ui/services".into()),
        "promote" | "pause" | "resume" => {
            (Request::new("POST", &format!("{}/{action}", deployment_path(&form.deployment)?)), form.page())
        }
        _ => {
            return Box::pin(deploy(web, connection, ActionForm { verb: verb(action)?, ..form }, body)).await;
        }
    };
    send(web, connection, request).await.map_err(titled)?.parse::<Value>()?;
    Ok(lead_to(&next))
}

/// Performs an action, or shows its form again with the reason and a new dry run.
async fn deploy(
    web: &Web,
    connection: &Connection,
    form: ActionForm,
    body: &[u8],
) -> Result<Response, Fault> {
    let (mut status, mut error) = (200, String::new());
    if field(body, "preview").is_empty() {
        let run = async {
            Ok::<Value, Fault>(send(web, connection, confirmed(request(&form)?, body)).await?.parse()?)
        };
        match run.await {
            Ok(plan) if form.is_project_rollback() && plan["rollout"].is_null() => {
                (status, error) = (
                    412,
                    "Nothing was rolled back, because the project has changed. Review it again.".into(),
                );
            }
            Ok(_) => return Ok(lead_to(&next_page(web, connection, &form).await)),
            Err(Fault::Problem(problem)) => (status, error) = (problem.status, sentences(&problem)),
            Err(other) => return Err(other),
        }
    }
    let mut form = previewed(web, connection, form).await?;
    if form.problem == error {
        form.problem.clear();
    }
    unsent::page(web, connection, status, |frame| html::service_action(frame, &form, &error)).await
}

async fn next_page(web: &Web, connection: &Connection, form: &ActionForm) -> String {
    // Cancelling the deployment that created a service removes it. Such a service has no versions.
    let exists = async |path: String| {
        let reply = send(web, connection, Request::new("GET", &(path + "::versions"))).await;
        reply.is_ok_and(|reply| reply.parse::<Value>().is_ok())
    };
    match (form.verb, api_path(&form.service)) {
        (Verb::Remove, _) => "/ui/services".into(),
        (Verb::Cancel, Ok(path)) if !exists(path.clone()).await => "/ui/services".into(),
        _ => form.page(),
    }
}
