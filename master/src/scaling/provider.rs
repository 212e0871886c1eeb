//! Runs the provider. `docs/scaling.md` has its contract.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use proffer_records::text::clean;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

/// The most that is read of each output stream.
const OUTPUT_BYTES_MAX: u64 = 1 << 20;
/// How much of an output an error quotes.
const QUOTED_CHARS: usize = 300;
/// Listing changes nothing, so it need not be given as long as the other actions.
const LIST_TIMEOUT: Duration = Duration::from_secs(60);
/// With these, a child could speak to systemd for the master.
const HIDDEN_VARIABLES: [&str; 3] = ["NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC"];

/// The configured executable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Provider {
    pub(super) program: PathBuf,
    pub(super) timeout: Duration,
}

/// What the provider reads from its standard input.
#[derive(Default, Serialize)]
struct Request<'a> {
    version: u32,
    prefix: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    masters: Option<&'a [String]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<&'a str>,
}

#[derive(Deserialize)]
struct Listed {
    machines: Vec<Machine>,
}

#[derive(Deserialize)]
struct Machine {
    name: String,
}

type AnyObject = serde_json::Map<String, serde_json::Value>;

impl Provider {
    pub(super) async fn list(&self, prefix: &str) -> Result<BTreeSet<String>, String> {
        let request = Request { prefix, ..Request::default() };
        let listed: Listed = self.run("list", request, self.timeout.min(LIST_TIMEOUT)).await?;
        Ok(listed.machines.into_iter().map(|machine| machine.name).collect())
    }

    pub(super) async fn create(
        &self,
        prefix: &str,
        name: &str,
        masters: &[String],
        token: Option<&str>,
    ) -> Result<(), String> {
        let request =
            Request { prefix, name: Some(name), masters: Some(masters), token, ..Request::default() };
        self.run::<AnyObject>("create", request, self.timeout).await.map(drop)
    }

    pub(super) async fn delete(&self, prefix: &str, name: &str) -> Result<(), String> {
        let request = Request { prefix, name: Some(name), ..Request::default() };
        self.run::<AnyObject>("delete", request, self.timeout).await.map(drop)
    }

    async fn run<T: DeserializeOwned>(
        &self,
        action: &str,
        request: Request<'_>,
        timeout: Duration,
    ) -> Result<T, String> {
        let subject = request.name.map(|name| format!(" for {name}")).unwrap_or_default();
        let failed = |why: String| format!("`{} {action}`{subject} {why}", self.program.display());
        // A script that traces its commands prints the token.
        let redacted = |text: &str| {
            clean(&request.token.map_or_else(|| text.into(), |token| text.replace(token, "[token]")))
        };
        let input = serde_json::to_vec(&Request { version: 1, ..request }).expect("it has text keys only");
        let mut command = Command::new(&self.program);
        command.arg(action).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        for name in HIDDEN_VARIABLES {
            command.env_remove(name);
        }
        let mut child = command
            .process_group(0)
            .spawn()
            .map_err(|error| failed(format!("cannot be started: {error}")))?;
        let (mut stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let (mut output, mut errors) = (Vec::new(), Vec::new());
        let finished = tokio::time::timeout(timeout, async {
            if let Some(mut stdin) = stdin.take() {
                // A provider that needs no input may have exited already.
                drop(stdin.write_all(&input).await);
            }
            tokio::try_join!(read(stdout, &mut output), read(stderr, &mut errors))?;
            child.wait().await.map_err(|error| format!("cannot be waited for: {error}"))
        });
        let finished = finished
            .await
            .unwrap_or_else(|_| Err(format!("did not finish within {timeout:?} and was killed")));
        // It has an ID only until it has been waited for, so the group is still its own.
        if let Some(pid) = child.id().and_then(|pid| i32::try_from(pid).ok()) {
            let _ = killpg(Pid::from_raw(pid), Signal::SIGKILL);
        }
        let [output, errors] = [&output, &errors].map(|bytes| String::from_utf8_lossy(bytes));
        let why = match finished {
            Ok(status) if status.success() => match serde_json::from_str(&output) {
                Ok(response) => return Ok(response),
                Err(error) => format!(
                    "did not print the expected JSON ({:.QUOTED_CHARS$}): `{:.QUOTED_CHARS$}`",
                    redacted(&error.to_string()),
                    redacted(output.trim())
                ),
            },
            Ok(status) => format!("failed ({status})"),
            Err(why) => why,
        };
        let errors: Vec<char> = redacted(errors.trim()).chars().collect();
        let tail: String = errors[errors.len().saturating_sub(QUOTED_CHARS)..].iter().collect();
        Err(failed(if tail.is_empty() { why } else { format!("{why}: {tail}") }))
    }
}

async fn read(stream: Option<impl AsyncRead + Unpin>, into: &mut Vec<u8>) -> Result<(), String> {
    let Some(stream) = stream else { return Ok(()) };
    match stream.take(OUTPUT_BYTES_MAX + 1).read_to_end(into).await {
        Ok(bytes) if bytes as u64 <= OUTPUT_BYTES_MAX => Ok(()),
        Ok(_) => {
            // The cut may be in the middle of the token, which would then not be recognized.
            into.clear();
            Err("printed more than 1 MiB and was killed".into())
        }
        Err(error) => Err(format!("has unreadable output: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "pfj_secret";

    /// A provider whose `create` runs `script`. Another process writes it: a file that this one had open for writing
    /// could be inherited by another test's child, and then not be executed.
    fn provider(dir: &std::path::Path, script: &str, timeout: Duration) -> Provider {
        let program = dir.join("provider");
        let write = "printf '#!/bin/sh\\n%s\\n' \"$1\" > \"$0\" && chmod +x \"$0\"";
        let written = std::process::Command::new("sh").args(["-c", write]).arg(&program).arg(script).status();
        assert!(written.unwrap().success());
        Provider { program, timeout }
    }

    #[tokio::test]
    async fn a_failure_names_its_cause_and_not_the_token() {
        let dir = tempfile::tempdir().unwrap();
        for (script, cause) in [
            ("cat >&2; echo over quota >&2; exit 3", "failed (exit status: 3)"),
            ("cat >&2; echo over quota >&2; exit 3", "\"token\":\"[token]\"}over quota"),
            ("echo '<html>'; cat", "did not print the expected JSON"),
            ("true", "did not print the expected JSON"),
            ("yes", "printed more than 1 MiB"),
        ] {
            let provider = provider(dir.path(), script, LIST_TIMEOUT);
            let error = provider.create("m-", "m-1", &[], Some(TOKEN)).await.unwrap_err();
            assert!(error.contains(cause) && !error.contains(TOKEN), "{script}: {error}");
        }
        let missing = Provider { program: dir.path().join("missing"), timeout: LIST_TIMEOUT };
        assert!(missing.list("m-").await.unwrap_err().contains("cannot be started"));
        // An empty object must not pass for a list without machines.
        assert!(
            provider(dir.path(), "echo {}", LIST_TIMEOUT).list("m-").await.unwrap_err().contains("machines")
        );
    }

    #[tokio::test]
    async fn a_provider_that_hangs_is_killed_with_its_children() {
        let dir = tempfile::tempdir().unwrap();
        let script = "exec 9> \"$0.lock\"; flock 9; sleep 600 & sleep 600";
        let hanging = provider(dir.path(), script, Duration::from_millis(300));
        assert!(hanging.delete("m-", "m-1").await.unwrap_err().contains("did not finish within 300ms"));
        // The lock is free once every process that inherited it is gone.
        let next = provider(dir.path(), "flock \"$0.lock\" echo {}", LIST_TIMEOUT);
        assert_eq!(next.delete("m-", "m-1").await, Ok(()));
    }
}
