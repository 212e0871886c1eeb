//! The OpenAPI document. A route's response is described by the type that its handler returns.

use axum::response::Response;
use bytes::Bytes;
use proffer_wire::operations::{Field, Kind, Rpc};
use utoipa::openapi::path::{OperationBuilder, ParameterBuilder, ParameterIn};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::schema::AdditionalProperties;
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityScheme};
use utoipa::openapi::{
    Content, HttpMethod, KnownFormat, ObjectBuilder, Paths, Ref, RefOr, Required, ResponseBuilder, Schema,
    SchemaFormat, Type,
};
use utoipa::{OpenApi, ToSchema};

use super::problem::Problem;

#[derive(OpenApi)]
#[openapi(
    info(
        title = "proffer",
        description = "Every master serves this API. Errors are RFC 9457 problem details with a machine-readable `reason`.",
    ),
    servers((url = "/")),
    // An insecure cluster needs no token.
    security(("token" = []), ()),
)]
struct Head;

/// What the document says about a route.
pub(super) struct Route {
    pub(super) path: &'static str,
    /// The equivalent gRPC method.
    pub(super) rpc: Rpc,
    pub(super) id: &'static str,
    pub(super) summary: &'static str,
    pub(super) query: Vec<Field>,
    pub(super) body: Option<RefOr<Schema>>,
}

impl Route {
    pub(super) fn query(self, query: impl Into<Vec<Field>>) -> Self {
        Self { query: query.into(), ..self }
    }

    /// The key under which a list has its rows: the last segment of the path.
    pub(super) fn key(&self) -> &'static str {
        self.path.rsplit('/').next().unwrap_or_default()
    }
}

/// What a handler returns. `key` is [`Route::key`].
pub(super) trait Reply: Send {
    const MEDIA_TYPE: &'static str = "application/json";
    fn schema(document: &mut Document, key: &str) -> RefOr<Schema>;
    fn response(self, key: &'static str) -> Response;
}

/// The routes so far, and the records that they refer to.
#[derive(Default)]
pub(super) struct Document {
    paths: Paths,
    schemas: Vec<(String, RefOr<Schema>)>,
}

impl Document {
    /// Adds a record and those within it.
    pub(super) fn reference<T: ToSchema>(&mut self) -> RefOr<Schema> {
        self.schemas.push((T::name().into_owned(), T::schema()));
        T::schemas(&mut self.schemas);
        Ref::from_schema_name(T::name()).into()
    }

    pub(super) fn add<R: Reply>(&mut self, method: HttpMethod, route: Route) {
        let parameter = |name: &str, text: &str, kind| {
            ParameterBuilder::new().name(name).description(Some(text)).schema(Some(schema(kind)))
        };
        let in_path = route.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
        let in_path = in_path.map(|name| {
            let text = match name {
                "framework" => "The framework's ID, or its name if that is unique",
                "agent" => "The agent's ID or host name",
                "role" => "The role's path, with each `/` encoded as `%2F`",
                "volume" => "The volume's ROLE/NAME, with each `/` encoded as `%2F`",
                _ => "The task's ID within its framework",
            };
            parameter(name, text, Kind::Text).parameter_in(ParameterIn::Path).required(Required::True)
        });
        let in_query = route.query.iter().map(|param| {
            parameter(param.name, param.text, param.kind)
                .parameter_in(ParameterIn::Query)
                .required(Required::False)
        });
        let response = |text: &str, media: &str, schema: RefOr<Schema>| {
            ResponseBuilder::new().description(text).content(media, Content::new(Some(schema))).build()
        };
        let body = route.body.clone().map(|schema| {
            let body = RequestBodyBuilder::new().required(Some(Required::True));
            body.content("application/json", Content::new(Some(schema))).build()
        });
        let operation = OperationBuilder::new()
            .operation_id(Some(route.id))
            .summary(Some(route.summary))
            .parameters(Some(in_path.chain(in_query)))
            .request_body(body)
            .response("200", response("Success", R::MEDIA_TYPE, R::schema(self, route.key())))
            .response(
                "default",
                response("An error", "application/problem+json", self.reference::<Problem>()),
            );
        self.paths.add_path_operation(route.path, vec![method], operation);
    }

    pub(super) fn json(self) -> Bytes {
        let mut document = Head::openapi();
        document.paths = self.paths;
        let components = document.components.get_or_insert_default();
        components.schemas.extend(self.schemas);
        let text = "An account token from `proffer auth token create`. Insecure clusters need none.";
        let token = HttpBuilder::new().scheme(HttpAuthScheme::Bearer).description(Some(text)).build();
        components.add_security_scheme("token", SecurityScheme::Http(token));
        document.to_json().expect("the document has text keys").into()
    }
}

pub(super) fn schema(kind: Kind) -> ObjectBuilder {
    let object = ObjectBuilder::new();
    match kind {
        Kind::Text | Kind::Time | Kind::Agent => object.schema_type(Type::String),
        Kind::Labels => object.additional_properties(Some(schema(Kind::Text))),
        Kind::Integer => {
            object.schema_type(Type::Integer).format(Some(SchemaFormat::KnownFormat(KnownFormat::Int64)))
        }
        Kind::Number => object.schema_type(Type::Number),
        Kind::Boolean => object.schema_type(Type::Boolean),
    }
}

/// The JSON body of an order.
pub(super) fn body(fields: &[Field]) -> RefOr<Schema> {
    let closed = ObjectBuilder::new().additional_properties(Some(AdditionalProperties::FreeForm(false)));
    fields
        .iter()
        .fold(closed, |object, field| {
            object.property(field.name, schema(field.kind).description(Some(field.text)))
        })
        .into()
}
