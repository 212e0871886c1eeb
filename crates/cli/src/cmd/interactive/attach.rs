//! `proffer task attach`

use std::time::Duration;

use bytes::Bytes;
use proffer_client::interactive::{AttachEvent, AttachHand, AttachOutput};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::exec::{interrupted, print};
use super::once_running;
use super::terminal::{self, Heard, Leaving, Raw, Signals};
use crate::args::AttachArgs;
use crate::cmd::Cluster;
use crate::cmd::run::exit;
use crate::fail::{Code, Failure};
use crate::ids::{self, Use};
use crate::render::{Out, tell};

/// How long the end of a task may take to be committed.
const END_PATIENCE: Duration = Duration::from_secs(30);

/// Pieces of input that are queued while the task reads nothing.
const TYPED_WAITING: usize = 1024;
/// How long queued input may take after the user has left.
const TYPED_PATIENCE: Duration = Duration::from_millis(500);

/// How it was left.
enum Left {
    /// The task ended.
    Ended,
    /// The user left.
    Detached,
}

pub(crate) async fn attach(cluster: &Cluster, args: AttachArgs, out: &Out) -> Result<u8, Failure> {
    let no_stdin = args.no_stdin;
    let how = if no_stdin { Use::Read } else { Use::Change };
    let (framework, task) = ids::task(cluster, &args.task, how).await?;
    let name = format!("{}/{task}", framework.text(cluster.cell()));
    let keyboard = !no_stdin && terminal::has_keyboard();
    let mut signals = Signals::new()?;
    let size = (!no_stdin).then(terminal::size);
    let join = async {
        let attach = async || cluster.admin.attach(framework, &task, size).await;
        let (hand, mut output) = once_running(cluster, framework, &task, attach).await?;
        let first = output.next().await?;
        Ok::<_, Failure>((hand, output, first))
    };
    let (hand, output, first) = tokio::select! {
        joined = join => joined?,
        code = interrupted(&mut signals) => return Ok(code),
    };
    let has_terminal = match first {
        Some(AttachEvent::Attached { terminal }) => terminal,
        Some(AttachEvent::End) => return code(cluster, framework, &task).await,
        _ => {
            return Err(Failure::new(
                Code::Unavailable,
                "the connection closed before attaching to the task",
            ));
        }
    };
    if !out.is_quiet() {
        let how = match (has_terminal, keyboard) {
            (true, true) => "Ctrl-P Ctrl-Q detaches",
            (true, false) => "Ctrl-C detaches",
            (false, _) => "it has no terminal: output only, Ctrl-C detaches",
        };
        tell!("proffer: attached to task {name}; {how}");
    }
    if has_terminal {
        // It may have changed since it was asked for.
        hand.resize(terminal::size()).await;
    }
    let raw = if has_terminal && keyboard { Some(Raw::enter()?) } else { None };
    let typing = (has_terminal && !no_stdin).then(terminal::input);
    // Input is sent by a worker: a task that reads nothing must not block the keys that leave it.
    let (give, typed) = mpsc::channel(TYPED_WAITING);
    let (keys, passed) = match typing {
        Some(keys) if raw.is_some() => (Some(keys), typed),
        Some(piped) => (None, piped),
        None => (None, typed),
    };
    let passing = tokio::spawn(pass(hand.clone(), passed));
    let left = talk(&hand, output, &mut signals, keys, give).await;
    // What was typed before the user left.
    let _ = timeout(TYPED_PATIENCE, passing).await;
    drop(raw);
    match left? {
        Left::Ended => code(cluster, framework, &task).await,
        Left::Detached => {
            if !out.is_quiet() {
                tell!("\nproffer: detached from task {name}; it keeps running");
            }
            Ok(0)
        }
    }
}

async fn talk(
    hand: &AttachHand,
    output: AttachOutput,
    signals: &mut Signals,
    mut keys: Option<mpsc::Receiver<Bytes>>,
    give: mpsc::Sender<Bytes>,
) -> Result<Left, Failure> {
    let mut leaving = Leaving::default();
    // On a worker of its own: writing to a pipe that nobody reads blocks.
    let mut showing = tokio::spawn(show(output));
    loop {
        let typed = async {
            match &mut keys {
                Some(keys) => keys.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            shown = &mut showing => {
                let died = |died| Failure::new(Code::Failed, format!("show output: {died}"));
                return shown.map_err(died)?.map(|()| Left::Ended);
            }
            typed = typed => match typed {
                None => keys = None,
                Some(bytes) => {
                    let (passed, leave) = leaving.filter(&bytes);
                    if !passed.is_empty() {
                        // A full queue means that the task reads nothing: further input is dropped.
                        let _ = give.try_send(passed.into());
                    }
                    if leave {
                        return Ok(Left::Detached);
                    }
                }
            },
            heard = signals.next() => match heard {
                Heard::Window => drop(hand.resize(terminal::size()).await),
                Heard::Signal(1 | 2 | 3 | 15) => return Ok(Left::Detached),
                Heard::Signal(_) => {}
            },
        }
    }
}

/// Prints the task's output until it ends.
async fn show(mut output: AttachOutput) -> Result<(), Failure> {
    while let Some(event) = output.next().await? {
        match event {
            AttachEvent::Attached { .. } => {}
            AttachEvent::Stdout(bytes) => print(bytes, false).await?,
            AttachEvent::Stderr(bytes) => print(bytes, true).await?,
            AttachEvent::End => return Ok(()),
        }
    }
    let what = "the connection closed while the task was running";
    Err(Failure::new(Code::Unavailable, what).next("attach again"))
}

/// Types on the task's terminal.
async fn pass(hand: AttachHand, mut typed: mpsc::Receiver<Bytes>) {
    while let Some(bytes) = typed.recv().await {
        if !hand.input(bytes).await {
            return;
        }
    }
}

/// What `run` would return for the task.
async fn code(
    cluster: &Cluster,
    framework: proffer_types::FrameworkId,
    task: &proffer_types::TaskId,
) -> Result<u8, Failure> {
    // The last output arrives before the end of the task is committed.
    let until = Instant::now() + END_PATIENCE;
    while Instant::now() < until {
        let row = cluster.admin.task(framework, task).await?;
        if row.status.state.is_terminal() {
            return Ok(exit::code(&row.status));
        }
        sleep(Duration::from_millis(100)).await;
    }
    let name = format!("{}/{task}", framework.text(cluster.cell()));
    Err(Failure::new(
        Code::Unavailable,
        format!("the output of task {name} has ended, but its exit code is not known yet"),
    )
    .next(format!("proffer task show {name}")))
}
