//! Where the repositories are, and how they are named.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use url::Url;

/// The repository of the cluster's state and of the claims on the target.
pub const CLUSTER: &str = "cluster";

/// restic runs as root, so it gets no variable that names a program or a library.
const VARIABLES: [&str; 8] = [
    "RESTIC_REST_USERNAME",
    "RESTIC_REST_PASSWORD",
    "RESTIC_CACERT",
    "RESTIC_TLS_CLIENT_CERT",
    "RESTIC_COMPRESSION",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
];
const BYTES_MAX: usize = 16 << 10;

/// A server or a directory, with its credentials.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub url: String,
    pub env: BTreeMap<String, String>,
}

impl fmt::Debug for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown())
    }
}

impl Target {
    /// # Errors
    /// What is wrong with the URL or the variables. It repeats no value, because that may be a password.
    pub fn new(url: &str, env: BTreeMap<String, String>) -> Result<Self, String> {
        let url = url.trim().trim_start_matches("local:").trim_end_matches('/');
        // Files for restic are often written for a shell.
        let unquoted = |value: &str| {
            let inner = |quote| value.trim().strip_prefix(quote)?.strip_suffix(quote);
            inner('"').or_else(|| inner('\'')).unwrap_or_else(|| value.trim()).to_owned()
        };
        let env = env.iter().map(|(name, value)| (name.clone(), unquoted(value))).collect();
        let target = Self { url: url.into(), env };
        target.check().map(|()| target)
    }

    fn check(&self) -> Result<(), String> {
        let texts = || self.env.iter().flat_map(|(name, value)| [name, value]).chain([&self.url]);
        if texts().map(String::len).sum::<usize>() > BYTES_MAX
            || texts().any(|it| it.contains(char::is_control))
        {
            return Err("the target has a control character, or more than 16 KiB with its variables".into());
        }
        if self.directory().is_none() && self.server().is_none() {
            return Err("a target is s3:https://HOST/BUCKET/PATH, sftp:USER@HOST:/PATH, rest:https://HOST/PATH, or the \
                        absolute path of a directory that every agent has mounted"
                .into());
        }
        if let Some(name) =
            self.env.keys().find(|it| !it.starts_with("AWS_") && !VARIABLES.contains(&it.as_str()))
        {
            return Err(match name.starts_with("RESTIC_PASSWORD") || name.starts_with("RESTIC_REPOSITORY") {
                true => format!(
                    "remove {name}: proffer names the repositories, and derives their passwords from the recovery key"
                ),
                false => {
                    format!("the variable {name} is not supported; use AWS_* or {}", VARIABLES.join(", "))
                }
            });
        }
        if self.url.starts_with("s3:") && !self.env.keys().any(|name| name.starts_with("AWS_")) {
            return Err("S3 needs --env-file with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. To use the machines' own IAM \
                        role, give only AWS_DEFAULT_REGION"
                .into());
        }
        Ok(())
    }

    fn server(&self) -> Option<Url> {
        let (kind, rest) = self.url.split_once(':')?;
        let has_scheme = rest.starts_with("http://") || rest.starts_with("https://");
        let url = match kind {
            "s3" | "rest" if has_scheme => Url::parse(rest).ok()?,
            "s3" => Url::parse(&format!("https://{}", rest.trim_start_matches('/'))).ok()?,
            "sftp" if rest.starts_with("//") => Url::parse(&self.url).ok()?,
            "sftp" => Url::parse(&format!("sftp://{}", rest.split_once(':')?.0)).ok()?,
            _ => return None,
        };
        // In `s3://BUCKET`, restic takes the bucket for a server.
        let lacks_bucket = kind == "s3" && url.path() == "/";
        // ssh would take it for an option.
        let is_option = url.host_str()?.starts_with('-') || url.username().starts_with('-');
        (!lacks_bucket && !is_option).then_some(url)
    }

    pub fn directory(&self) -> Option<&Path> {
        self.url.starts_with('/').then(|| Path::new(&self.url))
    }

    /// The name or address of its server.
    pub fn host(&self) -> Option<String> {
        Some(self.server()?.host_str()?.trim_matches(['[', ']']).to_owned())
    }

    /// Its URL without a password.
    pub fn shown(&self) -> String {
        let hidden = self.url.split_once("://").and_then(|(scheme, rest)| {
            let (user, server) = rest.rsplit_once('@')?;
            Some(format!("{scheme}://{}:***@{server}", user.split_once(':')?.0))
        });
        hidden.unwrap_or_else(|| self.url.clone())
    }
}

/// The repository of a team's volumes and images, or of its databases' logs. A theft of the keys starts a new `series`.
pub fn repository_name(team: &str, is_log: bool, series: u32) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-');
    let team = utf8_percent_encode(team, ESCAPED).to_string().replace('%', "_");
    let name = format!("{}-{team}", if is_log { "log" } else { "team" });
    if series == 0 { name } else { format!("{name}.{series}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(url: &str, name: &str, value: &str) -> Result<Target, String> {
        Target::new(url, [(name.to_owned(), value.to_owned())].into())
    }

    #[test]
    fn targets_are_read_as_people_write_them() {
        for (url, host) in [
            (" s3:https://s3.example.com/bucket/site/ ", Some("s3.example.com")),
            ("s3:s3.example.com/bucket", Some("s3.example.com")),
            ("sftp:backup@nas.example.com:/srv/site", Some("nas.example.com")),
            ("sftp://backup@[::1]:2222//srv/site", Some("::1")),
            ("rest:https://user:hunter2@rest.example.com:8000/", Some("rest.example.com")),
            ("local:/mnt/backup", None),
        ] {
            let target = target(url, "AWS_SECRET_ACCESS_KEY", " 'hunter2' ").expect(url);
            assert_eq!((target.host().as_deref(), &*target.env["AWS_SECRET_ACCESS_KEY"]), (host, "hunter2"));
            assert!(!target.url.ends_with('/') && !format!("{target:?}").contains("hunter2"), "{target:?}");
        }
    }

    #[test]
    fn what_could_run_a_program_or_cannot_work_is_refused() {
        for url in [
            "",
            "/",
            "backups",
            "s3://bucket",
            "rclone:remote:x",
            "sftp:-oProxyCommand=x:/y",
            "https://host/x",
        ] {
            assert!(target(url, "AWS_PROFILE", "x").expect_err(url).starts_with("a target is"), "{url}");
        }
        for (name, why) in
            [("LD_PRELOAD", "not supported"), ("RESTIC_PASSWORD_COMMAND", "remove"), ("NO_PROXY", "S3 needs")]
        {
            assert!(target("s3:host/bucket", name, "x").expect_err(name).contains(why), "{name}");
        }
    }

    #[test]
    fn teams_never_share_a_repository() {
        assert_eq!(repository_name("eng", false, 0), "team-eng");
        assert_eq!(repository_name("eng", true, 3), "log-eng.3");
        assert_eq!(repository_name("eng.3_?", false, 0), "team-eng_2E3_5F_3F");
    }
}
