//! The OpenAPI document of the REST interface, made of its routes and of the records that it answers with.

use proffer_view as view;
use serde_json::{Map, Value, json};
use utoipa::ToSchema;
use utoipa::openapi::{RefOr, schema::Schema};

use super::problem::Problem;
use super::routes::{Answer, Kind, Param, ROUTES, Route};

/// The document.
pub(super) fn document() -> Value {
    let mut paths = Map::new();
    for route in ROUTES {
        let item = paths.entry(route.path).or_insert_with(|| json!({}));
        item[route.method().as_str().to_lowercase()] = operation(route);
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "proffer",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Every master serves this API. Errors are RFC 9457 problem details with a machine-readable `reason`.",
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
        },
        "servers": [{ "url": "/" }],
        "paths": paths,
        // A cluster without keys asks nobody for a token.
        "security": [{ "token": [] }, {}],
        "components": {
            "schemas": schemas(),
            "securitySchemes": { "token": {
                "type": "http",
                "scheme": "bearer",
                "description": "An account token from `proffer auth token create`. Insecure clusters need none.",
            } },
        },
    })
}

fn operation(route: &Route) -> Value {
    let in_path = route.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let mut parameters: Vec<Value> = in_path
        .map(|name| {
            let text = match name {
                "framework" => "The framework's ID, or its name if that is unique",
                "agent" => "The agent's ID or host name",
                _ => "The task's ID within its framework",
            };
            json!({ "name": name, "in": "path", "required": true, "description": text, "schema": { "type": "string" } })
        })
        .collect();
    parameters.extend(route.query.iter().map(|param| {
        json!({ "name": param.name, "in": "query", "description": param.text, "schema": schema_of(param) })
    }));
    let content = match route.answer {
        Answer::One(name) => json!({ "application/json": { "schema": reference(name) } }),
        Answer::List(key, name) => json!({ "application/json": { "schema": {
            "type": "object",
            "required": [key],
            "properties": {
                key: { "type": "array", "items": reference(name) },
                "next": { "type": "string", "description": "The token of the next page; absent if this is the last one" },
                "index": { "type": "integer", "format": "int64", "description": "The log index of the state that was read" },
            },
        } } }),
        Answer::Bytes => {
            json!({ "application/octet-stream": { "schema": { "type": "string", "format": "binary" } } })
        }
        Answer::Done => json!({ "application/json": { "schema": { "type": "object" } } }),
    };
    let mut operation = json!({
        "operationId": route.id,
        "summary": route.text,
        "parameters": parameters,
        "responses": {
            "200": { "description": "Success", "content": content },
            "default": {
                "description": "An error",
                "content": { "application/problem+json": { "schema": reference("Problem") } },
            },
        },
    });
    if route.changes {
        let fields: Map<String, Value> =
            route.body.iter().map(|p| (p.name.to_owned(), schema_of(p))).collect();
        let schema = match route.record {
            Some(name) => reference(name),
            None => json!({ "type": "object", "properties": fields, "additionalProperties": false }),
        };
        operation["requestBody"] =
            json!({ "required": true, "content": { "application/json": { "schema": schema } } });
    }
    operation
}

fn schema_of(param: &Param) -> Value {
    match param.kind {
        Kind::Text => json!({ "type": "string" }),
        Kind::Integer => json!({ "type": "integer", "format": "int64" }),
        Kind::Boolean => json!({ "type": "boolean" }),
    }
}

fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

fn schemas() -> Map<String, Value> {
    let mut found: Vec<(String, RefOr<Schema>)> = Vec::new();
    fn add<T: ToSchema>(found: &mut Vec<(String, RefOr<Schema>)>) {
        found.push((T::name().into_owned(), T::schema()));
        T::schemas(found);
    }
    add::<view::Status>(&mut found);
    add::<view::Task>(&mut found);
    add::<view::TaskEndpoint>(&mut found);
    add::<view::Agent>(&mut found);
    add::<view::Framework>(&mut found);
    add::<view::Executor>(&mut found);
    add::<view::Offer>(&mut found);
    add::<view::Master>(&mut found);
    add::<view::Event>(&mut found);
    add::<view::File>(&mut found);
    add::<view::Usage>(&mut found);
    add::<view::Explanation>(&mut found);
    add::<view::NewTask>(&mut found);
    add::<view::Launched>(&mut found);
    add::<Problem>(&mut found);
    let json = |schema| serde_json::to_value(schema).expect("a schema is JSON");
    found.into_iter().map(|(name, schema)| (name, json(schema))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every reference must lead somewhere, or generated clients do not compile.
    #[test]
    fn the_document_is_whole() {
        let document = document();
        let text = document.to_string();
        for part in text.split("#/components/schemas/").skip(1) {
            let name = part.split('"').next().unwrap();
            assert!(document["components"]["schemas"][name].is_object(), "{name}");
        }
        assert!(document["components"]["schemas"]["Task"]["properties"]["exit_code"].is_object());
        assert!(document["components"]["schemas"]["Task"]["properties"]["row"].is_null());
        for demanded in document["security"].as_array().unwrap() {
            for scheme in demanded.as_object().unwrap().keys() {
                assert_eq!(document["components"]["securitySchemes"][scheme]["scheme"], "bearer");
            }
        }
    }
}
