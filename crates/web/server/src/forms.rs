//! The dashboard's forms.

use axum::Extension;
use axum::response::Response;
use proffer_pages::{Form, FormKind};
use proffer_types::ErrorReason;
use proffer_types::command::Rejection;
use proffer_types::event::Refused;
use proffer_types::text::parse_duration_ms;
use proffer_wire::operations::{Rpc, Value};

use super::problem::Problem;
use super::query::invalid;
use super::routes::Call;
use super::session::{field, lead_to};
use super::{Fault, ids, orders, packages, pages, scaling, service_actions, unsent, volumes};

/// Performs a form's action, and redirects to a page. Each form is one level below its page.
pub(super) async fn act(Extension(call): Extension<Call>) -> Result<Response, Fault> {
    let (Call { web, connection, body, .. }, path) = (&call, call.parts.uri.path());
    // Before the token is checked: only the leader knows it.
    let registry = web.seen(connection).await?;
    let request = web.tokens.check(&field(body, "token"), path)?;
    let parts = pages::segments(path);
    let parts: Vec<&str> = parts.iter().map(|part| &**part).collect();
    // With the form's durations, by their names in the form and in the order.
    let (rpc, durations): (Rpc, &[(&str, &'static str)]) = match parts.as_slice() {
        ["tasks", _, _, "kill"] => (Rpc::KillTask, &[("grace", "grace_ms")]),
        ["agents", _, "drain"] => {
            (Rpc::DrainAgent, &[("deadline", "deadline_ms"), ("grace", "grace_max_ms")])
        }
        ["agents", "scale"] => {
            return scaling::act(web, connection, body).await.map(|()| lead_to("/ui/agents"));
        }
        ["agents", _, "deactivate"] => (Rpc::DeactivateAgent, &[]),
        ["agents", _, "reactivate"] => (Rpc::ReactivateAgent, &[]),
        ["agents", _, "gone"] => (Rpc::RemoveAgent, &[]),
        ["catalog", name, "install"] => {
            return Box::pin(packages::install(web, connection, name, body)).await;
        }
        ["volumes", rest @ ..] => {
            // One page has a form for several reservations, so the fields are part of the request's ID.
            let request = web
                .tokens
                .check(&field(body, "token"), &format!("{path}?{}", String::from_utf8_lossy(body)))?;
            return Ok(lead_to(&volumes::act(web, connection, rest, body, request).await?));
        }
        ["tasks", framework, task, "terminal", step] => {
            return super::terminal::act(&call, &registry, (framework, task), step).await;
        }
        ["packages", name, rest @ ..] => {
            return Box::pin(super::package_change::submit(&call, name, rest)).await;
        }
        ["secrets", action] => return super::secrets::act(&call, action).await,
        ["new-volume", "create"] => return super::new_volume::create(&call, &registry).await,
        ["new-network", "create"] => return Box::pin(super::networks::create(&call)).await,
        ["networks", team, name, action @ ("allow" | "deny" | "remove")] => {
            return Box::pin(super::networks::act(&call, team, name, action)).await;
        }
        ["job-editor", "save"] => return Box::pin(super::job_editor::save(&call)).await,
        ["compose", "deploy"] => return Box::pin(super::compose::submit(&call)).await,
        ["roles", "set"] => {
            // The same form can be sent again with other values.
            let key = format!("{path}?{}", String::from_utf8_lossy(body));
            let request = web.tokens.check(&field(body, "token"), &key)?;
            return Box::pin(super::roles::act(web, connection, body, request)).await;
        }
        ["frameworks", _, "teardown"] => (Rpc::TeardownFramework, &[]),
        ["services", _, _, ..] => {
            let action = path.strip_prefix("/ui/services").unwrap_or(path);
            return Box::pin(service_actions::act(web, connection, action, body)).await;
        }
        ["jobs", id, action @ ..] => {
            return Box::pin(super::job_pages::act(web, connection, id, action, body)).await;
        }
        ["deployments", action] => {
            return Box::pin(service_actions::act(web, connection, &format!("/{action}"), body)).await;
        }
        _ => return Err(Problem::new(404, ErrorReason::UnknownRoute, "there is no such form").into()),
    };
    let (_place, order) = (connection.admit(rpc)?, orders::of(rpc));
    let mut given = orders::subject(&registry, order, parts[1..].to_vec())?;
    for (name, key) in durations {
        let text = field(body, name);
        if !text.is_empty() {
            given.0.insert(key, Value::Integer(parse_duration_ms(&text).map_err(|why| invalid(name, &why))?));
        }
    }
    match rpc {
        Rpc::DrainAgent => drop(given.0.insert("remove", Value::Boolean(!field(body, "gone").is_empty()))),
        Rpc::RemoveAgent => {
            let agent = registry.agent(ids::agent(&registry, parts[1])?);
            if agent.is_none_or(|agent| agent.info.hostname != field(body, "name")) {
                return Err(
                    invalid("name", "does not match the agent's host name, so it was not removed").into()
                );
            }
            given.0.insert("with_tasks", Value::Boolean(!field(body, "with_tasks").is_empty()));
        }
        Rpc::TeardownFramework => {
            let record = registry.framework(ids::framework(&registry, parts[1])?);
            let record = record.ok_or(Refused::Rejected(Rejection::UnknownFramework))?;
            let expected = if record.info.name.is_empty() { parts[1] } else { record.info.name.as_str() };
            if registry.live_tasks(record) > 0 && field(body, "name") != expected.trim() {
                return Err(
                    invalid("name", "does not match the framework's name, so nothing was torn down").into()
                );
            }
        }
        _ => {}
    }
    web.order(connection, order, &given, Some(request)).await?;
    let page = path.rsplit_once('/').map_or(path, |(page, _)| page);
    Ok(lead_to(if rpc == Rpc::RemoveAgent { "/ui/agents" } else { page }))
}

/// The id of a form's request, for forms that can be sent again with other values.
pub(super) fn request_id(Call { web, parts, body, .. }: &Call) -> Result<[u8; 16], Problem> {
    web.tokens
        .check(&field(body, "token"), &format!("{}?{}", parts.uri.path(), String::from_utf8_lossy(body)))
}

/// A field as it was typed, with its spaces.
pub(super) fn typed(form: &[u8], name: &str) -> Option<String> {
    form_urlencoded::parse(form).find(|(known, _)| known == name).map(|(_, text)| text.into_owned())
}

/// A form that is shown again, with the status of what went wrong.
pub(super) fn again(status: u16, page: proffer_pages::Page) -> Response {
    pages::page_response(
        http::StatusCode::from_u16(status).unwrap_or(http::StatusCode::BAD_GATEWAY),
        page.html,
    )
}

/// A form with the input of its submission.
pub(super) fn submitted(call: &Call, kind: FormKind) -> Form {
    Form::new(kind, unsent::typed(call.parts.uri.path(), &call.body))
}

/// Redirects to the `next` page. Without one, shows the form again with its input and the error.
pub(super) async fn respond(
    call: &Call,
    mut form: Form,
    next: Result<Option<String>, Fault>,
) -> Result<Response, Fault> {
    let status = match next {
        Ok(Some(page)) => return Ok(lead_to(&page)),
        Ok(None) => 200,
        Err(Fault::Problem(problem)) => {
            form.error = super::service_pages::sentences(&problem);
            problem.status
        }
        Err(other) => return Err(other),
    };
    unsent::page(&call.web, &call.connection, status, |frame| proffer_pages::form(frame, &form)).await
}

/// Lists what is wrong with a definition on its form.
pub(super) fn refuse(form: &mut Form, problems: Vec<proffer_marathon::Problem>) -> Problem {
    form.problems = problems.into_iter().map(|it| (it.path, it.message)).collect();
    Problem::new(422, ErrorReason::InvalidField, "the definition cannot be used")
}
