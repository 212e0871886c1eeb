//! A repository of a registry, by the distribution specification: manifests, blobs, and the tokens that they need.
//!
//! Credentials go to the registry itself, and to the token server that the registry names in its own response. A server
//! that is reached by a redirect to another scheme, host or port only ever gets an anonymous token of its own.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue, RANGE, WWW_AUTHENTICATE};
use http::{Method, StatusCode, Uri};
use http_auth::ChallengeRef;
use serde::Deserialize;
use tokio::sync::OnceCell;

use super::credentials::{self, Candidate, Credentials, CredentialsFile, Grant};
use super::http::{Answer, Ask, Client, origin};
use super::reach::Reach;
use super::retry::Backoff;
use crate::digest::Digest;
use crate::document::{ACCEPTED, DOCUMENT_BYTES_MAX, Fetched};
use crate::error::{Error, printable};
use crate::mirror::Location;
use crate::worker;

/// Registries in a chain of redirects that may each ask for a token.
const FOREIGN_MAX: usize = 3;
const CONTENT_DIGEST: &str = "docker-content-digest";
/// What an answer with an error or a token is at most.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// Asks one repository.
pub(crate) struct Registry {
    client: Client,
    location: Location,
    /// Credentials files, in the order in which they are tried.
    credentials: Vec<CredentialsFile>,
    /// The first pause before a request is repeated; each further one is twice as long.
    pause: Duration,
    reach: OnceCell<Reach>,
    /// Whether a mirror that may lack TLS does.
    is_plain: OnceCell<bool>,
    /// The latest `Authorization` that the registry accepted.
    authorization: Mutex<Option<(HeaderValue, Grant)>>,
}

/// What a HEAD request says of a manifest.
pub(crate) enum Head {
    Digest(Digest),
    /// The registry does not support HEAD, names no digest, or refuses. A GET has a body that says more.
    Unknown,
    /// The registry is failing or limits requests, and retries did not help.
    Failing,
}

/// A `401` response.
struct Challenge {
    /// The URL that sent it.
    url: Uri,
    headers: Vec<String>,
}

#[derive(Deserialize)]
struct Token {
    token: Option<String>,
    access_token: Option<String>,
}

#[derive(Deserialize)]
struct Errors {
    errors: Vec<Reason>,
}

#[derive(Deserialize)]
struct Reason {
    #[serde(default)]
    code: String,
    #[serde(default)]
    message: String,
}

impl Registry {
    pub(crate) fn new(
        client: Client,
        location: Location,
        credentials: Vec<CredentialsFile>,
        pause: Duration,
    ) -> Self {
        let (reach, is_plain) = (OnceCell::new(), OnceCell::new());
        Self { client, location, credentials, pause, reach, is_plain, authorization: Mutex::new(None) }
    }

    /// Host and repository, for error messages.
    pub(crate) fn name(&self) -> String {
        format!("{}/{}", self.location.registry, self.location.repository)
    }

    /// Whose credentials the latest successful request had.
    pub(crate) fn grant(&self) -> Grant {
        let authorization = self.authorization.lock().expect("no panic inside");
        authorization.as_ref().map_or(Grant::Anonymous, |(_, grant)| grant.clone())
    }

    /// Asks for the digest of a manifest or index with HEAD, which Docker Hub does not count against its pull limit.
    pub(crate) async fn head(&self, tag_or_digest: &str) -> Result<Head, Error> {
        let what = format!("{}:{tag_or_digest}", self.name());
        match self.request(&self.manifest_request(Method::HEAD, tag_or_digest), &what).await {
            Ok(answer) => {
                let digest = answer.head.headers.get(CONTENT_DIGEST);
                Ok(digest
                    .and_then(|value| value.to_str().ok()?.parse().ok())
                    .map_or(Head::Unknown, Head::Digest))
            }
            Err(Error::Answer { status: 429, .. }) => Ok(Head::Failing),
            Err(error @ Error::Silent { .. }) => Err(error),
            Err(error) if error.is_temporary() => Ok(Head::Failing),
            Err(_) => Ok(Head::Unknown),
        }
    }

    /// Fetches a manifest or an index by tag or digest. Without `retry`, it sends one request only.
    pub(crate) async fn manifest(&self, tag_or_digest: &str, retry: bool) -> Result<Fetched, Error> {
        let what = format!("{}:{tag_or_digest}", self.name());
        let ask = self.manifest_request(Method::GET, tag_or_digest);
        let mut answer = match retry {
            true => self.request(&ask, &what).await?,
            false => Box::pin(self.request_once(&ask, &what)).await?,
        };
        let media_type = answer.head.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let media_type =
            media_type.map(|value| value.split(';').next().unwrap_or_default().trim().to_owned());
        let bytes = answer.whole(DOCUMENT_BYTES_MAX).await?;
        let bytes = bytes.ok_or_else(|| Error::document(&what, "the manifest is longer than 4 MiB"))?;
        Ok(Fetched { bytes: Arc::new(bytes), media_type })
    }

    /// Asks for a blob from a byte on. The answer says whether it begins there (206) or at the beginning (200).
    pub(crate) async fn blob(&self, digest: Digest, from: u64) -> Result<Answer, Error> {
        let mut ask = self.ask(Method::GET, &format!("blobs/{digest}"));
        if from > 0 {
            ask.headers.insert(RANGE, HeaderValue::from_str(&format!("bytes={from}-")).expect("digits"));
        }
        self.request(&ask, &format!("{}@{digest}", self.name())).await
    }

    /// Waits before an attempt that follows a failed one.
    pub(crate) async fn pause(&self, failures: u32) {
        tokio::time::sleep(self.pause * 2_u32.saturating_pow(failures.min(6))).await;
    }

    fn ask(&self, method: Method, path: &str) -> Ask {
        let scheme = if self.location.insecure { "http" } else { "https" };
        let Location { registry, repository, .. } = &self.location;
        let url = format!("{scheme}://{registry}/v2/{repository}/{path}").parse().expect("a checked name");
        Ask { method, url, headers: HeaderMap::new(), form: None }
    }

    fn manifest_request(&self, method: Method, tag_or_digest: &str) -> Ask {
        let mut ask = self.ask(method, &format!("manifests/{tag_or_digest}"));
        for media_type in ACCEPTED {
            ask.headers.append(ACCEPT, HeaderValue::from_static(media_type));
        }
        ask
    }

    async fn request(&self, ask: &Ask, what: &str) -> Result<Answer, Error> {
        let mut backoff = Backoff::new(self.pause);
        loop {
            let error = match Box::pin(self.request_once(ask, what)).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            let delay = match &error {
                Error::Answer { status, retry_after, .. } => backoff.next(Some(*status), *retry_after),
                Error::Unreachable { .. } => backoff.next(None, None),
                // A timeout has already taken its time.
                _ => None,
            };
            let Some(delay) = delay else { return Err(error) };
            tracing::debug!(%error, what, ?delay, "retrying a request to the registry");
            tokio::time::sleep(delay).await;
        }
    }

    async fn request_once(&self, ask: &Ask, what: &str) -> Result<Answer, Error> {
        let (tls, host, port) = origin(&ask.url).expect("it has a host");
        let reach = *self.reach.get_or_try_init(|| self.client.connector().reach_of(tls, host, port)).await?;
        let mut ask = ask.clone();
        if self.location.may_be_plain
            && *self.is_plain.get_or_try_init(|| self.lacks_tls(host, port, reach)).await?
        {
            ask.url =
                ask.url.to_string().replacen("https", "http", 1).parse().expect("only the scheme differs");
        }
        let ask = &ask;
        let known = self.authorization.lock().expect("no panic inside").clone();
        let answer = self.send(ask, known.map(|(value, _)| value), reach, what).await?;
        if answer.head.status != StatusCode::UNAUTHORIZED || answer.is_foreign {
            return success(answer, what).await;
        }

        let challenge = Challenge::of(answer);
        // A role may have several accounts at one registry: its own, its parents', and the node's.
        let candidates = self.read_credentials().await?;
        let (mut refused, mut helper) = (None, None);
        for at in 0..=candidates.len() {
            let (grant, credentials) = match candidates.get(at) {
                Some(candidate) => match candidate.credentials().await {
                    Ok(credentials) => (candidate.grant.clone(), Some(credentials)),
                    // A public image needs no helper.
                    Err(error) => {
                        helper.get_or_insert(error);
                        continue;
                    }
                },
                None if refused.is_none() => (Grant::Anonymous, None),
                None => break,
            };
            let attempt = async {
                let value = self.authorize(&challenge, credentials, reach, what).await?;
                let answer = self.send(ask, Some(value.clone()), reach, what).await?;
                Ok::<_, Error>((value, success(answer, what).await))
            };
            match attempt.await {
                Err(error @ (Error::Denied { .. } | Error::NotFound { .. }))
                | Ok((_, Err(error @ (Error::Denied { .. } | Error::NotFound { .. })))) => {
                    refused.get_or_insert(error);
                }
                Err(error) => return Err(error),
                Ok((value, answer)) => {
                    *self.authorization.lock().expect("no panic inside") = Some((value, grant));
                    return answer;
                }
            }
        }
        match (refused.expect("there was a candidate"), helper) {
            (Error::Denied { .. }, Some(helper)) => Err(helper),
            (refused, _) => Err(refused),
        }
    }

    /// Whether a server accepts connections but no TLS handshake. A rejected certificate remains an error.
    async fn lacks_tls(&self, host: &str, port: u16, reach: Reach) -> Result<bool, Error> {
        let open = |tls| Box::pin(self.client.connector().open(tls, host, port, reach));
        match open(true).await.map(drop) {
            Err(Error::Unreachable { .. } | Error::Silent { .. }) => open(false).await.map(|_| true),
            opened => opened.map(|()| false),
        }
    }

    /// Sends a request, and gets anonymous tokens for other registries to which it is redirected.
    async fn send(
        &self,
        ask: &Ask,
        authorization: Option<HeaderValue>,
        reach: Reach,
        what: &str,
    ) -> Result<Answer, Error> {
        let mut ask = ask.clone();
        ask.headers.extend(authorization.map(|value| (AUTHORIZATION, value)));
        let mut answer = self.client.send(ask.clone(), reach).await?;
        let mut is_foreign = false;
        for _ in 0..FOREIGN_MAX {
            if answer.head.status != StatusCode::UNAUTHORIZED || !answer.is_foreign {
                break;
            }
            is_foreign = true;
            let challenge = Challenge::of(answer);
            ask.headers.insert(AUTHORIZATION, self.authorize(&challenge, None, reach, what).await?);
            ask.url = challenge.url;
            answer = self.client.send(ask.clone(), reach).await?;
        }
        answer.is_foreign |= is_foreign;
        Ok(answer)
    }

    async fn read_credentials(&self) -> Result<Vec<Candidate>, Error> {
        if self.credentials.is_empty() {
            return Ok(Vec::new());
        }
        let (files, Location { registry, repository, .. }) =
            (self.credentials.clone(), self.location.clone());
        worker::run("credentials", move || credentials::read(&files, &registry, &repository)).await
    }

    /// Gets the `Authorization` that a challenge asks for.
    async fn authorize(
        &self,
        challenge: &Challenge,
        credentials: Option<Credentials>,
        reach: Reach,
        what: &str,
    ) -> Result<HeaderValue, Error> {
        if let Some(Credentials::Token(token)) = &credentials {
            return header("Bearer", token);
        }
        let parsed =
            challenge.headers.iter().flat_map(|text| http_auth::parse_challenges(text).unwrap_or_default());
        let parsed: Vec<ChallengeRef<'_>> = parsed.collect();
        let with = |scheme: &str| parsed.iter().find(|parsed| parsed.scheme.eq_ignore_ascii_case(scheme));
        if let Some(bearer) = with("bearer") {
            return self.token(token_request(&challenge.url, bearer, credentials)?, reach, what).await;
        }
        match credentials {
            Some(Credentials::Password(pair)) if with("basic").is_some() => header("Basic", &pair),
            _ => Err(Error::Denied { what: what.to_owned(), message: String::new() }),
        }
    }

    /// Gets a token from the server that the registry names.
    async fn token(&self, ask: Ask, reach: Reach, what: &str) -> Result<HeaderValue, Error> {
        let mut answer = success(self.client.send(ask, reach).await?, what).await?;
        let body = answer.whole(ANSWER_BYTES_MAX).await?.unwrap_or_default();
        let token: Option<Token> = serde_json::from_slice(&body).ok();
        let token =
            token.and_then(|token| token.token.filter(|token| !token.is_empty()).or(token.access_token));
        header("Bearer", &token.ok_or_else(|| Error::document(what, "the registry's token cannot be read"))?)
    }
}

impl Challenge {
    fn of(answer: Answer) -> Self {
        let headers = answer.head.headers.get_all(WWW_AUTHENTICATE).iter();
        let headers = headers.filter_map(|value| value.to_str().ok()).map(str::to_owned).collect();
        Self { url: answer.url, headers }
    }
}

/// The request for a token, as the challenge of a response to `asked` specifies it.
fn token_request(
    asked: &Uri,
    challenge: &ChallengeRef<'_>,
    credentials: Option<Credentials>,
) -> Result<Ask, Error> {
    let value = |name: &str| {
        let found = challenge.params.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.to_unescaped()).filter(|value| !value.is_empty())
    };
    let refuse = |why| Error::Redirect { host: asked.host().unwrap_or_default().to_owned(), why };
    let url = value("realm").and_then(|realm| realm.parse::<Uri>().ok()).filter(|url| origin(url).is_some());
    let url = url.ok_or_else(|| refuse("for a token to an invalid HTTP URL"))?;
    if asked.scheme_str() == Some("https") && url.scheme_str() != Some("https") {
        return Err(refuse("for a token to unencrypted HTTP"));
    }

    // The path is `/v2/REPOSITORY/KIND/NAME`.
    let repository = asked.path().strip_prefix("/v2/").and_then(|rest| rest.rsplitn(3, '/').nth(2));
    let scope =
        value("scope").unwrap_or_else(|| format!("repository:{}:pull", repository.unwrap_or_default()));
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.extend_pairs(value("service").map(|service| ("service", service)));
    let mut headers = HeaderMap::new();
    match credentials {
        Some(Credentials::Refresh(token)) => {
            query.append_pair("scope", &scope).append_pair("client_id", "proffer");
            query.append_pair("grant_type", "refresh_token").append_pair("refresh_token", &token);
            return Ok(Ask { method: Method::POST, url, headers, form: Some(query.finish()) });
        }
        Some(Credentials::Password(pair)) => {
            headers.insert(AUTHORIZATION, header("Basic", &pair)?);
        }
        Some(Credentials::Token(_)) | None => {}
    }
    query.extend_pairs(scope.split(' ').map(|scope| ("scope", scope)));
    let separator = if url.query().is_some() { '&' } else { '?' };
    let url = format!("{url}{separator}{}", query.finish()).parse();
    let url = url.map_err(|_| refuse("for a token to an invalid HTTP URL"))?;
    Ok(Ask { method: Method::GET, url, headers, form: None })
}

fn header(scheme: &str, value: &str) -> Result<HeaderValue, Error> {
    let mut value = HeaderValue::from_str(&format!("{scheme} {value}")).map_err(|_| {
        Error::document("the registry's token", "it contains characters that are invalid in an HTTP header")
    })?;
    value.set_sensitive(true);
    Ok(value)
}

/// Returns a successful response, or the error that another one means.
async fn success(mut answer: Answer, what: &str) -> Result<Answer, Error> {
    let (status, retry_after) = (answer.head.status, answer.retry_after());
    if status.is_success() {
        return Ok(answer);
    }
    let body = answer.whole(ANSWER_BYTES_MAX).await.ok().flatten().unwrap_or_default();
    let message = match serde_json::from_slice::<Errors>(&body) {
        Ok(Errors { errors }) => errors
            .first()
            .map(|reason| if reason.message.is_empty() { &reason.code } else { &reason.message })
            .map(|text| printable(text)),
        Err(_) => None,
    };
    let message = message.unwrap_or_default();
    let what = what.to_owned();
    Err(match status {
        StatusCode::NOT_FOUND => Error::NotFound { what },
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Error::Denied { what, message },
        _ => Error::Answer {
            host: answer.host().to_owned(),
            status: status.as_u16(),
            what,
            message,
            retry_after,
        },
    })
}
