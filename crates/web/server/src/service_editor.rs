//! The editor of definitions, and the form for a new service.

use axum::Extension;
use axum::response::Response;
use proffer_client::api::Request;
use proffer_marathon::preview::Preview;
use proffer_marathon::status::Changed;
use proffer_pages::data::Frame;
use proffer_pages::{self as html, Page, ServiceEditor, Typed, service_url};
use serde_json::{Value, json};

use super::routes::Call;
use super::service_actions::{basis_of, confirmed, dry};
use super::service_pages::{detail, may_act, send, sentences};
use super::session::{field, lead_to};
use super::{Connection, Fault, Web, unsent};

/// Where the editor's form is sent.
pub(super) const SAVE: &str = "/ui/service-editor/save";
/// The largest form of the editor. Encoding makes JSON up to three times as long.
pub(super) const FORM_BYTES_MAX: usize = 3 << 20;

/// `/ui/service-editor`, with the definition of `service` unless that is empty. `as_form` asks for fields instead of JSON.
pub(super) async fn page(
    web: &Web,
    connection: &Connection,
    frame: Frame,
    service: String,
    as_form: bool,
) -> Result<Page, Fault> {
    let mut data = ServiceEditor { service, expect: basis_of(&[]), ..ServiceEditor::default() };
    let mut role = None;
    if !data.service.is_empty() {
        let mut detail = detail(web, connection, &data.service).await?;
        if let Some(definition) = detail.definition.as_object_mut() {
            definition.retain(|key, _| !matches!(key.as_str(), "version" | "versionInfo"));
        }
        (data.text, data.expect) = (format!("{:#}\n", detail.definition), basis_of(&[&detail.service]));
        (data.is_locked, role) = (detail.service.deployment.is_some(), Some(detail.service.role));
    } else if as_form {
        let defaults = [("instances", "1"), ("cpus", "0.1"), ("mem", "128")];
        let fields = defaults.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        data.form = Some(Typed { fields, ..Typed::default() });
    }
    Ok(html::service_editor(&Frame { may_act: may_act(connection, role.as_deref()), ..frame }, &data))
}

/// The app that the form describes. What is not a number stays text, so that the daemon names the field.
fn definition(form: &Typed) -> Value {
    let text = |name| Some(form.get(name).trim().replace("\r\n", "\n")).filter(|text| !text.is_empty());
    let number = |name| text(name).map(|text| text.parse().map_or_else(|_| json!(text), Value::Number));
    let lines = form.get("env").lines().filter(|line| !line.trim().is_empty());
    let env = Value::from_iter(lines.map(|line| line.split_once('=').unwrap_or((line, ""))));
    let mut app = json!({
        "id": text("id"), "cmd": text("cmd"), "env": env,
        "instances": number("instances"), "cpus": number("cpus"), "mem": number("mem"),
    });
    if let Some(image) = text("image") {
        app["container"] = json!({"type": "MESOS", "docker": {"image": image}});
    }
    if let Some(port) = number("port") {
        app["networks"] = json!([{"mode": "container/bridge"}]);
        app["container"]["type"] = json!("MESOS");
        app["container"]["portMappings"] = json!([{"containerPort": port, "hostPort": 0}]);
    }
    if let Some(path) = text("health") {
        app["healthChecks"] = json!([{"protocol": "MESOS_HTTP", "path": path, "portIndex": 0}]);
    }
    if let Some(host) = text("host") {
        app["labels"] = json!({"HAPROXY_GROUP": "external", "HAPROXY_0_VHOST": host});
    }
    if let Some(object) = app.as_object_mut() {
        object.retain(|_, value| !value.is_null() && *value != json!({}));
    }
    app
}

/// Deploys or previews the editor's text. Unless it is deployed without a warning, the editor is shown again with the same text.
pub(super) async fn save(Extension(call): Extension<Call>) -> Result<Response, Fault> {
    let Call { web, connection, body, .. } = &call;
    // Before the token is checked: only the leader knows it.
    web.seen(connection).await?;
    let typed = unsent::typed(SAVE, body);
    let mut data = ServiceEditor {
        service: field(body, "service"),
        expect: field(body, "expect"),
        // Not trimmed, so that the line numbers of errors are right.
        text: typed.get("json").to_owned(),
        is_locked: !field(body, "force").is_empty(),
        ..ServiceEditor::default()
    };
    if typed.fields.iter().any(|(name, _)| name == "id") {
        data.text = format!("{:#}\n", definition(&typed));
        data.form = Some(typed).filter(|typed| typed.get("preview") != "json");
    }
    let status = match Box::pin(submit(web, connection, body, &mut data)).await {
        Ok(status) => status,
        Err(Fault::Problem(problem)) => {
            data.error = "The definition was not deployed, or its result is unknown".into();
            data.fields = vec![(String::new(), sentences(&problem))];
            problem.status
        }
        Err(other) => return Err(other),
    };
    match data
        .changed
        .as_ref()
        .filter(|changed| changed.warnings.is_empty())
        .map(|changed| &changed.services[..])
    {
        Some([only]) => Ok(lead_to(&service_url(only))),
        Some(_) => Ok(lead_to("/ui/services")),
        None => unsent::page(web, connection, status, |frame| html::service_editor(frame, &data)).await,
    }
}

/// Records the result in `data`, and returns the page's status.
async fn submit(
    web: &Web,
    connection: &Connection,
    body: &[u8],
    data: &mut ServiceEditor,
) -> Result<u16, Fault> {
    web.tokens
        .check(&field(body, "token"), SAVE)
        .map_err(|it| it.advice("check the text and submit it again"))?;
    let request = Request::new("POST", "/services").with_json(data.text.clone());
    let mut status = 200;
    if field(body, "preview").is_empty() {
        let reply = send(web, connection, confirmed(request.clone(), body)).await?;
        status = reply.status;
        if status < 300 {
            let changed: Changed = reply.parse()?;
            let is_final = changed.warnings.is_empty();
            data.changed = Some(changed);
            if is_final {
                return Ok(status);
            }
        } else {
            (data.error, data.fields) = reply.error();
            if !matches!(status, 409 | 412) {
                return Ok(status);
            }
        }
    }
    let reply = send(web, connection, dry(request)).await?;
    let Ok(preview) = reply.parse::<Preview>() else {
        if data.error.is_empty() && data.changed.is_none() {
            (data.error, data.fields) = reply.error();
        }
        return Ok(status);
    };
    data.is_locked |= preview.needs_force;
    // The precondition moves on only after the reader's own change, or when the reader is told about somebody else's.
    if status == 412
        || data.changed.as_ref().is_some_and(|_| preview.services.iter().all(|it| it.fields.is_empty()))
    {
        data.expect.clone_from(&preview.basis);
    }
    data.preview = data.changed.is_none().then_some(preview);
    Ok(status)
}
