//! Passwords for registries, in the format of Docker's `config.json`.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;

use super::helper::Helper;
use crate::Error;
use crate::document::nullable;

/// What the file is at most; a real one has a few entries.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The keys under which Docker, Podman and people keep the credentials of Docker Hub.
const DOCKER_KEYS: [&str; 3] = ["index.docker.io", "docker.io", DOCKER_HOST];
const DOCKER_HOST: &str = "registry-1.docker.io";

/// Whose credentials a registry accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Grant {
    /// It required none.
    Anonymous,
    /// Those that the node has for all roles.
    Node,
    /// Those of a role.
    Role(String),
}

/// A `config.json`.
#[derive(Clone)]
pub(crate) struct CredentialsFile {
    pub(crate) grant: Grant,
    /// With `content`, only its name in messages.
    pub(crate) path: PathBuf,
    /// Of one that is not on the disk.
    pub(crate) content: Option<Arc<[u8]>>,
}

/// One way to authenticate for a repository.
pub(super) struct Candidate {
    pub(super) grant: Grant,
    path: PathBuf,
    stored: Stored,
}

impl Candidate {
    /// Runs the helper, if it has one.
    pub(super) async fn credentials(&self) -> Result<Credentials, Error> {
        match &self.stored {
            Stored::Credentials(credentials) => Ok(credentials.clone()),
            Stored::Helper(helper) => helper.get(&self.path).await,
            Stored::Unusable(why) => Err(Error::credentials(&self.path, why)),
        }
    }
}

/// An entry of a file.
#[derive(Debug, PartialEq, Eq)]
enum Stored {
    Credentials(Credentials),
    Helper(Helper),
    /// Why a helper is not run.
    Unusable(String),
}

/// How to prove to a registry who asks.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Credentials {
    /// The value of a `Basic` header.
    Password(String),
    /// Exchanged for tokens of a registry that has accounts elsewhere.
    Refresh(String),
    /// Shown as it is.
    Token(String),
}

impl Credentials {
    pub(super) fn password(user: &str, password: &str) -> Self {
        Self::Password(BASE64_STANDARD.encode(format!("{user}:{password}")))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct File {
    #[serde(default, deserialize_with = "nullable")]
    auths: BTreeMap<String, Entry>,
    #[serde(default, deserialize_with = "nullable")]
    creds_store: String,
    #[serde(default, deserialize_with = "nullable")]
    cred_helpers: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Entry {
    auth: String,
    username: String,
    password: String,
    identitytoken: String,
    registrytoken: String,
}

/// Reads what the files have for a repository. They are read for each pull, so that a changed password applies at once.
///
/// # Errors
/// If a file cannot be read.
pub(super) fn read(
    files: &[CredentialsFile],
    registry: &str,
    repository: &str,
) -> Result<Vec<Candidate>, Error> {
    let mut found = Vec::new();
    for CredentialsFile { grant, path, content } in files {
        let text = content.as_ref().map_or_else(|| contents(path), |content| Ok(content.to_vec()))?;
        for mut stored in find(&text, registry, repository).map_err(|why| Error::credentials(path, why))? {
            if content.is_some() && !matches!(stored, Stored::Credentials(_)) {
                stored = Stored::Unusable(format!(
                    "only the agent's own files can name a credential helper; write the password for {registry} into `auths`"
                ));
            }
            found.push(Candidate { grant: grant.clone(), path: path.clone(), stored });
        }
    }
    Ok(found)
}

fn contents(path: &Path) -> Result<Vec<u8>, Error> {
    let failed = |source| Error::path("read credentials from", path, source);
    let length = std::fs::metadata(path).map_err(failed)?.len();
    if length > FILE_BYTES_MAX {
        return Err(Error::credentials(path, "the file is longer than 1 MiB"));
    }
    std::fs::read(path).map_err(failed)
}

fn find(text: &[u8], registry: &str, repository: &str) -> Result<Vec<Stored>, String> {
    let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
    // Docker accepts an empty file.
    if text.trim_ascii().is_empty() {
        return Ok(Vec::new());
    }
    // What the parser says could quote a password.
    let file: File = serde_json::from_slice(text).map_err(|error| {
        format!("line {} does not match the format of Docker's config.json", error.line())
    })?;
    let hosts = if registry == DOCKER_HOST { DOCKER_KEYS.to_vec() } else { vec![registry] };
    // `docker login` with a credential store leaves empty entries behind.
    let entries = file.auths.iter().filter(|(_, entry)| !entry.is_empty());
    let ranked = entries.filter_map(|(key, entry)| Some((rank(key, &hosts, repository)?, key, entry)));
    let mut found = Vec::new();
    if let Some((_, key, entry)) = ranked.rev().max_by_key(|(rank, ..)| *rank) {
        found.push(Stored::Credentials(entry.credentials(key)?));
    }
    // Tasks choose the registry, and some helpers return their token for any. So the store serves only listed ones.
    let store = Some(&file.creds_store).filter(|name| !name.is_empty());
    let in_store = file.auths.keys().filter_map(|key| Some((key, store?)));
    match file.cred_helpers.iter().chain(in_store).find(|(key, _)| rank(key, &hosts, repository).is_some()) {
        Some((_, name)) if name.is_empty() => {}
        Some((key, name)) => found.push(Stored::Helper(Helper { name: name.clone(), server: key.clone() })),
        None => found.extend(store.map(|name| {
            Stored::Unusable(format!(
                "{registry} denies access to {repository}: the image does not exist, or it needs a password. To get \
                 that from docker-credential-{name}, add the registry to `credHelpers`"
            ))
        })),
    }
    Ok(found)
}

/// How well a key fits; `None` if it is for another host. Keys are hosts, Podman's `host/namespace`, or the URLs that older
/// versions of Docker wrote, whose path means nothing.
fn rank(key: &str, hosts: &[&str], repository: &str) -> Option<usize> {
    let rest = key.trim_start_matches("https://").trim_start_matches("http://");
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    if !hosts.iter().any(|known| known.eq_ignore_ascii_case(host)) {
        return None;
    }
    let is_namespace =
        repository.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    Some(if key == host {
        1
    } else if is_namespace {
        1 + path.len()
    } else {
        0
    })
}

impl Entry {
    fn is_empty(&self) -> bool {
        [&self.auth, &self.username, &self.identitytoken, &self.registrytoken]
            .iter()
            .all(|text| text.is_empty())
    }

    fn credentials(&self, key: &str) -> Result<Credentials, String> {
        if !self.registrytoken.is_empty() {
            return Ok(Credentials::Token(self.registrytoken.clone()));
        }
        if !self.identitytoken.is_empty() {
            return Ok(Credentials::Refresh(self.identitytoken.clone()));
        }
        if self.auth.is_empty() {
            return Ok(Credentials::password(&self.username, &self.password));
        }
        let pair = BASE64_STANDARD.decode(self.auth.trim()).ok();
        match pair {
            Some(pair) if pair.contains(&b':') => Ok(Credentials::Password(BASE64_STANDARD.encode(pair))),
            _ => Err(format!("`auth` of {key} is not USER:PASSWORD in base64")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn password(pair: &str) -> Result<Vec<Stored>, String> {
        Ok(vec![Stored::Credentials(Credentials::Password(BASE64_STANDARD.encode(pair)))])
    }

    fn find(text: &[u8], registry: &str) -> Result<Vec<Stored>, String> {
        super::find(text, registry, "team/app")
    }

    #[test]
    fn entries_are_found_as_podman_and_editors_write_them() {
        let text =
            br#"{"credHelpers": null, "auths": {"docker.io": {"auth": "YTpi"}, "q.example": {"auth": "YTpi"},
            "q.example/team": {"username": "c", "password": "d"}, "q.example/team/ap": {"auth": "YTpi"}}}"#;
        assert_eq!(find(&[&b"\xef\xbb\xbf"[..], &text[..]].concat(), DOCKER_HOST), password("a:b"));
        assert_eq!(find(text, "q.example"), password("c:d"));
        assert_eq!(find(b"\n", "q.example"), Ok(Vec::new()));
    }

    #[test]
    fn entries_are_found_as_docker_writes_them() {
        let text = br#"{"auths": {
            "https://index.docker.io/v1/": {"auth": "YTpi"},
            "127.0.0.1:5000": {"username": "c", "password": "d"},
            "quay.io": {"identitytoken": "r"},
            "ghcr.io": {"registrytoken": "t"},
            "empty.example": {}
        }, "HttpHeaders": {"x": "y"}}"#;
        assert_eq!(find(text, DOCKER_HOST), password("a:b"));
        assert_eq!(find(text, "127.0.0.1:5000"), password("c:d"));
        assert_eq!(find(text, "quay.io"), Ok(vec![Stored::Credentials(Credentials::Refresh("r".into()))]));
        assert_eq!(find(text, "ghcr.io"), Ok(vec![Stored::Credentials(Credentials::Token("t".into()))]));
        assert_eq!(find(text, "empty.example"), Ok(Vec::new()));
        assert_eq!(find(text, "127.0.0.1"), Ok(Vec::new()));
    }

    #[test]
    fn helpers_are_only_for_listed_registries_and_the_operators_files() {
        let text = br#"{"auths": {"a.example": {"auth": "YTpi"}, "b.example": {}},
            "credsStore": "secretservice", "credHelpers": {"c.example": "ecr-login"}}"#;
        assert!(matches!(find(text, "a.example").unwrap()[..], [Stored::Credentials(_), Stored::Helper(_)]));
        assert!(matches!(find(text, "d.example").unwrap()[..], [Stored::Unusable(_)]));
        let secret =
            [CredentialsFile { grant: Grant::Node, path: "s".into(), content: Some(text[..].into()) }];
        for (server, name) in [("b.example", "secretservice"), ("c.example", "ecr-login")] {
            let helper = Helper { name: name.into(), server: server.into() };
            assert_eq!(find(text, server), Ok(vec![Stored::Helper(helper)]));
            let found = read(&secret, server, "app").unwrap();
            assert!(matches!(found[..], [Candidate { stored: Stored::Unusable(_), .. }]));
        }
    }

    #[test]
    fn an_error_does_not_quote_the_file() {
        let wrong = find(br#"{"auths": {"a": {"auth": 1234567}}}"#, "a").unwrap_err();
        assert!(wrong.contains("line 1") && !wrong.contains("1234567"), "{wrong}");
        assert!(find(br#"{"auths": {"a": {"auth": "YWI="}}}"#, "a").unwrap_err().contains("base64"));
    }
}
