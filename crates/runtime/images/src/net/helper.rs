//! Docker's credential helpers. They run as the agent, so only the operator's files may name one.

use std::io;
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;

use serde::Deserialize;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::sync::Semaphore;

use super::credentials::Credentials;
use crate::Error;

const TIMEOUT: Duration = Duration::from_secs(30);
/// Some helpers start an interpreter, and many tasks can launch at once.
static RUNNING: Semaphore = Semaphore::const_new(8);
/// The user name that marks an identity token.
const TOKEN_USER: &str = "<token>";
const NOT_FOUND: &[u8] = b"credentials not found in native keychain";
/// Amazon's helper reports every failure with [`NOT_FOUND`], and has no logout. A wrapper is known by its registry.
const AMAZON: &str = "ecr";

/// A request to `docker-credential-NAME`. No text in it comes from a task.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Helper {
    pub(super) name: String,
    /// The registry's key in the file.
    pub(super) server: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Response {
    username: String,
    secret: String,
}

impl Helper {
    /// Runs the helper that the file `path` names. The error is shown to the task's owner, so it quotes no output.
    pub(super) async fn get(&self, path: &Path) -> Result<Credentials, Error> {
        let (program, server) = (format!("docker-credential-{}", self.name), &self.server);
        if self.name.contains('/') {
            let why = format!("{program}: give a helper's name, such as ecr-login, and not its path");
            return Err(Error::credentials(path, why));
        }
        let explain = |why: &str| {
            format!(
                "{program} {why}. Test it on the node with `echo {server} | sudo systemd-run -qP --uid=0 {program} get`"
            )
        };
        let why = match tokio::time::timeout(TIMEOUT, self.run(&program)).await {
            Err(_) => format!("did not respond within {} s", TIMEOUT.as_secs()),
            Ok(Err(error)) => format!("cannot be run: {error}; install it in the agent's PATH"),
            Ok(Ok(output)) if output.status.success() => match parse(&output.stdout) {
                Some(credentials) => return Ok(credentials),
                None => "did not print JSON with Username and Secret".into(),
            },
            Ok(Ok(Output { status, stdout, stderr })) => {
                let stderr = String::from_utf8_lossy(&stderr[..stderr.len().min(1_024)]);
                tracing::warn!(program, %status, ?stderr, "a credential helper failed");
                if stdout.trim_ascii() == NOT_FOUND && self.has_logout() {
                    return Err(Error::credentials(path, explain("has no credentials")));
                }
                format!("failed ({status})")
            }
        };
        Err(Error::Helper { path: path.to_owned(), why: explain(&why) })
    }

    fn has_logout(&self) -> bool {
        ![&self.name, &self.server].iter().any(|it| it.split(['-', '_', '.']).any(|word| word == AMAZON))
    }

    async fn run(&self, program: &str) -> io::Result<Output> {
        let _permit = RUNNING.acquire().await.expect("it is never closed");
        let mut command = Command::new(program);
        command.arg("get").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        // systemd sets none for a unit without `User=`, and helpers find their keys by it.
        command.envs(std::env::home_dir().map(|home| ("HOME", home)));
        let mut child = command.kill_on_drop(true).spawn()?;
        // A helper may exit without reading.
        let _ = child.stdin.take().expect("it is piped").write_all(self.server.as_bytes()).await;
        child.wait_with_output().await
    }
}

fn parse(output: &[u8]) -> Option<Credentials> {
    let Response { username, secret } = serde_json::from_slice(output).ok()?;
    Some(if username == TOKEN_USER {
        Credentials::Refresh(secret)
    } else {
        Credentials::password(&username, &secret)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_amazon_reports_an_outage_as_a_logout() {
        let has_logout =
            |name: &str, server: &str| Helper { name: name.into(), server: server.into() }.has_logout();
        assert!(
            !has_logout("ecr-login", "a.example") && !has_logout("prod", "1.dkr.ecr.eu-west-1.amazonaws.com")
        );
        assert!(has_logout("secretservice", "a.example") && has_logout("pass", "a.azurecr.io"));
    }

    #[test]
    fn a_helper_can_return_an_identity_token() {
        let output = br#"{"ServerURL": "a.example", "Username": "<token>", "Secret": "r"}"#;
        assert_eq!(parse(output), Some(Credentials::Refresh("r".into())));
        assert_eq!(parse(b"r"), None);
    }
}
