//! Scaling, from REST and from the agents page.

use proffer_records::Scaling;
use proffer_types::text::parse_duration_ms;
use proffer_types::{Action, Object};
use proffer_wire::operations::{Field, Rpc};
use proffer_wire::scaling::v1 as pb;
use proffer_wire::scaling::v1::scaling_service_client::ScalingServiceClient;

use super::api::{self, Asked};
use super::query::{integer, invalid};
use super::reply::One;
use super::session::field;
use super::{Connection, Fault, Web};

/// The body of a request to scale.
pub(super) const FIELDS: [Field; 2] = [
    integer("agents", "The number of agents, including those that the provider did not create. Required"),
    integer(
        "drain_deadline_ms",
        "How long the tasks of a machine have to leave before it is deleted [default: 600000]",
    ),
];

pub(super) async fn get(asked: Asked) -> Result<One<Scaling>, Fault> {
    Ok(One(state(&asked.web, &asked.connection).await?))
}

pub(super) async fn post(asked: Asked) -> Result<One<Scaling>, Fault> {
    let body = asked.object()?;
    if let Some(name) = body.keys().find(|name| FIELDS.iter().all(|field| field.name != **name)) {
        return Err(invalid(&name.chars().take(80).collect::<String>(), "unknown field").into());
    }
    let [agents, deadline] = FIELDS.map(|Field { name, .. }| {
        let given = body.get(name).filter(|json| !json.is_null());
        given
            .map(|json| json.as_u64().ok_or_else(|| invalid(name, "must be an integer, 0 or more")))
            .transpose()
    });
    let request = pb::ScaleClusterRequest { agents: agents?, drain_deadline_ms: deadline? };
    Ok(One(scale(&asked.web, &asked.connection, request).await?))
}

/// Submits the form of the agents page.
pub(super) async fn act(web: &Web, connection: &Connection, form: &[u8]) -> Result<(), Fault> {
    let _place = connection.admit(Rpc::ScaleCluster)?;
    let agents = field(form, "agents")
        .trim()
        .parse()
        .map_err(|_| invalid("agents", "must be an integer, 0 or more"))?;
    let deadline = parse_duration_ms(&field(form, "deadline")).map_err(|why| invalid("deadline", &why))?;
    let request = pb::ScaleClusterRequest { agents: Some(agents), drain_deadline_ms: Some(deadline) };
    scale(web, connection, request).await.map(drop)
}

/// Whether the agents page shows the form.
pub(super) fn may_scale(connection: &Connection) -> bool {
    connection.may(Action::ChangeAccess, Object::Cluster).is_ok()
}

pub(super) async fn state(web: &Web, connection: &Connection) -> Result<Scaling, Fault> {
    let request = api::request(pb::GetScalingRequest {}, connection);
    let response = ScalingServiceClient::new(web.grpc.clone()).get_scaling(request).await?;
    Ok(response.into_inner().scaling.unwrap_or_default().into())
}

async fn scale(
    web: &Web,
    connection: &Connection,
    request: pb::ScaleClusterRequest,
) -> Result<Scaling, Fault> {
    let request = api::request(request, connection);
    let response = ScalingServiceClient::new(web.grpc.clone()).scale_cluster(request).await?;
    Ok(response.into_inner().scaling.unwrap_or_default().into())
}
