//! The form that creates a persistent volume.

use axum::response::Response;
use proffer_pages::data::Frame;
use proffer_pages::{self as html, NewVolume, Page};
use proffer_queries::seen::Seen;
use proffer_types::text::parse_bytes;
use proffer_types::{Action, Object};
use proffer_wire::operations::{Given, Rpc, Value};

use super::packages::error_text;
use super::query::invalid;
use super::routes::Call;
use super::session::{field, lead_to};
use super::{Connection, Fault, forms, ids, orders};

pub(super) fn may_create(connection: &Connection) -> bool {
    connection.may(Action::ChangeVolumes, Object::Any).is_ok()
}

/// `/ui/new-volume`.
pub(super) fn page(frame: Frame, connection: &Connection, form: &NewVolume) -> Page {
    html::new_volume(&Frame { may_act: may_create(connection), ..frame }, form)
}

/// Creates the volume, or shows the form again with the same values.
pub(super) async fn create(call: &Call, registry: &Seen) -> Result<Response, Fault> {
    let Call { web, connection, body, .. } = call;
    let [name, size, agent, disk, shared] =
        ["name", "size", "agent", "disk", "shared"].map(|name| field(body, name));
    let form = NewVolume { name, size, agent, disk, shared: !shared.is_empty(), error: String::new() };
    match order(call, registry, &form).await {
        Ok(()) => Ok(lead_to(&html::volume_url(&form.name, ""))),
        Err(Fault::Problem(problem)) => {
            let form = NewVolume { error: error_text(&problem), ..form };
            Ok(forms::again(problem.status, page(web.form_frame(connection).await?, connection, &form)))
        }
        Err(other) => Err(other),
    }
}

async fn order(call: &Call, registry: &Seen, form: &NewVolume) -> Result<(), Fault> {
    let _place = call.connection.admit(Rpc::CreateVolume)?;
    let size = parse_bytes(&form.size).map_err(|why| invalid("size", &why))?;
    let fields = [("name", Value::Text(form.name.clone())), ("size_bytes", Value::Integer(size))];
    let mut given = Given(fields.into_iter().chain([("shared", Value::Boolean(form.shared))]).collect());
    if !form.agent.is_empty() {
        given.0.insert("agent", Value::Integer(ids::agent(registry, &form.agent)?.0));
    }
    if !form.disk.is_empty() {
        given.0.insert("disk", Value::Text(form.disk.clone()));
    }
    call.web
        .order(&call.connection, orders::of(Rpc::CreateVolume), &given, Some(forms::request_id(call)?))
        .await
}
