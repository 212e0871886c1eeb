//! What is typed while `proffer run -it` shows a task's output.

use proffer_client::AdminClient;
use proffer_client::interactive::AttachEvent;
use proffer_types::{ErrorReason, FrameworkId, TaskId};
use tokio::signal::unix::{SignalKind, signal};

use super::terminal::{self, Raw};
use crate::fail::{Code, Failure};

/// Refuses a terminal for input that is not typed, and says what to do `instead`: a terminal has no end of input, so a
/// reader of what was piped in would wait for more.
pub(crate) fn check(instead: &str) -> Result<(), Failure> {
    if terminal::has_keyboard() {
        return Ok(());
    }
    Err(Failure::new(Code::Usage, "-it needs a terminal, and standard input is not one").next(instead))
}

/// Joins the task and types on its terminal until it ends. Its output is not read here: what it said before it was
/// joined would be missing.
pub(crate) async fn pass(admin: &AdminClient, framework: FrameworkId, task: &TaskId) -> Result<(), Failure> {
    let (hand, mut output) = match admin.attach(framework, task, Some(terminal::size())).await {
        // It has ended already.
        Err(error)
            if error.refused().is_some_and(|refused| refused.reason == ErrorReason::TaskNotRunning) =>
        {
            return Ok(());
        }
        joined => joined?,
    };
    let _raw = Raw::enter()?;
    let mut typed = terminal::input();
    let mut window = signal(SignalKind::window_change())
        .map_err(|error| Failure::new(Code::Failed, format!("cannot listen for signals: {error}")))?;
    let typing = async {
        loop {
            tokio::select! {
                bytes = typed.recv() => match bytes {
                    Some(bytes) => drop(hand.input(bytes).await),
                    None => std::future::pending().await,
                },
                _ = window.recv() => drop(hand.resize(terminal::size()).await),
            }
        }
    };
    let end = async {
        while !matches!(output.next().await?, None | Some(AttachEvent::End)) {}
        Ok(())
    };
    tokio::select! {
        () = typing => Ok(()),
        end = end => end,
    }
}
