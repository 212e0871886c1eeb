//! Named networks: their REST reads, pages and forms.

use axum::response::Response;
use proffer_pages::data::{Frame, Matches};
use proffer_pages::{self as html, Form, FormKind, Page, Typed, network_url};
use proffer_queries::seen::Seen;
use proffer_records::{NamedNetwork, NetworkCheck, NetworkDetails};
use proffer_types::access::Permission;
use proffer_types::{CellTag, Object, Role};
use proffer_wire::admin::v1 as pb;
use proffer_wire::operations::{Given, Kind, Rpc, Value};

use super::api::{self, Asked};
use super::reply::{self, List, One};
use super::routes::Call;
use super::session::{field, lead_to};
use super::{Connection, Fault, Web, forms, gather, orders};

pub(super) async fn list(asked: Asked) -> Result<List<NamedNetwork>, Fault> {
    let request = pb::ListNetworksRequest { read: None, page: asked.page()? };
    let answer = asked.web.admin().list_networks(asked.request(request)).await?.into_inner();
    Ok(reply::list(answer.networks.into_iter().map(NamedNetwork::from), answer.next, answer.view))
}

pub(super) async fn one(asked: Asked) -> Result<One<NetworkDetails>, Fault> {
    details(&asked.web, &asked.connection, asked.part("network"), asked.cell()).await.map(One)
}

pub(super) async fn check(asked: Asked) -> Result<One<NetworkCheck>, Fault> {
    test(&asked.web, &asked.connection, asked.part("network")).await.map(One)
}

async fn details(
    web: &Web,
    connection: &Connection,
    name: &str,
    cell: CellTag,
) -> Result<NetworkDetails, Fault> {
    let request = api::request(pb::GetNetworkRequest { read: None, name: name.into() }, connection);
    Ok(NetworkDetails::new(web.admin().get_network(request).await?.into_inner(), cell))
}

async fn test(web: &Web, connection: &Connection, name: &str) -> Result<NetworkCheck, Fault> {
    let request = api::request(pb::CheckNetworkRequest { name: name.into() }, connection);
    Ok(web.admin().check_network(request).await?.into_inner().into())
}

/// `/ui/networks/TEAM/NAME`. A test sends packets, so it runs only on request.
pub(super) async fn page(
    web: &Web,
    connection: &Connection,
    frame: Frame,
    (name, cell): (String, CellTag),
    is_checked: bool,
) -> Result<Page, Fault> {
    let details = details(web, connection, &name, cell).await?;
    let _place = is_checked.then(|| connection.admit(Rpc::CheckNetwork)).transpose()?;
    let check = if is_checked { Some(test(web, connection, &name).await?) } else { None };
    let roles = Vec::from_iter(details.network.roles.iter().filter_map(|role| Role::new(role).ok()));
    let may_act = connection.sight().check_network(&roles).is_ok();
    let users = super::service_pages::used_by(web, connection, "networks").await.remove(&name);
    Ok(html::network(&Frame { may_act, ..frame }, &details, check.as_ref(), &users.unwrap_or_default()))
}

fn matching(registry: &Seen, q: &str) -> Vec<NamedNetwork> {
    let wanted = q.trim().to_lowercase();
    let matches = |it: &NamedNetwork| {
        [it.full_name(), it.addresses()]
            .iter()
            .chain(&it.roles)
            .any(|text| text.to_lowercase().contains(&wanted))
    };
    registry.network_rows().into_iter().map(|(_, row)| row.into()).filter(matches).collect()
}

/// The networks whose name, roles or subnet contain `q`.
pub(super) fn search(registry: &Seen, q: &str) -> Matches {
    let found = if q.is_empty() { Vec::new() } else { matching(registry, q) };
    let names = Vec::from_iter(found.iter().map(NamedNetwork::full_name));
    gather::first_matches(
        found.iter().zip(&names).map(|(it, name)| (network_url(&it.team, &it.name), name.as_str())),
    )
}

fn with_permission(frame: Frame, registry: &Seen) -> Frame {
    Frame { may_act: registry.sight().may(Permission::ChangeNetworks, Object::Any), ..frame }
}

/// `/ui/networks`.
pub(super) fn list_page(frame: Frame, registry: &Seen, q: &str) -> Page {
    html::networks(&with_permission(frame, registry), &matching(registry, q), q)
}

/// The empty form for a network or a rule.
pub(super) fn form_page(frame: Frame, registry: &Seen, kind: FormKind) -> Page {
    html::form(&with_permission(frame, registry), &Form::new(kind, Typed::default()))
}

/// Sends an order whose fields have the names of the form's. `network` is empty for a new one.
async fn order(call: &Call, rpc: Rpc, network: String, typed: &Typed) -> Result<(), Fault> {
    let (_place, order) = (call.connection.admit(rpc)?, orders::of(rpc));
    let fields = order.fields.iter().filter_map(|field| match (field.kind, typed.get(field.name).trim()) {
        (_, "") => None,
        (Kind::Boolean, _) => Some((field.name, Value::Boolean(true))),
        (_, text) => Some((field.name, Value::Text(text.into()))),
    });
    let given = Given(fields.chain([("network", Value::Text(network))]).collect());
    call.web.order(&call.connection, order, &given, Some(forms::request_id(call)?)).await
}

pub(super) async fn create(call: &Call) -> Result<Response, Fault> {
    let form = forms::submitted(call, FormKind::Network);
    let result = order(call, Rpc::CreateNetwork, String::new(), &form.typed).await;
    forms::respond(call, form, result.map(|()| Some("/ui/networks".into()))).await
}

/// Performs `allow`, `deny` or `remove`.
pub(super) async fn act(call: &Call, team: &str, name: &str, action: &str) -> Result<Response, Fault> {
    let mut form = forms::submitted(call, FormKind::Rule { team: team.into(), name: name.into() });
    let (network, page) = (format!("{team}/{name}"), network_url(team, name));
    match action {
        "allow" => {
            let result = order(call, Rpc::AllowNetwork, network, &form.typed).await;
            forms::respond(call, form, result.map(|()| Some(page))).await
        }
        "deny" => {
            // A button has only one value.
            for (key, value) in ["from", "ports"].into_iter().zip(field(&call.body, "rule").split(' ')) {
                form.typed.set(key, value);
            }
            order(call, Rpc::DenyNetwork, network, &form.typed).await.map(|()| lead_to(&page))
        }
        _ => order(call, Rpc::RemoveNetwork, network, &form.typed).await.map(|()| lead_to("/ui/networks")),
    }
}
