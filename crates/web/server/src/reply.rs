//! What REST handlers return.

use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::header;
use proffer_wire::admin::v1 as pb;
use proffer_wire::operations::Kind;
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use tokio::time::timeout;
use tokio_stream::{Stream, StreamExt};
use tonic::Status;
use utoipa::ToSchema;
use utoipa::openapi::{ArrayBuilder, KnownFormat, ObjectBuilder, RefOr, Schema, SchemaFormat};

use super::Fault;
use super::events::UNBUFFERED;
use super::openapi::{Document, Reply, schema};

/// How long the first bytes of a stream are awaited: a task may print nothing for hours.
const FIRST_PIECE: Duration = Duration::from_millis(500);

pub(super) fn json_response(value: &impl Serialize) -> Response {
    let body = serde_json::to_vec(value).expect("records have text keys and finite numbers only");
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}

/// One record.
pub(super) struct One<T>(pub(super) T);

impl<T: Serialize + ToSchema + Send> Reply for One<T> {
    fn schema(document: &mut Document, _: &str) -> RefOr<Schema> {
        document.reference::<T>()
    }

    fn response(self, _: &'static str) -> Response {
        json_response(&self.0)
    }
}

/// A page of records.
pub(super) struct List<T> {
    rows: Vec<T>,
    next: String,
    index: Option<u64>,
}

pub(super) fn list<T>(rows: impl Iterator<Item = T>, next: String, view: Option<pb::View>) -> List<T> {
    List { rows: rows.collect(), next, index: view.map(|view| view.index) }
}

impl<T: Serialize + ToSchema + Send> Reply for List<T> {
    fn schema(document: &mut Document, key: &str) -> RefOr<Schema> {
        let next = "The token of the next page; absent if this is the last one";
        ObjectBuilder::new()
            .property(key, ArrayBuilder::new().items(document.reference::<T>()))
            .required(key)
            .property("next", schema(Kind::Text).description(Some(next)))
            .property(
                "index",
                schema(Kind::Integer).description(Some("The log index of the state that was read")),
            )
            .into()
    }

    fn response(self, key: &'static str) -> Response {
        json_response(&Keyed(key, self))
    }
}

struct Keyed<T>(&'static str, List<T>);

impl<T: Serialize> Serialize for Keyed<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self(key, List { rows, next, index }) = self;
        let mut object = serializer.serialize_map(None)?;
        object.serialize_entry(key, rows)?;
        if !next.is_empty() {
            object.serialize_entry("next", next)?;
        }
        if let Some(index) = index {
            object.serialize_entry("index", index)?;
        }
        object.end()
    }
}

/// A list of events, or a stream of them.
pub(super) struct Events(pub(super) Response);

impl Reply for Events {
    fn schema(document: &mut Document, key: &str) -> RefOr<Schema> {
        List::<proffer_records::Event>::schema(document, key)
    }

    fn response(self, _: &'static str) -> Response {
        self.0
    }
}

/// An empty object: the order is committed.
pub(super) struct Done;

impl Reply for Done {
    fn schema(_: &mut Document, _: &str) -> RefOr<Schema> {
        ObjectBuilder::new().into()
    }

    fn response(self, _: &'static str) -> Response {
        json_response(&serde_json::Map::new())
    }
}

/// Bytes, from [`stream`].
pub(super) struct Download(Response);

impl Reply for Download {
    const MEDIA_TYPE: &'static str = "application/octet-stream";

    fn schema(_: &mut Document, _: &str) -> RefOr<Schema> {
        schema(Kind::Text).format(Some(SchemaFormat::KnownFormat(KnownFormat::Binary))).into()
    }

    fn response(self, _: &'static str) -> Response {
        self.0
    }
}

/// Streams bytes. The first piece is awaited for a moment, so that an error before it has a status of its own; a later one
/// cuts the body off, which clients notice.
pub(super) async fn stream(
    kind: &'static str,
    file: Option<&str>,
    mut pieces: impl Stream<Item = Result<Bytes, Status>> + Send + Unpin + 'static,
) -> Result<Download, Fault> {
    let first = timeout(FIRST_PIECE, pieces.next()).await.unwrap_or_default().transpose()?;
    let rest = tokio_stream::iter(first.map(Ok)).chain(pieces);
    let attachment = file.map(|file| {
        let name = percent_encoding::utf8_percent_encode(file, percent_encoding::NON_ALPHANUMERIC);
        [(header::CONTENT_DISPOSITION, format!("attachment; filename*=UTF-8''{name}"))]
    });
    Ok(Download(
        ([(header::CONTENT_TYPE, kind)], UNBUFFERED, attachment, Body::from_stream(rest)).into_response(),
    ))
}
