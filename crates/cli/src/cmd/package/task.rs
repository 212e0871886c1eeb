//! A one-off task of a package's command, and programs that run beside it in its container.

use std::time::Duration;

use clap::{Args, FromArgMatches};
use proffer_client::interactive::{Command, ExecEvent};
use proffer_types::{FrameworkId, TaskId, TaskState};

use super::invalid;
use crate::args::RunArgs;
use crate::cmd::Cluster;
use crate::fail::Failure;
use crate::ids::{self, TaskName};
use crate::render::Out;
use crate::render::text::now_ms;

const POLL: Duration = Duration::from_millis(150);
const OUTPUT_BYTES_MAX: usize = 4 << 10;
/// A shell script that runs its arguments once the file `$0` exists. It gives up after 30 minutes.
pub(super) const AWAIT_FILE: &str =
    r#"n=0; until [ -e "$0" ]; do [ $((n += 1)) -le 9000 ] || exit 125; sleep 0.2; done; exec "$@""#;

pub(super) type Target = (FrameworkId, TaskId);

/// A task name that no other call uses.
pub(super) fn unique(prefix: &str) -> String {
    format!("{prefix}-{:x}{:x}", now_ms() & 0xff_ffff, std::process::id())
}

/// Does `proffer run --name=NAME LINE…`, and `beside` once the task runs. The task is killed if `beside` fails, since it
/// may wait for its result.
pub(super) async fn run(
    cluster: &Cluster,
    name: &str,
    line: Vec<String>,
    out: &Out,
    beside: impl AsyncFnOnce(&Target) -> Result<(), Failure>,
) -> Result<u8, Failure> {
    let parser = RunArgs::augment_args(clap::Command::new("run").no_binary_name(true));
    let matches = parser.try_get_matches_from([format!("--name={name}")].into_iter().chain(line));
    let mut args = matches.and_then(|matches| RunArgs::from_arg_matches(&matches)).map_err(invalid)?;
    (args.no_entrypoint, args.burst) = (args.image.is_some(), args.image.is_some());
    let mut run = Box::pin(crate::cmd::run::run(cluster, args, out));
    let work = async {
        let target = running(cluster, name).await;
        let result = beside(&target).await;
        if result.is_err() {
            cluster.admin.kill_task(target.0, &target.1, None).await?;
        }
        result
    };
    let result = tokio::select! {
        ended = &mut run => return ended,
        result = work => result,
    };
    let code = run.await;
    result.and(code)
}

async fn running(cluster: &Cluster, name: &str) -> Target {
    let name = TaskName { framework: None, task: name.to_owned() };
    loop {
        if let Ok(Some(target)) = ids::whole_name(cluster, &name).await
            && let Ok(row) = cluster.admin.task(target.0, &target.1).await
            && row.status.state == TaskState::Running
        {
            return target;
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Runs a program in the task's container. Returns whether it succeeded, and the start of its output.
pub(super) async fn output(
    cluster: &Cluster,
    (framework, task): &Target,
    argv: &[&str],
) -> Result<(bool, String), Failure> {
    let command =
        Command { argv: argv.iter().map(|word| (*word).to_owned()).collect(), ..Command::default() };
    let (_input, mut events) = cluster.admin.exec(*framework, task, command).await?;
    let (mut succeeded, mut text) = (false, Vec::new());
    while let Some(event) = events.next().await? {
        match event {
            ExecEvent::Stdout(bytes) | ExecEvent::Stderr(bytes) => text.extend_from_slice(&bytes),
            ExecEvent::End(end) => succeeded = end.exit_code == Some(0),
            ExecEvent::Started => {}
        }
        text.truncate(OUTPUT_BYTES_MAX);
    }
    Ok((succeeded, String::from_utf8_lossy(&text).trim().to_owned()))
}
