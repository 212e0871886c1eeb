//! Passwords for registries, in the format of Docker's `config.json`.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;

use crate::Error;

/// What the file is at most; a real one has a few entries.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The key under which Docker keeps those of its own registry.
const DOCKER_KEY: &str = "index.docker.io";
const DOCKER_HOST: &str = "registry-1.docker.io";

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

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct File {
    #[serde(default)]
    auths: BTreeMap<String, Entry>,
    #[serde(default)]
    creds_store: String,
    #[serde(default)]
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

/// Reads what a file has for a registry. It is read for each pull, so that a changed password counts at once.
///
/// # Errors
/// If the file cannot be read, or leaves the password to a program of Docker's, which is not run here.
pub(crate) fn read(path: &Path, registry: &str) -> Result<Option<Credentials>, Error> {
    let failed = |source| Error::path("read credentials from", path, source);
    let length = std::fs::metadata(path).map_err(failed)?.len();
    if length > FILE_BYTES_MAX {
        return Err(Error::credentials(path, "the file is longer than 1 MiB"));
    }
    let text = std::fs::read(path).map_err(failed)?;
    find(&text, registry).map_err(|why| Error::credentials(path, why))
}

fn find(text: &[u8], registry: &str) -> Result<Option<Credentials>, String> {
    // What the parser says could quote a password.
    let file: File = serde_json::from_slice(text).map_err(|error| {
        format!("line {} does not match the format of Docker's config.json", error.line())
    })?;
    let key = if registry == DOCKER_HOST { DOCKER_KEY } else { registry };
    if let Some(entry) = entry(&file.auths, key) {
        return entry.credentials(key);
    }
    let helper = file.cred_helpers.get(key).unwrap_or(&file.creds_store);
    if helper.is_empty() {
        return Ok(None);
    }
    Err(format!(
        "it leaves the password for {key} to the program docker-credential-{helper}, which is not run here; write it \
         into `auths`, as `docker login` does without a credential store"
    ))
}

/// Keys are hosts, or the addresses that former versions of Docker wrote.
fn entry<'a>(auths: &'a BTreeMap<String, Entry>, key: &str) -> Option<&'a Entry> {
    let host = |written: &str| {
        let rest = written.trim_start_matches("https://").trim_start_matches("http://");
        rest.split('/').next() == Some(key)
    };
    let found = auths.get(key).or_else(|| auths.iter().find(|(written, _)| host(written)).map(|(_, e)| e));
    // `docker login` with a credential store leaves empty entries behind.
    found.filter(|entry| !entry.is_empty())
}

impl Entry {
    fn is_empty(&self) -> bool {
        [&self.auth, &self.username, &self.identitytoken, &self.registrytoken]
            .iter()
            .all(|text| text.is_empty())
    }

    fn credentials(&self, key: &str) -> Result<Option<Credentials>, String> {
        if !self.registrytoken.is_empty() {
            return Ok(Some(Credentials::Token(self.registrytoken.clone())));
        }
        if !self.identitytoken.is_empty() {
            return Ok(Some(Credentials::Refresh(self.identitytoken.clone())));
        }
        if self.auth.is_empty() {
            let pair = format!("{}:{}", self.username, self.password);
            return Ok(Some(Credentials::Password(BASE64_STANDARD.encode(pair))));
        }
        let pair = BASE64_STANDARD.decode(self.auth.trim()).ok();
        match pair {
            Some(pair) if pair.contains(&b':') => {
                Ok(Some(Credentials::Password(BASE64_STANDARD.encode(pair))))
            }
            _ => Err(format!("`auth` of {key} is not USER:PASSWORD in base64")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn password(pair: &str) -> Result<Option<Credentials>, String> {
        Ok(Some(Credentials::Password(BASE64_STANDARD.encode(pair))))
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
        assert_eq!(find(text, "quay.io"), Ok(Some(Credentials::Refresh("r".into()))));
        assert_eq!(find(text, "ghcr.io"), Ok(Some(Credentials::Token("t".into()))));
        assert_eq!(find(text, "empty.example"), Ok(None));
        assert_eq!(find(text, "127.0.0.1"), Ok(None));
    }

    #[test]
    fn programs_are_refused_by_name() {
        let text = br#"{"auths": {"a.example": {"auth": "YTpi"}, "b.example": {}},
            "credsStore": "secretservice", "credHelpers": {"c.example": "ecr-login"}}"#;
        assert_eq!(find(text, "a.example"), password("a:b"));
        assert!(find(text, "b.example").unwrap_err().contains("docker-credential-secretservice"));
        assert!(find(text, "c.example").unwrap_err().contains("docker-credential-ecr-login"));
    }

    #[test]
    fn an_error_does_not_quote_the_file() {
        let wrong = find(br#"{"auths": {"a": {"auth": 1234567}}}"#, "a").unwrap_err();
        assert!(wrong.contains("line 1") && !wrong.contains("1234567"), "{wrong}");
        assert!(find(br#"{"auths": {"a": {"auth": "YWI="}}}"#, "a").unwrap_err().contains("base64"));
    }
}
