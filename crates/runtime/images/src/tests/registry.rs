//! A registry on loopback that misbehaves as a test wants it to.

use std::collections::HashMap;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::Notify;

use super::build::ImageParts;
use crate::Digest;

/// How it answers.
#[derive(Default)]
pub(crate) struct Manners {
    /// Tokens are needed, and given by `/token`; for this `Basic` header or field of a form, if there is one.
    pub(crate) token: Option<Option<&'static str>>,
    /// Who asks for a token is sent there.
    pub(crate) token_elsewhere: Option<String>,
    /// This `Basic` header is needed, without tokens.
    pub(crate) basic: Option<&'static str>,
    /// Blobs are at another address.
    pub(crate) redirect: Option<String>,
    /// Answers with blobs end after so many bytes.
    pub(crate) stop_after: Option<usize>,
    /// This blob is longer than it should be, and its length is not announced.
    pub(crate) surplus: Option<Digest>,
    /// This blob has one other byte.
    pub(crate) damage: Option<Digest>,
    /// Only whole blobs are sent.
    pub(crate) no_ranges: bool,
    /// Blobs wait for this.
    pub(crate) gate: Option<Arc<Notify>>,
    /// One byte comes at a time, and slowly.
    pub(crate) trickle: bool,
    /// Nothing is ever answered.
    pub(crate) silent: bool,
    /// The status of every answer, with a message.
    pub(crate) status: Option<(u16, &'static str)>,
    /// The status of every answer to HEAD.
    pub(crate) head_status: Option<u16>,
    /// Manifests come without `Docker-Content-Digest`.
    pub(crate) no_digest: bool,
    /// So many requests get 429, with this `Retry-After`.
    pub(crate) limited: Option<(usize, &'static str)>,
    /// Authorized requests are redirected to the same path at this origin.
    pub(crate) moved: Option<String>,
}

#[derive(Default)]
struct Content {
    blobs: HashMap<Digest, Vec<u8>>,
    tags: HashMap<String, Digest>,
    /// Blobs that are also found at a path.
    files: HashMap<String, Digest>,
}

pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    shared: Arc<Shared>,
}

struct Shared {
    content: Mutex<Content>,
    manners: Mutex<Manners>,
    /// Paths, with `HEAD`, ranges and passwords if there were any.
    requests: Mutex<Vec<String>>,
    address: SocketAddr,
}

impl Server {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback");
        let address = listener.local_addr().expect("an address");
        let shared = Arc::new(Shared {
            content: Mutex::default(),
            manners: Mutex::default(),
            requests: Mutex::default(),
            address,
        });
        let app = axum::Router::new().fallback(answer).with_state(Arc::clone(&shared));
        tokio::spawn(async move { axum::serve(listener, app).await });
        Self { address, shared }
    }

    /// The name of an image in this registry.
    pub(crate) fn name(&self, image: &str) -> String {
        format!("{}/{image}", self.address)
    }

    pub(crate) fn add(&self, tag: &str, image: &ImageParts) {
        image.blobs().into_iter().for_each(|blob| self.add_blob(blob));
        self.add_manifest(tag, image.manifest());
    }

    pub(crate) fn add_blob(&self, blob: Vec<u8>) {
        self.shared.content.lock().unwrap().blobs.insert(Digest::of(&blob), blob);
    }

    pub(crate) fn add_manifest(&self, tag: &str, manifest: Vec<u8>) {
        self.shared.content.lock().unwrap().tags.insert(tag.to_owned(), Digest::of(&manifest));
        self.add_blob(manifest);
    }

    /// Adds a file at a path of its own. Gives its URL.
    pub(crate) fn add_file(&self, path: &str, content: &[u8]) -> String {
        self.add_blob(content.to_vec());
        self.shared.content.lock().unwrap().files.insert(path.to_owned(), Digest::of(content));
        format!("http://{}{path}", self.address)
    }

    pub(crate) fn behave(&self, manners: Manners) {
        *self.shared.manners.lock().unwrap() = manners;
    }

    /// How many blobs were asked for since the last call of [`requests`](Self::requests).
    pub(crate) fn blobs_asked(&self) -> usize {
        self.shared.requests.lock().unwrap().iter().filter(|request| request.contains("/blobs/")).count()
    }

    /// The requests since the last call.
    pub(crate) fn requests(&self) -> Vec<String> {
        std::mem::take(&mut self.shared.requests.lock().unwrap())
    }
}

async fn answer(State(server): State<Arc<Shared>>, request: Request) -> Response {
    let path = request.uri().path().to_owned();
    let headers = request.headers().clone();
    let range = headers.get(header::RANGE).map(|range| format!(" {}", range.to_str().unwrap()));
    let shown = headers.get(header::AUTHORIZATION).map(|value| format!(" {}", value.to_str().unwrap()));
    let is_head = request.method() == Method::HEAD;
    let method = if is_head { " HEAD" } else { "" };
    let line = format!("{path}{method}{}{}", range.unwrap_or_default(), shown.unwrap_or_default());
    server.requests.lock().unwrap().push(line);
    let (silent, status, moved) = {
        let mut manners = server.manners.lock().unwrap();
        if let Some((left @ 1.., retry_after)) = &mut manners.limited {
            *left -= 1;
            return (StatusCode::TOO_MANY_REQUESTS, [(header::RETRY_AFTER, *retry_after)]).into_response();
        }
        let of_head = manners.head_status.filter(|_| is_head).map(|status| (status, ""));
        (manners.silent, manners.status.or(of_head), manners.moved.clone())
    };
    if silent {
        std::future::pending::<()>().await;
    }
    if let Some((status, message)) = status {
        let body = json!({ "errors": [{ "code": "X", "message": message }] }).to_string();
        return (StatusCode::from_u16(status).unwrap(), body).into_response();
    }
    if path == "/token" {
        let form = axum::body::to_bytes(request.into_body(), 1 << 16).await.unwrap();
        return server.token(&headers, std::str::from_utf8(&form).unwrap());
    }
    if let Some(refused) = server.challenge(&headers) {
        return refused;
    }
    if let Some(origin) = moved {
        return (StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, format!("{origin}{path}"))])
            .into_response();
    }
    let file = server.content.lock().unwrap().files.get(&path).copied();
    if let Some(digest) = file {
        return server.blob(digest, &headers).await;
    }
    match path.rsplit_once('/') {
        Some((before, name)) if before.ends_with("/manifests") => server.manifest(name),
        Some((before, name)) if before.ends_with("/blobs") => {
            server.blob(name.parse().expect("a digest"), &headers).await
        }
        _ => StatusCode::NOT_FOUND.into_response(),
    }
}

impl Shared {
    fn challenge(&self, headers: &HeaderMap) -> Option<Response> {
        let shown = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let (basic, token) = {
            let manners = self.manners.lock().unwrap();
            (manners.basic, manners.token)
        };
        if let Some(basic) = basic {
            let challenge = [(header::WWW_AUTHENTICATE, "Basic realm=\"r\"")];
            return (shown != Some(basic)).then(|| (StatusCode::UNAUTHORIZED, challenge).into_response());
        }
        token?;
        if headers.get(header::AUTHORIZATION).is_some_and(|value| value == "Bearer secret") {
            return None;
        }
        let challenge = format!(
            "Bearer realm=\"http://{}/token\",service=\"s\",scope=\"repository:a:pull\"",
            self.address
        );
        Some((StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, challenge)]).into_response())
    }

    fn token(&self, headers: &HeaderMap, form: &str) -> Response {
        let wanted = self.manners.lock().unwrap().token.flatten();
        let shown = headers.get(header::AUTHORIZATION).map(|value| value.to_str().unwrap().to_owned());
        let is_right =
            |wanted: &str| shown.as_deref() == Some(wanted) || form.split('&').any(|part| part == wanted);
        if let Some(elsewhere) = &self.manners.lock().unwrap().token_elsewhere {
            return (StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, elsewhere.clone())]).into_response();
        }
        match wanted {
            Some(wanted) if !is_right(wanted) => StatusCode::UNAUTHORIZED.into_response(),
            _ => json!({ "token": "secret" }).to_string().into_response(),
        }
    }

    fn manifest(&self, name: &str) -> Response {
        let no_digest = self.manners.lock().unwrap().no_digest;
        let content = self.content.lock().unwrap();
        let digest = name.parse().ok().or_else(|| content.tags.get(name).copied());
        match digest.and_then(|digest| content.blobs.get(&digest)) {
            Some(manifest) if no_digest => manifest.clone().into_response(),
            Some(manifest) => {
                ([("docker-content-digest", Digest::of(manifest).to_string())], manifest.clone())
                    .into_response()
            }
            None => StatusCode::NOT_FOUND.into_response(),
        }
    }

    async fn blob(&self, digest: Digest, headers: &HeaderMap) -> Response {
        let gate = self.manners.lock().unwrap().gate.clone();
        if let Some(gate) = gate {
            gate.notified().await;
        }
        let manners = self.manners.lock().unwrap();
        if let Some(target) = &manners.redirect {
            // A string must be ASCII, but servers send any bytes.
            let target = header::HeaderValue::from_bytes(target.as_bytes()).unwrap();
            return (StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, target)]).into_response();
        }
        let Some(mut blob) = self.content.lock().unwrap().blobs.get(&digest).cloned() else {
            return StatusCode::NOT_FOUND.into_response();
        };
        if manners.damage == Some(digest) {
            *blob.last_mut().unwrap() ^= 1;
        }
        let is_long = manners.surplus == Some(digest);
        if is_long {
            blob.extend([0; 1000]);
        }

        let range = headers.get(header::RANGE).filter(|_| !manners.no_ranges);
        let from = range.map(|range| {
            let range = range.to_str().unwrap().strip_prefix("bytes=").unwrap();
            range.strip_suffix('-').unwrap().parse::<usize>().unwrap()
        });
        let total = blob.len();
        if from.is_some_and(|from| from >= total) {
            return StatusCode::RANGE_NOT_SATISFIABLE.into_response();
        }
        let rest = Bytes::from(blob.split_off(from.unwrap_or(0)));
        let length = rest.len();
        if manners.trickle {
            let pause = tokio::time::interval(std::time::Duration::from_millis(5));
            let bytes = stream::unfold((pause, rest), |(mut pause, mut rest)| async {
                pause.tick().await;
                (!rest.is_empty()).then(|| (Ok::<_, Infallible>(rest.split_to(1)), (pause, rest)))
            });
            return Response::new(Body::from_stream(bytes));
        }
        let body = match manners.stop_after.filter(|stop| *stop < length) {
            Some(stop) => {
                // What is written is sent when the body makes the server wait.
                let stopped = stream::once(async {
                    tokio::task::yield_now().await;
                    Err(io::Error::other("stopped"))
                });
                Body::from_stream(stream::iter([Ok(rest.slice(..stop))]).chain(stopped))
            }
            None => Body::from_stream(stream::iter([Ok::<_, Infallible>(rest)])),
        };
        let mut response = Response::new(body);
        if !is_long {
            response.headers_mut().insert(header::CONTENT_LENGTH, length.into());
        }
        if let Some(from) = from {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
            let range = format!("bytes {from}-{}/{total}", total - 1);
            response.headers_mut().insert(header::CONTENT_RANGE, range.parse().unwrap());
        }
        response
    }
}
