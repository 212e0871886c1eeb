//! Operators' changes, from REST and from the dashboard's forms. The operation table defines all of them.

use proffer_queries::seen::Seen;
use proffer_records::text::parse_time;
use proffer_types::Sight;
use proffer_wire::admin::v1 as pb;
use proffer_wire::operations::{self, Field, Given, Kind, Operation, Rpc, Value};
use serde_json::Value as Json;

use super::api::{self, Asked};
use super::problem::Problem;
use super::query::invalid;
use super::reply::Done;
use super::{Connection, Fault, Web, ids};

/// Serves the REST route of an order.
pub(super) async fn serve(asked: Asked, order: &'static Operation) -> Result<Done, Fault> {
    let fields = asked.object()?;
    if let Some(name) = fields.keys().find(|name| order.fields.iter().all(|field| field.name != **name)) {
        return Err(invalid(&name.chars().take(80).collect::<String>(), "unknown field").into());
    }
    let mut given = subject(&asked.registry, order, asked.path.iter().map(|(_, part)| part.as_str()))?;
    for field in order.fields {
        if let Some(json) = fields.get(field.name).filter(|json| !json.is_null()) {
            given.0.insert(field.name, value(&asked.registry, field, json)?);
        }
    }
    asked.web.order(&asked.connection, order, &given, None).await?;
    Ok(Done)
}

/// The order of a form.
pub(super) fn of(rpc: Rpc) -> &'static Operation {
    rpc.operation().expect("forms only send orders")
}

/// Resolves the parts of an order's path that are in braces.
pub(super) fn subject<'a>(
    registry: &Seen,
    order: &Operation,
    parts: impl IntoIterator<Item = &'a str>,
) -> Result<Given, Problem> {
    let names = order.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let resolve = |(name, part): (&'static str, &str)| match name {
        "agent" => Ok((name, Value::Integer(ids::agent(registry, part)?.0))),
        "framework" => Ok((name, Value::Integer(ids::framework(registry, part)?.0))),
        _ => Ok((name, Value::Text(part.to_owned()))),
    };
    names.zip(parts).map(resolve).collect::<Result<_, _>>().map(Given)
}

fn value(registry: &Seen, field: &Field, json: &Json) -> Result<Value, Problem> {
    let (value, expected) = match field.kind {
        Kind::Text => (json.as_str().map(|text| Value::Text(text.into())), "a string"),
        Kind::Integer => (json.as_u64().map(Value::Integer), "an integer"),
        Kind::Number => (json.as_number().map(|number| Value::Text(number.to_string())), "a number"),
        Kind::Boolean => (json.as_bool().map(Value::Boolean), "true or false"),
        Kind::Time => {
            (json.as_str().and_then(parse_time).map(Value::Integer), "a time such as 2026-12-24T02:00:00Z")
        }
        Kind::Agent => {
            let agent = json.as_str().map(|agent| ids::agent(registry, agent)).transpose()?;
            (agent.map(|id| Value::Integer(id.0)), "an agent's ID or host name")
        }
        Kind::Labels => {
            (serde_json::from_value(json.clone()).ok().map(Value::Labels), "an object of strings")
        }
    };
    value.ok_or_else(|| invalid(field.name, &format!("must be {expected}")))
}

impl Web {
    /// Sends an order. A retry with the same `request` is not executed again.
    pub(super) async fn order(
        &self,
        connection: &Connection,
        order: &Operation,
        given: &Given,
        request: Option<[u8; 16]>,
    ) -> Result<(), Fault> {
        let mut id = request.unwrap_or_default();
        if request.is_none() {
            getrandom::fill(&mut id).map_err(|error| Problem::new(500, "", error.to_string()))?;
        }
        let cluster_time_ms = self.master.seen(Sight::master()).await?.time().0;
        let call = pb::AdminCall { request_id: id.to_vec().into(), cluster_time_ms };
        let message = (order.request)(call, given).map_err(|field| invalid(&field.path, &field.reason))?;
        operations::send(self.grpc.clone(), order.rpc, api::request(message, connection)).await?;
        Ok(())
    }
}
