//! A repository of a registry, by the distribution specification: manifests, blobs, and the tokens that they need.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue, RANGE, WWW_AUTHENTICATE};
use http::{StatusCode, Uri};
use http_auth::ChallengeRef;
use serde::Deserialize;
use tokio::sync::OnceCell;

use super::credentials::{self, Credentials};
use super::http::{Answer, Ask, Client, origin};
use super::reach::Reach;
use crate::digest::Digest;
use crate::document::{ACCEPTED, DOCUMENT_BYTES_MAX, Fetched};
use crate::error::{Error, printable};
use crate::mirror::Location;
use crate::worker;

/// How often a request is sent before its failure counts.
const ATTEMPTS: u32 = 3;
/// What an answer with an error or a token is at most.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// Asks one repository.
pub(crate) struct Registry {
    client: Client,
    location: Location,
    credentials: Option<PathBuf>,
    /// The first pause before a request is repeated; each further one is twice as long.
    pause: Duration,
    reach: OnceCell<Reach>,
    authorization: Mutex<Option<HeaderValue>>,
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
        credentials: Option<PathBuf>,
        pause: Duration,
    ) -> Self {
        Self { client, location, credentials, pause, reach: OnceCell::new(), authorization: Mutex::new(None) }
    }

    /// Host and repository, for error messages.
    pub(crate) fn name(&self) -> String {
        format!("{}/{}", self.location.registry, self.location.repository)
    }

    /// Fetches a manifest or an index by tag or digest.
    pub(crate) async fn manifest(&self, tag_or_digest: &str) -> Result<Fetched, Error> {
        let mut headers = HeaderMap::new();
        for media_type in ACCEPTED {
            headers.append(ACCEPT, HeaderValue::from_static(media_type));
        }
        let what = format!("{}:{tag_or_digest}", self.name());
        let mut answer = self.get(&format!("manifests/{tag_or_digest}"), &headers, &what).await?;
        let media_type = answer.head.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let media_type =
            media_type.map(|value| value.split(';').next().unwrap_or_default().trim().to_owned());
        let bytes = answer.whole(DOCUMENT_BYTES_MAX).await?;
        let bytes = bytes.ok_or_else(|| Error::document(&what, "the manifest is longer than 4 MiB"))?;
        Ok(Fetched { bytes: Arc::new(bytes), media_type })
    }

    /// Asks for a blob from a byte on. The answer says whether it begins there (206) or at the beginning (200).
    pub(crate) async fn blob(&self, digest: Digest, from: u64) -> Result<Answer, Error> {
        let mut headers = HeaderMap::new();
        if from > 0 {
            headers.insert(RANGE, HeaderValue::from_str(&format!("bytes={from}-")).expect("digits"));
        }
        self.get(&format!("blobs/{digest}"), &headers, &format!("{}@{digest}", self.name())).await
    }

    /// Waits before an attempt that follows a failed one.
    pub(crate) async fn pause(&self, failures: u32) {
        tokio::time::sleep(self.pause * 2_u32.saturating_pow(failures.min(6))).await;
    }

    async fn get(&self, path: &str, headers: &HeaderMap, what: &str) -> Result<Answer, Error> {
        let mut failures = 0;
        loop {
            match self.get_once(path, headers, what).await {
                // Silence has already taken its time.
                Err(error) if error.is_temporary() && !matches!(error, Error::Silent { .. }) => {
                    failures += 1;
                    if failures == ATTEMPTS {
                        return Err(error);
                    }
                    tracing::debug!(%error, what, "asking the registry again");
                    self.pause(failures).await;
                }
                done => return done,
            }
        }
    }

    async fn get_once(&self, path: &str, headers: &HeaderMap, what: &str) -> Result<Answer, Error> {
        let scheme = if self.location.insecure { "http" } else { "https" };
        let Location { registry, repository, .. } = &self.location;
        let url: Uri =
            format!("{scheme}://{registry}/v2/{repository}/{path}").parse().expect("a checked name");
        let (_, host, port) = origin(&url).expect("it has a host");
        let reach = *self.reach.get_or_try_init(|| self.client.connector().reach_of(host, port)).await?;

        let mut ask = Ask { url: url.clone(), headers: headers.clone(), form: None };
        let known = self.authorization.lock().expect("no panic inside").clone();
        if let Some(value) = known {
            ask.headers.insert(AUTHORIZATION, value);
        }
        let mut answer = self.client.send(ask.clone(), reach).await?;
        if answer.head.status == StatusCode::UNAUTHORIZED {
            let challenges = answer.head.headers.get_all(WWW_AUTHENTICATE).iter();
            let challenges: Vec<String> =
                challenges.filter_map(|value| value.to_str().ok()).map(str::to_owned).collect();
            let value = self.authorize(&challenges, reach, what).await?;
            ask.headers.insert(AUTHORIZATION, value.clone());
            *self.authorization.lock().expect("no panic inside") = Some(value);
            answer = self.client.send(ask, reach).await?;
        }
        if answer.head.status.is_success() { Ok(answer) } else { Err(refusal(answer, what).await) }
    }

    /// Gets what the registry wants to see.
    async fn authorize(&self, challenges: &[String], reach: Reach, what: &str) -> Result<HeaderValue, Error> {
        let credentials = match self.credentials.clone() {
            Some(path) => {
                let registry = self.location.registry.clone();
                worker::run("credentials", move || credentials::read(&path, &registry)).await?
            }
            None => None,
        };
        if let Some(Credentials::Token(token)) = &credentials {
            return header("Bearer", token);
        }
        let parsed = challenges.iter().flat_map(|text| http_auth::parse_challenges(text).unwrap_or_default());
        let parsed: Vec<ChallengeRef<'_>> = parsed.collect();
        let with =
            |scheme: &str| parsed.iter().find(|challenge| challenge.scheme.eq_ignore_ascii_case(scheme));
        if let Some(challenge) = with("bearer") {
            return self.token(self.token_request(challenge, credentials)?, reach, what).await;
        }
        match credentials {
            Some(Credentials::Password(pair)) if with("basic").is_some() => header("Basic", &pair),
            _ => Err(Error::Denied { what: what.to_owned(), message: String::new() }),
        }
    }

    /// Gets a token from the server that the registry names.
    async fn token(&self, ask: Ask, reach: Reach, what: &str) -> Result<HeaderValue, Error> {
        let mut answer = self.client.send(ask, reach).await?;
        if !answer.head.status.is_success() {
            return Err(refusal(answer, what).await);
        }
        let body = answer.whole(ANSWER_BYTES_MAX).await?.unwrap_or_default();
        let token: Option<Token> = serde_json::from_slice(&body).ok();
        let token = token.and_then(|token| token.token.or(token.access_token));
        header("Bearer", &token.ok_or_else(|| Error::document(what, "the registry's token cannot be read"))?)
    }

    /// The request for a token, as a challenge wants it.
    fn token_request(
        &self,
        challenge: &ChallengeRef<'_>,
        credentials: Option<Credentials>,
    ) -> Result<Ask, Error> {
        let value = |name: &str| {
            let found = challenge.params.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
            found.map(|(_, value)| value.to_unescaped())
        };
        let refuse = |why| Error::Redirect { host: self.location.registry.clone(), why };
        let url =
            value("realm").and_then(|realm| realm.parse::<Uri>().ok()).filter(|url| origin(url).is_some());
        let url = url.ok_or_else(|| refuse("for a token to an invalid HTTP URL"))?;
        if !self.location.insecure && url.scheme_str() != Some("https") {
            return Err(refuse("for a token to unencrypted HTTP"));
        }

        let scope = value("scope").unwrap_or_else(|| format!("repository:{}:pull", self.location.repository));
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.append_pair("service", &value("service").unwrap_or_default()).append_pair("scope", &scope);
        let mut headers = HeaderMap::new();
        match credentials {
            Some(Credentials::Refresh(token)) => {
                query.append_pair("grant_type", "refresh_token").append_pair("client_id", "proffer");
                query.append_pair("refresh_token", &token);
                return Ok(Ask { url, headers, form: Some(query.finish()) });
            }
            Some(Credentials::Password(pair)) => {
                headers.insert(AUTHORIZATION, header("Basic", &pair)?);
            }
            Some(Credentials::Token(_)) | None => {}
        }
        let separator = if url.query().is_some() { '&' } else { '?' };
        let url = format!("{url}{separator}{}", query.finish()).parse();
        let url = url.map_err(|_| refuse("for a token to an invalid HTTP URL"))?;
        Ok(Ask { url, headers, form: None })
    }
}

fn header(scheme: &str, value: &str) -> Result<HeaderValue, Error> {
    let mut value = HeaderValue::from_str(&format!("{scheme} {value}")).map_err(|_| {
        Error::document("the registry's token", "it contains characters that are invalid in an HTTP header")
    })?;
    value.set_sensitive(true);
    Ok(value)
}

/// The error that an answer means.
async fn refusal(mut answer: Answer, what: &str) -> Error {
    let status = answer.head.status;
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
    match status {
        StatusCode::NOT_FOUND => Error::NotFound { what },
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Error::Denied { what, message },
        _ => Error::Answer { host: answer.host().to_owned(), status: status.as_u16(), what, message },
    }
}
