//! The relay's process: it starts the executor, and exits as the executor did.

use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, raise};
use proffer_client::executor;
use tokio::net::TcpListener;
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::relay::{Identity, Relay};
use super::{ARGUMENT, peer, serve};

/// Runs the relay and exits, if this process was started as one.
pub fn relay_process() {
    let mut arguments = std::env::args_os().skip(1);
    if arguments.next().is_none_or(|argument| argument != ARGUMENT) {
        return;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let ended =
        runtime.context("start the runtime").and_then(|runtime| runtime.block_on(run(arguments.collect())));
    std::process::exit(match ended {
        Ok(status) => status.code().unwrap_or_else(|| {
            let number = status.signal().unwrap_or_default();
            let _ = Signal::try_from(number).map(raise);
            128 + number
        }),
        Err(error) => {
            eprintln!("proffer: {error:#}");
            1
        }
    })
}

async fn run(arguments: Vec<OsString>) -> Result<ExitStatus> {
    let [registration_ms, agents_users, program, arguments @ ..] = &arguments[..] else {
        bail!("{ARGUMENT} is an internal command that the agent runs for a Mesos executor");
    };
    let registration =
        Duration::from_millis(registration_ms.to_string_lossy().parse().context("read the timeout")?);
    // The executor gets the signal too, and needs the relay until it has exited.
    let mut terminated = signal(SignalKind::terminate()).context("handle SIGTERM")?;
    let listener =
        TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.context("listen on the loopback address")?;
    let address = listener.local_addr()?;
    let (identified, identity) = oneshot::channel();
    let relay = Relay::new(identified);
    let mut agent = tokio::spawn(executor::run(relay.clone()));
    // The ids that the executor must be given arrive with its first task.
    let identity = tokio::select! {
        Ok(identity) = identity => identity,
        ended = &mut agent => return Ok(ended?.map(|()| ExitStatus::default())?),
        _ = terminated.recv() => return Ok(ExitStatus::default()),
    };
    tokio::spawn(serve::serve(listener, relay.clone(), *agents_users != *peer::user_namespace()));
    let started =
        Command::new(program).args(arguments).envs(variables(&identity, address)).kill_on_drop(true).spawn();
    let ended = match started.with_context(|| format!("cannot start the executor {}", program.display())) {
        Ok(child) => wait(child, &relay, registration).await,
        Err(error) => Err(error),
    };
    relay.finish(ended.as_ref().err().map(|error| format!("{error:#}"))).await;
    // If the agent is down, this waits until it has returned and stored the last statuses.
    let _ = agent.await;
    ended
}

async fn wait(mut child: Child, relay: &Relay, registration: Duration) -> Result<ExitStatus> {
    match timeout(registration, child.wait()).await {
        Ok(status) => Ok(status?),
        Err(_) if relay.has_subscribed() => Ok(child.wait().await?),
        Err(_) => bail!(
            "the executor did not subscribe within {registration:?}: it must use Mesos's HTTP API at MESOS_AGENT_ENDPOINT, \
             because libmesos is not supported"
        ),
    }
}

fn variables(identity: &Identity, address: SocketAddr) -> Vec<(&'static str, String)> {
    let sandbox = std::env::var("PROFFER_SANDBOX").unwrap_or_default();
    // Some executors refuse a fraction.
    let grace = format!("{}secs", identity.shutdown_grace().as_secs());
    vec![
        ("MESOS_AGENT_ENDPOINT", address.to_string()),
        ("MESOS_FRAMEWORK_ID", identity.framework_id().to_owned()),
        ("MESOS_EXECUTOR_ID", identity.executor_id().to_owned()),
        ("MESOS_SLAVE_ID", identity.agent_id().to_owned()),
        ("MESOS_SLAVE_PID", format!("slave(1)@{address}")),
        ("MESOS_DIRECTORY", sandbox.clone()),
        ("MESOS_SANDBOX", sandbox),
        ("MESOS_CHECKPOINT", "1".into()),
        ("MESOS_EXECUTOR_SHUTDOWN_GRACE_PERIOD", grace),
        ("MESOS_RECOVERY_TIMEOUT", "15mins".into()),
        ("MESOS_SUBSCRIPTION_BACKOFF_MAX", "2secs".into()),
    ]
}
