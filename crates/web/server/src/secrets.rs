//! The page of secrets. It calls the access service as the reader, like `proffer secret`.

use axum::response::Response;
use proffer_pages::data::Frame;
use proffer_pages::{self as html, Page, Secret, Secrets};
use proffer_types::{Action, ErrorReason, Object, Sight};
use proffer_wire::access::v1::access_service_client::AccessServiceClient;
use proffer_wire::access::v1::change_access_request::Order;
use proffer_wire::access::v1::{ChangeAccessRequest, DeleteSecret, GetAccessRequest, PutSecret};
use proffer_wire::admin::v1::AdminCall;
use proffer_wire::operations::Rpc;

use super::packages::error_text;
use super::problem::Problem;
use super::query::invalid;
use super::routes::Call;
use super::session::{field, lead_to};
use super::{Connection, Fault, Web, api, forms};

/// `/ui/secrets`.
pub(super) async fn page(web: &Web, connection: &Connection, frame: Frame) -> Result<Page, Fault> {
    render(web, connection, frame, Secrets::default()).await
}

async fn render(web: &Web, connection: &Connection, frame: Frame, mut data: Secrets) -> Result<Page, Fault> {
    let may_act = !frame.user.is_empty() && connection.may(Action::ChangeSecret, Object::Any).is_ok();
    if may_act {
        data.secrets = list(web, connection).await?;
        let mut users = super::service_pages::used_by(web, connection, "secrets").await;
        data.secrets.iter_mut().for_each(|it| it.used_by = users.remove(&it.name).unwrap_or_default());
    }
    Ok(html::secrets(&Frame { may_act, ..frame }, &data))
}

async fn list(web: &Web, connection: &Connection) -> Result<Vec<Secret>, Fault> {
    let request = api::request(GetAccessRequest { read: None, only_secrets: true }, connection);
    let mut client = AccessServiceClient::new(web.grpc.clone()).max_decoding_message_size(usize::MAX);
    let all = client.get_access(request).await?.into_inner().secrets.into_iter();
    Ok(all
        .map(|it| Secret {
            name: format!("{}/{}", it.role, it.name),
            version: it.version,
            changed_ms: it.changed_ms,
            used_by: Vec::new(),
        })
        .collect())
}

/// Stores or deletes a secret. After an error the form has the name again, but never the value.
pub(super) async fn act(call: &Call, action: &str) -> Result<Response, Fault> {
    let (Call { web, connection, body, .. }, name) = (call, field(&call.body, "name"));
    match change(call, action, &name).await {
        Ok(()) => Ok(lead_to("/ui/secrets")),
        Err(Fault::Problem(problem)) => {
            let name = if forms::typed(body, "value").is_some() { name } else { String::new() };
            let data = Secrets { name, error: error_text(&problem), ..Secrets::default() };
            Ok(forms::again(
                problem.status,
                render(web, connection, web.form_frame(connection).await?, data).await?,
            ))
        }
        Err(other) => Err(other),
    }
}

async fn change(call: &Call, action: &str, full_name: &str) -> Result<(), Fault> {
    let Call { web, connection, body, .. } = call;
    let _place = connection.admit(Rpc::ChangeAccess)?;
    let (role, name) = full_name.rsplit_once('/').ok_or_else(|| invalid("name", "must be ROLE/NAME"))?;
    let (role, name) = (role.to_owned(), name.to_owned());
    let order = match action {
        "delete" => Order::DeleteSecret(DeleteSecret { role, name }),
        "put" => {
            // Browsers send every line break as CR LF.
            let value = forms::typed(body, "value").unwrap_or_default().replace("\r\n", "\n");
            if value.is_empty() {
                return Err(invalid("value", "is empty").into());
            }
            if field(body, "replace").is_empty()
                && list(web, connection).await?.iter().any(|it| it.name == full_name)
            {
                let problem = Problem::new(
                    409,
                    ErrorReason::Exists,
                    format!("the secret {full_name} exists, and was not changed"),
                );
                return Err(problem
                    .advice("to overwrite it, enter the value again and select “Replace”")
                    .into());
            }
            Order::PutSecret(PutSecret { role, name, value: value.into_bytes().into() })
        }
        _ => return Err(Problem::new(404, ErrorReason::UnknownRoute, "there is no such form").into()),
    };
    let cluster_time_ms = web.master.seen(Sight::master()).await?.time().0;
    let id = AdminCall { request_id: forms::request_id(call)?.to_vec().into(), cluster_time_ms };
    let request = api::request(ChangeAccessRequest { call: Some(id), order: Some(order) }, connection);
    AccessServiceClient::new(web.grpc.clone()).change_access(request).await?;
    Ok(())
}
